//! Functions and operators on ranges.

use super::Call;
use super::registry::Registry;
use crate::error::{ensure, error};
use crate::range::{Bound, bounds, build, pack};
use crate::{Datum, Result};

const CONSTRUCTORS: &str =
    "int4range(int4, int4, text?) int4range nullable; int8range(int8, int8, text?) int8range \
     nullable;
    numrange(numeric, numeric, text?) numrange nullable; daterange(date, date, text?) daterange \
     nullable;
    tsrange(timestamp, timestamp, text?) tsrange nullable; tstzrange(timestamptz, timestamptz, \
     text?) tstzrange nullable";

pub(super) fn register(r: &mut Registry) {
    r.scalar(CONSTRUCTORS, construct);
    // That of a user-defined type. The binder supplies the result type.
    r.scalar(
        "range_construct(any, any, text?) unknown nullable",
        construct,
    );
    r.scalar(
        "lower upper(anyrange) anyelement; lower_inc upper_inc lower_inf upper_inf \
         isempty(anyrange) bool",
        |c| Ok(bound_property(c.function.name, bounds(&c.args[0]))),
    );
    r.scalar(
        "@>(anyrange, anyrange) bool; @>(anyrange, anyelement) bool",
        |c| Ok(contains(c, 0, 1).into()),
    );
    r.scalar(
        "<@(anyrange, anyrange) bool; <@(anyelement, anyrange) bool",
        |c| Ok(contains(c, 1, 0).into()),
    );
    r.scalar("&& << >> &< &> -|-(anyrange, anyrange) bool", |c| {
        Ok(both(c)
            .is_some_and(|(a, b)| relation(c.function.name, &a, &b))
            .into())
    });
    r.scalar("*(anyrange, anyrange) anyrange", |c| {
        Ok(pack(both(c).map(|([a, b], [x, y])| [a.max(x), b.min(y)])))
    });
    r.scalar("+ range_merge(anyrange, anyrange) anyrange", |c| {
        let Some((a, b)) = both(c) else {
            return Ok(pack(bounds(&c.args[0]).or(bounds(&c.args[1]))));
        };
        ensure!(
            c.function.name != "+" || overlap(&a, &b) || touch(&a, &b),
            DATA_EXCEPTION,
            "result of range union would not be contiguous"
        );
        Ok(pack(Some([
            (&a[0]).min(&b[0]).clone(),
            (&a[1]).max(&b[1]).clone(),
        ])))
    });
    r.scalar("-(anyrange, anyrange) anyrange", difference);
}

fn construct(c: &Call) -> Result<Datum> {
    let brackets = c
        .args
        .get(2)
        .map_or(Some("[)"), Datum::as_str)
        .ok_or_else(|| {
            error!(
                DATA_EXCEPTION,
                "range constructor flags argument must not be null"
            )
        })?;
    ensure!(
        matches!(brackets, "[]" | "[)" | "(]" | "()"),
        SYNTAX_ERROR,
        "invalid range bound flags"
    );
    build(
        Bound::new(c.args[0].clone(), brackets.starts_with('['), -1),
        Bound::new(c.args[1].clone(), brackets.ends_with(']'), 1),
        c.ret(),
    )
}

/// The result of `lower`, `upper_inc`, `isempty` or a function like them.
pub(super) fn bound_property(name: &str, range: Option<[Bound; 2]>) -> Datum {
    let bound = range.map(|[lower, upper]| {
        if name.starts_with("lower") {
            lower
        } else {
            upper
        }
    });
    match name {
        "isempty" => bound.is_none().into(),
        "lower_inc" | "upper_inc" => bound.is_some_and(|bound| bound.offset == 0).into(),
        "lower_inf" | "upper_inf" => bound.is_some_and(|bound| bound.infinity != 0).into(),
        _ => bound.map(|bound| bound.value).into(),
    }
}

pub(super) fn relation(operator: &str, a: &[Bound; 2], b: &[Bound; 2]) -> bool {
    match operator {
        "&&" => overlap(a, b),
        "<<" => a[1] < b[0],
        ">>" => a[0] > b[1],
        "&<" => a[1] <= b[1],
        "&>" => a[0] >= b[0],
        _ => touch(a, b),
    }
}

fn both(c: &Call) -> Option<([Bound; 2], [Bound; 2])> {
    bounds(&c.args[0]).zip(bounds(&c.args[1]))
}

fn overlap(a: &[Bound; 2], b: &[Bound; 2]) -> bool {
    a[0] <= b[1] && b[0] <= a[1]
}

fn touch(a: &[Bound; 2], b: &[Bound; 2]) -> bool {
    a[1].beyond(1) == b[0] || b[1].beyond(1) == a[0]
}

fn contains(c: &Call, outer: usize, inner: usize) -> bool {
    let point = || Some([-1, 1].map(|side| Bound::new(c.args[inner].clone(), true, side)));
    let inner = if c.ty(inner) == c.ty(outer) {
        bounds(&c.args[inner])
    } else {
        point()
    };
    inner.is_none_or(|inner| {
        bounds(&c.args[outer]).is_some_and(|outer| outer[0] <= inner[0] && inner[1] <= outer[1])
    })
}

fn difference(c: &Call) -> Result<Datum> {
    let Some(([lower, upper], removed)) = both(c).filter(|(a, b)| overlap(a, b)) else {
        return Ok(c.args[0].clone());
    };
    Ok(pack(match (lower < removed[0], upper > removed[1]) {
        (true, true) => {
            return Err(error!(
                DATA_EXCEPTION,
                "result of range difference would not be contiguous"
            ));
        }
        (true, false) => Some([lower, removed[0].beyond(-1)]),
        (false, true) => Some([removed[1].beyond(1), upper]),
        (false, false) => None,
    }))
}
