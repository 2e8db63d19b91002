//! Which histories the linearizability checker accepts and rejects.

use simulation::history::{Operation, State, apply, explain};
use simulation::replica_set::linearizability::{self, Outcome};

fn operation(called: u64, returned: u64, line: &str, reply: &str) -> Operation {
    Operation {
        called,
        returned,
        db: 0,
        words: line.split(' ').map(str::to_owned).collect(),
        reply: reply.to_owned(),
    }
}

#[test]
fn only_overlapping_operations_can_be_reordered() {
    let overlap = [
        operation(0, 10, "SET a 1", "+OK"),
        operation(5, 15, "GET a", "nil"),
    ];
    assert!(explain(&overlap).is_some());
    let apart = [
        operation(0, 4, "SET a 1", "+OK"),
        operation(5, 15, "GET a", "nil"),
    ];
    assert!(
        explain(&apart).is_none(),
        "a read after a write must see it"
    );
}

#[test]
fn detects_a_torn_multi_key_write() {
    let torn = [
        operation(0, 10, "MSET a 1 b 1", "+OK"),
        operation(2, 8, "MGET a b", "[\"1\" nil]"),
    ];
    assert!(explain(&torn).is_none());
    let whole = [
        operation(0, 10, "MSET a 1 b 1", "+OK"),
        operation(2, 8, "MGET a b", "[\"1\" \"1\"]"),
    ];
    assert!(explain(&whole).is_some());
}

#[test]
fn detects_a_write_interleaved_with_a_flush() {
    let flushed = |seen| {
        let read = operation(11, 12, "MGET a b", seen);
        [
            operation(0, 10, "MSET a 1 b 1", "+OK"),
            operation(0, 10, "FLUSHALL", "+OK"),
            read,
        ]
    };
    assert!(explain(&flushed("[\"1\" nil]")).is_none());
    assert!(explain(&flushed("[nil nil]")).is_some());
    assert!(explain(&flushed("[\"1\" \"1\"]")).is_some());
}

#[test]
fn swapdb_exchanges_databases() {
    let mut state = State::new();
    let mut ask = |db, line: &str| {
        apply(
            &mut state,
            db,
            &line.split(' ').map(str::to_owned).collect::<Vec<_>>(),
        )
    };
    ask(0, "SET a 0");
    ask(1, "SET a 1");
    ask(2, "SWAPDB 0 1");
    assert_eq!([ask(0, "GET a"), ask(1, "GET a")], ["\"1\"", "\"0\""]);
    ask(0, "FLUSHDB");
    assert_eq!([ask(0, "GET a"), ask(1, "GET a")], ["nil", "\"0\""]);
}

#[test]
fn detects_a_stale_read() {
    let back = [
        operation(0, 20, "SET a 1", "+OK"),
        operation(1, 3, "GET a", "\"1\""),
        operation(4, 6, "GET a", "nil"),
    ];
    assert!(explain(&back).is_none());
}

/// Checks commands that were all in flight together when their connections closed.
fn check_unanswered(lines: &[String], states_max: usize) -> Result<(), String> {
    let unanswered = |(line, called): (&String, u64)| linearizability::Operation {
        node: 0,
        called,
        returned: called + lines.len() as u64,
        time_ms: 0,
        db: 0,
        args: line.split(' ').map(str::to_owned).collect(),
        outcome: Outcome::Unknown,
    };
    let operations: Vec<_> = lines.iter().zip(0..).map(unanswered).collect();
    linearizability::check(&operations.iter().collect::<Vec<_>>(), states_max)
}

#[test]
fn states_of_independent_counters_do_not_multiply() {
    let increments: Vec<_> = (0..20).map(|counter| format!("INCR c{counter}")).collect();
    assert_eq!(check_unanswered(&increments, 10), Ok(()));
}

#[test]
fn too_ambiguous_a_history_fails_at_the_state_limit() {
    let appends: Vec<_> = (0..5).map(|suffix| format!("APPEND k {suffix}")).collect();
    assert_eq!(check_unanswered(&appends, 1000), Ok(()));
    let error = check_unanswered(&appends, 10).unwrap_err();
    assert!(error.starts_with("too many possible states"), "{error}");
}
