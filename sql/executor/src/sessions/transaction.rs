//! Transaction blocks, implicit transactions and savepoints.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use sql_planner::metadata::Oid;
use sql_types::Result;

use super::{Session, Source};
use crate::catalog::Catalog;
use crate::evaluation::session_state::modes::ModeLimits;
use crate::evaluation::session_state::{Mark, Status};
use crate::evaluation::{Context, Scope};
use crate::foundation::lock;
use crate::foundation::offload::{block_on, leave_io_thread};
use crate::statements::ddl;
use crate::statements::outcome::Outcome;
use crate::statements::routines::Control;
use crate::syntax::{Statement, TransactionControl};

const SAVEPOINTS_MAX: usize = 100_000;

pub(super) struct OpenTransaction {
    /// `Idle` for an implicit transaction, which ends at the next sync.
    status: Status,
    /// Tables that DDL cannot change before the transaction ends.
    pub(super) guarded: BTreeSet<Oid>,
    start: Checkpoint,
    savepoints: Vec<Savepoint>,
}

/// The session state that a rollback restores.
#[derive(Clone)]
struct Checkpoint {
    variables: Mark,
    catalog: Arc<Catalog>,
}

#[derive(Clone)]
struct Savepoint {
    name: String,
    storage: sql_storage::Savepoint,
    session: Checkpoint,
    guarded: BTreeSet<Oid>,
}

impl Session {
    /// Whether a transaction block is open.
    pub fn status(&self) -> Status {
        self.open.as_ref().map_or(Status::Idle, |open| open.status)
    }

    /// Commits the implicit transaction, if there is one.
    pub async fn sync(&mut self) -> Result<()> {
        let has_run_statement = self.open.is_some();
        if self.status() != Status::Idle {
            self.scope.transaction.release_snapshot();
        }
        let result = if self.open.is_some() && self.status() == Status::Idle {
            self.commit().await
        } else {
            Ok(())
        };
        // Drivers drop a warning that arrives while they connect.
        if has_run_statement && self.scope.session.database.store.is_distributed() {
            self.warn_of_splits().await;
        }
        let session = &self.scope.session;
        if session.variables().locks.are_lost() {
            session
                .events
                .end("its advisory locks were lost in a failover or restart");
        }
        let mut activity = lock(&session.activity);
        if activity.idle.replace(self.status()).is_none() {
            activity.state_change = sql_types::now();
        }
        result
    }

    /// Reacts to an error: rolls an implicit transaction back, or marks the block as failed.
    pub async fn fail(&mut self) {
        leave_io_thread().await;
        match self.status() {
            Status::Idle => self.close().await,
            Status::Failed => {}
            Status::InTransaction => {
                self.open().status = Status::Failed;
                // Locks are released now, so that the other side of a deadlock does not wait for
                // this client.
                if let Some(savepoint) = self
                    .open()
                    .savepoints
                    .last()
                    .map(|savepoint| savepoint.storage)
                {
                    // ROLLBACK TO repeats the request and reports its failure.
                    _ = self.scope.transaction.rollback_to(&savepoint).await;
                } else {
                    self.scope.transaction.rollback().await;
                }
            }
        }
    }

    /// Rolls back the open transaction, if there is one.
    pub(super) async fn close(&mut self) {
        if let Some(open) = self.open.take() {
            if self.scope.transaction.is_large() {
                leave_io_thread().await;
            }
            self.scope.transaction.rollback().await;
            self.restore(open.start);
            self.scope
                .session
                .database
                .counters
                .rollbacks
                .fetch_add(1, Ordering::Relaxed);
            let irreversible_changes =
                std::mem::take(&mut self.scope.session.variables().irreversible_changes);
            for change in irreversible_changes {
                self.scope.session.notify(
                    "WARNING",
                    error!(FEATURE_NOT_SUPPORTED, "the rollback did not undo {change}"),
                );
            }
            self.end_transaction().await;
        }
    }

    /// The context of work that the server does in the user's name, in a transaction that the
    /// caller ends.
    pub(crate) async fn background_context(
        &self,
        transaction: sql_storage::Transaction,
    ) -> Result<Arc<Context>> {
        let session = &self.scope.session;
        let identity = self.environment().borrowed_identity(&session.user.name);
        session.variables().settings.set_identity(identity, false)?;
        let interrupt = session
            .canceller
            .start_statement(session.settings().statement_timeout);
        let mut scope = Scope {
            transaction,
            interrupt,
            ..self.scope.clone()
        };
        scope.transaction.limit_writes(&scope.memory);
        scope.refresh_catalog().await.map(|()| scope.context())
    }

