//! Decodes every RDB encoding of collections into [`crate::collection::pack`] form.
//!
//! | RDB type | Encoding |
//! | --- | --- |
//! | 1, 2, 4, 5 | A count and strings; scores as doubles |
//! | 3 | The same with scores as text |
//! | 10, 12, 13 | Ziplist |
//! | 16, 17, 20 | Listpack |
//! | 9, 11 | Zipmap, intset |
//! | 14, 18 | Quicklist of ziplists; of listpacks and plain elements |
//! | 15, 19, 21, 26, 27 | Stream, see [`super::stream`] |
//! | 24 (22 in Redis 7.4 RC) | Hash: expiry time, field, value |
//! | 25 (23 in Redis 7.4 RC) | Hash listpack: field, value, expiry time |
//! | 22 in Valkey | Hash: field, value, expiry time |

use super::source::{ReadError, Source};
use super::structure::Family;
use super::{Decoded, STRING_BYTES_MAX, encode, intset, listpack, stream, ziplist, zipmap};
use crate::collection::field_ttl;
use crate::collection::pack::{Pack, Packer};
use crate::collection::stream::{EntryId, NodeLimits, Stream, Toward};
use crate::number;
use crate::storage::record::{DEADLINE_BYTES, Deadline, Kind, Tag};
use std::io::BufRead;
use std::ops::ControlFlow;

/// A decoded list, set, sorted set, hash or stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Collection<'a> {
    kind: Kind,
    /// Of a hash whose fields have deadlines, each value with its deadline in front.
    packed: &'a [u8],
    is_timed: bool,
}

impl<'a> Collection<'a> {
    /// Of bytes that [`read`] gave.
    pub(super) fn trusted(kind: Kind, packed: &'a [u8]) -> Collection<'a> {
        Collection { kind, packed, is_timed: false }
    }

    /// The same of a hash whose fields have deadlines.
    pub(super) fn timed(packed: &'a [u8]) -> Collection<'a> {
        Collection { kind: Kind::Hash, packed, is_timed: true }
    }

    /// Its kind, never a string.
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// How many elements, at least one; pairs of a hash; entries of a stream, which may have none.
    #[expect(clippy::len_without_is_empty, reason = "an empty collection is none")]
    pub fn len(&self) -> usize {
        Pack::trusted(self.packed).len()
    }

    /// Bytes of all elements, about.
    pub fn bytes(&self) -> usize {
        self.packed.len()
    }

    /// The elements of a list in order, the members of a set; fields and values of a hash in turns. Not of a sorted set or a stream.
    pub fn elements(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        debug_assert!(!matches!(self.kind, Kind::SortedSet | Kind::Stream));
        let before_value = self.before_value();
        Pack::trusted(self.packed).iter().enumerate().map(move |(index, element)| &element[if index % 2 == 1 { before_value } else { 0 }..])
    }

    /// The fields of a hash and their values.
    pub fn pairs(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let before_value = self.before_value();
        Pack::trusted(self.packed).pairs().map(move |(field, value)| (field, &value[before_value..]))
    }

    /// The expiry time (Unix milliseconds) of each hash field, in the order of [`Collection::pairs`]. Empty if no field expires.
    pub fn field_expiries(&self) -> Vec<Option<u64>> {
        if !self.is_timed {
            return Vec::new();
        }
        field_ttl::fields(&Pack::trusted(self.packed)).map(|field| field.deadline.map(|at| at.0)).collect()
    }

    /// A copy of this hash with each field's expiry time mapped. `None` if no field expires.
    pub fn map_field_expiries(&self, mut map: impl FnMut(u64) -> u64) -> Option<Decoded<'static>> {
        self.is_timed.then(|| {
            let mut packer = Packer::default();
            for field in field_ttl::fields(&Pack::trusted(self.packed)) {
                let at = field.deadline.map(|at| Deadline(map(at.0).max(1)).min(Deadline::MAX));
                packer.push_pair(field.name, &field_ttl::stored(field.value, at));
            }
            Decoded::TimedHash(packer.finish())
        })
    }

    /// Whether the value has state beyond its elements: field expiry, consumer groups, or counters of deleted stream entries.
    pub fn has_metadata(&self) -> bool {
        if self.kind != Kind::Stream {
            return self.is_timed;
        }
        let stream = Stream::unpack(self.packed, NodeLimits::default()).expect("packed by us");
        let implied = (stream.entries().last_id().unwrap_or(EntryId::MIN), stream.entries().len() as u64, EntryId::MIN);
        stream.groups().len() > 0 || (stream.last(), stream.added(), stream.last_removed()) != implied
    }

    /// Bytes that stand before the value of a field.
    fn before_value(&self) -> usize {
        if self.is_timed { DEADLINE_BYTES } else { 0 }
    }

    /// The members of a sorted set and their scores, in order.
    pub fn scored(&self) -> impl Iterator<Item = (&'a [u8], f64)> + use<'a> {
        Pack::trusted(self.packed).scored()
    }

    /// Shows the entries of a stream: each one's identifier, its fields and their values. Takes as much memory as the stream.
    pub fn visit_entries(&self, visit: &mut VisitEntry<'_>) {
        debug_assert_eq!(self.kind, Kind::Stream);
        let stream = Stream::unpack(self.packed, NodeLimits::default()).expect("packed by us");
        stream.entries().visit(EntryId::MIN, EntryId::MAX, Toward::Newer, &mut |mut entry| {
            visit(entry.id, &mut entry.fields);
            ControlFlow::Continue(())
        });
    }

    /// Shows the groups of a stream: each one's name, the last entry it was given, and its consumers with what is pending of them and how
    /// often that was given. Takes as much memory as the stream.
    pub fn visit_groups(&self, visit: &mut VisitGroup<'_>) {
        debug_assert_eq!(self.kind, Kind::Stream);
        let stream = Stream::unpack(self.packed, NodeLimits::default()).expect("packed by us");
        for (name, group) in stream.groups() {
            let pending = |entry| (entry, group.pending(entry).map_or(0, |pending| pending.count));
            let consumers = group.consumers().map(|(_, consumer)| consumer);
            visit(name, group.last, &mut consumers.map(|it| (it.name(), it.pending_from(EntryId::MIN).map(pending).collect())));
        }
    }

    /// Appends the payload that `RESTORE` takes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode(self.tag(), self.packed, out);
    }

    /// What its packed elements are.
    pub(super) fn tag(&self) -> Tag {
        if self.is_timed { Tag::TIMED_HASH } else { Tag::of(self.kind) }
    }

    /// The packed elements.
    pub(super) fn packed(&self) -> &'a [u8] {
        self.packed
    }
}

