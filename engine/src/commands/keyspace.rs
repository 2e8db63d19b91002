//! Whole-keyspace reads. `DBSIZE` and `RANDOMKEY` use scatter-gather, `SCAN` visits shards in
//! order, and `KEYS` is in `keys`. They take no locks. Writes such as `FLUSHALL` lock every shard;
//! see [`crate::txn::coordinator`].

use crate::commands::CommandContext;
use crate::mesh::scatter_gather::{CoreQuery, CoreResponse};
use base::request::Request;
use base::slot_map::{CoreId, SlotMap};
use netio::Kernel;
use shards::command::properties::{Action, KeyspaceAction, properties_of};
use shards::command::{COMMANDS_BY_NUMBER, Flags};
use shards::{PartitionId, number};
use wire::{Args, Proto, Reply};

impl<K: Kernel> CommandContext<'_, K> {
    /// Runs a request on every core and merges the replies.
    pub(crate) fn run_on_all_cores(&mut self, request: Request) {
        if COMMANDS_BY_NUMBER[usize::from(request.command)]
            .flags
            .has(Flags::SERVICE)
            && self.spans_groups()
        {
            return self.list_stores_of_groups(request);
        }
        let action = properties_of(request.command).action;
        if action == Action::Keyspace(KeyspaceAction::Scan) {
            return self.start_scan(request);
        }
        if action == Action::Keyspace(KeyspaceAction::List) && self.may_list_in_slices(&request) {
            return self.list_keys(request);
        }
        let proto = request.proto;
        self.scatter(
            CoreQuery::Run(request.clone(), self.now_ms()),
            Box::new(move |ctx, responses, reply| {
                let (parts, durations): (Vec<Part>, Vec<u64>) = responses
                    .into_iter()
                    .map(|response| match response {
                        CoreResponse::Part { bytes, keys, ns } => ((bytes, keys), ns),
                        _ => unreachable!("the query returns a reply"),
                    })
                    .collect();
                ctx.report_gathered(
                    &request,
                    durations.iter().sum(),
                    parts.iter().any(|(bytes, _)| bytes.starts_with(b"-")),
                );
                let random = ctx.entropy();
                merge_core_replies(action, parts, proto, random, reply);
            }),
        );
    }

    /// Runs `SCAN` on the core that owns the cursor. If that shard is exhausted before `COUNT` is
    /// reached, continues on the next core, so that a small keyspace fits in one reply, as clients
    /// of a single-threaded server expect.
    fn start_scan(&mut self, request: Request) {
        self.continue_scan(request.clone(), request, ScanPage::default());
    }

    /// `step` is the client's `request` with the cursor reached so far.
    fn continue_scan(&mut self, request: Request, step: Request, mut found: ScanPage) {
        let placement = self.slot_map();
        let core = core_of_cursor(
            placement,
            number::parse_u64(step.args().get(1)).unwrap_or(0),
        );
        let query = CoreQuery::Run(step, self.now_ms());
        let then = move |ctx: &mut CommandContext<'_, K>,
                         responses: Vec<CoreResponse>,
                         reply: &mut Reply<'_>| {
            let Some(CoreResponse::Part { bytes, ns, .. }) = responses.into_iter().next() else {
                unreachable!("the query returns a reply")
            };
            found.ns += ns;
            let Some(elements) = bytes
                .strip_prefix(SCAN_ENDED)
                .filter(|_| core.0 + 1 < placement.core_count())
            else {
                ctx.report_gathered(&request, found.ns, bytes.starts_with(b"-"));
                return found.write_with_last(&bytes, reply);
            };
            found.add(elements);
            let cursor = cursor_of_core(placement, CoreId(core.0 + 1)).to_string();
            if found.count >= scan_count(request.args()) {
                ctx.report_gathered(&request, found.ns, false);
                return found.write_page(cursor.as_bytes(), reply);
            }
            let args = request.args();
            let arguments = args.iter_from(0).enumerate().map(|(index, argument)| {
                if index == 1 {
                    cursor.as_bytes()
                } else {
                    argument
                }
            });
            let next = Request {
                no_touch: request.no_touch,
                ..Request::of(request.command, request.db, request.proto, arguments)
            };
            ctx.continue_scan(request, next, found);
        };
        self.scatter_to(&[core], query, Box::new(then));
    }
}

