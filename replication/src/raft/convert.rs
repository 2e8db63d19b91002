//! Conversions between this crate's records and openraft's types.

use super::Types;
use crate::log::record::{
    Body, Checkpoint, Command, Entry, Membership, Position, StoredSnapshot, Vote,
};
use crate::peer::message::Append;
use crate::{MemberId, NodeInfo};
use openraft::raft::AppendEntriesRequest;
use openraft::type_config::alias::{EntryOf, LogIdOf, SnapshotOf, StoredMembershipOf};
use openraft::{EntryPayload, SnapshotMeta, StoredMembership};
use std::fmt;

pub(super) type LogId = LogIdOf<Types>;
pub(super) type RaftEntry = EntryOf<Types>;
pub(super) type RaftSnapshot = SnapshotOf<Types, StoredSnapshot>;
pub(super) type RaftVote = openraft::Vote<openraft::impls::leader_id_std::LeaderId<u64, MemberId>>;

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Command::Fragment(fragment) => write!(f, "fragment {}", fragment.number),
            other => write!(f, "{other:?}"),
        }
    }
}

pub(super) fn log_id(position: Position) -> Option<LogId> {
    (position.index > 0).then(|| LogId::new(position.term.into(), position.index))
}

pub(super) fn position(id: Option<LogId>) -> Position {
    id.map(|id| Position {
        term: id.leader_id.term,
        index: id.index,
    })
    .unwrap_or_default()
}

impl From<Vote> for RaftVote {
    fn from(vote: Vote) -> RaftVote {
        if vote.elected {
            RaftVote::new_committed(vote.term, vote.candidate)
        } else {
            RaftVote::new(vote.term, vote.candidate)
        }
    }
}

impl From<RaftVote> for Vote {
    fn from(vote: RaftVote) -> Vote {
        Vote {
            term: vote.leader_id.term,
            candidate: vote.leader_id.voted_for,
            elected: vote.committed,
        }
    }
}

fn raft_membership(membership: Membership) -> openraft::Membership<MemberId, NodeInfo> {
    if membership.voters.is_empty() {
        return openraft::Membership::default();
    }
    openraft::Membership::new(membership.voters, membership.nodes)
        .expect("a membership is validated when it is received")
}

pub(super) fn membership(checkpoint: &Checkpoint) -> StoredMembershipOf<Types> {
    StoredMembership::new(
        log_id(checkpoint.membership_position),
        raft_membership((*checkpoint.membership).clone()),
    )
}

pub(super) fn snapshot(snapshot: StoredSnapshot) -> RaftSnapshot {
    let meta = SnapshotMeta {
        last_log_id: log_id(snapshot.checkpoint.position),
        last_membership: membership(&snapshot.checkpoint),
    };
    RaftSnapshot { meta, snapshot }
}

pub(super) fn raft_entry(entry: Entry) -> RaftEntry {
    let payload = match entry.body {
        Body::Blank => EntryPayload::Blank,
        Body::Membership(membership) => EntryPayload::Membership(raft_membership(membership)),
        Body::Command(command) => EntryPayload::Normal(command),
    };
    RaftEntry {
        log_id: LogId::new(entry.position.term.into(), entry.position.index),
        payload,
    }
}

pub(super) fn entry(entry: RaftEntry) -> Entry {
    let body = match entry.payload {
        EntryPayload::Blank => Body::Blank,
        EntryPayload::Membership(membership) => Body::Membership(Membership {
            voters: membership.get_joint_config().clone(),
            nodes: membership
                .nodes()
                .map(|(&id, info)| (id, info.clone()))
                .collect(),
        }),
        EntryPayload::Normal(command) => Body::Command(command),
    };
    Entry {
        position: position(Some(entry.log_id)),
        body,
    }
}

impl From<Append> for AppendEntriesRequest<Types> {
    fn from(append: Append) -> Self {
        let entries = append.entries.into_iter().map(raft_entry).collect();
        Self {
            vote: append.vote.into(),
            prev_log_id: log_id(append.previous),
            entries,
            leader_commit: log_id(append.commit),
        }
    }
}

impl From<AppendEntriesRequest<Types>> for Append {
    fn from(request: AppendEntriesRequest<Types>) -> Append {
        let entries = request.entries.into_iter().map(entry).collect();
        Append {
            vote: request.vote.into(),
            previous: position(request.prev_log_id),
            entries,
            commit: position(request.leader_commit),
        }
    }
}
