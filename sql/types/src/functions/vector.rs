//! The functions, operators and aggregates of `vector` and `halfvec`. As in pgvector, distances are
//! summed in single precision.

use super::Call;
use super::aggregate::Aggregate;
use super::registry::{Body, Registry};
use crate::error::ensure;
use crate::vector::{build, elements, round_to, to_array};
use crate::{Datum, Result};

pub(super) fn register(r: &mut Registry) {
    r.scalar(
        "<-> l2_distance(T, T) float8 in:vector for vector halfvec",
        |c| Ok(sum(c, |a, b| (a - b) * (a - b))?.sqrt().into()),
    );
    r.scalar(
        "<+> l1_distance(T, T) float8 in:vector for vector halfvec",
        |c| Ok(sum(c, |a, b| (a - b).abs())?.into()),
    );
    r.scalar(
        "inner_product(T, T) float8 in:vector for vector halfvec",
        |c| Ok(sum(c, |a, b| a * b)?.into()),
    );
    r.scalar("<#>(T, T) float8 in:vector for vector halfvec", |c| {
        Ok((-sum(c, |a, b| a * b)?).into())
    });
    r.scalar(
        "<=> cosine_distance(T, T) float8 in:vector for vector halfvec",
        |c| {
            let lengths = (sum(c, |a, _| a * a)? * sum(c, |_, b| b * b)?).sqrt();
            let similarity = sum(c, |a, b| a * b)? / lengths;
            Ok((1.0 - similarity.clamp(-1.0, 1.0)).into())
        },
    );
    r.scalar("+ - *(T, T) T in:vector for vector halfvec", arithmetic);
    r.scalar("||(T, T) T in:vector for vector halfvec", |c| {
        build(c.args.iter().flat_map(elements))
    });
    r.scalar("vector_dims(T) int4 in:vector for vector halfvec", |c| {
        Ok((elements(&c.args[0]).len() as i64).into())
    });
    r.scalar(
        "vector_norm(vector) float8 in:vector; l2_norm(halfvec) float8 in:vector",
        |c| Ok(norm(c).into()),
    );
    r.scalar(
        "l2_normalize(T) T in:vector for vector halfvec",
        |c| match norm(c) {
            0.0 => Ok(c.args[0].clone()),
            norm => result(
                c,
                elements(&c.args[0]).map(|element| (f64::from(element) / norm) as f32),
            ),
        },
    );
    r.scalar(
        "subvector(T, int4, int4) T in:vector for vector halfvec",
        |c| {
            let positions = c.int(1)?..c.int(1)? + c.int(2)?;
            let numbered = (1..).zip(elements(&c.args[0]));
            build(
                numbered.filter_map(|(position, element)| {
                    positions.contains(&position).then_some(element)
                }),
            )
        },
    );
    r.scalar("binary_quantize(T) bit in:vector for vector halfvec", |c| {
        let digits = elements(&c.args[0]).map(|element| if element > 0.0 { '1' } else { '0' });
        Ok(String::from_iter(digits).into())
    });
    r.scalar(
        "<~> hamming_distance <%> jaccard_distance(bit, bit) float8 in:vector",
        bit_distance,
    );
    r.add(
        "sum avg(T) T in:vector for vector halfvec",
        Body::Aggregate(Aggregate::Reduce {
            map: |c| Ok(to_array(&c.args[0])),
            combine: |c| {
                check_dimensions(c.array(0)?.len(), c.array(1)?.len())?;
                let sums = floats(c, 0)?
                    .zip(floats(c, 1)?)
                    .map(|(a, b)| (a + b).into());
                Ok(Datum::Array(sums.collect()))
            },
            finish: |c| {
                let count = if c.function.name == "avg" {
                    c.int(1)?
                } else {
                    1
                };
                result(c, floats(c, 0)?.map(|total| (total / count as f64) as f32))
            },
        }),
    );
}

fn result(c: &Call, elements: impl IntoIterator<Item = f32>) -> Result<Datum> {
    round_to(c.ret(), build(elements)?)
}

fn check_dimensions(left: usize, right: usize) -> Result<()> {
    ensure!(
        left == right,
        DATA_EXCEPTION,
        "different vector dimensions {left} and {right}"
    );
    Ok(())
}

fn pairs(c: &Call) -> Result<impl Iterator<Item = (f32, f32)>> {
    let left = elements(&c.args[0]);
    let right = elements(&c.args[1]);
    check_dimensions(left.len(), right.len())?;
    Ok(left.zip(right))
}

fn sum(c: &Call, term: impl Fn(f32, f32) -> f32) -> Result<f64> {
    Ok(pairs(c)?.fold(0.0, |sum, (a, b)| sum + term(a, b)).into())
}

fn norm(c: &Call) -> f64 {
    let squares = elements(&c.args[0]).map(|element| f64::from(element).powi(2));
    squares.sum::<f64>().sqrt()
}

fn floats(c: &Call, index: usize) -> Result<impl Iterator<Item = f64>> {
    Ok(c.array(index)?.iter().filter_map(|item| match item {
        Datum::Float(number) => Some(*number),
        _ => None,
    }))
}

fn arithmetic(c: &Call) -> Result<Datum> {
    let results = pairs(c)?.map(|(a, b)| {
        let (result, may_be_zero) = match c.function.name {
            "+" => (a + b, true),
            "-" => (a - b, true),
            _ => (a * b, a == 0.0 || b == 0.0),
        };
        crate::cast::fit_float(result.into(), crate::Type::Float4, false, may_be_zero)
            .map(|_| result)
    });
    result(c, results.collect::<Result<Vec<_>>>()?)
}

fn bit_distance(c: &Call) -> Result<Datum> {
    let (left, right) = (c.text(0)?, c.text(1)?);
    ensure!(
        left.len() == right.len(),
        DATA_EXCEPTION,
        "different bit lengths {} and {}",
        left.len(),
        right.len()
    );
    let count =
        |test: fn(&(u8, u8)) -> bool| left.bytes().zip(right.bytes()).filter(test).count() as f64;
    let different = count(|(a, b)| a != b);
    let shared = count(|pair| *pair == (b'1', b'1'));
    Ok(Datum::Float(match c.function.name {
        "<~>" | "hamming_distance" => different,
        _ if shared == 0.0 => 1.0,
        _ => 1.0 - shared / (shared + different),
    }))
}
