//! Consumer group commands: `XGROUP`, `XACK` and `XPENDING`.

use super::{end_at, id_at, ids_from, reply_no_group, reply_subcommand_error, start_at};
use crate::collection::WrongKind;
use crate::collection::stream::{EntryId, Group, Stream};
use crate::command::{Call, errors};
use crate::shard::Shard;
use crate::shard::editors::FoundStream;
use wire::Reply;

/// `XGROUP CREATE key group id | $ [MKSTREAM] [ENTRIESREAD entries-read]`
pub fn xgroup_create(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some((mkstream, read)) = group_options(call, true) else {
        return;
    };
    let key = call.key_at(shard, 2);
    let found = match shard.find_stream(call.db, &key, call.now) {
        Ok(None) if !mkstream => return reply_key_required(call),
        Ok(found) => found,
        Err(WrongKind) => return call.reply.error(errors::WRONG_TYPE),
    };
    let last = if call.args.get(4) == b"$" {
        found.map_or(EntryId::MIN, |found| shard.stream(found).last())
    } else {
        match id_at(call, 4) {
            Some(id) => id,
            None => return,
        }
    };
    let name = call.args.get(3);
    if found.is_some_and(|found| shard.stream(found).group(name).is_some()) {
        return call
            .reply
            .error("BUSYGROUP Consumer Group name already exists");
    }
    let found = found.unwrap_or_else(|| shard.start_stream(call.db, &key, call.now));
    shard.edit_stream(call.db, &key, found, |stream| {
        stream.add_group(name, Group::new(last, read))
    });
    shard.note_stream_metadata_change(call.db, &key, found, call.now);
    call.reply.ok();
}

/// Parses `MKSTREAM` and `ENTRIESREAD`. Replies with an error and returns `None` if an option is
/// invalid.
fn group_options(call: &mut Call<'_, '_>, creates: bool) -> Option<(bool, Option<u64>)> {
    let mut mkstream = false;
    let mut read = None;
    let mut index = 5;
    while index < call.args.len() {
        if creates && call.arg_is(index, "MKSTREAM") {
            mkstream = true;
            index += 1;
        } else if index + 1 < call.args.len() && call.arg_is(index, "ENTRIESREAD") {
            let number = call.integer_at(index + 1)?;
            if number < -1 {
                call.reply
                    .error("ERR value for ENTRIESREAD must be positive or -1");
                return None;
            }
            read = u64::try_from(number).ok();
            index += 2;
        } else {
            reply_subcommand_error(call.args, &mut call.reply);
            return None;
        }
    }
    if call.args.len() > if creates { 8 } else { 7 } {
        reply_subcommand_error(call.args, &mut call.reply);
        return None;
    }
    Some((mkstream, read))
}

fn reply_key_required(call: &mut Call<'_, '_>) {
    call.reply.error(
        "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to \
         use the MKSTREAM option to create an empty stream automatically.",
    );
}

/// Finds the stream at argument 2. If `must_exist`, it must have the group at argument 3. Replies
/// with an error and returns `None` on failure.
fn find_group(shard: &Shard, call: &mut Call<'_, '_>, must_exist: bool) -> Option<FoundStream> {
    let key = call.key_at(shard, 2);
    let name = call.args.get(3);
    match shard.find_stream(call.db, &key, call.now) {
        Ok(Some(found)) if !must_exist || shard.stream(found).group(name).is_some() => {
            return Some(found);
        }
        Ok(Some(_)) => reply_no_group(
            &mut call.reply,
            &[
                b"consumer group '",
                name,
                b"' for key name '",
                key.bytes,
                b"'",
            ],
        ),
        Ok(None) => reply_key_required(call),
        Err(WrongKind) => call.reply.error(errors::WRONG_TYPE),
    }
    None
}

