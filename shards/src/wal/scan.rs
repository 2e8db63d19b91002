//! Sequential WAL scan, and classification of the first invalid frame.
//!
//! Each frame records the LSN that was durable when it was written. If a later frame or other
//! evidence shows that a missing frame was durable, the WAL is *damaged* and needs an operator's
//! decision. Otherwise the tail is *torn*, which is normal after a crash. The rule is independent
//! of write scheduling.
//!
//! A segment is preallocated and keeps its length until the next segment has durable data or the
//! WAL is closed. A final segment that is shorter was therefore *cut* by something other than a
//! crash, with unknown loss.

use super::frame::{FrameHeader, FrameKind, Parsed, frame_bytes, parse_frame};
use super::{LogError, Lsn, SEGMENT_HEADER_BYTES, SegmentHeader, SegmentKind};

/// How a WAL ends. `end` is the first missing LSN; `segment` and `at` locate where its frame would
/// be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tail {
    /// No data follows.
    Clean { end: Lsn, segment: u64, at: u64 },
    /// Invalid data follows that is not known to have been durable. `bytes` extends to the last
    /// non-zero byte in this or a later segment.
    Torn {
        end: Lsn,
        segment: u64,
        at: u64,
        bytes: u64,
    },
    /// Durable entries are missing. `known` is the highest LSN known to have been durable.
    Damaged {
        end: Lsn,
        segment: u64,
        at: u64,
        known: Lsn,
    },
    /// A segment ends at `at`, short of its preallocated `room_bytes`, or its successor is missing.
    /// The amount lost is unknown.
    Cut {
        end: Lsn,
        segment: u64,
        at: u64,
        room_bytes: u64,
    },
}

impl Tail {
    /// The first missing LSN.
    pub fn end(&self) -> Lsn {
        match *self {
            Tail::Clean { end, .. }
            | Tail::Torn { end, .. }
            | Tail::Damaged { end, .. }
            | Tail::Cut { end, .. } => end,
        }
    }

    /// Reclassifies the tail of a WAL whose end a later [`super::GenerationManifest`] has fixed.
    /// All entries before `decided` must exist, and later ones are ignored.
    pub fn decided(self, decided: Lsn) -> Tail {
        let (Tail::Clean { end, segment, at }
        | Tail::Torn {
            end, segment, at, ..
        }
        | Tail::Damaged {
            end, segment, at, ..
        }
        | Tail::Cut {
            end, segment, at, ..
        }) = self;
        if end >= decided {
            Tail::Clean {
                end: decided,
                segment,
                at,
            }
        } else {
            Tail::Damaged {
                end,
                segment,
                at,
                known: Lsn(decided.0 - 1),
            }
        }
    }
}

/// The position of the first invalid frame, and what follows it.
#[derive(Clone, Copy, Debug)]
struct ScanFault {
    segment: u64,
    at: u64,
    /// Bytes from `at` through the last non-zero byte.
    bytes: u64,
    /// Bytes scanned since `at`.
    seen: u64,
}

/// A segment that is shorter than its preallocated length.
#[derive(Clone, Copy, Debug)]
struct Cut {
    segment: u64,
    at: u64,
    room_bytes: u64,
}

/// The final length of a retired segment with `used` bytes of frames and `room_bytes` preallocated.
/// It is normally `used`. If the frames fill or exceed the preallocation, one block is added,
/// because the length must show that another segment follows.
pub fn retired_bytes(used: u64, room_bytes: u64, align_bytes: u32) -> u64 {
    if used >= room_bytes {
        used + u64::from(align_bytes)
    } else {
        used
    }
}

/// An incremental parser for the segments of one WAL.
#[derive(Debug)]
pub struct Scan {
    /// Checksum seed of the current segment.
    seed: u32,
    align_bytes: usize,
    seq: u64,
    room_bytes: u64,
    /// The first required LSN. Gaps before it are harmless.
    needed: Lsn,
    /// The LSN after the last accepted frame.
    next: Lsn,
    /// The highest LSN known to have been durable.
    known: Lsn,
    /// File offset of `buffer`, or of the next input if `buffer` is empty.
    at: u64,
    /// Buffered bytes of a possibly incomplete frame.
    buffer: Vec<u8>,
    /// The padding of the last frame that has yet to be fed.
    padding_bytes: usize,
    fault: Option<ScanFault>,
    /// Where the previous segment ended.
    ended: Option<(u64, u64)>,
    /// Invalid bytes that were followed by frames with no LSN gap.
    stray_bytes: u64,
    is_closed: bool,
    /// The last truncated segment at or after the one with the last frame.
    cut: Option<Cut>,
}

