//! Locks on the descriptors of tables. A *guard* is one that keeps DDL away from a table that a
//! statement uses: `ROW EXCLUSIVE` for a writer, and `ROW SHARE` for one that only locks rows.
//!
//! A guard needs no round trip of its own. It is *pending* until the next lock request carries it,
//! and a read or the end of the statement sends one if none has. From then on it is *held*.

use super::request::Policy;
use super::{LockMode, LockWait, Locked};
use crate::link::serialization_failure;
use crate::transaction::{State, stale_catalog};
use crate::{Isolation, Place, TableMode, Transaction};
use bytes::Bytes;
use futures::future::BoxFuture;
use sql_types::Result;
use std::sync::Arc;

impl Transaction {
    /// Takes a writer's lock on a table's descriptor with the next request, which fails if the
    /// descriptor changed after the snapshot.
    pub fn guard(&self, key: Bytes) {
        self.guard_in(Place::HOME, key);
    }

    /// Like [`Transaction::guard`], on the descriptor's [mirror](Place::mirror). DDL locks all
    /// mirrors, so one guard is enough, and a second could deadlock with it. The last store named
    /// before the request applies.
    pub fn guard_in(&self, mut place: Place, key: Bytes) {
        let state = &mut *self.state();
        // Where the weaker lock is held, the stronger one goes ahead of any DDL that waits for it.
        if let Some(first_place) = state.locker_guards.remove(&key)
            && state.held_guards.remove(&key).is_some()
        {
            place = first_place;
        }
        state.add_guard(place, key);
    }

    /// Like [`Transaction::guard_in`], for a statement that locks rows and does not write them.
    pub fn guard_for_locking_in(&self, place: Place, key: Bytes) {
        let state = &mut *self.state();
        if state.held_guards.contains_key(&key) {
            return;
        }
        let is_pending = state.pending_guards.iter().any(|(_, own)| *own == key);
        let is_writer = is_pending && !state.locker_guards.contains_key(&key);
        if !is_writer {
            state.locker_guards.insert(key.clone(), place);
        }
        state.add_guard(place, key);
    }

    /// Whether the table's guard is one of [`Transaction::guard_for_locking_in`].
    pub fn is_guarded_for_locking(&self, key: &Bytes) -> bool {
        self.state().locker_guards.contains_key(key)
    }

    /// Above READ COMMITTED, a guard fails if its descriptor has changed since the snapshot. With
    /// this, it does so only if `is_harmless` returns false. That must not use this transaction.
    pub fn check_changed_guards_with(
        &self,
        is_harmless: impl Fn(Bytes) -> BoxFuture<'static, Result<bool>> + Send + Sync + 'static,
    ) {
        self.state().guard_check = Some(Arc::new(is_harmless));
    }

    /// Like [`Transaction::lock_keys`], in a table mode.
    pub async fn lock_descriptors(
        &self,
        keys: &[Bytes],
        mode: TableMode,
        wait: LockWait,
    ) -> Result<Vec<Locked>> {
        let replies = self
            .request_locks(keys, &|_| Policy::Table(mode, wait))
            .await?;
        Ok(self.with_own_writes(keys, replies))
    }

    /// Like [`Transaction::lock_descriptors`], but a transaction without a snapshot stays without
    /// one.
    pub async fn lock_tables(
        &self,
        keys: &[Bytes],
        mode: TableMode,
        wait: LockWait,
    ) -> Result<Vec<Locked>> {
        let had_snapshot = self.state().catalog_version.is_some();
        let locked = self.lock_descriptors(keys, mode, wait).await?;
        // As in PostgreSQL, the first query after `LOCK TABLE` sees what the lock has waited for.
        if !had_snapshot {
            let mut state = self.state();
            state.snapshot = 0;
            state.catalog_version = None;
        }
        Ok(locked)
    }

    /// The descriptors on which [`Transaction::guard`] holds a lock.
    pub fn guarded_keys(&self) -> Vec<Bytes> {
        self.state().held_guards.keys().cloned().collect()
    }

    /// Sends the pending guards, if there are any.
    pub(in crate::transaction) async fn take_guards(&self) -> Result<()> {
        if !self.state().pending_guards.is_empty() {
            Box::pin(self.lock_keys(&[], LockMode::KeyShare, LockWait::Block)).await?;
        }
        Ok(())
    }

    /// Fails unless the statement can go on although DDL has changed a table since the snapshot.
    pub(super) async fn accept_changed_guard(&self, key: Bytes) -> Result<()> {
        // Planning again helps only if it comes with a new snapshot.
        if self.isolation() == Isolation::ReadCommitted {
            return Err(stale_catalog());
        }
        let check = self.state().guard_check.clone();
        if let Some(is_harmless) = check
            && is_harmless(key).await?
        {
            return Ok(());
        }
        Err(serialization_failure("the table's definition changed"))
    }
}

impl State {
    fn add_guard(&mut self, place: Place, key: Bytes) {
        let mut pending = self.pending_guards.iter_mut();
        if let Some((pending_place, _)) = pending.find(|(_, pending)| *pending == key) {
            debug_assert!(
                !self.held_guards.contains_key(&key),
                "a table has one guard"
            );
            *pending_place = place;
        } else if !self.held_guards.contains_key(&key) {
            self.pending_guards.push((place, key));
        }
    }

    pub(in crate::transaction) fn guard_mode(&self, key: &Bytes) -> TableMode {
        if self.locker_guards.contains_key(key) {
            TableMode::RowShare
        } else {
            TableMode::RowExclusive
        }
    }

    pub(in crate::transaction) fn hold_guard(&mut self, key: Bytes) {
        self.pending_guards.retain(|(_, pending)| *pending != key);
        self.held_guards.insert(key, self.savepoints);
    }
}
