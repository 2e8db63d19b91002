//! Connects quotas and retention to the event loop.

use crate::exec::executor::Executor;
use crate::mesh::scatter_gather::{ShardQuery, ShardResponse};
use crate::namespaces::sweep::{Erased, StoreErasure, StoresErased};
use crate::net::connection::Stalls;
use crate::runtime::core::Core;
use base::request::Request;
use base::slot_map::CoreId;
use netio::Kernel;
use shards::Db;
use shards::command::properties::{Action, NamespaceAction, properties_of};
use shards::command::table::find_full;
use shards::shard::Cursor;
use shards::stores::{Erasure, Tally};
use shards::wal::{FeatureLevel, Lsn};
use wire::Proto;

impl StoreErasure<'_> {
    /// It travels as a [`ShardQuery::Run`], which no client's `NAMESPACE ERASE` does.
    pub(crate) fn to_query(&self) -> ShardQuery {
        let (command, _) = find_full(b"namespace|erase").expect("the command exists");
        let args = [
            self.prefix,
            &[u8::from(self.may_write_all_keys)][..],
            self.position,
        ];
        ShardQuery::Run(
            Request::of(command, self.db, Proto::Resp2, args.into_iter()),
            0,
        )
    }

    pub(crate) fn of(request: &Request) -> Option<StoreErasure<'_>> {
        let args = request.args();
        let erasure = || StoreErasure {
            db: request.db,
            prefix: args.get(0),
            may_write_all_keys: args.get(1) == [1],
            position: args.get(2),
        };
        (properties_of(request.command).action == Action::Namespace(NamespaceAction::Erase))
            .then(erasure)
    }
}

impl Erased {
    /// The released struct has no place for the number of JSON documents.
    fn into_response(self, documents: u64) -> ShardResponse {
        ShardResponse::Counts(
            [
                self.core.0.into(),
                self.next.0,
                self.bytes,
                self.held,
                documents,
            ]
            .into_iter()
            .chain(self.keys)
            .collect(),
        )
    }

    /// Also returns the number of JSON documents.
    pub(crate) fn of(response: &ShardResponse) -> Option<(Erased, u64)> {
        let ShardResponse::Counts(counts) = response else {
            return None;
        };
        let (&[core, next, bytes, held, documents], keys) = counts.split_first_chunk()?;
        Some((
            Erased {
                core: CoreId(core as u16),
                next: Cursor(next),
                keys: keys.try_into().ok()?,
                bytes,
                held,
            },
            documents,
        ))
    }
}

impl StoresErased {
    fn into_response(self) -> ShardResponse {
        ShardResponse::Keys(vec![
            self.next,
            self.counts
                .iter()
                .flat_map(|count| count.to_le_bytes())
                .collect(),
        ])
    }

    pub(crate) fn of(responses: &[ShardResponse]) -> StoresErased {
        let [ShardResponse::Keys(parts)] = responses else {
            unreachable!("one worker was asked to erase")
        };
        StoresErased {
            next: parts[0].clone(),
            counts: parts[1]
                .as_chunks()
                .0
                .iter()
                .map(|count| u64::from_le_bytes(*count))
                .collect(),
        }
    }
}

/// Has deleted data removed from the spill log, and logs that for followers and recovery. The
/// response waits for the commit.
fn erase_cold_data(
    Executor {
        shard,
        journal,
        depends,
        ..
    }: &mut Executor,
    db: Db,
    is_member: bool,
    now: u64,
) {
    shard.spill_log().inspect(|log| log.request_erasure());
    if (is_member || shard.spills())
        && shard.feature_level() >= FeatureLevel::V5
        && !journal.refuses_all()
    {
        journal.record_erasure(db, now);
        *depends = journal
            .park_until(journal.ladder().level(db), journal.last())
            .max(*depends);
    }
}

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
        self.regions
            .define(&self.executor.shard, &*self.shared, self.id.0);
        let has_rules = !is_replica
            && settings
                .namespaces
                .iter()
                .any(|namespace| namespace.rules_writes());
        self.executor
            .quotas
            .set_rules(has_rules || self.executor.shard.tracks_changes());
        free.into_iter()
            .for_each(|id| self.unstall(id, Stalls::RATE));
        self.executor
            .quotas
            .share(&mut self.executor.shard, 0, self.now.wall.0);
        self.update_memory_pressure(true);
    }

    /// Scans the next slice of a namespace and deletes the keys with this prefix.
    pub(crate) fn erase_step(&mut self, db: Db, prefix: &[u8], from: Cursor) -> ShardResponse {
        let now = self.now_ms();
        let mut until = Lsn(0);
        let mut documents = 0;
        let (mut erased, found) =
            Erased::scan(self.id, &mut self.executor.shard, db, prefix, from, now);
        for (key, kind) in found {
            if self.executor.holds.is_held(db, &key) {
                erased.held += 1;
                continue;
            }
            erased.count(&mut documents, &self.executor.shard, (db, &key), kind, now);
            self.executor.run_internal(db, &[b"DEL", &key], now);
            until = until.max(self.executor.take_depends());
            self.run_key_hooks();
        }
        self.executor.depends = until;
        if erased.next == Cursor::default() {
            erase_cold_data(&mut self.executor, db, self.member.is_member(), now);
        }
        erased.into_response(documents)
    }

    /// Erases a slice of a namespace's versioned stores. The response waits for the commit.
    pub(crate) fn erase_stores(&mut self, step: &StoreErasure<'_>) -> ShardResponse {
        let mut erasure = Erasure::new(step.prefix, step.may_write_all_keys);
        let mut next = Vec::new();
        let has_stores = self.executor.shard.stores().bytes_of(step.db.0) > 0;
        if self.may_write_stores() {
            // Blocked watchers must see the previous slice's deletes before this one compacts them.
            self.serve_store_waiters();
            let now = self.now_ms();
            let executor = &mut self.executor;
            next = executor
                .shard
                .change_stores(|stores| stores.erase(step.db.0, &mut erasure, step.position, now));
            executor.journal.record_stores(&executor.shard, now);
            if has_stores {
                executor.depends = executor.journal.park_until(
                    executor.journal.ladder().level(step.db),
                    executor.journal.last(),
                );
            }
        } else if has_stores {
            erasure.count(Tally::Left, 1);
        }
        if has_stores && next.is_empty() {
            let is_member = self.member.is_member();
            let now = self.now_ms();
            erase_cold_data(&mut self.executor, step.db, is_member, now);
        }
        StoresErased {
            next,
            counts: erasure.counts().to_vec(),
        }
        .into_response()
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
