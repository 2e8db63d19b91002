//! `XREAD` and `XREADGROUP`: what is behind the entries that a reader knows, or a group was given.
//!
//! Both answer at once. Where they could wait, they answer null: who lets clients wait runs them again when something has come,
//! with the arguments that [`pinned`] gives.

use super::{INVALID_ID, refuse_group, write_entry, write_parts, write_range};
use crate::collection::WrongKind;
use crate::collection::stream::{ConsumerId, Entry, EntryId, Group, Pending, Reading, Toward};
use crate::command::{Call, errors};
use crate::key::Db;
use crate::modified_keys::Fate;
use crate::number::Digits;
use crate::shard::Shard;
use crate::wire::{Args, Proto, Reply};
use std::borrow::Cow;
use std::ops::{ControlFlow, Range};

/// Where the keys of an `XREAD` or `XREADGROUP` are among its arguments; as many identifiers follow them. None if not as many do.
pub(crate) fn keys_at(args: Args<'_>) -> Range<usize> {
    let mut index = 1;
    while index < args.len() {
        let is = |word: &str| args.get(index).eq_ignore_ascii_case(word.as_bytes());
        index += match () {
            () if is("STREAMS") => {
                let from = index + 1;
                let words = args.len() - from;
                return if words.is_multiple_of(2) { from..from + words / 2 } else { 0..0 };
            }
            () if is("GROUP") => 3,
            () if is("COUNT") || is("BLOCK") || is("CLAIM") => 2,
            () => 1,
        };
    }
    0..0
}

/// Whether time alone may bring something for a request that waits: it wants what others leave unacknowledged for long.
pub fn claims(args: Args<'_>) -> bool {
    let mut index = 1;
    while index < args.len() {
        let is = |word: &str| args.get(index).eq_ignore_ascii_case(word.as_bytes());
        index += match () {
            () if is("CLAIM") => return args.get(0).eq_ignore_ascii_case(b"XREADGROUP"),
            () if is("STREAMS") => return false,
            () if is("GROUP") => 3,
            () if is("COUNT") || is("BLOCK") => 2,
            () => 1,
        };
    }
    false
}

/// Whether a request asks for what comes from now on: then it is not to be run again before it is [`pinned`].
pub fn floats(args: Args<'_>) -> bool {
    let keys = keys_at(args);
    args.get(0).eq_ignore_ascii_case(b"XREAD") && (keys.end..keys.end + keys.len()).any(|index| args.get(index) == b"$")
}

/// The words of an `XREAD` up to the first stream whose identifier will be refused; `None` if all are sound. What stands behind it is not
/// looked at, not even by cores that have nothing in front of it.
pub fn cut_at_refused(args: Args<'_>) -> Option<Vec<&[u8]>> {
    if !args.get(0).eq_ignore_ascii_case(b"XREAD") {
        return None;
    }
    let keys = keys_at(args);
    let is_refused = |index: &usize| {
        let id = args.get(index + keys.len());
        !matches!(id, b"$" | b"+") && EntryId::parse(id, 0).is_none()
    };
    let last = keys.clone().find(is_refused)?;
    Some((0..=last).chain(keys.end..=last + keys.len()).map(|index| args.get(index)).collect())
}

/// The arguments of an `XREAD`, with `$` replaced by the identifiers that it means now: so that it can wait, and be run again, for what
/// comes from now on. The keys must be this shard's.
pub fn pinned<'a>(shard: &Shard, db: Db, args: Args<'a>, now: u64) -> Vec<Cow<'a, [u8]>> {
    let keys = keys_at(args);
    let mut words: Vec<Cow<'_, [u8]>> = args.iter_from(0).map(Cow::Borrowed).collect();
    for index in keys.clone() {
        let id = index + keys.len();
        if args.get(id) == b"$" {
            let found = shard.find_stream(db, &shard.key(args.get(index)), now).ok().flatten();
            let last = found.map_or(EntryId::MIN, |found| shard.stream(found).last());
            words[id] = Cow::Owned(last.text().as_bytes().to_vec());
        }
    }
    words
}

/// The consumer group that an `XREADGROUP` names.
pub(crate) fn group_name(args: Args<'_>) -> Option<&[u8]> {
    let (mut index, end, mut name) = (1, keys_at(args).start, None);
    while index + 2 < end {
        if args.get(index).eq_ignore_ascii_case(b"GROUP") {
            name = Some(args.get(index + 1));
            index += 2;
        }
        index += 1;
    }
    name
}

