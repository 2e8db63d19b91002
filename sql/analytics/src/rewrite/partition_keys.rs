//! Copies conditions across the equalities of joins to partition keys, so that
//! `a.k = b.k AND a.k = 5` also chooses the partitions of `b`.
//!
//! Other columns get no copy, because estimates would count the condition twice.

use sql_executor::Context;
use sql_planner::{ColumnId, Comparison, Expr, ExprKind, JoinKind, Node, Plan};

use super::is_lateral;

/// The columns of the plan's scans that are part of a partition key, at any level.
pub(super) fn key_columns(plan: &Plan, context: &Context) -> Vec<ColumnId> {
    let catalog = context.catalog();
    let mut columns = Vec::new();
    for node in plan.nodes() {
        let Node::Scan(scan) = node else {
            continue;
        };
        // The first partition of each level stands for the others.
        let mut level = Some(&scan.table);
        while let Some(table) = level
            && let Some((_, keys)) = &catalog.objects().options(table.oid).partitioning
        {
            let positions = keys.iter().filter_map(|key| key.column());
            let own = positions.filter_map(|own| scan.table.column(&table.columns[own].name));
            columns.extend(own.map(|position| scan.first + position));
            let first = catalog.objects().partitions(table.oid).next();
            level = first.and_then(|oid| catalog.table(oid));
        }
    }
    columns
}

/// Adds the implied conditions above the inputs of joins. Returns whether there were any.
pub(super) fn add_implied(plan: &mut Plan, keys: &[ColumnId]) -> bool {
    let mut has_added = false;
    for input in &mut plan.inputs {
        has_added |= add_implied(input, keys);
    }
    let Node::Join(kind, on) = &plan.node else {
        return has_added;
    };
    // An input may lose the rows without a match only if the join drops those anyway.
    let directions: &[(usize, usize)] = match kind {
        _ if is_lateral(plan) => &[],
        JoinKind::Inner | JoinKind::Semi => &[(0, 1), (1, 0)],
        JoinKind::Left | JoinKind::Anti => &[(0, 1)],
        JoinKind::Full => &[],
    };
    for &(from, to) in directions {
        let known = constant_tests(&plan.inputs[from]);
        let present = constant_tests(&plan.inputs[to]);
        let columns = plan.inputs[to].columns();
        let mut implied = Vec::new();
        for (source, target) in on.conjuncts().into_iter().flat_map(equal_columns) {
            let is_key = |id| keys.contains(&id) && columns.contains_key(&id);
            if !target.as_column().is_some_and(is_key) {
                continue;
            }
            for test in known.iter().filter(|test| test.args[0].uncast() == source) {
                let args = vec![target.clone(), test.args[1].clone()];
                implied.push(Expr::new(test.kind.clone(), args, test.ty));
            }
        }
        implied.retain(|test| !present.contains(test));
        has_added |= !implied.is_empty();
        plan.inputs[to] = std::mem::take(&mut plan.inputs[to]).filter(implied);
    }
    has_added
}

/// The two columns of an equality, in both orders.
fn equal_columns(test: &Expr) -> Vec<(&Expr, &Expr)> {
    match (&test.kind, &test.args[..]) {
        (ExprKind::Compare(Comparison::Eq), [left, right]) => {
            let (left, right) = (left.uncast(), right.uncast());
            let are_columns = left.as_column().is_some() && right.as_column().is_some();
            if are_columns && left.ty == right.ty {
                return vec![(left, right), (right, left)];
            }
            Vec::new()
        }
        _ => Vec::new(),
    }
}

/// The comparisons of a column with a constant that hold for every row of the plan. The column is
/// their first operand.
fn constant_tests(plan: &Plan) -> Vec<Expr> {
    let preserved_inputs = match &plan.node {
        Node::Join(JoinKind::Inner, _) => &plan.inputs[..],
        Node::Join(JoinKind::Left | JoinKind::Semi | JoinKind::Anti, _)
        | Node::Filter(_)
        | Node::Map(_)
        | Node::Sort(_) => &plan.inputs[..1],
        _ => &[],
    };
    let mut tests: Vec<_> = preserved_inputs.iter().flat_map(constant_tests).collect();
    let Node::Filter(filter) = &plan.node else {
        return tests;
    };
    let is_tested = |column: &Expr, value: &Expr| {
        column.uncast().as_column().is_some() && value.as_literal().is_some()
    };
    for test in filter.conjuncts() {
        match (&test.kind, &test.args[..]) {
            (ExprKind::Compare(_) | ExprKind::CompareAny(_), [column, value])
                if is_tested(column, value) =>
            {
                tests.push(test.clone())
            }
            (ExprKind::Compare(comparison), [value, column]) if is_tested(column, value) => {
                tests.push(column.clone().compare(comparison.flip(), value.clone()))
            }
            _ => {}
        }
    }
    tests
}
