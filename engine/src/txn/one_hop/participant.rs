//! Runs one shard's part of a one-hop transaction.
//!
//! A participant drops its reference to the transaction before it replies, so that the connection's
//! core can reuse the allocation.

use super::OneHopTxn;
use crate::exec::commit_queue::CommitWaiter;
use crate::exec::executor::read_through::Needs;
use crate::exec::reply_burst::BURST_TOO_LARGE;
use crate::mesh::channels::Channel;
use crate::mesh::message::CoreMessage;
use crate::runtime::core::Core;
use crate::txn::lock_table::KeyLocks;
use crate::txn::shard_transfer::BUSY;
use crate::txn::task::ShardTask;
use base::slot_map::CoreId;
use netio::Kernel;
use shards::command::Flags;
use shards::wal::Lsn;
use std::sync::Arc;

/// The error for a part that could not run, although other parts may have.
const INTERRUPTED: &[u8] =
    b"-ERR the server is stopping: the command may or may not have taken effect\r\n";

impl<K: Kernel> Core<K> {
    /// Executes this shard's part, and replies once it is committed.
    pub(in crate::txn) fn run_part(&mut self, txn: Arc<OneHopTxn>) {
        let OneHopTxn {
            conn_core,
            handle,
            slot,
            ..
        } = *txn;
        // A shard that only reads has no part in the WALs.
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
            // No barrier may commit the other parts, so recovery will discard them.
            if tag.is_some() {
                self.shared.barrier.abandon();
            }
            drop(txn);
            return self.fail_part(conn_core, slot, error);
        }
        // Only a read may fail for the size of its reply. Not in a group of pushes either, to which
        // every participant must add its part.
        let may_fail = txn.writers.is_empty() && txn.pushes.is_none();
        if may_fail && self.is_burst_exhausted(conn_core, handle.conn) {
            drop(txn);
            return self.fail_part(conn_core, slot, BURST_TOO_LARGE);
        }

        let ordered_ms = txn.ordered_ms().unwrap_or(txn.now);
        let shard_ms = self.merge_clock(ordered_ms);
        // After a wait, the shard's clock may be later. A write cannot go back, since it is logged
        // with its time.
        let now = if txn.plan.writes_on(self.id) {
            shard_ms
        } else {
            ordered_ms
        };
        // While any namespace has a sink, writes use locks.
        if self.executor.shard.reads_through() && txn.writers.is_empty() {
            let needs = Needs(txn.plan.commands_on(self.id).collect());
            if let Err(error) = needs.admit(&mut self.executor.shard, None, shard_ms) {
                if let Some(group) = &txn.pushes {
                    self.run_key_hooks_in(group.clone(), None);
                }
                drop(txn);
                return self.fail_part(conn_core, slot, error);
            }
        }
        // The write runs even if eviction fails. Later writes then use locks, and can be rejected.
        if self.executor.shard.is_over_budget() && txn.plan.has(Flags::DENYOOM) {
            self.txn.one_hop.cannot_evict = !self.executor.ensure_capacity(now);
        }

        let is_tagged = tag.is_some();
        if let Some(tag) = tag {
            let wal = &mut self.executor.journal;
            self.txn.barriers.begin_part(self.id, wal, tag, now);
        }
        let propagated_with = txn
            .propagated_with
            .filter(|(_, cores)| cores.contains(self.id));
        if propagated_with.is_some() {
            self.executor.effects.begin_part();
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
            let discarded = &mut state.discarded_counts;
            let clock = || kernel.stamp_ns();
            txn.plan
                .run(*id, executor, discarded, now, &mut output, clock)
        });
        executor.granted = false;
        if is_tagged {
            self.executor.journal.end_part(now);
        }
        if let Some((id, cores)) = propagated_with {
            self.executor.effects.end_part(id, cores);
        }
        if let Some(group) = &txn.pushes {
            self.run_key_hooks_in(group.clone(), None);
        }
        drop(txn);

        let burst_total = &mut self.forwarding.burst_total;
        let is_too_large = may_fail && burst_total.refuses(output.len(), self.iteration_start_ns);
        self.count_reply(conn_core, handle.conn, output.len());
        self.run_key_hooks_after(conn_core, handle);
        if is_too_large {
            self.fail_part(conn_core, slot, BURST_TOO_LARGE);
        } else if until > Lsn(0) {
            self.after_commit(until, CommitWaiter::Part(conn_core, slot, output.clone()));
        } else {
            self.send_part_reply(conn_core, slot, &output);
        }
        self.txn.recycle_buffer(output);
    }

    #[cold]
    fn fail_part(&mut self, conn_core: CoreId, slot: usize, error: &'static [u8]) {
        let message = CoreMessage::PartFailed(slot, error);
        self.send_message(conn_core, Channel::RESPONSES, message);
    }

    pub(crate) fn send_part_reply(&mut self, conn_core: CoreId, slot: usize, output: &[u8]) {
        if conn_core == self.id {
            return self.on_part_reply(conn_core, slot, Ok(output));
        }
        let outbox = self.mesh.outbox(conn_core, Channel::RESPONSES);
        outbox.put_data(output, |range| CoreMessage::PartReply(slot, range));
    }
}

impl KeyLocks {
    /// The time up to which active expiry may free keys. A part that waits for a lock reads them as
    /// of its timestamp.
    #[inline]
    pub(crate) fn expiry_clock_ms(&self, now: u64) -> u64 {
        // Timestamps follow the order of the queue, so the first part is the oldest.
        let oldest = self.queued().find_map(|task| match task {
            ShardTask::Part(_, txn) => txn.ordered_ms(),
            _ => None,
        });
        oldest.map_or(now, |oldest_ms| now.min(oldest_ms))
    }
}
