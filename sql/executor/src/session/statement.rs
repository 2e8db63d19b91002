//! Runs one statement.
//!
//! Queries and DML run optimistically on the session's cached catalog. The first reply from the engine shows whether that catalog is the one
//! in the statement's snapshot. If it is not, the statement is undone, planned again and rerun, so the usual case costs no extra round trip.

use std::pin::pin;
use std::sync::Arc;

use sql_planner::AccessKind;
use sql_planner::binder::bind_scalar;
use sql_storage::is_stale_catalog;
use sql_syntax::ast::Node;
use sql_types::{Error, NO_TYPMOD, Result, Type, sqlstate};

use super::utility::show_columns;
use super::{Arguments, Prepared, Session, Source};
use crate::context::is_restart;
use crate::plan::Plan;
use crate::syntax::{Ddl, Destination, Statement, Utility};
use crate::{Context, Field, Outcome, Rows, Tag, ddl, leave_io_thread};

const RESTARTS_MAX: usize = 1000;

impl Session {
    pub(super) async fn run_statement(&mut self, source: &Source, arguments: &Arguments) -> Result<Outcome> {
        let is_long = matches!(source.statement, Statement::Ddl(..) | Statement::Execute(..) | Statement::Utility(_));
        if is_long || self.scope.transaction.is_large() {
            leave_io_thread().await;
        }
        self.start_statement(source)?;
        let (interrupt, notices) = (self.scope.interrupt.clone(), self.scope.session.variables().notices.len());
        let locate = |error| sql_syntax::locate(error, &source.text.sql);
        let mut restarts = 0;
        loop {
            let result = match &source.statement {
                Statement::Empty => return Ok(Outcome::Empty),
                Statement::Transaction(control) => return Box::pin(self.control_transaction(control)).await,
                Statement::Ddl(statement, tag) => interrupt.run(Box::pin(self.run_ddl(statement, tag))).await.map_err(locate),
                Statement::Planned(_, destination) => interrupt.run(pin!(self.run_planned(source, arguments, destination))).await,
                Statement::Execute(name, values) => interrupt.run(Box::pin(self.run_named(name, values, source))).await,
                Statement::Utility(utility) => interrupt.run(Box::pin(self.run_utility(utility, source))).await,
            };
            match result {
                Err(error) if restarts < RESTARTS_MAX => interrupt.run(Box::pin(self.restart_after(error))).await?,
                result => return result,
            }
            self.scope.session.variables().notices.truncate(notices);
            restarts += 1;
        }
    }

    /// Prepares to run the statement again, or returns the error if that would not help.
    async fn restart_after(&mut self, error: Error) -> Result<()> {
        let transaction = &self.scope.transaction;
        // An error found before any request, such as an unknown column, may be due to the cached catalog.
        let may_be_stale = !matches!(error.code, sqlstate::QUERY_CANCELED | sqlstate::LOCK_NOT_AVAILABLE)
            && !matches!(&error.code[..2], "08" | "40" | "57");
        let should_restart = is_restart(&error)
            || is_stale_catalog(&error)
            || (may_be_stale && transaction.finish_statement().await.is_err_and(|error| is_stale_catalog(&error)));
        if !should_restart {
            return Err(error);
        }
        transaction.undo_statement();
        transaction.start_statement();
        self.refresh_catalog().await
    }

    /// Makes the session's catalog that of the statement's snapshot.
    pub(super) async fn refresh_catalog(&mut self) -> Result<()> {
        let session = &self.scope.session;
        let committed = Box::pin(session.instance.catalog(&session.database, &self.scope.transaction)).await?;
        self.scope.catalog = self.scope.catalog.rebase(committed);
        Ok(())
    }

    async fn run_planned(&mut self, source: &Source, arguments: &Arguments, destination: &Destination) -> Result<Outcome> {
        if self.scope.catalog.version.is_none() {
            self.refresh_catalog().await?;
        }
        if !(matches!(destination, Destination::Client) && source.is_short(&self.scope, arguments)) {
            leave_io_thread().await;
        }
        let instantiated = source.instantiate(&self.scope, arguments);
        if let Some(version) = self.scope.catalog.version
            && !instantiated.as_ref().is_ok_and(|(plan, _)| self.is_protected(plan))
        {
            self.scope.transaction.expect_catalog(version);
        }
        let (plan, parameters) = instantiated?;
        let context = Context::new(self.scope.clone(), parameters);
        context.authorize(&plan.accesses).await?;
        let outcome = match destination {
            Destination::Client => plan.run(&context).await?,
            _ => Box::pin(self.redirect(&plan, &context, destination)).await?,
        };
        self.scope.transaction.finish_statement().await?;
        let written = plan.accesses.iter().filter(|access| access.kind != AccessKind::Select);
        self.open().guarded.extend(written.map(|access| access.relation));
        Ok(outcome)
    }

