//! Runs a transaction here if this core owns its keys, and otherwise sends it on.

use super::progress::ReplyTarget;
use super::{Outcome, Ran, Transaction};
use crate::exec::admission::shard::Demand;
use crate::exec::commit_queue::CommitWaiter;
use crate::mesh::channels::Channel;
use crate::mesh::message::MeshMessage;
use crate::pubsub::tracking::TrackingClient;
use crate::runtime::core::Core;
use crate::txn::shard_transfer::BUSY;
use base::request::ReplyHandle;
use base::slot_map::CoreId;
use netio::{ConnId, Kernel};
use shards::wal::Lsn;

impl<K: Kernel> Core<K> {
    /// Runs a transaction if it needs only this shard and need not wait. Otherwise the caller must send it.
    pub(crate) fn run_if_local(&mut self, id: ConnId, transaction: &Transaction, tracker: Option<TrackingClient>) -> Option<Ran> {
        let is_elsewhere = |transaction: &Transaction| transaction.cores(self).iter().any(|core| *core != self.id);
        let locks = &self.executor.holds;
        if !self.runs_directly(id)
            || (self.placement.core_count() > 1 && (is_elsewhere(transaction) || transaction.empties_node()))
            || (!locks.is_empty() && locks.conflicts(&transaction.footprint()))
        {
            return None;
        }
        Some(self.run_transaction(transaction, tracker))
    }

    /// Sends a stalled connection's transaction to its shards. The result goes to [`Core::on_outcome`].
    pub(crate) fn send_transaction(&mut self, handle: ReplyHandle, transaction: Transaction) {
        let core = match transaction.cores(self)[..] {
            [] => self.id,
            [core] if !transaction.empties_node() => core,
            _ => return self.send_cross_shard_multi(handle, transaction),
        };
        if self.read_tracker(handle.conn).is_some() {
            self.mark_tracked(core, handle);
        }
        self.executor.metrics.hops += u64::from(core != self.id);
        self.mesh.put(core, Channel::Ask, MeshMessage::Transaction(handle, Box::new(transaction)));
    }

    /// Starts a transaction that may use several shards.
    pub(crate) fn send_cross_shard_multi(&mut self, handle: ReplyHandle, transaction: Transaction) {
        let cores = if transaction.has_script() { self.placement.cores().collect() } else { transaction.cores(self) };
        self.begin_cross_shard_multi(handle, cores, transaction);
    }

    /// Runs a transaction forwarded by `from`. This core owns all its keys.
    pub(crate) fn on_transaction(&mut self, from: CoreId, handle: ReplyHandle, transaction: &Transaction) {
        let tracker = self.tracking.take_mark(from, handle).then_some(TrackingClient { core: from, conn: handle.conn });
        if self.txn.interrupted.must_return(from, handle.conn, transaction.start) {
            return self.send_outcome(from, handle, Outcome::RerunOn(self.id), Lsn(0));
        }
        let late = tracker.map(|tracker| self.track_forwarded_reads(tracker, &transaction.requests));
        let ran = self.run_transaction(transaction, tracker);
        self.tracking.defer_reads(late.filter(|_| !matches!(&ran, Ran::Through(outcome, _) if outcome.needs_rerun())));
        match ran {
            Ran::Through(outcome, until) => self.send_outcome(from, handle, outcome, until),
            Ran::Partly(suspended) => self.keep_suspended(*suspended, ReplyTarget::Connection(from, handle)),
        }

        self.run_key_hooks_for(from, handle.conn);

        self.track_deferred_reads();
    }

    /// Sends a transaction's outcome to its connection's core once `until` is committed.
    pub(crate) fn send_outcome(&mut self, conn_core: CoreId, handle: ReplyHandle, outcome: Outcome, until: Lsn) {
        self.txn.interrupted.note(conn_core, handle.conn, &outcome);
        if until > Lsn(0) {
            return self.after_commit(until, CommitWaiter::Outcome(conn_core, handle, Box::new(outcome)));
        }
        self.send_message(conn_core, Channel::Answer, MeshMessage::Outcome(handle, Box::new(outcome)));
    }

    /// Runs a transaction on this core's shard. It must not conflict with a lock.
    fn run_transaction(&mut self, transaction: &Transaction, tracker: Option<TrackingClient>) -> Ran {
        let now = self.now_ms();
        let Core { executor, watches, transfer, .. } = self;
        if transfer.is_busy() {
            return Ran::Through(Outcome::Refused(BUSY), Lsn(0));
        }
        if transaction.has_changed_watch(executor, watches, |_| true, now) {
            return Ran::Through(Outcome::Changed, Lsn(0));
        }
        if let Err(why) = executor.admit(Demand::part(&transaction.requests, None), now) {
            return Ran::Through(Outcome::Refused(why), Lsn(0));
        }
        executor.begin_group();
        self.begin_progress(transaction.clone(), now, tracker)
    }
}

impl Transaction {
    /// The participating cores, ascending; empty if no command has a key.
    fn cores<K: Kernel>(&self, core: &Core<K>) -> Vec<CoreId> {
        let placement = core.placement;
        let cores = self.cores_declared(placement);
        // A script whose keys span several cores may access any key.
        let is_open = self.has_script() && cores.len() > 1;
        if is_open { placement.cores().collect() } else { cores }
    }
}
