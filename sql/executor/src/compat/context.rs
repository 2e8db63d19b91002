//! The released view of a statement and of its catalog.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use sql_planner::locking::LockStrength;
use sql_planner::schema::{Database, Index, Oid, Privilege, Schema, Table};
use sql_planner::{Memory, Query, RowLock, Runtime, SubqueryCache};
use sql_storage::User;
use sql_types::compat::{Released, all_from_internal, all_to_internal};
use sql_types::{Datum, Env, Function, Result, TimeZone};

use super::Row;
use crate::evaluation::locks::rows::{LockRequest, storage_key};
use crate::evaluation::restart::restart;
use crate::internal;

/// The environment in which a statement is bound and evaluated.
pub struct Context {
    #[doc(hidden)]
    pub internal: Arc<internal::Context>,
    parameters: Vec<Datum>,
    /// Converted on first use.
    catalog: OnceLock<Arc<Catalog>>,
}

/// The schemas and relations of a database.
pub struct Catalog {
    internal: Arc<internal::Catalog>,
    schemas: BTreeMap<String, Schema>,
    tables: BTreeMap<Oid, Arc<Table>>,
}

impl Context {
    pub(super) fn new(internal: Arc<internal::Context>) -> Arc<Self> {
        Arc::new(Self {
            parameters: all_from_internal(internal.parameters()),
            catalog: OnceLock::new(),
            internal,
        })
    }

    /// The values of the statement's parameters.
    pub fn parameters(&self) -> &[Datum] {
        &self.parameters
    }

    /// The definitions that the statement sees.
    pub fn catalog(&self) -> &Arc<Catalog> {
        let convert = || Arc::new(Catalog::new(self.internal.catalog()));
        self.catalog.get_or_init(convert)
    }

    /// The role whose privileges apply.
    pub fn user(&self) -> &str {
        self.internal.user()
    }

    /// Whether the user bypasses privilege checks.
    pub fn is_superuser(&self) -> bool {
        self.internal.is_superuser()
    }

    /// Every run-time parameter with its value.
    pub fn settings(&self) -> Vec<(String, String)> {
        self.internal.settings()
    }

    /// The statement's memory use and limit.
    pub fn memory(&self) -> &Memory {
        self.internal.memory()
    }

    /// The server's databases.
    pub async fn databases(&self) -> Result<Vec<Database>> {
        self.internal.databases().await
    }

    /// The server's users.
    pub async fn users(&self) -> Result<Vec<User>> {
        self.internal.users().await
    }

    /// Fails if the statement was cancelled or has timed out.
    pub fn check_interrupt(&self) -> Result<()> {
        self.internal.check_interrupt()
    }

    /// The schemas of the search path that exist and that the user may use.
    pub fn search_path(&self) -> Vec<String> {
        self.internal.search_path()
    }

    /// Looks up a user or system relation.
    pub fn resolve(&self, schema: Option<&str>, name: &str) -> Option<Arc<Table>> {
        Released::from_internal(&self.internal.resolve(schema, name))
    }

    /// Fails if a user schema exists and the user may not look up names in it.
    pub fn check_schema_usage(&self, name: &str) -> Result<()> {
        self.internal.check_schema_usage(name)
    }

    /// Whether `user` owns the relation or was granted the privilege.
    pub fn has_privilege(&self, user: &str, table: &Table, privilege: Privilege) -> bool {
        let table = table.to_internal();
        self.internal
            .has_privilege(user, &table, privilege.to_internal())
    }

    /// A sequence's last value, and whether `nextval` has returned it.
    pub async fn sequence_state(&self, table: &Table) -> Result<(i64, bool)> {
        self.internal.sequence_state(&table.to_internal()).await
    }

    /// What the scalar evaluator needs.
    pub fn eval(&self) -> sql_planner::Context<'_> {
        sql_planner::Context {
            env: self,
            parameters: &self.parameters,
        }
    }

    /// Locks rows by storage key, and returns false for each skipped one. The caller must pass an
    /// error on unchanged: if a row has changed, it makes the session run the statement again.
    pub async fn lock_rows(&self, keys: &[Datum], lock: RowLock) -> Result<Vec<bool>> {
        let keys = keys.iter().map(|key| storage_key(&key.to_internal()));
        let keys = keys.collect::<Result<Vec<_>>>()?;
        let strength = if lock.exclusive {
            LockStrength::Update
        } else {
            LockStrength::Share
        };
        let request = LockRequest::of_clause(strength, lock.wait);
        let rows = self.internal.lock_newest(&keys, request).await?;
        // The result has no place for a newer version, so the caller cannot recheck one.
        if rows.iter().flatten().any(|row| row.changed) {
            return Err(restart());
        }
        Ok(rows.iter().map(Option::is_some).collect())
    }
}

