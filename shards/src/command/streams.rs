//! Stream commands that add, delete and read ranges of entries. `XREAD` and consumer groups are in
//! submodules.

mod claim;
mod delete;
mod groups;
mod info;
mod options;
mod producers;
mod read;
mod release;

pub use claim::{xautoclaim, xclaim};
pub use delete::{xackdel, xdelex};
pub use groups::{
    xack, xgroup_create, xgroup_createconsumer, xgroup_delconsumer, xgroup_destroy, xgroup_setid,
    xpending,
};
pub use info::{xinfo_consumers, xinfo_groups, xinfo_stream};
pub(crate) use producers::{xcfgset, xidmprecord};
pub(crate) use read::group_name;
pub(crate) use read::keys_at;
pub use read::{claims, cut_at_refused, first_rejected, floats, pinned, xread, xreadgroup};
pub(crate) use release::xnack;

use super::reply_limit::ReplyLimit;
use super::{Call, errors};
use crate::collection::WrongKind;
use crate::collection::stream::producers::{Message, WindowCommand};
use crate::collection::stream::{Entry, EntryId, Keep, ReadOrder, Row, Trim};
use crate::modified_keys::Fate;
use crate::number::Digits;
use crate::shard::Shard;
use crate::shard::editors::FoundStream;
use options::{AddOptions, IdSpec};
use std::ops::ControlFlow;
use wire::{Args, Reply};

/// The error for a malformed entry ID.
const INVALID_ID: &str = "ERR Invalid stream ID specified as stream command argument";

/// The maximum total size of one entry's fields and values, as in Redis.
const ENTRY_BYTES_MAX: usize = 1 << 30;

/// `XADD key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [IDMPAUTO producer | IDMP producer name]
/// [MAXLEN | MINID [= | ~] threshold [LIMIT count]] * | id field value [field value ...]`
#[inline]
pub fn xadd(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(options) = AddOptions::parse(call, true, shard.pack_limits().stream) else {
        return;
    };
    let fields_at = options.end + 1;
    let arg_count = call.args.len().saturating_sub(fields_at);
    if arg_count < 2 || arg_count % 2 == 1 {
        return call
            .reply
            .error("ERR wrong number of arguments for 'xadd' command");
    }
    if options.id == IdSpec::Given(EntryId::MIN) {
        return call
            .reply
            .error("ERR The ID specified in XADD must be greater than 0-0");
    }
    let found = match shard.find_stream(call.db, &call.key, call.now) {
        Ok(None) if options.must_exist => return call.reply.null(),
        Ok(found) => found,
        Err(WrongKind) => return call.reply.error(errors::WRONG_TYPE),
    };
    let args = call.args;
    // An import replays these with their IDs.
    let is_replayed = options.id != IdSpec::Any;
    let named = options
        .message
        .map(|option| option.resolve(args, fields_at));
    let message = named
        .as_ref()
        .map(|(producer, name)| Message { producer, name });
    if let Some(message) = message
        && !is_replayed
        && answer_duplicate(shard, call, found, message)
    {
        return;
    }
    let last = found.map_or(EntryId::MIN, |found| shard.stream(found).last());
    if last == EntryId::MAX {
        return call
            .reply
            .error("ERR The stream has exhausted the last possible ID, unable to add more items");
    }
    let Some(id) = options.id.choose(last, call.now) else {
        return call.reply.error(
            "ERR The ID specified in XADD is equal or smaller than the target stream top item",
        );
    };
    if call
        .args
        .iter_from(fields_at)
        .map(<[u8]>::len)
        .sum::<usize>()
        > ENTRY_BYTES_MAX
    {
        return call.reply.error("ERR Elements are too large to be stored");
    }
    let found = found.unwrap_or_else(|| shard.start_stream(call.db, &call.key, call.now));
    let limits = shard.pack_limits().stream;
    let first_window = message.and_then(|_| producers::first_window(shard, found));
    shard.edit_stream(call.db, &call.key, found, |stream| {
        let fields = (0..arg_count / 2).map(|pair| {
            (
                args.get(fields_at + 2 * pair),
                args.get(fields_at + 2 * pair + 1),
            )
        });
        stream.push(limits, id, fields);
        if let Some(window) = first_window {
            stream.set_window(window);
        }
        if let Some(message) = message {
            stream.record_message(message, id);
        }
    });
    let deletion = options
        .trim
        .map(|trim| delete::trim(shard, call, found, trim, options.policy));
    shard.note_stream_change(call.db, &call.key, found, call.now);
    if deletion
        .as_ref()
        .is_some_and(|deletion| deletion.removed() > 0)
    {
        shard.touch_key(call.db, call.key.bytes, Fate::Trimmed);
    }
    let text = id.text();
    call.reply.bulk(text.as_bytes());
    match options.trim {
        _ if options.policy.is_some() || options.message.is_some() => {
            let add: Vec<&[u8]> = [b"XADD", call.key.bytes, text.as_bytes()]
                .into_iter()
                .chain(args.iter_from(fields_at))
                .collect();
            let key = call.key.bytes;
            let record = message.map(|Message { producer, name }| {
                [b"XIDMPRECORD", key, producer, name, text.as_bytes()]
            });
            let window = first_window.map(WindowCommand::of);
            let set_window = window.as_ref().map(|window| window.args(key));
            let mut first = vec![&add[..]];
            first.extend(set_window.as_ref().map(|set_window| &set_window[..]));
            first.extend(record.as_ref().map(|record| &record[..]));
            deletion.unwrap_or_default().propagate(shard, key, &first);
        }
        // An approximate trim depends on the node layout, so propagate the exact resulting length.
        Some(Trim { is_rough: true, .. }) => {
            let left = Digits::of_u64(shard.stream(found).entries().len() as u64);
            let head = [
                b"XADD",
                call.key.bytes,
                b"MAXLEN",
                b"=",
                left.as_bytes(),
                text.as_bytes(),
            ];
            let command: Vec<&[u8]> = head.into_iter().chain(args.iter_from(fields_at)).collect();
            shard.propagate_as(&[&command]);
        }
        _ if !matches!(options.id, IdSpec::Given(_)) => {
            shard.propagate_replacing(args, options.end, text.as_bytes())
        }
        _ => {}
    }
}

