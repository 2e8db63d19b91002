//! Window functions. DataFusion finds partitions, ranks and frames; functions of the row values are evaluated here.

use std::ops::Range;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, RecordBatch};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{Result, ScalarValue};
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::functions_window::{cume_dist, rank, row_number};
use datafusion::logical_expr::function::{PartitionEvaluatorArgs, WindowUDFFieldArgs};
use datafusion::logical_expr::{
    PartitionEvaluator, Signature, Volatility, WindowFrame, WindowFrameBound, WindowFrameUnits, WindowUDF, WindowUDFImpl,
};
use datafusion::physical_expr::expressions::CastExpr;
use datafusion::physical_expr::{LexOrdering, PhysicalSortExpr};
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::windows::{WindowAggExec, WindowExpr, create_window_expr};
use futures::{StreamExt, TryStreamExt, stream};
use sql_executor::Context;
use sql_planner::{AggregateCall, Expr, ExprKind, FrameBound, FrameUnits, Node, Plan, SortKey, WindowCall};
use sql_types::{Accumulator, Datum, Env, Error, FunctionKind, NO_TYPMOD, Type, sqlstate};

use super::aggregate::{Arguments, passes};
use super::{Execution, Needed, including};
use crate::batch::{self, Column};
use crate::step::{Batches, Exec, Operator, Step, blocking, compare_by_address, external, unsupported};

const MICROS_PER_DAY: i128 = 86_400_000_000;
/// `RANGE` offsets are applied to decimals of this precision, in which they cannot overflow.
const RANGE_DIGITS: u8 = 38;

fn fail<T>(code: &'static str, message: &str) -> Result<T> {
    Err(external(Error::new(code, message)))
}

/// Whether the frame has a `RANGE` offset.
fn measures_distance(window: &WindowCall) -> bool {
    window.units == FrameUnits::Range
        && window.bounds.iter().any(|bound| matches!(bound, FrameBound::Preceding(Some(_)) | FrameBound::Following(Some(_))))
}

impl Execution {
    /// Runs the windows at the top of the plan that sort like `first` in one pass, so that they agree on the order of ties.
    pub(super) fn windows(&self, mut plan: &Plan, first: &WindowCall, needed: &Needed) -> Result<Operator> {
        let (mut windows, mut needed) = (Vec::new(), needed.clone());
        // The windows of a subquery can be adjacent to those that read their results.
        let mut read = Needed::new();
        while let Node::Window(id, window) = &plan.node
            && window.sorts_like(first)
            && !read.contains(id)
        {
            windows.push((*id, &**window));
            read = including(&read, plan.node.expressions());
            plan = &plan.inputs[0];
        }
        needed.extend(read);
        let partition = first.partition.iter().map(|expr| SortKey { expr: expr.clone(), descending: false, nulls_first: false });
        let mut keys: Vec<_> = partition.chain(first.order.iter().cloned()).collect();
        if let Some(key) =
            keys.last_mut().filter(|key| key.expr.ty == Type::Date && windows.iter().any(|(_, window)| measures_distance(window)))
        {
            key.expr = Expr::new(ExprKind::Cast { explicit: false, typmod: NO_TYPMOD }, vec![key.expr.clone()], Type::Timestamp);
        }
        let calls: Vec<_> = windows.iter().map(|(_, window)| &window.call).collect();
        let (input, arguments) = self.arguments(self.lower(plan, &needed, None)?, &calls)?;
        let (input, keys) = self.sort_columns(input, &keys)?;
        let (memory, mut columns, mut exprs) = (Arc::new(self.reservation()), input.columns.clone(), Vec::new());
        for ((id, window), arguments) in windows.into_iter().zip(arguments) {
            exprs.push(self.window_expr(window, arguments, keys.clone(), &input, &memory)?);
            columns.push((id, window.call.function.ret));
        }
        let sorted = LexOrdering::new(keys).map_or(input.exec.clone(), |order| Arc::new(SortExec::new(order, input.exec.clone())));
        let exec = blocking(Arc::new(WindowAggExec::try_new(exprs, charge(sorted, memory.clone()), false)?));
        Ok(self.operator("WindowAgg", release(exec, memory), columns, &[&input]))
    }

