//! Chooses the cheapest operators for a plan.
//!
//! The search goes top-down. A [`Goal`] states what the operator above can make use of: an order,
//! an early end, or a restriction to some keys. Each node passes it on as far as its meaning
//! allows, so that a scan can meet it with an index.

mod access;
mod cost;
mod distribution;
mod estimates;
mod feedback;
mod grouping;
mod join_graph;
mod join_method;
mod sets;

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use sql_executor::{Context, Estimate};
use sql_planner::locking::{TableLock, recheck};
use sql_planner::{ColumnId, Expr, Node, Plan, SortKey};
use sql_types::{Datum, Error};

use self::distribution::{Distributor, Locations};
use self::estimates::{Estimates, as_scan};
pub(crate) use self::feedback::Feedback;
use crate::error::{Failure, Result};
use crate::operator::{Kind, Locks, Operator, Sort, Tree};
use crate::rewrite::{self, cannot_fail};
use crate::run::Execution;
use crate::tuning::Tuning;

/// After this many steps, only plans without a goal are considered.
const STEPS_MAX: usize = 20_000;
/// The most leading sort keys that are tried as the order of an incremental sort's input.
const PREFIXES_MAX: usize = 3;
/// The assumed part of the input that a cursor, or a `LIMIT` of unknown size, reads.
const UNKNOWN_FRACTION: f64 = 0.1;

#[derive(Clone, PartialEq)]
struct Goal {
    /// The order that the result must have.
    order: Vec<SortKey>,
    /// The part of the result that will be read.
    fraction: f64,
    /// Values of the result, each with the position of the index join's key that it must equal.
    /// Other rows may be left out.
    lookup: Vec<(usize, Expr)>,
    /// How many keys the index join passes at once.
    keys: f64,
}

const ALL: Goal = Goal {
    order: Vec::new(),
    fraction: 1.0,
    lookup: Vec::new(),
    keys: 0.0,
};

type Outcomes = Vec<(Goal, Option<Tree>)>;

struct Optimizer<'a> {
    context: &'a Context,
    tuning: &'a Tuning,
    estimates: &'a Estimates<'a>,
    /// By the plan's address.
    known: RefCell<HashMap<usize, Outcomes>>,
    steps: Cell<usize>,
    failure: RefCell<Option<Error>>,
}

pub(crate) async fn optimize(plan: &Plan, execution: &Execution) -> Result<Tree> {
    optimize_at(plan, execution, 0).await
}

fn optimize_at<'a>(
    plan: &'a Plan,
    execution: &'a Execution,
    depth: usize,
) -> BoxFuture<'a, Result<Tree>> {
    Box::pin(async move {
        let (context, tuning) = (&*execution.context, &execution.tuning);
        let plan = rewrite::simplify(plan.clone(), context, tuning.decorrelation);
        let estimates = Estimates::collect(&plan, execution, depth).await?;
        let locations = if depth == 0 {
            Locations::find(&estimates, execution).await?
        } else {
            None
        };
        let (known, steps, failure) = Default::default();
        let optimizer = Optimizer {
            context,
            tuning,
            estimates: &estimates,
            known,
            steps,
            failure,
        };
        let best = optimizer.search(
            &plan,
            &Goal {
                fraction: if context.is_suspendable() {
                    UNKNOWN_FRACTION
                } else {
                    1.0
                },
                ..ALL
            },
        );
        let best = best.ok_or_else(|| {
            optimizer
                .failure
                .take()
                .map_or_else(|| Failure::internal("the optimizer found no plan"), Failure)
        })?;
        Ok(if let Some(locations) = &locations {
            Distributor {
                optimizer: &optimizer,
                locations,
            }
            .distribute(&best)
        } else {
            best
        })
    })
}

fn operator(kind: Kind, inputs: Vec<Tree>, estimate: Estimate) -> Tree {
    Arc::new(Operator {
        kind,
        inputs,
        estimate,
        signature: None,
    })
}

