//! `SORT`: sorts the elements of a list, set or sorted set by their own values or by values in
//! other keys.
//!
//! A pattern such as `weight_*` names one key per element, so these keys are unknown until the
//! elements have been read. The caller must make them available on this shard; see
//! [`names_by_pattern`] and [`keys_by_pattern`].

use super::reply_limit::{ReplyLimit, TOO_LARGE};
use super::{Call, errors};
use crate::collection::pack::Packer;
use crate::collection::sorted_set::SortedSet;
use crate::collection::{View, WrongKind};
use crate::key::Db;
use crate::number;
use crate::shard::{Expiry, Kind, Shard};
use std::cmp::Ordering;
use std::ops::Range;
use wire::Args;

/// `SORT key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC | DESC] [ALPHA]
/// [STORE destination]`
pub fn sort(shard: &mut Shard, call: &mut Call<'_, '_>) {
    run(shard, call, Grammar::Sort);
}

/// `SORT_RO key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC | DESC]
/// [ALPHA]`
pub fn sort_ro(shard: &mut Shard, call: &mut Call<'_, '_>) {
    run(shard, call, Grammar::ReadOnly);
}

/// Whether a `SORT` or `SORT_RO` request reads additional keys through a `BY` or `GET` pattern.
pub fn names_by_pattern(args: Args<'_>) -> bool {
    let options: Vec<&[u8]> = args.iter_from(2).collect();
    let names = |pattern: &[u8]| pattern != b"#" && pattern.contains(&b'*');
    options.windows(2).any(|pair| {
        (pair[0].eq_ignore_ascii_case(b"by") || pair[0].eq_ignore_ascii_case(b"get"))
            && names(pair[1])
    })
}

/// The keys that the request's patterns expand to, sorted and deduplicated. `shard` must hold the
/// source key.
pub fn keys_by_pattern(shard: &Shard, args: Args<'_>, db: Db, now: u64) -> Vec<Vec<u8>> {
    let source = shard.key(args.get(1));
    if shard.locate_readable(db, &source, now).is_none() {
        return Vec::new();
    }
    let kind = shard
        .peek_key(db, &source, now)
        .map(|found| found.kind())
        .filter(|kind| matches!(kind, Kind::List | Kind::Set | Kind::SortedSet));
    let Some(kind) = kind else { return Vec::new() };
    let mut elements = ElementBuffer::default();
    if let Ok(Some(view)) = shard.peek_view(db, &source, kind, now) {
        read_elements(view, kind, &mut elements);
    }
    let options: Vec<&[u8]> = args.iter_from(2).collect();
    let mut keys = Vec::new();
    for pair in options
        .windows(2)
        .filter(|pair| pair[0].eq_ignore_ascii_case(b"by") || pair[0].eq_ignore_ascii_case(b"get"))
    {
        if let Pattern::Key { before, after, .. } = Pattern::of(pair[1]) {
            keys.extend(
                (0..elements.ranges.len())
                    .map(|index| [before, elements.get(index), after].concat()),
            );
        }
    }
    keys.sort_unstable();
    keys.dedup();
    keys
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Grammar {
    Sort,
    ReadOnly,
}

#[derive(Default)]
struct Options<'a> {
    by: Option<Pattern<'a>>,
    /// Keep the elements in their existing order.
    unsorted: bool,
    get: Vec<Pattern<'a>>,
    /// The offset and count of `LIMIT`. A negative count means no limit.
    limit: Option<(i64, i64)>,
    alpha: bool,
    descending: bool,
    /// The argument index of the destination key.
    store: Option<usize>,
}

impl<'a> Options<'a> {
    /// Replies with an error and returns `None` if an option is invalid.
    fn parse(call: &mut Call<'a, '_>, grammar: Grammar) -> Option<Options<'a>> {
        let mut options = Options::default();
        let mut index = 2;
        while index < call.args.len() {
            let left = call.args.len() - index - 1;
            let mut taken = 0;
            if call.arg_is(index, "ASC") {
                options.descending = false;
            } else if call.arg_is(index, "DESC") {
                options.descending = true;
            } else if call.arg_is(index, "ALPHA") {
                options.alpha = true;
            } else if call.arg_is(index, "LIMIT") && left >= 2 {
                options.limit = Some((call.integer_at(index + 1)?, call.integer_at(index + 2)?));
                taken = 2;
            } else if call.arg_is(index, "STORE") && left >= 1 && grammar == Grammar::Sort {
                options.store = Some(index + 1);
                taken = 1;
            } else if call.arg_is(index, "BY") && left >= 1 {
                let pattern = call.args.get(index + 1);
                // A pattern without `*` disables sorting.
                options.unsorted |= !pattern.contains(&b'*');
                options.by = Some(Pattern::of(pattern));
                taken = 1;
            } else if call.arg_is(index, "GET") && left >= 1 {
                options.get.push(Pattern::of(call.args.get(index + 1)));
                taken = 1;
            } else {
                call.reply.error(errors::SYNTAX);
                return None;
            }
            index += 1 + taken;
        }
        Some(options)
    }

    /// The range that `LIMIT` selects from `len` elements.
    fn window(&self, len: usize) -> Range<usize> {
        let (skip, count) = self.limit.unwrap_or((0, -1));
        let start = usize::try_from(skip.max(0)).map_or(len, |skip| skip.min(len));
        let end = usize::try_from(count).map_or(len, |count| start.saturating_add(count).min(len));
        start..end
    }
}

