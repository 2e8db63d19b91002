//! Chooses the values to compress.
//!
//! A step looks at a window of neighbouring table entries, which is a random sample of one
//! database. Its most used values stay plain, up to a fixed share of its memory. If much of it is
//! plain, only the least used half is compressed, so that the coldest values of all go first.

use super::codec::looks_random;
use crate::cold::stubs::{Candidate, WHOLE_BYTES_MAX};
use crate::cold::{Context, Residency, Selection};
use crate::evict::Usage;
use crate::key::Db;
use crate::keyspace::{ENTRY_BYTES, ScanPosition};
use crate::storage::record::Record;
use crate::storage::stub::{ColdValue, Stub};

/// A shorter value would save too little.
pub(super) const VALUE_BYTES_MIN: usize = 128;
/// A frame must save this fraction of its value.
const SAVING_DIVISOR: usize = 8;
/// This fraction of the visited memory stays plain.
const PLAIN_DIVISOR: usize = 32;
/// The part of that allowance that a window may leave to the next, for a value larger than its own.
const ALLOWANCE_BYTES_MAX: usize = 1 << 20;
/// A window is mostly plain if its candidates exceed this fraction of it.
const MOSTLY_PLAIN_DIVISOR: usize = 4;
/// A step is *rich* if it frees this fraction of what it has visited.
const RICH_DIVISOR: usize = 10;
/// Any of these ends a window. A step then takes 0.1 to 0.5 ms, unless one value is much larger.
const WINDOW_ENTRIES_MAX: usize = 1024;
const WINDOW_VALUES_MAX: usize = 32;
const WINDOW_VALUE_BYTES_MAX: usize = 128 << 10;
/// The records that are prefetched together.
const PREFETCHED_ENTRIES: usize = 32;
/// Rebuilding a large collection is slow, so it must have been idle for a millisecond per this many
/// bytes.
const LARGE_BYTES_PER_IDLE_MS: usize = 4096;
/// That no longer applies once a lap has left this fraction of the shard plain for it.
const BUSY_DIVISOR: usize = 8;

#[derive(Default)]
struct Window {
    entries: usize,
    visited_bytes: usize,
    /// Values that may be compressed.
    plain: Vec<Candidate>,
    /// Compressed values that need another dictionary.
    outdated: Vec<Candidate>,
    /// The length of the values in both.
    value_bytes: usize,
    /// Whether busy collections stay plain, and the memory of those that did.
    spares_busy: bool,
    busy_bytes: usize,
}

impl Window {
    fn is_full(&self) -> bool {
        self.entries >= WINDOW_ENTRIES_MAX
            || self.plain.len() + self.outdated.len() >= WINDOW_VALUES_MAX
            || self.value_bytes >= WINDOW_VALUE_BYTES_MAX
    }
}

impl Residency {
    /// Advances the hand by one window. Returns whether the step was rich.
    pub(crate) fn compress_step(
        &mut self,
        cx: &mut Context<'_>,
        selection: Selection<'_>,
        used_bytes: usize,
    ) -> bool {
        let compressor = self.compressor_mut();
        compressor.observe(used_bytes);
        let started_ns = (compressor.options.stopwatch_ns)();
        let frame_bytes_before = compressor.stats.frame_bytes;

        let mut window = self.collect_window(cx, selection, used_bytes);
        selection.sort(cx.heap, &mut window.plain);
        self.compressor_mut().spare_hottest(&mut window);
        let mut freed_bytes = 0;
        for victim in window.plain.into_iter().chain(window.outdated) {
            freed_bytes += self.compress_value(cx, victim, selection.now);
        }

        let compressor = self.compressor_mut();
        let is_rich = freed_bytes > window.visited_bytes / RICH_DIVISOR;
        if is_rich {
            compressor.pace.hurry();
        }
        compressor.busy_bytes[0] += window.busy_bytes;
        if compressor.position.db(cx.dbs).is_none() {
            compressor.busy_bytes = [0, compressor.busy_bytes[0]];
            compressor.position = ScanPosition::default();
            compressor.pace.end_lap();
        }
        let frame_bytes = compressor.stats.frame_bytes;
        let plain_bytes = used_bytes.saturating_sub(freed_bytes + frame_bytes as usize);
        compressor.pace.spend(window.visited_bytes, plain_bytes);
        if frame_bytes != frame_bytes_before || is_rich {
            compressor.charge_encoder(cx.heap);
        }
        let ended_ns = (compressor.options.stopwatch_ns)();
        compressor.stats.compress_ns += ended_ns.saturating_sub(started_ns);
        is_rich
    }

