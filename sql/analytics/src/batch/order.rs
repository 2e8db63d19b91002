//! Compares the values of [key arrays](super::key_array).
//!
//! Arrow's kernels cover dozens of layouts, of which keys have three, and optimizing them takes
//! longer than most of our crates.

use std::cmp::Ordering;

use arrow::array::{Array, ArrayRef, AsArray, BinaryViewArray, BooleanArray, UInt32Array};
use arrow::buffer::{BooleanBuffer, NullBuffer, ScalarBuffer};
use arrow::compute::SortOptions;
use arrow::datatypes::{DataType, Int64Type};
use sql_planner::Comparison;

/// The longest string that a view holds by itself.
const INLINE_BYTES: u32 = 12;

pub(crate) enum Keys {
    Integers(ScalarBuffer<i64>),
    Bytes(BinaryViewArray),
}

impl Keys {
    pub(crate) fn new(array: &ArrayRef) -> Self {
        match array.data_type() {
            DataType::Boolean => {
                Self::Integers(array.as_boolean().values().iter().map(i64::from).collect())
            }
            DataType::Int64 => Self::Integers(array.as_primitive::<Int64Type>().values().clone()),
            DataType::Utf8View => Self::Bytes(array.as_string_view().clone().to_binary_view()),
            _ => Self::Bytes(array.as_binary_view().clone()),
        }
    }

    /// Neither value may be NULL.
    pub(crate) fn are_equal(&self, i: usize, other: &Self, j: usize) -> bool {
        match (self, other) {
            (Self::Integers(left), Self::Integers(right)) => left[i] == right[j],
            (Self::Bytes(left), Self::Bytes(right)) => are_equal_bytes(left, i, right, j),
            _ => false,
        }
    }
}

/// A view starts with the length and the first four bytes, which decide most comparisons.
fn compare_bytes(left: &BinaryViewArray, i: usize, right: &BinaryViewArray, j: usize) -> Ordering {
    let prefix = |view: u128| ((view >> 32) as u32).swap_bytes();
    prefix(left.views()[i])
        .cmp(&prefix(right.views()[j]))
        .then_with(|| left.value(i).cmp(right.value(j)))
}

fn are_equal_bytes(left: &BinaryViewArray, i: usize, right: &BinaryViewArray, j: usize) -> bool {
    let a = left.views()[i];
    let b = right.views()[j];
    if a as u32 <= INLINE_BYTES {
        a == b
    } else {
        a as u64 == b as u64 && left.value(i) == right.value(j)
    }
}

/// Compares `left` row by row with `right`, or with its only value. `None` if their types differ.
pub(crate) fn compare_keys(
    comparison: Comparison,
    left: &ArrayRef,
    right: &ArrayRef,
) -> Option<BooleanArray> {
    let rows = left.len();
    let step = usize::from(left.len() == right.len());
    if step == 0 && right.is_null(0) {
        return Some(BooleanArray::new_null(rows));
    }
    let [less, equal, greater] = [Ordering::Less, Ordering::Equal, Ordering::Greater]
        .map(|ordering| comparison.holds(ordering));
    // Every comparison holds for one outcome, or for all but one.
    let outcome = if less == greater {
        Ordering::Equal
    } else if equal == greater {
        Ordering::Less
    } else {
        Ordering::Greater
    };
    let found = match (&Keys::new(left), &Keys::new(right)) {
        _ if left.data_type() != right.data_type() => return None,
        (Keys::Integers(a), Keys::Integers(b)) => match outcome {
            Ordering::Less => test_integers(a, b, |a, b| a < b),
            Ordering::Equal => test_integers(a, b, |a, b| a == b),
            Ordering::Greater => test_integers(a, b, |a, b| a > b),
        },
        (Keys::Bytes(a), Keys::Bytes(b)) if outcome.is_eq() => {
            BooleanBuffer::collect_bool(rows, |i| are_equal_bytes(a, i, b, i * step))
        }
        (Keys::Bytes(a), Keys::Bytes(b)) => {
            BooleanBuffer::collect_bool(rows, |i| compare_bytes(a, i, b, i * step) == outcome)
        }
        _ => return None,
    };
    let nulls = NullBuffer::union(left.nulls(), right.nulls().filter(|_| step == 1));
    Some(BooleanArray::new(
        if comparison.holds(outcome) {
            found
        } else {
            !&found
        },
        nulls,
    ))
}

fn test_integers(left: &[i64], right: &[i64], test: impl Fn(i64, i64) -> bool) -> BooleanBuffer {
    match *right {
        [only] => BooleanBuffer::collect_bool(left.len(), |row| test(left[row], only)),
        _ => BooleanBuffer::collect_bool(left.len(), |row| test(left[row], right[row])),
    }
}

