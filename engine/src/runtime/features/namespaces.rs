//! Connects quotas and retention to the event loop.

use crate::mesh::scatter_gather::CoreResponse;
use crate::namespaces::sweep::{KeysErased, StoreErasure, StoresErased};
use crate::net::connection::Stalls;
use crate::runtime::core::Core;
use netio::Kernel;
use shards::Db;
use shards::shard::Cursor;
use shards::stores::{Erasure, Tally};
use shards::wal::Lsn;

impl<K: Kernel> Core<K> {
    /// Applies the current namespace limits, links and sinks.
    pub(crate) fn limit_namespaces(&mut self) {
        let settings = self.executor.settings.clone();
        let is_replica = self.member.is_replica(&self.executor.settings);
        let tenants = self.clients.totals().tenants;
        let clients = |db: Db| {
            tenants
                .get(usize::from(db.0))
                .map_or(0, |count| *count as u64)
        };
        let free = self
            .executor
            .quotas
            .configure(&settings.namespaces.quotas(is_replica), clients);
        self.executor.shard.define_changes(
            (!is_replica).then_some(self.shared.catalog.get().changes()),
            self.now.wall.0,
        );
        self.define_read_through();
        self.regions
            .define(&self.executor.shard, &*self.shared, self.id.0);
        let has_rules = !is_replica
            && settings
                .namespaces
                .iter()
                .any(|namespace| namespace.rules_writes() || self.executor.shard.spills());
        let shard = &self.executor.shard;
        let is_observed = shard.tracks_changes() || !shard.fences().is_empty();
        self.executor.quotas.set_rules(has_rules || is_observed);
        free.into_iter()
            .for_each(|id| self.unstall(id, Stalls::RATE));
        self.executor
            .quotas
            .share(&mut self.executor.shard, 0, self.now.wall.0);
        self.update_memory_pressure(true);
    }

    /// Resumes throttled connections whose namespace has rate budget again.
    #[inline]
    pub(crate) fn resume_throttled(&mut self) {
        let now = self.now.monotonic;
        if self.executor.quotas.due().is_some_and(|due| due <= now) {
            for id in self.executor.quotas.call(now) {
                self.unstall(id, Stalls::RATE);
            }
        }
    }

    /// Scans the next slice of a namespace and deletes the keys with this prefix.
    pub(crate) fn erase_step(&mut self, db: Db, prefix: &[u8], from: Cursor) -> CoreResponse {
        let now = self.now_ms();
        let mut until = Lsn(0);

        // The rows go first, so that no key that the scan has passed is loaded again.
        let keeps_rows = from == Cursor::default() && !self.erase_rows(db, prefix);
        let (mut erased, found) =
            KeysErased::scan(self.id, &mut self.executor.shard, db, prefix, from, now);
        // Like a locked key, that calls for another pass.
        erased.locked += u64::from(keeps_rows);
        for (key, kind) in found {
            if self.executor.holds.is_held(db, &key) {
                erased.locked += 1;
                continue;
            }
            erased.count(&self.executor.shard, (db, &key), kind, now);
            self.executor.run_internal(db, &[b"DEL", &key], now);
            until = until.max(self.executor.take_depends());
            self.run_key_hooks();
        }
        self.executor.depends = until;
        if erased.next == Cursor::default() {
            self.erase_remains(db);
            self.executor.effects.record_erasure(db);
        }
        CoreResponse::KeysErased(Box::new(erased))
    }

    /// Has deleted data removed from the spill log and from dictionaries, and logs that for
    /// followers and recovery. The response waits for the commit.
    pub(crate) fn erase_remains(&mut self, db: Db) {
        let now = self.now_ms();
        let executor = &mut self.executor;
        let (shard, journal) = (&mut executor.shard, &mut executor.journal);
        shard.residency().log().inspect(|log| log.request_erasure());
        shard.retire_dictionaries(Some(db));
        if (self.member.is_member() || shard.spills()) && !journal.refuses_all() {
            journal.record_erasure(db, now);
            let level = journal.durability_policy().level(db);
            let logged = journal.lsn_to_await(level, journal.last());
            executor.depends = executor.depends.max(logged);
        }
    }

    /// Erases a slice of a namespace's versioned stores. The response waits for the commit.
    pub(crate) fn erase_stores(&mut self, step: &StoreErasure) -> CoreResponse {
        let mut erasure = Erasure::new(&step.prefix, step.may_write_all_keys);
        let mut next = Vec::new();
        let has_stores = self.executor.shard.stores().bytes_of(step.db.0) > 0;
        if self.may_write_stores() {
            // Blocked watchers must see the previous slice's deletes before this one compacts them.
            self.serve_store_waiters();
            let now = self.now_ms();
            let executor = &mut self.executor;
            next = executor
                .shard
                .change_stores(|stores| stores.erase(step.db.0, &mut erasure, &step.position, now));
            executor.journal.record_stores(&executor.shard, now);
            if has_stores {
                executor.depends = executor.journal.lsn_to_await(
                    executor.journal.durability_policy().level(step.db),
                    executor.journal.last(),
                );
            }
        } else if has_stores {
            erasure.count(Tally::Left, 1);
        }
        if has_stores && next.is_empty() {
            self.erase_remains(step.db);
        }
        let counts = erasure.counts().to_vec();
        CoreResponse::StoresErased(StoresErased { next, counts })
    }

    /// Applies retention rules to the next slice of keys.
    pub(crate) fn retention_step(&mut self) {
        if self.executor.settings.origin.is_some() || self.executor.journal.refuses_all() {
            return;
        }
        let now = self.now_ms();
        for (db, key, deadline) in
            self.retention
                .step(&mut self.executor.shard, &self.executor.settings, now)
        {
            if !self.executor.holds.is_held(db, &key) {
                self.executor.set_expiry(db, &key, deadline, now);
                self.executor.take_depends();
                self.run_key_hooks();
            }
        }
    }
}
