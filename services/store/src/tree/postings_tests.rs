//! A store with blocks of postings is compared with one that has the same keys as ordinary rows.

use super::block::{Builder, Cursor, Posting};
use super::{Sweep, is_valid_block};
use crate::mvcc::Table;
use crate::snapshot::{self, Snapshot};
use crate::spill::{Contents, Spill, SpillId};
use crate::testing::{MemorySpill, Rng};
use crate::transaction::{self, Op, Transaction};
use crate::{KeyRange, Store, StoreId};
use std::sync::Arc;

/// An index, a term and a row's key. Some differ from their neighbors only at the end.
fn random_key(rng: &mut Rng) -> Vec<u8> {
    let mut key = vec![0, 0, 0, rng.pick(&[1, 2])];
    key.extend(rng.pick(&[&b""[..], b"abc", b"abd", b"\xff\xff\xff\xff"]));
    key.extend([rng.pick(&[0, 0, 0, 0xff]), 0, rng.below(60) as u8]);
    key
}

fn as_put(op: Op<'_>) -> Op<'_> {
    match op {
        Op::Post { key, value_len } => Op::Put {
            key,
            value: &key[key.len() - value_len..],
            tag: 0,
        },
        other => other,
    }
}

fn commit(store: &mut Store, ops: &[Op<'_>]) {
    let mut transaction = Transaction::begin(store);
    transaction.apply_all(ops);
    transaction.commit(0);
}

fn spill_all(store: &mut Store, log: &Arc<dyn Spill>) {
    let tree = &mut store.tables[Table::Current as usize];
    tree.settle(false);
    let mut sweep = Sweep {
        log,
        spills_all: true,
        bytes: usize::MAX,
        visits: usize::MAX,
        candidate_bytes: 0,
        is_refused: false,
    };
    assert_eq!(tree.sweep(0, &mut sweep), None);
}

fn snapshot_of(store: &Store) -> Snapshot {
    let id = StoreId {
        db: 0,
        name: Arc::default(),
    };
    Snapshot::of([(&id, store)].into_iter(), Arc::default())
}

fn reload(store: &Store) -> Store {
    let mut loaded = Store::default();
    for (_, chunk) in snapshot_of(store) {
        snapshot::load(&mut loaded, &chunk).unwrap();
    }
    loaded
}

fn assert_same_reads(packed: &Store, plain: &Store, rng: &mut Rng) {
    assert_eq!(packed.digest(), plain.digest());
    assert_eq!(packed.stats().keys, plain.stats().keys);
    for _ in 0..4 {
        let key = random_key(rng);
        assert_eq!(packed.get(&key), plain.get(&key));
        let past = packed.revision().saturating_sub(3).max(1);
        assert_eq!(packed.get_at(&key, past), plain.get_at(&key, past));
        let range = KeyRange {
            start: key,
            end: Some(random_key(rng)),
        };
        assert_eq!(packed.count(&range), plain.count(&range));
        assert_eq!(packed.nth(&range, 7), plain.nth(&range, 7));
        assert!(packed.range(&range).eq(plain.range(&range)));
        assert!(packed.range(&range).rev().eq(plain.range(&range).rev()));
    }
}

#[test]
fn postings_behave_like_ordinary_keys() {
    let log: Arc<dyn Spill> = Arc::new(MemorySpill::default());
    for seed in 0..6 {
        let mut rng = Rng::new(seed);
        let mut packed = Store::default();
        let mut plain = Store::default();
        for step in 0..400 {
            let count = rng.pick(&[1, 1, 3, 40]);
            let mut keys: Vec<_> = (0..count).map(|_| random_key(&mut rng)).collect();
            if step % 4 > 0 {
                keys.sort();
            }
            let deletes_in_20 = if step / 50 % 2 == 0 { 2 } else { 16 };
            let ops = keys.iter().map(|key| match rng.below(20) {
                choice if choice < deletes_in_20 => Op::Delete(key),
                19 => Op::Put {
                    key,
                    value: rng.pick(&[&[0x80, 0, 3][..], &[7; 120]]),
                    tag: 0,
                },
                choice => Op::Post {
                    key,
                    value_len: if choice == 18 { 1 } else { 3 },
                },
            });
            let ops: Vec<_> = ops.collect();

            if step % 9 == 0 {
                let mut failing = Transaction::begin(&mut packed);
                failing.apply_all(&ops);
                failing.roll_back();
                assert_same_reads(&packed, &plain, &mut rng);
            }
            let mut effects = vec![0, 0];
            ops.iter().for_each(|op| op.encode(&mut effects));
            assert_eq!(transaction::replay(&mut packed, &effects), Some(false));
            commit(&mut plain, &Vec::from_iter(ops.iter().copied().map(as_put)));

            match rng.below(12) {
                0 => spill_all(&mut packed, &log),
                1 => packed = reload(&packed),
                2 => packed.tables[Table::Current as usize].settle(true),
                3 if step % 4 == 0 => {
                    let [first, last] = [(); 2].map(|()| random_key(&mut rng));
                    for store in [&mut packed, &mut plain] {
                        store.tables[Table::Current as usize].remove_range(&first, &last);
                    }
                }
                _ => {}
            }
            assert_same_reads(&packed, &plain, &mut rng);
        }

        let keys = Vec::from_iter(plain.range(&KeyRange::ALL).map(|entry| entry.key));
        commit(
            &mut packed,
            &Vec::from_iter(keys.into_iter().map(Op::Delete)),
        );
        let tree = packed.table(Table::Current);
        assert_eq!((tree.len(), tree.bytes(), tree.digest()), (0, 0, 0));
    }
}

/// A store with 600 postings of one term, which were inserted one by one in this order.
fn posting_list(numbers: impl Iterator<Item = u16>, op: fn(Op<'_>) -> Op<'_>) -> Store {
    let mut store = Store::default();
    for number in numbers {
        let key = &[&b"some term"[..], &number.to_be_bytes()].concat();
        commit(&mut store, &[op(Op::Post { key, value_len: 2 })]);
    }
    assert_eq!(store.stats().keys, 600);
    store
}

#[test]
fn postings_share_blocks_in_any_order_of_insertion() {
    let bytes = |store: Store| store.table(Table::Current).bytes();
    let plain = bytes(posting_list(0..600, as_put));
    let ascending = bytes(posting_list(0..600, |op| op));
    let descending = bytes(posting_list((0..600).rev(), |op| op));
    let scattered = bytes(posting_list((0..600).map(|n| n * 77 % 600), |op| op));
    // Blocks have only three to six postings in these builds.
    for packed in [ascending, descending, scattered] {
        assert!(packed < plain / 2, "{packed} of {plain}");
    }
}

#[test]
fn a_cold_leaf_with_blocks_is_loaded_from_its_summary() {
    let log: Arc<dyn Spill> = Arc::new(MemorySpill::default());
    let mut store = posting_list(0..600, |op| op);
    spill_all(&mut store, &log);

    let mut linked = Store::default();
    let mut copied = Store::default();
    let mut chunks = snapshot_of(&store);
    chunks.set_incremental();
    let mut summaries = 0;
    while let Some((_, chunk, location)) = chunks.next_chunk() {
        let Some(location) = location else {
            snapshot::load(&mut linked, &chunk).unwrap();
            snapshot::load(&mut copied, &chunk).unwrap();
            continue;
        };
        let stored = log.read(SpillId(location.offset));
        let entry = Contents::Entry(log.append(&stored).unwrap());
        snapshot::load_cold(&mut linked, &chunk, entry, Some(log.clone())).unwrap();
        snapshot::load_cold(&mut copied, &chunk, Contents::Bytes(&stored), None).unwrap();
        summaries += 1;
    }
    assert!(summaries > 10);
    for loaded in [linked, copied] {
        let [own, original] = [&loaded, &store].map(|store| store.table(Table::Current));
        assert!(own.iter().eq(original.iter()));
        assert_eq!(own.digest(), original.digest());
        assert_eq!(own.bytes(), original.bytes());
    }
}

fn sample_block() -> (Vec<u8>, Vec<u8>) {
    let mut builder = Builder::default();
    let mut posting = Posting::default();
    let postings: [(&[u8], u64, usize); 4] = [
        (b"termA\0\0\x01", 300, 3),
        (b"termA\0\0\x03", 300, 3),
        (b"termA\0\x01\x03", 298, 3),
        (b"termB\x09", 298, 1),
    ];
    for (key, revision, value_len) in postings {
        posting.set(key, revision, value_len);
        builder.push(&posting);
    }
    builder.finish(None).remove(0)
}

#[test]
fn the_encoding_of_a_block_is_stable() {
    let (key, value) = sample_block();
    assert_eq!(key, b"termA\0\0\x01");
    assert_eq!(
        value,
        b"\x80\0\x04\xac\x02\x03\x04\x81\x04\x03\0\x04\x02B\x09\x01"
    );
}

#[test]
fn a_damaged_block_is_refused_or_readable() {
    let (key, block) = sample_block();
    let mut rng = Rng::new(1);
    let mut refused = 0;
    for _ in 0..20_000 {
        let mut value = block.clone();
        for _ in 0..=rng.below(3) {
            let position = rng.below(value.len());
            match rng.below(3) {
                0 => value[position] = rng.below(256) as u8,
                1 => value.insert(position, rng.pick(&[0, 1, 0x7f, 0xff])),
                _ => _ = value.remove(position),
            }
        }
        if !is_valid_block((&key, &value)) {
            refused += 1;
            continue;
        }
        let mut cursor = Cursor::new((&key, &value));
        while cursor.advance() {
            cursor.posting.put_value(&mut Vec::new());
        }
    }
    assert!((10_000..20_000).contains(&refused), "{refused}");
}