impl Decoded<'static> {
    /// Builds a list or set from elements, a hash from alternating fields and values, or a sorted set from members and scores.
    ///
    /// # Errors
    /// If the elements do not form a non-empty value of that type.
    pub fn from_elements(kind: Kind, elements: &[Vec<u8>]) -> Result<Self, &'static str> {
        if matches!(kind, Kind::String | Kind::Stream) {
            return Err("not a list, set, sorted set or hash");
        }
        let mut gathered = Gathered::new(kind);
        elements.iter().try_for_each(|element| gathered.add(element)).ok_or("a score is not a number")?;
        match gathered.finish()? {
            Read::Packed(packed) => Ok(Decoded::Collection { kind, packed }),
            Read::Timed(packed) => Ok(Decoded::TimedHash(packed)),
            Read::Empty => Err("a collection needs at least one element"),
            Read::TooLong => Err("the collection exceeds 512 MiB"),
        }
    }
}

/// Sees an entry of a stream: its identifier, its fields and their values.
type VisitEntry<'v> = dyn FnMut(EntryId, &mut dyn Iterator<Item = (&[u8], &[u8])>) + 'v;

/// Sees a group: its name, its last entry, its consumers.
type VisitGroup<'v> = dyn FnMut(&[u8], EntryId, &mut dyn Iterator<Item = (&[u8], Vec<(EntryId, u32)>)>) + 'v;

/// The result of decoding a collection.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Read {
    /// Its packed elements.
    Packed(Vec<u8>),
    /// The same of a hash some of whose fields have deadlines, which stand before the values.
    Timed(Vec<u8>),
    /// It has none: no server keeps such a one.
    Empty,
    /// It is longer than may be held, and was passed over.
    TooLong,
}

