//! Messages between the cores and the replication shard. Each core receives its events in order.

use rkyv::Archive;
use shards::wal::Lsn;
use std::ops::Range;
use std::sync::Arc;

/// Consecutive WAL entries of one of the leader's cores. The replication shard does not interpret
/// `bytes`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Payload {
    /// The core that executed the entries.
    pub core: u16,
    /// The slots that this core owns.
    pub slots: Range<u16>,
    /// The LSN of the first entry.
    pub first_lsn: Lsn,
    /// The LSN of the last entry.
    pub last_lsn: Lsn,
    /// The base of the entries' relative clocks.
    pub clock_ms: u64,
    /// The encoded entries.
    #[rkyv(with = crate::encoding::Bytes)]
    pub bytes: Vec<u8>,
}

/// Payloads that commit together. A batch has every part of a cross-shard command or none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The log index of its last fragment. Indexes increase, but are not consecutive.
    pub index: u64,
    /// The term in which it was executed.
    pub term: u64,
    /// The leader's wall clock when it was proposed, in Unix milliseconds.
    pub time_ms: u64,
    /// In LSN order for each core. Empty for Raft's own entries.
    pub payloads: Vec<Payload>,
}

/// A snapshot of committed data. Its partitions may be from different moments.
#[derive(
    Clone, Debug, PartialEq, Eq, serde::Serialize, Archive, rkyv::Serialize, rkyv::Deserialize,
)]
pub struct Snapshot {
    /// The directory with its files, relative to the data directory.
    pub dir: String,
    /// Every partition includes the batches up to this index. Replay starts after it.
    pub start_index: u64,
    /// No partition includes a batch after this index. The data is consistent once replay has
    /// reached it.
    pub end_index: u64,
}

/// A durability barrier of some cores, as one of them has placed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BarrierScope {
    /// The same on all its cores.
    pub number: u64,
    /// The number of its cores.
    pub core_count: u16,
    /// False if it is known to split a write with a core outside it. It then releases nothing.
    pub has_all_peers: bool,
}

/// A message from a core.
#[derive(Debug)]
pub enum Request {
    /// Replicates executed entries. The sender bounds its uncommitted bytes.
    Append {
        /// From [`Event::Promote`]. A payload of any other term is dropped.
        term: u64,
        /// The entries.
        payload: Payload,
        /// The barrier that covers the payload's cross-shard parts, or 0 if it has none. This
        /// payload and the core's later ones wait until all cores of that barrier have reached it.
        barrier: u64,
    },
    /// This core has sent every payload that this barrier, or an earlier one, covers.
    Barrier {
        /// From [`Event::Promote`].
        term: u64,
        /// Counts the barriers that this core has placed, as does the field of `Append`.
        barrier: u64,
        scope: BarrierScope,
    },
    /// Answers [`Event::Load`].
    Loaded,
    /// Answers every [`Event::Apply`] up to this index.
    Applied(u64),
    /// Answers each [`Event::Drain`], after the core's last payload. Only a demotion makes the
    /// answer optional.
    Drained,
    /// Answers [`Event::Demote`]. The core executes no more writes.
    Demoted {
        /// Whether it has executed anything that no [`Event::Commit`] covered. If any core has, all
        /// of them reload.
        dirty: bool,
    },
    /// Asks a quorum to confirm leadership. The answer is [`Event::ReadConfirmed`] or
    /// [`Event::Demote`].
    ReadIndex {
        /// From [`Event::Promote`].
        term: u64,
        /// Increases on each core.
        id: u64,
    },
    /// A snapshot is durable. Its indexes come from [`Event::Load`], [`Event::Apply`] or
    /// [`Event::Commit`]. The replication shard now owns the directory, and deletes it when it is
    /// superseded.
    SnapshotFinished(Snapshot),
    /// Answers [`Event::Digest`].
    Digest {
        /// From the event.
        index: u64,
        /// The cores' digests are combined by wrapping addition.
        digest: u64,
        /// The number of keys that it covers.
        keys: u64,
    },
}

/// A message to a core. Unless stated otherwise, every core gets it.
#[derive(Clone, Debug)]
pub enum Event {
    /// Discard all data and any unfinished snapshot, load this snapshot, and answer
    /// [`Request::Loaded`]. It is sent at startup, and after a dirty demotion and a snapshot
    /// transfer.
    Load {
        /// `None` means no data.
        snapshot: Option<Snapshot>,
        /// Serve no reads until this index is applied.
        ready_index: u64,
    },
    /// Replay this core's slots of a committed batch, and answer [`Request::Applied`].
    Apply(Arc<Batch>),
    /// This node leads, and every core has applied the whole log.
    Promote {
        /// Higher than in any earlier promotion on any node.
        term: u64,
    },
    /// A majority has synced this core's entries up to `lsn`. A core is woken only if its LSN
    /// advanced.
    Commit {
        /// The log index that is committed.
        index: u64,
        /// 0 until one of the core's payloads commits in this term.
        lsn: Lsn,
    },
    /// Delay new writes, send the remaining payloads and barriers, and answer [`Request::Drained`].
    /// [`Event::Resume`] or [`Event::Demote`] follows.
    Drain,
    /// Accept writes again.
    Resume,
    /// Stop leading, and answer [`Request::Demoted`]. The outcome of uncommitted writes is unknown.
    Demote,
    /// This node still led after it received the core's [`Request::ReadIndex`] with this ID.
    ReadConfirmed(u64),
    /// To core 0: the log needs compaction. Repeated until a snapshot finishes.
    SnapshotWanted,
    /// To the core that sent [`Request::SnapshotFinished`]: the log now refers to this snapshot or
    /// a newer one.
    SnapshotRecorded(Snapshot),
    /// Compute a digest of the data as it is before the next event, and answer [`Request::Digest`].
    /// A leader is drained.
    Digest {
        /// The log index of the request.
        index: u64,
        /// The leader's wall clock, from which all nodes can derive the same expiry cutoff.
        time_ms: u64,
    },
    /// To core 0: another node's [`Handle::broadcast`](crate::Handle::broadcast).
    Broadcast(Vec<u8>),
    /// To one core of a leader: a request from a control task of any group.
    GroupRequest(crate::GroupRequest),
    /// The leader, the membership, or a member's health or profile changed.
    StatusChanged,
    /// The replication shard stopped after this error. The process must exit.
    Failed(String),
}
