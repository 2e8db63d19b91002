//! Runs transactions and suspends long scripts.
//!
//! A script that exceeds its time slice is suspended. It keeps ownership of its shards, including this core's, and resumes for
//! one slice per event-loop iteration.

use super::{Outcome, Ran, Replies, Transaction, is_script, seen_of};
use crate::mesh::message::ReplyHandle;
use crate::mesh::slot_map::CoreId;
use crate::pubsub::tracking::TrackingClient;
use crate::runtime::core::Core;
use crate::scripting::host::ScriptScope;
use crate::scripting::reads::ScriptReads;
use crate::txn::locks::{LockScope, TxnId};
use crate::txn::shard_transfer::TransferredShard;
use netio::{ConnId, Kernel};
use scripts::Run;
use shards::wal::Lsn;

/// The error for a script aborted by shutdown.
pub(crate) const CUT_OFF: &[u8] = b"-ERR the server is stopping: the script was aborted and its writes were discarded\r\n";

/// The execution state of a transaction.
#[derive(Debug)]
pub(crate) struct Progress {
    pub(crate) transaction: Transaction,
    pub(crate) replies: Replies,
    /// The timestamp of all its WAL entries.
    pub(crate) now: u64,
    /// The LSN that the reply must wait for.
    pub(crate) until: Lsn,
    /// The transferred shards; empty when running directly on the local shard.
    pub(crate) loans: Vec<(CoreId, Box<TransferredShard>)>,
    /// The current script's state.
    pub(crate) footing: ScriptScope,
    /// The suspended script.
    pub(crate) run: Option<Run>,
}

/// Why execution returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pause {
    /// The transaction finished.
    Done,
    /// The script used up its time slice.
    Suspended,
    /// The script accessed another shard's keys.
    Roams,
}

/// A transaction with a suspended script.
#[derive(Debug)]
pub(crate) struct Suspended {
    pub(crate) progress: Progress,
    /// The lock on the local shard; `None` if a cross-shard operation holds the locks.
    hold: Option<TxnId>,
    teller: ReplyTarget,
}

/// Where to send the result.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReplyTarget {
    /// The connection's core.
    Home(CoreId, ReplyHandle),
    /// The cross-shard operation with this number.
    Joint(u64),
}

impl Progress {
    pub(crate) fn new(transaction: Transaction, now: u64, loans: Vec<(CoreId, Box<TransferredShard>)>, is_tracked: bool) -> Progress {
        let mut footing = ScriptScope::default();
        footing.reads = is_tracked.then(ScriptReads::default);
        Progress { transaction, replies: Replies::default(), now, until: Lsn(0), loans, footing, run: None }
    }
}

impl<K: Kernel> Core<K> {
    /// Runs a transaction on this core's shard, whose group has begun.
    pub(super) fn begin_progress(&mut self, transaction: Transaction, now: u64, tracker: Option<TrackingClient>) -> Ran {
        let mut progress = Progress::new(transaction, now, Vec::new(), tracker.is_some());
        match self.advance(&mut progress) {
            Pause::Done => {
                self.executor.end_group(now);
                if let Some(tracker) = tracker {
                    self.remember_script_reads(tracker, &progress.replies);
                }
                Ran::Through(Outcome::Done(progress.replies), progress.until)
            }
            Pause::Roams => {
                let transcript = self.executor.journal.set_group_apart();
                let gone = self.executor.effects.forget_group();
                self.executor.notices.take();
                self.take_back_script(progress.footing.image, &transcript, &gone, now);
                Ran::Through(Outcome::Roams, Lsn(0))
            }
            Pause::Suspended => {
                let hold = TxnId { core: self.id, number: self.txn.next_number() };
                self.executor.holds.hold(hold, &LockScope::Whole).expect("it was asked before whether anything is held");
                progress.loans.push((self.id, self.lend_in_group()));
                Ran::Partly(Box::new(Suspended { progress, hold: Some(hold), teller: ReplyTarget::Joint(0) }))
            }
        }
    }

    /// Runs a transaction on lent shards, and tells its coordinator.
    pub(crate) fn begin_on_loans(
        &mut self,
        number: u64,
        conn: ConnId,
        transaction: Transaction,
        loans: Vec<(CoreId, Box<TransferredShard>)>,
        now: u64,
    ) {
        let mut progress = Progress::new(transaction, now, loans, self.read_tracker(conn).is_some());
        progress.loans.iter_mut().for_each(|(_, lent)| lent.begin_group());
        self.go_on(Suspended { progress, hold: None, teller: ReplyTarget::Joint(number) });
    }

