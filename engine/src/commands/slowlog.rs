//! `SLOWLOG`: the slow requests of all cores, the newest first.

use crate::commands::CommandContext;
use crate::mesh::scatter_gather::{CoreQuery, CoreResponse};
use base::request::Request;
use netio::Kernel;
use shards::number;
use telemetry::request_trace::Times;
use telemetry::slowlog::SlowRequest;
use wire::Reply;
use wire::tokens::redact_tokens;

/// The default count of `SLOWLOG GET`.
const COUNT_DEFAULT: usize = 10;

pub(super) const BAD_COUNT: &str = "ERR count should be greater than or equal to -1";

/// `SLOWLOG GET [count]`; -1 for all.
pub(super) fn get<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    list(ctx, request, out, write_entry);
}

/// `SLOWLOG TIMES [count]`: the slow log with per-stage timings. It is separate from `GET` because
/// clients parse that reply by position, and an extra field breaks some of them.
pub(super) fn times<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    list(ctx, request, out, write_times);
}

fn list<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
    write_entry: fn(&SlowRequest, &mut Reply<'_>),
) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    let count_max = match args.len() {
        2 => COUNT_DEFAULT,
        3 => match number::parse_i64(args.get(2)) {
            Some(-1) => usize::MAX,
            Some(count) if count >= 0 => count as usize,
            _ => return reply.error(BAD_COUNT),
        },
        _ => {
            let name = String::from_utf8_lossy(args.get(1)).to_lowercase();
            return reply.error(&format!(
                "ERR unknown subcommand or wrong number of arguments for '{name}'. Try SLOWLOG \
                 HELP."
            ));
        }
    };
    list_newest(ctx, count_max, write_entry);
}

pub(super) fn list_newest<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    count_max: usize,
    write_entry: fn(&SlowRequest, &mut Reply<'_>),
) {
    // Each core retains the full maximum, because the newest entries may all come from one core.
    let count_max = count_max.min(ctx.settings().slowlog_entries_max);
    ctx.scatter_in_node(
        CoreQuery::Slowlog { count_max },
        Box::new(move |_, responses, reply| {
            let mut all: Vec<SlowRequest> = Vec::new();
            for response in responses {
                if let CoreResponse::Slowlog(some) = response {
                    all.extend(some);
                }
            }
            all.sort_by_key(|slow| std::cmp::Reverse(slow.id));
            all.truncate(count_max);
            reply.array(all.len());
            all.iter().for_each(|slow| write_entry(slow, reply));
        }),
    );
}

pub(super) fn write_entry(slow: &SlowRequest, reply: &mut Reply<'_>) {
    reply.array(6);
    reply.integer(slow.id as i64);
    reply.integer((slow.at_ms / 1000) as i64);
    reply.integer((slow.ns / 1000) as i64);
    reply.array(slow.args.len());
    slow.args.iter().for_each(|arg| reply.bulk(arg));
    reply.bulk(slow.client_addr.as_bytes());
    reply.bulk(&redact_tokens(slow.client_name.as_bytes()));
}

fn write_times(slow: &SlowRequest, reply: &mut Reply<'_>) {
    let integers = [
        ("id", slow.id),
        ("at-ms", slow.at_ms),
        ("total-us", slow.times.total_ns() / 1000),
    ];
    reply.map(integers.len() + Times::NAMES.len() + 3);
    let parts = Times::NAMES.map(|name| format!("{name}-us"));
    let parts = parts
        .iter()
        .map(String::as_str)
        .zip(slow.times.parts().map(|ns| ns / 1000));
    for (name, value) in integers.into_iter().chain(parts) {
        reply.bulk(name.as_bytes());
        reply.integer(value as i64);
    }
    reply.bulk(b"command");
    reply.array(slow.args.len());
    slow.args.iter().for_each(|arg| reply.bulk(arg));
    reply.bulk(b"client-address");
    reply.bulk(slow.client_addr.as_bytes());
    reply.bulk(b"client-name");
    reply.bulk(&redact_tokens(slow.client_name.as_bytes()));
}

/// `SLOWLOG LEN`
pub(super) fn len<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    _request: &Request,
    _out: &mut Vec<u8>,
) {
    let entries_max = ctx.settings().slowlog_entries_max as u64;
    ctx.scatter_in_node(
        CoreQuery::SlowlogLen,
        Box::new(move |_, responses, reply| {
            reply.integer(super::sum_of(&responses).min(entries_max) as i64)
        }),
    );
}

/// `SLOWLOG RESET`
pub(super) fn reset<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    _request: &Request,
    _out: &mut Vec<u8>,
) {
    ctx.scatter_in_node(CoreQuery::SlowlogReset, Box::new(|_, _, reply| reply.ok()));
}
