//! The result of a query on some partitions, and its merging.

use super::group::Accumulator;
use super::plan::{Collector, Order};
use super::row::{Cell, Row};
use crate::args::at_most;
use crate::index::documents::{items, push_cell};
use crate::info::Stats;
use crate::limits::{RESULT_BYTES_MAX, ROWS_MAX};
use crate::{Partitions, Plan};
use rkyv::rancor::Failure;
use std::collections::BTreeMap;
use store::{Error, Result};

/// The first byte of an encoded [`Partial`].
const WIRE_VERSION: u8 = 1;
/// The first byte of a list of two.
const WIRE_PAIR: u8 = 2;
/// Copying this much takes about as long as handling a small row.
const BYTES_PER_ROW_COST: usize = 2048;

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
    /// The result of a hybrid query's vector part, from the same partitions.
    pub(crate) second: Option<Box<Partial>>,
}

type Wire = (Partitions, u64, Vec<(Vec<u8>, Row)>, Stats);

pub(crate) fn check_size(bytes: usize) -> Result<()> {
    at_most(
        bytes,
        RESULT_BYTES_MAX,
        "bytes in a result; return fewer rows or fields",
    )
}

pub(super) fn push_sort_key<B: AsRef<[u8]>>(
    order: &Order,
    cell: impl Fn(usize) -> Result<Cell<B>>,
    key: &mut Vec<u8>,
) -> Result<()> {
    order.iter().try_for_each(|&(column, is_descending)| {
        let cell = cell(column)?;
        check_size(key.len() + cell.bytes()).map(|()| cell.push_sort_key(is_descending, key))
    })
}

impl Partial {
    /// Whether a row with this sort key would be among the first `count`.
    pub(super) fn admits(&self, key: &[u8], count: usize) -> bool {
        self.rows.len() < count
            || self
                .rows
                .last_key_value()
                .is_some_and(|(last, _)| key < &**last)
    }

    /// Adds or merges a row, and keeps the first `count`.
    pub(super) fn insert(&mut self, key: Vec<u8>, row: Row, count: usize) -> Result<()> {
        if self.merge_into_group(&key, &row.accumulators) {
            return Ok(());
        }
        self.bytes += key.len() + row.bytes();
        self.rows.insert(key, row);
        if self.rows.len() > count {
            self.bytes -= self
                .rows
                .pop_last()
                .map_or(0, |(key, row)| key.len() + row.bytes());
        }
        at_most(
            self.rows.len(),
            ROWS_MAX,
            "rows in a result; narrow the query or its LIMIT",
        )?;
        check_size(self.bytes)
    }

    /// Adds to the group with this key, if there is one.
    pub(super) fn merge_into_group(&mut self, key: &[u8], accumulators: &[Accumulator]) -> bool {
        self.rows
            .get_mut(key)
            .map(|known| {
                known
                    .accumulators
                    .iter_mut()
                    .zip(accumulators)
                    .for_each(|(known, more)| known.merge(more))
            })
            .is_some()
    }

    /// Adds the result of other partitions. One that overlaps this result is ignored, so that
    /// nothing counts twice.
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
        if let Some((hybrid, second)) = plan.hybrid.as_ref().zip(other.second) {
            self.second
                .get_or_insert_default()
                .merge(&hybrid.vector, *second)?;
        }
        let count = if let Collector::Top(_, count) = plan.collector {
            count
        } else {
            usize::MAX
        };
        other
            .rows
            .into_iter()
            .try_for_each(|(key, row)| self.insert(key, row, count))
    }

    /// Serializes the result for another group.
    pub fn encode(self) -> Vec<u8> {
        let wire: Wire = (
            self.partitions,
            self.total,
            self.rows.into_iter().collect(),
            self.stats,
        );
        let first = [&[WIRE_VERSION], &*store::record::encode(&wire)].concat();
        let Some(second) = self.second else {
            return first;
        };
        let mut both = vec![WIRE_PAIR];
        [first, second.encode()]
            .iter()
            .for_each(|part| push_cell(&mut both, Some(part)));
        both
    }

    /// Validates and deserializes another group's result of the same plan.
    pub fn decode(plan: &Plan, bytes: &[u8]) -> Result<Partial> {
        let mut parts = items(bytes.strip_prefix(&[WIRE_PAIR]).unwrap_or_default());
        let (Some(hybrid), Some(first), Some(second)) = (&plan.hybrid, parts.next(), parts.next())
        else {
            return Partial::decode_one(plan, bytes);
        };
        Ok(Partial {
            second: Some(Box::new(Partial::decode_one(&hybrid.vector, second)?)),
            ..Partial::decode_one(plan, first)?
        })
    }

    /// The number of documents that matched.
    #[doc(hidden)]
    pub fn matches(&self) -> u64 {
        self.total
    }

    /// The work of merging this result and replying with it, in small rows.
    #[doc(hidden)]
    pub fn merge_cost(&self) -> usize {
        let second = self.second.as_deref().map_or(0, Partial::merge_cost);
        self.rows.len() + self.bytes / BYTES_PER_ROW_COST + second
    }

    fn decode_one(plan: &Plan, bytes: &[u8]) -> Result<Partial> {
        let shape = match &plan.collector {
            Collector::Top(..) => (plan.inputs.len(), 0),
            Collector::Groups(by) => (by.columns.len(), by.reducers.len()),
            Collector::Corpus => (0, 2 + plan.query.words.len()),
        };
        let wire = bytes
            .strip_prefix(&[WIRE_VERSION])
            .and_then(|bytes| rkyv::from_bytes::<Wire, Failure>(bytes).ok());
        let wire = wire.filter(|wire| {
            wire.2
                .iter()
                .all(|(_, row)| (row.cells.len(), row.accumulators.len()) == shape)
        });
        let (partitions, total, rows, stats) =
            wire.ok_or_else(|| Error::syntax("another group sent an incompatible search result"))?;
        let bytes = rows.iter().map(|(key, row)| key.len() + row.bytes()).sum();
        Ok(Partial {
            partitions,
            total,
            rows: rows.into_iter().collect(),
            bytes,
            stats,
            second: None,
        })
    }
}