    fn window_expr(
        &self,
        window: &WindowCall,
        arguments: Arguments,
        mut keys: Vec<PhysicalSortExpr>,
        input: &Operator,
        memory: &Arc<MemoryReservation>,
    ) -> Result<Arc<dyn WindowExpr>> {
        let mut order = keys.split_off(window.partition.len());
        if measures_distance(window) {
            order[0].expr = Arc::new(CastExpr::new(order[0].expr.clone(), DataType::Decimal128(RANGE_DIGITS, 0), None));
        }
        let (function, args) = match ranking_function(window.call.function.name) {
            Some(function) => (function, Vec::new()),
            None => {
                let (call, context, signature) = (window.call.clone(), self.context.clone(), Signature::variadic_any(Volatility::Volatile));
                let function = ValueFunction { call, columns: arguments.columns, context, memory: memory.clone(), signature };
                (Arc::new(WindowUDF::from(function)), arguments.references)
            }
        };
        let partition: Vec<_> = keys.into_iter().map(|key| key.expr).collect();
        let (name, frame) = (function.name().to_owned(), Arc::new(self.frame(window)?));
        create_window_expr(&function.into(), name, &args, &partition, &order, frame, input.exec.schema(), false, false, None)
    }

    fn frame(&self, window: &WindowCall) -> Result<WindowFrame> {
        let unbounded = || ScalarValue::UInt64(None);
        let units = match window.units {
            // Without an order, all rows are peers.
            FrameUnits::Range if window.order.is_empty() => return Ok(WindowFrame::new(None)),
            FrameUnits::Range => WindowFrameUnits::Range,
            FrameUnits::Rows => WindowFrameUnits::Rows,
            FrameUnits::Groups => WindowFrameUnits::Groups,
        };
        let offset = |offset: &Option<Expr>| offset.as_ref().map_or(Ok(unbounded()), |offset| self.frame_offset(offset, window));
        let [start, end] = window.bounds.each_ref().map(|bound| match bound {
            FrameBound::Preceding(distance) => offset(distance).map(WindowFrameBound::Preceding),
            FrameBound::CurrentRow => Ok(WindowFrameBound::CurrentRow),
            FrameBound::Following(distance) => offset(distance).map(WindowFrameBound::Following),
        });
        Ok(WindowFrame::new_bounds(units, start?, end?))
    }

    fn frame_offset(&self, offset: &Expr, window: &WindowCall) -> Result<ScalarValue> {
        if offset.needs_io() {
            return unsupported("a subquery as a window frame offset");
        }
        let distance = match offset.eval(&[], &self.context.eval()).map_err(external)? {
            Datum::Int(count) => i128::from(count),
            Datum::Interval(interval) => {
                let days_vary = window.order[0].expr.ty == Type::TimestampTz && self.context.time_zone().to_string() != "UTC";
                if interval.months != 0 || (interval.days != 0 && days_vary) {
                    return unsupported("a RANGE offset in months, or in days of a time zone other than UTC,");
                }
                i128::from(interval.days) * MICROS_PER_DAY + i128::from(interval.micros)
            }
            _ => return fail(sqlstate::NULL_VALUE_NOT_ALLOWED, "frame offset must not be null"),
        };
        match window.units {
            _ if distance < 0 => fail(sqlstate::INVALID_PRECEDING_OR_FOLLOWING_SIZE, "frame offset must not be negative"),
            FrameUnits::Range => Ok(ScalarValue::Decimal128(Some(distance), RANGE_DIGITS, 0)),
            _ => Ok(ScalarValue::UInt64(Some(distance as u64))),
        }
    }
}

/// Charges the memory pool for the input of a window operator, which buffers and then copies it without doing so.
fn charge(input: Exec, memory: Arc<MemoryReservation>) -> Exec {
    let count = move |batch: Result<RecordBatch>| {
        let batch = batch?;
        memory
            .try_grow(2 * batch.columns().iter().map(batch::content_size).sum::<usize>() + size_of::<ScalarValue>() * batch.num_rows())?;
        Ok(batch)
    };
    Step::transparent(input, Arc::new(move |mut inputs| inputs.remove(0).map(count.clone()).boxed()))
}

/// Splits the single batch that a window operator returns, and ends the charge for its input.
fn release(window: Exec, memory: Arc<MemoryReservation>) -> Exec {
    let split = move |all: RecordBatch| {
        memory.free();
        let starts = (0..all.num_rows()).step_by(batch::MAX_ROWS);
        stream::iter(starts.map(move |start| Ok(all.slice(start, batch::MAX_ROWS.min(all.num_rows() - start)))))
    };
    Step::transparent(window, Arc::new(move |mut inputs: Vec<Batches>| inputs.remove(0).map_ok(split.clone()).try_flatten().boxed()))
}

fn ranking_function(name: &str) -> Option<Arc<WindowUDF>> {
    match name {
        "row_number" => Some(row_number::row_number_udwf()),
        "rank" => Some(rank::rank_udwf()),
        "dense_rank" => Some(rank::dense_rank_udwf()),
        "percent_rank" => Some(rank::percent_rank_udwf()),
        "cume_dist" => Some(cume_dist::cume_dist_udwf()),
        _ => None,
    }
}

