//! Hash field expiry commands (`HEXPIRE` and related).
//!
//! They are propagated to the WAL and replicas with absolute times: `HPEXPIREAT` for expiry times,
//! `HDEL` for fields that expire immediately, and plain `HSET` for values. A replica without field
//! TTL support thus still receives every value and deletion.

use super::expire::{OnlyIf, TimeForm};
use super::reply_limit::TOO_LARGE;
use super::{Call, errors};
use crate::collection::WrongKind;
use crate::collection::elements::Elements;
use crate::modified_keys::Fate;
use crate::number::Digits;
use crate::shard::editors::TimedEditor;
use crate::shard::{Deadline, Shard};

// Per-field reply codes.
const NO_FIELD: i64 = -2;
const NO_TTL: i64 = -1;
const NOT_MET: i64 = 0;
const DONE: i64 = 1;
const REMOVED: i64 = 2;

/// The latest expiry time of a field, in the year 4199. Redis cannot represent a later one.
const TIME_MS_MAX: i64 = (1 << 46) - 1;

const FIELDS_MISSING: &str =
    "ERR Mandatory argument FIELDS is missing or not at the right position";
const FIELD_COUNT_MISMATCH: &str =
    "ERR The `numfields` parameter must match the number of arguments";
const FIELD_COUNT_INVALID: &str = "ERR Number of fields must be a positive integer";

/// Opens the hash at the call's key for changing TTLs. Replies with an error and returns `None` if
/// the key has another type.
fn edit<'s, 'k>(shard: &'s mut Shard, call: &mut Call<'k, '_>) -> Option<TimedEditor<'s, 'k>> {
    shard
        .edit_fields(call.db, call.key, call.now)
        .map_err(|WrongKind| call.reply.error(errors::WRONG_TYPE))
        .ok()
}

/// Whether the key is a hash or missing. Replies with an error if not. Redis checks this before the
/// other arguments.
fn is_hash(shard: &Shard, call: &mut Call<'_, '_>) -> bool {
    let is_hash = shard
        .peek_key(call.db, &call.key, call.now)
        .is_none_or(|found| found.is(crate::shard::Kind::Hash));
    if !is_hash {
        call.reply.error(errors::WRONG_TYPE);
    }
    is_hash
}

/// Parses `FIELDS count` at `index` and returns the index of the first field. The fields must be
/// the last arguments. Replies with an error and returns `None` if they are malformed.
fn fields_from(call: &mut Call<'_, '_>, index: usize, count_error: &str) -> Option<usize> {
    if index + 1 >= call.args.len() || !call.arg_is(index, "FIELDS") {
        call.reply.error(FIELDS_MISSING);
        return None;
    }
    let count = call.integer_from_at(index + 1, 1, count_error)?;
    let first = index + 2;
    if usize::try_from(count) != Ok(call.args.len() - first) {
        call.reply.error(FIELD_COUNT_MISMATCH);
        return None;
    }
    Some(first)
}

/// Parses the argument at `index` into Unix milliseconds, which may be in the past. Replies with an
/// error and returns `None` if it is invalid or exceeds [`TIME_MS_MAX`]; the latter error names
/// `command`.
fn time_at(call: &mut Call<'_, '_>, index: usize, form: TimeForm, command: &str) -> Option<i64> {
    let time = call.integer_at(index)?;
    if time < 0 {
        call.reply.error("ERR invalid expire time, must be >= 0");
        return None;
    }
    let at = form
        .absolute_ms(time, call.now)
        .filter(|at| *at <= TIME_MS_MAX);
    if at.is_none() {
        call.reply
            .error(&format!("ERR invalid expire time in '{command}' command"));
    }
    at
}

/// `HEXPIRE key seconds [NX | XX | GT | LT] FIELDS count field...`
pub fn hexpire(shard: &mut Shard, call: &mut Call<'_, '_>) {
    set_expiry(shard, call, TimeForm::Ex, "hexpire");
}

/// `HPEXPIRE key milliseconds [NX | XX | GT | LT] FIELDS count field...`
pub fn hpexpire(shard: &mut Shard, call: &mut Call<'_, '_>) {
    set_expiry(shard, call, TimeForm::Px, "hpexpire");
}

/// `HEXPIREAT key unix-seconds [NX | XX | GT | LT] FIELDS count field...`
pub fn hexpireat(shard: &mut Shard, call: &mut Call<'_, '_>) {
    set_expiry(shard, call, TimeForm::ExAt, "hexpireat");
}

/// `HPEXPIREAT key unix-milliseconds [NX | XX | GT | LT] FIELDS count field...`
pub fn hpexpireat(shard: &mut Shard, call: &mut Call<'_, '_>) {
    set_expiry(shard, call, TimeForm::PxAt, "hpexpireat");
}

