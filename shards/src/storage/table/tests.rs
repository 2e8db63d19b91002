//! Tests the hash table against a `BTreeMap` model.

use super::*;
use crate::rng::Rng;
use proptest::prelude::*;
use std::collections::BTreeMap;

/// A table and a model with the same contents.
struct Twin {
    heap: Heap,
    table: Table,
    model: BTreeMap<u32, u32>,
}

impl Twin {
    fn new(partition: u16) -> Twin {
        Twin {
            heap: Heap::new(),
            table: Table::new(partition),
            model: BTreeMap::new(),
        }
    }

    /// A table never dereferences handles, so any number works.
    fn insert(&mut self, hash: u32, handle: u32) {
        self.table
            .insert(&mut self.heap, hash, Handle::from_bits(handle).unwrap());
        assert!(self.model.insert(handle, hash).is_none());
    }

    fn remove(&mut self, handle: u32) {
        let hash = self.model.remove(&handle).unwrap();
        let (place, _) = self
            .table
            .find(hash, |other| other.bits() == handle)
            .unwrap();
        self.table.remove(&mut self.heap, place);
    }

    fn check(&self) {
        self.table.check();
        assert_eq!(self.table.len(), self.model.len());
        for (&handle, &hash) in &self.model {
            assert!(
                self.table
                    .find(hash, |other| other.bits() == handle)
                    .is_some()
            );
        }
    }

    fn scan(&self) -> Vec<u32> {
        let mut seen = Vec::new();
        let mut from = Some(0);
        while let Some(hash) = from {
            from = self
                .table
                .visit_range(hash, &mut |entry| seen.push(entry.handle.bits()));
        }
        seen.sort_unstable();
        seen
    }
}

#[test]
fn grows_splits_shrinks_and_merges_back_to_nothing() {
    for partition in [0, 100, 255] {
        let mut twin = Twin::new(partition);
        let mut rng = Rng::new(1);
        for handle in 1..=20_000 {
            twin.insert(rng.next() as u32, handle);
        }
        twin.check();
        let stats = twin.table.stats();
        let fill = stats.entries as f64 / (stats.buckets * BUCKET_ENTRIES) as f64;
        assert!((0.78..0.875).contains(&fill), "filled {fill}");
        assert_eq!(twin.scan(), (1..=20_000).collect::<Vec<_>>());
        for handle in 1..=20_000 {
            twin.remove(handle);
            if handle % 4000 == 0 {
                twin.check();
            }
        }
        assert_eq!(
            (twin.table.directory_bytes(), twin.heap.bytes_blocks()),
            (0, 0),
            "an empty table costs nothing"
        );
    }
}

#[test]
fn identical_hashes_only_slow_the_table() {
    let mut twin = Twin::new(7);
    (1..=3000).for_each(|handle| twin.insert(0xDEAD_BEEF, handle));
    (3001..=3100).for_each(|handle| twin.insert(handle, handle));
    twin.check();
    assert!(
        twin.table.directory_bytes() < 4096,
        "a directory cannot help, so it does not grow"
    );
    assert_eq!(twin.scan().len(), 3100);
    (1..=3100).for_each(|handle| twin.remove(handle));
    twin.check();
}

#[test]
fn table_can_be_freed_by_segment() {
    let mut twin = Twin::new(3);
    let mut rng = Rng::new(2);
    let mut handles = Vec::new();
    (1..=5000).for_each(|handle| twin.insert(rng.next() as u32, handle));
    while twin.table.take_segment(&mut twin.heap, &mut handles) {}
    assert_eq!(handles.len(), 5000);
    assert_eq!(twin.heap.bytes_blocks(), 0);
}

/// Few distinct hashes, at the ends of ranges, so that everything collides and wraps.
fn hash() -> impl Strategy<Value = u32> {
    prop_oneof![
        2 => any::<u32>(),
        1 => (0..4u32).prop_map(|low| u32::MAX - low),
        1 => 0..4u32,
        1 => (0..8u32).prop_map(|top| top << 29),
        1 => (0..64u32).prop_map(|low| 0x8000_0000 + (low << 20)),
    ]
}

