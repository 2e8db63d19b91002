//! Everything that one execution of a statement reads: its transaction, catalog, parameters and session.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};

use sql_planner::schema::{Database, Oid, Privilege, Table};
use sql_planner::{Budget, Expr, Memory, SubqueryCache};
use sql_storage::{Transaction, User};
use sql_types::{Datum, Error, Result};

use crate::dml::{Compound, DeferredChecks};
use crate::instance::OpenDatabase;
use crate::interrupt::Interrupt;
use crate::layout::{self, record};
use crate::settings::{Settings, Values};
use crate::stored::Relations;
use crate::syntax::Name;
use crate::{Catalog, Instance, Notice, Row, lock};

const RESTART_MESSAGE: &str = "could not serialize access because what the statement uses kept changing";

/// The part of a session that its running statements share.
pub(crate) struct SessionState {
    pub(crate) instance: Arc<Instance>,
    pub(crate) database: Arc<OpenDatabase>,
    pub(crate) user: User,
    pub(crate) process_id: i32,
    /// Counts the session's parsed statements and messages.
    pub(crate) memory: Memory,
    pub(crate) variables: Mutex<Variables>,
}

/// Session state that statements change.
pub(crate) struct Variables {
    pub(crate) settings: Settings,
    pub(crate) notices: Vec<Notice>,
    pub(crate) deferred: DeferredChecks,
    /// The results of `currval`.
    pub(crate) sequence_values: HashMap<Oid, i64>,
    pub(crate) last_sequence: Option<Oid>,
}

impl SessionState {
    pub(crate) fn variables(&self) -> MutexGuard<'_, Variables> {
        lock(&self.variables)
    }

    pub(crate) fn settings(&self) -> Arc<Values> {
        self.variables().settings.current.clone()
    }

    pub(crate) fn notify(&self, severity: &'static str, error: Error) {
        if !matches!((self.settings().get("client_min_messages"), severity), (Ok("error"), _) | (Ok("warning"), "NOTICE")) {
            self.variables().notices.push(Notice { severity, error });
        }
    }
}

/// Where and when a statement runs.
#[derive(Clone)]
pub(crate) struct Scope {
    pub(crate) session: Arc<SessionState>,
    pub(crate) transaction: Transaction,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) interrupt: Interrupt,
    pub(crate) memory: Memory,
    pub(crate) transaction_time: i64,
    pub(crate) statement_time: i64,
}

impl Scope {
    /// Changes a run-time parameter; `None` restores its default.
    pub(crate) fn set(&self, name: &str, value: Option<&str>, local: bool) -> Result<()> {
        self.session.variables().settings.set(name, value, local)?;
        self.transaction.set_isolation(self.session.settings().isolation)
    }
}

/// The environment in which a statement is bound and evaluated.
pub struct Context {
    pub(crate) scope: Scope,
    pub(crate) settings: Arc<Values>,
    pub(crate) subqueries: SubqueryCache,
    /// Set if the statement has data-modifying `WITH` queries.
    pub(crate) compound: OnceLock<Compound>,
    parameters: Vec<Datum>,
    this: Weak<Self>,
}

impl Context {
    pub(crate) fn new(scope: Scope, parameters: Vec<Datum>) -> Arc<Self> {
        let settings = scope.session.settings();
        let subqueries = SubqueryCache::new(scope.memory.clone());
        Arc::new_cyclic(|this| Self { scope, settings, subqueries, compound: OnceLock::new(), parameters, this: this.clone() })
    }

