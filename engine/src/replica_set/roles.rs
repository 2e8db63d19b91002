//! Role changes: promotion, drain, demotion and reload.
//!
//! The cores go through a transition in rounds. A core starts a round once all have finished the previous one.

use crate::exec::commit_queue::CommitWaiter;
use crate::net::connection::{Connection, Modes, Pending, Stalls};
use crate::replica_set::access::Access;
use crate::replica_set::digest;
use crate::replica_set::member::{Role, Transition};
use crate::runtime::core::Core;
use netio::{ConnId, Kernel, MonotonicNs};
use persistence::commit::CommitLog;
use replication::{Event, Request, Snapshot};
use shards::command::COMMANDS_BY_NUMBER;
use std::sync::atomic::Ordering::SeqCst;

/// After this many rounds in which every core was idle, no command is in progress. Each round delivers the messages of the one
/// before. The longest chain that no core tracks is a request, its response, and the cross-shard operation that this starts.
const IDLE_ROUNDS: u8 = 4;
/// How long a drained leader holds commands after its demotion, so that it can redirect them.
const HANDOVER_NS: u64 = 500_000_000;
/// How long commands wait for a demotion to end, before they are refused.
const DEMOTION_HOLD_NS: u64 = 1_000_000_000;

/// The result of one attempt at a round.
enum Round {
    Pending,
    Finished,
    TransitionEnded,
}

impl<K: Kernel> Core<K> {
    /// Advances the transition in progress. Returns whether there is none any more.
    pub(super) fn advance_transition(&mut self) -> bool {
        while let Some(mut transition) = self.member.transition.take() {
            let round = self.member.round;
            let rendezvous = self.member.transitions << 8 | u64::from(round);
            let may_start = round == 0 || self.shared.replica_set.all_reached(rendezvous);
            if matches!(transition, Transition::Demote | Transition::Unload(_)) && (round > 1 || (round == 1 && may_start)) {
                self.abandon_uncommitted();
            }
            let outcome = match &mut transition {
                Transition::Drain if matches!(self.member.events.front(), Some(Event::Demote)) => Round::TransitionEnded,
                Transition::Digest(..) if round > 0 && self.is_demotion_queued() => Round::TransitionEnded,
                _ if !may_start => Round::Pending,
                Transition::Promote => self.promote(round),
                Transition::Drain => self.drain_writes(round),
                Transition::Demote | Transition::Unload(_) if round == 0 => self.disconnect_waiting_clients(),
                Transition::Demote | Transition::Unload(_) if round <= IDLE_ROUNDS => self.quiesce(),
                Transition::Demote => self.end_demotion(round),
                Transition::Unload(snapshot) => {
                    self.member.transition = Some(self.begin_load(snapshot.take()));
                    continue;
                }
                Transition::Load(task) => {
                    if self.step_load(task) {
                        return true;
                    }
                    Round::Pending
                }
                Transition::Digest(index, time_ms) if round == 0 => self.begin_digest(*index, *time_ms),
                Transition::Digest(..) => Round::TransitionEnded,
            };
            if matches!(outcome, Round::TransitionEnded) {
                break;
            }
            self.member.transition = Some(transition);
            if matches!(outcome, Round::Pending) {
                return false;
            }
            self.member.round += 1;
            self.shared.replica_set.progress(self.id).rendezvous.fetch_max(rendezvous + 1, SeqCst);
        }
        true
    }

    fn promote(&mut self, round: u8) -> Round {
        if !self.transfer.is_available() {
            if round == 0 {
                self.txn.abort_scripts();
            }
            return Round::Pending;
        }
        match round {
            0 => {
                self.member.changed.system_records = true;
                self.publish_changes();
                self.publish_index();
                let (_, latest_ms) = self.replayed_clocks();
                self.shared.replica_set.progress(self.id).logged_ms.store(latest_ms, SeqCst);
                // Replay does not report every change to watched keys.
                self.close_where(|conn| conn.multi.as_ref().is_some_and(|multi| multi.watched_count() > 0));
            }
            1 => {
                self.begin_term_clock(self.shared.replica_set.logged_ms());
                self.wal.replicated_mut().begin_term(self.member.term, &mut self.executor.journal);
                self.set_role(Role::Promoting);
                self.member.has_expiry_work = false;
                self.reapply_settings();
                self.on_promotion();
            }
            _ => {
                self.set_role(Role::Leader);
                self.flush_system_records();
                return Round::TransitionEnded;
            }
        }
        Round::Finished
    }

    /// Runs on each core before any of them serves as the leader.
    fn on_promotion(&mut self) {
        self.executor.journal.log_clock(self.now.wall.0);
        self.executor.shard.resume_stores();
        self.reset_moves(true);
        self.replication.invalidate_backlog();
        if self.owns_system_records() {
            self.log_rescue_user();
        }
    }

    /// The user takes effect before it commits, since this node's configuration vouches for it.
    fn log_rescue_user(&mut self) {
        let (configured, now) = (self.member.startup_settings.as_ref().expect("a member keeps them"), self.now.wall.0);
        let records = self.shared.rescue_records(self.executor.shard.system_records(), configured);
        if records.is_empty() {
            return;
        }
        self.executor.journal.begin_group();
        for (name, value) in &records {
            self.executor.shard.store_system_record(name, Some(value));
            self.executor.journal.store_system_record(name, Some(value), now);
        }
        self.executor.journal.end_group();
        self.member.changed.system_records = true;
        self.publish_changes();
    }

