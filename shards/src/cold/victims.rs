//! Chooses the values to spill.
//!
//! A hand goes round the tables in hash order, which is random. It collects a batch of values that
//! may be spilled, and spills the least used quarter. Unlike sampling, a lap also shows when almost
//! nothing is left to spill.

use super::{Context, DiskTier, Residency, SpillProgress, SpillStep};
use crate::collection::compact;
use crate::evict::AccessTracker;
use crate::key::{Db, PartitionId};
use crate::keyspace::ScanPosition;
use crate::storage::record::{self, Record, Shape, Tag};
use crate::storage::stub::{STUB_VALUE_BYTES, Stub};
use crate::storage::table::Entry;
use std::cmp::Reverse;

/// A shorter value would save too little for the disk read that it costs.
const VALUE_BYTES_MIN: usize = 256;
const BATCH_LEN: usize = 32;
const VICTIMS_ONE_IN: usize = 4;
/// Table entries visited per step: about 20 µs, because the size class of most rules them out
/// without a cache miss.
const VISITS_PER_STEP: usize = 4096;
/// Timer wheel entries swept per spilled value. A record with a TTL leaves a dead slot, which only
/// a sweep frees.
const SWEEP_PER_VICTIM: usize = 128;

struct Candidate {
    db: Db,
    partition: PartitionId,
    entry: Entry,
}

impl Residency {
    /// Spills values until about `bytes` of memory are freed, or for about 20 µs if it finds few.
    /// It skips the keys that `must_stay` in memory.
    pub(crate) fn spill_values(
        &mut self,
        cx: &mut Context<'_>,
        access: &AccessTracker,
        must_stay: &dyn Fn(Db, &[u8]) -> bool,
        bytes: usize,
        now: u64,
    ) -> SpillProgress {
        let tier = self.tier_mut();
        let clock = access.clock(now);
        let mut freed_bytes = 0;
        let mut candidate_bytes = 0;
        let mut visits = VISITS_PER_STEP;
        let mut batch = Vec::new();
        let step = 'step: loop {
            if freed_bytes >= bytes || visits == 0 {
                break SpillStep::More;
            }
            tier.collect_candidates(cx, &mut batch, &mut visits, must_stay);
            for candidate in &batch {
                candidate_bytes += cx.heap.bytes_of(candidate.entry.handle);
            }
            let victim_count = if tier.options.spills_all {
                batch.len()
            } else {
                batch.len().div_ceil(VICTIMS_ONE_IN)
            };
            batch.sort_by_cached_key(|candidate| {
                let record = cx.heap.record(candidate.entry.handle);
                Reverse(access.coldness(record.access(), clock, now))
            });
            for victim in batch.drain(..).take(victim_count) {
                if freed_bytes >= bytes {
                    break;
                }
                match tier.spill_value(cx, &victim) {
                    Some(saved_bytes) => freed_bytes += saved_bytes,
                    None => break 'step SpillStep::Refused,
                }
            }
            if tier.hand.position.db(cx.dbs).is_none() {
                tier.hand.position = ScanPosition::default();
                break SpillStep::LapOver;
            }
        };
        SpillProgress {
            step,
            candidate_bytes,
        }
    }
}

/// Whether a value that has at most `bytes_max` stays within them when its integers become text.
fn fits_expanded(record: Record<'_>, bytes_max: usize) -> bool {
    record.value().len() <= bytes_max / compact::EXPANSION_MAX
        || compact::expanded(record.tag(), record.value())
            .is_none_or(|text| text.len() <= bytes_max)
}

impl DiskTier {
    /// Advances the hand to fill `batch`, visiting about `visits` entries at most.
    fn collect_candidates(
        &mut self,
        cx: &Context<'_>,
        batch: &mut Vec<Candidate>,
        visits: &mut usize,
        must_stay: &dyn Fn(Db, &[u8]) -> bool,
    ) {
        let bytes_min = if self.options.spills_all {
            0
        } else {
            VALUE_BYTES_MIN
        };
        let position = &mut self.hand.position;
        while batch.len() < BATCH_LEN
            && *visits > 0
            && let Some(db) = position.db(cx.dbs)
        {
            let mut visited = 0;
            let bucket = position.visit_bucket(cx.dbs, |partition, entry| {
                visited += 1;
                if cx.heap.capacity(entry.handle) >= bytes_min {
                    cx.heap.prefetch_head(entry.handle);
                    batch.push(Candidate {
                        db,
                        partition,
                        entry,
                    });
                }
            });
            if bucket.is_some() {
                *visits = visits.saturating_sub(visited.max(1));
            }
        }

        let value_bytes = bytes_min..=self.log.entry_bytes_max();
        batch.retain(|candidate| {
            let record = cx.heap.record(candidate.entry.handle);
            // Active expiry edits a hash with field TTLs, and must not wait for the disk.
            let is_packed =
                !record.is_stub() && !record.tag().is_large() && !record.tag().is_timed();
            is_packed
                && value_bytes.contains(&record.value().len())
                && fits_expanded(record, *value_bytes.end())
                && !must_stay(candidate.db, record.key())
        });
    }

    /// Appends a value to the log, and replaces its record with a stub. Returns the memory freed,
    /// or `None` if the log refused the value.
    fn spill_value(&self, cx: &mut Context<'_>, victim: &Candidate) -> Option<usize> {
        let Candidate {
            db,
            partition,
            entry,
        } = *victim;
        let old = entry.handle;
        let record = cx.heap.record(old);
        // A snapshot may refer to the entry, so it has the form of a file.
        let expanded = compact::expanded(record.tag(), record.value());
        let id = self
            .log
            .append(expanded.as_deref().unwrap_or(record.value()))?;
        let stub_value_bytes = STUB_VALUE_BYTES + size_of_val(record.tags());
        let stub_shape = Shape::new(record.key().len(), stub_value_bytes, record.deadline());
        let table = cx.dbs[usize::from(db.0)]
            .table(partition)
            .expect("the candidate is in it");
        let (place, _) = table
            .find(entry.hash, |handle| handle == old)
            .expect("spilling removes no key");

        let new = cx.heap.take(stub_shape.bytes());
        let old_bytes = cx.heap.bytes_of(old);
        let new_bytes = cx.heap.bytes_of(new);
        let (source, target) = cx.heap.bytes_pair(old, new);
        let record = Record::trusted(source);
        let stub = Stub {
            id,
            saved_bytes: (old_bytes as isize - new_bytes as isize) as i32,
            tag: record.tag(),
            first_byte: record.value().first().copied().unwrap_or(0),
        };
        let start = record::write_front(
            target,
            Tag::STUB,
            record.access(),
            record.deadline(),
            record.key(),
            stub_value_bytes,
        );
        let (fixed, tags) = target[start..][..stub_value_bytes].split_at_mut(STUB_VALUE_BYTES);
        fixed.copy_from_slice(&stub.encode());
        tags.copy_from_slice(record.tags().as_flattened());
        cx.replace(db, partition, place, old, new);
        // Quotas count a cold value as if it were in memory.
        cx.dbs[usize::from(db.0)].note_bytes(new_bytes, old_bytes);
        if cx.expirer.is_sweeping() {
            cx.expirer.sweep(cx.heap, SWEEP_PER_VICTIM);
        }
        Some(old_bytes.saturating_sub(new_bytes))
    }
}