fn set_expiry(shard: &mut Shard, call: &mut Call<'_, '_>, form: TimeForm, command: &str) {
    if !is_hash(shard, call) {
        return;
    }
    let Some(at) = time_at(call, 2, form, command) else {
        return;
    };
    let only_if = OnlyIf::named(call.args.get(3));
    let index = if only_if.is_some() { 4 } else { 3 };
    let Some(first) = fields_from(
        call,
        index,
        "ERR Parameter `numFields` should be greater than 0",
    ) else {
        return;
    };
    let only_if = only_if.unwrap_or_default();
    let expires_now = shard.ends_at_once(Deadline(at as u64), call.now);
    let Some(mut hash) = edit(shard, call) else {
        return;
    };
    let mut changed = Vec::new();
    call.reply.array(call.args.len() - first);
    for name in call.args.iter_from(first) {
        let code = match hash.get(name) {
            None => NO_FIELD,
            Some(field) if !only_if.allows(field.deadline, at) => NOT_MET,
            Some(_) => {
                changed.push(name);
                expire(&mut hash, name, at, expires_now);
                if expires_now { REMOVED } else { DONE }
            }
        };
        call.reply.integer(code);
    }
    hash.close();
    propagate_expiry(shard, call, &changed, at);
}

/// Sets the expiry time of an existing field, or removes the field if `expires_now`.
fn expire(hash: &mut TimedEditor<'_, '_>, name: &[u8], at: i64, expires_now: bool) {
    if expires_now {
        hash.remove(name);
    } else {
        hash.set_deadline(name, Some(Deadline(at as u64)));
    }
}

fn propagate_expiry(shard: &mut Shard, call: &Call<'_, '_>, names: &[&[u8]], at: i64) {
    if names.is_empty() {
        return;
    }
    if shard.ends_at_once(Deadline(at as u64), call.now) {
        return propagate_expired(shard, call, names);
    }
    shard.propagate_as(&[&expire_command(
        call.key.bytes,
        Digits::of_i64(at).as_bytes(),
        Digits::of_u64(names.len() as u64).as_bytes(),
        names,
    )]);
}

/// Propagates fields that were given an expiry time in the past as an `HDEL`.
fn propagate_expired(shard: &mut Shard, call: &Call<'_, '_>, names: &[&[u8]]) {
    shard.touch_key(call.db, call.key.bytes, Fate::FieldsEnded);
    shard.propagate_as(&[&[&[b"HDEL", call.key.bytes], names].concat()]);
}

/// Builds an `HPEXPIREAT` command.
fn expire_command<'w>(
    key: &'w [u8],
    at: &'w [u8],
    count: &'w [u8],
    names: &[&'w [u8]],
) -> Vec<&'w [u8]> {
    [&[b"HPEXPIREAT", key, at, b"FIELDS", count], names].concat()
}

/// `HTTL key FIELDS count field...`
pub fn httl(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let now = call.now;
    reply_expiry_times(shard, call, |at| (at - now).div_ceil(1000));
}

/// `HPTTL key FIELDS count field...`
pub fn hpttl(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let now = call.now;
    reply_expiry_times(shard, call, |at| at - now);
}

/// `HEXPIRETIME key FIELDS count field...`
pub fn hexpiretime(shard: &mut Shard, call: &mut Call<'_, '_>) {
    reply_expiry_times(shard, call, |at| at.div_ceil(1000));
}

/// `HPEXPIRETIME key FIELDS count field...`
pub fn hpexpiretime(shard: &mut Shard, call: &mut Call<'_, '_>) {
    reply_expiry_times(shard, call, |at| at);
}

fn reply_expiry_times(shard: &mut Shard, call: &mut Call<'_, '_>, convert: impl Fn(u64) -> u64) {
    if !is_hash(shard, call) {
        return;
    }
    let Some(first) = fields_from(call, 2, FIELD_COUNT_INVALID) else {
        return;
    };
    let hash = shard.view_hash(call.db, &call.key, call.now).ok().flatten();
    call.reply.array(call.args.len() - first);
    for name in call.args.iter_from(first) {
        let field = hash.and_then(|hash: Elements<'_>| hash.field_deadline(name));
        call.reply.integer(field.map_or(NO_FIELD, |deadline| {
            deadline.map_or(NO_TTL, |deadline| convert(deadline.0) as i64)
        }));
    }
}

/// `HPERSIST key FIELDS count field...`
pub fn hpersist(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if !is_hash(shard, call) {
        return;
    }
    let Some(first) = fields_from(call, 2, FIELD_COUNT_INVALID) else {
        return;
    };
    let Some(mut hash) = edit(shard, call) else {
        return;
    };
    call.reply.array(call.args.len() - first);
    for name in call.args.iter_from(first) {
        let code = match hash.get(name).map(|field| field.deadline.is_some()) {
            None => NO_FIELD,
            Some(false) => NO_TTL,
            Some(true) => {
                hash.set_deadline(name, None);
                DONE
            }
        };
        call.reply.integer(code);
    }
    hash.close();
}

/// How a command changes the TTLs of the fields it reads or writes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TtlChange {
    /// Reads keep the TTL and writes clear it.
    Unspecified,
    Keep,
    Persist,
    /// Expire at this Unix time in milliseconds.
    At(i64),
}

