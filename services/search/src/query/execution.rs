//! Runs a plan on one shard, in slices between which the index may change.
//!
//! The first phase collects candidates. Documents that are updated meanwhile become candidates too, because they may have moved
//! behind a scan's cursor. The second phase tests each candidate once, and reads its row in the same slice. So a document that
//! matches throughout is returned exactly once, and every returned row matched the filter as it is returned.

use super::candidates::Candidates;
use super::filter::Filter;
use super::partial::{check_size, push_sort_key};
use super::plan::{Collector, Input, Order};
use super::row::{Cell, Row};
use crate::index::DocId;
use crate::index::documents::number_of;
use crate::limits::{SLICE_UNITS, UNIT_BYTES};
use crate::{Hash, Index, Partial, Partitions, Plan, Source, Verb};
use roaring::RoaringBitmap;
use std::cell::LazyCell;
use std::sync::Arc;
use store::Result;

/// The work units of looking up a hash or building a row.
const ROW_UNITS: usize = 8;

/// Whether the caller may read a key.
pub type KeyFilter = Arc<dyn Fn(&[u8]) -> bool + Send + Sync>;

/// A query in progress on one shard.
pub struct Execution<T> {
    /// The caller's own data, such as where to reply.
    pub context: T,
    plan: Arc<Plan>,
    readable: Option<KeyFilter>,
    /// `None` before the first step.
    candidates: Option<Candidates>,
    result: Partial,
}

impl<T> Execution<T> {
    /// A query of the documents in `partitions` that `readable` allows.
    pub fn new(plan: Arc<Plan>, partitions: Partitions, readable: Option<KeyFilter>, context: T) -> Execution<T> {
        Execution { context, plan, readable, candidates: None, result: Partial { partitions, ..Partial::default() } }
    }

    /// The plan.
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Discards all progress. Required when the index is replaced by a new one.
    pub fn restart(&mut self) {
        self.candidates = None;
        self.result = Partial { partitions: self.result.partitions, ..Partial::default() };
    }

    /// Gives up the partitions outside `owned`. If there are any, the query starts over without them.
    pub fn restrict(&mut self, owned: Partitions) {
        if !(self.result.partitions & !owned).is_empty() {
            self.result.partitions = self.result.partitions & owned;
            self.restart();
        }
    }

    pub(crate) fn note_change(&mut self, id: DocId, is_new: bool) {
        match &mut self.candidates {
            Some(candidates) if !candidates.is_complete() => _ = candidates.ids.insert(id),
            // The key may have been counted under its previous ID.
            Some(candidates) if is_new => _ = candidates.ids.remove(id),
            _ => {}
        }
    }

    /// Removes the rows collected so far, and returns their keys.
    pub fn take_keys(&mut self) -> Vec<Vec<u8>> {
        self.result.bytes = 0;
        std::mem::take(&mut self.result.rows).into_values().map(|row| row.key).collect()
    }

    /// The result, once [`Execution::step`] has returned true.
    pub fn take_result(&mut self) -> Partial {
        std::mem::take(&mut self.result)
    }

    /// Does one slice, and returns whether it was the last. [`Index::catch_up`] must have returned true for the same `source`.
    pub fn step(&mut self, index: &Index, source: &impl Source) -> Result<bool> {
        let Execution { plan, readable, candidates, result, .. } = self;
        let (filter, partitions) = (&plan.query.filter, result.partitions);
        let candidates = candidates.get_or_insert_with(|| Candidates::new(index, &plan.query));
        let knn_field = plan.query.knn.as_ref().map(|(_, center)| center.field);
        let is_visible = |id: DocId| {
            let document = &index.documents[id];
            partitions.contains(document.partition) && readable.as_ref().is_none_or(|readable| readable(document.key()))
        };
        let (mut units, cost) = (0, 1 + filter.cost(index));
        candidates.collect(index, &mut units, &|id, units| {
            is_visible(id)
                && (matches!(filter, Filter::All) || {
                    *units += cost * index.documents[id].cost();
                    !filter.select(index, &[id].into()).is_empty()
                })
        });
        if !candidates.is_complete() {
            return Ok(false);
        }
        let row_cost = row_cost(plan, index, result);
        let (mut batch, mut taken) = (RoaringBitmap::new(), 0);
        for id in &candidates.ids {
            let document = index.documents.get(id);
            if document.is_some_and(|document| knn_field.is_none_or(|field| document.value(field).is_some())) && is_visible(id) {
                batch.insert(id);
            }
            taken += 1;
            units += row_cost + cost * document.map_or(1, |document| document.cost());
            if units >= SLICE_UNITS {
                break;
            }
        }
        candidates.ids.remove_smallest(taken);
        let matches = filter.select(index, &batch);
        let postponed = Reader { plan, index, source }.collect(&matches, result)?;
        result.total += matches.len() - postponed.len();
        candidates.ids |= postponed;
        Ok(candidates.ids.is_empty())
    }
}