/// An RDB encoding of a collection.
#[derive(Clone, Copy, Debug)]
pub(super) enum Form {
    /// A count, and as many elements; twice as many for a hash.
    Plain,
    ScoresInText,
    ScoresInDoubles,
    /// A string of a form of its own.
    One(Visit),
    /// A count, and as many ziplists.
    Nodes,
    /// The same, but each node says what it is: an element, or a listpack.
    MarkedNodes,
    /// A form of its own, of this number; see [`super::stream`].
    Stream(u8),
    /// A count, and as many deadlines, each with a field and a value.
    Timed(Since),
    /// One listpack of fields, each with a value and a deadline.
    TimedOne(Since),
    /// A count, and as many fields, each with a value and a deadline.
    TimedValkey,
}

/// The base of encoded field expiry times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Since {
    /// 1970.
    Epoch,
    /// The first of them, which stands in front.
    First,
}

/// Reads a packed form.
type Visit = fn(&[u8], &mut dyn FnMut(&[u8]) -> Option<()>) -> Option<()>;

/// The kind and the form that a type's number stands for. `None` if it is that of no collection that is read.
pub(super) fn form_of(number: u8, family: Family) -> Option<(Kind, Form)> {
    Some(match number {
        1 => (Kind::List, Form::Plain),
        2 => (Kind::Set, Form::Plain),
        3 => (Kind::SortedSet, Form::ScoresInText),
        4 => (Kind::Hash, Form::Plain),
        5 => (Kind::SortedSet, Form::ScoresInDoubles),
        9 => (Kind::Hash, Form::One(zipmap::visit)),
        10 => (Kind::List, Form::One(ziplist::visit)),
        11 => (Kind::Set, Form::One(intset::visit)),
        12 => (Kind::SortedSet, Form::One(ziplist::visit)),
        13 => (Kind::Hash, Form::One(ziplist::visit)),
        14 => (Kind::List, Form::Nodes),
        16 => (Kind::Hash, Form::One(listpack::visit)),
        17 => (Kind::SortedSet, Form::One(listpack::visit)),
        18 => (Kind::List, Form::MarkedNodes),
        20 => (Kind::Set, Form::One(listpack::visit)),
        15 | 19 | 21 => (Kind::Stream, Form::Stream(number)),
        26 | 27 if family == Family::Redis => (Kind::Stream, Form::Stream(number)),
        22 if family == Family::Valkey => (Kind::Hash, Form::TimedValkey),
        22 if family == Family::Redis => (Kind::Hash, Form::Timed(Since::Epoch)),
        23 if family == Family::Redis => (Kind::Hash, Form::TimedOne(Since::Epoch)),
        24 if family == Family::Redis => (Kind::Hash, Form::Timed(Since::First)),
        25 if family == Family::Redis => (Kind::Hash, Form::TimedOne(Since::First)),
        _ => return None,
    })
}

/// What an element is taken to need besides its bytes while it is read: short ones without number stay bounded too, and what
/// is written of a collection that was read is never longer than a string may be.
const ELEMENT_BYTES: usize = 16;

pub(super) const CONTRADICTION: &str = "invalid collection encoding";
/// What a node of [`Form::MarkedNodes`] is.
const NODE_PLAIN: u64 = 1;
const NODE_PACKED: u64 = 2;
// Scores that are no text.
const SCORE_NAN: u8 = 253;
const SCORE_INFINITE: u8 = 254;
const SCORE_MINUS_INFINITE: u8 = 255;

/// Reads a collection to its last byte. `text` is lent for its strings.
pub(super) fn read<R: BufRead>(source: &mut Source<R>, kind: Kind, form: Form, text: &mut Vec<u8>) -> Result<Read, ReadError> {
    let mut gathered = Gathered::new(kind);
    match form {
        Form::Stream(number) => return stream::read(source, number, text),
        Form::One(visit) => one(source, visit, text, &mut gathered)?,
        Form::Plain => {
            let count = source.length()?;
            for _ in 0..count.saturating_mul(if kind == Kind::Hash { 2 } else { 1 }) {
                if !source.string(text)? {
                    gathered.give_up();
                } else if gathered.add(text).is_none() {
                    return source.damaged(CONTRADICTION);
                }
            }
        }
        Form::ScoresInText => scored(source, score_in_text, text, &mut gathered)?,
        Form::ScoresInDoubles => scored(source, |source| source.array().map(f64::from_le_bytes), text, &mut gathered)?,
        Form::Nodes => {
            for _ in 0..source.length()? {
                one(source, ziplist::visit, text, &mut gathered)?;
            }
        }
        Form::MarkedNodes => {
            for _ in 0..source.length()? {
                match source.length()? {
                    NODE_PLAIN => one(source, |text, take| take(text), text, &mut gathered)?,
                    NODE_PACKED => one(source, listpack::visit, text, &mut gathered)?,
                    _ => return source.damaged("unknown quicklist node type"),
                }
            }
        }
        Form::Timed(_) | Form::TimedOne(_) | Form::TimedValkey => {
            timed_fields(source, form, text, &mut gathered)?;
            return gathered.finish_timed().map_or_else(|what| source.damaged(what), Ok);
        }
    }
    gathered.finish().map_or_else(|what| source.damaged(what), Ok)
}

