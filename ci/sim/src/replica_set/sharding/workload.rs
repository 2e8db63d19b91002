//! Operations on two moving partitions. Those that use both are refused while different groups own
//! them.

use crate::replica_set::clients::{EXPIRY_DB, History, OPAQUE_DB, split};
use netio::sim::Rng;

/// Their hash tags. They are on different cores, and the first also holds the coordination store.
pub(in crate::replica_set) const TAGS: [&str; 2] = ["kv", "a"];
/// `INCR` of this key is sent as `KV.INCR`.
pub(in crate::replica_set) const STORE_COUNTER: &str = "versioned";

pub(in crate::replica_set) fn choose(
    history: &mut History,
    n: u64,
    rng: &mut Rng,
) -> (u16, Vec<String>) {
    let mut tags = TAGS;
    rng.shuffle(&mut tags);
    let [x, y, z] = [(tags[0], n % 2), (tags[0], 1 - n % 2), (tags[1], n % 2)]
        .map(|(tag, index)| format!("{{{tag}}}{index}"));
    let [list, other_list] = tags.map(|tag| format!("{{{tag}}}list"));
    let db = u16::from(rng.one_in(8));
    let atomic = |kind: &str, last: &str| {
        (
            db,
            vec![
                kind.into(),
                format!("APPEND {x} ,{n}"),
                format!("GET {y}"),
                format!("SET {last} {n}"),
            ],
        )
    };
    let (db, line) = match rng.below(32) {
        _ if history.is_ending => (0, format!("MGET {x} {y} {z} {{{}}}{}", tags[1], 1 - n % 2)),
        0..4 => (db, format!("MGET {x} {y}")),
        4..8 => (db, format!("APPEND {x} ,{n}")),
        8..10 => (0, format!("INCR {x}count")),
        10..12 => (0, format!("INCR {STORE_COUNTER}")),
        12..14 => (db, format!("MSET {x} {n} {z} {n}")),
        14..16 => (db, format!("RENAME {x} {z}")),
        16 => return atomic("MULTI", &y),
        17 => return atomic("MULTI", &z),
        18 | 19 => return atomic("EVAL", &z),
        20 => return atomic("EVAL UNDECLARED", &y),
        21 | 22 => (0, format!("RPUSH {list} e{n}")),
        23 => (0, format!("BLPOP {list} 0.02")),
        24 => (0, format!("BLPOP {list} {other_list} 0.02")),
        25 => (0, format!("LMOVE {list} {other_list} LEFT RIGHT")),
        26 => {
            history.expiring_keys += 1;
            (
                EXPIRY_DB,
                format!(
                    "SET {{a}}{} value PX {}",
                    history.expiring_keys,
                    1 + rng.below(20)
                ),
            )
        }
        27..30 => (
            EXPIRY_DB,
            format!(
                "GET {{a}}{}",
                history.expiring_keys.saturating_sub(rng.below(2))
            ),
        ),
        30 => (
            OPAQUE_DB,
            format!("SETRANGE {x} {} {n}", 1 << rng.below(17)),
        ),
        _ => (OPAQUE_DB, format!("XADD {list} MAXLEN ~ 3 * field {n}")),
    };
    (db, split(&line))
}
