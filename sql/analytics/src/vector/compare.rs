//! Comparisons and `IN` lists.

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use arrow::datatypes::{DataType, Int64Type};
use sql_planner::{Comparison, Expr};
use sql_types::{Datum, Numeric, Type};

use super::{evaluate, single};
use crate::batch::{
    Batch, MAX_BYTES, compare_keys, content_size, decimal, is_copied_into_keys, key_array, to_array,
};

fn keys(expr: &Expr, batch: &Batch) -> Option<ArrayRef> {
    let values = evaluate(expr, batch)
        .filter(|values| !is_copied_into_keys(expr.ty) || content_size(values) <= 2 * MAX_BYTES)?;
    key_array(&values, expr.ty).ok()
}

pub(super) fn compare(
    comparison: Comparison,
    left: &Expr,
    right: &Expr,
    batch: &Batch,
) -> Option<BooleanArray> {
    if (left.ty, right.ty) == (Type::Numeric, Type::Numeric) {
        return compare_decimals(
            comparison,
            &evaluate(left, batch)?,
            &evaluate(right, batch)?,
        );
    }
    let (comparison, left, right) = if left.as_literal().is_some() {
        (comparison.flip(), right, left)
    } else {
        (comparison, left, right)
    };
    let right = match right.as_literal() {
        Some(value) => key_array(&single(value, right.ty), right.ty).ok()?,
        None => keys(right, batch)?,
    };
    compare_keys(comparison, &keys(left, batch)?, &right)
}

fn compare_decimals(
    comparison: Comparison,
    left: &ArrayRef,
    right: &ArrayRef,
) -> Option<BooleanArray> {
    let nulls = NullBuffer::union(left.nulls(), right.nulls());
    let mut is_complete = true;
    let left = &left.as_binary_view().views()[..];
    let right = &right.as_binary_view().views()[..];
    let outcomes = [-1, 0, 1].map(|sign: i8| comparison.holds(sign.cmp(&0)));
    let values = BooleanBuffer::collect_bool(left.len(), |row| {
        let aligned = decimal::unpack(left[row])
            .zip(decimal::unpack(right[row]))
            .and_then(|(a, b)| Numeric::align(a, b));
        is_complete &= aligned.is_some();
        aligned.is_some_and(|(a, b, _)| outcomes[(a.cmp(&b) as i8 + 1) as usize])
    });
    is_complete.then(|| BooleanArray::new(values, nulls))
}

/// `left = ANY (list)` for a constant list.
pub(super) fn is_in(left: &Expr, list: &Expr, batch: &Batch) -> Option<BooleanArray> {
    fn search<T: Ord>(mut list: Vec<T>, rows: usize, value: impl Fn(usize) -> T) -> BooleanBuffer {
        list.sort_unstable();
        BooleanBuffer::collect_bool(rows, |row| list.binary_search(&value(row)).is_ok())
    }
    let items = list
        .as_literal()?
        .as_array()
        .filter(|items| !items.is_empty())?;
    let ty = list.ty.element().map_or(left.ty, Type::base);
    let keys = keys(left, batch)?;
    let list = key_array(&to_array(&mut items.iter(), ty), ty).ok()?;
    let found = match keys.data_type() {
        DataType::Int64 => {
            let keys = keys.as_primitive::<Int64Type>();
            search(
                list.as_primitive_opt::<Int64Type>()?
                    .iter()
                    .flatten()
                    .collect(),
                keys.len(),
                |row| keys.value(row),
            )
        }
        DataType::Utf8View => {
            let keys = keys.as_string_view();
            search(
                list.as_string_view_opt()?.iter().flatten().collect(),
                keys.len(),
                |row| keys.value(row),
            )
        }
        _ => {
            let keys = keys.as_binary_view_opt()?;
            search(
                list.as_binary_view_opt()?.iter().flatten().collect(),
                keys.len(),
                |row| keys.value(row),
            )
        }
    };
    // A NULL in the list might equal any value.
    let known = items
        .iter()
        .any(Datum::is_null)
        .then(|| NullBuffer::new(found.clone()));
    Some(BooleanArray::new(
        found,
        NullBuffer::union(keys.nulls(), known.as_ref()),
    ))
}
