//! Hash field expiry commands (`HEXPIRE` and related).
//!
//! They are propagated to the WAL and replicas with absolute times: `HPEXPIREAT` for expiry times, `HDEL` for fields that expire
//! immediately, and plain `HSET` for values. A replica without field TTL support thus still receives every value and deletion.

use super::expire::{OnlyIf, TimeForm};
use super::{Call, errors};
use crate::collection::WrongKind;
use crate::collection::elements::Elements;
use crate::collection::field_ttl_editor::TimedEditor;
use crate::modified_keys::Fate;
use crate::number::Digits;
use crate::shard::{Deadline, Shard};

// What is answered for each field.
const NO_FIELD: i64 = -2;
const NO_DEADLINE: i64 = -1;
const NOT_MET: i64 = 0;
const DONE: i64 = 1;
const REMOVED: i64 = 2;

/// Deadlines of fields lie before this, in the year 4199: Redis has room for no more.
const TIME_MS_MAX: i64 = (1 << 46) - 1;

const NO_FIELDS_WORD: &str = "ERR Mandatory argument FIELDS is missing or not at the right position";
const FIELDS_MISCOUNTED: &str = "ERR The `numfields` parameter must match the number of arguments";
const FIELDS_NOT_COUNTED: &str = "ERR Number of fields must be a positive integer";

/// The hash under the call's key, for changing deadlines. Answers the error and gives `None` if the key holds something else.
fn edit<'s, 'k>(shard: &'s mut Shard, call: &mut Call<'k, '_>) -> Option<TimedEditor<'s, 'k>> {
    match shard.edit_fields(call.db, call.key, call.now) {
        Ok(hash) => Some(hash),
        Err(WrongKind) => {
            call.reply.error(errors::WRONG_TYPE);
            None
        }
    }
}

/// Whether the key holds a hash or nothing; answers the error if not. Redis says so before anything about the other arguments.
fn is_hash(shard: &Shard, call: &mut Call<'_, '_>) -> bool {
    let is_hash = shard.peek(call.db, &call.key, call.now).is_none_or(|found| found.kind == crate::shard::Kind::Hash);
    if !is_hash {
        call.reply.error(errors::WRONG_TYPE);
    }
    is_hash
}

/// Where the fields begin that `FIELDS count` at argument `index` announces; they must be all that follows. Answers the error and
/// gives `None` if something is wrong.
fn fields_from(call: &mut Call<'_, '_>, index: usize, not_counted: &str) -> Option<usize> {
    if index + 1 >= call.args.len() || !call.arg_is(index, "FIELDS") {
        call.reply.error(NO_FIELDS_WORD);
        return None;
    }
    let count = call.integer_from_at(index + 1, 1, not_counted)?;
    let first = index + 2;
    if usize::try_from(count) != Ok(call.args.len() - first) {
        call.reply.error(FIELDS_MISCOUNTED);
        return None;
    }
    Some(first)
}

