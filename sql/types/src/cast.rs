//! Conversions between types, and enforcement of declared lengths and precisions.

use crate::datetime::{self, DAY, HOUR, MINUTE, SECOND, ZonedTime};
use crate::error::{ensure, error};
use crate::geometry::{Rectangle, point};
use crate::network::Network;
use crate::types::Category;
use crate::{
    Datum, Env, Interval, Json, Numeric, Result, TimeZone, Type, Volatility, array, bits, mac,
    money, multirange, vector,
};

/// Where a cast is applied. Each context also allows the casts of those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CastContext {
    /// In any expression.
    Implicit,
    /// When storing into a column.
    Assignment,
    /// With `CAST` or `::`.
    Explicit,
}

/// Numbers convert implicitly to types of a higher rank.
fn numeric_rank(ty: Type) -> Option<usize> {
    [
        Type::Int2,
        Type::Int4,
        Type::Int8,
        Type::Numeric,
        Type::Float4,
        Type::Float8,
    ]
    .iter()
    .position(|&other| other == ty)
}

fn required_context(from: Type, to: Type) -> Option<CastContext> {
    use CastContext::{Assignment, Explicit, Implicit};
    let from = from.base();
    let to = to.base();
    if let (Some(from), Some(to)) = (numeric_rank(from), numeric_rank(to)) {
        return Some(if from <= to { Implicit } else { Assignment });
    } else if let (Some(from), Type::Array(to)) = (from.element(), to) {
        return required_context(from, *to);
    }
    Some(match (from, to) {
        _ if from == to || from == Type::Unknown => Implicit,
        _ if from.is_row()
            && to.is_row()
            && [from, to].iter().any(|ty| ty.oid() == Type::Record.oid()) =>
        {
            Implicit
        }
        _ if from.is_bits() && to.is_bits() => Implicit,
        (Type::Bit, Type::Int4 | Type::Int8) | (Type::Hstore, Type::Json | Type::Jsonb) => Explicit,
        (Type::Cidr, Type::Inet)
        | (Type::Citext, Type::Text | Type::Varchar)
        | (Type::RegProc, Type::RegProcedure)
        | (Type::RegProcedure, Type::RegProc) => Implicit,
        (Type::Box, Type::Point) | (Type::Array(Type::Text), Type::Hstore) => Explicit,
        _ if to.member_range() == Some(from) => Explicit,
        (Type::Time, Type::TimeTz)
        | (Type::MacAddr, Type::MacAddr8)
        | (Type::MacAddr8, Type::MacAddr)
        | (Type::Vector, Type::Array(Type::Float4) | Type::HalfVector) => Implicit,
        (Type::TimeTz, Type::Time)
        | (Type::TimestampTz, Type::TimeTz)
        | (Type::Int4 | Type::Int8 | Type::Numeric, Type::Money)
        | (Type::Money, Type::Numeric)
        | (Type::HalfVector, Type::Array(Type::Float4) | Type::Vector)
        | (
            Type::Array(Type::Int4 | Type::Float4 | Type::Float8 | Type::Numeric),
            Type::Vector | Type::HalfVector,
        ) => Assignment,
        (Type::Inet, Type::Cidr) | (Type::Point, Type::Box) | (_, Type::Citext) => Assignment,
        (Type::Text | Type::Varchar | Type::Bpchar, _) if to.is_string() => Implicit,
        (Type::Name | Type::Char, Type::Text) | (Type::Text | Type::Varchar, Type::RegClass) => {
            Implicit
        }
        (Type::Date, Type::Timestamp)
        | (Type::Date | Type::Timestamp, Type::TimestampTz)
        | (Type::Time, Type::Interval) => Implicit,
        (Type::Int2 | Type::Int4 | Type::Int8 | Type::Oid, _) if to.is_oid() => Implicit,
        (_, Type::Oid) if from.is_oid() => Implicit,
        (_, Type::Int4 | Type::Int8) if from.is_oid() => Assignment,
        (Type::Timestamp | Type::TimestampTz, Type::Date | Type::Time | Type::Timestamp)
        | (Type::Interval, Type::Time) => Assignment,
        (Type::Json, Type::Jsonb)
        | (Type::Jsonb, Type::Json)
        | (Type::Text | Type::Varchar | Type::Bpchar, Type::Char) => Assignment,
        (Type::Int4, Type::Bool | Type::Char) | (Type::Bool | Type::Char, Type::Int4) => Explicit,
        (Type::Jsonb, _) if to == Type::Bool || numeric_rank(to).is_some() => Explicit,
        _ if to.is_string() => Assignment,
        _ if from.is_string() || from == Type::Citext => Explicit,
        _ => return None,
    })
}

