//! `XINFO`: introspection of streams, consumer groups and consumers.

use super::{reply_no_group, reply_subcommand_error, write_entry, write_range};
use crate::collection::WrongKind;
use crate::collection::stream::producers::Producers;
use crate::collection::stream::{EntryId, Group, ReadOrder, Stream};
use crate::command::reply_limit::ReplyLimit;
use crate::command::{Call, errors};
use crate::shard::Shard;
use wire::Reply;

/// Looks up the stream at argument 2. Replies with an error and returns `None` if it is missing or
/// has another type.
fn read<'s>(shard: &'s mut Shard, call: &mut Call<'_, '_>) -> Option<&'s Stream> {
    let key = call.key_at(shard, 2);
    match shard.read_stream(call.db, &key, call.now) {
        Ok(Some(stream)) => return Some(stream),
        Ok(None) => call.reply.error(errors::NO_SUCH_KEY),
        Err(WrongKind) => call.reply.error(errors::WRONG_TYPE),
    }
    None
}

/// The default `COUNT` of `FULL`, which limits the entries and each pending list.
const DEFAULT_COUNT: usize = 10;

/// `XINFO STREAM key [FULL [COUNT count]]`
pub fn xinfo_stream(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let limit = ReplyLimit::new(shard, call.db, &call.reply);
    let Some(stream) = read(shard, call) else {
        return;
    };
    let mut full_count = None;
    if call.args.len() > 3 {
        let has_count = call.args.len() == 6 && call.arg_is(4, "COUNT");
        if !call.arg_is(3, "FULL") || !(has_count || call.args.len() == 4) {
            return reply_subcommand_error(call.args, &mut call.reply);
        }
        full_count = Some(DEFAULT_COUNT);
        if has_count {
            let Some(count) = call.integer_at(5) else {
                return;
            };
            full_count = usize::try_from(count)
                .map(|count| if count == 0 { usize::MAX } else { count })
                .ok()
                .or(full_count);
        }
    }
    let reply = &mut call.reply;
    let entries = stream.entries();
    let producer_fields = stream
        .producers()
        .map_or(Vec::new(), |producers| producer_fields(producers, call.now));
    reply.map(producer_fields.len() + if full_count.is_some() { 9 } else { 10 });
    reply.bulk(b"length");
    reply.integer(entries.len() as i64);
    // There is no radix tree. Report the number of nodes, plus one for the root.
    reply.bulk(b"radix-tree-keys");
    reply.integer(entries.nodes() as i64);
    reply.bulk(b"radix-tree-nodes");
    reply.integer(entries.nodes() as i64 + 1);
    write_id(reply, "last-generated-id", stream.last());
    write_id(reply, "max-deleted-entry-id", stream.last_removed());
    reply.bulk(b"entries-added");
    reply.integer(stream.added() as i64);
    write_id(
        reply,
        "recorded-first-entry-id",
        entries.first().map_or(EntryId::MIN, |entry| entry.id),
    );
    for (label, number) in producer_fields {
        write_number(reply, label, i64::try_from(number).unwrap_or(i64::MAX));
    }
    if let Some(count) = full_count {
        reply.bulk(b"entries");
        if !write_range(
            reply,
            entries,
            (EntryId::MIN, EntryId::MAX),
            ReadOrder::OldestFirst,
            count,
            limit,
        ) {
            return;
        }
        reply.bulk(b"groups");
        reply.array(stream.groups().len());
        return stream
            .groups()
            .for_each(|(name, group)| write_full_group(reply, stream, name, group, count));
    }
    reply.bulk(b"groups");
    reply.integer(stream.groups().len() as i64);
    for (label, entry) in [
        ("first-entry", entries.first()),
        (
            "last-entry",
            entries.last_id().and_then(|id| entries.get(id)),
        ),
    ] {
        reply.bulk(label.as_bytes());
        match entry {
            Some(entry) => write_entry(reply, &entry),
            None => reply.null(),
        }
    }
}

/// The fields that Redis 8.6 added. Other streams omit them, because some clients reject a reply
/// with more fields than the reported Redis version has.
fn producer_fields(producers: &Producers, now: u64) -> Vec<(&'static str, u64)> {
    let (producer_count, message_count) = producers.tracked(now);
    vec![
        ("idmp-duration", producers.window().seconds),
        ("idmp-maxsize", producers.window().len),
        ("pids-tracked", producer_count as u64),
        ("iids-tracked", message_count as u64),
        ("iids-added", producers.counts.added),
        ("iids-duplicates", producers.counts.duplicates),
    ]
}

