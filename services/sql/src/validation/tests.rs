//! Which serializable transactions commit. Key `a` and `b` exist from revision 2 on.

use crate::tests::Database;
use store::testing::Rng;

/// Commits the writes of a transaction that has read one-letter keys. Returns whether it did.
fn commit(db: &mut Database, node: u64, snapshot: u64, reads: &str, writes: &str) -> bool {
    let reads = String::from_iter(reads.chars().map(|key| format!(" READ {key} {key}0")));
    let request = if writes.is_empty() {
        format!("validate 0 0 SERIAL READONLY {snapshot} 0{reads}")
    } else {
        let puts = String::from_iter(writes.chars().map(|key| format!(" PUT {key} 1")));
        format!("commit BLOCK 0 0 0 SERIAL WRITER {snapshot} 0{reads}{puts}")
    };
    match &*db.run(node, snapshot, &request) {
        "0" => true,
        "CONFLICT" => false,
        other => panic!("{other}"),
    }
}

#[test]
fn one_overwritten_read_is_no_conflict_but_write_skew_is() {
    let mut db = Database::new();
    assert!(commit(&mut db, 1, 2, "a", "b"));
    assert!(commit(&mut db, 2, 2, "b", "c"));
    assert!(!commit(&mut db, 3, 2, "b", "a"));
}

#[test]
fn an_overwritten_definition_is_a_conflict() {
    let mut db = Database::new();
    db.write("PUT \0\0\0\0t altered");
    let request = "commit BLOCK 0 0 0 SERIAL WRITER 2 0 READ \0\0\0\0t \0\0\0\0u PUT b 2";
    assert_eq!(db.run(1, 2, request), "CONFLICT");
}

#[test]
fn a_read_only_transaction_conflicts_only_if_it_sees_the_overwriter() {
    for (reader_snapshot, is_safe) in [(2, true), (3, false)] {
        for is_reader_first in [false, true] {
            let mut db = Database::new();
            db.write("PUT a 2");
            let mut transactions = [(1, 2, "a", "b"), (2, reader_snapshot, "ab", "")];
            transactions.rotate_left(is_reader_first.into());
            let outcomes = transactions.map(|(node, snapshot, reads, writes)| {
                commit(&mut db, node, snapshot, reads, writes)
            });
            assert_eq!(outcomes, [true, is_safe]);
        }
    }
}

#[test]
fn a_long_validation_remembers_its_overwriter() {
    let mut db = Database::new();
    assert!(commit(&mut db, 1, 2, "b", "a"));
    for batch in 0..4 {
        let puts = (0..4000).map(|number| format!("PUT x{batch}.{number} 1 "));
        db.write(&String::from_iter(puts));
    }
    let request = |found| format!("commit BLOCK 0 0 0 SERIAL WRITER 2 {found} READ a a0 PUT b 2");
    assert_eq!(db.run(2, 2, &request(0)), "[6 3]");
    assert_eq!(db.run(2, 6, &request(3)), "CONFLICT");
}

#[test]
fn beyond_the_budget_any_overwriter_is_a_conflict() {
    let mut db = Database::new();
    db.0.limit_caches(0);
    db.write("PUT a 2");
    let key = "x".repeat(8000);
    let read_large_keys = |db: &mut Database, nodes: std::ops::Range<u64>| {
        for node in nodes {
            let request = format!("validate 0 0 SERIAL READONLY 3 0 READ {key} {key}0");
            assert_eq!(db.run(node, 3, &request), "0");
        }
    };
    read_large_keys(&mut db, 10..20);
    assert!(commit(&mut db, 1, 2, "a", "b"));
    read_large_keys(&mut db, 20..30);
    assert!(!commit(&mut db, 2, 2, "a", "c"));
    assert!(commit(&mut db, 3, 2, "d", "c"));
}

#[test]
fn a_large_commit_is_a_pivot_until_and_after_it_is_applied() {
    let mut db = Database::new();
    db.write("PUT a 2");
    db.run(1, 0, "stage 0 0 PUT b 2");
    let holds = "HOLD a a0 HOLD b b0";
    let request = format!("commit BLOCK 0 1 1 SERIAL WRITER 2 0 READ a a0 {holds}");
    assert_eq!(db.run(1, 2, &request), "0");
    assert!(!commit(&mut db, 2, 3, "ab", ""));
    assert!(commit(&mut db, 3, 4, "ab", ""));
}

#[test]
fn committed_transactions_never_form_a_cycle() {
    const KEYS: &[u8] = b"cdefg";
    let mut pivots = 0;
    for seed in 0..200 {
        let mut rng = Rng::new(seed);
        let mut db = Database::new();
        // Each has its snapshot, its revision if it writes, and the keys that it read and wrote.
        let mut committed: Vec<(u64, u64, String, String)> = Vec::new();
        let mut latest = 2;
        for node in 10..30 {
            let snapshot = (latest - 2u64).saturating_sub(rng.below(4) as u64) + 2;
            let mut keys = |count| String::from_iter((0..count).map(|_| rng.pick(KEYS) as char));
            let (reads, writes) = (keys(2), keys(usize::from(node % 3 != 0)));
            let mut concurrent = committed.iter().filter(|other| other.1 > snapshot);
            // The row locks would have failed it.
            if concurrent.any(|other| other.3 == writes) {
                continue;
            }
            if commit(&mut db, node, snapshot, &reads, &writes) {
                latest += writes.len() as u64;
                let revision = if writes.is_empty() { 0 } else { latest };
                committed.push((snapshot, revision, reads, writes));
            }
        }

        type Record = (u64, u64, String, String);
        let reads_from =
            |reader: &Record, writer: &Record| writer.3.chars().any(|key| reader.2.contains(key));
        let precedes = |a: &Record, b: &Record| {
            let overwrites = !a.3.is_empty() && a.3 == b.3 && a.1 < b.1;
            let is_seen = reads_from(b, a) && a.1 <= b.0;
            let misses = reads_from(a, b) && a.0 < b.1;
            !std::ptr::eq(a, b) && (overwrites || is_seen || misses)
        };
        let is_pivot = |a: &&Record| committed.iter().any(|b| precedes(a, b) && b.1 < a.1);
        pivots += committed.iter().filter(is_pivot).count();
        let mut left = Vec::from_iter(&committed);
        while !left.is_empty() {
            let first = left
                .iter()
                .position(|b| !left.iter().any(|a| precedes(a, b)));
            left.remove(first.unwrap_or_else(|| panic!("seed {seed}: {left:?}")));
        }
    }
    assert!(pivots > 200, "{pivots}");
}
