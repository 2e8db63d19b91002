//! Runs index maintenance and query slices in the event loop.

use super::{Hashes, IndexQuery, LocalIndex, Pending};
use crate::exec::executor::Executor;
use crate::mesh::scatter_gather::ShardResponse;
use crate::runtime::core::Core;
use base::request::{Job, ReplyHandle};
use base::slot_map::CoreId;
use netio::{Kernel, MonotonicNs};
use persistence::records::catalog::unknown_index;
use replication::GroupId;
use search::{Error, Execution, Partial, Partitions, Verb};
use shards::command::COMMANDS_BY_NUMBER;
use shards::partitions::State;
use shards::wal::Lsn;
use shards::{Db, Eviction, PartitionId};
use std::sync::Arc;

/// Unfinished queries per index and core.
const RUNNING_MAX: usize = 1024;
/// How many of them take turns. The others wait after their first slice, which bounds the memory of partial results.
const ACTIVE_MAX: usize = 16;
/// A backfill may exceed a memory limit by one part in this many, so that a full server can rebuild its indexes after a restart.
const BACKFILL_MARGIN_DIVISOR: u64 = 10;

impl<K: Kernel> Core<K> {
    /// Whether [`Core::poll_indexes`] should run again without sleeping.
    #[inline]
    pub(crate) fn has_index_work(&self) -> bool {
        self.shared.catalog.version() != 0
            && self.transfer.is_available()
            && (self.executor.shard.has_indexed_changes() || !self.indexes.garbage.is_empty() || self.indexes.next_busy().is_some())
    }

    /// Indexes this iteration's writes, then does one slice of background work and one of a query.
    #[inline]
    pub(crate) fn poll_indexes(&mut self) {
        if self.shared.catalog.version() != 0 {
            self.advance_indexes();
        }
    }

    fn advance_indexes(&mut self) {
        self.expire_index_queries();
        self.indexes.free_garbage();
        if !self.transfer.is_available() {
            return;
        }
        self.sync_indexes();
        let Some(at) = self.indexes.next_busy() else { return };
        self.indexes.last_served = at;
        if !self.catch_up(at) {
            return;
        }
        self.link_vectors(at);
        if !self.indexes.local[at].running.is_empty() {
            let execution = self.indexes.local[at].running.remove(0);
            self.run_query_slice(at, execution, ACTIVE_MAX - 1);
        }
    }

    /// Linking a vector takes far longer than an ordinary iteration, so it gets at most half the time while clients are active.
    fn link_vectors(&mut self, at: usize) {
        let (indexes, commands, started_ns) = (&mut self.indexes, self.executor.metrics.commands_total, self.kernel.stamp_ns());
        let LocalIndex { index, running, .. } = &mut indexes.local[at];
        if started_ns < indexes.link_after_ns || !index.has_work() {
            return;
        }
        index.link_vectors();
        if std::mem::replace(&mut indexes.commands_seen, commands) != commands || !running.is_empty() {
            indexes.link_after_ns = started_ns + 2 * self.kernel.stamp_ns().saturating_sub(started_ns);
        }
    }

    /// Adopts new definitions and applies changed keys. A core that is loading keeps no indexes, and rebuilds them afterwards.
    fn sync_indexes(&mut self) {
        let (version, seed, now) = (if self.is_loading() { 0 } else { self.shared.catalog.version() }, self.shared.key_seed, self.now_ms());
        self.indexes.apply_moves(&self.executor.shard);
        let mut orphans = Vec::new();
        if std::mem::replace(&mut self.indexes.version, version) != version {
            let catalog = if version == 0 { Arc::default() } else { self.shared.catalog.get() };
            orphans = self.indexes.adopt(&catalog, &mut self.executor.shard, seed);
        }
        if self.executor.shard.has_indexed_changes() {
            self.indexes.apply_changes(&mut self.executor.shard, seed, now);
        }
        for at in 0..self.indexes.local.len() {
            let (db, is_backfilling) = (self.indexes.local[at].db, self.indexes.local[at].index.is_backfilling());
            self.indexes.local[at].paused_by = is_backfilling.then(|| self.limit_exceeded_by_backfill(db)).flatten();
        }
        orphans.iter().for_each(|orphan| self.fail_without_index(&orphan.context));
    }

