//! Rows in columnar form.

mod builder;
pub(crate) mod decimal;
mod keys;
mod order;
mod stream;

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, RecordBatch, RecordBatchOptions, UInt32Array,
};
use arrow::buffer::BooleanBuffer;
use arrow::compute::{FilterBuilder, concat, take};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use futures::{StreamExt, TryStreamExt};
use sql_executor::Row;
use sql_planner::ColumnId;
use sql_types::Type;

pub(crate) use self::builder::{Builder, data_type, to_array, value};
pub(crate) use self::keys::{is_copied_into_keys, key_array, key_type, trimmed};
pub(crate) use self::order::{Keys, compare_keys, sorted_positions};
pub(crate) use self::stream::{Batches, Sink, produce};
use crate::error::Result;

/// The most rows in a batch that is computed row by row.
pub(crate) const MAX_ROWS: usize = 1024;
/// Such a batch is also closed once it reaches this size.
pub(crate) const MAX_BYTES: usize = 4 << 20;
/// Taking rows from an array copies its list of string buffers, so a long list makes every probe of
/// a join slow.
const MAX_STRING_BUFFERS: usize = 16;

/// The identifier and type of a batch column.
pub(crate) type Column = (ColumnId, Type);

/// Arrays of one length. There may be none.
#[derive(Clone, Default)]
pub(crate) struct Batch {
    pub(crate) arrays: Vec<ArrayRef>,
    pub(crate) rows: usize,
}

impl Batch {
    pub(crate) fn from_rows(rows: &[Row], types: &[Type]) -> Self {
        let arrays = types
            .iter()
            .enumerate()
            .map(|(position, ty)| to_array(&mut rows.iter().map(|row| &row[position]), *ty));
        Self {
            arrays: arrays.collect(),
            rows: rows.len(),
        }
    }

    pub(crate) fn row(&self, types: &[Type], row: usize) -> Result<Row> {
        let mut values = Vec::with_capacity(types.len());
        for (array, ty) in self.arrays.iter().zip(types) {
            values.push(value(array, *ty, row)?);
        }
        Ok(values)
    }

    pub(crate) fn to_rows(&self, types: &[Type]) -> Result<Vec<Row>> {
        (0..self.rows).map(|row| self.row(types, row)).collect()
    }

    pub(crate) fn project(&self, positions: impl IntoIterator<Item = usize>) -> Self {
        Self {
            arrays: positions
                .into_iter()
                .map(|position| self.arrays[position].clone())
                .collect(),
            rows: self.rows,
        }
    }

    pub(crate) fn slice(&self, start: usize, rows: usize) -> Self {
        if rows == self.rows {
            return self.clone();
        }
        Self {
            arrays: self
                .arrays
                .iter()
                .map(|array| array.slice(start, rows))
                .collect(),
            rows,
        }
    }

    /// Slices of at most `rows` rows and, on average, `bytes` bytes.
    pub(crate) fn split(self, rows: usize, bytes: usize) -> impl Iterator<Item = Self> {
        let step = (self.rows / self.size().div_ceil(bytes).max(1)).clamp(1, rows);
        (0..self.rows)
            .step_by(step)
            .map(move |start| self.slice(start, step.min(self.rows - start)))
    }

    pub(crate) fn take(&self, rows: &UInt32Array) -> Result<Self> {
        Ok(Self {
            arrays: self
                .arrays
                .iter()
                .map(|array| take(array, rows, None))
                .collect::<Result<_, _>>()?,
            rows: rows.len(),
        })
    }

    pub(crate) fn filter(&self, mask: BooleanBuffer) -> Result<Self> {
        let filter = FilterBuilder::new(&BooleanArray::new(mask, None));
        let filter = if self.arrays.len() > 1 {
            filter.optimize()
        } else {
            filter
        }
        .build();
        Ok(Self {
            arrays: self
                .arrays
                .iter()
                .map(|array| filter.filter(array))
                .collect::<Result<_, _>>()?,
            rows: filter.count(),
        })
    }

    /// Joins batches of the same types. The result has no arrays if there are no batches.
    pub(crate) fn concat(batches: &[Self]) -> Result<Self> {
        let column = |position: usize| {
            let array = concat(
                &batches
                    .iter()
                    .map(|batch| &*batch.arrays[position])
                    .collect::<Vec<_>>(),
            )?;
            if string_buffers(&array) > MAX_STRING_BUFFERS {
                copy(&array)
            } else {
                Ok(array)
            }
        };
        let arrays = (0..batches.first().map_or(0, |batch| batch.arrays.len()))
            .map(column)
            .collect::<Result<_, _>>()?;
        Ok(Self {
            arrays,
            rows: batches.iter().map(|batch| batch.rows).sum(),
        })
    }

    /// The size of the values, counting a shared value each time it appears.
    pub(crate) fn size(&self) -> usize {
        self.arrays.iter().map(content_size).sum()
    }

