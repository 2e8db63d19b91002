//! Chooses the values to spill.
//!
//! A hand goes round the tables in hash order, which is random. It collects a batch of values that
//! may be spilled, and spills the least used quarter. Unlike sampling, a lap also shows when almost
//! nothing is left to spill.

use super::stubs::Candidate;
use super::{Context, Residency, Selection, SpillProgress, SpillStep};
use crate::collection::compact;
use crate::keyspace::ScanPosition;
use crate::storage::heap::Handle;
use crate::storage::record::Record;
use crate::storage::stub::ColdValue;

/// A shorter value would save too little for the disk read that it costs.
const VALUE_BYTES_MIN: usize = 256;
/// The same for its compressed form.
const COMPRESSED_BYTES_MIN: usize = 64;
const BATCH_LEN: usize = 32;
const VICTIMS_ONE_IN: usize = 4;
/// Table entries visited per step: about 20 µs, if the size class of most rules them out without a
/// cache miss.
const VISITS_PER_STEP: usize = 4096;
/// Reading a record counts as this many more visits.
const VISITS_PER_RECORD: usize = 3;

impl Residency {
    /// Spills values until about `bytes` of memory are freed, or for about 20 µs if it finds few.
    pub(crate) fn spill_values(
        &mut self,
        cx: &mut Context<'_>,
        selection: Selection<'_>,
        bytes: usize,
    ) -> SpillProgress {
        let mut freed_bytes = 0;
        let mut candidate_bytes = 0;
        let mut visits = VISITS_PER_STEP;
        let mut batch = Vec::new();
        let step = 'step: loop {
            if freed_bytes >= bytes || visits == 0 {
                break SpillStep::More;
            }
            while batch.len() < BATCH_LEN && visits > 0 && !self.is_lap_over(cx) {
                self.collect_candidates(cx, selection, &mut batch, &mut visits);
            }
            for candidate in &batch {
                candidate_bytes += candidate.memory_bytes;
            }
            let victim_count = if self.spills_all() {
                batch.len()
            } else {
                batch.len().div_ceil(VICTIMS_ONE_IN)
            };
            selection.sort(cx.heap, &mut batch);
            for victim in batch.drain(..).take(victim_count) {
                if freed_bytes >= bytes {
                    break;
                }
                match self.spill_value(cx, victim, selection.now) {
                    Some(saved_bytes) => freed_bytes += saved_bytes,
                    None => break 'step SpillStep::Refused,
                }
            }
            if self.is_lap_over(cx) {
                self.tier_mut().hand.position = ScanPosition::default();
                break SpillStep::LapOver;
            }
        };
        SpillProgress {
            step,
            candidate_bytes,
        }
    }

    fn is_lap_over(&self, cx: &Context<'_>) -> bool {
        self.hand().position.db(cx.dbs).is_none()
    }

    /// Advances the hand over enough entries for a batch, and adds those that can be spilled.
    fn collect_candidates(
        &mut self,
        cx: &Context<'_>,
        selection: Selection<'_>,
        batch: &mut Vec<Candidate>,
        visits: &mut usize,
    ) {
        let record_bytes_min = match self.compressor {
            _ if self.spills_all() => 0,
            Some(_) => COMPRESSED_BYTES_MIN,
            None => VALUE_BYTES_MIN,
        };
        let position = &mut self.tier_mut().hand.position;
        let mut entries = Vec::new();
        while entries.len() < BATCH_LEN
            && *visits > 0
            && let Some(db) = position.db(cx.dbs)
        {
            let mut visited = 0;
            let bucket = position.visit_bucket(cx.dbs, |partition, entry| {
                visited += 1;
                if cx.may_have(entry, record_bytes_min) {
                    visited += VISITS_PER_RECORD;
                    cx.heap.prefetch_head(entry.handle);
                    entries.push((db, partition, entry));
                }
            });
            if bucket.is_some() {
                *visits = visits.saturating_sub(visited.max(1));
            }
        }
        for (db, partition, entry) in entries {
            if let Some(memory_bytes) = self.spillable_bytes(cx, entry.handle)
                && !(selection.must_stay)(db, cx.heap.record(entry.handle))
            {
                batch.push(Candidate {
                    db,
                    partition,
                    entry,
                    memory_bytes,
                });
            }
        }
    }

    /// The memory of a record with its elements, if its value has a size for the log.
    fn spillable_bytes(&self, cx: &Context<'_>, handle: Handle) -> Option<usize> {
        let memory_bytes = cx.movable_bytes(handle)?;
        let record = cx.heap.record(handle);
        let bytes_max = self.tier().log.entry_bytes_max();
        // A large collection is smaller once it is packed.
        let value_bytes = match record.tag().is_large() {
            true => memory_bytes,
            false => self.value_len(record),
        };
        let is_tiny = record.is_stub() && record.value().len() < COMPRESSED_BYTES_MIN;
        let is_worthwhile = self.spills_all() || (value_bytes >= VALUE_BYTES_MIN && !is_tiny);
        let fits = value_bytes <= bytes_max && fits_expanded(record, bytes_max);
        (is_worthwhile && fits).then_some(memory_bytes)
    }

    /// Appends a value to the log, and replaces its record with a stub. Returns the memory freed,
    /// or `None` if the log refused the value.
    fn spill_value(&mut self, cx: &mut Context<'_>, victim: Candidate, now: u64) -> Option<usize> {
        let value = self.packed_value(cx, victim.entry.handle);
        let log = &self.tier().log;
        // The integers of a large collection have become text.
        if value.len() > log.entry_bytes_max() {
            return Some(0);
        }
        let id = log.append(&value)?;
        Some(self.put_stub(cx, victim, ColdValue::OnDisk(id), now))
    }
}

/// Whether a value that has at most `bytes_max` stays within them when its integers become text.
fn fits_expanded(record: Record<'_>, bytes_max: usize) -> bool {
    record.value().len() <= bytes_max / compact::EXPANSION_MAX
        || compact::expanded(record.tag(), record.value())
            .is_none_or(|text| text.len() <= bytes_max)
}