/// Replies with the entry that a message already has. Returns whether there is one.
fn answer_duplicate(
    shard: &mut Shard,
    call: &mut Call<'_, '_>,
    found: Option<FoundStream>,
    message: Message<'_>,
) -> bool {
    let Some(found) = found else { return false };
    let producers = shard.stream(found).producers();
    let Some(entry) = producers.and_then(|known| known.entry_of(message, call.now)) else {
        return false;
    };
    shard.edit_stream(call.db, &call.key, found, |stream| stream.count_duplicate());
    call.reply.bulk(entry.text().as_bytes());
    true
}

/// `XTRIM key MAXLEN | MINID [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]`
pub fn xtrim(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(AddOptions {
        trim: Some(trim),
        policy,
        ..
    }) = AddOptions::parse(call, false, shard.pack_limits().stream)
    else {
        return;
    };
    let Some(found) = find(shard, call) else {
        return;
    };
    let deletion = delete::trim(shard, call, found, trim, policy);
    if deletion.removed() > 0 {
        shard.note_stream_change(call.db, &call.key, found, call.now);
        if trim.is_rough || policy.is_some() {
            deletion.propagate(shard, call.key.bytes, &[]);
        }
    }
    call.reply.integer(deletion.removed() as i64);
}

/// Finds the stream at the first key for writing. Returns `None` after replying 0 for a missing
/// key, or an error for another type.
fn find(shard: &Shard, call: &mut Call<'_, '_>) -> Option<FoundStream> {
    match shard.find_stream(call.db, &call.key, call.now) {
        Ok(Some(found)) => return Some(found),
        Ok(None) => call.reply.integer(0),
        Err(WrongKind) => call.reply.error(errors::WRONG_TYPE),
    }
    None
}

/// `XDEL key id [id ...]`
pub fn xdel(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(found) = find(shard, call) else {
        return;
    };
    let Some(ids) = ids_from(call, 2) else { return };
    let removed = shard.edit_stream(call.db, &call.key, found, |stream| {
        ids.into_iter().filter(|id| stream.remove(*id)).count()
    });
    if removed > 0 {
        shard.note_stream_change(call.db, &call.key, found, call.now);
    }
    call.reply.integer(removed as i64);
}

/// Parses the IDs from argument `index` onward. Replies with an error and returns `None` if one is
/// invalid.
fn ids_from(call: &mut Call<'_, '_>, index: usize) -> Option<Vec<EntryId>> {
    let ids: Option<Vec<EntryId>> = call
        .args
        .iter_from(index)
        .map(|arg| EntryId::parse(arg, 0))
        .collect();
    if ids.is_none() {
        call.reply.error(INVALID_ID);
    }
    ids
}