    /// The current transaction, which this starts if necessary.
    pub(super) fn open(&mut self) -> &mut OpenTransaction {
        let Self { open, scope, .. } = self;
        open.get_or_insert_with(|| {
            let start = Checkpoint::new(scope);
            scope.transaction = scope
                .session
                .database
                .store
                .begin(start.variables.settings.current.isolation);
            lock(&scope.session.activity).transaction = Some(scope.transaction.clone());
            scope.transaction_time = scope.statement_time;
            OpenTransaction {
                status: Status::Idle,
                guarded: BTreeSet::new(),
                start,
                savepoints: Vec::new(),
            }
        })
    }

    pub(super) fn start_statement(&mut self, source: &Source, query: &str) -> Result<()> {
        let settings = self.scope.session.settings();
        let memory = &self.scope.session.memory;
        self.scope.memory = memory.sibling(memory.limit(), source.text.budget.bytes());
        self.scope.types.clear_unless_shared();
        self.scope.statement_time = sql_types::now();
        self.scope.interrupt = self
            .scope
            .session
            .canceller
            .start_statement(settings.statement_timeout);
        self.scope.session.variables().start_statement();
        self.open();
        lock(&self.scope.session.activity).start(
            query,
            self.scope.statement_time,
            self.scope.transaction_time,
        );
        if self.open().status == Status::Failed {
            let recovers = matches!(
                source.statement,
                Statement::Empty
                    | Statement::Transaction(
                        TransactionControl::End { .. } | TransactionControl::RollbackTo(_)
                    )
            );
            ensure!(
                recovers,
                IN_FAILED_SQL_TRANSACTION,
                "current transaction is aborted, commands ignored until end of transaction block"
            );
            return Ok(());
        }
        self.scope
            .session
            .variables()
            .mode_limits
            .note_statement(&source.statement);
        self.scope
            .transaction
            .set_lock_timeout(settings.lock_timeout);
        self.scope.transaction.set_programs(settings.uses_programs);
        self.scope.transaction.start_statement();
        self.scope.transaction.limit_writes(&self.scope.memory);
        Ok(())
    }

    pub(super) async fn control_transaction(
        &mut self,
        control: &TransactionControl,
    ) -> Result<Outcome> {
        Ok(Outcome::done(match control {
            TransactionControl::Begin(modes, tag) => {
                if std::mem::replace(&mut self.open().status, Status::InTransaction) != Status::Idle
                {
                    self.scope.session.notify(
                        "WARNING",
                        error!(
                            ACTIVE_SQL_TRANSACTION,
                            "there is already a transaction in progress"
                        ),
                    );
                }
                modes
                    .iter()
                    .try_for_each(|(name, value)| self.scope.set(name, value.as_deref(), true))?;
                tag
            }
            TransactionControl::End { commit, chain } => self.end_block(*commit, *chain).await?,
            TransactionControl::Concurrently(statement, tag) => {
                self.require_no_block(&format!("{tag} CONCURRENTLY"))?;
                leave_io_thread().await;
                // A position would have to be converted with the statement's text.
                Box::pin(ddl::run_concurrently(&self.scope, statement, tag))
                    .await
                    .map_err(|mut error| {
                        error.position = None;
                        error
                    })?;
                tag
            }
            TransactionControl::Savepoint(name) => {
                self.require_block("SAVEPOINT")?;
                ensure!(
                    self.open().savepoints.len() < SAVEPOINTS_MAX,
                    PROGRAM_LIMIT_EXCEEDED,
                    "at most {SAVEPOINTS_MAX} savepoints can be open"
                );
                let storage = self.scope.transaction.savepoint();
                let session = Checkpoint::new(&self.scope);
                let open = self.open();
                open.savepoints.push(Savepoint {
                    name: name.clone(),
                    storage,
                    session,
                    guarded: open.guarded.clone(),
                });
                self.scope.session.variables().mode_limits.has_savepoint = true;
                "SAVEPOINT"
            }
            TransactionControl::Release(name) => {
                let position = self.find_savepoint(name, "RELEASE SAVEPOINT")?;
                // The access mode belongs to the savepoint, unlike other settings.
                let before = self.open().savepoints[position]
                    .session
                    .variables
                    .settings
                    .current
                    .clone();
                self.scope
                    .session
                    .variables()
                    .settings
                    .copy_transaction_modes(&before)?;
                self.open().savepoints.truncate(position);
                self.scope.session.variables().mode_limits.has_savepoint = position > 0;
                "RELEASE"
            }
            TransactionControl::RollbackTo(name) => {
                let position = self.find_savepoint(name, "ROLLBACK TO SAVEPOINT")?;
                self.open().savepoints.truncate(position + 1);
                let savepoint = self.open().savepoints[position].clone();
                self.scope
                    .transaction
                    .rollback_to(&savepoint.storage)
                    .await?;
                self.restore(savepoint.session);

                let open = self.open();
                open.guarded = savepoint.guarded;
                open.status = Status::InTransaction;
                self.scope
                    .transaction
                    .set_isolation(self.scope.session.settings().isolation)?;
                "ROLLBACK"
            }
        }))
    }

