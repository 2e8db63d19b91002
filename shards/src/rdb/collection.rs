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
//! | 29 to 32 | Hash with a [template](super::template) |

mod buffered;

use super::source::{ReadError, Source};
use super::structure::Family;
use super::template::{TemplateForm, Templates};
use super::{Decoded, STRING_BYTES_MAX, encode, listpack, stream, ziplist};
use crate::collection::compact::Layout;
use crate::collection::field_ttl;
use crate::collection::pack::{Pack, Packer, take_score};
use crate::collection::ranked::sort_by_score;
use crate::collection::stream::{ConsumerTimes, EntryId, NodeLimits, ReadOrder, Stream};
use crate::number;
use crate::storage::record::{DEADLINE_BYTES, Deadline, Kind};
use crate::value::{Type, ValueType, with_type};
use std::io::BufRead;
use std::ops::ControlFlow;

pub(super) use buffered::{split_element, take_valid_score};

/// A decoded list, set, sorted set, hash or stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Collection<'a> {
    kind: Kind,
    /// The packed elements. In a hash with field expiry, each value is prefixed with its expiry
    /// time.
    packed: &'a [u8],
    is_timed: bool,
}

impl<'a> Collection<'a> {
    /// Wraps bytes returned by [`read`], without validation.
    pub(super) fn trusted(kind: Kind, packed: &'a [u8]) -> Collection<'a> {
        Collection {
            kind,
            packed,
            is_timed: false,
        }
    }

    /// Like [`Collection::trusted`], for a hash with field expiry.
    pub(super) fn timed(packed: &'a [u8]) -> Collection<'a> {
        Collection {
            kind: Kind::Hash,
            packed,
            is_timed: true,
        }
    }

    /// The value type, which is never a string.
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// The number of elements, hash fields or stream entries. Only a stream can be empty.
    #[expect(
        clippy::len_without_is_empty,
        reason = "empty collections are not stored"
    )]
    pub fn len(&self) -> usize {
        Pack::trusted(self.packed).len()
    }

    /// The approximate total size of the elements in bytes.
    pub fn bytes(&self) -> usize {
        self.packed.len()
    }

    /// A list's elements in order, a set's members, or a hash's alternating fields and values. Not
    /// for sorted sets or streams.
    pub fn elements(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        debug_assert!(!matches!(self.kind, Kind::SortedSet | Kind::Stream));
        let value_prefix_len = self.value_prefix_len();
        Pack::trusted(self.packed)
            .iter()
            .enumerate()
            .map(move |(index, element)| {
                &element[if index % 2 == 1 { value_prefix_len } else { 0 }..]
            })
    }

    /// The fields of a hash and their values.
    pub fn pairs(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let value_prefix_len = self.value_prefix_len();
        Pack::trusted(self.packed)
            .pairs()
            .map(move |(field, value)| (field, &value[value_prefix_len..]))
    }

    /// The expiry time (Unix milliseconds) of each hash field, in the order of
    /// [`Collection::pairs`]. Empty if no field expires.
    pub fn field_expiries(&self) -> Vec<Option<u64>> {
        if !self.is_timed {
            return Vec::new();
        }
        field_ttl::fields(&Pack::trusted(self.packed))
            .map(|field| field.deadline.map(|at| at.0))
            .collect()
    }