/// Whether a cast exists and is allowed in `context`.
pub fn can_cast(from: Type, to: Type, context: CastContext) -> bool {
    required_context(from, to).is_some_and(|required| required <= context)
}

/// Whether a cast returns every value unchanged.
pub fn cast_is_noop(from: Type, to: Type) -> bool {
    match (from, to) {
        (Type::Int2, Type::Int4)
        | (Type::Int2 | Type::Int4, Type::Int8)
        | (Type::Float4, Type::Float8) => true,
        (
            Type::Text | Type::Varchar | Type::Name | Type::Char | Type::Unknown,
            Type::Text | Type::Varchar,
        ) => true,
        (Type::Cidr, Type::Inet) | (Type::Bit, Type::VarBit) | (Type::VarBit, Type::Bit) => true,
        (Type::User(_), Type::Record) => from.is_row(),
        _ => from == to || (from.is_oid() && to.is_oid()),
    }
}

/// Whether a cast depends on the time, the time zone or the catalog.
pub fn cast_volatility(from: Type, to: Type) -> Volatility {
    let from = from.element().unwrap_or(from);
    let to = to.element().unwrap_or(to);
    let either = |test: fn(Type) -> bool| test(from) || test(to);
    let uses_text = either(|ty| ty.is_string() || ty == Type::Unknown);
    let text_varies = either(|ty| {
        ty.category() == Category::DateTime
            || ty.is_row()
            || ty
                .member_range()
                .unwrap_or(ty)
                .subtype()
                .is_some_and(|bound| bound.category() == Category::DateTime)
            || (ty.is_oid() && !matches!(ty, Type::Oid | Type::RegConfig | Type::RegDictionary))
    });
    // A label can be renamed.
    let prints_label = from.is_enum();
    let uses_zone = either(|ty| ty == Type::TimestampTz) || to == Type::TimeTz;
    if from != to && (uses_zone || (uses_text && text_varies) || prints_label) {
        Volatility::Stable
    } else {
        Volatility::Immutable
    }
}

/// The type to which the branches of `construct`, such as `CASE` or `UNION`, are converted.
pub fn common_type(construct: &str, types: &[Type]) -> Result<Type> {
    let implicit = |from, to| can_cast(from, to, CastContext::Implicit);
    let mut known = types.iter().copied().filter(|&ty| ty != Type::Unknown);
    let mut common = known.next().unwrap_or(Type::Text);
    for ty in known {
        ensure!(
            ty.category() == common.category() || (ty.is_row() && common.is_row()),
            DATATYPE_MISMATCH,
            "{construct} types {common} and {ty} cannot be matched"
        );
        if (!common.is_preferred() && implicit(common, ty) && !implicit(ty, common))
            || (ty == Type::Record && common.is_row())
        {
            common = ty;
        }
    }
    for &ty in types {
        ensure!(
            implicit(ty, common),
            CANNOT_COERCE,
            "{construct} could not convert type {ty} to {common}"
        );
    }
    Ok(common)
}

/// Checks the range of an integer type. `None` is a result that has already overflowed.
pub(crate) fn fit_integer(value: Option<i64>, ty: Type) -> Result<Datum> {
    let fits = |&value: &i64| match ty {
        Type::Int2 => i16::try_from(value).is_ok(),
        Type::Int4 => i32::try_from(value).is_ok(),
        Type::Int8 => true,
        _ => u32::try_from(value).is_ok(),
    };
    value
        .filter(fits)
        .map(Datum::Int)
        .ok_or_else(|| error!(NUMERIC_VALUE_OUT_OF_RANGE, "{ty} out of range"))
}

pub(crate) fn numeric_to_int(number: &Numeric, ty: Type) -> Result<Datum> {
    check_finite(number, ty)?;
    fit_integer(number.to_int(), ty)
}

