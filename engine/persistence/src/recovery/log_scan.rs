//! The first pass over a WAL: verifies checksums, finds its end and collects the parts of
//! cross-shard writes.

use super::chunks::{Chunks, read_front};
use super::error::{Loss, RecoveryError};
use super::order::FoundCuts;
use super::plan::RequiredStream;
use crate::codec::{DecodeError, Decoder};
use crate::data_dir::DataDir;
use crate::task::{Open, TaskContext};
use crate::wal::journal::JournalContents;
use crate::wal::scanner::{
    Visitor, WalScanner, first_lsn_hint, new_part, read_header, wrong_key_text,
};
use base::fault_injection::{Bug, is_injected};
use config::keyring::Keyring;
use netio::{Aligned, FileRequest};
use shards::wal::{
    Entry, FRAME_HEADER_BYTES, FoundPart, FrameHeader, LogError, Lsn, NodeId, SEGMENT_HEADER_BYTES,
    SegmentHeader, StreamId, Tail,
};
use std::ops::Range;
use std::sync::Arc;

/// The result of scanning one WAL.
#[derive(Clone, Debug)]
pub(crate) struct ScanResult {
    pub(crate) id: StreamId,
    /// The partitions its core owned.
    pub(crate) partitions: Range<u16>,
    /// The required segments.
    pub(crate) segments: Vec<u64>,
    /// The first required LSN, and the exclusive end.
    pub(crate) from: Lsn,
    pub(crate) end: Lsn,
    /// Whether a later generation has decided the end.
    pub(crate) is_decided: bool,
    /// The torn tail, if any.
    pub(crate) torn: Option<Torn>,
    pub(crate) parts: Vec<FoundPart>,
    pub(crate) cuts: FoundCuts,
    /// The last entry that the snapshot was built upon.
    pub(crate) durable: Lsn,
    /// The first entry that may have to be applied.
    pub(crate) replay_from: Lsn,
    /// The newest timestamp of any frame or entry.
    pub(crate) clock_ms: u64,
    /// Bytes of frames.
    pub(crate) bytes: u64,
}

impl ScanResult {
    /// Whether the WAL covers any of these partitions.
    pub(crate) fn overlaps(&self, partitions: &Range<u16>) -> bool {
        self.partitions.start < partitions.end && partitions.start < self.partitions.end
    }
}

/// An uncommitted tail left by a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Torn {
    /// The segment where it begins.
    pub(crate) seq: u64,
    pub(crate) at: u64,
    pub(crate) bytes: u64,
}

/// The context for reading WAL files.
#[derive(Clone)]
pub(crate) struct Reader {
    pub(crate) ctx: TaskContext,
    pub(crate) directory: DataDir,
    pub(crate) node: NodeId,
    pub(crate) keys: Keyring,
    /// Frames that the segments may lack.
    pub(crate) journal: Arc<JournalContents>,
}

/// One segment as it is being read.
pub(crate) struct Reading {
    pub(crate) chunks: Chunks,
    /// The bytes after the header from the first read.
    pub(crate) rest: Option<(Aligned, usize)>,
    pub(crate) header: SegmentHeader,
    pub(crate) seed: u32,
    /// The segment is in format 1, whose timestamps may be inaccurate.
    pub(crate) is_version_1: bool,
    /// The segment's decoder, until it is taken.
    pub(crate) decoder: Option<Decoder>,
    journal: Arc<JournalContents>,
    /// The offset of the next chunk.
    next_at: u64,
}

impl Reader {
    /// Opens a segment and reads its header.
    pub(crate) async fn open(&self, id: StreamId, seq: u64) -> Result<Reading, RecoveryError> {
        let path = self.directory.segment(id, seq);
        let mut chunks = Chunks::open(&self.ctx, &path, 0, false).await?;
        let first = chunks.next().await?;
        let bytes = first.as_deref().unwrap_or_default();
        let (header, seed) = read_header(bytes, Some(self.node), id, seq)
            .map_err(|error| self.refused(id, seq, &error))?;
        let is_version_1 = SegmentHeader::is_version_1(bytes);
        let rest = first
            .filter(|bytes| bytes.len() > SEGMENT_HEADER_BYTES)
            .map(|bytes| (bytes, SEGMENT_HEADER_BYTES));
        let Some(decoder) = Decoder::of(&header, &self.keys) else {
            let why = format!(
                "it is encrypted with key {}, and {}",
                header.key_number,
                self.keys.describe()
            );
            return Err(RecoveryError::Key { file: path, why });
        };
        Ok(Reading {
            chunks,
            rest,
            header,
            seed,
            is_version_1,
            decoder: Some(decoder),
            journal: self.journal.clone(),
            next_at: 0,
        })
    }