    /// A copy of this hash with each field's expiry time mapped. `None` if no field expires.
    pub fn map_field_expiries(&self, mut map: impl FnMut(u64) -> u64) -> Option<Decoded<'static>> {
        self.is_timed.then(|| {
            let mut packer = Packer::default();
            for field in field_ttl::fields(&Pack::trusted(self.packed)) {
                let at = field
                    .deadline
                    .map(|at| Deadline(map(at.0).max(1)).min(Deadline::MAX));
                packer.push_pair(field.name, &field_ttl::stored(field.value, at));
            }
            Decoded::TimedHash(packer.finish())
        })
    }

    /// Whether the value has state beyond its elements: field expiry, consumer groups, producers,
    /// or counters of deleted stream entries.
    pub fn has_metadata(&self) -> bool {
        if self.kind != Kind::Stream {
            return self.is_timed;
        }
        let stream = Stream::unpack(self.packed, NodeLimits::default())
            .expect("a stream that we packed is valid");
        let implied = (
            stream.entries().last_id().unwrap_or(EntryId::MIN),
            stream.entries().len() as u64,
            EntryId::MIN,
        );
        stream.groups().len() > 0
            || stream.producers().is_some()
            || (stream.last(), stream.added(), stream.last_removed()) != implied
    }

    /// The length of the expiry prefix of each hash value.
    fn value_prefix_len(&self) -> usize {
        if self.is_timed { DEADLINE_BYTES } else { 0 }
    }

    /// The members of a sorted set and their scores, in order.
    pub fn scored(&self) -> impl Iterator<Item = (&'a [u8], f64)> + use<'a> {
        Pack::trusted(self.packed).scored()
    }

    /// Visits each entry of a stream with its ID and field-value pairs. Allocates a copy of the
    /// stream.
    pub fn visit_entries(&self, visit: &mut VisitEntry<'_>) {
        debug_assert_eq!(self.kind, Kind::Stream);
        let stream = Stream::unpack(self.packed, NodeLimits::default())
            .expect("a stream that we packed is valid");
        stream.entries().visit(
            EntryId::MIN,
            EntryId::MAX,
            ReadOrder::OldestFirst,
            &mut |mut entry| {
                visit(entry.id, &mut entry.fields);
                ControlFlow::Continue(())
            },
        );
    }

    /// Visits each consumer group of a stream with its name, its last delivered ID, and its
    /// consumers with their pending IDs and delivery counts. Allocates a copy of the stream.
    pub fn visit_groups(&self, visit: &mut VisitGroup<'_>) {
        debug_assert_eq!(self.kind, Kind::Stream);
        let stream = Stream::unpack(self.packed, NodeLimits::default())
            .expect("a stream that we packed is valid");
        for (name, group) in stream.groups() {
            let pending = |entry| {
                (
                    entry,
                    group.pending(entry).map_or(0, |pending| pending.count),
                )
            };
            let consumers = group.consumers().map(|(_, consumer)| consumer);
            visit(
                name,
                group.last,
                &mut consumers.map(|it| {
                    (
                        it.name(),
                        it.pending_from(EntryId::MIN).map(pending).collect(),
                    )
                }),
            );
        }
    }

    /// Appends the payload that `RESTORE` takes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        if self.kind == Kind::Stream {
            return stream::dump_with_producers(self.packed, out);
        }
        encode(self.value_type(), self.packed, out);
    }

    pub(super) fn value_type(&self) -> Type {
        if self.is_timed {
            Type::TimedHash
        } else {
            Type::of_kind(self.kind)
        }
    }

    /// The packed elements.
    pub(super) fn packed(&self) -> &'a [u8] {
        self.packed
    }
}

impl Decoded<'static> {
    /// Builds a list or set from elements, a hash from alternating fields and values, or a sorted
    /// set from members and scores.
    ///
    /// # Errors
    /// If the elements do not form a non-empty value of that type.
    pub fn from_elements(kind: Kind, elements: &[Vec<u8>]) -> Result<Self, &'static str> {
        if matches!(kind, Kind::String | Kind::Stream) {
            return Err("not a list, set, sorted set or hash");
        }
        let mut builder = Builder::new(kind);
        elements
            .iter()
            .try_for_each(|element| builder.add(element))
            .ok_or("a score is not a number")?;
        match builder.finish()? {
            Read::Packed(packed) => Ok(Decoded::Collection { kind, packed }),
            Read::Timed(packed) => Ok(Decoded::TimedHash(packed)),
            Read::Empty => Err("a collection needs at least one element"),
            Read::TooLong => Err("the collection exceeds 512 MiB"),
        }
    }
}

/// A visitor for a stream entry's ID and field-value pairs.
type VisitEntry<'v> = dyn FnMut(EntryId, &mut dyn Iterator<Item = (&[u8], &[u8])>) + 'v;

/// A visitor for a consumer group's name, last delivered ID and consumers.
type VisitGroup<'v> =
    dyn FnMut(&[u8], EntryId, &mut dyn Iterator<Item = (&[u8], Vec<(EntryId, u32)>)>) + 'v;

/// The result of decoding a collection.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Read {
    /// Its packed elements.
    Packed(Vec<u8>),
    /// A packed hash with field expiry. Each value is prefixed with its expiry time.
    Timed(Vec<u8>),
    /// An empty collection, which no server stores.
    Empty,
    /// The collection exceeds the size limit and was skipped.
    TooLong,
}

