//! Keeps a copy of a data directory from acting as the member that it was copied from. See
//! `docs/internals/identity.md`.
//!
//! A copy has the member's ID, but may lack its later votes and entries. A node is *unconfirmed*
//! once it finds that its ID was in use at another address, or had a longer log. It neither votes
//! nor acknowledges until it has checked that the original does not run, and has learned from the
//! other members what the original may have promised.

use super::Node;
use crate::log::record::{Position, Vote};
use crate::peer::evidence::{Commit, Evidence, Location, Observation};
use crate::peer::handshake::{dial_member, has_same_id};
use crate::peer::message::{Ballot, Call, Purpose, Reply};
use crate::peer::{PeerError, within};
use crate::runtime::{Instant, now, random, sleep};
use crate::{MEMBERS_MAX, MemberId};
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// For this many election timeouts after it starts, a node waits for the longest log that it has
/// heard of to win.
const STARTUP_ELECTIONS: u32 = 4;
/// The addresses at which a node remembers having looked for its ID.
const ADDRESSES_MAX: usize = MEMBERS_MAX;

pub(super) struct Identity {
    run_id: u64,
    started: Instant,
    state: RefCell<State>,
}

#[derive(Default)]
struct State {
    /// Why this process takes no further part in the cluster.
    halted: Option<String>,
    doubt: Option<Doubt>,
    /// For each other address of this ID, the index up to which its use there has already raised a
    /// doubt.
    known_addresses: BTreeMap<String, u64>,
    /// The highest watermark of this ID that has already raised a doubt.
    known_watermark: u64,
    /// The highest commit of this replica set that another node has reported.
    commit: Option<Commit>,
    /// A log that reaches this position has every committed entry that the original acknowledged.
    required_tail: Position,
    /// The longest log of a member that knew no leader.
    preferred_tail: Position,
}

#[derive(Default)]
struct Doubt {
    reason: String,
    /// Where the original may still run.
    unchecked: BTreeSet<String>,
    /// Counts the reasons. Answers from before the latest one prove nothing.
    count: u64,
    /// Why members have not answered.
    errors: Vec<String>,
}

/// One member's answer to an unconfirmed node.
struct Answer {
    term: u64,
    tail: Position,
    has_lease: bool,
}

impl Identity {
    pub(super) fn new() -> Identity {
        Identity {
            run_id: random(),
            started: now(),
            state: RefCell::default(),
        }
    }
}

/// What the node may do.
impl Node {
    /// Whether it may vote and acknowledge.
    pub(crate) fn has_confirmed_identity(&self) -> bool {
        let state = self.identity.state.borrow();
        state.halted.is_none() && state.doubt.is_none()
    }

    pub(crate) fn is_halted(&self) -> bool {
        self.identity.state.borrow().halted.is_some()
    }

    pub(crate) fn is_looking_for_original(&self) -> bool {
        self.identity
            .state
            .borrow()
            .doubt
            .as_ref()
            .is_some_and(|doubt| !doubt.unchecked.is_empty())
    }

    /// Fails while other nodes must not learn this node's address.
    pub(crate) fn may_connect(&self) -> Result<(), String> {
        match &self.identity.state.borrow().halted {
            Some(reason) => Err(reason.clone()),
            None if self.is_looking_for_original() => {
                Err("the node is checking whether its ID is in use at another address".into())
            }
            None => Ok(()),
        }
    }

    /// Whether it may help to elect a candidate, including itself, whose log ends at `tail`.
    pub(crate) fn may_elect(&self, tail: Position) -> bool {
        // The commit index is stored late, so after a common restart only a longer log shows that
        // this one may lack acknowledged entries. The wait is bounded, because that log's node may
        // be unable to win.
        let is_starting =
            now() - self.identity.started < self.config.timeouts.election * STARTUP_ELECTIONS;
        let is_outranked = is_starting && tail < self.identity.state.borrow().preferred_tail;
        self.has_confirmed_identity() && self.is_complete(tail) && !is_outranked
    }

    /// Whether nothing shows that its log lacks committed entries.
    pub(super) fn has_trusted_log(&self) -> bool {
        let has_diverged = self
            .identity
            .state
            .borrow()
            .commit
            .as_ref()
            .is_some_and(|commit| self.contradicts(commit));
        self.has_confirmed_identity()
            && self.is_complete(self.log.state().tail.position)
            && !has_diverged
    }

    fn is_complete(&self, tail: Position) -> bool {
        let state = self.identity.state.borrow();
        let reported = state.commit.as_ref().map_or(0, |commit| commit.index);
        let committed = reported
            .max(state.known_watermark)
            .max(self.watermarks.highest_of_members());
        tail.index >= committed && tail >= state.required_tail
    }

    /// A leader of a later term has every committed entry, so its own entries come after them,
    /// unless a copy helped to elect it.
    fn contradicts(&self, commit: &Commit) -> bool {
        let log = self.log.state();
        log.checkpoint(commit.index.min(log.last_index()))
            .is_some_and(|entry| entry.position.term > commit.term)
    }

