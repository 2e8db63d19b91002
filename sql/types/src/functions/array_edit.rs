//! Functions that build arrays, and assignments to their elements and slices.

use super::Call;
use super::array::{items, shape};
use super::registry::Registry;
use crate::array::{self, Dimension, build};
use crate::error::{ensure, error};
use crate::{Datum, Error, Result};

pub(super) fn register(r: &mut Registry) {
    r.scalar(
        "array_construct(anycompatible...) anycompatiblearray nullable",
        |c| Ok(c.args.to_vec().into()),
    );
    r.scalar(
        "array_stack(anycompatiblearray...) anycompatiblearray nullable",
        |c| Datum::stack(c.args),
    );
    r.scalar(
        "|| array_append(anycompatiblearray, anycompatible) anycompatiblearray nullable",
        |c| like_vector(c, 0, [items(c, 0), &c.args[1..]].concat()),
    );
    r.scalar(
        "|| array_prepend(anycompatible, anycompatiblearray) anycompatiblearray nullable",
        |c| like_vector(c, 1, [&c.args[..1], items(c, 1)].concat()),
    );
    r.scalar(
        "|| array_cat(anycompatiblearray, anycompatiblearray) anycompatiblearray nullable",
        concatenate,
    );
    r.scalar(
        "array_remove(anycompatiblearray, anycompatible) anycompatiblearray nullable ordered",
        |c| {
            ensure!(
                shape(c, 0).len() <= 1,
                FEATURE_NOT_SUPPORTED,
                "removing elements from multidimensional arrays is not supported"
            );
            c.args[0].as_array().map_or(Ok(Datum::Null), |items| {
                like_vector(
                    c,
                    0,
                    items
                        .iter()
                        .filter(|item| **item != c.args[1])
                        .cloned()
                        .collect(),
                )
            })
        },
    );
    r.scalar(
        "array_replace(anycompatiblearray, anycompatible, anycompatible) anycompatiblearray \
         nullable ordered",
        |c| {
            c.args[0]
                .map_items(|item| Ok(if *item == c.args[1] { &c.args[2] } else { item }.clone()))
        },
    );
    r.scalar(
        "array_fill(anyelement, _int4, _int4?) anyarray nullable",
        fill,
    );
    r.scalar("trim_array(anyarray, int4) anyarray", |c| {
        let first = shape(c, 0).first().copied().unwrap_or(Dimension {
            lower: 1,
            length: 0,
        });
        let count = c.int(1)?;
        ensure!(
            (0..=first.length as i64).contains(&count),
            ARRAY_SUBSCRIPT_ERROR,
            "number of elements to trim must be between 0 and {}",
            first.length
        );
        slice(c, &[(first.lower, first.upper() - count)])
    });
    // A slice has two bounds for each dimension. One that was omitted is the extreme integer.
    r.scalar("array_slice(anyarray, int4...) anyarray", |c| {
        slice(c, &requested(c, 1, 2)?)
    });
    r.scalar(
        "array_assign(anyarray, anyelement, int4...) anyarray nullable",
        |c| assign(c, &c.args[1..2], &requested(c, 2, 1)?),
    );
    r.scalar(
        "array_assign_slice(anyarray, anyarray, int4...) anyarray nullable",
        |c| {
            if c.args[1].is_null() {
                Ok(c.args[0].clone())
            } else {
                assign(c, items(c, 1), &requested(c, 2, 2)?)
            }
        },
    );
}

fn wrong_subscripts(problem: &str) -> Error {
    error!(ARRAY_SUBSCRIPT_ERROR, "{problem}")
}

/// A one-dimensional array with the lower bound of an argument.
fn like_vector(c: &Call, index: usize, items: Vec<Datum>) -> Result<Datum> {
    let dimensions = shape(c, index);
    ensure!(
        dimensions.len() <= 1,
        DATA_EXCEPTION,
        "argument must be empty or one-dimensional array"
    );
    let only = Dimension {
        lower: dimensions.first().map_or(1, |only| only.lower),
        length: items.len(),
    };
    build(items, &[only])
}

fn concatenate(c: &Call) -> Result<Datum> {
    let left = shape(c, 0);
    let right = shape(c, 1);
    let (mut dimensions, added) = match (&left[..], &right[..]) {
        (_, []) if !c.args[0].is_null() => return Ok(c.args[0].clone()),
        ([], _) | (_, []) => return Ok(c.args[1].clone()),
        ([_, inner @ ..], [outer, other @ ..]) if inner == other => (left.clone(), outer.length),
        ([_, inner @ ..], other) if inner == other => (left.clone(), 1),
        (other, [_, inner @ ..]) if inner == other => (right.clone(), 1),
        _ => return Err(wrong_subscripts("cannot concatenate incompatible arrays")),
    };
    dimensions[0].length += added;
    build([items(c, 0), items(c, 1)].concat(), &dimensions)
}

