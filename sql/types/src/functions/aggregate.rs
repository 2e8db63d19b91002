//! Aggregate functions, and the signatures of window functions.

mod ordered_set;
mod regression;

use super::math::float_result;
use super::registry::{Body, Registry, Scalar};
use super::string::join;
use super::{Call, Function, json_build};
use crate::cast::fit_float;
use crate::error::ensure;
use crate::limits::check_document_size;
use crate::{Datum, DefaultEnv, Env, Numeric, Result, Type, cast};

/// Adds the arguments of a row to a state.
pub(super) type Step = fn(&Call, &mut Vec<Datum>) -> Result<()>;

/// `map` turns the arguments of each row into a partial result.
#[derive(Clone, Copy, Debug)]
pub(super) enum Aggregate {
    Count,
    /// `combine` merges two partial results. `finish` gets the last one and the row count.
    Reduce {
        map: Scalar,
        combine: Scalar,
        finish: Scalar,
    },
    /// `finish` gets all partial results, in order.
    Collect {
        map: Scalar,
        finish: Scalar,
    },
    /// An ordered-set aggregate. `finish` gets the state, which is empty without rows. States
    /// cannot be merged.
    Sorted {
        step: Step,
        finish: Scalar,
    },
}

/// The state of an aggregate function for one group.
#[derive(Clone, Debug)]
pub struct Accumulator {
    function: Function,
    count: i64,
    partials: Vec<Datum>,
    bytes: usize,
}

/// The result of a [reducible](Function::is_reducible) aggregate for some adjacent rows, before its
/// final step. The default has no rows.
#[derive(Clone, Debug, Default)]
pub struct Partial {
    count: i64,
    value: Option<Datum>,
}

/// The rows that `EXCLUDE` removes from a window frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FrameExclusion {
    /// None.
    NoOthers,
    /// The current row.
    CurrentRow,
    /// The current row and its peers.
    Group,
    /// The peers of the current row, but not the row itself.
    Ties,
}

impl Partial {
    /// Approximate bytes of memory.
    pub fn memory_size(&self) -> usize {
        size_of::<i64>() + self.value.as_ref().unwrap_or(&Datum::Null).memory_size()
    }
}

impl Function {
    /// Starts a group of an aggregate function.
    pub fn accumulator(&self) -> Accumulator {
        Accumulator {
            function: self.clone(),
            count: 0,
            partials: Vec::new(),
            bytes: 0,
        }
    }

    fn aggregate(&self) -> Result<Aggregate> {
        if let Body::Aggregate(aggregate) = self.overload.body {
            Ok(aggregate)
        } else {
            Err(self.misused())
        }
    }

    fn run(&self, step: Scalar, args: &[Datum], env: &dyn Env) -> Result<Datum> {
        step(&Call {
            function: self,
            args,
            env,
        })
    }
}

impl Function {
    /// Whether this is an aggregate with a state of fixed size, which [`Self::partial`] and
    /// [`Self::combine`] can compute.
    pub fn is_reducible(&self) -> bool {
        matches!(
            self.overload.body,
            Body::Aggregate(Aggregate::Count | Aggregate::Reduce { .. })
        )
    }

    /// Whether this is an aggregate that is called with `WITHIN GROUP`. It needs all rows in that
    /// order, in one accumulator.
    pub fn is_ordered_set(&self) -> bool {
        matches!(
            self.overload.body,
            Body::Aggregate(Aggregate::Sorted { .. })
        )
    }

    /// Whether the last digits of this aggregate depend on how partial results are combined.
    pub fn rounds(&self) -> bool {
        matches!(self.ret, Type::Float4 | Type::Float8) && !matches!(self.name, "min" | "max")
    }

    /// The partial result of one row.
    pub fn partial(&self, args: &[Datum], env: &dyn Env) -> Result<Partial> {
        match self.aggregate()? {
            _ if self.skips(args) => Ok(Partial::default()),
            Aggregate::Count => Ok(Partial {
                count: 1,
                value: None,
            }),
            Aggregate::Reduce { map, .. } => Ok(Partial {
                count: 1,
                value: Some(self.run(map, args, env)?),
            }),
            _ => Err(self.misused()),
        }
    }

    /// The partial result of the `earlier` rows followed by the `later` ones.
    pub fn combine(&self, earlier: Partial, later: Partial) -> Result<Partial> {
        let value = match (self.aggregate()?, earlier.value, later.value) {
            (Aggregate::Reduce { combine, .. }, Some(earlier), Some(later)) => {
                Some(self.run(combine, &[earlier, later], &DefaultEnv)?)
            }
            (_, earlier, later) => earlier.or(later),
        };
        Ok(Partial {
            count: earlier.count + later.count,
            value,
        })
    }

