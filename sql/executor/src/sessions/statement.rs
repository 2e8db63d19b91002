//! Runs one statement.
//!
//! Queries and DML run optimistically on the session's cached catalog. The first reply from the
//! engine shows whether that catalog is the one in the statement's snapshot. If it is not, the
//! statement is undone, planned again and rerun, so the usual case costs no extra round trip. A
//! function whose effect cannot be undone waits for that check first.

use std::pin::pin;
use std::sync::Arc;

use sql_planner::AccessKind;
use sql_planner::binder::bind_scalar;
use sql_storage::{Assuming, Isolation};
use sql_syntax::ast::Node;
use sql_types::{Error, NO_TYPMOD, Restart, Result, Type};

use super::{Arguments, Login, Prepared, Session, Source};
use crate::evaluation::restart::{RESTARTS_MAX, RestartPoint, restart, without_restart};
use crate::evaluation::session_state::Status;
use crate::evaluation::session_state::cursors::Window;
use crate::evaluation::usage::Execution;
use crate::evaluation::{Context, Rows};
use crate::foundation::lock;
use crate::foundation::offload::leave_io_thread;
use crate::statements::outcome::{Outcome, Tag, explain_columns};
use crate::statements::plan::Plan;
use crate::statements::suspended::{open_cursor, open_portal, run_to_end};
use crate::statements::utility::show_columns;
use crate::statements::{ddl, routines};
use crate::syntax::{Ddl, Destination, Statement, Utility};

/// How far an attempt may go to save requests.
#[derive(Clone, Copy, PartialEq)]
enum Shortcut {
    None,
    /// It may [make assumptions](Assuming).
    Assume,
    /// It may also confirm them with the commit of its transaction.
    Commit,
}

/// An attempt that has run to its end.
enum Attempt {
    Done(Outcome),
    Uncommitted(Outcome, Assuming, Arc<Plan>),
}

impl Attempt {
    /// It must not be interrupted, which would leave the outcome of a commit unknown.
    async fn finish(self) -> Result<Outcome> {
        match self {
            Self::Done(outcome) => Ok(outcome),
            Self::Uncommitted(outcome, assuming, plan) => {
                plan.confirmed(Box::pin(assuming.commit()).await)?;
                Ok(outcome)
            }
        }
    }
}

impl Session {
    /// `sql` is the statement as the client sent it, and `query` what `pg_stat_activity` shows.
    pub(super) async fn run_statement(
        &mut self,
        source: &Source,
        arguments: &Arguments,
        sql: &str,
        query: &str,
    ) -> Result<Outcome> {
        let is_long = matches!(
            source.statement,
            Statement::Ddl(..) | Statement::Execute(..) | Statement::Utility(_)
        );
        if is_long || self.scope.transaction.is_large() {
            leave_io_thread().await;
        }
        let is_before_sync = std::mem::take(&mut self.is_before_sync);
        self.start_statement(source, query)?;
        if self.scope.transaction.isolation() == Isolation::Serializable {
            Box::pin(self.defer_if_asked(source)).await?;
        }
        self.scope.latest_catalog = None;
        let needs_privileges = !matches!(
            source.statement,
            Statement::Empty | Statement::Transaction(_)
        );
        if needs_privileges && self.scope.may_have_old_privileges() {
            let interrupt = self.scope.interrupt.clone();
            interrupt
                .run(Box::pin(self.scope.refresh_privileges()))
                .await?;
        }
        let keys = self.scope.transaction.key_counts();
        let mut outcome = Box::pin(self.run_until_done(source, arguments, is_before_sync)).await?;
        self.copying = Execution::new(&self.scope, &source.statistics, sql, keys)
            .and_then(|execution| count_execution(execution, &mut outcome));
        Ok(outcome)
    }

    /// Implements `DEFERRABLE`, before a transaction's first query.
    async fn defer_if_asked(&self, source: &Source) -> Result<()> {
        let settings = self.scope.session.settings();
        let is_query = matches!(
            source.statement,
            Statement::Planned(..) | Statement::Execute(..)
        );
        if is_query && settings.read_only && settings.get("transaction_deferrable")? == "on" {
            let waiting = self.scope.transaction.take_safe_snapshot();
            self.scope.interrupt.run(Box::pin(waiting)).await?;
        }
        Ok(())
    }

