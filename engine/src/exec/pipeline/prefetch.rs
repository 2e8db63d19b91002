//! Prefetches cache lines for upcoming requests.
//!
//! There are four stages, a few requests apart: the key's bucket, its record, and then the bucket and record of the element in a
//! large collection. Each stage covers several requests at once, so that their cache misses overlap. Prefetches are only hints: a
//! key that changes in between does not affect correctness.

use shards::{Db, Shard, Slot, SoughtIn};
use std::cell::Cell;

/// Prefetch distances in requests: long enough to hide a miss (a request takes about 100 ns), short enough to stay in L1.
const KEY_BUCKETS: u32 = 32;
const KEY_RECORDS: u32 = 22;
const ELEMENT_BUCKETS: u32 = 12;
const ELEMENT_RECORDS: u32 = 2;

/// Requests prefetched at once. Less than the gap between stages, because each stage reads what the previous one fetched.
const STRIDE: u32 = 6;
const _: () =
    assert!(KEY_BUCKETS > KEY_RECORDS + STRIDE && KEY_RECORDS > ELEMENT_BUCKETS + STRIDE && ELEMENT_BUCKETS > ELEMENT_RECORDS + STRIDE);

/// The local lookups of a batch, in request order.
#[derive(Default)]
pub(super) struct Prefetcher {
    keys: Vec<PrefetchedKey>,
    elements: Vec<PrefetchedElement>,
    /// The progress of each stage.
    taken: Cell<Taken>,
    /// The position at which to prefetch next.
    due: Cell<u32>,
}

#[derive(Clone, Copy, Default)]
struct Taken {
    key_buckets: usize,
    key_records: usize,
    element_buckets: usize,
    element_records: usize,
}

/// A key's table position and its place in the batch.
#[derive(Clone, Copy)]
pub(super) struct PrefetchedKey {
    /// Counts requests, and the further keys of those with several.
    pub(super) position: u32,
    pub(super) db: Db,
    pub(super) slot: Slot,
    pub(super) hash: u32,
}

impl PrefetchedKey {
    /// Whether the keys are probably equal; only hashes are compared.
    #[inline]
    fn is_same(self, other: PrefetchedKey) -> bool {
        (self.hash, self.slot, self.db) == (other.hash, other.slot, other.db)
    }
}

struct PrefetchedElement {
    key: PrefetchedKey,
    hash: u32,
    /// Set by the element bucket stage.
    collection: Cell<Option<SoughtIn>>,
}

impl Prefetcher {
    /// Registers a key lookup.
    #[inline]
    pub(super) fn seek(&mut self, key: PrefetchedKey) {
        self.keys.push(key);
    }

    /// The lookups registered so far.
    #[inline]
    pub(super) fn keys(&self) -> &[PrefetchedKey] {
        &self.keys
    }

    /// Withdraws the lookups after the first `len`.
    pub(super) fn truncate(&mut self, len: usize) {
        self.keys.truncate(len);
    }

    /// Call when all lookups are registered. A single one has nothing to overlap with.
    #[inline]
    pub(super) fn start(&mut self) {
        self.due.set(if self.keys.len() + self.elements.len() > 1 { 0 } else { u32::MAX });
    }

    /// Registers a lookup of an element in the key's collection.
    #[inline]
    pub(super) fn seek_element(&mut self, key: PrefetchedKey, hash: u32) {
        self.elements.push(PrefetchedElement { key, hash, collection: Cell::new(None) });
    }

    /// Call before the lookup at position `next`, to prefetch for the following ones.
    #[inline]
    pub(super) fn look(&self, shard: &Shard, next: u32) {
        if next >= self.due.get() {
            self.prefetch_ahead(shard, next + STRIDE);
        }
    }

    #[inline(never)]
    fn prefetch_ahead(&self, shard: &Shard, until: u32) {
        let mut taken = self.taken.get();
        for key in due(&self.keys, &mut taken.key_buckets, |key| key.position < until + KEY_BUCKETS) {
            shard.prefetch_bucket(key.db, key.slot, key.hash);
        }
        for key in due(&self.keys, &mut taken.key_records, |key| key.position < until + KEY_RECORDS) {
            shard.prefetch_record(key.db, key.slot, key.hash);
        }
        let mut last = taken.element_buckets.checked_sub(1).map(|last| &self.elements[last]);
        for element in due(&self.elements, &mut taken.element_buckets, |element| element.key.position < until + ELEMENT_BUCKETS) {
            // Pipelines often work on one collection.
            let collection = match last.filter(|last| last.key.is_same(element.key)) {
                Some(last) => last.collection.get(),
                None => shard.seek_collection(element.key.db, element.key.slot, element.key.hash),
            };
            if let Some(collection) = collection {
                shard.prefetch_element_bucket(collection, element.hash);
            }
            element.collection.set(collection);
            last = Some(element);
        }
        for element in due(&self.elements, &mut taken.element_records, |element| element.key.position < until + ELEMENT_RECORDS) {
            if let Some(collection) = element.collection.get() {
                shard.prefetch_element_record(collection, element.hash);
            }
        }
        self.taken.set(taken);
        let is_over = taken.key_records == self.keys.len() && taken.element_records == self.elements.len();
        self.due.set(if is_over { u32::MAX } else { until });
    }

    /// Resets for the next batch.
    pub(super) fn clear(&mut self) {
        self.keys.clear();
        self.elements.clear();
        self.taken.set(Taken::default());
    }
}

/// Returns the due items from `taken` on, and advances `taken`.
#[inline]
fn due<'a, T>(all: &'a [T], taken: &mut usize, is_due: impl Fn(&T) -> bool) -> &'a [T] {
    let from = *taken;
    while all.get(*taken).is_some_and(&is_due) {
        *taken += 1;
    }
    &all[from..*taken]
}

#[cfg(test)]
mod tests {
    use super::*;
    use shards::{KeySeed, ShardConfig};

    #[test]
    fn every_step_is_taken_once_and_in_time() {
        let shard = Shard::new(ShardConfig { key_seed: KeySeed::new(1), chance_seed: 1, db_count: 1 });
        let key = |request: usize| PrefetchedKey { request, db: Db(0), slot: Slot(0), hash: request as u32 };
        let mut ahead = Prefetcher::default();
        for turn in 0..2 {
            // Keyless requests are interleaved and also end the batch.
            (0..200).filter(|request| request % 3 != 0).for_each(|request| ahead.seek(key(request)));
            (100..150).for_each(|request| ahead.seek_element(key(request), 7));
            let before = |requests: usize| (0..requests.min(200)).filter(|request| request % 3 != 0).count();
            for next in 0..250 {
                ahead.look(&shard, next);
                let taken = ahead.taken.get();
                assert!(
                    taken.key_buckets >= before(next + KEY_BUCKETS) && taken.key_records >= before(next + KEY_RECORDS),
                    "{turn}: {next}"
                );
                assert!(taken.key_buckets <= before(next + KEY_BUCKETS + STRIDE), "{turn}: {next}");
                assert!(taken.element_records >= next.clamp(100, 150) - 100, "{turn}: {next}");
            }
            assert_eq!((ahead.taken.get().element_buckets, ahead.due.get()), (50, u32::MAX));
            ahead.clear();
        }
    }
}