/// An RDB encoding of a collection.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Form {
    /// A count followed by that many elements, or field-value pairs for a hash.
    Plain,
    ScoresInText,
    ScoresInDoubles,
    /// One string that contains a listpack, ziplist, zipmap or intset.
    Blob(Visit),
    /// A count followed by that many ziplists.
    Nodes,
    /// A count followed by that many nodes, each tagged as a plain element or a listpack.
    MarkedNodes,
    /// A stream of this RDB type; see [`super::stream`].
    Stream(u8),
    /// A count followed by (expiry time, field, value) triples.
    Timed(Since),
    /// One listpack of (field, value, expiry time) triples.
    TimedBlob(Since),
    /// A count followed by (field, value, expiry time) triples.
    TimedValkey,
    Template(TemplateForm),
}

/// The base of encoded field expiry times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Since {
    /// The Unix epoch.
    Epoch,
    /// The earliest expiry time, which precedes the fields.
    First,
}

/// Visits the elements of a listpack, ziplist, zipmap or intset.
type Visit = fn(&[u8], &mut dyn FnMut(&[u8]) -> Option<()>) -> Option<()>;

/// The value type and encoding of an RDB type byte. `None` unless it is a supported collection.
pub(super) fn form_of(number: u8, family: Family) -> Option<(Kind, Form)> {
    Type::ALL.iter().find_map(|value_type| {
        let form = with_type!(value_type, T => T::rdb_form(number, family))?;
        Some((value_type.kind(), form))
    })
}

/// The overhead charged per element while reading. It bounds the number of tiny elements, and keeps
/// a re-encoded collection within the maximum string length.
const ELEMENT_BYTES: usize = 16;

/// The initial capacity for the elements, which saves a small collection its reallocations.
const PACKED_BYTES_TYPICAL: usize = 1024;

pub(super) const INVALID_ENCODING: &str = "invalid collection encoding";
/// Node types of [`Form::MarkedNodes`].
const NODE_PLAIN: u64 = 1;
const NODE_PACKED: u64 = 2;
// Length bytes that denote special scores.
const SCORE_NAN: u8 = 253;
const SCORE_INFINITE: u8 = 254;
const SCORE_MINUS_INFINITE: u8 = 255;

/// Reads a whole collection. `text` is a scratch buffer for strings.
pub(super) fn read<R: BufRead>(
    source: &mut Source<R>,
    kind: Kind,
    form: Form,
    templates: &Templates,
    text: &mut Vec<u8>,
) -> Result<Read, ReadError> {
    let mut builder = Builder::new(kind);
    match form {
        Form::Stream(number) => {
            let stream = stream::read(source, number, NodeLimits::default(), text)?;
            let packed = stream.map(|stream| stream.pack(ConsumerTimes::Included));
            return Ok(packed.map_or(Read::TooLong, Read::Packed));
        }
        Form::Template(form) => {
            let all_fit = templates.read_hash(source, form, text, &mut |field, value| {
                builder.add(field);
                builder.add(value);
            })?;
            if !all_fit {
                builder.discard();
            }
        }
        Form::Blob(visit) => read_blob(source, visit, text, &mut builder)?,
        Form::Plain if kind == Kind::Hash => {
            members(source, Layout::Pairs, text, &mut builder)?;
        }
        Form::Plain => members(source, Layout::Plain, text, &mut builder)?,
        Form::ScoresInDoubles => members(source, Layout::Scored, text, &mut builder)?,
        Form::ScoresInText => {
            for _ in 0..source.length()? {
                scored_member(source, score_in_text, text, &mut builder)?;
            }
        }
        Form::Nodes => {
            for _ in 0..source.length()? {
                read_blob(source, ziplist::visit, text, &mut builder)?;
            }
        }
        Form::MarkedNodes => {
            for _ in 0..source.length()? {
                match source.length()? {
                    NODE_PLAIN => element(source, text, &mut builder)?,
                    NODE_PACKED => read_blob(source, listpack::visit, text, &mut builder)?,
                    _ => return source.damaged("unknown quicklist node type"),
                }
            }
        }
        Form::Timed(_) | Form::TimedBlob(_) | Form::TimedValkey => {
            timed_fields(source, form, text, &mut builder)?;
            return builder
                .finish_timed()
                .map_or_else(|error| source.damaged(error), Ok);
        }
    }
    builder
        .finish()
        .map_or_else(|error| source.damaged(error), Ok)
}