    /// The result for the rows of a partial result.
    pub fn finish_partial(
        &self,
        Partial { count, value }: Partial,
        env: &dyn Env,
    ) -> Result<Datum> {
        match (self.aggregate()?, value) {
            (Aggregate::Count, _) => Ok(count.into()),
            (Aggregate::Reduce { finish, .. }, Some(value)) => {
                self.run(finish, &[value, count.into()], env)
            }
            _ => Ok(Datum::Null),
        }
    }
}

impl Accumulator {
    /// Adds a row. Most aggregates ignore one with a NULL argument.
    pub fn update(&mut self, args: &[Datum], env: &dyn Env) -> Result<()> {
        let aggregate = self.function.aggregate()?;
        // The delimiter of `string_agg` may be NULL.
        if self
            .function
            .skips(if matches!(aggregate, Aggregate::Collect { .. }) {
                &args[..args.len().min(1)]
            } else {
                args
            })
        {
            return Ok(());
        }
        self.count += 1;
        match aggregate {
            Aggregate::Count => Ok(()),
            Aggregate::Reduce { map, .. } | Aggregate::Collect { map, .. } => {
                self.push(self.function.run(map, args, env)?)
            }
            Aggregate::Sorted { step, .. } => {
                let known = self.partials.len();
                step(
                    &Call {
                        function: &self.function,
                        args,
                        env,
                    },
                    &mut self.partials,
                )?;
                self.bytes += self.partials[known..]
                    .iter()
                    .map(Datum::memory_size)
                    .sum::<usize>();
                Ok(())
            }
        }
    }

    fn push(&mut self, mut partial: Datum) -> Result<()> {
        if let Aggregate::Reduce { combine, .. } = self.function.aggregate()?
            && let Some(previous) = self.partials.pop()
        {
            partial = self
                .function
                .run(combine, &[previous, partial], &DefaultEnv)?;
            self.bytes = 0;
        }
        self.bytes += partial.memory_size();
        self.partials.push(partial);
        check_document_size(self.bytes)
    }

    /// The result for the rows so far.
    pub fn finish(&self, env: &dyn Env) -> Result<Datum> {
        match self.function.aggregate()? {
            Aggregate::Collect { .. }
                if self.partials.is_empty() && self.function.routine.is_none() =>
            {
                Ok(Datum::Null)
            }
            Aggregate::Collect { finish, .. } | Aggregate::Sorted { finish, .. } => {
                self.function.run(finish, &self.partials, env)
            }
            _ => self.function.finish_partial(
                Partial {
                    count: self.count,
                    value: self.partials.first().cloned(),
                },
                env,
            ),
        }
    }

    /// Adds `count` rows whose values have been combined already.
    pub(crate) fn add_partial(&mut self, count: i64, partial: Datum) -> Result<()> {
        self.count += count;
        self.push(partial)
    }

    /// Approximate bytes of memory.
    pub fn memory_size(&self) -> usize {
        size_of::<Self>() + self.bytes
    }
}

fn first(c: &Call) -> Result<Datum> {
    Ok(c.args[0].clone())
}

fn all(c: &Call) -> Result<Datum> {
    Ok(c.args.to_vec().into())
}

fn reduce(combine: Scalar, finish: Scalar) -> Body {
    Body::Aggregate(Aggregate::Reduce {
        map: first,
        combine,
        finish,
    })
}

pub(super) fn collect(map: Scalar, finish: Scalar) -> Body {
    Body::Aggregate(Aggregate::Collect { map, finish })
}