impl Scan {
    /// Starts at the first existing segment. All entries from `expected` on are required. Earlier
    /// ones are optional, because a snapshot covers them.
    pub fn begin(header: &SegmentHeader, seed: u32, expected: Lsn) -> Scan {
        Scan {
            seed,
            align_bytes: header.align_bytes as usize,
            seq: header.seq,
            room_bytes: header.room_bytes,
            needed: expected.max(Lsn(1)),
            next: Lsn(0),
            known: Lsn(0),
            at: SEGMENT_HEADER_BYTES as u64,
            buffer: Vec::new(),
            padding_bytes: 0,
            fault: None,
            ended: None,
            stray_bytes: 0,
            is_closed: false,
            cut: None,
        }
    }

    /// Continues with the next segment, after the previous one has been fed completely.
    ///
    /// # Errors
    /// If `header` does not belong to the next segment.
    pub fn next_segment(
        &mut self,
        header: &SegmentHeader,
        seed: u32,
        take: &mut dyn FnMut(&FrameHeader, &[u8]),
    ) -> Result<(), LogError> {
        self.end_segment(take)?;
        if header.kind != SegmentKind::Log || header.seq != self.seq + 1 {
            let why = format!(
                "WAL segment {} is missing: found {} instead",
                self.seq + 1,
                header.seq
            );
            return Err(LogError {
                place: 0,
                why: why.into(),
            });
        }
        self.ended = Some((self.seq, self.at));
        self.room_bytes = header.room_bytes;
        self.seed = seed;
        self.align_bytes = header.align_bytes as usize;
        self.seq = header.seq;
        self.at = SEGMENT_HEADER_BYTES as u64;
        Ok(())
    }

    /// Records outside evidence that entries up to `lsn` were durable: a generation manifest, a
    /// snapshot manifest or another core's part.
    pub fn note_durable(&mut self, lsn: Lsn) {
        self.known = self.known.max(lsn);
    }

    /// Consumes consecutive pieces of any length, starting at [`SEGMENT_HEADER_BYTES`]. Passes each
    /// completed frame that continues the LSN sequence to `take`, with its stored payload. Buffers
    /// at most one frame or, after invalid data, at worst the rest of the segment.
    ///
    /// # Errors
    /// If a frame has a valid checksum but this version cannot read it.
    pub fn feed(
        &mut self,
        bytes: &[u8],
        take: &mut dyn FnMut(&FrameHeader, &[u8]),
    ) -> Result<(), LogError> {
        if self.buffer.is_empty() {
            let used = self.parse(bytes, false, take)?;
            self.buffer.extend_from_slice(&bytes[used..]);
            return Ok(());
        }
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.extend_from_slice(bytes);
        let used = self.parse(&buffer, false, take)?;
        buffer.drain(..used);
        self.buffer = buffer;
        Ok(())
    }

    /// Non-zero bytes outside frames at positions where no entry is missing, such as a lost mark or
    /// corrupt padding.
    pub fn stray_bytes(&self) -> u64 {
        self.stray_bytes
    }

    /// Whether the last frame records a clean shutdown.
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Classifies the WAL's end, after its last segment has been fed completely. Buffered bytes may
    /// still yield frames.
    ///
    /// # Errors
    /// As [`Scan::feed`].
    pub fn finish(mut self, take: &mut dyn FnMut(&FrameHeader, &[u8])) -> Result<Tail, LogError> {
        self.end_segment(take)?;
        let cut = self.cut.filter(|_| !self.is_closed);
        let ScanFault {
            segment, at, bytes, ..
        } = *self.fault();
        let end = self.end();
        Ok(if self.known >= end {
            Tail::Damaged {
                end,
                segment,
                at,
                known: self.known,
            }
        } else if let Some(Cut {
            segment,
            at,
            room_bytes,
        }) = cut
        {
            Tail::Cut {
                end,
                segment,
                at,
                room_bytes,
            }
        } else if bytes > 0 {
            Tail::Torn {
                end,
                segment,
                at,
                bytes,
            }
        } else {
            Tail::Clean { end, segment, at }
        })
    }

    /// The first missing LSN so far.
    pub fn end(&self) -> Lsn {
        self.next.max(self.needed)
    }