/// Reads one string and adds the elements encoded in it.
fn read_blob<R: BufRead>(
    source: &mut Source<R>,
    visit: Visit,
    text: &mut Vec<u8>,
    builder: &mut Builder,
) -> Result<(), ReadError> {
    read_blob_with(source, visit, text, builder, &mut Builder::add)
}

/// Like [`read_blob`], but passes the elements to `take` instead of [`Builder::add`].
fn read_blob_with<R: BufRead>(
    source: &mut Source<R>,
    visit: Visit,
    text: &mut Vec<u8>,
    builder: &mut Builder,
    take: &mut dyn FnMut(&mut Builder, &[u8]) -> Option<()>,
) -> Result<(), ReadError> {
    if !source.string(text)? {
        builder.discard();
        return Ok(());
    }
    visit(text, &mut |element| take(builder, element))
        .map_or_else(|| source.damaged(INVALID_ENCODING), Ok)
}

/// Reads hash fields with their values and expiry times.
fn timed_fields<R: BufRead>(
    source: &mut Source<R>,
    form: Form,
    text: &mut Vec<u8>,
    builder: &mut Builder,
) -> Result<(), ReadError> {
    let first = match form {
        Form::Timed(Since::First) | Form::TimedBlob(Since::First) => {
            u64::from_le_bytes(source.array()?)
        }
        _ => 0,
    };
    if let Form::TimedBlob(_) = form {
        // In this encoding the leading expiry time is only a scheduling hint, not a base.
        let mut parts = (Vec::new(), Vec::new(), 0);
        read_blob_with(
            source,
            listpack::visit,
            text,
            builder,
            &mut |builder, part| {
                match parts.2 {
                    0 => parts.0 = part.to_vec(),
                    1 => parts.1 = part.to_vec(),
                    _ => builder.add_field(
                        &parts.0,
                        &parts.1,
                        u64::try_from(number::parse_i64(part)?).ok()?,
                    ),
                }
                parts.2 = (parts.2 + 1) % 3;
                builder.is_half = parts.2 != 0;
                Some(())
            },
        )?;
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
        let fits = source.string(&mut field)? & source.string(text)?;
        if let Form::TimedValkey = form {
            // -1 means no expiry.
            at = u64::try_from(i64::from_le_bytes(source.array()?)).unwrap_or(0);
        }
        if fits {
            builder.add_field(&field, text, at);
        } else {
            builder.discard();
        }
    }
    Ok(())
}

/// Reads a count and that many members, each with what follows it in `layout`.
#[inline(always)]
fn members<R: BufRead>(
    source: &mut Source<R>,
    layout: Layout,
    text: &mut Vec<u8>,
    builder: &mut Builder,
) -> Result<(), ReadError> {
    let mut left = source.length()?;
    while left > 0 {
        source.read_buffered(|buffered| {
            let rest = builder.add_buffered(buffered, layout, &mut left);
            Some((buffered.len() - rest.len(), ()))
        })?;
        if left == 0 {
            break;
        }
        // The next member is long, compressed, invalid or not wholly buffered.
        match layout {
            Layout::Plain => element(source, text, builder)?,
            Layout::Pairs => (0..2).try_for_each(|_| element(source, text, builder))?,
            Layout::Scored => scored_member(source, score_in_double, text, builder)?,
        }
        left -= 1;
    }
    Ok(())
}

/// Reads one element of a list, a set or a hash.
fn element<R: BufRead>(
    source: &mut Source<R>,
    text: &mut Vec<u8>,
    builder: &mut Builder,
) -> Result<(), ReadError> {
    read_blob(source, |text, take| take(text), text, builder)
}

/// Reads a sorted set member and its score.
fn scored_member<R: BufRead>(
    source: &mut Source<R>,
    score: impl Fn(&mut Source<R>) -> Result<f64, ReadError>,
    text: &mut Vec<u8>,
    builder: &mut Builder,
) -> Result<(), ReadError> {
    if !source.string(text)? {
        builder.discard();
    }
    let score = score(source)?;
    if score.is_nan() {
        return source.damaged("a score is not a number");
    }
    builder.add_scored(text, score);
    Ok(())
}