    /// Scans the required part of a WAL.
    pub(crate) async fn scan_wal(
        &self,
        needed: &RequiredStream,
    ) -> Result<ScanResult, RecoveryError> {
        let segments = self.segments_from(needed).await?;
        let mut found = Found {
            needed,
            parts: Vec::new(),
            cuts: FoundCuts::default(),
            clock_ms: 0,
            bytes: 0,
            error: None,
        };
        let mut scanner = WalScanner::new(needed.from);
        // Anything after a fixed end is ignored.
        let is_over =
            |scanner: &WalScanner| needed.decided.is_some_and(|end| scanner.has_reached(end));
        let mut files = Vec::new();
        for segment in &segments {
            let mut reading = self.open(needed.id, *segment).await?;
            let refused = |at: LogError| self.refused(needed.id, *segment, &at);
            scanner
                .begin_segment(
                    &reading.header,
                    reading.seed,
                    reading.decoder.take(),
                    &mut found,
                )
                .map_err(refused)?;
            while let Some((bytes, from)) = reading.next().await? {
                // Yield after each chunk, so that the scan does not block the event loop.
                self.ctx.yield_now().await;
                scanner.feed(&bytes[from..], &mut found).map_err(refused)?;
                reading.chunks.recycle(bytes);
                if is_over(&scanner) {
                    break;
                }
            }
            if let Some(error) = found.error.take() {
                return Err(self.unopened(needed.id, *segment, &error));
            }
            files.push(reading);
            if is_over(&scanner) {
                break;
            }
        }
        let last = *segments.last().expect("a required WAL has a segment");
        let tail = scanner
            .finish(needed.durable, needed.decided, &mut found)
            .tail
            .map_err(|at| self.refused(needed.id, last, &at))?;
        if let Some(error) = found.error.take() {
            return Err(self.unopened(needed.id, last, &error));
        }
        let torn = match tail {
            Tail::Clean { .. } => None,
            Tail::Torn {
                segment, at, bytes, ..
            } => Some(Torn {
                seq: segment,
                at,
                bytes,
            }),
            Tail::Damaged { segment, at, .. } if is_injected(Bug::DamageTakenForTornTail) => {
                Some(Torn {
                    seq: segment,
                    at,
                    bytes: 0,
                })
            }
            Tail::Damaged {
                end,
                segment,
                at,
                known,
            } => return Err(self.lost(needed.id, segment, at, end, known)),
            Tail::Cut {
                segment,
                at,
                room_bytes,
                ..
            } => {
                let error = LogError {
                    place: at,
                    why: cut_text(room_bytes).into(),
                };
                return Err(self.refused(needed.id, segment, &error));
            }
        };
        if needed.decided.is_none() && !is_injected(Bug::TailNotSyncedAfterKill) {
            self.sync(&files).await?;
        }
        Ok(ScanResult {
            id: needed.id,
            partitions: files[0].header.partitions.clone(),
            segments,
            from: needed.from,
            end: tail.end(),
            is_decided: needed.decided.is_some(),
            torn,
            parts: found.parts,
            cuts: found.cuts,
            durable: needed.durable,
            replay_from: needed.replay_from,
            clock_ms: found.clock_ms,
            bytes: found.bytes,
        })
    }

    /// Syncs what a killed process left in the page cache, before anything depends on it.
    async fn sync(&self, files: &[Reading]) -> Result<(), RecoveryError> {
        for reading in files {
            let Open { file, .. } = *reading.chunks.file();
            self.ctx.ask(FileRequest::Sync { file }).await?;
        }
        Ok(())
    }

