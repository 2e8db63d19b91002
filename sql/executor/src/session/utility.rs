//! Statements that neither have a plan nor change the catalog.

use std::sync::Arc;

use sql_planner::schema::{ConstraintKind, Oid, Privilege};
use sql_storage::{Isolation, LockMode, LockWait};
use sql_types::{Result, Type, sqlstate};

use super::{Session, Source};
use crate::context::restart;
use crate::dml::verify_deferred;
use crate::layout::{self, record};
use crate::settings::canonical_name;
use crate::syntax::{Destination, Name, ObjectKind, Planned, Role, Statement, Utility};
use crate::{Context, CopyIn, Field, Outcome, Rows, Tag};

const NAMED_STATEMENTS_MAX: usize = 10_000;

impl Session {
    pub(super) async fn run_utility(&mut self, utility: &Utility, source: &Source) -> Result<Outcome> {
        let (result, tag) = match utility {
            Utility::Set { assignments, local } => {
                (assignments.iter().try_for_each(|(name, value)| self.scope.set(name, value.as_deref(), *local)), "SET")
            }
            Utility::Reset(Some(name)) => (self.scope.set(name, None, false), "RESET"),
            Utility::Reset(None) => (self.scope.session.variables().settings.reset_all(), "RESET"),
            Utility::SetConstraints { names, deferred } => (self.set_constraints(names.as_deref(), *deferred).await, "SET CONSTRAINTS"),
            Utility::Prepare { name, types, statement } => {
                let statement = Statement::Planned(Planned::Tree(statement.clone()), Destination::Client);
                (self.prepare_named(name, Source::new(statement, types, source.text.clone())).await, "PREPARE")
            }
            Utility::Close(Some(name)) => (self.cursors.close(name), "CLOSE CURSOR"),
            Utility::Close(None) => {
                self.cursors.close_since(0);
                (Ok(()), "CLOSE CURSOR ALL")
            }
            Utility::Lock { tables, mode, wait } => (self.lock_tables(tables, *mode, *wait).await, "LOCK TABLE"),
            Utility::CreateDatabase { name, owner } => (self.create_database(name, owner.as_ref()).await, "CREATE DATABASE"),
            Utility::DropDatabase { name, if_exists, force } => (self.drop_database(name, *if_exists, *force).await, "DROP DATABASE"),
            Utility::Show(name) => return self.show(name.as_deref()),
            Utility::DiscardAll => return self.discard_all(),
            Utility::Deallocate(name) => return Ok(self.deallocate(name.as_ref())),
            Utility::Fetch { cursor, direction, returns_rows } => {
                let (columns, rows) = self.cursors.fetch(cursor, *direction)?;
                let moved = Tag { command: "MOVE", rows: Some(rows.len() as u64) };
                return Ok(if *returns_rows {
                    Outcome::Rows { columns, rows: Rows::Ready(rows), command: "FETCH" }
                } else {
                    Outcome::Done(moved)
                });
            }
            Utility::CopyFrom { table, columns, options } => {
                self.refresh_catalog().await?;
                let target = CopyIn::new(&self.environment(), table, columns)?;
                self.scope.transaction.finish_statement().await?;
                return Ok(Outcome::CopyIn { target, options: options.clone() });
            }
        };
        result.map(|()| Outcome::done(tag))
    }

    fn show(&self, name: Option<&str>) -> Result<Outcome> {
        let settings = self.scope.session.settings();
        let rows = match name {
            Some(name) => vec![vec![settings.get(name)?.into()]],
            None => settings.all().map(|(name, value)| vec![name.into(), value.into(), "".into()]).collect(),
        };
        Ok(Outcome::Rows { columns: show_columns(name), rows: Rows::Ready(rows), command: "SHOW" })
    }

    async fn prepare_named(&mut self, name: &str, source: Arc<Source>) -> Result<()> {
        ensure!(!self.named.contains_key(name), DUPLICATE_PREPARED_STATEMENT, "prepared statement \"{name}\" already exists");
        ensure!(
            self.named.len() < NAMED_STATEMENTS_MAX,
            PROGRAM_LIMIT_EXCEEDED,
            "at most {NAMED_STATEMENTS_MAX} statements can be prepared"
        );
        let prepared = self.describe(source).await?;
        self.named.insert(name.to_owned(), prepared);
        Ok(())
    }

    fn deallocate(&mut self, name: Option<&String>) -> Outcome {
        let tag = Tag { command: name.map_or("DEALLOCATE ALL", |_| "DEALLOCATE"), rows: None };
        match name {
            Some(name) if self.named.remove(name).is_some() => return Outcome::Done(tag),
            Some(_) => {}
            None => self.named.clear(),
        }
        Outcome::Deallocate(name.cloned(), tag)
    }

