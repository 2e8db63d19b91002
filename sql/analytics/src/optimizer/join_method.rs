//! Chooses how to run one join.

use std::sync::Arc;

use sql_executor::Estimate;
use sql_planner::{Expr, JoinKind, Node};
use sql_types::Type;

use super::join_graph::Input;
use super::{ALL, Goal, Optimizer, cost};
use crate::batch;
use crate::operator::{Join, JoinMethod, Kind, Operator, Tree};
use crate::rewrite::{reads_work_table, split_keys};

/// The least memory assumed for a held row, for deciding whether a join that cannot spill is safe.
pub(super) const ROW_BYTES: f64 = 200.0;
/// The least part of its left input that an anti join is assumed to return.
const UNMATCHED_MIN: f64 = 0.02;

/// A join of the inputs so far with another.
pub(super) struct Step<'a> {
    pub(super) left: &'a Tree,
    pub(super) input: &'a Input<'a>,
    /// The plan for all rows of that input, unless it is lateral.
    pub(super) right: Option<Tree>,
    pub(super) on: Vec<&'a Expr>,
    pub(super) signature: Option<u64>,
    /// Whether the result must have the order of the left input.
    pub(super) in_order: bool,
}

impl Step<'_> {
    fn operator(&self, kind: Kind, right: Option<&Tree>, estimate: Estimate) -> Tree {
        Arc::new(Operator {
            kind,
            inputs: [self.left].into_iter().chain(right).cloned().collect(),
            estimate,
            signature: self.signature,
        })
    }

    fn returns_pairs(&self) -> bool {
        !matches!(self.input.kind, JoinKind::Semi | JoinKind::Anti)
    }

    /// Runs the right input, with the condition, for each left row.
    fn lateral(&self, rows: f64, cost: f64) -> Tree {
        let mut plan = self
            .input
            .plan
            .clone()
            .filter(self.on.iter().map(|test| (*test).clone()));
        if !self.returns_pairs() {
            plan = plan.then(Node::Limit(Some(Expr::literal(1, Type::Int8)), None));
        }
        let left = self.left.estimate;
        let estimate = Estimate {
            rows,
            startup: left.startup + cost,
            total: left.total + cost * left.rows,
        };
        self.operator(
            Kind::Lateral(self.input.kind, Arc::new(plan)),
            None,
            estimate,
        )
    }
}

