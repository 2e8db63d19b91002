//! `XREAD` and `XREADGROUP`, which read the entries after a given ID or after a group's last
//! delivered ID.
//!
//! Both return immediately, with null where they would block. The caller blocks the client and
//! reruns the command when entries arrive, with the arguments from [`pinned`].

use super::{INVALID_ID, reply_no_group, write_entry, write_id_and_fields, write_range};
use crate::collection::WrongKind;
use crate::collection::stream::{ConsumerId, Entry, EntryId, Group, Pending, ReadOrder, Reading};
use crate::command::is_keyword;
use crate::command::reply_limit::ReplyLimit;
use crate::command::{Call, errors};
use crate::key::Db;
use crate::modified_keys::Fate;
use crate::number::Digits;
use crate::shard::Shard;
use std::borrow::Cow;
use std::ops::{ControlFlow, Range};
use wire::{Args, Proto, Reply};

/// The argument range of the keys of an `XREAD` or `XREADGROUP`. Empty unless the keys are followed
/// by the same number of IDs.
pub(crate) fn keys_at(args: Args<'_>) -> Range<usize> {
    let mut index = 1;
    while index < args.len() {
        let is = |keyword: &str| is_keyword(args.get(index), keyword);
        index += match () {
            () if is("STREAMS") => {
                let from = index + 1;
                let arg_count = args.len() - from;
                return if arg_count.is_multiple_of(2) {
                    from..from + arg_count / 2
                } else {
                    0..0
                };
            }
            () if is("GROUP") => 3,
            () if is("COUNT") || is("BLOCK") || is("CLAIM") => 2,
            () => 1,
        };
    }
    0..0
}

/// Whether the request is an `XREADGROUP` with `CLAIM`, which can unblock without any write as
/// pending entries become idle.
pub fn claims(args: Args<'_>) -> bool {
    let mut index = 1;
    while index < args.len() {
        let is = |keyword: &str| is_keyword(args.get(index), keyword);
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

/// Whether the request is an `XREAD` with the ID `$`. It must be [`pinned`] before it is rerun.
pub fn floats(args: Args<'_>) -> bool {
    let keys = keys_at(args);
    args.get(0).eq_ignore_ascii_case(b"XREAD")
        && (keys.end..keys.end + keys.len()).any(|index| args.get(index) == b"$")
}

/// Truncates an `XREAD` after the first stream with an invalid ID, so that no shard looks up a
/// later stream. `None` if all IDs are valid.
pub fn cut_at_refused(args: Args<'_>) -> Option<Vec<&[u8]>> {
    if !args.get(0).eq_ignore_ascii_case(b"XREAD") {
        return None;
    }
    let keys = keys_at(args);
    let is_invalid = |index: &usize| {
        let id = args.get(index + keys.len());
        !matches!(id, b"$" | b"+") && EntryId::parse(id, 0).is_none()
    };
    let last = keys.clone().find(is_invalid)?;
    Some(
        (0..=last)
            .chain(keys.end..=last + keys.len())
            .map(|index| args.get(index))
            .collect(),
    )
}

/// The arguments of an `XREAD` with each `$` replaced by the stream's current last ID, so that a
/// rerun after blocking sees the new entries. The keys must belong to this shard.
pub fn pinned<'a>(shard: &Shard, db: Db, args: Args<'a>, now: u64) -> Vec<Cow<'a, [u8]>> {
    let keys = keys_at(args);
    let mut pinned_args: Vec<Cow<'_, [u8]>> = args.iter_from(0).map(Cow::Borrowed).collect();
    for index in keys.clone() {
        let id = index + keys.len();
        if args.get(id) == b"$" {
            let found = shard
                .find_stream(db, &shard.key(args.get(index)), now)
                .ok()
                .flatten();
            let last = found.map_or(EntryId::MIN, |found| shard.stream(found).last());
            pinned_args[id] = Cow::Owned(last.text().as_bytes().to_vec());
        }
    }
    pinned_args
}

