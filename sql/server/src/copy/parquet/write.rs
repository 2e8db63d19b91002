//! Writes rows as a Parquet file, one row group at a time. A type that Parquet cannot hold exactly
//! is written as its text.

use std::sync::Arc;

use parquet::basic::{LogicalType, Repetition, TimeUnit, Type as Physical};
use parquet::column::writer::ColumnWriter;
use parquet::data_type::{ByteArray, FixedLenByteArray};
use parquet::errors::ParquetError;
use parquet::file::properties::WriterProperties;
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::types::Type as Node;
use sql_types::{Budget, Datum, Env, Error, Memory, Result, Type, sqlstate};

use super::{DAY_MICROS, DECIMAL_DIGITS_MAX, EPOCH_DAYS};
use crate::copy::{Column, Layout};

/// A row group ends when it reaches either size.
const ROW_GROUP_ROWS: usize = 128 << 10;
const ROW_GROUP_BYTES: usize = 32 << 20;
/// About what the footer holds in memory for each column of each row group.
const CHUNK_METADATA_BYTES: usize = 1024;

pub(crate) struct Writer {
    file: SerializedFileWriter<Vec<u8>>,
    chunks: Vec<Chunk>,
    rows: usize,
    /// The size at which a row group ends, which leaves most of the statement's memory to its
    /// query.
    bytes_max: usize,
    row_memory: Budget,
    footer_memory: Budget,
}

/// The values of a column in the current row group.
struct Chunk {
    /// These two describe the elements of a list.
    ty: Type,
    typmod: i32,
    is_list: bool,
    values: Values,
    definitions: Vec<i16>,
    repetitions: Vec<i16>,
}

enum Values {
    Bool(Vec<bool>),
    Int32(Vec<i32>),
    Int64(Vec<i64>),
    Float(Vec<f32>),
    Double(Vec<f64>),
    Bytes(Vec<ByteArray>),
    Fixed(Vec<FixedLenByteArray>),
}

fn failed(error: ParquetError) -> Error {
    Error::new(
        sqlstate::PROGRAM_LIMIT_EXCEEDED,
        format!("could not write the Parquet file: {error}"),
    )
}

impl Writer {
    pub(crate) fn new(layout: &Layout, memory: &Memory) -> Result<Self> {
        let columns = layout
            .columns
            .iter()
            .map(Chunk::new)
            .collect::<Result<Vec<_>, _>>()
            .map_err(failed)?;
        let (chunks, fields) = columns
            .into_iter()
            .map(|(chunk, field)| (chunk, Arc::new(field)))
            .unzip();
        let schema = Node::group_type_builder("schema")
            .with_fields(fields)
            .build()
            .map_err(failed)?;
        let properties = WriterProperties::builder()
            .set_compression(layout.compression)
            .set_offset_index_disabled(true);
        let properties = properties
            .set_statistics_enabled(parquet::file::properties::EnabledStatistics::Chunk)
            .build();
        let file = SerializedFileWriter::new(Vec::new(), Arc::new(schema), Arc::new(properties))
            .map_err(failed)?;
        let bytes_max = ROW_GROUP_BYTES.min(memory.limit() / 8);
        Ok(Self {
            file,
            chunks,
            rows: 0,
            bytes_max,
            row_memory: memory.budget(),
            footer_memory: memory.budget(),
        })
    }

    /// Appends to `out` when a row group is complete.
    pub(crate) fn write(&mut self, row: &[Datum], env: &dyn Env, out: &mut Vec<u8>) -> Result<()> {
        let bytes = self
            .chunks
            .iter_mut()
            .zip(row)
            .map(|(chunk, value)| chunk.push(value, env))
            .sum::<Result<usize>>()?;
        self.row_memory.charge_bytes(bytes)?;
        self.rows += 1;
        if self.rows == ROW_GROUP_ROWS || self.row_memory.bytes() >= self.bytes_max {
            self.end_row_group()?;
            out.append(self.file.inner_mut());
        }
        Ok(())
    }

    pub(crate) fn finish(mut self, out: &mut Vec<u8>) -> Result<()> {
        if self.rows > 0 {
            self.end_row_group()?;
        }
        self.file
            .into_inner()
            .map(|mut rest| out.append(&mut rest))
            .map_err(failed)
    }

    fn end_row_group(&mut self) -> Result<()> {
        self.footer_memory
            .charge_bytes(self.chunks.len() * CHUNK_METADATA_BYTES)?;
        // The encoded row group is at most about as large as its values.
        self.row_memory.charge_bytes(self.row_memory.bytes())?;
        let mut group = self.file.next_row_group().map_err(failed)?;
        for chunk in &mut self.chunks {
            let mut column = group
                .next_column()
                .map_err(failed)?
                .ok_or_else(|| Error::internal("a Parquet column is missing"))?;
            chunk
                .flush(column.untyped())
                .and_then(|()| column.close())
                .map_err(failed)?;
        }
        self.rows = 0;
        self.row_memory.clear();
        group.close().map(drop).map_err(failed)
    }
}

