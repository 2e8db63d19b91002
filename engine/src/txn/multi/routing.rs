//! Runs a transaction here if this core owns its keys, and otherwise sends it on.

use super::outcome::{Outcome, ShardSet};
use super::{Ran, Transaction};
use crate::exec::commit_queue::CommitWaiter;
use crate::exec::executor::Executor;
use crate::mesh::channels::Channel;
use crate::mesh::message::CoreMessage;
use crate::pubsub::tracking::TrackingClient;
use crate::runtime::core::Core;
use base::request::ReplyHandle;
use base::slot_map::{CoreId, SlotMap};
use netio::Kernel;
use shards::wal::Lsn;

impl<K: Kernel> Core<K> {
    /// Sends a stalled connection's transaction to its shards. The result goes to
    /// [`Core::on_outcome`].
    pub(super) fn send_transaction(&mut self, handle: ReplyHandle, transaction: Transaction) {
        let core = match transaction.cores(self.placement)[..] {
            [] => self.id,
            [core] if !transaction.empties_node() => core,
            _ => {
                return self.begin_cross_shard_multi(
                    handle,
                    transaction,
                    ShardSet::Cores(Vec::new()),
                );
            }
        };
        if self.clients.read_tracker(self.id, handle.conn).is_some() {
            self.with_pubsub(|pubsub| pubsub.mark_tracked(core, handle));
        }
        self.executor.metrics.hops += u64::from(core != self.id);
        self.mesh.send(
            core,
            Channel::REQUESTS,
            CoreMessage::Transaction(handle, Box::new(transaction)),
        );
    }

    /// Runs a transaction forwarded by `from`. This core owns all its keys.
    pub(crate) fn on_transaction(
        &mut self,
        from: CoreId,
        handle: ReplyHandle,
        transaction: &Transaction,
    ) {
        let is_tracked = self.tracking.take_mark(from, handle);
        let tracker = is_tracked.then_some(TrackingClient {
            core: from,
            conn: handle.conn,
        });
        // An earlier script of this connection is being rerun, and this one must not overtake it.
        let interrupted = &mut self.txn.interrupted;
        if interrupted.must_return(from, handle.conn, transaction.start) {
            return self.send_outcome(from, handle, Outcome::RerunOn(self.id), Lsn(0));
        }
        let late = tracker.map(|tracker| {
            self.with_pubsub(|pubsub| pubsub.track_forwarded_reads(tracker, &transaction.requests))
        });
        let ran = self.run_transaction(transaction, tracker);
        let needs_rerun = matches!(&ran, Ran::Finished(outcome, _) if outcome.needs_rerun());
        self.tracking.defer_reads(late.filter(|_| !needs_rerun));
        match ran {
            Ran::Finished(outcome, until) => self.send_outcome(from, handle, outcome, until),
            Ran::Yielded(yielded) => {
                let suspended = yielded.replying_to(from, handle);
                self.txn.keep_suspended(suspended, &self.shared);
            }
        }
        self.run_key_hooks_for(from, handle.conn);
        self.track_deferred_reads();
    }

    /// Sends a transaction's outcome to its connection's core once `until` is committed.
    pub(super) fn send_outcome(
        &mut self,
        conn_core: CoreId,
        handle: ReplyHandle,
        outcome: Outcome,
        until: Lsn,
    ) {
        self.txn.interrupted.note(conn_core, handle.conn, &outcome);
        if until > Lsn(0) {
            return self.after_commit(
                until,
                CommitWaiter::Outcome(conn_core, handle, Box::new(outcome)),
            );
        }
        self.send_message(
            conn_core,
            Channel::RESPONSES,
            CoreMessage::Outcome(handle, Box::new(outcome)),
        );
    }
}

impl Transaction {
    /// Whether it needs only the shard of `core`, and must wait for neither a lock nor its data.
    /// Otherwise it must be sent.
    pub(super) fn is_local(&self, core: CoreId, placement: SlotMap, executor: &Executor) -> bool {
        let locks = &executor.holds;
        let is_elsewhere = placement.core_count() > 1
            && (self.cores(placement).iter().any(|other| *other != core) || self.empties_node());
        let must_wait = || {
            (!locks.is_empty() && locks.conflicts(&self.footprint()))
                || (executor.shard.spills() && self.awaits_disk(executor))
                || (executor.shard.reads_through() && self.may_need_loads(&executor.shard))
        };
        !is_elsewhere && !must_wait()
    }
}
