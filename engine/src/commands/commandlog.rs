//! `COMMANDLOG`: Valkey's interface to the slow log and to the logs of large requests and replies.

use crate::commands::{CommandContext, slowlog};
use crate::mesh::scatter_gather::{CoreQuery, CoreResponse};
use base::request::Request;
use netio::Kernel;
use shards::number;
use std::cmp::Reverse;
use telemetry::large_commands::{LargeCommand, Measure};
use wire::Reply;
use wire::tokens::redact_tokens;

const UNKNOWN_TYPE: &str =
    "ERR type should be one of the following: slow, large-request, large-reply";

enum Log {
    Slow,
    Large(Measure),
}

/// Parses the last argument, or writes the error.
fn log_of(request: &Request, out: &mut Vec<u8>) -> Option<Log> {
    let args = request.args();
    match args.get(args.len() - 1).to_ascii_lowercase().as_slice() {
        b"slow" => Some(Log::Slow),
        b"large-request" => Some(Log::Large(Measure::Request)),
        b"large-reply" => Some(Log::Large(Measure::Reply)),
        _ => {
            Reply::new(out, request.proto).error(UNKNOWN_TYPE);
            None
        }
    }
}

/// `COMMANDLOG GET count type`; -1 for all.
pub(super) fn get<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let count_max = match number::parse_i64(request.args().get(2)) {
        Some(-1) => usize::MAX,
        Some(count @ 0..) => count as usize,
        _ => return Reply::new(out, request.proto).error(slowlog::BAD_COUNT),
    };
    match log_of(request, out) {
        Some(Log::Slow) => slowlog::list_newest(ctx, count_max, slowlog::write_entry),
        Some(Log::Large(measure)) => gather(ctx, measure, move |entries, reply| {
            let shown = &entries[..entries.len().min(count_max)];
            reply.array(shown.len());
            shown.iter().for_each(|entry| write_entry(entry, reply));
        }),
        None => {}
    }
}

/// `COMMANDLOG LEN type`
pub(super) fn len<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    match log_of(request, out) {
        Some(Log::Slow) => slowlog::len(ctx, request, out),
        Some(Log::Large(measure)) => gather(ctx, measure, |entries, reply| {
            reply.integer(entries.len() as i64)
        }),
        None => {}
    }
}

/// `COMMANDLOG RESET type`
pub(super) fn reset<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    match log_of(request, out) {
        Some(Log::Slow) => slowlog::reset(ctx, request, out),
        Some(Log::Large(measure)) => ctx.scatter_in_node(
            CoreQuery::ClearLargeCommands(measure),
            Box::new(|_, _, reply| reply.ok()),
        ),
        None => {}
    }
}

/// Passes the entries that one log of the configured length would hold, the newest first.
fn gather<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    measure: Measure,
    then: impl FnOnce(&[LargeCommand], &mut Reply<'_>) + Send + 'static,
) {
    let settings = ctx.settings();
    let entries_max = match measure {
        Measure::Request => settings.large_requests.entries_max,
        Measure::Reply => settings.large_replies.entries_max,
    };
    ctx.scatter_in_node(
        CoreQuery::LargeCommands(measure),
        Box::new(move |_, responses, reply| {
            let mut all = Vec::new();
            for response in responses {
                if let CoreResponse::LargeCommands(some) = response {
                    all.extend(some);
                }
            }
            all.sort_by_key(|entry| Reverse(entry.id));
            all.truncate(entries_max);
            then(&all, reply);
        }),
    );
}

fn write_entry(entry: &LargeCommand, reply: &mut Reply<'_>) {
    reply.array(6);
    reply.integer(entry.id as i64);
    reply.integer((entry.at_ms / 1000) as i64);
    reply.integer(entry.bytes as i64);
    reply.array(entry.args.len());
    entry.args.iter().for_each(|arg| reply.bulk(arg));
    reply.bulk(entry.client_addr.as_bytes());
    reply.bulk(&redact_tokens(entry.client_name.as_bytes()));
}