/// An aggregate, or a window function with arguments. DataFusion's own accept only constant offsets and defaults.
#[derive(Clone)]
struct ValueFunction {
    call: AggregateCall,
    columns: Vec<Column>,
    context: Arc<Context>,
    memory: Arc<MemoryReservation>,
    signature: Signature,
}

compare_by_address!(ValueFunction);

impl WindowUDFImpl for ValueFunction {
    fn name(&self) -> &str {
        self.call.function.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn partition_evaluator(&self, _: PartitionEvaluatorArgs) -> Result<Box<dyn PartitionEvaluator>> {
        Ok(Box::new(Partition { function: self.clone(), row: 0, running: None }))
    }

    fn field(&self, args: WindowUDFFieldArgs) -> Result<FieldRef> {
        Ok(Arc::new(Field::new(args.name(), batch::data_type(self.call.function.ret), true)))
    }
}

#[derive(Debug)]
struct Partition {
    function: ValueFunction,
    row: usize,
    /// The aggregate over the previous frame. It is extended while the frame's start stays in place.
    running: Option<(Accumulator, Range<usize>)>,
}

impl Partition {
    fn aggregate(&mut self, arrays: &[ArrayRef], frame: &Range<usize>) -> Result<Datum> {
        let ValueFunction { call, columns, context, .. } = &self.function;
        self.running.take_if(|(_, covered)| covered.start != frame.start || covered.end > frame.end);
        let (accumulator, covered) = self.running.get_or_insert_with(|| (call.function.accumulator(), frame.start..frame.start));
        while covered.end < frame.end {
            let row = batch::row(arrays, columns, covered.end)?;
            if passes(call, &row) {
                accumulator.update(&row[..call.args.len()], &**context).map_err(external)?;
            }
            covered.end += 1;
        }
        accumulator.finish(&**context).map_err(external)
    }

    fn navigate(&self, arrays: &[ArrayRef], mut frame: Range<usize>) -> Result<Datum> {
        let (columns, rows) = (&self.function.columns, arrays[0].len());
        let argument = |index: usize, row| columns.get(index).map(|(_, ty)| batch::value(&arrays[index], *ty, row)).transpose();
        let Some(count) = argument(1, self.row)?.map_or(Some(1), |count| count.as_int()) else { return Ok(Datum::Null) };
        let source = match self.function.name() {
            "ntile" => {
                return argument(0, 0)?
                    .and_then(|buckets| buckets.as_int())
                    .map_or(Ok(Datum::Null), |buckets| ntile(buckets, self.row, rows));
            }
            "lag" => self.row.checked_add_signed(-count as isize),
            "lead" => self.row.checked_add_signed(count as isize),
            "nth_value" if count < 1 => {
                return fail(sqlstate::INVALID_ARGUMENT_FOR_NTH_VALUE_FUNCTION, "argument of nth_value must be greater than zero");
            }
            "first_value" | "nth_value" => frame.nth(count as usize - 1),
            "last_value" => frame.next_back(),
            other => return unsupported(&format!("the window function {other}")),
        };
        Ok(source.filter(|row| *row < rows).map_or_else(|| argument(2, self.row), |row| argument(0, row))?.unwrap_or_default())
    }
}

/// The bucket of a row. The first `rows % buckets` buckets have one row more than the others.
fn ntile(buckets: i64, row: usize, rows: usize) -> Result<Datum> {
    if buckets < 1 {
        return fail(sqlstate::INVALID_ARGUMENT_FOR_NTILE_FUNCTION, "argument of ntile must be greater than zero");
    }
    let (row, size, larger) = (row as i64, rows as i64 / buckets, rows as i64 % buckets);
    Ok(Datum::Int(1 + if row < larger * (size + 1) { row / (size + 1) } else { (row - larger) / size }))
}

impl PartitionEvaluator for Partition {
    fn uses_window_frame(&self) -> bool {
        true
    }

    fn evaluate(&mut self, arrays: &[ArrayRef], frame: &Range<usize>) -> Result<ScalarValue> {
        self.function.context.check_interrupt().map_err(external)?;
        let is_aggregate = self.function.call.function.kind == FunctionKind::Aggregate;
        let value = if is_aggregate { self.aggregate(arrays, frame)? } else { self.navigate(arrays, frame.clone())? };
        self.row += 1;
        self.function.memory.try_grow(value.memory_size())?;
        batch::to_scalar(&value, self.function.call.function.ret)
    }
}
