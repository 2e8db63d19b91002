//! What the engine and the replication shard exchange about a sharded cluster, whose replica sets
//! are called groups.

use crate::{Member, MemberId, Status};
use rkyv::{Archive, Deserialize, Serialize};
use std::fmt;

/// The most bytes in a request to another group, and in its reply.
pub const CALL_BYTES_MAX: usize = 256 << 20;

/// The service whose requests are [`Registration`]s, and whose replies are [`Admission`]s.
pub const REGISTRATION_SERVICE: u8 = u8::MAX;

/// The number of a group. It is never reused within a cluster.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    serde::Serialize,
    serde::Deserialize,
    Archive,
    Serialize,
    Deserialize,
)]
pub struct GroupId(pub u16);

impl GroupId {
    /// The group that stores the partition map.
    pub const FIRST: GroupId = GroupId(0);
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The groups of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Directory {
    /// The cluster's random identity. Calls from another cluster are refused.
    pub cluster: u64,
    /// This node's group.
    pub own: GroupId,
    /// All groups.
    pub groups: Vec<DirectoryEntry>,
}

impl Directory {
    /// Whether `cluster` is a later identity of `earlier`. Each replacement of the first group adds
    /// one to it.
    pub fn supersedes(cluster: u64, earlier: u64) -> bool {
        earlier != 0 && (1..=1 << 16).contains(&cluster.wrapping_sub(earlier))
    }
}

/// Where to look for a group.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct DirectoryEntry {
    /// Its number.
    pub id: GroupId,
    /// Its name.
    pub name: String,
    /// The peer addresses of its members.
    pub peers: Vec<String>,
}

/// The members of a group, as one of them last reported.
#[derive(Clone, Debug, Default, Archive, Serialize, Deserialize)]
pub struct Topology {
    /// The reporting member's term.
    pub term: u64,
    /// The leader, or the previous one unless `is_available`.
    pub leader: Option<MemberId>,
    /// Whether the group answers and has a leader.
    pub is_available: bool,
    /// By ID.
    pub members: Vec<Member>,
}

impl Topology {
    /// The topology of a node's own group.
    pub fn of(status: &Status) -> Topology {
        let leader = status
            .leader
            .or(status.history.last().map(|election| election.leader));
        Topology {
            term: status.term,
            leader,
            is_available: status.leader().is_some(),
            members: status.members.clone(),
        }
    }

    /// The current or previous leader's entry in `members`.
    pub fn last_leader(&self) -> Option<&Member> {
        self.members
            .iter()
            .find(|member| Some(member.id) == self.leader)
    }
}

/// A node's request to be placed in a group.
#[derive(Clone, Debug, Archive, Serialize, Deserialize)]
pub struct Registration {
    /// The name of the group.
    pub group: String,
    /// The node.
    pub member: MemberId,
    /// Its peer address.
    pub address: String,
    /// Whether it could found the group: it may vote, and belongs to no replica set yet.
    pub can_found: bool,
    /// Whether it has standalone data, such as a restored backup.
    pub has_data: bool,
}

/// The answer to a [`Registration`].
#[derive(Clone, Debug, Archive, Serialize, Deserialize)]
pub struct Admission {
    /// The cluster, as seen from the requested group.
    pub directory: Directory,
    /// Whether the node founds the group. Otherwise it joins the group's peers.
    pub is_founder: bool,
}

/// Why a call to a group failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Archive, Serialize, Deserialize)]
pub enum CallError {
    /// The request was not executed, and may be repeated.
    #[error("{0}")]
    Unavailable(String),
    /// The request is invalid.
    #[error("{0}")]
    Refused(String),
    /// The request may or may not take effect.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
}

/// A request for one core of a leader, from [`Network::call`](crate::Network::call).
#[derive(Clone, Debug)]
pub struct GroupRequest {
    /// Selects the engine's handler.
    pub service: u8,
    /// One of the receiving core's partitions.
    pub partition: u16,
    /// The request.
    pub body: Vec<u8>,
    /// Takes the reply.
    pub responder: Responder,
}

/// Answers a [`GroupRequest`] from any thread. Dropping it reports [`CallError::Unknown`].
#[derive(Clone, Debug)]
pub struct Responder(pub(crate) flume::Sender<Result<Vec<u8>, CallError>>);

impl Responder {
    /// Sends the reply, without blocking.
    pub fn send(self, reply: Result<Vec<u8>, CallError>) {
        let _ = self.0.try_send(reply);
    }

    /// Whether the call has timed out or was cancelled.
    pub fn is_abandoned(&self) -> bool {
        self.0.is_disconnected()
    }
}