/// `XGROUP SETID key group id | $ [ENTRIESREAD entries-read]`
pub fn xgroup_setid(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some((_, read)) = group_options(call, false) else {
        return;
    };
    let Some(found) = find_group(shard, call, true) else {
        return;
    };
    let last = match call.args.get(4) {
        b"$" => shard.stream(found).last(),
        b"-" => EntryId::MIN,
        b"+" => EntryId::MAX,
        _ => match id_at(call, 4) {
            Some(id) => id,
            None => return,
        },
    };
    let key = call.key_at(shard, 2);
    let name = call.args.get(3);
    shard.edit_stream(call.db, &key, found, |stream| {
        stream.edit_group(name, |group, _| {
            group.last = last;
            group.read = read;
        })
    });
    shard.note_stream_metadata_change(call.db, &key, found, call.now);
    call.reply.ok();
}

/// `XGROUP DESTROY key group`
pub fn xgroup_destroy(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(found) = find_group(shard, call, false) else {
        return;
    };
    let key = call.key_at(shard, 2);
    let name = call.args.get(3);
    let removed = shard.edit_stream(call.db, &key, found, |stream| stream.remove_group(name));
    call.reply.integer(i64::from(removed.is_some()));
    if let Some(removed) = removed {
        shard.free_stream_part_later(removed);
        shard.note_stream_metadata_change(call.db, &key, found, call.now);
    }
}

/// `XGROUP CREATECONSUMER key group consumer`
pub fn xgroup_createconsumer(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(found) = find_group(shard, call, true) else {
        return;
    };
    let key = call.key_at(shard, 2);
    let name = call.args.get(3);
    let consumer = call.args.get(4);
    let now = call.now;
    let is_new = shard.edit_stream(call.db, &key, found, |stream| {
        stream.edit_group(name, |group, _| {
            group.find(consumer).is_none() && {
                group.add(consumer, now);
                true
            }
        })
    });
    if is_new {
        shard.note_stream_metadata_change(call.db, &key, found, call.now);
    }
    call.reply.integer(i64::from(is_new));
}

/// `XGROUP DELCONSUMER key group consumer`
pub fn xgroup_delconsumer(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(found) = find_group(shard, call, true) else {
        return;
    };
    let key = call.key_at(shard, 2);
    let name = call.args.get(3);
    let consumer = call.args.get(4);
    let removed = shard.edit_stream(call.db, &key, found, |stream| {
        stream.edit_group(name, |group, _| {
            let found = group.find(consumer);
            let listed = found.filter(|consumer| group.is_listed(group.consumer(*consumer)));
            listed.map(|consumer| group.remove(consumer))
        })
    });
    if removed.is_some() {
        shard.note_stream_metadata_change(call.db, &key, found, call.now);
    }
    call.reply.integer(removed.unwrap_or(0) as i64);
}

/// `XACK key group id [id ...]`
pub fn xack(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let name = call.args.get(2);
    let found = match shard.look_up_stream(call.db, &call.key, call.now) {
        Ok(found) => found.filter(|found| shard.stream(*found).group(name).is_some()),
        Err(WrongKind) => return call.reply.error(errors::WRONG_TYPE),
    };
    let Some(found) = found else {
        return call.reply.integer(0);
    };
    let Some(ids) = ids_from(call, 3) else { return };
    let acknowledged = shard.edit_stream(call.db, &call.key, found, |stream| {
        stream.edit_group(name, |group, _| {
            ids.into_iter().filter(|id| group.acknowledge(*id)).count()
        })
    });
    if acknowledged > 0 {
        shard.note_stream_metadata_change(call.db, &call.key, found, call.now);
    }
    call.reply.integer(acknowledged as i64);
}

/// `XPENDING key group [[IDLE min-idle-time] start end count [consumer]]`
pub fn xpending(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let len = call.args.len();
    if len != 3 && !(6..=9).contains(&len) {
        return call.reply.error(errors::SYNTAX);
    }
    let filter = if len == 3 {
        None
    } else {
        match PendingFilter::parse(call) {
            Some(filter) => Some(filter),
            None => return,
        }
    };
    let key = call.key;
    let name = call.args.get(2);
    let now = call.now;
    let group = match shard.read_stream(call.db, &key, now) {
        Ok(stream) => stream.and_then(|stream: &Stream| stream.group(name)),
        Err(WrongKind) => return call.reply.error(errors::WRONG_TYPE),
    };
    let Some(group) = group else {
        return reply_no_group(
            &mut call.reply,
            &[b"key '", key.bytes, b"' or consumer group '", name, b"'"],
        );
    };
    match filter {
        None => write_summary(call, group),
        Some(filter) => write_pending(call, group, &filter),
    }
}

