//! What the cores of an asynchronous group exchange with its [`Stream`].

use crate::{Definitions, Event, Handle, NodeInfo, Payload, Stream};
use rkyv::{Archive, Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;

/// The metadata that is [`ASYNC_MODE`] on the members of an asynchronous group.
pub const MODE_KEY: &str = "replication";
/// See [`MODE_KEY`].
pub const ASYNC_MODE: &str = "async";
/// The metadata that a witness has.
pub const WITNESS_KEY: &str = "witness";

impl NodeInfo {
    /// Whether Raft only elects, and lanes carry the data.
    pub fn is_async(&self) -> bool {
        self.metadata
            .get(MODE_KEY)
            .is_some_and(|mode| mode == ASYNC_MODE)
    }

    /// Whether the node votes and holds no data.
    pub fn is_witness(&self) -> bool {
        self.metadata.contains_key(WITNESS_KEY)
    }

    /// The value of `--replication`.
    pub fn mode(&self) -> &'static str {
        if self.is_async() { ASYNC_MODE } else { "sync" }
    }

    /// Fails unless both nodes have the same mode. The message suits the logs of both.
    pub(crate) fn check_mode(&self, other: &NodeInfo) -> Result<(), String> {
        if self.is_async() == other.is_async() {
            return Ok(());
        }
        Err(format!(
            "{} runs with --replication {} and {} with --replication {}; all nodes of a cluster \
             need the same mode",
            self.peer_address,
            self.mode(),
            other.peer_address,
            other.mode()
        ))
    }
}

/// How a node takes part in the stream.
#[derive(Clone, Debug, Default)]
pub struct StreamSettings {
    /// The partitions of each core.
    pub partitions: Vec<Range<u16>>,
    /// Recent payloads that are retained, so that a member can resume after an interruption.
    pub backlog_bytes: usize,
    /// A member for which more than this waits to be sent is disconnected.
    pub lag_bytes_max: usize,
}

/// The end of a cut. Of two members, the one with the higher position has the newer data.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize,
)]
pub struct StreamPosition {
    /// The term of the last payload.
    pub term: u64,
    /// The number of payloads so far. It continues from one term to the next.
    pub sequence: u64,
    /// Their size.
    pub offset: u64,
}

/// A payload with its place in the stream. The backlog, the lanes and the cores share it.
#[derive(Debug, PartialEq)]
pub struct StreamPayload {
    /// The term in which it was executed.
    pub term: u64,
    pub(crate) sequence: u64,
    pub(crate) ends_cut: bool,
    /// The entries.
    pub payload: Payload,
}

/// A message to a core. Each core receives them in order.
#[derive(Debug)]
pub enum CoreInput {
    /// The only kind outside asynchronous groups.
    Event(Event),
    /// Replay this, and then report it to [`Stream::note_applied`].
    Stream(StreamInput),
    /// To core 0: [`Handle::definitions`] has changed.
    DefinitionsChanged,
    /// To core 0: the definitions at this log index, for the [`Event::Digest`] that follows.
    DefinitionsOfDigest(u64, Arc<Definitions>),
    /// Another member needs one of this core's partitions.
    Scan(SectionRequest),
}

/// What a follower replays.
#[derive(Debug)]
pub enum StreamInput {
    /// This core's part of a cut. Every core gets one, and they replay it at one place in the
    /// request order. Otherwise a core could show a later cut before another shows this one.
    Cut {
        /// The payloads that include any of its partitions.
        payloads: Vec<Arc<StreamPayload>>,
        /// The [`StreamPosition::sequence`] after the cut.
        sequence: u64,
    },
    /// A full sync is about to request these partitions, which follow those that have arrived.
    /// Their sections will come in order, and include all earlier cuts.
    BeginSections(Range<u16>),
    /// The section's next snapshot items.
    SectionItems(Vec<u8>),
    /// The section is complete.
    EndSection,
    /// The data is consistent from here on.
    Whole,
}

impl StreamInput {
    /// The size of its entries or items.
    pub fn bytes(&self) -> usize {
        match self {
            StreamInput::Cut { payloads, .. } => {
                payloads.iter().map(|each| each.payload.bytes.len()).sum()
            }
            StreamInput::SectionItems(items) => items.len(),
            StreamInput::BeginSections(_) | StreamInput::EndSection | StreamInput::Whole => 0,
        }
    }
}

#[derive(Debug)]
pub(crate) enum SectionPiece {
    Items(Vec<u8>),
    End,
}

/// A request for a point-in-time copy of one partition. Dropping it fails the full sync.
#[derive(Debug)]
pub struct SectionRequest {
    /// The partition.
    pub partition: u16,
    pub(crate) pieces: flume::Sender<SectionPiece>,
}

impl SectionRequest {
    /// Whether the other member no longer waits.
    pub fn is_cancelled(&self) -> bool {
        self.pieces.is_disconnected()
    }

    /// Whether the core may call one of the methods below.
    pub fn is_writable(&self) -> bool {
        !self.pieces.is_full()
    }

    /// Sends whole snapshot items.
    pub fn send(&self, items: Vec<u8>) {
        self.push(SectionPiece::Items(items));
    }

    /// Ends the section. Every write that it includes must be in the stream.
    pub fn finish(self) {
        self.push(SectionPiece::End);
    }

    fn push(&self, piece: SectionPiece) {
        let sent = self.pieces.try_send(piece);
        assert!(
            !matches!(sent, Err(flume::TrySendError::Full(_))),
            "the request is not writable"
        );
    }
}

/// What a member holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum CopyState {
    /// It has no usable data.
    Empty,
    /// It receives a full sync.
    Syncing,
    /// It has all data up to some position.
    Whole,
}

/// A member's copy of the data, as it last reported.
#[derive(Clone, Copy, Debug, serde::Serialize)]
pub struct CopyStatus {
    /// What it holds.
    pub state: CopyState,
    /// Whether it leads or receives the stream.
    pub is_connected: bool,
    /// Its [`StreamPosition::offset`].
    pub offset: u64,
    /// On the leader, how far a whole copy was behind.
    pub lag_bytes: Option<u64>,
}

/// Bugs that the simulator must detect in asynchronous groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamBug {
    /// The parts of a cross-shard command are sent without waiting for each other.
    CutsSplit,
    /// The winner of an election serves its own data, whatever the others have.
    PositionsIgnored,
    /// A member resumes by its sequence number alone, although its term differs.
    DivergenceKept,
    /// `WAIT` counts every connected member.
    UnappliedCounted,
}

impl Handle {
    /// `None` unless the group is asynchronous.
    pub fn stream(&self) -> Option<&Arc<Stream>> {
        self.shared.stream.as_ref()
    }
}