/// The first stream that makes an `XREADGROUP` fail, and the arguments for that stream alone. `has_group` tells whether a key is a
/// stream with the consumer group.
pub fn first_rejected(args: Args<'_>, has_group: impl Fn(&[u8]) -> bool) -> Option<(&[u8], Vec<&[u8]>)> {
    let keys = keys_at(args);
    let mut streams = keys.clone().map(|index| (args.get(index), args.get(index + keys.len())));
    let (key, id) = streams.find(|(key, id)| !has_group(key) || (*id != b">" && EntryId::parse(id, 0).is_none()))?;
    Some((key, args.iter_from(0).take(keys.start).chain([key, id]).collect()))
}

/// What a reader asks for.
struct Asked {
    /// No more entries of each stream.
    count: usize,
    /// Where the names of the group and of the consumer are.
    group: Option<usize>,
    /// What is given needs no acknowledgement.
    needs_no_ack: bool,
    /// What others were given so many milliseconds ago, and have not acknowledged, is wanted too.
    claims_after_ms: Option<u64>,
    keys: Range<usize>,
}

/// From where on a stream is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum After {
    /// Behind this entry. For a consumer: of those it was given before.
    Entry(EntryId),
    /// The last one only.
    AllButLast,
    /// Behind what the group was given.
    Given,
}

impl Asked {
    /// Answers the error and gives `None` if something is wrong.
    fn parse(call: &mut Call<'_, '_>, by_group: bool) -> Option<Asked> {
        let mut asked = Asked { count: usize::MAX, group: None, needs_no_ack: false, claims_after_ms: None, keys: 0..0 };
        let mut index = 1;
        while index < call.args.len() && asked.keys.start == 0 {
            let more = call.args.len() - 1 - index;
            if more > 0 && call.arg_is(index, "BLOCK") {
                check_timeout(call, index + 1)?;
                index += 1;
            } else if more > 0 && call.arg_is(index, "COUNT") {
                let count = call.integer_at(index + 1)?;
                asked.count = usize::try_from(count).ok().filter(|count| *count > 0).unwrap_or(usize::MAX);
                index += 1;
            } else if more > 0 && call.arg_is(index, "CLAIM") {
                if !by_group {
                    call.reply.error("ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead.");
                    return None;
                }
                let ms = call.integer_at_or(index + 1, "ERR min-idle-time is not an integer or out of range")?;
                let Ok(ms) = u64::try_from(ms) else {
                    call.reply.error("ERR min-idle-time must be a positive integer");
                    return None;
                };
                asked.claims_after_ms = Some(ms);
                index += 1;
            } else if more > 0 && call.arg_is(index, "STREAMS") {
                if more % 2 == 1 {
                    refuse_unbalanced(call, by_group);
                    return None;
                }
                asked.keys = index + 1..index + 1 + more / 2;
            } else if more > 1 && call.arg_is(index, "GROUP") {
                if !by_group {
                    call.reply.error("ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead.");
                    return None;
                }
                asked.group = Some(index + 1);
                index += 2;
            } else if call.arg_is(index, "NOACK") {
                if !by_group {
                    call.reply.error("ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead.");
                    return None;
                }
                asked.needs_no_ack = true;
            } else {
                call.reply.error(errors::SYNTAX);
                return None;
            }
            index += 1;
        }
        if asked.keys.is_empty() {
            call.reply.error(errors::SYNTAX);
            return None;
        }
        if by_group && asked.group.is_none() {
            call.reply.error("ERR Missing GROUP option for XREADGROUP");
            return None;
        }
        Some(asked)
    }

    /// From where on the stream whose key is argument `index` is read; answers the error and gives `None` if that is not said.
    fn after(&self, call: &mut Call<'_, '_>, index: usize) -> Option<After> {
        let id = call.args.get(index + self.keys.len());
        let refusal = match (id, self.group) {
            (b"$", None) => return Some(After::Entry(EntryId::MAX)),
            (b"+", None) => return Some(After::AllButLast),
            (b">", Some(_)) => return Some(After::Given),
            (b"$", Some(_)) => {
                "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a \
                 proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set."
            }
            (b"+", Some(_)) => {
                "ERR The + ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a \
                 proper ID, or use the > ID to get new messages. The + ID would just return an empty result set."
            }
            (b">", None) => "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
            _ => match EntryId::parse(id, 0) {
                // As in Redis, where this number stands for the sign.
                Some(EntryId::MAX) if self.group.is_some() => return Some(After::Given),
                Some(id) => return Some(After::Entry(id)),
                None => INVALID_ID,
            },
        };
        call.reply.error(refusal);
        None
    }
}

