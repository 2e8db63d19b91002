//! Role changes: promotion, drain, demotion and reload.
//!
//! The cores go through a transition in rounds. A core starts a round once all have finished the
//! previous one. A round is a list of [`Step`]s, which the event loop runs in order. If one must
//! wait, the round starts over in a later iteration.

use super::follower::is_replayed;
use super::member::{Role, Transition};
use super::{Context, Member, ReplicaSet};
use netio::MonotonicNs;
use persistence::commit::CommitLog;
use replication::{CoreInput, Event, Request};
use std::sync::atomic::Ordering::SeqCst;

/// After this many rounds in which every core was idle, no command is in progress. Each round
/// delivers the messages of the one before. The longest chain that no core tracks is a request, its
/// response, and the cross-shard operation that this starts.
const IDLE_ROUNDS: u8 = 4;
/// How long a drained leader holds commands after its demotion, so that it can redirect them.
const HANDOVER_NS: u64 = 500_000_000;
/// How long commands wait for a demotion to end, before they are refused.
const DEMOTION_HOLD_NS: u64 = 1_000_000_000;
/// The last round of a drain. The two before it attempt a clock reset.
const DRAINED_ROUND: u8 = IDLE_ROUNDS + 2;
/// How long shutdown waits for a leadership transfer.
const RESIGN_NS_MAX: u64 = 5_000_000_000;

/// One step of a round.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    /// Always waits.
    Wait,
    /// Waits while a transaction has transferred the shard.
    AwaitShard,
    /// Waits while this core has a part in any command.
    AwaitIdle,
    AbortScripts,
    Disconnect(Clients),
    ApplySettings,
    /// Puts the replayed changes in force, and publishes this shard's log index and clock.
    PublishReplayed,
    BeginTerm,
    /// Resumes the work that only a leader does. This runs on each core before any of them serves
    /// as the leader.
    ResumeWork,
    Lead,
    /// Requests a commit of everything logged, and waits for it unless the drain was cancelled.
    Commit,
    /// Sets the clock back to the system's, if the replication shard has asked for that.
    ResetClock,
    ReportDrained,
    /// Closes the connections that wait for a leadership confirmation.
    CloseUnconfirmed,
    /// Ends everything that waits for a commit. Every core must have disconnected its waiting
    /// clients.
    AbandonUncommitted,
    EndTerm,
    Follow,
    BeginLoad,
    /// Loads the next slice of the snapshot, and waits unless it was the last.
    Load,
    /// Waits while too many digests are in progress.
    BeginDigest,
    /// Ends the transition.
    End,
}

/// The connections that a role change closes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Clients {
    /// Those that watch keys, because replay does not report every change to them.
    Watching,
    /// Replicas, and those that wait for replicated data. Their outcome is unknown, and an error
    /// would invite a duplicate write.
    Waiting,
}

