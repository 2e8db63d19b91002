//! Frees a segment by copying its live entries to the active one.

use super::log::State;
use super::segment::{Segment, stored_bytes};
use base::fault_injection::{SpillBug, spill_bug};
use netio::Aligned;
use shards::cold::{Location, SpillId};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;

/// Bytes processed per event-loop iteration: about 30 µs if all are live.
const STEP_BYTES: usize = 32 << 10;
/// IDs looked up per event-loop iteration. Each is a cache miss.
const STEP_ENTRIES: usize = 256;
/// Compacting a segment with a smaller fraction of unused space might free nothing, because the
/// copies are padded too.
const GARBAGE_DIVISOR_MIN: u32 = 16;
/// A segment with a smaller fraction of live entries is compacted even if space is plentiful.
const LIVE_DIVISOR_CHEAP: u32 = 8;

/// The compaction of one segment, a chunk at a time.
pub(super) struct Compaction {
    pub(super) segment: u32,
    /// How many of the segment's IDs have been looked up.
    listed: usize,
    /// The offset, length and ID of the entries that were live then, and are not copied yet.
    queue: BinaryHeap<Reverse<(u32, u32, SpillId)>>,
    /// The part of the file that was last requested, and its bytes or the reason why they are
    /// unreadable.
    extent: Range<u32>,
    chunk: Result<Aligned, String>,
    is_reading: bool,
}

/// What a compaction needs next.
pub(super) enum Need {
    Step,
    Read(Range<u32>),
    /// A read or write in flight must complete, a segment must be created, or damaged entries must
    /// be released.
    Wait,
    /// The segment is empty.
    Nothing,
}

impl State {
    /// The segments that are complete on disk, and gain no more entries.
    pub(super) fn finished_segments(&self) -> impl Iterator<Item = (u32, &Segment)> {
        let is_finished = |number| {
            ![self.active, self.spare].contains(&Some(number))
                && self.blocks.iter().all(|block| block.segment != number)
        };
        let loaded = self
            .segments
            .iter()
            .filter(|(_, segment)| !segment.is_loading || spill_bug(SpillBug::LoadingSegmentFreed));
        loaded
            .map(|(number, segment)| (*number, segment))
            .filter(move |(number, _)| is_finished(*number))
    }
}

impl Compaction {
    /// Starts on the emptiest segment that is worth it. `is_urgent` if space is short.
    pub(super) fn begin(state: &State, is_urgent: bool) -> Option<Compaction> {
        let is_worthwhile = |&Segment {
                                 live_bytes,
                                 file_bytes,
                                 must_compact,
                                 ..
                             }: &Segment| match is_urgent {
            _ if must_compact => true,
            true => live_bytes <= file_bytes - file_bytes / GARBAGE_DIVISOR_MIN,
            // A snapshot would have to read the copies.
            false => !state.is_linking && live_bytes <= file_bytes / LIVE_DIVISOR_CHEAP,
        };
        let candidates = state
            .finished_segments()
            .filter(|(_, segment)| segment.live_bytes > 0 && is_worthwhile(segment));
        let (segment, _) = candidates.min_by_key(|(_, segment)| {
            (u64::from(segment.live_bytes) << 16) / u64::from(segment.file_bytes)
        })?;
        Some(Compaction {
            segment,
            listed: 0,
            queue: BinaryHeap::new(),
            extent: 0..0,
            chunk: Ok(Aligned::with_capacity(0)),
            is_reading: false,
        })
    }

    /// Whether it has yet to take its first step.
    pub(super) fn is_new(&self) -> bool {
        self.listed == 0
    }

    /// Takes the bytes that [`Need::Read`] asked for.
    pub(super) fn take_chunk(&mut self, bytes: Result<Aligned, String>) {
        self.chunk = bytes;
        self.is_reading = false;
    }

    /// Copies a few entries. A damaged one stays, and is noted.
    pub(super) fn step(&mut self, state: &mut State) -> Need {
        let segment = &state.segments[&self.segment];
        if self.is_reading {
            return Need::Wait;
        } else if segment.live_bytes == 0 {
            return Need::Nothing;
        } else if self.listed < segment.entries.len() {
            let located = segment.entries[self.listed..]
                .iter()
                .take(STEP_ENTRIES)
                .filter_map(|id| Some((state.slots.get(*id)?, *id)));
            self.queue.extend(
                located
                    .filter(|(at, _)| at.segment == self.segment)
                    .map(|(at, id)| Reverse((at.offset, at.len, id))),
            );
            self.listed += STEP_ENTRIES;
            return Need::Step;
        }
        let file = segment.file.clone();
        let mut bytes = 0;
        if self.queue.is_empty() {
            assert!(
                !state.damaged.is_empty(),
                "every live entry is queued or damaged"
            );
            return Need::Wait;
        }
        while bytes < STEP_BYTES
            && let Some(&Reverse((offset, len, id))) = self.queue.peek()
        {
            let here = Location {
                segment: self.segment,
                offset,
                len,
            };
            let is_live = state.slots.get(id).is_some_and(|location| {
                location == here || spill_bug(SpillBug::CompactionRevivesEntry)
            });
            if is_live && !state.damaged.contains(&id) {
                let Range { start, end } = file.extent(here);
                if end > self.extent.end {
                    self.extent = start..end.max(start + state.space.block_bytes);
                    self.is_reading = true;
                    return Need::Read(self.extent.clone());
                }
                let chunk = self.chunk.as_ref().map_err(String::clone);
                match chunk.and_then(|chunk| file.decode(here, chunk, self.extent.start)) {
                    Ok(value) if state.relocate(id, &value) => {}
                    Ok(_) => return Need::Wait,
                    Err(why) => state.note_damage(id, why),
                }
            }
            self.queue.pop();
            bytes += stored_bytes(len) as usize;
        }
        Need::Step
    }
}
