//! Runs erasure and retention scans on this core's shard.

use super::{Erased, KEYS_PER_STEP, RetentionScan, StoreErasure, StoresErased};
use crate::mesh::scatter_gather::ShardResponse;
use crate::runtime::core::Core;
use config::namespaces::ttl::Before;
use netio::Kernel;
use shards::shard::Cursor;
use shards::stores::{Erasure, Tally};
use shards::wal::Lsn;
use shards::{Db, Kind};

impl<K: Kernel> Core<K> {
    /// Scans the next slice of a namespace and deletes the keys with this prefix.
    pub(crate) fn erase_step(&mut self, db: Db, prefix: &[u8], from: Cursor) -> Erased {
        let now = self.now_ms();
        let mut found: Vec<(Vec<u8>, Kind)> = Vec::new();
        let next = self.executor.shard.scan(db, from, KEYS_PER_STEP, now, &mut |record| {
            if record.key.starts_with(prefix) {
                found.push((record.key.to_vec(), record.kind));
            }
        });
        let mut erased = Erased { core: self.id, next, keys: [0; Kind::ALL.len()], bytes: 0, held: 0 };
        let mut until = Lsn(0);
        for (key, kind) in found {
            if self.executor.holds.is_held(db, &key) {
                erased.held += 1;
                continue;
            }
            let shard = &self.executor.shard;
            erased.bytes += shard.inspect(db, &shard.key(&key), now).map_or(0, |seen| seen.memory_bytes as u64);
            erased.keys[Kind::ALL.iter().position(|other| *other == kind).expect("Kind::ALL lists every kind")] += 1;
            self.executor.run_internal(db, &[b"DEL", &key], now);
            until = until.max(self.executor.take_depends());
            self.run_key_hooks();
        }
        self.executor.depends = until;
        erased
    }

    /// Erases a slice of a namespace's versioned stores. The response waits for the commit.
    pub(crate) fn erase_stores(&mut self, step: &StoreErasure<'_>) -> ShardResponse {
        let (mut erasure, mut next) = (Erasure::new(step.prefix, step.may_write_all_keys), Vec::new());
        let has_stores = self.executor.shard.stores().bytes_of(step.db.0) > 0;
        if self.may_write_stores() {
            // Blocked watchers must see the previous slice's deletes before this one compacts them.
            self.serve_store_waiters();
            let now = self.now_ms();
            let executor = &mut self.executor;
            next = executor.shard.change_stores(|stores| stores.erase(step.db.0, &mut erasure, step.position, now));
            executor.journal.record_stores(&executor.shard, now);
            if has_stores {
                executor.depends = executor.journal.park_until(executor.journal.ladder().level(step.db), executor.journal.last());
            }
        } else if has_stores {
            erasure.count(Tally::Left, 1);
        }
        StoresErased { next, counts: erasure.counts().to_vec() }.into_response()
    }

    /// Applies retention rules to the next slice of keys, which may predate a rule or have been written on another server.
    pub(crate) fn retention_step(&mut self) {
        let settings = self.executor.settings.clone();
        let rules = |db: Db| settings.namespaces.iter().find(|namespace| namespace.db >= db && !namespace.retention.is_empty());
        if settings.origin.is_some() || self.executor.journal.refuses_all() {
            return;
        }
        let Some(namespace) = rules(self.retention.db).or_else(|| rules(Db(0))) else { return };
        if namespace.db != self.retention.db {
            self.retention = RetentionScan { db: namespace.db, next: Cursor::default() };
        }
        let (now, db) = (self.now_ms(), namespace.db);
        let mut found = Vec::new();
        let next = self.executor.shard.scan(db, self.retention.next, KEYS_PER_STEP, now, &mut |record| {
            // The key was not just written, so the default TTL does not apply.
            let deadline = namespace.new_expiry(record.key, Before::Persistent, record.deadline, true, now);
            found.extend(deadline.map(|deadline| (record.key.to_vec(), deadline)));
        });
        self.retention = if next == Cursor::default() { RetentionScan { db: Db(db.0 + 1), next } } else { RetentionScan { db, next } };
        for (key, deadline) in found {
            if !self.executor.holds.is_held(db, &key) {
                self.executor.set_expiry(db, &key, deadline, now);
                self.executor.take_depends();
                self.run_key_hooks();
            }
        }
    }
}