    pub(crate) fn relations(&self) -> Relations<'_> {
        Relations { catalog: self.catalog(), engine: &*self.session().instance.engine }
    }

    pub(crate) fn shared(&self) -> Arc<Self> {
        self.this.upgrade().expect("a context only exists inside an Arc")
    }

    pub(crate) fn transaction(&self) -> &Transaction {
        &self.scope.transaction
    }

    pub(crate) fn session(&self) -> &SessionState {
        &self.scope.session
    }

    /// The values of the statement's parameters.
    pub fn parameters(&self) -> &[Datum] {
        &self.parameters
    }

    /// The definitions that the statement sees.
    pub fn catalog(&self) -> &Arc<Catalog> {
        &self.scope.catalog
    }

    /// The name of the session's user.
    pub fn user(&self) -> &str {
        &self.session().user.name
    }

    /// Whether the user bypasses privilege checks.
    pub fn is_superuser(&self) -> bool {
        self.session().user.is_superuser
    }

    /// Every run-time parameter with its value.
    pub fn settings(&self) -> Vec<(String, String)> {
        self.settings.all().map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    /// The statement's memory use and limit.
    pub fn memory(&self) -> &Memory {
        &self.scope.memory
    }

    /// The server's databases.
    pub async fn databases(&self) -> Result<Vec<Database>> {
        self.session().instance.databases().await
    }

    /// The server's users.
    pub async fn users(&self) -> Result<Vec<User>> {
        self.session().instance.storage.users().await
    }

    /// Fails if the statement was cancelled or has timed out.
    pub fn check_interrupt(&self) -> Result<()> {
        self.scope.interrupt.check()
    }

    /// The schemas of the search path that exist and that the user may use.
    pub fn search_path(&self) -> Vec<String> {
        self.searched_schemas(None).into_iter().map(str::to_owned).collect()
    }

    /// The schemas in which to look for a name with this qualifier.
    pub(crate) fn searched_schemas<'a>(&'a self, qualifier: Option<&'a str>) -> Vec<&'a str> {
        if let Some(schema) = qualifier {
            return vec![schema];
        }
        let names = self.settings.search_path.iter().map(|name| if name == "$user" { self.user() } else { name });
        names.filter(|name| is_system_schema(name) || self.require_schema(name, Privilege::Usage).is_ok()).collect()
    }

    /// Looks up a user or system relation.
    pub fn resolve(&self, schema: Option<&str>, name: &str) -> Option<Arc<Table>> {
        let mut schemas = self.searched_schemas(schema);
        if schema.is_none() && !schemas.contains(&"pg_catalog") {
            schemas.insert(0, "pg_catalog");
        }
        let engine = &self.session().instance.engine;
        schemas.into_iter().find_map(|schema| {
            if is_system_schema(schema) { engine.system_table(schema, name) } else { self.catalog().table_named(schema, name).cloned() }
        })
    }

    /// Fails if a user schema exists and the user may not look up names in it.
    pub fn check_schema_usage(&self, name: &str) -> Result<()> {
        self.catalog().schema(name).map_or(Ok(()), |_| self.require_schema(name, Privilege::Usage).map(drop))
    }

    /// Looks up the user relation that a utility statement names.
    pub(crate) fn require_relation(&self, name: &Name) -> Result<Arc<Table>> {
        if let Some(schema) = &name.schema {
            self.require_schema(schema, Privilege::Usage)?;
        }
        let table = self.resolve(name.schema.as_deref(), &name.name);
        let table = table.ok_or_else(|| error!(UNDEFINED_TABLE, "relation \"{name}\" does not exist"))?;
        ensure!(!is_system_schema(&table.schema), INSUFFICIENT_PRIVILEGE, "permission denied: \"{name}\" is a system catalog");
        Ok(table)
    }

    /// What the scalar evaluator needs.
    pub fn eval(&self) -> sql_planner::Context<'_> {
        sql_planner::Context { env: self, parameters: &self.parameters }
    }

    pub(crate) async fn value(&self, expr: &Expr, row: &[Datum]) -> Result<Datum> {
        if expr.needs_io() { Box::pin(expr.eval_io(row, &self.eval(), self)).await } else { expr.eval(row, &self.eval()) }
    }

    pub(crate) async fn values(&self, exprs: &[Expr], row: &[Datum]) -> Result<Row> {
        let mut values = Vec::with_capacity(exprs.len());
        for expr in exprs {
            values.push(self.value(expr, row).await?);
        }
        Ok(values)
    }

    pub(crate) async fn passes(&self, filter: Option<&Expr>, row: &[Datum]) -> Result<bool> {
        let Some(filter) = filter else { return Ok(true) };
        Ok(self.value(filter, row).await?.as_bool() == Some(true))
    }

    /// Keeps DDL away from a relation until the transaction ends. The lock travels with the next request.
    pub(crate) fn guard(&self, relation: Oid) {
        self.transaction().guard(layout::catalog_key(record::TABLE, relation));
    }

    pub(crate) fn budget(&self) -> Budget {
        self.memory().budget()
    }
}

impl sql_planner::Catalog for Context {
    fn relation(&self, schema: Option<&str>, name: &str) -> Option<Arc<Table>> {
        self.resolve(schema, name)
    }

    fn relation_in_view(&self, view: &Table, schema: Option<&str>, name: &str) -> Option<Arc<Table>> {
        self.relations().in_view(view, schema, name)
    }

    fn relation_by_oid(&self, oid: Oid) -> Option<Arc<Table>> {
        self.relations().by_oid(oid)
    }

    fn check_interrupt(&self) -> Result<()> {
        self.scope.interrupt.check()
    }
}

pub(crate) fn is_system_schema(name: &str) -> bool {
    matches!(name, "pg_catalog" | "information_schema")
}

/// Asks the session to undo the statement and run it on a new snapshot. Its locks stay held, so the retry makes progress.
pub(crate) fn restart() -> Error {
    error!(SERIALIZATION_FAILURE, "{RESTART_MESSAGE}")
}

pub(crate) fn is_restart(error: &Error) -> bool {
    error.message == RESTART_MESSAGE
}
