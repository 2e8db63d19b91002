//! The choice of a request's store, and claims.

use crate::SERVICE;
use crate::locate::{locate, store_of};
use store::layout::Layout;
use store::testing::Harness;

const DEFINE: &str = r#"SM.DEFINE m 1 {"states":["a"],"initial":"a","transitions":[]}"#;

fn target(line: &str, layout: Layout) -> String {
    let (command, args) = line.split_once(' ').unwrap_or((line, ""));
    let args: Vec<&[u8]> = args.split_whitespace().map(str::as_bytes).collect();
    locate(command, &args, layout)
        .map_or_else(|error| error.to_string(), |target| format!("{target:?}"))
}

#[test]
fn ids_hash_like_cluster_keys() {
    for (id, slot) in [
        ("123456789", 12739),
        ("foo", 12182),
        ("a{foo}{bar}", 12182),
        ("foo{}{bar}", 8363),
    ] {
        assert_eq!(
            u32::from(store_of(id.as_bytes(), 61)),
            slot % 256 % 61,
            "{id}"
        );
    }
}

#[test]
fn requests_find_their_store() {
    for (count, line, expected) in [
        (8, "apply foo STORE", "Store(6)"),
        (8, "create ID CTX ID KEY bar ID foo", "Store(6)"),
        (8, "create m KEY foo", "Store(6)"),
        (8, "watch NOCTX id foo", "Store(6)"),
        (
            8,
            "batch 2 create m 2 get a{foo} 2 delete b{foo}",
            "Store(6)",
        ),
        (
            8,
            "batch 2 get foo 2 get bar",
            "BAD_REQUEST an atomic batch must stay within one store",
        ),
        (8, "batch 1 list", "BAD_REQUEST 'list' is not allowed"),
        (8, "create m", "Coordinator"),
        (8, "list MACHINE STORE", "Coordinator"),
        (8, "list STORE 7", "Store(7)"),
        (
            8,
            "list STORE 8",
            "BAD_REQUEST STORE must be between 0 and 7",
        ),
        (8, "list STORE root", "BAD_REQUEST"),
        (1, "define m 1 {}", "Store(0)"),
        (0, "define m 1 {}", "Coordinator"),
        (0, "define m 1 {} STORE root", "Root"),
        (0, "list", "Store(0)"),
    ] {
        let found = target(
            line,
            Layout {
                count,
                can_claim: true,
                claims_by_default: true,
            },
        );
        assert!(found.starts_with(expected), "{line}: {found}");
    }
}

#[test]
fn nothing_is_claimed_without_a_coordinator() {
    let layout = Layout {
        count: 0,
        can_claim: false,
        claims_by_default: true,
    };
    assert_eq!(target("define m 1 {}", layout), "Store(0)");
    assert!(target("define m 1 {} STORE root", layout).starts_with("BAD_REQUEST"));
    assert!(target("config STORES 2", layout).starts_with("BAD_REQUEST"));
}

#[test]
fn the_first_valid_claim_wins_and_closes_the_root_store() {
    let mut root = Harness::new(&SERVICE);
    let watch = root.start("SM.WATCH BLOCK 0");
    for invalid in [
        "SM.CONFIG STORES 65",
        "SM.CONFIG STORES 2 KEYTTL 0",
        "SM.DEFINE m 1 {}",
    ] {
        assert!(
            root.run(&format!("{invalid} STORE root"))
                .starts_with("BAD_REQUEST")
        );
    }
    assert_eq!(root.run("SM.CONFIG STORES 4 STORE root"), r#"{"stores":4}"#);
    assert_eq!(
        root.reply(watch).unwrap(),
        r#"{"events":[],"next_offset":2}"#
    );
    root.restart();
    assert_eq!(root.run(&format!("{DEFINE} STORE root")), r#"{"stores":4}"#);
    for line in [DEFINE, "SM.CONFIG HISTORY 1", "SM.GET a", "SM.WATCH"] {
        assert!(root.run(line).starts_with("TRYAGAIN"), "{line}");
    }
}

#[test]
fn a_root_store_in_use_is_not_replaced() {
    for line in [DEFINE, "SM.CONFIG HISTORY 1", "SM.CONFIG ALLOWFLUSH 1"] {
        let mut root = Harness::new(&SERVICE);
        root.run(line);
        assert_eq!(root.run("SM.CONFIG STORES 4 STORE root"), r#"{"stores":0}"#);
        assert!(root.run("SM.CONFIG STORES 4").starts_with("CONFLICT"));
    }
}
