//! Peer messages. Their layouts are fixed. A new call or reply is a last variant that leaves the
//! enum's size unchanged, and is sent only once its feature level is in use.

use crate::log::record::{Body, ClusterId, Entry, Position, StoredSnapshot, Vote};
use crate::node::asynchronous::CopyReport;
use crate::stream::wire::{Subscribe, Subscribed};
use crate::{
    AdminError, AdminReply, AdminRequest, Digest, Intervention, MemberId, NodeInfo, Problem,
    Profile,
};
use rkyv::{Archive, Deserialize, Serialize};
use std::rc::Rc;

/// Terms and indexes above this are malformed, which keeps arithmetic on them from overflowing.
const COUNTER_MAX: u64 = 1 << 62;

/// What follows the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) enum Purpose {
    /// Pipelined [`Call`]s, answered in order.
    Calls,
    /// One [`SnapshotOffer`] and the files' contents.
    Snapshot,
    /// Bytes in both directions.
    Tunnel,
    /// Calls from another group of a sharded cluster, one at a time.
    Groups,
    /// A link from an independent cluster.
    Region,
}

impl Purpose {
    /// A link between clusters compresses its messages as one stream.
    pub(super) fn compresses_itself(self) -> bool {
        self == Purpose::Region
    }
}

/// The first message of a connection. The answer is a `Result<Welcome, String>`.
#[derive(Debug, Archive, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub(crate) cluster_name: String,
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) from: MemberId,
    pub(crate) address: String,
    /// `None` during discovery. Such a connection can only be used to join.
    pub(crate) to: Option<MemberId>,
    pub(crate) purpose: Purpose,
}

#[derive(Clone, Debug, Archive, Serialize, Deserialize)]
pub(crate) struct Welcome {
    pub(crate) id: MemberId,
    pub(crate) info: NodeInfo,
    pub(crate) founding_priority: FoundingPriority,
    /// How long the node withholds its vote after hearing from a leader.
    pub(crate) election_ms: u32,
}

/// A node's part in founding a replica set. The highest priority, then the highest ID, founds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub(crate) enum FoundingPriority {
    JoinsOnly,
    Empty,
    HasData,
    Member,
}

#[derive(Clone, Debug, PartialEq, Archive, Serialize, Deserialize)]
pub(crate) struct Append {
    pub(crate) vote: Vote,
    pub(crate) previous: Position,
    pub(crate) entries: Vec<Entry>,
    pub(crate) commit: Position,
}

impl Append {
    pub(crate) fn last(&self) -> Position {
        self.entries
            .last()
            .map_or(self.previous, |entry| entry.position)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.entries.iter().map(Entry::bytes).sum()
    }

    fn is_valid(&self, from: MemberId) -> bool {
        let positions =
            std::iter::once(self.previous).chain(self.entries.iter().map(|entry| entry.position));
        let follows = |(before, entry): (Position, &Entry)| {
            let in_order = before.index > 0
                && entry.position.index == before.index + 1
                && entry.position.term >= before.term;
            in_order
                && !matches!(&entry.body, Body::Membership(membership) if !membership.is_valid())
        };
        let in_range = [self.previous, self.last(), self.commit]
            .into_iter()
            .all(|position| is_own_vote(self.vote, from, position));
        self.vote.elected && in_range && positions.zip(&self.entries).all(follows)
    }
}

/// Whether the sender can hold this vote together with this log position.
fn is_own_vote(vote: Vote, from: MemberId, position: Position) -> bool {
    vote.candidate == from
        && vote.term < COUNTER_MAX
        && position.term <= vote.term
        && position.index < COUNTER_MAX
}

#[derive(Debug, PartialEq, Archive, Serialize, Deserialize)]
pub(crate) struct Ballot {
    pub(crate) vote: Vote,
    pub(crate) last: Position,
    pub(crate) pre_vote: bool,
    /// The previous leader has revoked its lease.
    pub(crate) transfer: bool,
}

