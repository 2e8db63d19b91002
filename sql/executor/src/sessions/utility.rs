//! Statements that neither have a plan nor change the catalog.

use std::collections::BTreeSet;
use std::sync::Arc;

use sql_planner::schema::{ConstraintKind, Oid, Privilege};
use sql_storage::{LockMode, LockWait};
use sql_types::{Result, Type, sqlstate};

use super::{Fetched, Session, Source};
use crate::catalog::Property;
use crate::evaluation::context::restart;
use crate::evaluation::notifications::Signal;
use crate::evaluation::{Context, Scope};
use crate::foundation::layout;
use crate::foundation::settings::canonical_name;
use crate::statements::dml::{CopyIn, verify_deferred};
use crate::statements::outcome::{Field, Outcome, Rows, Tag};
use crate::statements::routines;
use crate::syntax::{Ddl, Destination, Name, ObjectKind, Planned, Role, Statement, Utility};

const NAMED_STATEMENTS_MAX: usize = 10_000;

impl Session {
    pub(super) async fn run_utility(
        &mut self,
        utility: &Utility,
        source: &Source,
    ) -> Result<Outcome> {
        let (result, tag) = match utility {
            Utility::Prepare {
                name,
                types,
                statement,
            } => {
                self.refresh_catalog().await?;
                let context = self.environment();
                let types = types.iter().map(|name| {
                    Ok(
                        Some(sql_planner::binder::bind_type(name, &*context)?.0.base())
                            .filter(|ty| *ty != Type::Unknown),
                    )
                });
                let statement =
                    Statement::Planned(Planned::Tree(statement.clone()), Destination::Client);
                (
                    self.prepare_named(
                        name,
                        Source::new(
                            statement,
                            &types.collect::<Result<Vec<_>>>()?,
                            source.text.clone(),
                        ),
                    )
                    .await,
                    "PREPARE",
                )
            }
            Utility::Do(body) => {
                self.refresh_catalog().await?;
                (
                    routines::run_block(&self.environment(), body, self.control()),
                    "DO",
                )
            }
            Utility::Lock { .. } if !self.in_batch && self.status() == super::Status::Idle => {
                (self.require_block("LOCK TABLE"), "")
            }
            Utility::DiscardTemporary => (self.discard_temporary().await, "DISCARD TEMP"),
            Utility::CreateDatabase { name, owner } => (
                self.create_database(name, owner.as_ref()).await,
                "CREATE DATABASE",
            ),
            Utility::DropDatabase {
                name,
                if_exists,
                force,
            } => (
                self.drop_database(name, *if_exists, *force).await,
                "DROP DATABASE",
            ),
            Utility::DiscardAll => return self.discard_all().await,
            Utility::Deallocate(name) => return Ok(self.deallocate(name.as_ref())),
            Utility::CopyFrom {
                table,
                columns,
                options,
            } => {
                self.refresh_catalog().await?;
                let target = CopyIn::new(&self.environment(), table, columns)?;
                self.scope.transaction.finish_statement().await?;
                return Ok(Outcome::CopyIn {
                    target,
                    options: options.clone(),
                });
            }
            Utility::Set { .. } => return self.run_set(utility).await,
            _ => return self.scope.run_utility(utility).await,
        };
        result.map(|()| Outcome::done(tag))
    }

    async fn discard_temporary(&mut self) -> Result<()> {
        if self.scope.session.temporary_schema.get().is_some() {
            self.run_internal(Ddl::DiscardTemporary).await
        } else {
            Ok(())
        }
    }

    async fn prepare_named(&mut self, name: &str, source: Arc<Source>) -> Result<()> {
        ensure!(
            !self.named.contains_key(name),
            DUPLICATE_PREPARED_STATEMENT,
            "prepared statement \"{name}\" already exists"
        );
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
        let tag = Tag {
            command: name.map_or("DEALLOCATE ALL", |_| "DEALLOCATE"),
            rows: None,
        };
        match name {
            Some(name) if self.named.remove(name).is_some() => return Outcome::Done(tag),
            Some(_) => {}
            None => self.named.clear(),
        }
        Outcome::Deallocate(name.cloned(), tag)
    }

    async fn discard_all(&mut self) -> Result<Outcome> {
        self.require_no_block("DISCARD ALL")?;
        self.named.clear();
        self.scope.set("session_authorization", None, false)?;
        self.discard_temporary().await?;
        self.environment()
            .signal_at_commit(Signal::Unlisten(None))?;
        let mut variables = self.scope.session.variables();
        variables.cursors.close_since(0);
        variables.sequence_values = Arc::default();
        variables.locks.unlock_all();
        variables.settings.reset_all()?;
        Ok(Outcome::Deallocate(
            None,
            Tag {
                command: "DISCARD ALL",
                rows: None,
            },
        ))
    }

