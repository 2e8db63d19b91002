//! The commands that return an item. Some also change its expiry time or its prefix.

use super::{Draft, deadline_of, options, storing_options, ttl_ms};
use crate::command::cache::is_linked;
use crate::command::reply_limit::ReplyLimit;
use crate::command::strings::Unfinished;
use crate::command::{Call, keys_of};
use crate::key::Key;
use crate::memcached::{END, Hit, Options, Outcome, Row, write_short_value};
use crate::number::Digits;
use crate::shard::{Deadline, KeyView, Kind, Shard, ShortItem, Usage};
use crate::storage::record::earlier;

const TOO_LARGE: &[u8] = b"SERVER_ERROR out of memory writing get response\r\n";

/// `get key`
pub(in crate::command) fn get(shard: &mut Shard, call: &mut Call<'_, '_>) {
    get_any(shard, call, false);
}

/// Like [`get`], but it does not block on a cold value.
#[inline(always)]
pub fn get_or_defer(shard: &mut Shard, call: &mut Call<'_, '_>) -> Option<Unfinished> {
    let key = call.key;
    if is_get(call) && reply_short::<true>(shard, call, &key) {
        return None;
    }
    // A new call, so that the compiler need not build the caller's in memory.
    let reply = call.reply.reborrow();
    get_any(shard, &mut Call { reply, ..*call }, true)
}

/// Whether the call's row, which must be that of `get`, has come from the memcached port.
#[inline(always)]
fn is_get(call: &Call<'_, '_>) -> bool {
    call.args.len_of(0) == "get".len()
}

/// Writes the entry of a short item, or nothing for a key that is plainly absent. Returns whether
/// it was one of those.
#[inline(always)]
fn reply_short<const ENDS: bool>(
    shard: &mut Shard,
    call: &mut Call<'_, '_>,
    key: &Key<'_>,
) -> bool {
    match shard.read_short_item(call.db, key, call.now) {
        ShortItem::Found { flags, value } => {
            write_short_value::<ENDS>(&mut call.reply, key.bytes, flags, value)
        }
        ShortItem::Absent if ENDS => call.reply.raw(END),
        ShortItem::Absent => {}
        ShortItem::Other => return false,
    }
    true
}

#[inline(never)]
fn get_any(shard: &mut Shard, call: &mut Call<'_, '_>, may_defer: bool) -> Option<Unfinished> {
    let options = options(call)?;
    let Ok(found) = shard.read_key_or_defer(call.db, &call.key, call.now, may_defer) else {
        return Some(Unfinished::Deferred);
    };
    if let Some(found) = found.filter(|found| found.is(Kind::String)) {
        let outcome = Outcome::Hit(hit_of(&found, call.now));
        options.answer(&mut call.reply, found.key, outcome);
    }
    call.reply.raw(END);
    None
}

/// `get key [key ...]`
pub(in crate::command) fn mget(shard: &mut Shard, call: &mut Call<'_, '_>) {
    mget_with(shard, call, call.keys_in_order(1));
}

/// `key_at` returns the key at an argument index.
#[inline(always)]
pub(in crate::command) fn mget_with<'k>(
    shard: &mut Shard,
    call: &mut Call<'_, '_>,
    mut key_at: impl FnMut(&Shard, usize) -> Key<'k>,
) {
    let args_len = call.args.len();
    if !is_get(call) && options(call).is_none() {
        return;
    }
    let limit = ReplyLimit::new(shard, call.db, &call.reply);
    for index in 1..args_len {
        if limit.replaces(&mut call.reply, TOO_LARGE) {
            return;
        }
        let key = key_at(shard, index);
        if !reply_short::<false>(shard, call, &key) {
            reply_any(shard, call, key);
        }
    }
    call.reply.raw(END);
}

#[inline(never)]
fn reply_any(shard: &mut Shard, call: &mut Call<'_, '_>, key: Key<'_>) {
    let options = Options::of(call.args).expect("the caller has checked the command");
    fetch_key(shard, call, &key, &options);
}

/// `gets key [key ...]`
pub(in crate::command) fn gets(shard: &mut Shard, call: &mut Call<'_, '_>) {
    retrieve(shard, call, Row::Gets);
}

/// `gat expiry key [key ...]` and `gats`
pub(in crate::command) fn gat(shard: &mut Shard, call: &mut Call<'_, '_>) {
    retrieve(shard, call, Row::Gat);
}

fn retrieve(shard: &mut Shard, call: &mut Call<'_, '_>, row: Row) {
    let Some(options) = options(call) else { return };
    let command = crate::command::COMMANDS_BY_NUMBER[usize::from(row.number())];
    let keys = keys_of(command, call.args);
    let is_single = keys.len() == 1;
    let limit = ReplyLimit::new(shard, call.db, &call.reply);
    for index in keys {
        if limit.replaces(&mut call.reply, TOO_LARGE) {
            return;
        }
        let key = call.key_at(shard, index);
        let change = fetch_key(shard, call, &key, &options);
        if is_single {
            propagate(shard, &key, change);
        }
    }
    call.reply.raw(END);
}

/// `mg`, `me` and `touch`, and the reads of the binary protocol.
pub(in crate::command) fn fetch(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if let Some(options) = options(call) {
        let key = call.key;
        let change = fetch_key(shard, call, &key, &options);
        propagate(shard, &key, change);
    }
}

/// Like [`fetch`], but it claims no stale item.
pub(in crate::command) fn peek(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if let Some(mut options) = options(call) {
        options.is_read_only = true;
        let key = call.key;
        let change = fetch_key(shard, call, &key, &options);
        propagate(shard, &key, change);
    }
}