    fn discard_all(&mut self) -> Result<Outcome> {
        self.require_no_block("DISCARD ALL")?;
        self.named.clear();
        self.cursors.close_since(0);
        let mut variables = self.scope.session.variables();
        variables.sequence_values.clear();
        variables.settings.reset_all()?;
        Ok(Outcome::Deallocate(None, Tag { command: "DISCARD ALL", rows: None }))
    }

    async fn set_constraints(&mut self, names: Option<&[Name]>, deferred: bool) -> Result<()> {
        let mut constraints: Option<Vec<Oid>> = None;
        for name in names.unwrap_or_default() {
            self.refresh_catalog().await?;
            constraints.get_or_insert_default().extend(find_constraints(&self.environment(), name, deferred)?);
        }
        self.scope.session.variables().deferred.set_timing(constraints, deferred);
        if deferred { Ok(()) } else { verify_deferred(&self.environment()).await }
    }

    async fn lock_tables(&mut self, names: &[Name], mode: LockMode, wait: LockWait) -> Result<()> {
        if !self.in_batch {
            self.require_block("LOCK TABLE")?;
        }
        // Names are resolved outside the transaction, so that its snapshot is taken after the wait.
        let mut scope = self.scope.clone();
        let lookup = scope.session.database.store.begin(Isolation::ReadCommitted);
        scope.catalog = scope.catalog.rebase(scope.session.instance.catalog(&scope.session.database, &lookup).await?);
        let context = Context::new(scope, Vec::new());
        let mut keys = Vec::new();
        for name in names {
            let table = context.require_relation(name)?;
            ensure!(
                ObjectKind::of(&table) == ObjectKind::Table,
                FEATURE_NOT_SUPPORTED,
                "LOCK TABLE on \"{name}\", which is not a table, is not supported"
            );
            let privileges = [Privilege::Select, Privilege::Insert, Privilege::Update, Privilege::Delete, Privilege::Truncate];
            context.require_privilege(&table, if mode == LockMode::KeyShare { &privileges } else { &privileges[2..] })?;
            if mode != LockMode::KeyShare {
                context.require_writable("LOCK TABLE")?;
            }
            keys.push(layout::catalog_key(record::TABLE, table.oid));
        }
        let locked = context.transaction().lock_tables(&keys, mode, wait).await?;
        if locked.iter().any(|record| record.value.is_none()) { Err(restart()) } else { Ok(()) }
    }

    async fn create_database(&self, name: &str, owner: Option<&Role>) -> Result<()> {
        let context = self.environment();
        self.require_no_block("CREATE DATABASE")?;
        context.require_writable("CREATE DATABASE")?;
        ensure!(context.is_superuser(), INSUFFICIENT_PRIVILEGE, "permission denied to create database");
        context.session().instance.create_database(name, context.role_name(owner.unwrap_or(&Role::Current)).await?).await
    }

    async fn drop_database(&self, name: &str, if_exists: bool, force: bool) -> Result<()> {
        let session = &self.scope.session;
        self.require_no_block("DROP DATABASE")?;
        self.environment().require_writable("DROP DATABASE")?;
        ensure!(name != self.scope.catalog.database().name, OBJECT_IN_USE, "cannot drop the currently open database");
        match session.instance.drop_database(name, &session.user, force).await {
            Err(error) if if_exists && error.code == sqlstate::INVALID_CATALOG_NAME => {
                session.notify("NOTICE", error!(SUCCESSFUL_COMPLETION, "{error}, skipping"));
                Ok(())
            }
            result => result,
        }
    }
}

/// The constraints with this name in the first schema that has any.
fn find_constraints(context: &Context, name: &Name, must_be_deferrable: bool) -> Result<Vec<Oid>> {
    for schema in context.searched_schemas(name.schema.as_deref()) {
        let constraints = context.catalog().tables().filter(|table| table.schema == schema).flat_map(|table| &table.constraints);
        let mut found = Vec::new();
        for constraint in constraints.filter(|constraint| constraint.name == name.name) {
            let is_deferrable = matches!(&constraint.kind, ConstraintKind::ForeignKey(key) if key.deferrable);
            ensure!(is_deferrable || !must_be_deferrable, WRONG_OBJECT_TYPE, "constraint \"{name}\" is not deferrable");
            found.push(constraint.oid);
        }
        if !found.is_empty() {
            return Ok(found);
        }
    }
    bail!(UNDEFINED_OBJECT, "constraint \"{name}\" does not exist")
}

pub(super) fn show_columns(name: Option<&str>) -> Arc<[Field]> {
    match name {
        Some(name) => Arc::new([Field::new(0, canonical_name(name), Type::Text)]),
        None => ["name", "setting", "description"].into_iter().enumerate().map(|(id, name)| Field::new(id, name, Type::Text)).collect(),
    }
}