    /// Whether the plan only reads tables that the transaction has locked against DDL. Reading its own writes then needs no round trip.
    fn is_protected(&mut self, plan: &Plan) -> bool {
        let locked = &self.open().guarded;
        plan.accesses.iter().all(|access| locked.contains(&access.relation)) && plan.is_self_contained()
    }

    async fn redirect(&mut self, plan: &Plan, context: &Context, destination: &Destination) -> Result<Outcome> {
        if let &Destination::Explain { analyze, verbose } = destination {
            let rows = plan.explain(context, analyze, verbose).await?.into_iter().map(|line| vec![line.into()]).collect();
            return Ok(Outcome::Rows { columns: explain_columns(), rows: Rows::Ready(rows), command: "EXPLAIN" });
        }
        if let Destination::Cursor { hold: false, .. } = destination
            && !self.in_batch
        {
            self.require_block("DECLARE CURSOR")?;
        }
        context.transaction().finish_statement().await?;
        match (destination, plan.run(context).await?) {
            (Destination::Copy(options), Outcome::Rows { columns, rows, .. }) => {
                Ok(Outcome::CopyOut { columns, rows, options: options.clone() })
            }
            (Destination::Cursor { name, hold }, Outcome::Rows { columns, rows, .. }) => {
                self.cursors.declare(name, *hold, columns, rows.collect(context).await?, context.session().memory.budget())?;
                Ok(Outcome::done("DECLARE CURSOR"))
            }
            _ => bail!(FEATURE_NOT_SUPPORTED, "the statement must have a RETURNING clause"),
        }
    }

    async fn run_named(&mut self, name: &str, arguments: &[Node], source: &Source) -> Result<Outcome> {
        let prepared = self.named.get(name).cloned();
        let prepared = prepared.ok_or_else(|| error!(INVALID_SQL_STATEMENT_NAME, "prepared statement \"{name}\" does not exist"))?;
        ensure!(arguments.len() == prepared.parameters.len(), SYNTAX_ERROR, "wrong number of parameters for prepared statement \"{name}\"");
        self.refresh_catalog().await?;
        let exprs = arguments.iter().zip(&prepared.parameters).map(|(argument, ty)| bind_scalar(argument, None, Some((*ty, NO_TYPMOD))));
        let exprs = exprs.collect::<Result<Vec<_>>>().map_err(|error| sql_syntax::locate(error, &source.text.sql))?;
        let values = self.environment().values(&exprs, &[]).await?;
        self.run_planned(&prepared.source, &Arguments::Bound(prepared.clone(), values), &Destination::Client).await
    }

    async fn run_ddl(&mut self, statement: &Ddl, command: &'static str) -> Result<Outcome> {
        if command == "VACUUM" {
            self.require_no_block(command)?;
        }
        if !matches!(statement, Ddl::Maintain { analyze: false, .. }) {
            self.environment().require_writable(command)?;
        }
        self.refresh_catalog().await?;
        let rows;
        (self.scope.catalog, rows) = ddl::execute(self.environment(), statement).await?;
        Ok(Outcome::Done(Tag { command: rows.map_or(command, |_| "SELECT"), rows }))
    }

    pub(super) async fn describe(&mut self, source: Arc<Source>) -> Result<Arc<Prepared>> {
        if self.scope.transaction.is_large() {
            leave_io_thread().await;
        }
        self.start_statement(&source)?;
        let mut parameters = source.declared.iter().map(|ty| ty.unwrap_or(Type::Text)).collect();
        let columns = match &source.statement {
            Statement::Planned(_, destination) => {
                self.scope.interrupt.clone().run(pin!(self.refresh_catalog())).await?;
                if source.cached_plan(&self.scope).is_none() {
                    leave_io_thread().await;
                }
                let plan = source.plan(&self.scope)?;
                plan.parameters.clone_into(&mut parameters);
                match destination {
                    Destination::Client => plan.columns.clone(),
                    Destination::Explain { .. } => Some(explain_columns()),
                    Destination::Copy(_) | Destination::Cursor { .. } => None,
                }
            }
            Statement::Execute(name, _) => self.named.get(name).and_then(|prepared| prepared.columns.clone()),
            Statement::Utility(Utility::Show(name)) => Some(show_columns(name.as_deref())),
            Statement::Utility(Utility::Fetch { cursor, returns_rows: true, .. }) => self.cursors.columns(cursor),
            _ => None,
        };
        Ok(Arc::new(Prepared { source, parameters, columns }))
    }
}

fn explain_columns() -> Arc<[Field]> {
    Arc::new([Field::new(0, "QUERY PLAN", Type::Text)])
}