    pub(super) fn identity_problem(&self) -> Option<String> {
        // Such a node lacks writes too, but a recovery would found a second replica set.
        if self.is_removed() {
            return Some("this node was removed; empty its data directory to join again".into());
        }
        let state = self.identity.state.borrow();
        if let Some(Doubt { reason, errors, .. }) = &state.doubt {
            let wait = format!(
                "{reason}, so it waits for the other members; if they are lost, run `corewheel \
                 cluster force-recover`"
            );
            return Some([&[wait], &errors[..]].concat().join("; "));
        }
        let is_behind = self.leader().is_none()
            && self.membership().is_voter(self.id)
            && !self.has_trusted_log();
        let advice = "this node lacks committed writes; start a member that has them, or give them \
            up with `corewheel cluster force-recover`";
        state
            .halted
            .clone()
            .or_else(|| is_behind.then(|| advice.to_owned()))
    }
}

/// Evidence.
impl Node {
    pub(crate) fn run_id(&self) -> u64 {
        self.identity.run_id
    }

    /// `member` is the other side of a connection between members.
    pub(crate) fn evidence_for(&self, purpose: Purpose, member: Option<MemberId>) -> Evidence {
        let mut evidence = Evidence {
            run_id: self.run_id(),
            cluster: self.cluster(),
            ..Evidence::default()
        };
        // A copy's view must not stop the original.
        if self.may_connect().is_err() {
            return evidence;
        }
        if let Some((member, cluster)) = member.zip(self.cluster()) {
            let log = self.log.state();
            let reporter_address = self.config.node.peer_address.clone();
            let synced_index = self.watermarks.of_member(member);
            evidence.commits = vec![Commit {
                cluster,
                term: log.hard.vote.term,
                index: log.commit,
                reporter: self.id,
                reporter_address,
            }];
            evidence.observation = self.location_of(member).map(|location| Observation {
                location,
                synced_index,
            });
            evidence.leaderless_tail = self.leader().is_none().then_some(log.tail.position);
        } else if purpose == Purpose::Groups {
            evidence.commits = self.watermarks.of_groups();
        }
        evidence
    }

    /// Call this before the connection carries any call.
    pub(crate) fn weigh(&self, evidence: Evidence) {
        let Some(cluster) = self.cluster() else {
            return;
        };
        for commit in evidence
            .commits
            .into_iter()
            .filter(|commit| commit.cluster == cluster)
        {
            self.note_commit(commit);
        }
        if evidence.cluster == Some(cluster) {
            if let Some(observation) = evidence.observation {
                self.note_location(observation.location);
                self.note_watermark(observation.synced_index);
            }
            let mut state = self.identity.state.borrow_mut();
            state.preferred_tail = state
                .preferred_tail
                .max(evidence.leaderless_tail.unwrap_or_default());
        }
        self.retire_if_untrusted();
    }

    fn note_commit(&self, commit: Commit) {
        if self.contradicts(&commit) {
            return self.halt(format!(
                "this node lacks committed writes, because its replica set was started from an \
                 older copy of a data directory; start it from the directory that {} had, or give \
                 them up with `corewheel cluster force-recover`",
                commit.reporter_address
            ));
        }
        if commit.reporter == self.id {
            self.note_location(Location {
                address: commit.reporter_address.clone(),
                index: commit.index,
            });
        }
        let mut state = self.identity.state.borrow_mut();
        if state
            .commit
            .as_ref()
            .is_none_or(|known| known.index < commit.index)
        {
            state.commit = Some(commit);
        }
    }

    /// Notes where this node's ID was in use.
    pub(super) fn note_location(&self, Location { address, index }: Location) {
        let is_outdated = index < self.log.state().tail.membership_position.index;
        let mut state = self.identity.state.borrow_mut();
        let is_known = state
            .known_addresses
            .get(&address)
            .is_some_and(|&known| index <= known);
        if address == self.config.node.peer_address || is_outdated || is_known {
            return;
        }
        if state.known_addresses.len() >= ADDRESSES_MAX {
            state.known_addresses.pop_first();
        }
        state
            .known_addresses
            .insert(address.clone(), index.max(self.log.state().last_index()));
        state.raise_doubt(
            format!("this node's ID was last used at {address}"),
            Some(address),
        );
    }

    fn note_watermark(&self, synced_index: u64) {
        let last_index = self.log.state().last_index();
        let mut state = self.identity.state.borrow_mut();
        if synced_index > last_index.max(state.known_watermark) {
            state.known_watermark = synced_index;
            let reason = format!(
                "this node's directory is an older copy (its log ends at {last_index}, but had \
                 reached {synced_index})"
            );
            state.raise_doubt(reason, None);
        }
    }

    /// Ends the lease at once. The next tick, or [`Node::confirm_identity`], steps down.
    fn retire_if_untrusted(&self) {
        if let Some(term) = self.active_term().filter(|_| !self.has_trusted_log()) {
            self.retire(term);
        }
    }

