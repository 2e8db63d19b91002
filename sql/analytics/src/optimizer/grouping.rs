//! Chooses operators for aggregates, `DISTINCT` and window functions.

use std::sync::Arc;

use sql_executor::Estimate;
use sql_planner::{
    AggregateCall, ColumnId, Expr, ExprKind, JoinKind, Node, Plan, SortKey, WindowCall,
};
use sql_types::{Datum, NO_TYPMOD, Type, resolve_function, resolve_operator};

use super::estimates::hash;
use super::{ALL, Goal, Optimizer, ascending, cost, map, operator, streaming};
use crate::operator::{Aggregate, Join, JoinMethod, Kind, Operator, Tree, operands};
use crate::rewrite::{Columns, new_column};

type Keys = [(ColumnId, Expr)];
type Calls = [(ColumnId, AggregateCall)];

/// Partial aggregation must reduce its input by this factor.
const REDUCTION_MIN: f64 = 8.0;

pub(super) fn plain_call(name: &str, args: Vec<Expr>) -> Option<AggregateCall> {
    let function = resolve_function(name, &Vec::from_iter(args.iter().map(|arg| arg.ty))).ok()?;
    Some(AggregateCall {
        function,
        args,
        distinct: false,
        order: Vec::new(),
        filter: None,
    })
}

fn cast(value: Expr, ty: Type) -> Expr {
    if value.ty == ty {
        value
    } else {
        Expr::new(
            ExprKind::Cast {
                explicit: false,
                typmod: NO_TYPMOD,
            },
            vec![value],
            ty,
        )
    }
}

/// Computes each `FILTER` condition once, and keeps the operands of its call from being evaluated
/// on the rows that it rejects.
fn guard<'a>(input: Tree, calls: impl Iterator<Item = &'a mut AggregateCall>) -> Tree {
    let mut conditions = Vec::new();
    for AggregateCall {
        args,
        order,
        filter,
        ..
    } in calls
    {
        let Some(filter) = filter else { continue };
        if filter.as_column().is_none() {
            let id = new_column();
            conditions.push((id, std::mem::replace(filter, Expr::column(id, Type::Bool))));
        }
        for value in args
            .iter_mut()
            .chain(order.iter_mut().map(|key| &mut key.expr))
            .filter(|value| !value.args.is_empty() || value.is_volatile())
        {
            *value = Expr::new(
                ExprKind::Case,
                vec![
                    filter.clone(),
                    value.clone(),
                    Expr::literal(Datum::Null, value.ty),
                ],
                value.ty,
            );
        }
    }
    map(input, conditions)
}

/// A call as aggregates over parts of its input, aggregates that combine their results, and the
/// value that follows from those.
#[derive(Default)]
struct Stages {
    partial: Vec<(ColumnId, AggregateCall)>,
    combining: Vec<(ColumnId, AggregateCall)>,
    results: Vec<(ColumnId, Expr)>,
}

/// An aggregate over parts of its input, and how to combine its results.
pub(super) struct Split {
    pub(super) partial: Tree,
    /// The keys in terms of the partial results.
    pub(super) keys: Vec<(ColumnId, Expr)>,
    stages: Stages,
}

/// How floats may be summed. The last digits of the result depend on the order.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Floats {
    InOrder,
    InAnyOrder,
}

impl Stages {
    fn add(&mut self, id: ColumnId, call: &AggregateCall, floats: Floats) -> Option<()> {
        let is_float = floats == Floats::InAnyOrder
            && call
                .args
                .iter()
                .all(|arg| matches!(arg.ty, Type::Float4 | Type::Float8));
        let is_exact = call
            .args
            .iter()
            .all(|arg| matches!(arg.ty, Type::Int2 | Type::Int4 | Type::Int8 | Type::Numeric));
        let args = || {
            call.args
                .iter()
                .map(|arg| {
                    if is_float {
                        cast(arg.clone(), Type::Float8)
                    } else {
                        arg.clone()
                    }
                })
                .collect()
        };
        let named = |name| {
            Some(AggregateCall {
                filter: call.filter.clone(),
                ..plain_call(name, args())?
            })
        };
        let result = match call.function.name {
            _ if call.distinct || !call.order.is_empty() || call.function.routine().is_some() => {
                return None;
            }
            "count" => self.combine(call.clone(), "sum")?,
            "sum" if is_exact || is_float => self.combine(call.clone(), "sum")?,
            "avg" if is_exact || is_float => {
                let ty = call.function.ret;
                let operands = vec![
                    self.combine(named("sum")?, "sum")?,
                    cast(self.combine(named("count")?, "sum")?, ty),
                ];
                Expr::new(
                    ExprKind::Call(resolve_operator("/", &[ty; 2]).ok()?),
                    operands,
                    ty,
                )
            }
            name @ ("min" | "max" | "bool_and" | "bool_or" | "every" | "bit_and" | "bit_or") => {
                self.combine(call.clone(), name)?
            }
            _ => return None,
        };
        self.results.push((id, cast(result, call.function.ret)));
        Some(())
    }