    /// Signals the end of the current segment. [`Scan::next_segment`] and [`Scan::finish`] call it
    /// automatically.
    ///
    /// # Errors
    /// As [`Scan::feed`].
    pub fn end_segment(
        &mut self,
        take: &mut dyn FnMut(&FrameHeader, &[u8]),
    ) -> Result<(), LogError> {
        let buffer = std::mem::take(&mut self.buffer);
        self.parse(&buffer, true, take)?;
        // The last frame's padding may be missing, which is equivalent to zeros.
        self.padding_bytes = 0;
        if self.at < self.room_bytes || self.is_overfull() {
            self.cut = Some(Cut {
                segment: self.seq,
                at: self.at,
                room_bytes: self.room_bytes,
            });
        }
        Ok(())
    }

    /// Whether frames fill or exceed the preallocation and one block of zeros follows them. This
    /// marks a retired segment, as truncation does for others. See [`retired_bytes`].
    fn is_overfull(&self) -> bool {
        let was_preallocated = self.room_bytes > 0;
        let is_last_block = |fault: &ScanFault| {
            let is_past_preallocation =
                fault.segment == self.seq && fault.at >= self.room_bytes && fault.bytes == 0;
            is_past_preallocation && self.at == fault.at + self.align_bytes as u64
        };
        was_preallocated && self.fault.as_ref().is_some_and(is_last_block)
    }

    /// Parses frames from `bytes`, which start at `self.at`. Returns the number of bytes consumed.
    fn parse(
        &mut self,
        bytes: &[u8],
        is_final: bool,
        take: &mut dyn FnMut(&FrameHeader, &[u8]),
    ) -> Result<usize, LogError> {
        let mut used = 0;
        while used < bytes.len() {
            let left = &bytes[used..];
            let step = match parse_frame(left, self.seed) {
                _ if self.padding_bytes > 0 => self.padding_bytes,
                Parsed::Frame(header, payload) => self.pass_frame(&header, payload, take)?,
                Parsed::Incomplete(_) if !is_final => break,
                Parsed::Incomplete(_) | Parsed::Invalid => {
                    if left.len() < self.align_bytes && !is_final {
                        break;
                    }
                    self.pass_block(&left[..left.len().min(self.align_bytes)]);
                    self.align_bytes
                }
            };
            self.padding_bytes = step.saturating_sub(left.len());
            let step = step.min(left.len());
            used += step;
            self.at += step as u64;
        }
        Ok(used)
    }

    /// Handles a frame with a valid checksum, which is either the next frame or only evidence of
    /// durability. Returns its length.
    fn pass_frame(
        &mut self,
        header: &FrameHeader,
        payload: &[u8],
        take: &mut dyn FnMut(&FrameHeader, &[u8]),
    ) -> Result<usize, LogError> {
        let kind = header.kind()?;
        let bytes = frame_bytes(payload.len(), self.align_bytes as u32);
        self.known = self.known.max(header.synced_lsn);
        let first = header.first_lsn;
        let is_next = first == self.next || (self.next < first && first <= self.needed);
        if !is_next || header.at != self.at || kind == FrameKind::Block {
            // A valid first frame with too high an LSN means that entries are missing at the end of
            // the previous segment.
            if self.at == SEGMENT_HEADER_BYTES as u64
                && header.at == self.at
                && first > self.next
                && let Some((segment, at)) = self.ended
            {
                self.fault.get_or_insert(ScanFault {
                    segment,
                    at,
                    bytes: 0,
                    seen: 0,
                });
            }
            let fault = self.fault();
            fault.seen += bytes as u64;
            fault.bytes = fault.seen;
            return Ok(bytes);
        }
        let Some(end) = first.0.checked_add(u64::from(header.entry_count)) else {
            return Err(LogError {
                place: self.at,
                why: "the entry count overflows the LSN".into(),
            });
        };
        if let Some(fault) = self.fault.take() {
            self.stray_bytes += fault.bytes;
        }
        self.next = Lsn(end);
        self.cut = None;
        self.is_closed = kind == FrameKind::End;
        take(header, payload);
        Ok(bytes)
    }

    /// Handles an aligned block that does not start a frame.
    fn pass_block(&mut self, block: &[u8]) {
        let (eights, rest) = block.as_chunks::<8>();
        let is_zero = eights
            .iter()
            .fold(0, |bits, eight| bits | u64::from_ne_bytes(*eight))
            == 0
            && rest.iter().all(|byte| *byte == 0);
        let fault = self.fault();
        fault.seen += block.len() as u64;
        if !is_zero {
            fault.bytes = fault.seen;
        }
    }

    fn fault(&mut self) -> &mut ScanFault {
        self.fault.get_or_insert(ScanFault {
            segment: self.seq,
            at: self.at,
            bytes: 0,
            seen: 0,
        })
    }
}

#[cfg(test)]
mod tests;
