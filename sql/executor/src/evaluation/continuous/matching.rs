//! Lets a query read a continuous view instead of aggregating its table, if that gives the same
//! rows in the query's snapshot.

use sql_planner::metadata::{Privilege, Table};
use sql_planner::{AggregateCall, ColumnId, Expr, ExprKind, Node, Plan, Query, TableScan};
use sql_storage::Isolation;
use sql_types::Result;

use super::definition::{call_operands, filtered_scan, to_positions};
use super::{Definition, Position, is_continuous};
use crate::catalog::Property;
use crate::evaluation::Context;
use crate::foundation::layout;

/// The binder never assigns so high an identifier, and the query engine's own are higher still.
const FIRST_COLUMN: ColumnId = 1 << 31;

/// The query with scans of views in place of aggregations, or `None` if no view can serve.
pub(crate) async fn read_views(context: &Context, query: &Query) -> Result<Option<Query>> {
    let has_views = |node: &Node| {
        matches!(
            node,
            Node::Scan(scan) if views(context, &scan.table).next().is_some()
        )
    };
    // A serializable transaction would conflict with the commits that advance the view.
    if !query.plan.nodes().any(has_views)
        || context.settings.get("enable_matview_matching")? == "off"
        || context.transaction().isolation() == Isolation::Serializable
    {
        return Ok(None);
    }
    let mut query = query.clone();
    let mut first = FIRST_COLUMN;
    let mut pending = vec![&mut query.plan];
    while let Some(plan) = pending.pop() {
        match replacement(context, plan, first).await? {
            Some((scan, view)) => {
                *plan = scan;
                first = first + view.key_position() + 1;
            }
            None => pending.extend(&mut plan.inputs),
        }
    }
    Ok((first > FIRST_COLUMN).then_some(query))
}

fn views<'a>(context: &'a Context, table: &Table) -> impl Iterator<Item = &'a Table> + use<'a> {
    let dependents = context.catalog().tables_with(&Property::Uses(table.oid));
    dependents
        .map(|view| &**view)
        .filter(|view| is_continuous(context.catalog(), view.oid))
}

async fn replacement<'a>(
    context: &'a Context,
    plan: &Plan,
    first: ColumnId,
) -> Result<Option<(Plan, &'a Table)>> {
    let (Node::Aggregate(keys, calls), Some((scan, conditions))) =
        (&plan.node, plan.inputs.first().and_then(filtered_scan))
    else {
        return Ok(None);
    };
    let may_read = |table: &Table| {
        context.has_privilege(context.user(), table, Privilege::Select)
            && context.check_schema_usage(&table.schema).is_ok()
    };
    if !may_read(&scan.table)
        || context
            .transaction()
            .has_written(&layout::range(scan.table.storage))
    {
        return Ok(None);
    }
    let mut keys = keys.clone();
    let mut calls = calls.clone();
    let mut conditions = conditions;
    let operands = calls.iter_mut().flat_map(|(_, call)| call_operands(call));
    for expr in keys
        .iter_mut()
        .map(|(_, key)| key)
        .chain(operands)
        .chain(&mut conditions)
    {
        // A column of an enclosing query must not be taken for a position.
        if expr
            .columns()
            .iter()
            .any(|id| !(scan.first..=scan.first + scan.table.key_position()).contains(id))
        {
            return Ok(None);
        }
        to_positions(expr, scan);
        expr.fold(&context.eval());
    }
    for view in views(context, &scan.table)
        .filter(|view| may_read(view))
        .collect::<Vec<_>>()
    {
        // A view whose table has gained row-level security has no valid definition.
        let Ok(mut definition) = Definition::new(context.catalog(), view.oid) else {
            continue;
        };
        let Definition {
            filter,
            keys: own_keys,
            calls: own_calls,
            ..
        } = &mut definition;
        filter
            .iter_mut()
            .chain(own_keys)
            .chain(own_calls.iter_mut().flat_map(call_operands))
            .for_each(|expr| expr.fold(&context.eval()));
        if definition.source.oid == scan.table.oid
            && let Some(plan) = definition.scan(&keys, &calls, &conditions, first)
            && let Some(position) = Position::of(view, context.transaction()).await?
            && position
                .changes(context.catalog(), context.transaction(), 0)
                .await?
                .1
                .is_some()
        {
            return Ok(Some((plan, view)));
        }
    }
    Ok(None)
}

impl Definition {
    /// A plan that computes an aggregation from the view's rows. The view must have the same keys,
    /// show them and the calls as they are, and have all of the conditions except for comparisons
    /// of keys.
    fn scan(
        &self,
        keys: &[(ColumnId, Expr)],
        calls: &[(ColumnId, AggregateCall)],
        conditions: &[Expr],
        first: ColumnId,
    ) -> Option<Plan> {
        let has_same_groups = self
            .keys
            .iter()
            .all(|own| keys.iter().any(|(_, key)| key == own));
        if !self.is_grouped
            || self.having.is_some()
            || !has_same_groups
            || !self.filter.iter().all(|own| conditions.contains(own))
        {
            return None;
        }
        let shown = |position: usize| {
            let column = self
                .outputs
                .iter()
                .position(|output| output.as_column() == Some(position))?;
            Some(Expr::column(first + column, self.outputs[column].ty))
        };
        let key = |expr: &Expr| shown(self.keys.iter().position(|own| own == expr)?);
        let call = |call: &AggregateCall| {
            shown(self.keys.len() + self.calls.iter().position(|own| own == call)?)
        };
        let on_keys = |condition: &Expr| {
            let is_negated = condition.kind == ExprKind::Not;
            let condition = if is_negated {
                &condition.args[0]
            } else {
                condition
            };
            let compares = matches!(
                condition.kind,
                ExprKind::Compare(_) | ExprKind::CompareAny(_) | ExprKind::IsNull
            );
            let args = condition.args.iter().map(|arg| {
                arg.as_literal()
                    .map_or_else(|| key(arg), |_| Some(arg.clone()))
            });
            let test = Expr {
                args: args.collect::<Option<_>>()?,
                ..condition.clone()
            };
            (compares && !self.keys.is_empty()).then(|| if is_negated { !test } else { test })
        };
        let remaining: Vec<_> = conditions
            .iter()
            .filter(|condition| !self.filter.contains(condition))
            .map(on_keys)
            .collect::<Option<_>>()?;
        let columns = keys
            .iter()
            .map(|(id, expr)| Some((*id, key(expr)?)))
            .chain(calls.iter().map(|(id, own)| Some((*id, call(own)?))));
        Some(
            Plan::leaf(Node::Scan(TableScan {
                table: self.view.clone(),
                first,
            }))
            .filter(remaining)
            .map(columns.collect::<Option<_>>()?),
        )
    }
}
