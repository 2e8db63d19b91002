//! Key iteration: `SCAN` incrementally and `KEYS` in one call.
//!
//! Cursors are opaque to clients. Those in this module are local to a shard. The engine scans the
//! shards in order and encodes the shard number in the cursor it returns.

use super::sets::IntMembers;
use super::{Call, errors};
use crate::collection::WrongKind;
use crate::collection::elements::Elements;
use crate::glob;
use crate::key::Db;
use crate::shard::{Cursor, Kind, Shard};
use crate::storage::record::Record;
use crate::value::Type;
use wire::slot::Slot;
use wire::{Proto, Reply};

/// The maximum number of keys that one `SCAN` call visits, regardless of `COUNT`. Bounds the delay
/// for other clients.
pub const STEP_KEYS_MAX: usize = 100_000;

/// The options of a scan.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScanOptions<'a> {
    /// `MATCH`; `None` for every key.
    pub(crate) pattern: Option<&'a [u8]>,
    /// `TYPE`.
    pub(crate) types: TypeFilter,
    /// `COUNT`: the number of keys that one call visits, whether or not they match.
    pub(crate) count: usize,
    /// Whether elements are returned with their values or scores. Cleared by `NOVALUES` and
    /// `NOSCORES`.
    pub(crate) with_values: bool,
}

/// The `TYPE` option.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TypeFilter {
    Any,
    /// The types with this one's name.
    Only(Kind),
    /// An unknown name, which matches nothing.
    Unknown,
}

/// The target of a scan, which determines the valid options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scanned {
    Keys,
    Hash,
    SortedSet,
    Others,
}

impl<'a> ScanOptions<'a> {
    /// The default options of `SCAN`.
    pub(crate) const DEFAULT: ScanOptions<'static> = ScanOptions {
        pattern: None,
        types: TypeFilter::Any,
        count: 10,
        with_values: true,
    };

    /// Parses the options that start at argument `index`. Replies with an error and returns `None`
    /// if one is invalid.
    pub(crate) fn parse(
        call: &mut Call<'a, '_>,
        mut index: usize,
        scanned: Scanned,
    ) -> Option<ScanOptions<'a>> {
        let mut options = ScanOptions::DEFAULT;
        while index < call.args.len() {
            let has_value = index + 1 < call.args.len();
            if has_value && call.arg_is(index, "MATCH") {
                options.pattern = pattern(call.args.get(index + 1));
            } else if has_value && scanned == Scanned::Keys && call.arg_is(index, "TYPE") {
                options.types = TypeFilter::named(call.args.get(index + 1));
            } else if has_value && call.arg_is(index, "COUNT") {
                let count = call.integer_at(index + 1)?;
                if count < 1 {
                    call.reply.error(errors::SYNTAX);
                    return None;
                }
                options.count = usize::try_from(count)
                    .unwrap_or(usize::MAX)
                    .min(STEP_KEYS_MAX);
            } else if call.arg_is(index, "NOVALUES") {
                if scanned != Scanned::Hash {
                    call.reply
                        .error("ERR NOVALUES option can only be used in HSCAN");
                    return None;
                }
                options.with_values = false;
                index -= 1; // This option takes no value.
            } else if scanned == Scanned::SortedSet && call.arg_is(index, "NOSCORES") {
                options.with_values = false;
                index -= 1;
            } else {
                call.reply.error(errors::SYNTAX);
                return None;
            }
            index += 2;
        }
        Some(options)
    }

    /// Whether `element` matches the pattern.
    pub(crate) fn matches_pattern(&self, element: &[u8]) -> bool {
        self.pattern
            .is_none_or(|pattern| glob::matches(pattern, element))
    }
}

/// Treats `*` as no pattern, so that it also selects the empty key, which the glob does not match.
fn pattern(text: &[u8]) -> Option<&[u8]> {
    (text != b"*").then_some(text)
}

impl TypeFilter {
    fn named(name: &[u8]) -> TypeFilter {
        let mut kinds = Type::ALL.iter().map(|value_type| value_type.kind());
        let found = kinds.find(|kind| kind.name().as_bytes().eq_ignore_ascii_case(name));
        found.map_or(TypeFilter::Unknown, TypeFilter::Only)
    }

    fn matches(self, record: Record<'_>) -> bool {
        match self {
            TypeFilter::Any => true,
            TypeFilter::Only(wanted) => Type::of(record).kind() == wanted,
            TypeFilter::Unknown => false,
        }
    }
}

/// The result of one scan call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// The cursor for the next call, or zero at the end.
    pub next: Cursor,
    /// The number of keys appended.
    pub keys: usize,
}

/// Visits the next keys of this shard and appends those that pass the filter to `out` as bulk
/// strings. Calls `expired` for each expired key that matches the pattern.
fn scan_step(
    shard: &Shard,
    db: Db,
    cursor: Cursor,
    options: &ScanOptions<'_>,
    now: u64,
    out: &mut Vec<u8>,
    expired: &mut dyn FnMut(&[u8]),
) -> Step {
    // Bulk strings are the same in RESP2 and RESP3.
    let mut bulks = Reply::new(out, Proto::Resp2);
    let mut keys = 0;
    let next = shard.scan_with_expired(db, cursor, options.count, &mut |record| {
        if record.is_over(now) {
            if options.matches_pattern(record.key()) {
                expired(record.key());
            }
        } else if options.types.matches(record) && options.matches_pattern(record.key()) {
            bulks.bulk(record.key());
            keys += 1;
        }
    });
    Step { next, keys }
}

