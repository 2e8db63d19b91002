//! Locks the rows that a statement has found in its snapshot.
//!
//! Another transaction may have changed such a row since, perhaps while the lock waited for it. At
//! READ COMMITTED the statement continues with the newest version. At the higher levels the first
//! writer wins, and the statement fails.

use super::request::{KeyReply, Policy};
use super::{LockMode, LockWait};
use crate::{Isolation, KeyRange, Transaction, View};
use bytes::Bytes;
use sql_types::{Error, Result, sqlstate};

/// The newest version of a row, which is now locked.
pub struct LockedRow {
    /// Its key, which another transaction may have changed.
    pub key: Bytes,
    /// Its value.
    pub value: Bytes,
    /// It differs from the version in the snapshot. With `KeyShare`, only a new key counts.
    pub changed: bool,
}

impl Transaction {
    /// Like [`Transaction::lock_keys`]. Above READ COMMITTED, it fails if a row changed after the
    /// snapshot. The simulations use it because their rows need not exist.
    #[cfg(test)]
    pub(crate) async fn lock_rows(
        &self,
        keys: &[Bytes],
        mode: LockMode,
        wait: LockWait,
    ) -> Result<Vec<super::Locked>> {
        if self.isolation() == Isolation::ReadCommitted {
            return self.lock_keys(keys, mode, wait).await;
        }
        self.snapshot_before_waiting().await?;
        let rows = self.lock_keys(keys, mode, wait).await?;
        let mut state = self.state();
        for (key, row) in keys.iter().zip(&rows) {
            if row.skipped {
                continue;
            }
            if row.changed {
                return Err(concurrent_update());
            }
            state.note_read(View::Statement, || KeyRange::key(key));
        }
        Ok(rows)
    }

    /// Locks the rows that had these keys in the snapshot, wherever they are now. A row that is
    /// gone or skipped is `None` and is not locked. The whole result is `None` if the engine cannot
    /// tell whether a row was deleted or moved.
    /// Above READ COMMITTED, it fails if a row changed after the snapshot.
    pub async fn follow_rows(
        &self,
        keys: &[Bytes],
        mode: LockMode,
        wait: LockWait,
    ) -> Result<Option<Vec<Option<LockedRow>>>> {
        self.snapshot_before_waiting().await?;
        // The store cannot follow a row that an earlier statement of this transaction has written,
        // because it has not seen that. No other transaction can have moved such a row.
        let is_own = keys
            .iter()
            .map(|key| Ok(self.state().writes.get(key, View::Statement)?.is_some()))
            .collect::<Result<Vec<_>>>()?;
        let policy = |index: usize| {
            if is_own[index] {
                Policy::Key(mode, wait)
            } else {
                Policy::Row(mode, wait)
            }
        };
        let replies = self.request_locks(keys, &policy).await?;

        let mut state = self.state();
        let mut rows = Vec::with_capacity(keys.len());
        for ((key, reply), is_own) in keys.iter().zip(replies).zip(is_own) {
            let KeyReply { locked, new_key } = reply;
            let is_absent = locked.value.is_none();
            let may_have_moved = new_key.is_some();

            // A `KeyShare` lock protects only the key, so other changes do not concern it.
            let is_relevant = mode != LockMode::KeyShare || is_absent || may_have_moved;
            let changed = locked.changed && is_relevant;
            if changed && state.isolation != Isolation::ReadCommitted {
                return Err(concurrent_update());
            }
            let is_untraceable = locked.changed && is_absent && may_have_moved;
            // `SKIP LOCKED` does not promise a complete result, so it just leaves the row out.
            if is_untraceable && wait != LockWait::SkipLocked {
                return Ok(None);
            }
            if !locked.skipped {
                state.note_read(View::Statement, || KeyRange::key(key));
            }

            // A buffered write is a newer version of this row, unless the row is gone and the
            // running statement has given its key to another.
            let key = new_key.unwrap_or_else(|| key.clone());
            let is_same_row = !locked.skipped && (is_own || !is_absent);
            let own_write = if is_same_row {
                state.writes.get(&key, View::Latest)?
            } else {
                None
            };
            let changed = changed && own_write.is_none();
            let value = own_write.unwrap_or(locked.value);
            rows.push(value.map(|value| LockedRow {
                key,
                value,
                changed,
            }));
        }
        Ok(Some(rows))
    }

    /// Above READ COMMITTED, as in PostgreSQL, the snapshot is from after any wait for a table and
    /// before any wait for a row.
    async fn snapshot_before_waiting(&self) -> Result<()> {
        if self.isolation() != Isolation::ReadCommitted && self.state().snapshot == 0 {
            self.take_guards().await?;
            self.take_snapshot().await?;
        }
        Ok(())
    }
}

fn concurrent_update() -> Error {
    Error::new(
        sqlstate::SERIALIZATION_FAILURE,
        "could not serialize access due to concurrent update",
    )
}