impl Chunk {
    /// Also returns the column's schema.
    fn new(column: &Column) -> Result<(Self, Node), ParquetError> {
        let is_list = matches!(column.ty.base(), Type::Array(_));
        let (ty, typmod) = match column.ty.base_with(column.typmod) {
            (Type::Array(element), typmod) => element.base_with(typmod),
            scalar => scalar,
        };
        let digits = ty.decode_typmod(typmod).filter(|(precision, scale)| {
            *precision <= DECIMAL_DIGITS_MAX && (0..=*precision).contains(scale)
        });
        let digits = digits.filter(|_| ty == Type::Numeric);
        let (physical, logical, values) = match ty {
            Type::Bool => (Physical::BOOLEAN, None, Values::Bool(Vec::new())),
            Type::Int2 => (
                Physical::INT32,
                Some(LogicalType::integer(16, true)),
                Values::Int32(Vec::new()),
            ),
            Type::Int4 => (Physical::INT32, None, Values::Int32(Vec::new())),
            Type::Date => (
                Physical::INT32,
                Some(LogicalType::Date),
                Values::Int32(Vec::new()),
            ),
            Type::Int8 => (Physical::INT64, None, Values::Int64(Vec::new())),
            Type::Time => (
                Physical::INT64,
                Some(LogicalType::time(false, TimeUnit::MICROS)),
                Values::Int64(Vec::new()),
            ),
            Type::Timestamp | Type::TimestampTz => (
                Physical::INT64,
                Some(LogicalType::timestamp(
                    ty == Type::TimestampTz,
                    TimeUnit::MICROS,
                )),
                Values::Int64(Vec::new()),
            ),
            Type::Float4 => (Physical::FLOAT, None, Values::Float(Vec::new())),
            Type::Float8 => (Physical::DOUBLE, None, Values::Double(Vec::new())),
            _ if let Some((precision, scale)) = digits => (
                Physical::FIXED_LEN_BYTE_ARRAY,
                Some(LogicalType::decimal(scale, precision)),
                Values::Fixed(Vec::new()),
            ),
            Type::Uuid => (
                Physical::FIXED_LEN_BYTE_ARRAY,
                Some(LogicalType::Uuid),
                Values::Fixed(Vec::new()),
            ),
            Type::Bytea => (Physical::BYTE_ARRAY, None, Values::Bytes(Vec::new())),
            Type::Json | Type::Jsonb => (
                Physical::BYTE_ARRAY,
                Some(LogicalType::Json),
                Values::Bytes(Vec::new()),
            ),
            _ => (
                Physical::BYTE_ARRAY,
                Some(LogicalType::String),
                Values::Bytes(Vec::new()),
            ),
        };
        let (precision, scale) = digits.unwrap_or((-1, -1));
        let leaf =
            Node::primitive_type_builder(if is_list { "element" } else { &column.name }, physical)
                .with_logical_type(logical);
        let length = if physical == Physical::FIXED_LEN_BYTE_ARRAY {
            16
        } else {
            -1
        };
        let mut node = leaf
            .with_length(length)
            .with_precision(precision)
            .with_scale(scale)
            .build()?;
        if is_list {
            let repeated = Node::group_type_builder("list")
                .with_repetition(Repetition::REPEATED)
                .with_fields(vec![Arc::new(node)])
                .build()?;
            let list = Node::group_type_builder(&column.name)
                .with_repetition(Repetition::OPTIONAL)
                .with_logical_type(Some(LogicalType::List));
            node = list.with_fields(vec![Arc::new(repeated)]).build()?;
        }
        Ok((
            Self {
                ty,
                typmod,
                is_list,
                values,
                definitions: Vec::new(),
                repetitions: Vec::new(),
            },
            node,
        ))
    }

    /// Returns about how much memory the value takes here. A list's levels are 0 for NULL, 1 if
    /// empty, and 2 for a NULL element.
    fn push(&mut self, value: &Datum, env: &dyn Env) -> Result<usize> {
        let elements = match value {
            Datum::Array(elements) if self.is_list => &elements[..],
            Datum::ShapedArray(_) if self.is_list => {
                let error = Error::unsupported(
                    "an array with several dimensions or another lower bound than 1 in Parquet",
                );
                return Err(error.with_hint("Cast it to text."));
            }
            _ => &[],
        };
        self.repetitions.extend(self.is_list.then_some(0));
        if elements.is_empty() {
            self.definitions.push((!value.is_null()).into());
            return self.push_value(if self.is_list { &Datum::Null } else { value }, env);
        }
        self.repetitions.extend(elements[1..].iter().map(|_| 1));
        self.definitions.extend(
            elements
                .iter()
                .map(|element| 2 + i16::from(!element.is_null())),
        );
        elements
            .iter()
            .map(|element| self.push_value(element, env))
            .sum()
    }