/// An operator that returns `rows` rows, and spends `cost` on each of its input's.
fn streaming(kind: Kind, input: Tree, rows: f64, cost: f64) -> Tree {
    let Estimate { startup, total, .. } = input.estimate;
    let estimate = Estimate {
        rows: rows.max(1.0),
        startup,
        total: total + cost * input.estimate.rows,
    };
    operator(kind, vec![input], estimate)
}

fn map(input: Tree, columns: Vec<(ColumnId, Expr)>) -> Tree {
    let (rows, cost, signature) = (
        input.estimate.rows,
        cost::of_all(columns.iter().map(|(_, expr)| expr)),
        input.signature,
    );
    if columns.is_empty() {
        return input;
    }
    let mut output = streaming(Kind::Map(columns), input, rows, cost);
    Arc::make_mut(&mut output).signature = signature;
    output
}

fn ascending(expr: &Expr) -> SortKey {
    SortKey {
        expr: expr.clone(),
        descending: false,
        nulls_first: false,
    }
}

impl Goal {
    /// Whether any plan meets it.
    fn is_free(&self) -> bool {
        self.order.is_empty() && self.lookup.is_empty()
    }

    fn sorted(order: &[SortKey], fraction: f64) -> Self {
        Self {
            order: order.to_vec(),
            fraction,
            ..ALL
        }
    }

    fn cost(&self, plan: &Operator) -> f64 {
        plan.estimate.startup + self.fraction * (plan.estimate.total - plan.estimate.startup)
    }

    /// The first of the cheapest plans.
    fn cheapest(&self, plans: impl IntoIterator<Item = Option<Tree>>) -> Option<Tree> {
        plans
            .into_iter()
            .flatten()
            .min_by(|a, b| self.cost(a).total_cmp(&self.cost(b)))
    }

    /// The same goal in terms of an input. `translate` gives the input's form of a value, if it has
    /// one.
    fn translate(&self, translate: impl Fn(&Expr) -> Option<Expr>) -> Option<Self> {
        let order = self
            .order
            .iter()
            .map(|key| {
                Some(SortKey {
                    expr: translate(&key.expr)?,
                    ..*key
                })
            })
            .collect::<Option<_>>()?;
        let lookup: Vec<_> = self
            .lookup
            .iter()
            .filter_map(|(position, value)| Some((*position, translate(value)?)))
            .collect();
        (lookup.is_empty() == self.lookup.is_empty()).then_some(Self {
            order,
            lookup,
            ..*self
        })
    }

    /// The goal for an input that computes these columns.
    fn through(&self, definitions: &[(ColumnId, Expr)]) -> Option<Self> {
        self.translate(|value| {
            let mut value = rewrite::can_inline(value, definitions).then(|| value.clone())?;
            value.inline(definitions);
            Some(value)
        })
    }

    /// The goal for an input that has only some of the columns.
    fn within(&self, columns: &rewrite::Columns) -> Option<Self> {
        self.translate(|value| rewrite::reads_only(value, columns).then(|| value.clone()))
    }
}