    /// The memory limit at which a backfill in `db` must pause, if any.
    fn limit_exceeded_by_backfill(&self, db: Db) -> Option<&'static str> {
        let Executor { shard, settings, quotas, .. } = &self.executor;
        let (max, quota) = (settings.memory_bytes_max, settings.namespaces.get(db).map_or(0, |namespace| namespace.bytes_max));
        if max > 0 && self.publish_memory_usage().saturating_sub(max) > max / BACKFILL_MARGIN_DIVISOR {
            return Some("maxmemory");
        }
        (quotas.excess_bytes(shard, db, None) as u64 > quota / BACKFILL_MARGIN_DIVISOR).then_some("max-memory")
    }

    /// Does a slice of backfill. Returns whether the index may be queried now.
    fn catch_up(&mut self, at: usize) -> bool {
        let now = self.now_ms();
        let LocalIndex { db, index, running, .. } = &mut self.indexes.local[at];
        let is_current = index.catch_up(&Hashes { shard: &self.executor.shard, db: *db, now }, running);
        self.indexes.charge(&mut self.executor.shard);
        is_current
    }

    /// Starts a query at its position in the request order. Most finish in this first slice.
    pub(crate) fn begin_index_query(&mut self, from: CoreId, handle: ReplyHandle, query: &Arc<IndexQuery>) {
        self.sync_indexes();
        let IndexQuery { request, plan, readable } = &**query;
        let deadline = MonotonicNs(self.now.monotonic.0 + plan.timeout_ms * 1_000_000);
        let pending = Pending { query: query.clone(), from, handle, deadline, busy_ns: 0, to_delete: Vec::new() };
        let found = self.indexes.local.iter().position(|local| local.db == request.db && *local.index.schema() == plan.schema);
        let Some(at) = found else { return self.fail_without_index(&pending) };
        let is_current = !self.indexes.is_paused(at) && self.catch_up(at);
        let partitions = self.searchable_partitions() & plan.partial.unwrap_or(Partitions::ALL);
        let LocalIndex { index, running, .. } = &mut self.indexes.local[at];
        if plan.verb == Verb::Info {
            let stats = index.stats(readable.as_ref());
            return self.finish_index_query(&pending, Ok(stats));
        }
        if running.len() >= RUNNING_MAX {
            let error = Error::new("TRYAGAIN", format!("{RUNNING_MAX} queries are already running on this index"));
            return self.finish_index_query(&pending, Err(error));
        }
        let execution = Execution::new(plan.clone(), partitions, readable.clone(), pending);
        if is_current { self.run_query_slice(at, execution, RUNNING_MAX) } else { running.push(execution) }
    }

    /// The partitions that this core owns. A frozen one is excluded, because another group may already be writing to it.
    fn searchable_partitions(&self) -> Partitions {
        let group = self.shared.groups.view().map(|view| view.own);
        let is_owned = |partition: &u16| {
            let ownership = || self.executor.shard.partitions().ownership(PartitionId(*partition));
            group.is_none_or(|group| ownership().map_or(group == GroupId::FIRST, |ownership| ownership.state == State::Owned))
        };
        self.placement.partitions_of(self.id).filter(is_owned).map(|partition| partition as u8).collect()
    }

    /// Runs one slice, and then responds or queues the query at `position`.
    fn run_query_slice(&mut self, at: usize, mut execution: Execution<Pending>, position: usize) {
        let (started_ns, db) = (self.kernel.stamp_ns(), self.indexes.local[at].db);
        if execution.plan().verb == Verb::Drop {
            let owned = self.searchable_partitions();
            execution.restrict(owned);
            execution.context.to_delete.retain(|key| owned.contains(self.executor.shard.key(key).partition().0 as u8));
        }
        let mut progress = execution.step(&self.indexes.local[at].index, &Hashes { shard: &self.executor.shard, db, now: self.now_ms() });
        if execution.plan().verb == Verb::Drop {
            let found = execution.take_keys();
            let keys = &mut execution.context.to_delete;
            keys.extend(found);
            progress = self.delete_documents(db, keys).and(progress).map(|is_done| is_done && keys.is_empty());
        }
        execution.context.busy_ns += self.kernel.stamp_ns().saturating_sub(started_ns);
        if progress == Ok(false) {
            let running = &mut self.indexes.local[at].running;
            return running.insert(position.min(running.len()), execution);
        }
        let result = progress.map(|_| execution.take_result());
        self.finish_index_query(&execution.context, result);
    }

    /// Deletes hashes with logged commands. Those that must wait, for a key lock or the WAL, stay in `keys`.
    fn delete_documents(&mut self, db: Db, keys: &mut Vec<Vec<u8>>) -> Result<(), Error> {
        if self.is_read_only() || self.executor.journal.refuses_all() {
            return Err(Error::new("TRYAGAIN", "this node stopped accepting writes before all documents were deleted"));
        }
        let now = self.now_ms();
        keys.retain(|key| {
            let must_wait = !self.may_write_stores() || self.executor.holds.is_held(db, key);
            if !must_wait && self.executor.shard.hash_view(db, key, now).is_some() {
                self.executor.run_internal(db, &[b"DEL", key], now);
                // The final response waits for the whole WAL.
                self.executor.take_depends();
                self.run_key_hooks();
            }
            must_wait
        });
        Ok(())
    }

    fn expire_index_queries(&mut self) {
        let (now, is_draining) = (self.now.monotonic, self.is_draining());
        let mut expired = Vec::new();
        for LocalIndex { index, running, paused_by, .. } in &mut self.indexes.local {
            // Only the server's limit evicts without a write.
            let may_evict = *paused_by == Some("maxmemory") && self.executor.settings.policy != Eviction::NoEviction;
            let cannot_finish = is_draining || (paused_by.is_some() && !may_evict);
            let overdue = running.extract_if(.., |execution| cannot_finish || execution.context.deadline <= now);
            expired.extend(overdue.map(|execution| (execution.context, index.progress(), *paused_by)));
        }
        for (pending, progress, paused_by) in expired {
            let error = if is_draining {
                Error::new("TRYAGAIN", "the server is shutting down")
            } else if let Some(limit) = paused_by {
                Error::new("OOM", format!("the index does not fit in '{limit}'; free memory, raise the limit or drop the index"))
            } else if progress < 1.0 {
                Error::new("TIMEOUT", "the index is still being built; FT.INFO shows the progress")
            } else {
                Error::new("TIMEOUT", format!("the query took longer than {} ms", pending.query.plan.timeout_ms))
            };
            self.finish_index_query(&pending, Err(error));
        }
    }

    fn fail_without_index(&mut self, pending: &Pending) {
        let error = if self.is_loading() {
            Error::new("LOADING", "Corewheel is loading the dataset in memory")
        } else {
            unknown_index(pending.query.plan.schema.name().as_bytes())
        };
        self.finish_index_query(pending, Err(error));
    }

    /// Responds once the writes and expirations that the result may reveal are committed.
    fn finish_index_query(&mut self, pending: &Pending, result: Result<Partial, Error>) {
        let (request, now) = (&pending.query.request, self.now_ms());
        let Executor { shard, journal, .. } = &mut self.executor;
        let until = if result.is_err() || !journal.is_on() {
            Lsn(0)
        } else if pending.query.plan.verb == Verb::Drop {
            journal.park_until(journal.ladder().level(request.db), journal.last())
        } else {
            let (command, db, proto) = (request.command, request.db, request.proto);
            let job = Job { command, args: request.args(), key: shard.key(b""), db, proto, now, no_touch: true };
            journal.depends(shard, &job, COMMANDS_BY_NUMBER[usize::from(command)])
        };
        let response = ShardResponse::Index { result: Box::new(result), busy_ns: pending.busy_ns };
        self.send_response(pending.from, pending.handle, Box::new(response), until);
    }
}
