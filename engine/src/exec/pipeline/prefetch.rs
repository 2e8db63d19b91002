//! Prefetches cache lines for the requests of a batch.
//!
//! The buckets and records of a window of keys are fetched together, across connections, so that
//! their cache misses overlap. Fetching a whole batch at once does not work: the sends between its
//! connections push the lines and their TLB entries out again. The bucket and then the record of an
//! element in a large collection follow a few requests ahead of their use. Prefetches are only
//! hints: a key that changes in between does not affect correctness.

use super::{ParsedRequest, Route};
use shards::shard::HashedKey;
use shards::{Shard, SoughtIn};
use std::cell::Cell;

/// Keys that are prefetched together.
const WINDOW_KEYS: usize = 32;
/// Prefetch distances in requests: long enough to hide a miss (a request takes about 100 ns), short
/// enough to stay in L1.
const ELEMENT_BUCKETS: u32 = 12;
const ELEMENT_RECORDS: u32 = 2;
/// Requests prefetched at once. Less than the gap between stages, because the second reads what the
/// first fetched.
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
        self.elements.push(PrefetchedElement {
            request,
            key,
            hash,
            collection: Cell::new(None),
        });
    }

    /// Call when all lookups are registered. A single one has nothing to overlap with.
    #[inline]
    pub(super) fn start(&mut self) {
        self.keys_fetched
            .set(if self.keys.len() > 1 { 0 } else { usize::MAX });
        self.due
            .set(if self.elements.len() > 1 { 0 } else { u32::MAX });
    }

    /// Call before running a request, to prefetch for it and the following ones.
    #[inline]
    pub(super) fn advance(&self, shard: &Shard, request: &ParsedRequest) {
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
            let end = self
                .keys
                .len()
                .min(request.first_key as usize + request.spans.len() + WINDOW_KEYS);
            shard.prefetch_keys(
                self.keys
                    .get(self.keys_fetched.get().max(request.first_key as usize)..end)
                    .unwrap_or_default(),
            );
            self.keys_fetched.set(if end == self.keys.len() {
                usize::MAX
            } else {
                end
            });
        }
    }

    #[inline(never)]
    fn prefetch_elements(&self, shard: &Shard, until: u32) {
        let (mut buckets, mut records) = self.taken.get();
        let mut last = buckets.checked_sub(1).map(|last| &self.elements[last]);
        for element in due(&self.elements, &mut buckets, until + ELEMENT_BUCKETS) {
            let HashedKey { hash, slot, db } = element.key;
            // Pipelines often work on one collection.
            let collection = match last
                .filter(|last| (last.key.hash, last.key.slot, last.key.db) == (hash, slot, db))
            {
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
        self.due.set(if records == self.elements.len() {
            u32::MAX
        } else {
            until
        });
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
    while all
        .get(*taken)
        .is_some_and(|element| element.request < until)
    {
        *taken += 1;
    }
    &all[from..*taken]
}

#[cfg(test)]
mod tests {
    use super::*;
    use shards::{Db, KeySeed, ShardConfig, Slot};

    fn request(index: u32, first_key: usize, keys: usize, route: Route) -> ParsedRequest {
        ParsedRequest {
            start: 0,
            end: 0,
            spans: 0..1 + keys,
            route,
            command: 0,
            fused: None,
            key_index: 1,
            has_more_keys: keys > 1,
            slot: Slot(0),
            hash: index,
            db: Db(0),
            index,
            first_key: first_key as u32,
            continues_timing_batch: false,
        }
    }

    #[test]
    fn keys_and_elements_are_fetched_in_time_but_not_all_at_once() {
        let shard = Shard::new(ShardConfig {
            key_seed: KeySeed::new(1),
            chance_seed: 1,
            db_count: 1,
        });
        let mut ahead = Prefetcher::default();
        for _batch in 0..2 {
            let mut requests = Vec::new();
            for index in 0..250 {
                let keys = [1, 0, 1, 10, 1, 100][index as usize % 6];
                requests.push(request(index, ahead.keys.len(), keys, Route::Own));
                let key = requests[index as usize].sought_key();
                ahead.keys.extend(std::iter::repeat_n(key, keys));
                if (100..150).contains(&index) {
                    ahead.seek_element(index, key, 7);
                }
            }
            ahead.start();
            // The keys of a request that spans shards are in another list.
            ahead.advance(&shard, &request(0, 3000, 10, Route::CrossShard));
            for request in &requests {
                ahead.advance(&shard, request);
                let fetched = ahead.keys_fetched.get().min(ahead.keys.len());
                let needed = request.first_key as usize + request.spans.len() - 1;
                assert!(
                    (needed..=needed + 1 + WINDOW_KEYS).contains(&fetched),
                    "request {}: {fetched}",
                    request.index
                );
                assert!(
                    ahead.taken.get().1 >= (request.index as usize + 1).clamp(100, 150) - 100,
                    "request {}",
                    request.index
                );
            }
            assert_eq!((ahead.taken.get(), ahead.due.get()), ((50, 50), u32::MAX));
            ahead.clear();
        }
    }
}
