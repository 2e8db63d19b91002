//! The protocol of the lanes' connections.
//!
//! The follower connects. After its [`LaneHello`] and the answer, the other node sends messages:
//! raw bytes, followed by a [`Trailer`] of a fixed size.

use crate::encoding::Encoding;
use crate::peer::PeerError;
use crate::peer::connection::{Reader, Writer};
use crate::{Payload, StreamPayload, StreamPosition};
use rkyv::{Archive, Deserialize, Serialize};
use shards::wal::Lsn;
use std::ops::Range;

/// A longer message takes several frames.
const PIECE_BYTES: usize = 1 << 20;
/// Above the largest WAL frame, and the largest step of a scan.
const MESSAGE_BYTES_MAX: usize = 2 << 30;
const TRAILER_BYTES: usize = size_of::<ArchivedTrailer>();

/// Asks a member for the stream.
#[derive(Debug, PartialEq, Archive, Serialize, Deserialize)]
pub(crate) struct Subscribe {
    pub(crate) term: u64,
    /// The sender has won `term`, and fetches what it lacks before it serves. Otherwise the
    /// receiver must lead that term.
    pub(crate) is_elected: bool,
    /// `None` asks for a full sync.
    pub(crate) position: Option<StreamPosition>,
}

#[derive(Debug, PartialEq, Archive, Serialize, Deserialize)]
pub(crate) enum Subscribed {
    Accepted(Offer),
    /// The position is too old, or has diverged.
    NeedsFullSync,
    /// The member cannot be a source now.
    Unavailable,
}

#[derive(Clone, Copy, Debug, PartialEq, Archive, Serialize, Deserialize)]
pub(crate) struct Offer {
    pub(crate) ticket: u64,
    pub(crate) lane_count: u8,
    /// The payloads continue from here.
    pub(crate) start: StreamPosition,
}

#[derive(Clone, Copy, Debug, Archive, Serialize, Deserialize)]
pub(super) enum LaneTask {
    /// The payloads of this lane. On lane 0, the follower sends the sequence numbers that it has
    /// applied.
    Payloads(u8),
    /// The follower sends a range of partitions, receives their sections, and so on.
    Sections,
}

/// The answer is whether the ticket is valid.
#[derive(Clone, Copy, Debug, Archive, Serialize, Deserialize)]
pub(super) struct LaneHello {
    pub(super) ticket: u64,
    pub(super) task: LaneTask,
    pub(super) compresses: bool,
}

/// What a message's bytes are.
#[derive(Debug, PartialEq, Archive, Serialize, Deserialize)]
pub(super) enum Trailer {
    /// The next frame continues them.
    Continued,
    Payload(PayloadHeader),
    AckWanted(u64),
    /// Whole snapshot items.
    Items,
    /// The section has no write that follows this sequence number.
    SectionEnd(u64),
}

#[derive(Debug, PartialEq, Archive, Serialize, Deserialize)]
pub(super) struct PayloadHeader {
    term: u64,
    sequence: u64,
    ends_cut: bool,
    core: u16,
    slots: Range<u16>,
    first_lsn: Lsn,
    last_lsn: Lsn,
    clock_ms: u64,
}

impl PayloadHeader {
    pub(super) fn of(streamed: &StreamPayload) -> PayloadHeader {
        let payload = &streamed.payload;
        PayloadHeader {
            term: streamed.term,
            sequence: streamed.sequence,
            ends_cut: streamed.ends_cut,
            core: payload.core,
            slots: payload.slots.clone(),
            first_lsn: payload.first_lsn,
            last_lsn: payload.last_lsn,
            clock_ms: payload.clock_ms,
        }
    }

    pub(super) fn with(self, bytes: Vec<u8>) -> StreamPayload {
        StreamPayload {
            term: self.term,
            sequence: self.sequence,
            ends_cut: self.ends_cut,
            payload: Payload {
                core: self.core,
                slots: self.slots,
                first_lsn: self.first_lsn,
                last_lsn: self.last_lsn,
                clock_ms: self.clock_ms,
                bytes,
            },
        }
    }
}

pub(super) async fn send(
    writer: &mut Writer,
    mut bytes: &[u8],
    trailer: &Trailer,
) -> Result<(), PeerError> {
    // The layers append to this buffer.
    let encode = |trailer: &Trailer| trailer.encode(Vec::with_capacity(2 * TRAILER_BYTES));
    while bytes.len() > PIECE_BYTES {
        let (piece, rest) = bytes.split_at(PIECE_BYTES);
        writer
            .send_parts(piece, encode(&Trailer::Continued))
            .await?;
        bytes = rest;
    }
    writer.send_parts(bytes, encode(trailer)).await
}

pub(super) async fn receive(reader: &mut Reader) -> Result<(Vec<u8>, Trailer), PeerError> {
    let (mut bytes, mut trailer) = split(reader.receive_bytes().await?)?;
    while trailer == Trailer::Continued {
        let (more, next) = split(reader.receive_bytes().await?)?;
        if bytes.len() + more.len() > MESSAGE_BYTES_MAX {
            return Err(PeerError::Malformed("a message exceeds the limit"));
        }
        bytes.extend_from_slice(&more);
        trailer = next;
    }
    Ok((bytes, trailer))
}

pub(super) fn split(mut frame: Vec<u8>) -> Result<(Vec<u8>, Trailer), PeerError> {
    let invalid = || PeerError::Malformed("invalid trailer");
    let end = frame.len().checked_sub(TRAILER_BYTES).ok_or_else(invalid)?;
    let trailer = Trailer::decode(&frame[end..]).ok_or_else(invalid)?;
    frame.truncate(end);
    Ok((frame, trailer))
}
