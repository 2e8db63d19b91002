//! The binary format of values in the PostgreSQL protocol.

use bigdecimal::num_bigint::BigInt;
use bigdecimal::{BigDecimal, Zero};

use crate::array::{self, Dimension};
use crate::datetime::{DAY, check_date, check_timestamp};
use crate::error::{ensure, error};
use crate::format::Format;
use crate::geometry::{Point, Rectangle, coordinates, point};
use crate::network::Network;
use crate::range::{self, Bound};
use crate::search::{Query, Vector};
use crate::{Datum, DefaultEnv, Interval, Numeric, Result, Type, bits, hstore, multirange, utf8};

const JSONB_VERSION: u8 = 1;
const NULL_LENGTH: i32 = -1;

// The flags of a range. Those of the upper bound are the next higher bits.
const RANGE_EMPTY: u8 = 0x01;
const RANGE_LOWER_INCLUSIVE: u8 = 0x02;
const RANGE_LOWER_UNBOUNDED: u8 = 0x08;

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
        let value = reader.value(ty.base())?;
        ensure!(
            reader.0.is_empty(),
            INVALID_BINARY_REPRESENTATION,
            "incorrect binary data format for type {ty}"
        );
        Ok(value)
    }

    /// Appends the binary format of a value of type `ty`, without a length.
    pub fn write_binary(&self, ty: Type, out: &mut Vec<u8>) {
        let ty = ty.base();
        match self {
            Datum::Null => {}
            _ if let Some(format) = Format::of(ty) => _ = (format.send)(self, out),
            Datum::Array(ranges) if let Some(range) = ty.member_range() => {
                write_ints(&[ranges.len() as i32], out);
                for each in ranges.iter() {
                    write_with_length(each, range, out);
                }
            }
            _ if ty.is_enum() => out.extend(self.to_text(ty, &DefaultEnv).into_bytes()),
            Datum::Text(text) if ty.is_bits() => bits::write_binary(text, out),
            Datum::Text(text) if ty == Type::TsVector => {
                Vector::parse(text).unwrap_or_default().write_binary(out)
            }
            Datum::Text(text) if ty == Type::TsQuery => Query::parse(text, None)
                .unwrap_or(Query::Empty)
                .write_binary(out),
            Datum::Bytea(_)
                if ty != Type::Bytea
                    && let Ok(network) = Network::of(self) =>
            {
                out.extend([
                    if network.width == 32 { 2 } else { 3 },
                    network.prefix,
                    (ty == Type::Cidr).into(),
                    network.width / 8,
                ]);
                out.extend(network.octets());
            }
            Datum::Array(_) if let Some(subtype) = ty.subtype() => write_range(self, subtype, out),
            Datum::Array(_) if ty.is_geometric() => {
                out.extend(coordinates(self).flat_map(f64::to_be_bytes))
            }
            Datum::Array(_) | Datum::ShapedArray(_) => write_array(self, ty, out),
            Datum::Bool(flag) => out.push((*flag).into()),
            Datum::Int(number) => {
                out.extend_from_slice(&number.to_be_bytes()[8 - ty.size().clamp(2, 8) as usize..])
            }
            Datum::Float(number) if ty == Type::Float4 => {
                out.extend((*number as f32).to_be_bytes())
            }
            Datum::Float(number) => out.extend(number.to_be_bytes()),
            Datum::Numeric(number) => {
                out.extend(numeric_words(number).into_iter().flat_map(u16::to_be_bytes))
            }
            Datum::Text(text) if ty == Type::Char && text.is_empty() => out.push(0),
            Datum::Text(text)
            | Datum::Bpchar(text)
            | Datum::Citext(text)
            | Datum::UnicodeCitext(text) => out.extend_from_slice(text.as_bytes()),
            Datum::Bytea(bytes) => out.extend_from_slice(bytes),
            Datum::Date(days) => out.extend(days.to_be_bytes()),
            Datum::Time(micros) | Datum::Timestamp(micros) => out.extend(micros.to_be_bytes()),
            Datum::Interval(interval) => {
                out.extend(interval.micros.to_be_bytes());
                write_ints(&[interval.days, interval.months], out);
            }
            Datum::Uuid(bytes) => out.extend(bytes),
            Datum::Jsonb(json) if ty == Type::Hstore => {
                write_ints(&[hstore::pairs(json).len() as i32], out);
                hstore::pairs(json)
                    .flat_map(|(key, value)| [Some(key), value])
                    .for_each(|text| write_with_length(&text.into(), Type::Text, out));
            }
            Datum::Jsonb(json) => {
                out.push(JSONB_VERSION);
                out.extend(json.to_string().into_bytes());
            }
            Datum::Record(fields) => {
                write_ints(&[fields.len() as i32], out);
                let mut declared = ty.attributes().into_iter().flatten();
                for field in fields.iter() {
                    out.extend(
                        declared
                            .next()
                            .map_or(field.ty, |attribute| attribute.ty)
                            .oid()
                            .to_be_bytes(),
                    );
                    write_with_length(&field.value, field.ty, out);
                }
            }
        }
    }
}