    /// No core of a leader resumes until all have begun, or its writes could reach a core that has not seen the request yet.
    fn begin_digest(&mut self, index: u64, time_ms: u64) -> Round {
        if !(self.transfer.is_available() && digest::begin(&mut self.executor.shard, index, time_ms)) {
            return Round::Pending;
        }
        self.member.has_digest_work = true;
        if self.member.role == Role::Draining { Round::Finished } else { Round::TransitionEnded }
    }

    fn is_demotion_queued(&self) -> bool {
        self.member.events.iter().any(|event| matches!(event, Event::Demote))
    }

    /// Lets the commands in progress finish and commit, so that a demotion closes no connection and needs no reload.
    fn drain_writes(&mut self, round: u8) -> Round {
        if self.transfer.is_available() {
            self.executor.tell_removed(self.now.wall.0);
            self.executor.journal.log_expiry_clock();
        }
        let journal = &mut self.executor.journal;
        journal.request_commit(journal.last());
        let is_cancelled = matches!(self.member.events.front(), Some(Event::Resume));
        if !is_cancelled && (journal.committed() < journal.last() || !self.is_idle()) {
            return Round::Pending;
        }
        // The second attempt undoes a timestamp that came from a core which had yet to make its first.
        if (IDLE_ROUNDS..IDLE_ROUNDS + 2).contains(&round) && !is_cancelled && self.raft().resets_clock() {
            self.reset_clock();
        }
        if round < IDLE_ROUNDS + 2 {
            return Round::Finished;
        }
        self.send_to_raft(Request::Drained);
        Round::TransitionEnded
    }

    pub(super) fn begin_demotion(&mut self) -> Transition {
        if self.member.role == Role::Draining {
            self.member.handover_until = MonotonicNs(self.now.monotonic.0 + HANDOVER_NS);
        }
        self.member.demotion_holds_until = MonotonicNs(self.now.monotonic.0 + DEMOTION_HOLD_NS);
        self.set_role(Role::Demoting);
        self.wal.replicated_mut().depose(&mut self.executor.journal);
        Transition::Demote
    }

    fn end_demotion(&mut self, round: u8) -> Round {
        if !self.transfer.is_available() {
            return Round::Pending;
        }
        let dirty_transition = &self.shared.replica_set.dirty_transition;
        if round == IDLE_ROUNDS + 1 {
            self.executor.tell_removed(self.now.wall.0);
            if self.wal.replicated_mut().end_term(&mut self.executor.journal) {
                dirty_transition.store(self.member.transitions, SeqCst);
            }
            self.reapply_settings();
            return Round::Finished;
        }
        let dirty = dirty_transition.load(SeqCst) == self.member.transitions;
        self.set_role(if dirty { Role::Unloaded } else { Role::Follower });
        // A change of users may have been made in memory and never logged.
        self.member.changed.system_records = true;
        self.send_to_raft(Request::Demoted { dirty });
        Round::TransitionEnded
    }

    pub(super) fn begin_unload(&mut self, snapshot: Option<Snapshot>, ready_index: u64) -> Transition {
        self.set_role(Role::Unloaded);
        self.member.ready_index = ready_index;
        Transition::Unload(snapshot)
    }

    /// Closes the connections that wait for replicated data. Their outcome is unknown, and an error would invite a duplicate write.
    fn disconnect_waiting_clients(&mut self) -> Round {
        let unconfirmed = std::mem::take(&mut self.member.confirmations.placeholders);
        unconfirmed.into_iter().for_each(|(_, handle)| self.close(handle.conn));
        self.member.confirmations.received = self.member.confirmations.sent;
        self.member.confirmations.received_at = None;
        self.close_where(|conn| conn.modes.has(Modes::REPLICA) || waits_for_data(conn));
        Round::Finished
    }

    fn close_where(&mut self, is_affected: fn(&Connection) -> bool) {
        let affected: Vec<ConnId> = self.clients.iter().filter(|conn| is_affected(conn)).map(|conn| conn.id).collect();
        for id in affected {
            self.flush(id, &mut Vec::new());
            self.close(id);
        }
    }

    /// Ends everything that waits for a commit. Every core must have disconnected its waiting clients.
    fn abandon_uncommitted(&mut self) {
        self.txn.abort_scripts();
        self.commit_queue.retain(|waiter| match waiter {
            CommitWaiter::Publication(publisher, _) => publisher.is_some_and(|handle| self.clients.get(handle.conn).is_some()),
            CommitWaiter::Notifications(..) | CommitWaiter::Users(_) => false,
            _ => true,
        });
        self.wal.replicated_mut().discard(&mut self.executor.journal);
        self.release_committed();
    }

    fn quiesce(&mut self) -> Round {
        let has_snapshot = self.member.role == Role::Unloaded && self.shared.snapshots.is_in_progress();
        if self.is_idle() && !has_snapshot { Round::Finished } else { Round::Pending }
    }

    /// Whether this core has no part in any command.
    fn is_idle(&mut self) -> bool {
        self.transfer.is_available()
            && !self.txn.is_coordinating()
            && !self.txn.has_suspended()
            && self.executor.holds.is_empty()
            && self.commit_queue.is_empty()
            && self.member.confirmations.placeholders.is_empty()
            && self.barriers_are_settled()
            && !self.mesh.has_work()
    }
}

/// Whether an unsent reply may depend on replicated data. That of an administrative command, such as the transfer itself, does not.
fn waits_for_data(conn: &Connection) -> bool {
    let is_local = |number: u16| Access::at_most(COMMANDS_BY_NUMBER[usize::from(number)]) == Access::Local;
    let runs_local_command = conn.stalls.has(Stalls::JOINT) && conn.last_command.is_some_and(is_local);
    let unfinished = conn.pending.iter().filter(|reply| !matches!(reply, Pending::Ready(_) | Pending::OwedCount { .. })).count();
    unfinished > usize::from(runs_local_command)
}
