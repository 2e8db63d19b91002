//! `XCLAIM` and `XAUTOCLAIM`: a consumer takes over what another was given and did not acknowledge.
//!
//! What they do depends on how long ago that was. So they are retold as an `XCLAIM` of just what was taken over, at that moment.

use super::{id_at, refuse_group, start_at, write_entry};
use crate::collection::WrongKind;
use crate::collection::stream::{ConsumerId, EntryId, FoundStream, Group, Pending, Row};
use crate::command::{Call, errors};
use crate::modified_keys::Fate;
use crate::number::Digits;
use crate::shard::Shard;
use crate::wire::Reply;

/// How pending entries change hands.
struct Claim {
    idle_ms_min: i64,
    /// When they count as given.
    at_ms: u64,
    /// How often they were given; one time more if it is not said.
    count: Option<u32>,
    /// What is not pending becomes so.
    forces: bool,
    /// Only identifiers are wanted. That does not count as giving.
    ids_only: bool,
    /// The group has been given everything up to here.
    last: EntryId,
}

impl Claim {
    /// Reads the options from argument `index` on; answers the error and gives `None` if one is wrong.
    fn parse(call: &mut Call<'_, '_>, idle_ms_min: i64, mut index: usize) -> Option<Claim> {
        let now = call.now as i64;
        let mut claim = Claim { idle_ms_min, at_ms: call.now, count: None, forces: false, ids_only: false, last: EntryId::MIN };
        while index < call.args.len() {
            let is_valued = index + 1 < call.args.len();
            let is = |word| call.arg_is(index, word);
            if is("FORCE") {
                claim.forces = true;
            } else if is("JUSTID") {
                claim.ids_only = true;
            } else if is_valued && (is("IDLE") || is("TIME")) {
                let is_idle = is("IDLE");
                let name = if is_idle { "IDLE" } else { "TIME" };
                let number = call.integer_at_or(index + 1, &format!("ERR Invalid {name} option argument for XCLAIM"))?;
                let at_ms = if is_idle { now.wrapping_sub(number) } else { number };
                claim.at_ms = if (0..=now).contains(&at_ms) { at_ms } else { now } as u64;
                index += 1;
            } else if is_valued && is("RETRYCOUNT") {
                let count = call.integer_at_or(index + 1, "ERR Invalid RETRYCOUNT option argument for XCLAIM")?;
                claim.count = u64::try_from(count).ok().map(|count| u32::try_from(count).unwrap_or(u32::MAX));
                index += 1;
            } else if is_valued && is("LASTID") {
                claim.last = id_at(call, index + 1)?;
                index += 1;
            } else {
                call.reply.error_bytes(&[&b"ERR Unrecognized XCLAIM option '"[..], call.args.get(index), b"'"].concat());
                return None;
            }
            index += 1;
        }
        Some(claim)
    }

    /// Lets a consumer take over an entry that there is. Whether it did.
    fn take(&self, group: &mut Group, consumer: ConsumerId, id: EntryId, now: u64) -> bool {
        let before = match group.pending(id) {
            None if !self.forces => return false,
            Some(pending) if self.idle_ms_min > 0 && (now as i64) - (pending.at_ms as i64) < self.idle_ms_min => return false,
            before => before.map_or(if self.forces { 1 } else { 0 }, |pending| pending.count),
        };
        let count = self.count.unwrap_or_else(|| before.saturating_add(u32::from(!self.ids_only)));
        group.give(id, Pending { consumer, count, at_ms: self.at_ms });
        group.consumer_mut(consumer).active_ms = Some(now);
        true
    }
}

/// What became of the entries that were claimed.
#[derive(Default)]
struct Claimed {
    is_new: bool,
    /// Those that were taken over, and those that are not there any more and so not pending either.
    ids: Vec<EntryId>,
}

/// The stream at the first key, whose group is argument 2; answers the error and gives `None` if one is missing.
fn find_group(shard: &mut Shard, call: &mut Call<'_, '_>) -> Option<FoundStream> {
    let name = call.args.get(2);
    match shard.look_up_stream(call.db, &call.key, call.now) {
        Ok(Some(found)) if shard.stream(found).group(name).is_some() => return Some(found),
        Ok(_) => refuse_group(&mut call.reply, &[b"key '", call.key.bytes, b"' or consumer group '", name, b"'"]),
        Err(WrongKind) => call.reply.error(errors::WRONG_TYPE),
    }
    None
}

/// The consumer of this name, which has just asked for something, and whether it is new.
fn consumer_of(group: &mut Group, name: &[u8], now: u64) -> (ConsumerId, bool) {
    let found = group.find(name);
    let consumer = found.unwrap_or_else(|| group.add(name, now));
    group.consumer_mut(consumer).seen_ms = now;
    (consumer, found.is_none())
}