    /// The segments from the one with the first required entry onward. Earlier ones are not read,
    /// but stay in place because an older snapshot may need them.
    async fn segments_from(&self, needed: &RequiredStream) -> Result<Vec<u64>, RecoveryError> {
        let mut first = needed.segments.len() - 1;
        while first > 0 {
            let path = self.directory.segment(needed.id, needed.segments[first]);
            let front = read_front(&self.ctx, &path, 2 * SEGMENT_HEADER_BYTES).await?;
            if front
                .get(SEGMENT_HEADER_BYTES..)
                .and_then(first_lsn_hint)
                .is_some_and(|lsn| lsn <= needed.from)
            {
                break;
            }
            first -= 1;
        }
        Ok(needed.segments[first..].to_vec())
    }

    fn refused(&self, id: StreamId, seq: u64, error: &LogError) -> RecoveryError {
        RecoveryError::damaged(
            self.directory.root(),
            self.directory.segment(id, seq),
            error.place,
            error.why.clone(),
        )
    }

    /// The recovery error for a frame that could not be decoded.
    pub(crate) fn unopened(&self, id: StreamId, seq: u64, error: &DecodeError) -> RecoveryError {
        match error {
            DecodeError::WrongKey(number) => RecoveryError::Key {
                file: self.directory.segment(id, seq),
                why: wrong_key_text(*number),
            },
            DecodeError::Damaged(error) => self.refused(id, seq, error),
        }
    }

    fn lost(&self, id: StreamId, seq: u64, at: u64, from: Lsn, known: Lsn) -> RecoveryError {
        let why = "unreadable WAL frame";
        RecoveryError::lost(
            self.directory.root(),
            self.directory.segment(id, seq),
            at,
            why,
            Loss {
                stream: id,
                from,
                known,
            },
        )
    }
}

impl Reading {
    /// The next chunk, completed from the journal, and the offset of its first frame byte.
    pub(crate) async fn next(&mut self) -> Result<Option<(Aligned, usize)>, netio::FileFailure> {
        let mut next = self.rest.take();
        if next.is_none() {
            next = self.chunks.next().await?.map(|bytes| (bytes, 0));
        }
        if let Some((bytes, _)) = &mut next {
            let SegmentHeader { stream, seq, .. } = self.header;
            self.journal.patch(stream, seq, self.next_at, bytes);
            self.next_at += bytes.len() as u64;
        }
        Ok(next)
    }
}

/// The error text for a WAL whose last segment is shorter than its preallocated size.
pub fn cut_text(room_bytes: u64) -> String {
    format!(
        "the last segment is shorter than its preallocated {room_bytes} bytes: it was truncated, \
         or a later segment is missing"
    )
}

/// State accumulated during a scan.
struct Found<'a> {
    needed: &'a RequiredStream,
    parts: Vec<FoundPart>,
    cuts: FoundCuts,
    clock_ms: u64,
    bytes: u64,
    error: Option<DecodeError>,
}

impl Visitor for Found<'_> {
    fn frame(&mut self, frame: &FrameHeader) -> bool {
        self.clock_ms = self.clock_ms.max(frame.clock_ms);
        self.bytes += FRAME_HEADER_BYTES as u64 + u64::from(frame.stored_bytes);
        self.cuts.note_frame(frame);
        true
    }

    fn entry(&mut self, _: &FrameHeader, lsn: Lsn, entry: &Entry<'_>) -> Result<(), LogError> {
        self.clock_ms = self.clock_ms.max(entry.clock_ms);
        let part = new_part(&self.parts, self.needed.id, lsn, entry);
        // If the WAL's end is already fixed, its cross-shard writes are not evaluated again.
        self.parts
            .extend(part.filter(|part| self.needed.decided.is_none() || part.is_gap()));
        if self.needed.decided.is_none() {
            self.cuts.note_entry(entry);
        }
        Ok(())
    }

    fn error(&mut self, _: &FrameHeader, error: DecodeError) {
        self.error.get_or_insert(error);
    }
}
