//! Runs a plan on one shard, in slices between which the index may change.
//!
//! The first phase collects candidates. Documents that are updated meanwhile become candidates too,
//! because they may have moved behind a scan's cursor. The second phase tests each candidate once,
//! and reads its row in the same slice. So a document that matches throughout is returned exactly
//! once, and every returned row matched the filter as it is returned.

use super::candidates::Candidates;
use super::corpus::CorpusCount;
use super::filter::Filter;
use super::group::Accumulator;
use super::plan::{Collector, Input};
use super::reader::Reader;
use super::row::Row;
use crate::index::visibility::Identity;
use crate::index::{DocId, View};
use crate::limits::{SLICE_UNITS, UNSLICED_UNITS_MAX};
use crate::{Index, Partial, Partitions, Plan, Source, Verb};
use roaring::RoaringBitmap;
use std::sync::Arc;
use store::{Error, Result};

/// The work units of looking up a key or building a row.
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
    /// Takes the place of `candidates` in the first pass of a ranked query.
    counting: Option<Box<CorpusCount>>,
    result: Partial,
    identity: Option<Identity>,
    /// The vector part of a hybrid query, once the text part is done.
    second: Option<Box<Execution<()>>>,
}

impl<T> Execution<T> {
    /// A query of the documents in `partitions` that `readable` allows.
    pub fn new(
        plan: Arc<Plan>,
        partitions: Partitions,
        readable: Option<KeyFilter>,
        context: T,
    ) -> Execution<T> {
        let result = Partial {
            partitions,
            ..Partial::for_plan(&plan)
        };
        Execution {
            context,
            plan,
            readable,
            candidates: None,
            counting: None,
            result,
            identity: None,
            second: None,
        }
    }

    /// Lets the index remember which documents `readable` allows. While `readable` lives, no other
    /// filter may have this identity.
    pub fn identify_reader(&mut self, identity: (usize, u16)) {
        self.identity = Some(identity);
    }

    /// The plan.
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Discards all progress. Required when the index is replaced by a new one.
    pub fn restart(&mut self) {
        self.candidates = None;
        self.counting = None;
        self.second = None;
        self.result = Partial {
            partitions: self.result.partitions,
            ..Partial::for_plan(&self.plan)
        };
    }

    /// Gives up the partitions outside `owned`. If there are any, the query starts over without
    /// them.
    pub fn restrict(&mut self, owned: Partitions) {
        if !(self.result.partitions & !owned).is_empty() {
            self.result.partitions = self.result.partitions & owned;
            self.restart();
        }
    }

    pub(crate) fn note_change(&mut self, id: DocId, is_new: bool) {
        self.second
            .iter_mut()
            .for_each(|second| second.note_change(id, is_new));
        self.counting
            .iter_mut()
            .filter(|_| is_new)
            .for_each(|counting| counting.forget(id));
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
        std::mem::take(&mut self.result.rows)
            .into_values()
            .map(|row| row.key)
            .collect()
    }

    /// The result, once [`Execution::step`] has returned true.
    pub fn take_result(&mut self) -> Partial {
        std::mem::take(&mut self.result)
    }

    /// Does one slice, and returns whether it was the last. [`Index::catch_up`] must have returned
    /// true for the same `source`.
    pub fn step(&mut self, index: &Index, source: &impl Source) -> Result<bool> {
        if self.second.is_none() && !self.step_own(index, source)? {
            return Ok(false);
        }
        let Some(hybrid) = self
            .plan
            .hybrid
            .as_ref()
            .filter(|_| !matches!(self.plan.collector, Collector::Corpus))
        else {
            return Ok(true);
        };
        let start = || {
            Box::new(Execution::new(
                hybrid.vector.clone(),
                self.result.partitions,
                self.readable.clone(),
                (),
            ))
        };
        let second = self.second.get_or_insert_with(start);
        let is_done = second.step_own(index, source)?;
        self.result.second = is_done.then(|| Box::new(second.take_result()));
        Ok(is_done)
    }

