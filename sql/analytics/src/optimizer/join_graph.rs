//! Chooses the order of joins.
//!
//! Adjacent joins form a graph of inputs and conditions. Plans grow by one input at a time. For
//! each set of inputs the cheapest is kept, and of those only the best few, so the search is
//! exhaustive for small graphs and greedy for large ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use sql_planner::{Expr, JoinKind, Node, Plan};

use super::estimates::hash;
use super::join_method::Step;
use super::{ALL, Goal, Optimizer, cost};
use crate::operator::Tree;
use crate::rewrite::{Columns, is_lateral, split_keys};

/// A set of inputs.
type Set = u128;

/// Larger graphs are split.
const INPUTS_MAX: usize = 100;
/// A larger input is not sorted before its joins. That would gain little, and lose much if a
/// `LIMIT` were reached later than expected.
const SORTED_INPUT_ROWS_MAX: f64 = 10_000.0;

pub(super) struct Input<'a> {
    pub(super) plan: &'a Plan,
    pub(super) columns: Arc<Columns>,
    /// The kind of the join of which it is the right input.
    pub(super) kind: JoinKind,
    pub(super) is_lateral: bool,
    /// Set if it must be the right input, with the inputs that must precede it.
    needs: Option<Set>,
}

struct Condition<'a> {
    expr: &'a Expr,
    /// The inputs that must be joined before it is evaluated.
    inputs: Set,
    /// Set if it is part of the join of an input with `needs`.
    owner: Option<usize>,
}

#[derive(Default)]
struct Graph<'a> {
    inputs: Vec<Input<'a>>,
    conditions: Vec<Condition<'a>>,
    joins: usize,
}

/// Whether the inputs of a join may be joined with others first.
fn is_movable(plan: &Plan) -> bool {
    matches!(&plan.node, Node::Join(kind, on) if *kind != JoinKind::Full && !on.is_volatile())
        && !is_lateral(plan)
}

/// Whether the plan returns rows in an order that the query has asked for.
fn is_sorted(plan: &Plan) -> bool {
    match plan.node {
        Node::Sort(_) => true,
        Node::Filter(_)
        | Node::Map(_)
        | Node::Expand(..)
        | Node::Lock(_)
        | Node::Limit(..)
        | Node::Window(..) => is_sorted(&plan.inputs[0]),
        Node::Join(kind, _) => {
            kind != JoinKind::Full
                && (kind != JoinKind::Inner || is_lateral(plan))
                && is_sorted(&plan.inputs[0])
        }
        _ => false,
    }
}

impl<'a> Graph<'a> {
    fn new(plan: &'a Plan) -> Self {
        let mut graph = Self::default();
        graph.add_join(plan, is_movable(plan));
        for condition in &mut graph.conditions {
            let is_read = |input: &Input| {
                condition
                    .expr
                    .typed_columns()
                    .any(|(id, _)| input.columns.contains_key(&id))
            };
            let read: Set = graph
                .inputs
                .iter()
                .enumerate()
                .filter(|(_, input)| is_read(input))
                .map(|(position, _)| 1 << position)
                .sum();
            condition.inputs |= read;
        }
        for Condition { inputs, owner, .. } in &graph.conditions {
            if let Some(owner) = *owner {
                graph.inputs[owner].needs = graph.inputs[owner]
                    .needs
                    .map(|needs| needs | inputs & !(1 << owner));
            }
        }
        graph
    }

    fn add_join(&mut self, plan: &'a Plan, is_open: bool) {
        let Node::Join(kind, on) = &plan.node else {
            return;
        };
        self.joins += 1;
        self.add(&plan.inputs[0], is_open);
        let owner = (*kind != JoinKind::Inner || !is_open).then_some(self.inputs.len());
        self.add(&plan.inputs[1], owner.is_none());
        if let Some(owner) = owner {
            let input = &mut self.inputs[owner];
            (input.kind, input.is_lateral, input.needs) = (
                *kind,
                !is_open && is_lateral(plan),
                Some(Set::from(!is_open)),
            );
        }
        let inputs = owner.map_or(0, |owner| 1 << owner);
        self.conditions
            .extend(on.conjuncts().into_iter().map(|expr| Condition {
                expr,
                inputs,
                owner,
            }));
    }

    fn add(&mut self, plan: &'a Plan, is_open: bool) {
        if is_open && self.joins + 1 < INPUTS_MAX && is_movable(plan) {
            return self.add_join(plan, true);
        }
        self.inputs.push(Input {
            plan,
            columns: Arc::new(plan.columns()),
            kind: JoinKind::Inner,
            is_lateral: false,
            needs: None,
        });
    }