impl Context<'_> {
    /// The steps of the current round. Starts the next queued transition if there is none. `None`
    /// if the queue is empty or begins with a batch.
    #[inline]
    pub(crate) fn next_round(&mut self) -> Option<&'static [Step]> {
        while self.member.transition.is_none() {
            let events = &mut self.member.events;
            events.front().filter(|input| !is_replayed(input))?;
            let Some(CoreInput::Event(event)) = events.pop_front() else {
                unreachable!("only events and the stream are queued")
            };
            self.begin_transition(event);
        }
        self.member
            .transition
            .as_ref()
            .map(|transition| self.steps(transition))
    }

    /// Lets the other cores start the next round. Call it when all steps of a round have finished.
    pub(crate) fn finish_round(&mut self) {
        if self.member.transition.is_some() {
            self.member.round += 1;
            self.set
                .progress(self.id)
                .rendezvous
                .fetch_max(self.rendezvous(), SeqCst);
        }
    }

    fn rendezvous(&self) -> u64 {
        self.member.transitions << 8 | u64::from(self.member.round)
    }

    fn begin_transition(&mut self, event: Event) {
        self.member.transitions += 1;
        self.member.round = 0;
        self.member.transition = match event {
            Event::Load {
                snapshot,
                ready_index,
            } => {
                self.set_role(Role::Unloaded);
                self.member.ready_index = ready_index;
                Some(Transition::Unload(snapshot))
            }
            Event::Promote { term } => {
                self.member.term = term;
                Some(Transition::Promote)
            }
            Event::Drain => {
                self.set_role(Role::Draining);
                Some(Transition::Drain)
            }
            Event::Resume => {
                self.set_role(Role::Leader);
                None
            }
            Event::Demote => {
                if self.member.role == Role::Draining {
                    self.member.handover_until = MonotonicNs(self.now.monotonic.0 + HANDOVER_NS);
                }
                self.member.demotion_holds_until =
                    MonotonicNs(self.now.monotonic.0 + DEMOTION_HOLD_NS);
                self.set_role(Role::Demoting);
                self.wal.replicated_mut().depose(self.state.wal_buffer);
                Some(Transition::Demote)
            }
            Event::Digest { index, time_ms } => Some(Transition::Digest(index, time_ms)),
            other => unreachable!("{other:?} is not queued"),
        };
    }

    fn steps(&self, transition: &Transition) -> &'static [Step] {
        use Step::*;
        use Transition::{Demote, Digest, Drain, Promote, Unload};
        let round = self.member.round;
        let may_start = round == 0 || self.set.all_reached(self.rendezvous());
        match (transition, round) {
            (Drain, _) if matches!(self.queued_events().next(), Some(Event::Demote)) => &[End],
            (Digest(..), 1..)
                if self
                    .queued_events()
                    .any(|event| matches!(event, Event::Demote)) =>
            {
                &[End]
            }
            (Demote | Unload(_), 2..) if !may_start => &[AbandonUncommitted, Wait],
            _ if !may_start => &[Wait],

            (Promote, 0) if !self.has_shard => &[AbortScripts, Wait],
            (Promote, 0) => &[PublishReplayed, Disconnect(Clients::Watching)],
            (Promote, 1) => &[AwaitShard, BeginTerm, ApplySettings, ResumeWork],
            (Promote, _) => &[AwaitShard, Lead, End],

            // The commands in progress finish and commit, so that a demotion closes no connection
            // and needs no reload.
            (Drain, ..DRAINED_ROUND) if self.is_drain_cancelled() => &[Commit],
            (Drain, _) if self.is_drain_cancelled() => &[Commit, ReportDrained, End],
            (Drain, ..IDLE_ROUNDS) => &[Commit, AwaitIdle],
            // The second attempt undoes a timestamp that came from a core which had yet to make its
            // first.
            (Drain, ..DRAINED_ROUND) => &[Commit, AwaitIdle, ResetClock],
            (Drain, _) => &[Commit, AwaitIdle, ReportDrained, End],

            (Demote | Unload(_), 0) => &[CloseUnconfirmed, Disconnect(Clients::Waiting)],
            (Demote | Unload(_), ..=IDLE_ROUNDS) => &[AbandonUncommitted, AwaitIdle],
            (Demote, _) if round == IDLE_ROUNDS + 1 => {
                &[AbandonUncommitted, AwaitShard, EndTerm, ApplySettings]
            }
            (Demote, _) => &[AbandonUncommitted, AwaitShard, Follow, End],
            (Unload(_), _) => &[AbandonUncommitted, BeginLoad, Load, End],
            (Transition::Load(_), _) => &[Load, End],

            // No core of a leader resumes until all have begun, or its writes could reach a core
            // that has not seen the request yet.
            (Digest(..), 0) if self.member.role == Role::Draining => &[BeginDigest],
            (Digest(..), 0) => &[BeginDigest, End],
            (Digest(..), _) => &[End],
        }
    }

    fn is_drain_cancelled(&self) -> bool {
        matches!(self.queued_events().next(), Some(Event::Resume))
    }

    fn queued_events(&self) -> impl Iterator<Item = &Event> {
        self.member.events.iter().filter_map(|input| match input {
            CoreInput::Event(event) => Some(event),
            _ => None,
        })
    }

    /// Whether a demotion or load kills the scripts in progress. In an asynchronous group, half of
    /// a script would stay in the data, unless a load is about to discard that.
    pub(crate) fn aborts_scripts(&self) -> bool {
        let is_load = |event: &Event| matches!(event, Event::Load { .. });
        !self.member.is_async
            || self.member.role == Role::Unloaded
            || self.queued_events().any(is_load)
    }

    /// Whether no reply waits for a confirmation, and no snapshot reads data that is being
    /// unloaded.
    pub(crate) fn is_idle(&self) -> bool {
        let has_snapshot = self.member.role == Role::Unloaded && self.snapshots.is_in_progress();
        self.member.confirmations.placeholders.is_empty() && !has_snapshot
    }

    /// Publishes the log index, the size of the data and the latest timestamp that a new term
    /// continues from.
    pub(crate) fn publish_position(&mut self) {
        self.publish_index();
        self.publish_held_bytes();
        let (_, latest_ms) = self.replayed_clocks();
        self.set
            .progress(self.id)
            .logged_ms
            .store(latest_ms, SeqCst);
    }

    pub(crate) fn begin_term(&mut self) {
        self.begin_term_clock();
        self.wal
            .replicated_mut()
            .begin_term(self.member.term, self.state.wal_buffer);
        self.set_role(Role::Promoting);
        self.member.has_expiry_work = false;
    }

    pub(crate) fn lead(&mut self) {
        self.set_role(Role::Leader);
    }

    /// Requests a commit of everything logged. Returns whether the drain may proceed.
    pub(crate) fn commit_all(&mut self) -> bool {
        let is_cancelled = self.is_drain_cancelled();
        let log = &mut *self.state.wal_buffer;
        log.request_commit(log.last());
        is_cancelled || log.committed() >= log.last()
    }

    pub(crate) fn end_term(&mut self) {
        if self.wal.replicated_mut().end_term(self.state.wal_buffer) {
            self.set
                .dirty_transition
                .store(self.member.transitions, SeqCst);
        }
    }

    /// Ends a demotion. The data must be reloaded if any core had uncommitted changes.
    pub(crate) fn follow(&mut self) {
        let dirty = self.set.dirty_transition.load(SeqCst) == self.member.transitions;
        self.set_role(if dirty {
            Role::Unloaded
        } else {
            Role::Follower
        });
        // A change of users may have been made in memory and never logged.
        self.member.changed.system_records = true;
        self.member.has_new_definitions = self.member.is_async;
        self.send(Request::Demoted { dirty });
    }
}

impl Member {
    pub(crate) fn end_transition(&mut self) {
        self.transition = None;
    }

    /// Transfers leadership before a shutdown. Returns whether the shutdown may proceed.
    pub(crate) fn resign(&mut self, set: &ReplicaSet, now: MonotonicNs) -> bool {
        if !self.is_member() {
            return true;
        }
        let since = *self.resigning_since.get_or_insert(now);
        let pending = set.resignation.get_or_init(|| {
            let (done, pending) = flume::bounded(0);
            set.raft().resign(move |_| drop(done));
            pending
        });
        pending.is_disconnected() || now.since(since) >= RESIGN_NS_MAX
    }
}