fn write_array(value: &Datum, ty: Type, out: &mut Vec<u8>) {
    let element = ty.element().unwrap_or(Type::Unknown);
    let items = value.as_array().unwrap_or_default();
    let dimensions = array::dimensions(value, ty);
    write_ints(
        &[
            dimensions.len() as i32,
            items.contains(&Datum::Null).into(),
            element.oid() as i32,
        ],
        out,
    );
    dimensions
        .iter()
        .for_each(|each| write_ints(&[each.length as i32, each.lower as i32], out));
    items
        .iter()
        .for_each(|item| write_with_length(item, element, out));
}

pub(crate) fn range_flags(value: &Datum) -> u8 {
    let flag = |bound: &Bound| {
        if bound.infinity != 0 {
            RANGE_LOWER_UNBOUNDED
        } else {
            RANGE_LOWER_INCLUSIVE * u8::from(bound.offset == 0)
        }
    };
    range::bounds(value).map_or(RANGE_EMPTY, |[lower, upper]| {
        flag(&lower) | flag(&upper) << 1
    })
}

fn write_range(value: &Datum, subtype: Type, out: &mut Vec<u8>) {
    out.push(range_flags(value));
    range::bounds(value)
        .iter()
        .flatten()
        .filter(|bound| bound.infinity == 0)
        .for_each(|bound| write_with_length(&bound.value, subtype, out));
}

fn write_ints(values: &[i32], out: &mut Vec<u8>) {
    out.extend(values.iter().flat_map(|value| value.to_be_bytes()));
}

fn write_with_length(value: &Datum, ty: Type, out: &mut Vec<u8>) {
    let mut bytes = Vec::new();
    value.write_binary(ty, &mut bytes);
    write_ints(
        &[if value.is_null() {
            NULL_LENGTH
        } else {
            bytes.len() as i32
        }],
        out,
    );
    out.extend(bytes);
}

/// The digit count, the weight of the first digit, the sign, the scale, and the digits in
/// base 10000.
pub(crate) fn numeric_words(number: &Numeric) -> Vec<u16> {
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
    let (_, decimal) = value
        .with_scale(scale.next_multiple_of(4).into())
        .into_bigint_and_scale()
        .0
        .to_radix_be(10);
    let mut digits: Vec<u16> = decimal
        .rchunks(4)
        .rev()
        .map(|group| {
            group
                .iter()
                .fold(0, |sum, &digit| sum * 10 + u16::from(digit))
        })
        .collect();
    let weight = (digits.len() as u16).wrapping_sub(scale.div_ceil(4) + 1);
    while digits.pop_if(|digit| *digit == 0).is_some() {}
    [
        &[
            digits.len() as u16,
            weight,
            if number.class() < 0.0 {
                NEGATIVE
            } else {
                POSITIVE
            },
            scale,
        ],
        &digits[..],
    ]
    .concat()
}

pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl Reader<'_> {
    pub(crate) fn take<const N: usize>(&mut self) -> Result<[u8; N]> {
        let (head, rest) = self
            .0
            .split_first_chunk()
            .ok_or_else(|| error!(PROTOCOL_VIOLATION, "insufficient data left in message"))?;
        self.0 = rest;
        Ok(*head)
    }

    pub(crate) fn word(&mut self) -> Result<u16> {
        self.take().map(u16::from_be_bytes)
    }

    pub(crate) fn int(&mut self) -> Result<i32> {
        self.take().map(i32::from_be_bytes)
    }

    pub(crate) fn long(&mut self) -> Result<i64> {
        self.take().map(i64::from_be_bytes)
    }

    pub(crate) fn text(&mut self, ty: Type) -> Result<Datum> {
        Datum::from_text(utf8(std::mem::take(&mut self.0))?, ty, &DefaultEnv)
    }

    fn point(&mut self) -> Result<Point> {
        Ok([
            f64::from_be_bytes(self.take()?),
            f64::from_be_bytes(self.take()?),
        ])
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
            Type::Interval => Interval {
                micros: self.long()?,
                days: self.int()?,
                months: self.int()?,
            }
            .into(),
            Type::Uuid => Datum::Uuid(self.take()?),
            Type::Jsonb => {
                ensure!(
                    self.take()? == [JSONB_VERSION],
                    INVALID_BINARY_REPRESENTATION,
                    "unsupported jsonb version number"
                );
                self.text(ty)?
            }
            _ if ty.is_oid() => (self.int()? as u32).into(),
            Type::Bit | Type::VarBit => {
                bits::read_binary(self.int()?, std::mem::take(&mut self.0))?
            }
            Type::Hstore => (0..self.int()?)
                .map(|_| self.pair())
                .collect::<Result<Vec<_>>>()
                .map(hstore::build)?,
            Type::Point => point(self.point()?),
            Type::Box => Rectangle::new(self.point()?, self.point()?).to_datum(ty),
            Type::Inet | Type::Cidr => self.network(ty)?,
            Type::TsVector | Type::TsQuery => {
                return Err(crate::Error::unsupported(format_args!(
                    "binary input of type {ty}"
                )));
            }
            _ if ty.subtype().is_some() => self.range(ty)?,
            _ if let Some(range) = ty.member_range() => {
                let ranges = Datum::collect((0..self.int()?).map(|_| self.with_length(range)))?;
                multirange::pack(multirange::ranges(&ranges))
            }
            _ if let Some(format) = Format::of(ty) => (format.receive)(self)?,
            Type::User(_) if ty.is_row() => self.composite(ty)?,
            _ => match ty.element() {
                Some(element) => self.array(element, ty.lower_bound())?,
                None => self.text(ty)?,
            },
        })
    }

    fn numeric(&mut self) -> Result<Numeric> {
        let count = self.word()?;
        let weight = self.word()? as i16;
        let sign = self.word()?;
        let scale = self.word()?;
        let mut digits = BigInt::ZERO;
        for _ in 0..count {
            let digit = self.word()?;
            ensure!(
                digit < 10_000,
                INVALID_BINARY_REPRESENTATION,
                "invalid digit in external \"numeric\" value"
            );
            digits = digits * 10_000u16 + digit;
        }
        let magnitude = BigDecimal::new(digits, 4 * (i64::from(count) - i64::from(weight) - 1));
        match (sign, scale) {
            (POSITIVE, ..0x4000) => Numeric::new(magnitude.with_scale(scale.into())),
            (NEGATIVE, ..0x4000) => Numeric::new(-magnitude.with_scale(scale.into())),
            (NAN, _) => Ok(Numeric::NaN),
            (INFINITY, _) => Ok(Numeric::Infinity),
            (NEGATIVE_INFINITY, _) => Ok(Numeric::NegativeInfinity),
            _ => Err(error!(
                INVALID_BINARY_REPRESENTATION,
                "invalid sign or scale in external \"numeric\" value"
            )),
        }
    }

    fn with_length(&mut self, ty: Type) -> Result<Datum> {
        let length = self.int()?;
        if length == NULL_LENGTH {
            return Ok(Datum::Null);
        }
        let bytes = self.0.split_off(..length as usize);
        Datum::from_binary(
            bytes.ok_or_else(|| {
                error!(
                    INVALID_BINARY_REPRESENTATION,
                    "insufficient data left in message"
                )
            })?,
            ty,
        )
    }

    fn pair(&mut self) -> Result<(String, Option<String>)> {
        let mut text = || {
            self.with_length(Type::Text)
                .map(|text| text.as_str().map(str::to_owned))
        };
        Ok((
            text()?.ok_or_else(|| {
                error!(
                    NULL_VALUE_NOT_ALLOWED,
                    "null value not allowed for hstore key"
                )
            })?,
            text()?,
        ))
    }

    fn network(&mut self, ty: Type) -> Result<Datum> {
        let [family, prefix, _, length] = self.take()?;
        let octets = std::mem::take(&mut self.0);
        let is_valid = matches!((family, length, octets.len()), (2, 4, 4) | (3, 16, 16))
            && prefix <= 8 * length;
        let network = Network::from_octets(octets, prefix);
        ensure!(
            is_valid && (ty == Type::Inet || network == network.masked()),
            INVALID_BINARY_REPRESENTATION,
            "invalid external \"{ty}\" value"
        );
        Ok(network.into())
    }

    fn range(&mut self, ty: Type) -> Result<Datum> {
        let [flags] = self.take()?;
        let mut bound = |flags: u8, side| {
            let value = if flags & RANGE_LOWER_UNBOUNDED == 0 {
                self.with_length(range::subtype_of(ty))?
            } else {
                Datum::Null
            };
            Result::Ok(Bound::new(value, flags & RANGE_LOWER_INCLUSIVE != 0, side))
        };
        if flags & RANGE_EMPTY == 0 {
            range::build(bound(flags, -1)?, bound(flags >> 1, 1)?, ty)
        } else {
            Ok(range::pack(None))
        }
    }

    fn composite(&mut self, ty: Type) -> Result<Datum> {
        let attributes = Vec::from_iter(ty.attributes().into_iter().flatten());
        let mut values = Vec::new();
        ensure!(
            self.int()? as usize == attributes.len(),
            DATATYPE_MISMATCH,
            "wrong number of columns for type {ty}"
        );
        for attribute in attributes {
            self.expect_type(attribute.ty)?;
            values.push(self.with_length(attribute.ty)?.apply_typmod(
                attribute.ty,
                attribute.typmod,
                false,
            )?);
        }
        Ok(ty.compose(values))
    }

    /// The OID of a user-defined type differs between databases, so any is accepted for one.
    fn expect_type(&mut self, ty: Type) -> Result<()> {
        let oid = self.int()? as u32;
        ensure!(
            oid == ty.base().oid() || (oid >= 10_000 && ty.oid() >= 10_000),
            DATATYPE_MISMATCH,
            "binary data has type {oid} instead of expected {ty}"
        );
        Ok(())
    }

    fn array(&mut self, element: Type, lower_bound: i64) -> Result<Datum> {
        let count = self.int()? as u32;
        let _has_nulls = self.int()?;
        let () = self.expect_type(element)?;
        let dimensions = (0..count.min(7)).map(|_| {
            Ok(Dimension {
                length: self.int()? as u32 as usize,
                lower: i64::from(self.int()?) + 1 - lower_bound,
            })
        });
        let dimensions = dimensions.collect::<Result<Vec<_>>>()?;
        let items =
            Datum::collect((0..array::count(&dimensions)?).map(|_| self.with_length(element)))?;
        ensure!(
            lower_bound == 1
                || dimensions
                    .iter()
                    .eq(&array::dimensions(&items, Type::AnyArray)),
            INVALID_BINARY_REPRESENTATION,
            "a vector must start at 0"
        );
        array::build(items.as_array().unwrap_or_default(), &dimensions)
    }
}