impl Env for Context {
    fn time_zone(&self) -> TimeZone {
        self.internal_env().time_zone()
    }

    fn transaction_time(&self) -> i64 {
        self.internal_env().transaction_time()
    }

    fn statement_time(&self) -> i64 {
        self.internal_env().statement_time()
    }

    fn check_interrupt(&self) -> Result<()> {
        self.internal_env().check_interrupt()
    }

    fn call(&self, name: &str, args: &[Datum]) -> Result<Datum> {
        let value = self.internal_env().call(name, &all_to_internal(args))?;
        Ok(Datum::from_internal(&value))
    }

    fn internal_env(&self) -> &dyn sql_types::internal::Env {
        &*self.internal
    }
}

#[async_trait]
impl Runtime for Context {
    async fn query(&self, query: &Query) -> Result<Vec<Row>> {
        let runtime: &dyn sql_planner::internal::Runtime = &*self.internal;
        let rows = runtime.query(&query.to_internal()).await?;
        Ok(Vec::<Row>::from_internal(&rows))
    }

    async fn call(&self, function: &Function, args: &[Datum]) -> Result<Datum> {
        let runtime: &dyn sql_planner::internal::Runtime = &*self.internal;
        let args = all_to_internal(args);
        let value = runtime.call(&function.to_internal(), &args).await?;
        Ok(Datum::from_internal(&value))
    }

    fn subqueries(&self) -> &SubqueryCache {
        &self.internal.subqueries
    }

    fn internal_runtime(&self) -> Option<&dyn sql_planner::internal::Runtime> {
        Some(&*self.internal)
    }
}

impl sql_planner::Catalog for Context {
    fn relation(&self, schema: Option<&str>, name: &str) -> Option<Arc<Table>> {
        self.resolve(schema, name)
    }

    fn relation_in_view(
        &self,
        view: &Table,
        schema: Option<&str>,
        name: &str,
    ) -> Option<Arc<Table>> {
        let relations = self.internal.relations();
        Released::from_internal(&relations.in_view(&view.to_internal(), schema, name))
    }

    fn internal_catalog(&self) -> Option<&dyn sql_planner::internal::Catalog> {
        Some(&*self.internal)
    }
}

impl Catalog {
    fn new(internal: &Arc<internal::Catalog>) -> Self {
        let schemas = internal.schemas().map(Schema::from_internal);
        let tables = internal.tables().map(Arc::<Table>::from_internal);
        Self {
            internal: internal.clone(),
            schemas: schemas.map(|own| (own.name.clone(), own)).collect(),
            tables: tables.map(|own| (own.oid, own)).collect(),
        }
    }

    /// The database that this describes.
    pub fn database(&self) -> &Database {
        self.internal.database()
    }

    /// The user schemas, by name.
    pub fn schemas(&self) -> impl Iterator<Item = &Schema> {
        self.schemas.values()
    }

    /// Looks up a user schema.
    pub fn schema(&self, name: &str) -> Option<&Schema> {
        self.schemas.get(name)
    }

    /// The user relations, in order of creation.
    pub fn tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.tables.values()
    }

    /// Looks up a user relation.
    pub fn table(&self, oid: Oid) -> Option<&Arc<Table>> {
        self.tables.get(&oid)
    }

    /// Looks up a user relation by name.
    pub fn table_named(&self, schema: &str, name: &str) -> Option<&Arc<Table>> {
        self.table(self.internal.table_named(schema, name)?.oid)
    }

    /// Looks up an index and its table.
    pub fn index(&self, oid: Oid) -> Option<(&Arc<Table>, &Index)> {
        let (table, index) = self.internal.index(oid)?;
        Some((self.table(table.oid)?, index))
    }

    /// Looks up an index and its table by the index's name.
    pub fn index_named(&self, schema: &str, name: &str) -> Option<(&Arc<Table>, &Index)> {
        let (table, index) = self.internal.index_named(schema, name)?;
        Some((self.table(table.oid)?, index))
    }
}

/// Stored definitions name nothing but OIDs.
impl sql_planner::Catalog for Catalog {
    fn relation(&self, _: Option<&str>, _: &str) -> Option<Arc<Table>> {
        None
    }

    fn relation_in_view(&self, _: &Table, _: Option<&str>, _: &str) -> Option<Arc<Table>> {
        None
    }

    fn internal_catalog(&self) -> Option<&dyn sql_planner::internal::Catalog> {
        Some(&*self.internal)
    }
}