impl Optimizer<'_> {
    /// The cheapest plan that meets a goal, if any does.
    fn search(&self, plan: &Plan, goal: &Goal) -> Option<Tree> {
        let address = std::ptr::from_ref(plan).addr();
        if let Some((_, known)) = self
            .known
            .borrow()
            .get(&address)
            .and_then(|known| known.iter().find(|(own, _)| own == goal))
        {
            return known.clone();
        }
        self.context
            .check_interrupt()
            .map_err(|error| self.failure.replace(Some(error)))
            .ok()?;
        self.steps.set(self.steps.get() + 1);
        let is_plain = goal.is_free() && goal.fraction >= 1.0;
        let own = if is_plain || self.steps.get() < STEPS_MAX {
            self.implement(plan, goal)
        } else {
            None
        };
        let best = if is_plain || !goal.is_free() {
            own
        } else {
            goal.cheapest([own, self.search(plan, &ALL)])
        };
        self.known
            .borrow_mut()
            .entry(address)
            .or_default()
            .push((goal.clone(), best.clone()));
        best
    }

    fn implement(&self, plan: &Plan, goal: &Goal) -> Option<Tree> {
        if let Some((scan, _)) = as_scan(plan) {
            return self.scan(plan, scan, goal);
        }
        let input = plan.inputs.first().unwrap_or(plan);
        let source = |kind, rows: f64| {
            goal.is_free().then(|| {
                operator(
                    kind,
                    Vec::new(),
                    Estimate {
                        rows,
                        startup: 0.0,
                        total: rows * cost::ROW_BY_ROW,
                    },
                )
            })
        };
        match &plan.node {
            Node::Scan(scan) => self.scan(plan, scan, goal),
            Node::Values(_, rows) => source(
                Kind::Values(plan.node.defined_columns(), rows.clone()),
                rows.len() as f64,
            ),
            Node::Shared(columns, subquery) => source(
                Kind::Shared(columns.clone(), subquery.clone()),
                self.estimates.shared_rows(subquery),
            ),
            Node::WorkTable(id, columns) => {
                source(Kind::WorkTable(*id, columns.clone()), estimates::FEW_ROWS)
            }
            // A key that can fail might rely on the condition to remove rows first.
            Node::Filter(_) if goal.lookup.iter().any(|(_, value)| !cannot_fail(value)) => None,
            Node::Filter(condition) if condition.is_volatile() && !goal.lookup.is_empty() => None,
            Node::Filter(condition) => Some(self.filter(
                self.search(input, goal)?,
                condition.conjuncts(),
                goal.lookup.is_empty(),
            )),
            Node::Map(columns) => Some(map(
                self.search(input, &goal.through(columns)?)?,
                columns.clone(),
            )),
            Node::Expand(calls, ordinality) => {
                let input = self.search(
                    input,
                    &if goal.is_free() {
                        goal.clone()
                    } else {
                        goal.within(&input.columns())?
                    },
                )?;
                let calls: Vec<_> = calls.iter().map(|(_, call)| call.clone()).collect();
                let factor = calls.iter().map(estimates::result_rows).fold(1.0, f64::max);
                let (rows, kind) = (
                    input.estimate.rows * factor,
                    Kind::Expand(calls, plan.node.defined_columns(), ordinality.is_some()),
                );
                Some(streaming(kind, input, rows, factor * cost::ROW_BY_ROW))
            }
            Node::Join(..) => self.joins(plan, goal),
            Node::Aggregate(keys, calls) => self.aggregate(input, keys, calls, goal),
            Node::Distinct(keys, order) => self.distinct(input, keys, order, goal),
            Node::Window(_, window) => self.windows(plan, window, goal),
            Node::SetOperation(operation) => self.set_operation(plan, operation, goal),
            _ if !goal.lookup.is_empty() => None,
            Node::Sort(order) => order
                .starts_with(&goal.order)
                .then(|| self.sorted(input, order, goal.fraction))?,
            Node::Lock(locks) => {
                let (tables, found) = (TableLock::decode(locks), self.search(input, goal)?);
                let (locks, rows) = (
                    Locks {
                        steps: recheck(input, &tables),
                        tables,
                        columns: input.columns(),
                    },
                    found.estimate.rows,
                );
                Some(streaming(
                    Kind::Lock(Arc::new(locks)),
                    found,
                    rows,
                    sql_executor::REQUEST_COST,
                ))
            }
            Node::Limit(limit, offset) => goal
                .order
                .is_empty()
                .then(|| self.limit(input, limit, offset))?,
        }
    }

    /// `is_whole` is false if the input may leave rows out.
    fn filter(&self, input: Tree, conditions: Vec<&Expr>, is_whole: bool) -> Tree {
        if conditions.is_empty() {
            return input;
        }
        let signature = input
            .signature
            .filter(|_| is_whole)
            .and_then(|own| self.estimates.signature(own, conditions.iter().copied()));
        let rows = self.estimates.corrected(
            signature,
            input.estimate.rows * self.estimates.selectivity(&conditions),
        );
        let cost = cost::of_all(conditions.iter().copied());
        let mut output = streaming(
            Kind::Filter(Expr::and(conditions.into_iter().cloned().collect())),
            input,
            rows,
            cost,
        );
        Arc::make_mut(&mut output).signature = signature;
        output
    }

    /// The cheapest way to get rows in an order: from an index, by sorting them, or by both.
    fn sorted(&self, plan: &Plan, order: &[SortKey], fraction: f64) -> Option<Tree> {
        let goal = Goal::sorted(order, fraction);
        if order.is_empty() {
            return self.search(plan, &goal);
        }
        let prefixes =
            (1..order.len().min(PREFIXES_MAX + 1)).filter(|_| self.tuning.incremental_sort);
        let incremental = prefixes.map(|known| {
            Some(self.sort(
                self.search(plan, &Goal::sorted(&order[..known], fraction))?,
                order,
                known,
                fraction,
            ))
        });
        goal.cheapest(
            [
                self.search(plan, &goal),
                Some(self.sort(self.search(plan, &ALL)?, order, 0, fraction)),
            ]
            .into_iter()
            .chain(incremental),
        )
    }

    fn sort(&self, input: Tree, order: &[SortKey], presorted: usize, fraction: f64) -> Tree {
        let Estimate {
            rows,
            startup,
            total,
        } = input.estimate;
        let runs = self
            .estimates
            .groups(order[..presorted].iter().map(|key| &key.expr), rows);
        let keys = cost::of_all(order.iter().map(|key| &key.expr));
        let total = total
            + rows
                * (keys
                    + cost::COMPARISON
                        * (2.0 + (rows * fraction).min(rows / runs).max(1.0).log2()));
        let penalty = cost::penalty(presorted == 0 && !self.tuning.sort);
        let estimate = Estimate {
            rows,
            startup: startup + (total - startup) / runs + penalty,
            total: total + penalty,
        };
        operator(
            Kind::Sort(Sort {
                order: order.to_vec(),
                presorted,
                fetch: None,
            }),
            vec![input],
            estimate,
        )
    }

    fn limit(&self, input: &Plan, limit: &Option<Expr>, offset: &Option<Expr>) -> Option<Tree> {
        let known =
            |count: &Expr| usize::try_from(count.as_literal().and_then(Datum::as_int)?).ok();
        let (count, skipped) = (
            limit.as_ref().and_then(known),
            offset.as_ref().map_or(Some(0), known),
        );
        let (rows, fetch) = (
            self.search(input, &ALL)?.estimate.rows,
            count.zip(skipped).map(|(count, skipped)| count + skipped),
        );
        let fraction = fetch.map_or(
            if limit.is_some() {
                UNKNOWN_FRACTION
            } else {
                1.0
            },
            |fetch| (fetch.max(1) as f64 / rows).min(1.0),
        );
        let goal = Goal { fraction, ..ALL };
        let mut input = self.search(input, &goal)?;
        let estimate = Estimate {
            rows: (rows * fraction - skipped.unwrap_or(0) as f64).max(1.0),
            total: goal.cost(&input),
            ..input.estimate
        };
        set_fetch(&mut input, fetch.filter(|fetch| *fetch > 0));
        Some(operator(
            Kind::Limit(limit.clone(), offset.clone()),
            vec![input],
            estimate,
        ))
    }
}

/// Lets the sort below a `LIMIT` drop the rows beyond it.
fn set_fetch(plan: &mut Tree, fetch: Option<usize>) {
    match &plan.kind {
        Kind::Sort(sort) => {
            Arc::make_mut(plan).kind = Kind::Sort(Sort {
                fetch,
                ..sort.clone()
            })
        }
        Kind::Map(_) => set_fetch(&mut Arc::make_mut(plan).inputs[0], fetch),
        _ => {}
    }
}
