//! Converts between values and Arrow arrays.
//!
//! A type whose equality and order Arrow reproduces has a native array. Any other is carried in the row encoding, and is joined,
//! grouped and sorted by a separate column that holds its index key.

use std::sync::Arc;

use datafusion::arrow::array::{
    Array, ArrayRef, AsArray, BinaryViewBuilder, BooleanArray, Float64Array, Int64Array, RecordBatch, RecordBatchOptions, StringViewArray,
    UInt32Array,
};
use datafusion::arrow::compute::take;
use datafusion::arrow::datatypes::{DataType, Field, Float64Type, Int64Type, Schema, SchemaRef};
use datafusion::common::Result;
use sql_executor::Row;
use sql_planner::ColumnId;
use sql_types::encoding::{decode_value, encode_value};
use sql_types::{Datum, Type};

use crate::step::external;

/// The most rows in a batch.
pub(crate) const MAX_ROWS: usize = 1024;
/// A batch of computed rows is closed once it reaches this size.
pub(crate) const MAX_BYTES: usize = 4 << 20;

/// The identifier and type of a batch column.
pub(crate) type Column = (ColumnId, Type);

pub(crate) fn data_type(ty: Type) -> DataType {
    match ty {
        Type::Bool => DataType::Boolean,
        Type::Int2 | Type::Int4 | Type::Int8 | Type::Date | Type::Time | Type::Timestamp | Type::TimestampTz => DataType::Int64,
        _ if ty.is_oid() => DataType::Int64,
        Type::Float4 | Type::Float8 => DataType::Float64,
        Type::Text | Type::Varchar | Type::Name | Type::Char | Type::Json => DataType::Utf8View,
        _ => DataType::BinaryView,
    }
}

/// Whether Arrow compares arrays of the type as SQL does. It does not for floats, because of -0 and NaN.
pub(crate) fn compares_natively(ty: Type) -> bool {
    ty == Type::Bytea || !matches!(data_type(ty), DataType::Float64 | DataType::BinaryView)
}

pub(crate) fn schema(columns: &[Column]) -> SchemaRef {
    Arc::new(Schema::new(columns.iter().map(|(id, ty)| Field::new(id.to_string(), data_type(*ty), true)).collect::<Vec<_>>()))
}

pub(crate) fn new(schema: &SchemaRef, arrays: Vec<ArrayRef>, rows: usize) -> Result<RecordBatch> {
    Ok(RecordBatch::try_new_with_options(schema.clone(), arrays, &RecordBatchOptions::new().with_row_count(Some(rows)))?)
}

pub(crate) fn to_array(values: &mut dyn Iterator<Item = &Datum>, ty: Type) -> ArrayRef {
    let integer = |value: &Datum| match value {
        Datum::Int(number) | Datum::Time(number) | Datum::Timestamp(number) => Some(*number),
        Datum::Date(days) => Some(i64::from(*days)),
        _ => None,
    };
    let float = |value: &Datum| if let Datum::Float(number) = value { Some(*number) } else { None };
    match data_type(ty) {
        DataType::Boolean => Arc::new(BooleanArray::from(values.map(Datum::as_bool).collect::<Vec<_>>())),
        DataType::Int64 => Arc::new(values.map(integer).collect::<Int64Array>()),
        DataType::Float64 => Arc::new(values.map(float).collect::<Float64Array>()),
        DataType::Utf8View => Arc::new(values.map(Datum::as_str).collect::<StringViewArray>()),
        _ => {
            let (mut builder, mut bytes) = (BinaryViewBuilder::with_capacity(values.size_hint().0), Vec::new());
            for value in values {
                match value {
                    Datum::Null => builder.append_null(),
                    Datum::Bytea(raw) if ty == Type::Bytea => builder.append_value(raw),
                    _ => {
                        bytes.clear();
                        encode_value(value, &mut bytes);
                        builder.append_value(&bytes);
                    }
                }
            }
            Arc::new(builder.finish())
        }
    }
}

