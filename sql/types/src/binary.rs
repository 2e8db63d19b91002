//! The binary format of values in the PostgreSQL protocol.

use bigdecimal::num_bigint::BigInt;
use bigdecimal::{BigDecimal, Zero};

use crate::datetime::{DAY, check_date, check_timestamp};
use crate::error::{ensure, error};
use crate::{Datum, DefaultEnv, Error, Interval, Numeric, Result, Type, utf8};

const JSONB_VERSION: u8 = 1;
const NULL_LENGTH: i32 = -1;

// The sign field of a numeric.
const POSITIVE: u16 = 0;
const NEGATIVE: u16 = 0x4000;
const NAN: u16 = 0xc000;
const INFINITY: u16 = 0xd000;
const NEGATIVE_INFINITY: u16 = 0xf000;

impl Datum {
    /// Parses the binary format of a type.
    pub fn from_binary(bytes: &[u8], ty: Type) -> Result<Datum> {
        let mut reader = Reader(bytes);
        let value = reader.value(ty)?;
        ensure!(reader.0.is_empty(), INVALID_BINARY_REPRESENTATION, "incorrect binary data format for type {ty}");
        Ok(value)
    }

    /// Appends the binary format of a value of type `ty`, without a length.
    pub fn write_binary(&self, ty: Type, out: &mut Vec<u8>) {
        match self {
            Datum::Null => {}
            Datum::Bool(flag) => out.push((*flag).into()),
            Datum::Int(number) => out.extend_from_slice(&number.to_be_bytes()[8 - ty.size().clamp(2, 8) as usize..]),
            Datum::Float(number) if ty == Type::Float4 => out.extend((*number as f32).to_be_bytes()),
            Datum::Float(number) => out.extend(number.to_be_bytes()),
            Datum::Numeric(number) => out.extend(numeric_words(number).into_iter().flat_map(u16::to_be_bytes)),
            Datum::Text(text) if ty == Type::Char && text.is_empty() => out.push(0),
            Datum::Text(text) | Datum::Bpchar(text) => out.extend_from_slice(text.as_bytes()),
            Datum::Bytea(bytes) => out.extend_from_slice(bytes),
            Datum::Date(days) => out.extend(days.to_be_bytes()),
            Datum::Time(micros) | Datum::Timestamp(micros) => out.extend(micros.to_be_bytes()),
            Datum::Interval(interval) => {
                out.extend(interval.micros.to_be_bytes());
                write_ints(&[interval.days, interval.months], out);
            }
            Datum::Uuid(bytes) => out.extend(bytes),
            Datum::Jsonb(json) => {
                out.push(JSONB_VERSION);
                out.extend(json.to_string().into_bytes());
            }
            Datum::Array(items) => {
                let element = ty.element().unwrap_or(Type::Unknown);
                write_ints(&[(!items.is_empty()).into(), items.contains(&Datum::Null).into(), element.oid() as i32], out);
                if !items.is_empty() {
                    write_ints(&[items.len() as i32, ty.lower_bound() as i32], out);
                }
                items.iter().for_each(|item| write_with_length(item, element, out));
            }
            Datum::Record(fields) => {
                write_ints(&[fields.len() as i32], out);
                for field in fields.iter() {
                    out.extend(field.ty.oid().to_be_bytes());
                    write_with_length(&field.value, field.ty, out);
                }
            }
        }
    }
}

fn write_ints(values: &[i32], out: &mut Vec<u8>) {
    out.extend(values.iter().flat_map(|value| value.to_be_bytes()));
}

fn write_with_length(value: &Datum, ty: Type, out: &mut Vec<u8>) {
    let mut bytes = Vec::new();
    value.write_binary(ty, &mut bytes);
    write_ints(&[if value.is_null() { NULL_LENGTH } else { bytes.len() as i32 }], out);
    out.extend(bytes);
}

/// The digit count, the weight of the first digit, the sign, the scale, and the digits in base 10000.
fn numeric_words(number: &Numeric) -> Vec<u16> {
    // PostgreSQL sends this scale with infinities.
    const INFINITE_SCALE: u16 = 32;
    let scale = number.scale() as u16;
    let value = match number {
        Numeric::NaN => return vec![0, 0, NAN, 0],
        Numeric::Infinity => return vec![0, 0, INFINITY, INFINITE_SCALE],
        Numeric::NegativeInfinity => return vec![0, 0, NEGATIVE_INFINITY, INFINITE_SCALE],
        Numeric::Finite(value) if value.is_zero() => return vec![0, 0, POSITIVE, scale],
        Numeric::Finite(value) => value,
    };
    let (_, decimal) = value.with_scale(scale.next_multiple_of(4).into()).into_bigint_and_scale().0.to_radix_be(10);
    let mut digits: Vec<u16> =
        decimal.rchunks(4).rev().map(|group| group.iter().fold(0, |sum, &digit| sum * 10 + u16::from(digit))).collect();
    let weight = (digits.len() as u16).wrapping_sub(scale.div_ceil(4) + 1);
    while digits.pop_if(|digit| *digit == 0).is_some() {}
    [&[digits.len() as u16, weight, if number.class() < 0.0 { NEGATIVE } else { POSITIVE }, scale], &digits[..]].concat()
}

struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N]> {
        let (head, rest) = self.0.split_first_chunk().ok_or_else(|| error!(PROTOCOL_VIOLATION, "insufficient data left in message"))?;
        self.0 = rest;
        Ok(*head)
    }

    fn word(&mut self) -> Result<u16> {
        self.take().map(u16::from_be_bytes)
    }

    fn int(&mut self) -> Result<i32> {
        self.take().map(i32::from_be_bytes)
    }

    fn long(&mut self) -> Result<i64> {
        self.take().map(i64::from_be_bytes)
    }

    fn text(&mut self, ty: Type) -> Result<Datum> {
        Datum::from_text(utf8(std::mem::take(&mut self.0))?, ty, &DefaultEnv)
    }

    fn value(&mut self, ty: Type) -> Result<Datum> {
        Ok(match ty {
            Type::Bool => (self.take()? != [0]).into(),
            Type::Int2 => (self.word()? as i16).into(),
            Type::Int4 => self.int()?.into(),
            Type::Int8 => self.long()?.into(),
            Type::Float4 => f64::from(f32::from_be_bytes(self.take()?)).into(),
            Type::Float8 => f64::from_be_bytes(self.take()?).into(),
            Type::Numeric => self.numeric()?.into(),
            Type::Bytea => std::mem::take(&mut self.0).into(),
            Type::Char if self.0 == [0] => self.take::<1>().map(|_| "")?.into(),
            Type::Date => Datum::Date(match self.int()? {
                infinite @ (i32::MIN | i32::MAX) => infinite,
                days => check_date(days.into())?,
            }),
            Type::Time => match self.long()? {
                micros @ 0..=DAY => Datum::Time(micros),
                _ => return Err(error!(DATETIME_FIELD_OVERFLOW, "time out of range")),
            },
            Type::Timestamp | Type::TimestampTz => Datum::Timestamp(match self.long()? {
                infinite @ (i64::MIN | i64::MAX) => infinite,
                micros => check_timestamp(micros.into())?,
            }),
            Type::Interval => Interval { micros: self.long()?, days: self.int()?, months: self.int()? }.into(),
            Type::Uuid => Datum::Uuid(self.take()?),
            Type::Jsonb => {
                ensure!(self.take()? == [JSONB_VERSION], INVALID_BINARY_REPRESENTATION, "unsupported jsonb version number");
                self.text(ty)?
            }
            _ if ty.is_oid() => (self.int()? as u32).into(),
            _ => match ty.element() {
                Some(element) => self.array(element, ty.lower_bound())?,
                None => self.text(ty)?,
            },
        })
    }

    fn numeric(&mut self) -> Result<Numeric> {
        let (count, weight, sign, scale) = (self.word()?, self.word()? as i16, self.word()?, self.word()?);
        let mut digits = BigInt::ZERO;
        for _ in 0..count {
            let digit = self.word()?;
            ensure!(digit < 10_000, INVALID_BINARY_REPRESENTATION, "invalid digit in external \"numeric\" value");
            digits = digits * 10_000u16 + digit;
        }
        let magnitude = BigDecimal::new(digits, 4 * (i64::from(count) - i64::from(weight) - 1));
        match (sign, scale) {
            (POSITIVE, ..0x4000) => Numeric::new(magnitude.with_scale(scale.into())),
            (NEGATIVE, ..0x4000) => Numeric::new(-magnitude.with_scale(scale.into())),
            (NAN, _) => Ok(Numeric::NaN),
            (INFINITY, _) => Ok(Numeric::Infinity),
            (NEGATIVE_INFINITY, _) => Ok(Numeric::NegativeInfinity),
            _ => Err(error!(INVALID_BINARY_REPRESENTATION, "invalid sign or scale in external \"numeric\" value")),
        }
    }

    fn array(&mut self, element: Type, lower_bound: i64) -> Result<Datum> {
        let (dimensions, _has_nulls, oid) = (self.int()?, self.int()?, self.int()? as u32);
        ensure!(oid == element.oid(), DATATYPE_MISMATCH, "binary data has array element type {oid} instead of expected {element}");
        let (count, first) = match dimensions {
            0 => (0, 0),
            1 => (self.int()? as u32, self.int()?),
            _ => return Err(Error::unsupported("a multidimensional array")),
        };
        if count > 0 && lower_bound != i64::from(first) {
            return Err(Error::unsupported("an array with explicit bounds"));
        }
        Datum::collect((0..count).map(|_| match self.int()? {
            NULL_LENGTH => Ok(Datum::Null),
            length => {
                let bytes = self
                    .0
                    .split_off(..length as usize)
                    .ok_or_else(|| error!(INVALID_BINARY_REPRESENTATION, "insufficient data left in message"))?;
                Datum::from_binary(bytes, element)
            }
        }))
    }
}
