//! Executable plans of queries and DML statements.

use std::sync::Arc;
use std::time::Instant;

use sql_planner::schema::TableKind;
use sql_planner::{Access, BoundStatement, Query};
use sql_types::{Result, Type};
use sqlparser::ast;

use crate::context::Scope;
use crate::dml::{Insert, Modify};
use crate::select::Select;
use crate::{Catalog, Context, Field, Outcome, Rows, Tag};

/// A bound statement with its access paths.
pub(crate) struct Plan {
    pub(crate) parameters: Vec<Type>,
    /// `None` for DML without `RETURNING`.
    pub(crate) columns: Option<Arc<[Field]>>,
    pub(crate) accesses: Vec<Access>,
    /// Whether the plan is as good with parameters as it would be with literals.
    pub(crate) is_generic: bool,
    operation: Operation,
    generation: u64,
    search_path: Arc<[String]>,
}

enum Operation {
    Query { plan: QueryPlan, is_volatile: bool },
    Insert(Box<Insert>),
    Modify(Box<Modify>),
}

impl Plan {
    pub(crate) fn new(context: &Context, statement: &ast::Statement, declared: &[Option<Type>]) -> Result<Self> {
        let catalog = context.catalog();
        let bound = sql_planner::bind(statement, context, declared)?;
        let operation = match bound.statement {
            BoundStatement::Query(query) => {
                Operation::Query { plan: QueryPlan::new(catalog, &query)?, is_volatile: query.plan.is_volatile() }
            }
            BoundStatement::Insert(insert) => Operation::Insert(Box::new(Insert::new(catalog, insert)?)),
            BoundStatement::Update(update) => {
                Operation::Modify(Box::new(Modify::new(catalog, update.target, Some(update.assignments), update.returning)?))
            }
            BoundStatement::Delete(delete) => Operation::Modify(Box::new(Modify::new(catalog, delete.target, None, delete.returning)?)),
        };
        let mut indexes = bound.accesses.iter().filter_map(|access| catalog.table(access.relation)).flat_map(|table| &table.indexes);
        let matches_literals = indexes.any(|index| index.predicate.is_some() || index.columns().is_none());
        Ok(Self {
            parameters: bound.parameters,
            columns: (!bound.columns.is_empty() || matches!(operation, Operation::Query { .. })).then(|| bound.columns.into()),
            accesses: bound.accesses,
            is_generic: !matches_literals && !matches!(operation, Operation::Query { plan: QueryPlan::General(_), .. }),
            operation,
            generation: catalog.generation,
            search_path: context.settings.search_path.clone(),
        })
    }

    pub(crate) fn is_valid(&self, scope: &Scope) -> bool {
        self.generation == scope.catalog.generation && self.search_path == scope.session.variables().settings.current.search_path
    }

    /// Whether the plan reads one table and depends on no other definition.
    pub(crate) fn is_self_contained(&self) -> bool {
        matches!(&self.operation, Operation::Query { plan: QueryPlan::Simple(select), .. } if select.is_plain_lookup())
    }

    pub(crate) async fn run(&self, context: &Context) -> Result<Outcome> {
        let (command, (count, rows)) = match &self.operation {
            Operation::Query { plan, is_volatile } => {
                let rows = match plan.run(context).await? {
                    // Side effects must be complete, and a restart possible, before the client sees a row.
                    rows @ Rows::Stream(_) if *is_volatile => Rows::Ready(rows.collect(context).await?),
                    Rows::Stream(stream) => Rows::Stream(context.scope.interrupt.stream(stream)),
                    ready => ready,
                };
                return Ok(Outcome::Rows { columns: self.columns.clone().unwrap_or_default(), rows, command: "SELECT" });
            }
            Operation::Insert(insert) => ("INSERT 0", Box::pin(insert.run(context)).await?),
            Operation::Modify(modify) => (modify.command(), Box::pin(modify.run(context)).await?),
        };
        Ok(match self.columns.clone() {
            Some(columns) => Outcome::Rows { columns, rows: Rows::Ready(rows), command },
            None => Outcome::Done(Tag { command, rows: Some(count) }),
        })
    }

    pub(crate) async fn explain(&self, context: &Context, analyze: bool, verbose: bool) -> Result<Vec<String>> {
        let (mut steps, input) = match &self.operation {
            Operation::Query { plan, .. } => (Vec::new(), Some(plan)),
            Operation::Insert(insert) => insert.describe(),
            Operation::Modify(modify) => modify.describe(),
        };
        if let Some(QueryPlan::Simple(select)) = input {
            steps.extend(select.describe());
        }
        let indent = |(depth, step): (usize, String)| if depth == 0 { step } else { format!("{:1$}->  {step}", "", 6 * depth - 4) };
        let mut lines: Vec<_> = steps.into_iter().enumerate().map(indent).collect();
        if let Some(QueryPlan::General(query)) = input {
            context.transaction().finish_statement().await?;
            let inner = context.session().instance.engine.explain(query, &context.shared(), analyze && lines.is_empty(), verbose).await?;
            if lines.is_empty() {
                return Ok(inner);
            }
            lines.extend(inner.iter().map(|line| format!("  {line}")));
        }
        if analyze {
            let started = Instant::now();
            let count = self.count_rows(context).await?;
            lines[0] += &format!(" (actual rows={count})");
            lines.push(format!("Execution Time: {:.3} ms", started.elapsed().as_secs_f64() * 1000.0));
        }
        Ok(lines)
    }

    async fn count_rows(&self, context: &Context) -> Result<u64> {
        let mut count = 0;
        match self.run(context).await? {
            Outcome::Rows { mut rows, .. } => {
                while let Some(batch) = rows.next_batch().await? {
                    count += batch.len() as u64;
                }
            }
            Outcome::Done(Tag { rows: Some(rows), .. }) => count = rows,
            _ => {}
        }
        Ok(count)
    }
}

/// A query and the engine that runs it.
pub(crate) enum QueryPlan {
    Simple(Arc<Select>),
    General(Box<Query>),
}

impl QueryPlan {
    pub(crate) fn new(catalog: &Catalog, query: &Query) -> Result<Self> {
        Ok(match query.as_simple().filter(|simple| simple.table.iter().all(|table| !matches!(table.kind, TableKind::System))) {
            Some(simple) => Self::Simple(Arc::new(Select::new(catalog, simple)?)),
            None => Self::General(Box::new(query.clone())),
        })
    }

    pub(crate) async fn run(&self, context: &Context) -> Result<Rows> {
        match self {
            Self::Simple(select) => select.run(context).await,
            Self::General(query) => {
                // The stream may be read after the session's last chance to replan, so the catalog is verified first.
                context.transaction().finish_statement().await?;
                context.session().instance.engine.query(query, &context.shared()).await.map(Rows::Stream)
            }
        }
    }
}
