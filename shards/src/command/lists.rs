//! Commands on lists.

use super::long_reply::{self, Selection, Source};
use super::{Call, errors};
use crate::collection::WrongKind;
use crate::collection::list::End;
use crate::key::Key;
use crate::modified_keys::Fate;
use crate::number::Digits;
use crate::shard::editors::EditedList;
use crate::shard::{Kind, Shard};
use crate::storage::heap::Handle;
use std::ops::Range;
use wire::Args;

/// `LPUSH key element [element ...]`
#[inline]
pub fn lpush(shard: &mut Shard, call: &mut Call<'_, '_>) {
    push(shard, call, End::Head, Absent::Create);
}

/// `RPUSH key element [element ...]`
#[inline]
pub fn rpush(shard: &mut Shard, call: &mut Call<'_, '_>) {
    push(shard, call, End::Tail, Absent::Create);
}

/// `LPUSHX key element [element ...]`
pub fn lpushx(shard: &mut Shard, call: &mut Call<'_, '_>) {
    push(shard, call, End::Head, Absent::Skip);
}

/// `RPUSHX key element [element ...]`
pub fn rpushx(shard: &mut Shard, call: &mut Call<'_, '_>) {
    push(shard, call, End::Tail, Absent::Skip);
}

/// What to do if the list does not exist.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Absent {
    Create,
    Skip,
}

fn push(shard: &mut Shard, call: &mut Call<'_, '_>, end: End, absent: Absent) {
    let args = call.args;
    let elements = (2..args.len()).map(|index| args.get(index));
    let found = find(shard, call, &call.key);
    let pushed = shard.change_long_list(call.db, &call.key, found, call.now, |list, heap| {
        elements
            .clone()
            .for_each(|element| list.push(heap, end, element));
        list.len()
    });
    if let Some(len) = pushed {
        return call.reply.integer(len as i64);
    }
    let Some(mut list) = edit_found(shard, call, call.key, found) else {
        return;
    };
    if list.len() == 0 && absent == Absent::Skip {
        return call.reply.integer(0);
    }
    list.push(end, elements);
    call.reply.integer(list.len() as i64);
    list.close();
}

/// The live record of a key.
#[inline]
fn find(shard: &Shard, call: &Call<'_, '_>, key: &Key<'_>) -> Option<Handle> {
    shard
        .locate_live(call.db, key, call.now)
        .map(|(_, handle)| handle)
}

/// Opens a list for writing; a missing key is an empty list. Replies with an error and returns
/// `None` if the key has another type.
fn edit<'s, 'k>(
    shard: &'s mut Shard,
    call: &mut Call<'_, '_>,
    key: Key<'k>,
) -> Option<EditedList<'s, 'k>> {
    let found = find(shard, call, &key);
    edit_found(shard, call, key, found)
}

/// Like [`edit`], for a key that has already been looked up.
fn edit_found<'s, 'k>(
    shard: &'s mut Shard,
    call: &mut Call<'_, '_>,
    key: Key<'k>,
    found: Option<Handle>,
) -> Option<EditedList<'s, 'k>> {
    shard
        .edit_list(call.db, key, found, call.now)
        .map_err(|WrongKind| call.reply.error(errors::WRONG_TYPE))
        .ok()
}

/// `LPOP key [count]`
#[inline]
pub fn lpop(shard: &mut Shard, call: &mut Call<'_, '_>) {
    pop(
        shard,
        call,
        End::Head,
        "ERR wrong number of arguments for 'lpop' command",
    );
}

/// `RPOP key [count]`
#[inline]
pub fn rpop(shard: &mut Shard, call: &mut Call<'_, '_>) {
    pop(
        shard,
        call,
        End::Tail,
        "ERR wrong number of arguments for 'rpop' command",
    );
}

fn pop(shard: &mut Shard, call: &mut Call<'_, '_>, end: End, wrong_arity: &str) {
    if call.args.len() > 3 {
        return call.reply.error(wrong_arity);
    }
    let count = match call.args.len() {
        2 => None,
        _ => match number_at_least(call, 2, 0, "ERR value is out of range, must be positive") {
            Some(count) => Some(count),
            None => return,
        },
    };
    let found = find(shard, call, &call.key);
    if count.is_none() {
        let reply = &mut call.reply;
        let popped = shard.change_long_list(call.db, &call.key, found, call.now, |list, heap| {
            list.pop(heap, end, |element| reply.bulk(element));
        });
        if popped.is_some() {
            return;
        }
    }
    let Some(mut list) = edit_found(shard, call, call.key, found) else {
        return;
    };
    match (list.len(), count) {
        (0, None) => return call.reply.null(),
        (0, Some(_)) => return call.reply.null_array(),
        (_, Some(0)) => return call.reply.array(0),
        (_, None) => {}
        (len, Some(count)) => call.reply.array(count.min(len)),
    }
    list.pop(end, count.unwrap_or(1), &mut |element| {
        call.reply.bulk(element)
    });
    list.close();
}