/// The point in time that the argument at `index` says, past or ahead. Answers the error, which names `command`, and gives `None` if
/// there is none, or none that a field can have.
fn time_at(call: &mut Call<'_, '_>, index: usize, form: TimeForm, command: &str) -> Option<i64> {
    let time = call.integer_at(index)?;
    if time < 0 {
        call.reply.error("ERR invalid expire time, must be >= 0");
        return None;
    }
    let at = form.absolute_ms(time, call.now).filter(|at| *at <= TIME_MS_MAX);
    if at.is_none() {
        call.reply.error(&format!("ERR invalid expire time in '{command}' command"));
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
    let Some(at) = time_at(call, 2, form, command) else { return };
    let only_if = OnlyIf::named(call.args.get(3));
    let index = if only_if.is_some() { 4 } else { 3 };
    let Some(first) = fields_from(call, index, "ERR Parameter `numFields` should be greater than 0") else { return };
    let only_if = only_if.unwrap_or_default();
    let ends = shard.ends_at_once(Deadline(at as u64), call.now);
    let Some(mut hash) = edit(shard, call) else { return };
    let mut changed = Vec::new();
    call.reply.array(call.args.len() - first);
    for name in call.args.iter_from(first) {
        let answer = match hash.get(name) {
            None => NO_FIELD,
            Some(field) if !only_if.allows(field.deadline, at) => NOT_MET,
            Some(_) => {
                changed.push(name);
                expire(&mut hash, name, at, ends);
                if ends { REMOVED } else { DONE }
            }
        };
        call.reply.integer(answer);
    }
    hash.close();
    retell_expiry(shard, call, &changed, at);
}

/// Gives a field that is there a deadline; removes it, if that ends it at once.
fn expire(hash: &mut TimedEditor<'_, '_>, name: &[u8], at: i64, ends: bool) {
    if ends {
        hash.remove(name);
    } else {
        hash.set_deadline(name, Some(Deadline(at as u64)));
    }
}

fn retell_expiry(shard: &mut Shard, call: &Call<'_, '_>, names: &[&[u8]], at: i64) {
    if names.is_empty() {
        return;
    }
    if shard.ends_at_once(Deadline(at as u64), call.now) {
        return retell_end(shard, call, names);
    }
    shard.retell(&[&deadline_command(call.key.bytes, Digits::of_i64(at).as_bytes(), Digits::of_u64(names.len() as u64).as_bytes(), names)]);
}

/// Fields were given a deadline that was past.
fn retell_end(shard: &mut Shard, call: &Call<'_, '_>, names: &[&[u8]]) {
    shard.touch_key(call.db, call.key.bytes, Fate::FieldsEnded);
    shard.retell(&[&[&[b"HDEL", call.key.bytes], names].concat()]);
}

/// The words that give fields a deadline.
fn deadline_command<'w>(key: &'w [u8], at: &'w [u8], count: &'w [u8], names: &[&'w [u8]]) -> Vec<&'w [u8]> {
    [&[b"HPEXPIREAT", key, at, b"FIELDS", count], names].concat()
}

/// `HTTL key FIELDS count field...`
pub fn httl(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let now = call.now;
    tell_deadlines(shard, call, |at| (at - now).div_ceil(1000));
}

/// `HPTTL key FIELDS count field...`
pub fn hpttl(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let now = call.now;
    tell_deadlines(shard, call, |at| at - now);
}

/// `HEXPIRETIME key FIELDS count field...`
pub fn hexpiretime(shard: &mut Shard, call: &mut Call<'_, '_>) {
    tell_deadlines(shard, call, |at| at.div_ceil(1000));
}

/// `HPEXPIRETIME key FIELDS count field...`
pub fn hpexpiretime(shard: &mut Shard, call: &mut Call<'_, '_>) {
    tell_deadlines(shard, call, |at| at);
}

fn tell_deadlines(shard: &mut Shard, call: &mut Call<'_, '_>, told: impl Fn(u64) -> u64) {
    if !is_hash(shard, call) {
        return;
    }
    let Some(first) = fields_from(call, 2, FIELDS_NOT_COUNTED) else { return };
    let hash = shard.view_hash(call.db, &call.key, call.now).ok().flatten();
    call.reply.array(call.args.len() - first);
    for name in call.args.iter_from(first) {
        let field = hash.and_then(|hash: Elements<'_>| hash.field(name));
        call.reply.integer(field.map_or(NO_FIELD, |field| field.deadline.map_or(NO_DEADLINE, |deadline| told(deadline.0) as i64)));
    }
}

/// `HPERSIST key FIELDS count field...`
pub fn hpersist(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if !is_hash(shard, call) {
        return;
    }
    let Some(first) = fields_from(call, 2, FIELDS_NOT_COUNTED) else { return };
    let Some(mut hash) = edit(shard, call) else { return };
    call.reply.array(call.args.len() - first);
    for name in call.args.iter_from(first) {
        let answer = match hash.get(name).map(|field| field.deadline.is_some()) {
            None => NO_FIELD,
            Some(false) => NO_DEADLINE,
            Some(true) => {
                hash.set_deadline(name, None);
                DONE
            }
        };
        call.reply.integer(answer);
    }
    hash.close();
}

/// How a command changes the TTLs of the fields it reads or writes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Then {
    /// Reads keep the TTL and writes clear it.
    Usual,
    Keep,
    Persist,
    /// Expire at this Unix time in milliseconds.
    At(i64),
}

/// `HGETEX key [EX seconds | PX milliseconds | EXAT unix-seconds | PXAT unix-milliseconds | PERSIST] FIELDS count field...`
pub fn hgetex(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if !is_hash(shard, call) {
        return;
    }
    let (then, index) = if let Some(form) = TimeForm::of_option(call.args.get(2)) {
        let Some(at) = time_at(call, 3, form, "hgetex") else { return };
        (Then::At(at), 4)
    } else if call.arg_is(2, "PERSIST") {
        (Then::Persist, 3)
    } else {
        (Then::Usual, 2)
    };
    let Some(first) = fields_from(call, index, FIELDS_NOT_COUNTED) else { return };
    if then == Then::Usual {
        return super::hashes::answer_values(shard, call, first);
    }
    let ends = matches!(then, Then::At(at) if shard.ends_at_once(Deadline(at as u64), call.now));
    let Some(mut hash) = edit(shard, call) else { return };
    let mut changed = Vec::new();
    call.reply.array(call.args.len() - first);
    for name in call.args.iter_from(first) {
        let Some(field) = hash.get(name) else {
            call.reply.null();
            continue;
        };
        call.reply.bulk(field.value);
        match then {
            Then::At(at) => {
                expire(&mut hash, name, at, ends);
                changed.push(name);
            }
            Then::Persist if field.deadline.is_some() => {
                hash.set_deadline(name, None);
                changed.push(name);
            }
            _ => {}
        }
    }
    hash.close();
    match then {
        Then::At(at) => retell_expiry(shard, call, &changed, at),
        Then::Persist if !changed.is_empty() => {
            let count = Digits::of_u64(changed.len() as u64);
            shard.retell(&[&[&[b"HPERSIST", call.key.bytes, b"FIELDS", count.as_bytes()], &changed[..]].concat()]);
        }
        _ => {}
    }
}

/// `HGETDEL key FIELDS count field...`
pub fn hgetdel(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if !is_hash(shard, call) {
        return;
    }
    let Some(first) = fields_from(call, 2, FIELDS_NOT_COUNTED) else { return };
    let Ok(mut hash) = shard.edit_hash(call.db, call.key, call.now) else { return };
    let mut removed = Vec::new();
    call.reply.array(call.args.len() - first);
    for name in call.args.iter_from(first) {
        match hash.get(name) {
            Some(value) => call.reply.bulk(value),
            None => call.reply.null(),
        }
        if hash.remove(name) {
            removed.push(name);
        }
    }
    hash.close();
    if !removed.is_empty() {
        shard.retell(&[&[&[b"HDEL", call.key.bytes], &removed[..]].concat()]);
    }
}

/// A precondition on the fields being written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fields {
    Any,
    /// None may exist.
    New,
    /// All must exist.
    Old,
}

/// `HSETEX key [FNX | FXX] [EX seconds | PX milliseconds | EXAT unix-seconds | PXAT unix-milliseconds | KEEPTTL] FIELDS count (field
/// value)...`
pub fn hsetex(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if !is_hash(shard, call) {
        return;
    }
    let Some((wanted, then, first)) = hsetex_options(call) else { return };
    let ends = matches!(then, Then::At(at) if shard.ends_at_once(Deadline(at as u64), call.now));
    let Some(mut hash) = edit(shard, call) else { return };
    let pairs = || (first..call.args.len()).step_by(2).map(|index| (call.args.get(index), call.args.get(index + 1)));
    let is_met = match wanted {
        Fields::Any => true,
        Fields::New => pairs().all(|(name, _)| hash.get(name).is_none()),
        Fields::Old => pairs().all(|(name, _)| hash.get(name).is_some()),
    };
    if !is_met {
        return call.reply.integer(0);
    }
    let mut kept = Vec::new();
    for (name, value) in pairs() {
        let deadline = match then {
            Then::Keep => hash.get(name).and_then(|field| field.deadline),
            Then::At(_) if ends => {
                hash.remove(name);
                continue;
            }
            Then::At(at) => Some(Deadline(at as u64)),
            Then::Usual | Then::Persist => None,
        };
        hash.set(name, value, deadline);
        kept.extend(deadline.map(|deadline| (name, Digits::of_u64(deadline.0))));
    }
    hash.close();
    let key = call.key.bytes;
    let names: Vec<&[u8]> = pairs().map(|(name, _)| name).collect();
    let set = [&[b"HSET", key], &pairs().flat_map(|(name, value)| [name, value]).collect::<Vec<_>>()[..]].concat();
    let count = Digits::of_u64(names.len() as u64);
    match then {
        Then::At(_) if ends => retell_end(shard, call, &names),
        Then::At(at) => shard.retell(&[&set, &deadline_command(key, Digits::of_i64(at).as_bytes(), count.as_bytes(), &names)]),
        _ => {
            let mut commands = vec![set];
            commands.extend(kept.iter().map(|(name, at)| deadline_command(key, at.as_bytes(), b"1", &[name])));
            shard.retell(&commands.iter().map(|words| &words[..]).collect::<Vec<_>>());
        }
    }
    call.reply.integer(1);
}

/// What is asked of the fields, what becomes of their deadlines, and where the first one is. Answers the error and gives `None` if an
/// option is wrong.
fn hsetex_options(call: &mut Call<'_, '_>) -> Option<(Fields, Then, usize)> {
    let (mut wanted, mut then, mut index) = (Fields::Any, Then::Usual, 2);
    while index < call.args.len() {
        if call.arg_is(index, "FIELDS") {
            let pairs = call.args.len().saturating_sub(index + 2);
            if index + 1 == call.args.len() {
                break;
            }
            let count = call.integer_from_at(index + 1, 1, "ERR invalid number of fields")?;
            if usize::try_from(count).ok().and_then(|count| count.checked_mul(2)) != Some(pairs) {
                break;
            }
            return Some((wanted, then, index + 2));
        }
        let form = TimeForm::of_option(call.args.get(index));
        if call.arg_is(index, "FNX") || call.arg_is(index, "FXX") {
            if wanted != Fields::Any {
                call.reply.error("ERR Only one of FXX or FNX arguments can be specified");
                return None;
            }
            wanted = if call.arg_is(index, "FNX") { Fields::New } else { Fields::Old };
        } else if form.is_some() || call.arg_is(index, "KEEPTTL") {
            if then != Then::Usual {
                call.reply.error("ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified");
                return None;
            }
            then = Then::Keep;
            if let Some(form) = form {
                index += 1;
                if index == call.args.len() {
                    break;
                }
                then = Then::At(time_at(call, index, form, "hsetex")?);
            }
        } else {
            call.reply.error(&format!("ERR unknown argument: {}", String::from_utf8_lossy(call.args.get(index))));
            return None;
        }
        index += 1;
    }
    call.reply.error("ERR wrong number of arguments for 'hsetex' command");
    None
}
