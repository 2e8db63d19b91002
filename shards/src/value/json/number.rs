//! Arithmetic on JSON numbers, which are stored as text. It is exact for integers, and uses doubles
//! otherwise.

use super::encoding::Tag;
use super::{Document, Error};
use std::cmp::Ordering;

/// The text of a valid JSON number.
#[derive(Clone, Copy)]
pub(crate) struct Number<'a>(pub(super) &'a [u8]);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Add,
    Multiply,
    Power,
}

/// A number that was parsed once, to be applied to many.
pub(crate) struct Operand {
    is_integer: bool,
    exact: Option<i128>,
    nearest: f64,
}

/// The nearest double to a syntactically valid number.
pub(super) fn to_f64(text: &[u8]) -> f64 {
    parse(text).expect("Rust parses every JSON number")
}

fn parse<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    str::from_utf8(text).ok()?.parse().ok()
}

impl Number<'_> {
    /// Whether it is written without a fraction or an exponent.
    pub(crate) fn is_integer(self) -> bool {
        !self.0.iter().any(|byte| matches!(byte, b'.' | b'e' | b'E'))
    }

    pub(crate) fn to_i64(self) -> Option<i64> {
        parse(self.0)
    }

    pub(crate) fn to_f64(self) -> f64 {
        to_f64(self.0)
    }

    pub(crate) fn to_operand(self) -> Operand {
        Operand {
            is_integer: self.is_integer(),
            exact: parse(self.0),
            nearest: self.to_f64(),
        }
    }

    /// The cost of [`Number::to_f64`], which is slow for long numbers.
    pub(crate) fn parse_steps(self) -> usize {
        if self.0.len() > 40 {
            self.0.len()
        } else {
            self.0.len() / 16
        }
    }

    pub(super) fn compare(self, other: Number<'_>) -> Ordering {
        if !self.is_integer() || !other.is_integer() {
            return self
                .to_f64()
                .partial_cmp(&other.to_f64())
                .expect("a JSON number is never NaN");
        }
        match [self.0, other.0].map(|text| if text == b"-0" { &text[1..] } else { text }) {
            [[b'-', left @ ..], [b'-', right @ ..]] => {
                (right.len(), right).cmp(&(left.len(), left))
            }
            [[b'-', ..], _] => Ordering::Less,
            [_, [b'-', ..]] => Ordering::Greater,
            [left, right] => (left.len(), left).cmp(&(right.len(), right)),
        }
    }

    /// # Errors
    /// If an integer needs more than 128 bits, or a double would be infinite.
    pub(crate) fn apply(self, operation: Operation, operand: &Operand) -> Result<Document, Error> {
        let text = if self.is_integer() && operand.is_integer {
            let result = parse::<i128>(self.0)
                .zip(operand.exact)
                .and_then(|(left, right)| match operation {
                    Operation::Add => left.checked_add(right),
                    Operation::Multiply => left.checked_mul(right),
                    Operation::Power => left.checked_pow(right.try_into().ok()?),
                });
            result
                .ok_or(Error::new("ERR numeric overflow"))?
                .to_string()
        } else {
            let result = match operation {
                Operation::Add => self.to_f64() + operand.nearest,
                Operation::Multiply => self.to_f64() * operand.nearest,
                Operation::Power => self.to_f64().powf(operand.nearest),
            };
            if !result.is_finite() {
                return Err(Error::new("ERR result is not a number"));
            }
            // The shortest text that reads back exactly, always with a fraction or an exponent.
            format!("{result:?}")
        };
        Ok(Document::of(Tag::Number, text.as_bytes()))
    }
}
