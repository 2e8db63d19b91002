//! `money` in the C locale: a count of cents, printed as dollars.

use crate::cast::check_finite;
use crate::error::error;
use crate::format::Format;
use crate::text::invalid_input;
use crate::{Datum, Numeric, Result, Type};

pub(crate) const FORMAT: Format = Format {
    parse: |text, _| parse(text),
    print: |value, _| Ok(print(value.as_int().unwrap_or_default())),
    receive: |reader| reader.long().map(Datum::Int),
    send: |value, out| {
        out.extend(value.as_int().unwrap_or_default().to_be_bytes());
        Ok(())
    },
};

pub(crate) fn amount(cents: i64) -> Numeric {
    Numeric::from_scaled(cents.into(), 2)
}

pub(crate) fn of_amount(amount: &Numeric) -> Result<Datum> {
    check_finite(amount, Type::Money)?;
    checked(amount.mul(&100.into())?.to_int())
}

/// `None` is a result that has overflowed.
pub(crate) fn checked(cents: Option<i64>) -> Result<Datum> {
    cents
        .map(Datum::Int)
        .ok_or_else(|| error!(NUMERIC_VALUE_OUT_OF_RANGE, "money out of range"))
}

/// A negative amount has a minus on either side, or parentheses.
fn parse(text: &str) -> Result<Datum> {
    let is_padding = |next: char| next == '$' || next.is_ascii_whitespace();
    let rest = text.trim_start_matches(is_padding);
    let unsigned = rest.strip_prefix(['-', '+', '(']).unwrap_or(rest);
    let digits = unsigned
        .trim_start_matches(is_padding)
        .trim_end_matches(|next| is_padding(next) || matches!(next, '-' | '+' | ')'));
    let is_valid = digits.matches('.').count() <= 1
        && digits
            .chars()
            .all(|next| matches!(next, '0'..='9' | '.' | ','));
    if !is_valid {
        return Err(invalid_input(Type::Money, text));
    }
    let sign = if text.contains(['-', '(']) { "-" } else { "" };
    of_amount(&Numeric::parse(&format!(
        "{sign}0{}",
        digits.replace(',', "")
    ))?)
}

fn print(cents: i64) -> String {
    let mut dollars = (cents.unsigned_abs() / 100).to_string();
    for position in (1..dollars.len().saturating_sub(2)).rev().step_by(3) {
        dollars.insert(position, ',');
    }
    let sign = if cents < 0 { "-" } else { "" };
    format!("{sign}${dollars}.{:02}", cents.unsigned_abs() % 100)
}