/// A `BY` or `GET` pattern.
#[derive(Clone, Copy)]
enum Pattern<'a> {
    /// `#`: the element.
    Element,
    /// A pattern without `*`, which names no key.
    Nothing,
    /// A key name in which the element replaces the first `*`.
    Key {
        before: &'a [u8],
        after: &'a [u8],
        /// The hash field named after `->`.
        field: Option<&'a [u8]>,
    },
}

impl<'a> Pattern<'a> {
    fn of(text: &'a [u8]) -> Pattern<'a> {
        if text == b"#" {
            return Pattern::Element;
        }
        let Some(star) = memchr::memchr(b'*', text) else {
            return Pattern::Nothing;
        };
        let before = &text[..star];
        let after = &text[star + 1..];
        match after.windows(2).position(|pair| pair == b"->") {
            Some(arrow) if arrow + 2 < after.len() => Pattern::Key {
                before,
                after: &after[..arrow],
                field: Some(&after[arrow + 2..]),
            },
            _ => Pattern::Key {
                before,
                after,
                field: None,
            },
        }
    }

    /// Calls `visit` with the value for `element`, or with `None` if it is missing or has the wrong
    /// type.
    fn look_up<T>(
        &self,
        shard: &mut Shard,
        db: Db,
        now: u64,
        element: &[u8],
        visit: impl FnOnce(Option<&[u8]>) -> T,
    ) -> T {
        let Pattern::Key {
            before,
            after,
            field,
        } = self
        else {
            return visit(matches!(self, Pattern::Element).then_some(element));
        };
        let name = [before, element, after].concat();
        let key = shard.key(&name);
        match field {
            Some(field) => visit(
                shard
                    .view_hash(db, &key, now)
                    .ok()
                    .flatten()
                    .and_then(|hash| hash.get(field))
                    .as_deref(),
            ),
            None => visit(
                shard
                    .read_key(db, &key, now)
                    .filter(|found| found.is(Kind::String))
                    .map(|found| found.value),
            ),
        }
    }
}

/// A contiguous copy of the elements, needed because pattern lookups may modify the shard.
#[derive(Default)]
struct ElementBuffer {
    bytes: Vec<u8>,
    ranges: Vec<Range<usize>>,
}

impl ElementBuffer {
    fn push(&mut self, text: &[u8]) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(text);
        self.ranges.push(start..self.bytes.len());
    }

    fn get(&self, index: usize) -> &[u8] {
        &self.bytes[self.ranges[index].clone()]
    }
}

/// An element's sort key.
enum Weight {
    /// The element's own bytes.
    Element,
    Number(f64),
    /// The value of another key, which may be missing.
    Text(Option<Box<[u8]>>),
}

