//! `point` and `box`. A point is stored as the array `[x, y]`, and a box as its upper right corner
//! followed by its lower left one.

use crate::error::ensure;
use crate::text::{format_float, invalid_input, parse_float};
use crate::{Datum, Result, Type};

/// Most comparisons of coordinates ignore a difference up to this, as in PostgreSQL.
pub(crate) const EPSILON: f64 = 1e-6;

pub(crate) type Point = [f64; 2];

/// A box, or a point as a box without extent.
#[derive(Clone, Copy)]
pub(crate) struct Rectangle {
    pub(crate) low: Point,
    pub(crate) high: Point,
}

impl Rectangle {
    /// From any two opposite corners. NaN is greater than every number.
    pub(crate) fn new(a: Point, b: Point) -> Self {
        let sorted = [0, 1].map(|axis| {
            if a[axis] > b[axis] || a[axis].is_nan() {
                [b[axis], a[axis]]
            } else {
                [a[axis], b[axis]]
            }
        });
        Self {
            low: sorted.map(|pair| pair[0]),
            high: sorted.map(|pair| pair[1]),
        }
    }

    pub(crate) fn of(value: &Datum) -> Self {
        let numbers = Vec::from_iter(coordinates(value));
        let first = numbers.first_chunk().copied();
        let last = numbers.last_chunk().copied();
        Self {
            low: last.unwrap_or_default(),
            high: first.unwrap_or_default(),
        }
    }

    pub(crate) fn center(self) -> Result<Point> {
        Ok([
            sum(self.low[0], self.high[0])? / 2.0,
            sum(self.low[1], self.high[1])? / 2.0,
        ])
    }

    pub(crate) fn extent(self, axis: usize) -> Result<f64> {
        sum(self.high[axis], -self.low[axis])
    }

    pub(crate) fn area(self) -> Result<f64> {
        let sides = [self.extent(0)?, self.extent(1)?];
        let area = sides[0] * sides[1];
        ensure!(
            area != 0.0 || sides.contains(&0.0),
            NUMERIC_VALUE_OUT_OF_RANGE,
            "value out of range: underflow"
        );
        check_overflow(area, sides)
    }

    /// As a point, it is the upper right corner.
    pub(crate) fn to_datum(self, ty: Type) -> Datum {
        let corners = [self.high, self.low];
        Datum::Array(
            corners[..if ty == Type::Point { 1 } else { 2 }]
                .as_flattened()
                .iter()
                .copied()
                .map(Datum::Float)
                .collect(),
        )
    }
}

/// Fails if the sum overflows.
pub(crate) fn sum(a: f64, b: f64) -> Result<f64> {
    check_overflow(a + b, [a, b])
}

/// Rejects an infinite result that its operands do not explain.
pub(crate) fn check_overflow(result: f64, operands: [f64; 2]) -> Result<f64> {
    let is_explained = operands.iter().any(|operand| operand.is_infinite());
    ensure!(
        is_explained || !result.is_infinite(),
        NUMERIC_VALUE_OUT_OF_RANGE,
        "value out of range: overflow"
    );
    Ok(result)
}

pub(crate) fn point(point: Point) -> Datum {
    Rectangle::new(point, point).to_datum(Type::Point)
}

pub(crate) fn coordinates(value: &Datum) -> impl Iterator<Item = f64> {
    value.as_array().into_iter().flatten().filter_map(|item| {
        if let Datum::Float(number) = item {
            Some(*number)
        } else {
            None
        }
    })
}

/// Parentheses around each point, and around both points of a box, are optional.
pub(crate) fn parse(text: &str, ty: Type) -> Result<Datum> {
    fn enclosed(text: &str) -> Option<&str> {
        text.trim_ascii().strip_prefix('(')?.strip_suffix(')')
    }
    let pair = |part: &str| {
        let (x, y) = enclosed(part)
            .unwrap_or(part)
            .split_once(',')
            .ok_or_else(|| invalid_input(ty, text))?;
        let number = |digits| {
            let is_syntax =
                |error: &crate::Error| error.code == crate::sqlstate::INVALID_TEXT_REPRESENTATION;
            parse_float(digits, Type::Float8).map_err(|error| {
                if is_syntax(&error) {
                    invalid_input(ty, text)
                } else {
                    error
                }
            })
        };
        Result::Ok([number(x)?, number(y)?])
    };
    if ty == Type::Point {
        return pair(text).map(point);
    }
    let inner = enclosed(text)
        .filter(|inner| inner.trim_ascii_start().starts_with('(') || !inner.contains('('))
        .unwrap_or(text);
    let (middle, _) = inner
        .match_indices(',')
        .nth(1)
        .ok_or_else(|| invalid_input(ty, text))?;
    Ok(Rectangle::new(pair(&inner[..middle])?, pair(&inner[middle + 1..])?).to_datum(ty))
}

pub(crate) fn format(value: &Datum) -> String {
    let numbers: Vec<_> = coordinates(value)
        .map(|number| format_float(number, Type::Float8))
        .collect();
    numbers
        .chunks(2)
        .map(|pair| format!("({})", pair.join(",")))
        .collect::<Vec<_>>()
        .join(",")
}