    async fn create_database(&self, name: &str, owner: Option<&Role>) -> Result<()> {
        let context = self.environment();
        self.require_no_block("CREATE DATABASE")?;
        context.require_writable("CREATE DATABASE")?;
        ensure!(
            context.is_superuser(),
            INSUFFICIENT_PRIVILEGE,
            "permission denied to create database"
        );
        context
            .session()
            .instance
            .create_database(
                name,
                context
                    .existing_role(owner.unwrap_or(&Role::Current))
                    .await?,
            )
            .await
    }

    async fn drop_database(&self, name: &str, if_exists: bool, force: bool) -> Result<()> {
        let session = &self.scope.session;
        self.require_no_block("DROP DATABASE")?;
        self.environment().require_writable("DROP DATABASE")?;
        ensure!(
            name != self.scope.catalog.database().name,
            OBJECT_IN_USE,
            "cannot drop the currently open database"
        );
        match session
            .instance
            .drop_database(name, &session.user, force)
            .await
        {
            Err(error) if if_exists && error.code == sqlstate::INVALID_CATALOG_NAME => {
                session.notify("NOTICE", error!(SUCCESSFUL_COMPLETION, "{error}, skipping"));
                Ok(())
            }
            result => result,
        }
    }
}

impl Scope {
    /// Runs a statement that routines may use too.
    pub(crate) async fn run_utility(&mut self, utility: &Utility) -> Result<Outcome> {
        let session = self.session.clone();
        let (result, tag) = match utility {
            Utility::Set { assignments, local } => {
                let names_role = assignments.iter().any(|(name, value)| {
                    matches!(name.as_str(), "role" | "session_authorization") && value.is_some()
                });
                let scope = if names_role {
                    session
                        .instance
                        .storage
                        .users()
                        .await
                        .and(self.with_latest_catalog().await)?
                } else {
                    self.clone()
                };
                (
                    assignments
                        .iter()
                        .try_for_each(|(name, value)| scope.set(name, value.as_deref(), *local)),
                    "SET",
                )
            }
            Utility::Reset(Some(name)) => (self.set(name, None, false), "RESET"),
            Utility::Reset(None) => (session.variables().settings.reset_all(), "RESET"),
            Utility::SetConstraints { names, deferred } => (
                self.set_constraints(names.as_deref(), *deferred).await,
                "SET CONSTRAINTS",
            ),
            Utility::Close(Some(name)) => (session.variables().cursors.close(name), "CLOSE CURSOR"),
            Utility::Close(None) => {
                session.variables().cursors.close_since(0);
                (Ok(()), "CLOSE CURSOR ALL")
            }
            Utility::Lock { tables, mode, wait } => {
                (self.lock_tables(tables, *mode, *wait).await, "LOCK TABLE")
            }
            Utility::Notify { channel, payload } => {
                (self.context().send_notification(channel, payload), "NOTIFY")
            }
            Utility::Listen(channel) => (
                self.context()
                    .signal_at_commit(Signal::Listen(channel.clone())),
                "LISTEN",
            ),
            Utility::Unlisten(channel) => (
                self.context()
                    .signal_at_commit(Signal::Unlisten(channel.clone())),
                "UNLISTEN",
            ),
            Utility::DiscardSequences => {
                session.variables().sequence_values = Arc::default();
                (Ok(()), "DISCARD SEQUENCES")
            }
            // A plan is dropped whenever it is out of date.
            Utility::DiscardPlans => (Ok(()), "DISCARD PLANS"),
            Utility::Show(name) => return self.show(name.as_deref()),
            Utility::Fetch {
                cursor,
                direction,
                returns_rows,
            } => {
                let Fetched {
                    columns,
                    count,
                    rows,
                } = self.fetch(cursor, *direction, *returns_rows).await?;
                let moved = Tag {
                    command: "MOVE",
                    rows: Some(count),
                };
                return Ok(if *returns_rows {
                    Outcome::Rows {
                        columns,
                        rows: Rows::Ready(rows),
                        command: "FETCH",
                    }
                } else {
                    Outcome::Done(moved)
                });
            }
            _ => bail!(
                FEATURE_NOT_SUPPORTED,
                "this statement is not supported in a routine"
            ),
        };
        result.map(|()| Outcome::done(tag))
    }

    fn show(&self, name: Option<&str>) -> Result<Outcome> {
        let settings = self.session.settings();
        let rows = match name {
            Some(name) => vec![vec![settings.get(name)?.into()]],
            None => settings
                .all()
                .map(|(name, value)| vec![name.into(), value.into(), "".into()])
                .collect(),
        };
        Ok(Outcome::Rows {
            columns: show_columns(name),
            rows: Rows::Ready(rows),
            command: "SHOW",
        })
    }