/// The consumer group that an `XREADGROUP` names.
pub(crate) fn group_name(args: Args<'_>) -> Option<&[u8]> {
    let mut index = 1;
    let end = keys_at(args).start;
    let mut name = None;
    while index + 2 < end {
        if args.get(index).eq_ignore_ascii_case(b"GROUP") {
            name = Some(args.get(index + 1));
            index += 2;
        }
        index += 1;
    }
    name
}

/// The first stream that makes an `XREADGROUP` fail, and the arguments for that stream alone.
/// `has_group` tells whether a key is a stream with the consumer group.
pub fn first_rejected(
    args: Args<'_>,
    has_group: impl Fn(&[u8]) -> bool,
) -> Option<(&[u8], Vec<&[u8]>)> {
    let keys = keys_at(args);
    let mut streams = keys
        .clone()
        .map(|index| (args.get(index), args.get(index + keys.len())));
    let (key, id) = streams
        .find(|(key, id)| !has_group(key) || (*id != b">" && EntryId::parse(id, 0).is_none()))?;
    Some((
        key,
        args.iter_from(0)
            .take(keys.start)
            .chain([key, id])
            .collect(),
    ))
}

/// The parsed options of `XREAD` or `XREADGROUP`.
struct ReadOptions {
    /// The maximum number of entries per stream.
    count: usize,
    /// The argument index of the group name, which the consumer name follows.
    group: Option<usize>,
    /// `NOACK`: delivered entries do not become pending.
    no_ack: bool,
    /// `CLAIM`: also deliver pending entries that have been idle for this many milliseconds.
    claims_after_ms: Option<u64>,
    keys: Range<usize>,
}

/// The position at which a read starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum After {
    /// After this ID. `XREADGROUP` then reads the consumer's pending entries.
    Entry(EntryId),
    /// `+`: only the last entry.
    AllButLast,
    /// `>`: after the group's last delivered ID.
    LastDelivered,
}

impl ReadOptions {
    /// Replies with an error and returns `None` if the request is invalid.
    fn parse(call: &mut Call<'_, '_>, by_group: bool) -> Option<ReadOptions> {
        let mut options = ReadOptions {
            count: usize::MAX,
            group: None,
            no_ack: false,
            claims_after_ms: None,
            keys: 0..0,
        };
        let mut index = 1;
        while index < call.args.len() && options.keys.start == 0 {
            let more = call.args.len() - 1 - index;
            if more > 0 && call.arg_is(index, "BLOCK") {
                check_timeout(call, index + 1)?;
                index += 1;
            } else if more > 0 && call.arg_is(index, "COUNT") {
                let count = call.integer_at(index + 1)?;
                options.count = usize::try_from(count)
                    .ok()
                    .filter(|count| *count > 0)
                    .unwrap_or(usize::MAX);
                index += 1;
            } else if more > 0 && call.arg_is(index, "CLAIM") {
                if !by_group {
                    call.reply.error(
                        "ERR The CLAIM option is only supported by XREADGROUP. You called XREAD \
                         instead.",
                    );
                    return None;
                }
                let ms = call.integer_at_or(
                    index + 1,
                    "ERR min-idle-time is not an integer or out of range",
                )?;
                let Ok(ms) = u64::try_from(ms) else {
                    call.reply
                        .error("ERR min-idle-time must be a positive integer");
                    return None;
                };
                options.claims_after_ms = Some(ms);
                index += 1;
            } else if more > 0 && call.arg_is(index, "STREAMS") {
                if more % 2 == 1 {
                    reply_unbalanced(call, by_group);
                    return None;
                }
                options.keys = index + 1..index + 1 + more / 2;
            } else if more > 1 && call.arg_is(index, "GROUP") {
                if !by_group {
                    call.reply.error(
                        "ERR The GROUP option is only supported by XREADGROUP. You called XREAD \
                         instead.",
                    );
                    return None;
                }
                options.group = Some(index + 1);
                index += 2;
            } else if call.arg_is(index, "NOACK") {
                if !by_group {
                    call.reply.error(
                        "ERR The NOACK option is only supported by XREADGROUP. You called XREAD \
                         instead.",
                    );
                    return None;
                }
                options.no_ack = true;
            } else {
                call.reply.error(errors::SYNTAX);
                return None;
            }
            index += 1;
        }
        if options.keys.is_empty() {
            call.reply.error(errors::SYNTAX);
            return None;
        }
        if by_group && options.group.is_none() {
            call.reply.error("ERR Missing GROUP option for XREADGROUP");
            return None;
        }
        Some(options)
    }