/// `mg` with `N` or `R`.
pub(in crate::command) fn claim(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(options) = storing_options(shard, call) else {
        return;
    };
    let key = call.key;
    let is_absent = shard.peek_metadata(call.db, &key, call.now).is_none();
    let change = match options.creation_expiry.filter(|_| is_absent) {
        Some(expiry) => create(shard, call, &options, options.expiry.unwrap_or(expiry)),
        None => fetch_key(shard, call, &key, &options),
    };
    propagate(shard, &key, change);
}

/// What a read has changed.
#[derive(Clone, Copy)]
enum Change {
    Nothing,
    Deadline(Option<Deadline>),
    Record,
}

/// Saves the log a copy of the value if only its expiry time has changed.
fn propagate(shard: &mut Shard, key: &Key<'_>, change: Change) {
    match change {
        Change::Deadline(Some(deadline)) => {
            let at_ms = Digits::of_u64(deadline.0);
            shard.propagate_as(&[&[b"PEXPIREAT", key.bytes, at_ms.as_bytes()]]);
        }
        Change::Deadline(None) => shard.propagate_as(&[&[b"PERSIST", key.bytes]]),
        Change::Nothing | Change::Record => {}
    }
}

fn hit_of<'a>(found: &KeyView<'a>, now: u64) -> Hit<'a> {
    let prefix = found.prefix();
    Hit {
        value: found.value,
        flags: prefix.flags,
        token: prefix.token.unwrap_or(0),
        ttl_ms: ttl_ms(found.deadline, now),
        is_stale: prefix.is_stale(now),
        is_claimed: prefix.is_claimed,
        ..Hit::default()
    }
}

/// Stores an empty item for a miss, which later readers find claimed.
fn create(
    shard: &mut Shard,
    call: &mut Call<'_, '_>,
    options: &Options<'_>,
    expiry: i64,
) -> Change {
    let key = call.key;
    shard.note_miss(call.db, &key);
    let mut draft = Draft {
        deadline: deadline_of(expiry, call.now),
        ..Draft::default()
    };
    draft.prefix.is_claimed = true;
    let hit = Hit {
        token: draft.renew_token(shard, &key, call.now),
        new_ttl_ms: ttl_ms(draft.deadline, call.now),
        idle_ms: Some(0),
        is_won: true,
        is_new: true,
        ..Hit::default()
    };
    options.answer(&mut call.reply, key.bytes, Outcome::Hit(hit));
    draft.store(shard, call, &key);
    Change::Record
}

/// Answers for one key, and then makes the changes that the options ask for.
fn fetch_key(
    shard: &mut Shard,
    call: &mut Call<'_, '_>,
    key: &Key<'_>,
    options: &Options<'_>,
) -> Change {
    let (db, now) = (call.db, call.now);
    let inspected = options.wants_idle_time.then(|| shard.inspect(db, key, now));
    let idle_ms = inspected.flatten().and_then(|found| match found.usage {
        Usage::IdleMs(ms) => Some(ms),
        Usage::Frequency(_) => None,
    });
    // A replica logs nothing, and another region could not read the prefix.
    let may_change_prefix =
        !(shard.is_passive() || shard.keeps_expired()) && !is_linked(shard, call);
    let found = match options.leaves_unused {
        true => shard.peek_key(db, key, now),
        false => shard.read_key(db, key, now),
    };
    let Some(found) = found.filter(|found| found.is(Kind::String)) else {
        options.answer(&mut call.reply, key.bytes, Outcome::Miss);
        return Change::Nothing;
    };
    let old_deadline = found.deadline;
    let mut deadline = options
        .expiry
        .map_or(old_deadline, |expiry| deadline_of(expiry, now));
    // Only the meta commands show that an item is stale, so no other may prolong one.
    if !options.may_win() && found.prefix().is_stale(now) {
        deadline = earlier(deadline, old_deadline);
    }
    let mut hit = Hit {
        new_ttl_ms: ttl_ms(deadline, now),
        idle_ms,
        ..hit_of(&found, now)
    };
    let recache_time = options
        .recache_expiry
        .and_then(|expiry| deadline_of(expiry, now));
    let is_due = old_deadline
        .zip(recache_time)
        .is_some_and(|(end, due)| end < due);
    let wins = options.may_win() && !hit.is_claimed && (hit.is_stale || is_due);
    // A Redis command leaves a string without a token.
    let lacks_token = hit.token == 0;
    if !(may_change_prefix && (wins || (options.wants_token && lacks_token))) {
        options.answer(&mut call.reply, key.bytes, Outcome::Hit(hit));
        return match deadline {
            _ if deadline == old_deadline => Change::Nothing,
            Some(deadline) if shard.ends_at_once(deadline, now) => {
                shard.delete(db, key, now);
                Change::Record
            }
            _ => {
                shard.set_deadline(db, key, deadline, now);
                Change::Deadline(deadline)
            }
        };
    }
    let mut draft = Draft::of(&found);
    draft.deadline = deadline;
    draft.prefix.is_claimed |= wins;
    hit.is_won = wins;
    let mut hit = Hit { value: b"", ..hit };
    if lacks_token {
        hit.token = draft.renew_token(shard, key, now);
    }
    hit.value = &draft.value;
    options.answer(&mut call.reply, key.bytes, Outcome::Hit(hit));
    draft.store(shard, call, key);
    Change::Record
}
