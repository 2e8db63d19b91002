//! Orders inner joins greedily: from the smallest input, always on to the connected input that gives the fewest rows.

use sql_planner::{Comparison, Expr, JoinKind, Node, Plan};

use super::{conjuncts, is_lateral, new_column, planned_inputs, reads_only, split_keys};
use crate::estimate::{Estimates, LOOKUP_COST};

pub(crate) fn order_joins(mut plan: Plan, estimates: &Estimates) -> Plan {
    if is_inner_join(&plan) {
        let mut graph = JoinGraph::default();
        graph.add(plan);
        graph.inputs = graph.inputs.into_iter().map(|input| order_joins(input, estimates)).collect();
        return graph.build(estimates);
    }
    let rewritten = planned_inputs(&plan);
    plan.inputs[..rewritten].iter_mut().for_each(|input| *input = order_joins(std::mem::take(input), estimates));
    start_from_subquery(plan, estimates)
}

fn is_inner_join(plan: &Plan) -> bool {
    matches!(plan.node, Node::Join(JoinKind::Inner, _)) && !is_lateral(plan)
}

/// Replaces a semi join whose right input is small with an inner join on its distinct keys, so that the left input can be probed.
fn start_from_subquery(mut plan: Plan, estimates: &Estimates) -> Plan {
    let Node::Join(JoinKind::Semi, on) = &plan.node else { return plan };
    let (keys, rest) = split_keys(on, &plan.inputs[1].columns());
    if keys.is_empty() || !rest.is_empty() || estimates.rows(&plan.inputs[1]) * LOOKUP_COST > estimates.rows(&plan.inputs[0]) {
        return plan;
    }
    let (mut graph, mut groups) = (JoinGraph::default(), Vec::new());
    for [left, right] in keys {
        let id = new_column();
        graph.conditions.push(left.compare(Comparison::Eq, Expr::column(id, right.ty)));
        groups.push((id, right));
    }
    graph.add(plan.inputs.remove(1).then(Node::Aggregate(groups, Vec::new())));
    graph.add(plan.inputs.remove(0));
    graph.build(estimates)
}

#[derive(Default)]
struct JoinGraph {
    inputs: Vec<Plan>,
    conditions: Vec<Expr>,
}

impl JoinGraph {
    fn add(&mut self, plan: Plan) {
        match &plan.node {
            Node::Join(_, on) if is_inner_join(&plan) => {
                plan.inputs.into_iter().for_each(|input| self.add(input));
                self.conditions.extend(conjuncts(on));
            }
            _ => self.inputs.push(plan),
        }
    }

    fn build(mut self, estimates: &Estimates) -> Plan {
        let mut pending: Vec<_> = self.inputs.into_iter().map(|input| (estimates.rows(&input), input.columns(), input)).collect();
        pending.sort_by(|left, right| left.0.total_cmp(&right.0));
        let (mut rows, mut columns, mut plan) = pending.remove(0);
        loop {
            // Only a condition that reads a joined column can connect another input.
            let open: Vec<_> =
                self.conditions.iter().filter(|test| test.typed_columns().any(|(id, _)| columns.contains_key(&id))).collect();
            let candidates = pending.iter().enumerate().map(|(position, (size, added, _))| {
                let applies = |test: &&Expr| test.typed_columns().all(|(id, _)| columns.contains_key(&id) || added.contains_key(&id));
                let tests: Vec<_> = open.iter().copied().filter(applies).collect();
                (tests.is_empty(), estimates.join_rows(rows, *size, &tests), position)
            });
            let Some((_, size, position)) = candidates.min_by(|a, b| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1))) else { return plan };
            let (_, added, input) = pending.remove(position);
            columns.extend(added);
            plan = plan.join(JoinKind::Inner, input, self.conditions.extract_if(.., |test| reads_only(test, &columns)).collect());
            rows = size;
        }
    }
}
