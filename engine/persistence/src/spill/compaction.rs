//! Frees a segment by copying its live entries to the active one.
//!
//! It runs in short steps between requests, in two phases. The first looks up each ID that the
//! segment lists, and queues the entries that are still there. The second reads the file in chunks,
//! in order of offset, and appends those entries again under their old IDs.
//!
//! Requests run between the steps, so each entry is checked again just before it is copied. Suppose
//! that entry 7 is queued, then its key is deleted, and another value is spilled as entry 7. The
//! table then points at a different location, and the old copy is skipped. Checking only that the
//! ID is in use would replace the new value with the deleted one.

use super::segment::{Segment, stored_bytes};
use super::state::State;
use base::fault_injection::{Bug, is_injected};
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
/// The precision with which segments are compared.
const FRACTION_BITS: u32 = 16;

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
    /// Another step, without waiting.
    Step,
    /// This range of the segment, for [`Compaction::take_chunk`].
    Read(Range<u32>),
    /// A read or write in flight must complete, a segment must be created, or damaged entries must
    /// be released.
    Wait,
    /// The segment is empty.
    Nothing,
}

/// Whether compacting a segment is worth the copying. `is_urgent` if space is short.
fn is_worthwhile(state: &State, segment: &Segment, is_urgent: bool) -> bool {
    let Segment {
        live_bytes,
        file_bytes,
        ..
    } = *segment;
    if live_bytes == 0 {
        // It can simply be deleted.
        false
    } else if segment.must_compact {
        true
    } else if is_urgent {
        live_bytes <= file_bytes - file_bytes / GARBAGE_DIVISOR_MIN
    } else {
        // A snapshot in progress would have to read the copies, instead of referring to them.
        !state.is_linking && live_bytes <= file_bytes / LIVE_DIVISOR_CHEAP
    }
}

/// The fraction of a segment that is live, as a fixed-point number.
fn live_fraction(segment: &Segment) -> u64 {
    (u64::from(segment.live_bytes) << FRACTION_BITS) / u64::from(segment.file_bytes)
}

impl Compaction {
    /// Starts on the emptiest segment that is worth it. `is_urgent` if space is short.
    pub(super) fn begin(state: &State, is_urgent: bool) -> Option<Compaction> {
        let (segment, _) = state
            .finished_segments()
            .filter(|(_, segment)| is_worthwhile(state, segment, is_urgent))
            .min_by_key(|(_, segment)| live_fraction(segment))?;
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
        assert!(self.is_reading, "a chunk was requested");
        self.chunk = bytes;
        self.is_reading = false;
    }

    /// Does a bounded amount of work.
    pub(super) fn step(&mut self, state: &mut State) -> Need {
        let segment = &state.segments[&self.segment];
        if self.is_reading {
            return Need::Wait;
        }
        if segment.live_bytes == 0 {
            return Need::Nothing;
        }
        if self.listed < segment.entries.len() {
            self.list_entries(state);
            return Need::Step;
        }
        if self.queue.is_empty() {
            assert!(
                !state.damaged.is_empty(),
                "every live entry is queued or damaged"
            );
            return Need::Wait;
        }
        self.copy_entries(state)
    }

    /// Looks up the next IDs, and queues the entries that are still in the segment.
    fn list_entries(&mut self, state: &State) {
        let unlisted = &state.segments[&self.segment].entries[self.listed..];
        for &id in unlisted.iter().take(STEP_ENTRIES) {
            // An ID that was reused within this segment is queued twice. The second time, its
            // entry has already moved.
            if let Some(location) = state.slots.get(id)
                && location.segment == self.segment
            {
                self.queue
                    .push(Reverse((location.offset, location.len, id)));
            }
        }
        self.listed += STEP_ENTRIES;
    }

    /// Copies the next queued entries. A damaged one stays, and is noted.
    fn copy_entries(&mut self, state: &mut State) -> Need {
        let file = state.segments[&self.segment].file.clone();
        let mut processed_bytes = 0;
        while processed_bytes < STEP_BYTES
            && let Some(&Reverse((offset, len, id))) = self.queue.peek()
        {
            let queued = Location {
                segment: self.segment,
                offset,
                len,
            };
            let is_live = state.slots.get(id).is_some_and(|location| {
                location == queued || is_injected(Bug::CompactionRevivesEntry)
            });
            // A damaged entry is never read again, since a scan may have omitted its key already.
            if is_live && !state.damaged.contains(&id) {
                let Range { start, end } = file.extent(queued);
                // Offsets only increase, so an entry cannot start before the chunk.
                if end > self.extent.end {
                    self.extent = start..end.max(start + state.space.block_bytes);
                    self.is_reading = true;
                    return Need::Read(self.extent.clone());
                }
                let value = match &self.chunk {
                    Ok(chunk) => file.decode(queued, chunk, self.extent.start),
                    Err(why) => Err(why.clone()),
                };
                match value {
                    Ok(value) if state.relocate(id, &value) => {}
                    // The log takes nothing now. The entry stays queued.
                    Ok(_) => return Need::Wait,
                    Err(why) => state.note_damage(id, why),
                }
            }
            self.queue.pop();
            processed_bytes += stored_bytes(len) as usize;
        }
        Need::Step
    }
}