/// How long to wait, in milliseconds; answers the error and gives `None` if that is not said.
fn check_timeout(call: &mut Call<'_, '_>, index: usize) -> Option<()> {
    let timeout = call.integer_at_or(index, "ERR timeout is not an integer or out of range")?;
    if timeout < 0 {
        call.reply.error("ERR timeout is negative");
        return None;
    }
    if timeout > i64::MAX - call.now as i64 {
        call.reply.error("ERR timeout is out of range");
        return None;
    }
    Some(())
}

fn refuse_unbalanced(call: &mut Call<'_, '_>, by_group: bool) {
    let (name, sign) = if by_group { ("xreadgroup", '>') } else { ("xread", '$') };
    call.reply.error(&format!("ERR Unbalanced '{name}' list of streams: for each stream key an ID or '{sign}' must be specified."));
}

/// `XREAD [COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]`
pub fn xread(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(asked) = Asked::parse(call, false) else { return };
    let mut starts = Vec::with_capacity(asked.keys.len());
    for index in asked.keys.clone() {
        let found = match shard.look_up_stream(call.db, &call.key_at(shard, index), call.now) {
            Ok(found) => found,
            Err(WrongKind) => return call.reply.error(errors::WRONG_TYPE),
        };
        let Some(after) = asked.after(call, index) else { return };
        let top = found.and_then(|found| shard.stream(found).entries().last_id());
        starts.push(match after {
            After::Entry(id) => id.next().filter(|from| top.is_some_and(|top| *from <= top)),
            After::AllButLast | After::Given => top,
        });
    }
    match starts.iter().flatten().count() {
        0 => call.reply.null_array(),
        served => write_head(&mut call.reply, served),
    }
    for (index, from) in asked.keys.zip(starts) {
        let key = call.key_at(shard, index);
        // Every stream counts as looked up once more, as in Redis, which tells twice of one that is missing.
        let stream = shard.read_stream(call.db, &key, call.now).ok().flatten();
        if let (Some(stream), Some(from)) = (stream, from) {
            write_key(&mut call.reply, key.bytes);
            write_range(&mut call.reply, stream.entries(), (from, EntryId::MAX), Toward::Newer, asked.count);
        }
    }
}

/// What is in front of so many streams.
fn write_head(reply: &mut Reply<'_>, streams: usize) {
    match reply.proto() {
        Proto::Resp2 => reply.array(streams),
        Proto::Resp3 => reply.map(streams),
    }
}

/// What is in front of the entries of one.
fn write_key(reply: &mut Reply<'_>, key: &[u8]) {
    if reply.proto() == Proto::Resp2 {
        reply.array(2);
    }
    reply.bulk(key);
}

/// `XREADGROUP GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time] [NOACK] STREAMS key [key ...] id [id ...]`
pub fn xreadgroup(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(asked) = Asked::parse(call, true) else { return };
    let Some(names_at) = asked.group else { return };
    let name = call.args.get(names_at);
    let mut found = Vec::new();
    for index in asked.keys.clone() {
        let key = call.key_at(shard, index);
        match shard.look_up_stream(call.db, &key, call.now) {
            Ok(Some(stream)) if shard.stream(stream).group(name).is_some() => {
                let Some(after) = asked.after(call, index) else { return };
                found.push((index, stream, after));
            }
            Ok(_) => {
                let parts = [&b"key '"[..], key.bytes, b"' or consumer group '", name, b"' in XREADGROUP with GROUP option"];
                return refuse_group(&mut call.reply, &parts);
            }
            Err(WrongKind) => return call.reply.error(errors::WRONG_TYPE),
        }
    }
    let mut told = Told { call: (call.args, names_at), now: call.now, commands: Vec::new() };
    let (args, db, now) = (call.args, call.db, call.now);
    let keys: Vec<_> = found.iter().map(|(index, ..)| call.key_at(shard, *index)).collect();
    call.reply.counted(write_head_or_null, |reply| {
        let mut served = 0;
        for ((_, stream, after), key) in found.into_iter().zip(keys) {
            let outcome = shard.edit_stream(db, &key, stream, |stream| {
                stream.edit_group(name, |group, entries| {
                    let consumer = Turn::begin(group, args.get(names_at + 1), now);
                    consumer.take(group, entries, after, &asked, reply, key.bytes)
                })
            });
            served += usize::from(outcome.is_served);
            if outcome.is_new {
                shard.touch_key(db, key.bytes, Fate::Joined);
            }
            if outcome.is_new || outcome.changed > 0 || !outcome.claimed.is_empty() {
                told.tell(&asked, key.bytes, after, &outcome);
                shard.note_stream_kept(db, &key, stream, now);
            }
        }
        served
    });
    told.end(shard);
}

