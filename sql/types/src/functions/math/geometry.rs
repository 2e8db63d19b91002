//! Functions and operators on points and boxes.

use super::{Call, Registry};
use crate::error::ensure;
use crate::geometry::{EPSILON, Point, Rectangle, check_overflow, point, sum};
use crate::{Datum, Result, Type};

pub(super) fn register(r: &mut Registry) {
    r.scalar("point(float8, float8) point", |c| {
        Ok(point([c.float(0)?, c.float(1)?]))
    });
    r.scalar("point center @@(box) point", |c| {
        Ok(point(arg(c, 0).center()?))
    });
    r.scalar("box(point, point?) box", |c| {
        Ok(Rectangle::new(arg(c, 0).low, arg(c, c.args.len() - 1).low).to_datum(Type::Box))
    });
    r.scalar(
        "array_subscript(point, int4) float8; array_subscript(box, int4) point",
        |c| {
            let Rectangle { low, high } = arg(c, 0);
            let position = usize::try_from(c.int(1)?)
                .ok()
                .filter(|position| *position < 2);
            Ok(position
                .map(|position| {
                    if c.ty(0) == Type::Box {
                        point([high, low][position])
                    } else {
                        low[position].into()
                    }
                })
                .into())
        },
    );
    r.scalar("area(box) float8", |c| Ok(arg(c, 0).area()?.into()));
    r.scalar("width height(box) float8", |c| {
        Ok(arg(c, 0)
            .extent(usize::from(c.function.name == "height"))?
            .into())
    });
    r.scalar("bound_box(box, box) box", |c| {
        let a = arg(c, 0);
        let b = arg(c, 1);
        Ok(Rectangle {
            low: Rectangle::new(a.low, b.low).low,
            high: Rectangle::new(a.high, b.high).high,
        }
        .to_datum(Type::Box))
    });
    r.scalar("#(box, box) box", |c| {
        let a = arg(c, 0);
        let b = arg(c, 1);
        let shared = Rectangle {
            low: Rectangle::new(a.low, b.low).high,
            high: Rectangle::new(a.high, b.high).low,
        };
        Ok(overlap(a, b).then(|| shared.to_datum(Type::Box)).into())
    });
    r.scalar("+ - * /(T, point) T for point box", |c| {
        let own = arg(c, 0);
        let other = arg(c, 1).low;
        Ok(Rectangle::new(
            transform(c, own.high, other)?,
            transform(c, own.low, other)?,
        )
        .to_datum(c.ret()))
    });
    r.scalar(
        "<->(T, point) float8 for point box; <->(T, box) float8 for point box",
        |c| Ok(distance(c)?.into()),
    );
    register_tests(r);
    r.scalar("?#(box, box) bool", |c| {
        Ok(overlap(arg(c, 0), arg(c, 1)).into())
    });
    r.scalar("<^ >^(T, T) bool for point box", |c| {
        let upper = usize::from(c.function.name == "<^");
        let top = arg(c, 1 - upper).high[1];
        let bottom = arg(c, upper).low[1];
        // Boxes may touch.
        let is_box = c.ty(0) == Type::Box;
        Ok(if is_box {
            top <= bottom + EPSILON
        } else {
            top + EPSILON < bottom
        }
        .into())
    });
    r.scalar("##(point, box) point", |c| {
        let own = arg(c, 0).low;
        let Rectangle { low, high } = arg(c, 1);
        Ok(point(
            [0, 1].map(|axis| own[axis].max(low[axis]).min(high[axis])),
        ))
    });
    r.scalar("slope(point, point) float8", |c| {
        let [a, b] = [0, 1].map(|index| arg(c, index).low);
        Ok(Datum::Float(
            match [0, 1].map(|axis| is_near(a[axis], b[axis])) {
                [true, _] => f64::INFINITY,
                [_, true] => 0.0,
                _ => (a[1] - b[1]) / (a[0] - b[0]),
            },
        ))
    });
}

