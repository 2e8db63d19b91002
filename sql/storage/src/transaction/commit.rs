//! Savepoints, commit and rollback.

use super::Transaction;
use crate::Place;
use crate::link::{Delivery, serialization_failure};
use crate::resp::Args;
use crate::store::Position;
use crate::write_buffer::{CommitHook, Mark, Operation, WriteBuffer};
use sql_types::{Error, Result, sqlstate};
use std::mem::take;
use std::time::Duration;

/// Without a leader a rollback does not wait longer, because the lease releases its locks anyway.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a commit that waits in its hook looks for a cancellation.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Fails if the commit is cancelled.
pub(super) type Check<'a> = &'a (dyn Fn() -> Result<()> + Sync);

/// A point to roll back to, any number of times.
#[derive(Clone, Copy, Debug)]
pub struct Savepoint {
    number: u64,
    writes: Mark,
}

impl Transaction {
    /// Publishes the writes so far and marks this point.
    pub fn savepoint(&self) -> Savepoint {
        let mut state = self.state();
        state.savepoints += 1;
        Savepoint {
            number: state.savepoints,
            writes: state.writes.savepoint(),
        }
    }

    /// Discards the later writes and releases the later locks.
    pub async fn rollback_to(&self, savepoint: &Savepoint) -> Result<()> {
        self.state().writes.roll_back(savepoint.writes);
        self.state().forget_checks();
        self.release_since(savepoint.number).await
    }

    pub(super) async fn release_since(&self, savepoint: u64) -> Result<()> {
        let positions = {
            let mut state = self.state();
            state.held_guards.retain(|_, taken| *taken < savepoint);
            let positions = state.unreleased();
            if positions.is_empty() {
                return Ok(());
            }
            state.unanswered_releases += 1;
            positions
        };
        let released = self.0.database.release(positions, savepoint).await;
        released.map_err(|error| {
            if error.code == sqlstate::TRANSACTION_RESOLUTION_UNKNOWN {
                locks_in_doubt()
            } else {
                error
            }
        })?;
        self.state().unanswered_releases -= 1;
        Ok(())
    }

    /// Commits atomically. The transaction ends even on failure, unless
    /// [`Transaction::finish_statement`] fails.
    /// With SQLSTATE 08007 the outcome is unknown; any other error means that nothing was written.
    pub async fn commit(&self) -> Result<()> {
        self.commit_unless(&|| Ok(())).await
    }

    /// Like [`Transaction::commit`], but rolls back if `check` fails while a large transaction is
    /// still being sent.
    #[doc(hidden)]
    pub async fn commit_unless(&self, check: &(dyn Fn() -> Result<()> + Sync)) -> Result<()> {
        self.finish_statement().await?;
        let hook = self.open_state()?.writes.take_hook();
        if let Some(hook) = hook
            && let Err(error) = Box::pin(self.run_hook(hook, check)).await
        {
            self.rollback().await;
            return Err(error);
        }
        let writes = take(&mut self.open_state()?.writes);
        let result = if !writes.is_empty() {
            Box::pin(self.write(writes, check)).await
        } else if self.state().used_sequence {
            self.sync(Place::HOME, self.position_in(Place::HOME)).await
        } else {
            Ok(())
        };
        self.rollback().await;
        result
    }

    /// Like [`Transaction::change_catalog`]. The commit first runs `hook`, which may read, lock and
    /// write.
    #[doc(hidden)]
    pub fn change_catalog_with(&self, hook: CommitHook) {
        self.change_catalog();
        self.state()
            .writes
            .change_schema(Operation::BeforeCommit(hook));
    }

    async fn run_hook(&self, hook: CommitHook, check: Check<'_>) -> Result<()> {
        let mut running = hook(self);
        loop {
            match tokio::time::timeout(CHECK_INTERVAL, &mut running).await {
                Ok(result) => return result,
                Err(_) => check()?,
            }
        }
    }

    /// Ends the transaction and releases its locks.
    pub async fn rollback(&self) {
        let positions = {
            let mut state = self.state();
            state.writes = WriteBuffer::default();
            self.0.database.end(state.number);
            if std::mem::replace(&mut state.is_finished, true) {
                Vec::new()
            } else {
                state.unreleased()
            }
        };
        if !positions.is_empty() {
            _ = Box::pin(tokio::time::timeout(
                RELEASE_TIMEOUT,
                self.0.database.release(positions, 0),
            ))
            .await;
        }
    }

    pub(super) async fn sync(&self, place: Place, position: Position) -> Result<()> {
        let position = Position {
            snapshot: 0,
            ..position
        };
        Box::pin(self.0.database.call(
            place,
            "SQL.SYNC",
            position,
            &Args::default(),
            Delivery::Exclusive,
        ))
        .await
        .map(drop)
    }
}

pub(super) fn locks_in_doubt() -> Error {
    serialization_failure("a rollback to a savepoint was interrupted")
}
