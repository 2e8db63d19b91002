//! Functions on one-dimensional arrays, and the row constructor.

use std::collections::HashSet;
use std::ops::RangeInclusive;

use super::registry::Registry;
use super::string::{join, split};
use super::{Call, Rows, single_column};
use crate::error::{ensure, error};
use crate::limits::check_size;
use crate::{Datum, Field, Result, Type};

const MAX_ROW_DEPTH: u32 = 8;

pub(super) fn register(r: &mut Registry) {
    register_construction(r);
    r.scalar("array_subscript(anyarray, int4) anyelement", |c| {
        Ok(c.array(0)?.get((c.int(1)? - c.ty(0).lower_bound()) as usize).cloned().into())
    });
    r.scalar("array_slice(anyarray, int4, int4) anyarray", |c| {
        let range = c.int(1)?..=c.int(2)?;
        Datum::collect(numbered(c).filter(|(index, _)| range.contains(index)).map(|(_, item)| Ok(item.clone())))
    });
    r.scalar("cardinality(anyarray) int4", |c| Ok((c.array(0)?.len() as i64).into()));
    r.scalar("array_length(anyarray, int4) int4", |c| Ok(bounds(c).map(|bounds| bounds.count() as i64).into()));
    r.scalar("array_lower(anyarray, int4) int4", |c| Ok(bounds(c).map(|bounds| *bounds.start()).into()));
    r.scalar("array_upper(anyarray, int4) int4", |c| Ok(bounds(c).map(|bounds| *bounds.end()).into()));
    r.scalar("array_ndims(anyarray) int4", |c| Ok(bounds(c).map(|_| 1).into()));
    r.scalar("array_dims(anyarray) text", |c| Ok(bounds(c).map(|bounds| format!("[{}:{}]", bounds.start(), bounds.end())).into()));
    r.scalar("array_position(anycompatiblearray, anycompatible, int4?) int4 nullable ordered", |c| {
        let start = c
            .args
            .get(2)
            .map_or(Some(0), Datum::as_int)
            .ok_or_else(|| error!(NULL_VALUE_NOT_ALLOWED, "initial position must not be null"))?;
        Ok(positions(c).find(|&index| index >= start).into())
    });
    r.scalar("array_positions(anycompatiblearray, anycompatible) _int4 nullable ordered", |c| unless_null(c, positions(c).map(Datum::Int)));
    r.scalar("@>(anyarray, anyarray) bool ordered", |c| Ok(memberships(c, 1, 0).all(|found| found).into()));
    r.scalar("<@(anyarray, anyarray) bool ordered", |c| Ok(memberships(c, 0, 1).all(|found| found).into()));
    r.scalar("&&(anyarray, anyarray) bool ordered", |c| Ok(memberships(c, 0, 1).any(|found| found).into()));
    r.scalar("array_to_string(anyarray, text, text?) text nullable stable", |c| {
        let (Some(items), Some(separator)) = (c.args[0].as_array(), c.optional_text(1)) else { return Ok(Datum::Null) };
        let element = c.ty(0).element().unwrap_or(Type::Unknown);
        let text = |item: &Datum| if item.is_null() { c.optional_text(2).map(String::from) } else { Some(item.to_text(element, c.env)) };
        Ok(join(items.iter().filter_map(text), separator)?.into())
    });
    r.set("unnest(anyarray) anyelement", |c| Ok(unnest(c.args[0].clone())));
    r.set("string_to_table(text, text, text?) text nullable", |c| string_to_array(c).map(unnest));
    r.set("generate_subscripts(anyarray, int4, bool?) int4", |c| {
        let subscripts = bounds(c).into_iter().flatten().map(|index| Ok(index.into()));
        Ok(if c.optional_bool(2) == Some(true) { single_column(subscripts.rev()) } else { single_column(subscripts) })
    });
}

