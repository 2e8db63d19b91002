//! The utility statements that only a client can run.

use std::sync::Arc;

use sql_types::{Result, Type, sqlstate};

use super::{Session, Source};
use crate::evaluation::notifications::Signal;
use crate::evaluation::session_state::Status;
use crate::statements::dml::CopyIn;
use crate::statements::outcome::{Outcome, Tag};
use crate::statements::routines;
use crate::statements::utility::run_utility;
use crate::syntax::{Ddl, Destination, Planned, Role, Statement, Utility};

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
            Utility::Lock { .. } if !self.in_batch && self.status() == Status::Idle => {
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
            _ => return run_utility(&mut self.scope, utility).await,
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