    /// Makes attempts until one needs no [restart](crate::evaluation::restart).
    async fn run_until_done(
        &mut self,
        source: &Source,
        arguments: &Arguments,
        is_before_sync: bool,
    ) -> Result<Outcome> {
        let interrupt = self.scope.interrupt.clone();
        let locate = |error| sql_syntax::locate(error, &source.text.sql);
        let start = RestartPoint::new(&self.scope.session.variables());
        let mut restarts = 0;
        loop {
            let result = match &source.statement {
                Statement::Empty => return Ok(Outcome::Empty),
                // It may end the transaction, which no restart could undo.
                Statement::Transaction(control) => {
                    return Box::pin(self.control_transaction(control)).await;
                }
                Statement::Ddl(statement, tag) => interrupt
                    .run(Box::pin(self.run_ddl(statement, tag)))
                    .await
                    .map_err(locate),
                Statement::Planned(_, destination) => {
                    let shortcut = match restarts {
                        0 if is_before_sync && self.status() == Status::Idle => Shortcut::Commit,
                        0 => Shortcut::Assume,
                        _ => Shortcut::None,
                    };
                    let running = self.run_planned(source, arguments, destination, shortcut);
                    match interrupt.run(pin!(running)).await {
                        Ok(attempt) => attempt.finish().await,
                        Err(error) => Err(error),
                    }
                }
                Statement::Execute(name, values) => {
                    interrupt
                        .run(Box::pin(self.run_named(name, values, source)))
                        .await
                }
                Statement::Utility(utility) => {
                    interrupt
                        .run(Box::pin(self.run_utility(utility, source)))
                        .await
                }
            };
            match result {
                Err(error) if restarts < RESTARTS_MAX => {
                    interrupt
                        .run(Box::pin(self.restart_after(error, &start)))
                        .await?
                }
                result => return result,
            }
            start.restore(&mut self.scope.session.variables());
            restarts += 1;
            if self.has_unchecked_description && source.cached_plan(&self.scope).is_none() {
                return Err(Restart::OutdatedDescription.error());
            }
        }
    }

    /// Prepares to run the statement again, or returns the error if that would not help.
    async fn restart_after(&mut self, error: Error, start: &RestartPoint) -> Result<()> {
        if !start.is_reachable(&self.scope.session.variables()) {
            return Err(without_restart(error));
        }
        if !self.scope.should_restart(&error).await {
            return Err(error);
        }
        self.scope.transaction.undo_statement();
        // At READ COMMITTED this gives up the snapshot, so loading the catalog takes a new one.
        self.scope.transaction.start_statement();
        self.refresh_catalog().await
    }

    pub(super) async fn refresh_catalog(&mut self) -> Result<()> {
        self.scope.refresh_catalog().await
    }

    async fn run_planned(
        &mut self,
        source: &Source,
        arguments: &Arguments,
        destination: &Destination,
        shortcut: Shortcut,
    ) -> Result<Attempt> {
        if self.scope.catalog.version.is_none() {
            self.refresh_catalog().await?;
        }
        if !(matches!(destination, Destination::Client) && source.is_short(&self.scope, arguments))
        {
            leave_io_thread().await;
        }
        let instantiated = source.instantiate(&self.scope, arguments);
        if let Some(version) = self.scope.catalog.version
            && !instantiated
                .as_ref()
                .is_ok_and(|(plan, _)| self.is_protected(plan))
        {
            self.scope.transaction.expect_catalog(version);
        }
        let (plan, parameters) = instantiated?;
        // The result may outlive the plan.
        self.scope.types.keep_all_of(&plan.types);
        let context = Context::new(self.scope.clone(), parameters);
        context.authorize(&plan.accesses).await?;
        if context.lock_to_read(&plan.accesses).await? {
            return Err(restart());
        }
        let may_assume = shortcut != Shortcut::None
            && matches!(destination, Destination::Client)
            && !self.in_portal;
        if may_assume && let Some(assuming) = plan.start_assuming(&context) {
            return Box::pin(self.run_assuming(plan, &context, assuming, shortcut)).await;
        }
        if plan.is_short && self.scope.session.database.store.is_distributed() {
            Box::pin(plan.declare_point_access(&context)).await?;
        }
        let outcome = match destination {
            Destination::Client if plan.call.is_some() => {
                Box::pin(self.run_call(&plan, &context)).await?
            }
            Destination::Client if self.in_portal => Box::pin(open_portal(&plan, &context)).await?,
            Destination::Client => plan.run(&context).await?,
            _ => Box::pin(self.redirect(&plan, &context, destination)).await?,
        };
        self.scope.transaction.finish_statement().await?;
        if plan.call.is_none() {
            self.note_guarded(&plan);
        }
        Ok(Attempt::Done(outcome))
    }