#[derive(Debug, PartialEq, Archive, Serialize, Deserialize)]
pub(crate) enum Call {
    Append(Append),
    Heartbeat(Append),
    Vote(Ballot),
    Transfer {
        from: Vote,
        to: MemberId,
        last: Position,
    },
    /// Never sent. It keeps the numbers of the variants after it.
    Reserved,
    Digest {
        index: u64,
    },
    Broadcast(Vec<Rc<Vec<u8>>>),
    Admin {
        request: AdminRequest,
        hops: u8,
    },
    /// A ping whose reply includes the node's [`Condition`].
    Examine,
    Intervene {
        request: Box<Intervention>,
        hops: u8,
    },
    /// Asks for the commit index of a leader that holds its lease.
    ReadIndex,
    Silences,
    Profile,
    /// Asks a member of an asynchronous group what data it has.
    Copy {
        /// The sender has won this term, so the member must stop receiving from earlier leaders.
        elected_term: Option<u64>,
    },
    Subscribe(Box<Subscribe>),
    /// Announces this many [lanes for appends](super::append_lanes).
    OpenLanes(u8),
    /// Stands for the next append on this lane.
    AppendOnLane(u8),
}

impl Call {
    /// Checks what openraft would assert.
    pub(crate) fn is_valid(&self, sender: MemberId) -> bool {
        match self {
            Call::Append(append) => append.is_valid(sender),
            Call::Heartbeat(append) => append.entries.is_empty() && append.is_valid(sender),
            Call::Vote(ballot) => {
                !ballot.vote.elected && is_own_vote(ballot.vote, sender, ballot.last)
            }
            Call::Transfer { from, last, .. } => from.elected && is_own_vote(*from, sender, *last),
            Call::Reserved
            | Call::Digest { .. }
            | Call::Broadcast(_)
            | Call::Admin { .. }
            | Call::Examine
            | Call::Intervene { .. }
            | Call::ReadIndex
            | Call::Silences
            | Call::Profile
            | Call::Copy { .. }
            | Call::Subscribe(_)
            | Call::OpenLanes(_)
            | Call::AppendOnLane(_) => true,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Archive, Serialize, Deserialize)]
pub(crate) enum Appended {
    Accepted,
    Conflict,
    HigherVote(Vote),
}

#[derive(Clone, Copy, Debug, Default, Archive, Serialize, Deserialize)]
pub(crate) struct Progress {
    pub(crate) synced_index: u64,
    pub(crate) applied_index: u64,
    /// The node could serve right after an election.
    pub(crate) can_lead: bool,
}

/// A node's own view of its health.
#[derive(Clone, Copy, Debug, Archive, Serialize, Deserialize)]
pub(crate) struct Condition {
    pub(crate) problem: Option<Problem>,
    /// For how long its disk, a core or replay has made no progress.
    pub(crate) stalled_ms: u64,
    pub(crate) can_store: bool,
    /// It was recently unable to serve.
    pub(crate) is_recovering: bool,
    pub(crate) serving_term: Option<u64>,
    pub(crate) wall_ms: u64,
}

#[derive(Debug, Archive, Serialize, Deserialize)]
pub(crate) enum Reply {
    Done,
    Appended(Appended),
    Voted {
        vote: Vote,
        granted: bool,
        last: Position,
    },
    /// Never sent. It keeps the numbers of the variants after it.
    Reserved,
    Digest(Option<Digest>),
    Admin(Result<AdminReply, AdminError>),
    Examined {
        progress: Progress,
        you_were_removed: bool,
        condition: Box<Condition>,
    },
    ReadIndex(Option<u64>),
    Silences(Silences),
    Profile(Option<Box<Profile>>),
    Copy(Box<CopyReport>),
    Subscribed(Box<Subscribed>),
    /// The ticket for the lanes' connections.
    Lanes(u64),
}

/// The milliseconds since each member last answered the sender.
pub(crate) type Silences = Vec<(MemberId, u64)>;

const _: () = assert!(
    size_of::<ArchivedCall>() == 58 && size_of::<ArchivedReply>() == 35,
    "the previous release could not decode any call"
);

/// Precedes the files of a snapshot. The answer to them is the receiver's [`Vote`].
#[derive(Debug, Archive, Serialize, Deserialize)]
pub(crate) struct SnapshotOffer {
    pub(crate) vote: Vote,
    pub(crate) snapshot: StoredSnapshot,
    /// Names and lengths.
    pub(crate) files: Vec<(String, u64)>,
}

impl SnapshotOffer {
    pub(crate) fn is_valid(&self, sender: MemberId) -> bool {
        let is_plain = |name: &str| {
            !name.is_empty() && !name.contains(['/', '\0']) && name != "." && name != ".."
        };
        let checkpoint = &self.snapshot.checkpoint;
        self.vote.elected
            && is_own_vote(self.vote, sender, checkpoint.position)
            && checkpoint.membership.is_valid()
            && (1..=checkpoint.position.index).contains(&checkpoint.membership_position.index)
            && self.files.iter().all(|(name, _)| is_plain(name))
    }
}