/// For a conversion to a type that has neither infinities nor NaN.
pub(crate) fn check_finite(number: &Numeric, ty: Type) -> Result<()> {
    ensure!(
        number.finite().is_some(),
        FEATURE_NOT_SUPPORTED,
        "cannot convert {number} to {ty}"
    );
    Ok(())
}

/// Rounds to the precision of a float type, and rejects an infinity or a zero that the inputs do
/// not explain.
pub(crate) fn fit_float(
    value: f64,
    ty: Type,
    may_be_infinite: bool,
    may_be_zero: bool,
) -> Result<Datum> {
    let value = if ty == Type::Float4 {
        f64::from(value as f32)
    } else {
        value
    };
    ensure!(
        may_be_infinite || !value.is_infinite(),
        NUMERIC_VALUE_OUT_OF_RANGE,
        "value out of range: overflow"
    );
    ensure!(
        may_be_zero || value != 0.0,
        NUMERIC_VALUE_OUT_OF_RANGE,
        "value out of range: underflow"
    );
    Ok(value.into())
}

/// The nearest integer, if it fits.
pub(crate) fn float_to_int(value: f64) -> Option<i64> {
    (value.round_ties_even() as i128)
        .try_into()
        .ok()
        .filter(|_| !value.is_nan())
}

/// Converts a value. The caller has checked [`can_cast`].
pub fn cast(value: Datum, from: Type, to: Type, env: &dyn Env) -> Result<Datum> {
    let from = from.base();
    let to = to.base();
    if value.is_null() || cast_is_noop(from, to) {
        return Ok(value);
    }
    Ok(match (&value, to) {
        (Datum::Bytea(_), Type::Cidr) if from == Type::Inet => Network::of(&value)?.masked().into(),
        (Datum::Bytea(_), Type::Text | Type::Varchar) if from == Type::Inet => {
            Network::of(&value)?.format(Type::Cidr).into()
        }
        (_, Type::Time) if from == Type::TimeTz => Datum::Time(ZonedTime::of(&value)?.time),
        (&Datum::Time(time), Type::TimeTz) => {
            let zone = env.time_zone();
            let (today, _) = datetime::split(zone.to_local(env.transaction_time()));
            let local = datetime::timestamp(today, time)?;
            let offset = (local - zone.to_utc(local)?) / SECOND;
            ZonedTime { time, offset }.into()
        }
        (Datum::Bytea(bytes), Type::MacAddr | Type::MacAddr8) => mac::resize(bytes, to)?,
        (Datum::Int(cents), Type::Numeric) if from == Type::Money => money::amount(*cents).into(),
        (Datum::Int(units), Type::Money) => money::of_amount(&Numeric::from(*units))?,
        (Datum::Numeric(amount), Type::Money) => money::of_amount(amount)?,
        _ if to.is_vector() && from.element().is_some() => {
            vector::round_to(to, vector::of_array(&value, from, env)?)?
        }
        _ if to.is_vector() && from.is_vector() => vector::round_to(to, value)?,
        (_, Type::Array(_)) if from.is_vector() => vector::to_array(&value),
        (_, Type::Hstore) if from.element().is_some() => crate::hstore::of_array(&value)?,
        _ if to.member_range() == Some(from) => multirange::pack(crate::range::bounds(&value)),
        (_, Type::Box) if from == Type::Point => Rectangle::of(&value).to_datum(to),
        (_, Type::Point) if from == Type::Box => point(Rectangle::of(&value).center()?),
        (Datum::Record(fields), Type::User(_)) if from.is_row() => cast_row(fields, to, env)?,
        (_, Type::Array(element)) if let Some(source) = from.element() => {
            let items = value.map_items(|item| cast(item.clone(), source, *element, env))?;
            if from.lower_bound() == 1 {
                items
            } else {
                array::build(
                    items.as_array().unwrap_or_default(),
                    &array::dimensions(&value, from),
                )?
            }
        }
        (_, Type::Citext) => {
            let text = cast(value, from, Type::Text, env)?;
            env.default_letters()
                .citext(text.as_str().unwrap_or_default())?
        }
        (Datum::Jsonb(_), Type::Json | Type::Jsonb) if from == Type::Hstore => {
            cast(value, Type::Jsonb, to, env)?
        }
        (Datum::Bool(flag), Type::Int4) => i64::from(*flag).into(),
        (Datum::Bool(flag), Type::Text | Type::Varchar | Type::Bpchar) => {
            Datum::from_text(&flag.to_string(), to, env)?
        }
        (Datum::Bpchar(text), _) if to.is_string() => {
            Datum::from_text(text.trim_end_matches(' '), to, env)?
        }
        (Datum::Text(text), Type::Int4 | Type::Int8) if from == Type::Bit => {
            bits::to_integer(text, to)?
        }
        (Datum::Text(text), Type::Int4) if from == Type::Char => {
            text.bytes().next().map_or(0, i64::from).into()
        }
        (Datum::Text(text), _) if from != Type::TsQuery => Datum::from_text(text, to, env)?,
        (Datum::Int(number), _) if !to.is_string() => cast_integer(*number, from, to)?,
        (Datum::Float(number), Type::Float4) => {
            fit_float(*number, to, number.is_infinite(), *number == 0.0)?
        }
        (Datum::Float(number), Type::Numeric) => Numeric::from_float(
            *number,
            if from == Type::Float4 {
                f32::DIGITS
            } else {
                f64::DIGITS
            },
        )?
        .into(),
        (Datum::Float(number), _) if to.is_integer() => fit_integer(float_to_int(*number), to)?,
        (Datum::Numeric(number), _) if to.is_integer() => numeric_to_int(number, to)?,
        (Datum::Date(days), Type::Timestamp | Type::TimestampTz) => cast(
            Datum::Timestamp(datetime::midnight(*days)?),
            Type::Timestamp,
            to,
            env,
        )?,
        (Datum::Timestamp(micros), _) if !to.is_string() => cast_timestamp(*micros, from, to, env)?,
        (Datum::Time(micros), Type::Interval) => Interval::from_micros(*micros).into(),
        (Datum::Interval(interval), Type::Time) => Datum::Time(interval.micros.rem_euclid(DAY)),
        (Datum::Jsonb(json), _) if !to.is_string() && to != Type::Json => match &**json {
            Json::Bool(flag) if to == Type::Bool => (*flag).into(),
            Json::Number(number) if to != Type::Bool => {
                cast(number.clone().into(), Type::Numeric, to, env)?
            }
            _ => {
                return Err(error!(
                    INVALID_PARAMETER_VALUE,
                    "cannot cast jsonb value {json} to type {to}"
                ));
            }
        },
        _ => Datum::from_text(&value.to_text(from, env), to, env)?,
    })
}

