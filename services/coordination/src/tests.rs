//! The commands, run on the in-memory harness.

mod import;
mod large;

use crate::SERVICE;
use std::collections::BTreeMap;
use store::Value;
use store::testing::{Harness, Rng};

/// Runs lines of `command => expected`. For an error, the expected text may stop after any word.
#[track_caller]
fn check(host: &mut Harness, script: &str) {
    for line in script.lines().filter(|line| !line.trim().is_empty()) {
        let (command, expected) = line.split_once(" => ").unwrap();
        let reply = host.run(command);
        assert!(
            reply == expected || reply.starts_with(&format!("{expected} ")),
            "{line}\n  got {reply}"
        );
    }
}

#[track_caller]
fn host(script: &str) -> Harness {
    let mut host = Harness::new(&SERVICE);
    check(&mut host, script);
    host
}

fn items(value: &Value) -> &[Value] {
    let Value::Array(items) = value else {
        panic!("{value} is not an array")
    };
    items
}

fn call(host: &mut Harness, line: &str) -> Vec<Value> {
    items(
        &host
            .call(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
            .unwrap(),
    )
    .to_vec()
}

#[test]
fn keys_have_revisions_and_history() {
    host(
        r#"
        KV.PUT a 1 => [2 nil]
        KV.PUT b 0 => [3 nil]
        KV.PUT a 2 PREV => [4 [a 1 2 2 1 0]]
        KV.RANGE "" PREFIX LIMIT 1 => [4 2 1 [[a 2 2 4 2 0]] nil]
        KV.RANGE a TO c SORT VALUE KEYSONLY LIMIT 1 => [4 2 1 [[b "" 3 3 1 0]] nil]
        KV.RANGE a TO c DESC => [4 2 0 [[b 0 3 3 1 0] [a 2 2 4 2 0]] nil]
        KV.RANGE a TO c MAXMOD 3 MINCREATE 3 LIMIT 1 => [4 2 0 [[b 0 3 3 1 0]] nil]
        KV.RANGE c TO a => [4 0 0 [] nil]
        KV.DEL x => [4 0 []]
        KV.DEL a TO c PREV => [5 2 [[a 2 2 4 2 0] [b 0 3 3 1 0]]]
        KV.RANGE a TO c REV 3 COUNTONLY => [5 2 0 [] nil]
        KV.HISTORY a LIMIT 1 => [5 1 [[a 1 2 2 1 0]]]
        KV.HISTORY a FROM 3 => [5 0 [[a 2 2 4 2 0]]]
        KV.GET a REV 6 => FUTUREREV
        KV.COMPACT 4 => 5
        KV.COMPACT 4 => COMPACTED 4
        KV.GET a REV 3 => COMPACTED 4
        KV.GET b REV 4 => [b 0 3 3 1 0]
        KV.PUT "" 1 => EMPTYKEY
        KV.PUT a "" KEEPVALUE => NOKEY
        KV.PUT a 1 KEEPVALUE => VALUEPROVIDED
        KV.PUT a 1 KEEPLEASE LEASE 1 => LEASEPROVIDED
        KV.PUT a 1 EX 5 => ERR unexpected argument 'EX'"#,
    );
}

#[test]
fn transactions_are_atomic_and_compare_the_initial_state() {
    let mut host = host(
        "
        KV.TXN IF CREATE a = 0 THEN PUT a 1 PUT b 2 GET a => [2 1 [[2 nil] [2 nil] [a 1 2 2 1 0]]]
        KV.TXN IF VALUE x != 1 THEN DEL a ELSE GET x => [2 0 [nil]]
        KV.TXN_RO IF MOD a TO z < 3 AND VALUE a TO z > 0 => [2 1 []]
        KV.TXN_RO IF VALUE a TO z = 2 => [2 0 []]
        KV.TXN THEN PUT a 5 TXN IF VALUE a = 1 THEN PUT c 1 ELSE PUT c 2 END GET a REV 2 => [3 1 \
         [[3 nil] [3 1 [[3 nil]]] [a 1 2 2 1 0]]]
        KV.TXN THEN DEL a PUT d 1 LEASE 9 => NOLEASE
        KV.TXN THEN DEL a GET a REV 4 => FUTUREREV
        KV.TXN ELSE PUT a 1 TXN THEN DEL a PREFIX END => DUPLICATEKEY
        KV.TXN THEN PUT a 1 PUT a 2 => DUPLICATEKEY
        KV.TXN_RO ELSE DEL a => ERR
        KV.TXN THEN TXN => ERR missing END
        KV.RANGE a => [3 1 0 [[a 5 2 3 2 0]] nil]",
    );
    check(
        &mut host,
        &format!(
            "KV.TXN THEN {}=> TOOMANYOPS\nKV.TXN {}=> TOOMANYOPS",
            "GET a ".repeat(129),
            "THEN TXN ".repeat(9999)
        ),
    );
}

#[test]
fn a_watch_returns_whole_revisions() {
    host(
        r#"
        KV.TXN THEN PUT b 1 PUT a 1 => [2 1 [[2 nil] [2 nil]]]
        KV.DEL a => [3 1 []]
        KV.WATCH "" PREFIX FROM 1 LIMIT 1 => [3 3 [[put [b 1 2 2 1 0] nil] [put [a 1 2 2 1 0] nil]]]
        KV.WATCH a FROM 1 NOPUT PREV => [3 4 [[delete [a "" 0 3 0 0] [a 1 2 2 1 0]]]]
        KV.WATCH a FROM 9 => [3 9 []]
        KV.COMPACT 3 => 3
        KV.WATCH a FROM 2 => COMPACTED 3
        KV.WATCH a FROM 3 PREV => [3 4 [[delete [a "" 0 3 0 0] nil]]]"#,
    );
}

#[test]
fn a_quiet_watch_outlives_compaction() {
    let mut host = host("KV.RETENTION REVISIONS 2 => OK");
    let woken = host.start("KV.WATCH a FROM 2 BLOCK 0");
    let idle = host.start("KV.WATCH z BLOCK 50");
    (0..10).for_each(|_| _ = host.run("KV.INCR other"));
    check(
        &mut host,
        "KV.GET other REV 8 => COMPACTED 9\nKV.PUT a 1 => [12 nil]",
    );
    assert_eq!(
        (host.reply(woken).unwrap().as_str(), host.reply(idle)),
        ("[12 13 [[put [a 1 12 12 1 0] nil]]]", None)
    );
    host.advance(50);
    assert_eq!(host.reply(idle).unwrap(), "[12 13 []]");
}

#[test]
fn history_is_compacted_by_age() {
    let mut host = host("KV.RETENTION AGE 1600 => OK\nKV.INCR a => [2 1]\nKV.INCR a => [3 2]");
    host.advance(1599);
    check(
        &mut host,
        "KV.INCR a => [4 3]\nKV.GET a REV 2 => [a 1 2 2 1 0]",
    );
    host.advance(101);
    check(&mut host, "KV.GET a REV 2 => COMPACTED 3");
}

#[test]
fn a_lease_expires_on_time_and_a_restart_extends_it() {
    let mut host = host(
        r#"
        LEASE.GRANT 100 ID -7 => [1 -7 100]
        LEASE.GRANT 100 ID -7 => LEASEEXISTS
        LEASE.GRANT 0 => LEASETTL
        KV.TXN THEN PUT a 1 LEASE -7 PUT b 1 LEASE -7 PUT c 1 LEASE -7 => [2 1 [[2 nil] [2 nil] [2 nil]]]
        KV.PUT b 2 KEEPLEASE => [3 nil]
        KV.PUT c "" KEEPVALUE => [4 nil]
        LEASE.LIST => [4 0 [-7]]"#,
    );
    host.advance(60);
    check(
        &mut host,
        "LEASE.TTL -7 KEYS => [4 40 100 [a b]]\nLEASE.RENEW -7 => [4 100]",
    );
    host.advance(100);
    host.restart_after(5000);
    host.advance(100);
    check(&mut host, "LEASE.TTL -7 => [4 0 100 []]");
    host.advance(1);
    check(
        &mut host,
        "KV.RANGE a TO z => [5 1 0 [[c 1 2 4 2 0]] nil]\nLEASE.TTL -7 => [5 -1 0 []]\n\
         LEASE.RENEW -7 => NOLEASE",
    );
}

#[test]
fn renewals_are_not_logged_and_survive_rollbacks_and_restarts() {
    let mut host = host("LEASE.GRANT 1000 ID 1 => [1 1 1000]\nKV.PUT a 1 LEASE 1 => [2 nil]");
    for _ in 0..20 {
        host.advance(900);
        let digest = host.stores().digest(|_| true);
        check(
            &mut host,
            "LEASE.RENEW 1 => [2 1000]\nKV.TXN THEN PUT b 1 PUT c 1 LEASE 9 => NOLEASE\n\
             LEASE.TTL 1 => [2 1000 1000 []]",
        );
        assert_eq!(host.stores().digest(|_| true), digest);
    }
    host.advance(10);
    host.restart();
    host.advance(900);
    check(&mut host, "LEASE.RENEW 1 => [2 1000]");
    host.advance(1000);
    check(&mut host, "KV.GET a => [a 1 2 2 1 1]");
    host.advance(1);
    check(&mut host, "KV.GET a => nil");
}

#[test]
fn leases_do_not_expire_while_their_store_is_suspended() {
    let mut stores = store::Stores::new(std::slice::from_ref(const { &SERVICE }));
    let grant = SERVICE
        .commands
        .iter()
        .find(|command| command.name == "lease.grant")
        .unwrap();
    stores
        .execute(&SERVICE, grant, 0, &[b"100"], 1000, &Default::default())
        .unwrap();
    let leases_at = |stores: &mut store::Stores, now| {
        stores.maintain(now);
        stores
            .iter()
            .map(|(_, store)| store.stats().deadlines)
            .sum::<usize>()
    };
    stores.suspend(|_| true);
    assert_eq!(leases_at(&mut stores, 5000), 1);
    stores.end_suspension();
    assert_eq!(
        [5000, 5100, 5101].map(|now| leases_at(&mut stores, now)),
        [1, 1, 0]
    );
}

#[test]
fn a_counter_floor_raises_existing_and_new_stores() {
    for script in ["", "KV.PUT a 1 => [2 nil]"] {
        let mut host = host(script);
        host.stores()
            .counter_floor()
            .store(500, std::sync::atomic::Ordering::SeqCst);
        host.run("KV.DEL none");
        let watcher = host.start("KV.WATCH m/1 BLOCK 0");
        check(
            &mut host,
            "LEASE.GRANT 100 ID 1 => [500 1 100]\nLOCK.ACQUIRE m 1 => [501 m/1 501]\n\
             KV.WATCH a FROM 4 => COMPACTED 500",
        );
        assert_eq!(
            host.reply(watcher).unwrap(),
            r#"[501 502 [[put [m/1 "" 501 501 1 1] nil]]]"#
        );
    }
}

fn raise(host: &mut Harness, floor: u64) {
    host.stores()
        .counter_floor()
        .store(floor, std::sync::atomic::Ordering::SeqCst);
    host.run("KV.DEL none");
}

#[test]
fn a_raised_store_keeps_its_history_and_refuses_the_lost_revisions() {
    let mut host =
        host("KV.RETENTION REVISIONS 4 => OK\nKV.PUT a 1 => [2 nil]\nKV.PUT a 2 => [3 nil]");
    let [current, ahead] =
        [4, 5].map(|from| host.start(&format!("KV.WATCH a FROM {from} BLOCK 0")));
    raise(&mut host, 500);
    assert!(host.reply(ahead).unwrap().starts_with("COMPACTED 500"));
    host.run("KV.PUT a 3");
    assert_eq!(
        host.reply(current).unwrap(),
        "[501 502 [[put [a 3 2 501 3 0] nil]]]"
    );
    raise(&mut host, 900);
    host.restart();
    check(
        &mut host,
        "
        KV.HISTORY a => [900 0 [[a 1 2 2 1 0] [a 2 2 3 2 0] [a 3 2 501 3 0]]]
        KV.WATCH a FROM 3 => [900 901 [[put [a 2 2 3 2 0] nil] [put [a 3 2 501 3 0] nil]]]
        KV.GET a REV 4 => COMPACTED 500
        KV.WATCH a FROM 503 => COMPACTED 900
        ",
    );
    let compacted = |host: &Harness| host.stores().iter().next().unwrap().1.compacted();
    for expected in [1, 2, 500, 900] {
        host.run("KV.PUT b 1");
        assert_eq!(
            compacted(&host),
            expected,
            "the gaps do not count as retained revisions"
        );
    }
}

#[test]
fn compacting_to_a_lost_revision_compacts_to_the_floor() {
    let mut host = host("KV.PUT a 1 => [2 nil]");
    raise(&mut host, 500);
    check(
        &mut host,
        "KV.COMPACT 3 => 500\nKV.GET a REV 2 => COMPACTED 500 is the oldest",
    );
}

#[test]
fn locks_are_granted_in_arrival_order() {
    let mut host = host(
        "LEASE.GRANT 100 ID 10 => [1 10 100]\nLOCK.ACQUIRE m 10 => [2 m/a 2]\n\
         LOCK.ACQUIRE m 10 => [2 m/a 2]",
    );
    (1..=5).for_each(|id| _ = host.run(&format!("LEASE.GRANT 1000 ID {id}")));
    check(
        &mut host,
        "LOCK.ACQUIRE m 1 => nil\nLOCK.ACQUIRE m 99 => NOLEASE",
    );
    let [impatient, gone, revoked, first, second] = [(5, 10), (4, 0), (3, 0), (2, 0), (1, 0)]
        .map(|(id, ms)| host.start(&format!("LOCK.ACQUIRE m {id} BLOCK {ms}")));
    host.cancel(gone);
    host.run("LEASE.REVOKE 3");
    host.advance(100);
    assert!(host.reply(revoked).unwrap().starts_with("NOLEASE"));
    assert_eq!(
        (host.reply(impatient).unwrap().as_str(), host.reply(first)),
        ("nil", None)
    );
    host.advance(1);
    assert_eq!(
        (host.reply(first).unwrap().as_str(), host.reply(second)),
        ("[11 m/2 6]", None)
    );
    check(&mut host, "LOCK.RELEASE m 2 => [12 1]");
    assert_eq!(host.reply(second).unwrap(), "[12 m/1 7]");
}

#[test]
fn only_the_leader_proclaims() {
    host(
        "
        LEASE.GRANT 100 ID 1 => [1 1 100]
        LEASE.GRANT 100 ID 2 => [1 2 100]
        ELECTION.CAMPAIGN e 2 two => [2 e/2 2]
        ELECTION.CAMPAIGN e 1 one STAY => nil
        ELECTION.PROCLAIM e 1 x => NOTELECTED
        ELECTION.PROCLAIM e 2 new => 4
        LOCK.QUEUE e => [4 [[e/2 new 2 4 2 2] [e/1 one 3 3 1 1]]]
        ELECTION.RESIGN e 2 => [5 1]
        ELECTION.LEADER e => [5 [e/1 one 3 3 1 1]]",
    );
}

#[test]
fn counters_have_bounds_and_a_fixed_window() {
    let mut host = host(
        "KV.INCR n BY -1 MIN 0 TTL 50 => BOUNDS\nLEASE.LIST => [1 0 []]\n\
         KV.INCR n MAX 2 TTL 50 => [2 1]",
    );
    host.advance(50);
    check(
        &mut host,
        "KV.INCR n MAX 2 TTL 50 => [3 2]\nKV.INCR n MAX 2 => BOUNDS\n\
         KV.INCR n BY 9223372036854775807 => BOUNDS",
    );
    host.advance(1);
    check(
        &mut host,
        "KV.INCR n => [5 1]\nKV.PUT n x => [6 nil]\nKV.INCR n => ERR the current value",
    );
}

#[test]
fn large_requests_are_paged_or_refused() {
    let mut host = Harness::new(&SERVICE);
    for batch in 0..101 {
        host.run(&(0..100).fold("KV.TXN THEN".to_owned(), |line, key| {
            format!("{line} PUT k{batch:03}{key:02} v")
        }));
    }
    let page = call(&mut host, "KV.RANGE k PREFIX");
    assert_eq!(
        (&page[1], items(&page[3]).len(), &page[4]),
        (&10_000.into(), 10_000, &"k10000".into())
    );
    check(
        &mut host,
        "
        KV.RANGE k PREFIX LIMIT 1 => [102 10100 1 [[k00000 v 2 2 1 0]] nil]
        KV.RANGE k PREFIX SORT MOD => TOOLARGE
        KV.TXN THEN RANGE k PREFIX => TOOLARGE
        KV.DEL k PREFIX PREV => TOOLARGE
        KV.DEL k PREFIX LIMIT 5 => [103 5 []]
        KV.RANGE k PREFIX REV 102 COUNTONLY => [103 10100 0 [] nil]
        KV.WATCH k PREFIX FROM 1 NOPUT BLOCK 0 => [103 102 []]
        KV.WATCH other FROM 1 => [103 104 []]",
    );
    check(
        &mut host,
        &format!(
            "KV.PUT {} v => TOOLARGE\nKV.PUT k {} => TOOLARGE",
            "k".repeat(16_385),
            "v".repeat((2 << 20) + 1)
        ),
    );
}

/// Also fuzzes the parsers: a quarter of the requests have a random argument replaced.
#[test]
fn a_watcher_mirrors_random_requests_and_leases_own_their_keys() {
    const REQUESTS: &[&str] = &[
        "KV.PUT @ # LEASE # PREV",
        "KV.PUT @ #",
        "KV.PUT @ # KEEPLEASE",
        "KV.DEL @ TO @ LIMIT #",
        "KV.INCR @ BY # MAX # TTL #",
        "KV.RANGE @ TO @ REV # LIMIT # SORT MOD",
        "KV.WATCH @ PREFIX FROM # LIMIT #",
        "KV.TXN IF VERSION @ PREFIX < # THEN PUT @ # TXN IF VALUE @ = # ELSE DEL @ END PUT @ # \
         LEASE # ELSE DEL @",
        "LEASE.GRANT 20 ID #",
        "LEASE.RENEW #",
        "LEASE.REVOKE #",
        "LOCK.ACQUIRE @ # BLOCK #",
        "LOCK.RELEASE @ #",
    ];
    for seed in 0..10 {
        let mut rng = Rng::new(seed);
        let mut host = host("KV.RETENTION REVISIONS 20 => OK");
        let mut mirror = BTreeMap::new();
        let mut next = Value::from(1);
        for _ in 0..400 {
            let template = rng.pick(REQUESTS);
            let fill = |arg| match arg {
                "@" => rng.pick(&["a", "ab", "b", "c"]),
                "#" => rng.pick(&["1", "2", "3"]),
                _ => arg,
            };
            let mut args: Vec<&str> = template.split(' ').map(fill).collect();
            let damaged = 1 + rng.below(4 * args.len());
            if let Some(arg) = args.get_mut(damaged) {
                *arg = rng.pick(&[
                    "",
                    "\"\"",
                    "\0",
                    "0",
                    "-1",
                    "9223372036854775807",
                    "END",
                    "TXN",
                    "PREFIX",
                ]);
            }
            host.start(&args.join(" "));
            host.advance(1);
            if rng.below(50) == 0 {
                host.restart();
            }
            let watched = call(&mut host, &format!("KV.WATCH  PREFIX FROM {next} PREV"));
            for event in items(&watched[2]).iter().map(items) {
                let key = items(&event[1])[0].clone();
                let previous = if event[0] == "put".into() {
                    mirror.insert(key, event[1].clone())
                } else {
                    mirror.remove(&key)
                };
                assert_eq!(Value::from(previous), event[2], "seed {seed}");
            }
            next = watched[1].clone();
            assert_eq!(
                call(&mut host, "KV.RANGE  PREFIX")[3],
                mirror.values().cloned().collect(),
                "seed {seed}"
            );
            for lease in 1..=3 {
                let keys = mirror
                    .iter()
                    .filter(|(_, entry)| items(entry)[5] == lease.into())
                    .map(|(key, _)| key.clone());
                assert_eq!(
                    call(&mut host, &format!("LEASE.TTL {lease} KEYS"))[3],
                    keys.collect(),
                    "seed {seed}"
                );
            }
        }
    }
}
