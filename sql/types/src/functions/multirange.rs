//! Functions, operators and aggregates on multiranges. A range or a value among their arguments
//! counts as a multirange of one member.

use super::aggregate::collect;
use super::range::{bound_property, relation};
use super::registry::Registry;
use super::{Call, array};
use crate::multirange::{Span, pack, ranges};
use crate::range::{self, Bound, bounds};
use crate::{Datum, Result};

const CONSTRUCTORS: &str = "multirange(anyrange) anymultirange;
    int4multirange(int4range?...) int4multirange; int8multirange(int8range?...) int8multirange;
    nummultirange(numrange?...) nummultirange; datemultirange(daterange?...) datemultirange;
    tsmultirange(tsrange?...) tsmultirange; tstzmultirange(tstzrange?...) tstzmultirange";

pub(super) fn register(r: &mut Registry) {
    r.scalar(CONSTRUCTORS, |c| Ok(pack(c.args.iter().filter_map(bounds))));
    r.scalar(
        "lower upper(anymultirange) anyelement; lower_inc upper_inc lower_inf upper_inf \
         isempty(anymultirange) bool",
        |c| Ok(bound_property(c.function.name, hull(&members(c, 0)))),
    );
    r.scalar("range_merge(anymultirange) anyrange", |c| {
        Ok(range::pack(hull(&members(c, 0))))
    });
    r.set("unnest(anymultirange) anyrange", |c| {
        Ok(array::unnest(c.args[0].clone()))
    });
    r.scalar(
        "@>(anymultirange, T) bool for anymultirange anyrange anyelement; @>(anyrange, \
         anymultirange) bool",
        |c| Ok(difference(members(c, 1), &members(c, 0)).is_empty().into()),
    );
    r.scalar(
        "<@(T, anymultirange) bool for anymultirange anyrange anyelement; <@(anymultirange, \
         anyrange) bool",
        |c| Ok(difference(members(c, 0), &members(c, 1)).is_empty().into()),
    );
    r.scalar(
        "&&(anymultirange, T) bool for anymultirange anyrange; &&(anyrange, anymultirange) bool",
        |c| Ok((!intersection(members(c, 0), &members(c, 1)).is_empty()).into()),
    );
    r.scalar(
        "<< >> &< &> -|-(anymultirange, T) bool for anymultirange anyrange; << >> &< &> \
         -|-(anyrange, anymultirange) bool",
        |c| {
            let hulls = hull(&members(c, 0)).zip(hull(&members(c, 1)));
            Ok(hulls
                .is_some_and(|(a, b)| relation(c.function.name, &a, &b))
                .into())
        },
    );
    r.scalar("+ - *(anymultirange, anymultirange) anymultirange", |c| {
        let left = members(c, 0);
        let right = members(c, 1);
        Ok(pack(match c.function.name {
            "+" => [left, right].concat(),
            "-" => difference(left, &right),
            _ => intersection(left, &right),
        }))
    });
    register_aggregates(r);
}

fn register_aggregates(r: &mut Registry) {
    fn of_row(c: &Call) -> Result<Datum> {
        Ok(pack(members(c, 0)))
    }
    r.add(
        "range_agg(T) anymultirange for anyrange anymultirange",
        collect(of_row, |c| Ok(pack(c.args.iter().flat_map(ranges)))),
    );
    r.add(
        "range_intersect_agg(T) T for anyrange anymultirange",
        collect(of_row, |c| {
            let rows = c.args.iter().map(ranges);
            let shared = rows
                .reduce(|shared, next| intersection(shared, &next))
                .unwrap_or_default();
            Ok(if c.ret().subtype().is_some() {
                range::pack(hull(&shared))
            } else {
                pack(shared)
            })
        }),
    );
}

fn members(c: &Call, index: usize) -> Vec<Span> {
    let value = &c.args[index];
    match c.ty(index) {
        ty if ty.member_range().is_some() => ranges(value),
        ty if ty.subtype().is_some() => Vec::from_iter(bounds(value)),
        _ => vec![[-1, 1].map(|side| Bound::new(value.clone(), true, side))],
    }
}

fn hull(members: &[Span]) -> Option<Span> {
    Some([members.first()?[0].clone(), members.last()?[1].clone()])
}

/// The members of `others` that overlap a span.
fn overlapping<'a>([lower, upper]: &Span, others: &'a [Span]) -> &'a [Span] {
    let start = others.partition_point(|other| other[1] < *lower);
    let end = others.partition_point(|other| other[0] <= *upper);
    &others[start..end]
}

fn intersection(left: Vec<Span>, right: &[Span]) -> Vec<Span> {
    let shared = left.iter().flat_map(|span| {
        overlapping(span, right).iter().map(|other| {
            [
                (&span[0]).max(&other[0]).clone(),
                (&span[1]).min(&other[1]).clone(),
            ]
        })
    });
    shared.collect()
}

fn difference(left: Vec<Span>, right: &[Span]) -> Vec<Span> {
    let mut kept = Vec::new();
    for span in left {
        let removed = overlapping(&span, right);
        let [mut lower, upper] = span;
        for [start, end] in removed {
            kept.push([lower, start.beyond(-1)]);
            lower = end.beyond(1);
        }
        kept.push([lower, upper]);
    }
    kept.retain(|[lower, upper]| lower <= upper);
    kept
}