    /// Moves the hand over one window. It ends with its database at the latest.
    fn collect_window(
        &mut self,
        cx: &Context<'_>,
        selection: Selection<'_>,
        used_bytes: usize,
    ) -> Window {
        let mut window = Window::default();
        let compressor = self.compressor_mut();
        window.spares_busy =
            !compressor.plan.is_urgent && compressor.busy_bytes[0] < used_bytes / BUSY_DIVISOR;
        let needs_memory = compressor.needs_memory(used_bytes);
        let mut position = compressor.position;
        while let Some(db) = position.db(cx.dbs)
            && (cx.dbs[usize::from(db.0)].len() == 0 || !compressor.has_work_in(db))
        {
            position.skip_db();
        }
        let Some(db) = position.db(cx.dbs) else {
            compressor.position = position;
            return window;
        };
        let takes_plain = needs_memory && compressor.is_on_in(db);
        // A frame of any size may need another dictionary.
        let bytes_min = match compressor.may_have_outdated() {
            true => 0,
            false => compressor.value_bytes_min(),
        };
        // A lap that must find everything reads every record.
        let may_skip = !compressor.pace.is_eager() && !compressor.may_have_outdated();
        let mut entries = Vec::with_capacity(2 * PREFETCHED_ENTRIES);
        while !window.is_full() && position.db(cx.dbs) == Some(db) {
            // Few values fill a window if they are large.
            let wanted = PREFETCHED_ENTRIES.min(window.entries + 1);
            let sizes = &mut self.compressor_mut().sizes;
            while entries.len() < wanted && !window.is_full() && position.db(cx.dbs) == Some(db) {
                position.visit_bucket(cx.dbs, |partition, entry| {
                    window.entries += 1;
                    window.visited_bytes += cx.heap.bytes_of(entry.handle) + ENTRY_BYTES;
                    let capacity = cx.heap.capacity(entry.handle);
                    // A shorter record may be that of a large collection, which is rare.
                    let is_skipped = may_skip && capacity >= bytes_min && sizes.skips(capacity);
                    if !is_skipped && cx.may_have(entry, bytes_min) {
                        cx.heap.prefetch_head(entry.handle);
                        entries.push(Candidate {
                            db,
                            partition,
                            entry,
                            memory_bytes: cx.heap.bytes_of(entry.handle),
                        });
                    }
                });
            }
            for candidate in entries.drain(..) {
                let record = cx.heap.record(candidate.entry.handle);
                let candidates_before = window.plain.len();
                if record.is_stub() {
                    self.offer_stub(record, candidate, &mut window);
                } else if takes_plain && !(selection.must_stay)(db, record) {
                    self.offer_plain(cx, selection, candidate, &mut window);
                }
                let capacity = cx.heap.capacity(candidate.entry.handle);
                let is_candidate = window.plain.len() > candidates_before;
                self.compressor_mut().sizes.count(capacity, is_candidate);
            }
        }
        self.compressor_mut().position = position;
        window
    }

    #[inline]
    fn offer_stub(&self, record: Record<'_>, candidate: Candidate, window: &mut Window) {
        let compressor = self.compressor();
        if compressor.may_have_outdated()
            && let ColdValue::Compressed { dictionary, .. } = Stub::expect(record).value
            && compressor.is_outdated(candidate.db, dictionary)
        {
            window.value_bytes += self.value_len(record);
            window.outdated.push(candidate);
        }
    }

