//! Cross-shard transactions that take one round trip and no locks.
//!
//! The connection's core sends a [`SplitPlan`] to its participants in one publication of the mesh.
//! Every shard executes publications in the same order (see [`base::mesh`]), so the transaction is
//! atomic, and the connection need not wait for it.
//!
//! For example, core 0 sends `MSET a 1 b 1` to cores 1 and 2, while core 3 sends them `MGET a b`.
//! The two cores may run their parts at different times, but both run the `MSET` first, or both the
//! `MGET`. So the `MGET` sees both new values or neither.
//!
//! This module starts a transaction and merges its replies, and [`participant`] runs one part. No
//! participant can veto a write, because others may have applied theirs. So [`admission`] decides
//! beforehand whether a write must go through [`crate::txn::coordinator`], which asks first.

mod admission;
mod participant;

pub(crate) use admission::WriteAdmission;

use crate::exec::executor::Executor;
use crate::mesh::channels::Channel;
use crate::mesh::message::CoreMessage;
use crate::net::connection::Modes;
use crate::pubsub::group::{PushGroup, WriteOrder};
use crate::runtime::core::Core;
use crate::txn::lock_table::Footprint;
use crate::txn::multi::exec_abort;
use crate::txn::shard_transfer::BUSY;
use crate::txn::split::{SplitPlan, SplitReplies};
use crate::txn::task::ShardTask;
use base::mesh::core_set::CoreSet;
use base::request::{ReplyHandle, Request, TxnId};
use base::slot_map::CoreId;
use netio::{ConnId, Kernel};
use persistence::wal::buffer::PartTag;
use shards::shard::HashedKey;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use telemetry::slowlog::{Deferred, SlowlogRef};
use wire::{Proto, Reply};

/// A slot keeps its buffers for reuse if the request and the reply together are no larger than
/// this.
const REUSED_BYTES_MAX: usize = 4096;
/// The number of slots that keep their buffers.
const REUSED_SLOTS_MAX: usize = 256;

/// A transaction, shared by its participants.
#[derive(Debug)]
pub struct OneHopTxn {
    pub(crate) plan: SplitPlan,
    conn_core: CoreId,
    handle: ReplyHandle,
    /// Its index in the [`OneHop::slots`] of `conn_core`.
    slot: usize,
    is_multi: bool,
    /// The participants that write, ascending.
    writers: Vec<CoreId>,
    /// Links the parts in the WALs, if several cores log one.
    tag: Option<PartTag>,
    /// The transaction and its writers, if replicas must get their writes together.
    propagated_with: Option<(TxnId, CoreSet)>,
    /// Orders the participants' pushes, if they can cause any.
    pushes: Option<Arc<PushGroup>>,
    /// When it was sent.
    now: u64,
    /// The timestamp of its publication, set by the first participant to receive it. Until then
    /// it is 0.
    ordered_ms: AtomicU64,
}

/// One core's transactions in flight. Their number is bounded by the connections' reply windows.
#[derive(Default)]
pub(super) struct OneHop {
    slots: Vec<InFlight>,
    /// The indices of the unused slots.
    free: Vec<usize>,
    /// This core is counted in [`WriteAdmission`].
    rejects_writes: bool,
    /// Eviction has failed since the shard went over its budget.
    cannot_evict: bool,
}

