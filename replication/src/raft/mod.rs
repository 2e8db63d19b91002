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
use openraft::raft::{AppendEntriesResponse, TransferLeaderRequest, VoteRequest};
use openraft::rt::WatchReceiver;
use openraft::{ChangeMembers, SnapshotPolicy, StepDownPolicy};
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
pub(crate) struct Raft(openraft::Raft<Types, storage::Storage>);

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
        openraft::Raft::new(node.id, config, network, storage.clone(), storage)
            .await
            .map(Raft)
            .map_err(Error::runtime)
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        self.0
            .metrics()
            .borrow_watched()
            .running_state
            .clone()
            .map_err(Error::runtime)
    }

    pub(crate) fn allow_campaigning(&self, allow: bool) {
        self.0.runtime_config().elect(allow);
    }

    /// Starts or stops openraft's timer, which triggers elections and, on a leader, heartbeats.
    pub(crate) fn allow_ticks(&self, allow: bool) {
        self.0.runtime_config().tick(allow);
    }

    /// Sends heartbeats unless openraft's queue is full.
    pub(crate) fn try_heartbeat(&self) {
        self.send_heartbeat().now_or_never();
    }

    pub(crate) async fn campaign(&self) {
        let _ = self.0.trigger().elect(true).await;
    }

    pub(crate) async fn send_heartbeat(&self) {
        let _ = self.0.trigger().heartbeat().await;
    }

    pub(crate) async fn transfer(&self, to: MemberId) {
        let _ = self.0.trigger().transfer_leader(to).await;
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
        self.0
            .metrics()
            .borrow_watched()
            .last_quorum_acked
            .map(|instant| instant.into_inner())
    }

    pub(crate) async fn propose(&self, term: u64, command: Command) -> Proposal {
        let (responder, outcome) = ProgressResponder::complete_only();
        let _ = self
            .0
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
        let change = match change {
            MembershipChange::Set(id, info) => ChangeMembers::SetNodes([(id, info)].into()),
            MembershipChange::RemoveLearner(id) => ChangeMembers::RemoveNodes([id].into()),
            MembershipChange::Voters(voters) => ChangeMembers::ReplaceAllVoters(voters),
        };
        let changed = self.0.change_membership(change, false).await;
        changed.map(drop).map_err(|_| {
            AdminError::Unknown("the leader lost its quorum during the membership change".into())
        })
    }

    /// Requests a purge up to `index`. Returns false while openraft has yet to learn of the
    /// snapshot that covers it.
    pub(crate) async fn purge(&self, index: u64) -> bool {
        let covered = position(self.0.metrics().borrow_watched().snapshot).index >= index;
        let _ = if covered {
            self.0.trigger().purge_log(index).await
        } else {
            self.0.trigger().snapshot().await
        };
        covered
    }

    pub(crate) async fn append(&self, append: Append) -> Option<Appended> {
        Some(match self.0.append_entries(append.into()).await.ok()? {
            AppendEntriesResponse::Success => Appended::Accepted,
            AppendEntriesResponse::Conflict => Appended::Conflict,
            AppendEntriesResponse::HigherVote(vote) => Appended::HigherVote(vote.into()),
            AppendEntriesResponse::PartialSuccess(_) => return None,
        })
    }

    /// Like [`Raft::append`], but does not wait for earlier entries to be synced, so a slow disk
    /// causes no election. The heartbeat's vote must already be durable.
    pub(crate) async fn heartbeat(&self, append: Append) -> Option<Appended> {
        let vote = append.vote;
        // Requests are handled in order, so this sees the state after the heartbeat.
        let accepted = self
            .0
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
        let request = VoteRequest {
            vote: ballot.vote.into(),
            last_log_id: log_id(ballot.last),
            leadership_transfer: ballot.transfer,
        };
        let response = if ballot.pre_vote {
            self.0.pre_vote(request).await
        } else {
            self.0.vote(request).await
        }
        .ok()?;
        Some(Reply::Voted {
            vote: response.vote.into(),
            granted: response.vote_granted,
            last: position(response.last_log_id),
        })
    }

    pub(crate) async fn accept_transfer(&self, from: Vote, to: MemberId, last: Position) {
        let _ = self
            .0
            .handle_transfer_leader(TransferLeaderRequest::new(from.into(), to, log_id(last)))
            .await;
    }

    /// Installs a snapshot unless it or the leader's vote is obsolete. Returns this node's vote.
    pub(crate) async fn install(&self, vote: Vote, snapshot: StoredSnapshot) -> Option<Vote> {
        Some(
            self.0
                .install_full_snapshot(vote.into(), convert::snapshot(snapshot))
                .await
                .ok()?
                .vote
                .into(),
        )
    }
}