    async fn run_assuming(
        &mut self,
        plan: Arc<Plan>,
        context: &Context,
        assuming: Assuming,
        shortcut: Shortcut,
    ) -> Result<Attempt> {
        let outcome = plan.run_assuming(context).await?;
        if shortcut == Shortcut::Commit && assuming.can_commit() && self.has_plain_commit() {
            return Ok(Attempt::Uncommitted(outcome, assuming, plan));
        }
        plan.confirmed(assuming.confirm().await)?;
        self.note_guarded(&plan);
        Ok(Attempt::Done(outcome))
    }

    fn note_guarded(&mut self, plan: &Plan) {
        let accesses = plan.accesses.iter();
        let written = accesses.filter(|access| access.kind != AccessKind::Select);
        self.open()
            .guarded
            .extend(written.map(|access| access.relation));
    }

    async fn run_call(&mut self, plan: &Plan, context: &Context) -> Result<Outcome> {
        let arguments = plan.arguments(context).await?;
        // The procedure may commit, after which the statement cannot run again.
        context.transaction().finish_statement().await?;
        let result = plan
            .call
            .as_ref()
            .map(|(procedure, _)| routines::call(context, procedure, &arguments, self.control()))
            .transpose()?;
        Ok(match plan.columns.clone().zip(result) {
            Some((columns, row)) => Outcome::Rows {
                columns,
                rows: Rows::Ready(vec![
                    row.fields()
                        .iter()
                        .map(|field| field.value.clone())
                        .collect(),
                ]),
                command: "CALL",
            },
            None => Outcome::done("CALL"),
        })
    }

    /// Whether the plan uses no definition, or only reads tables that the transaction has locked
    /// against DDL. Returning constants or reading its own writes then needs no round trip.
    fn is_protected(&mut self, plan: &Plan) -> bool {
        if plan.is_constant {
            // At the higher levels, the first query takes the transaction's snapshot.
            let needs_snapshot = self.scope.transaction.isolation() != Isolation::ReadCommitted;
            // A session that runs only such statements must still learn of an extension that
            // counts them.
            let newest_version = lock(&self.scope.session.database.catalog).version;
            return !needs_snapshot && self.scope.catalog.version == newest_version;
        }
        let locked = &self.open().guarded;
        plan.is_self_contained
            && plan
                .accesses
                .iter()
                .all(|access| locked.contains(&access.relation))
    }

    async fn redirect(
        &mut self,
        plan: &Arc<Plan>,
        context: &Context,
        destination: &Destination,
    ) -> Result<Outcome> {
        if let &Destination::Explain(options) = destination {
            return Outcome::explained(plan, context, options).await;
        }
        if let Destination::Cursor { hold: false, .. } = destination
            && !self.in_batch
        {
            self.require_block("DECLARE CURSOR")?;
        }
        context.transaction().finish_statement().await?;
        let outcome = match destination {
            // The commit would compute all its rows anyway, and only side effects show when that
            // happens.
            Destination::Cursor { hold: true, .. } if !plan.can_defer_effects() => {
                run_to_end(plan, context).await?
            }
            Destination::Cursor { .. } => open_cursor(plan, context).await?,
            _ => plan.run(context).await?,
        };
        match (destination, outcome) {
            (Destination::Copy(options), Outcome::Rows { columns, rows, .. }) => {
                Ok(Outcome::CopyOut {
                    columns,
                    rows,
                    options: options.clone(),
                })
            }
            (Destination::Cursor { name, hold, scroll }, Outcome::Rows { columns, rows, .. }) => {
                let window = Window::new(rows, *scroll, &context.session().memory).await?;
                context.session().variables().cursors.declare(
                    name,
                    *hold,
                    columns,
                    window,
                    context.types(),
                )?;
                Ok(Outcome::done("DECLARE CURSOR"))
            }
            _ => bail!(
                FEATURE_NOT_SUPPORTED,
                "the statement must have a RETURNING clause"
            ),
        }
    }

    async fn run_named(
        &mut self,
        name: &str,
        arguments: &[Node],
        source: &Source,
    ) -> Result<Outcome> {
        let prepared = self.named.get(name).cloned();
        let prepared = prepared.ok_or_else(|| {
            error!(
                INVALID_SQL_STATEMENT_NAME,
                "prepared statement \"{name}\" does not exist"
            )
        })?;
        ensure!(
            arguments.len() == prepared.parameters.len(),
            SYNTAX_ERROR,
            "wrong number of parameters for prepared statement \"{name}\""
        );
        self.refresh_catalog().await?;
        let context = self.environment();
        let exprs = arguments
            .iter()
            .zip(&prepared.parameters)
            .map(|(argument, ty)| bind_scalar(argument, None, Some((*ty, NO_TYPMOD)), &*context));
        let exprs = exprs
            .collect::<Result<Vec<_>>>()
            .map_err(|error| sql_syntax::locate(error, &source.text.sql))?;
        let values = context.values(&exprs, &[]).await?;
        let arguments = Arguments::Bound(prepared.clone(), values);
        let running = self.run_planned(
            &prepared.source,
            &arguments,
            &Destination::Client,
            Shortcut::None,
        );
        running.await?.finish().await
    }

