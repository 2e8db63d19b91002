//! One node's view of its replica set.

use crate::{NodeInfo, Snapshot};
use serde::Serialize;
use std::fmt;

/// The random identity of a node's log. It is displayed as 16 hexadecimal digits.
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
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
)]
#[rkyv(derive(PartialEq, Eq, PartialOrd, Ord))]
pub struct MemberId(pub u64);

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl Serialize for MemberId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// A node's role.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    Serialize,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Not yet a member.
    #[default]
    Joining,
    /// Replicates without voting.
    Learner,
    /// Replicates and votes.
    Follower,
    /// Is campaigning, or was elected and does not serve.
    Candidate,
    /// Serves writes.
    Leader,
    /// No longer a member.
    Removed,
}

/// Whether a member answers this node.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Serialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    /// It answered recently.
    Alive,
    /// It has been silent for the suspect timeout.
    Suspect,
    /// It has been silent for the dead timeout.
    Dead,
}

/// A member, as this node sees it.
#[derive(Clone, Debug, Serialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Member {
    /// Its identity.
    pub id: MemberId,
    /// What it advertises.
    #[serde(flatten)]
    pub info: NodeInfo,
    /// Leader, follower or learner.
    pub role: Role,
    /// Whether it answers.
    pub health: Health,
    /// Milliseconds since it last answered.
    pub silent_ms: u64,
    /// The last index that it has synced.
    pub synced_index: u64,
    /// The last index that its cores have applied.
    pub applied_index: u64,
    /// The number of committed entries that it has not synced.
    pub lag_entries: u64,
    /// Why it does not answer.
    pub error: Option<String>,
}

/// A term in which a leader served.
#[derive(
    Clone, Debug, PartialEq, Eq, Serialize, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
pub struct Election {
    /// The term.
    pub term: u64,
    /// The leader.
    pub leader: MemberId,
    /// Its peer address at the time.
    pub peer_address: String,
    /// Its wall clock, in Unix milliseconds.
    pub time_ms: u64,
    /// Whether the previous leader transferred leadership.
    pub transferred: bool,
}

/// Totals since the process started.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Counters {
    /// Terms in which this node campaigned.
    pub elections: u64,
    /// New leaders that this node has seen.
    pub leader_changes: u64,
    /// Times that this node stopped leading.
    pub demotions: u64,
    /// Demotions that required a reload.
    pub reloads: u64,
    /// Batches proposed.
    pub batches: u64,
    /// Synced log writes.
    pub log_syncs: u64,
    /// Bytes written to the log.
    pub log_written_bytes: u64,
    /// Snapshots sent.
    pub snapshots_sent: u64,
    /// Snapshots received.
    pub snapshots_received: u64,
    /// Peer connections refused.
    pub refused_connections: u64,
    /// Broadcast messages dropped because a queue was full or a peer was unreachable.
    pub dropped_broadcasts: u64,
}

/// One node's view of its replica set, refreshed at every heartbeat interval and change of role.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Status {
    /// The configured name.
    pub cluster_name: String,
    /// The replica set's random identity in hexadecimal, or empty before the node has joined.
    pub cluster_id: String,
    /// This node.
    pub id: MemberId,
    /// Its role.
    pub role: Role,
    /// Its current term.
    pub term: u64,
    /// The leader, if this node has heard from it recently.
    pub leader: Option<MemberId>,
    /// The last index in the local log.
    pub last_index: u64,
    /// The last index known to be committed.
    pub commit_index: u64,
    /// The last index that all cores have applied.
    pub applied_index: u64,
    /// The size of the log on disk.
    pub log_bytes: u64,
    /// The snapshot from which recovery starts.
    pub snapshot: Option<Snapshot>,
    /// All members, including this node, by ID.
    pub members: Vec<Member>,
    /// The last 64 leaders, oldest first.
    pub history: Vec<Election>,
    /// Totals.
    pub counters: Counters,
    /// What prevents this node from joining or from writing its log.
    pub problem: Option<String>,
}

impl Status {
    /// The leader's entry in `members`.
    pub fn leader(&self) -> Option<&Member> {
        self.members
            .iter()
            .find(|member| Some(member.id) == self.leader)
    }
}