    /// This lasts until the process ends, so that a forgotten copy does not take over when the
    /// original restarts.
    fn halt(&self, reason: String) {
        if self.is_halted() {
            return;
        }
        tracing::error!("{reason}");
        self.identity.state.replace(State {
            halted: Some(reason),
            ..State::default()
        });
        self.retire_if_untrusted();
        self.changed.notify();
    }
}

impl State {
    fn raise_doubt(&mut self, reason: String, address: Option<String>) {
        if self.halted.is_some() {
            return;
        }
        tracing::warn!("{reason}; it does not vote until its identity is confirmed");
        let doubt = self.doubt.get_or_insert_default();
        doubt.reason = reason;
        doubt.count += 1;
        if doubt.unchecked.len() < ADDRESSES_MAX {
            doubt.unchecked.extend(address);
        }
    }
}

/// Confirmation.
impl Node {
    /// Resolves doubts as they arise.
    pub(super) async fn confirm_identity(self: Rc<Self>) {
        let pending = || {
            self.identity
                .state
                .borrow()
                .doubt
                .as_ref()
                .map(|doubt| (doubt.count, doubt.unchecked.first().cloned()))
        };
        loop {
            let (count, unchecked) = self.ticked.wait_for(pending).await;
            self.step_down("its identity is in doubt");
            if let Some(address) = unchecked {
                self.check_for_duplicate(&address).await;
                continue;
            }
            let Some(term) = self.ask_members().await else {
                sleep(self.config.timeouts.heartbeat).await;
                continue;
            };
            if self.vote().term < term {
                // The original may have voted in any term up to this one. Leaving the one before it
                // spends this node's vote.
                self.raft().step_down(term - 1).await;
            }
            if self
                .identity
                .state
                .borrow_mut()
                .doubt
                .take_if(|doubt| doubt.count == count)
                .is_none()
            {
                continue;
            }
            tracing::info!("this node's identity is confirmed");
            if self.is_only_voter() && self.has_trusted_log() {
                self.raft().campaign().await;
            }
        }
    }

    /// Halts if another process at `address` has this node's ID.
    pub(super) async fn check_for_duplicate(&self, address: &str) {
        if has_same_id(self, address).await {
            self.halt(format!(
                "this node's directory is a copy of member {}, which runs at {address}; use an \
                 empty directory to add a member, `corewheel restore` for an independent copy, or \
                 stop that member and restart this node to move it",
                self.id
            ));
        }
        if let Some(doubt) = &mut self.identity.state.borrow_mut().doubt {
            doubt.unchecked.remove(address);
        }
        self.changed.notify();
    }

    /// Raises the required tail and returns the highest term, if the answers cover every majority
    /// that included the original.
    async fn ask_members(&self) -> Option<u64> {
        let ask = |id| async move { (id, within(self.bulk_timeout(), self.ask_member(id)).await) };
        let mut requests: FuturesUnordered<_> = self.known_peers().into_iter().map(ask).collect();
        let mut answers = BTreeMap::new();
        let mut errors = Vec::new();
        while !self.are_sufficient(&answers) {
            let (id, answer) = requests.next().await?;
            match answer {
                Ok(answer) => _ = answers.insert(id, answer),
                Err(error) => {
                    errors.push(format!(
                        "{}: {error}",
                        self.address_of(id).unwrap_or_default()
                    ));
                    self.identity
                        .state
                        .borrow_mut()
                        .doubt
                        .as_mut()?
                        .errors
                        .clone_from(&errors);
                }
            }
        }
        let mut state = self.identity.state.borrow_mut();
        state.required_tail = answers
            .values()
            .map(|answer| answer.tail)
            .fold(state.required_tail, Position::max);
        Some(
            answers
                .values()
                .map(|answer| answer.term)
                .max()
                .unwrap_or(0),
        )
    }

    fn are_sufficient(&self, answers: &BTreeMap<MemberId, Answer>) -> bool {
        let silent_have_majority = self
            .membership()
            .quorum(|id| u64::from(!answers.contains_key(&id)))
            > 0;
        // A leader with a lease has the latest term and every commit, even if the members in this
        // node's log are long gone.
        !silent_have_majority
            || answers.values().any(|answer| answer.has_lease)
            || self.is_only_voter()
    }

    /// The handshake makes the member drop its connections with this ID at any other address.
    async fn ask_member(&self, id: MemberId) -> Result<Answer, PeerError> {
        let (mut connection, _) = dial_member(self, id, Purpose::Calls).await?;
        let has_lease = matches!(
            connection.call(&Call::ReadIndex).await?,
            Reply::ReadIndex(Some(_))
        );
        // A pre-vote changes nothing, and its answer has the member's term and last position.
        let vote = Vote {
            term: self.vote().term,
            candidate: self.id,
            elected: false,
        };
        let ballot = Ballot {
            vote,
            last: Position::default(),
            pre_vote: true,
            transfer: false,
        };
        match connection.call(&Call::Vote(ballot)).await? {
            Reply::Voted { vote, last, .. } => Ok(Answer {
                term: vote.term,
                tail: last,
                has_lease,
            }),
            _ => Err(PeerError::Unexpected),
        }
    }
}
