//! Cross-shard transactions that take one round trip and no locks.
//!
//! The connection's core sends a [`SplitPlan`] to its participants in one publication of the mesh.
//! Every shard executes publications in the same order (see [`base::mesh::sequencer`]), so the
//! transaction is atomic, and the connection need not wait for it.
//!
//! No participant can veto a write, because others may have applied theirs. A core that would
//! reject writes therefore announces it in [`WriteAdmission`], and until that ends, writes go
//! through [`crate::txn::coordinator`], which asks first.

use crate::exec::admission::shard::Demand;
use crate::exec::commit_queue::CommitWaiter;
use crate::exec::executor::Executor;
use crate::exec::reply_burst::BURST_TOO_LARGE;
use crate::mesh::channels::Channel;
use crate::mesh::message::CoreMessage;
use crate::net::connection::Modes;
use crate::pubsub::group::{PushGroup, WriteOrder};
use crate::runtime::core::Core;
use crate::txn::Transactions;
use crate::txn::barrier::begin_part;
use crate::txn::lock_table::{Footprint, KeyLocks};
use crate::txn::locks::ShardTask;
use crate::txn::multi::exec_abort;
use crate::txn::shard_transfer::{BUSY, ShardTransfer};
use crate::txn::split::{SplitPlan, SplitReplies};
use base::request::{ReplyHandle, Request, TxnId};
use base::slot_map::CoreId;
use netio::{ConnId, Kernel};
use persistence::wal::buffer::PartTag;
use shards::command::Flags;
use shards::headroom::SMALL_WRITE_BYTES_MAX;
use shards::shard::HashedKey;
use shards::wal::Lsn;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, OnceLock};
use telemetry::slowlog::Deferred;
use wire::{Proto, Reply};

/// A slot keeps its buffers for reuse if the request and the reply together are no larger than
/// this.
const REUSED_BYTES_MAX: usize = 4096;
/// The number of slots that keep their buffers.
const REUSED_SLOTS_MAX: usize = 256;

const INTERRUPTED: &[u8] =
    b"-ERR the server is stopping: the command may or may not have taken effect\r\n";

/// The number of cores that may reject a write, because of memory, disk space or a long-running
/// script.
#[derive(Default)]
#[repr(align(128))]
pub(crate) struct WriteAdmission(AtomicU16);

/// A transaction, shared by its participants.
#[derive(Debug)]
pub struct OneHopTxn {
    pub(crate) plan: SplitPlan,
    conn_core: CoreId,
    handle: ReplyHandle,
    /// An index into the home core's slots.
    slot: usize,
    is_multi: bool,
    /// The participants that write, ascending.
    writers: Vec<CoreId>,
    tag: Option<PartTag>,
    pushes: Option<Arc<PushGroup>>,
    /// In the simulator, the last barrier before the parts. It must be the same on all shards.
    barrier: OnceLock<u64>,
    /// When it was sent.
    now: u64,
    /// The timestamp of its publication, set by the first participant to receive it.
    ordered_ms: OnceLock<u64>,
}

/// One core's transactions in flight. Their number is bounded by the connections' reply windows.
#[derive(Default)]
pub(super) struct OneHop {
    slots: Vec<InFlight>,
    free: Vec<usize>,
    /// This core is counted in [`WriteAdmission`].
    rejects_writes: bool,
    /// Eviction has failed since the shard went over its budget.
    cannot_evict: bool,
}

#[derive(Default)]
struct InFlight {
    txn: Option<Arc<OneHopTxn>>,
    replies: SplitReplies,
    /// Participants that have not replied.
    pending: usize,
    error: Option<&'static [u8]>,
}

impl OneHop {
    pub(super) fn is_idle(&self) -> bool {
        self.free.len() == self.slots.len()
    }

    fn allocate(&mut self) -> usize {
        self.free.pop().unwrap_or_else(|| {
            self.slots.push(InFlight::default());
            self.slots.len() - 1
        })
    }

