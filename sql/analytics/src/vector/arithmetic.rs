//! Arithmetic on integers, floats and small numerics, and casts between them.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, ArrowPrimitiveType, AsArray, PrimitiveArray};
use arrow::buffer::NullBuffer;
use arrow::compute::{try_binary, try_unary};
use arrow::datatypes::{Float64Type, Int64Type};
use arrow::error::ArrowError;
use sql_planner::Expr;
use sql_types::{Numeric, Type};

use super::evaluate;
use crate::batch::Batch;
use crate::batch::decimal::{self, Scaled};

const MICROS_PER_DAY: i64 = 86_400_000_000;
/// Dates within this many days of 2000-01-01 are valid timestamps.
const DAYS_MAX: i64 = 2_000_000;

/// Whether an integer is within the range of a type.
fn fits(ty: Type) -> impl Fn(&i64) -> bool + Copy {
    let spare_bits = 64 - 8 * ty.size() as u32;
    move |value| value << spare_bits >> spare_bits == *value
}

/// Arrow's kernels stop at an error. Its kind does not matter.
fn or_give_up<T>(value: Option<T>) -> Result<T, ArrowError> {
    value.ok_or_else(|| ArrowError::ComputeError(String::new()))
}

fn combine<T: ArrowPrimitiveType>(
    [left, right]: &[ArrayRef; 2],
    operation: impl Fn(T::Native, T::Native) -> Option<T::Native>,
) -> Option<ArrayRef> {
    let left = left.as_primitive_opt::<T>()?;
    let right = right.as_primitive_opt::<T>()?;
    let result: PrimitiveArray<T> =
        try_binary(left, right, |a, b| or_give_up(operation(a, b))).ok()?;
    Some(Arc::new(result))
}

fn combine_decimals(
    [left, right]: &[ArrayRef; 2],
    operation: impl Fn(Scaled, Scaled) -> Option<Scaled>,
) -> Option<ArrayRef> {
    let pairs = left
        .as_binary_view_opt()?
        .views()
        .iter()
        .zip(right.as_binary_view_opt()?.views().iter());
    decimal::array(
        pairs.map(|(a, b)| operation(decimal::unpack(*a)?, decimal::unpack(*b)?)),
        NullBuffer::union(left.nulls(), right.nulls()),
    )
}

pub(super) fn apply(
    symbol: &str,
    left: &Expr,
    right: &Expr,
    ty: Type,
    batch: &Batch,
) -> Option<ArrayRef> {
    let operands = || Some([evaluate(left, batch)?, evaluate(right, batch)?]);
    if [left.ty, right.ty, ty].into_iter().all(Type::is_integer) {
        let fits = fits(ty);
        return match symbol {
            "+" => combine::<Int64Type>(&operands()?, |a, b| a.checked_add(b).filter(fits)),
            "-" => combine::<Int64Type>(&operands()?, |a, b| a.checked_sub(b).filter(fits)),
            "*" => combine::<Int64Type>(&operands()?, |a, b| a.checked_mul(b).filter(fits)),
            "/" => combine::<Int64Type>(&operands()?, |a, b| a.checked_div(b).filter(fits)),
            "%" => combine::<Int64Type>(&operands()?, i64::checked_rem),
            _ => None,
        };
    }
    // A result of zero is an underflow unless it is exact.
    let checked = |result: f64, may_be_zero: bool| {
        (result.is_finite() && (may_be_zero || result != 0.0)).then_some(result)
    };
    let narrow = |digits: i128, scale| Some((digits.try_into().ok()?, scale));
    match (symbol, ty) {
        _ if left.ty != ty || right.ty != ty => None,
        ("+", Type::Float8) => combine::<Float64Type>(&operands()?, |a, b| checked(a + b, true)),
        ("-", Type::Float8) => combine::<Float64Type>(&operands()?, |a, b| checked(a - b, true)),
        ("*", Type::Float8) => {
            combine::<Float64Type>(&operands()?, |a, b| checked(a * b, a == 0.0 || b == 0.0))
        }
        ("/", Type::Float8) => {
            combine::<Float64Type>(&operands()?, |a, b| checked(a / b, a == 0.0))
        }
        ("+", Type::Numeric) => combine_decimals(&operands()?, |a, b| {
            Numeric::align(a, b).and_then(|(a, b, scale)| narrow(a + b, scale))
        }),
        ("-", Type::Numeric) => combine_decimals(&operands()?, |a, b| {
            Numeric::align(a, b).and_then(|(a, b, scale)| narrow(a - b, scale))
        }),
        ("*", Type::Numeric) => combine_decimals(&operands()?, |a, b| {
            a.0.checked_mul(b.0).zip(a.1.checked_add(b.1))
        }),
        _ => None,
    }
}

pub(super) fn cast(inner: &Expr, to: Type, batch: &Batch) -> Option<ArrayRef> {
    let is_supported = match inner.ty {
        Type::Date => to == Type::Timestamp,
        from => {
            from.is_integer() && (to.is_integer() || matches!(to, Type::Float8 | Type::Numeric))
        }
    };
    let array = is_supported.then(|| evaluate(inner, batch))??;
    let integers = array.as_primitive::<Int64Type>();
    let converted: Result<PrimitiveArray<Int64Type>, _> = match to {
        Type::Float8 => {
            return Some(Arc::new(
                integers.unary::<_, Float64Type>(|value| value as f64),
            ));
        }
        Type::Numeric => {
            return decimal::array(
                integers.values().iter().map(|value| Some((*value, 0))),
                integers.nulls().cloned(),
            );
        }
        Type::Timestamp => try_unary(integers, |days| {
            or_give_up((days.abs() <= DAYS_MAX).then(|| days * MICROS_PER_DAY))
        }),
        _ => try_unary(integers, |value| or_give_up(Some(value).filter(fits(to)))),
    };
    Some(Arc::new(converted.ok()?))
}