    async fn set_constraints(&mut self, names: Option<&[Name]>, deferred: bool) -> Result<()> {
        let mut constraints: Option<Vec<Oid>> = None;
        for name in names.unwrap_or_default() {
            self.refresh_catalog().await?;
            constraints.get_or_insert_default().extend(find_constraints(
                &self.context(),
                name,
                deferred,
            )?);
        }
        self.session
            .variables()
            .deferred
            .set_timing(constraints, deferred);
        if deferred {
            Ok(())
        } else {
            verify_deferred(&self.context()).await
        }
    }

    async fn lock_tables(&self, names: &[Name], mode: LockMode, wait: LockWait) -> Result<()> {
        // The transaction's snapshot is taken after the wait.
        let (context, mut keys) = (self.with_latest_catalog().await?.context(), Vec::new());
        for name in names {
            let table = context.require_relation(name)?;
            ensure!(
                ObjectKind::of(&table) == ObjectKind::Table,
                FEATURE_NOT_SUPPORTED,
                "LOCK TABLE on \"{name}\", which is not a table, is not supported"
            );
            let privileges = [
                Privilege::Select,
                Privilege::Insert,
                Privilege::Update,
                Privilege::Delete,
                Privilege::Truncate,
            ];
            context.require_privilege(
                &table,
                if mode == LockMode::KeyShare {
                    &privileges
                } else {
                    &privileges[2..]
                },
            )?;
            if mode != LockMode::KeyShare {
                context.require_writable("LOCK TABLE")?;
            }
            keys.extend(
                context
                    .catalog()
                    .family(table.oid)
                    .into_iter()
                    .flat_map(|oid| context.catalog().lock_keys(oid)),
            );
        }
        let locked = context.transaction().lock_tables(&keys, mode, wait).await?;
        let mut records = keys
            .iter()
            .zip(locked)
            .filter(|(key, _)| key.starts_with(&layout::CATALOG.to_be_bytes()));
        if records.any(|(_, record)| record.value.is_none()) {
            Err(restart())
        } else {
            Ok(())
        }
    }
}

/// The constraints with this name in the first schema that has any.
fn find_constraints(context: &Context, name: &Name, must_be_deferrable: bool) -> Result<Vec<Oid>> {
    for schema in context.searched_schemas(name.schema.as_deref()) {
        let (mut found, objects) = (Vec::new(), context.catalog().objects());
        let namesakes = context.catalog().find(&Property::Name(name.name.clone()));
        let holders: BTreeSet<_> = namesakes
            .map(|oid| {
                objects
                    .get(oid)
                    .and_then(|trigger| trigger.relation)
                    .unwrap_or(oid)
            })
            .collect();
        for table in holders
            .into_iter()
            .filter_map(|oid| context.catalog().table(oid))
            .filter(|table| table.schema == schema)
        {
            let keys = table
                .constraints
                .iter()
                .filter(|constraint| constraint.name == name.name)
                .map(|constraint| match &constraint.kind {
                    ConstraintKind::ForeignKey(key) => (constraint.oid, key.deferrable),
                    _ => (
                        constraint.oid,
                        constraint.index().is_some_and(|index| {
                            objects.index_options(table.oid, index).deferral.is_some()
                        }),
                    ),
                });
            for constraint in table
                .constraints
                .iter()
                .filter(|constraint| constraint.name == name.name)
            {
                let partitions = context
                    .catalog()
                    .family(table.oid)
                    .into_iter()
                    .skip(1)
                    .filter_map(|oid| context.catalog().table(oid));
                found.extend(partitions.filter_map(|own| {
                    Some(
                        crate::catalog::inheritance::inherited_constraint(
                            context.catalog(),
                            table,
                            constraint,
                            own,
                        )?
                        .oid,
                    )
                }));
            }
            let triggers = objects
                .of_relation(table.oid)
                .filter(|object| object.name == name.name);
            for (oid, is_deferrable) in
                keys.chain(triggers.filter_map(|object| {
                    Some((object.oid, object.trigger()?.constraint?.deferrable))
                }))
            {
                ensure!(
                    is_deferrable || !must_be_deferrable,
                    WRONG_OBJECT_TYPE,
                    "constraint \"{name}\" is not deferrable"
                );
                found.push(oid);
            }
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
        None => ["name", "setting", "description"]
            .into_iter()
            .enumerate()
            .map(|(id, name)| Field::new(id, name, Type::Text))
            .collect(),
    }
}
