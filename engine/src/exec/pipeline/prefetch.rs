//! Prefetches cache lines for the requests of a batch.
//!
//! The buckets and records of a window of keys are fetched together, across connections, so that their cache misses overlap. Fetching a
//! whole batch at once does not work: the sends between its connections push the lines and their TLB entries out again. The bucket and then
//! the record of an element in a large collection follow a few requests ahead of their use. Prefetches are only hints: a key that changes
//! in between does not affect correctness.

use super::{ParsedRequest, Route};
use shards::shard::HashedKey;
use shards::{Shard, SoughtIn};
use std::cell::Cell;

/// Keys that are prefetched together.
const WINDOW_KEYS: usize = 32;
/// Prefetch distances in requests: long enough to hide a miss (a request takes about 100 ns), short enough to stay in L1.
const ELEMENT_BUCKETS: u32 = 12;
const ELEMENT_RECORDS: u32 = 2;
/// Requests prefetched at once. Less than the gap between stages, because the second reads what the first fetched.
const STRIDE: u32 = 6;
const _: () = assert!(ELEMENT_BUCKETS > ELEMENT_RECORDS + STRIDE);

/// The local lookups of a batch, in request order.
#[derive(Default)]
pub(super) struct Prefetcher {
    pub(super) keys: Vec<HashedKey>,
    /// The end of the last window in `keys`, or the maximum if none is left.
    keys_fetched: Cell<usize>,
    elements: Vec<PrefetchedElement>,
    /// How many elements each of their two stages has passed.
    taken: Cell<(usize, usize)>,
    /// The request index at which to prefetch next.
    due: Cell<u32>,
}

struct PrefetchedElement {
    /// The index of its request.
    request: u32,
    key: HashedKey,
    hash: u32,
    /// Set by the bucket stage.
    collection: Cell<Option<SoughtIn>>,
}

impl Prefetcher {
    /// Registers a lookup of an element in the key's collection.
    #[inline]
    pub(super) fn seek_element(&mut self, request: u32, key: HashedKey, hash: u32) {
        self.elements.push(PrefetchedElement { request, key, hash, collection: Cell::new(None) });
    }

    /// Call when all lookups are registered. A single one has nothing to overlap with.
    #[inline]
    pub(super) fn start(&mut self) {
        self.keys_fetched.set(if self.keys.len() > 1 { 0 } else { usize::MAX });
        self.due.set(if self.elements.len() > 1 { 0 } else { u32::MAX });
    }

    /// Call before running a request, to prefetch for it and the following ones.
    #[inline]
    pub(super) fn look(&self, shard: &Shard, request: &ParsedRequest) {
        // A request has fewer keys than arguments.
        if request.first_key as usize + request.spans.len() > self.keys_fetched.get() {
            self.prefetch_window(shard, request);
        }
        if request.index >= self.due.get() {
            self.prefetch_elements(shard, request.index + STRIDE);
        }
    }

    #[inline(never)]
    fn prefetch_window(&self, shard: &Shard, request: &ParsedRequest) {
        if request.route != Route::CrossShard {
            let end = self.keys.len().min(request.first_key as usize + request.spans.len() + WINDOW_KEYS);
            shard.prefetch_keys(self.keys.get(self.keys_fetched.get().max(request.first_key as usize)..end).unwrap_or_default());
            self.keys_fetched.set(if end == self.keys.len() { usize::MAX } else { end });
        }
    }

    #[inline(never)]
    fn prefetch_elements(&self, shard: &Shard, until: u32) {
        let (mut buckets, mut records) = self.taken.get();
        let mut last = buckets.checked_sub(1).map(|last| &self.elements[last]);
        for element in due(&self.elements, &mut buckets, until + ELEMENT_BUCKETS) {
            let HashedKey { hash, slot, db } = element.key;
            // Pipelines often work on one collection.
            let collection = match last.filter(|last| (last.key.hash, last.key.slot, last.key.db) == (hash, slot, db)) {
                Some(last) => last.collection.get(),
                None => shard.seek_collection(db, slot, hash),
            };
            if let Some(collection) = collection {
                shard.prefetch_element_bucket(collection, element.hash);
            }
            element.collection.set(collection);
            last = Some(element);
        }
        for element in due(&self.elements, &mut records, until + ELEMENT_RECORDS) {
            if let Some(collection) = element.collection.get() {
                shard.prefetch_element_record(collection, element.hash);
            }
        }
        self.taken.set((buckets, records));
        self.due.set(if records == self.elements.len() { u32::MAX } else { until });
    }

    /// Resets for the next batch.
    pub(super) fn clear(&mut self) {
        self.keys.clear();
        self.elements.clear();
        self.taken.set((0, 0));
    }
}

/// Returns the elements from `taken` on whose requests precede `until`, and advances `taken`.
#[inline]
fn due<'a>(all: &'a [PrefetchedElement], taken: &mut usize, until: u32) -> &'a [PrefetchedElement] {
    let from = *taken;
    while all.get(*taken).is_some_and(|element| element.request < until) {
        *taken += 1;
    }
    &all[from..*taken]
}