/// One string that holds elements.
fn one<R: BufRead>(source: &mut Source<R>, visit: Visit, text: &mut Vec<u8>, gathered: &mut Gathered) -> Result<(), ReadError> {
    one_of(source, visit, text, gathered, &mut Gathered::add)
}

/// The same where something else than [`Gathered::add`] takes them.
fn one_of<R: BufRead>(
    source: &mut Source<R>,
    visit: Visit,
    text: &mut Vec<u8>,
    gathered: &mut Gathered,
    take: &mut dyn FnMut(&mut Gathered, &[u8]) -> Option<()>,
) -> Result<(), ReadError> {
    if !source.string(text)? {
        gathered.give_up();
        return Ok(());
    }
    visit(text, &mut |element| take(gathered, element)).map_or_else(|| source.damaged(CONTRADICTION), Ok)
}

/// Fields with their values and deadlines.
fn timed_fields<R: BufRead>(source: &mut Source<R>, form: Form, text: &mut Vec<u8>, gathered: &mut Gathered) -> Result<(), ReadError> {
    let first = match form {
        Form::Timed(Since::First) | Form::TimedOne(Since::First) => u64::from_le_bytes(source.array()?),
        _ => 0,
    };
    if let Form::TimedOne(_) = form {
        // Here the first deadline only says when to come back.
        let mut parts = (Vec::new(), Vec::new(), 0);
        one_of(source, listpack::visit, text, gathered, &mut |gathered, part| {
            match parts.2 {
                0 => parts.0 = part.to_vec(),
                1 => parts.1 = part.to_vec(),
                _ => gathered.add_field(&parts.0, &parts.1, u64::try_from(number::parse_i64(part)?).ok()?),
            }
            parts.2 = (parts.2 + 1) % 3;
            gathered.is_half = parts.2 != 0;
            Some(())
        })?;
        return Ok(());
    }
    let mut field = Vec::new();
    for _ in 0..source.length()? {
        let mut at = 0;
        if let Form::Timed(since) = form {
            at = source.length()?;
            if at > 0 && since == Since::First {
                at = first.saturating_add(at - 1);
            }
        }
        let is_short = source.string(&mut field)? & source.string(text)?;
        if let Form::TimedValkey = form {
            // Minus one is none.
            at = u64::try_from(i64::from_le_bytes(source.array()?)).unwrap_or(0);
        }
        if is_short {
            gathered.add_field(&field, text, at);
        } else {
            gathered.give_up();
        }
    }
    Ok(())
}

/// Members and their scores.
fn scored<R: BufRead>(
    source: &mut Source<R>,
    score: impl Fn(&mut Source<R>) -> Result<f64, ReadError>,
    text: &mut Vec<u8>,
    gathered: &mut Gathered,
) -> Result<(), ReadError> {
    for _ in 0..source.length()? {
        if !source.string(text)? {
            gathered.give_up();
        }
        let score = score(source)?;
        if score.is_nan() {
            return source.damaged("a score is not a number");
        }
        gathered.add_scored(text, score);
    }
    Ok(())
}

fn score_in_text<R: BufRead>(source: &mut Source<R>) -> Result<f64, ReadError> {
    match source.byte()? {
        SCORE_NAN => Ok(f64::NAN),
        SCORE_INFINITE => Ok(f64::INFINITY),
        SCORE_MINUS_INFINITE => Ok(f64::NEG_INFINITY),
        bytes => {
            let mut text = [0; u8::MAX as usize];
            let text = &mut text[..usize::from(bytes)];
            for byte in &mut *text {
                *byte = source.byte()?;
            }
            number::parse_f64(text).map_or_else(|| source.damaged("a score is not a number"), Ok)
        }
    }
}

