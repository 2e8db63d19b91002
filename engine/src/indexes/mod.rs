//! Search indexes: each core's part of them, and the queries that it is running. See
//! `docs/internals/search.md`.
//!
//! Only definitions and the links of vector graphs are persisted. A core builds its indexes by
//! scanning its shard, and updates them from the shard's change feed once per iteration and before
//! each query slice.

pub(crate) mod cursors;
pub(crate) mod estimate;
pub(crate) mod fanout;
mod graphs;
mod queries;
pub(crate) mod source;

pub(crate) use queries::{Context, Response, Slice};

use base::request::{ReplyHandle, Request};
use base::slot_map::CoreId;
use config::settings::Settings;
use netio::MonotonicNs;
use persistence::records::catalog::{Catalog, SharedCatalog};
use search::{Execution, Index, KeyFilter, Plan};
use shards::modified_keys::Touch;
use shards::{Db, PartitionId, Shard};
use source::Database;
use std::fmt;
use std::sync::Arc;

/// Allocations of dropped indexes that one iteration frees.
const FREES_PER_ITERATION: usize = 4096;
/// After this much work on changed JSON documents, an iteration leaves the others to later slices.
const JSON_UNITS_PER_ITERATION: usize = 100_000;
/// A backfill may exceed a memory limit by one part in this many, so that a full server can rebuild
/// its indexes after a restart.
const BACKFILL_MARGIN_DIVISOR: u64 = 10;

/// A request that every core runs on its part of an index.
pub struct IndexQuery {
    pub(crate) request: Request,
    pub(crate) plan: Arc<Plan>,
    /// `None` if the caller may read every key of the index.
    pub(crate) readable: Option<KeyFilter>,
    /// The address of the user that `readable` holds.
    pub(crate) reader: usize,
}

impl fmt::Debug for IndexQuery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IndexQuery")
            .field("plan", &self.plan)
            .finish_non_exhaustive()
    }
}

/// One core's indexes.
#[derive(Default)]
pub(crate) struct Indexes {
    /// Ordered by database.
    local: Vec<LocalIndex>,
    /// The catalog version that `local` reflects; zero for an empty catalog.
    version: u64,
    /// The version of the shard's partition ownership that `local` reflects.
    partitions_version: u64,
    /// The position in `local` that got the last slice.
    last_served: usize,
    /// Vectors are not linked before this time.
    link_after_ns: u64,
    /// The core's command count when vectors were last linked.
    commands_seen: u64,
    graphs: graphs::Graphs,
    garbage: Vec<Box<dyn Iterator<Item = ()> + Send>>,
}

struct LocalIndex {
    db: Db,
    index: Index,
    running: Vec<Execution<Pending>>,
    /// The setting whose limit has paused the backfill until memory is freed.
    paused_by: Option<&'static str>,
}

/// The engine's side of a running query.
pub(crate) struct Pending {
    query: Arc<IndexQuery>,
    from: CoreId,
    handle: ReplyHandle,
    deadline: MonotonicNs,
    busy_ns: u64,
    /// For `FT.DROPINDEX DD`: keys that were found and are not deleted yet.
    to_delete: Vec<Vec<u8>>,
}

impl Indexes {
    /// Whether the event loop should poll the indexes again without sleeping.
    pub(crate) fn has_work(&self, shard: &Shard) -> bool {
        shard.has_indexed_changes()
            || !self.garbage.is_empty()
            || self.graphs.is_busy()
            || self.next_busy().is_some()
    }

    /// Whether the current catalog has no index, and nothing of a dropped one is left.
    #[inline]
    pub(crate) fn is_unused(&self, catalog: &SharedCatalog) -> bool {
        self.local.is_empty()
            && self.garbage.is_empty()
            && !self.graphs.is_busy()
            && self.has_catalog(catalog)
    }

    pub(crate) fn has_catalog(&self, catalog: &SharedCatalog) -> bool {
        self.version == catalog.version()
    }

    /// Adopts new definitions and applies changed keys. Returns the queries of dropped indexes. A
    /// core that is loading keeps no indexes, and rebuilds them afterwards.
    pub(crate) fn sync(
        &mut self,
        catalog: &SharedCatalog,
        is_loading: bool,
        shard: &mut Shard,
        seed: u64,
        now: u64,
    ) -> Vec<Execution<Pending>> {
        let version = if is_loading { 0 } else { catalog.version() };
        self.apply_moves(shard);
        let mut orphans = Vec::new();
        if std::mem::replace(&mut self.version, version) != version {
            let catalog = if version == 0 {
                Arc::default()
            } else {
                catalog.get()
            };
            orphans = self.adopt(&catalog, shard, seed);
        }
        if shard.has_indexed_changes() {
            self.apply_changes(shard, seed, now);
        }
        orphans
    }

    /// Pauses the backfills that exceed a memory limit, and resumes the others. `used_bytes`
    /// measures the server's memory, and `excess_bytes` a database's excess over its quota.
    pub(crate) fn limit_backfills(
        &mut self,
        settings: &Settings,
        used_bytes: impl Fn() -> u64,
        excess_bytes: impl Fn(Db) -> usize,
    ) {
        let exceeded_limit = |db| {
            let max = settings.memory_bytes_max;
            let quota = settings
                .namespaces
                .get(db)
                .map_or(0, |namespace| namespace.bytes_max);
            if max > 0 && used_bytes().saturating_sub(max) > max / BACKFILL_MARGIN_DIVISOR {
                return Some("maxmemory");
            }
            (excess_bytes(db) as u64 > quota / BACKFILL_MARGIN_DIVISOR).then_some("max-memory")
        };
        for local in &mut self.local {
            local.paused_by = local
                .index
                .is_backfilling()
                .then(|| exceeded_limit(local.db))
                .flatten();
        }
    }

