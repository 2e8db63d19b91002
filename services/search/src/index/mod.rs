//! One shard's part of an index.
//!
//! Every change goes through [`Index::begin_refresh`], which makes a document equal to its key as
//! it is now. It is idempotent, so a backfill needs no coordination with concurrent writes.

pub(crate) mod documents;
pub(crate) mod extract;
pub(crate) mod graph;
pub(crate) mod hnsw;
mod retries;
mod slots;
pub(crate) mod terms;
pub(crate) mod vectors;
pub(crate) mod visibility;

use crate::geo::Point;
use crate::info::Stats;
use crate::limits::{NAME_BYTES_MAX, SLICE_UNITS, UNIT_BYTES};
use crate::schema::Kind;
use crate::source::{self, Addresses, NoAddresses, Stored};
use crate::text::language::Language;
use crate::{Execution, Hash, KeyFilter, Partial, Partitions, Schema, Source};
use documents::{Documents, cells};
use extract::{Extracted, each_term};
use hnsw::Vectors;
use retries::Retries;
use roaring::RoaringBitmap;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use terms::Terms;
use vectors::{Lookup, NewVector};
use visibility::Visibilities;

pub(crate) type DocId = u32;

/// Documents ordered by a number, a place or a time.
pub(crate) type Ordered = BTreeSet<(u64, DocId)>;

/// An entry's share of an [`Ordered`], at the average fill.
const ORDERED_ENTRY_BYTES: usize = 32;
/// The work units of updating one posting or tree.
const UPDATE_UNITS: usize = 8;
const POSTPONED_BYTES_MAX: usize = 1 << 20;
const SCRATCH_BYTES_KEPT: usize = 4096;

/// The documents of one shard, with a search structure per field.
///
/// The methods that change it take the `running` queries, which must learn of the documents that
/// change under them.
pub struct Index {
    schema: Arc<Schema>,
    pub(crate) documents: Documents,
    fields: Vec<FieldIndex>,
    expiries: Ordered,
    retries: Retries,
    pub(crate) visibilities: Visibilities,
    /// The partitions left to backfill, each with its scan cursor.
    backfill: VecDeque<(u8, u32)>,
    /// The documents of replaced partitions, which must be rechecked.
    stale: RoaringBitmap,
    failures: u64,
    last_failure: Option<(Vec<u8>, String)>,
    scratch: Vec<u8>,
}

/// An index with the source of its vectors, as a query slice sees it.
pub(crate) struct View<'a> {
    index: &'a Index,
    pub(crate) lookup: Lookup<'a>,
}

impl<'a> View<'a> {
    pub(crate) fn new(index: &'a Index, source: &'a dyn Addresses) -> View<'a> {
        View {
            index,
            lookup: Lookup::new(&index.documents, source),
        }
    }
}

impl std::ops::Deref for View<'_> {
    type Target = Index;

    fn deref(&self) -> &Index {
        self.index
    }
}

enum FieldIndex {
    Terms(Terms),
    Numbers(Ordered),
    Vectors(Box<Vectors>),
}

impl FieldIndex {
    fn has_unfinished_change(&self) -> bool {
        matches!(self, FieldIndex::Terms(terms) if terms.has_unfinished_change())
    }

    fn unfinished_terms(&mut self) -> Option<&mut Terms> {
        match self {
            FieldIndex::Terms(terms) if terms.has_unfinished_change() => Some(terms),
            _ => None,
        }
    }
}

impl Index {
    /// An index whose backfill has yet to run. `seed` must be secret.
    pub fn new(schema: Arc<Schema>, seed: u64) -> Index {
        let fields = schema.fields.iter().map(|field| match field.kind {
            Kind::Text if !field.has("NOSTEM") => {
                FieldIndex::Terms(Terms::new(schema.language, field.has("PHONETIC")))
            }
            Kind::Text | Kind::Tag(_) => {
                FieldIndex::Terms(Terms::new(Language::NONE, field.has("PHONETIC")))
            }
            Kind::Numeric | Kind::Geo | Kind::Shape { .. } => FieldIndex::Numbers(Ordered::new()),
            Kind::Vector(options) => {
                FieldIndex::Vectors(Box::new(Vectors::new(&field.identifier, options)))
            }
        });
        Index {
            fields: fields.collect(),
            schema,
            documents: Documents::new(seed),
            expiries: Ordered::new(),
            retries: Retries::default(),
            visibilities: Visibilities::default(),
            backfill: (0..=u8::MAX).map(|partition| (partition, 0)).collect(),
            stale: RoaringBitmap::new(),
            failures: 0,
            last_failure: None,
            scratch: Vec::new(),
        }
    }

