//! The WAL scanner that recovery, `check`, `repair` and backups share. It does no I/O.
//!
//! The caller feeds it the segments of one WAL in order. [`Scan`] verifies the frames and their
//! sequence, and tells a torn tail from damage. The scanner decodes the frames and passes their
//! entries to a [`Visitor`].

use crate::codec::{DecodeError, Decoder};
use shards::wal::{
    Entry, FRAME_HEADER_BYTES, FoundPart, FrameHeader, FrameKind, LogError, Lsn, NodeId,
    SEGMENT_HEADER_BYTES, Scan, SegmentHeader, SegmentKind, StreamId, Tail, entries,
};

/// Receives the contents of a WAL in order.
pub trait Visitor {
    /// Receives each frame that continues the LSN sequence. Returns whether to decode it.
    fn frame(&mut self, frame: &FrameHeader) -> bool;

    /// Receives each entry of a decoded frame.
    ///
    /// # Errors
    /// An error skips the rest of the frame, and is passed to [`Visitor::error`].
    fn entry(&mut self, frame: &FrameHeader, lsn: Lsn, entry: &Entry<'_>) -> Result<(), LogError>;

    /// Receives an error in a frame whose checksum is valid. The scan continues with the next
    /// frame.
    fn error(&mut self, frame: &FrameHeader, error: DecodeError);
}

/// A scan of one WAL. Its methods fail on a missing segment, and on a frame header that this
/// version cannot read.
pub struct WalScanner {
    from: Lsn,
    /// `None` before the first segment.
    scan: Option<Scan>,
    /// The current segment's decoder.
    decoder: Option<Decoder>,
}

/// The result of a scan.
pub struct WalEnd {
    /// How the WAL ends.
    pub tail: Result<Tail, LogError>,
    /// The first missing LSN, even if `tail` is an error.
    pub lsn: Lsn,
    /// See [`Scan::stray_bytes`].
    pub stray_bytes: u64,
}

impl WalScanner {
    /// A scan that requires all entries from `from` on.
    pub fn new(from: Lsn) -> WalScanner {
        WalScanner {
            from,
            scan: None,
            decoder: None,
        }
    }

    /// Like [`WalScanner::new`], with the first segment begun. That step has nothing to pass to a
    /// visitor.
    pub(crate) fn starting_at(
        from: Lsn,
        header: &SegmentHeader,
        seed: u32,
        decoder: Option<Decoder>,
    ) -> WalScanner {
        WalScanner {
            from,
            scan: Some(Scan::begin(header, seed, from)),
            decoder,
        }
    }

    /// Starts the first or the next segment. Without a decoder, the visitor receives the segment's
    /// frames but not its entries.
    pub fn begin_segment(
        &mut self,
        header: &SegmentHeader,
        seed: u32,
        decoder: Option<Decoder>,
        visitor: &mut impl Visitor,
    ) -> Result<(), LogError> {
        match &mut self.scan {
            None => self.scan = Some(Scan::begin(header, seed, self.from)),
            Some(scan) => scan.next_segment(header, seed, &mut |frame, stored| {
                visit(&mut self.decoder, frame, stored, visitor)
            })?,
        }
        // Switch decoders only now: starting a segment may still deliver frames of the previous
        // one.
        self.decoder = decoder;
        Ok(())
    }

    /// Consumes the next bytes of the current segment, starting after its header.
    pub fn feed(&mut self, bytes: &[u8], visitor: &mut impl Visitor) -> Result<(), LogError> {
        let scan = self.scan.as_mut().expect("a segment has begun");
        scan.feed(bytes, &mut |frame, stored| {
            visit(&mut self.decoder, frame, stored, visitor)
        })
    }

    /// Whether every entry before `end` has been scanned.
    pub(crate) fn has_reached(&self, end: Lsn) -> bool {
        self.scan.as_ref().is_some_and(|scan| scan.end() >= end)
    }