/// The work units of collecting one match.
fn row_cost(plan: &Plan, index: &Index, result: &Partial) -> usize {
    let is_filling = matches!(plan.collector, Collector::Top(_, count) if count - result.rows.len() > SLICE_UNITS / ROW_UNITS);
    let distances = plan.query.vectors.iter().map(|query| index.vectors(query.field).options.cost()).sum::<usize>();
    distances + if is_filling || plan.verb != Verb::Search { ROW_UNITS } else { 0 }
}

/// Reads the columns of documents.
struct Reader<'a, S> {
    plan: &'a Plan,
    index: &'a Index,
    source: &'a S,
}

impl<S: Source> Reader<'_, S> {
    /// Adds matches to the result. Returns those left for the next slice because the others were large.
    fn collect(&self, matches: &RoaringBitmap, result: &mut Partial) -> Result<RoaringBitmap> {
        const SLICE_BYTES: usize = 4 * SLICE_UNITS * UNIT_BYTES;
        let (mut key, mut bytes, mut best, mut rest) = (Vec::new(), 0, Vec::new(), matches.iter());
        while bytes < SLICE_BYTES
            && let Some(id) = rest.next()
        {
            match &self.plan.collector {
                Collector::Top(_, 0) => return Ok(RoaringBitmap::new()),
                Collector::Top(order, count) => {
                    self.sort_key(id, order, &mut key)?;
                    best.extend(result.admits(&key, *count).then(|| (key.clone(), id)));
                }
                Collector::Groups(by) => {
                    let hash = LazyCell::new(|| self.source.hash(self.index.documents[id].key()));
                    result.accumulate(by, |column| self.cell(id, column, || hash.as_ref()), &mut key)?;
                }
            }
            bytes += key.len();
        }
        let mut postponed: RoaringBitmap = rest.collect();
        if let Collector::Top(_, count) = self.plan.collector {
            // Best first, so that no row is read only to be displaced by another of this batch.
            best.sort_unstable();
            bytes = 0;
            for (key, id) in best {
                if !result.admits(&key, count) {
                    break;
                } else if bytes >= SLICE_BYTES {
                    postponed.insert(id);
                } else {
                    let row = self.row(id)?;
                    bytes += row.bytes();
                    result.insert(key, row, count)?;
                }
            }
        }
        Ok(postponed)
    }

    fn sort_key(&self, id: DocId, order: &Order, sort_key: &mut Vec<u8>) -> Result<()> {
        let key = self.index.documents[id].key();
        let hash = LazyCell::new(|| self.source.hash(key));
        sort_key.clear();
        push_sort_key(order, |column| self.cell(id, column, || hash.as_ref()), sort_key)?;
        sort_key.extend_from_slice(key);
        Ok(())
    }

    fn row(&self, id: DocId) -> Result<Row> {
        let key = self.index.documents[id].key();
        let hash = LazyCell::new(|| self.source.hash(key));
        let (mut row, mut bytes) = (Row { key: key.to_vec(), ..Row::default() }, 0);
        for column in 0..self.plan.inputs.len() {
            let cell = self.cell(id, column, || hash.as_ref());
            bytes += cell.bytes();
            check_size(bytes)?;
            row.cells.push(cell.map(Vec::from));
        }
        if self.plan.loads_all
            && let Some(hash) = &*hash
        {
            hash.each(&mut |name, value| {
                bytes += Row::field_bytes(name, value);
                let fits = check_size(bytes).is_ok();
                row.content.extend(fits.then(|| (name.to_vec(), value.to_vec())));
                fits
            });
        }
        check_size(bytes).map(|()| row)
    }

    fn cell<'a, H: Hash + 'a>(&'a self, id: DocId, column: usize, hash: impl FnOnce() -> Option<&'a H>) -> Cell<&'a [u8]> {
        let document = &self.index.documents[id];
        let cell = match &self.plan.inputs[column] {
            Input::Key => Some(Cell::Bytes(document.key())),
            Input::Text(field) => document.value(*field).map(Cell::Bytes),
            Input::Number(field) => document.value(*field).map(number_of).map(Cell::Number),
            Input::Distance(query) => query.distance(self.index, id).map(Cell::Distance),
            Input::Stored(name) => hash().and_then(|hash| hash.field(name.as_bytes())).map(|(value, _)| Cell::Bytes(value)),
        };
        cell.unwrap_or(Cell::Missing)
    }
}