proptest! {
    #[test]
    fn matches_map_model(
        partition in 0..256u16,
        steps in prop::collection::vec((hash(), 0..10u8, any::<u16>()), 1..2000),
        removals in 0..9u8
    ) {
        let mut twin = Twin::new(partition);
        let mut next = 0;
        for (index, (hash, draws, pick)) in steps.into_iter().enumerate() {
            if draws >= removals || twin.model.is_empty() {
                next += 1;
                twin.insert(hash, next);
            } else {
                let handle = *twin
                    .model
                    .keys()
                    .nth(usize::from(pick) % twin.model.len())
                    .unwrap();
                twin.remove(handle);
            }
            if index % 100 == 0 {
                twin.check();
            }
        }
        twin.check();
        prop_assert_eq!(twin.scan(), twin.model.keys().copied().collect::<Vec<_>>());
    }

    /// The `SCAN` guarantee: an entry that exists throughout is visited exactly once.
    #[test]
    fn scan_visits_stable_entries_once(seed: u64, stay in 0..3000u32, churn in 0..60u32) {
        let mut twin = Twin::new(seed as u16 % 256);
        let mut rng = Rng::new(seed);
        (1..=stay).for_each(|handle| twin.insert(rng.next() as u32, handle));
        let mut seen = Vec::new();
        let mut from = Some(0);
        let mut next = stay;
        let mut transient = Vec::new();
        while let Some(hash) = from {
            from = twin
                .table
                .visit_range(hash, &mut |entry| seen.push(entry.handle.bits()));
            for _ in 0..rng.below(churn as usize + 1) {
                if rng.below(2) == 0 {
                    next += 1;
                    twin.insert(rng.next() as u32, next);
                    transient.push(next);
                } else if !transient.is_empty() {
                    let removed = transient.swap_remove(rng.below(transient.len()));
                    twin.remove(removed);
                }
            }
            if next > 20_000 {
                break;
            }
        }
        prop_assume!(from.is_none());
        let mut stayed: Vec<u32> = seen.into_iter().filter(|handle| *handle <= stay).collect();
        stayed.sort_unstable();
        prop_assert_eq!(stayed, (1..=stay).collect::<Vec<_>>());
    }
}

#[test]
fn reserve_matches_growth_and_fit_releases_excess() {
    for (partition, entries) in [(0, 1), (7, 200), (100, 4_000), (255, 20_000)] {
        let mut grown = Twin::new(partition);
        let mut presized = Twin::new(partition);
        let mut rng = Rng::new(3);
        presized.table.reserve(&mut presized.heap, entries);
        presized.table.check();
        let reserved = presized.table.stats();
        for handle in 1..=entries as u32 {
            let hash = rng.next() as u32;
            grown.insert(hash, handle);
            presized.insert(hash, handle);
        }
        presized.check();
        let grown = grown.table.stats();
        let filled = presized.table.stats();
        assert!(
            filled.buckets <= grown.buckets + grown.buckets / 8 + 1,
            "{filled:?}, versus {grown:?} when grown incrementally"
        );
        assert!(
            filled.buckets <= reserved.buckets + reserved.buckets / 8,
            "{reserved:?} was nearly enough for {filled:?}"
        );
        presized.table.reserve(&mut presized.heap, 1_000_000);
        assert_eq!(
            presized.table.stats(),
            filled,
            "reserve affects only an empty table"
        );
        // Reserve ten times too much, then reserve for entries that never arrive.
        let mut spare = Twin::new(partition);
        spare.table.reserve(&mut spare.heap, entries * 10);
        (1..=entries as u32).for_each(|handle| spare.insert(rng.next() as u32, handle));
        spare.table.fit(&mut spare.heap);
        spare.check();
        assert!(
            spare.table.stats().buckets <= 2 * grown.buckets + spare.table.stats().segments,
            "{:?}, grown {grown:?}",
            spare.table.stats()
        );
        let mut none = Twin::new(partition);
        none.table.reserve(&mut none.heap, entries);
        none.table.fit(&mut none.heap);
        assert_eq!(none.table.stats(), TableStats::default());
        none.insert(5, 5);
        none.check();
    }
}
