//! Per-namespace connection limits and request throttling.
//!
//! The rate limit is checked once per batch of requests from a connection. A throttled connection is subject to backpressure: it is
//! no longer read once its input buffer fills.

use crate::net::connection::{Connection, Modes, Stalls};
use crate::runtime::core::Core;
use netio::{ConnId, Kernel};
use shards::Db;

impl Connection {
    /// Whether it is one client's own connection: the gateway's serve many, and the link to a primary serves none.
    pub(crate) fn is_client(&self) -> bool {
        !self.modes.has(Modes::DOOR) && !self.modes.has(Modes::SOURCE)
    }

    /// Whether it is charged to its namespace's connection and rate quotas.
    pub(crate) fn is_tenant(&self) -> bool {
        self.is_client() && !self.modes.has(Modes::UNCOUNTED)
    }
}

impl<K: Kernel> Core<K> {
    /// Applies the current namespace limits.
    pub(crate) fn limit_namespaces(&mut self) {
        let settings = self.executor.settings.clone();
        let is_replica = self.is_replica();
        let clients = |db: Db| self.clients.iter().filter(|conn| conn.db == db && conn.is_tenant()).count() as u64;
        let free = self.executor.quotas.configure(&settings.namespaces.quotas(is_replica), clients);
        self.executor.quotas.set_rules(!is_replica && settings.namespaces.iter().any(|namespace| namespace.rules_writes()));
        free.into_iter().for_each(|id| self.unstall(id, Stalls::RATE));
        self.share_quotas(0);
        self.update_memory_pressure(true);
    }

    /// Publishes this core's namespace usage and updates its share of the quotas.
    pub(crate) fn share_quotas(&mut self, elapsed_ns: u64) {
        let now_ms = self.now_ms();
        let executor = &mut self.executor;
        executor.quotas.share(&mut executor.shard, elapsed_ns, now_ms);
    }

    /// Resumes throttled connections whose namespace has rate budget again.
    pub(crate) fn resume_throttled(&mut self) {
        if self.executor.quotas.due().is_some_and(|due| due <= self.now.monotonic) {
            let called = self.executor.quotas.call(self.now.monotonic);
            called.into_iter().for_each(|id| self.unstall(id, Stalls::RATE));
        }
    }

    /// Returns a connection to database 0 without charging it there.
    pub(crate) fn leave_namespace(&mut self, id: ConnId) {
        let Some(conn) = self.clients.get_mut(id) else { return };
        if conn.is_tenant() {
            self.executor.quotas.leave(conn.db);
            conn.modes.set(Modes::UNCOUNTED, true);
        }
        conn.db = Db(0);
    }

    /// Moves a connection to a namespace. Returns `false` and changes nothing if that has reached `max-clients`.
    pub(crate) fn enter_namespace(&mut self, id: ConnId, db: Db) -> bool {
        let quotas = &mut self.executor.quotas;
        let Some(conn) = self.clients.get_mut(id) else {
            return false;
        };
        if conn.db == db || !conn.is_client() {
            conn.db = db;
            return true;
        }
        if !quotas.enter(db) {
            return false;
        }
        if conn.is_tenant() {
            quotas.leave(conn.db);
        }
        conn.modes.set(Modes::UNCOUNTED, false);
        conn.db = db;
        if quotas.is_metered(db) {
            // The requests pipelined after this one were charged to the previous namespace, so they are read again.
            conn.stalls.set(Stalls::RATE, true);
            quotas.queue(db, id);
        }
        true
    }
}