    /// The definition.
    pub fn schema(&self) -> &Arc<Schema> {
        &self.schema
    }

    /// Adds, updates or removes the document of a key that may have changed. Returns the work
    /// units.
    pub fn refresh<T>(
        &mut self,
        source: &impl Source,
        key: &[u8],
        running: &mut [Execution<T>],
    ) -> usize {
        let units = self.begin_refresh(source, key, running);
        for terms in self
            .fields
            .iter_mut()
            .filter_map(FieldIndex::unfinished_terms)
        {
            terms.advance(usize::MAX);
        }
        units
    }

    /// Like [`Index::refresh`], but may leave the terms of a long text to [`Index::catch_up`].
    pub fn begin_refresh<T>(
        &mut self,
        source: &impl Source,
        key: &[u8],
        running: &mut [Execution<T>],
    ) -> usize {
        if !self.schema.covers(key) {
            return 1;
        }
        let known = self.documents.find(key);
        let mut cells = std::mem::take(&mut self.scratch);
        let mut units =
            UPDATE_UNITS * (self.fields.len() + known.map_or(0, |id| self.documents[id].cost()));
        let mut retry_at = None;
        let old = known.map(|id| &self.documents[id]);
        let units_before = source.path_units();
        let read = source::load(source, &self.schema, key).and_then(|stored| {
            let is_wanted = self
                .schema
                .condition
                .as_ref()
                .map_or(Ok(true), |condition| {
                    condition.accepts(key, &stored, &mut units)
                });
            let read = is_wanted.and_then(|is_wanted| {
                is_wanted
                    .then(|| extract::read(&self.schema, key, &stored, old, &mut cells))
                    .transpose()
            });
            if let (Stored::Hash(hash), Err(_) | Ok(None)) = (&stored, &read) {
                retry_at = self
                    .schema
                    .identifiers()
                    .filter_map(|name| hash.field(name.as_bytes())?.1)
                    .min();
            }
            read.unwrap_or_else(|error| {
                self.failures += 1;
                self.last_failure =
                    (key.len() <= NAME_BYTES_MAX).then(|| (key.to_vec(), error.message));
                None
            })
        });
        units += source.path_units() - units_before;
        self.retries.set(key, retry_at);
        // Queries wait for unfinished changes, so a stream of long texts would starve them.
        let may_pause = running.is_empty();
        let old_length = old.map(|document| document.length);
        if let Some(Extracted {
            partition,
            vectors,
            expires_at,
            length,
        }) = read
        {
            units += (UPDATE_UNITS * cells.len()
                + vectors
                    .iter()
                    .map(|vector| size_of_val(&*vector.components))
                    .sum::<usize>())
                / UNIT_BYTES;
            let id = known.unwrap_or_else(|| self.documents.insert(key, partition));
            self.reindex(source, id, &cells, vectors, expires_at, may_pause);
            self.documents.update(id, &cells, expires_at, length);
            if old_length != Some(length) {
                self.visibilities.forget(id, old_length.unwrap_or(0));
            }
            running
                .iter_mut()
                .for_each(|query| query.note_change(id, known.is_none()));
        } else if let Some(id) = known {
            self.reindex(source, id, &[], Vec::new(), u64::MAX, may_pause);
            self.documents.remove(id);
            self.visibilities.forget(id, old_length.unwrap_or(0));
        }
        cells.clear();
        cells.shrink_to(SCRATCH_BYTES_KEPT);
        self.scratch = cells;
        units
    }

    /// Leaves a changed key to [`Index::catch_up`], so that costly documents are spread over
    /// slices. Returns false if too many wait already.
    pub fn postpone(&mut self, key: &[u8]) -> bool {
        let has_room = self.retries.bytes() < POSTPONED_BYTES_MAX;
        if has_room && self.schema.covers(key) {
            self.retries.set(key, Some(0));
        }
        has_room
    }

