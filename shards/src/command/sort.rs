//! `SORT`: the elements of a list, a set or a sorted set in another order, by themselves or by values that other keys hold.
//!
//! A pattern such as `weight_*` names a key for each element. Where such keys live is not known before the elements are read: the
//! caller sees to it that they are on this shard; see [`names_by_pattern`] and [`keys_by_pattern`].

use super::{Call, errors};
use crate::collection::pack::Packer;
use crate::collection::sorted_set::SortedSet;
use crate::collection::{View, WrongKind};
use crate::key::Db;
use crate::number;
use crate::shard::{Expiry, Kind, Shard};
use crate::wire::Args;
use std::cmp::Ordering;
use std::ops::Range;

/// `SORT key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC | DESC] [ALPHA] [STORE destination]`
pub fn sort(shard: &mut Shard, call: &mut Call<'_, '_>) {
    run(shard, call, Grammar::Sort);
}

/// `SORT_RO key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC | DESC] [ALPHA]`
pub fn sort_ro(shard: &mut Shard, call: &mut Call<'_, '_>) {
    run(shard, call, Grammar::ReadOnly);
}

/// Whether a request for one of these looks at keys that it does not name.
pub fn names_by_pattern(args: Args<'_>) -> bool {
    let words: Vec<&[u8]> = args.iter_from(2).collect();
    let names = |pattern: &[u8]| pattern != b"#" && pattern.contains(&b'*');
    words.windows(2).any(|pair| (pair[0].eq_ignore_ascii_case(b"by") || pair[0].eq_ignore_ascii_case(b"get")) && names(pair[1]))
}

