//! Turns the stored values of a column chunk into SQL values, one row at a time.

use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Buf;
use parquet::column::reader::{ColumnReader, ColumnReaderImpl, get_column_reader};
use parquet::data_type::DataType;
use parquet::errors::ParquetError;
use sql_types::{Datum, Env, Error, Interval, Result, Type, cast, utf8};

use super::pages::{PageMemory, Pages};
use super::schema::{Meaning, Source};
use super::{DAY_MICROS, EPOCH_DAYS, damaged, too_large};

/// The values of one row, after decoding.
const ROW_BYTES_MAX: usize = 16 << 20;

/// The Julian day of 1970-01-01.
const JULIAN_EPOCH: i128 = 2_440_588;
const SECOND_MICROS: i128 = 1_000_000;
const SECOND_NANOS: i128 = 1_000_000_000;

/// A value of a physical type.
enum Stored<'a> {
    Bool(bool),
    /// With the same bits as an unsigned number.
    Integer(i128, u64),
    Float(f64),
    Bytes(&'a [u8]),
}

/// Reads the next row's value, and adds its size to the size of the row.
pub(super) type Column = Box<dyn FnMut(&Source, &mut usize, &dyn Env) -> Result<Datum> + Send>;

pub(super) fn open(source: &Source, pages: Pages, memory: PageMemory) -> Column {
    match get_column_reader(source.descriptor.clone(), Box::new(pages)) {
        ColumnReader::BoolColumnReader(reader) => {
            typed(reader, memory, |value| Stored::Bool(*value))
        }
        ColumnReader::Int32ColumnReader(reader) => typed(reader, memory, |value| {
            Stored::Integer((*value).into(), (*value as u32).into())
        }),
        ColumnReader::Int64ColumnReader(reader) => typed(reader, memory, |value| {
            Stored::Integer((*value).into(), *value as u64)
        }),
        ColumnReader::Int96ColumnReader(reader) => typed(reader, memory, |value| {
            let [low, high, day] = [0, 1, 2].map(|index| i128::from(value.data()[index]));
            Stored::Integer(
                (day - JULIAN_EPOCH) * i128::from(DAY_MICROS) * 1000 + (high << 32 | low),
                0,
            )
        }),
        ColumnReader::FloatColumnReader(reader) => {
            typed(reader, memory, |value| Stored::Float((*value).into()))
        }
        ColumnReader::DoubleColumnReader(reader) => {
            typed(reader, memory, |value| Stored::Float(*value))
        }
        ColumnReader::ByteArrayColumnReader(reader) => {
            typed(reader, memory, |value| Stored::Bytes(value.data()))
        }
        ColumnReader::FixedLenByteArrayColumnReader(reader) => {
            typed(reader, memory, |value| Stored::Bytes(value.data()))
        }
    }
}

fn typed<T: DataType>(
    mut reader: ColumnReaderImpl<T>,
    memory: PageMemory,
    view: fn(&T::T) -> Stored,
) -> Column {
    let mut values = Vec::new();
    let mut levels = Vec::new();
    let mut repetitions = Vec::new();
    Box::new(move |source, row_bytes, env| {
        // The decoders panic on some damaged pages.
        let read = catch_unwind(AssertUnwindSafe(|| {
            reader.read_records(1, Some(&mut levels), Some(&mut repetitions), &mut values)
        }));
        match read.map_err(|_| damaged("a page cannot be decoded"))? {
            Ok((1, ..)) => {}
            Ok(_) => {
                return Err(damaged(
                    "a column has fewer values than its row group has rows",
                ));
            }
            Err(ParquetError::External(ref error))
                if let Some(error) = error.downcast_ref::<Error>() =>
            {
                return Err(error.clone());
            }
            Err(error) => return Err(damaged(error)),
        }
        let mut stored = values.drain(..);
        let mut next = |is_present: bool| {
            let value = if is_present { stored.next() } else { None };
            let value = value.map_or(Ok(Datum::Null), |value| source.convert(view(&value), env))?;
            *row_bytes += value.memory_size();
            if *row_bytes > ROW_BYTES_MAX {
                Err(too_large("row", ROW_BYTES_MAX))
            } else {
                Ok(value)
            }
        };
        let value = match (source.empty_level, levels.first()) {
            (Some(empty), Some(first)) if *first < empty => Datum::Null,
            (Some(empty), _) => {
                let elements = levels.iter().filter(|level| **level > empty);
                Datum::Array(
                    elements
                        .map(|level| next(*level == source.descriptor.max_def_level()))
                        .collect::<Result<_>>()?,
                )
            }
            (None, _) => next(true)?,
        };
        levels.clear();
        repetitions.clear();
        memory.end_row();
        Ok(value)
    })
}

