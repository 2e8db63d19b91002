//! The hash table of a join.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use arrow::array::{Array, ArrayRef, AsArray, UInt32Array};
use arrow::buffer::NullBuffer;
use arrow::datatypes::Int64Type;
use datafusion_common::hash_utils;

use crate::batch::Keys;
use crate::error::Result;

/// The memory that each row takes in the table.
pub(super) const ENTRY_BYTES: usize = 25;
/// Ends a chain.
const NONE: u32 = u32::MAX;
const ODD_MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// A random hash function, so that no data collides on purpose.
#[derive(Clone, Copy)]
pub(super) struct Hasher(u64);

impl Hasher {
    pub(super) fn new() -> Self {
        Self(RandomState::new().hash_one(0))
    }

    /// The high bits are the best. Different values of a single integer key have different hashes.
    pub(super) fn hash(self, keys: &[ArrayRef], rows: usize) -> Result<Vec<u64>> {
        if is_integer(keys) {
            return Ok(keys[0]
                .as_primitive::<Int64Type>()
                .values()
                .iter()
                .map(|value| self.mix(*value as u64))
                .collect());
        }
        self.hash_with_nulls(keys, rows)
    }

    /// Like [`Self::hash`], but NULL equals NULL.
    pub(super) fn hash_with_nulls(self, keys: &[ArrayRef], rows: usize) -> Result<Vec<u64>> {
        let mut hashes = vec![0; rows];
        hash_utils::create_hashes(
            keys,
            &hash_utils::RandomState::with_seed(self.0),
            &mut hashes,
        )?;
        hashes.iter_mut().for_each(|hash| *hash = self.mix(*hash));
        Ok(hashes)
    }

    fn mix(self, value: u64) -> u64 {
        let product = (value ^ self.0).wrapping_mul(ODD_MULTIPLIER);
        (product ^ product >> 32).wrapping_mul(ODD_MULTIPLIER)
    }
}

fn is_integer(keys: &[ArrayRef]) -> bool {
    matches!(keys, [only] if only.as_primitive_opt::<Int64Type>().is_some())
}

/// The rows that have no NULL key. No other row equals any.
fn complete_rows(keys: &[ArrayRef]) -> Option<NullBuffer> {
    keys.iter().fold(None, |all, key| {
        NullBuffer::union(all.as_ref(), key.nulls())
    })
}

/// Chains the rows of each bucket in ascending order. Without keys, all rows are in one.
pub(super) struct HashTable {
    hasher: Hasher,
    keys: Vec<ArrayRef>,
    hashes: Vec<u64>,
    heads: Vec<u32>,
    next: Vec<u32>,
    /// Turns a hash into its bucket.
    shift: u32,
    /// Empty unless the join needs to know.
    matched: Vec<AtomicBool>,
}

/// Which pairs a search returns.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Pairs {
    All,
    /// One for each probe row is enough.
    OnePerProbeRow,
    /// One for each row of the table is enough.
    OnePerTableRow,
}

/// The progress of a search for the rows of one batch.
pub(super) struct Search<'a> {
    table: &'a HashTable,
    hashes: Vec<u64>,
    /// Where each row's chain continues.
    positions: Vec<u32>,
    /// Each key of the batch, with that of the table.
    compared: Vec<[Keys; 2]>,
    /// The rows before this one are done.
    pub(super) row: usize,
}

impl HashTable {
    pub(super) fn new(keys: Vec<ArrayRef>, rows: usize, tracks_matches: bool) -> Result<Self> {
        let hasher = Hasher::new();
        let buckets = (2 * rows).next_power_of_two().max(2);
        let complete = complete_rows(&keys);
        let hashes = hasher.hash(&keys, rows)?;
        let shift = 64 - buckets.ilog2();
        let mut heads = vec![NONE; buckets];
        let mut next = vec![NONE; rows];
        for row in (0..rows).rev().filter(|row| {
            complete
                .as_ref()
                .is_none_or(|complete| complete.is_valid(*row))
        }) {
            next[row] = std::mem::replace(&mut heads[(hashes[row] >> shift) as usize], row as u32);
        }
        let matched = std::iter::repeat_with(AtomicBool::default)
            .take(if tracks_matches { rows } else { 0 })
            .collect();
        Ok(Self {
            hasher,
            keys,
            hashes,
            heads,
            next,
            shift,
            matched,
        })
    }

    pub(super) fn search(&self, keys: &[ArrayRef], rows: usize) -> Result<Search<'_>> {
        let hashes = self.hasher.hash(keys, rows)?;
        let mut positions: Vec<_> = hashes
            .iter()
            .map(|hash| self.heads[(hash >> self.shift) as usize])
            .collect();
        if let Some(complete) = complete_rows(keys) {
            (!complete.inner())
                .set_indices()
                .for_each(|row| positions[row] = NONE);
        }
        let compared = keys.iter().zip(&self.keys).filter(|_| !is_integer(keys));
        let compared = compared
            .map(|(probe, own)| [probe, own].map(Keys::new))
            .collect();
        Ok(Search {
            table: self,
            hashes,
            positions,
            compared,
            row: 0,
        })
    }

    pub(super) fn mark(&self, rows: &[u32]) {
        if !self.matched.is_empty() {
            rows.iter()
                .for_each(|row| self.matched[*row as usize].store(true, Relaxed));
        }
    }

    /// The rows that have been marked, or those that have not.
    pub(super) fn rows_with(&self, is_matched: bool) -> UInt32Array {
        UInt32Array::from_iter_values(
            (0..)
                .zip(&self.matched)
                .filter(|(_, own)| own.load(Relaxed) == is_matched)
                .map(|(row, _)| row),
        )
    }
}

impl Search<'_> {
    /// Up to `limit` more pairs with equal keys, as rows of the batch and of the table.
    pub(super) fn next_pairs(&mut self, wanted: Pairs, limit: usize) -> (Vec<u32>, Vec<u32>) {
        let table = self.table;
        let mut own = Vec::new();
        let mut others = Vec::new();
        while let Some(&(mut other)) = self.positions.get(self.row) {
            while other != NONE {
                if own.len() == limit {
                    self.positions[self.row] = other;
                    return (own, others);
                }
                let position = other as usize;
                if table.hashes[position] == self.hashes[self.row]
                    && self
                        .compared
                        .iter()
                        .all(|[probe, own]| probe.are_equal(self.row, own, position))
                {
                    // Whichever search took this row goes on to the other rows with its key.
                    if wanted == Pairs::OnePerTableRow
                        && table.matched[position].swap(true, Relaxed)
                    {
                        break;
                    }
                    own.push(self.row as u32);
                    others.push(other);
                    if wanted == Pairs::OnePerProbeRow {
                        break;
                    }
                }
                other = table.next[position];
            }
            self.row += 1;
        }
        (own, others)
    }

    /// Leaves out the remaining pairs of the row at which the search stopped.
    pub(super) fn skip_row(&mut self) {
        self.row += 1;
    }
}