    /// Writes the reply of a transaction that all participants have answered, collects its slow
    /// commands and frees its slot.
    fn finish(
        &mut self,
        slot: usize,
        executor: &mut Executor,
        slow: &mut Deferred,
        reply: &mut Vec<u8>,
    ) -> ReplyHandle {
        let InFlight {
            txn,
            replies,
            error,
            ..
        } = &mut self.slots[slot];
        let OneHopTxn {
            ref plan,
            handle,
            is_multi,
            now,
            ..
        } = **txn.as_ref().expect("the slot is in use");
        match error.take() {
            Some(BUSY) if is_multi => exec_abort(BUSY, &mut Reply::new(reply, Proto::Resp2)),
            Some(error) => {
                executor.metrics.count_error(error);
                reply.extend_from_slice(error);
            }
            None => {
                if is_multi {
                    Reply::new(reply, Proto::Resp2).array(plan.command_count());
                }
                for index in 0..plan.command_count() {
                    let (command, args) = plan.command(index);
                    executor.defer_if_slow(
                        slow,
                        command,
                        args,
                        replies.duration_ns(plan, index),
                        now,
                    );
                    replies.merge(plan, index, reply);
                }
            }
        }
        self.release(slot);
        handle
    }

    fn release(&mut self, slot: usize) {
        let InFlight { txn, replies, .. } = &mut self.slots[slot];
        if replies.clear() + txn.as_ref().map_or(0, |txn| txn.plan.request_bytes())
            > REUSED_BYTES_MAX
            || slot >= REUSED_SLOTS_MAX
        {
            self.slots[slot] = InFlight::default();
        }
        self.free.push(slot);
        if self.is_idle() && self.slots.len() > REUSED_SLOTS_MAX {
            self.slots.truncate(REUSED_SLOTS_MAX);
            self.slots.shrink_to_fit();
            self.free = (0..REUSED_SLOTS_MAX).collect();
        }
    }
}

impl OneHopTxn {
    fn empty(conn_core: CoreId, handle: ReplyHandle, slot: usize) -> OneHopTxn {
        OneHopTxn {
            plan: SplitPlan::default(),
            conn_core,
            handle,
            slot,
            is_multi: false,
            writers: Vec::new(),
            tag: None,
            pushes: None,
            barrier: OnceLock::new(),
            now: 0,
            ordered_ms: OnceLock::new(),
        }
    }

    /// The part that has arrived on `core` at `now`, ready to be scheduled.
    pub(crate) fn arrive(self: Arc<Self>, core: CoreId, now: u64) -> ShardTask {
        self.ordered_ms.get_or_init(|| now.max(self.now));
        ShardTask::Part(core, self)
    }

    pub(super) fn footprint(&self, core: CoreId) -> Footprint<'_> {
        let keys = self.plan.keys_on(core).collect();
        let client = Some((self.conn_core, self.handle.conn));
        Footprint {
            keys,
            client,
            logs_part: self.tag.is_some(),
            ..Footprint::default()
        }
    }

    /// Whether `core` can reject its part without leaving the transaction half applied.
    pub(super) fn may_fail_on(&self, core: CoreId) -> bool {
        self.writers.iter().all(|writer| *writer == core)
    }
}

impl Transactions {
    /// Whether no participant is expected to reject the plan. `maxmemory` is one limit, so any
    /// shard can check it.
    fn admits(
        &self,
        plan: &SplitPlan,
        executor: &mut Executor,
        transfer: &ShardTransfer,
        shared: &WriteAdmission,
        now: u64,
    ) -> bool {
        if !plan.has(Flags::WRITE) {
            return true;
        }
        // Only the owners know how much of a large write replaces existing values.
        if plan.request_bytes() > SMALL_WRITE_BYTES_MAX
            && plan.request_bytes() > executor.shard.server_headroom_bytes()
        {
            return false;
        }
        let may_fail = executor.may_refuse_writes()
            || self.rejects_writes(executor, transfer)
            || shared.0.load(Ordering::Acquire) > 0;
        let may_allocate = plan.has(Flags::DENYOOM) || plan.has(Flags::MAY_GROW);
        !may_fail
            && (!may_allocate
                || (!transfer.is_transferred() && executor.admit(Demand::Memory, now).is_ok()))
    }

    fn rejects_writes(&self, executor: &Executor, transfer: &ShardTransfer) -> bool {
        let is_full = self.one_hop.cannot_evict && executor.shard.is_over_budget();
        is_full || executor.journal.refuses_all() || self.has_suspended() || transfer.is_busy()
    }

    /// Tells the other cores whether this one may reject writes. Call before this iteration's
    /// messages are sent.
    #[inline]
    pub(crate) fn publish_write_admission(
        &mut self,
        executor: &Executor,
        transfer: &ShardTransfer,
        shared: &WriteAdmission,
    ) {
        let rejects = self.rejects_writes(executor, transfer);
        self.one_hop.cannot_evict &= rejects;
        match (
            std::mem::replace(&mut self.one_hop.rejects_writes, rejects),
            rejects,
        ) {
            (false, true) => _ = shared.0.fetch_add(1, Ordering::Release),
            (true, false) => _ = shared.0.fetch_sub(1, Ordering::Release),
            _ => {}
        }
    }
}