    async fn end_block(&mut self, commit: bool, chain: bool) -> Result<&'static str> {
        if chain {
            self.require_block("AND CHAIN")?;
        } else if self.status() == Status::Idle {
            self.scope.session.notify(
                "WARNING",
                error!(
                    NO_ACTIVE_SQL_TRANSACTION,
                    "there is no transaction in progress"
                ),
            );
        }
        let modes = self.scope.session.settings();
        let commit = commit && self.status() != Status::Failed;
        if commit {
            self.commit().await?
        } else {
            self.close().await
        }
        if chain {
            self.scope
                .session
                .variables()
                .settings
                .copy_transaction_modes(&modes)?;
            self.open().status = Status::InTransaction;
        }
        Ok(if commit { "COMMIT" } else { "ROLLBACK" })
    }

    /// Lets a procedure or `DO` block end the transaction, unless that belongs to a block or to
    /// several statements.
    pub(super) fn control(&mut self) -> Option<&mut dyn Control> {
        (self.status() == Status::Idle && !self.in_batch).then_some(self)
    }

    /// Resets what lasts for one transaction, after a commit or a rollback.
    pub(super) async fn end_transaction(&mut self) {
        self.open = None;
        // After committed DDL this is outdated, which the next statement notices like any other
        // session.
        self.scope.catalog = self.scope.catalog.committed().clone();
        let session = &self.scope.session;
        let released = {
            let mut variables = session.variables();
            variables.cursors.end_transaction();
            variables.settings.end_transaction();
            variables.deferred = Default::default();
            variables.transaction_id = None;
            variables.exported_snapshots.clear();
            variables.mode_limits = ModeLimits::default();
            variables.locks.end_transaction();
            variables.irreversible_changes.clear();
            variables.locks.take_released()
        };
        for holder in released {
            Box::pin(holder.rollback()).await;
        }
        let mut activity = lock(&session.activity);
        activity.transaction = None;
        activity.transaction_start = None;
    }

    fn restore(&mut self, checkpoint: Checkpoint) {
        self.scope.session.variables().restore(checkpoint.variables);
        // Without DDL of its own, the session keeps its catalog, which may be newer.
        if !Arc::ptr_eq(&self.scope.catalog, self.scope.catalog.committed()) {
            self.scope.catalog = checkpoint.catalog;
        }
    }

    fn find_savepoint(&mut self, name: &str, command: &str) -> Result<usize> {
        self.require_block(command)?;
        let position = self
            .open()
            .savepoints
            .iter()
            .rposition(|savepoint| savepoint.name == name);
        position.ok_or_else(|| {
            error!(
                INVALID_SAVEPOINT_SPECIFICATION,
                "savepoint \"{name}\" does not exist"
            )
        })
    }

    pub(super) fn require_block(&self, command: &str) -> Result<()> {
        ensure!(
            self.status() != Status::Idle,
            NO_ACTIVE_SQL_TRANSACTION,
            "{command} can only be used in transaction blocks"
        );
        Ok(())
    }

    pub(super) fn require_no_block(&self, command: &str) -> Result<()> {
        ensure!(
            self.status() == Status::Idle && !self.in_batch,
            ACTIVE_SQL_TRANSACTION,
            "{command} cannot run inside a transaction block"
        );
        Ok(())
    }
}

impl Control for Session {
    fn end(&mut self, commit: bool, chain: bool) -> Result<Scope> {
        let modes = self.scope.session.settings();
        self.adopt_changes();
        let result = if commit {
            block_on(self.commit())
        } else {
            block_on(async {
                self.close().await;
                Ok(())
            })
        };
        if chain {
            self.scope
                .session
                .variables()
                .settings
                .copy_transaction_modes(&modes)?;
        }
        self.open();
        self.scope.transaction_time = sql_types::now();
        self.scope.transaction.set_lock_timeout(modes.lock_timeout);
        self.scope.transaction.limit_writes(&self.scope.memory);
        result.map(|()| self.scope.clone())
    }
}

impl Checkpoint {
    fn new(scope: &Scope) -> Self {
        Self {
            variables: scope.session.variables().mark(),
            catalog: scope.catalog.clone(),
        }
    }
}