/// Parses the ID at argument `index`. Replies with an error and returns `None` if it is invalid.
fn id_at(call: &mut Call<'_, '_>, index: usize) -> Option<EntryId> {
    let id = EntryId::parse(call.args.get(index), 0);
    if id.is_none() {
        call.reply.error(INVALID_ID);
    }
    id
}

/// `XSETID key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]`
pub fn xsetid(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(last) = id_at(call, 2) else { return };
    let mut added = None;
    let mut last_removed = EntryId::MIN;
    for index in (3..call.args.len()).step_by(2) {
        let has_value = index + 1 < call.args.len();
        if has_value && call.arg_is(index, "ENTRIESADDED") {
            let Some(number) = call.integer_at(index + 1) else {
                return;
            };
            let Ok(number) = u64::try_from(number) else {
                return call.reply.error("ERR entries_added must be positive");
            };
            added = Some(number);
        } else if has_value && call.arg_is(index, "MAXDELETEDID") {
            let Some(id) = id_at(call, index + 1) else {
                return;
            };
            if last < id {
                return call.reply.error(
                    "ERR The ID specified in XSETID is smaller than the provided \
                     max_deleted_entry_id",
                );
            }
            last_removed = id;
        } else {
            return call.reply.error(errors::SYNTAX);
        }
    }
    let found = match shard.find_stream(call.db, &call.key, call.now) {
        Ok(Some(found)) => found,
        Ok(None) => return call.reply.error(errors::NO_SUCH_KEY),
        Err(WrongKind) => return call.reply.error(errors::WRONG_TYPE),
    };
    let stream = shard.stream(found);
    if last < stream.last_removed() {
        return call
            .reply
            .error("ERR The ID specified in XSETID is smaller than current max_deleted_entry_id");
    }
    if stream.entries().last_id().is_some_and(|top| last < top) {
        return call
            .reply
            .error("ERR The ID specified in XSETID is smaller than the target stream top item");
    }
    if stream.entries().len() > 0
        && added.is_some_and(|added| added < stream.entries().len() as u64)
    {
        return call.reply.error(
            "ERR The entries_added specified in XSETID is smaller than the target stream length",
        );
    }
    let last_removed = Some(last_removed).filter(|id| *id > EntryId::MIN);
    shard.edit_stream(call.db, &call.key, found, |stream| {
        stream.set_last(last, added, last_removed)
    });
    shard.note_stream_metadata_change(call.db, &call.key, found, call.now);
    call.reply.ok();
}

/// `XLEN key`
pub fn xlen(shard: &mut Shard, call: &mut Call<'_, '_>) {
    match shard.read_stream(call.db, &call.key, call.now) {
        Ok(stream) => call
            .reply
            .integer(stream.map_or(0, |stream| stream.entries().len()) as i64),
        Err(WrongKind) => call.reply.error(errors::WRONG_TYPE),
    }
}

/// `XRANGE key start end [COUNT count]`
pub fn xrange(shard: &mut Shard, call: &mut Call<'_, '_>) {
    range(shard, call, 2, 3, ReadOrder::OldestFirst);
}

/// `XREVRANGE key end start [COUNT count]`
pub fn xrevrange(shard: &mut Shard, call: &mut Call<'_, '_>) {
    range(shard, call, 3, 2, ReadOrder::NewestFirst);
}

fn range(
    shard: &mut Shard,
    call: &mut Call<'_, '_>,
    start: usize,
    end: usize,
    direction: ReadOrder,
) {
    let Some(from) = start_at(call, start) else {
        return;
    };
    let Some(to) = end_at(call, end) else { return };
    let mut count = None;
    for index in (4..call.args.len()).step_by(2) {
        if index + 1 == call.args.len() || !call.arg_is(index, "COUNT") {
            return call.reply.error(errors::SYNTAX);
        }
        let Some(number) = call.integer_at(index + 1) else {
            return;
        };
        count = Some(usize::try_from(number).unwrap_or(0));
    }
    let limit = ReplyLimit::new(shard, call.db, &call.reply);
    match shard.read_stream(call.db, &call.key, call.now) {
        Ok(None) => call.reply.array(0),
        Ok(Some(_)) if count == Some(0) => call.reply.null_array(),
        Ok(Some(stream)) => {
            _ = write_range(
                &mut call.reply,
                stream.entries(),
                (from, to),
                direction,
                count.unwrap_or(usize::MAX),
                limit,
            )
        }
        Err(WrongKind) => call.reply.error(errors::WRONG_TYPE),
    }
}

