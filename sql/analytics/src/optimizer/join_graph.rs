//! Flattens adjacent joins into inputs and conditions, and tells which join orders are legal.
//!
//! The inputs of inner joins can be joined in any order. The right input of any other join is
//! *dependent*: it stays a right input, it comes after the inputs that its join's conditions read,
//! and only those conditions decide which of its rows match.

use std::sync::Arc;

use sql_planner::{Expr, JoinKind, Node, Plan};

use super::input_set::InputSet;
use crate::rewrite::{Columns, is_lateral};

/// Further joins become inputs, which are planned as graphs of their own.
const INPUTS_MAX: usize = 100;
const _: () = assert!(INPUTS_MAX <= InputSet::CAPACITY);

pub(super) struct Input<'a> {
    pub(super) plan: &'a Plan,
    pub(super) columns: Arc<Columns>,
    /// The kind of the join that adds it.
    pub(super) kind: JoinKind,
    /// Whether it reads columns of the left input.
    pub(super) is_lateral: bool,
    pub(super) is_dependent: bool,
    /// The inputs that must precede it. Only a dependent input has any.
    prerequisites: InputSet,
}

struct Condition<'a> {
    expr: &'a Expr,
    /// The inputs that must be joined before it is evaluated.
    inputs: InputSet,
    /// The dependent input to whose join it belongs, if any.
    owner: Option<usize>,
}

/// The conditions that become available when an input is added.
#[derive(Default)]
pub(super) struct NewConditions<'a> {
    /// Those that decide which rows match.
    pub(super) on: Vec<&'a Expr>,
    /// Those that filter the result, including the rows that an outer join has padded.
    pub(super) after: Vec<&'a Expr>,
}

#[derive(Default)]
pub(super) struct JoinGraph<'a> {
    inputs: Vec<Input<'a>>,
    conditions: Vec<Condition<'a>>,
    joins: usize,
}

/// Whether the plan is a join whose inputs may be joined with others first. A volatile condition
/// would then run for other pairs.
fn is_reorderable(plan: &Plan) -> bool {
    let Node::Join(kind, on) = &plan.node else {
        return false;
    };
    *kind != JoinKind::Full && !on.is_volatile() && !is_lateral(plan)
}

impl<'a> JoinGraph<'a> {
    /// `plan` must be a join. If that cannot be reordered, the graph has only its two inputs.
    pub(super) fn new(plan: &'a Plan) -> Self {
        let mut graph = Self::default();
        graph.add_join(plan, is_reorderable(plan));
        debug_assert_eq!(graph.inputs.len(), graph.joins + 1);
        debug_assert!(graph.inputs.len() <= INPUTS_MAX);

        for condition in &mut graph.conditions {
            for (position, input) in graph.inputs.iter().enumerate() {
                let mut read = condition.expr.typed_columns();
                if read.any(|(id, _)| input.columns.contains_key(&id)) {
                    condition.inputs = condition.inputs.with(position);
                }
            }
            if let Some(owner) = condition.owner {
                let prerequisites = &mut graph.inputs[owner].prerequisites;
                *prerequisites = prerequisites.union(condition.inputs.without(owner));
            }
        }
        graph
    }

    fn add_join(&mut self, plan: &'a Plan, is_reorderable: bool) {
        let Node::Join(kind, on) = &plan.node else {
            unreachable!("the caller has matched a join");
        };
        self.joins += 1;
        let mut owner = None;
        let mut inputs = InputSet::EMPTY;
        if is_reorderable {
            self.flatten(&plan.inputs[0]);
        } else {
            self.add_input(&plan.inputs[0]);
        }
        if is_reorderable && *kind == JoinKind::Inner {
            self.flatten(&plan.inputs[1]);
        } else {
            let position = self.inputs.len();
            owner = Some(position);
            inputs = InputSet::only(position);
            self.add_input(&plan.inputs[1]);
            let right = &mut self.inputs[position];
            right.kind = *kind;
            right.is_dependent = true;
            if !is_reorderable {
                // Only the topmost join can be of this sort, so its left input is the first.
                debug_assert_eq!(position, 1);
                right.is_lateral = is_lateral(plan);
                right.prerequisites = InputSet::only(0);
            }
        }
        for expr in on.conjuncts() {
            self.conditions.push(Condition {
                expr,
                inputs,
                owner,
            });
        }
    }

    fn flatten(&mut self, plan: &'a Plan) {
        let inputs_so_far = self.joins + 1;
        if inputs_so_far < INPUTS_MAX && is_reorderable(plan) {
            self.add_join(plan, true);
        } else {
            self.add_input(plan);
        }
    }

    fn add_input(&mut self, plan: &'a Plan) {
        self.inputs.push(Input {
            plan,
            columns: Arc::new(plan.columns()),
            kind: JoinKind::Inner,
            is_lateral: false,
            is_dependent: false,
            prerequisites: InputSet::EMPTY,
        });
    }

    /// In the order of the query.
    pub(super) fn inputs(&self) -> &[Input<'a>] {
        &self.inputs
    }

    pub(super) fn has_full_join(&self) -> bool {
        self.inputs.iter().any(|input| input.kind == JoinKind::Full)
    }

    /// The conditions of a dependent input's own join.
    pub(super) fn conditions_of(&self, position: usize) -> impl Iterator<Item = &'a Expr> {
        self.conditions
            .iter()
            .filter(move |condition| condition.owner == Some(position))
            .map(|condition| condition.expr)
    }

    /// The inputs that can come next.
    pub(super) fn successors(&self, joined: InputSet) -> Vec<usize> {
        let mut connected = Vec::new();
        let mut unconnected = Vec::new();
        for (position, input) in self.inputs.iter().enumerate() {
            if joined.contains(position) || !joined.includes(input.prerequisites) {
                continue;
            }
            let mut conditions = self.newly_available(joined, position);
            if input.is_dependent || conditions.any(|condition| condition.inputs.overlaps(joined)) {
                connected.push(position);
            } else {
                unconnected.push(position);
            }
        }
        // A cross join multiplies rows, so it is the last resort.
        if connected.is_empty() {
            unconnected
        } else {
            connected
        }
    }

    /// `added` must be one of the [successors](Self::successors).
    pub(super) fn new_conditions(&self, joined: InputSet, added: usize) -> NewConditions<'a> {
        let input = &self.inputs[added];
        debug_assert!(!joined.contains(added));
        debug_assert!(joined.includes(input.prerequisites));
        let mut new = NewConditions::default();
        for condition in self.newly_available(joined, added) {
            if !input.is_dependent || condition.owner == Some(added) {
                new.on.push(condition.expr);
            } else {
                new.after.push(condition.expr);
            }
        }
        new
    }

    /// In any order of the inputs, each condition is available at exactly one join.
    fn newly_available(
        &self,
        joined: InputSet,
        added: usize,
    ) -> impl Iterator<Item = &Condition<'a>> {
        // Nothing filters the first input, so the first join also takes the conditions that read
        // only that input, or none.
        let is_first_join = joined.count() == 1;
        let available = joined.with(added);
        self.conditions.iter().filter(move |condition| {
            available.includes(condition.inputs)
                && (is_first_join || condition.inputs.contains(added))
        })
    }
}