    fn offer_plain(
        &self,
        cx: &Context<'_>,
        selection: Selection<'_>,
        mut candidate: Candidate,
        window: &mut Window,
    ) {
        let compressor = self.compressor();
        let record = cx.heap.record(candidate.entry.handle);
        let memory_bytes = cx.movable_bytes(candidate.entry.handle);
        let Some(memory_bytes) = memory_bytes.filter(|bytes| *bytes <= WHOLE_BYTES_MAX) else {
            return;
        };
        window.visited_bytes += memory_bytes - candidate.memory_bytes;
        candidate.memory_bytes = memory_bytes;
        let is_worthwhile = if record.tag().is_large() {
            let idle_ms_min = (memory_bytes / LARGE_BYTES_PER_IDLE_MS) as u64;
            let is_busy = match selection.access.usage(record.access(), selection.now) {
                Usage::IdleMs(idle_ms) => window.spares_busy && idle_ms < idle_ms_min,
                Usage::Frequency(_) => false,
            };
            if is_busy {
                window.busy_bytes += memory_bytes;
                // It ends the window, so that the next one decides anew.
                window.value_bytes += memory_bytes;
            }
            !is_busy
        } else {
            record.value().len() >= VALUE_BYTES_MIN && !looks_random(record.value())
        };
        if is_worthwhile || compressor.options.compresses_all {
            window.value_bytes += memory_bytes;
            window.plain.push(candidate);
        }
    }

    /// Returns the memory freed.
    fn compress_value(&mut self, cx: &mut Context<'_>, victim: Candidate, now: u64) -> usize {
        let Candidate { db, entry, .. } = victim;
        let record = cx.heap.record(entry.handle);
        let value = self.packed_value(cx, entry.handle);
        let compressor = self.compressor_mut();
        // A frame must give up its old dictionary, whatever that costs.
        let is_forced = record.is_stub() || compressor.options.compresses_all;
        // A large collection saves the memory of its structure too.
        let plain_bytes = match record.tag().is_large() {
            true => victim.memory_bytes,
            false => record.value().len(),
        };
        if !is_forced && plain_bytes < value.len() + value.len() / 4 && looks_random(&value) {
            return 0;
        }
        let (dictionary, frame) = compressor.compress(db, &value);
        if !is_forced && frame.len() > plain_bytes - plain_bytes / SAVING_DIVISOR {
            return 0;
        }
        let frame = &frame;
        self.put_stub(cx, victim, ColdValue::Compressed { dictionary, frame }, now)
    }
}

impl super::Compressor {
    fn value_bytes_min(&self) -> usize {
        match self.options.compresses_all {
            true => 0,
            false => VALUE_BYTES_MIN,
        }
    }

    fn has_work_in(&self, db: Db) -> bool {
        self.is_on_in(db) || self.stats.retired_dictionaries > 0
    }

    /// Removes the values that stay plain from a window's sorted candidates.
    fn spare_hottest(&mut self, window: &mut Window) {
        if self.options.compresses_all || self.plan.is_urgent {
            return;
        }
        let plain_bytes: usize = window.plain.iter().map(|it| it.memory_bytes).sum();
        let is_mostly_plain = plain_bytes > window.visited_bytes / MOSTLY_PLAIN_DIVISOR;
        if is_mostly_plain && window.plain.len() > 1 {
            window.plain.truncate(window.plain.len() / 2);
            return;
        }
        let mut allowance = self.allowance_bytes + window.visited_bytes / PLAIN_DIVISOR;
        while let Some(hottest) = window.plain.pop_if(|it| it.memory_bytes <= allowance) {
            allowance -= hottest.memory_bytes;
        }
        self.allowance_bytes = allowance.min(ALLOWANCE_BYTES_MAX);
    }
}