/// Parses a count of at least `least`. Replies with `error` and returns `None` if the argument is
/// invalid or too small.
fn number_at_least(
    call: &mut Call<'_, '_>,
    index: usize,
    least: i64,
    error: &str,
) -> Option<usize> {
    let number = call.integer_at_or(index, error)?;
    if number < least {
        call.reply.error(error);
        return None;
    }
    Some(usize::try_from(number).unwrap_or(usize::MAX))
}

/// `LLEN key`
pub fn llen(shard: &mut Shard, call: &mut Call<'_, '_>) {
    match shard.view(call.db, &call.key, Kind::List, call.now) {
        Ok(view) => call.reply.integer(view.map_or(0, |view| view.len()) as i64),
        Err(WrongKind) => call.reply.error(errors::WRONG_TYPE),
    }
}

/// `LINDEX key index`
pub fn lindex(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let view = match shard.view(call.db, &call.key, Kind::List, call.now) {
        Ok(Some(view)) => view,
        Ok(None) => return call.reply.null(),
        Err(WrongKind) => return call.reply.error(errors::WRONG_TYPE),
    };
    let Some(index) = call.integer_at(2) else {
        return;
    };
    match position(index, view.len()) {
        Some(index) => view.visit_range(index, 1, |element| call.reply.bulk(element)),
        None => call.reply.null(),
    }
}

/// Resolves `index` in a list of `len` elements. A negative index counts from the tail.
fn position(index: i64, len: usize) -> Option<usize> {
    let index = if index < 0 { index + len as i64 } else { index };
    usize::try_from(index).ok().filter(|index| *index < len)
}

/// `LRANGE key start stop`
pub fn lrange(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(start) = call.integer_at(2) else {
        return;
    };
    let Some(stop) = call.integer_at(3) else {
        return;
    };
    match shard.view(call.db, &call.key, Kind::List, call.now) {
        Ok(Some(view)) => {
            let range = clamp_range(start, stop, view.len());
            let count = range.len();
            call.reply.array(count);
            if long_reply::is_long(count) {
                let source = Source::List {
                    first_index: range.start,
                };
                return long_reply::write_elements(shard, call, Selection { source, count });
            }
            view.visit_range(range.start, count, |element| call.reply.bulk(element));
        }
        Ok(None) => call.reply.array(0),
        Err(WrongKind) => call.reply.error(errors::WRONG_TYPE),
    }
}

/// Clamps an inclusive range to the list. Negative indexes count from the tail. The result may be
/// empty.
fn clamp_range(start: i64, stop: i64, len: usize) -> Range<usize> {
    let from_head = |index: i64| if index < 0 { index + len as i64 } else { index };
    let start = usize::try_from(from_head(start).max(0))
        .unwrap_or(usize::MAX)
        .min(len);
    let end = usize::try_from(from_head(stop).saturating_add(1).max(0))
        .unwrap_or(usize::MAX)
        .min(len);
    if start < end { start..end } else { 0..0 }
}

/// `LSET key index element`
pub fn lset(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(mut list) = edit(shard, call, call.key) else {
        return;
    };
    if list.len() == 0 {
        return call.reply.error(errors::NO_SUCH_KEY);
    }
    let Some(index) = call.integer_at(2) else {
        return;
    };
    let Some(index) = position(index, list.len()) else {
        return call.reply.error("ERR index out of range");
    };
    list.set(index, call.args.get(3));
    list.close();
    call.reply.ok();
}

/// `LINSERT key BEFORE | AFTER pivot element`
pub fn linsert(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let offset = match () {
        () if call.arg_is(2, "AFTER") => 1,
        () if call.arg_is(2, "BEFORE") => 0,
        () => return call.reply.error(errors::SYNTAX),
    };
    let Some(mut list) = edit(shard, call, call.key) else {
        return;
    };
    if list.len() == 0 {
        return call.reply.integer(0);
    }
    let Some(pivot) = list.position(call.args.get(3)) else {
        return call.reply.integer(-1);
    };
    list.insert(pivot + offset, call.args.get(4));
    call.reply.integer(list.len() as i64);
    list.close();
}

