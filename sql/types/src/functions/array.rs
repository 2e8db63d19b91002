//! Functions that read arrays.

use std::collections::HashSet;

use super::registry::Registry;
use super::string::{join, split};
use super::{Call, Rows, single_column};
use crate::array::{self, Dimension};
use crate::error::{ensure, error};
use crate::{Datum, Result, Type};

pub(super) fn register(r: &mut Registry) {
    r.scalar("array_subscript(anyarray, int4...) anyelement", |c| {
        let dimensions = shape(c, 0);
        let items = items(c, 0);
        let step = |offset: usize, (each, subscript): (&Dimension, &Datum)| {
            Some(offset * each.length + each.position(subscript.as_int()?)?)
        };
        let offset = dimensions
            .iter()
            .zip(&c.args[1..])
            .try_fold(0, step)
            .filter(|_| dimensions.len() == c.args.len() - 1);
        Ok(offset.map(|offset| items[offset].clone()).into())
    });
    r.scalar("cardinality(anyarray) int4", |c| {
        Ok((c.array(0)?.len() as i64).into())
    });
    r.scalar("array_length(anyarray, int4) int4", |c| {
        Ok(dimension(c).map(|found| found.length as i64).into())
    });
    r.scalar("array_lower(anyarray, int4) int4", |c| {
        Ok(dimension(c).map(|found| found.lower).into())
    });
    r.scalar("array_upper(anyarray, int4) int4", |c| {
        Ok(dimension(c).map(Dimension::upper).into())
    });
    r.scalar("array_ndims(anyarray) int4", |c| {
        Ok(dimension(c).map(|_| shape(c, 0).len() as i64).into())
    });
    r.scalar("array_dims(anyarray) text", |c| {
        Ok(dimension(c)
            .map(|_| array::format_bounds(&shape(c, 0)))
            .into())
    });
    r.scalar(
        "string_to_array(text, text, text?) _text nullable",
        string_to_array,
    );
    r.set("_pg_expandarray(anyarray) x:anyelement,n:int4", |c| {
        Ok(Box::new(
            c.array(0)?
                .to_vec()
                .into_iter()
                .zip(1..)
                .map(|(item, number)| Ok(vec![item, Datum::Int(number)])),
        ))
    });
    r.scalar(
        "array_position(anycompatiblearray, anycompatible, int4?) int4 nullable ordered",
        |c| {
            let start = c
                .args
                .get(2)
                .map_or(Some(0), Datum::as_int)
                .ok_or_else(|| {
                    error!(NULL_VALUE_NOT_ALLOWED, "initial position must not be null")
                })?;
            Ok(positions(c)?.find(|&index| index >= start).into())
        },
    );
    r.scalar(
        "array_positions(anycompatiblearray, anycompatible) _int4 nullable ordered",
        |c| unless_null(c, positions(c)?.map(Datum::Int)),
    );
    r.scalar("@>(anyarray, anyarray) bool ordered", |c| {
        Ok(memberships(c, 1, 0).all(|found| found).into())
    });
    r.scalar("<@(anyarray, anyarray) bool ordered", |c| {
        Ok(memberships(c, 0, 1).all(|found| found).into())
    });
    r.scalar("&&(anyarray, anyarray) bool ordered", |c| {
        Ok(memberships(c, 0, 1).any(|found| found).into())
    });
    r.scalar(
        "array_to_string(anyarray, text, text?) text nullable stable",
        |c| {
            let (Some(items), Some(separator)) = (c.args[0].as_array(), c.optional_text(1)) else {
                return Ok(Datum::Null);
            };
            let element = c.ty(0).element().unwrap_or(Type::Unknown);
            let text = |item: &Datum| {
                if item.is_null() {
                    c.optional_text(2).map(String::from)
                } else {
                    Some(item.to_text(element, c.env))
                }
            };
            Ok(join(items.iter().filter_map(text), separator)?.into())
        },
    );
    r.set("unnest(anyarray) anyelement", |c| {
        Ok(unnest(c.args[0].clone()))
    });
    r.set("string_to_table(text, text, text?) text nullable", |c| {
        string_to_array(c).map(unnest)
    });
    r.set("generate_subscripts(anyarray, int4, bool?) int4", |c| {
        let subscripts = dimension(c)
            .into_iter()
            .flat_map(|found| found.lower..=found.upper())
            .map(|index| Ok(index.into()));
        Ok(if c.optional_bool(2) == Some(true) {
            single_column(subscripts.rev())
        } else {
            single_column(subscripts)
        })
    });
}

pub(super) fn unnest(array: Datum) -> Rows {
    single_column(
        (0..).map_while(move |index: usize| array.as_array()?.get(index).cloned().map(Ok)),
    )
}

/// The elements of an argument. A NULL array has none.
pub(super) fn items<'a>(c: &Call<'a>, index: usize) -> &'a [Datum] {
    c.args[index].as_array().unwrap_or_default()
}

pub(super) fn shape(c: &Call, index: usize) -> Vec<Dimension> {
    array::dimensions(&c.args[index], c.ty(index))
}

fn positions(c: &Call) -> Result<impl Iterator<Item = i64>> {
    let dimensions = shape(c, 0);
    ensure!(
        dimensions.len() <= 1,
        FEATURE_NOT_SUPPORTED,
        "searching for elements in multidimensional arrays is not supported"
    );
    let numbered = (dimensions.first().map_or(1, |only| only.lower)..).zip(items(c, 0));
    Ok(numbered
        .filter(|(_, item)| **item == c.args[1])
        .map(|(index, _)| index))
}

/// The requested dimension, or else the first.
fn dimension(c: &Call) -> Option<Dimension> {
    shape(c, 0)
        .get(usize::try_from(c.optional_int(1).unwrap_or(1) - 1).ok()?)
        .copied()
}

fn unless_null(c: &Call, items: impl Iterator<Item = Datum>) -> Result<Datum> {
    if c.args[0].is_null() {
        Ok(Datum::Null)
    } else {
        Datum::collect(items.map(Ok))
    }
}

/// For each element of one argument, whether another argument contains it.
fn memberships(c: &Call, needles: usize, haystack: usize) -> impl Iterator<Item = bool> {
    let set: HashSet<_> = items(c, haystack).iter().collect();
    items(c, needles)
        .iter()
        .map(move |item| !item.is_null() && set.contains(item))
}

fn string_to_array(c: &Call) -> Result<Datum> {
    let text = c.optional_text(0).unwrap_or("");
    let element = |part| Datum::from(Some(part).filter(|&part| Some(part) != c.optional_text(2)));
    match c.optional_text(1) {
        Some(separator) if !text.is_empty() => unless_null(c, split(text, separator).map(element)),
        _ => unless_null(c, text.split_inclusive(|_| true).map(element)),
    }
}