/// The prefix of a `SCAN` reply that exhausts its shard.
pub(super) const SCAN_ENDED: &[u8] = b"*2\r\n$1\r\n0\r\n";

/// Keys collected from exhausted shards.
#[derive(Default)]
struct ScanPage {
    count: usize,
    /// Their execution time.
    ns: u64,
    /// The keys, RESP-encoded.
    bytes: Vec<u8>,
}

impl ScanPage {
    /// Adds an array's elements.
    fn add(&mut self, array: &[u8]) {
        self.count += integer_of(array) as usize;
        self.bytes.extend_from_slice(&array[line_bytes(array)..]);
    }

    fn write_page(&self, cursor: &[u8], reply: &mut Reply<'_>) {
        reply.array(2);
        reply.bulk(cursor);
        reply.array(self.count);
        reply.raw(&self.bytes);
    }

    /// Replies with the collected keys followed by those in the last core's reply.
    fn write_with_last(mut self, last: &[u8], reply: &mut Reply<'_>) {
        // An array of the cursor and the keys, or an error.
        if self.count == 0 || last.first() != Some(&b'*') {
            return reply.raw(last);
        }
        let length = line_bytes(last);
        let cursor = length + line_bytes(&last[length..]);
        let elements = cursor + line_bytes(&last[cursor..]);
        self.add(&last[elements..]);
        self.write_page(last[cursor..elements].trim_ascii_end(), reply);
    }
}

/// The cursor and the keys of a shard's `SCAN` reply. `None` for an error.
pub(super) fn parse_scan_page(page: &[u8]) -> Option<(u64, Vec<&[u8]>)> {
    fn take_bulk<'a>(rest: &mut &'a [u8]) -> &'a [u8] {
        let start = line_bytes(rest);
        let end = start + integer_of(rest) as usize;
        let bulk = &rest[start..end];
        *rest = &rest[end + b"\r\n".len()..];
        bulk
    }
    let mut rest = page.strip_prefix(b"*2\r\n")?;
    let cursor = number::parse_u64(take_bulk(&mut rest))?;
    let count = integer_of(rest);
    rest = &rest[line_bytes(rest)..];
    Some((cursor, (0..count).map(|_| take_bulk(&mut rest)).collect()))
}

/// The `COUNT` of a `SCAN`, or its default.
fn scan_count(args: Args<'_>) -> usize {
    const COUNT_DEFAULT: usize = 10;
    let position = (2..args.len() - 1)
        .step_by(2)
        .rev()
        .find(|index| args.get(*index).eq_ignore_ascii_case(b"count"));
    let count = position.and_then(|index| number::parse_u64(args.get(index + 1)));
    count.map_or(COUNT_DEFAULT, |count| {
        usize::try_from(count).unwrap_or(usize::MAX)
    })
}

/// A cursor's high half is its partition. Cores own ascending partition ranges, so the cursor
/// identifies its core.
pub(super) const PARTITION_SHIFT: u32 = 32;

/// The core that owns a `SCAN` cursor.
pub(crate) fn core_of_cursor(placement: SlotMap, cursor: u64) -> CoreId {
    let partition = (cursor >> PARTITION_SHIFT).min(u64::from(shards::key::PARTITION_COUNT - 1));
    placement.core_of_partition(PartitionId(partition as u16))
}

fn cursor_of_core(placement: SlotMap, core: CoreId) -> u64 {
    u64::from(placement.partitions_of(core).start) << PARTITION_SHIFT
}

/// Writes a core's `SCAN` reply. If its shard is exhausted, substitutes the first cursor of the
/// next core, if any.
pub(crate) fn pass_cursor_on(
    placement: SlotMap,
    core: CoreId,
    bytes: &[u8],
    reply: &mut Reply<'_>,
) {
    match bytes.strip_prefix(SCAN_ENDED) {
        Some(keys) if core.0 + 1 < placement.core_count() => {
            reply.array(2);
            reply.bulk(
                cursor_of_core(placement, CoreId(core.0 + 1))
                    .to_string()
                    .as_bytes(),
            );
            reply.raw(keys);
        }
        _ => reply.raw(bytes),
    }
}

