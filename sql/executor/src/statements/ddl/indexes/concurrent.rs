//! `CREATE INDEX`, `DROP INDEX` and `REINDEX` with `CONCURRENTLY`. Each step is a transaction of
//! its own.
//!
//! 1. An invalid index is added. This needs the table's lock, so every writer that could miss the
//!    index has ended.
//! 2. [`Backfill`] adds the entries of the existing rows.
//! 3. The index is marked valid, or for `REINDEX`, gives its storage to the index that it replaces.
//!
//! After a failure the new index is dropped. If that fails too, or the process dies, it stays
//! invalid and no query uses it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use sql_planner::metadata::{Oid, Table};
use sql_storage::Isolation;
use sql_types::{Result, sqlstate};

use super::backfill::Backfill;
use super::reindex::targets;
use crate::catalog::Catalog;
use crate::evaluation::Scope;
use crate::evaluation::restart::RESTARTS_MAX;
use crate::foundation::lock;
use crate::foundation::names::is_temporary_schema;
use crate::statements::ddl;
use crate::syntax::{Ddl, IndexCommand, ReindexTarget};

/// Writers queue behind a request for their table's lock. A request therefore gives up after this
/// time, or on rare attempts after up to 2^[`LOCK_WAIT_DOUBLINGS_MAX`] times as long, and pauses
/// for [`PAUSE_FACTOR`] times as long as it waited.
const LOCK_WAIT: Duration = Duration::from_millis(25);
const LOCK_WAIT_DOUBLINGS_MAX: u32 = 6;
const PAUSE_FACTOR: u32 = 4;
/// How long a failed statement tries to drop its index.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The scope's own transaction is not used.
pub(crate) async fn run_concurrently(
    scope: &Scope,
    statement: &Ddl,
    command: &'static str,
) -> Result<()> {
    scope.context().require_writable(command)?;
    let is_unused = scope.transaction.guarded_keys().is_empty()
        && Arc::ptr_eq(&scope.catalog, scope.catalog.committed());
    ensure!(
        is_unused,
        ACTIVE_SQL_TRANSACTION,
        "{command} CONCURRENTLY cannot be executed within a pipeline"
    );
    let steps = Steps {
        scope: scope.with_latest_catalog().await?,
        command,
    };
    let Ddl::Index(IndexCommand::Reindex(target)) = statement else {
        let catalog = steps.change(statement).await?;
        let Ddl::CreateIndex(definition) = statement else {
            return Ok(());
        };
        let table = Scope {
            catalog: catalog.clone(),
            ..scope.clone()
        }
        .context()
        .require_relation(&definition.table)?
        .oid;
        let Some(index) = added_invalid_index(&catalog, table) else {
            return Ok(());
        };
        return steps
            .complete(table, index, IndexCommand::Validate(index))
            .await;
    };
    for (table, old) in targets(&steps.scope.context(), target)? {
        // An invalid index is rebuilt only by name.
        if matches!(target, ReindexTarget::Index(_))
            || !steps
                .scope
                .catalog
                .objects()
                .index_options(table, old)
                .is_invalid
        {
            let catalog = steps
                .change(&Ddl::Index(IndexCommand::AddReplacement(old)))
                .await?;
            if let Some(new) = added_invalid_index(&catalog, table) {
                steps
                    .complete(table, new, IndexCommand::Replace { old, new })
                    .await?;
            }
        }
    }
    Ok(())
}

/// Whether a table's indexes can be built in steps. A temporary table has no other writers.
pub(super) fn supports_concurrent_build(table: &Table) -> bool {
    !is_temporary_schema(&table.schema)
}

/// The invalid index that a table has in a transaction's catalog, and not in the committed one.
fn added_invalid_index(catalog: &Arc<Catalog>, table: Oid) -> Option<Oid> {
    let mut indexes = catalog.table(table)?.indexes.iter().map(|index| index.oid);
    indexes.find(|index| {
        catalog.objects().index_options(table, *index).is_invalid
            && catalog.committed().index(*index).is_none()
    })
}

struct Steps {
    scope: Scope,
    command: &'static str,
}

impl Steps {
    /// Fills an invalid index and applies the last step, or else drops the index.
    async fn complete(&self, table: Oid, index: Oid, last: IndexCommand) -> Result<()> {
        let result = async {
            let mut left = Some(Backfill::new(table, index));
            while let Some(backfill) = &left {
                let timeout = self.scope.session.settings().lock_timeout;
                left = self
                    .transact(timeout, |scope| backfill.clone().advance(scope))
                    .await?;
            }
            self.change(&Ddl::Index(last)).await.map(drop)
        };
        let Err(error) = result.await else {
            return Ok(());
        };
        let interrupt = self
            .scope
            .session
            .canceller
            .start_statement(Some(CLEANUP_TIMEOUT));
        let cleanup = Self {
            scope: Scope {
                interrupt,
                ..self.scope.clone()
            },
            ..*self
        };
        if cleanup
            .change(&Ddl::Index(IndexCommand::Discard(index)))
            .await
            .is_err()
        {
            self.scope.session.notify(
                "WARNING",
                error!(
                    WARNING,
                    "an invalid index is left; drop it or run REINDEX on it"
                ),
            );
        }
        Err(error)
    }

    /// Commits DDL without making writers wait long. Returns its catalog.
    async fn change(&self, statement: &Ddl) -> Result<Arc<Catalog>> {
        let started = Instant::now();
        let limit = self.scope.session.settings().lock_timeout;
        let mut attempt = 0u64;
        let execute = |mut scope: Scope| async move {
            ddl::execute(&mut scope, statement, self.command)
                .await
                .map(|_| scope.catalog)
        };
        loop {
            attempt += 1;
            let wait = LOCK_WAIT * (1 << attempt.trailing_zeros().min(LOCK_WAIT_DOUBLINGS_MAX));
            match self.transact(Some(wait), execute).await {
                Err(error)
                    if error.code == sqlstate::LOCK_NOT_AVAILABLE
                        && limit.is_none_or(|limit| started.elapsed() < limit) => {}
                result => return result,
            }
            let pause = async {
                tokio::time::sleep(wait * PAUSE_FACTOR).await;
                Ok(())
            };
            self.scope.interrupt.run(Box::pin(pause)).await?;
        }
    }

    /// Runs `work` in a new transaction and commits it, again if it conflicts with other DDL.
    async fn transact<T, F: Future<Output = Result<T>>>(
        &self,
        lock_timeout: Option<Duration>,
        work: impl Fn(Scope) -> F,
    ) -> Result<T> {
        let session = &self.scope.session;
        let mut restarts = 0;
        loop {
            self.scope.interrupt.check()?;
            let transaction = session.database.store.begin(Isolation::ReadCommitted);
            transaction.set_lock_timeout(lock_timeout);
            transaction.limit_writes(&self.scope.memory);
            lock(&session.activity).transaction = Some(transaction.clone());
            let scope = Scope {
                transaction: transaction.clone(),
                ..self.scope.clone()
            };
            let result = match self.scope.interrupt.run(Box::pin(work(scope))).await {
                Ok(value) => transaction.commit().await.map(|()| value),
                failure => failure,
            };
            transaction.rollback().await;
            match result {
                Err(error) if restarts < RESTARTS_MAX && error.code.starts_with("40") => {
                    restarts += 1
                }
                result => return result,
            }
        }
    }
}