    fn push_value(&mut self, value: &Datum, env: &dyn Env) -> Result<usize> {
        let unrepresentable = |code| {
            Error::new(
                code,
                format!(
                    "Parquet cannot hold the {} {}",
                    self.ty,
                    value.to_text(self.ty, env)
                ),
            )
        };
        let mut heap_bytes = 0;
        match (&mut self.values, value) {
            (_, Datum::Null) => {}
            (Values::Bool(values), Datum::Bool(flag)) => values.push(*flag),
            (Values::Int32(values), Datum::Int(number)) => values.push(*number as i32),
            (Values::Int32(values), Datum::Date(days @ (i32::MIN | i32::MAX))) => {
                values.push(days.signum() * i32::MAX)
            }
            (Values::Int32(values), Datum::Date(days)) => values.push(days + EPOCH_DAYS),
            (Values::Int64(values), Datum::Int(number) | Datum::Time(number)) => {
                values.push(*number)
            }
            (Values::Int64(values), Datum::Timestamp(micros @ (i64::MIN | i64::MAX))) => {
                values.push(micros.signum() * i64::MAX)
            }
            (Values::Int64(values), Datum::Timestamp(micros)) => {
                let shifted = micros
                    .checked_add(i64::from(EPOCH_DAYS) * DAY_MICROS)
                    .filter(|micros| *micros < i64::MAX);
                values.push(
                    shifted.ok_or_else(|| unrepresentable(sqlstate::DATETIME_FIELD_OVERFLOW))?,
                );
            }
            (Values::Float(values), Datum::Float(number)) => values.push(*number as f32),
            (Values::Double(values), Datum::Float(number)) => values.push(*number),
            (Values::Fixed(values), _) => {
                let bytes = if let Datum::Uuid(bytes) = value {
                    *bytes
                } else {
                    let digits = value
                        .clone()
                        .apply_typmod(self.ty, self.typmod, false)?
                        .to_text(self.ty, env)
                        .replace('.', "");
                    digits
                        .parse::<i128>()
                        .map_err(|_| unrepresentable(sqlstate::NUMERIC_VALUE_OUT_OF_RANGE))?
                        .to_be_bytes()
                };
                heap_bytes = size_of::<ByteArray>() + bytes.len();
                values.push(bytes.to_vec().into());
            }
            (Values::Bytes(values), _) => {
                let bytes = if let (Datum::Bytea(bytes), Type::Bytea) = (value, self.ty) {
                    bytes.to_vec()
                } else {
                    value.to_text(self.ty, env).into()
                };
                heap_bytes = size_of::<ByteArray>() + bytes.len();
                values.push(bytes.into());
            }
            _ => {
                return Err(Error::internal(format_args!(
                    "a value is not of type {}",
                    self.ty
                )));
            }
        }
        Ok(size_of::<i64>() + 2 * size_of::<i16>() + heap_bytes)
    }

    fn flush(&mut self, writer: &mut ColumnWriter) -> Result<(), ParquetError> {
        use std::mem::take;
        let definitions = take(&mut self.definitions);
        let repetitions = take(&mut self.repetitions);
        let definitions = Some(&definitions[..]);
        let repetitions = self.is_list.then_some(&repetitions[..]);
        let written = match (writer, &mut self.values) {
            (ColumnWriter::BoolColumnWriter(writer), Values::Bool(values)) => {
                writer.write_batch(&take(values), definitions, repetitions)
            }
            (ColumnWriter::Int32ColumnWriter(writer), Values::Int32(values)) => {
                writer.write_batch(&take(values), definitions, repetitions)
            }
            (ColumnWriter::Int64ColumnWriter(writer), Values::Int64(values)) => {
                writer.write_batch(&take(values), definitions, repetitions)
            }
            (ColumnWriter::FloatColumnWriter(writer), Values::Float(values)) => {
                writer.write_batch(&take(values), definitions, repetitions)
            }
            (ColumnWriter::DoubleColumnWriter(writer), Values::Double(values)) => {
                writer.write_batch(&take(values), definitions, repetitions)
            }
            (ColumnWriter::ByteArrayColumnWriter(writer), Values::Bytes(values)) => {
                writer.write_batch(&take(values), definitions, repetitions)
            }
            (ColumnWriter::FixedLenByteArrayColumnWriter(writer), Values::Fixed(values)) => {
                writer.write_batch(&take(values), definitions, repetitions)
            }
            _ => unreachable!("a column's values have its physical type"),
        };
        written.map(drop)
    }
}