    /// Classifies the WAL's end. Other files show that the entries up to `durable` were durable,
    /// and may have `decided` the end.
    pub fn finish(
        mut self,
        durable: Lsn,
        decided: Option<Lsn>,
        visitor: &mut impl Visitor,
    ) -> WalEnd {
        let Some(mut scan) = self.scan else {
            let tail = Tail::Clean {
                end: self.from,
                segment: 0,
                at: SEGMENT_HEADER_BYTES as u64,
            };
            return WalEnd {
                tail: Ok(tail),
                lsn: self.from,
                stray_bytes: 0,
            };
        };
        let mut take =
            |frame: &FrameHeader, stored: &[u8]| visit(&mut self.decoder, frame, stored, visitor);
        scan.note_durable(durable);
        let ended = scan.end_segment(&mut take);
        let lsn = scan.end();
        let stray_bytes = scan.stray_bytes();
        let tail = ended
            .and_then(|()| scan.finish(&mut take))
            .map(|tail| decided.map_or(tail, |end| tail.decided(end)));
        WalEnd {
            lsn: tail.as_ref().map_or(lsn, Tail::end),
            tail,
            stray_bytes,
        }
    }
}

fn visit(
    decoder: &mut Option<Decoder>,
    frame: &FrameHeader,
    stored: &[u8],
    visitor: &mut impl Visitor,
) {
    let (true, Some(decoder)) = (visitor.frame(frame), decoder) else {
        return;
    };
    let visited = decoder.open(frame, stored).and_then(|payload| {
        if frame.kind() != Ok(FrameKind::Entries) {
            return Ok(());
        }
        let visited = entries(payload, frame)
            .try_for_each(|entry| entry.and_then(|(lsn, entry)| visitor.entry(frame, lsn, &entry)));
        visited.map_err(|error| {
            DecodeError::Damaged(LogError {
                place: frame.at + FRAME_HEADER_BYTES as u64 + error.place,
                ..error
            })
        })
    });
    if let Err(error) = visited {
        visitor.error(frame, error);
    }
}

/// Reads the header and checksum seed of segment `seq` of WAL `id`, and checks that it belongs to
/// `node`, if that is known.
pub fn read_header(
    bytes: &[u8],
    node: Option<NodeId>,
    id: StreamId,
    seq: u64,
) -> Result<(SegmentHeader, u32), LogError> {
    let (header, seed) = SegmentHeader::read(bytes)?;
    if node.is_some_and(|node| header.node != node) {
        return Err(LogError {
            place: 24,
            why: "it belongs to a different data directory".into(),
        });
    }
    if (header.kind, header.stream, header.seq) != (SegmentKind::Log, id, seq) {
        return Err(LogError {
            place: 10,
            why: "the header does not match the file name".into(),
        });
    }
    Ok((header, seed))
}

/// The first LSN in the frame header at the start of `bytes`. It is only a hint, because the
/// checksum is not verified.
pub fn first_lsn_hint(bytes: &[u8]) -> Option<Lsn> {
    let header = bytes.get(..FRAME_HEADER_BYTES)?;
    let lsn = u64::from_le_bytes(header[24..32].try_into().expect("eight bytes"));
    (header.starts_with(b"CWFR") && lsn > 0).then_some(Lsn(lsn))
}

/// The part of a cross-shard write that `entry` begins. `None` if it has none, or continues the
/// last of `found`.
pub fn new_part(
    found: &[FoundPart],
    id: StreamId,
    lsn: Lsn,
    entry: &Entry<'_>,
) -> Option<FoundPart> {
    entry
        .part
        .filter(|part| found.last().is_none_or(|last| !last.is_of(part)))
        .map(|part| FoundPart::of(id, lsn, &part))
}

/// Converts a frame's decoding error for callers that report a wrong key as damage.
pub fn frame_error(frame: &FrameHeader, error: DecodeError) -> LogError {
    match error {
        DecodeError::WrongKey(number) => LogError {
            place: frame.at,
            why: wrong_key_text(number).into(),
        },
        DecodeError::Damaged(error) => error,
    }
}

/// The error text for [`DecodeError::WrongKey`].
pub(crate) fn wrong_key_text(number: u32) -> String {
    format!("key {number} is not the one it was encrypted with")
}
