//! A tree whose leaves keep moving to disk is compared with a map.

use super::{Span, Sweep, Tree};
use crate::KeyRange;
use crate::spill::{Reader, Spill};
use crate::testing::MemorySpill;
use std::collections::BTreeMap;
use std::sync::Arc;

fn sweep(tree: &mut Tree, log: &Arc<MemorySpill>, spills_all: bool) {
    let log: Arc<dyn Spill> = log.clone();
    let mut from = Some(0);
    while let Some(row) = from {
        from = tree.sweep(
            row,
            &mut Sweep {
                log: &log,
                spills_all,
                bytes: usize::MAX,
                visits: 12,
                candidate_bytes: 0,
                is_refused: false,
            },
        );
    }
}

fn cold_tree(log: &Arc<MemorySpill>) -> Tree {
    let mut tree = Tree::default();
    (0..500_u16).for_each(|key| _ = tree.set(&key.to_be_bytes(), Some(b"value")));
    sweep(&mut tree, log, true);
    tree
}

fn rows_of(tree: Tree) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut leaves = tree.into_leaves();
    let mut rows = BTreeMap::new();
    while leaves.visit_next(|(key, value)| _ = rows.insert(key.to_vec(), value.to_vec())) {}
    rows
}

#[test]
fn removing_a_range_reads_only_the_leaves_at_its_ends() {
    for (start, end) in [(0_u16, 500_u16), (3, 4), (17, 333), (250, 600), (90, 90)] {
        let log = Arc::new(MemorySpill::default());
        let mut tree = cold_tree(&log);
        let snapshot = tree.clone();
        tree.remove_between(&start.to_be_bytes(), &end.to_be_bytes());
        assert!(log.reads() <= 2);

        let mut expected = Tree::default();
        for key in (0..500).filter(|key| !(start..end).contains(key)) {
            expected.set(&key.to_be_bytes(), Some(b"value"));
        }
        let totals = |tree: &Tree| (tree.len(), tree.bytes(), tree.digest());
        assert_eq!(totals(&tree), totals(&expected));
        assert!(expected.iter().all(|row| tree.get(row.0) == Some(row)));
        assert_eq!(rows_of(tree), rows_of(expected));
        assert_eq!(rows_of(snapshot).len(), 500);
    }
}

#[test]
fn cold_leaves_match_a_model_and_keep_snapshots_intact() {
    let log = Arc::new(MemorySpill::default());
    let mut state = 1_u64;
    let mut below = |bound: u64| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (state >> 33) % bound
    };
    let mut tree = Tree::default();
    let mut model = BTreeMap::<Vec<u8>, Vec<u8>>::new();
    let mut snapshot = None;
    for step in 0..20_000 {
        let key = (below(300) as u16).to_be_bytes().to_vec();
        let value = vec![step as u8; below(40) as usize];
        match below(12) {
            0..=2 => assert_eq!(tree.set(&key, Some(&value)), model.insert(key, value)),
            3 | 4 => assert_eq!(tree.set(&key, None), model.remove(&key)),
            5 | 6 => assert_eq!(
                tree.get(&key).map(|row| row.1),
                model.get(&key).map(Vec::as_slice)
            ),
            7 => assert!(
                tree.iter_from(&key).take(20).eq(model
                    .range(key..)
                    .take(20)
                    .map(|(key, value)| (&key[..], &value[..])))
            ),
            8 => tree.settle(below(2) == 0),
            9 if step % 16 == 0 => match snapshot.take() {
                Some((copy, rows)) => assert_eq!(rows_of(copy), rows),
                None => snapshot = Some((tree.clone(), model.clone())),
            },
            _ => {
                tree.settle(below(2) == 0);
                sweep(&mut tree, &log, below(2) == 0);
            }
        }
        assert!(tree.saved_bytes() <= tree.bytes());
    }
    assert!(log.reads() > 5000);
    assert!(
        tree.iter()
            .map(|row| row.0)
            .eq(model.keys().map(Vec::as_slice))
    );
    tree.settle(true);
    assert_eq!(tree.saved_bytes(), 0);
    drop((tree, snapshot));
    assert_eq!(log.entries(), 0);
}

#[test]
fn a_prefetch_covers_the_rows_of_its_span() {
    for (start, is_reverse) in (0..440_u16)
        .step_by(7)
        .flat_map(|start| [(start, false), (start, true)])
    {
        let log = Arc::new(MemorySpill::default());
        let tree = cold_tree(&log);
        let [start, end] = [start, start + 60].map(u16::to_be_bytes);
        let (from, bound) = if is_reverse {
            (end, start)
        } else {
            (start, end)
        };
        assert!(!tree.prefetch(
            &from,
            Span {
                rows: 30,
                is_reverse,
                bound: Some(&bound)
            },
            Reader::Request
        ));
        tree.prefetch(&bound, Span::ROW, Reader::Request);
        let rows = tree.range(&KeyRange {
            start: start.to_vec(),
            end: Some(end.to_vec()),
        });
        assert_eq!(
            if is_reverse {
                rows.rev().take(29).collect::<Vec<_>>()
            } else {
                rows.take(29).collect()
            }
            .len(),
            29
        );
        assert_eq!(log.blocking_reads(), 0);
    }
}

#[test]
fn an_unchanged_leaf_keeps_its_entry_and_a_used_one_stays() {
    let log = Arc::new(MemorySpill::default());
    let mut tree = cold_tree(&log);
    let entries = log.entries();
    let saved_bytes = tree.saved_bytes();
    for _ in 0..2 {
        tree.get(&[0, 7]);
        tree.settle(true);
    }
    sweep(&mut tree, &log, false);
    assert!(tree.saved_bytes() < saved_bytes && (log.reads(), log.entries()) == (1, entries));
    sweep(&mut tree, &log, false);
    assert_eq!((tree.saved_bytes(), log.entries()), (saved_bytes, entries));
    tree.set(&[0, 7], Some(b"other"));
    assert_eq!(log.entries(), entries - 1);
}

#[test]
fn leaves_that_a_snapshot_shares_are_spilled() {
    let log = Arc::new(MemorySpill::default());
    let mut tree = Tree::default();
    (0..500_u16).for_each(|key| _ = tree.set(&key.to_be_bytes(), Some(b"value")));
    let snapshot = tree.clone();
    sweep(&mut tree, &log, true);
    assert_eq!(tree.saved_bytes(), cold_tree(&log).saved_bytes());
    assert_eq!((rows_of(snapshot).len(), log.reads()), (500, 0));
}
