//! `HOTKEYS` and `BIGKEYS`: the most accessed and the largest keys across all cores.

pub(super) mod session;

use crate::commands::CommandContext;
use crate::mesh::scatter_gather::{CoreQuery, CoreResponse};
use base::request::Request;
use netio::Kernel;
use shards::command::errors;
use shards::number;
use telemetry::hotkeys::{BigKey, HotKey};
use wire::Reply;

/// The default and maximum number of keys returned.
const COUNT_DEFAULT: usize = 10;
const COUNT_MAX: usize = 1000;

/// `HOTKEYS [COUNT count]`
pub(super) fn hotkeys<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let Some(count_max) = count_of(request, out) else {
        return;
    };
    ctx.scatter_in_node(
        CoreQuery::HotKeys { count_max },
        Box::new(move |_, responses, reply| {
            let found = responses.into_iter().flat_map(|each| {
                if let CoreResponse::HotKeys(some) = each {
                    some
                } else {
                    Vec::new()
                }
            });
            let mut all: Vec<HotKey> = found.collect();
            all.sort_by(|a, b| (b.reads + b.writes).total_cmp(&(a.reads + a.writes)));
            all.truncate(count_max);
            reply.array(all.len());
            for HotKey {
                db,
                key,
                reads,
                writes,
            } in &all
            {
                reply.map(4);
                write_key(key, db.0, reply);
                reply.bulk(b"reads-per-second");
                reply.integer(reads.round() as i64);
                reply.bulk(b"writes-per-second");
                reply.integer(writes.round() as i64);
            }
        }),
    );
}

/// `BIGKEYS [COUNT count]`
pub(super) fn bigkeys<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let Some(count_max) = count_of(request, out) else {
        return;
    };
    ctx.scatter_in_node(
        CoreQuery::BigKeys { count_max },
        Box::new(move |_, responses, reply| {
            let found = responses.into_iter().flat_map(|each| {
                if let CoreResponse::BigKeys(some) = each {
                    some
                } else {
                    Vec::new()
                }
            });
            let mut all: Vec<BigKey> = found.collect();
            all.sort_by_key(|big| std::cmp::Reverse(big.bytes));
            all.truncate(count_max);
            reply.array(all.len());
            for BigKey {
                db,
                key,
                bytes,
                kind,
            } in &all
            {
                reply.map(4);
                write_key(key, db.0, reply);
                reply.bulk(b"type");
                reply.bulk(kind.as_bytes());
                reply.bulk(b"bytes");
                reply.integer(*bytes as i64);
            }
        }),
    );
}

fn write_key(key: &[u8], db: u16, reply: &mut Reply<'_>) {
    reply.bulk(b"key");
    reply.bulk(key);
    reply.bulk(b"db");
    reply.integer(i64::from(db));
}

/// Parses the `COUNT` option. On invalid input, writes the error reply and returns `None`.
fn count_of(request: &Request, out: &mut Vec<u8>) -> Option<usize> {
    let args = request.args();
    let count = match args.len() {
        1 => return Some(COUNT_DEFAULT),
        3 if args.get(1).eq_ignore_ascii_case(b"count") => number::parse_u64(args.get(2)),
        _ => {
            Reply::new(out, request.proto).error(errors::SYNTAX);
            return None;
        }
    };
    let count = count.filter(|count| (1..=COUNT_MAX as u64).contains(count));
    if count.is_none() {
        Reply::new(out, request.proto)
            .error(&format!("ERR count should be between 1 and {COUNT_MAX}"));
    }
    count.map(|count| count as usize)
}
