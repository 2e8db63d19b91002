//! Tracks the connections of imports that have suspended expiry, so that a killed import cannot
//! leave it suspended.
//!
//! An import suspends expiry by moving expiry times far into the future, and moves them back when
//! it ends. In between, its connection has `CLIENT RESTORE-EXPIRY ON`. If that connection closes,
//! the suspension is *abandoned*, and a background thread restores the times.
//!
//! That thread never runs beside a registered import: it waits for the last one to end, and a new
//! one must wait for it.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Shared by the workers and the thread that restores expiry times.
#[derive(Debug, Default)]
pub struct Importers {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    status: ImportStatus,
    /// False in a program that embeds the engine without that thread.
    has_restorer: bool,
    /// Why the last attempt to restore the times failed.
    last_error: Option<String>,
}

/// Whether any expiry times may be suspended, and for which imports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ImportStatus {
    /// Connections with `CLIENT RESTORE-EXPIRY ON`.
    pub connections: usize,
    /// One has closed, and its expiry times are not restored yet.
    pub is_abandoned: bool,
}

impl ImportStatus {
    /// Whether the times must be restored now.
    pub fn is_due(self) -> bool {
        self.is_abandoned && self.connections == 0
    }
}

impl Importers {
    /// Counts a connection that is about to suspend expiry, or returns the error reply.
    pub(crate) fn register(&self) -> Result<(), String> {
        self.update(|state| match &state.last_error {
            _ if !state.has_restorer => {
                Err("ERR this server cannot restore expiry times".to_owned())
            }
            _ if !state.status.is_due() => {
                state.status.connections += 1;
                Ok(())
            }
            None => {
                Err("TRYAGAIN the expiry times of an earlier import are being restored".to_owned())
            }
            Some(error) => Err(format!(
                "BUSY the expiry times of an earlier import cannot be restored: {error}"
            )),
        })
    }

    /// Counts a connection that a hot restart has transferred.
    pub(crate) fn adopt(&self) {
        self.update(|state| state.status.connections += 1);
    }

    /// A connection has ended its suspension, or keeps it for a later run.
    pub(crate) fn release(&self) {
        self.update(State::remove_connection);
    }

    /// A connection has closed during its suspension.
    pub(crate) fn abandon(&self) {
        self.update(|state| {
            state.remove_connection();
            state.status.is_abandoned = true;
        });
    }

    /// Announces the thread that restores expiry times. `is_abandoned` is what the previous process
    /// has left.
    pub fn enable(&self, is_abandoned: bool) {
        self.update(|state| {
            state.has_restorer = true;
            state.status.is_abandoned |= is_abandoned;
        });
    }

    /// Records the outcome of an attempt to restore the times.
    pub fn finish(&self, outcome: Result<(), String>) {
        self.update(|state| {
            state.status.is_abandoned = outcome.is_err();
            state.last_error = outcome.err();
        });
    }

    /// The current status.
    pub fn status(&self) -> ImportStatus {
        self.lock().status
    }

    /// Blocks until the status differs from `known`, or for `timeout`.
    pub fn wait_for_change(&self, known: ImportStatus, timeout: Duration) {
        drop(
            self.changed
                .wait_timeout_while(self.lock(), timeout, |state| state.status == known),
        );
    }

    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.lock());
        self.changed.notify_all();
        result
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn remove_connection(&mut self) {
        self.status.connections = self
            .status
            .connections
            .checked_sub(1)
            .expect("every importer was counted");
    }
}