fn register_tests(r: &mut Registry) {
    r.scalar("&&(box, box) bool", |c| {
        Ok(overlap(arg(c, 0), arg(c, 1)).into())
    });
    r.scalar(
        "@>(box, T) bool for point box; <@(T, box) bool for point box",
        |c| {
            let position = usize::from(c.function.name == "@>");
            let inner = arg(c, position);
            let outer = arg(c, 1 - position);
            let tolerance = if c.ty(position) == Type::Box {
                EPSILON
            } else {
                0.0
            };
            Ok((0..2)
                .all(|axis| {
                    outer.low[axis] <= inner.low[axis] + tolerance
                        && inner.high[axis] <= outer.high[axis] + tolerance
                })
                .into())
        },
    );
    r.scalar("~=(T, T) bool for point box; <>(point, point) bool", |c| {
        let a = arg(c, 0);
        let b = arg(c, 1);
        Ok(
            ((is_same(a.low, b.low) && is_same(a.high, b.high)) == (c.function.name == "~="))
                .into(),
        )
    });
    r.scalar(
        "<< >> <<| |>>(T, T) bool for point box; &< &> &<| |&>(box, box) bool",
        |c| {
            let a = arg(c, 0);
            let b = arg(c, 1);
            let axis = usize::from(c.function.name.contains('|'));
            Ok(Datum::Bool(match c.function.name.trim_matches('|') {
                "<<" => a.high[axis] + EPSILON < b.low[axis],
                ">>" => a.low[axis] > b.high[axis] + EPSILON,
                "&<" => a.high[axis] <= b.high[axis] + EPSILON,
                _ => a.low[axis] + EPSILON >= b.low[axis],
            }))
        },
    );
    r.scalar("?| ?-(point, point) bool", |c| {
        let axis = usize::from(c.function.name == "?-");
        Ok(is_near(arg(c, 0).low[axis], arg(c, 1).low[axis]).into())
    });
    r.scalar("= < <= > >=(box, box) bool", |c| {
        let a = arg(c, 0).area()?;
        let b = arg(c, 1).area()?;
        Ok(Datum::Bool(match c.function.name {
            "=" => is_near(a, b),
            "<" => a + EPSILON < b,
            "<=" => a <= b + EPSILON,
            ">" => a > b + EPSILON,
            _ => a + EPSILON >= b,
        }))
    });
}

fn arg(c: &Call, index: usize) -> Rectangle {
    Rectangle::of(&c.args[index])
}

fn is_near(a: f64, b: f64) -> bool {
    a == b || (a - b).abs() <= EPSILON
}

/// With a NaN, the other coordinates must be exactly equal.
fn is_same(a: Point, b: Point) -> bool {
    let has_nan = a.iter().chain(&b).any(|number| number.is_nan());
    (0..2).all(|axis| {
        if has_nan {
            Datum::Float(a[axis]) == Datum::Float(b[axis])
        } else {
            is_near(a[axis], b[axis])
        }
    })
}

fn overlap(a: Rectangle, b: Rectangle) -> bool {
    (0..2)
        .all(|axis| a.low[axis] <= b.high[axis] + EPSILON && b.low[axis] <= a.high[axis] + EPSILON)
}

/// Between the centers of two boxes, and otherwise between the nearest points.
fn distance(c: &Call) -> Result<f64> {
    let a = arg(c, 0);
    let b = arg(c, 1);
    let gap = |axis: usize| match (c.ty(0), c.ty(1)) {
        (Type::Box, Type::Box) => sum(a.center()?[axis], -b.center()?[axis]),
        _ if a.high[axis] < b.low[axis] => sum(b.low[axis], -a.high[axis]),
        _ if a.low[axis] <= b.high[axis] && c.ty(0) != c.ty(1) => Ok(0.0),
        _ => sum(a.low[axis], -b.high[axis]),
    };
    let x = gap(0)?;
    let y = gap(1)?;
    // Scaling by the longer side rounds as PostgreSQL does, which `f64::hypot` does not.
    let long = x.abs().max(y.abs());
    let short = x.abs().min(y.abs());
    let length = if short == 0.0 || !(x + y).is_finite() {
        x.hypot(y)
    } else {
        long * (1.0 + (short / long) * (short / long)).sqrt()
    };
    check_overflow(length, [x, y])
}

/// Points multiply and divide as complex numbers.
fn transform(c: &Call, [a, b]: Point, [x, y]: Point) -> Result<Point> {
    let result = match c.function.name {
        "+" => [a + x, b + y],
        "-" => [a - x, b - y],
        "*" => [a * x - b * y, a * y + b * x],
        _ => {
            let norm = x * x + y * y;
            ensure!(norm != 0.0, DIVISION_BY_ZERO, "division by zero");
            [(a * x + b * y) / norm, (b * x - a * y) / norm]
        }
    };
    let overflows = !result.iter().all(|number| number.is_finite())
        && [a, b, x, y].iter().all(|number| number.is_finite());
    ensure!(
        !overflows,
        NUMERIC_VALUE_OUT_OF_RANGE,
        "value out of range: overflow"
    );
    Ok(result)
}