/// Parses a range's start into an inclusive ID. Replies with an error and returns `None` if it is
/// invalid.
fn start_at(call: &mut Call<'_, '_>, index: usize) -> Option<EntryId> {
    let (id, is_open) = bound_at(call, index, 0)?;
    let start = if is_open { id.next() } else { Some(id) };
    if start.is_none() {
        call.reply.error("ERR invalid start ID for the interval");
    }
    start
}

/// Parses a range's end into an inclusive ID. Replies with an error and returns `None` if it is
/// invalid.
fn end_at(call: &mut Call<'_, '_>, index: usize) -> Option<EntryId> {
    let (id, is_open) = bound_at(call, index, u64::MAX)?;
    let end = if is_open { id.previous() } else { Some(id) };
    if end.is_none() {
        call.reply.error("ERR invalid end ID for the interval");
    }
    end
}

/// Parses a range bound and whether it is exclusive, which a leading `(` indicates.
fn bound_at(call: &mut Call<'_, '_>, index: usize, seq_missing: u64) -> Option<(EntryId, bool)> {
    let bound = match call.args.get(index) {
        b"-" => Some((EntryId::MIN, false)),
        b"+" => Some((EntryId::MAX, false)),
        [b'(', id @ ..] if !id.is_empty() => EntryId::parse(id, seq_missing).map(|id| (id, true)),
        id => EntryId::parse(id, seq_missing).map(|id| (id, false)),
    };
    if bound.is_none() {
        call.reply.error(INVALID_ID);
    }
    bound
}

/// Writes up to `count` entries of an inclusive range as an array. Entries share their field names
/// in memory, so the reply can be much larger than the stream. Returns `false` if `limit` has
/// replaced the whole reply with an error.
fn write_range(
    reply: &mut Reply<'_>,
    entries: &Row,
    range: (EntryId, EntryId),
    direction: ReadOrder,
    count: usize,
    limit: ReplyLimit,
) -> bool {
    reply.counted(Reply::array, |reply| {
        let mut written = 0;
        entries.visit(range.0, range.1, direction, &mut |entry| {
            write_entry(reply, &entry);
            written += 1;
            if written < count && !limit.is_reached(reply) {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        });
        written
    });
    !limit.refuses(reply)
}

#[inline]
fn write_entry(reply: &mut Reply<'_>, entry: &Entry<'_>) {
    reply.array(2);
    write_id_and_fields(reply, entry);
}

/// Writes an entry without the enclosing array header.
#[inline]
fn write_id_and_fields(reply: &mut Reply<'_>, entry: &Entry<'_>) {
    reply.bulk(entry.id.text().as_bytes());
    reply.array(2 * entry.fields.len());
    for (name, value) in entry.fields {
        reply.bulk(name);
        reply.bulk(value);
    }
}

/// Replies with a `NOGROUP` error. Names are truncated at the first NUL, as C would print them.
fn reply_no_group(reply: &mut Reply<'_>, parts: &[&[u8]]) {
    let until_nul = |part: &&[u8]| part[..memchr::memchr(0, part).unwrap_or(part.len())].to_vec();
    reply.error_bytes(
        &[
            &b"NOGROUP No such "[..],
            &parts.iter().map(until_nul).collect::<Vec<_>>().concat(),
        ]
        .concat(),
    );
}

/// Replies with the error for an unknown or malformed subcommand.
fn reply_subcommand_error(args: Args<'_>, reply: &mut Reply<'_>) {
    let name = args.get(1);
    let container = args.get(0).to_ascii_uppercase();
    let parts = [
        &b"ERR unknown subcommand or wrong number of arguments for '"[..],
        &name[..name.len().min(128)],
        b"'. Try ",
        &container,
        b" HELP.",
    ];
    reply.error_bytes(&parts.concat());
}

impl Keep {
    /// Parses a trim threshold: a length for `MAXLEN` or an ID for `MINID`.
    fn parse(call: &mut Call<'_, '_>, index: usize, is_len: bool) -> Option<Keep> {
        if !is_len {
            return id_at(call, index).map(Keep::From);
        }
        let len = call.integer_at(index)?;
        let Ok(len) = usize::try_from(len) else {
            call.reply.error("ERR The MAXLEN argument must be >= 0.");
            return None;
        };
        Some(Keep::Last(len))
    }
}
