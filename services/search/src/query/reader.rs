//! Reads the columns of a shard's matches, and adds them to its partial result.

use super::partial::{check_size, push_sort_key};
use super::plan::{Collector, Input, Order};
use super::row::{Budget, Cell, Row, Value};
use super::score::Scores;
use super::summary::Origin;
use crate::index::documents::{items, numbers};
use crate::index::extract::{PAYLOAD_CELL, each_term};
use crate::index::{DocId, View};
use crate::limits::{PROCESSING_FACTOR, SLICE_UNITS, UNIT_BYTES};
use crate::schema::Kind;
use crate::source::{self, JsonFormat, Stored};
use crate::text::{self, fold_case};
use crate::{Hash, Partial, Plan, Source, Verb};
use roaring::RoaringBitmap;
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use store::Result;

/// How much a slice copies.
const SLICE_BYTES: usize = 4 * SLICE_UNITS * UNIT_BYTES;

pub(super) struct Reader<'a, S> {
    pub(super) plan: &'a Plan,
    pub(super) index: &'a View<'a>,
    pub(super) source: &'a S,
    pub(super) scores: Scores,
}

impl<S: Source> Reader<'_, S> {
    /// Adds matches to the result and its total. Returns those left for the next slice because the
    /// others were large.
    pub(super) fn collect(
        &self,
        matches: &RoaringBitmap,
        result: &mut Partial,
    ) -> Result<RoaringBitmap> {
        let mut key = Vec::new();
        let mut bytes = 0;
        let mut best = Vec::new();
        let mut rest = matches.iter();
        let factor = if self.plan.schema.is_json || !self.plan.markup.is_empty() {
            PROCESSING_FACTOR
        } else {
            1
        };
        let mut rejected = 0;
        let units_before = self.source.path_units();
        let is_spent = |units_before: usize| self.source.path_units() - units_before >= SLICE_UNITS;
        while bytes < SLICE_BYTES
            && !is_spent(units_before)
            && let Some(id) = rest.next()
        {
            let budget = &mut Budget::default();
            match &self.plan.collector {
                _ if !self.plan.row_steps.is_empty() => {
                    let row = self.row(id)?;
                    bytes += factor * row.bytes();
                    rejected += u64::from(!self.collect_computed(row, result, budget)?);
                }
                Collector::Top(_, 0) | Collector::Corpus => {}
                Collector::Top(order, count) => {
                    self.sort_key(id, order, &mut key)?;
                    best.extend(result.admits(&key, *count).then(|| (key.clone(), id)));
                    bytes += key.len();
                }
                Collector::Groups(by) => {
                    let stored = LazyCell::new(|| self.load(id));
                    bytes += by.accumulate(
                        result,
                        |column| self.cell(id, column, || stored.as_ref()),
                        Origin {
                            position: 0,
                            key: self.index.documents[id].key(),
                        },
                        budget,
                    )?;
                }
            }
            bytes += budget.spent * SLICE_BYTES / SLICE_UNITS;
        }
        let mut postponed: RoaringBitmap = rest.collect();
        if let Collector::Top(_, count) = self.plan.collector {
            // Best first, so that no row is read only to be displaced by another of this batch.
            best.sort_unstable();
            let units_before = self.source.path_units();
            bytes = 0;
            for (key, id) in best {
                if !result.admits(&key, count) {
                    break;
                } else if bytes >= SLICE_BYTES || is_spent(units_before) {
                    postponed.insert(id);
                } else {
                    let mut row = self.row(id)?;
                    bytes += factor * row.bytes();
                    self.mark_up(&mut row)?;
                    result.insert(key, row, count)?;
                }
            }
        }
        result.total += matches.len() - postponed.len() - rejected;
        Ok(postponed)
    }

    /// Runs the shard's `APPLY` and `FILTER` steps on a row, and collects it if it passes. Returns
    /// whether it did.
    fn collect_computed(
        &self,
        mut row: Row,
        result: &mut Partial,
        budget: &mut Budget,
    ) -> Result<bool> {
        let mut bytes = 0;
        for step in &self.plan.row_steps {
            if !step.run(&mut row, &mut bytes, budget)? {
                return Ok(false);
            }
        }
        let cell = |column: usize| Ok(row.cells[column].map(|bytes| bytes));
        match &self.plan.collector {
            Collector::Top(order, count) => {
                let mut key = Vec::new();
                push_sort_key(order, cell, &mut key)?;
                key.extend_from_slice(&row.key);
                if result.admits(&key, *count) {
                    result.insert(key, row, *count)?;
                }
            }
            Collector::Groups(by) => {
                let origin = Origin {
                    position: 0,
                    key: &row.key,
                };
                by.accumulate(result, cell, origin, budget)?;
            }
            Collector::Corpus => {}
        }
        Ok(true)
    }

    fn load(&self, id: DocId) -> Option<Stored<'_, impl Hash>> {
        source::load(
            self.source,
            &self.plan.schema,
            self.index.documents[id].key(),
        )
    }

    fn sort_key(&self, id: DocId, order: &Order, sort_key: &mut Vec<u8>) -> Result<()> {
        let stored = LazyCell::new(|| self.load(id));
        sort_key.clear();
        push_sort_key(
            order,
            |column| self.cell(id, column, || stored.as_ref()),
            sort_key,
        )?;
        sort_key.extend_from_slice(self.index.documents[id].key());
        Ok(())
    }

    fn row(&self, id: DocId) -> Result<Row> {
        let stored = LazyCell::new(|| self.load(id));
        let mut row = Row {
            key: self.index.documents[id].key().to_vec(),
            ..Row::default()
        };
        let mut bytes = 0;
        for column in 0..self.plan.inputs.len() {
            let cell = self.cell(id, column, || stored.as_ref())?;
            bytes += cell.bytes();
            check_size(bytes)?;
            row.cells.push(cell.map(Vec::from));
        }
        let mut add = |name: &[u8], value: &[u8]| {
            bytes += Row::field_bytes(name, value);
            let fits = check_size(bytes).is_ok();
            row.content
                .extend(fits.then(|| (name.to_vec(), value.to_vec())));
            fits
        };
        match self.plan.loads_all.then(|| stored.as_ref()).flatten() {
            Some(Stored::Hash(hash)) => hash.each(&mut add),
            Some(json) => {
                _ = add(
                    b"$",
                    &json
                        .value("$", self.plan.json_format)?
                        .text()
                        .unwrap_or(b"null".into()),
                )
            }
            None => {}
        }
        check_size(bytes).map(|()| row)
    }

    /// Highlights and summarizes the returned TEXT fields.
    fn mark_up(&self, row: &mut Row) -> Result<()> {
        let Plan {
            markup,
            schema,
            inputs,
            names,
            query,
            ..
        } = self.plan;
        if markup.is_empty() {
            return Ok(());
        }
        let columns = inputs.iter().zip(names).zip(&mut row.cells).filter_map(
            |((input, name), cell)| match (input, name, cell) {
                (Input::Field(field), Some(_), Cell::Bytes(text)) => Some((*field, text)),
                _ => None,
            },
        );
        let field_of = |name: &[u8]| {
            schema
                .fields
                .iter()
                .position(|field| field.kind == Kind::Text && field.identifier.as_bytes() == name)
        };
        let content = row
            .content
            .iter_mut()
            .filter_map(|(name, text)| Some((field_of(name)?, text)));
        // A field may be returned under many names.
        let mut bytes = 0;
        let mut done = BTreeMap::<usize, &Vec<u8>>::new();
        columns.chain(content).try_for_each(|(field, text)| {
            match done.get(&field) {
                Some(marked) => text.clone_from(marked),
                None => markup.apply(self.index, &query.words, field, text)?,
            }
            bytes += text.len();
            done.insert(field, text);
            check_size(bytes)
        })
    }

    fn cell<'a, H: Hash + 'a>(
        &'a self,
        id: DocId,
        column: usize,
        stored: impl FnOnce() -> Option<&'a Stored<'a, H>>,
    ) -> Result<Value<'a>> {
        let document = &self.index.documents[id];
        let fields = &self.plan.schema.fields;
        let format = match self.plan.inputs[column] {
            Input::AllMatches(_) => JsonFormat::All,
            _ if self.plan.verb == Verb::Aggregate => JsonFormat::FirstTyped,
            _ => self.plan.json_format,
        };
        let read = |identifier: &str| {
            stored().map_or(Ok(Cell::Missing), |stored| stored.value(identifier, format))
        };
        let cell = match &self.plan.inputs[column] {
            Input::Key => Some(Cell::Bytes(document.key().into())),
            Input::Tag(field) => document
                .value(*field)
                .and_then(|cell| items(cell).next())
                .map(|value| Cell::Bytes(value.into())),
            Input::TagList(field) => document.value(*field).map(|cell| {
                let mut tags = Vec::new();
                each_term(fields[*field].kind, cell, |tag| tags.push(tag.to_vec()));
                Cell::list(tags)
            }),
            Input::Number(field) => document
                .value(*field)
                .and_then(|cell| numbers(cell).next())
                .map(Cell::Number),
            Input::Field(field) => return read(&fields[*field].identifier),
            Input::Folded(field) => read(&fields[*field].identifier)?
                .text()
                .map(|text| Cell::Bytes(fold_case(&text).into_owned().into())),
            Input::Stored(identifier) | Input::AllMatches(identifier) => return read(identifier),
            Input::Distance(query) => query.distance(self.index, id).map(Cell::Distance),
            Input::Score => Some(Cell::Number(self.scores.get(id))),
            Input::Payload => document
                .value(fields.len() + PAYLOAD_CELL)
                .map(|payload| Cell::Bytes(payload.into())),
            Input::KeyLength => Some(Cell::Number(document.key().len() as f64)),
            Input::SimilarTerms => {
                let mut terms = BTreeSet::new();
                for (_, word) in self.plan.spelling.iter().flat_map(|check| &check.words) {
                    for &field in &word.fields {
                        let matcher = word.matcher(self.index, field);
                        terms.extend(
                            text::terms(document.value(field).unwrap_or_default())
                                .filter(|term| matcher.matches(term)),
                        );
                    }
                }
                Some(Cell::list(terms))
            }
            Input::Unset | Input::Fused | Input::Similarity => None,
        };
        Ok(cell.unwrap_or(Cell::Missing))
    }
}
