//! Requests on more keys than one step may examine.

use super::{call, check, host, items};
use store::Value;
use store::testing::{Harness, Rng};

const KEYS: usize = 12_000;

/// Has the keys `k00000` to `k11999`, at revision 121. Each revision wrote 100.
fn large_host() -> Harness {
    let mut host = host("");
    for batch in 0..KEYS / 100 {
        host.run(&(0..100).fold("KV.TXN THEN".to_owned(), |line, key| {
            format!("{line} PUT k{batch:03}{key:02} v")
        }));
    }
    host
}

/// The keys of the events of one revision, read in pages.
fn event_keys(host: &mut Harness, range: &str, revision: u64) -> Vec<String> {
    let mut keys = Vec::new();
    let mut cursor = String::new();
    loop {
        let page = call(
            host,
            &format!("KV.WATCH {range} FROM {revision} AFTER {cursor}"),
        );
        keys.extend(
            items(&page[2])
                .iter()
                .map(|event| items(&items(event)[1])[0].to_string()),
        );
        if page[3] == Value::Null {
            assert_eq!(page[1], (revision + 1).into());
            return keys;
        }
        cursor = page[3].to_string();
    }
}

#[test]
fn descending_and_sorted_ranges_return_cursors_on_request() {
    check(
        &mut large_host(),
        "
        KV.RANGE k PREFIX DESC LIMIT 1 => [121 12000 1 [[k11999 v 121 121 1 0]] nil]
        KV.RANGE k PREFIX DESC LIMIT 1 REV 120 => [121 11900 1 [[k11899 v 120 120 1 0]] nil]
        KV.RANGE k PREFIX DESC => TOOLARGE
        KV.RANGE k PREFIX DESC MAXMOD 2 PAGED => [121 10000 0 [] k01999]
        KV.RANGE k PREFIX SORT MOD DESC LIMIT 1 PAGED => [121 10000 1 [[k09900 v 101 101 1 0]] \
         k10000]
        KV.TXN THEN RANGE k PREFIX MINMOD 999 PAGED PUT k1 v => [122 1 [[121 10000 0 [] k10000] \
         [122 nil]]]
        KV.TXN THEN PUT a v RANGE k PREFIX PAGED PUT k2 v => TOOLARGE",
    );
}

#[test]
fn a_large_delete_is_atomic_while_it_is_applied_in_slices() {
    let mut host = large_host();
    check(
        &mut host,
        "LEASE.GRANT 9000 ID 1 => [121 1 9000]\nKV.TXN THEN PUT k11000 w LEASE 1 PUT z 1 LEASE 1 \
         => [122 1 [[122 nil] [122 nil]]]",
    );
    let late_key = host.start("KV.WATCH k11999 BLOCK 0");
    let unrelated = host.start("KV.WATCH a BLOCK 0");
    check(
        &mut host,
        "
        KV.TXN THEN DEL k PREFIX PUT a 1 LEASE 9 => NOLEASE
        KV.TXN THEN DEL k00100 TO l DEL k PREFIX GET k11999 PUT a 1 => [123 1 [[123 11900 []] [123 \
         100 []] nil [123 nil]]]
        KV.RANGE a TO zz => [123 2 0 [[a 1 123 123 1 0] [z 1 122 122 1 1]] nil]
        KV.RANGE k PREFIX REV 122 COUNTONLY => [123 12000 0 [] nil]
        KV.GET k11999 REV 122 => [k11999 v 121 121 1 0]
        KV.TXN_RO IF VERSION k PREFIX = 0 => [123 1 []]
        KV.DEL k11999 => [123 0 []]
        KV.PUT k11999 v => TRYAGAIN
        KV.WATCH k PREFIX FROM 123 => [123 123 []]
        LEASE.REVOKE 1 => [124 1]
        KV.PUT b 1 => [125 nil]",
    );
    assert_eq!(
        host.reply(unrelated).unwrap(),
        "[123 124 [[put [a 1 123 123 1 0] nil]]]"
    );
    host.advance(5);
    assert_eq!(host.reply(late_key), None);
    assert!(host.run("KV.STATUS").contains("keys=2 "));
    host.advance(100);
    assert_eq!(
        host.reply(late_key).unwrap(),
        r#"[125 126 [[delete [k11999 "" 0 123 0 0] nil]]]"#
    );
    check(
        &mut host,
        r#"
        KV.PUT k11999 new => [126 nil]
        KV.WATCH k11000 FROM 123 PREV => [126 127 [[delete [k11000 "" 0 123 0 0] [k11000 w 112 122 2 1]]]]
        KV.WATCH k PREFIX FROM 122 => [126 123 [[put [k11000 w 112 122 2 1] nil]]]
        KV.WATCH k PREFIX FROM 123 => COMPACTED 124
        KV.RANGE k PREFIX REV 123 => [126 0 0 [] nil]"#,
    );
    let mut keys = event_keys(&mut host, "k PREFIX", 123);
    keys.sort();
    assert!(
        keys.into_iter()
            .eq((0..KEYS).map(|key| format!("k{key:05}")))
    );
}