    /// Applies the difference between a document's stored cells and `new` to the search structures.
    fn reindex(
        &mut self,
        source: &dyn Addresses,
        id: DocId,
        new: &[u8],
        vectors: Vec<NewVector>,
        expires_at: u64,
        may_pause: bool,
    ) {
        let document = &self.documents[id];
        let mut vectors = vectors.into_iter();
        let lookup = Lookup::new(&self.documents, source);
        let key = cells(new).next().flatten().unwrap_or_default();
        let changes = cells(document.encoded()).zip(cells(new)).skip(1);
        for ((index, field), (old, new)) in
            self.fields.iter_mut().zip(&self.schema.fields).zip(changes)
        {
            let both = [old, new].map(Option::unwrap_or_default);
            match index {
                FieldIndex::Vectors(index) => {
                    index.replace(lookup, id, key, new.and_then(|_| vectors.next()))
                }
                _ if old == new
                    || field.has("NOINDEX")
                    || matches!(field.kind, Kind::Shape { .. }) => {}
                FieldIndex::Terms(terms) if !matches!(field.kind, Kind::Tag(_)) => {
                    terms.replace_text(id, both, may_pause)
                }
                FieldIndex::Terms(terms) => {
                    each_term(field.kind, both[0], |term| terms.remove(id, term));
                    each_term(field.kind, both[1], |term| terms.insert(id, term));
                }
                FieldIndex::Numbers(keys) if field.kind == Kind::Geo => reorder(
                    keys,
                    id,
                    both.map(|cell| Point::decode_all(cell).map(Point::key)),
                ),
                FieldIndex::Numbers(keys) => reorder(
                    keys,
                    id,
                    both.map(|cell| documents::numbers(cell).map(ordinal)),
                ),
            }
        }
        if document.expires_at != expires_at {
            reorder(
                &mut self.expiries,
                id,
                [document.expires_at, expires_at].map(|time| (time != u64::MAX).then_some(time)),
            );
        }
    }

    /// Notes that all keys of a partition arrived or left at once.
    pub fn replace_partition<T>(&mut self, partition: u8, running: &mut [Execution<T>]) {
        self.backfill.retain(|(other, _)| *other != partition);
        self.backfill.push_back((partition, 0));
        self.stale |= self.documents.ids_in(partition);
        running
            .iter_mut()
            .for_each(|query| query.restrict(!Partitions::from_iter([partition])));
    }

    /// Does a slice of backfill and expiry. Returns whether the index is complete and current, as a
    /// query step requires.
    pub fn catch_up<T>(&mut self, source: &impl Source, running: &mut [Execution<T>]) -> bool {
        let mut units = 0;
        while units < SLICE_UNITS {
            if let Some(terms) = self
                .fields
                .iter_mut()
                .find_map(FieldIndex::unfinished_terms)
            {
                terms.advance(SLICE_UNITS);
                return false;
            }
            units += 1;
            let recheck = if let Some(id) = self.stale.max() {
                self.stale.remove(id);
                self.documents.get(id).map(|_| id)
            } else if let Some((partition, cursor)) = self.backfill.pop_front() {
                if let Some(next) = source.scan(partition, cursor, &mut |key| {
                    units += self.begin_refresh(source, key, running)
                }) {
                    self.backfill.push_front((partition, next));
                }
                None
            } else if let Some(key) = self.retries.first_due(source.now()) {
                units += self.begin_refresh(source, &key, running);
                None
            } else {
                // The shard reports an expiry only when it frees the data, which may be much later.
                let Some((_, id)) = self
                    .expiries
                    .first()
                    .filter(|(time, _)| *time <= source.now())
                else {
                    return true;
                };
                Some(*id)
            };
            if let Some(key) = recheck.map(|id| self.documents[id].key().to_vec()) {
                units += self.begin_refresh(source, &key, running);
            }
        }
        false
    }

    /// Adds a slice of pending vectors to their graphs.
    pub fn link_vectors(&mut self) {
        self.link_through(&NoAddresses);
    }

    /// Like [`Index::link_vectors`], for a source with addresses. [`Index::catch_up`] must have
    /// returned true for it.
    pub fn link_vectors_of(&mut self, source: &impl Source) {
        self.link_through(source);
    }

    fn link_through(&mut self, source: &dyn Addresses) {
        let mut units = 0;
        let lookup = Lookup::new(&self.documents, source);
        for field in &mut self.fields {
            while let FieldIndex::Vectors(vectors) = field
                && units < SLICE_UNITS
                && let Some(spent) = vectors.link_next(lookup)
            {
                units += spent;
            }
        }
    }

    /// Whether [`Index::catch_up`] or [`Index::link_vectors`] has work, even without a query.
    pub fn has_work(&self) -> bool {
        !self.backfill.is_empty()
            || !self.stale.is_empty()
            || self.retries.is_due(0)
            || self.fields.iter().any(FieldIndex::has_unfinished_change)
            || self.pending_vectors() > 0
    }

    /// Whether [`Index::catch_up`] will scan for documents next, and so may need more memory.
    pub fn is_backfilling(&self) -> bool {
        self.stale.is_empty() && !self.backfill.is_empty()
    }

