//! The state of one aggregate call for all groups. Counts, sums and simple extremes work on whole
//! columns.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Array, Int64Array};
use arrow::buffer::BooleanBuffer;
use arrow::datatypes::{DataType, Float64Type, Int64Type};
use sql_executor::{Context, Row};
use sql_planner::{AggregateCall, SortKey};
use sql_types::{
    Accumulator, Datum, DefaultEnv, Error, Numeric, Type, cast, resolve_operator, row_size,
    sort_interruptibly, sqlstate,
};

use super::Execution;
use super::distinct_call::DistinctCall;
use crate::batch::{self, Batch, Builder, data_type, decimal, true_rows};
use crate::error::Result;
use crate::operator::operands;

pub(super) trait Accumulators: Send {
    /// Adds rows of the call's operands to their groups, of which there are `count`.
    fn update(&mut self, operands: &Batch, groups: &[usize], count: usize) -> Result<()>;

    /// The results of some groups, which may have no rows.
    fn finish(&mut self, groups: Range<usize>) -> Result<ArrayRef>;

    fn size(&self) -> usize;

    /// The only kind of state that can spill.
    fn as_distinct(&mut self) -> Option<&mut DistinctCall> {
        None
    }
}

pub(super) fn accumulators(
    call: &AggregateCall,
    execution: &Arc<Execution>,
) -> Box<dyn Accumulators> {
    if call.distinct {
        return Box::new(DistinctCall::new(call, execution));
    }
    let function = &call.function;
    let has_filter = call.filter.is_some();
    let is_plain =
        execution.tuning.vectorization && function.routine().is_none() && call.order.is_empty();
    let is_average = function.name == "avg";
    let ty = call.args.first().map_or(Type::Int8, |arg| arg.ty);
    match (function.name, ty) {
        ("count", _) if is_plain => Box::new(Counts {
            has_filter,
            counts: Vec::new(),
        }),
        ("sum" | "avg", Type::Int2 | Type::Int4 | Type::Int8 | Type::Numeric) if is_plain => {
            Box::new(ExactSums {
                has_filter,
                is_average,
                result: function.ret,
                sums: Vec::new(),
                large: HashMap::new(),
            })
        }
        ("sum" | "avg", Type::Float8) if is_plain => Box::new(FloatSums {
            has_filter,
            is_average,
            sums: Vec::new(),
        }),
        ("min" | "max", _) if is_plain && data_type(ty) == DataType::Int64 => Box::new(Extremes {
            has_filter,
            is_max: function.name == "max",
            values: Vec::new(),
        }),
        _ => Box::new(General {
            call: call.clone(),
            context: execution.context.clone(),
            states: Vec::new(),
            bytes: 0,
        }),
    }
}

/// Visits the rows whose first operand is not NULL and that pass the filter, which is the last
/// operand.
#[inline]
fn for_each_row(
    operands: &Batch,
    has_filter: bool,
    groups: &[usize],
    mut visit: impl FnMut(usize, usize),
) {
    let present: Option<BooleanBuffer> = operands
        .arrays
        .first()
        .and_then(|values| values.nulls())
        .map(|nulls| nulls.inner().clone());
    let passing = operands.arrays.last().filter(|_| has_filter).map(true_rows);
    match [present, passing]
        .into_iter()
        .flatten()
        .reduce(|a, b| &a & &b)
    {
        Some(rows) => rows.set_indices().for_each(|row| visit(row, groups[row])),
        None => groups
            .iter()
            .enumerate()
            .for_each(|(row, group)| visit(row, *group)),
    }
}

struct Counts {
    has_filter: bool,
    counts: Vec<i64>,
}

impl Accumulators for Counts {
    fn update(&mut self, operands: &Batch, groups: &[usize], count: usize) -> Result<()> {
        self.counts.resize(count, 0);
        for_each_row(operands, self.has_filter, groups, |_, group| {
            self.counts[group] += 1
        });
        Ok(())
    }

    fn finish(&mut self, groups: Range<usize>) -> Result<ArrayRef> {
        Ok(Arc::new(Int64Array::from_iter_values(groups.map(
            |group| self.counts.get(group).copied().unwrap_or(0),
        ))))
    }

    fn size(&self) -> usize {
        size_of_val(&self.counts[..])
    }
}

struct Extremes {
    has_filter: bool,
    is_max: bool,
    values: Vec<Option<i64>>,
}

impl Accumulators for Extremes {
    fn update(&mut self, operands: &Batch, groups: &[usize], count: usize) -> Result<()> {
        self.values.resize(count, None);
        let values = operands.arrays[0].as_primitive::<Int64Type>().values();
        for_each_row(operands, self.has_filter, groups, |row, group| {
            let best = self.values[group].get_or_insert(values[row]);
            *best = if self.is_max {
                values[row].max(*best)
            } else {
                values[row].min(*best)
            };
        });
        Ok(())
    }

    fn finish(&mut self, groups: Range<usize>) -> Result<ArrayRef> {
        Ok(Arc::new(Int64Array::from_iter(
            groups.map(|group| *self.values.get(group)?),
        )))
    }