pub(super) fn register(r: &mut Registry) {
    r.add("count(any?) int8", Body::Aggregate(Aggregate::Count));
    r.add(
        "sum(T) T for float4 float8 numeric interval",
        reduce(add, first),
    );
    r.add(
        "sum(T) int8 for int2 int4; sum(int8) numeric",
        reduce(add, |c| {
            cast(exact(c, 0)?.into(), Type::Numeric, c.ret(), c.env)
        }),
    );
    r.add(
        "avg(T) numeric for int2 int4 int8 numeric; avg(T) float8 for float4 float8; avg(interval) \
         interval",
        reduce(add, average),
    );
    for signature in [
        "(T) T for int2 int4 int8 float4 float8 numeric text bpchar date time timestamp \
         timestamptz interval oid inet citext timetz money",
        "(anyenum) anyenum",
        "(anyarray) anyarray ordered",
        // For `ctid`. PostgreSQL has this overload from version 18.
        "(bytea) bytea",
    ] {
        // Of equal values, such as 1.0 and 1.00, the last is returned.
        r.add_named(
            "min",
            signature,
            reduce(|c| Ok(c.args.iter().rev().min().cloned().into()), first),
        );
        r.add_named(
            "max",
            signature,
            reduce(|c| Ok(c.args.iter().max().cloned().into()), first),
        );
    }
    r.add(
        "bool_and every(bool) bool",
        reduce(|c| Ok((c.bool(0)? && c.bool(1)?).into()), first),
    );
    r.add(
        "bool_or(bool) bool",
        reduce(|c| Ok((c.bool(0)? || c.bool(1)?).into()), first),
    );
    r.add(
        "bit_and(T) T for int2 int4 int8",
        reduce(|c| Ok((c.int(0)? & c.int(1)?).into()), first),
    );
    r.add(
        "bit_or(T) T for int2 int4 int8",
        reduce(|c| Ok((c.int(0)? | c.int(1)?).into()), first),
    );
    r.add(
        "bit_xor(T) T for int2 int4 int8",
        reduce(|c| Ok((c.int(0)? ^ c.int(1)?).into()), first),
    );
    r.add(
        "bit_and bit_or bit_xor(bit) bit",
        reduce(super::bits::combine, first),
    );
    r.add(
        "sum(money) money",
        reduce(
            |c| crate::money::checked(c.int(0)?.checked_add(c.int(1)?)),
            first,
        ),
    );
    r.add(
        "variance var_samp var_pop stddev stddev_samp stddev_pop(T) numeric for int2 int4 int8 \
         numeric",
        Body::Aggregate(Aggregate::Reduce {
            map: exact_moments,
            combine: add_exact_moments,
            finish: exact_variance,
        }),
    );
    r.add(
        "variance var_samp var_pop stddev stddev_samp stddev_pop(T) float8 for float4 float8",
        Body::Aggregate(Aggregate::Reduce {
            map: float_moments,
            combine: add_float_moments,
            finish: float_variance,
        }),
    );

    r.add(
        "array_agg(anynonarray) anyarray nullable",
        collect(first, all),
    );
    r.add(
        "array_agg(anyarray) anyarray nullable",
        collect(first, |c| {
            ensure!(
                !c.args.iter().any(Datum::is_null),
                NULL_VALUE_NOT_ALLOWED,
                "cannot accumulate null arrays"
            );
            ensure!(
                c.args[0].as_array() != Some(&[]),
                ARRAY_SUBSCRIPT_ERROR,
                "cannot accumulate empty arrays"
            );
            Datum::stack(c.args)
        }),
    );
    r.add("string_agg(text, text) text", collect(all, string_agg));
    r.add(
        "string_agg(bytea, bytea) bytea",
        collect(all, |c| {
            let pieces = c
                .args
                .iter()
                .filter_map(Datum::as_array)
                .flat_map(|row| row.iter().rev())
                .skip(1);
            Ok(Datum::Bytea(
                pieces
                    .flat_map(|piece| {
                        if let Datum::Bytea(bytes) = piece {
                            &bytes[..]
                        } else {
                            &[]
                        }
                    })
                    .copied()
                    .collect(),
            ))
        }),
    );
    r.add(
        "json_agg(anyelement) json nullable stable; jsonb_agg(anyelement) jsonb nullable stable",
        collect(|c| Ok(json_build::value(c, 0).into()), json_agg),
    );
    r.add(
        "json_object_agg(any, any) json nullable stable; jsonb_object_agg(any, any) jsonb nullable \
         stable",
        collect(|c| json_build::member(c, 0), json_object_agg),
    );

    r.add(
        "row_number rank dense_rank() int8; percent_rank cume_dist() float8; ntile(int4) int4",
        Body::Window,
    );
    r.add(
        "lag lead(anyelement, int4?) anyelement; lag lead(anycompatible, int4, anycompatible) \
         anycompatible",
        Body::Window,
    );
    r.add(
        "first_value last_value(anyelement) anyelement; nth_value(anyelement, int4) anyelement",
        Body::Window,
    );
    ordered_set::register(r);
    regression::register(r);
}

fn exact(c: &Call, index: usize) -> Result<Numeric> {
    c.optional_int(index)
        .map_or_else(|| c.numeric(index).cloned(), |number| Ok(number.into()))
}

/// A sum of integers continues as a numeric when it overflows.
fn add(c: &Call) -> Result<Datum> {
    match c.args {
        [Datum::Int(a), Datum::Int(b)] if a.checked_add(*b).is_some() => Ok((a + b).into()),
        [Datum::Float(a), Datum::Float(b)] => float_result(c, a + b, true),
        [Datum::Interval(a), Datum::Interval(b)] => Ok(a.add(*b)?.into()),
        _ => Ok(exact(c, 0)?.add(&exact(c, 1)?)?.into()),
    }
}

