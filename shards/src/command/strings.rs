//! Commands on strings.

use super::expire::{TimeForm, deadline_at};
use super::reply_limit::ReplyLimit;
use super::{Call, STRING_BYTES_MAX, errors};
use crate::key::Key;
use crate::shard::{Deadline, Expiry, Kind, Shard};
use crate::storage::heap::{SHARED_REPLY_BYTES_MIN, SharedBytes};
use crate::storage::record::Tag;

/// `GET key`
#[inline]
pub fn get(shard: &mut Shard, call: &mut Call<'_, '_>) {
    get_any(shard, call, false);
}

/// What [`get_or_share`] leaves to its caller.
pub enum Unfinished {
    /// A large value. The reply ends after its header.
    Shared(SharedBytes),
    /// The value is being read from the disk. Nothing else has happened.
    Deferred,
}

/// `GET`. With `may_share`, it neither copies a large value nor blocks on a cold one.
#[inline(always)]
pub fn get_or_share(
    shard: &mut Shard,
    call: &mut Call<'_, '_>,
    may_share: bool,
) -> Option<Unfinished> {
    if shard.reply_short(call.db, &call.key, call.now, &mut call.reply) {
        return None;
    }
    // A new call, so that the compiler need not build the caller's in memory.
    get_any(
        shard,
        &mut Call {
            reply: call.reply.reborrow(),
            ..*call
        },
        may_share,
    )
}

#[inline(never)]
fn get_any(shard: &mut Shard, call: &mut Call<'_, '_>, may_share: bool) -> Option<Unfinished> {
    // A caller that can finish a shared value later can also retry the request later.
    let may_defer = may_share;
    let Ok(found) = shard.read_or_defer(call.db, &call.key, call.now, may_defer) else {
        return Some(Unfinished::Deferred);
    };
    match found {
        Some((_, record)) if !matches!(record.tag(), Tag::STRING | Tag::ITEM) => {
            call.reply.error(errors::WRONG_TYPE)
        }
        Some((handle, record)) if record.value().len() >= SHARED_REPLY_BYTES_MIN && may_share => {
            let end = record.bytes().len();
            let len = record.bare_value().len();
            if !shard.raw_record(handle).is_stub() {
                call.reply.bulk_header(len);
                return Some(Unfinished::Shared(
                    shard.share_bytes(handle, end - len..end),
                ));
            }
            call.reply.bulk(shard.record(handle).bare_value());
        }
        Some((_, record)) => call.reply.bulk(record.bare_value()),
        None => call.reply.null(),
    }
    None
}

/// `SET key value [NX | XX | IFEQ other | IFNE other | IFDEQ digest | IFDNE digest] [GET] [EX s |
/// PX ms | EXAT s | PXAT ms | KEEPTTL]`
#[inline(always)]
pub fn set(shard: &mut Shard, call: &mut Call<'_, '_>) {
    // The two most common forms need no option parser.
    let expiry = match (
        call.args.len(),
        (call.args.len() == 5)
            .then(|| TimeForm::of_option(call.args.get(3)))
            .flatten(),
    ) {
        (3, _) => Expiry::Never,
        (_, Some(form @ (TimeForm::Ex | TimeForm::Px))) => {
            let Some(deadline) = deadline_at(call, 4, form, "set") else {
                return;
            };
            Expiry::At(deadline)
        }
        _ => return set_with_options(shard, call),
    };
    shard.put_string(call.db, &call.key, call.args.get(2), expiry, call.now);
    call.reply.ok();
}

#[inline(never)]
fn set_with_options(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(options) = SetOptions::parse(call, 3, Grammar::Set) else {
        return call.reply.error(errors::SYNTAX);
    };
    let Some(lifetime) = options.lifetime.resolve(call, "set") else {
        return;
    };
    if let Condition::Holds(comparison) = options.condition
        && shard
            .peek_key(call.db, &call.key, call.now)
            .is_some_and(|found| found.is(Kind::String))
        && !comparison.is_valid(call)
    {
        return;
    }
    if options.get {
        // With `GET`, the reply is the old value, whether or not the new one is stored.
        match shard.read_key(call.db, &call.key, call.now) {
            None => call.reply.null(),
            Some(found) => match call.string_of(&found) {
                Some(value) => call.reply.bulk(value),
                None => return,
            },
        }
    }
    let met = match options.condition {
        Condition::Always => true,
        Condition::Absent => shard.locate_live(call.db, &call.key, call.now).is_none(),
        Condition::Present => shard.locate_live(call.db, &call.key, call.now).is_some(),
        Condition::Holds(comparison) => match shard.peek_key(call.db, &call.key, call.now) {
            None => !comparison.wants_equal,
            Some(found) => {
                let Some(value) = call.string_of(&found) else {
                    return;
                };
                comparison.holds(value)
            }
        },
    };
    if met {
        put(shard, call, call.args.get(2), lifetime);
    }
    match (options.get, met) {
        (true, _) => {}
        (false, true) => call.reply.ok(),
        (false, false) => call.reply.null(),
    }
}

