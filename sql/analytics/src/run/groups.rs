//! Finds the rows that have equal keys: by DataFusion's hash tables, or as runs of sorted input.

use std::sync::Arc;

use arrow::array::{ArrayRef, UInt32Array};
use arrow::datatypes::{Field, Schema};
use datafusion_expr_common::groups_accumulator::EmitTo;
use datafusion_physical_plan::aggregates::group_values::{GroupValues, new_group_values};
use datafusion_physical_plan::aggregates::order::{GroupOrdering, GroupOrderingFull};
use sql_executor::Row;
use sql_types::{Budget, Memory, Type};

use super::overflow::comparable;
use crate::batch::{self, Batch, key_type};
use crate::error::Result;

/// Numbers groups from zero. Without keys, all rows are in one.
pub(super) struct Groups {
    table: Option<Box<dyn GroupValues>>,
    types: Vec<Type>,
    /// The group of each row of the last batch.
    pub(super) ids: Vec<usize>,
    pub(super) count: usize,
    budget: Budget,
}

fn new_table(types: &[Type], in_order: bool) -> Result<Box<dyn GroupValues>> {
    let fields = types.iter().map(|ty| Field::new("", key_type(*ty), true));
    let schema = Arc::new(Schema::new(Vec::from_iter(fields)));
    let ordering = if in_order {
        GroupOrdering::Full(GroupOrderingFull::new())
    } else {
        GroupOrdering::None
    };
    Ok(new_group_values(schema, &ordering)?)
}

impl Groups {
    /// With `in_order`, groups are numbered in the order of their first rows, which is slower.
    pub(super) fn new(types: Vec<Type>, in_order: bool, memory: &Memory) -> Result<Self> {
        let table = (!types.is_empty())
            .then(|| new_table(&types, in_order))
            .transpose()?;
        Ok(Self {
            table,
            types,
            ids: Vec::new(),
            count: 0,
            budget: memory.budget(),
        })
    }

    /// The memory of the table.
    pub(super) fn bytes(&self) -> usize {
        self.budget.bytes()
    }

    /// The comparable keys of all groups, which are numbered in order from then on.
    pub(super) fn copy_keys(&mut self) -> Result<Vec<ArrayRef>> {
        let Some(table) = &mut self.table else {
            return Ok(Vec::new());
        };
        // A table only gives up its keys.
        let keys = table.emit(EmitTo::All)?;
        *table = new_table(&self.types, true)?;
        table.intern(&keys, &mut Vec::new())?;
        Ok(keys)
    }

    /// Sets the group of each row, and returns the first row of each new group.
    pub(super) fn assign(&mut self, values: &[ArrayRef], rows: usize) -> Result<UInt32Array> {
        let known = self.count;
        if let Some(table) = &mut self.table {
            table.intern(&comparable(values, &self.types)?, &mut self.ids)?;
            self.count = table.len();
            self.budget
                .charge_bytes(table.size().saturating_sub(self.budget.bytes()))?;
        } else {
            self.ids.resize(rows, 0);
            self.count = known.max(rows.min(1));
        }
        let mut first_rows = vec![0; self.count - known];
        if !first_rows.is_empty() {
            self.ids
                .iter()
                .enumerate()
                .rev()
                .filter(|(_, id)| **id >= known)
                .for_each(|(row, id)| first_rows[id - known] = row as u32);
        }
        Ok(first_rows.into())
    }
}

/// Follows the keys by which input is sorted.
pub(super) struct Runs {
    keys: Vec<(usize, Type)>,
    last: Option<Row>,
}

impl Runs {
    pub(super) fn new(keys: impl IntoIterator<Item = (usize, Type)>) -> Self {
        Self {
            keys: keys.into_iter().collect(),
            last: None,
        }
    }

    /// How many leading rows of the next batch continue the last run.
    pub(super) fn continuing_rows(&self, batch: &Batch) -> Result<usize> {
        if self.keys.is_empty() {
            return Ok(batch.rows);
        }
        let mut start = 0;
        let mut end = batch.rows;
        while start < end {
            let middle = start.midpoint(end);
            if Some(self.key(batch, middle)?) == self.last {
                start = middle + 1
            } else {
                end = middle
            }
        }
        Ok(start)
    }

    fn key(&self, batch: &Batch, row: usize) -> Result<Row> {
        self.keys
            .iter()
            .map(|(position, ty)| batch::value(&batch.arrays[*position], *ty, row))
            .collect()
    }

    /// Splits the next batch where its last run starts. The first part, if there is one, ends all
    /// the runs so far.
    pub(super) fn split(&mut self, batch: Batch) -> Result<(Option<Batch>, Batch)> {
        if self.keys.is_empty() || batch.rows == 0 {
            return Ok((None, batch));
        }
        let last = self.key(&batch, batch.rows - 1)?;
        let mut start = 0;
        let mut end = batch.rows - 1;
        while start < end {
            let middle = start.midpoint(end);
            if self.key(&batch, middle)? == last {
                end = middle
            } else {
                start = middle + 1
            }
        }
        let is_new = start > 0 || self.last.as_ref().is_some_and(|previous| *previous != last);
        self.last = Some(last);
        Ok((
            is_new.then(|| batch.slice(0, start)),
            batch.slice(start, batch.rows - start),
        ))
    }
}