    /// A script that takes long goes on with the next turn.
    pub(crate) fn keep_suspended(&mut self, mut suspended: Suspended, teller: ReplyTarget) {
        suspended.teller = teller;
        self.txn.suspended.push(suspended);
    }

    /// Goes on with every script that takes long, for a slice each.
    pub(crate) fn resume_scripts(&mut self) {
        for suspended in std::mem::take(&mut self.txn.suspended) {
            self.go_on(suspended);
        }
    }

    fn go_on(&mut self, mut suspended: Suspended) {
        // What has not come to its end when the server stops has not happened.
        let is_too_late = self.is_draining() && suspended.progress.run.is_some();
        if is_too_late {
            suspended.progress.footing.is_killed = true;
            // The entries that this names are taken back: nothing may wait for them.
            suspended.progress.until = Lsn(0);
            // What stands behind the script does not begin.
            let Progress { transaction, replies, .. } = &mut suspended.progress;
            transaction.requests = transaction.requests[..=replies.count()].into();
        }
        let pause = self.advance(&mut suspended.progress);
        if pause == Pause::Suspended {
            return self.txn.suspended.push(suspended);
        }
        let Suspended { progress, hold, teller, .. } = suspended;
        let Progress { replies, now, until, mut loans, footing, .. } = progress;
        if is_too_late {
            loans.iter_mut().for_each(|(_, lent)| lent.forget_group());
        }
        let Some(hold) = hold else {
            let ReplyTarget::Joint(number) = teller else { unreachable!("loans are a coordinator's") };
            loans.iter_mut().for_each(|(_, lent)| lent.end_group(now));
            return self.settle_loans(number, loans, (!is_too_late).then_some(replies));
        };
        let ReplyTarget::Home(home, ticket) = teller else { unreachable!("it was said who is to be told") };
        let (_, mut lent) = loans.pop().expect("its own shard");
        let (outcome, until) = if is_too_late {
            lent.end_group(now);
            self.take_back(*lent);
            (Outcome::Refused(CUT_OFF), Lsn(0))
        } else if pause == Pause::Done {
            lent.end_group(now);
            self.take_back(*lent);
            (Outcome::Done(replies), until.max(self.seen_until()))
        } else {
            let (transcript, gone) = self.take_back_unsaid(*lent);
            self.executor.notices.take();
            self.take_back_script(footing.image, &transcript, &gone, now);
            (Outcome::Roams, Lsn(0))
        };
        if let Outcome::Done(replies) = &outcome {
            self.remember_script_reads(TrackingClient { core: home, conn: ticket.conn }, replies);
            self.run_key_hooks_for(home, ticket.conn);
            self.remember_late();
        }
        self.take_late();
        self.wake_waiters(hold);
        self.tell_home(home, ticket, outcome, until);
    }

    /// Runs what is left of a transaction, as far as it comes.
    fn advance(&mut self, progress: &mut Progress) -> Pause {
        let requests = progress.transaction.requests.clone();
        let mut stamp_ns = self.kernel.stamp_ns();
        while let Some(request) = requests.get(progress.replies.count()) {
            if let Some(reads) = &mut progress.footing.reads {
                reads.record_write(request);
            }
            if is_script(request) {
                match self.run_script(progress, request) {
                    Pause::Done => stamp_ns = self.kernel.stamp_ns(),
                    pause => return pause,
                }
            } else if progress.loans.is_empty() {
                let Core { executor, kernel, .. } = self;
                executor.granted = true;
                stamp_ns = progress.replies.push(|out| executor.run_request(request, progress.now, out, stamp_ns, || kernel.stamp_ns()));
                executor.granted = false;
                progress.until = progress.until.max(executor.take_depends());
            } else {
                let loans = seen_of(progress.transaction.node, request, &mut progress.loans);
                progress.replies.push(|out| self.run_on_lent(request, loans, progress.now, true, out));
            }
        }
        progress.replies.script_reads = progress.footing.reads.take().unwrap_or_default();
        Pause::Done
    }
}