fn average(c: &Call) -> Result<Datum> {
    let count = c.int(1)?;
    Ok(match c.args[0] {
        // Adding zero turns a negative zero positive.
        Datum::Float(sum) => ((sum + 0.0) / count as f64).into(),
        Datum::Interval(sum) => sum.scale(|part| part / count as f64)?.into(),
        _ => exact(c, 0)?.div(&count.into())?.into(),
    })
}

/// Gives typed access to the elements of a partial result.
fn unpack<'a>(c: &Call<'a>, index: usize) -> Result<Call<'a>> {
    Ok(Call {
        args: c.array(index)?,
        ..*c
    })
}

fn degrees_of_freedom(c: &Call) -> Result<Option<i64>> {
    Ok(
        Some(c.int(1)? - i64::from(!c.function.name.ends_with("_pop")))
            .filter(|&degrees| degrees > 0),
    )
}

/// The sum and the sum of squares.
fn exact_moments(c: &Call) -> Result<Datum> {
    let value = exact(c, 0)?;
    Datum::collect([
        Ok(value.clone().into()),
        Numeric::from(0)
            .add_product(&value, &value)
            .map(Datum::from),
    ])
}

fn add_exact_moments(c: &Call) -> Result<Datum> {
    let a = unpack(c, 0)?;
    let b = unpack(c, 1)?;
    Datum::collect((0..2).map(|index| {
        Ok(a.numeric(index)?
            .add_product(b.numeric(index)?, &1.into())?
            .into())
    }))
}

fn exact_variance(c: &Call) -> Result<Datum> {
    let Some(degrees) = degrees_of_freedom(c)? else {
        return Ok(Datum::Null);
    };
    let moments = unpack(c, 0)?;
    let count = exact(c, 1)?;
    let sum = moments.numeric(0)?;
    let squares = moments.numeric(1)?;
    let spread = Numeric::from(0)
        .add_product(&count, squares)?
        .add_product(&sum.neg()?, sum)?;
    let variance = if spread <= 0.into() {
        0.into()
    } else {
        spread.div(&count.mul(&degrees.into())?)?
    };
    Ok(if c.function.name.starts_with("stddev") {
        variance.sqrt_to_scale(variance.scale())?
    } else {
        variance
    }
    .into())
}

/// The count, the sum and the sum of squared deviations, for the Youngs-Cramer algorithm.
fn float_moments(c: &Call) -> Result<Datum> {
    let value = c.float(0)?;
    Ok([1.0, value, if value.is_finite() { 0.0 } else { f64::NAN }]
        .map(Datum::Float)
        .to_vec()
        .into())
}

fn add_float_moments(c: &Call) -> Result<Datum> {
    let a = unpack(c, 0)?;
    let b = unpack(c, 1)?;
    let count = a.float(0)? + b.float(0)?;
    let sum = a.float(1)? + b.float(1)?;
    let shift = b.float(1)? * count - sum * b.float(0)?;
    let deviations =
        a.float(2)? + b.float(2)? + shift * shift / (count * a.float(0)? * b.float(0)?);
    let has_infinite_input = a.float(1)?.is_infinite() || b.float(1)?.is_infinite();
    Datum::collect(
        [count, sum, deviations]
            .map(|moment| fit_float(moment, Type::Float8, has_infinite_input, true)),
    )
}

fn float_variance(c: &Call) -> Result<Datum> {
    let Some(degrees) = degrees_of_freedom(c)? else {
        return Ok(Datum::Null);
    };
    let variance = unpack(c, 0)?.float(2)? / degrees as f64;
    Ok(if c.function.name.starts_with("stddev") {
        variance.sqrt()
    } else {
        variance
    }
    .into())
}

/// Each row's delimiter precedes its value, except in the first row.
fn string_agg(c: &Call) -> Result<Datum> {
    let pieces = c
        .args
        .iter()
        .filter_map(Datum::as_array)
        .flat_map(|row| row.iter().rev())
        .skip(1);
    Ok(join(pieces.filter_map(Datum::as_str), "")?.into())
}

/// Rows and arrays start on a new line.
fn json_agg(c: &Call) -> Result<Datum> {
    let is_structured = c.ty(0).is_row() || c.ty(0).element().is_some();
    let items = c.args.iter().filter_map(Datum::as_str).enumerate();
    let items = items.map(|(index, item)| {
        [
            if is_structured && index > 0 && item != "null" {
                "\n "
            } else {
                ""
            },
            item,
        ]
        .concat()
    });
    json_build::document(c, &format!("[{}]", join(items, ", ")?))
}

fn json_object_agg(c: &Call) -> Result<Datum> {
    json_build::document(
        c,
        &format!(
            "{{ {} }}",
            join(c.args.iter().filter_map(Datum::as_str), ", ")?
        ),
    )
}
