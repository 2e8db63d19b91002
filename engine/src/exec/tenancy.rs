//! Charges connections to their namespace's connection and rate quotas.
//!
//! The rate limit is checked once per batch of requests from a connection. A throttled connection
//! is subject to backpressure: it is no longer read once its input buffer fills.

use crate::namespaces::quota::Quotas;
use crate::net::connection::{Connection, Modes, Stalls};
use shards::Db;

impl Connection {
    /// Whether it is one client's own connection: the gateway's serve many, and the link to a
    /// primary serves none.
    pub(crate) fn is_client(&self) -> bool {
        !self.modes.has(Modes::DOOR) && !self.modes.has(Modes::SOURCE)
    }

    /// Whether it is charged to its namespace's connection and rate quotas.
    pub(crate) fn is_tenant(&self) -> bool {
        self.is_client() && !self.modes.has(Modes::UNCOUNTED)
    }

    /// Returns to database 0 without being charged there.
    pub(crate) fn leave_namespace(&mut self, quotas: &mut Quotas) {
        if self.is_tenant() {
            quotas.leave(self.db);
            self.modes.set(Modes::UNCOUNTED, true);
        }
        self.db = Db(0);
    }

    /// Moves to a namespace. Returns `false` and changes nothing if that has reached `max-clients`.
    pub(crate) fn enter_namespace(&mut self, quotas: &mut Quotas, db: Db) -> bool {
        if self.db == db || !self.is_client() {
            self.db = db;
            return true;
        }
        if !quotas.enter(db) {
            return false;
        }
        if self.is_tenant() {
            quotas.leave(self.db);
        }
        self.modes.set(Modes::UNCOUNTED, false);
        self.db = db;
        if quotas.is_metered(db) {
            // The requests pipelined after this one were charged to the previous namespace, so they
            // are read again.
            self.stalls.set(Stalls::RATE, true);
            quotas.queue(db, self.id);
        }
        true
    }
}