    fn size(&self) -> usize {
        size_of_val(&self.values[..])
    }
}

struct FloatSums {
    has_filter: bool,
    is_average: bool,
    sums: Vec<(f64, i64)>,
}

impl Accumulators for FloatSums {
    fn update(&mut self, operands: &Batch, groups: &[usize], count: usize) -> Result<()> {
        // Adding to a negative zero keeps every value as it is.
        self.sums.resize(count, (-0.0, 0));
        let values = operands.arrays[0].as_primitive::<Float64Type>().values();
        let mut has_overflowed = false;
        for_each_row(operands, self.has_filter, groups, |row, group| {
            let (sum, count) = self.sums[group];
            self.sums[group] = (sum + values[row], count + 1);
            has_overflowed |=
                self.sums[group].0.is_infinite() && sum.is_finite() && values[row].is_finite();
        });
        if has_overflowed {
            Err(Error::new(
                sqlstate::NUMERIC_VALUE_OUT_OF_RANGE,
                "value out of range: overflow",
            )
            .into())
        } else {
            Ok(())
        }
    }

    fn finish(&mut self, groups: Range<usize>) -> Result<ArrayRef> {
        let result = |(sum, count): &(f64, i64)| {
            (*count > 0).then(|| {
                if self.is_average {
                    (sum + 0.0) / *count as f64
                } else {
                    *sum
                }
            })
        };
        Ok(Arc::new(Float64Array::from_iter(
            groups.map(|group| self.sums.get(group).and_then(result)),
        )))
    }

    fn size(&self) -> usize {
        size_of_val(&self.sums[..])
    }
}

/// Sums of integers or numerics.
struct ExactSums {
    has_filter: bool,
    is_average: bool,
    result: Type,
    sums: Vec<ExactSum>,
    /// By group, the sum of the values that did not fit.
    large: HashMap<usize, Datum>,
}

#[derive(Clone, Copy, Default)]
struct ExactSum {
    digits: i128,
    count: i64,
    scale: u8,
}

impl ExactSum {
    /// Leaves the sum as it is on overflow.
    #[inline]
    fn add(&mut self, (digits, scale): decimal::Scaled) -> Option<()> {
        let shifted =
            |digits: i128, places: u8| digits.checked_mul(10_i128.checked_pow(places.into())?);
        let digits = i128::from(digits);
        self.digits = match scale.cmp(&self.scale) {
            Ordering::Equal => self.digits.checked_add(digits)?,
            Ordering::Less => self
                .digits
                .checked_add(shifted(digits, self.scale - scale)?)?,
            Ordering::Greater => shifted(self.digits, scale - self.scale)?.checked_add(digits)?,
        };
        self.scale = self.scale.max(scale);
        Some(())
    }
}

impl Accumulators for ExactSums {
    fn update(&mut self, operands: &Batch, groups: &[usize], count: usize) -> Result<()> {
        self.sums.resize(count, ExactSum::default());
        let array = &operands.arrays[0];
        let sums = &mut self.sums[..];
        if let Some(integers) = array
            .as_primitive_opt::<Int64Type>()
            .map(Int64Array::values)
        {
            for_each_row(operands, self.has_filter, groups, |row, group| {
                sums[group].digits += i128::from(integers[row]);
                sums[group].count += 1;
            });
            return Ok(());
        }
        let views = &array.as_binary_view().views()[..];
        let mut left_out = Vec::new();
        for_each_row(operands, self.has_filter, groups, |row, group| {
            sums[group].count += 1;
            if decimal::unpack(views[row])
                .and_then(|value| sums[group].add(value))
                .is_none()
            {
                left_out.push(row);
            }
        });
        let Some(plus) = (!left_out.is_empty())
            .then(|| resolve_operator("+", &[Type::Numeric; 2]))
            .transpose()?
        else {
            return Ok(());
        };
        for row in left_out {
            let sum = self
                .large
                .entry(groups[row])
                .or_insert_with(|| Numeric::from(0).into());
            *sum = plus.call(
                &[sum.clone(), batch::value(array, Type::Numeric, row)?],
                &DefaultEnv,
            )?;
        }
        Ok(())
    }