    fn combine(&mut self, partial: AggregateCall, name: &str) -> Option<Expr> {
        let position = self
            .partial
            .iter()
            .position(|(_, known)| *known == partial)
            .unwrap_or(self.partial.len());
        if position == self.partial.len() {
            let id = new_column();
            self.combining.push((
                new_column(),
                plain_call(name, vec![Expr::column(id, partial.function.ret)])?,
            ));
            self.partial.push((id, partial));
        }
        Some(Expr::column(
            self.combining[position].0,
            self.combining[position].1.function.ret,
        ))
    }
}

impl Optimizer<'_> {
    pub(super) fn aggregate(
        &self,
        input: &Plan,
        keys: &Keys,
        calls: &Calls,
        goal: &Goal,
    ) -> Option<Tree> {
        let key = |value: &Expr| {
            keys.iter()
                .find(|(id, _)| Some(*id) == value.as_column())
                .map(|(_, key)| key.clone())
        };
        let mut own = goal.translate(|value| key(value).filter(|key| !key.is_volatile()))?;
        if !goal.lookup.is_empty() {
            return Some(self.group(self.search(input, &own)?, keys.to_vec(), calls, 0));
        }
        let hashed = goal.order.is_empty().then(|| {
            let input = self.search(input, &ALL)?;
            self.in_parallel(&input, keys, calls)
                .or_else(|| Some(self.group(input, keys.to_vec(), calls, 0)))
        });
        if own.order.is_empty() && (goal.fraction < 1.0 || !self.tuning.hash_aggregate) {
            own.order.extend(
                keys.first()
                    .map(|(_, key)| ascending(key))
                    .filter(|key| !key.expr.is_volatile()),
            );
        }
        let sorted = (!own.order.is_empty()).then(|| {
            let (mut leading, rest): (Vec<_>, Vec<_>) = keys
                .iter()
                .cloned()
                .partition(|(_, key)| own.order.iter().any(|sort| sort.expr == *key));
            let presorted = leading.len();
            leading.extend(rest);
            let input = if self.tuning.hash_aggregate {
                self.search(input, &own)
            } else {
                self.sorted(input, &own.order, own.fraction)
            };
            Some(self.group(input?, leading, calls, presorted))
        });
        goal.cheapest([
            hashed.flatten(),
            sorted.flatten(),
            self.extremes(input, keys, calls),
        ])
    }

    pub(super) fn group(
        &self,
        input: Tree,
        keys: Vec<(ColumnId, Expr)>,
        calls: &Calls,
        presorted: usize,
    ) -> Tree {
        let mut calls = calls.to_vec();
        let input = guard(input, calls.iter_mut().map(|(_, call)| call));
        let (
            Estimate {
                rows,
                startup,
                total,
            },
            exprs,
        ) = (input.estimate, keys.iter().map(|(_, key)| key));
        let signature = input
            .signature
            .filter(|_| !keys.is_empty())
            .and_then(|own| self.estimates.signature(hash(own), exprs.clone()));
        let groups = self
            .estimates
            .corrected(signature, self.estimates.groups(exprs.clone(), rows));
        let per_row = cost::of_all(
            exprs
                .clone()
                .chain(calls.iter().flat_map(|(_, call)| operands(call))),
        ) + cost::ACCUMULATE * calls.len() as f64;
        let penalty =
            cost::penalty(!self.tuning.hash_aggregate && presorted == 0 && !keys.is_empty());
        let total = penalty
            + total
            + rows * (per_row + cost::PROBE * keys.len() as f64)
            + groups * cost::BUILD;
        let runs = self.estimates.groups(exprs.take(presorted), rows);
        let estimate = Estimate {
            rows: groups,
            startup: startup + (total - startup) / runs,
            total,
        };
        let kind = Kind::Aggregate(Aggregate {
            keys,
            calls,
            presorted,
            is_partial: false,
        });
        Arc::new(Operator {
            kind,
            inputs: vec![input],
            estimate,
            signature,
        })
    }

    /// The size of the table whose chunks workers would share.
    fn shared_rows(&self, plan: &Operator) -> f64 {
        match &plan.kind {
            Kind::Scan(read) if read.is_columnar => self.estimates.table_rows(&read.scan),
            Kind::Filter(_)
            | Kind::Map(_)
            | Kind::Join(Join {
                method: JoinMethod::BuildRight,
                ..
            }) => self.shared_rows(&plan.inputs[0]),
            Kind::Join(Join {
                method: JoinMethod::BuildLeft,
                ..
            }) => self.shared_rows(&plan.inputs[1]),
            Kind::Append(..)
                if plan
                    .inputs
                    .iter()
                    .all(|input| matches!(input.kind, Kind::Scan(_))) =>
            {
                plan.inputs
                    .iter()
                    .map(|input| self.shared_rows(input))
                    .sum()
            }
            _ => -1.0,
        }
    }

    fn in_parallel(&self, input: &Tree, keys: &Keys, calls: &Calls) -> Option<Tree> {
        let workers = self.tuning.workers.min(self.estimates.workers());
        if workers == 0 || self.shared_rows(input) < self.tuning.min_parallel_rows {
            return None;
        }
        let steps = self.split(input, keys, calls, Floats::InOrder)?;
        let Estimate { rows, total, .. } = steps.partial.estimate;
        if !steps.partial.all(&Operator::is_self_contained)
            || rows * REDUCTION_MIN > input.estimate.rows.max(self.shared_rows(input))
        {
            return None;
        }
        // The cost stays that of the work, not of the time, so that a plan does not win by using
        // more threads.
        let estimate = Estimate {
            rows,
            startup: total,
            total: total + cost::GATHER,
        };
        Some(self.combine(
            operator(Kind::Gather(workers), vec![steps.partial.clone()], estimate),
            steps,
        ))
    }

    /// `None` if some call needs all rows of its group at once.
    pub(super) fn split(
        &self,
        input: &Tree,
        keys: &Keys,
        calls: &Calls,
        floats: Floats,
    ) -> Option<Split> {
        let mut stages = Stages::default();
        calls
            .iter()
            .try_for_each(|(id, call)| stages.add(*id, call, floats))?;
        let (partial_keys, keys): (Vec<_>, Vec<_>) = keys
            .iter()
            .map(|(id, key)| (new_column(), *id, key))
            .map(|(own, id, key)| ((own, key.clone()), (id, Expr::column(own, key.ty))))
            .unzip();
        let mut partial = self.group(input.clone(), partial_keys, &stages.partial, 0);
        let own = Arc::make_mut(&mut partial);
        if let Kind::Aggregate(aggregate) = &mut own.kind {
            (aggregate.is_partial, own.signature) = (true, None);
        }
        Some(Split {
            partial,
            keys,
            stages,
        })
    }

    /// Finishes an aggregate, given the results of all its parts.
    pub(super) fn combine(
        &self,
        parts: Tree,
        Split {
            partial,
            keys,
            stages,
        }: Split,
    ) -> Tree {
        let mut combined = self.group(parts, keys, &stages.combining, 0);
        Arc::make_mut(&mut combined).estimate.rows = partial.estimate.rows;
        map(combined, stages.results)
    }

    /// Reads each `min` and `max` from the start or the end of an index.
    fn extremes(&self, input: &Plan, keys: &Keys, calls: &Calls) -> Option<Tree> {
        let is_extreme = |call: &AggregateCall| {
            matches!(call.function.name, "min" | "max")
                && call.function.routine().is_none()
                && call.filter.is_none()
        };
        if !keys.is_empty()
            || !calls
                .iter()
                .all(|(_, call)| is_extreme(call) && !call.args[0].is_volatile())
            || input.is_volatile()
        {
            return None;
        }
        let fraction = 1.0 / self.search(input, &ALL)?.estimate.rows;
        let parts = calls.iter().map(|(id, call)| {
            let (value, descending) = (&call.args[0], call.function.name == "max");
            let goal = Goal::sorted(
                &[SortKey {
                    expr: value.clone(),
                    descending,
                    nulls_first: descending,
                }],
                fraction,
            );
            let present = self.filter(
                self.search(input, &goal)?,
                vec![&!value.clone().null_test()],
                false,
            );
            let estimate = Estimate {
                rows: 1.0,
                total: goal.cost(&present),
                ..present.estimate
            };
            let first = operator(
                Kind::Limit(Some(Expr::literal(1, Type::Int8)), None),
                vec![present],
                estimate,
            );
            Some((
                Columns::from([(*id, call.function.ret)]),
                self.group(first, Vec::new(), &[(*id, call.clone())], 0),
            ))
        });
        let joined =
            parts
                .collect::<Option<Vec<_>>>()?
                .into_iter()
                .reduce(|(_, left), (columns, right)| {
                    let (total, right_columns) = (
                        left.estimate.total + right.estimate.total,
                        Arc::new(columns),
                    );
                    let join = Join {
                        kind: JoinKind::Inner,
                        method: JoinMethod::BuildRight,
                        keys: vec![Vec::new(); 2],
                        residual: Vec::new(),
                        right_columns,
                    };
                    (
                        Columns::new(),
                        operator(
                            Kind::Join(join),
                            vec![left, right],
                            Estimate {
                                rows: 1.0,
                                startup: total,
                                total,
                            },
                        ),
                    )
                });
        joined.map(|(_, plan)| plan)
    }

    /// The first row of each group, in the order of `preference`.
    pub(super) fn distinct(
        &self,
        input: &Plan,
        keys: &[Expr],
        preference: &[SortKey],
        goal: &Goal,
    ) -> Option<Tree> {
        if !goal.lookup.is_empty() {
            let own = goal
                .translate(|value| keys.contains(value).then(|| value.clone()))
                .filter(|_| preference.is_empty())?;
            return Some(self.unique(self.search(input, &own)?, keys.to_vec()));
        }
        // Within a group, only the keys of the goal that differ between its rows decide.
        let deciding: Vec<_> = goal
            .order
            .iter()
            .filter(|key| !keys.contains(&key.expr))
            .cloned()
            .collect();
        let missing = preference
            .strip_prefix(&deciding[..])
            .or_else(|| deciding.starts_with(preference).then_some(&[][..]))?;
        let order = [&goal.order[..], missing].concat();
        let input = if preference.is_empty() {
            self.search(input, goal)
        } else {
            self.sorted(input, &order, goal.fraction)
        };
        Some(self.unique(input?, keys.to_vec()))
    }

    pub(super) fn unique(&self, input: Tree, keys: Vec<Expr>) -> Tree {
        let (rows, cost) = (
            self.estimates.groups(&keys, input.estimate.rows),
            cost::of_all(&keys) + cost::BUILD,
        );
        streaming(Kind::Distinct(keys), input, rows, cost)
    }

    /// Runs the windows at the top of the plan that sort like `first` in one pass, so that they
    /// agree on the order of ties.
    pub(super) fn windows(&self, mut plan: &Plan, first: &WindowCall, goal: &Goal) -> Option<Tree> {
        let mut order: Vec<_> = first
            .partition
            .iter()
            .map(ascending)
            .chain(first.order.iter().cloned())
            .collect();
        if !goal.lookup.is_empty() || !order.starts_with(&goal.order) {
            return None;
        }
        // The windows of a subquery can be adjacent to those that read their results.
        let (mut windows, mut read) = (Vec::new(), Columns::new());
        while let Node::Window(id, window) = &plan.node
            && window.sorts_like(first)
            && !read.contains_key(id)
        {
            windows.push((*id, WindowCall::clone(window)));
            read.extend(
                plan.node
                    .expressions()
                    .into_iter()
                    .flat_map(Expr::typed_columns),
            );
            plan = &plan.inputs[0];
        }
        let input = if order.iter().any(|key| key.expr.is_volatile()) {
            let keys: Vec<_> = order
                .iter()
                .map(|key| (new_column(), key.expr.clone()))
                .collect();
            order
                .iter_mut()
                .zip(&keys)
                .for_each(|(key, (id, value))| key.expr = Expr::column(*id, value.ty));
            let input = map(self.search(plan, &ALL)?, keys);
            for (
                _,
                WindowCall {
                    partition,
                    order: own,
                    ..
                },
            ) in &mut windows
            {
                partition
                    .iter_mut()
                    .chain(own.iter_mut().map(|key| &mut key.expr))
                    .zip(&order)
                    .for_each(|(own, key)| *own = key.expr.clone());
            }
            self.sort(input, &order, 0, 1.0)
        } else {
            self.sorted(plan, &order, goal.fraction)?
        };
        let input = guard(
            input,
            windows.iter_mut().map(|(_, window)| &mut window.call),
        );
        let (rows, cost) = (
            input.estimate.rows,
            2.0 * cost::ROW_BY_ROW * windows.len() as f64,
        );
        Some(streaming(Kind::Window(windows), input, rows, cost))
    }
}