/// Counts this shard's keys in `slot` and appends the first `keys_max` of them to `out` as bulk
/// strings. This is O(all keys), and serves the rarely used `CLUSTER COUNTKEYSINSLOT` and
/// `CLUSTER GETKEYSINSLOT`.
pub fn slot_keys(
    shard: &Shard,
    db: Db,
    slot: Slot,
    keys_max: usize,
    now: u64,
    out: &mut Vec<u8>,
) -> usize {
    let mut bulks = Reply::new(out, Proto::Resp2);
    let mut keys = 0;
    let mut cursor = Cursor::default();
    loop {
        cursor = shard.scan_keys(db, cursor, STEP_KEYS_MAX, now, &mut |found| {
            if Slot::of(found.key) == slot {
                if keys < keys_max {
                    bulks.bulk(found.key);
                }
                keys += 1;
            }
        });
        if cursor == Cursor::default() {
            return keys;
        }
    }
}

/// Parses the cursor at argument `index`. Replies with an error and returns `None` if it is
/// invalid.
pub fn cursor_at(call: &mut Call<'_, '_>, index: usize) -> Option<Cursor> {
    let cursor = std::str::from_utf8(call.args.get(index))
        .ok()
        .and_then(|text| text.parse().ok())
        .map(Cursor);
    if cursor.is_none() {
        call.reply.error("ERR invalid cursor");
    }
    cursor
}

/// Writes a scan reply: the next cursor, then an array of the `step.keys` bulk strings encoded in
/// `bulks`.
pub fn answer_step(reply: &mut Reply<'_>, step: Step, bulks: &[u8]) {
    reply.array(2);
    reply.bulk(step.next.0.to_string().as_bytes());
    reply.array(step.keys);
    reply.raw(bulks);
}

/// `HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]`
pub fn hscan(shard: &mut Shard, call: &mut Call<'_, '_>) {
    scan_elements(shard, call, Kind::Hash);
}

/// `SSCAN key cursor [MATCH pattern] [COUNT count]`
pub fn sscan(shard: &mut Shard, call: &mut Call<'_, '_>) {
    scan_elements(shard, call, Kind::Set);
}

fn scan_elements(shard: &mut Shard, call: &mut Call<'_, '_>, kind: Kind) {
    let Some(cursor) = cursor_at(call, 2) else {
        return;
    };
    // As in Redis, the options are validated only if the key exists.
    let view = match shard.view(call.db, &call.key, kind, call.now) {
        Ok(Some(view)) => view,
        Ok(None) => {
            return answer_step(
                &mut call.reply,
                Step {
                    next: Cursor::default(),
                    keys: 0,
                },
                b"",
            );
        }
        Err(WrongKind) => return call.reply.error(errors::WRONG_TYPE),
    };
    let scanned = if kind == Kind::Hash {
        Scanned::Hash
    } else {
        Scanned::Others
    };
    let Some(options) = ScanOptions::parse(call, 3, scanned) else {
        return;
    };
    let with_values = kind == Kind::Hash && options.with_values;
    let mut bytes = Vec::new();
    let mut count = 0;
    // A small set of integers that is scanned in one call is returned in sorted order.
    let mut numbers = (kind == Kind::Set && cursor == Cursor::default()).then(IntMembers::default);
    let mut bulks = Reply::new(&mut bytes, Proto::Resp2);
    let next = Elements::of(view, kind).scan(cursor.0, options.count, &mut |member, value| {
        let is_match = options.matches_pattern(member);
        if let Some(numbers) = &mut numbers {
            if is_match {
                numbers.push(member)
            } else {
                numbers.skip(member)
            }
        }
        if is_match {
            bulks.bulk(member);
            if with_values {
                bulks.bulk(value);
            }
            count += 1 + usize::from(with_values);
        }
    });
    let mut sorted = Vec::new();
    if next == 0
        && numbers
            .is_some_and(|numbers| numbers.reply_sorted(&mut Reply::new(&mut sorted, Proto::Resp2)))
    {
        bytes = sorted;
    }
    answer_step(
        &mut call.reply,
        Step {
            next: Cursor(next),
            keys: count,
        },
        &bytes,
    );
}

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`, for this shard only.
pub fn scan(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(cursor) = cursor_at(call, 1) else {
        return;
    };
    let Some(options) = ScanOptions::parse(call, 2, Scanned::Keys) else {
        return;
    };
    let mut bulks = Vec::new();
    let mut expired = Vec::new();
    let step = scan_step(
        shard,
        call.db,
        cursor,
        &options,
        call.now,
        &mut bulks,
        &mut |key| expired.push(key.to_vec()),
    );
    // As in Redis, a scan removes the expired keys that it visits.
    for key in expired {
        let key = shard.key(&key);
        shard.expire_if_over(call.db, &key, call.now);
    }
    answer_step(&mut call.reply, step, &bulks);
}

/// `KEYS pattern`, for this shard only.
pub fn keys(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let pattern = call.args.get(1);
    // A pattern without wildcards needs only one lookup.
    if let Some(name) = glob::literal(pattern) {
        let present = shard
            .peek_metadata(call.db, &shard.key(name), call.now)
            .is_some();
        call.reply.array(usize::from(present));
        if present {
            call.reply.bulk(name);
        }
        return;
    }
    let options = ScanOptions {
        pattern: self::pattern(pattern),
        count: usize::MAX,
        ..ScanOptions::DEFAULT
    };
    let mut bulks = Vec::new();
    let mut cursor = Cursor::default();
    let mut found = 0;
    loop {
        let step = scan_step(
            shard,
            call.db,
            cursor,
            &options,
            call.now,
            &mut bulks,
            &mut |_| {},
        );
        cursor = step.next;
        found += step.keys;
        if cursor == Cursor::default() {
            break;
        }
    }
    call.reply.array(found);
    call.reply.raw(&bulks);
}
