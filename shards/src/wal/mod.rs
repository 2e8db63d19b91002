//! On-disk formats of the write-ahead log (WAL) and of snapshot containers, and the recovery
//! decisions based on them.
//!
//! A *stream* is one worker's WAL in one *generation* (one run of the server). It consists of
//! segment files, which hold frames, one per write, which hold entries numbered by [`Lsn`]. This
//! module does no I/O. The layouts are in `docs/internals/file-formats.md`.
//!
//! Checksums are verified before data is used, and every error has an offset and a reason.

mod blocks;
mod entry;
mod frame;
mod generation_manifest;
mod links;
mod manifest;
mod plan;
mod scan;
mod segment;
pub(crate) use store::varint;

pub use blocks::{Blocks, TakeBlock};
pub use entry::{
    Body, Cores, Entries, Entry, Lsns, Part, PartMode, Words, appended, encode, encode_command,
    end_group, entries,
};
pub use frame::{
    FRAME_VOUCHED_BYTES, FrameFlags, FrameHeader, FrameKind, FrameSpec, frame_at, frame_bytes,
    frame_header, read_block,
};
pub use generation_manifest::GenerationManifest;
pub use links::{LinkedSegment, Links};
pub use manifest::{Manifest, Section};
pub use plan::{FoundPart, Plan, gap, gap_filled, gap_of};
pub use scan::{Scan, Tail, retired_bytes};
pub use segment::{
    MANIFEST_NAME, SegmentHeader, SegmentKind, opening_generation, opening_name, segment_name,
    segment_of, snapshot_file_core, snapshot_file_name, snapshot_id, snapshot_name,
};
pub use store::{FeatureLevel, SharedLevel};

use std::borrow::Cow;
use std::fmt;

/// A log sequence number within one stream. The first entry is 1.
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
pub struct Lsn(pub u64);

/// The number of a server run on a data directory, starting at 1.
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
pub struct Generation(pub u64);

/// Identifies one worker's WAL in one generation.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
)]
pub struct StreamId {
    /// The generation it belongs to.
    pub generation: Generation,
    /// The core that wrote it.
    pub core: u16,
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "generation {} core {}", self.generation.0, self.core)
    }
}

/// The random identity assigned to a new data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct NodeId(pub [u8; 16]);

/// The partition number of an entry that applies to every partition of its WAL.
pub const PARTITION_ALL: u16 = u16::MAX;

/// The length of a file's header. Frames start after it.
pub const SEGMENT_HEADER_BYTES: usize = 4096;

/// Length of a frame's header; the stored payload follows it.
pub const FRAME_HEADER_BYTES: usize = 64;

/// A decoding error and its offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogError {
    /// Offset of the first invalid byte in the input.
    pub place: u64,
    /// Human-readable reason.
    pub why: Cow<'static, str>,
}

impl LogError {
    pub(crate) fn new(place: usize, why: &'static str) -> LogError {
        LogError {
            place: place as u64,
            why: Cow::Borrowed(why),
        }
    }
}

impl fmt::Display for LogError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at byte {}: {}", self.place, self.why)
    }
}

impl std::error::Error for LogError {}

/// The error for an entry or a snapshot item that is intact, but cannot be applied.
pub(crate) fn refused(why: impl Into<String>) -> LogError {
    LogError {
        place: 0,
        why: why.into().into(),
    }
}