fn cast_row(fields: &[crate::Field], to: Type, env: &dyn Env) -> Result<Datum> {
    let attributes = Vec::from_iter(to.attributes().into_iter().flatten());
    let mismatch = |detail: String| {
        error!(CANNOT_COERCE, "cannot cast type record to {to}").with_detail(detail)
    };
    if fields.len() != attributes.len() {
        return Err(mismatch(format!(
            "Input has too {} columns.",
            if fields.len() < attributes.len() {
                "few"
            } else {
                "many"
            }
        )));
    }
    let values = fields.iter().zip(attributes).map(|(field, target)| {
        match can_cast(field.ty, target.ty, CastContext::Explicit) {
            true => cast(field.value.clone(), field.ty, target.ty, env)?.apply_typmod(
                target.ty,
                target.typmod,
                false,
            ),
            false => Err(mismatch(format!(
                "Cannot cast type {} to {} in column \"{}\".",
                field.ty, target.ty, target.name
            ))),
        }
    });
    Ok(to.compose(values.collect::<Result<Vec<_>>>()?))
}

fn cast_integer(number: i64, from: Type, to: Type) -> Result<Datum> {
    Ok(match to {
        Type::Char => {
            ensure!(
                i8::try_from(number).is_ok(),
                NUMERIC_VALUE_OUT_OF_RANGE,
                "\"char\" out of range"
            );
            Datum::from_binary(&[number as u8], to)?
        }
        Type::Bool => (number != 0).into(),
        Type::Float4 => f64::from(number as f32).into(),
        Type::Float8 => (number as f64).into(),
        Type::Numeric => Numeric::from(number).into(),
        Type::Int4 if from.is_oid() => (number as i32).into(),
        _ if to.is_oid() && from != Type::Int8 => (number as u32).into(),
        _ => fit_integer(Some(number), to)?,
    })
}