fn register_construction(r: &mut Registry) {
    r.scalar("array_construct(anycompatible...) anycompatiblearray nullable", |c| Ok(c.args.to_vec().into()));
    r.scalar("|| array_append(anycompatiblearray, anycompatible) anycompatiblearray nullable", |c| {
        Ok([items(c, 0), &c.args[1..]].concat().into())
    });
    r.scalar("|| array_prepend(anycompatible, anycompatiblearray) anycompatiblearray nullable", |c| {
        Ok([&c.args[..1], items(c, 1)].concat().into())
    });
    r.scalar("|| array_cat(anycompatiblearray, anycompatiblearray) anycompatiblearray nullable", |c| {
        Ok((!c.args.iter().all(Datum::is_null)).then(|| [items(c, 0), items(c, 1)].concat()).into())
    });
    r.scalar("array_remove(anycompatiblearray, anycompatible) anycompatiblearray nullable ordered", |c| {
        unless_null(c, items(c, 0).iter().filter(|item| **item != c.args[1]).cloned())
    });
    r.scalar("array_replace(anycompatiblearray, anycompatible, anycompatible) anycompatiblearray nullable ordered", |c| {
        unless_null(c, items(c, 0).iter().map(|item| if *item == c.args[1] { &c.args[2] } else { item }).cloned())
    });
    r.scalar("string_to_array(text, text, text?) _text nullable", string_to_array);
    r.scalar("row(any?...) record nullable", |c| {
        let field =
            |(index, value): (usize, &Datum)| Field { name: format!("f{}", index + 1).into(), ty: c.ty(index), value: value.clone() };
        Datum::record(c.args.iter().enumerate().map(field))
    });
}

impl Datum {
    /// Builds a row value. Nesting is limited, because each level doubles the quotes in the text format.
    pub fn record(fields: impl IntoIterator<Item = Field>) -> Result<Datum> {
        let record = Datum::Record(fields.into_iter().collect());
        let depth = depth(&record);
        ensure!(depth <= MAX_ROW_DEPTH, STATEMENT_TOO_COMPLEX, "row value is nested more than {MAX_ROW_DEPTH} levels deep");
        check_size(record.memory_size() << (depth - 1)).map(|()| record)
    }
}

fn depth(value: &Datum) -> u32 {
    match value {
        Datum::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Datum::Record(fields) => 1 + fields.iter().map(|field| depth(&field.value)).max().unwrap_or(0),
        _ => 0,
    }
}

pub(super) fn unnest(array: Datum) -> Rows {
    single_column((0..).map_while(move |index: usize| array.as_array()?.get(index).cloned().map(Ok)))
}

/// The elements of an argument. A NULL array has none.
fn items<'a>(c: &Call<'a>, index: usize) -> &'a [Datum] {
    c.args[index].as_array().unwrap_or_default()
}

fn numbered<'a>(c: &Call<'a>) -> impl Iterator<Item = (i64, &'a Datum)> {
    (c.ty(0).lower_bound()..).zip(items(c, 0))
}

fn positions(c: &Call) -> impl Iterator<Item = i64> {
    numbered(c).filter(|(_, item)| **item == c.args[1]).map(|(index, _)| index)
}

/// The subscripts of the requested dimension. An empty array has no dimensions.
fn bounds(c: &Call) -> Option<RangeInclusive<i64>> {
    let (first, count) = (c.ty(0).lower_bound(), items(c, 0).len() as i64);
    (count > 0 && c.optional_int(1).unwrap_or(1) == 1).then(|| first..=first + count - 1)
}

fn unless_null(c: &Call, items: impl Iterator<Item = Datum>) -> Result<Datum> {
    if c.args[0].is_null() { Ok(Datum::Null) } else { Datum::collect(items.map(Ok)) }
}

/// For each element of one argument, whether another argument contains it.
fn memberships(c: &Call, needles: usize, haystack: usize) -> impl Iterator<Item = bool> {
    let set: HashSet<_> = items(c, haystack).iter().collect();
    items(c, needles).iter().map(move |item| !item.is_null() && set.contains(item))
}

fn string_to_array(c: &Call) -> Result<Datum> {
    let text = c.optional_text(0).unwrap_or("");
    let element = |part| Datum::from(Some(part).filter(|&part| Some(part) != c.optional_text(2)));
    match c.optional_text(1) {
        Some(separator) if !text.is_empty() => unless_null(c, split(text, separator).map(element)),
        _ => unless_null(c, text.split_inclusive(|_| true).map(element)),
    }
}
