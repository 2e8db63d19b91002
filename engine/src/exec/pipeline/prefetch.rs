//! Cache lines of requests that are about to run, asked for before they do.
//!
//! Of a key first the bucket is asked for, and some requests later the record that the bucket names; then the same of the element that a request looks for
//! in a large collection. Each step is taken for several requests at once, so that what they miss in the caches comes at the same time. Everything here is a
//! hint: a key or a collection that has changed in between makes it useless, never wrong.

use shards::{Db, Shard, Slot, SoughtIn};
use std::cell::Cell;

/// How many requests before it runs each step is taken for a request. Far enough that a miss is over in time (at about 100 ns a request), near enough that
/// what came is not pushed out of the first cache again.
const KEY_BUCKETS: usize = 32;
const KEY_RECORDS: usize = 22;
const ELEMENT_BUCKETS: usize = 12;
const ELEMENT_RECORDS: usize = 2;

/// Requests for which steps are taken in one go: fewer than there are between two steps, each of which reads what the one before it has asked for.
const STRIDE: usize = 6;
const _: () =
    assert!(KEY_BUCKETS > KEY_RECORDS + STRIDE && KEY_RECORDS > ELEMENT_BUCKETS + STRIDE && ELEMENT_BUCKETS > ELEMENT_RECORDS + STRIDE);

/// What the requests of a turn will look for on this core, in their order.
#[derive(Default)]
pub(super) struct Prefetcher {
    keys: Vec<PrefetchedKey>,
    elements: Vec<PrefetchedElement>,
    /// For how many of each every step has been taken.
    taken: Cell<Taken>,
    /// The request before which there is nothing to ask for.
    due: Cell<usize>,
}

#[derive(Clone, Copy, Default)]
struct Taken {
    key_buckets: usize,
    key_records: usize,
    element_buckets: usize,
    element_records: usize,
}

/// Where a key's record is found. The place of its request says when.
#[derive(Clone, Copy)]
pub(super) struct PrefetchedKey {
    pub(super) request: usize,
    pub(super) db: Db,
    pub(super) slot: Slot,
    pub(super) hash: u32,
}

impl PrefetchedKey {
    /// Whether two requests have the same key, as far as one can tell here.
    #[inline]
    fn is_same(self, other: PrefetchedKey) -> bool {
        (self.hash, self.slot, self.db) == (other.hash, other.slot, other.db)
    }
}

struct PrefetchedElement {
    key: PrefetchedKey,
    hash: u32,
    /// Known from the first step on.
    collection: Cell<Option<SoughtIn>>,
}

impl Prefetcher {
    /// A request will look for a key.
    #[inline]
    pub(super) fn seek(&mut self, key: PrefetchedKey) {
        self.keys.push(key);
    }

    /// A request will look for an element with this hash in the collection of a key.
    #[inline]
    pub(super) fn seek_element(&mut self, key: PrefetchedKey, hash: u32) {
        self.elements.push(PrefetchedElement { key, hash, collection: Cell::new(None) });
    }

    /// Request `next` runs now: asks for what those behind it will need.
    #[inline]
    pub(super) fn look(&self, shard: &Shard, next: usize) {
        if next >= self.due.get() {
            self.look_further(shard, next + STRIDE);
        }
    }

    #[inline(never)]
    fn look_further(&self, shard: &Shard, until: usize) {
        let mut taken = self.taken.get();
        for key in due(&self.keys, &mut taken.key_buckets, |key| key.request < until + KEY_BUCKETS) {
            shard.prefetch_bucket(key.db, key.slot, key.hash);
        }
        for key in due(&self.keys, &mut taken.key_records, |key| key.request < until + KEY_RECORDS) {
            shard.prefetch_record(key.db, key.slot, key.hash);
        }
        let mut last = taken.element_buckets.checked_sub(1).map(|last| &self.elements[last]);
        for element in due(&self.elements, &mut taken.element_buckets, |element| element.key.request < until + ELEMENT_BUCKETS) {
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
        for element in due(&self.elements, &mut taken.element_records, |element| element.key.request < until + ELEMENT_RECORDS) {
            if let Some(collection) = element.collection.get() {
                shard.prefetch_element_record(collection, element.hash);
            }
        }
        self.taken.set(taken);
        let is_over = taken.key_records == self.keys.len() && taken.element_records == self.elements.len();
        self.due.set(if is_over { usize::MAX } else { until });
    }

    /// The turn is over.
    pub(super) fn clear(&mut self) {
        self.keys.clear();
        self.elements.clear();
        self.taken.set(Taken::default());
        self.due.set(0);
    }
}

/// Those from `taken` on that are due; they count as taken.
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
            // Requests without keys lie between, and the last ones have none.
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
            assert_eq!((ahead.taken.get().element_buckets, ahead.due.get()), (50, usize::MAX));
            ahead.clear();
        }
    }
}