/// `LREM key count element`
pub fn lrem(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(count) = signed_number(call, 2) else {
        return;
    };
    let Some(mut list) = edit(shard, call, call.key) else {
        return;
    };
    let limit = match usize::try_from(count.unsigned_abs()) {
        Ok(0) | Err(_) => usize::MAX,
        Ok(limit) => limit,
    };
    let from = if count < 0 { End::Tail } else { End::Head };
    let removed = if list.len() == 0 {
        0
    } else {
        list.remove_equal(call.args.get(3), limit, from)
    };
    if removed > 0 {
        list.close();
    }
    call.reply.integer(removed as i64);
}

/// Parses an integer and rejects `i64::MIN`, which cannot be negated. Replies with an error and
/// returns `None` on failure.
fn signed_number(call: &mut Call<'_, '_>, index: usize) -> Option<i64> {
    let number = call.integer_at(index)?;
    if number == i64::MIN {
        call.reply.error(
            "ERR value is out of range, value must between -9223372036854775807 and \
             9223372036854775807",
        );
        return None;
    }
    Some(number)
}

/// `LTRIM key start stop`
pub fn ltrim(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(start) = call.integer_at(2) else {
        return;
    };
    let Some(stop) = call.integer_at(3) else {
        return;
    };
    let Some(mut list) = edit(shard, call, call.key) else {
        return;
    };
    let keep = clamp_range(start, stop, list.len());
    if keep.len() < list.len() {
        list.trim(keep);
        list.close();
    } else if list.len() > 0 {
        // As in Redis, even a no-op trim signals a key change. Nothing is propagated.
        shard.touch_key(call.db, call.key.bytes, Fate::Written);
    }
    call.reply.ok();
}

/// `LPOS key element [RANK rank] [COUNT num-matches] [MAXLEN len]`
pub fn lpos(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(options) = PosOptions::parse(call) else {
        return;
    };
    let element = call.args.get(2);
    let found = match shard.view(call.db, &call.key, Kind::List, call.now) {
        Ok(None) => Vec::new(),
        Ok(Some(view)) => {
            let mut found = Vec::new();
            let mut matches = 0;
            view.visit_equal(element, options.from, options.len_max, &mut |position| {
                matches += 1;
                if matches > options.skip {
                    found.push(position);
                }
                found.len() < options.matches_max()
            });
            found
        }
        Err(WrongKind) => return call.reply.error(errors::WRONG_TYPE),
    };
    match (options.count, found.first()) {
        (Some(_), _) => {
            call.reply.array(found.len());
            found
                .iter()
                .for_each(|position| call.reply.integer(*position as i64));
        }
        (None, Some(position)) => call.reply.integer(*position as i64),
        (None, None) => call.reply.null(),
    }
}

struct PosOptions {
    from: End,
    /// The number of matches to skip.
    skip: u64,
    /// The number of matches to return, or zero for all. `None` replies with a single match instead
    /// of an array.
    count: Option<usize>,
    /// The maximum number of elements to examine.
    len_max: usize,
}

impl PosOptions {
    /// Replies with an error and returns `None` if an option is invalid.
    fn parse(call: &mut Call<'_, '_>) -> Option<PosOptions> {
        let mut options = PosOptions {
            from: End::Head,
            skip: 0,
            count: None,
            len_max: usize::MAX,
        };
        for index in (3..call.args.len()).step_by(2) {
            let has_value = index + 1 < call.args.len();
            if has_value && call.arg_is(index, "RANK") {
                let rank = signed_number(call, index + 1)?;
                if rank == 0 {
                    call.reply.error(
                        "ERR RANK can't be zero: use 1 to start from the first match, 2 from the \
                         second ... or use negative to start from the end of the list",
                    );
                    return None;
                }
                options.from = if rank < 0 { End::Tail } else { End::Head };
                options.skip = rank.unsigned_abs() - 1;
            } else if has_value && call.arg_is(index, "COUNT") {
                options.count = Some(number_at_least(
                    call,
                    index + 1,
                    0,
                    "ERR COUNT can't be negative",
                )?);
            } else if has_value && call.arg_is(index, "MAXLEN") {
                let len = number_at_least(call, index + 1, 0, "ERR MAXLEN can't be negative")?;
                options.len_max = if len == 0 { usize::MAX } else { len };
            } else {
                call.reply.error(errors::SYNTAX);
                return None;
            }
        }
        Some(options)
    }