fn write_head_or_null(reply: &mut Reply<'_>, streams: usize) {
    if streams == 0 { reply.null_array() } else { write_head(reply, streams) }
}

/// A consumer that is being served.
struct Turn {
    consumer: ConsumerId,
    is_new: bool,
    now: u64,
}

/// What came of that.
struct Outcome {
    is_new: bool,
    is_served: bool,
    /// How many pending entries, or entries that the group was given, are others now.
    changed: usize,
    /// Those that were taken over before, and those that are not there any more and so not pending either.
    claimed: Vec<EntryId>,
}

impl Turn {
    fn begin(group: &mut Group, name: &[u8], now: u64) -> Turn {
        let found = group.find(name);
        let consumer = found.unwrap_or_else(|| group.add(name, now));
        group.consumer_mut(consumer).seen_ms = now;
        Turn { consumer, is_new: found.is_none(), now }
    }

    fn take(self, group: &mut Group, entries: Reading<'_>, after: After, asked: &Asked, reply: &mut Reply<'_>, key: &[u8]) -> Outcome {
        if let After::Entry(id) = after {
            write_key(reply, key);
            let changed = self.repeat(group, entries, id.next().unwrap_or_default(), asked.count, reply);
            return Outcome { is_new: self.is_new, is_served: true, changed, claimed: Vec::new() };
        }
        let idle = asked.claims_after_ms.map_or_else(Vec::new, |ms| self.idle_since(group, ms, asked.count));
        let (there, gone): (Vec<_>, Vec<_>) = idle.into_iter().partition(|(id, _)| entries.entries.get(*id).is_some());
        for (id, _) in &gone {
            group.acknowledge(*id);
        }
        let claimed = gone.iter().chain(&there).map(|(id, _)| *id).collect();
        let has_news = there.len() < asked.count && entries.entries.last_id().is_some_and(|top| top > group.last);
        let is_served = has_news || !there.is_empty();
        let mut changed = 0;
        if is_served {
            write_key(reply, key);
            reply.counted(Reply::array, |reply| {
                there.iter().for_each(|(id, pending)| self.take_over(group, entries, *id, *pending, reply));
                if has_news {
                    changed = self.give(group, entries, asked, asked.count - there.len(), reply);
                }
                there.len() + changed
            });
        }
        Outcome { is_new: self.is_new, is_served, changed, claimed }
    }

    /// Entries that were given to somebody so many milliseconds ago or more, the longest ago first. Looks at all that are pending.
    fn idle_since(&self, group: &Group, ms: u64, count: usize) -> Vec<(EntryId, Pending)> {
        let mut idle: Vec<_> = group.pending_from(EntryId::MIN).filter(|(_, pending)| self.idle_ms(pending) >= ms).collect();
        idle.sort_by_key(|(id, pending)| (pending.at_ms, *id));
        idle.truncate(count);
        idle
    }

    fn idle_ms(&self, pending: &Pending) -> u64 {
        self.now.saturating_sub(pending.at_ms)
    }

    /// Gives the consumer what somebody has not acknowledged.
    fn take_over(&self, group: &mut Group, reading: Reading<'_>, id: EntryId, before: Pending, reply: &mut Reply<'_>) {
        let entry = reading.entries.get(id).expect("it was there a moment ago");
        write_told(reply, &entry, self.idle_ms(&before), before.count);
        group.give(id, Pending { consumer: self.consumer, count: before.count.saturating_add(1), at_ms: self.now });
        group.consumer_mut(self.consumer).active_ms = Some(self.now);
    }