/// `HGETEX key [EX seconds | PX milliseconds | EXAT unix-seconds | PXAT unix-milliseconds |
/// PERSIST] FIELDS count field...`
pub fn hgetex(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if !is_hash(shard, call) {
        return;
    }
    let (ttl_change, index) = if let Some(form) = TimeForm::of_option(call.args.get(2)) {
        let Some(at) = time_at(call, 3, form, "hgetex") else {
            return;
        };
        (TtlChange::At(at), 4)
    } else if call.arg_is(2, "PERSIST") {
        (TtlChange::Persist, 3)
    } else {
        (TtlChange::Unspecified, 2)
    };
    let Some(first) = fields_from(call, index, FIELD_COUNT_INVALID) else {
        return;
    };
    if ttl_change == TtlChange::Unspecified {
        return super::hashes::reply_values(shard, call, first);
    }
    if let Some(hash) = shard.peek_hash(call.db, &call.key, call.now) {
        let bytes: usize = call
            .args
            .iter_from(first)
            .filter_map(|name| hash.get(name))
            .map(|value| value.len())
            .sum();
        if bytes > shard.reply_bytes_max(call.db) {
            return call.reply.error(TOO_LARGE);
        }
    }
    let expires_now = matches!(
        ttl_change,
        TtlChange::At(at) if shard.ends_at_once(Deadline(at as u64), call.now)
    );
    let Some(mut hash) = edit(shard, call) else {
        return;
    };
    let mut changed = Vec::new();
    call.reply.array(call.args.len() - first);
    for name in call.args.iter_from(first) {
        let Some(field) = hash.get(name) else {
            call.reply.null();
            continue;
        };
        call.reply.bulk(field.value);
        match ttl_change {
            TtlChange::At(at) => {
                expire(&mut hash, name, at, expires_now);
                changed.push(name);
            }
            TtlChange::Persist if field.deadline.is_some() => {
                hash.set_deadline(name, None);
                changed.push(name);
            }
            _ => {}
        }
    }
    hash.close();
    match ttl_change {
        TtlChange::At(at) => propagate_expiry(shard, call, &changed, at),
        TtlChange::Persist if !changed.is_empty() => {
            let count = Digits::of_u64(changed.len() as u64);
            shard.propagate_as(&[&[
                &[b"HPERSIST", call.key.bytes, b"FIELDS", count.as_bytes()],
                &changed[..],
            ]
            .concat()]);
        }
        _ => {}
    }
}

/// `HGETDEL key FIELDS count field...`
pub fn hgetdel(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if !is_hash(shard, call) {
        return;
    }
    let Some(first) = fields_from(call, 2, FIELD_COUNT_INVALID) else {
        return;
    };
    let Ok(mut hash) = shard.edit_hash(call.db, call.key, call.now) else {
        return;
    };
    let mut removed = Vec::new();
    call.reply.array(call.args.len() - first);
    for name in call.args.iter_from(first) {
        match hash.get(name) {
            Some(value) => call.reply.bulk(&value),
            None => call.reply.null(),
        }
        if hash.remove(name) {
            removed.push(name);
        }
    }
    hash.close();
    if !removed.is_empty() {
        shard.propagate_as(&[&[&[b"HDEL", call.key.bytes], &removed[..]].concat()]);
    }
}

/// A precondition on the key, or on the fields being written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Precondition {
    Any,
    /// None may exist.
    New,
    /// All must exist.
    Old,
}

struct SetOptions {
    on_key: Precondition,
    on_fields: Precondition,
    ttl_change: TtlChange,
    /// The argument index of the first field.
    first: usize,
}

