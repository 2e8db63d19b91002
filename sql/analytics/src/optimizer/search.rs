//! The memoized search, and the nodes that have only one implementation.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::sync::Arc;

use sql_executor::{Context, Estimate, REQUEST_COST};
use sql_planner::locking::{TableLock, recheck};
use sql_planner::{ColumnId, Expr, Node, Plan};
use sql_types::Error;

use super::build::{map, operator, streaming, with_signature};
use super::estimates::{Estimates, WORK_TABLE_ROWS, function_rows};
use super::goal::Goal;
use super::relation::as_scan;
use super::{NodeId, cost};
use crate::error::{Failure, Result};
use crate::operator::{Kind, Locks, Tree};
use crate::rewrite::cannot_fail;
use crate::run::Execution;
use crate::tuning::Tuning;

/// Bounds the time of a search. After this many steps, it plans only for [`Goal::ALL_ROWS`].
const STEPS_MAX: usize = 20_000;

/// The goals for which a node was searched, each with its best plan if any met it.
type Outcomes = Vec<(Goal, Option<Tree>)>;

pub(super) struct Optimizer<'a> {
    pub(super) context: &'a Context,
    pub(super) tuning: &'a Tuning,
    pub(super) estimates: &'a Estimates<'a>,
    memo: RefCell<HashMap<NodeId, Outcomes>>,
    steps: Cell<usize>,
    /// The cancellation or timeout that has ended the search.
    interruption: RefCell<Option<Error>>,
}

impl<'a> Optimizer<'a> {
    pub(super) fn new(execution: &'a Execution, estimates: &'a Estimates<'a>) -> Self {
        Self {
            context: &execution.context,
            tuning: &execution.tuning,
            estimates,
            memo: RefCell::default(),
            steps: Cell::new(0),
            interruption: RefCell::new(None),
        }
    }

    /// Every node has a plan for a goal without requirements, so only an interruption should fail.
    pub(super) fn best_plan(&self, plan: &Plan, goal: &Goal) -> Result<Tree> {
        debug_assert!(!goal.has_requirements());
        if let Some(best) = self.search(plan, goal) {
            return Ok(best);
        }
        Err(match self.interruption.take() {
            Some(error) => Failure(error),
            None => Failure::internal("the optimizer found no plan"),
        })
    }

    /// The cheapest plan that meets a goal. `None` if none does, or if the search must end.
    pub(super) fn search(&self, plan: &Plan, goal: &Goal) -> Option<Tree> {
        let node = NodeId::of(plan);
        if let Some(outcomes) = self.memo.borrow().get(&node)
            && let Some((_, best)) = outcomes.iter().find(|(known, _)| known == goal)
        {
            return best.clone();
        }
        if self.is_interrupted() {
            return None;
        }
        self.steps.set(self.steps.get() + 1);

        let wants_all_rows = !goal.has_requirements() && goal.fraction >= 1.0;
        let mut best = None;
        if wants_all_rows || self.steps.get() < STEPS_MAX {
            best = self.implement(plan, goal);
        }
        // The plan for all rows can stop early too, and exists even when the steps are used up.
        if !wants_all_rows && !goal.has_requirements() {
            best = goal.cheapest([best, self.search(plan, &Goal::ALL_ROWS)]);
        }

        let mut memo = self.memo.borrow_mut();
        let outcomes = memo.entry(node).or_default();
        outcomes.push((goal.clone(), best.clone()));
        best
    }

    pub(super) fn is_interrupted(&self) -> bool {
        let Err(error) = self.context.check_interrupt() else {
            return false;
        };
        self.interruption.replace(Some(error));
        true
    }

