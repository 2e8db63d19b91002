//! Which blocked requests wake, and in which order they get their locks.

use crate::tests::{Database, line, result};

/// Makes the transactions of these nodes wait for key `a`.
fn queue(db: &mut Database, nodes: std::ops::Range<u64>) -> Vec<u64> {
    nodes
        .map(|node| db.wait_for(node, "UPDATE ROWWAIT a"))
        .collect()
}

#[test]
fn table_lock_modes_conflict_as_in_postgresql() {
    let conflicts = [
        ("KEYSHARE", ".......x"),
        ("ROWSHARE", "......xx"),
        ("ROWEXCLUSIVE", "....xxxx"),
        ("NOKEYUPDATE", "...xxxxx"),
        ("SHARE", "..xx.xxx"),
        ("SHAREROWEXCLUSIVE", "..xxxxxx"),
        ("EXCLUSIVE", ".xxxxxxx"),
        ("UPDATE", "xxxxxxxx"),
    ];
    for (held, expected) in conflicts {
        let found = conflicts.map(|(wanted, _)| {
            let mut db = Database::new();
            db.lock(1, &format!("{held} WAIT a"));
            match &*db.lock(2, &format!("{wanted} NOWAIT a")) {
                "NOWAIT" => "x",
                _ => ".",
            }
        });
        assert_eq!(found.concat(), expected, "{held}");
    }
}

#[test]
fn a_stronger_mode_does_not_stand_for_one_with_other_conflicts() {
    let mut db = Database::new();
    db.lock(1, "SHARE WAIT a NOKEYUPDATE WAIT b");
    db.lock(1, "ROWEXCLUSIVE WAIT a SHARE WAIT b");
    assert_eq!(db.lock(2, "SHARE NOWAIT a"), "NOWAIT");
    assert_eq!(db.lock(2, "ROWEXCLUSIVE NOWAIT b"), "NOWAIT");
}

#[test]
fn unrelated_commits_and_releases_wake_no_request() {
    let mut db = Database::new();
    db.lock(1, "UPDATE WAIT a");
    queue(&mut db, 10..30);
    db.write("PUT c 1");
    db.lock(2, "UPDATE WAIT b");
    db.run(2, 0, "release 0");
    assert_eq!(db.0.reruns(), 0);
}

#[test]
fn a_release_wakes_only_the_head_of_the_queue() {
    let mut db = Database::new();
    db.lock(9, "UPDATE WAIT a");
    let waiters = queue(&mut db, 10..30);
    for (holder, next) in (9..).zip(&waiters) {
        db.run(holder, 0, "commit BLOCK 0 1 0 PUT a 2");
        assert_eq!(result(&db.0.reply(*next).unwrap()), "[[2 1]]");
    }
    assert_eq!(db.0.reruns(), 20);
}

#[test]
fn a_waiter_that_leaves_without_the_lock_wakes_the_next() {
    let mut db = Database::new();
    db.lock(1, "UPDATE WAIT a");
    let waiters = queue(&mut db, 10..14);
    db.0.cancel(waiters[1]);
    db.run(1, 0, "commit BLOCK 0 1 0 DEL a TRACKED");
    for waiter in [waiters[0], waiters[2], waiters[3]] {
        assert_eq!(result(&db.0.reply(waiter).unwrap()), "[[nil 1]]");
    }
}

#[test]
fn waiters_follow_a_row_to_its_new_key() {
    let mut db = Database::new();
    db.lock(1, "UPDATE WAIT a");
    let waiters = queue(&mut db, 10..12);
    db.run(1, 0, "commit BLOCK 0 1 0 DEL a PUT c 1 MOVE a c TRACKED");
    assert_eq!(result(&db.0.reply(waiters[0]).unwrap()), "[[1 1 c]]");
    db.run(10, 0, "release 0");
    assert_eq!(result(&db.0.reply(waiters[1]).unwrap()), "[[1 1 c]]");
}

#[test]
fn only_a_row_lock_joins_compatible_holders_ahead_of_the_queue() {
    let mut db = Database::new();
    db.lock(1, "KEYSHARE WAIT a");
    queue(&mut db, 10..11);
    assert_eq!(db.lock(2, "KEYSHARE REFERENCE a"), "[[1 0]]");
    assert_eq!(db.lock(3, "NOKEYUPDATE ROWWAIT a"), "[[1 0]]");
    assert_eq!(db.lock(4, "KEYSHARE NOWAIT a"), "NOWAIT");
}

#[test]
fn a_request_that_waits_for_a_prepared_commit_wakes_only_when_that_ends() {
    let mut db = Database::new();
    db.lock(1, "UPDATE WAIT a");
    db.run(1, 0, "prepare 0 1 LOG 0 PUT a 2");
    let lock = db.wait_for(2, "UPDATE WAIT a");
    let sync = db.0.start(&line(1, 0, "sync BLOCK 0"));
    db.write("PUT c 1");
    assert_eq!(db.0.reruns(), 0);
    db.run(1, 0, "finish 0");
    assert!(db.0.reply(lock).is_some() && db.0.reply(sync).is_some());
}

#[test]
fn a_queue_is_scanned_without_its_deleted_keys() {
    let mut db = Database::new();
    for operation in ["PUT q# 1", "DEL q#"] {
        let keys = (1000..2000).map(|number| operation.replace('#', &number.to_string()));
        db.write(&Vec::from_iter(keys).join(" "));
    }
    db.write("PUT q2000 1 PUT q2001 1");
    db.write("DEL q2000 PUT c 1");
    // The page would end early if the scan had visited the deleted keys.
    assert!(db.run(1, 5, "scan 0 q r 0 1").ends_with(" q2000]"));
    assert!(db.run(1, 5, "scan 0 q r 1 3").ends_with(" nil]"));
}