impl Optimizer<'_> {
    pub(super) fn join(&self, step: &Step, goal: &Goal) -> Option<Tree> {
        let (left, kind) = (step.left.estimate, step.input.kind);
        let Some(right) = &step.right else {
            return Some(step.lateral(left.rows, cost::UNKNOWN_QUERY));
        };
        let (keys, residual) = split_keys(step.on.iter().copied(), &step.input.columns);
        let sizes = [left.rows, right.estimate.rows];
        let selectivity = self.estimates.key_selectivity(&keys, sizes);
        let candidates = left.rows * right.estimate.rows * selectivity;
        let pairs = candidates * self.estimates.selectivity(&Vec::from_iter(&residual));
        let matched = (pairs / left.rows)
            .min(self.estimates.groups(&keys[1], sizes[1]) * selectivity)
            .min(1.0);
        let rows = self.estimates.corrected(
            step.signature,
            match kind {
                JoinKind::Inner => pairs,
                JoinKind::Left => pairs.max(left.rows),
                JoinKind::Full => pairs.max(left.rows).max(right.estimate.rows),
                JoinKind::Semi => left.rows * matched,
                JoinKind::Anti => left.rows * (1.0 - matched).max(UNMATCHED_MIN),
            },
        );
        let checked = if step.returns_pairs() || !residual.is_empty() {
            candidates.max(rows)
        } else {
            candidates.min(sizes[0].max(sizes[1]))
        };
        let matching = checked * (cost::PAIR + cost::of_all(&residual));
        let join = Join {
            kind,
            method: JoinMethod::BuildRight,
            keys,
            residual,
            right_columns: step.input.columns.clone(),
        };
        let mut plans = vec![self.hash_join(step, right, &join, rows, matching, goal)];
        if kind != JoinKind::Full
            && !step.input.plan.is_volatile()
            && !reads_work_table(step.input.plan)
        {
            plans.push(self.index_join(step, &join, rows, matching, goal));
            if (join.keys[0].is_empty() || !step.returns_pairs())
                && step.on.iter().all(|test| !test.is_volatile())
            {
                let search =
                    self.correlated_search(step.input.plan, &step.on, !step.returns_pairs());
                plans.push(search.map(|search| {
                    step.lateral(rows, search + cost::penalty(!self.tuning.nested_loop))
                }));
            }
        }
        goal.cheapest(plans)
    }

    fn fits_in_memory(&self, step: &Step, rows: f64) -> bool {
        rows * self.estimates.row_bytes(step.input.plan).max(ROW_BYTES)
            <= self.tuning.work_bytes as f64
    }

    fn hash_join(
        &self,
        step: &Step,
        right: &Tree,
        join: &Join,
        rows: f64,
        matching: f64,
        goal: &Goal,
    ) -> Option<Tree> {
        let penalty = cost::penalty(!if join.keys[0].is_empty() {
            self.tuning.nested_loop
        } else {
            self.tuning.hash_join
        });
        let plan = |method, [held, probe]: [Estimate; 2], streams: bool, penalty: f64| {
            let built = penalty + held.total + held.rows * cost::BUILD;
            let total = built + probe.total + probe.rows * cost::PROBE + matching;
            let estimate = Estimate {
                rows,
                startup: if streams {
                    built + probe.startup
                } else {
                    total
                },
                total,
            };
            Some(step.operator(
                Kind::Join(Join {
                    method,
                    ..join.clone()
                }),
                Some(right),
                estimate,
            ))
        };
        let sides = [right.estimate, step.left.estimate];
        if step.in_order {
            return plan(
                JoinMethod::BuildRightInOrder,
                sides,
                true,
                penalty + cost::penalty(!self.fits_in_memory(step, right.estimate.rows)),
            );
        }
        let build_left = plan(
            JoinMethod::BuildLeft,
            [sides[1], sides[0]],
            step.returns_pairs(),
            penalty,
        );
        goal.cheapest([
            plan(JoinMethod::BuildRight, sides, true, penalty),
            build_left,
        ])
    }

    fn index_join(
        &self,
        step: &Step,
        join: &Join,
        rows: f64,
        matching: f64,
        goal: &Goal,
    ) -> Option<Tree> {
        let left = step.left.estimate;
        let lookup: Vec<_> = join.keys[1]
            .iter()
            .cloned()
            .enumerate()
            .filter(|(_, key)| !key.needs_io())
            .collect();
        lookup.first()?;
        // Powers of two, so that similar joins share their searches.
        let keys = (left.rows * goal.fraction)
            .clamp(1.0, batch::MAX_ROWS as f64)
            .log2()
            .ceil()
            .exp2();
        let right = self.search(
            step.input.plan,
            &Goal {
                lookup,
                keys,
                ..ALL
            },
        )?;
        let per_batch =
            right.estimate.total + right.estimate.rows * cost::BUILD + keys * cost::ROW_BY_ROW;
        let fits = self.fits_in_memory(step, right.estimate.rows);
        let first = cost::penalty(!self.tuning.nested_loop)
            + cost::penalty(step.in_order && !fits)
            + right.estimate.startup;
        let total = left.total
            + first
            + (per_batch * left.rows / keys - right.estimate.startup).max(0.0)
            + matching;
        let method = if step.in_order || fits {
            JoinMethod::LookupInOrder
        } else {
            JoinMethod::Lookup
        };
        Some(step.operator(
            Kind::Join(Join {
                method,
                ..join.clone()
            }),
            Some(&right),
            Estimate {
                rows,
                startup: left.startup + first,
                total,
            },
        ))
    }
}
