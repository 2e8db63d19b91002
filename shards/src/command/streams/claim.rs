//! `XCLAIM` and `XAUTOCLAIM`, which transfer pending entries to another consumer.
//!
//! The result depends on idle times, so both are propagated as an `XCLAIM` of exactly the claimed
//! entries, with an explicit time.

use super::{id_at, reply_no_group, start_at, write_entry};
use crate::collection::WrongKind;
use crate::collection::stream::{ConsumerId, EntryId, Group, Pending, Row};
use crate::command::reply_limit::ReplyLimit;
use crate::command::{Call, errors};
use crate::modified_keys::Fate;
use crate::number::Digits;
use crate::shard::Shard;
use crate::shard::editors::FoundStream;
use wire::Reply;

/// The options of a claim.
struct Claim {
    idle_ms_min: i64,
    /// The delivery time to record.
    at_ms: u64,
    /// The delivery count to record. `None` increments the current count.
    count: Option<u32>,
    /// `FORCE`: also claim entries that are not pending.
    force: bool,
    /// `JUSTID`: reply with IDs only, and do not increment the delivery count.
    ids_only: bool,
    /// `LASTID`: advance the group's last delivered ID to at least this one.
    last: EntryId,
}

impl Claim {
    /// Parses the options from argument `index` onward. Replies with an error and returns `None` if
    /// one is invalid.
    fn parse(call: &mut Call<'_, '_>, idle_ms_min: i64, mut index: usize) -> Option<Claim> {
        let now = call.now as i64;
        let mut claim = Claim {
            idle_ms_min,
            at_ms: call.now,
            count: None,
            force: false,
            ids_only: false,
            last: EntryId::MIN,
        };
        while index < call.args.len() {
            let has_value = index + 1 < call.args.len();
            let is = |keyword| call.arg_is(index, keyword);
            if is("FORCE") {
                claim.force = true;
            } else if is("JUSTID") {
                claim.ids_only = true;
            } else if has_value && (is("IDLE") || is("TIME")) {
                let is_idle = is("IDLE");
                let name = if is_idle { "IDLE" } else { "TIME" };
                let number = call.integer_at_or(
                    index + 1,
                    &format!("ERR Invalid {name} option argument for XCLAIM"),
                )?;
                let at_ms = if is_idle {
                    now.wrapping_sub(number)
                } else {
                    number
                };
                claim.at_ms = if (0..=now).contains(&at_ms) {
                    at_ms
                } else {
                    now
                } as u64;
                index += 1;
            } else if has_value && is("RETRYCOUNT") {
                let count = call.integer_at_or(
                    index + 1,
                    "ERR Invalid RETRYCOUNT option argument for XCLAIM",
                )?;
                claim.count = u64::try_from(count)
                    .ok()
                    .map(|count| u32::try_from(count).unwrap_or(u32::MAX));
                index += 1;
            } else if has_value && is("LASTID") {
                claim.last = id_at(call, index + 1)?;
                index += 1;
            } else {
                call.reply.error_bytes(
                    &[
                        &b"ERR Unrecognized XCLAIM option '"[..],
                        call.args.get(index),
                        b"'",
                    ]
                    .concat(),
                );
                return None;
            }
            index += 1;
        }
        Some(claim)
    }

    /// Tries to claim an existing entry for `consumer`. Returns whether it succeeded.
    fn take(&self, group: &mut Group, consumer: ConsumerId, id: EntryId, now: u64) -> bool {
        let before = match group.pending(id) {
            None if !self.force => return false,
            Some(pending)
                if self.idle_ms_min > 0
                    && !group.is_released(pending)
                    && (now as i64) - (pending.at_ms as i64) < self.idle_ms_min =>
            {
                return false;
            }
            before => before.map_or(if self.force { 1 } else { 0 }, |pending| pending.count),
        };
        let count = self
            .count
            .unwrap_or_else(|| before.saturating_add(u32::from(!self.ids_only)));
        group.give(
            id,
            Pending {
                consumer,
                count,
                at_ms: self.at_ms,
            },
        );
        group.consumer_mut(consumer).active_ms = Some(now);
        true
    }
}

/// The effects of a claim.
#[derive(Default)]
struct Claimed {
    is_new_consumer: bool,
    /// The claimed entries, and the deleted entries that were dropped from the pending list.
    ids: Vec<EntryId>,
}

