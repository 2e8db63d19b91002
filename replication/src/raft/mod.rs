//! The adapter to openraft. Its types stay in this module, out of the disk and wire formats.

mod convert;
mod network;
mod runtime;
mod storage;

use crate::log::record::{Command, Position, StoredSnapshot, Vote};
use crate::node::Node;
use crate::peer::message::{Append, Appended, Ballot, Reply};
use crate::runtime::race;
use crate::{AdminError, Error, MemberId, NodeInfo};
use convert::{log_id, position};
use futures_util::future::{FutureExt, LocalBoxFuture};
use openraft::impls::ProgressResponder;
use openraft::raft::{AppendError, TransferLeaderRequest, VoteRequest, VoteResponse};
use openraft::rt::WatchReceiver;
use openraft::{ChangeMembers, SnapshotPolicy, StepDownPolicy};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

openraft::declare_raft_types!(
    Types:
        D = Command,
        R = (),
        NodeId = MemberId,
        Node = NodeInfo,
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, MemberId>,
        AsyncRuntime = runtime::Runtime,
);

/// The index at which a proposal committed, or `None` if it was refused or superseded.
pub(crate) type Proposal = LocalBoxFuture<'static, Option<u64>>;

pub(crate) enum MembershipChange {
    /// Adds a learner or updates a member.
    Set(MemberId, NodeInfo),
    RemoveLearner(MemberId),
    /// Former voters leave the replica set.
    Voters(BTreeSet<MemberId>),
}

/// A running Raft instance. Methods ignore a fatal error or return `None`; [`Raft::check`] reports
/// it.
pub(crate) struct Raft {
    inner: openraft::Raft<Types, storage::Storage>,
    may_campaign: Cell<bool>,
}

impl Raft {
    pub(crate) async fn start(node: &Rc<Node>) -> Result<Raft, Error> {
        let timeouts = node.config.timeouts;
        let election_ms = timeouts.election.as_nanos().div_ceil(1_000_000) as u64;
        let config = openraft::Config {
            heartbeat_interval: timeouts.heartbeat.as_millis() as u64,
            // A follower withholds its vote for the maximum, and campaigns after a further random
            // timeout.
            election_timeout_min: election_ms / 2,
            election_timeout_max: election_ms,
            max_payload_entries: 4096,
            // `node::compaction` decides when to snapshot and purge.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            // An automatic transfer would not revoke the lease.
            removed_leader_step_down: StepDownPolicy::Never,
            enable_elect: false,
            enable_pre_vote: Some(true),
            enable_leader_restore: Some(false),
            allow_log_reversion: Some(true),
            ..Default::default()
        };
        let config = Arc::new(config.validate().map_err(Error::runtime)?);
        let network = network::Network(node.clone());
        let storage = storage::Storage(node.clone());
        let inner = openraft::Raft::new(node.id, config, network, storage.clone(), storage)
            .await
            .map_err(Error::runtime)?;
        Ok(Raft {
            inner,
            may_campaign: Cell::new(false),
        })
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        self.inner
            .metrics()
            .borrow_watched()
            .running_state
            .clone()
            .map_err(Error::runtime)
    }

    pub(crate) fn allow_campaigning(&self, allow: bool) {
        self.may_campaign.set(allow);
        self.update_election_timer();
    }

    /// Starts or stops openraft's timers, for elections and, on a leader, for heartbeats.
    pub(crate) fn allow_ticks(&self, allow: bool) {
        let switches = self.inner.runtime_config();
        // Setting a switch wakes openraft, even if the value is the same.
        if switches.is_tick_enabled() != allow {
            switches.tick(allow);
        }
        self.update_election_timer();
    }

    fn update_election_timer(&self) {
        let switches = self.inner.runtime_config();
        // A leader would campaign against a slow successor. `Node::await_successor` decides when a
        // transfer has failed.
        let is_leader = self.inner.metrics().borrow_watched().state.is_leader();
        let should_run = self.may_campaign.get() && switches.is_tick_enabled() && !is_leader;
        if switches.is_elect_enabled() != should_run {
            switches.elect(should_run);
        }
    }

    /// Sends heartbeats unless openraft's queue is full.
    pub(crate) fn try_heartbeat(&self) {
        self.send_heartbeat().now_or_never();
    }

    pub(crate) async fn campaign(&self) {
        let Some(voter_sets) = self.voter_sets().await else {
            return;
        };
        // After a restart, openraft delays a pre-vote for the lease of the last leader. A sole
        // voter has no peer to ask and no lease to respect.
        let is_only_voter = matches!(&voter_sets[..], [voters] if voters.len() == 1);
        let needs_pre_vote = !is_only_voter;
        let _ = self.inner.trigger().elect(needs_pre_vote).await;
    }

    pub(crate) async fn send_heartbeat(&self) {
        let _ = self.inner.trigger().heartbeat().await;
    }

    pub(crate) async fn transfer(&self, to: MemberId) {
        let _ = self.inner.trigger().transfer_leader(to).await;
    }

    /// openraft has no call to step down, so the leader votes in the next term for an ID that no
    /// node has.
    pub(crate) async fn step_down(&self, term: u64) {
        let vote = Vote {
            term: term + 1,
            candidate: MemberId(0),
            elected: false,
        };
        self.vote(Ballot {
            vote,
            last: Position {
                term,
                index: u64::MAX,
            },
            pre_vote: false,
            transfer: true,
        })
        .await;
    }