fn fill(c: &Call) -> Result<Datum> {
    let numbers = |index: usize| {
        c.args[index]
            .as_array()
            .and_then(|items| items.iter().map(Datum::as_int).collect::<Option<Vec<_>>>())
    };
    let lengths = numbers(1);
    let lowers = if c.args.len() > 2 {
        numbers(2)
    } else {
        lengths.as_ref().map(|lengths| vec![1; lengths.len()])
    };
    let (Some(lengths), Some(lowers)) = (lengths, lowers) else {
        return Err(error!(
            NULL_VALUE_NOT_ALLOWED,
            "dimension values cannot be null"
        ));
    };
    ensure!(
        lengths.len() == lowers.len() && shape(c, 1).len() <= 1,
        ARRAY_SUBSCRIPT_ERROR,
        "wrong number of array subscripts"
    );
    let dimensions: Vec<_> = lengths
        .iter()
        .zip(lowers)
        .map(|(length, lower)| Dimension {
            lower,
            length: *length as u32 as usize,
        })
        .collect();
    let filled = Datum::collect(std::iter::repeat_n(
        Ok(c.args[0].clone()),
        array::count(&dimensions)?,
    ))?;
    build(filled.as_array().unwrap_or_default(), &dimensions)
}

/// The bounds that the arguments from `first` on request, with `width` arguments for each
/// dimension.
fn requested(c: &Call, first: usize, width: usize) -> Result<Vec<(i64, i64)>> {
    let bounds = c.args[first..]
        .chunks(width)
        .map(|bounds| bounds.first()?.as_int().zip(bounds.last()?.as_int()));
    bounds.collect::<Option<_>>().ok_or_else(|| {
        error!(
            NULL_VALUE_NOT_ALLOWED,
            "array subscript in assignment must not be null"
        )
    })
}

/// The positions among the items of `whole` that `part` covers.
fn positions(whole: &[Dimension], part: &[Dimension]) -> Vec<usize> {
    whole
        .iter()
        .zip(part)
        .fold(vec![0], |starts, (outer, inner)| {
            let first = (inner.lower - outer.lower) as usize;
            starts
                .iter()
                .flat_map(|start| {
                    (first..first + inner.length)
                        .map(move |position| start * outer.length + position)
                })
                .collect()
        })
}

fn slice(c: &Call, bounds: &[(i64, i64)]) -> Result<Datum> {
    let whole = shape(c, 0);
    let wanted = bounds
        .iter()
        .copied()
        .chain(std::iter::repeat((i64::MIN, i64::MAX)));
    let part: Vec<_> = whole
        .iter()
        .zip(wanted)
        .map(|(own, (lower, upper))| {
            Dimension::between(lower.max(own.lower), upper.min(own.upper()))
        })
        .collect();
    let selected = if bounds.len() > whole.len() {
        Vec::new()
    } else {
        positions(&whole, &part)
    };
    let dimensions: Vec<_> = part
        .iter()
        .map(|each| Dimension { lower: 1, ..*each })
        .collect();
    build(
        selected
            .into_iter()
            .map(|position| items(c, 0)[position].clone())
            .collect::<Vec<_>>(),
        &dimensions,
    )
}

/// A one-dimensional array grows to hold the values.
fn assign(c: &Call, values: &[Datum], bounds: &[(i64, i64)]) -> Result<Datum> {
    let old = shape(c, 0);
    let is_slice = c.function.name.ends_with("slice");
    let fits =
        old.is_empty() || bounds.len() == old.len() || (is_slice && bounds.len() < old.len());
    ensure!(
        fits,
        ARRAY_SUBSCRIPT_ERROR,
        "wrong number of array subscripts"
    );
    let mut part = Vec::new();
    for (number, &(lower, upper)) in bounds.iter().enumerate() {
        let own = || {
            old.get(number).ok_or_else(|| {
                wrong_subscripts("array slice subscript must provide both boundaries")
            })
        };
        let lower = if is_slice && lower == i64::from(i32::MIN) {
            own()?.lower
        } else {
            lower
        };
        let upper = if is_slice && upper == i64::from(i32::MAX) {
            own()?.upper()
        } else {
            upper
        };
        ensure!(
            lower <= upper,
            ARRAY_SUBSCRIPT_ERROR,
            "upper bound cannot be less than lower bound"
        );
        part.push(Dimension::between(lower, upper));
    }
    part.extend(old.iter().skip(part.len()));
    let new = match (&old[..], &part[..]) {
        ([], _) => part.clone(),
        ([own], [added]) => vec![Dimension::between(
            own.lower.min(added.lower),
            own.upper().max(added.upper()),
        )],
        _ if old
            .iter()
            .zip(&part)
            .all(|(own, each)| own.lower <= each.lower && each.upper() <= own.upper()) =>
        {
            old.clone()
        }
        _ => return Err(wrong_subscripts("array subscript out of range")),
    };
    let mut result = vec![Datum::Null; array::count(&new)?];
    ensure!(
        array::count(&part)? <= values.len(),
        ARRAY_SUBSCRIPT_ERROR,
        "source array too small"
    );
    for (region, source) in [(&old, items(c, 0)), (&part, values)] {
        positions(&new, region)
            .into_iter()
            .zip(source)
            .for_each(|(position, value)| result[position] = value.clone());
    }
    build(result, &new)
}