    fn matches_max(&self) -> usize {
        match self.count {
            None => 1,
            Some(0) => usize::MAX,
            Some(count) => count,
        }
    }
}

/// `LMOVE source destination LEFT | RIGHT LEFT | RIGHT`
pub fn lmove(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(from) = end_at(call, 3) else { return };
    let Some(to) = end_at(call, 4) else { return };
    move_element(shard, call, from, to);
}

/// `RPOPLPUSH source destination`
pub fn rpoplpush(shard: &mut Shard, call: &mut Call<'_, '_>) {
    move_element(shard, call, End::Tail, End::Head);
}

/// An element move split into single-key commands, for lists on different shards.
pub struct MoveApart<'a> {
    /// The source key.
    pub source: &'a [u8],
    destination: &'a [u8],
    from: End,
    to: End,
}

impl<'a> MoveApart<'a> {
    /// Parses `LMOVE` or one of its variants. `None` if the request is invalid.
    pub fn of(args: Args<'a>) -> Option<MoveApart<'a>> {
        let end = |index: usize| match args.get(index).to_ascii_uppercase().as_slice() {
            b"LEFT" => Some(End::Head),
            b"RIGHT" => Some(End::Tail),
            _ => None,
        };
        let (from, to) = if args.len() > 4 {
            (end(3)?, end(4)?)
        } else {
            (End::Tail, End::Head)
        };
        Some(MoveApart {
            source: args.get(1),
            destination: args.get(2),
            from,
            to,
        })
    }

    /// The command that reads the element.
    pub fn look(&self) -> Vec<&'a [u8]> {
        vec![
            &b"LINDEX"[..],
            self.source,
            if self.from == End::Head {
                &b"0"[..]
            } else {
                &b"-1"[..]
            },
        ]
    }

    /// A command that fails if the destination has the wrong type.
    pub fn check(&self) -> Vec<&'a [u8]> {
        vec![&b"LLEN"[..], self.destination]
    }

    /// The command that pops the element from the source.
    pub fn take(&self) -> Vec<&'a [u8]> {
        vec![self.from.pop_name(), self.source]
    }

    /// The command that pushes `element` to the destination.
    pub fn put<'e>(&self, element: &'e [u8]) -> Vec<&'e [u8]>
    where
        'a: 'e,
    {
        vec![self.to.push_name(), self.destination, element]
    }
}

/// Parses `LEFT` or `RIGHT` at `index`. Replies with an error and returns `None` for anything else.
fn end_at(call: &mut Call<'_, '_>, index: usize) -> Option<End> {
    if call.arg_is(index, "LEFT") {
        Some(End::Head)
    } else if call.arg_is(index, "RIGHT") {
        Some(End::Tail)
    } else {
        call.reply.error(errors::SYNTAX);
        None
    }
}

impl End {
    fn pop_name(self) -> &'static [u8] {
        match self {
            End::Head => b"LPOP",
            End::Tail => b"RPOP",
        }
    }

    fn push_name(self) -> &'static [u8] {
        match self {
            End::Head => b"LPUSH",
            End::Tail => b"RPUSH",
        }
    }
}

fn move_element(shard: &mut Shard, call: &mut Call<'_, '_>, from: End, to: End) {
    let source = call.key_at(shard, 1);
    let target = call.key_at(shard, 2);
    match shard.peek_view(call.db, &source, Kind::List, call.now) {
        Ok(Some(_)) => {}
        Ok(None) => return call.reply.null(),
        Err(WrongKind) => return call.reply.error(errors::WRONG_TYPE),
    }
    if shard
        .peek_view(call.db, &target, Kind::List, call.now)
        .is_err()
    {
        return call.reply.error(errors::WRONG_TYPE);
    }
    let changes_before = shard.changes();
    let Some(mut list) = edit(shard, call, source) else {
        return;
    };
    let mut moved = Vec::new();
    list.pop(from, 1, &mut |element| moved.extend_from_slice(element));
    if source.bytes != target.bytes {
        list.close();
        match edit(shard, call, target) {
            Some(other) => list = other,
            None => {
                unreachable!("the target's type was checked, and only the source has changed since")
            }
        }
    }
    list.push(to, std::iter::once(&moved[..]));
    list.close();
    // A move counts as one change.
    shard.merge_changes_since(changes_before);
    // Propagate a pop and a push, because the keys are usually in different partitions, each with
    // its own WAL stream.
    let pop = &[from.pop_name(), source.bytes][..];
    let push = &[to.push_name(), target.bytes, &moved][..];
    // A rotation pushes first: popping the only element would delete the key and its TTL.
    shard.propagate_as(&if source.bytes == target.bytes {
        [push, pop]
    } else {
        [pop, push]
    });
    call.reply.bulk(&moved);
}