#[test]
fn a_large_delete_survives_restarts_and_compaction() {
    for compacted in [121, 122, 123] {
        let mut host = large_host();
        check(
            &mut host,
            "KV.DEL k PREFIX => [122 12000 []]\nKV.PUT a 1 => [123 nil]",
        );
        host.advance(3);
        host.restart();
        check(
            &mut host,
            &format!(
                "KV.COMPACT {compacted} => 123\nKV.GET k11999 => nil\nKV.PUT k1 v => TRYAGAIN"
            ),
        );
        host.advance(100);
        if compacted <= 122 {
            assert_eq!(event_keys(&mut host, "k PREFIX", 122).len(), KEYS);
        }
        check(&mut host, "KV.PUT k1 v => [124 nil]\nKV.COMPACT 124 => 124");
        let stats = host.stores().iter().next().unwrap().1.stats();
        assert!(
            stats.bytes < 2000 && (stats.keys, stats.rows, stats.deadlines) == (2, 0, 0),
            "{stats:?}"
        );
    }
}

#[test]
fn a_large_comparison_sees_the_writes_between_its_attempts() {
    check(
        &mut large_host(),
        "
        KV.TXN IF VALUE k PREFIX = v THEN PUT a 1 => INCOMPLETE
        KV.PUT k00005 other => [122 nil]
        KV.TXN IF VALUE k PREFIX = v THEN PUT a 1 => [122 0 []]
        KV.DEL k00005 => [123 1 []]
        KV.TXN IF VALUE k PREFIX = v THEN PUT a 1 => [124 1 [[124 nil]]]
        KV.TXN_RO IF VERSION k PREFIX = 1 AND MOD k PREFIX < 121 => INCOMPLETE
        KV.TXN_RO IF VERSION k PREFIX = 1 AND MOD k PREFIX < 121 => INCOMPLETE
        KV.TXN_RO IF VERSION k PREFIX = 1 AND MOD k PREFIX < 121 => [124 0 []]",
    );
}

#[test]
fn a_narrow_watch_far_behind_skips_other_keys() {
    let mut host = large_host();
    let mut rng = Rng::new(1);
    for _ in 0..1500 {
        let key = rng.pick(&["a", "a\0", "ab", "b"]);
        host.run(&match rng.below(40) {
            0 => format!("KV.DEL {key} PREFIX"),
            1 | 2 => format!("KV.TXN THEN PUT {key} 1 PUT aa 2"),
            _ => "KV.INCR z".to_owned(),
        });
    }
    let all = call(&mut host, "KV.WATCH a TO zz FROM 122 LIMIT 9000");
    let expected = |from: &Value| -> Value {
        let is_wanted =
            |entry: &[Value]| entry[0].to_string().starts_with('a') && entry[3] >= *from;
        items(&all[2])
            .iter()
            .filter(|event| is_wanted(items(&items(event)[1])))
            .cloned()
            .collect()
    };
    assert_eq!(
        call(&mut host, "KV.WATCH a PREFIX FROM 1")[1..],
        [all[1].clone(), expected(&1.into())]
    );
    for event in items(&expected(&1.into())).iter().take(30) {
        let from = &items(&items(event)[1])[3];
        host.run(&format!("KV.COMPACT {from}"));
        assert_eq!(
            call(&mut host, &format!("KV.WATCH a PREFIX FROM {from}"))[2],
            expected(from)
        );
    }
}
