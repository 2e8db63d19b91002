//! Chooses how to run one join: by hashing an input, by looking up batches of keys in an index, or
//! by running the right input for each left row.

use std::sync::Arc;

use sql_executor::Estimate;
use sql_planner::{Expr, JoinKind, Node};
use sql_types::Type;

use super::cost;
use super::goal::Goal;
use super::join_graph::Input;
use super::search::Optimizer;
use crate::batch;
use crate::operator::{Join, JoinMethod, Kind, Operator, Tree};
use crate::rewrite::{reads_work_table, split_keys};

/// The least memory assumed for a held row, for deciding whether a join that cannot spill is safe.
pub(super) const ROW_BYTES_MIN: f64 = 200.0;
/// The least part of its left input that an anti join is assumed to return.
const UNMATCHED_FRACTION_MIN: f64 = 0.02;

/// A join of the inputs so far with another.
pub(super) struct JoinStep<'a> {
    pub(super) left: &'a Tree,
    pub(super) input: &'a Input<'a>,
    /// The plan for all rows of that input, unless it is lateral.
    pub(super) right: Option<Tree>,
    pub(super) on: Vec<&'a Expr>,
    pub(super) signature: Option<u64>,
    /// Whether the result must have the order of the left input.
    pub(super) keeps_order: bool,
}

/// What all methods of a join have in common.
struct Matching {
    /// The left and the right values of the equalities.
    keys: Vec<Vec<Expr>>,
    /// The other conditions.
    residual: Vec<Expr>,
    /// The size of the result.
    rows: f64,
    /// The cost of checking and returning the pairs with equal keys.
    cost: f64,
}

impl Matching {
    fn has_keys(&self) -> bool {
        !self.keys[0].is_empty()
    }
}

impl JoinStep<'_> {
    /// A semi or anti join only needs to know whether a left row has a match.
    fn returns_pairs(&self) -> bool {
        !matches!(self.input.kind, JoinKind::Semi | JoinKind::Anti)
    }

    fn join_operator(
        &self,
        method: JoinMethod,
        right: &Tree,
        matching: &Matching,
        estimate: Estimate,
    ) -> Tree {
        debug_assert!(
            !self.keeps_order
                || matches!(
                    method,
                    JoinMethod::BuildRightInOrder | JoinMethod::LookupInOrder
                )
        );
        let join = Join {
            kind: self.input.kind,
            method,
            keys: matching.keys.clone(),
            residual: matching.residual.clone(),
            right_columns: self.input.columns.clone(),
        };
        Arc::new(Operator {
            kind: Kind::Join(join),
            inputs: vec![self.left.clone(), right.clone()],
            estimate,
            signature: self.signature,
        })
    }

    /// Runs the right input, with the conditions, for each left row. That keeps the left order.
    fn lateral_operator(&self, rows: f64, cost_per_left_row: f64) -> Tree {
        let conditions = self.on.iter().copied().cloned();
        let mut right = self.input.plan.clone().filter(conditions);
        if !self.returns_pairs() {
            right = right.then(Node::Limit(Some(Expr::literal(1, Type::Int8)), None));
        }
        let left = self.left.estimate;
        Arc::new(Operator {
            kind: Kind::Lateral(self.input.kind, Arc::new(right)),
            inputs: vec![self.left.clone()],
            estimate: Estimate {
                rows,
                startup: left.startup + cost_per_left_row,
                total: left.total + cost_per_left_row * left.rows,
            },
            signature: self.signature,
        })
    }
}

