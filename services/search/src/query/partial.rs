//! The result of a query on some partitions, and its merging.

use super::group::Grouping;
use super::plan::{Collector, Order};
use super::row::{Cell, Row};
use super::summary::Summary;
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
/// The first byte of a window.
const WIRE_WINDOW: u8 = 3;
/// A window must fit into a reply between groups.
const WINDOW_BYTES_MAX: usize = 12 << 20;
const WINDOW_ROWS_MAX: usize = if cfg!(test) { 7 } else { ROWS_MAX };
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
    pub(crate) window: Option<Window>,
}

/// The keys that one pass of a [`crate::Stream`] collects. It narrows until the rows fit.
#[derive(Clone, Debug, Default)]
pub(crate) struct Window {
    start: Vec<u8>,
    /// The lowest key that was left out.
    pub(super) end: Option<Vec<u8>>,
}

impl Window {
    fn contains(&self, key: &[u8]) -> bool {
        key >= &*self.start && self.end.as_deref().is_none_or(|end| key < end)
    }
}

/// With the window's end, and the summaries of each row.
type WindowWire = (Wire, Option<Vec<u8>>, Vec<Vec<Summary>>);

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
    pub(super) fn for_plan(plan: &Plan) -> Partial {
        let window = |start| Window { start, end: None };
        Partial {
            window: plan.window.clone().map(window),
            ..Partial::default()
        }
    }

    /// Whether a row with this key would be in the window, and among the first `count`.
    pub(super) fn admits(&self, key: &[u8], count: usize) -> bool {
        let is_before_last = || {
            let last = self.rows.last_key_value();
            last.is_some_and(|(last, _)| key < &**last)
        };
        self.window
            .as_ref()
            .is_none_or(|window| window.contains(key))
            && (self.rows.len() < count || is_before_last())
    }

    /// Adds a row that it [admits](Partial::admits), and keeps the first `count`.
    pub(super) fn insert(&mut self, key: Vec<u8>, row: Row, count: usize) -> Result<()> {
        if self.rows.contains_key(&key) {
            return Ok(());
        }
        self.bytes += key.len() + row.bytes();
        self.rows.insert(key, row);
        if self.rows.len() > count {
            self.remove_last();
        }
        self.fit()
    }

    fn remove_last(&mut self) -> Option<Vec<u8>> {
        let (key, row) = self.rows.pop_last()?;
        self.bytes -= key.len() + row.bytes();
        Some(key)
    }

    /// Narrows the window, if there is one, and checks the limits.
    fn fit(&mut self) -> Result<()> {
        while self.window.is_some()
            && (self.rows.len() > WINDOW_ROWS_MAX || self.bytes > WINDOW_BYTES_MAX)
            && self.rows.len() > 1
        {
            let end = self.remove_last();
            self.window.get_or_insert_default().end = end;
        }
        at_most(
            self.rows.len(),
            ROWS_MAX,
            "rows in a result; narrow the query or its LIMIT",
        )?;
        check_size(self.bytes)
    }

    /// Adds to the group with this key. Returns whether there is one.
    pub(super) fn merge_into_group(
        &mut self,
        by: &Grouping,
        key: &[u8],
        part: &Row,
    ) -> Result<bool> {
        let Some(group) = self.rows.get_mut(key) else {
            return Ok(false);
        };
        if !by.keeps_summaries {
            by.merge(group, part);
            return Ok(true);
        }
        self.bytes -= group.bytes();
        by.merge(group, part);
        self.bytes += group.bytes();
        self.fit().map(|()| true)
    }

    /// Narrows the window to the part that `other` has too.
    fn share_window(&mut self, other: Option<Window>) {
        let Some(Window { start, end }) = other else {
            return;
        };
        let own_end = self.window.take().and_then(|own| own.end);
        let window = Window {
            start,
            end: own_end.into_iter().chain(end).min(),
        };
        while (self.rows.last_key_value()).is_some_and(|(last, _)| !window.contains(last)) {
            self.remove_last();
        }
        self.window = Some(window);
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
        self.share_window(other.window);
        // The counts of a corpus are the accumulators of one group.
        let counts = Grouping::new(Vec::new());
        let by = match &plan.collector {
            Collector::Groups(by) => by,
            _ => &counts,
        };
        for (key, row) in other.rows {
            if self.admits(&key, count) && !self.merge_into_group(by, &key, &row)? {
                self.insert(key, row, count)?;
            }
        }
        Ok(())
    }

    /// Serializes the result for another group.
    pub fn encode(mut self) -> Vec<u8> {
        let summaries = self.rows.values_mut();
        let summaries = Vec::from_iter(summaries.map(|row| std::mem::take(&mut row.summaries)));
        let wire: Wire = (
            self.partitions,
            self.total,
            self.rows.into_iter().collect(),
            self.stats,
        );
        if let Some(window) = self.window {
            let wire: WindowWire = (wire, window.end, summaries);
            return [&[WIRE_WINDOW], &*store::record::encode(&wire)].concat();
        }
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
    pub fn matches(&self) -> u64 {
        self.total
    }

    /// The work of merging this result and replying with it, in small rows.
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
        let summary_count = match &plan.collector {
            Collector::Groups(by) if by.keeps_summaries => by.reducers.len(),
            _ => 0,
        };
        let mut window = Partial::for_plan(plan).window;
        let wire = match (bytes.split_first(), &mut window) {
            (Some((&WIRE_VERSION, bytes)), None) => rkyv::from_bytes::<Wire, Failure>(bytes).ok(),
            (Some((&WIRE_WINDOW, bytes)), Some(window)) => {
                let decoded = rkyv::from_bytes::<WindowWire, Failure>(bytes).ok();
                decoded.map(|(mut wire, end, summaries)| {
                    window.end = end;
                    for ((_, row), summaries) in wire.2.iter_mut().zip(summaries) {
                        row.summaries = summaries;
                    }
                    wire
                })
            }
            _ => None,
        };
        let has_shape = |(_, row): &(Vec<u8>, Row)| {
            (row.cells.len(), row.accumulators.len()) == shape
                && row.summaries.len() == summary_count
        };
        let wire = wire.filter(|wire| wire.2.iter().all(has_shape));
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
            window,
        })
    }
}