    /// Parses the ID of the stream whose key is at argument `index`. Replies with an error and
    /// returns `None` if it is invalid.
    fn after(&self, call: &mut Call<'_, '_>, index: usize) -> Option<After> {
        let id = call.args.get(index + self.keys.len());
        let error = match (id, self.group) {
            (b"$", None) => return Some(After::Entry(EntryId::MAX)),
            (b"+", None) => return Some(After::AllButLast),
            (b">", Some(_)) => return Some(After::LastDelivered),
            (b"$", Some(_)) => {
                "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the \
                 history of this consumer by specifying a proper ID, or use the > ID to get new \
                 messages. The $ ID would just return an empty result set."
            }
            (b"+", Some(_)) => {
                "ERR The + ID is meaningless in the context of XREADGROUP: you want to read the \
                 history of this consumer by specifying a proper ID, or use the > ID to get new \
                 messages. The + ID would just return an empty result set."
            }
            (b">", None) => {
                "ERR The > ID can be specified only when calling XREADGROUP using the GROUP \
                 <group> <consumer> option."
            }
            _ => match EntryId::parse(id, 0) {
                // Redis represents `>` as the maximum ID, so the two are equivalent.
                Some(EntryId::MAX) if self.group.is_some() => return Some(After::LastDelivered),
                Some(id) => return Some(After::Entry(id)),
                None => INVALID_ID,
            },
        };
        call.reply.error(error);
        None
    }
}

/// Validates a timeout in milliseconds. Replies with an error and returns `None` if it is invalid.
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

fn reply_unbalanced(call: &mut Call<'_, '_>, by_group: bool) {
    let (name, sign) = if by_group {
        ("xreadgroup", '>')
    } else {
        ("xread", '$')
    };
    call.reply.error(&format!(
        "ERR Unbalanced '{name}' list of streams: for each stream key an ID or '{sign}' must be \
         specified."
    ));
}

/// `XREAD [COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]`
pub fn xread(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(options) = ReadOptions::parse(call, false) else {
        return;
    };
    let mut starts = Vec::with_capacity(options.keys.len());
    for index in options.keys.clone() {
        let found = match shard.look_up_stream(call.db, &call.key_at(shard, index), call.now) {
            Ok(found) => found,
            Err(WrongKind) => return call.reply.error(errors::WRONG_TYPE),
        };
        let Some(after) = options.after(call, index) else {
            return;
        };
        let top = found.and_then(|found| shard.stream(found).entries().last_id());
        starts.push(match after {
            After::Entry(id) => id.next().filter(|from| top.is_some_and(|top| *from <= top)),
            After::AllButLast | After::LastDelivered => top,
        });
    }
    let limit = ReplyLimit::new(shard, call.db, &call.reply);
    match starts.iter().flatten().count() {
        0 => call.reply.null_array(),
        served => write_head(&mut call.reply, served),
    }
    for (index, from) in options.keys.zip(starts) {
        let key = call.key_at(shard, index);
        // As in Redis, every stream is looked up again, so a missing key is reported twice.
        let stream = shard.read_stream(call.db, &key, call.now).ok().flatten();
        if let (Some(stream), Some(from)) = (stream, from) {
            write_key(&mut call.reply, key.bytes);
            if !write_range(
                &mut call.reply,
                stream.entries(),
                (from, EntryId::MAX),
                ReadOrder::OldestFirst,
                options.count,
                limit,
            ) {
                return;
            }
        }
    }
}

/// Writes the header of a reply with `streams` streams.
fn write_head(reply: &mut Reply<'_>, streams: usize) {
    match reply.proto() {
        Proto::Resp2 => reply.array(streams),
        Proto::Resp3 => reply.map(streams),
    }
}