/// `HSETEX key [NX | XX] [FNX | FXX] [EX seconds | PX milliseconds | EXAT unix-seconds | PXAT
/// unix-milliseconds | KEEPTTL] FIELDS count (field value)...`
pub fn hsetex(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if !is_hash(shard, call) {
        return;
    }
    let Some(SetOptions {
        on_key,
        on_fields,
        ttl_change,
        first,
    }) = hsetex_options(call)
    else {
        return;
    };
    if on_key != Precondition::Any {
        let exists = shard.peek_metadata(call.db, &call.key, call.now).is_some();
        if exists != (on_key == Precondition::Old) {
            return call.reply.integer(0);
        }
    }
    let expires_now = matches!(
        ttl_change,
        TtlChange::At(at) if shard.ends_at_once(Deadline(at as u64), call.now)
    );
    let Some(mut hash) = edit(shard, call) else {
        return;
    };
    let pairs = || {
        (first..call.args.len())
            .step_by(2)
            .map(|index| (call.args.get(index), call.args.get(index + 1)))
    };
    let is_met = match on_fields {
        Precondition::Any => true,
        Precondition::New => pairs().all(|(name, _)| hash.get(name).is_none()),
        Precondition::Old => pairs().all(|(name, _)| hash.get(name).is_some()),
    };
    if !is_met {
        return call.reply.integer(0);
    }
    let mut expiring = Vec::new();
    for (name, value) in pairs() {
        let deadline = match ttl_change {
            TtlChange::Keep => hash.get(name).and_then(|field| field.deadline),
            TtlChange::At(_) if expires_now => {
                hash.remove(name);
                continue;
            }
            TtlChange::At(at) => Some(Deadline(at as u64)),
            TtlChange::Unspecified | TtlChange::Persist => None,
        };
        hash.set(name, value, deadline);
        expiring.extend(deadline.map(|deadline| (name, Digits::of_u64(deadline.0))));
    }
    hash.close();
    let key = call.key.bytes;
    let names: Vec<&[u8]> = pairs().map(|(name, _)| name).collect();
    let set = [
        &[b"HSET", key],
        &pairs()
            .flat_map(|(name, value)| [name, value])
            .collect::<Vec<_>>()[..],
    ]
    .concat();
    let count = Digits::of_u64(names.len() as u64);
    match ttl_change {
        TtlChange::At(_) if expires_now => propagate_expired(shard, call, &names),
        TtlChange::At(at) => shard.propagate_as(&[
            &set,
            &expire_command(key, Digits::of_i64(at).as_bytes(), count.as_bytes(), &names),
        ]),
        _ => {
            let mut commands = vec![set];
            commands.extend(
                expiring
                    .iter()
                    .map(|(name, at)| expire_command(key, at.as_bytes(), b"1", &[name])),
            );
            shard.propagate_as(&commands.iter().map(|args| &args[..]).collect::<Vec<_>>());
        }
    }
    call.reply.integer(1);
}

/// Replies with an error and returns `None` if an option is invalid.
fn hsetex_options(call: &mut Call<'_, '_>) -> Option<SetOptions> {
    let mut on_key = Precondition::Any;
    let mut on_fields = Precondition::Any;
    let mut ttl_change = TtlChange::Unspecified;
    let mut index = 2;
    while index < call.args.len() {
        if call.arg_is(index, "FIELDS") {
            let pairs = call.args.len().saturating_sub(index + 2);
            if index + 1 == call.args.len() {
                break;
            }
            let count = call.integer_from_at(index + 1, 1, "ERR invalid number of fields")?;
            if usize::try_from(count)
                .ok()
                .and_then(|count| count.checked_mul(2))
                != Some(pairs)
            {
                break;
            }
            return Some(SetOptions {
                on_key,
                on_fields,
                ttl_change,
                first: index + 2,
            });
        }
        let form = TimeForm::of_option(call.args.get(index));
        if call.arg_is(index, "NX") || call.arg_is(index, "XX") {
            let wanted = if call.arg_is(index, "NX") {
                Precondition::New
            } else {
                Precondition::Old
            };
            if on_key != Precondition::Any && on_key != wanted {
                call.reply.error(errors::SYNTAX);
                return None;
            }
            on_key = wanted;
        } else if call.arg_is(index, "FNX") || call.arg_is(index, "FXX") {
            if on_fields != Precondition::Any {
                call.reply
                    .error("ERR Only one of FXX or FNX arguments can be specified");
                return None;
            }
            on_fields = if call.arg_is(index, "FNX") {
                Precondition::New
            } else {
                Precondition::Old
            };
        } else if form.is_some() || call.arg_is(index, "KEEPTTL") {
            if ttl_change != TtlChange::Unspecified {
                call.reply.error(
                    "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified",
                );
                return None;
            }
            ttl_change = TtlChange::Keep;
            if let Some(form) = form {
                index += 1;
                if index == call.args.len() {
                    break;
                }
                ttl_change = TtlChange::At(time_at(call, index, form, "hsetex")?);
            }
        } else {
            call.reply.error(&format!(
                "ERR unknown argument: {}",
                String::from_utf8_lossy(call.args.get(index))
            ));
            return None;
        }
        index += 1;
    }
    call.reply
        .error("ERR wrong number of arguments for 'hsetex' command");
    None
}