    fn implement(&self, plan: &Plan, goal: &Goal) -> Option<Tree> {
        // A scan applies the filter above it, which decides its index.
        if let Some((scan, _)) = as_scan(plan) {
            return self.scan(plan, scan, goal);
        }
        let input = || &plan.inputs[0];
        match &plan.node {
            Node::Scan(scan) => self.scan(plan, scan, goal),
            Node::Values(_, rows) => {
                let values = Kind::Values(plan.node.defined_columns(), rows.clone());
                unindexed_source(values, rows.len() as f64, goal)
            }
            Node::Shared(columns, subquery) => {
                let shared = Kind::Shared(columns.clone(), subquery.clone());
                unindexed_source(shared, self.estimates.shared_rows(subquery), goal)
            }
            Node::WorkTable(id, columns) => {
                let work_table = Kind::WorkTable(*id, columns.clone());
                unindexed_source(work_table, WORK_TABLE_ROWS, goal)
            }
            Node::Filter(condition) => self.filtered(input(), condition, goal),
            Node::Map(columns) => {
                let input = self.search(input(), &goal.through(columns)?)?;
                Some(map(input, columns.clone()))
            }
            Node::Expand(calls, ordinality) => self.expand(plan, calls, ordinality.is_some(), goal),
            Node::Join(..) => self.joins(plan, goal),
            Node::Aggregate(keys, calls) => self.aggregate(input(), keys, calls, goal),
            Node::Distinct(keys, order) => self.distinct(input(), keys, order, goal),
            Node::Window(_, window) => self.windows(plan, window, goal),
            Node::SetOperation(operation) => self.set_operation(plan, operation, goal),
            // A lookup would sort, lock or count the rows of each batch of keys separately.
            Node::Sort(_) | Node::Lock(_) | Node::Limit(..) if goal.is_lookup() => None,
            Node::Sort(order) if !order.starts_with(&goal.order) => None,
            Node::Sort(order) => self.order_by(input(), order, goal),
            Node::Lock(locks) => self.lock(input(), locks.clone(), goal),
            // Another order below a limit would select other rows.
            Node::Limit(..) if goal.is_ordered() => None,
            Node::Limit(limit, offset) => self.limit(input(), limit, offset),
        }
    }

    fn filtered(&self, input: &Plan, condition: &Expr, goal: &Goal) -> Option<Tree> {
        if !goal.is_lookup() {
            return Some(self.filter(self.search(input, goal)?, condition.conjuncts()));
        }
        // A value that can fail might rely on the condition to remove rows first. A volatile
        // condition must run once for each row, and not whenever a lookup finds it.
        let may_fail = goal.lookup.iter().any(|(_, value)| !cannot_fail(value));
        if may_fail || condition.is_volatile() {
            return None;
        }
        Some(self.filter_part(self.search(input, goal)?, condition.conjuncts()))
    }

    pub(super) fn filter(&self, input: Tree, conditions: Vec<&Expr>) -> Tree {
        let signature = input.signature;
        self.filter_with_signature(input, conditions, signature)
    }

    /// For an input of which only a part is read, so that its row count says nothing of the whole.
    pub(super) fn filter_part(&self, input: Tree, conditions: Vec<&Expr>) -> Tree {
        self.filter_with_signature(input, conditions, None)
    }

    fn filter_with_signature(
        &self,
        input: Tree,
        conditions: Vec<&Expr>,
        input_signature: Option<u64>,
    ) -> Tree {
        if conditions.is_empty() {
            return input;
        }
        let signature = input_signature
            .and_then(|input| self.estimates.signature(input, conditions.iter().copied()));
        let estimated_rows = input.estimate.rows * self.estimates.selectivity(&conditions);
        let rows = self.estimates.corrected(signature, estimated_rows);
        let cost_per_row = cost::of_all(conditions.iter().copied());
        let filter = Kind::Filter(Expr::and(conditions.into_iter().cloned().collect()));
        with_signature(streaming(filter, input, rows, cost_per_row), signature)
    }

    /// Repeats each row for the results of set-returning functions.
    fn expand(
        &self,
        plan: &Plan,
        calls: &[(Vec<ColumnId>, Expr)],
        is_numbered: bool,
        goal: &Goal,
    ) -> Option<Tree> {
        let input = &plan.inputs[0];
        // Those results have neither an order nor an index.
        let input_goal = if goal.has_requirements() {
            goal.within(&input.columns())?
        } else {
            goal.clone()
        };
        let input = self.search(input, &input_goal)?;
        let calls: Vec<Expr> = calls.iter().map(|(_, call)| call.clone()).collect();
        // The functions advance together, so the longest result decides.
        let repeats = calls.iter().map(function_rows).fold(1.0, f64::max);
        let rows = input.estimate.rows * repeats;
        let expand = Kind::Expand(calls, plan.node.defined_columns(), is_numbered);
        Some(streaming(expand, input, rows, repeats * cost::ROW_BY_ROW))
    }

    fn lock(&self, input: &Plan, tables: Vec<TableLock>, goal: &Goal) -> Option<Tree> {
        let unlocked = self.search(input, goal)?;
        let rows = unlocked.estimate.rows;
        let locks = Locks {
            steps: recheck(input, &tables),
            tables,
            columns: input.columns(),
        };
        let lock = Kind::Lock(Arc::new(locks));
        Some(streaming(lock, unlocked, rows, REQUEST_COST))
    }
}

/// A leaf that has no order and cannot be searched.
fn unindexed_source(kind: Kind, rows: f64, goal: &Goal) -> Option<Tree> {
    if goal.has_requirements() {
        return None;
    }
    let estimate = Estimate {
        rows,
        startup: 0.0,
        total: rows * cost::ROW_BY_ROW,
    };
    Some(operator(kind, Vec::new(), estimate))
}