/// Finds the stream at the first key, which must have the group at argument 2. Replies with an
/// error and returns `None` otherwise.
pub(super) fn find_group(shard: &mut Shard, call: &mut Call<'_, '_>) -> Option<FoundStream> {
    let name = call.args.get(2);
    match shard.look_up_stream(call.db, &call.key, call.now) {
        Ok(Some(found)) if shard.stream(found).group(name).is_some() => return Some(found),
        Ok(_) => reply_no_group(
            &mut call.reply,
            &[
                b"key '",
                call.key.bytes,
                b"' or consumer group '",
                name,
                b"'",
            ],
        ),
        Err(WrongKind) => call.reply.error(errors::WRONG_TYPE),
    }
    None
}

/// Finds or creates a consumer and updates its seen time. Also returns whether it was created.
fn consumer_of(group: &mut Group, name: &[u8], now: u64) -> (ConsumerId, bool) {
    let found = group.find(name);
    let consumer = found.unwrap_or_else(|| group.add(name, now));
    group.consumer_mut(consumer).seen_ms = now;
    (consumer, found.is_none())
}

/// `XCLAIM key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-ms] [RETRYCOUNT
/// count] [FORCE] [JUSTID] [LASTID id]`
pub fn xclaim(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(found) = find_group(shard, call) else {
        return;
    };
    let Some(idle_ms_min) = call.integer_at_or(4, "ERR Invalid min-idle-time argument for XCLAIM")
    else {
        return;
    };
    let ids: Vec<EntryId> = call
        .args
        .iter_from(5)
        .map_while(|arg| EntryId::parse(arg, 0))
        .collect();
    let Some(claim) = Claim::parse(call, idle_ms_min, 5 + ids.len()) else {
        return;
    };
    let group = call.args.get(2);
    let consumer = call.args.get(3);
    let now = call.now;
    let mut claimed = Claimed::default();
    let limit = ReplyLimit::new(shard, call.db, &call.reply);
    let last_id_changed = shard.edit_stream(call.db, &call.key, found, |stream| {
        stream.edit_group(group, |group, reading| {
            let last_id_changed = claim.last > group.last;
            group.last = group.last.max(claim.last);
            let (consumer, is_new_consumer) = consumer_of(group, consumer, now);
            claimed.is_new_consumer = is_new_consumer;
            call.reply.counted(Reply::array, |reply| {
                let mut taken = 0;
                for id in ids {
                    if reading.entries.get(id).is_none() {
                        if group.acknowledge(id) {
                            claimed.ids.push(id);
                        }
                    } else if claim.take(group, consumer, id, now) {
                        limit.write(reply, |reply| {
                            write_claimed(reply, reading.entries, id, claim.ids_only)
                        });
                        claimed.ids.push(id);
                        taken += 1;
                    }
                }
                taken
            });
            last_id_changed
        })
    });
    propagate(shard, call, found, &claim, &claimed, last_id_changed);
}

fn write_claimed(reply: &mut Reply<'_>, entries: &Row, id: EntryId, ids_only: bool) {
    match entries.get(id) {
        Some(entry) if !ids_only => write_entry(reply, &entry),
        _ => reply.bulk(id.text().as_bytes()),
    }
}

/// `XAUTOCLAIM` examines at most `COUNT` times this many pending entries.
const ATTEMPTS_PER_COUNT: usize = 10;

