//! Runs a [task](ShardTask) on this shard in the request order, or queues it in the
//! [lock table](crate::txn::lock_table).
//!
//! A waiter does not record what it waits for. Whatever may end a wait, such as an unlock or a
//! completed disk read, only requests a retry. The whole queue is then scheduled again in order,
//! and the tasks that still cannot run form the new queue.

use crate::mesh::scatter_gather::CoreQuery;
use crate::runtime::core::Core;
use crate::txn::task::ShardTask;
use base::request::{ForwardedRequest, TxnId};
use netio::{ConnId, Kernel};
use shards::read_through::{Holder, Presence};

impl<K: Kernel> Core<K> {
    /// Whether a connection's next request may use this shard now. If not, it must be sent to this
    /// core through the mesh, which orders it after the connection's earlier requests and after
    /// everything that its client may have observed.
    pub(crate) fn runs_directly(&self, id: ConnId) -> bool {
        !self.mesh.has_backlog() && self.clients.get(id).is_none_or(|conn| conn.in_flight == 0)
    }

    /// Runs `task` now, or after the data, the locks and the earlier waiters that it must wait for.
    pub(crate) fn schedule(&mut self, task: ShardTask) {
        if self.loads.has_sinks {
            // A load may need the memory of unsent keys, and its connector starts with a page.
            if let ShardTask::Query(.., query) = &task
                && matches!(**query, CoreQuery::ReadSink { .. })
            {
                return self.run_task(task);
            }
            if self.awaits_loads(&task) {
                self.executor.holds.enqueue_for_load(task);
                return self.pass_on_misses();
            }
        }
        // The disk is checked before the locks, so that the reads of all waiters overlap. While a
        // script is busy, there is no usable shard to read from.
        if let Some(spiller) = &mut self.spiller
            && !self.transfer.is_busy()
            && task.awaits_disk(
                &self.executor,
                &self.member,
                &self.placement.partitions_of(self.id),
            )
        {
            spiller.note_waiter(&self.executor.shard);
            return self.executor.holds.enqueue_for_disk(task);
        }
        let locks = &self.executor.holds;
        if !locks.is_empty()
            && !task.fails_as_busy(&self.transfer, self.is_draining())
            && locks.conflicts(&task.blocking_footprint(&self.txn))
        {
            return self.executor.holds.enqueue(task);
        }
        self.run_task(task);
    }

    /// Starts the loads that a task needs. A task whose load has failed runs, and is rejected.
    #[inline(never)]
    fn awaits_loads(&mut self, task: &ShardTask) -> bool {
        let now = self.now_ms();
        let needs = task.needs();
        let shard = &mut self.executor.shard;
        let must_wait = needs.require(shard, now) == Presence::Loading;
        if must_wait {
            // Otherwise the rows that are still to come could evict the other keys.
            needs.pin(shard, Holder::Waiters, now);
        }
        must_wait
    }

    #[inline(always)]
    fn run_task(&mut self, task: ShardTask) {
        match task {
            ShardTask::Blocking(handle, hash, slot, request) => {
                let header = ForwardedRequest {
                    ticket: handle,
                    command: request.command,
                    proto: request.proto,
                    db: request.db,
                    no_touch: request.no_touch,
                    hash,
                    slot,
                    // It is in no batch.
                    request: 0..0,
                    spans: 0..0,
                };
                let started_ns = self.kernel.stamp_ns();
                self.run_forwarded(self.id, &header, request.args(), None, started_ns);
            }
            ShardTask::Request(from, header, request) => {
                self.run_forwarded(from, &header, request.args(), None, self.kernel.stamp_ns());
            }
            ShardTask::Lock(lock) => self.grant(&lock),
            ShardTask::Part(_, txn) => self.run_part(txn),
            ShardTask::Transaction(from, handle, transaction) => {
                self.on_transaction(from, handle, &transaction)
            }
            ShardTask::Query(from, handle, query) => self.on_query(from, handle, &query),
            ShardTask::Barrier(cut) => self.place_barrier(cut.as_deref()),
            ShardTask::Cut(cut) => self.place_cut(*cut),
            ShardTask::Replay(total) => self.apply_batches(total),
            ShardTask::Fence(token) => {
                if self.moves.count_fence(token) && self.transfer.is_available() {
                    self.with_moves(|moves| moves.advance());
                }
            }
        }
    }

    /// Releases an operation's locks. Their waiters run with the next [`Core::retry_waiters`].
    pub(crate) fn release_locks(&mut self, txn: TxnId) {
        self.executor.holds.unlock(txn);
        self.executor.shard.unpin_keys(holder_of(txn));
        self.run_key_hooks();
        self.resume_blocked();
    }

    /// Runs the waiters that need wait no longer. One pass serves all the releases since the last.
    pub(crate) fn retry_waiters(&mut self) {
        // A task that runs may release locks itself, which calls for another pass.
        while self.executor.holds.needs_retry() {
            let waiters = self.executor.holds.take_waiters();
            self.executor.shard.begin_load_retry();
            // Blocked clients that a lock has kept from their keys go first.
            self.resume_blocked();
            waiters.into_iter().for_each(|task| self.schedule(task));
            // A load can start and fail within a pass. Its waiter sees that only in the next one,
            // and would otherwise start it again forever.
            if !self.executor.holds.needs_retry() {
                self.executor.shard.end_load_retry();
            }
        }
    }
}

/// Who pins the keys of a cross-shard operation, from its grant until it unlocks.
pub(super) fn holder_of(txn: TxnId) -> Holder {
    Holder::Lock(txn.core.0, txn.number)
}
