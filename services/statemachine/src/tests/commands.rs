//! The commands, on a simulated clock and with a follower that replays every effect.

use crate::limits::DAY_MS;
use crate::{EXAMPLE, SERVICE};
use serde_json::{Value as Json, json};
use store::KeyRange;
use store::testing::{Harness, Rng};

const TIMEOUT_MS: u64 = 15 * 60_000;
const PAY: &str = r#"PAY PAYLOAD {"amount":5000}"#;

struct Server(Harness);

impl Server {
    /// Has the machine `order` at offset 2 and its instance `a` at offset 3.
    fn new() -> Server {
        let mut server = Server(Harness::new(&SERVICE));
        server.define("1", EXAMPLE);
        server.ok(r#"CREATE order ID a CTX {"total":10}"#);
        server
    }

    fn define(&mut self, version: &str, text: &str) {
        self.0
            .call(&["SM.DEFINE", "order", version, text].map(str::as_bytes))
            .unwrap();
    }

    fn ok(&mut self, line: &str) -> Json {
        let reply = self.0.run(&format!("SM.{line}"));
        reply.parse().unwrap_or_else(|_| panic!("{line}: {reply}"))
    }

    /// Also checks that nothing changed.
    fn fails(&mut self, line: &str, expected: &str) {
        let before = self.0.stores().digest(|_| true);
        let reply = self.0.run(&format!("SM.{line}"));
        assert!(reply.starts_with(expected), "{line:.80}: {reply:.200}");
        assert_eq!(self.0.stores().digest(|_| true), before);
    }

    fn column(&mut self, line: &str, list: &str, pointer: &str) -> Json {
        self.ok(line)[list]
            .as_array()
            .unwrap()
            .iter()
            .map(|item| item.pointer(pointer).cloned().unwrap_or_default())
            .collect()
    }
}

#[test]
fn versions_are_immutable_and_have_rstmdb_checksums() {
    let mut server = Server::new();
    let text = r#"{"initial":"a","states":["a"],"transitions":[]}"#;
    assert_eq!(
        server.ok(&format!("DEFINE m 0 {text}"))["stored_checksum"],
        "6b16bc3e"
    );
    assert_eq!(server.ok(&format!("DEFINE m 0 {text}"))["created"], false);
    server.fails(&format!("DEFINE order 1 {text}"), "MACHINE_VERSION_EXISTS");
    server.ok("CONFIG MAXVERSIONS 1");
    server.fails(
        &format!("DEFINE m 1 {text}"),
        "MACHINE_VERSION_LIMIT_EXCEEDED",
    );
    assert_eq!(
        server.ok("MACHINES AFTER m")["items"],
        json!([{"machine": "order", "versions": [1], "instances": 1}])
    );
}

#[test]
fn alternatives_are_tried_in_order() {
    let mut server = Server::new();
    server.ok(r#"CREATE order ID b CTX {"total":2000}"#);
    server.fails(
        r#"APPLY a PAY PAYLOAD {"amount":9,"total":1}"#,
        "GUARD_FAILED",
    );
    server.fails("APPLY a SHIP", "INVALID_TRANSITION");
    server.fails("APPLY a CANCEL IFSTATE paid", "CONFLICT");
    server.fails("APPLY a CANCEL IFOFFSET 4", "CONFLICT");
    assert_eq!(
        server.ok(&format!("APPLY a {PAY} IFSTATE created IFOFFSET 3"))["ctx"],
        json!({"total": 10, "amount": 5000})
    );
    server.ok(&format!("APPLY b {PAY}"));
    assert_eq!(
        server.ok("COUNTS order"),
        json!({"total": 2, "states": {"paid": 1, "review": 1}})
    );
}

#[test]
fn contexts_keep_their_digits_and_limits() {
    let mut server = Server::new();
    server.fails(
        "APPLY a CANCEL PAYLOAD {",
        "BAD_REQUEST the payload is not valid JSON",
    );
    server.fails(
        &format!("CREATE order CTX {}{}", "[".repeat(65), "]".repeat(65)),
        "BAD_REQUEST the context is nested",
    );
    server.fails("CREATE order ID b ID c", "BAD_REQUEST ID is given twice");
    server.fails("CREATE order ID b\0", "BAD_REQUEST ID must have");
    server.ok(&format!(
        r#"CREATE order ID big CTX {{"x":"{}"}}"#,
        "x".repeat(1_000_000)
    ));
    server.fails(
        &format!(
            r#"APPLY big CANCEL PAYLOAD {{"y":"{}"}}"#,
            "y".repeat(50_000)
        ),
        "BAD_REQUEST the context would exceed",
    );
    let payload = r#"{ "n": [1.10, 123456789012345678901234], "s": "\" \\" }"#;
    let reply = server
        .0
        .call(&["SM.APPLY", "a", "CANCEL", "PAYLOAD", payload].map(str::as_bytes))
        .unwrap()
        .to_string();
    assert!(
        reply.contains(r#"{"n":[1.10,123456789012345678901234],"s":"\" \\","total":10}"#),
        "{reply}"
    );
}

#[test]
fn idempotency_keys_survive_restart_and_expire() {
    let mut server = Server::new();
    for (first, same, different) in [
        (
            r#"CREATE order KEY k CTX {"a":1,"b":2}"#,
            r#"CREATE order CTX {"b":2,"a":1} KEY k"#,
            "CREATE order ID c KEY k",
        ),
        (
            "APPLY a CANCEL KEY k",
            "APPLY a CANCEL KEY k PAYLOAD null",
            "APPLY a SHIP KEY k",
        ),
        (
            "MIGRATE a 1 KEY k",
            "MIGRATE a 1 KEY k",
            "MIGRATE a 2 KEY k",
        ),
        (
            "DELETE a KEY k",
            "DELETE a KEY k",
            "DELETE a KEY k IFSTATE paid",
        ),
    ] {
        let mut reply = server.ok(first);
        reply["replayed"] = true.into();
        server.0.restart();
        assert_eq!(server.ok(same), reply);
        server.fails(different, "CONFLICT idempotency key");
    }
    server.ok("CREATE order ID a");
    server.ok("DELETE a KEY k");
    assert_eq!(server.ok("GET a")["state"], "created");
    server.0.advance(DAY_MS);
    server.ok("CREATE order ID c KEY k");
}

#[test]
fn batches_are_atomic_and_give_each_change_an_offset() {
    let mut server = Server::new();
    let batch = format!(
        "BATCH 7 APPLY a {PAY} KEY k 2 GET a 3 APPLY a SHIP 4 CREATE order ID b 2 DELETE b"
    );
    server.fails(
        &format!("{batch} 3 APPLY a SHIP"),
        "INVALID_TRANSITION atomic batch failed at ops[5]",
    );
    server.fails(&format!("{batch} 1 FLUSH"), "BAD_REQUEST");
    server.fails(
        &format!("BATCH {}", "2 GET a ".repeat(101)),
        "BAD_REQUEST a batch has at most",
    );
    assert_eq!(
        server.column(&batch, "results", "/result/wal_offset"),
        json!([4, null, 5, 6, 7])
    );
    server.0.restart();
    assert_eq!(
        server.column("WATCH FROM 0", "events", "/to_state"),
        json!(["paid", "shipped"])
    );
    assert_eq!(server.ok("GET a OFFSET 4")["state"], "paid");
}

#[test]
fn batches_declare_every_key() {
    let batch = SERVICE
        .commands
        .iter()
        .find(|command| command.name == "sm.batch")
        .unwrap();
    let args: Vec<_> = "3 APPLY a E 4 CREATE m ID b 1 LIST"
        .split(' ')
        .map(str::as_bytes)
        .collect();
    let ranges: Vec<_> = batch
        .accesses(&args)
        .into_iter()
        .map(|(range, _)| range)
        .collect();
    assert_eq!(
        ranges,
        [KeyRange::key(b"a"), KeyRange::key(b"b"), KeyRange::ALL]
    );
}

#[test]
fn timeouts_fire_once_and_retention_frees_the_instance() {
    let mut server = Server::new();
    server.ok(r#"CREATE order ID b CTX {"total":1}"#);
    server.0.advance(TIMEOUT_MS - 1);
    server.ok(&format!("APPLY b {PAY}"));
    assert_eq!(server.ok("GET a")["timeout_at"], server.0.now() + 1);
    server.0.restart_after(DAY_MS);
    server.0.restart();
    assert_eq!(
        server.column("HISTORY a", "records", "/entry/timeout"),
        json!([null, true])
    );
    assert_eq!(
        server.ok("GET a")["expires_at"],
        server.0.now() + 30 * DAY_MS
    );
    server.0.advance(30 * DAY_MS);
    server.fails("GET a", "INSTANCE_NOT_FOUND");
    server.0.advance(DAY_MS);
    assert_eq!(
        server.column("LIST", "instances", "/state"),
        json!(["paid"])
    );
    let stats = server.0.stores().iter().next().unwrap().1.stats();
    assert_eq!((stats.keys, stats.rows, stats.deadlines), (2, 4, 0));
}

#[test]
fn migration_checks_the_state_and_moves_the_deadline() {
    let mut server = Server::new();
    server.define("2", &EXAMPLE.replace("15m", "30m"));
    server.define("3", &EXAMPLE.replace("created", "new"));
    server.0.advance(1000);
    server.ok("MIGRATE a 2");
    assert_eq!(
        server.ok("GET a")["timeout_at"],
        Harness::START_MS + 2 * TIMEOUT_MS
    );
    server.fails(
        "MIGRATE a 3",
        "INVALID_TRANSITION version 3 has no state 'created'",
    );
    server.fails("MIGRATE a 4", "MACHINE_NOT_FOUND");
    server.ok(r#"MIGRATE a 3 STATE new PAYLOAD {"total":2000}"#);
    assert_eq!(server.ok(&format!("APPLY a {PAY}"))["to_state"], "review");
    assert_eq!(
        server.column("HISTORY a", "records", "/entry/version"),
        json!([1, 2, 3, 3])
    );
}

#[test]
fn history_survives_raised_offsets() {
    let mut server = Server::new();
    server
        .0
        .stores()
        .counter_floor()
        .store(1 << 50, std::sync::atomic::Ordering::SeqCst);
    server.ok(&format!("APPLY a {PAY}"));
    server.0.restart();
    let raised = (1_u64 << 50) + 1;
    assert_eq!(
        server.column("LOG", "records", "/offset"),
        json!([2, 3, raised])
    );
    assert_eq!(
        server.column("HISTORY a", "records", "/offset"),
        json!([3, raised])
    );
    assert_eq!(
        server.column("WATCH FROM 4", "events", "/event"),
        json!(["PAY"])
    );
    assert_eq!(server.ok("GET a OFFSET 3")["state"], "created");
    for line in [
        "GET a OFFSET 4",
        "WATCH FROM 5",
        "WATCH ID a FROM 5",
        "LOG FROM 5",
    ] {
        server.fails(line, "COMPACTED");
    }
}

#[test]
fn history_is_readable_until_compacted() {
    let mut server = Server::new();
    server.ok("CREATE order ID idle");
    for event in [PAY, "SHIP", "DELIVER"] {
        server.0.advance(10);
        server.ok(&format!("APPLY a {event}"));
    }
    let at_time = format!("GET a TIME {}", Harness::START_MS + 19);
    assert_eq!(server.ok(&at_time)["state"], "paid");
    server.fails("GET a OFFSET 2", "INSTANCE_NOT_FOUND");
    server.fails("WATCH FROM 9", "BAD_REQUEST offset 9 is in the future");
    assert_eq!(server.ok("HISTORY a LIMIT 1")["next_offset"], 5);
    server.ok("CONFIG HISTORY 1");
    server.0.restart();
    for line in [
        &at_time,
        "GET a OFFSET 5",
        "WATCH FROM 5",
        "WATCH ID a FROM 5",
        "LOG FROM 5",
        "HISTORY a FROM 5",
    ] {
        server.fails(line, "COMPACTED");
    }
    assert_eq!(server.column("LOG", "records", "/offset"), json!([6, 7]));
    assert_eq!(server.ok("GET idle OFFSET 4")["state"], "created");
    server.ok("APPLY idle CANCEL");
    assert_eq!(
        server.column("WATCH ID idle FROM 5", "events", "/event"),
        json!(["CANCEL"])
    );
}

#[test]
fn a_blocked_watch_waits_for_a_matching_event() {
    let mut server = Server::new();
    let watch = server
        .0
        .start("SM.WATCH BLOCK 0 EVENT SHIP EVENT CANCEL MACHINE order NOCTX");
    server.ok(&format!("APPLY a {PAY}"));
    assert_eq!(server.0.reply(watch), None);
    server.ok("APPLY a SHIP");
    assert!(
        server
            .0
            .reply(watch)
            .unwrap()
            .ends_with(r#""to_state":"shipped","payload":null}],"next_offset":6}"#)
    );
}

#[test]
fn import_is_repeatable_and_flush_is_opt_in() {
    let mut server = Server::new();
    assert_eq!(
        server.ok("IMPORT b order 1 paid null CREATED 5")["imported"],
        true
    );
    assert_eq!(
        server.ok("IMPORT b order 1 paid null CREATED 5")["imported"],
        false
    );
    server.fails("IMPORT b order 1 shipped null", "INSTANCE_EXISTS");
    server.fails("IMPORT c order 1 lost null", "INVALID_TRANSITION");
    server.fails("FLUSH", "BAD_REQUEST flushing is disabled");
    server.ok("CONFIG ALLOWFLUSH 1");
    assert_eq!(
        server.ok("FLUSH"),
        json!({"flushed": true, "instances_removed": 2, "machines_removed": 1})
    );
    server.define("1", &EXAMPLE.replace("created", "new"));
    assert_eq!(server.ok("CREATE order ID a")["state"], "new");
}

#[test]
fn indexes_match_the_instances_after_random_batches() {
    let mut server = Server::new();
    let mut rng = Rng::new(3);
    let ids = ["a", "ab", "b", "c", "d"];
    let operations = [
        "4 CREATE order ID @",
        "2 DELETE @",
        "3 APPLY @ CANCEL",
        "3 APPLY @ SHIP",
        "5 MIGRATE @ 1 STATE paid",
    ];
    server.ok("CONFIG HISTORY 5 KEYTTL 100");
    for _ in 0..500 {
        let batch: Vec<_> = (0..=rng.below(3))
            .map(|_| rng.pick(&operations).replace('@', rng.pick(&ids)))
            .collect();
        server.0.run(&format!("SM.BATCH {}", batch.join(" ")));
        server.0.advance(rng.pick(&[0, 0, 0, TIMEOUT_MS]));
        let state = rng.pick(&["created", "paid", "cancelled"]);
        let matching: Vec<_> = ids
            .into_iter()
            .filter(|id| {
                server
                    .0
                    .run(&format!("SM.GET {id}"))
                    .contains(&format!("\"{state}\""))
            })
            .collect();
        assert_eq!(
            server.column(&format!("LIST STATE {state}"), "instances", "/id"),
            json!(matching)
        );
        assert_eq!(
            server.ok("COUNTS order")["states"][state]
                .as_u64()
                .unwrap_or(0),
            matching.len() as u64
        );
        let page = server.ok(&format!("LIST MACHINE order STATE {state} SKIP 1 LIMIT 1"));
        assert_eq!(
            json!([page["instances"][0]["id"], page["has_more"]]),
            json!([matching.get(1), matching.len() > 2])
        );
    }
}

/// A change to these bytes needs a new disk format version.
#[test]
fn stored_keys_and_records_are_stable() {
    let mut server = Server::new();
    server.ok(&format!("APPLY a {PAY} EVENTID e KEY k"));
    server.ok("CONFIG KEYTTL 1000");
    let (_, store) = server.0.stores().iter().next().unwrap();
    let instance = store.get(b"ia").unwrap();
    let pairs = store
        .rows(&KeyRange::ALL)
        .chain([(instance.key, instance.value)]);
    let bytes: Vec<u8> = pairs
        .flat_map(|(key, value)| [key, value].concat())
        .collect();
    assert_eq!(
        crate::machines::checksum(&bytes),
        "dd2815ca",
        "{}",
        bytes.escape_ascii()
    );
}
