//! The state of connection migration that all cores share.
//!
//! A query about clients, such as `CLIENT KILL`, reaches each core at a different time, and must
//! not miss a connection that moves in between. No connection therefore departs while such a query
//! is pending, and a core adopts its arrivals before it answers. A departure checks for queries and
//! adds its arrival under the lock that adoption takes, so one of the two rules always applies.

use super::transfer::Transfer;
use crate::condition::Condition;
use base::slot_map::CoreId;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub(crate) struct SharedMigration {
    destinations: Box<[Arc<Destination>]>,
    directory: Mutex<Directory>,
    /// Held by the pending queries about clients.
    queries: Condition,
}

/// What other cores know of a core.
#[derive(Default)]
#[repr(align(128))]
pub(super) struct Destination {
    has_arrivals: AtomicBool,
    /// How many more connections it accepts before its next periodic tick.
    openings: AtomicU32,
}

#[derive(Default)]
struct Directory {
    in_transit: Vec<(CoreId, Transfer)>,
    /// By client ID, the connections that are not on their original core.
    moved: HashMap<u64, CoreId>,
    moves_total: u64,
}

impl Destination {
    #[inline]
    pub(super) fn has_arrivals(&self) -> bool {
        self.has_arrivals.load(Ordering::Acquire)
    }

    pub(super) fn set_openings(&self, count: u32) {
        self.openings.store(count, Ordering::Relaxed);
    }

    pub(super) fn has_openings(&self) -> bool {
        self.openings.load(Ordering::Relaxed) > 0
    }

    pub(super) fn take_opening(&self) -> bool {
        let take = |count: u32| count.checked_sub(1);
        self.openings
            .try_update(Ordering::Relaxed, Ordering::Relaxed, take)
            .is_ok()
    }
}

impl SharedMigration {
    pub(crate) fn new(core_count: u16) -> SharedMigration {
        SharedMigration {
            destinations: (0..core_count).map(|_| Arc::default()).collect(),
            directory: Mutex::default(),
            queries: Condition::default(),
        }
    }

    pub(super) fn destination(&self, core: CoreId) -> &Arc<Destination> {
        &self.destinations[usize::from(core.0)]
    }

    fn directory(&self) -> MutexGuard<'_, Directory> {
        self.directory
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// The core that accepted a connection. See `Clients::next_id`.
    pub(super) fn original_core(&self, client_id: u64) -> CoreId {
        CoreId((client_id.wrapping_sub(1) % self.destinations.len() as u64) as u16)
    }

    /// Keeps all connections on their cores until the result is dropped.
    pub(crate) fn hold(&self) -> Condition {
        self.queries.clone()
    }

    /// The core that has this client, if it exists. It stays there until the hold is dropped.
    pub(crate) fn locate(&self, client_id: u64) -> (CoreId, Condition) {
        let hold = self.hold();
        let moved = self.directory().moved.get(&client_id).copied();
        (moved.unwrap_or_else(|| self.original_core(client_id)), hold)
    }

    /// Call when `core` closes a connection.
    pub(crate) fn forget(&self, client_id: u64, core: CoreId) {
        if self.original_core(client_id) != core {
            self.directory().moved.remove(&client_id);
        }
    }

    /// How many times a connection has moved.
    pub(crate) fn moves_total(&self) -> u64 {
        self.directory().moves_total
    }

    /// Sends the connection that `detach` returns to the core `to`. Returns whether there was one.
    /// `detach` is not called while connections are held.
    pub(super) fn send(&self, to: CoreId, detach: impl FnOnce() -> Option<Transfer>) -> bool {
        let mut directory = self.directory();
        if self.queries.is_held() {
            return false;
        }
        let Some(transfer) = detach() else {
            return false;
        };
        let client_id = transfer.client_id();
        if self.original_core(client_id) == to {
            directory.moved.remove(&client_id);
        } else {
            directory.moved.insert(client_id, to);
        }
        directory.moves_total += 1;
        directory.in_transit.push((to, transfer));
        self.destination(to)
            .has_arrivals
            .store(true, Ordering::Release);
        true
    }

    /// Takes the connections that were sent to `core`.
    pub(super) fn receive(&self, core: CoreId) -> Vec<Transfer> {
        let mut directory = self.directory();
        self.destination(core)
            .has_arrivals
            .store(false, Ordering::Release);
        directory
            .in_transit
            .extract_if(.., |(to, _)| *to == core)
            .map(|(_, transfer)| transfer)
            .collect()
    }
}