fn score_in_double<R: BufRead>(source: &mut Source<R>) -> Result<f64, ReadError> {
    source.array().map(f64::from_le_bytes)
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
struct Builder {
    kind: Kind,
    packer: Packer,
    bytes: usize,
    is_too_long: bool,
    /// The member whose score comes next.
    first: Vec<u8>,
    /// A field or member still lacks its value or score.
    is_half: bool,
}

impl Builder {
    fn new(kind: Kind) -> Builder {
        Builder {
            kind,
            packer: Packer::with_capacity(PACKED_BYTES_TYPICAL),
            bytes: 0,
            is_too_long: false,
            first: Vec::new(),
            is_half: false,
        }
    }

    /// Marks the collection as too large and drops its elements. The remaining input is still
    /// parsed.
    fn discard(&mut self) {
        self.is_too_long = true;
        self.packer = Packer::default();
    }

    /// Adds an element. Hashes alternate fields and values, and sorted sets members and textual
    /// scores. `None` for an invalid score.
    #[inline]
    fn add(&mut self, element: &[u8]) -> Option<()> {
        if self.kind == Kind::SortedSet {
            return self.add_member_or_score(element);
        }
        self.is_half = self.kind == Kind::Hash && !self.is_half;
        let is_value = self.kind == Kind::Hash && !self.is_half;
        // The overhead is charged once per pair.
        let overhead_bytes = if is_value { 0 } else { ELEMENT_BYTES };
        if self.charge_exactly(element.len() + overhead_bytes) {
            if is_value {
                self.packer.push_value(element);
            } else {
                self.packer.push(element);
            }
        }
        Some(())
    }

    fn add_member_or_score(&mut self, element: &[u8]) -> Option<()> {
        self.is_half = !self.is_half;
        if self.is_half {
            self.first.clear();
            self.first.extend_from_slice(element);
        } else {
            let first = std::mem::take(&mut self.first);
            self.add_scored(&first, number::parse_f64(element)?);
            self.first = first;
        }
        Some(())
    }

    fn add_scored(&mut self, member: &[u8], score: f64) {
        if self.charge(member.len()) {
            self.packer.push_scored(member, score);
        }
    }

    /// Adds a field that expires at `at`, or never if `at` is zero.
    fn add_field(&mut self, field: &[u8], value: &[u8], at: u64) {
        if self.charge(field.len() + value.len()) {
            let deadline = (at > 0).then(|| Deadline(at).min(Deadline::MAX));
            self.packer
                .push_pair(field, &field_ttl::stored(value, deadline));
        }
    }

    fn charge(&mut self, bytes: usize) -> bool {
        self.charge_exactly(bytes + ELEMENT_BYTES)
    }

    #[inline]
    fn charge_exactly(&mut self, bytes: usize) -> bool {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes > STRING_BYTES_MAX && !self.is_too_long {
            self.discard();
        }
        !self.is_too_long
    }

    /// Like [`Builder::finish`], for a hash with field expiry.
    fn finish_timed(self) -> Result<Read, &'static str> {
        Ok(match self.finish()? {
            Read::Packed(packed) if field_ttl::ends_of(&Pack::trusted(&packed)).first.is_none() => {
                Read::Packed(field_ttl::without_deadlines(&packed))
            }
            Read::Packed(packed) => Read::Timed(packed),
            other => other,
        })
    }

    /// Validates and returns the collection.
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
            Kind::SortedSet => sorted(packed)
                .map(Read::Packed)
                .ok_or("duplicate sorted set member"),
            kind if Pack::check(kind, &packed) => Ok(Read::Packed(packed)),
            _ => Err("duplicate set member or hash field"),
        }
    }
}

/// Sorts the members by score, then lexicographically. `None` if there is a duplicate.
fn sorted(packed: Vec<u8>) -> Option<Vec<u8>> {
    if !Pack::check_unique(&packed, |_, rest| take_score(rest).map(drop)) {
        return None;
    }
    let pack = Pack::trusted(&packed);
    if pack
        .scored()
        .is_sorted_by_key(|(member, score)| (score, member))
    {
        return Some(packed);
    }
    let mut members = Vec::with_capacity(pack.len());
    members.extend(pack.scored());
    sort_by_score(&mut members);
    let mut packer = Packer::with_capacity(packed.len());
    members
        .iter()
        .for_each(|(member, score)| packer.push_scored(member, *score));
    Some(packer.finish())
}

#[cfg(test)]
mod tests;
