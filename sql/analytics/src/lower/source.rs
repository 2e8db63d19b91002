//! Operators without inputs.

use std::sync::Arc;

use datafusion::common::{Result, internal_err};
use futures::{StreamExt, TryStreamExt, stream};
use sql_executor::{Context, Row, RowStream, Scan};
use sql_planner::schema::{Table, TableKind};
use sql_planner::{Expr, ExprKind, OutputColumn, Plan, Query, Runtime, TableScan};

use super::{Execution, Needed};
use crate::batch::{self, Column};
use crate::catalog;
use crate::estimate::over_table_row;
use crate::step::{Operator, external};

async fn evaluate(exprs: &[Expr], context: &Context) -> sql_types::Result<Row> {
    let mut row = Vec::with_capacity(exprs.len());
    for expr in exprs {
        row.push(expr.eval_io(&[], &context.eval(), context).await?);
    }
    Ok(row)
}

async fn system_rows(table: &Table, filter: Option<&Expr>, positions: &[usize], context: &Arc<Context>) -> sql_types::Result<Vec<Row>> {
    let mut rows = Vec::new();
    for row in catalog::rows(table, filter, context).await?.iter() {
        if let Some(filter) = filter
            && filter.eval_io(row, &context.eval(), &**context).await?.as_bool() != Some(true)
        {
            continue;
        }
        rows.push(positions.iter().map(|position| row[*position].clone()).collect());
    }
    Ok(rows)
}

impl Execution {
    fn source(
        &self,
        label: impl Into<String>,
        columns: Vec<Column>,
        open: Box<dyn Fn(Arc<Context>) -> RowStream + Send + Sync>,
    ) -> Operator {
        let (context, layout) = (self.context.clone(), columns.clone());
        let convert = move |rows: Vec<Row>| {
            stream::iter(rows.chunks(batch::MAX_ROWS).map(|rows| batch::from_rows(rows, &layout)).collect::<Vec<_>>())
        };
        self.step(
            label,
            columns,
            &[],
            Arc::new(move |_| open(context.clone()).map_err(external).map_ok(convert.clone()).try_flatten().boxed()),
        )
    }

    /// A source whose rows `load` returns all at once.
    fn loaded<T, F>(&self, label: impl Into<String>, columns: Vec<Column>, state: T, load: fn(T, Arc<Context>) -> F) -> Operator
    where
        T: Clone + Send + Sync + 'static,
        F: Future<Output = sql_types::Result<Vec<Row>>> + Send + 'static,
    {
        self.source(
            label,
            columns,
            Box::new(move |context| {
                let mut budget = context.memory().budget();
                let loading = load(state.clone(), context);
                let batches = async move {
                    let rows = loading.await?;
                    rows.iter().try_for_each(|row| budget.charge(row))?;
                    let rows = stream::iter(rows).inspect(move |row| budget.release(row));
                    sql_types::Result::Ok(rows.chunks(batch::MAX_ROWS).map(Ok))
                };
                stream::once(batches).try_flatten().boxed()
            }),
        )
    }

    pub(super) fn scan(&self, scan: &TableScan, filter: Option<&Expr>, needed: &Needed, fetch: Option<usize>) -> Result<Operator> {
        let columns: Vec<_> = scan.columns().into_iter().filter(|(id, _)| needed.contains(id)).collect();
        let positions: Vec<_> = columns.iter().map(|(id, _)| id - scan.first).collect();
        let (table, filter) = (scan.table.clone(), filter.map(|filter| over_table_row(scan, filter)));
        if matches!(table.kind, TableKind::System) {
            let label = format!("Seq Scan on {}", table.name);
            return Ok(self.loaded(label, columns, (table, filter, positions), |(table, filter, positions), context| async move {
                system_rows(&table, filter.as_ref(), &positions, &context).await
            }));
        }
        let scan = Arc::new(Scan::new(&self.context, table, filter, positions).map_err(external)?);
        Ok(self.source(scan.describe(), columns, Box::new(move |context| scan.stream(&context, fetch))))
    }

    /// Hands a limited query over one table to the executor, which can read an index in order and stop early.
    pub(super) fn single_table(&self, plan: &Plan, needed: &Needed) -> Option<Operator> {
        let columns: Vec<_> = plan.columns().into_iter().filter(|(id, _)| needed.contains(id)).collect();
        let query = Query { plan: plan.clone(), columns: columns.iter().map(|(id, ty)| OutputColumn::new(*id, "", *ty)).collect() };
        let select = query.as_simple().filter(|select| select.limit.is_some() && (!select.order.is_empty() || select.lock.is_some()))?;
        let label = format!("Limited Scan on {}", select.table?.name);
        Some(self.loaded(label, columns, Arc::new(query), |query, context| async move { Runtime::query(&*context, &query).await }))
    }

    pub(super) fn values(&self, columns: Vec<Column>, rows: &[Vec<Expr>]) -> Operator {
        let label = if columns.is_empty() { "Result" } else { "Values Scan" };
        self.loaded(label, columns, (self.clone(), Arc::new(rows.to_vec())), |(execution, exprs), context| async move {
            let (mut rows, mut bytes) = (Vec::new(), 0);
            for row in exprs.iter() {
                let row = evaluate(row, &context).await?;
                bytes += batch::row_size(&row);
                execution.check_limits(bytes).map_err(|error| crate::step::from_datafusion(&error, &context))?;
                rows.push(row);
            }
            Ok(rows)
        })
    }

    pub(super) fn shared(&self, columns: &[Column], expr: &Expr) -> Result<Operator> {
        let ExprKind::Subquery(subquery) = &expr.kind else { return internal_err!("a shared relation is not a subquery") };
        let shared = (subquery.clone(), expr.args.clone());
        let open = move |context: Arc<Context>| {
            let (subquery, outer) = shared.clone();
            let batches = async move {
                let rows = subquery.rows(&evaluate(&outer, &context).await?, &*context).await?;
                let copies = stream::iter(0..rows.len()).map(move |position| rows[position].clone());
                sql_types::Result::Ok(copies.chunks(batch::MAX_ROWS).map(Ok))
            };
            stream::once(batches).try_flatten().boxed()
        };
        Ok(self.source("CTE Scan", columns.to_vec(), Box::new(open)))
    }
}