    /// Gives the consumer what nobody of its group was given, no more than `count`. How many entries that were.
    fn give(&self, group: &mut Group, reading: Reading<'_>, asked: &Asked, count: usize, reply: &mut Reply<'_>) -> usize {
        let mut given = 0;
        let from = group.last.next().unwrap_or(EntryId::MAX);
        reading.entries.visit(from, EntryId::MAX, Toward::Newer, &mut |entry| {
            reading.advance(group, entry.id);
            match asked.claims_after_ms {
                None => write_entry(reply, &entry),
                Some(_) => write_told(reply, &entry, 0, 0),
            }
            if !asked.needs_no_ack {
                group.give(entry.id, Pending { consumer: self.consumer, count: 1, at_ms: self.now });
                group.consumer_mut(self.consumer).active_ms = Some(self.now);
            }
            given += 1;
            if given < count { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        given
    }

    /// Gives the consumer once more what it has not acknowledged. How many of those there are still.
    fn repeat(&self, group: &mut Group, reading: Reading<'_>, from: EntryId, count: usize, reply: &mut Reply<'_>) -> usize {
        let pending: Vec<EntryId> = group.consumer(self.consumer).pending_from(from).take(count).collect();
        reply.array(pending.len());
        let mut repeated = 0;
        for id in pending {
            let Some(entry) = reading.entries.get(id) else {
                reply.array(2);
                reply.bulk(id.text().as_bytes());
                reply.null_array();
                continue;
            };
            write_entry(reply, &entry);
            let before = group.pending(id).map_or(0, |pending| pending.count);
            group.give(id, Pending { consumer: self.consumer, count: before.saturating_add(1), at_ms: self.now });
            repeated += 1;
        }
        repeated
    }
}

/// An entry as who claims is told of it: with how many milliseconds ago it was given before, and how often.
fn write_told(reply: &mut Reply<'_>, entry: &Entry<'_>, idle_ms: u64, count: u32) {
    reply.array(4);
    write_parts(reply, entry);
    reply.integer(idle_ms as i64);
    reply.integer(i64::from(count));
}

/// What an `XREADGROUP` came to: for each stream the same with what it was given, which never waits.
struct Told<'a> {
    /// The arguments, and where the names of the group and of the consumer are.
    call: (Args<'a>, usize),
    now: u64,
    commands: Vec<Vec<Vec<u8>>>,
}

impl Told<'_> {
    fn tell(&mut self, asked: &Asked, key: &[u8], after: After, outcome: &Outcome) {
        let (args, names_at) = self.call;
        let (group, consumer) = (args.get(names_at), args.get(names_at + 1));
        let count = Digits::of_u64(if after == After::Given { outcome.changed } else { asked.count.min(i64::MAX as usize) } as u64);
        let id = match after {
            After::Entry(id) => id.text().as_bytes().to_vec(),
            After::Given | After::AllButLast => b">".to_vec(),
        };
        if !outcome.claimed.is_empty() {
            let ids: Vec<_> = outcome.claimed.iter().map(|id| id.text()).collect();
            let head = [&b"XCLAIM"[..], key, group, consumer, b"0"];
            let words = head.into_iter().chain(ids.iter().map(|id| id.as_bytes()));
            self.commands.push(words.chain([&b"TIME"[..], Digits::of_u64(self.now).as_bytes()]).map(<[u8]>::to_vec).collect());
            if outcome.changed == 0 {
                return;
            }
        }
        let words: Vec<&[u8]> = if outcome.changed == 0 {
            vec![b"XGROUP", b"CREATECONSUMER", key, group, consumer]
        } else {
            let head = [&b"XREADGROUP"[..], b"GROUP", group, consumer, b"COUNT", count.as_bytes()];
            let ack: &[&[u8]] = if asked.needs_no_ack { &[b"NOACK"] } else { &[] };
            head.iter().chain(ack).chain(&[&b"STREAMS"[..], key, &id]).copied().collect()
        };
        self.commands.push(words.into_iter().map(<[u8]>::to_vec).collect());
    }

    fn end(self, shard: &mut Shard) {
        if self.commands.is_empty() {
            return;
        }
        let commands: Vec<Vec<&[u8]>> = self.commands.iter().map(|words| words.iter().map(|word| &**word).collect()).collect();
        shard.retell(&commands.iter().map(|words| &**words).collect::<Vec<_>>());
    }
}
