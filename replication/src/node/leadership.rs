//! The leader lease, ReadIndex rounds and stepping down.
//!
//! A follower that accepts a request withholds its vote for its election timeout. The lease
//! therefore runs from the moment that a majority's requests were sent. Those times are recorded
//! here, per request: on a slow network, openraft gets the answer to an earlier heartbeat.

use super::Node;
use crate::api::handle::lock;
use crate::log::record::{HardState, Vote};
use crate::peer::message::Call;
use crate::runtime::{Instant, now, spawn};
use crate::{InjectedBug, MemberId};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The lease as a share of the election timeout. The rest allows for clocks that run at different
/// rates.
const LEASE_PERCENT: u32 = 80;

/// What a leader notes when it sends entries or a heartbeat.
#[derive(Clone, Copy)]
pub(crate) struct Stamp {
    vote: Vote,
    sent: Instant,
    round: u64,
    /// The index that an acceptance proves to be synced.
    index: u64,
}

/// The most that a follower has acknowledged in this term.
#[derive(Clone, Copy, Default)]
struct Acknowledged {
    sent_ns: u64,
    lease_ns: u64,
    round: u64,
    index: u64,
}

pub(crate) struct Leadership {
    /// This node never serves this term or an earlier one again.
    retired: Cell<u64>,
    /// The last term in which it asked Raft to step down.
    stepped_down: Cell<u64>,
    /// The last term whose leader transferred leadership.
    transferred: Cell<u64>,
    /// Before a restart, this node may have promised to withhold its vote until then.
    abstain_until: Instant,
    voted_at: Cell<Instant>,
    /// The leader from which it last accepted a request, and when.
    contact: Cell<Option<(Vote, Instant)>>,
    round: Cell<u64>,
    followers: RefCell<BTreeMap<MemberId, Acknowledged>>,
    resigned: Cell<bool>,
}

impl Leadership {
    pub(super) fn new(hard: &HardState, election: Duration) -> Leadership {
        let followed = hard.vote.elected && hard.vote.candidate != hard.id;
        Leadership {
            retired: Cell::new(hard.vote.term),
            stepped_down: Cell::new(hard.vote.term),
            transferred: Cell::new(0),
            abstain_until: if followed { now() + election } else { now() },
            voted_at: Cell::new(now()),
            contact: Cell::new(None),
            round: Cell::new(0),
            followers: RefCell::default(),
            resigned: Cell::new(false),
        }
    }

    pub(crate) fn abstains(&self) -> bool {
        now() < self.abstain_until
    }

    /// Whether this node has already answered this leader, so that the vote is durable.
    pub(crate) fn follows(&self, leader: Vote) -> bool {
        self.contact.get().is_some_and(|(vote, _)| vote == leader)
    }

    pub(crate) fn note_transfer(&self, from_term: u64) {
        self.transferred.set(from_term);
    }

    pub(super) fn was_transferred(&self, term: u64) -> bool {
        self.transferred.get() + 1 == term
    }

    pub(super) fn resign(&self) {
        self.resigned.set(true);
    }

    pub(super) fn term_age(&self) -> Duration {
        now() - self.voted_at.get()
    }

    /// Starts a ReadIndex round. Only requests that are sent from now on count for it.
    pub(super) fn start_round(&self) -> u64 {
        self.round.update(|round| round + 1);
        self.round.get()
    }

    /// The last index that a follower has synced, as far as this leader knows.
    pub(super) fn matched(&self, id: MemberId) -> u64 {
        self.followers
            .borrow()
            .get(&id)
            .map_or(0, |follower| follower.index)
    }
}

impl Node {
    fn elected_term(&self) -> Option<u64> {
        let vote = self.vote();
        (vote.elected && vote.candidate == self.id).then_some(vote.term)
    }

    /// The term that this node has won and not given up.
    pub(super) fn active_term(&self) -> Option<u64> {
        self.elected_term()
            .filter(|&term| term > self.leadership.retired.get())
    }

    /// This node if it serves, or a leader from which it heard recently.
    pub(crate) fn leader(&self) -> Option<MemberId> {
        let contact = self
            .leadership
            .contact
            .get()
            .filter(|&(vote, at)| vote == self.vote() && now() - at < self.call_timeout());
        self.serving_term()
            .map(|_| self.id)
            .or(contact.map(|(vote, _)| vote.candidate))
            // A witness that has won only passes leadership on.
            .filter(|&id| !self.is_witness(id))
    }

    pub(super) fn is_only_voter(&self) -> bool {
        self.quorum(1, |_| 0) == 1
    }

    pub(super) fn has_heard_leader_within(&self, duration: Duration) -> bool {
        self.leadership
            .contact
            .get()
            .is_some_and(|(vote, at)| vote == self.vote() && now() - at < duration)
    }

    /// Whether this node has loaded its data, is not stopping, and could store its vote.
    pub(super) fn can_win(&self) -> bool {
        // Replay cannot pass the known commit index until there is a leader.
        let replayable = self
            .cores
            .ready_index
            .get()
            .min(self.log.state().last_boundary());
        let is_loaded = !self
            .cores
            .any(|core| core.loading || core.applied < replayable);
        is_loaded
            && !self.leadership.resigned.get()
            && self.can_vote()
            && !self.joining.is_second_set()
            && self.has_confirmed_identity()
    }

    /// Whether openraft will accept a proposal. Waiting out a short silence avoids a refusal, and
    /// with it a reload.
    pub(super) fn can_propose(&self) -> bool {
        self.raft()
            .quorum_seen()
            .is_some_and(|seen| now() - seen < self.lease(Duration::MAX))
            || self.is_only_voter()
    }

