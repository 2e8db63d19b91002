//! The released ways to evaluate an expression.

use std::ops::Deref;
use std::sync::Arc;

use async_trait::async_trait;
use sql_types::compat::{EnvAdapter, Released, all_from_internal, all_to_internal};
use sql_types::internal::{Datum as InternalDatum, Function as InternalFunction};
use sql_types::{Datum, Env, Function, Result};

use crate::{Expr, Query, Subquery, SubqueryCache, internal};

/// What an expression may read besides its row.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// The session's settings and catalog.
    pub env: &'a dyn Env,
    /// The statement's parameter values.
    pub parameters: &'a [Datum],
}

/// Performs I/O for the expressions of one statement execution.
#[async_trait]
pub trait Runtime: Send + Sync {
    /// Runs a query that has no outer columns.
    async fn query(&self, query: &Query) -> Result<Vec<Vec<Datum>>>;

    /// Calls `nextval`, `setval` or `pg_sleep`. No argument is NULL.
    async fn call(&self, function: &Function, args: &[Datum]) -> Result<Datum>;

    /// The subquery results of this execution.
    fn subqueries(&self) -> &SubqueryCache;

    /// The server's own runtime, if this is one. It can stop a subquery after any row.
    #[doc(hidden)]
    fn internal_runtime(&self) -> Option<&dyn internal::Runtime> {
        None
    }
}

/// The result of a subquery. It counts against the statement's memory limit until it is dropped.
pub struct SubqueryRows {
    rows: Vec<Vec<Datum>>,
    _reservation: Arc<internal::SubqueryRows>,
}

impl Deref for SubqueryRows {
    type Target = [Vec<Datum>];

    fn deref(&self) -> &Self::Target {
        &self.rows
    }
}

/// Owns what an internal context borrows.
struct ContextAdapter<'a> {
    env: EnvAdapter<'a>,
    parameters: Vec<InternalDatum>,
}

impl<'a> ContextAdapter<'a> {
    fn new(context: &Context<'a>) -> Self {
        Self {
            env: EnvAdapter(context.env),
            parameters: all_to_internal(context.parameters),
        }
    }

    fn context(&self) -> internal::Context<'_> {
        internal::Context {
            env: &self.env,
            parameters: &self.parameters,
        }
    }
}

struct RuntimeAdapter<'a>(&'a dyn Runtime);

impl RuntimeAdapter<'_> {
    fn runtime(&self) -> &dyn internal::Runtime {
        self.0.internal_runtime().unwrap_or(self)
    }
}

#[async_trait]
impl internal::Runtime for RuntimeAdapter<'_> {
    async fn query(&self, query: &internal::Query) -> Result<Vec<Vec<InternalDatum>>> {
        let rows = self.0.query(&Query::from_internal(query)).await?;
        Ok(rows.to_internal())
    }

    async fn call(
        &self,
        function: &InternalFunction,
        args: &[InternalDatum],
    ) -> Result<InternalDatum> {
        let function = Function::from_internal(function);
        let args: Vec<Datum> = all_from_internal(args);
        Ok(self.0.call(&function, &args).await?.to_internal())
    }

    fn subqueries(&self) -> &SubqueryCache {
        self.0.subqueries()
    }
}

/// Evaluates the argument of the `LIMIT` or `OFFSET` clause. NULL gives `None`.
pub fn row_count(expr: &Expr, context: &Context, clause: &str) -> Result<Option<usize>> {
    let adapter = ContextAdapter::new(context);
    internal::row_count(&expr.to_internal(), &adapter.context(), clause)
}

impl Expr {
    /// Evaluates an expression for which [`Expr::needs_io`] is false.
    pub fn eval(&self, row: &[Datum], context: &Context) -> Result<Datum> {
        let adapter = ContextAdapter::new(context);
        let value = self
            .to_internal()
            .eval(&all_to_internal(row), &adapter.context())?;
        Ok(Datum::from_internal(&value))
    }

    /// Whether a condition is true, rather than false or NULL.
    pub fn is_true(&self, row: &[Datum], context: &Context) -> Result<bool> {
        let adapter = ContextAdapter::new(context);
        self.to_internal()
            .is_true(&all_to_internal(row), &adapter.context())
    }

    /// Evaluates an expression that may run subqueries or use sequences.
    pub async fn eval_io(
        &self,
        row: &[Datum],
        context: &Context<'_>,
        runtime: &dyn Runtime,
    ) -> Result<Datum> {
        let expr = self.to_internal();
        let row = all_to_internal(row);
        let context = ContextAdapter::new(context);
        let runtime = RuntimeAdapter(runtime);
        let value = expr
            .eval_io(&row, &context.context(), runtime.runtime())
            .await?;
        Ok(Datum::from_internal(&value))
    }

    /// Replaces parameters and constant subexpressions with their values.
    ///
    /// A subexpression that fails is left in place, because a `CASE` may never reach it.
    pub fn fold(&mut self, context: &Context) {
        let adapter = ContextAdapter::new(context);
        self.change(|expr| expr.fold(&adapter.context()));
    }
}

impl Subquery {
    /// The rows for the given values of the outer columns.
    pub async fn rows(
        self: &Arc<Self>,
        outer: &[Datum],
        runtime: &dyn Runtime,
    ) -> Result<Arc<SubqueryRows>> {
        let outer = all_to_internal(outer);
        let runtime = RuntimeAdapter(runtime);
        let rows = self.internal.rows(&outer, runtime.runtime()).await?;
        Ok(Arc::new(SubqueryRows {
            rows: all_from_internal(&rows[..]),
            _reservation: rows,
        }))
    }
}

impl SubqueryCache {
    /// Sets the result of an uncorrelated subquery, whose own query then never runs.
    pub fn provide(&self, subquery: &Arc<Subquery>, rows: Vec<Vec<Datum>>) -> Result<()> {
        self.set_result(&subquery.internal, rows.to_internal())
    }
}
