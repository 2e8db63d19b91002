//! Savepoints. Returning to one discards the later writes here, and releases the later locks in the
//! stores.
//!
//! Savepoints are numbered from 1. Each lock request carries the number of the newest, which the
//! store records with the lock.

use super::Transaction;
use crate::link::serialization_failure;
use crate::write_buffer::Mark;
use sql_types::{Error, Result, sqlstate};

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
        self.state().writes.roll_back(savepoint.writes)?;
        self.state().forget_checks();
        self.release_locks(savepoint.number).await
    }

    /// Marks the point after which [`Transaction::release_locks`] releases.
    pub fn lock_mark(&self) -> u64 {
        let mut state = self.state();
        state.savepoints += 1;
        state.savepoints
    }

    /// Releases the locks taken since the mark. What was written under them must have been
    /// discarded.
    pub async fn release_locks(&self, mark: u64) -> Result<()> {
        let (unreleased, mark) = {
            let mut state = self.state();
            state
                .held_guards
                .retain(|_, taken_after| *taken_after < mark);
            let mark = self.0.database.readers().release_since(state.number, mark);
            let unreleased = state.unreleased();
            if unreleased.is_empty() {
                return Ok(());
            }
            // Counted before the request, so that it stays counted if this future is dropped.
            state.unanswered_releases += 1;
            (unreleased, mark)
        };
        match self.0.database.release_since(unreleased, mark).await {
            Ok(()) => {
                self.state().unanswered_releases -= 1;
                Ok(())
            }
            // That code is for a commit with an unknown outcome. This transaction is known not to
            // commit any write.
            Err(error) if error.code == sqlstate::TRANSACTION_RESOLUTION_UNKNOWN => {
                Err(locks_in_doubt())
            }
            Err(error) => Err(error),
        }
    }
}

pub(super) fn locks_in_doubt() -> Error {
    serialization_failure("a rollback to a savepoint was interrupted")
}
