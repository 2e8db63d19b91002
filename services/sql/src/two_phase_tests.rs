//! One store's part in a distributed database. The simulation in `sql/storage` tests the whole
//! protocol.

use crate::tests::Database;
use crate::timeline::TIMESTAMP_MIN;
use store::limits::VALUE_BYTES_MAX;
use store::testing::Rng;

const fn at(offset: u64) -> u64 {
    TIMESTAMP_MIN + offset
}

fn prepared(operations: &str) -> Database {
    let mut db = Database::new();
    db.lock(1, "UPDATE WAIT a");
    assert_eq!(
        db.run(1, 0, &format!("prepare 0 0 LOG 0 {operations}")),
        "nil"
    );
    db
}

#[test]
fn a_commit_that_is_applied_late_is_seen_in_timestamp_order() {
    let mut db = prepared("DEL a PUT c 3");
    db.write(&format!("PUT b 2 AT {}", at(8)));
    assert_eq!(
        ["a", "b"].map(|key| db.run(2, at(6), &format!("get 0 {key}"))),
        ["PENDING", "[1]"]
    );
    db.run(1, 0, &format!("finish {}", at(4)));
    assert_eq!(
        [2, 6, 10].map(|offset| db.run(2, at(offset), "get 0 a b c")),
        ["[1 1 nil]", "[nil 1 3]", "[nil 2 3]"]
    );
    db.0.restart();
    assert_eq!(
        [6, 10].map(|offset| db.run(2, at(offset), "get 0 b")),
        ["ABORTED", "[2]"]
    );
}

#[test]
fn a_failed_write_keeps_prepared_transactions_and_their_locks() {
    let mut db = prepared("PUT a 2");
    let too_large = format!("PUT z {} ", "x".repeat(VALUE_BYTES_MAX)).repeat(9);
    assert_eq!(
        db.run(2, 0, &format!("commit BLOCK 0 0 0 {too_large}")),
        "TOOLARGE"
    );
    assert_eq!(
        [db.run(2, 0, "get 0 a"), db.lock(2, "UPDATE WAIT b")],
        ["PENDING", "PENDING"]
    );
    db.run(1, 0, &format!("finish {}", at(4)));
    assert_eq!(db.lock(2, "UPDATE WAIT a"), "[[2 0]]");
}

#[test]
fn a_late_lock_request_cannot_revive_an_aborted_transaction() {
    let mut db = Database::new();
    db.lock(1, "UPDATE WAIT a");
    assert_eq!(
        ["resolve 0", "resolve 1"].map(|request| db.run(1, 0, request)),
        ["nil", "0"]
    );
    db.lock(1, "UPDATE WAIT a");
    assert_eq!(db.run(1, 0, "prepare 0 0 MARK 0 PUT a 2"), "ABORTED");
}

#[test]
fn the_ledger_counts_each_commit_once() {
    let mut db = prepared("PUT a 2 COUNTED");
    db.0.restart();
    assert_eq!(db.run(1, 0, "sweep LEDGER"), "[[0 0 0 1]]");
    for _ in 0..2 {
        db.run(1, 0, &format!("finish {}", at(4)));
    }
    assert_eq!(db.run(1, 0, "sweep LEDGER"), "[[0 0 1 0]]");
    // As store 1, it is the primary of a commit with stores 0 and 2.
    db.lock(2, "UPDATE WAIT a");
    db.run(2, 0, "prepare 0 1 MARK 0 PUT a 3 COUNTED");
    db.run(
        2,
        0,
        &format!("prepare 0 1 DECIDE {} 3 0 1 2 0 PUT a 3 COUNTED", at(6)),
    );
    db.run(2, 0, &format!("finish {}", at(6)));
    db.0.restart();
    assert_eq!(db.run(1, 0, "sweep LEDGER 2 0 5"), "[[0 1 1 0] [2 1 5 0]]");
    let (_, store) = db.0.stores().iter().next().unwrap();
    assert_eq!(
        store.row(b"n\0\0\0\0\0\0\0\x02"),
        Some(&b"\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x05"[..])
    );
}

#[test]
fn the_ledger_leaves_out_aborted_and_uncounted_commits() {
    for (operations, outcome) in [("PUT a 2 COUNTED", 0), ("PUT a 2", at(4))] {
        let mut db = prepared(operations);
        db.run(1, 0, &format!("finish {outcome}"));
        assert_eq!(db.run(1, 0, "sweep LEDGER"), "[]");
    }
}

#[test]
fn random_steps_keep_the_follower_in_step() {
    let starts = "lock BLOCK 0 0 0,stage 0 0,commit BLOCK 0 0 0,prepare 0 0 MARK 0,prepare 0 0 \
        LOG,prepare 0 0 DECIDE @ 1 1 0,prepare,finish,resolve,validate 0 @,sweep,sweep \
        LEDGER,stores BLOCK 0,clock,clock START,scan 0 a z 0,changes a z 1,renew 0 \
        TIMESTAMP,release,waits";
    let parts = "0,1,@,9223372036854775807,\"\",PUT a 1,DEL a,READ a z,HOLD a z,HOLD z \
        a,CATALOG,COUNTED,AT @,UPDATE ROWSKIP a,RESERVE,NEXT";
    let [starts, parts] = [starts, parts].map(|list| Vec::from_iter(list.split(',')));
    let mut rng = Rng::new(3);
    for _ in 0..50 {
        let mut db = Database::new();
        for _ in 0..400 {
            let rest = Vec::from_iter((0..rng.below(3)).map(|_| rng.pick(&parts))).join(" ");
            let request = format!("{} {rest}", rng.pick(&starts))
                .replace('@', &at(rng.below(20) as u64).to_string());
            db.run(rng.below(3) as u64, rng.pick(&[0, 0, 2, at(10)]), &request);
        }
        db.0.restart();
        (0..3).for_each(|node| _ = db.run(node, 0, "finish 0"));
        assert!(db.run(1, 0, "sweep ").starts_with("[[] "));
    }
}