/// Accumulates and validates elements.
struct Gathered {
    kind: Kind,
    packer: Packer,
    bytes: usize,
    is_too_long: bool,
    /// A field or member, whose value or score comes next if `is_half`.
    first: Vec<u8>,
    is_half: bool,
}

impl Gathered {
    fn new(kind: Kind) -> Gathered {
        Gathered { kind, packer: Packer::default(), bytes: 0, is_too_long: false, first: Vec::new(), is_half: false }
    }

    /// It is longer than may be held. What comes is still looked at.
    fn give_up(&mut self) {
        self.is_too_long = true;
        self.packer = Packer::default();
    }

    /// Takes an element; of hashes fields and values in turns, of sorted sets members and scores in text. `None` if it is no score.
    fn add(&mut self, element: &[u8]) -> Option<()> {
        if matches!(self.kind, Kind::List | Kind::Set) {
            if self.has_room(element.len()) {
                self.packer.push(element);
            }
            return Some(());
        }
        self.is_half = !self.is_half;
        if self.is_half {
            self.first.clear();
            self.first.extend_from_slice(element);
        } else if self.kind == Kind::SortedSet {
            let first = std::mem::take(&mut self.first);
            self.add_scored(&first, number::parse_f64(element)?);
            self.first = first;
        } else if self.has_room(self.first.len() + element.len()) {
            self.packer.push_pair(&self.first, element);
        }
        Some(())
    }

    fn add_scored(&mut self, member: &[u8], score: f64) {
        if self.has_room(member.len()) {
            self.packer.push_scored(member, score);
        }
    }

    /// Takes a field that ends at this moment, if it is not zero.
    fn add_field(&mut self, field: &[u8], value: &[u8], at: u64) {
        if self.has_room(field.len() + value.len()) {
            let deadline = (at > 0).then(|| Deadline(at).min(Deadline::MAX));
            self.packer.push_pair(field, &field_ttl::stored(value, deadline));
        }
    }

    fn has_room(&mut self, bytes: usize) -> bool {
        self.bytes = self.bytes.saturating_add(bytes + ELEMENT_BYTES);
        if self.bytes > STRING_BYTES_MAX && !self.is_too_long {
            self.give_up();
        }
        !self.is_too_long
    }

    /// What a hash has become whose fields have deadlines, or what is wrong with it.
    fn finish_timed(self) -> Result<Read, &'static str> {
        Ok(match self.finish()? {
            Read::Packed(packed) if field_ttl::ends_of(&Pack::trusted(&packed)).first.is_none() => {
                Read::Packed(field_ttl::without_deadlines(&packed))
            }
            Read::Packed(packed) => Read::Timed(packed),
            other => other,
        })
    }

    /// What it has become, or what is wrong with it.
    fn finish(self) -> Result<Read, &'static str> {
        if self.is_half {
            return Err("a field without a value, or a member without a score");
        }
        if self.is_too_long {
            return Ok(Read::TooLong);
        }
        if self.packer.len() == 0 {
            return Ok(Read::Empty);
        }
        let packed = self.packer.finish();
        match self.kind {
            Kind::List => Ok(Read::Packed(packed)),
            Kind::SortedSet => sorted(&packed).map(Read::Packed).ok_or("duplicate sorted set member"),
            kind if Pack::check(kind, &packed) => Ok(Read::Packed(packed)),
            _ => Err("duplicate set member or hash field"),
        }
    }
}

/// The members by score, then by bytes. `None` if one comes twice.
fn sorted(packed: &[u8]) -> Option<Vec<u8>> {
    let mut members: Vec<(&[u8], f64)> = Pack::trusted(packed).scored().collect();
    members.sort_unstable_by_key(|(member, _)| *member);
    if members.windows(2).any(|pair| pair[0].0 == pair[1].0) {
        return None;
    }
    // Stable, so that the order of bytes stays within a score. None of them is "not a number", and the two zeros are equal.
    members.sort_by(|(_, score), (_, other)| score.partial_cmp(other).unwrap_or(std::cmp::Ordering::Equal));
    let mut packer = Packer::default();
    members.iter().for_each(|(member, score)| packer.push_scored(member, *score));
    Some(packer.finish())
}

#[cfg(test)]
mod tests;
