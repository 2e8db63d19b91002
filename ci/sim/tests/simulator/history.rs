//! Which histories the linearizability checker accepts and rejects.

use simulation::history::{Operation, State, apply, explain};

fn operation(called: u64, returned: u64, line: &str, reply: &str) -> Operation {
    Operation { called, returned, db: 0, words: line.split(' ').map(str::to_owned).collect(), reply: reply.to_owned() }
}

#[test]
fn only_overlapping_operations_can_be_reordered() {
    let overlap = [operation(0, 10, "SET a 1", "+OK"), operation(5, 15, "GET a", "nil")];
    assert!(explain(&overlap).is_some());
    let apart = [operation(0, 4, "SET a 1", "+OK"), operation(5, 15, "GET a", "nil")];
    assert!(explain(&apart).is_none(), "a read after a write must see it");
}

#[test]
fn detects_a_torn_multi_key_write() {
    let torn = [operation(0, 10, "MSET a 1 b 1", "+OK"), operation(2, 8, "MGET a b", "[\"1\" nil]")];
    assert!(explain(&torn).is_none());
    let whole = [operation(0, 10, "MSET a 1 b 1", "+OK"), operation(2, 8, "MGET a b", "[\"1\" \"1\"]")];
    assert!(explain(&whole).is_some());
}

#[test]
fn detects_a_write_interleaved_with_a_flush() {
    let flushed = |seen| {
        let read = operation(11, 12, "MGET a b", seen);
        [operation(0, 10, "MSET a 1 b 1", "+OK"), operation(0, 10, "FLUSHALL", "+OK"), read]
    };
    assert!(explain(&flushed("[\"1\" nil]")).is_none());
    assert!(explain(&flushed("[nil nil]")).is_some());
    assert!(explain(&flushed("[\"1\" \"1\"]")).is_some());
}

#[test]
fn swapdb_exchanges_databases() {
    let mut state = State::new();
    let mut ask = |db, line: &str| apply(&mut state, db, &line.split(' ').map(str::to_owned).collect::<Vec<_>>());
    ask(0, "SET a 0");
    ask(1, "SET a 1");
    ask(2, "SWAPDB 0 1");
    assert_eq!([ask(0, "GET a"), ask(1, "GET a")], ["\"1\"", "\"0\""]);
    ask(0, "FLUSHDB");
    assert_eq!([ask(0, "GET a"), ask(1, "GET a")], ["nil", "\"0\""]);
}

#[test]
fn detects_a_stale_read() {
    let back = [operation(0, 20, "SET a 1", "+OK"), operation(1, 3, "GET a", "\"1\""), operation(4, 6, "GET a", "nil")];
    assert!(explain(&back).is_none());
}
