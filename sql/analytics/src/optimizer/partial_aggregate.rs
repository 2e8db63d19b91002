//! Splits an aggregate in two steps, so that several threads or nodes can each take a part of its
//! input.
//!
//! For `avg(x)`, each part computes `sum(x)` and `count(x)`. The second step sums both, and the
//! result is their quotient.

use std::sync::Arc;

use sql_executor::Estimate;
use sql_planner::{AggregateCall, ColumnId, Expr, ExprKind};
use sql_types::{NO_TYPMOD, Type, resolve_operator};

use super::build::{map, operator};
use super::cost;
use super::grouping::{Calls, Keys, plain_call};
use super::search::Optimizer;
use crate::operator::{JoinMethod, Kind, Operator, Tree};
use crate::rewrite::new_column;

/// Threads are used only if their partial results are smaller than their input by this factor.
const REDUCTION_MIN: f64 = 8.0;
/// The size of an input that threads cannot divide. It is below a threshold of zero rows too.
const INDIVISIBLE_ROWS: f64 = -1.0;

/// How floats may be summed. The last digits of the result depend on the order.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum FloatOrder {
    Fixed,
    Any,
}

/// An aggregate over parts of its input, and how to combine its results.
pub(super) struct SplitAggregate {
    pub(super) partial: Tree,
    /// The keys in terms of the partial results.
    pub(super) keys: Vec<(ColumnId, Expr)>,
    calls: SplitCalls,
}

#[derive(Default)]
struct SplitCalls {
    /// The calls over a part of the input.
    partial: Vec<(ColumnId, AggregateCall)>,
    /// For each of those, the call that combines its results.
    combining: Vec<(ColumnId, AggregateCall)>,
    /// The original results, in terms of the combined ones.
    results: Vec<(ColumnId, Expr)>,
}

impl Optimizer<'_> {
    /// Aggregates on several threads, if that is possible and worth it.
    pub(super) fn parallel_aggregate(
        &self,
        input: &Tree,
        keys: &Keys,
        calls: &Calls,
    ) -> Option<Tree> {
        let workers = self.tuning.workers.min(self.estimates.workers());
        if workers == 0 {
            return None;
        }
        let divided_rows = self.divisible_rows(input);
        if divided_rows < self.tuning.min_parallel_rows {
            return None;
        }
        // Which thread gets which rows differs between runs, and the result must not.
        let split = self.split_aggregate(input, keys, calls, FloatOrder::Fixed)?;
        let partial = split.partial.estimate;
        let reduces_little = partial.rows * REDUCTION_MIN > input.estimate.rows.max(divided_rows);
        if reduces_little || !split.partial.all(&Operator::is_self_contained) {
            return None;
        }
        // The cost stays that of the work, not of the time, so that a plan does not win by using
        // more threads.
        let estimate = Estimate {
            rows: partial.rows,
            startup: partial.total,
            total: partial.total + cost::GATHER,
        };
        let parts = operator(Kind::Gather(workers), vec![split.partial.clone()], estimate);
        Some(self.combine_parts(parts, split))
    }

    /// The size of the table whose chunks the threads would divide among themselves.
    fn divisible_rows(&self, plan: &Operator) -> f64 {
        let is_scan = |input: &Tree| matches!(input.kind, Kind::Scan(_));
        match &plan.kind {
            Kind::Scan(read) if read.is_columnar => self.estimates.table_rows(&read.scan),
            Kind::Filter(_) | Kind::Map(_) => self.divisible_rows(&plan.inputs[0]),
            // They share a join's hash table, and divide the input that probes it.
            Kind::Join(join) if join.method == JoinMethod::BuildRight => {
                self.divisible_rows(&plan.inputs[0])
            }
            Kind::Join(join) if join.method == JoinMethod::BuildLeft => {
                self.divisible_rows(&plan.inputs[1])
            }
            Kind::Append(..) if plan.inputs.iter().all(is_scan) => {
                let partitions = plan.inputs.iter();
                partitions.map(|scan| self.divisible_rows(scan)).sum()
            }
            _ => INDIVISIBLE_ROWS,
        }
    }

    /// `None` if some call needs all rows of its group at once.
    pub(super) fn split_aggregate(
        &self,
        input: &Tree,
        keys: &Keys,
        calls: &Calls,
        float_order: FloatOrder,
    ) -> Option<SplitAggregate> {
        let mut split_calls = SplitCalls::default();
        for (id, call) in calls {
            let result = split_calls.split(call, float_order)?;
            let result = cast(result, call.function.ret);
            split_calls.results.push((*id, result));
        }
        // The second step defines the original columns, so the first needs its own.
        let mut partial_keys = Vec::new();
        let mut combining_keys = Vec::new();
        for (id, key) in keys {
            let partial_id = new_column();
            partial_keys.push((partial_id, key.clone()));
            combining_keys.push((*id, Expr::column(partial_id, key.ty)));
        }

        let mut partial = self.group(input.clone(), partial_keys, &split_calls.partial, 0);
        let operator = Arc::make_mut(&mut partial);
        let Kind::Aggregate(aggregate) = &mut operator.kind else {
            unreachable!("grouping gives an aggregate");
        };
        aggregate.is_partial = true;
        // It returns a group once for each part, so its row count is not that of the groups.
        operator.signature = None;
        Some(SplitAggregate {
            partial,
            keys: combining_keys,
            calls: split_calls,
        })
    }

    /// Finishes an aggregate, given the results of all its parts.
    pub(super) fn combine_parts(&self, parts: Tree, split: SplitAggregate) -> Tree {
        let mut combined = self.group(parts, split.keys, &split.calls.combining, 0);
        // The new key columns have no statistics, but form the same groups.
        Arc::make_mut(&mut combined).estimate.rows = split.partial.estimate.rows;
        map(combined, split.calls.results)
    }
}

