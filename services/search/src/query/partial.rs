//! The result of a query on some partitions, its merging, and the final steps of the pipeline.

use super::plan::{Collector, Grouping, Order, Step};
use super::row::{Accumulator, Cell, Row};
use crate::args::at_most;
use crate::info::Stats;
use crate::limits::{RESULT_BYTES_MAX, ROWS_MAX};
use crate::{Partitions, Plan, Verb};
use rkyv::rancor::Failure;
use std::collections::BTreeMap;
use store::{Error, Result};

/// The first byte of an encoded [`Partial`].
const WIRE_VERSION: u8 = 1;

/// What some partitions contribute to a result.
#[derive(Clone, Debug, Default)]
pub struct Partial {
    /// The partitions that were searched.
    pub partitions: Partitions,
    /// The number of matching documents.
    pub(crate) total: u64,
    /// By sort key or group key.
    pub(crate) rows: BTreeMap<Vec<u8>, Row>,
    pub(crate) bytes: usize,
    pub(crate) stats: Stats,
}

type Wire = (Partitions, u64, Vec<(Vec<u8>, Row)>, Stats);

/// A complete result.
#[derive(Debug, PartialEq)]
pub struct Output {
    /// The number of documents or groups before any limit.
    pub total: u64,
    /// The requested page.
    pub hits: Vec<Hit>,
}

/// A returned document or group.
#[derive(Debug, PartialEq)]
pub struct Hit {
    /// Empty for a group.
    pub key: Vec<u8>,
    /// Names and values. Only an aggregation has missing values.
    pub fields: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

pub(super) fn check_size(bytes: usize) -> Result<()> {
    at_most(bytes, RESULT_BYTES_MAX, "bytes in a result; return fewer rows or fields")
}

pub(super) fn push_sort_key<B: AsRef<[u8]>>(order: &Order, cell: impl Fn(usize) -> Cell<B>, key: &mut Vec<u8>) -> Result<()> {
    order.iter().try_for_each(|&(column, is_descending)| {
        let cell = cell(column);
        check_size(key.len() + cell.bytes()).map(|()| cell.push_sort_key(is_descending, key))
    })
}

impl Partial {
    /// Whether a row with this sort key would be among the first `count`.
    pub(super) fn admits(&self, key: &[u8], count: usize) -> bool {
        self.rows.len() < count || self.rows.last_key_value().is_some_and(|(last, _)| key < &**last)
    }

    /// Adds or merges a row, and keeps the first `count`.
    pub(super) fn insert(&mut self, key: Vec<u8>, row: Row, count: usize) -> Result<()> {
        if let Some(known) = self.rows.get_mut(&key) {
            known.accumulators.iter_mut().zip(&row.accumulators).for_each(|(known, more)| known.merge(more));
            return Ok(());
        }
        self.bytes += key.len() + row.bytes();
        self.rows.insert(key, row);
        if self.rows.len() > count {
            self.bytes -= self.rows.pop_last().map_or(0, |(key, row)| key.len() + row.bytes());
        }
        at_most(self.rows.len(), ROWS_MAX, "rows in a result; narrow the query or its LIMIT")?;
        check_size(self.bytes)
    }

    /// Adds a row to its group. `key` is a scratch buffer.
    pub(super) fn accumulate<'a>(&mut self, by: &Grouping, cell: impl Fn(usize) -> Cell<&'a [u8]>, key: &mut Vec<u8>) -> Result<()> {
        key.clear();
        for cell in by.columns.iter().map(|column| cell(*column)) {
            check_size(key.len() + cell.bytes())?;
            cell.push_sort_key(false, key);
        }
        let add = |group: &mut Row| {
            let inputs = by.reducers.iter().map(|(_, column)| column.map_or(Cell::Number(1.0), &cell));
            group.accumulators.iter_mut().zip(inputs).for_each(|(accumulator, input)| accumulator.add(input));
        };
        if let Some(group) = self.rows.get_mut(key) {
            add(group);
            return Ok(());
        }
        let cells = by.columns.iter().map(|column| cell(*column).map(Vec::from)).collect();
        let mut group = Row { cells, accumulators: vec![Accumulator::EMPTY; by.reducers.len()], ..Row::default() };
        add(&mut group);
        self.insert(key.clone(), group, usize::MAX)
    }