impl KeyLocks {
    /// The time up to which active expiry may free keys. A part that waits for a lock reads them as
    /// of its timestamp.
    #[inline]
    pub(crate) fn expiry_clock_ms(&self, now: u64) -> u64 {
        let oldest = self.queued().find_map(|waiter| {
            if let ShardTask::Part(_, txn) = waiter {
                txn.ordered_ms.get()
            } else {
                None
            }
        });
        oldest.map_or(now, |oldest_ms| now.min(*oldest_ms))
    }
}

impl<K: Kernel> Core<K> {
    /// Starts a command, or the commands of an `EXEC`, in one hop. Returns `false`, having done
    /// nothing, if they need locks. `hashed` may have the keys of a single command whose arguments
    /// are all keys.
    pub(crate) fn try_one_hop(
        &mut self,
        id: ConnId,
        requests: &[Request],
        hashed: &[HashedKey],
        is_multi: bool,
    ) -> bool {
        // A tracking client's reads are registered while the keys are locked.
        let Some(conn) = self
            .clients
            .get(id)
            .filter(|conn| !conn.modes.has(Modes::CACHES) && !requests.is_empty())
        else {
            return false;
        };
        let handle = ReplyHandle {
            conn: id,
            sequence: conn.sequence_next(),
        };
        let slot = self.txn.one_hop.allocate();
        let mut shared = self.txn.one_hop.slots[slot]
            .txn
            .take()
            .unwrap_or_else(|| Arc::new(OneHopTxn::empty(self.id, handle, slot)));
        let txn =
            Arc::get_mut(&mut shared).expect("participants drop a transaction before they reply");
        if !txn
            .plan
            .build(requests, hashed, self.placement, &self.executor.shard)
            || !self.txn.admits(
                &txn.plan,
                &mut self.executor,
                &self.transfer,
                &self.shared.write_admission,
                self.now.wall.0,
            )
        {
            self.txn.one_hop.release(slot);
            return false;
        }
        txn.writers.clear();
        txn.writers.extend(
            txn.plan
                .cores()
                .iter()
                .filter(|core| txn.plan.writes_on(**core)),
        );
        let txn_id = TxnId {
            core: self.id,
            number: self.txn.next_number(),
        };
        txn.tag = if self.executor.may_log(requests) {
            self.txn
                .barriers
                .part_tag(&self.executor.journal, txn_id, &txn.writers)
        } else {
            None
        };
        txn.handle = handle;
        txn.is_multi = is_multi;
        txn.now = self.now_ms();
        txn.barrier = OnceLock::new();
        txn.ordered_ms = OnceLock::new();

        let is_grouped = txn.plan.cores().len() > 1
            && self
                .shared
                .interest
                .may_cause_pushes(&self.executor.notices, || !txn.writers.is_empty());
        txn.pushes = is_grouped.then(|| {
            PushGroup::new(
                txn.plan.cores().len(),
                Some((self.id, handle)),
                WriteOrder::new(),
            )
        });
        let cores = shared.plan.cores();
        let conn = self.clients.get_mut(id).expect("checked above");
        conn.reserve_reply();
        conn.has_queued_locally |= cores.contains(&self.id);
        match cores {
            [only] => self.executor.metrics.hops += u64::from(*only != self.id),
            _ => self.executor.metrics.joints += 1,
        }
        for core in cores {
            self.mesh.outbox(*core, Channel::REQUESTS).put_external(
                CoreMessage::Part(shared.clone()),
                shared.plan.request_bytes() / cores.len(),
            );
        }
        let in_flight = &mut self.txn.one_hop.slots[slot];
        in_flight.pending = cores.len();
        in_flight.txn = Some(shared);
        true
    }