/// The keys that the patterns of such a request name, where `shard` has what is to be sorted. In order, each once.
pub fn keys_by_pattern(shard: &Shard, args: Args<'_>, db: Db, now: u64) -> Vec<Vec<u8>> {
    let source = shard.key(args.get(1));
    let kind = shard.peek(db, &source, now).map(|found| found.kind).filter(|kind| matches!(kind, Kind::List | Kind::Set | Kind::SortedSet));
    let Some(kind) = kind else { return Vec::new() };
    let mut elements = Texts::default();
    if let Ok(Some(view)) = shard.peek_view(db, &source, kind, now) {
        read_elements(view, kind, &mut elements);
    }
    let words: Vec<&[u8]> = args.iter_from(2).collect();
    let mut keys = Vec::new();
    for pair in words.windows(2).filter(|pair| pair[0].eq_ignore_ascii_case(b"by") || pair[0].eq_ignore_ascii_case(b"get")) {
        if let Pattern::Key { before, after, .. } = Pattern::of(pair[1]) {
            keys.extend((0..elements.ranges.len()).map(|index| [before, elements.get(index), after].concat()));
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
    /// The elements stay in the order that they have.
    unsorted: bool,
    get: Vec<Pattern<'a>>,
    /// Elements to leave out, and how many to answer; all if negative.
    limit: Option<(i64, i64)>,
    alpha: bool,
    descending: bool,
    /// The argument with the destination.
    store: Option<usize>,
}

impl<'a> Options<'a> {
    /// Answers the error and gives `None` if something is not in the grammar.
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
                // A pattern that is the same for every element asks for no order.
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

    /// The places that are asked for, of so many.
    fn window(&self, len: usize) -> Range<usize> {
        let (skip, count) = self.limit.unwrap_or((0, -1));
        let start = usize::try_from(skip.max(0)).map_or(len, |skip| skip.min(len));
        let end = usize::try_from(count).map_or(len, |count| start.saturating_add(count).min(len));
        start..end
    }
}

/// What a client writes to name a value for each element.
#[derive(Clone, Copy)]
enum Pattern<'a> {
    /// `#`: the element.
    Element,
    /// No key: there is nothing to put the element in.
    Nothing,
    /// The key is what stands around the first star, with the element in its place.
    Key {
        before: &'a [u8],
        after: &'a [u8],
        /// Behind `->`: the key is a hash, and this one of its fields.
        field: Option<&'a [u8]>,
    },
}

impl<'a> Pattern<'a> {
    fn of(text: &'a [u8]) -> Pattern<'a> {
        if text == b"#" {
            return Pattern::Element;
        }
        let Some(star) = memchr::memchr(b'*', text) else { return Pattern::Nothing };
        let (before, after) = (&text[..star], &text[star + 1..]);
        match after.windows(2).position(|pair| pair == b"->") {
            Some(arrow) if arrow + 2 < after.len() => Pattern::Key { before, after: &after[..arrow], field: Some(&after[arrow + 2..]) },
            _ => Pattern::Key { before, after, field: None },
        }
    }

    /// Lends the value for an element; `None` if there is none, or none of the right kind.
    fn look_up<T>(&self, shard: &mut Shard, db: Db, now: u64, element: &[u8], show: impl FnOnce(Option<&[u8]>) -> T) -> T {
        let Pattern::Key { before, after, field } = self else {
            return show(matches!(self, Pattern::Element).then_some(element));
        };
        let name = [before, element, after].concat();
        let key = shard.key(&name);
        match field {
            Some(field) => show(shard.view_hash(db, &key, now).ok().flatten().and_then(|hash| hash.get(field))),
            None => show(shard.read(db, &key, now).filter(|found| found.kind == Kind::String).map(|found| found.value)),
        }
    }
}

/// The elements, one behind the other: looking up values for them may change the shard that they came from.
#[derive(Default)]
struct Texts {
    bytes: Vec<u8>,
    ranges: Vec<Range<usize>>,
}

impl Texts {
    fn push(&mut self, text: &[u8]) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(text);
        self.ranges.push(start..self.bytes.len());
    }

    fn get(&self, index: usize) -> &[u8] {
        &self.bytes[self.ranges[index].clone()]
    }
}

/// By what an element is compared.
enum Weight {
    /// Itself, as bytes.
    Element,
    Number(f64),
    /// Another key's value, which may not be there.
    Text(Option<Box<[u8]>>),
}

fn run(shard: &mut Shard, call: &mut Call<'_, '_>, grammar: Grammar) {
    let Some(mut options) = Options::parse(call, grammar) else { return };
    let (db, now) = (call.db, call.now);
    let kind = shard.read(db, &call.key, now).map(|found| found.kind);
    if !matches!(kind, None | Some(Kind::List | Kind::Set | Kind::SortedSet)) {
        return call.reply.error(errors::WRONG_TYPE);
    }
    if options.unsorted && kind == Some(Kind::Set) {
        // A set has no order of its own, and what is stored or told to a script must be the same on every copy.
        // Where nothing is stored, Redis does not look at DESC either.
        options = Options { by: None, unsorted: false, alpha: true, descending: options.descending && options.store.is_some(), ..options };
    }
    let mut elements = Texts::default();
    if let Some(kind) = kind {
        match shard.peek_view(db, &call.key, kind, now) {
            Ok(Some(view)) => read_elements(view, kind, &mut elements),
            Ok(None) | Err(WrongKind) => unreachable!("it was seen a moment ago"),
        }
    }
    let mut order: Vec<usize> = (0..elements.ranges.len()).collect();
    if !options.unsorted {
        let Some(weights) = weigh(shard, db, now, &options, &elements) else {
            return call.reply.error("ERR One or more scores can't be converted into double");
        };
        order.sort_by(|left, right| {
            let ordering = compare(&weights, &elements, *left, *right);
            if options.descending { ordering.reverse() } else { ordering }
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
            call.reply.array(chosen.len() * options.get.len());
            for index in chosen {
                for pattern in &options.get {
                    pattern.look_up(shard, db, now, elements.get(*index), |value| match value {
                        Some(value) => call.reply.bulk(value),
                        None => call.reply.null(),
                    });
                }
            }
        }
    }
}

fn read_elements(view: View<'_>, kind: Kind, elements: &mut Texts) {
    match kind {
        Kind::SortedSet => SortedSet::of(view).visit_all(&mut |member, _| elements.push(member)),
        _ => view.visit(&mut |element| elements.push(element)),
    }
}

/// What each element is compared by; `None` if one of them should be a number and is none.
fn weigh(shard: &mut Shard, db: Db, now: u64, options: &Options<'_>, elements: &Texts) -> Option<Vec<Weight>> {
    let weigh_one = |index: usize| {
        let element = elements.get(index);
        match (&options.by, options.alpha) {
            (None, true) => Some(Weight::Element),
            (None, false) => number_of(element).map(Weight::Number),
            (Some(by), true) => Some(Weight::Text(by.look_up(shard, db, now, element, |value| value.map(Box::from)))),
            // Who has no weight is as light as nothing.
            (Some(by), false) => by.look_up(shard, db, now, element, |value| value.map_or(Some(0.0), number_of)).map(Weight::Number),
        }
    };
    (0..elements.ranges.len()).map(weigh_one).collect()
}

/// A weight as C reads it: blanks in front do not matter, and nothing at all is zero.
fn number_of(text: &[u8]) -> Option<f64> {
    let text = number::until_nul(text);
    if text.is_empty() { Some(0.0) } else { number::parse_f64(text.trim_ascii_start()) }
}

/// Equal numbers are told apart by the elements, so that the order does not depend on the one they came in.
fn compare(weights: &[Weight], elements: &Texts, left: usize, right: usize) -> Ordering {
    let by_element = || elements.get(left).cmp(elements.get(right));
    match (&weights[left], &weights[right]) {
        (Weight::Number(one), Weight::Number(other)) => one.partial_cmp(other).expect("no weight is NaN").then_with(by_element),
        (Weight::Text(one), Weight::Text(other)) => one.cmp(other),
        _ => by_element(),
    }
}

/// Keeps the result as a list, in place of whatever was there. What is missing is an empty element.
fn store(shard: &mut Shard, call: &mut Call<'_, '_>, destination: usize, get: &[Pattern<'_>], elements: &Texts, chosen: &[usize]) {
    let (db, now) = (call.db, call.now);
    let mut packer = Packer::default();
    for index in chosen {
        for pattern in get {
            pattern.look_up(shard, db, now, elements.get(*index), |value| packer.push(value.unwrap_or_default()));
        }
    }
    let (count, destination) = (packer.len(), call.key_at(shard, destination));
    if count == 0 {
        shard.delete(db, &destination, now);
    } else {
        shard.put_packed(db, &destination, Kind::List, &packer.finish(), Expiry::Never, now);
    }
    call.reply.integer(count as i64);
}
