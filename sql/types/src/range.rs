//! Range values. Each is stored as an array that sorts as the range does: empty, or the three parts
//! of each of its [`Bound`]s.

use crate::cast::fit_integer;
use crate::datetime::check_date;
use crate::error::{ensure, error};
use crate::text::{quote_field, split_field};
use crate::{Datum, Env, Result, Type};

/// A place on the line of values. Bounds compare as those places do, whichever end of a range they
/// are.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Bound {
    /// -1 or 1 for an unbounded end.
    pub(crate) infinity: i64,
    pub(crate) value: Datum,
    /// -1 just below the value, 0 at it and 1 just above it.
    pub(crate) offset: i64,
}

/// The lower and the upper bound, unless the range is empty.
pub(crate) type Range = Option<[Bound; 2]>;

impl Bound {
    /// `side` is -1 for a lower bound and 1 for an upper one. NULL is unbounded.
    pub(crate) fn new(value: Datum, is_inclusive: bool, side: i64) -> Self {
        Self {
            infinity: if value.is_null() { side } else { 0 },
            offset: if is_inclusive && !value.is_null() {
                0
            } else {
                -side
            },
            value,
        }
    }

    /// The bound of the neighboring range on this `side`.
    pub(crate) fn beyond(&self, side: i64) -> Self {
        Self {
            offset: self.offset + side,
            ..self.clone()
        }
    }

    /// Built-in ranges of integers and dates include their lower bound and exclude their upper one.
    fn canonical(self, offset: i64, range: Type) -> Result<Self> {
        let value = match self.value {
            _ if self.offset == offset || range.is_user_defined() => return Ok(self),
            Datum::Int(number) => fit_integer(number.checked_add(1), subtype_of(range))?,
            Datum::Date(days) if !matches!(days, i32::MIN | i32::MAX) => {
                Datum::Date(check_date(i64::from(days) + 1)?)
            }
            _ => return Ok(self),
        };
        Ok(Self {
            infinity: 0,
            value,
            offset,
        })
    }
}

pub(crate) fn subtype_of(range: Type) -> Type {
    range.subtype().expect("only a range has bounds")
}

pub(crate) fn bounds(value: &Datum) -> Range {
    let bound = |parts: &[Datum]| {
        Some(Bound {
            infinity: parts[0].as_int()?,
            value: parts[1].clone(),
            offset: parts[2].as_int()?,
        })
    };
    let parts = value.as_array().filter(|parts| parts.len() == 6)?;
    Some([bound(&parts[..3])?, bound(&parts[3..])?])
}

pub(crate) fn pack(range: Range) -> Datum {
    let bounds = range
        .into_iter()
        .filter(|[lower, upper]| lower <= upper)
        .flatten();
    Datum::Array(
        bounds
            .flat_map(|bound| [bound.infinity.into(), bound.value, bound.offset.into()])
            .collect(),
    )
}

/// Checks and normalizes bounds that a user gave.
pub(crate) fn build(lower: Bound, upper: Bound, range: Type) -> Result<Datum> {
    let is_ordered = lower.value.is_null() || lower.value <= upper.value;
    ensure!(
        is_ordered,
        DATA_EXCEPTION,
        "range lower bound must be less than or equal to range upper bound"
    );
    Ok(pack(if lower > upper {
        None
    } else {
        Some([lower.canonical(0, range)?, upper.canonical(-1, range)?])
    }))
}

pub(crate) fn parse(text: &str, range: Type, env: &dyn Env) -> Result<Datum> {
    let trimmed = text.trim_ascii();
    if trimmed.eq_ignore_ascii_case("empty") {
        return Ok(pack(None));
    }
    let split = || {
        let (lower, rest) = split_field(trimmed.strip_prefix(['[', '('])?, ",)]")?;
        let (upper, rest) = split_field(rest.strip_prefix(',')?, ",)]")?;
        matches!(rest, "]" | ")").then_some([lower, upper])
    };
    let [lower, upper] = split().ok_or_else(|| {
        error!(
            INVALID_TEXT_REPRESENTATION,
            "malformed range literal: \"{text}\""
        )
    })?;
    let value = |text: Option<String>| {
        text.map_or(Ok(Datum::Null), |text| {
            Datum::from_text(&text, subtype_of(range), env)
        })
    };
    build(
        Bound::new(value(lower)?, trimmed.starts_with('['), -1),
        Bound::new(value(upper)?, trimmed.ends_with(']'), 1),
        range,
    )
}

pub(crate) fn format(value: &Datum, subtype: Type, env: &dyn Env) -> String {
    let Some([lower, upper]) = bounds(value) else {
        return "empty".into();
    };
    let open = if lower.offset == 0 { '[' } else { '(' };
    let close = if upper.offset == 0 { ']' } else { ')' };
    format!(
        "{open}{},{}{close}",
        quote_field(&lower.value, subtype, "()[]", env),
        quote_field(&upper.value, subtype, "()[]", env)
    )
}
