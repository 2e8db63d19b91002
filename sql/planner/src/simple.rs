//! Recognizes the single-table queries that the executor runs without the general engine.

use std::sync::Arc;

use crate::locking::TableLock;
use crate::metadata::{Table, TableKind};
use crate::{AggregateCall, Expr, Node, OutputColumn, Plan, Query, SortKey};

/// A query over at most one stored table. Its expressions read the table's row.
#[derive(Clone, Debug, Default)]
pub struct SimpleSelect {
    /// `None` stands for one empty row.
    pub table: Option<Arc<Table>>,
    /// The `WHERE` clause.
    pub filter: Option<Expr>,
    /// Aggregates over all rows, without `DISTINCT` or `ORDER BY`. If there are any, `output` reads
    /// the row of their results.
    pub aggregates: Vec<AggregateCall>,
    /// The `ORDER BY` clause.
    pub order: Vec<SortKey>,
    /// Whether duplicate output rows are removed before the limit applies.
    pub distinct: bool,
    /// The locking clause.
    pub lock: Option<TableLock>,
    /// A constant for [`crate::row_count`].
    pub limit: Option<Expr>,
    /// A constant for [`crate::row_count`].
    pub offset: Option<Expr>,
    /// The select list.
    pub output: Vec<Expr>,
}

impl Query {
    /// The query as a [`SimpleSelect`], if it has that form.
    pub fn as_simple(&self) -> Option<SimpleSelect> {
        let (mut select, mut plan) = self.as_select_over()?;
        while let Node::Filter(condition) = &plan.node {
            // A policy is below the query's own conditions, and must be evaluated first.
            select.filter = Some(Expr::and(
                std::iter::once(condition.clone())
                    .chain(select.filter)
                    .collect(),
            ));
            plan = &plan.inputs[0];
        }
        let Node::Scan(scan) = &plan.node else {
            return plan.is_unit().then_some(select);
        };
        if select.filter.iter().any(Expr::tests_membership)
            || !matches!(
                scan.table.kind,
                TableKind::Table | TableKind::MaterializedView(_)
            )
        {
            return None;
        }
        for expr in select.input_expressions_mut() {
            expr.substitute(&|id, ty| Some(Expr::column(id.checked_sub(scan.first)?, ty)));
        }
        select.table = Some(scan.table.clone());
        Some(select)
    }

    /// The query as a [`SimpleSelect`] without a table or filter, and the plan whose rows it reads.
    pub fn as_select_over(&self) -> Option<(SimpleSelect, &Plan)> {
        let mut select = SimpleSelect {
            output: self.columns.iter().map(OutputColumn::reference).collect(),
            ..SimpleSelect::default()
        };
        let plan = select.take_presentation(&self.plan)?;
        let plan = select.take_aggregates(plan)?;
        Some((select, plan))
    }
}

impl SimpleSelect {
    /// The expressions that read the input's rows.
    pub fn input_expressions_mut(&mut self) -> impl Iterator<Item = &mut Expr> {
        let output = if self.aggregates.is_empty() {
            &mut self.output[..]
        } else {
            &mut []
        };
        let aggregates = self.aggregates.iter_mut();
        let arguments = aggregates.flat_map(|call| call.args.iter_mut().chain(&mut call.filter));
        arguments
            .chain(output)
            .chain(&mut self.filter)
            .chain(self.order.iter_mut().map(|key| &mut key.expr))
    }

    /// Absorbs the select list, limit, lock, order and `DISTINCT`. Returns the plan below them.
    fn take_presentation<'a>(&mut self, mut plan: &'a Plan) -> Option<&'a Plan> {
        if let Node::Map(columns) = &plan.node {
            let uses = |id| {
                self.output
                    .iter()
                    .filter(|expr| expr.as_column() == Some(id))
                    .count()
            };
            if columns
                .iter()
                .any(|(id, expr)| expr.is_volatile() && uses(*id) != 1)
            {
                return None;
            }
            self.output.iter_mut().for_each(|expr| expr.inline(columns));
            plan = &plan.inputs[0];
        }
        if let Node::Limit(limit, offset) = &plan.node
            && limit.iter().chain(offset).all(Expr::is_constant)
        {
            self.limit = limit.clone();
            self.offset = offset.clone();
            plan = &plan.inputs[0];
        }
        if let Node::Lock(locks) = &plan.node {
            self.lock = locks.first().cloned();
            plan = &plan.inputs[0];
        }
        if let Node::Sort(order) = &plan.node {
            self.order.clone_from(order);
            plan = &plan.inputs[0];
        }
        if let Node::Distinct(keys, order) = &plan.node
            && order.is_empty()
            && *keys == self.output
        {
            self.distinct = true;
            plan = &plan.inputs[0];
        }
        Some(plan)
    }

    /// Absorbs an ungrouped aggregation. Returns the plan below it.
    fn take_aggregates<'a>(&mut self, plan: &'a Plan) -> Option<&'a Plan> {
        let Node::Aggregate(keys, calls) = &plan.node else {
            return Some(plan);
        };
        if !keys.is_empty()
            || calls.is_empty()
            || calls
                .iter()
                .any(|(_, call)| call.distinct || !call.order.is_empty())
        {
            return None;
        }
        let layout: Vec<_>;
        (layout, self.aggregates) = calls.iter().cloned().unzip();
        self.output
            .iter_mut()
            .for_each(|expr| expr.reposition(&layout));
        self.order.clear();
        Some(&plan.inputs[0])
    }
}
