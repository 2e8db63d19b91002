//! The commands that store, delete or count.

use super::{Draft, deadline_of, options, store, storing_options, ttl_ms};
use crate::command::Call;
use crate::memcached::{Hit, Mode, Options, Outcome, VALUE_INDEX, replaces_item};
use crate::number::Digits;
use crate::shard::{KeyView, Kind, Shard};
use crate::storage::item::{Prefix, STALE};
use wire::Args;

/// Whether a storage command or a delete needs more than to know that its key exists.
pub(in crate::command) fn uses_value(args: Args<'_>) -> bool {
    Options::of(args).is_some_and(|options| {
        options.token.is_some()
            || options.invalidates
            || matches!(options.mode, Mode::Append | Mode::Prepend)
    })
}

/// Whether a storage command depends on what its key holds.
pub(in crate::command) fn is_conditional(args: Args<'_>) -> bool {
    Options::of(args)
        .is_some_and(|options| options.token.is_some() || !matches!(options.mode, Mode::Set))
}

fn string_at<'s>(shard: &'s Shard, call: &Call<'_, '_>) -> Option<KeyView<'s>> {
    let found = shard.peek_key(call.db, &call.key, call.now);
    found.filter(|found| found.is(Kind::String))
}

/// Whether the call's key holds a string. `None` if it does not exist.
fn is_string(shard: &Shard, call: &Call<'_, '_>) -> Option<bool> {
    let found = shard.peek_metadata(call.db, &call.key, call.now)?;
    Some(found.is(Kind::String))
}

/// Whether an item has another token than the request demands. Zero matches none.
fn has_other_token(found: &KeyView<'_>, options: &Options<'_>) -> bool {
    let differs = |wanted| wanted == 0 || found.prefix().token != Some(wanted);
    options.token.is_some_and(differs)
}

/// The storage commands.
pub(in crate::command) fn set(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(options) = storing_options(shard, call) else {
        return;
    };
    let outcome = match options.mode {
        Mode::Set if options.token.is_none() => overwrite(shard, call, &options),
        Mode::Set => compare_and_set(shard, call, &options),
        // `add` does not destroy a key of another type.
        Mode::Add if shard.touch(call.db, &call.key, call.now) => Outcome::NotStored,
        Mode::Replace if is_string(shard, call) != Some(true) => Outcome::NotStored,
        Mode::Add | Mode::Replace => overwrite(shard, call, &options),
        Mode::Append | Mode::Prepend => extend(shard, call, &options),
    };
    options.answer(&mut call.reply, call.key.bytes, outcome);
}

#[inline]
fn overwrite(shard: &mut Shard, call: &Call<'_, '_>, options: &Options<'_>) -> Outcome<'static> {
    let token = shard.new_token(&call.key, call.now);
    let prefix = Prefix {
        token: Some(token),
        flags: options.flags,
        ..Prefix::default()
    };
    let deadline = deadline_of(options.expiry.unwrap_or(0), call.now);
    let value = call.args.get(VALUE_INDEX);
    store(shard, call, &call.key, (prefix, value), deadline);
    Outcome::Stored { token }
}

fn compare_and_set(
    shard: &mut Shard,
    call: &Call<'_, '_>,
    options: &Options<'_>,
) -> Outcome<'static> {
    let Some(found) = string_at(shard, call) else {
        return Outcome::NotFound;
    };
    if !has_other_token(&found, options) {
        return overwrite(shard, call, options);
    }
    let is_older = options.token > Some(0) && options.token < found.prefix().token;
    if !(options.invalidates && is_older) {
        return Outcome::Exists;
    }
    // The value is newer than the stored one may be, but something has overtaken it too.
    let mut draft = Draft::of(&found);
    draft.value = call.args.get(VALUE_INDEX).to_vec();
    draft.prefix.flags = options.flags;
    draft.prefix.fresh_until = Some(STALE);
    let token = draft.renew_token(shard, &call.key, call.now);
    draft.store(shard, call, &call.key);
    Outcome::Stored { token }
}