/// `XCLAIM key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-ms] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id]`
pub fn xclaim(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(found) = find_group(shard, call) else { return };
    let Some(idle_ms_min) = call.integer_at_or(4, "ERR Invalid min-idle-time argument for XCLAIM") else { return };
    let ids: Vec<EntryId> = call.args.iter_from(5).map_while(|arg| EntryId::parse(arg, 0)).collect();
    let Some(claim) = Claim::parse(call, idle_ms_min, 5 + ids.len()) else { return };
    let (group, consumer, now) = (call.args.get(2), call.args.get(3), call.now);
    let mut claimed = Claimed::default();
    let has_moved = shard.edit_stream(call.db, &call.key, found, |stream| {
        stream.edit_group(group, |group, reading| {
            let has_moved = claim.last > group.last;
            group.last = group.last.max(claim.last);
            let (consumer, is_new) = consumer_of(group, consumer, now);
            claimed.is_new = is_new;
            call.reply.counted(Reply::array, |reply| {
                let mut taken = 0;
                for id in ids {
                    if reading.entries.get(id).is_none() {
                        if group.acknowledge(id) {
                            claimed.ids.push(id);
                        }
                    } else if claim.take(group, consumer, id, now) {
                        write_claimed(reply, reading.entries, id, claim.ids_only);
                        claimed.ids.push(id);
                        taken += 1;
                    }
                }
                taken
            });
            has_moved
        })
    });
    tell(shard, call, found, &claim, &claimed, has_moved);
}

fn write_claimed(reply: &mut Reply<'_>, entries: &Row, id: EntryId, ids_only: bool) {
    match entries.get(id) {
        Some(entry) if !ids_only => write_entry(reply, &entry),
        _ => reply.bulk(id.text().as_bytes()),
    }
}

/// Entries that are looked at for each one that may be taken over.
const LOOKS_PER_COUNT: usize = 10;

/// `XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]`
pub fn xautoclaim(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(idle_ms_min) = call.integer_at_or(4, "ERR Invalid min-idle-time argument for XAUTOCLAIM") else { return };
    let Some(start) = start_at(call, 5) else { return };
    let (mut count, mut ids_only) = (100, false);
    let mut index = 6;
    while index < call.args.len() {
        if index + 1 < call.args.len() && call.arg_is(index, "COUNT") {
            let Some(number) = call.integer_at_or(index + 1, "ERR COUNT must be > 0") else { return };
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
    let Some(found) = find_group(shard, call) else { return };
    let claim = Claim { idle_ms_min, at_ms: call.now, count: None, forces: false, ids_only, last: EntryId::MIN };
    let (group, consumer, now) = (call.args.get(2), call.args.get(3), call.now);
    let mut claimed = Claimed::default();
    shard.edit_stream(call.db, &call.key, found, |stream| {
        stream.edit_group(group, |group, reading| {
            let (consumer, is_new) = consumer_of(group, consumer, now);
            claimed.is_new = is_new;
            let next_from = |group: &Group, from: Option<EntryId>| Some(group.pending_from(from?).next()?.0);
            let (mut next, mut taken, mut gone) = (next_from(group, Some(start)), Vec::new(), Vec::new());
            for _ in 0..count.saturating_mul(LOOKS_PER_COUNT) {
                let Some(id) = next.filter(|_| taken.len() + gone.len() < count) else { break };
                if reading.entries.get(id).is_none() {
                    group.acknowledge(id);
                    gone.push(id);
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
            taken.into_iter().for_each(|id| write_claimed(reply, reading.entries, id, ids_only));
            reply.array(gone.len());
            gone.into_iter().for_each(|id| reply.bulk(id.text().as_bytes()));
        });
    });
    tell(shard, call, found, &claim, &claimed, false);
}

/// Says what was done, if it was anything.
fn tell(shard: &mut Shard, call: &Call<'_, '_>, found: FoundStream, claim: &Claim, claimed: &Claimed, has_moved: bool) {
    if !(has_moved || claimed.is_new || !claimed.ids.is_empty()) {
        return;
    }
    let (key, name, consumer) = (call.key.bytes, call.args.get(2), call.args.get(3));
    if claimed.is_new {
        shard.touch_key(call.db, key, Fate::Joined);
    }
    let (last, read) = shard.stream(found).group(name).map(|group| (group.last, group.read)).unwrap_or_default();
    let (last, read) = (last.text(), read.map_or(Digits::of_i64(-1), Digits::of_u64));
    let ids: Vec<_> = claimed.ids.iter().map(|id| id.text()).collect();
    let (at_ms, count) = (Digits::of_u64(claim.at_ms), claim.count.map(|count| Digits::of_u64(count.into())));
    let mut words: Vec<&[u8]> = vec![b"XCLAIM", key, name, consumer, b"0"];
    words.extend(ids.iter().map(|id| id.as_bytes()));
    words.extend([b"TIME", at_ms.as_bytes()]);
    if let Some(count) = &count {
        words.extend([b"RETRYCOUNT", count.as_bytes()]);
    }
    words.extend(claim.forces.then_some(&b"FORCE"[..]));
    words.extend(claim.ids_only.then_some(&b"JUSTID"[..]));
    let mut commands: Vec<&[&[u8]]> = Vec::new();
    let new: [&[u8]; 5] = [b"XGROUP", b"CREATECONSUMER", key, name, consumer];
    let moved: [&[u8]; 7] = [b"XGROUP", b"SETID", key, name, last.as_bytes(), b"ENTRIESREAD", read.as_bytes()];
    commands.extend(claimed.is_new.then_some(&new[..]));
    commands.extend(has_moved.then_some(&moved[..]));
    commands.extend((!claimed.ids.is_empty()).then_some(&words[..]));
    shard.note_stream_kept(call.db, &call.key, found, call.now);
    shard.retell(&commands);
}
