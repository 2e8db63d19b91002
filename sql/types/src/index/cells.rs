//! The terms of ranges, networks, points and boxes.
//!
//! A value is mapped to an interval or a rectangle of integers. Its term is a level, such that its
//! longest side is less than 4^level, and its lowest position. At each level, whatever overlaps a
//! query then starts less than 4^level before it. In the plane, the position is on the Z-order
//! curve, on which each square cell of a grid is one span.

use std::collections::BTreeMap;

use super::{Search, Term};
use crate::geometry::{EPSILON, Rectangle};
use crate::network::Network;
use crate::range::{Bound, bounds};
use crate::{Datum, Result, Type};

/// The term of an empty range. It is greater than every level.
const EMPTY: u8 = 0x7f;
/// A coordinate is a fixed-point number with this scale. Those beyond 2^39 share the outermost
/// positions.
const COORDINATE_SCALE: f64 = (1 << 24) as f64;
/// How many cells along each axis cover a query at most.
const GRID_CELLS: u64 = 4;

/// The first and the last position.
type Interval = [u128; 2];

/// The bits of a position.
fn width(ty: Type) -> u32 {
    if ty.subtype().is_some() { 64 } else { 128 }
}

fn level(length: u128) -> u32 {
    length.bit_width().div_ceil(2)
}

/// The greatest length at a level.
fn reach(level: u32) -> u128 {
    u128::MAX.checked_shr(u128::BITS - 2 * level).unwrap_or(0)
}

fn term(level: u32, position: u128, width: u32) -> Term {
    [
        &[level as u8],
        &position.to_be_bytes()[16 - width as usize / 8..],
    ]
    .concat()
}

/// Keeps the order of values. Only numerics and the bounds of user-defined ranges can share a
/// position.
fn position(value: &Datum) -> u128 {
    let of_float = |number: f64| {
        let magnitude = number.abs().to_bits() as i64;
        if number < 0.0 { -magnitude } else { magnitude }
    };
    let signed = match value {
        Datum::Int(number) | Datum::Time(number) | Datum::Timestamp(number) => *number,
        Datum::Date(days) => (*days).into(),
        Datum::Numeric(number) => of_float(number.to_string().parse().unwrap_or(f64::NAN)),
        Datum::Float(number) => of_float(*number),
        Datum::Uuid(bytes) => return u128::from_be_bytes(*bytes) >> 64,
        _ => 0,
    };
    signed.abs_diff(i64::MIN).into()
}

/// `None` for an empty range. Values that overlap have intervals that do.
fn interval(value: &Datum, ty: Type) -> Result<Option<Interval>> {
    if matches!(ty, Type::Inet | Type::Cidr) {
        let network = Network::of(value)?;
        return Ok(Some([
            network.masked().address,
            network.address | network.host_mask(),
        ]));
    } else if ty.subtype().is_none() {
        return Ok(Some([position(value); 2]));
    }
    let is_discrete = ty != Type::NumRange && !ty.is_user_defined();
    let end = |bound: Bound| match bound.infinity {
        -1 => 0,
        1 => u64::MAX.into(),
        _ => position(&bound.value).saturating_sub((bound.offset < 0 && is_discrete).into()),
    };
    Ok(bounds(value).map(|bounds| bounds.map(end)))
}

pub(super) fn interval_term(value: &Datum, ty: Type) -> Result<Term> {
    Ok(interval(value, ty)?.map_or(vec![EMPTY], |[first, last]| {
        term(level(last - first), first, width(ty))
    }))
}

pub(super) fn interval_search(
    operator: &str,
    operand: &Datum,
    [ty, operand_type]: [Type; 2],
) -> Result<Search> {
    let width = width(ty);
    let empty = matches!(operator, "<@" | "=").then(|| [vec![EMPTY], vec![EMPTY]]);
    let Some([first, last]) = interval(operand, operand_type)? else {
        return Ok(if operator == "@>" {
            Search::Everything
        } else {
            Search::Spans(Vec::from_iter(empty))
        });
    };
    let end = reach(width / 2);
    let [first, last] = match operator {
        _ if ty.subtype().is_none() => [first, last],
        "@>" | "=" => [first, first],
        "-|-" => [first.saturating_sub(1), end.min(last + 1)],
        "<<" => [0, first],
        ">>" => [last, end],
        "&<" => [0, end.min(last + 1)],
        "&>" => [first, end],
        _ => [first, last],
    };
    let spans = (0..=width / 2).map(|level| {
        [first.saturating_sub(reach(level)), last].map(|position| term(level, position, width))
    });
    Ok(Search::Spans(spans.chain(empty).collect()))
}