/// `append` and `prepend`, which keep the item's flags, expiry time and tags.
fn extend(shard: &mut Shard, call: &Call<'_, '_>, options: &Options<'_>) -> Outcome<'static> {
    let Some(found) = string_at(shard, call) else {
        return Outcome::NotStored;
    };
    if has_other_token(&found, options) {
        return Outcome::Exists;
    }
    let more = call.args.get(VALUE_INDEX);
    if found.value.len() + more.len() > shard.item_bytes_max() {
        return Outcome::NotStored;
    }
    let mut draft = Draft::of(&found);
    let at = match options.mode {
        Mode::Prepend => 0,
        _ => draft.value.len(),
    };
    draft.value.splice(at..at, more.iter().copied());
    // The new token would refuse the fill of the client that has claimed the item.
    draft.prefix.is_claimed = false;
    let token = draft.renew_token(shard, &call.key, call.now);
    draft.store(shard, call, &call.key);
    Outcome::Stored { token }
}

/// `delete` and `md`, and a storage command whose value is too large.
pub(in crate::command) fn delete(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(options) = options(call) else { return };
    if replaces_item(call.args) {
        // With a sink or a link, this would delete stored data too.
        if !shard.exports_deletions(call.db)
            && !shard.outlasts_refused_set(call.db, &call.key, call.now)
        {
            shard.delete(call.db, &call.key, call.now);
        }
        return options.answer(&mut call.reply, call.key.bytes, Outcome::TooLarge);
    }
    if options.invalidates && storing_options(shard, call).is_none() {
        return;
    }
    let key = call.key;
    let found = uses_value(call.args).then(|| string_at(shard, call));
    let outcome = match found.flatten() {
        Some(found) if has_other_token(&found, &options) => Outcome::Exists,
        Some(found) if options.invalidates => {
            let mut draft = Draft::of(&found);
            draft.prefix.fresh_until = Some(STALE);
            draft.prefix.is_claimed = false;
            if let Some(expiry) = options.expiry {
                draft.deadline = deadline_of(expiry, call.now);
            }
            draft.renew_token(shard, &key, call.now);
            draft.store(shard, call, &key);
            Outcome::Deleted
        }
        _ if is_string(shard, call) == Some(false) => Outcome::NotFound,
        // This also runs for a missing key, which a sink may still have.
        _ => match shard.delete(call.db, &key, call.now) {
            true => Outcome::Deleted,
            false => Outcome::NotFound,
        },
    };
    options.answer(&mut call.reply, key.bytes, outcome);
}

/// `incr`, `decr` and `ma`. An increment wraps around at 64 bits, and a decrement stops at zero.
pub(in crate::command) fn incr(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(options) = storing_options(shard, call) else {
        return;
    };
    let key = call.key;
    let (mut draft, count, is_new) = match next_count(shard, call, &options) {
        Ok(counted) => counted,
        Err(failure) => return options.answer(&mut call.reply, key.bytes, failure),
    };
    let old_deadline = draft.deadline;
    let creation_expiry = options.creation_expiry.filter(|_| is_new);
    if let Some(expiry) = options.expiry.or(creation_expiry) {
        draft.deadline = deadline_of(expiry, call.now);
    }
    draft.value = Digits::of_u64(count).as_bytes().to_vec();
    draft.prefix.is_claimed = false;
    let token = draft.renew_token(shard, &key, call.now);
    draft.store(shard, call, &key);
    let counter = Hit {
        value: &draft.value,
        token,
        ttl_ms: ttl_ms(old_deadline, call.now),
        new_ttl_ms: ttl_ms(draft.deadline, call.now),
        is_new,
        ..Hit::default()
    };
    options.answer(&mut call.reply, key.bytes, Outcome::Counted(counter));
}

/// The counter's item, its next value and whether it is new.
fn next_count(
    shard: &Shard,
    call: &Call<'_, '_>,
    options: &Options<'_>,
) -> Result<(Draft, u64, bool), Outcome<'static>> {
    let Some(found) = string_at(shard, call) else {
        return match (options.creation_expiry, is_string(shard, call)) {
            (None, _) => Err(Outcome::NotFound),
            (Some(_), None) => Ok((Draft::default(), options.initial, true)),
            (Some(_), Some(_)) => Err(Outcome::NotStored),
        };
    };
    if !found.value.is_empty() && has_other_token(&found, options) {
        return Err(Outcome::Exists);
    }
    let count = Options::counter(found.value).ok_or(Outcome::NotNumeric)?;
    let count = match options.decrements {
        true => count.saturating_sub(options.delta),
        false => count.wrapping_add(options.delta),
    };
    Ok((Draft::of(&found), count, false))
}
