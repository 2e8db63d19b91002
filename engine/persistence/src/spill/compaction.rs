//! Frees a segment by copying its live entries to the active one.

use super::log::State;
use super::segment::{Segment, next_header, stored_bytes};
use super::slots::Location;
use base::fault_injection::{SpillBug, spill_bug};
use netio::Aligned;
use std::ops::Range;

/// Bytes processed per event-loop iteration: about 30 µs if all are live.
const STEP_BYTES: usize = 32 << 10;
/// Compacting a segment with a smaller fraction of unused space might free nothing, because the copies are padded too.
const GARBAGE_DIVISOR_MIN: u32 = 16;
/// A segment with a smaller fraction of live entries is compacted even if space is plentiful.
const LIVE_DIVISOR_CHEAP: u32 = 8;

/// The compaction of one segment, a chunk at a time.
pub(super) struct Compaction {
    pub(super) segment: u32,
    /// The index of the boundary at which the current chunk starts.
    boundary: usize,
    /// The chunk, once it has been read, and the position in it.
    chunk: Option<(Aligned, usize)>,
    is_reading: bool,
}

/// What a compaction needs next.
pub(super) enum Need {
    Step,
    Read(Range<u32>),
    /// A read or write in flight must complete, or a segment must be created.
    Wait,
    /// The segment is empty.
    Nothing,
}

impl State {
    /// The segments that are complete on disk.
    pub(super) fn finished_segments(&self) -> impl Iterator<Item = (u32, &Segment)> {
        let is_finished =
            |number| ![self.active, self.spare].contains(&Some(number)) && self.blocks.iter().all(|block| block.segment != number);
        self.segments.iter().map(|(number, segment)| (*number, segment)).filter(move |(number, _)| is_finished(*number))
    }
}

impl Compaction {
    /// Starts on the emptiest segment that is worth it. `is_urgent` if space is short.
    pub(super) fn begin(state: &State, is_urgent: bool) -> Option<Compaction> {
        let is_worthwhile = |&Segment { live_bytes, file_bytes, must_compact, .. }: &Segment| {
            must_compact
                || live_bytes <= if is_urgent { file_bytes - file_bytes / GARBAGE_DIVISOR_MIN } else { file_bytes / LIVE_DIVISOR_CHEAP }
        };
        let candidates = state.finished_segments().filter(|(_, segment)| segment.live_bytes > 0 && is_worthwhile(segment));
        let (segment, _) = candidates.min_by_key(|(_, segment)| (u64::from(segment.live_bytes) << 16) / u64::from(segment.file_bytes))?;
        Some(Compaction { segment, boundary: 0, chunk: None, is_reading: false })
    }

    /// Whether it has yet to take its first step.
    pub(super) fn is_new(&self) -> bool {
        self.boundary == 0 && self.chunk.is_none() && !self.is_reading
    }

    /// Takes the bytes that [`Need::Read`] asked for.
    pub(super) fn take_chunk(&mut self, bytes: Aligned) {
        (self.chunk, self.is_reading) = (Some((bytes, 0)), false);
    }

    /// Copies a few entries. Fails if a live one is damaged.
    pub(super) fn step(&mut self, state: &mut State) -> Result<Need, String> {
        let segment = &state.segments[&self.segment];
        let (file, start) = (segment.file.clone(), segment.boundaries[self.boundary]);
        if self.is_reading {
            return Ok(Need::Wait);
        } else if segment.live_bytes == 0 {
            return Ok(Need::Nothing);
        }
        let Some((bytes, position)) = &mut self.chunk else {
            let end = *segment.boundaries.get(self.boundary + 1).ok_or_else(|| file.damage(start, "an earlier entry is missing"))?;
            self.is_reading = true;
            return Ok(Need::Read(start..end));
        };
        let until = *position + STEP_BYTES;
        while *position < until {
            // Damage to a header hides the rest of the chunk. That shows at the segment's end, if any of it was live.
            let Some((at, id, len)) = next_header(bytes, *position).filter(|(.., len)| *len as usize <= bytes.len()) else {
                (self.chunk, self.boundary) = (None, self.boundary + 1);
                break;
            };
            let here = Location { segment: self.segment, offset: start + at as u32, len };
            let is_live = state.slots.get(id).is_some_and(|location| location == here || spill_bug(SpillBug::CompactionRevivesEntry));
            if is_live && !state.relocate(id, &file.decode(id, here, bytes, start)?) {
                return Ok(Need::Wait);
            }
            *position = at + stored_bytes(len) as usize;
        }
        Ok(Need::Step)
    }
}