/// `XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]`
pub fn xautoclaim(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(idle_ms_min) =
        call.integer_at_or(4, "ERR Invalid min-idle-time argument for XAUTOCLAIM")
    else {
        return;
    };
    let Some(start) = start_at(call, 5) else {
        return;
    };
    let mut count = 100;
    let mut ids_only = false;
    let mut index = 6;
    while index < call.args.len() {
        if index + 1 < call.args.len() && call.arg_is(index, "COUNT") {
            let Some(number) = call.integer_at_or(index + 1, "ERR COUNT must be > 0") else {
                return;
            };
            if !(1..=i64::MAX / 16).contains(&number) {
                return call.reply.error("ERR COUNT must be > 0");
            }
            count = number as usize;
            index += 1;
        } else if call.arg_is(index, "JUSTID") {
            ids_only = true;
        } else {
            return call.reply.error(errors::SYNTAX);
        }
        index += 1;
    }
    let Some(found) = find_group(shard, call) else {
        return;
    };
    let claim = Claim {
        idle_ms_min,
        at_ms: call.now,
        count: None,
        force: false,
        ids_only,
        last: EntryId::MIN,
    };
    let group = call.args.get(2);
    let consumer = call.args.get(3);
    let now = call.now;
    let mut claimed = Claimed::default();
    let limit = ReplyLimit::new(shard, call.db, &call.reply);
    shard.edit_stream(call.db, &call.key, found, |stream| {
        stream.edit_group(group, |group, reading| {
            let (consumer, is_new_consumer) = consumer_of(group, consumer, now);
            claimed.is_new_consumer = is_new_consumer;
            let next_from =
                |group: &Group, from: Option<EntryId>| Some(group.pending_from(from?).next()?.0);
            let mut next = next_from(group, Some(start));
            let mut taken = Vec::new();
            let mut deleted = Vec::new();
            for _ in 0..count.saturating_mul(ATTEMPTS_PER_COUNT) {
                let Some(id) = next.filter(|_| taken.len() + deleted.len() < count) else {
                    break;
                };
                if reading.entries.get(id).is_none() {
                    group.acknowledge(id);
                    deleted.push(id);
                    claimed.ids.push(id);
                } else if claim.take(group, consumer, id, now) {
                    taken.push(id);
                    claimed.ids.push(id);
                }
                next = next_from(group, id.next());
            }
            let reply = &mut call.reply;
            reply.array(3);
            reply.bulk(next.unwrap_or_default().text().as_bytes());
            reply.array(taken.len());
            taken.into_iter().for_each(|id| {
                limit.write(reply, |reply| {
                    write_claimed(reply, reading.entries, id, ids_only)
                })
            });
            reply.array(deleted.len());
            deleted
                .into_iter()
                .for_each(|id| reply.bulk(id.text().as_bytes()));
        });
    });
    propagate(shard, call, found, &claim, &claimed, false);
}

/// Records and propagates the changes, if there are any.
fn propagate(
    shard: &mut Shard,
    call: &Call<'_, '_>,
    found: FoundStream,
    claim: &Claim,
    claimed: &Claimed,
    last_id_changed: bool,
) {
    if !(last_id_changed || claimed.is_new_consumer || !claimed.ids.is_empty()) {
        return;
    }
    let key = call.key.bytes;
    let name = call.args.get(2);
    let consumer = call.args.get(3);
    if claimed.is_new_consumer {
        shard.touch_key(call.db, key, Fate::Joined);
    }
    let (last, read) = shard
        .stream(found)
        .group(name)
        .map(|group| (group.last, group.read))
        .unwrap_or_default();
    let last = last.text();
    let read = read.map_or(Digits::of_i64(-1), Digits::of_u64);
    let ids: Vec<_> = claimed.ids.iter().map(|id| id.text()).collect();
    let at_ms = Digits::of_u64(claim.at_ms);
    let count = claim.count.map(|count| Digits::of_u64(count.into()));
    let mut xclaim: Vec<&[u8]> = vec![b"XCLAIM", key, name, consumer, b"0"];
    xclaim.extend(ids.iter().map(|id| id.as_bytes()));
    xclaim.extend([b"TIME", at_ms.as_bytes()]);
    if let Some(count) = &count {
        xclaim.extend([b"RETRYCOUNT", count.as_bytes()]);
    }
    xclaim.extend(claim.force.then_some(&b"FORCE"[..]));
    xclaim.extend(claim.ids_only.then_some(&b"JUSTID"[..]));
    let mut commands: Vec<&[&[u8]]> = Vec::new();
    let new: [&[u8]; 5] = [b"XGROUP", b"CREATECONSUMER", key, name, consumer];
    let setid: [&[u8]; 7] = [
        b"XGROUP",
        b"SETID",
        key,
        name,
        last.as_bytes(),
        b"ENTRIESREAD",
        read.as_bytes(),
    ];
    commands.extend(claimed.is_new_consumer.then_some(&new[..]));
    commands.extend(last_id_changed.then_some(&setid[..]));
    commands.extend((!claimed.ids.is_empty()).then_some(&xclaim[..]));
    shard.note_stream_metadata_change(call.db, &call.key, found, call.now);
    shard.propagate_as(&commands);
}