fn run(shard: &mut Shard, call: &mut Call<'_, '_>, grammar: Grammar) {
    let Some(mut options) = Options::parse(call, grammar) else {
        return;
    };
    let db = call.db;
    let now = call.now;
    let kind = match shard.read_key(db, &call.key, now) {
        None => None,
        Some(found) => match found.kind() {
            kind @ (Kind::List | Kind::Set | Kind::SortedSet) => Some(kind),
            _ => return call.reply.error(errors::WRONG_TYPE),
        },
    };
    if options.unsorted && kind == Some(Kind::Set) {
        // Sets are unordered, but results that are stored or returned to a script must be the same
        // on every replica. Without `STORE`, Redis also ignores `DESC`.
        options = Options {
            by: None,
            unsorted: false,
            alpha: true,
            descending: options.descending && options.store.is_some(),
            ..options
        };
    }
    let mut elements = ElementBuffer::default();
    if let Some(kind) = kind {
        match shard.peek_view(db, &call.key, kind, now) {
            Ok(Some(view)) => read_elements(view, kind, &mut elements),
            Ok(None) | Err(WrongKind) => unreachable!("the key and its type were just checked"),
        }
    }
    let mut order: Vec<usize> = (0..elements.ranges.len()).collect();
    if !options.unsorted {
        let Some(weights) = weights_of(shard, db, now, &options, &elements) else {
            return call
                .reply
                .error("ERR One or more scores can't be converted into double");
        };
        order.sort_by(|left, right| {
            let ordering = compare(&weights, &elements, *left, *right);
            if options.descending {
                ordering.reverse()
            } else {
                ordering
            }
        });
    } else if options.descending {
        order.reverse();
    }
    let chosen = &order[options.window(order.len())];
    if options.get.is_empty() {
        options.get.push(Pattern::Element);
    }
    match options.store {
        Some(destination) => store(shard, call, destination, &options.get, &elements, chosen),
        None => {
            let limit = ReplyLimit::new(shard, db, &call.reply);
            call.reply.array(chosen.len() * options.get.len());
            for index in chosen {
                for pattern in &options.get {
                    if limit.refuses(&mut call.reply) {
                        return;
                    }
                    pattern.look_up(shard, db, now, elements.get(*index), |value| match value {
                        Some(value) => call.reply.bulk(value),
                        None => call.reply.null(),
                    });
                }
            }
        }
    }
}

fn read_elements(view: View<'_>, kind: Kind, elements: &mut ElementBuffer) {
    match kind {
        Kind::SortedSet => SortedSet::of(view).visit_all(&mut |member, _| elements.push(member)),
        _ => view.visit(&mut |element| elements.push(element)),
    }
}

/// Computes each element's sort key. `None` if a numeric sort encounters a non-numeric value.
fn weights_of(
    shard: &mut Shard,
    db: Db,
    now: u64,
    options: &Options<'_>,
    elements: &ElementBuffer,
) -> Option<Vec<Weight>> {
    let weight_of = |index: usize| {
        let element = elements.get(index);
        match (&options.by, options.alpha) {
            (None, true) => Some(Weight::Element),
            (None, false) => number_of(element).map(Weight::Number),
            (Some(by), true) => {
                Some(Weight::Text(by.look_up(shard, db, now, element, |value| {
                    value.map(Box::from)
                })))
            }
            // A missing weight counts as zero.
            (Some(by), false) => by
                .look_up(shard, db, now, element, |value| {
                    value.map_or(Some(0.0), number_of)
                })
                .map(Weight::Number),
        }
    };
    (0..elements.ranges.len()).map(weight_of).collect()
}

/// Parses a weight like C's `strtod`: leading whitespace is ignored and an empty string is zero.
fn number_of(text: &[u8]) -> Option<f64> {
    let text = number::until_nul(text);
    if text.is_empty() {
        Some(0.0)
    } else {
        number::parse_f64(text.trim_ascii_start())
    }
}

/// Ties between numbers are broken by comparing the elements, so the result does not depend on the
/// input order.
fn compare(weights: &[Weight], elements: &ElementBuffer, left: usize, right: usize) -> Ordering {
    let by_element = || elements.get(left).cmp(elements.get(right));
    match (&weights[left], &weights[right]) {
        (Weight::Number(one), Weight::Number(other)) => one
            .partial_cmp(other)
            .expect("no weight is NaN")
            .then_with(by_element),
        (Weight::Text(one), Weight::Text(other)) => one.cmp(other),
        _ => by_element(),
    }
}

/// Stores the result as a list, replacing the destination. Missing values become empty strings.
fn store(
    shard: &mut Shard,
    call: &mut Call<'_, '_>,
    destination: usize,
    get: &[Pattern<'_>],
    elements: &ElementBuffer,
    chosen: &[usize],
) {
    let db = call.db;
    let now = call.now;
    // A replica must store what its primary has stored.
    let bytes_max = if shard.keeps_expired() {
        usize::MAX
    } else {
        shard.reply_bytes_max(db)
    };
    let mut packer = Packer::default();
    let mut bytes = 0;
    for index in chosen {
        for pattern in get {
            if bytes > bytes_max {
                return call.reply.error(TOO_LARGE);
            }
            pattern.look_up(shard, db, now, elements.get(*index), |value| {
                let value = value.unwrap_or_default();
                bytes += value.len() + 1;
                packer.push(value);
            });
        }
    }
    let count = packer.len();
    let destination = call.key_at(shard, destination);
    if !call.may_store(shard, db, &destination, bytes) {
        return;
    }
    if count == 0 {
        shard.delete(db, &destination, now);
    } else {
        shard.put_packed(
            db,
            &destination,
            Kind::List,
            &packer.finish(),
            Expiry::Never,
            now,
        );
    }
    call.reply.integer(count as i64);
}
