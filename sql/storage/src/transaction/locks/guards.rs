//! Guards. A *guard* is a shared lock on a table's descriptor, which keeps DDL away from the table.
//!
//! A guard needs no round trip of its own. It is *pending* until the next lock request carries it,
//! and a read or the end of the statement sends one if none has. From then on it is *held*.

use super::request::KeyReply;
use super::{LockMode, LockWait};
use crate::link::serialization_failure;
use crate::transaction::{State, stale_catalog};
use crate::{Isolation, Place, Transaction};
use bytes::Bytes;
use sql_types::Result;

impl Transaction {
    /// Takes a `KeyShare` lock on a table's descriptor with the next request, which fails if the
    /// descriptor changed after the snapshot.
    pub fn guard(&self, key: Bytes) {
        self.guard_in(Place::HOME, key);
    }

    /// Like [`Transaction::guard`], on the descriptor's [mirror](Place::mirror). DDL locks all
    /// mirrors, so one guard is enough, and a second could deadlock with it. The last store named
    /// before the request applies.
    #[doc(hidden)]
    pub fn guard_in(&self, place: Place, key: Bytes) {
        let state = &mut *self.state();
        let pending = state
            .pending_guards
            .iter_mut()
            .find(|(_, pending)| *pending == key);
        if let Some((pending_place, _)) = pending {
            debug_assert!(
                !state.held_guards.contains_key(&key),
                "a table has one guard"
            );
            *pending_place = place;
        } else if !state.held_guards.contains_key(&key) {
            state.pending_guards.push((place, key));
        }
    }

    /// The descriptors on which [`Transaction::guard`] holds a lock.
    #[doc(hidden)]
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
}

impl State {
    /// Records that a store has granted a pending guard. Fails if DDL has changed the table since
    /// the snapshot, because the statement was planned for the old definition.
    pub(super) fn accept_guard(&mut self, key: Bytes, reply: &KeyReply) -> Result<()> {
        if reply.locked.changed {
            // Planning again helps only if it comes with a new snapshot.
            return Err(if self.isolation == Isolation::ReadCommitted {
                stale_catalog()
            } else {
                serialization_failure("the table's definition changed")
            });
        }
        self.hold_guard(key);
        Ok(())
    }

    pub(in crate::transaction) fn hold_guard(&mut self, key: Bytes) {
        self.pending_guards.retain(|(_, pending)| *pending != key);
        self.held_guards.insert(key, self.savepoints);
    }
}