impl Optimizer<'_> {
    pub(super) fn join(&self, step: &JoinStep, goal: &Goal) -> Option<Tree> {
        let Some(right) = &step.right else {
            // Nothing is known about a lateral input, so one match for each row is assumed.
            return Some(step.lateral_operator(step.left.estimate.rows, cost::UNKNOWN_QUERY));
        };
        let matching = self.matching(step, right);
        let mut plans = vec![self.hash_join(step, right, &matching, goal)];
        // The other methods read parts of the right input, many times. A full join needs all of it,
        // a volatile input must run once, and a work table has no index.
        let may_read_in_parts = step.input.kind != JoinKind::Full
            && !step.input.plan.is_volatile()
            && !reads_work_table(step.input.plan);
        if may_read_in_parts {
            plans.push(self.index_join(step, &matching, goal));
            plans.push(self.search_for_each_row(step, &matching));
        }
        goal.cheapest(plans)
    }

    fn matching(&self, step: &JoinStep, right: &Tree) -> Matching {
        let estimates = self.estimates;
        let left_rows = step.left.estimate.rows;
        let right_rows = right.estimate.rows;
        let (keys, residual) = split_keys(step.on.iter().copied(), &step.input.columns);
        debug_assert_eq!(keys[0].len(), keys[1].len());

        let key_selectivity = estimates.key_selectivity(&keys, left_rows, right_rows);
        let equal_pairs = left_rows * right_rows * key_selectivity;
        let pairs = equal_pairs * estimates.selectivity(&Vec::from_iter(&residual));
        // Right rows with equal keys match the same left rows, so only distinct keys count.
        let with_equal_key = estimates.groups(&keys[1], right_rows) * key_selectivity;
        let matched_fraction = (pairs / left_rows).min(with_equal_key).min(1.0);
        let estimated_rows = match step.input.kind {
            JoinKind::Inner => pairs,
            JoinKind::Left => pairs.max(left_rows),
            JoinKind::Full => pairs.max(left_rows).max(right_rows),
            JoinKind::Semi => left_rows * matched_fraction,
            JoinKind::Anti => left_rows * (1.0 - matched_fraction).max(UNMATCHED_FRACTION_MIN),
        };
        let rows = estimates.corrected(step.signature, estimated_rows);

        let stops_at_first_pair = !step.returns_pairs() && residual.is_empty();
        let checked_pairs = if stops_at_first_pair {
            equal_pairs.min(left_rows.max(right_rows))
        } else {
            equal_pairs.max(rows)
        };
        let cost = checked_pairs * (cost::PAIR + cost::of_all(&residual));
        Matching {
            keys,
            residual,
            rows,
            cost,
        }
    }

    fn fits_in_memory(&self, step: &JoinStep, right_rows: f64) -> bool {
        let row_bytes = self.estimates.row_bytes(step.input.plan).max(ROW_BYTES_MIN);
        right_rows * row_bytes <= self.tuning.work_bytes as f64
    }

    fn hash_join(
        &self,
        step: &JoinStep,
        right: &Tree,
        matching: &Matching,
        goal: &Goal,
    ) -> Option<Tree> {
        // Without keys it tries all pairs, which the settings and `EXPLAIN` call a nested loop.
        let is_enabled = if matching.has_keys() {
            self.tuning.hash_join
        } else {
            self.tuning.nested_loop
        };
        let penalty = cost::penalty(!is_enabled);
        let estimate = |held: Estimate, probing: Estimate, penalty: f64| {
            let build = penalty + held.total + held.rows * cost::BUILD;
            Estimate {
                rows: matching.rows,
                startup: build + probing.startup,
                total: build + probing.total + probing.rows * cost::PROBE + matching.cost,
            }
        };
        let plan = |method, estimate| Some(step.join_operator(method, right, matching, estimate));
        let left = step.left.estimate;

        if step.keeps_order {
            // Spilling would lose the order, so this method fails if the input does not fit.
            let may_fail = !self.fits_in_memory(step, right.estimate.rows);
            let in_order = estimate(right.estimate, left, penalty + cost::penalty(may_fail));
            return plan(JoinMethod::BuildRightInOrder, in_order);
        }
        let build_right = estimate(right.estimate, left, penalty);
        let mut build_left = estimate(left, right.estimate, penalty);
        // Which of the held rows have a match is known only after the last probe.
        if !step.returns_pairs() {
            build_left.startup = build_left.total;
        }
        goal.cheapest([
            plan(JoinMethod::BuildRight, build_right),
            plan(JoinMethod::BuildLeft, build_left),
        ])
    }

    /// Searches the right input for the keys of each batch of left rows.
    fn index_join(&self, step: &JoinStep, matching: &Matching, goal: &Goal) -> Option<Tree> {
        let right_keys = matching.keys[1].iter().cloned().enumerate();
        let lookup: Vec<_> = right_keys.filter(|(_, key)| !key.needs_io()).collect();
        if lookup.is_empty() {
            return None;
        }
        let left = step.left.estimate;
        let batch_rows = (left.rows * goal.fraction).clamp(1.0, batch::MAX_ROWS as f64);
        // A power of two, so that similar joins share their searches.
        let keys_per_lookup = batch_rows.log2().ceil().exp2();
        let lookup_goal = Goal {
            lookup,
            keys_per_lookup,
            ..Goal::ALL_ROWS
        };
        let right = self.search(step.input.plan, &lookup_goal)?;

        let found = right.estimate;
        let per_lookup =
            found.total + found.rows * cost::BUILD + keys_per_lookup * cost::ROW_BY_ROW;
        let all_lookups = per_lookup * left.rows / keys_per_lookup;
        // To keep the order, the join must hold the rows that a lookup finds.
        let fits = self.fits_in_memory(step, found.rows);
        let method = if step.keeps_order || fits {
            JoinMethod::LookupInOrder
        } else {
            JoinMethod::Lookup
        };
        let first_lookup = cost::penalty(!self.tuning.nested_loop)
            + cost::penalty(step.keeps_order && !fits)
            + found.startup;
        let later_lookups = (all_lookups - found.startup).max(0.0);
        let estimate = Estimate {
            rows: matching.rows,
            startup: left.startup + first_lookup,
            total: left.total + first_lookup + later_lookups + matching.cost,
        };
        Some(step.join_operator(method, &right, matching, estimate))
    }

    /// Searches an index for each left row. Unlike an index join, that serves ranges too, and can
    /// stop at the first match. Otherwise it is only slower.
    fn search_for_each_row(&self, step: &JoinStep, matching: &Matching) -> Option<Tree> {
        let needs_one_row = !step.returns_pairs();
        if matching.has_keys() && !needs_one_row {
            return None;
        }
        if step.on.iter().any(|condition| condition.is_volatile()) {
            return None;
        }
        let search = self.correlated_search_cost(step.input.plan, &step.on, needs_one_row)?;
        let penalty = cost::penalty(!self.tuning.nested_loop);
        Some(step.lateral_operator(matching.rows, search + penalty))
    }
}