    pub(crate) async fn save_vote(&self, vote: Vote) {
        // The lease counts this node's vote, so it ends before anyone can learn of another.
        self.shared.lease.revoke();
        self.leadership.followers.borrow_mut().clear();
        self.leadership.voted_at.set(now());
        self.counters.borrow_mut().elections +=
            u64::from(vote.candidate == self.id && !vote.elected);
        self.counters.borrow_mut().leader_changes += u64::from(vote.elected);
        self.changed.notify();
        if vote.elected && vote.candidate == self.id {
            // The winner compares clocks before it serves.
            self.ping_all();
        }
        self.log.update(|hard| hard.vote = vote);
        self.log.sync().await;
    }

    pub(crate) fn heard_from_leader(&self, vote: Vote) {
        let is_new = self.leader() != Some(vote.candidate) && !self.is_witness(vote.candidate);
        if vote != self.vote() {
            return;
        }
        self.leadership.contact.set(Some((vote, now())));
        self.tick_with_leader();
        if is_new {
            self.ping_all();
            tracing::info!("following {} in term {}", vote.candidate, vote.term);
            self.publish_status();
            self.changed.notify();
        }
    }

    pub(crate) fn stamp(&self, call: &Call) -> Option<Stamp> {
        let (vote, index) = match call {
            Call::Append(append) => (append.vote, append.last().index),
            // A heartbeat names the entry that openraft knows to be synced, for example after a
            // snapshot.
            Call::Heartbeat(append) => (append.vote, append.previous.index),
            _ => return None,
        };
        Some(Stamp {
            vote,
            sent: now(),
            round: self.leadership.round.get(),
            index,
        })
    }

    fn lease(&self, promised: Duration) -> Duration {
        promised.min(self.config.timeouts.election) * LEASE_PERCENT / 100
    }

    pub(crate) fn acknowledged(
        &self,
        from: MemberId,
        stamp: Stamp,
        log_matches: bool,
        promised: Duration,
    ) {
        if stamp.vote != self.vote() {
            return;
        }
        let mut followers = self.leadership.followers.borrow_mut();
        let follower = followers.entry(from).or_default();
        follower.sent_ns = follower.sent_ns.max(stamp.sent.0);
        follower.lease_ns = follower.lease_ns.max((stamp.sent + self.lease(promised)).0);
        follower.round = follower.round.max(stamp.round);
        follower.index = if log_matches {
            follower.index.max(stamp.index)
        } else {
            0
        };
        drop(followers);
        self.extend_lease();
        self.changed.notify();
    }

    fn quorum(&self, own: u64, value: impl Fn(&Acknowledged) -> u64) -> u64 {
        let followers = self.leadership.followers.borrow();
        self.membership().quorum(|id| {
            if id == self.id {
                own
            } else {
                followers.get(&id).map_or(0, &value)
            }
        })
    }

    pub(super) fn is_confirmed(&self, round: u64) -> bool {
        self.quorum(round, |follower| follower.round) >= round
    }

    pub(super) fn extend_lease(&self) {
        let Some(term) = self.active_term() else {
            return;
        };
        let until_ns = self.quorum((now() + self.lease(Duration::MAX)).0, |follower| {
            follower.lease_ns
        });
        self.shared.lease.extend(
            term,
            if self.has_bug(InjectedBug::ReadAfterLease) {
                u64::MAX
            } else {
                until_ns
            },
        );
    }

    pub(super) fn publish_positions(&self) {
        let mut positions = lock(&self.shared.positions);
        positions.local = self.log.stats().synced_index;
        positions.replicas.clear();
        positions.replicas.extend(
            self.membership()
                .nodes
                .keys()
                .filter(|&&id| id != self.id)
                .map(|&id| self.leadership.matched(id)),
        );
    }

    /// Ends the lease and demotes the cores, for the rest of `term`.
    pub(super) fn retire(&self, term: u64) {
        self.leadership.retired.update(|retired| retired.max(term));
        self.shared.lease.revoke();
        self.changed.notify();
    }

    pub(super) fn step_down(self: &Rc<Self>, reason: &str) {
        let Some(term) = self
            .elected_term()
            .filter(|&term| term > self.leadership.stepped_down.get())
        else {
            return;
        };
        tracing::warn!("stepping down in term {term}: {reason}");
        self.leadership.stepped_down.set(term);
        self.retire(term);
        let node = self.clone();
        spawn(async move { node.raft().step_down(term).await });
    }

    pub(super) fn check_leadership(self: &Rc<Self>) {
        self.shared
            .health_signals
            .is_elected
            .store(self.active_term().is_some(), Relaxed);
        let is_electable = self.may_elect(self.log.state().tail.position);
        self.raft().allow_campaigning(
            is_electable
                && self.may_campaign()
                && !self.leadership.abstains()
                && !self.is_removed(),
        );
        if self.elected_term().is_none() {
            return;
        }
        let heard = Instant(self.quorum(now().0, |follower| follower.sent_ns))
            .max(self.leadership.voted_at.get());
        if now() - heard > self.call_timeout() {
            self.step_down("a majority does not answer");
        } else if self.is_removed() {
            self.step_down("this node was removed");
        } else if self.joining.is_second_set() {
            self.step_down("another replica set has a member at this address");
        } else if !self.has_trusted_log() {
            self.step_down("its log may lack committed entries");
        }
        self.extend_lease();
    }
}