/// A transaction in flight. An unused slot may keep its allocations for the next.
#[derive(Default)]
struct InFlight {
    txn: Option<Arc<OneHopTxn>>,
    replies: SplitReplies,
    /// Participants that have not replied.
    pending: usize,
    /// Replaces the whole reply, if a participant has failed.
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
        (slow, large): (&mut Deferred, &mut Vec<SlowlogRef>),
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
            // No participant has written, so the transaction counts as discarded.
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
                    let ns = replies.duration_ns(plan, index);
                    executor.defer_if_slow(slow, command, args, ns, now);
                    let reply_from = reply.len();
                    replies.merge(plan, index, &mut executor.metrics, reply);
                    large.extend(executor.note_if_large(
                        command,
                        args,
                        reply.len() - reply_from,
                        now,
                    ));
                }
            }
        }
        self.release(slot);
        handle
    }

    fn release(&mut self, slot: usize) {
        let InFlight { txn, replies, .. } = &mut self.slots[slot];
        let reply_bytes = replies.clear();
        let request_bytes = txn.as_ref().map_or(0, |txn| txn.plan.request_bytes());
        if reply_bytes + request_bytes > REUSED_BYTES_MAX || slot >= REUSED_SLOTS_MAX {
            self.slots[slot] = InFlight::default();
        }
        self.free.push(slot);
        // Messages refer to slots by index, so the list can shrink only while none is in use.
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
            propagated_with: None,
            pushes: None,
            now: 0,
            ordered_ms: AtomicU64::new(0),
        }
    }

    /// The part that has arrived on `core` at `now`, ready to be scheduled.
    pub(crate) fn arrive(self: Arc<Self>, core: CoreId, now: u64) -> ShardTask {
        if self.ordered_ms().is_none() {
            // If this fails, another participant has just set it.
            let ordered_ms = now.max(self.now);
            let _ = self
                .ordered_ms
                .compare_exchange(0, ordered_ms, Relaxed, Relaxed);
        }
        ShardTask::Part(core, self)
    }

    fn ordered_ms(&self) -> Option<u64> {
        Some(self.ordered_ms.load(Relaxed)).filter(|ms| *ms != 0)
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
        let Some(conn) = self.clients.get(id) else {
            return false;
        };
        // A tracking client's reads must be registered while the keys are locked.
        if conn.modes.has(Modes::CACHES) || requests.is_empty() {
            return false;
        }
        // The slot is reserved only below, once the transaction is sure to start.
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
        let is_independent = txn
            .plan
            .build(requests, hashed, self.placement, &self.executor.shard);
        let is_admitted = is_independent
            && self.txn.admits(
                &txn.plan,
                &mut self.executor,
                &self.transfer,
                &self.shared.write_admission,
                self.now.wall.0,
            );
        if !is_admitted {
            self.txn.one_hop.release(slot);
            return false;
        }
        txn.writers.clear();
        let participants = txn.plan.cores().iter();
        txn.writers
            .extend(participants.filter(|core| txn.plan.writes_on(**core)));
        let txn_id = self.txn.next_id(self.id);
        txn.tag = if self.executor.may_log(requests) {
            self.txn
                .barriers
                .part_tag(&self.executor.journal, txn_id, &txn.writers)
        } else {
            None
        };
        txn.propagated_with = self
            .replication
            .joins_parts(&txn.writers)
            .map(|cores| (txn_id, cores));
        txn.handle = handle;
        txn.is_multi = is_multi;
        txn.now = self.now_ms();
        txn.ordered_ms = AtomicU64::new(0);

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
        let sequence = conn.reserve_reply();
        debug_assert_eq!(sequence, handle.sequence);
        conn.has_queued_locally |= cores.contains(&self.id);
        match cores {
            [only] => self.executor.metrics.hops += u64::from(*only != self.id),
            _ => self.executor.metrics.joints += 1,
        }
        // All parts leave in this iteration's publication, even that for this core's shard.
        for core in cores {
            let outbox = self.mesh.outbox(*core, Channel::REQUESTS);
            let part = CoreMessage::Part(shared.clone());
            outbox.put_external(part, shared.plan.request_bytes() / cores.len());
        }
        let in_flight = &mut self.txn.one_hop.slots[slot];
        in_flight.pending = cores.len();
        in_flight.txn = Some(shared);
        true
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
            Ok(output) => {
                let txn = txn.as_ref().expect("the slot is in use");
                replies.add(&txn.plan, from, output);
            }
            Err(reason) => *error = Some(reason),
        }
        debug_assert!(*pending > 0, "a participant replies once");
        *pending -= 1;
        if *pending == 0 {
            let mut reply = self.txn.take_buffer();
            let mut slow = Deferred::new();
            let mut large = Vec::new();
            let handle = self.txn.one_hop.finish(
                slot,
                &mut self.executor,
                (&mut slow, &mut large),
                &mut reply,
            );
            for entry in large {
                self.executor
                    .name_client_of(entry, &self.kernel, &self.clients, handle.conn);
            }
            self.executor
                .log_deferred(&self.kernel, &self.clients, handle.conn, &slow);
            self.complete_reply(handle, &reply);
            self.txn.recycle_buffer(reply);
        }
    }
}