fn write_id(reply: &mut Reply<'_>, label: &str, id: EntryId) {
    reply.bulk(label.as_bytes());
    reply.bulk(id.text().as_bytes());
}

/// Writes a named integer, or null if it is unknown.
fn write_optional(reply: &mut Reply<'_>, label: &str, number: Option<i64>) {
    reply.bulk(label.as_bytes());
    match number {
        Some(number) => reply.integer(number),
        None => reply.null(),
    }
}

fn write_number(reply: &mut Reply<'_>, label: &str, number: i64) {
    write_optional(reply, label, Some(number));
}

fn write_full_group(
    reply: &mut Reply<'_>,
    stream: &Stream,
    name: &[u8],
    group: &Group,
    count: usize,
) {
    let released_len = group.released_len();
    reply.map(7 + usize::from(released_len > 0));
    reply.bulk(b"name");
    reply.bulk(name);
    write_id(reply, "last-delivered-id", group.last);
    write_optional(reply, "entries-read", group.read.map(|read| read as i64));
    write_optional(reply, "lag", stream.reading().lag(group));
    write_number(reply, "pel-count", group.pending_len() as i64);
    if released_len > 0 {
        write_number(reply, "nacked-count", released_len as i64);
    }
    reply.bulk(b"pending");
    reply.array(group.pending_len().min(count));
    for (id, pending) in group.pending_from(EntryId::MIN).take(count) {
        reply.array(4);
        reply.bulk(id.text().as_bytes());
        reply.bulk(group.consumer(pending.consumer).name());
        reply.integer(pending.at_ms as i64);
        reply.integer(pending.deliveries());
    }
    reply.bulk(b"consumers");
    reply.array(group.listed_consumers().count());
    for consumer in group.listed_consumers() {
        reply.map(5);
        reply.bulk(b"name");
        reply.bulk(consumer.name());
        write_number(reply, "seen-time", consumer.seen_ms as i64);
        write_number(
            reply,
            "active-time",
            consumer.active_ms.map_or(-1, |at_ms| at_ms as i64),
        );
        write_number(reply, "pel-count", consumer.pending_len() as i64);
        reply.bulk(b"pending");
        reply.array(consumer.pending_len().min(count));
        for (id, pending) in consumer
            .pending_from(EntryId::MIN)
            .take(count)
            .filter_map(|id| Some((id, group.pending(id)?)))
        {
            reply.array(3);
            reply.bulk(id.text().as_bytes());
            reply.integer(pending.at_ms as i64);
            reply.integer(pending.deliveries());
        }
    }
}

/// `XINFO GROUPS key`
pub fn xinfo_groups(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(stream) = read(shard, call) else {
        return;
    };
    let reply = &mut call.reply;
    reply.array(stream.groups().len());
    for (name, group) in stream.groups() {
        reply.map(6);
        reply.bulk(b"name");
        reply.bulk(name);
        write_number(reply, "consumers", group.listed_consumers().count() as i64);
        write_number(reply, "pending", group.pending_len() as i64);
        write_id(reply, "last-delivered-id", group.last);
        write_optional(reply, "entries-read", group.read.map(|read| read as i64));
        write_optional(reply, "lag", stream.reading().lag(group));
    }
}

/// `XINFO CONSUMERS key group`
pub fn xinfo_consumers(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let key = call.args.get(2);
    let name = call.args.get(3);
    let now = call.now as i64;
    let Some(stream) = read(shard, call) else {
        return;
    };
    let Some(group) = stream.group(name) else {
        return reply_no_group(
            &mut call.reply,
            &[b"consumer group '", name, b"' for key name '", key, b"'"],
        );
    };
    let reply = &mut call.reply;
    reply.array(group.listed_consumers().count());
    for consumer in group.listed_consumers() {
        reply.map(4);
        reply.bulk(b"name");
        reply.bulk(consumer.name());
        write_number(reply, "pending", consumer.pending_len() as i64);
        write_number(reply, "idle", (now - consumer.seen_ms as i64).max(0));
        write_number(
            reply,
            "inactive",
            consumer.active_ms.map_or(-1, |at_ms| now - at_ms as i64),
        );
    }
}