    /// Executes this shard's part, and replies once it is committed.
    pub(super) fn run_part(&mut self, txn: Arc<OneHopTxn>) {
        let OneHopTxn {
            conn_core,
            handle,
            slot,
            ..
        } = *txn;
        let tag = txn
            .tag
            .clone()
            .filter(|tag| tag.participants.contains(&self.id));
        if self.transfer.is_busy() {
            // A part that must not fail only gets here if a shutdown has aborted the script, which
            // leaves the shard unusable.
            let error = if txn.may_fail_on(self.id) {
                BUSY
            } else {
                INTERRUPTED
            };
            if tag.is_some() {
                self.shared.barrier.abandon();
            }
            drop(txn);
            return self.send_message(
                conn_core,
                Channel::RESPONSES,
                CoreMessage::PartFailed(slot, error),
            );
        }
        // Every participant must add its part to a group of pushes.
        let may_fail = txn.writers.is_empty() && txn.pushes.is_none();
        if may_fail && self.is_burst_exhausted(conn_core, handle.conn) {
            drop(txn);
            return self.send_message(
                conn_core,
                Channel::RESPONSES,
                CoreMessage::PartFailed(slot, BURST_TOO_LARGE),
            );
        }
        let ordered_ms = txn.ordered_ms.get().copied().unwrap_or(txn.now);
        let shard_ms = self.merge_clock(ordered_ms);
        // After a wait, the shard's clock may be later. A write cannot go back, since it is logged
        // with its time.
        let now = if txn.plan.writes_on(self.id) {
            shard_ms
        } else {
            ordered_ms
        };
        if self.executor.shard.is_over_budget() && txn.plan.has(Flags::DENYOOM) {
            self.txn.one_hop.cannot_evict = !self.executor.has_room(now);
        }
        let is_tagged = tag
            .map(|tag| begin_part(&mut self.executor.journal, tag, now))
            .is_some();
        if cfg!(feature = "planted") && is_tagged {
            let (barrier, _) = self.executor.journal.last_barrier();
            assert_eq!(
                *txn.barrier.get_or_init(|| barrier),
                barrier,
                "a barrier splits a transaction"
            );
        }
        let mut output = self.txn.take_buffer();
        let Core {
            executor,
            kernel,
            txn: state,
            id,
            ..
        } = self;
        executor.granted = true;
        let until = executor.grouped(txn.is_multi, now, |executor| {
            txn.plan.run(
                *id,
                executor,
                &mut state.discarded_counts,
                now,
                &mut output,
                || kernel.stamp_ns(),
            )
        });
        executor.granted = false;
        if is_tagged {
            self.executor.journal.end_part(now);
        }
        if let Some(group) = &txn.pushes {
            self.run_key_hooks_in(group.clone(), None);
        }
        drop(txn);
        let is_refused = may_fail
            && self
                .forwarding
                .burst_total
                .refuses(output.len(), self.iteration_start_ns);
        self.count_reply(conn_core, handle.conn, output.len());
        self.run_key_hooks_after(conn_core, handle);
        if is_refused {
            self.send_message(
                conn_core,
                Channel::RESPONSES,
                CoreMessage::PartFailed(slot, BURST_TOO_LARGE),
            );
        } else if until > Lsn(0) {
            self.after_commit(until, CommitWaiter::Part(conn_core, slot, output.clone()));
        } else {
            self.send_part_reply(conn_core, slot, &output);
        }
        self.txn.recycle_buffer(output);
    }

    pub(crate) fn send_part_reply(&mut self, conn_core: CoreId, slot: usize, output: &[u8]) {
        if conn_core == self.id {
            return self.on_part_reply(conn_core, slot, Ok(output));
        }
        self.mesh
            .outbox(conn_core, Channel::RESPONSES)
            .put_data(output, |range| CoreMessage::PartReply(slot, range));
    }

    /// Records a participant's result, and answers the client after the last.
    pub(crate) fn on_part_reply(
        &mut self,
        from: CoreId,
        slot: usize,
        result: Result<&[u8], &'static [u8]>,
    ) {
        let InFlight {
            txn,
            replies,
            pending,
            error,
        } = &mut self.txn.one_hop.slots[slot];
        match result {
            Ok(output) => replies.add(
                &txn.as_ref().expect("the slot is in use").plan,
                from,
                output,
            ),
            Err(reason) => *error = Some(reason),
        }
        *pending -= 1;
        if *pending == 0 {
            let mut reply = self.txn.take_buffer();
            let mut slow = Deferred::new();
            let handle = self
                .txn
                .one_hop
                .finish(slot, &mut self.executor, &mut slow, &mut reply);
            self.executor
                .log_deferred(&self.kernel, &self.clients, handle.conn, &slow);
            self.complete_reply(handle, &reply);
            self.txn.recycle_buffer(reply);
        }
    }
}