impl Source {
    fn convert(&self, stored: Stored, env: &dyn Env) -> Result<Datum> {
        let out_of_range = || damaged(format_args!("a value of type {} is out of range", self.ty));
        let value = match (stored, self.meaning, self.ty) {
            (Stored::Bytes(bytes), _, Type::Unknown) => {
                return Datum::from_text(utf8(bytes)?, self.target, env);
            }
            (_, _, Type::Unknown) => Datum::Null,
            (Stored::Bool(flag), ..) => flag.into(),
            (Stored::Float(number), ..) => number.into(),
            (Stored::Integer(_, number), Meaning::Unsigned, Type::Numeric) => {
                decimal(number.into(), 0, env)?
            }
            (Stored::Integer(_, number), Meaning::Unsigned, _) => (number as i64).into(),
            (Stored::Integer(digits, _), Meaning::Decimal(scale), _) => {
                decimal(digits, scale, env)?
            }
            (Stored::Bytes(bytes @ [first, ..]), Meaning::Decimal(scale), _)
                if bytes.len() <= 16 =>
            {
                decimal(
                    bytes[1..]
                        .iter()
                        .fold(i128::from(*first as i8), |digits, byte| {
                            digits << 8 | i128::from(*byte)
                        }),
                    scale,
                    env,
                )?
            }
            (Stored::Bytes(_), Meaning::Decimal(_), _) => return Err(out_of_range()),
            (Stored::Integer(days, _), _, Type::Date) if days.abs() == i128::from(i32::MAX) => {
                Datum::Date(if days > 0 { i32::MAX } else { i32::MIN })
            }
            (Stored::Integer(days, _), _, Type::Date) => {
                let days =
                    i32::try_from(days - i128::from(EPOCH_DAYS)).map_err(|_| out_of_range())?;
                Datum::from_binary(&days.to_be_bytes(), Type::Date)?
            }
            (Stored::Integer(count, _), Meaning::Clock(_), ty)
                if count.abs() == i128::from(i64::MAX) && ty != Type::Time =>
            {
                Datum::Timestamp(if count > 0 { i64::MAX } else { i64::MIN })
            }
            (Stored::Integer(count, _), Meaning::Clock(nanos), ty) => {
                let epoch = if ty == Type::Time {
                    0
                } else {
                    i128::from(EPOCH_DAYS) * i128::from(DAY_MICROS)
                };
                let micros = i64::try_from(round_to_micros(count * nanos) - epoch)
                    .map_err(|_| out_of_range())?;
                Datum::from_binary(&micros.to_be_bytes(), ty)?
            }
            (Stored::Integer(number, _), ..) => (number as i64).into(),
            (Stored::Bytes(mut bytes), _, Type::Interval) => {
                let [months, days, millis] =
                    [(); 3].map(|()| bytes.try_get_u32_le().map_err(|_| out_of_range()));
                Interval {
                    months: months? as i32,
                    days: days? as i32,
                    micros: i64::from(millis?) * 1000,
                }
                .into()
            }
            (Stored::Bytes(bytes), _, ty) => Datum::from_binary(bytes, ty)?,
        };
        cast(value, self.ty, self.target, env)
    }
}

/// Rounds the fraction of a second in floating point, as the input of text does, so that both give
/// the same value for a tie.
fn round_to_micros(nanos: i128) -> i128 {
    let fraction = nanos.rem_euclid(SECOND_NANOS) as f64 / SECOND_NANOS as f64;
    nanos.div_euclid(SECOND_NANOS) * SECOND_MICROS
        + (fraction * SECOND_MICROS as f64).round_ties_even() as i128
}

fn decimal(digits: i128, scale: usize, env: &dyn Env) -> Result<Datum> {
    Datum::from_text(&format!("{digits}e-{scale}"), Type::Numeric, env)
}