/// Stores a string at the call's key. An expiry time in the past deletes the key instead.
pub(super) fn put(shard: &mut Shard, call: &Call<'_, '_>, value: &[u8], expiry: Expiry) {
    put_at(shard, call, &call.key, value, expiry);
}

#[inline(never)]
fn put_at(shard: &mut Shard, call: &Call<'_, '_>, key: &Key<'_>, value: &[u8], expiry: Expiry) {
    match expiry {
        Expiry::At(deadline) if shard.ends_at_once(deadline, call.now) => {
            shard.delete(call.db, key, call.now);
        }
        Expiry::Keep => shard.replace_text(call.db, key, value, expiry, call.now),
        _ => shard.put_string(call.db, key, value, expiry, call.now),
    }
}

/// The precondition of a write.
#[derive(Clone, Copy)]
enum Condition<'a> {
    Always,
    Absent,
    Present,
    /// A comparison with the current value. A missing key satisfies `IFNE` and `IFDNE`.
    Holds(Comparison<'a>),
}

/// A comparison of the stored value, or its digest, with an argument.
#[derive(Clone, Copy)]
struct Comparison<'a> {
    other: &'a [u8],
    by_digest: bool,
    wants_equal: bool,
}

impl<'a> Comparison<'a> {
    /// Parses `IFEQ`, `IFNE`, `IFDEQ` or `IFDNE` with the operand `other`. `None` for any other
    /// keyword.
    fn of(keyword: &[u8], other: &'a [u8]) -> Option<Comparison<'a>> {
        let (by_digest, wants_equal) = match keyword.to_ascii_lowercase().as_slice() {
            b"ifeq" => (false, true),
            b"ifne" => (false, false),
            b"ifdeq" => (true, true),
            b"ifdne" => (true, false),
            _ => return None,
        };
        Some(Comparison {
            other,
            by_digest,
            wants_equal,
        })
    }

    /// Checks the length of a digest operand. Replies with an error if it is wrong.
    fn is_valid(self, call: &mut Call<'_, '_>) -> bool {
        let is_valid = !self.by_digest || self.other.len() == DIGEST_DIGITS;
        if !is_valid {
            call.reply
                .error("ERR must be exactly 16 hexadecimal characters");
        }
        is_valid
    }

    fn holds(self, value: &[u8]) -> bool {
        let is_equal = if self.by_digest {
            digest_of(value).eq_ignore_ascii_case(self.other)
        } else {
            value == self.other
        };
        is_equal == self.wants_equal
    }
}

/// Hexadecimal digits of a digest.
const DIGEST_DIGITS: usize = 16;

/// The digest that Redis uses: the 64-bit XXH3 hash in hexadecimal.
fn digest_of(value: &[u8]) -> Vec<u8> {
    format!("{:0DIGEST_DIGITS$x}", twox_hash::XxHash3_64::oneshot(value)).into_bytes()
}

/// The expiry option of a request, before its time argument is parsed.
#[derive(Clone, Copy)]
enum Lifetime {
    Unspecified,
    Keep,
    Persist,
    Until { form: TimeForm, index: usize },
}

impl Lifetime {
    /// Parses the time argument. Replies with an error and returns `None` if it is invalid.
    fn resolve(self, call: &mut Call<'_, '_>, command: &str) -> Option<Expiry> {
        match self {
            Lifetime::Unspecified | Lifetime::Persist => Some(Expiry::Never),
            Lifetime::Keep => Some(Expiry::Keep),
            Lifetime::Until { form, index } => {
                deadline_at(call, index, form, command).map(Expiry::At)
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Grammar {
    Set,
    Msetex,
    Getex,
}

struct SetOptions<'a> {
    condition: Condition<'a>,
    get: bool,
    lifetime: Lifetime,
}

impl<'a> SetOptions<'a> {
    /// Returns `None` on a syntax error. As in Redis, an option may be repeated and the last one
    /// applies, but conflicting options are rejected.
    fn parse(call: &Call<'a, '_>, from: usize, grammar: Grammar) -> Option<SetOptions<'a>> {
        let mut options = SetOptions {
            condition: Condition::Always,
            get: false,
            lifetime: Lifetime::Unspecified,
        };
        let setting = grammar != Grammar::Getex;
        let mut index = from;
        while index < call.args.len() {
            let next = (index + 1 < call.args.len()).then(|| call.args.get(index + 1));
            if let Some(form) = TimeForm::of_option(call.args.get(index)) {
                next?;
                match options.lifetime {
                    Lifetime::Unspecified => {}
                    Lifetime::Until { form: earlier, .. } if earlier == form => {}
                    _ => return None,
                }
                index += 1;
                options.lifetime = Lifetime::Until { form, index };
            } else if setting
                && call.arg_is(index, "KEEPTTL")
                && matches!(options.lifetime, Lifetime::Unspecified | Lifetime::Keep)
            {
                options.lifetime = Lifetime::Keep;
            } else if !setting
                && call.arg_is(index, "PERSIST")
                && matches!(options.lifetime, Lifetime::Unspecified | Lifetime::Persist)
            {
                options.lifetime = Lifetime::Persist;
            } else if grammar == Grammar::Set && call.arg_is(index, "GET") {
                options.get = true;
            } else if setting
                && call.arg_is(index, "NX")
                && matches!(options.condition, Condition::Always | Condition::Absent)
            {
                options.condition = Condition::Absent;
            } else if setting
                && call.arg_is(index, "XX")
                && matches!(options.condition, Condition::Always | Condition::Present)
            {
                options.condition = Condition::Present;
            } else if grammar == Grammar::Set
                && matches!(options.condition, Condition::Always)
                && let Some(comparison) =
                    Comparison::of(call.args.get(index), next.unwrap_or_default())
            {
                next?;
                options.condition = Condition::Holds(comparison);
                index += 1;
            } else {
                return None;
            }
            index += 1;
        }
        Some(options)
    }
}

/// `SETNX key value`
pub fn setnx(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let absent = shard.peek_metadata(call.db, &call.key, call.now).is_none();
    if absent {
        put(shard, call, call.args.get(2), Expiry::Never);
    }
    call.reply.integer(i64::from(absent));
}

/// `SETEX key seconds value`
pub fn setex(shard: &mut Shard, call: &mut Call<'_, '_>) {
    set_timed(shard, call, TimeForm::Ex, "setex");
}

/// `PSETEX key milliseconds value`
pub fn psetex(shard: &mut Shard, call: &mut Call<'_, '_>) {
    set_timed(shard, call, TimeForm::Px, "psetex");
}

fn set_timed(shard: &mut Shard, call: &mut Call<'_, '_>, form: TimeForm, command: &str) {
    let Some(deadline) = deadline_at(call, 2, form, command) else {
        return;
    };
    put(shard, call, call.args.get(3), Expiry::At(deadline));
    call.reply.ok();
}

/// `GETSET key value`
pub fn getset(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if reply_value(shard, call) {
        put(shard, call, call.args.get(2), Expiry::Never);
    }
}

/// `GETDEL key`
pub fn getdel(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if reply_value(shard, call) {
        shard.delete(call.db, &call.key, call.now);
    }
}

/// Replies like `GET`. Returns `false` after an error reply, in which case the caller must not
/// change anything.
fn reply_value(shard: &mut Shard, call: &mut Call<'_, '_>) -> bool {
    match shard.read_key(call.db, &call.key, call.now) {
        None => call.reply.null(),
        Some(found) => match call.string_of(&found) {
            Some(value) => call.reply.bulk(value),
            None => return false,
        },
    }
    true
}

/// `GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]`
pub fn getex(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(options) = SetOptions::parse(call, 2, Grammar::Getex) else {
        return call.reply.error(errors::SYNTAX);
    };
    let Some(found) = shard.read_key(call.db, &call.key, call.now) else {
        return call.reply.null();
    };
    let Some(value) = call.string_of(&found) else {
        return;
    };
    let Some(expiry) = options.lifetime.resolve(call, "getex") else {
        return;
    };
    call.reply.bulk(value);
    match (options.lifetime, expiry) {
        (Lifetime::Unspecified, _) => {}
        (_, Expiry::At(deadline)) if shard.ends_at_once(deadline, call.now) => {
            shard.delete(call.db, &call.key, call.now);
        }
        (_, expiry) => {
            let deadline = match expiry {
                Expiry::At(Deadline(ms)) => Some(Deadline(ms)),
                Expiry::Never | Expiry::Keep => None,
            };
            shard.set_deadline(call.db, &call.key, deadline, call.now);
        }
    }
}

/// `DELIFEQ key value`: Valkey's compare-and-delete, used to release a lock safely.
pub fn delifeq(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(found) = shard.peek_key(call.db, &call.key, call.now) else {
        return call.reply.integer(0);
    };
    let Some(value) = call.string_of(&found) else {
        return;
    };
    let equal = value == call.args.get(2);
    if equal {
        shard.delete(call.db, &call.key, call.now);
    }
    call.reply.integer(i64::from(equal));
}

/// `DIGEST key`
pub fn digest(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(found) = shard.read_key(call.db, &call.key, call.now) else {
        return call.reply.null();
    };
    let Some(value) = call.string_of(&found) else {
        return;
    };
    call.reply.bulk(&digest_of(value));
}

/// `DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]`: Redis 8's conditional
/// delete.
pub fn delex(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let comparison = match call.args.len() {
        2 => {
            let deleted = shard.delete(call.db, &call.key, call.now);
            return call.reply.integer(i64::from(deleted));
        }
        4 => match Comparison::of(call.args.get(2), call.args.get(3)) {
            Some(comparison) => comparison,
            None => {
                return call
                    .reply
                    .error("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");
            }
        },
        _ => {
            return call
                .reply
                .error("ERR wrong number of arguments for 'delex' command");
        }
    };
    let Some(found) = shard.peek_key(call.db, &call.key, call.now) else {
        return call.reply.integer(0);
    };
    if !found.is(Kind::String) {
        return call
            .reply
            .error("ERR Key should be of string type if conditions are specified");
    }
    if !comparison.is_valid(call) {
        return;
    }
    let met = comparison.holds(found.value);
    if met {
        shard.delete(call.db, &call.key, call.now);
    }
    call.reply.integer(i64::from(met));
}

/// `STRLEN key`
pub fn strlen(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(found) = shard.read_key(call.db, &call.key, call.now) else {
        return call.reply.integer(0);
    };
    let Some(value) = call.string_of(&found) else {
        return;
    };
    call.reply.integer(value.len() as i64);
}

/// `GETRANGE key start end`, and `SUBSTR`, its old name.
pub fn getrange(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(start) = call.integer_at(2) else {
        return;
    };
    let Some(end) = call.integer_at(3) else {
        return;
    };
    let Some(found) = shard.read_key(call.db, &call.key, call.now) else {
        return call.reply.bulk(b"");
    };
    let Some(value) = call.string_of(&found) else {
        return;
    };
    // A reversed range of two negative indexes is empty, even if clamping would make them equal.
    if start < 0 && end < 0 && start > end {
        return call.reply.bulk(b"");
    }
    call.reply
        .bulk(clamped_range(start, end, value.len()).map_or(b"", |range| &value[range]));
}

/// Clamps an inclusive range to `len`. Negative indexes count from the end. `None` if the result is
/// empty.
pub(super) fn clamped_range(start: i64, end: i64, len: usize) -> Option<std::ops::Range<usize>> {
    let len = len as i64;
    let from_left = |position: i64| {
        if position < 0 {
            (len + position).max(0)
        } else {
            position
        }
    };
    let start = from_left(start);
    let end = from_left(end).min(len - 1);
    (start <= end).then(|| start as usize..end as usize + 1)
}

/// `SETRANGE key offset value`
pub fn setrange(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(offset) = call.integer_at(2) else {
        return;
    };
    if offset < 0 {
        return call.reply.error("ERR offset is out of range");
    }
    let data = call.args.get(3);
    let Some(len) = string_len(shard, call) else {
        return;
    };
    if data.is_empty() {
        return call.reply.integer(len as i64);
    }
    let Some(end) = sum_within_max(offset as u64, data.len()) else {
        return call.reply.error(errors::TOO_LONG);
    };
    let value = shard.resize(call.db, &call.key, len.max(end), call.now);
    value[end - data.len()..end].copy_from_slice(data);
    call.reply.integer(len.max(end) as i64);
}

/// `APPEND key value`
pub fn append(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let data = call.args.get(2);
    let Some(len) = string_len(shard, call) else {
        return;
    };
    let Some(end) = sum_within_max(len as u64, data.len()) else {
        return call.reply.error(errors::TOO_LONG);
    };
    shard.resize(call.db, &call.key, end, call.now)[len..].copy_from_slice(data);
    call.reply.integer(end as i64);
}

/// The length of the string at the call's key, or zero if it is missing. Replies with an error and
/// returns `None` for another type.
pub(super) fn string_len(shard: &Shard, call: &mut Call<'_, '_>) -> Option<usize> {
    match shard.peek_key(call.db, &call.key, call.now) {
        None => Some(0),
        Some(found) => call.string_of(&found).map(<[u8]>::len),
    }
}

fn sum_within_max(offset: u64, len: usize) -> Option<usize> {
    offset
        .checked_add(len as u64)
        .filter(|end| *end <= STRING_BYTES_MAX as u64)
        .map(|end| end as usize)
}

/// `MGET key [key ...]`
pub fn mget(shard: &mut Shard, call: &mut Call<'_, '_>) {
    mget_with(shard, call, call.keys_in_order(1));
}

/// `key_at` returns the key at an argument index.
#[inline(always)]
pub(super) fn mget_with<'k>(
    shard: &mut Shard,
    call: &mut Call<'_, '_>,
    mut key_at: impl FnMut(&Shard, usize) -> Key<'k>,
) {
    // Read before any call, so that the compiler can drop the bounds checks of `key_at`.
    let args_len = call.args.len();
    let limit = ReplyLimit::new(shard, call.db, &call.reply);
    call.reply.array(args_len - 1);
    for index in 1..args_len {
        if limit.refuses(&mut call.reply) {
            return;
        }
        let key = key_at(shard, index);
        if !shard.reply_short(call.db, &key, call.now, &mut call.reply) {
            reply_string_or_null(shard, call, key);
        }
    }
}

#[inline(never)]
fn reply_string_or_null(shard: &mut Shard, call: &mut Call<'_, '_>, key: Key<'_>) {
    match shard.read_key(call.db, &key, call.now) {
        Some(found) if found.is(Kind::String) => call.reply.bulk(found.value),
        _ => call.reply.null(),
    }
}

/// `MSET key value [key value ...]`
pub fn mset(shard: &mut Shard, call: &mut Call<'_, '_>) {
    mset_with(shard, call, call.keys_in_order(2));
}

#[inline]
pub(super) fn mset_with<'k>(
    shard: &mut Shard,
    call: &mut Call<'_, '_>,
    key_at: impl FnMut(&Shard, usize) -> Key<'k>,
) {
    if let Err(error) = super::validate::mset_pairs(call.args) {
        return call.reply.error(error);
    }
    put_pairs(shard, call, key_at);
    call.reply.ok();
}

/// `MSETNX key value [key value ...]`: all or nothing.
pub fn msetnx(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if call.args.len().is_multiple_of(2) {
        return call
            .reply
            .error("ERR wrong number of arguments for 'msetnx' command");
    }
    for index in (1..call.args.len()).step_by(2) {
        if shard
            .peek_metadata(call.db, &call.key_at(shard, index), call.now)
            .is_some()
        {
            return call.reply.integer(0);
        }
    }
    put_pairs(shard, call, call.keys_in_order(2));
    call.reply.integer(1);
}

/// `MSETEX numkeys key value [key value ...] [NX | XX] [EX s | PX ms | EXAT s | PXAT ms |
/// KEEPTTL]`: all or nothing.
pub fn msetex(shard: &mut Shard, call: &mut Call<'_, '_>) {
    const NO_COUNT: &str = "ERR invalid numkeys value";
    let Some(count) = call.integer_at_or(1, NO_COUNT) else {
        return;
    };
    if !(1..=i64::from(i32::MAX)).contains(&count) {
        return call.reply.error(NO_COUNT);
    }
    let end = 2 + 2 * count as usize;
    if end > call.args.len() {
        return call.reply.error("ERR wrong number of key-value pairs");
    }
    let Some(options) = SetOptions::parse(call, end, Grammar::Msetex) else {
        return call.reply.error(errors::SYNTAX);
    };
    let Some(expiry) = options.lifetime.resolve(call, "msetex") else {
        return;
    };
    let keys = (2..end).step_by(2);
    for index in keys.clone() {
        let exists = shard
            .peek_metadata(call.db, &call.key_at(shard, index), call.now)
            .is_some();
        let met = match options.condition {
            Condition::Absent => !exists,
            Condition::Present => exists,
            Condition::Always | Condition::Holds(_) => true,
        };
        if !met {
            return call.reply.integer(0);
        }
    }
    for index in keys {
        let key = call.key_at(shard, index);
        put_at(shard, call, &key, call.args.get(index + 1), expiry);
    }
    call.reply.integer(1);
}

#[inline]
fn put_pairs<'k>(
    shard: &mut Shard,
    call: &Call<'_, '_>,
    mut key_at: impl FnMut(&Shard, usize) -> Key<'k>,
) {
    for index in (1..call.args.len()).step_by(2) {
        let key = key_at(shard, index);
        shard.put_string(
            call.db,
            &key,
            call.args.get(index + 1),
            Expiry::Never,
            call.now,
        );
    }
}