/// The filter of the extended form of `XPENDING`.
struct PendingFilter {
    idle_ms_min: i64,
    from: EntryId,
    to: EntryId,
    count: usize,
    /// The argument index of the consumer name, if there is one.
    consumer: Option<usize>,
}

impl PendingFilter {
    fn parse(call: &mut Call<'_, '_>) -> Option<PendingFilter> {
        let mut start = 3;
        let mut idle_ms_min = 0;
        if call.arg_is(3, "IDLE") {
            idle_ms_min = call.integer_at(4)?;
            start = 5;
            if call.args.len() < 8 {
                call.reply.error(errors::SYNTAX);
                return None;
            }
        }
        let count = usize::try_from(call.integer_at(start + 2)?).unwrap_or(0);
        let from = start_at(call, start)?;
        let to = end_at(call, start + 1)?;
        Some(PendingFilter {
            idle_ms_min,
            from,
            to,
            count,
            consumer: Some(start + 3).filter(|index| *index < call.args.len()),
        })
    }
}

/// Replies with the number of pending entries, their lowest and highest IDs, and the count per
/// consumer.
fn write_summary(call: &mut Call<'_, '_>, group: &Group) {
    let reply = &mut call.reply;
    reply.array(4);
    reply.integer(group.pending_len() as i64);
    let first = group
        .pending_from(EntryId::MIN)
        .next()
        .map(|(entry, _)| entry);
    let (Some(first), Some(last)) = (first, group.pending_last()) else {
        reply.null();
        reply.null();
        return reply.null_array();
    };
    reply.bulk(first.text().as_bytes());
    reply.bulk(last.text().as_bytes());
    let busy = || {
        group
            .listed_consumers()
            .filter(|consumer| consumer.pending_len() > 0)
    };
    reply.array(busy().count());
    for consumer in busy() {
        reply.array(2);
        reply.bulk(consumer.name());
        reply.bulk_integer(consumer.pending_len() as i64);
    }
}

fn write_pending(call: &mut Call<'_, '_>, group: &Group, filter: &PendingFilter) {
    let mut only_consumer = None;
    if let Some(index) = filter.consumer {
        let found = group.find(call.args.get(index));
        only_consumer = found.map(|consumer| group.consumer(consumer));
        if !only_consumer.is_some_and(|consumer| group.is_listed(consumer)) {
            return call.reply.array(0);
        }
    }
    let now = call.now;
    let all: Box<dyn Iterator<Item = EntryId>> = match only_consumer {
        Some(consumer) => Box::new(consumer.pending_from(filter.from)),
        None => Box::new(group.pending_from(filter.from).map(|(entry, _)| entry)),
    };
    let matching = all
        .take_while(|entry| *entry <= filter.to)
        .filter_map(|entry| Some((entry, group.pending(entry)?)))
        .map(|(entry, pending)| (entry, pending, now as i64 - pending.at_ms as i64))
        .filter(|(_, pending, idle_ms)| {
            filter.idle_ms_min == 0 || *idle_ms >= filter.idle_ms_min || group.is_released(*pending)
        });
    call.reply.counted(Reply::array, |reply| {
        let mut written = 0;
        for (entry, pending, idle_ms) in matching.take(filter.count) {
            reply.array(4);
            reply.bulk(entry.text().as_bytes());
            reply.bulk(group.consumer(pending.consumer).name());
            reply.integer(if group.is_released(pending) {
                -1
            } else {
                idle_ms.max(0)
            });
            reply.integer(pending.deliveries());
            written += 1;
        }
        written
    });
}
