//! Grouping with more groups than fit in memory.
//!
//! Once its hash table is full, an operator continues only the groups that it has. The rows of all
//! others are split by their keys into runs of the temporary file, and each run is then grouped in
//! the same way. No group is divided, so an aggregate needs no mergeable state, and gets its rows
//! in their order.

use arrow::array::ArrayRef;
use arrow::buffer::BooleanBuffer;
use futures::{StreamExt, TryStreamExt, stream};
use sql_types::{Budget, Type};

use super::Execution;
use super::hash_table::Hasher;
use crate::batch::{self, Batch, Batches, key_array};
use crate::error::Result;
use crate::spill::Run;

const PARTITION_BITS: u32 = 4;
/// Under memory pressure, a table smaller than this fraction of the statement's limit still grows,
/// because each pass must complete a useful number of groups.
const SMALL_TABLE_SHARE: usize = 64;

impl Execution {
    /// Splits input whose batches could each fill a table of groups, as under a small memory limit.
    pub(super) fn in_small_batches(&self, input: Batches) -> Batches {
        let bytes_max = self.context.memory().limit() / SMALL_TABLE_SHARE;
        if bytes_max >= batch::MAX_BYTES {
            return input;
        }
        let split = move |batch: Batch| stream::iter(batch.split(usize::MAX, bytes_max).map(Ok));
        input.map_ok(split).try_flatten().boxed()
    }

    /// Whether a table of groups with this size must take no new ones. Parallel streams each have
    /// one, so `work_mem` alone would not keep the statement within its limit.
    pub(super) fn is_table_full(&self, bytes: usize) -> bool {
        let memory = self.context.memory();
        let is_under_pressure = memory.used() > memory.limit() / 3;
        bytes > self.tuning.work_bytes
            || (is_under_pressure && bytes > memory.limit() / SMALL_TABLE_SHARE)
    }
}

/// The rows whose groups are not in the table.
pub(super) struct Overflow {
    types: Vec<Type>,
    hasher: Hasher,
    /// The sorted hashes of the groups in the table. A group that only shares one of them is added
    /// to the table too, with all its rows.
    resident: Vec<u64>,
    parts: Vec<Run>,
    _budget: Budget,
}

impl Overflow {
    /// `resident_keys` are those of the groups in the table, in their [comparable] form.
    pub(super) fn new(
        execution: &Execution,
        types: &[Type],
        resident_keys: impl IntoIterator<Item = Result<Vec<ArrayRef>>>,
    ) -> Result<Self> {
        let hasher = Hasher::new();
        let mut resident = Vec::new();
        for keys in resident_keys {
            let keys = keys?;
            resident.extend(hasher.hash_with_nulls(&keys, keys[0].len())?);
        }
        resident.sort_unstable();
        let mut budget = execution.context.memory().budget();
        budget.charge_bytes(size_of_val(&resident[..]))?;
        let file = execution.spill_file()?;
        Ok(Self {
            types: types.to_vec(),
            hasher,
            resident,
            parts: (0..1 << PARTITION_BITS).map(|_| Run::new(&file)).collect(),
            _budget: budget,
        })
    }

    /// Keeps the rows of other groups, and returns the rest. `keys` are columns of the batch.
    pub(super) fn divert(&mut self, batch: &Batch, keys: &[ArrayRef]) -> Result<Batch> {
        let keys = comparable(keys, &self.types)?;
        let hashes = self.hasher.hash_with_nulls(&keys, batch.rows)?;
        let part_of = |hash: &u64| {
            let is_resident = self.resident.binary_search(hash).is_ok();
            (!is_resident).then_some(hash >> (u64::BITS - PARTITION_BITS))
        };
        let parts: Vec<_> = hashes.iter().map(part_of).collect();
        let rows_of = |part| {
            batch.filter(BooleanBuffer::collect_bool(batch.rows, |row| {
                parts[row] == part
            }))
        };
        for (number, run) in (0..).zip(&mut self.parts) {
            run.push(rows_of(Some(number))?)?;
        }
        rows_of(None)
    }

    /// The parts that have rows.
    pub(super) fn into_parts(self) -> Vec<Run> {
        let parts = self.parts.into_iter();
        parts.filter(|run| !run.is_empty()).collect()
    }
}

/// The form in which keys are equal exactly if they belong to one group.
pub(super) fn comparable(values: &[ArrayRef], types: &[Type]) -> Result<Vec<ArrayRef>> {
    let columns = values.iter().zip(types);
    columns.map(|(array, ty)| key_array(array, *ty)).collect()
}