    fn finish(&mut self, groups: Range<usize>) -> Result<ArrayRef> {
        self.sums
            .resize(self.sums.len().max(groups.end), ExactSum::default());
        let sums = &self.sums[groups.clone()];
        if self.large.is_empty() && !self.is_average && self.result == Type::Numeric {
            let nulls = Some(sums.iter().map(|sum| sum.count > 0).collect());
            if let Some(array) = decimal::array(
                sums.iter()
                    .map(|sum| Some((sum.digits.try_into().ok()?, sum.scale))),
                nulls,
            ) {
                return Ok(array);
            }
        }
        let [plus, divide] = ["+", "/"].map(|symbol| resolve_operator(symbol, &[Type::Numeric; 2]));
        let plus = plus?;
        let divide = divide?;
        let mut results = Builder::new(self.result, sums.len());
        for (group, sum) in groups.zip(sums) {
            let total = || Datum::from(Numeric::from_scaled(sum.digits, sum.scale));
            let total = match (i64::try_from(sum.digits), self.large.remove(&group)) {
                _ if sum.count == 0 => Datum::Null,
                (Ok(integer), _) if self.result == Type::Int8 => integer.into(),
                (_, Some(large)) => plus.call(&[total(), large], &DefaultEnv)?,
                _ => cast(total(), Type::Numeric, self.result, &DefaultEnv)?,
            };
            results.push(&if self.is_average {
                divide.call(&[total, Numeric::from(sum.count).into()], &DefaultEnv)?
            } else {
                total
            });
        }
        Ok(results.finish())
    }

    fn size(&self) -> usize {
        size_of_val(&self.sums[..]) + self.large.values().map(Datum::memory_size).sum::<usize>()
    }
}

/// Any call without `DISTINCT`, row by row.
struct General {
    call: AggregateCall,
    context: Arc<Context>,
    states: Vec<State>,
    bytes: usize,
}

enum State {
    Running(Accumulator),
    /// The rows of a call with `ORDER BY`.
    Buffered(Vec<Row>),
}

fn compare(order: &[SortKey], left: &[Datum], right: &[Datum]) -> Ordering {
    let mut orders = order
        .iter()
        .zip(left.iter().zip(right))
        .map(|(key, (left, right))| {
            let reversed = if left.is_null() || right.is_null() {
                key.nulls_first
            } else {
                key.descending
            };
            if reversed {
                right.cmp(left)
            } else {
                left.cmp(right)
            }
        });
    orders
        .find(|order| order.is_ne())
        .unwrap_or(Ordering::Equal)
}

/// The types of a call's arguments and sort keys.
pub(super) fn row_types(call: &AggregateCall) -> Vec<Type> {
    let width = call.args.len() + call.order.len();
    operands(call).take(width).map(|value| value.ty).collect()
}

/// The position and group of each row that passes the call's `FILTER`.
pub(super) fn passing_rows<'a>(
    call: &AggregateCall,
    operands: &Batch,
    groups: &'a [usize],
) -> impl Iterator<Item = (usize, usize)> + use<'a> {
    let condition = operands.arrays.last().filter(|_| call.filter.is_some());
    let passing = condition.map(true_rows);
    let rows = groups.iter().copied().enumerate();
    rows.filter(move |(row, _)| passing.as_ref().is_none_or(|passing| passing.value(*row)))
}

/// Aggregates all rows of a group in the order that the call asks for.
pub(super) fn ordered_result(
    call: &AggregateCall,
    mut rows: Vec<Row>,
    context: &Context,
) -> sql_types::Result<Datum> {
    let mut accumulator = call.function.accumulator();
    let width = call.args.len();
    sort_interruptibly(&mut rows, context, |left, right| {
        compare(&call.order, &left[width..], &right[width..])
    })?;
    rows.iter()
        .try_for_each(|row| accumulator.update(&row[..width], context))?;
    accumulator.finish(context)
}

impl General {
    fn extend(&mut self, count: usize) {
        let call = &self.call;
        self.states.resize_with(count.max(self.states.len()), || {
            if call.order.is_empty() {
                State::Running(call.function.accumulator())
            } else {
                State::Buffered(Vec::new())
            }
        });
    }

    fn result(&self, state: State) -> sql_types::Result<Datum> {
        match state {
            State::Running(accumulator) => accumulator.finish(&*self.context),
            State::Buffered(rows) => ordered_result(&self.call, rows, &self.context),
        }
    }
}

impl Accumulators for General {
    fn update(&mut self, batch: &Batch, groups: &[usize], count: usize) -> Result<()> {
        self.extend(count);
        let types = row_types(&self.call);
        let counted = self.bytes;
        for (position, group) in passing_rows(&self.call, batch, groups) {
            let row = batch.row(&types, position)?;
            let bytes = row_size(&row);
            match &mut self.states[group] {
                State::Running(accumulator) => {
                    let before = accumulator.memory_size();
                    accumulator.update(&row, &*self.context)?;
                    self.bytes = (self.bytes + accumulator.memory_size()).saturating_sub(before);
                }
                State::Buffered(rows) => {
                    rows.push(row);
                    self.bytes += bytes;
                }
            }
            if self.bytes > counted + batch::MAX_BYTES {
                self.context.memory().check(self.bytes - counted)?;
            }
        }
        Ok(())
    }

    fn finish(&mut self, groups: Range<usize>) -> Result<ArrayRef> {
        self.extend(groups.end);
        let mut results = Builder::new(self.call.function.ret, groups.len());
        for group in groups {
            let state = std::mem::replace(&mut self.states[group], State::Buffered(Vec::new()));
            results.push(&self.result(state)?);
        }
        Ok(results.finish())
    }

    fn size(&self) -> usize {
        self.bytes + size_of_val(&self.states[..])
    }
}