    /// Copies the arrays that use little of their buffers, so that holding the batch takes about
    /// [`Self::size`].
    pub(crate) fn compact(&self) -> Result<Self> {
        let is_dense =
            |array: &ArrayRef| array.get_buffer_memory_size() <= 2 * content_size(array) + 256;
        let arrays = self.arrays.iter().map(|array| {
            if is_dense(array) {
                Ok(array.clone())
            } else {
                copy(array)
            }
        });
        Ok(Self {
            arrays: arrays.collect::<Result<_>>()?,
            rows: self.rows,
        })
    }

    pub(crate) fn schema(&self) -> SchemaRef {
        Arc::new(Schema::new(
            self.arrays
                .iter()
                .map(|array| Field::new("", array.data_type().clone(), true))
                .collect::<Vec<_>>(),
        ))
    }

    pub(crate) fn into_record_batch(self, schema: &SchemaRef) -> Result<RecordBatch> {
        Ok(RecordBatch::try_new_with_options(
            schema.clone(),
            self.arrays,
            &RecordBatchOptions::new().with_row_count(Some(self.rows)),
        )?)
    }
}

impl From<RecordBatch> for Batch {
    fn from(batch: RecordBatch) -> Self {
        let (_, arrays, rows) = batch.into_parts();
        Self { arrays, rows }
    }
}

pub(crate) fn types(columns: &[Column]) -> Vec<Type> {
    columns.iter().map(|(_, ty)| *ty).collect()
}

/// Splits batches that exceed [`MAX_BYTES`].
pub(crate) fn limit_size(batches: Batches) -> Batches {
    batches
        .map_ok(|batch| futures::stream::iter(batch.split(usize::MAX, MAX_BYTES).map(Ok)))
        .try_flatten()
        .boxed()
}

/// Makes each row a batch. An operator that reads these evaluates nothing for a row until its
/// consumer has dealt with the one before.
pub(crate) fn row_by_row(batches: Batches) -> Batches {
    batches
        .map_ok(|batch| futures::stream::iter(batch.split(1, usize::MAX).map(Ok)))
        .try_flatten()
        .boxed()
}

pub(crate) fn content_size(array: &ArrayRef) -> usize {
    match array.data_type() {
        DataType::BinaryView if array.as_binary_view().data_buffers().is_empty() => {
            16 * array.len()
        }
        DataType::Utf8View => 16 * array.len() + array.as_string_view().total_buffer_bytes_used(),
        DataType::BinaryView => 16 * array.len() + array.as_binary_view().total_buffer_bytes_used(),
        _ => 8 * array.len(),
    }
}

fn string_buffers(array: &ArrayRef) -> usize {
    match array.data_type() {
        DataType::Utf8View => array.as_string_view().data_buffers().len(),
        DataType::BinaryView => array.as_binary_view().data_buffers().len(),
        _ => 0,
    }
}

/// An array whose buffers hold nothing else.
pub(crate) fn copy(array: &ArrayRef) -> Result<ArrayRef> {
    Ok(match array.data_type() {
        DataType::Utf8View if array.as_string_view().total_buffer_bytes_used() > 0 => {
            Arc::new(array.as_string_view().gc())
        }
        DataType::BinaryView if array.as_binary_view().total_buffer_bytes_used() > 0 => {
            Arc::new(array.as_binary_view().gc())
        }
        // Without long values, `gc` keeps the views of the whole parent array.
        DataType::Utf8View => Arc::new(
            array
                .as_string_view()
                .iter()
                .collect::<arrow::array::StringViewArray>(),
        ),
        DataType::BinaryView => Arc::new(
            array
                .as_binary_view()
                .iter()
                .collect::<arrow::array::BinaryViewArray>(),
        ),
        _ => take(
            array,
            &UInt32Array::from_iter_values(0..array.len() as u32),
            None,
        )?,
    })
}

/// The rows in which a boolean array is true, rather than false or NULL.
pub(crate) fn true_rows(array: &ArrayRef) -> BooleanBuffer {
    let values = array.as_boolean().values();
    array
        .nulls()
        .map_or_else(|| values.clone(), |nulls| values & nulls.inner())
}

#[cfg(test)]
mod tests {
    use arrow::array::StringViewArray;

    use super::*;

    #[test]
    fn concatenation_limits_the_string_buffers() {
        let texts: Vec<String> = (0..100)
            .map(|number| format!("too long to be inline: {number}"))
            .collect();
        let batch = |text| Batch {
            arrays: vec![Arc::new(StringViewArray::from_iter_values([text]))],
            rows: 1,
        };
        let joined = Batch::concat(&texts.iter().map(batch).collect::<Vec<_>>()).unwrap();
        assert!(string_buffers(&joined.arrays[0]) <= MAX_STRING_BUFFERS);
        assert_eq!(
            joined.arrays[0]
                .as_string_view()
                .iter()
                .flatten()
                .collect::<Vec<_>>(),
            texts
        );
    }
}