fn cast_timestamp(micros: i64, from: Type, to: Type, env: &dyn Env) -> Result<Datum> {
    let local = TimeZone::of(from, env).unwrap_or_default().to_local(micros);
    Ok(match (to, datetime::is_finite(micros)) {
        (Type::Date, true) => Datum::Date(datetime::check_date(local.div_euclid(DAY))?),
        (Type::Date, false) => Datum::Date(if micros < 0 { i32::MIN } else { i32::MAX }),
        (Type::TimeTz, false) => Datum::Null,
        (Type::TimeTz, true) => {
            let time = local.rem_euclid(DAY);
            let offset = (local - micros) / SECOND;
            ZonedTime { time, offset }.into()
        }
        (Type::Time, finite) => finite.then_some(Datum::Time(local.rem_euclid(DAY))).into(),
        _ => Datum::Timestamp(TimeZone::of(to, env).unwrap_or_default().to_utc(local)?),
    })
}

impl Datum {
    /// Enforces a declared length or precision. An explicit cast truncates a long string, while an
    /// assignment rejects it.
    pub fn apply_typmod(self, ty: Type, typmod: i32, explicit: bool) -> Result<Datum> {
        let (ty, typmod) = ty.base_with(typmod);
        let ty = ty.element().unwrap_or(ty);
        let Some((precision, scale)) = ty.decode_typmod(typmod) else {
            return Ok(self);
        };
        if let Datum::Numeric(number) = self {
            return number.fit(precision, scale).map(Datum::Numeric);
        }
        let length = precision as usize;
        let round = |micros: i64| {
            let unit = 10i64.pow(6 - precision.min(6) as u32);
            micros.saturating_add(micros.signum() * unit / 2) / unit * unit
        };
        Ok(match &self {
            Datum::Array(_) | Datum::ShapedArray(_) => {
                self.map_items(|item| item.clone().apply_typmod(ty, typmod, explicit))?
            }
            Datum::Text(text) if ty.is_bits() => bits::fit(text, ty, length, explicit)?,
            Datum::Text(text) if text.len() <= length => self,
            Datum::Bpchar(text) if text.len() == length && text.is_ascii() => self,
            Datum::Bpchar(text) if text.len() < length && text.is_ascii() => {
                Datum::padded(text, length - text.len())
            }
            Datum::Text(text) | Datum::Bpchar(text) => {
                let (head, excess) = text.split_at(
                    text.char_indices()
                        .nth(length)
                        .map_or(text.len(), |(index, _)| index),
                );
                ensure!(
                    explicit || excess.bytes().all(|byte| byte == b' '),
                    STRING_DATA_RIGHT_TRUNCATION,
                    "value too long for type {}",
                    ty.format(typmod)
                );
                if ty == Type::Bpchar {
                    Datum::padded(head, length - head.chars().count())
                } else {
                    head.into()
                }
            }
            Datum::Bytea(_) if ty.is_vector() => vector::fit(self, length)?,
            Datum::Bytea(_) if ty == Type::TimeTz => {
                let own = ZonedTime::of(&self)?;
                let time = round(own.time);
                ZonedTime { time, ..own }.into()
            }
            Datum::Time(micros) => Datum::Time(round(*micros)),
            Datum::Timestamp(micros) if datetime::is_finite(*micros) => {
                Datum::Timestamp(round(*micros))
            }
            &Datum::Interval(Interval {
                months,
                days,
                micros,
            }) => Datum::Interval(match Type::interval_fields(typmod).last().copied() {
                Some("year") => Interval {
                    months: months / 12 * 12,
                    days: 0,
                    micros: 0,
                },
                Some("month") => Interval {
                    months,
                    days: 0,
                    micros: 0,
                },
                Some("day") => Interval {
                    months,
                    days,
                    micros: 0,
                },
                Some("hour") => Interval {
                    months,
                    days,
                    micros: micros / HOUR * HOUR,
                },
                Some("minute") => Interval {
                    months,
                    days,
                    micros: micros / MINUTE * MINUTE,
                },
                _ => Interval {
                    months,
                    days,
                    micros: round(micros),
                },
            }),
            _ => self,
        })
    }
}