    /// When openraft last saw a quorum. It refuses proposals an election timeout later.
    pub(crate) fn quorum_seen(&self) -> Option<crate::runtime::Instant> {
        self.inner
            .metrics()
            .borrow_watched()
            .last_quorum_acked
            .map(|instant| instant.into_inner())
    }

    pub(crate) async fn propose(&self, term: u64, command: Command) -> Proposal {
        let (responder, outcome) = ProgressResponder::complete_only();
        let _ = self
            .inner
            .write(command)
            .with_leader(term)
            .responder(responder)
            .await;
        Box::pin(outcome.map(|outcome| Some(outcome.ok()?.ok()?.log_id.index)))
    }

    pub(crate) async fn change_membership(
        &self,
        change: MembershipChange,
    ) -> Result<(), AdminError> {
        // openraft would add a third voter set to a joint membership, but log records and peers
        // accept two. So first complete the change that an earlier leader has left unfinished.
        if let MembershipChange::Voters(voters) = &change
            && let Some([_, incoming]) = self.voter_sets().await.as_deref()
            && incoming != voters
        {
            self.commit_membership(ChangeMembers::ReplaceAllVoters(incoming.clone()))
                .await?;
        }
        let change = match change {
            MembershipChange::Set(id, info) => ChangeMembers::SetNodes([(id, info)].into()),
            MembershipChange::RemoveLearner(id) => ChangeMembers::RemoveNodes([id].into()),
            MembershipChange::Voters(voters) => ChangeMembers::ReplaceAllVoters(voters),
        };
        self.commit_membership(change).await
    }

    async fn commit_membership(
        &self,
        change: ChangeMembers<MemberId, NodeInfo>,
    ) -> Result<(), AdminError> {
        let changed = self.inner.change_membership(change, false).await;
        changed.map(drop).map_err(|_| {
            AdminError::Unknown("the leader lost its quorum during the membership change".into())
        })
    }

    /// The voters of the newest membership: one set, or the old and the new one during a change.
    async fn voter_sets(&self) -> Option<Vec<BTreeSet<MemberId>>> {
        self.inner
            .with_raft_state(|state| {
                state
                    .membership_state
                    .effective()
                    .get_joint_config()
                    .clone()
            })
            .await
            .ok()
    }

    /// Requests a purge up to `index`. Returns false while openraft has yet to learn of the
    /// snapshot that covers it.
    pub(crate) async fn purge(&self, index: u64) -> bool {
        let covered = position(self.inner.metrics().borrow_watched().snapshot).index >= index;
        let _ = if covered {
            self.inner.trigger().purge_log(index).await
        } else {
            self.inner.trigger().snapshot().await
        };
        covered
    }

    pub(crate) async fn append(&self, append: Append) -> Option<Appended> {
        Some(match self.inner.append_entries(append.into()).await.ok()? {
            Ok(_) => Appended::Accepted,
            Err(AppendError::Conflict { .. }) => Appended::Conflict,
            Err(AppendError::HigherVote(vote)) => Appended::HigherVote(vote.into()),
        })
    }

    /// Like [`Raft::append`], but does not wait for earlier entries to be synced, so a slow disk
    /// causes no election. The heartbeat's vote must already be durable.
    pub(crate) async fn heartbeat(&self, append: Append) -> Option<Appended> {
        let vote = append.vote;
        // Requests are handled in order, so this sees the state after the heartbeat.
        let accepted = self
            .inner
            .with_raft_state(|state| Vote::from(*state.vote_ref()))
            .map(|current| {
                current.ok().map(|current| {
                    if current == vote {
                        Appended::Accepted
                    } else {
                        Appended::HigherVote(current)
                    }
                })
            });
        race(self.append(append), accepted).await
    }

    pub(crate) async fn vote(&self, ballot: Ballot) -> Option<Reply> {
        let request = VoteRequest::new(ballot.vote.into(), log_id(ballot.last));
        let response = if ballot.pre_vote {
            self.inner.pre_vote(request).await.ok()?
        } else if ballot.transfer {
            self.vote_despite_lease(request).await?
        } else {
            self.inner.vote(request).await.ok()?
        };
        Some(Reply::Voted {
            vote: response.vote.into(),
            granted: response.vote_granted,
            last: position(response.last_log_id),
        })
    }

    /// openraft ignores a lease only if the request names its holder. A ballot does not, so this
    /// repeats a refused request with the vote that refused it.
    ///
    /// That is safe because a transfer's ballot is for the term after that of the leader that gave
    /// way. Older leaders have no lease any more, and a newer one's vote outranks the ballot.
    async fn vote_despite_lease(
        &self,
        mut request: VoteRequest<Types>,
    ) -> Option<VoteResponse<Types>> {
        loop {
            let response = self.inner.vote(request.clone()).await.ok()?;
            if response.vote_granted || request.leadership_transfer_from == Some(response.vote) {
                return Some(response);
            }
            request.leadership_transfer_from = Some(response.vote);
        }
    }

    pub(crate) async fn accept_transfer(&self, from: Vote, to: MemberId, last: Position) {
        let _ = self
            .inner
            .handle_transfer_leader(TransferLeaderRequest::new(from.into(), to, log_id(last)))
            .await;
    }

    /// Installs a snapshot unless it or the leader's vote is obsolete. Returns this node's vote.
    pub(crate) async fn install(&self, vote: Vote, snapshot: StoredSnapshot) -> Option<Vote> {
        Some(
            self.inner
                .install_full_snapshot(vote.into(), convert::snapshot(snapshot))
                .await
                .ok()?
                .vote
                .into(),
        )
    }
}
