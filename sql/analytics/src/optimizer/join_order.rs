//! Chooses the order of joins.
//!
//! Plans are left-deep, and grow by one input at a time. For each set of inputs the cheapest is
//! kept, and of those only the best few. The search is therefore exhaustive for small graphs and
//! greedy for large ones.

use std::collections::BTreeMap;

use sql_planner::{JoinKind, Node, Plan};

use super::cost;
use super::feedback::hash;
use super::goal::Goal;
use super::input_set::InputSet;
use super::join_graph::{Input, JoinGraph};
use super::join_method::JoinStep;
use super::search::Optimizer;
use crate::operator::Tree;
use crate::rewrite::{is_lateral, split_keys};

/// A larger input is not sorted before its joins. That would gain little, and lose much if a
/// `LIMIT` were reached later than expected.
const SORTED_INPUT_ROWS_MAX: f64 = 10_000.0;
const SMALL_GRAPH_INPUTS_MAX: usize = 9;
const SMALL_GRAPH_BEAM_WIDTH: usize = 32;
const MEDIUM_GRAPH_INPUTS_MAX: usize = 20;
const MEDIUM_GRAPH_BEAM_WIDTH: usize = 4;

/// A plan for some of the graph's inputs.
struct Partial {
    joined: InputSet,
    plan: Tree,
}

/// How many of the best plans of each size are extended.
fn beam_width(inputs: usize) -> usize {
    if inputs <= SMALL_GRAPH_INPUTS_MAX {
        SMALL_GRAPH_BEAM_WIDTH
    } else if inputs <= MEDIUM_GRAPH_INPUTS_MAX {
        MEDIUM_GRAPH_BEAM_WIDTH
    } else {
        1
    }
}

/// Whether the plan returns rows in an order that the query has asked for, in a subquery.
fn has_requested_order(plan: &Plan) -> bool {
    let keeps_left_order = match plan.node {
        Node::Sort(_) => return true,
        Node::Filter(_)
        | Node::Map(_)
        | Node::Expand(..)
        | Node::Lock(_)
        | Node::Limit(..)
        | Node::Window(..) => true,
        Node::Join(JoinKind::Left | JoinKind::Semi | JoinKind::Anti, _) => true,
        Node::Join(JoinKind::Inner, _) => is_lateral(plan),
        _ => false,
    };
    keeps_left_order && has_requested_order(&plan.inputs[0])
}

impl Optimizer<'_> {
    pub(super) fn joins(&self, plan: &Plan, goal: &Goal) -> Option<Tree> {
        let graph = JoinGraph::new(plan);
        let input_count = graph.inputs().len();
        // A join can keep only the order of its left input, so that input must then stay first.
        let is_first_fixed = has_requested_order(plan);
        let keeps_order = is_first_fixed || goal.is_ordered();

        let mut partials = Vec::new();
        let first_candidates = if is_first_fixed { 1 } else { input_count };
        for first in 0..first_candidates {
            if let Some(plan) = self.first_input(&graph, first, goal) {
                let joined = InputSet::only(first);
                partials.push(Partial { joined, plan });
            }
        }

        // A large intermediate result makes the remaining joins expensive.
        let rank = |plan: &Tree| goal.cost(plan) + cost::BUILD * goal.fraction * plan.estimate.rows;
        for _ in 1..input_count {
            partials.sort_by(|a, b| rank(&a.plan).total_cmp(&rank(&b.plan)));
            partials.truncate(beam_width(input_count));
            partials = self.add_one_input(&graph, &partials, goal, keeps_order)?;
        }
        let complete = partials.pop()?;
        debug_assert_eq!(complete.joined.count(), input_count);
        debug_assert!(partials.is_empty(), "a set of inputs has one best plan");
        Some(complete.plan)
    }

    /// The plan for an input if it comes first. Only that input can meet the goal's requirements.
    fn first_input(&self, graph: &JoinGraph, position: usize, goal: &Goal) -> Option<Tree> {
        let input = &graph.inputs()[position];
        let input_goal = goal.within(&input.columns)?;
        // The unmatched rows of a full join would break the order, and would not be restricted.
        if goal.has_requirements() && graph.has_full_join() {
            return None;
        }
        if input.is_dependent {
            return self.distinct_semi_join_input(graph, position, goal);
        }
        if input_goal.is_ordered() {
            let rows = self.search(input.plan, &Goal::ALL_ROWS)?.estimate.rows;
            if rows <= SORTED_INPUT_ROWS_MAX {
                return self.sorted(input.plan, &input_goal.order, input_goal.fraction);
            }
        }
        self.search(input.plan, &input_goal)
    }

    /// The one way in which a dependent input can come first: a semi join on equalities is an inner
    /// join with the distinct keys of its right input.
    fn distinct_semi_join_input(
        &self,
        graph: &JoinGraph,
        position: usize,
        goal: &Goal,
    ) -> Option<Tree> {
        let input = &graph.inputs()[position];
        if input.kind != JoinKind::Semi || input.is_lateral || goal.has_requirements() {
            return None;
        }
        let (mut keys, residual) = split_keys(graph.conditions_of(position), &input.columns);
        let right_keys = keys.remove(1);
        let has_only_equalities = residual.is_empty() && !right_keys.is_empty();
        if !has_only_equalities || right_keys.iter().any(|key| key.needs_io()) {
            return None;
        }
        let rows = self.search(input.plan, &Goal::ALL_ROWS)?;
        Some(self.unique(rows, right_keys))
    }

    /// The best plan for each set that has one more input. `None` if the search must end.
    fn add_one_input(
        &self,
        graph: &JoinGraph,
        partials: &[Partial],
        goal: &Goal,
        keeps_order: bool,
    ) -> Option<Vec<Partial>> {
        let mut best = BTreeMap::<InputSet, Tree>::new();
        for left in partials {
            if self.is_interrupted() {
                return None;
            }
            for added in graph.successors(left.joined) {
                let Some(plan) = self.extend(graph, left, added, goal, keeps_order) else {
                    continue;
                };
                let joined = left.joined.with(added);
                let known = best.get(&joined);
                if known.is_none_or(|known| goal.cost(&plan) < goal.cost(known)) {
                    best.insert(joined, plan);
                }
            }
        }
        let larger = best.into_iter();
        Some(
            larger
                .map(|(joined, plan)| Partial { joined, plan })
                .collect(),
        )
    }

    fn extend(
        &self,
        graph: &JoinGraph,
        left: &Partial,
        added: usize,
        goal: &Goal,
        keeps_order: bool,
    ) -> Option<Tree> {
        let input = &graph.inputs()[added];
        let conditions = graph.new_conditions(left.joined, added);
        // A lateral input is planned for each left row, when its outer columns have values.
        let mut right = None;
        let mut signature = None;
        if !input.is_lateral {
            let plan = self.search(input.plan, &Goal::ALL_ROWS)?;
            signature = signature_of_inputs(&left.plan, &plan, input).and_then(|inputs| {
                self.estimates
                    .signature(inputs, conditions.on.iter().copied())
            });
            right = Some(plan);
        }
        let step = JoinStep {
            left: &left.plan,
            input,
            right,
            on: conditions.on,
            signature,
            keeps_order,
        };
        Some(self.filter(self.join(&step, goal)?, conditions.after))
    }
}

/// A sum, so that every order of the same joins has the same signature.
fn signature_of_inputs(left: &Tree, right: &Tree, input: &Input) -> Option<u64> {
    let mut right = right.signature?;
    if input.is_dependent {
        right = hash((right, input.kind as u8));
    }
    Some(left.signature?.wrapping_add(right))
}