/// Writes the header that precedes one stream's entries.
fn write_key(reply: &mut Reply<'_>, key: &[u8]) {
    if reply.proto() == Proto::Resp2 {
        reply.array(2);
    }
    reply.bulk(key);
}

/// `XREADGROUP GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time]
/// [NOACK] STREAMS key [key ...] id [id ...]`
pub fn xreadgroup(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(options) = ReadOptions::parse(call, true) else {
        return;
    };
    let Some(names_at) = options.group else {
        return;
    };
    let name = call.args.get(names_at);
    let mut found = Vec::new();
    for index in options.keys.clone() {
        let key = call.key_at(shard, index);
        match shard.look_up_stream(call.db, &key, call.now) {
            Ok(Some(stream)) if shard.stream(stream).group(name).is_some() => {
                let Some(after) = options.after(call, index) else {
                    return;
                };
                found.push((index, stream, after));
            }
            Ok(_) => {
                let parts = [
                    &b"key '"[..],
                    key.bytes,
                    b"' or consumer group '",
                    name,
                    b"' in XREADGROUP with GROUP option",
                ];
                return reply_no_group(&mut call.reply, &parts);
            }
            Err(WrongKind) => return call.reply.error(errors::WRONG_TYPE),
        }
    }
    let mut rewrite = Rewrite {
        call: (call.args, names_at),
        now: call.now,
        commands: Vec::new(),
    };
    let args = call.args;
    let db = call.db;
    let now = call.now;
    let keys: Vec<_> = found
        .iter()
        .map(|(index, ..)| call.key_at(shard, *index))
        .collect();
    let limit = ReplyLimit::new(shard, db, &call.reply);
    call.reply.counted(write_head_or_null, |reply| {
        let mut served = 0;
        for ((_, stream, after), key) in found.into_iter().zip(keys) {
            // An error would hide the entries that are already delivered, so the other streams are
            // left for the next call.
            if limit.is_reached(reply) {
                break;
            }
            let stream_limit = ReplyLimit::new(shard, db, reply);
            let outcome = shard.edit_stream(db, &key, stream, |stream| {
                stream.edit_group(name, |group, entries| {
                    let consumer =
                        ConsumerRead::begin(group, args.get(names_at + 1), now, stream_limit);
                    consumer.serve(group, entries, after, &options, reply, key.bytes)
                })
            });
            served += usize::from(outcome.is_served);
            if outcome.is_new {
                shard.touch_key(db, key.bytes, Fate::Joined);
            }
            if outcome.is_new || outcome.changed > 0 || !outcome.claimed.is_empty() {
                rewrite.record(&options, key.bytes, after, &outcome);
                shard.note_stream_metadata_change(db, &key, stream, now);
            }
        }
        served
    });
    rewrite.propagate(shard);
}

fn write_head_or_null(reply: &mut Reply<'_>, streams: usize) {
    if streams == 0 {
        reply.null_array()
    } else {
        write_head(reply, streams)
    }
}

/// One consumer's read of one stream.
struct ConsumerRead {
    consumer: ConsumerId,
    is_new: bool,
    now: u64,
    limit: ReplyLimit,
}

/// The result of a [`ConsumerRead`].
struct Outcome {
    is_new: bool,
    is_served: bool,
    /// The number of entries delivered or redelivered, excluding claimed ones.
    changed: usize,
    /// The claimed entries, and the deleted entries that were dropped from the pending list.
    claimed: Vec<EntryId>,
}

impl ConsumerRead {
    fn begin(group: &mut Group, name: &[u8], now: u64, limit: ReplyLimit) -> ConsumerRead {
        let found = group.find(name);
        let consumer = found.unwrap_or_else(|| group.add(name, now));
        group.consumer_mut(consumer).seen_ms = now;
        ConsumerRead {
            consumer,
            is_new: found.is_none(),
            now,
            limit,
        }
    }

