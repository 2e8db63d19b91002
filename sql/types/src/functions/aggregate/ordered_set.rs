//! The aggregates that are called with `WITHIN GROUP`. The engine supplies the rows in that order.
//!
//! A function takes the direct arguments followed by the sort keys. The direct arguments are the
//! same in all rows of a group. A hypothetical-set function also takes, last, two Booleans per sort
//! key: whether it is descending, and whether its NULLs come first.

use std::cmp::Ordering;

use super::{Aggregate, Step};
use crate::error::ensure;
use crate::functions::Call;
use crate::functions::registry::{Body, Registry, Scalar};
use crate::{Datum, Result};

pub(super) fn register(r: &mut Registry) {
    let sorted = |step: Step, finish: Scalar| Body::Aggregate(Aggregate::Sorted { step, finish });
    r.add(
        "percentile_cont(float8, T) T nullable for float8 interval; percentile_cont(_float8, \
         float8) _float8 nullable;
         percentile_cont(_float8, interval) _interval nullable",
        sorted(add_value, |c| percentiles(c, continuous)),
    );
    r.add(
        "percentile_disc(float8, anyelement) anyelement nullable; percentile_disc(_float8, \
         anyelement) anyarray nullable",
        sorted(add_value, |c| percentiles(c, discrete)),
    );
    r.add(
        "mode(anyelement) anyelement",
        sorted(count_runs, |c| Ok(c.args.first().cloned().into())),
    );
    r.add(
        "rank dense_rank(any...) int8 nullable; percent_rank cume_dist(any...) float8 nullable",
        sorted(compare_row, hypothetical_rank),
    );
}

/// The state is the fraction or fractions, followed by the values that are not NULL.
fn add_value(c: &Call, state: &mut Vec<Datum>) -> Result<()> {
    state.extend(state.is_empty().then(|| c.args[0].clone()));
    state.extend(Some(c.args[1].clone()).filter(|value| !value.is_null()));
    Ok(())
}

fn percentiles(c: &Call, pick: fn(&[Datum], f64) -> Result<Datum>) -> Result<Datum> {
    let Some((fractions, values)) = c.args.split_first() else {
        return Ok(Datum::Null);
    };
    let percentile = |fraction: &Datum| {
        let Datum::Float(fraction) = *fraction else {
            return Ok(Datum::Null);
        };
        ensure!(
            (0.0..=1.0).contains(&fraction),
            NUMERIC_VALUE_OUT_OF_RANGE,
            "percentile value {fraction} is not between 0 and 1"
        );
        if values.is_empty() {
            Ok(Datum::Null)
        } else {
            pick(values, fraction)
        }
    };
    match fractions.as_array() {
        None => percentile(fractions),
        Some(_) if values.is_empty() => Ok(Datum::Null),
        Some(_) => fractions.map_items(percentile),
    }
}

fn discrete(values: &[Datum], fraction: f64) -> Result<Datum> {
    Ok(values[((fraction * values.len() as f64).ceil() as usize).saturating_sub(1)].clone())
}

fn continuous(values: &[Datum], fraction: f64) -> Result<Datum> {
    let position = fraction * (values.len() - 1) as f64;
    let weight = position.fract();
    Ok(
        match (
            &values[position as usize],
            &values[position.ceil() as usize],
        ) {
            (Datum::Float(low), Datum::Float(high)) if weight > 0.0 => {
                (low + weight * (high - low)).into()
            }
            (Datum::Interval(low), Datum::Interval(high)) if weight > 0.0 => high
                .sub(*low)?
                .scale(|part| part * weight)?
                .add(*low)?
                .into(),
            (exact, _) => exact.clone(),
        },
    )
}

/// The state is the first value of the longest run and its length, and the same for the current
/// run.
fn count_runs(c: &Call, state: &mut Vec<Datum>) -> Result<()> {
    let value = &c.args[0];
    let [mode, Datum::Int(longest), current, Datum::Int(length)] = &mut state[..] else {
        state.extend([value.clone(), 1.into(), value.clone(), 1.into()]);
        return Ok(());
    };
    if current != value {
        *current = value.clone();
        *length = 0;
    }
    *length += 1;
    if length > longest {
        *mode = current.clone();
        *longest = *length;
    }
    Ok(())
}

/// The state is the number of rows, the number of rows or peer groups that the hypothetical row
/// follows, and the latest sort keys.
fn compare_row(c: &Call, state: &mut Vec<Datum>) -> Result<()> {
    let (values, directions) = c.args.split_at(c.args.len() / 2);
    let (hypothetical, keys) = values.split_at(values.len() / 2);
    let mut orders = keys
        .iter()
        .zip(hypothetical)
        .zip(directions.as_chunks::<2>().0)
        .map(|((key, hypothetical), direction)| {
            let is_reversed = direction[usize::from(key.is_null() || hypothetical.is_null())]
                .as_bool()
                == Some(true);
            if is_reversed {
                hypothetical.cmp(key)
            } else {
                key.cmp(hypothetical)
            }
        });
    let order = orders
        .find(|order| order.is_ne())
        .unwrap_or(Ordering::Equal);
    let counts = match c.function.name {
        "cume_dist" => order.is_le(),
        "dense_rank" => order.is_lt() && state.get(2..) != Some(keys),
        _ => order.is_lt(),
    };
    let [rows, preceding] =
        [0, 1].map(|index| state.get(index).and_then(Datum::as_int).unwrap_or(0));
    state.clear();
    state.extend([rows + 1, preceding + i64::from(counts)].map(Datum::Int));
    state.extend_from_slice(keys);
    Ok(())
}

fn hypothetical_rank(c: &Call) -> Result<Datum> {
    let [rows, preceding] = [0, 1].map(|index| c.optional_int(index).unwrap_or(0));
    Ok(match c.function.name {
        "percent_rank" => (preceding as f64 / rows.max(1) as f64).into(),
        "cume_dist" => ((preceding + 1) as f64 / (rows + 1) as f64).into(),
        _ => (preceding + 1).into(),
    })
}