    /// The conditions that adding an input makes available. Those without columns go with the first
    /// join.
    fn conditions(&self, joined: Set, added: usize) -> impl Iterator<Item = &Condition<'a>> {
        let is_new = move |inputs: Set| {
            inputs & 1 << added != 0 || (joined.count_ones() == 1 && inputs & !joined == 0)
        };
        self.conditions.iter().filter(move |condition| {
            condition.inputs & !(joined | 1 << added) == 0 && is_new(condition.inputs)
        })
    }

    /// The inputs that can come next. One without a condition qualifies only if no other does.
    fn successors(&self, joined: Set) -> Vec<usize> {
        let is_ready = |position: &usize| {
            joined & 1 << position == 0
                && self.inputs[*position]
                    .needs
                    .is_none_or(|needs| needs & !joined == 0)
        };
        let ready: Vec<_> = (0..self.inputs.len()).filter(is_ready).collect();
        let is_connected = |position: &&usize| {
            self.inputs[**position].needs.is_some()
                || self
                    .conditions(joined, **position)
                    .any(|condition| condition.inputs & joined != 0)
        };
        Some(Vec::from_iter(ready.iter().filter(is_connected).copied()))
            .filter(|connected| !connected.is_empty())
            .unwrap_or(ready)
    }
}

impl Optimizer<'_> {
    pub(super) fn joins(&self, plan: &Plan, goal: &Goal) -> Option<Tree> {
        let graph = Graph::new(plan);
        let keeps_order = is_sorted(plan);
        let in_order = keeps_order || !goal.order.is_empty();
        let starts = (0..if keeps_order { 1 } else { graph.inputs.len() })
            .filter_map(|first| Some((1 << first, self.start(&graph, first, goal)?)));
        let mut plans: Vec<(Set, Tree)> = starts.collect();
        let width = match graph.inputs.len() {
            ..=9 => 32,
            10..=20 => 4,
            _ => 1,
        };
        for _ in 1..graph.inputs.len() {
            // A large intermediate result makes the remaining joins expensive.
            let rank =
                |plan: &Tree| goal.cost(plan) + cost::BUILD * goal.fraction * plan.estimate.rows;
            plans.sort_by(|(_, a), (_, b)| rank(a).total_cmp(&rank(b)));
            let mut larger = BTreeMap::<Set, Tree>::new();
            for (joined, left) in plans.iter().take(width) {
                self.context
                    .check_interrupt()
                    .map_err(|error| self.failure.replace(Some(error)))
                    .ok()?;
                for added in graph.successors(*joined) {
                    let Some(plan) = self.extend(&graph, (*joined, left), added, goal, in_order)
                    else {
                        continue;
                    };
                    let known = larger
                        .entry(joined | 1 << added)
                        .or_insert_with(|| plan.clone());
                    if goal.cost(&plan) < goal.cost(known) {
                        *known = plan;
                    }
                }
            }
            plans = larger.into_iter().collect();
        }
        plans.pop().map(|(_, plan)| plan)
    }

    /// An input as the first one, which alone meets the goal.
    fn start(&self, graph: &Graph, first: usize, goal: &Goal) -> Option<Tree> {
        let input = &graph.inputs[first];
        let own = goal.within(&input.columns)?;
        match (input.needs, input.kind) {
            // The unmatched rows of a full join would break the order, and would not be restricted.
            _ if !goal.is_free()
                && graph
                    .inputs
                    .iter()
                    .any(|input| input.kind == JoinKind::Full) =>
            {
                None
            }
            (None, _) if own.order.is_empty() => self.search(input.plan, &own),
            (None, _) if self.search(input.plan, &ALL)?.estimate.rows <= SORTED_INPUT_ROWS_MAX => {
                self.sorted(input.plan, &own.order, own.fraction)
            }
            (None, _) => self.search(input.plan, &own),
            // A semi join on equalities is an inner join with the distinct keys of its right input.
            (Some(_), JoinKind::Semi) if goal.is_free() && !input.is_lateral => {
                let on = graph
                    .conditions
                    .iter()
                    .filter(|condition| condition.owner == Some(first))
                    .map(|condition| condition.expr);
                let (mut keys, rest) = split_keys(on, &input.columns);
                let is_plain = rest.is_empty()
                    && !keys[1].is_empty()
                    && keys[1].iter().all(|key| !key.needs_io());
                is_plain
                    .then(|| Some(self.unique(self.search(input.plan, &ALL)?, keys.remove(1))))?
            }
            _ => None,
        }
    }

    fn extend(
        &self,
        graph: &Graph,
        (joined, left): (Set, &Tree),
        added: usize,
        goal: &Goal,
        in_order: bool,
    ) -> Option<Tree> {
        let input = &graph.inputs[added];
        let is_own =
            |condition: &&Condition| input.needs.is_none() || condition.owner == Some(added);
        let (on, after): (Vec<_>, Vec<_>) = graph.conditions(joined, added).partition(is_own);
        let [on, after] = [on, after].map(|conditions| {
            Vec::from_iter(conditions.into_iter().map(|condition| condition.expr))
        });
        let right = (!input.is_lateral)
            .then(|| self.search(input.plan, &ALL))
            .map_or(Some(None), |right| right.map(Some))?;
        let own = right.as_ref().and_then(|right| right.signature).map(|own| {
            if input.needs.is_some() {
                hash((own, input.kind as u8))
            } else {
                own
            }
        });
        let signature = left.signature.zip(own).and_then(|(left, own)| {
            self.estimates
                .signature(left.wrapping_add(own), on.iter().copied())
        });
        let join = self.join(
            &Step {
                left,
                input,
                right,
                on,
                signature,
                in_order,
            },
            goal,
        )?;
        Some(self.filter(join, after, true))
    }
}