    /// Adds the result of other partitions. One that overlaps this result is ignored, so that nothing counts twice.
    pub fn merge(&mut self, plan: &Plan, mut other: Partial) -> Result<()> {
        if !(self.partitions & other.partitions).is_empty() {
            return Ok(());
        }
        if other.rows.len() > self.rows.len() {
            std::mem::swap(self, &mut other);
        }
        self.partitions = self.partitions | other.partitions;
        self.total += other.total;
        self.stats.merge(other.stats);
        let count = if let Collector::Top(_, count) = plan.collector { count } else { usize::MAX };
        other.rows.into_iter().try_for_each(|(key, row)| self.insert(key, row, count))
    }

    /// Runs the rest of the pipeline on the merged result.
    pub fn finish(self, plan: &Plan) -> Result<Output> {
        let (mut total, mut rows) = match &plan.collector {
            Collector::Groups(by) => self.into_groups(by),
            Collector::Top(..) => {
                (if plan.query.knn.is_some() { self.rows.len() as u64 } else { self.total }, self.rows.into_values().collect())
            }
        };
        // The steps run without a pause, so together they get the budget of a few passes over the largest result.
        let (mut visited, mut key_bytes) = (0, 0);
        for step in &plan.steps {
            visited += rows.len();
            at_most(visited, 4 * ROWS_MAX, "rows in all steps of a pipeline")?;
            match step {
                Step::Limit { offset, count } => rows = rows.into_iter().skip(*offset).take(*count).collect(),
                Step::Sort(order) => {
                    let mut keyed = Vec::with_capacity(rows.len());
                    for row in rows {
                        let mut key = Vec::new();
                        push_sort_key(order, |column| row.cells[column].map(|bytes| bytes), &mut key)?;
                        key_bytes += key.len();
                        check_size(key_bytes)?;
                        keyed.push((key, row));
                    }
                    keyed.sort_by(|a, b| a.0.cmp(&b.0));
                    rows = keyed.into_iter().map(|(_, row)| row).collect();
                }
                Step::Group(by) => {
                    let (mut groups, mut key) = (Partial::default(), Vec::new());
                    rows.iter().try_for_each(|row| groups.accumulate(by, |column| row.cells[column].map(|bytes| bytes), &mut key))?;
                    (total, rows) = groups.into_groups(by);
                }
            }
        }
        check_size(rows.len() * plan.names.iter().flatten().map(String::len).sum::<usize>())?;
        Ok(Output { total, hits: rows.into_iter().map(|row| Hit::new(plan, row)).collect() })
    }

    fn into_groups(self, by: &Grouping) -> (u64, Vec<Row>) {
        let reduce = |mut row: Row| {
            row.cells.extend(row.accumulators.iter().zip(&by.reducers).map(|(accumulator, (reducer, _))| accumulator.result(*reducer)));
            row
        };
        (self.rows.len() as u64, self.rows.into_values().map(reduce).collect())
    }

    /// Serializes the result for another group.
    pub fn encode(self) -> Vec<u8> {
        let wire: Wire = (self.partitions, self.total, self.rows.into_iter().collect(), self.stats);
        [&[WIRE_VERSION], &*store::record::encode(&wire)].concat()
    }

    /// Validates and deserializes another group's result of the same plan.
    pub fn decode(plan: &Plan, bytes: &[u8]) -> Result<Partial> {
        let shape = match &plan.collector {
            Collector::Top(..) => (plan.inputs.len(), 0),
            Collector::Groups(by) => (by.columns.len(), by.reducers.len()),
        };
        let wire = bytes.strip_prefix(&[WIRE_VERSION]).and_then(|bytes| rkyv::from_bytes::<Wire, Failure>(bytes).ok());
        let wire = wire.filter(|wire| wire.2.iter().all(|(_, row)| (row.cells.len(), row.accumulators.len()) == shape));
        let (partitions, total, rows, stats) = wire.ok_or_else(|| Error::syntax("another group sent an incompatible search result"))?;
        let bytes = rows.iter().map(|(key, row)| key.len() + row.bytes()).sum();
        Ok(Partial { partitions, total, rows: rows.into_iter().collect(), bytes, stats })
    }
}

impl Hit {
    fn new(plan: &Plan, row: Row) -> Hit {
        let columns = plan.names.iter().zip(row.cells).filter_map(|(name, cell)| Some((name.clone()?.into_bytes(), cell.into_text())));
        let mut fields: Vec<_> = columns.filter(|(_, value)| value.is_some() || plan.verb == Verb::Aggregate).collect();
        let is_shadowed = |field: &[u8]| plan.names.iter().flatten().any(|name| name.as_bytes() == field);
        fields.extend(row.content.into_iter().filter(|(name, _)| !is_shadowed(name)).map(|(name, value)| (name, Some(value))));
        Hit { key: row.key, fields }
    }
}