/// The positions of the first `fetch` of `rows` rows in the order of the keys. Equal rows keep
/// their order.
pub(crate) fn sorted_positions(
    keys: &[ArrayRef],
    options: &[SortOptions],
    rows: usize,
    fetch: Option<usize>,
) -> UInt32Array {
    let columns: Vec<_> = keys
        .iter()
        .zip(options)
        .map(|(array, options)| (Keys::new(array), array.nulls(), *options))
        .collect();
    let compare = |a: &u32, b: &u32| {
        let i = *a as usize;
        let j = *b as usize;
        let orderings = columns.iter().map(|(keys, nulls, options)| {
            let (ordering, is_reversed) = match (
                nulls.map_or([true; 2], |nulls| [nulls.is_valid(i), nulls.is_valid(j)]),
                keys,
            ) {
                ([true, true], Keys::Integers(values)) => {
                    (values[i].cmp(&values[j]), options.descending)
                }
                ([true, true], Keys::Bytes(values)) => {
                    (compare_bytes(values, i, values, j), options.descending)
                }
                ([a, b], _) => (a.cmp(&b), !options.nulls_first),
            };
            if is_reversed {
                ordering.reverse()
            } else {
                ordering
            }
        });
        orderings
            .into_iter()
            .find(|ordering| ordering.is_ne())
            .unwrap_or(a.cmp(b))
    };
    let mut positions = Vec::from_iter(0..rows as u32);
    if let Some(fetch) = fetch.filter(|fetch| *fetch < rows) {
        positions.select_nth_unstable_by(fetch, compare);
        positions.truncate(fetch);
    }
    positions.sort_unstable_by(compare);
    positions.into()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{Datum, Int64Array, Scalar, StringViewArray};
    use arrow::compute::kernels::cmp;
    use arrow::compute::{SortColumn, lexsort_to_indices, take};

    use super::*;

    const ROWS: u32 = 64;

    /// Two columns of each type, which together hold every pair of its values.
    fn columns() -> Vec<[ArrayRef; 2]> {
        let texts = [
            "",
            "a",
            "a\0",
            "ab",
            "abcdefghijkl",
            "abcdefghijklm",
            "abcdefghijkln",
        ]
        .map(Some);
        let values: [ArrayRef; 4] = [
            Arc::new(StringViewArray::from_iter(texts.into_iter().chain([None]))),
            Arc::new(StringViewArray::from_iter(texts.into_iter().chain([None])).to_binary_view()),
            Arc::new(Int64Array::from(vec![
                Some(i64::MIN),
                Some(-1),
                None,
                Some(0),
                Some(i64::MAX),
            ])),
            Arc::new(BooleanArray::from(vec![Some(true), None, Some(false)])),
        ];
        let pair = |values: ArrayRef| {
            let positions = |divisor| {
                UInt32Array::from_iter_values(
                    (0..ROWS).map(|row| row / divisor % values.len() as u32),
                )
            };
            [1, 8].map(|divisor| take(&values, &positions(divisor), None).unwrap())
        };
        values.map(pair).into()
    }

    #[test]
    fn comparisons_agree_with_arrow() {
        use Comparison::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
        let kernels: [fn(&dyn Datum, &dyn Datum) -> _; 6] =
            [cmp::eq, cmp::neq, cmp::lt, cmp::lt_eq, cmp::gt, cmp::gt_eq];
        for [left, right] in columns() {
            for (comparison, kernel) in [Eq, NotEq, Lt, LtEq, Gt, GtEq].into_iter().zip(kernels) {
                assert_eq!(
                    compare_keys(comparison, &left, &right),
                    kernel(&left, &right).ok()
                );
                for only in (0..8).map(|row| left.slice(row, 1)) {
                    assert_eq!(
                        compare_keys(comparison, &left, &only),
                        kernel(&left, &Scalar::new(only)).ok()
                    );
                }
            }
        }
    }

    #[test]
    fn sorts_agree_with_arrow() {
        for keys in columns() {
            for (flags, fetch) in
                (0..16).flat_map(|flags| [None, Some(5), Some(100)].map(|fetch| (flags, fetch)))
            {
                let options =
                    [flags, flags >> 2].map(|own| SortOptions::new(own & 1 == 1, own & 2 == 2));
                let columns = keys.iter().zip(options).map(|(values, own)| SortColumn {
                    values: values.clone(),
                    options: Some(own),
                });
                let positions = SortColumn {
                    values: Arc::new(UInt32Array::from_iter_values(0..ROWS)),
                    options: None,
                };
                let expected =
                    lexsort_to_indices(&Vec::from_iter(columns.chain([positions])), fetch).unwrap();
                assert_eq!(
                    sorted_positions(&keys, &options, ROWS as usize, fetch),
                    expected
                );
            }
        }
    }
}