    fn serve(
        self,
        group: &mut Group,
        entries: Reading<'_>,
        after: After,
        options: &ReadOptions,
        reply: &mut Reply<'_>,
        key: &[u8],
    ) -> Outcome {
        if let After::Entry(id) = after {
            write_key(reply, key);
            let changed = self.redeliver(
                group,
                entries,
                id.next().unwrap_or_default(),
                options.count,
                reply,
            );
            return Outcome {
                is_new: self.is_new,
                is_served: true,
                changed,
                claimed: Vec::new(),
            };
        }
        let idle = options
            .claims_after_ms
            .map_or_else(Vec::new, |ms| self.idle_since(group, ms, options.count));
        let (existing, deleted): (Vec<_>, Vec<_>) = idle
            .into_iter()
            .partition(|(id, _)| entries.entries.get(*id).is_some());
        for (id, _) in &deleted {
            group.acknowledge(*id);
        }
        let claimed = deleted.iter().chain(&existing).map(|(id, _)| *id).collect();
        let has_new_entries = existing.len() < options.count
            && entries
                .entries
                .last_id()
                .is_some_and(|top| top > group.last);
        let is_served = has_new_entries || !existing.is_empty();
        let mut changed = 0;
        if is_served {
            write_key(reply, key);
            reply.counted(Reply::array, |reply| {
                existing
                    .iter()
                    .for_each(|(id, pending)| self.claim(group, entries, *id, *pending, reply));
                if has_new_entries {
                    changed = self.deliver_new(
                        group,
                        entries,
                        options,
                        options.count - existing.len(),
                        reply,
                    );
                }
                existing.len() + changed
            });
        }
        Outcome {
            is_new: self.is_new,
            is_served,
            changed,
            claimed,
        }
    }

    /// Up to `count` pending entries that have been idle for at least `ms`, longest idle first.
    /// Scans the whole pending list.
    fn idle_since(&self, group: &Group, ms: u64, count: usize) -> Vec<(EntryId, Pending)> {
        let mut idle: Vec<_> = group
            .pending_from(EntryId::MIN)
            .filter(|(_, pending)| self.idle_ms(pending) >= ms)
            .collect();
        idle.sort_by_key(|(id, pending)| (pending.at_ms, *id));
        idle.truncate(count);
        idle
    }

    fn idle_ms(&self, pending: &Pending) -> u64 {
        self.now.saturating_sub(pending.at_ms)
    }

    /// Claims a pending entry for this consumer and writes it to the reply.
    fn claim(
        &self,
        group: &mut Group,
        reading: Reading<'_>,
        id: EntryId,
        before: Pending,
        reply: &mut Reply<'_>,
    ) {
        let entry = reading
            .entries
            .get(id)
            .expect("the caller checked that the entry exists");
        self.limit.write(reply, |reply| {
            write_entry_with_delivery_info(
                reply,
                &entry,
                self.idle_ms(&before),
                before.deliveries(),
            )
        });
        group.give(
            id,
            Pending {
                consumer: self.consumer,
                count: before.count.saturating_add(1),
                at_ms: self.now,
            },
        );
        group.consumer_mut(self.consumer).active_ms = Some(self.now);
    }

