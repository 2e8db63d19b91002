//! Chooses operators for `ORDER BY` and `LIMIT`.

use std::sync::Arc;

use sql_executor::Estimate;
use sql_planner::{Expr, Plan, SortKey};

use super::build::operator;
use super::cost;
use super::goal::{Goal, UNKNOWN_FRACTION};
use super::search::Optimizer;
use crate::operator::{Kind, Sort, Tree};

/// The most leading sort keys that are tried as the order of an incremental sort's input.
const PRESORTED_KEYS_MAX: usize = 3;
/// What a sort spends on each row beside its logarithmic part, in comparisons.
const BASE_COMPARISONS: f64 = 2.0;

pub(super) fn ascending(expr: &Expr) -> SortKey {
    SortKey {
        expr: expr.clone(),
        descending: false,
        nulls_first: false,
    }
}

/// The value of a `LIMIT` or `OFFSET`, if it is a valid constant.
pub(super) fn constant_count(count: &Expr) -> Option<usize> {
    usize::try_from(count.as_literal()?.as_int()?).ok()
}

/// The rows that an `OFFSET` skips, if that is known.
pub(super) fn skipped_rows(offset: &Option<Expr>) -> Option<usize> {
    match offset {
        Some(offset) => constant_count(offset),
        None => Some(0),
    }
}

impl Optimizer<'_> {
    /// The cheapest way to get rows in an order: from an index, by sorting them, or by both.
    pub(super) fn sorted(&self, plan: &Plan, order: &[SortKey], fraction: f64) -> Option<Tree> {
        let goal = Goal::sorted(order, fraction);
        let without_sort = self.search(plan, &goal);
        if order.is_empty() {
            return without_sort;
        }
        let unsorted = self.search(plan, &Goal::ALL_ROWS)?;
        let mut plans = vec![without_sort, Some(self.sort(unsorted, order, 0, fraction))];
        if self.tuning.incremental_sort {
            for presorted in (1..order.len()).take(PRESORTED_KEYS_MAX) {
                let input = self.search(plan, &Goal::sorted(&order[..presorted], fraction));
                plans.push(input.map(|input| self.sort(input, order, presorted, fraction)));
            }
        }
        goal.cheapest(plans)
    }

    /// The plan for `ORDER BY`. Below a `LIMIT`, a search for the nearest vectors may serve it.
    pub(super) fn order_by(&self, plan: &Plan, order: &[SortKey], goal: &Goal) -> Option<Tree> {
        let exact = self.sorted(plan, order, goal.fraction);
        let may_be_distance = matches!(order, [key] if key.expr.ty == sql_types::Type::Float8);
        if !goal.is_limited || !may_be_distance {
            return exact;
        }
        let goal = Goal {
            is_limited: true,
            ..Goal::sorted(order, goal.fraction)
        };
        goal.cheapest([exact, self.search(plan, &goal)])
    }

    /// Sorts an input that already has the order of the first `presorted` keys.
    pub(super) fn sort(
        &self,
        input: Tree,
        order: &[SortKey],
        presorted: usize,
        fraction: f64,
    ) -> Tree {
        debug_assert!(presorted < order.len(), "a sort has a key left to sort by");
        let rows = input.estimate.rows;
        let presorted_keys = order[..presorted].iter().map(|key| &key.expr);
        // Each run of equal presorted keys is sorted by itself. Without any, there is one run.
        let runs = self.estimates.groups(presorted_keys, rows);
        // Under a limit, the sort holds only the rows that will be read.
        let held_rows = (rows * fraction).min(rows / runs).max(1.0);
        let comparisons = BASE_COMPARISONS + held_rows.log2();
        let key_cost = cost::of_all(order.iter().map(|key| &key.expr));
        let total = input.estimate.total + rows * (key_cost + cost::COMPARISON * comparisons);

        let penalty = cost::penalty(presorted == 0 && !self.tuning.sort);
        let estimate = Estimate {
            rows,
            startup: cost::of_first_run(input.estimate.startup, total, runs) + penalty,
            total: total + penalty,
        };
        let sort = Sort {
            order: order.to_vec(),
            presorted,
            fetch: None,
        };
        operator(Kind::Sort(sort), vec![input], estimate)
    }

    pub(super) fn limit(
        &self,
        input: &Plan,
        limit: &Option<Expr>,
        offset: &Option<Expr>,
    ) -> Option<Tree> {
        let input_rows = self.search(input, &Goal::ALL_ROWS)?.estimate.rows;
        let skipped = skipped_rows(offset);
        let fetched = match (limit.as_ref().and_then(constant_count), skipped) {
            (Some(count), Some(skipped)) => Some(count + skipped),
            _ => None,
        };
        let fraction = match fetched {
            Some(fetched) => (fetched.max(1) as f64 / input_rows).min(1.0),
            None if limit.is_some() => UNKNOWN_FRACTION,
            None => 1.0,
        };

        let goal = Goal {
            is_limited: fetched.is_some(),
            ..Goal::first_rows(fraction)
        };
        let mut input = self.search(input, &goal)?;
        let estimate = Estimate {
            rows: (input_rows * fraction - skipped.unwrap_or(0) as f64).max(1.0),
            startup: input.estimate.startup,
            total: goal.cost(&input),
        };
        set_fetch(&mut input, fetched.filter(|fetched| *fetched > 0));
        let limit = Kind::Limit(limit.clone(), offset.clone());
        Some(operator(limit, vec![input], estimate))
    }
}

/// Lets the sort below a `LIMIT` drop the rows beyond it. Other plans that share the sort keep
/// their own copy.
fn set_fetch(plan: &mut Tree, fetch: Option<usize>) {
    match &plan.kind {
        Kind::Sort(sort) => {
            let sort = Sort {
                fetch,
                ..sort.clone()
            };
            Arc::make_mut(plan).kind = Kind::Sort(sort);
        }
        // Any other operator may return more or fewer rows than it reads.
        Kind::Map(_) => set_fetch(&mut Arc::make_mut(plan).inputs[0], fetch),
        _ => {}
    }
}