    /// The completed fraction of the backfill.
    pub fn progress(&self) -> f64 {
        1.0 - self.backfill.len().max(usize::from(!self.stale.is_empty())) as f64 / 256.0
    }

    fn pending_vectors(&self) -> u64 {
        self.fields
            .iter()
            .map(|field| {
                if let FieldIndex::Vectors(vectors) = field {
                    vectors.pending().len()
                } else {
                    0
                }
            })
            .sum()
    }

    /// The estimated memory. O(fields).
    pub fn bytes(&self) -> usize {
        let fields = self.fields.iter().map(|field| match field {
            FieldIndex::Terms(terms) => terms.bytes(),
            FieldIndex::Numbers(numbers) => numbers.len() * ORDERED_ENTRY_BYTES,
            FieldIndex::Vectors(vectors) => vectors.bytes(),
        });
        self.documents.bytes()
            + self.visibilities.bytes(self.documents.len())
            + self.retries.bytes()
            + self.expiries.len() * ORDERED_ENTRY_BYTES
            + fields.sum::<usize>()
    }

    /// The mean memory of a document, or zero if there is none.
    pub fn document_bytes(&self) -> usize {
        self.bytes().checked_div(self.documents.len()).unwrap_or(0)
    }

    /// This shard's input to [`crate::describe`].
    pub fn stats(&self, readable: Option<&KeyFilter>) -> Partial {
        let stats = Stats {
            shards: 1,
            progress: self.progress(),
            bytes: self.bytes() as u64,
            pending_vectors: self.pending_vectors(),
            failures: self.failures,
            last_failure: self
                .last_failure
                .clone()
                .filter(|(key, _)| readable.is_none_or(|readable| readable(key))),
        };
        Partial {
            total: self.documents.len() as u64,
            stats,
            ..Partial::default()
        }
    }

    /// Frees about one allocation per step, so that dropping a large index does not stall its
    /// thread.
    pub fn into_garbage(self) -> Box<dyn Iterator<Item = ()> + Send> {
        let fields = self
            .fields
            .into_iter()
            .chain([FieldIndex::Numbers(self.expiries)]);
        Box::new(
            self.documents
                .into_garbage()
                .chain(self.retries.into_garbage())
                .chain(
                    fields.flat_map(|field| -> Box<dyn Iterator<Item = ()> + Send> {
                        match field {
                            FieldIndex::Terms(terms) => Box::new(terms.into_garbage()),
                            FieldIndex::Numbers(numbers) => Box::new(numbers.into_iter().map(drop)),
                            FieldIndex::Vectors(vectors) => Box::new(vectors.into_garbage()),
                        }
                    }),
                ),
        )
    }

    pub(crate) fn terms(&self, field: usize) -> &Terms {
        let FieldIndex::Terms(terms) = &self.fields[field] else {
            unreachable!("the parser checks field types")
        };
        terms
    }

    pub(crate) fn numbers(&self, field: usize) -> &Ordered {
        let FieldIndex::Numbers(numbers) = &self.fields[field] else {
            unreachable!("the parser checks field types")
        };
        numbers
    }

    pub(crate) fn vectors(&self, field: usize) -> &Vectors {
        let FieldIndex::Vectors(vectors) = &self.fields[field] else {
            unreachable!("the parser checks field types")
        };
        vectors
    }
}

fn reorder(ordered: &mut Ordered, id: DocId, [old, new]: [impl IntoIterator<Item = u64>; 2]) {
    old.into_iter()
        .for_each(|old| _ = ordered.remove(&(old, id)));
    ordered.extend(new.into_iter().map(|new| (new, id)));
}

/// An integer that sorts like `number`. Both zeros map to the same one.
pub(crate) fn ordinal(number: f64) -> u64 {
    let bits = (number + 0.0).to_bits();
    if bits >> 63 == 0 {
        bits | (1 << 63)
    } else {
        !bits
    }
}

/// The inverse of [`ordinal`].
pub(crate) fn from_ordinal(ordinal: u64) -> f64 {
    f64::from_bits(if ordinal >> 63 == 1 {
        ordinal ^ (1 << 63)
    } else {
        !ordinal
    })
}

/// What the allocator takes for a request: it has four size classes per power of two.
fn allocation_bytes(requested: usize) -> usize {
    // Above 1 KiB, mimalloc adds room for alignment, so a vector of 384 dimensions spills into the
    // next class.
    let requested = requested + usize::from(requested > 1024 && !requested.is_power_of_two());
    requested.next_multiple_of((requested.next_power_of_two() / 8).max(16))
}