pub(crate) fn value(array: &ArrayRef, ty: Type, row: usize) -> Result<Datum> {
    let integer = || array.as_primitive::<Int64Type>().value(row);
    Ok(match (array.data_type(), ty) {
        _ if array.is_null(row) => Datum::Null,
        (_, Type::Bool) => Datum::Bool(array.as_boolean().value(row)),
        (_, Type::Date) => Datum::Date(integer() as i32),
        (_, Type::Time) => Datum::Time(integer()),
        (_, Type::Timestamp | Type::TimestampTz) => Datum::Timestamp(integer()),
        (_, Type::Bytea) => array.as_binary_view().value(row).into(),
        (DataType::Int64, _) => Datum::Int(integer()),
        (DataType::Float64, _) => Datum::Float(array.as_primitive::<Float64Type>().value(row)),
        (DataType::Utf8View, _) => array.as_string_view().value(row).into(),
        _ => decode_value(&mut array.as_binary_view().value(row)).map_err(external)?,
    })
}

pub(crate) fn row(arrays: &[ArrayRef], columns: &[Column], row: usize) -> Result<Row> {
    let mut values = Vec::with_capacity(columns.len());
    for (array, (_, ty)) in arrays.iter().zip(columns) {
        values.push(value(array, *ty, row)?);
    }
    Ok(values)
}

pub(crate) fn to_rows(batch: &RecordBatch, columns: &[Column]) -> Result<Vec<Row>> {
    (0..batch.num_rows()).map(|position| row(batch.columns(), columns, position)).collect()
}

pub(crate) fn to_arrays(rows: &[Row], columns: &[Column]) -> Vec<ArrayRef> {
    columns.iter().enumerate().map(|(position, (_, ty))| to_array(&mut rows.iter().map(|row| &row[position]), *ty)).collect()
}

pub(crate) fn from_rows(rows: &[Row], columns: &[Column]) -> Result<RecordBatch> {
    new(&schema(columns), to_arrays(rows, columns), rows.len())
}

pub(crate) fn row_size(row: &[Datum]) -> usize {
    size_of::<Row>() + row.iter().map(Datum::memory_size).sum::<usize>()
}

/// The size of an array's values, counting a shared value each time it appears.
pub(crate) fn content_size(array: &ArrayRef) -> usize {
    match array.data_type() {
        DataType::Utf8View => 16 * array.len() + array.as_string_view().total_buffer_bytes_used(),
        DataType::BinaryView => 16 * array.len() + array.as_binary_view().total_buffer_bytes_used(),
        _ => 8 * array.len(),
    }
}

/// Copies an array that uses little of its buffers. DataFusion would charge every slice for the whole allocation.
pub(crate) fn compact(array: &ArrayRef) -> Result<ArrayRef> {
    if array.get_buffer_memory_size() <= 3 * content_size(array) + 256 {
        return Ok(array.clone());
    }
    let copy = take(array, &UInt32Array::from_iter_values(0..array.len() as u32), None)?;
    Ok(match array.data_type() {
        DataType::Utf8View => Arc::new(copy.as_string_view().gc()),
        DataType::BinaryView => Arc::new(copy.as_binary_view().gc()),
        _ => copy,
    })
}

#[cfg(test)]
mod tests {
    use sql_types::DefaultEnv;

    use super::*;

    #[test]
    fn values_survive_a_batch() {
        let samples =
            ["bytea=\\x00", "inet=::1", "regconfig=simple", "date=2020-01-01", "numeric=1.50", "citext=A", "_int4={{1}}", "bit=01"];
        for (name, text) in samples.map(|sample| sample.split_once('=').unwrap()) {
            let columns = [(0, Type::from_name(name).unwrap())];
            let rows = vec![vec![Datum::from_text(text, columns[0].1, &DefaultEnv).unwrap()], vec![Datum::Null]];
            assert_eq!(to_rows(&from_rows(&rows, &columns).unwrap(), &columns).unwrap(), rows, "{name}");
        }
    }
}
