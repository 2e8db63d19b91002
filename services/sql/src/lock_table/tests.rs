//! Transactions with many locks.

use super::*;
use std::collections::BTreeSet;
use store::testing::Rng;

const LARGE: TransactionId = TransactionId {
    client: 1,
    number: 1,
};
const OTHER: TransactionId = TransactionId {
    client: 1,
    number: 2,
};

fn new_table() -> LockTable {
    let mut table = LockTable::default();
    table.register(LARGE).unwrap();
    table.register(OTHER).unwrap();
    table
}

fn key(table: u32, number: u64) -> Vec<u8> {
    [&table.to_be_bytes()[..], &number.to_be_bytes()].concat()
}

fn lock(table: &mut LockTable, id: TransactionId, key: &[u8], mode: Mode, savepoint: u64) -> bool {
    let claim = Claim {
        id,
        key,
        mode,
        now: 0,
        is_for_row: true,
    };
    let limits = LockLimits {
        savepoint,
        bytes_max: 0,
    };
    table.try_acquire(claim, limits)
}

fn blocks(table: &LockTable, key: &[u8], mode: Mode) -> bool {
    table.blockers(OTHER, key, mode).next().is_some()
}

fn end_all(mut table: LockTable) {
    table.release(LARGE, END_TRANSACTION);
    table.release(OTHER, END_TRANSACTION);
    while table.sweep() {}
    assert_eq!(table.bytes, 0);
}

#[test]
fn many_locks_are_exact_in_any_order_and_across_savepoints() {
    let mut rng = Rng::new(1);
    let mut table = new_table();
    let mut held = BTreeSet::new();
    let random_key = |rng: &mut Rng| key(7 + rng.below(2) as u32, 5 * rng.below(3000) as u64);
    for savepoint in 1..=12 {
        for _ in 0..500 {
            let key = random_key(&mut rng);
            let is_exclusive = rng.below(2) == 0;
            let mode = if is_exclusive {
                Mode::Update
            } else {
                Mode::KeyShare
            };
            assert!(lock(&mut table, LARGE, &key, mode, savepoint));
            held.insert((key, is_exclusive, savepoint));
        }
        if savepoint % 5 == 0 {
            table.release(LARGE, savepoint - 1);
            held.retain(|(.., own)| *own < savepoint - 1);
        }
        for _ in 0..200 {
            let key = random_key(&mut rng);
            let own = held.range((key.clone(), false, 0)..=(key.clone(), true, u64::MAX));
            let strongest = own.map(|(_, is_exclusive, _)| *is_exclusive).max();
            assert_eq!(blocks(&table, &key, Mode::Update), strongest.is_some());
            assert_eq!(blocks(&table, &key, Mode::Share), strongest == Some(true));
        }
    }
    assert!(table.key_sets.contains_key(&LARGE));
    end_all(table);
}

#[test]
fn adjacent_keys_take_a_few_bytes_each() {
    const COUNT: u64 = 10_000;
    for is_descending in [false, true] {
        let mut table = new_table();
        for step in 0..COUNT {
            let number = if is_descending { COUNT - step } else { step };
            lock(&mut table, LARGE, &key(7, number), Mode::Update, 0);
        }
        assert!(table.key_sets[&LARGE].bytes() < 8 * COUNT as usize);
        end_all(table);
    }
}

#[test]
fn beyond_their_memory_locks_become_spans_of_one_table() {
    const COUNT: u64 = 3 * BYTES_MIN as u64 / 8000;
    let long_key = |table, number| [key(table, number), vec![0; 8000]].concat();
    let mut table = new_table();
    assert!(lock(&mut table, OTHER, &long_key(7, 201), Mode::Update, 0));
    for number in 0..COUNT {
        let key = long_key(7 + 2 * (number % 2) as u32, number);
        assert!(lock(&mut table, LARGE, &key, Mode::Update, number / 100));
        assert!(table.bytes < BYTES_MIN + BYTES_MIN / 8);
    }
    for number in 0..COUNT {
        let key = long_key(7 + 2 * (number % 2) as u32, number);
        assert!(blocks(&table, &key, Mode::KeyShare));
    }
    assert!(blocks(&table, &long_key(7, 203), Mode::KeyShare));
    assert!(!blocks(&table, &long_key(8, 203), Mode::Update));

    // The span neither takes a lock from its holder, nor gives it to the span's owner.
    assert!(lock(&mut table, OTHER, &long_key(7, 201), Mode::Update, 0));
    assert!(!lock(&mut table, LARGE, &long_key(7, 201), Mode::Update, 0));

    table.release(LARGE, 3);
    assert!(blocks(&table, &long_key(7, 298), Mode::KeyShare));
    assert!(!blocks(
        &table,
        &long_key(7, COUNT / 2 * 2 - 2),
        Mode::Update
    ));
    end_all(table);
}