impl SplitCalls {
    /// Adds the calls that `call` needs, and returns its value in terms of their combined results.
    fn split(&mut self, call: &AggregateCall, float_order: FloatOrder) -> Option<Expr> {
        if call.distinct || !call.order.is_empty() || call.function.routine().is_some() {
            return None;
        }
        let has_types = |types: &[Type]| call.args.iter().all(|arg| types.contains(&arg.ty));
        let is_exact = has_types(&[Type::Int2, Type::Int4, Type::Int8, Type::Numeric]);
        let is_float = has_types(&[Type::Float4, Type::Float8]);
        let may_sum_parts = is_exact || (is_float && float_order == FloatOrder::Any);
        match call.function.name {
            "count" => self.add(call.clone(), "sum"),
            "sum" if may_sum_parts => self.add(call.clone(), "sum"),
            "avg" if may_sum_parts => self.split_average(call, is_float),
            name @ ("min" | "max" | "bool_and" | "bool_or" | "every" | "bit_and" | "bit_or") => {
                self.add(call.clone(), name)
            }
            _ => None,
        }
    }

    fn split_average(&mut self, average: &AggregateCall, is_float: bool) -> Option<Expr> {
        let mut args = average.args.clone();
        // `avg` of `real` sums in double precision, but `sum` would not.
        if is_float {
            args = args
                .into_iter()
                .map(|arg| cast(arg, Type::Float8))
                .collect();
        }
        let call = |name| {
            let mut call = plain_call(name, args.clone())?;
            call.filter = average.filter.clone();
            Some(call)
        };
        let ty = average.function.ret;
        let sum = self.add(call("sum")?, "sum")?;
        let count = cast(self.add(call("count")?, "sum")?, ty);
        let divide = resolve_operator("/", &[ty, ty]).ok()?;
        Some(Expr::new(ExprKind::Call(divide), vec![sum, count], ty))
    }

    /// Returns the combined result of a partial call. Equal calls are computed once.
    fn add(&mut self, partial: AggregateCall, combining_function: &str) -> Option<Expr> {
        debug_assert_eq!(self.partial.len(), self.combining.len());
        let known = self.partial.iter().position(|(_, known)| *known == partial);
        let position = known.unwrap_or(self.partial.len());
        if known.is_none() {
            let partial_id = new_column();
            let partial_result = Expr::column(partial_id, partial.function.ret);
            let combining = plain_call(combining_function, vec![partial_result])?;
            self.partial.push((partial_id, partial));
            self.combining.push((new_column(), combining));
        }
        let (id, combining) = &self.combining[position];
        Some(Expr::column(*id, combining.function.ret))
    }
}

fn cast(value: Expr, ty: Type) -> Expr {
    if value.ty == ty {
        return value;
    }
    let cast = ExprKind::Cast {
        explicit: false,
        typmod: NO_TYPMOD,
    };
    Expr::new(cast, vec![value], ty)
}