    async fn run_ddl(&mut self, statement: &Ddl, command: &'static str) -> Result<Outcome> {
        if command == "VACUUM" {
            self.require_no_block(command)?;
        }
        if let Some(database) = changed_database(statement)
            && *database != self.scope.catalog.database().name
        {
            return Box::pin(self.run_in_database(database, statement, command)).await;
        }
        let rows = ddl::execute(&mut self.scope, statement, command).await?;
        Ok(Outcome::Done(Tag {
            command: rows.map_or(command, |_| "SELECT"),
            rows,
        }))
    }

    /// The owner, comment and privileges of a database are stored in it, so they are changed in a
    /// transaction of their own.
    async fn run_in_database(
        &self,
        database: &str,
        statement: &Ddl,
        command: &'static str,
    ) -> Result<Outcome> {
        let session = &self.scope.session;
        let context = self.environment();
        context.require_writable(command)?;
        ensure!(
            context.user() == session.user.name,
            FEATURE_NOT_SUPPORTED,
            "changing another database after SET ROLE is not supported"
        );
        // No client has a negative process ID.
        let login = Login {
            user: session.user.clone(),
            database: database.to_owned(),
            process_id: !session.process_id,
            options: Vec::new(),
        };
        let mut other = Session::connect(&session.instance, login).await?;
        other.open();
        ddl::execute(&mut other.scope, statement, command).await?;
        other.sync().await?;
        session
            .variables()
            .irreversible_changes
            .insert(if matches!(command, "GRANT" | "REVOKE") {
                "the change of privileges on another database"
            } else {
                "the change of another database"
            });
        Ok(Outcome::done(command))
    }

    pub(super) async fn describe(&mut self, source: Arc<Source>) -> Result<Arc<Prepared>> {
        if self.scope.transaction.is_large() {
            leave_io_thread().await;
        }
        self.start_statement(&source, &source.text.sql)?;
        let mut parameters = source
            .declared
            .iter()
            .map(|ty| ty.map_or(Type::Text, Type::base))
            .collect();
        let columns = match &source.statement {
            Statement::Planned(_, destination) => {
                self.scope
                    .interrupt
                    .clone()
                    .run(pin!(self.refresh_catalog()))
                    .await?;
                if source.cached_plan(&self.scope).is_none() {
                    leave_io_thread().await;
                }
                let plan = source.plan(&self.scope)?;
                self.scope.types.keep_all_of(&plan.types);
                plan.parameters.clone_into(&mut parameters);
                match destination {
                    Destination::Client => plan.columns.clone(),
                    Destination::Explain(options) => Some(explain_columns(options.json)),
                    Destination::Copy(_) | Destination::Cursor { .. } => None,
                }
            }
            Statement::Execute(name, _) => self
                .named
                .get(name)
                .and_then(|prepared| prepared.columns.clone()),
            Statement::Utility(Utility::Show(name)) => Some(show_columns(name.as_deref())),
            Statement::Utility(Utility::Fetch {
                cursor,
                returns_rows: true,
                ..
            }) => self.cursor_columns(cursor),
            _ => None,
        };
        Ok(Prepared::new(source, parameters, columns))
    }
}

/// The database in whose own catalog a statement stores its change.
fn changed_database(statement: &Ddl) -> Option<&String> {
    let (kind, name) = match statement {
        Ddl::Object(Node::GrantStmt(grant)) if let [only] = &grant.objects[..] => {
            (&grant.objtype, only)
        }
        Ddl::Object(Node::AlterOwnerStmt(change)) => (&change.object_type, &change.object),
        Ddl::Object(Node::CommentStmt(comment)) => (&comment.objtype, &comment.object),
        _ => return None,
    };
    match name {
        Node::String(name) if kind == "OBJECT_DATABASE" => Some(name),
        _ => None,
    }
}

/// Counts the execution now, or when its rows have been read. That of `COPY FROM` is returned
/// for the caller to finish.
fn count_execution(execution: Execution, outcome: &mut Outcome) -> Option<Execution> {
    match outcome {
        Outcome::Empty => {}
        Outcome::CopyIn { .. } => return Some(execution),
        Outcome::Rows { rows, .. } | Outcome::CopyOut { rows, .. } => execution.finish_after(rows),
        Outcome::Done(tag) | Outcome::Deallocate(_, tag) => execution.finish(tag.rows.unwrap_or(0)),
    }
    None
}