    /// Creates and drops indexes to match `catalog`. Returns the queries of the dropped ones.
    fn adopt(
        &mut self,
        catalog: &Catalog,
        shard: &mut Shard,
        seed: u64,
    ) -> Vec<Execution<Pending>> {
        let mut previous = std::mem::take(&mut self.local);
        let mut prefixes = Vec::new();
        let mut vector_prefixes = Vec::new();
        for (db, schema) in catalog.iter().filter(|(db, _)| db.0 < shard.db_count()) {
            let kept = previous
                .extract_if(.., |local| local.db == db && local.index.schema() == schema)
                .next();
            self.local.push(kept.unwrap_or_else(|| {
                let mut index = Index::new(schema.clone(), seed);
                if self.graphs.is_unread() {
                    index.begin_restore();
                }
                LocalIndex {
                    db,
                    index,
                    running: Vec::new(),
                    paused_by: None,
                }
            }));
            let own_prefixes = schema.prefixes().iter().map(|prefix| (db, prefix.clone()));
            if schema.has_vectors() {
                vector_prefixes.extend(own_prefixes.clone());
            }
            prefixes.extend(own_prefixes);
        }
        shard.set_addressed_prefixes(vector_prefixes);
        shard.set_indexed_prefixes(prefixes);
        let mut orphans = Vec::new();
        for LocalIndex {
            db, index, running, ..
        } in previous
        {
            shard.set_index_bytes(db, 0);
            self.graphs.is_outdated |= index.graph_counts() != (0, 0);
            self.garbage.push(index.into_garbage());
            orphans.extend(running);
        }
        self.charge(shard);
        orphans
    }

    /// Applies the shard's change feed.
    fn apply_changes(&mut self, shard: &mut Shard, seed: u64, now: u64) {
        let mut units = 0;
        shard.drain_indexed_changes(|shard, change| {
            let (Touch::Key(db, ..) | Touch::Database(db)) = change;
            for LocalIndex { index, running, .. } in
                self.local.iter_mut().filter(|local| local.db == db)
            {
                if let Touch::Key(_, key, _) = change {
                    // The cost of a hash is in proportion to the write, but one small write can
                    // make paths visit a whole document.
                    let is_json = index.schema().json_paths().is_some();
                    if !(is_json && units > JSON_UNITS_PER_ITERATION && index.postpone(key)) {
                        units += index.begin_refresh(&Database::new(shard, db, now), key, running)
                            * usize::from(is_json);
                    }
                } else {
                    self.graphs.is_outdated |= index.graph_counts() != (0, 0);
                    let empty = Index::new(index.schema().clone(), seed);
                    let mut garbage = std::mem::replace(index, empty).into_garbage();
                    // A small index is freed here, so that a run of flushes cannot pile them up.
                    self.garbage
                        .extend(garbage.nth(FREES_PER_ITERATION).map(|()| garbage));
                    running.iter_mut().for_each(Execution::restart);
                }
            }
        });
        self.charge(shard);
    }

    /// Reindexes the partitions that moved to or from the shard since the last call.
    fn apply_moves(&mut self, shard: &Shard) {
        let seen = std::mem::replace(&mut self.partitions_version, shard.partitions().version());
        if seen == self.partitions_version {
            return;
        }
        for partition in (0..=u8::MAX).filter(|partition| {
            shard
                .partitions()
                .replaced_at(PartitionId((*partition).into()))
                > seen
        }) {
            self.local
                .iter_mut()
                .for_each(|local| local.index.replace_partition(partition, &mut local.running));
        }
    }

    /// Reports index memory to the shard. Garbage is left out, because nothing should be evicted
    /// for it.
    fn charge(&self, shard: &mut Shard) {
        for indexes in self.local.chunk_by(|a, b| a.db == b.db) {
            let db = indexes[0].db;
            shard.set_index_bytes(db, indexes.iter().map(|local| local.index.bytes()).sum());
            // Too much if the indexes cover different keys. Eviction then stops early, and
            // continues in the next iteration.
            shard.set_document_index_bytes(
                db,
                indexes
                    .iter()
                    .map(|local| local.index.document_bytes())
                    .sum(),
            );
        }
    }

    /// The next index with queries or background work, in rotation.
    fn next_busy(&self) -> Option<usize> {
        let mut positions =
            (1..=self.local.len()).map(|step| (self.last_served + step) % self.local.len());
        positions.find(|&at| {
            !self.is_paused(at)
                && (!self.local[at].running.is_empty() || self.local[at].index.has_work())
        })
    }

    fn is_paused(&self, at: usize) -> bool {
        self.local[at].paused_by.is_some()
    }

    pub(crate) fn free_garbage(&mut self) {
        self.garbage
            .pop_if(|garbage| garbage.nth(FREES_PER_ITERATION).is_none());
    }
}