/// `BLMOVE source destination LEFT | RIGHT LEFT | RIGHT timeout`
pub fn blmove(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(from) = end_at(call, 3) else { return };
    let Some(to) = end_at(call, 4) else { return };
    if call.check_timeout_at(5) {
        move_element(shard, call, from, to);
    }
}

/// `BRPOPLPUSH source destination timeout`
pub fn brpoplpush(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if call.check_timeout_at(3) {
        move_element(shard, call, End::Tail, End::Head);
    }
}

/// `BLPOP key [key ...] timeout`
pub fn blpop(shard: &mut Shard, call: &mut Call<'_, '_>) {
    pop_any(shard, call, End::Head);
}

/// `BRPOP key [key ...] timeout`
pub fn brpop(shard: &mut Shard, call: &mut Call<'_, '_>) {
    pop_any(shard, call, End::Tail);
}

/// Pops one element from the first non-empty list.
fn pop_any(shard: &mut Shard, call: &mut Call<'_, '_>, end: End) {
    let keys = 1..call.args.len() - 1;
    if !call.check_timeout_at(keys.end) {
        return;
    }
    for index in keys {
        let key = call.key_at(shard, index);
        let Some(mut list) = edit(shard, call, key) else {
            return;
        };
        if list.len() > 0 {
            call.reply.array(2);
            call.reply.bulk(key.bytes);
            list.pop(end, 1, &mut |element| call.reply.bulk(element));
            list.close();
            return shard.propagate_as(&[&[end.pop_name(), key.bytes]]);
        }
    }
    call.reply.null_array();
}

/// `BLMPOP timeout numkeys key [key ...] LEFT | RIGHT [COUNT count]`
pub fn blmpop(shard: &mut Shard, call: &mut Call<'_, '_>) {
    pop_some(shard, call, 2);
}

/// `LMPOP numkeys key [key ...] LEFT | RIGHT [COUNT count]`
pub fn lmpop(shard: &mut Shard, call: &mut Call<'_, '_>) {
    pop_some(shard, call, 1);
}

/// Pops elements from the first non-empty list. `numkeys` is at index `at`, after the timeout if
/// there is one.
fn pop_some(shard: &mut Shard, call: &mut Call<'_, '_>, at: usize) {
    let Some(keys) = number_at_least(call, at, 1, "ERR numkeys should be greater than 0") else {
        return;
    };
    let after = keys.saturating_add(at + 1);
    if after >= call.args.len() {
        return call.reply.error(errors::SYNTAX);
    }
    let Some(end) = end_at(call, after) else {
        return;
    };
    let mut count = 1;
    if call.args.len() > after + 2 && call.arg_is(after + 1, "COUNT") {
        match number_at_least(call, after + 2, 1, "ERR count should be greater than 0") {
            Some(given) => count = given,
            None => return,
        }
        if call.args.len() > after + 3 {
            return call.reply.error(errors::SYNTAX);
        }
    } else if call.args.len() > after + 1 {
        return call.reply.error(errors::SYNTAX);
    }
    if at > 1 && !call.check_timeout_at(1) {
        return;
    }
    for index in at + 1..after {
        let key = call.key_at(shard, index);
        let Some(mut list) = edit(shard, call, key) else {
            return;
        };
        if list.len() > 0 {
            call.reply.array(2);
            call.reply.bulk(key.bytes);
            call.reply.array(count.min(list.len()));
            list.pop(end, count, &mut |element| call.reply.bulk(element));
            list.close();
            return shard.propagate_as(&[&[
                end.pop_name(),
                key.bytes,
                Digits::of_u64(count as u64).as_bytes(),
            ]]);
        }
    }
    call.reply.null_array();
}
