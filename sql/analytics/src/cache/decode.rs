//! Turns stored rows into arrays.

use sql_executor::Context;
use sql_planner::metadata::Table;
use sql_types::codec::{decode_value, skip_value};
use sql_types::{Datum, Type};

use super::column_type;
use crate::batch::{Batch, Builder};
use crate::error::Result;

pub(super) struct Decoder {
    columns: Vec<ColumnDecoder>,
    /// Set if the storage key is wanted.
    keys: Option<Builder>,
    /// The number and stored size of the rows since the last batch.
    pub(super) rows: usize,
    pub(super) bytes: usize,
}

struct ColumnDecoder {
    /// How many unwanted values precede this one.
    skipped: usize,
    ty: Type,
    /// Set for the types whose stored values need their definition.
    is_user_type: bool,
    /// The value in rows that are older than the column.
    missing: Datum,
    values: Builder,
}

impl Decoder {
    /// `positions` are ascending.
    pub(super) fn new(context: &Context, table: &Table, positions: &[usize]) -> Self {
        let mut columns = Vec::new();
        let mut next = 0;
        for &position in positions
            .iter()
            .filter(|position| **position != table.key_position())
        {
            let ty = column_type(table, position);
            let missing = context.missing_value(table, position);
            let values = Builder::new(ty.base(), 0);
            columns.push(ColumnDecoder {
                skipped: position - next,
                ty,
                is_user_type: ty.user_type().is_some(),
                missing,
                values,
            });
            next = position + 1;
        }
        let keys = positions
            .contains(&table.key_position())
            .then(|| Builder::new(Type::Bytea, 0));
        Self {
            columns,
            keys,
            rows: 0,
            bytes: 0,
        }
    }

    pub(super) fn push(&mut self, key: &[u8], mut row: &[u8]) -> Result<()> {
        self.rows += 1;
        self.bytes += row.len();
        for column in &mut self.columns {
            for _ in 0..column.skipped {
                if !row.is_empty() {
                    skip_value(&mut row)?;
                }
            }
            if row.is_empty() {
                column.values.push(&column.missing);
            } else if column.is_user_type {
                column
                    .values
                    .push(&column.ty.restore(&decode_value(&mut row)?));
            } else {
                column.values.push_stored(&mut row)?;
            }
        }
        self.keys.iter_mut().for_each(|keys| keys.push(&key.into()));
        Ok(())
    }

    pub(super) fn finish(&mut self) -> Batch {
        let mut arrays: Vec<_> = self
            .columns
            .iter_mut()
            .map(|column| &mut column.values)
            .chain(&mut self.keys)
            .map(Builder::finish)
            .collect();
        arrays
            .iter_mut()
            .for_each(arrow::array::Array::shrink_to_fit);
        self.bytes = 0;
        Batch {
            arrays,
            rows: std::mem::take(&mut self.rows),
        }
    }
}