    fn step_own(&mut self, index: &Index, source: &impl Source) -> Result<bool> {
        let Execution {
            plan,
            readable,
            candidates,
            counting,
            result,
            identity,
            ..
        } = self;
        let index = &View::new(index, source);
        let filter = &plan.query.filter;
        let partitions = result.partitions;
        let knn_field = plan.query.knn.as_ref().map(|(_, center)| center.field);
        let is_visible = |id: DocId| {
            let document = &index.documents[id];
            partitions.contains(document.partition)
                && readable
                    .as_ref()
                    .is_none_or(|readable| readable(document.key()))
        };
        if matches!(plan.collector, Collector::Corpus) {
            let counting = counting.get_or_insert_with(|| {
                Box::new(CorpusCount::new(
                    index,
                    partitions,
                    readable.as_ref(),
                    *identity,
                ))
            });
            let is_done = counting.step(index, &plan.query.words, partitions, readable.as_ref());
            if is_done {
                let accumulators = counting
                    .corpus
                    .counts()
                    .map(Accumulator::counting)
                    .collect();
                result.insert(
                    Vec::new(),
                    Row {
                        accumulators,
                        ..Row::default()
                    },
                    1,
                )?;
            }
            return Ok(is_done);
        }
        let candidates = candidates.get_or_insert_with(|| Candidates::new(index, &plan.query));
        let mut units = 0;
        let cost = 1 + filter.cost(index);
        let scoring = plan.needed_scoring();
        let words_cost = scoring.map_or(0, |scoring| scoring.cost(&plan.query.words));
        let markup_cost = if plan.markup.is_empty() {
            0
        } else {
            plan.query.words.iter().map(|word| word.cost()).sum()
        };
        // One document cannot be split into slices.
        let document_cost_max =
            UNSLICED_UNITS_MAX / (filter.scan_cost(index) + words_cost + markup_cost).max(1);
        candidates.collect(index, &mut units, &|id, units| {
            is_visible(id)
                && (matches!(filter, Filter::All)
                    || index.documents[id].cost() > document_cost_max
                    || {
                        *units += cost * index.documents[id].cost();
                        !filter.select(index, &[id].into()).is_empty()
                    })
        });
        if !candidates.is_complete() {
            return Ok(false);
        }
        let row_cost = row_cost(plan, index, result);
        let cost = cost + words_cost + markup_cost;
        let mut batch = RoaringBitmap::new();
        let mut taken = 0;
        for id in &candidates.ids {
            let document = index.documents.get(id);
            if document.is_some_and(|document| {
                knn_field.is_none_or(|field| document.value(field).is_some())
            }) && is_visible(id)
            {
                if index.documents[id].cost() > document_cost_max {
                    let key = index.documents[id].key().escape_ascii();
                    return Err(Error::too_large(format!(
                        "the query has too many patterns, words or vertices for the size of '{key}'"
                    )));
                }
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
        let scores = scoring
            .map(|scoring| scoring.score(index, filter, &matches))
            .unwrap_or_default();
        candidates.ids |= Reader {
            plan,
            index,
            source,
            scores,
        }
        .collect(&matches, result)?;
        Ok(candidates.ids.is_empty())
    }
}

/// The work units of collecting one match.
fn row_cost(plan: &Plan, index: &Index, result: &Partial) -> usize {
    let is_filling = matches!(
        plan.collector,
        Collector::Top(_, count) if count - result.rows.len() > SLICE_UNITS / ROW_UNITS
    );
    let distances = plan
        .query
        .vectors
        .iter()
        .map(|query| index.vectors(query.field).cost())
        .sum::<usize>();
    let is_stored = |(column, _): &(usize, bool)| {
        matches!(plan.inputs[*column], Input::Field(_) | Input::Folded(_))
    };
    let sorts_by_stored =
        matches!(&plan.collector, Collector::Top(order, _) if order.iter().any(is_stored));
    distances
        + if is_filling || sorts_by_stored || plan.verb != Verb::Search {
            ROW_UNITS
        } else {
            0
        }
}