/// The nodes of a quaternary tree over all positions that a range or network locks. True marks
/// those that cover it, which are locked exclusively, and false their ancestors. Values that
/// overlap therefore conflict. With `is_exact`, others do so only if they are numerics that share a
/// position; otherwise there are fewer nodes, and near neighbors conflict too.
pub fn lock_cells(value: &Datum, ty: Type, is_exact: bool) -> Result<BTreeMap<Term, bool>> {
    let mut cells = BTreeMap::new();
    let width = width(ty);
    let Some([first, last]) = interval(value, ty)? else {
        return Ok(cells);
    };
    let finest = if is_exact {
        0
    } else {
        level(last - first).saturating_sub(1)
    };
    let mut pending = vec![(width / 2, 0)];
    while let Some((level, start)) = pending.pop() {
        let end = start + reach(level);
        if start <= last && first <= end {
            let is_leaf = level == finest || (first <= start && end <= last);
            cells.insert(term(level, start, width), is_leaf);
            pending.extend(
                (0..4)
                    .filter(|_| !is_leaf)
                    .map(|child: u128| (level - 1, start + (child << (2 * level - 2)))),
            );
        }
    }
    Ok(cells)
}

fn coordinate(number: f64) -> u64 {
    if number.is_nan() {
        u64::MAX
    } else {
        ((number * COORDINATE_SCALE) as i64).abs_diff(i64::MIN)
    }
}

fn z_order(point: [u64; 2]) -> u128 {
    let [x, y] = point.map(|bits| {
        let steps = [32, 16, 8, 4, 2, 1].into_iter();
        steps.fold(u128::from(bits), |spread, shift| {
            (spread | spread << shift) & (u128::MAX / ((1 << shift) + 1))
        })
    });
    x << 1 | y
}

pub(super) fn plane_term(value: &Datum) -> Term {
    let Rectangle { low, high } = Rectangle::of(value);
    let Rectangle { low, high } = Rectangle::new(low, high);
    let low = low.map(coordinate);
    let high = high.map(coordinate);
    term(
        level(
            high[0]
                .abs_diff(low[0])
                .max(high[1].abs_diff(low[1]))
                .into(),
        ),
        z_order(low),
        128,
    )
}

pub(super) fn plane_search(operator: &str, operand: &Datum, ty: Type) -> Search {
    let Rectangle { low, high } = Rectangle::of(operand);
    // The intersection of boxes that almost touch has its corners swapped.
    let Rectangle { low, high } = Rectangle::new(low, high);
    let mut low = low.map(|at| coordinate(at - 2.0 * EPSILON));
    let mut high = high.map(|at| coordinate(at + 2.0 * EPSILON));
    let axis = usize::from(operator.contains('|'));
    match operator.trim_matches('|') {
        "<<" | "&<" => {
            low = [0; 2];
            high[1 - axis] = u64::MAX;
        }
        ">>" | "&>" => {
            high = [u64::MAX; 2];
            low[1 - axis] = 0;
        }
        _ => {}
    }
    let levels = 0..=if ty == Type::Point { 0 } else { 32 };
    let spans = levels.flat_map(|level| {
        let cells = cover(low.map(|at| at.saturating_sub(reach(level) as u64)), high);
        cells
            .into_iter()
            .map(move |span| span.map(|position| term(level, position, 128)))
    });
    Search::Spans(spans.collect())
}

/// The spans of the cells that a rectangle touches, in the finest grid that needs few.
fn cover(low: [u64; 2], high: [u64; 2]) -> Vec<Interval> {
    let shift = (0..63)
        .find(|shift| (0..2).all(|axis| (high[axis] >> shift) - (low[axis] >> shift) < GRID_CELLS))
        .unwrap_or(63);
    let [columns, rows] = [0, 1].map(|axis| low[axis] >> shift..=high[axis] >> shift);
    let corners =
        columns.flat_map(|x| rows.clone().map(move |y| z_order([x << shift, y << shift])));
    let mut spans: Vec<_> = corners.map(|start| [start, start + reach(shift)]).collect();
    spans.sort_unstable();
    spans.dedup_by(|next, kept| {
        let touches = kept[1] + 1 == next[0];
        kept[1] = if touches { next[1] } else { kept[1] };
        touches
    });
    spans
}