    /// Delivers up to `count` entries that are new to the group. Returns the number delivered.
    fn deliver_new(
        &self,
        group: &mut Group,
        reading: Reading<'_>,
        options: &ReadOptions,
        count: usize,
        reply: &mut Reply<'_>,
    ) -> usize {
        let mut delivered = 0;
        let from = group.last.next().unwrap_or(EntryId::MAX);
        reading
            .entries
            .visit(from, EntryId::MAX, ReadOrder::OldestFirst, &mut |entry| {
                reading.advance(group, entry.id);
                self.limit
                    .write(reply, |reply| match options.claims_after_ms {
                        None => write_entry(reply, &entry),
                        Some(_) => write_entry_with_delivery_info(reply, &entry, 0, 0),
                    });
                if !options.no_ack {
                    group.give(
                        entry.id,
                        Pending {
                            consumer: self.consumer,
                            count: 1,
                            at_ms: self.now,
                        },
                    );
                    group.consumer_mut(self.consumer).active_ms = Some(self.now);
                }
                delivered += 1;
                if delivered < count {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            });
        delivered
    }

    /// Redelivers the consumer's pending entries. Returns how many of them still exist.
    fn redeliver(
        &self,
        group: &mut Group,
        reading: Reading<'_>,
        from: EntryId,
        count: usize,
        reply: &mut Reply<'_>,
    ) -> usize {
        let pending: Vec<EntryId> = group
            .consumer(self.consumer)
            .pending_from(from)
            .take(count)
            .collect();
        reply.array(pending.len());
        let mut redelivered = 0;
        for id in pending {
            let Some(entry) = reading.entries.get(id) else {
                reply.array(2);
                reply.bulk(id.text().as_bytes());
                reply.null_array();
                continue;
            };
            self.limit.write(reply, |reply| write_entry(reply, &entry));
            let before = group.pending(id).map_or(0, |pending| pending.count);
            group.give(
                id,
                Pending {
                    consumer: self.consumer,
                    count: before.saturating_add(1),
                    at_ms: self.now,
                },
            );
            redelivered += 1;
        }
        redelivered
    }
}

/// Writes an entry in the `CLAIM` reply format, with its idle time and previous delivery count.
fn write_entry_with_delivery_info(
    reply: &mut Reply<'_>,
    entry: &Entry<'_>,
    idle_ms: u64,
    deliveries: i64,
) {
    reply.array(4);
    write_id_and_fields(reply, entry);
    reply.integer(idle_ms as i64);
    reply.integer(deliveries);
}

/// The commands that propagate an `XREADGROUP`: for each stream, non-blocking commands with the
/// same effect.
struct Rewrite<'a> {
    /// The arguments, and the index of the group name, which the consumer name follows.
    call: (Args<'a>, usize),
    now: u64,
    commands: Vec<Vec<Vec<u8>>>,
}

impl Rewrite<'_> {
    fn record(&mut self, options: &ReadOptions, key: &[u8], after: After, outcome: &Outcome) {
        let (args, names_at) = self.call;
        let group = args.get(names_at);
        let consumer = args.get(names_at + 1);
        let count = Digits::of_u64(if after == After::LastDelivered {
            outcome.changed
        } else {
            options.count.min(i64::MAX as usize)
        } as u64);
        let id = match after {
            After::Entry(id) => id.text().as_bytes().to_vec(),
            After::LastDelivered | After::AllButLast => b">".to_vec(),
        };
        if !outcome.claimed.is_empty() {
            let ids: Vec<_> = outcome.claimed.iter().map(|id| id.text()).collect();
            let head = [&b"XCLAIM"[..], key, group, consumer, b"0"];
            let command = head.into_iter().chain(ids.iter().map(|id| id.as_bytes()));
            self.commands.push(
                command
                    .chain([&b"TIME"[..], Digits::of_u64(self.now).as_bytes()])
                    .map(<[u8]>::to_vec)
                    .collect(),
            );
            if outcome.changed == 0 {
                return;
            }
        }
        let command: Vec<&[u8]> = if outcome.changed == 0 {
            vec![b"XGROUP", b"CREATECONSUMER", key, group, consumer]
        } else {
            let head = [
                &b"XREADGROUP"[..],
                b"GROUP",
                group,
                consumer,
                b"COUNT",
                count.as_bytes(),
            ];
            let ack: &[&[u8]] = if options.no_ack { &[b"NOACK"] } else { &[] };
            head.iter()
                .chain(ack)
                .chain(&[&b"STREAMS"[..], key, &id])
                .copied()
                .collect()
        };
        self.commands
            .push(command.into_iter().map(<[u8]>::to_vec).collect());
    }

    fn propagate(self, shard: &mut Shard) {
        if self.commands.is_empty() {
            return;
        }
        let commands: Vec<Vec<&[u8]>> = self
            .commands
            .iter()
            .map(|command| command.iter().map(|arg| &**arg).collect())
            .collect();
        shard.propagate_as(
            &commands
                .iter()
                .map(|command| &**command)
                .collect::<Vec<_>>(),
        );
    }
}