/// One core's reply and key count.
type Part = (Vec<u8>, u64);

/// Merges the replies of all cores.
pub(crate) fn merge_core_replies(
    action: Action,
    parts: Vec<Part>,
    proto: Proto,
    random: u64,
    reply: &mut Reply<'_>,
) {
    if let Some(error) = parts.iter().find(|(bytes, _)| bytes.first() == Some(&b'-')) {
        return reply.raw(&error.0);
    }
    match action {
        Action::Keyspace(KeyspaceAction::Count) => {
            reply.integer(parts.iter().map(|(bytes, _)| integer_of(bytes)).sum())
        }
        // `KEYS`, and service commands that list stores.
        _ if parts[0].0.first() == Some(&b'*') => {
            reply.array(
                parts
                    .iter()
                    .map(|(bytes, _)| integer_of(bytes) as usize)
                    .sum(),
            );
            parts
                .iter()
                .for_each(|(bytes, _)| reply.raw(&bytes[line_bytes(bytes)..]));
        }
        Action::Keyspace(KeyspaceAction::Sample) => pick(parts, proto, random, reply),
        // Write commands return the same reply on every core.
        _ => reply.raw(&parts[0].0),
    }
}

/// Picks one core's random key, weighted by key count, so that all keys are equally likely.
fn pick(parts: Vec<Part>, proto: Proto, random: u64, reply: &mut Reply<'_>) {
    let mut none = Vec::new();
    Reply::new(&mut none, proto).null();
    let found: Vec<Part> = parts
        .into_iter()
        .filter(|(bytes, keys)| *bytes != none && *keys > 0)
        .collect();
    let total: u64 = found.iter().map(|(_, keys)| keys).sum();
    if total == 0 {
        return reply.null();
    }
    let mut at = random % total;
    for (bytes, keys) in found {
        if at < keys {
            return reply.raw(&bytes);
        }
        at -= keys;
    }
    unreachable!("the parts' keys add up to the total")
}

/// The number in a first line such as `:12` or `*12`.
pub(super) fn integer_of(reply: &[u8]) -> i64 {
    std::str::from_utf8(&reply[1..line_bytes(reply) - 2])
        .expect("a shard's reply is valid RESP")
        .parse()
        .expect("an integer")
}

pub(super) fn line_bytes(reply: &[u8]) -> usize {
    reply
        .windows(2)
        .position(|pair| pair == b"\r\n")
        .expect("a shard's reply is valid RESP")
        + 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_names_the_core_it_belongs_to() {
        for core_count in [1, 2, 3, 7, 256] {
            let placement = SlotMap::new(core_count);
            assert_eq!(core_of_cursor(placement, 0), CoreId(0));
            for core in placement.cores() {
                let first = cursor_of_core(placement, core);
                assert_eq!(core_of_cursor(placement, first), core);
                assert_eq!(core_of_cursor(placement, first | 0xffff_ffff), core);
            }
            assert_eq!(core_of_cursor(placement, u64::MAX), CoreId(core_count - 1));
        }
    }

    #[test]
    fn randomkey_is_weighted_by_key_count() {
        let parts = || {
            let part = |bytes: &[u8], keys| (bytes.to_vec(), keys);
            vec![
                part(b"$1\r\na\r\n", 3),
                part(b"$-1\r\n", 0),
                part(b"$1\r\nb\r\n", 1),
            ]
        };
        let picked = |random| {
            let mut out = Vec::new();
            pick(
                parts(),
                Proto::Resp2,
                random,
                &mut Reply::new(&mut out, Proto::Resp2),
            );
            out[4]
        };
        assert_eq!([0, 1, 2, 3, 4].map(picked), *b"aaaba");
        let mut out = Vec::new();
        pick(
            Vec::new(),
            Proto::Resp3,
            0,
            &mut Reply::new(&mut out, Proto::Resp3),
        );
        assert_eq!(out, b"_\r\n");
    }
}
