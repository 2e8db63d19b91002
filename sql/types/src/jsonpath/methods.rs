//! The methods of items, such as `.size()`.

use std::borrow::Cow;

use bigdecimal::RoundingMode;

use super::Item;
use super::evaluate::{Evaluator, Scope};
use crate::datetime::{ZonedTime, check_date, timestamp};
use crate::error::{ensure, error};
use crate::template::{Strictness, parse_timestamp};
use crate::text::parse_float;
use crate::{Datum, Json, NO_TYPMOD, Numeric, Result, TimeZone, Type};

impl<'a> Evaluator<'a> {
    pub(super) fn method(
        &mut self,
        name: &str,
        item: &Item<'a>,
        scope: Scope,
    ) -> Result<Vec<Item<'a>>> {
        let not_numeric = || {
            error!(
                NON_NUMERIC_SQL_JSON_ITEM,
                "jsonpath item method .{name}() can only be applied to a numeric value"
            )
        };
        let number = || item.number().ok_or_else(not_numeric);
        let result = match name {
            "type" => return Ok(vec![Json::String(item.type_name()).into()]),
            "keyvalue" => return self.key_values(item),
            "size" if self.path.is_strict && item.array_length().is_none() => {
                ensure!(
                    scope.is_lenient,
                    SQL_JSON_ARRAY_NOT_FOUND,
                    "jsonpath item method .size() can only be applied to an array"
                );
                return Ok(Vec::new());
            }
            "size" => Numeric::from(item.array_length().unwrap_or(1) as i64),
            "abs" => number()?.abs()?,
            "floor" => number()?.round(0, RoundingMode::Floor)?,
            "ceiling" => number()?.round(0, RoundingMode::Ceiling)?,
            _ => double(item).ok_or_else(|| {
                error!(
                    NON_NUMERIC_SQL_JSON_ITEM,
                    "argument of jsonpath item method .double() is not a valid double precision \
                     number"
                )
            })?,
        };
        Ok(vec![result.into()])
    }

    /// The members of one object share an `id`, which is 0 for the document.
    fn key_values(&mut self, item: &Item<'a>) -> Result<Vec<Item<'a>>> {
        let Some(object @ Json::Object(members)) = item.json() else {
            return Err(error!(
                SQL_JSON_OBJECT_NOT_FOUND,
                "jsonpath item method .keyvalue() can only be applied to an object"
            ));
        };
        self.last_object_id += 1;
        let next_id = self.last_object_id;
        let address = std::ptr::from_ref(object);
        let id = match item {
            _ if std::ptr::eq(object, self.root) => 0,
            Item::Json(Cow::Borrowed(_)) => *self.object_ids.entry(address).or_insert(next_id),
            // A computed object has no lasting address.
            _ => next_id,
        };
        let pairs = members.iter().map(|(key, value)| {
            Json::object(vec![
                ("id".into(), Json::Number(id.into())),
                ("key".into(), Json::String(key.clone())),
                ("value".into(), value.clone()),
            ])
        });
        Ok(pairs.map(Item::from).collect())
    }
}

/// A number stays as it is, if it is in range.
fn double(item: &Item) -> Option<Numeric> {
    let float = |text: &str| {
        parse_float(text, Type::Float8)
            .ok()
            .filter(|float| float.is_finite())
    };
    match item.json()? {
        Json::Number(number) => float(&number.to_string()).map(|_| number.clone()),
        Json::String(text) => Numeric::from_float(float(text)?, f64::DIGITS).ok(),
        _ => None,
    }
}

pub(super) fn datetime<'a>(item: &Item, template: Option<&str>) -> Result<Item<'a>> {
    let text = item.string().ok_or_else(|| {
        error!(
            INVALID_ARGUMENT_FOR_SQL_JSON_DATETIME_FUNCTION,
            "jsonpath item method .datetime() can only be applied to a string"
        )
    })?;
    if let Some(template) = template {
        return parse_by_template(text, template);
    }
    parse_by_template(text, &iso_template(text)).map_err(|_| {
        error!(
            INVALID_ARGUMENT_FOR_SQL_JSON_DATETIME_FUNCTION,
            "datetime format is not recognized: \"{text}\""
        )
        .with_hint("Use a datetime template argument to specify the input data format.")
    })
}

/// The template of the ISO 8601 form whose punctuation the text has.
fn iso_template(text: &str) -> String {
    let Some((start, time)) = text.split_once(':') else {
        return "YYYY-MM-DD".into();
    };
    let date = match (start.contains('-'), start.contains('T')) {
        (false, _) => "",
        (true, false) => "YYYY-MM-DD ",
        (true, true) => "YYYY-MM-DD\"T\"",
    };
    let fraction = if time.contains('.') { ".US" } else { "" };
    let zone = match time.trim_end().split_once(['+', '-', ' ']) {
        None => "",
        Some((_, offset)) if offset.contains(':') => "TZH:TZM",
        Some(_) => "TZH",
    };
    format!("{date}HH24:MI:SS{fraction}{zone}")
}

/// The patterns of the template decide the type.
fn parse_by_template<'a>(text: &str, template: &str) -> Result<Item<'a>> {
    let parsed = parse_timestamp(text, template, Strictness::Standard)?;
    let time = parsed.time;
    let local = || timestamp(parsed.days, time);
    let (value, ty) = match (parsed.has_date, parsed.has_time, parsed.offset) {
        (true, false, None) => (Datum::Date(check_date(parsed.days)?), Type::Date),
        (false, true, None) => (Datum::Time(time), Type::Time),
        (false, true, Some(offset)) => (ZonedTime { time, offset }.into(), Type::TimeTz),
        (true, true, None) => (Datum::Timestamp(local()?), Type::Timestamp),
        (true, true, Some(offset)) => {
            let instant = TimeZone::fixed(offset).to_utc(local()?)?;
            (Datum::Timestamp(instant), Type::TimestampTz)
        }
        (_, false, _) => {
            return Err(error!(
                INVALID_DATETIME_FORMAT,
                "datetime format \"{template}\" describes neither a date nor a time"
            ));
        }
    };
    let rounded = value.apply_typmod(ty, parsed.precision.unwrap_or(NO_TYPMOD), true)?;
    Ok(Item::DateTime(rounded, ty, parsed.offset.unwrap_or(0)))
}
