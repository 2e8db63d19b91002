//! `SQL.RUN`, through the store's test harness.

use crate::tests::Database;
use store::testing::Rng;

const SERIAL: &str = "1 1 1 100 0";

/// Table `t` has rows 1 and 2, and index `i` an entry for each.
fn indexed() -> Database {
    let mut db = Database::new();
    db.write("PUT t1 one PUT t2 two PUT ix 1 PUT iy 2");
    db
}

impl Database {
    /// The result, without the lengths within its pages.
    fn program(&mut self, node: u64, steps: &str) -> String {
        let reply = self.run(node, 0, &format!("run 0 0 {steps}"));
        reply.replace("\0\0\0", ",").replace(char::is_control, "")
    }

    fn is_free(&mut self, key: &str) -> bool {
        let is_granted = self.lock(8, &format!("UPDATE NOWAIT {key}")) != "NOWAIT";
        self.run(8, 0, "release 0");
        is_granted
    }

    fn last_value(&mut self) -> String {
        self.run(9, 0, "sequence s GET")
    }
}

#[test]
fn entries_are_followed_to_their_rows_and_those_are_locked() {
    let mut db = indexed();
    assert_eq!(
        db.program(1, "SCAN i j 0 64 FOLLOW t LOCK UPDATE"),
        "[1 [] [,ix,1,iy,2 nil] [,t1,one,t2,two nil]]"
    );
    assert_eq!(
        ["t1", "t2", "ix"].map(|key| db.is_free(key)),
        [false, false, true]
    );
}

#[test]
fn a_conflict_leaves_the_reads_and_takes_no_row_lock() {
    let mut db = indexed();
    db.lock(2, "SHARE WAIT t2");
    assert_eq!(
        db.program(1, "GUARD ROWEXCLUSIVE a GET ix GET iy FOLLOW t LOCK UPDATE"),
        "[0 [] [,ix,1 nil] [,iy,2 nil] [,t1,one,t2,two nil]]"
    );
    assert_eq!(["t1", "a"].map(|key| db.is_free(key)), [true, false]);
}

#[test]
fn a_row_that_changed_after_the_snapshot_is_not_locked() {
    let mut db = indexed();
    let snapshot = db.0.stores().iter().next().unwrap().1.revision();
    db.write("PUT t1 new");
    let reply = db.run(1, snapshot, "run 0 0 GET t1 LOCK UPDATE");
    assert!(reply.starts_with("[0 ") && reply.contains("one"), "{reply}");
    assert!(db.is_free("t1"));
}

#[test]
fn an_insert_takes_effect_only_if_every_step_holds() {
    let insert = |catalog, value, key, parent| {
        format!(
            "CATALOG {catalog} GUARD ROWEXCLUSIVE a NEXT s {value} {SERIAL} 1 ABSENT {key} \
             PRESENT {parent} t COMMIT 0 PUT {key} new"
        )
    };
    for (held, program, expected) in [
        ("", insert(7, 1, "t3", "ix"), "nil"),
        ("UPDATE WAIT a", insert(0, 1, "t3", "ix"), "nil"),
        ("", insert(0, 2, "t3", "ix"), "[0 [1]]"),
        ("", insert(0, 1, "t2", "ix"), "[0 [1]]"),
        ("NOKEYUPDATE NEW t3", insert(0, 1, "t3", "ix"), "[0 [1]]"),
        ("", insert(0, 1, "t3", "iz"), "[0 [1]]"),
        ("UPDATE WAIT ix", insert(0, 1, "t3", "ix"), "[0 [1]]"),
        ("UPDATE WAIT t1", insert(0, 1, "t3", "ix"), "[0 [1]]"),
    ] {
        let mut db = indexed();
        if !held.is_empty() {
            db.lock(2, held);
        }
        let digest = db.0.stores().digest(|_| true);
        assert_eq!(db.program(1, &program), expected, "{held}: {program}");
        assert_eq!(db.0.stores().digest(|_| true), digest, "{held}: {program}");
    }

    let mut db = indexed();
    db.lock(2, "NOKEYUPDATE WAIT t1");
    assert_eq!(db.program(1, &insert(0, 1, "t3", "ix")), "0");
    assert_eq!(db.run(9, 0, "get 0 t3"), "[new]");
    assert_eq!(db.last_value(), "[1 1]");
    assert!(db.is_free("a") && db.is_free("t3"));
}

#[test]
fn a_sequence_advances_through_the_steps_of_one_program() {
    let mut db = indexed();
    let twice = format!("NEXT s ANY {SERIAL} 3 NEXT s 4 {SERIAL} 2");
    assert_eq!(db.program(1, &twice), "[1 [1 4]]");
    assert_eq!(db.program(1, &format!("NEXT s ANY {SERIAL} 96")), "[0 []]");
    assert_eq!(db.last_value(), "[5 1]");
}

#[test]
fn a_declined_program_uses_up_no_value() {
    let mut db = indexed();
    // The request knows of no durable revision, so the row that it reads may not be durable.
    let reply = db.0.run(&format!(
        "sql.run db 1 1 0 0 0 TRY 0 0 NEXT s ANY {SERIAL} 1 PRESENT ix t"
    ));
    assert_eq!(reply, "nil");
    assert_eq!(db.last_value(), "nil");
}

#[test]
fn the_read_only_command_refuses_effects() {
    let mut db = indexed();
    for steps in ["ABSENT t3", "GET t1 LOCK SHARE", "COMMIT 0 PUT t3 x"] {
        assert_eq!(db.run(1, 0, &format!("run_ro 0 0 {steps}")), "ERR");
    }
}

#[test]
fn random_arguments_never_cost_other_transactions_their_locks() {
    let arguments = Vec::from_iter(
        "CATALOG GUARD GET SCAN FOLLOW LOCK ABSENT PRESENT NEXT COMMIT ANY PUT DEL READ HOLD \
         UPDATE SHARE 0 0 1 1 1 -1 64 t i j ix t2 t3"
            .split(' '),
    );
    let mut rng = Rng::new(1);
    let mut db = indexed();
    db.lock(2, "UPDATE WAIT b");
    for _ in 0..20_000 {
        let count = 1 + rng.below(9);
        let mut pick = |_| arguments[rng.below(arguments.len())];
        let steps = Vec::from_iter((0..count).map(&mut pick));
        db.program(1, &steps.join(" "));
    }
    assert!(!db.is_free("b"));
}
