//! Seeded crash tests. `COREWHEEL_SIM_SEED` is the first seed, and `COREWHEEL_SIM_SEEDS` the number
//! of runs, each with ten crashes.

use config::durability::{DurabilityPolicy, Level};
use simulation::crash::{CrashWorld, Report};
use simulation::plan::{Fault, Plan};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Crashes per run.
const CRASHES: usize = 10;

fn seeds(default: u64) -> std::ops::Range<u64> {
    let number = |name, default| {
        std::env::var(name).map_or(default, |text| {
            text.parse()
                .unwrap_or_else(|_| panic!("{name}={text} is not a number"))
        })
    };
    let first: u64 = number("COREWHEEL_SIM_SEED", 1);
    first..first + number("COREWHEEL_SIM_SEEDS", default)
}

/// A plan without eviction, which would be indistinguishable from data loss.
fn without_eviction(seed: u64, crashes: usize) -> Plan {
    Plan {
        room_bytes: None,
        ..Plan::of(seed, crashes)
    }
}

/// A plan without eviction in which no acknowledged write may be lost.
fn strict(seed: u64, crashes: usize) -> Plan {
    Plan {
        ladder: DurabilityPolicy::of(Level::Batch),
        ..without_eviction(seed, crashes)
    }
}

/// Confirms that the checker can detect data loss at all.
#[test]
fn detects_a_server_without_persistence() {
    for seed in seeds(8) {
        let plan = strict(seed, CRASHES);
        let Err(finding) = CrashWorld::run(&plan, false) else {
            panic!("total data loss went undetected: {plan}")
        };
        assert!(
            ["must be", "lost", "not even written", "clock went back"]
                .iter()
                .any(|word| finding.why.contains(word)),
            "{finding}"
        );
    }
}

/// Until it crashes, a server without persistence must match the model. The seeds are fixed,
/// because a history may end with nothing to lose, for example after `FLUSHALL`.
#[test]
fn no_findings_before_the_first_crash() {
    for seed in 1..=20 {
        let mut plan = strict(seed, 1);
        plan.lives[0].crash_at = None;
        plan.lives[0].crash_in_loading = None;
        plan.lives[0].commands = 200;
        let Err(finding) = CrashWorld::run(&plan, false) else {
            panic!("the only crash should lose all data: {plan}")
        };
        assert_eq!(finding.life, 1, "{finding}");
    }
}

#[test]
fn seed_reproduces_a_failure() {
    let lives = |seed| {
        CrashWorld::run(&without_eviction(seed, CRASHES), false)
            .expect_err("everything is lost")
            .to_string()
    };
    assert_eq!(lives(3), lives(3));
    assert_ne!(lives(3), lives(4));
}

/// With `periodic` durability and an occasionally slow disk, cross-shard commands must not make a
/// crash lose more than one period. Some of these seeds fail without durability barriers across all
/// WALs (see `persistence::wal::barrier`).
#[test]
fn periodic_bound_holds_for_cross_shard_commands() {
    for seed in seeds(15) {
        let fault = if seed.is_multiple_of(3) {
            Fault::Nothing
        } else {
            Fault::Slow
        };
        let policy = format!("periodic:{}", 5 + seed % 40)
            .parse()
            .expect("a valid policy");
        let plan = Plan {
            ladder: policy,
            operated: false,
            room_bytes: None,
            ..Plan::on(seed, CRASHES, Some(fault))
        };
        if let Err(finding) = CrashWorld::run(&plan, true) {
            panic!("{finding}");
        }
    }
}

/// Regression seeds and the bugs they exposed. Their histories change with the simulator, but the
/// bugs must not return.
const REGRESSIONS: [(u64, &str); 14] = [
    (
        55,
        "keys were evicted after the WAL had closed, and reappeared after the restart",
    ),
    (
        210,
        "on a failing disk, the age of lost writes included lives that never served",
    ),
    (
        750,
        "the model mistook the time an eviction was observed for the time it happened",
    ),
    (
        803,
        "one part of MSET was rejected for lack of memory after the others were applied",
    ),
    (
        896,
        "a WAL ending in a full segment never finished; a frame that did not fit a segment under \
         half full waited forever",
    ),
    (
        1069,
        "the model counted a TTL that was set twice within a millisecond",
    ),
    (
        1255,
        "a snapshot that a killed process left in the page cache counted as retained, and was lost \
         in a power failure",
    ),
    (1280, "as 1255, with an older snapshot to fall back on"),
    (
        1290,
        "the model assumed that a key existed although its write was rejected",
    ),
    (1292, "as 750, on a slow disk"),
    (1783, "as 55"),
    (
        1788,
        "the simulator let cores sleep longer than they had requested, which delayed writes",
    ),
    (
        5000,
        "a stopping server kept polling for expired keys that it no longer deleted",
    ),
    (
        5720,
        "a client waiting for a snapshot was not notified of the shutdown, and delayed it",
    ),
];

#[test]
fn regression_seeds_pass() {
    for (seed, what) in REGRESSIONS {
        if let Err(finding) = CrashWorld::run(&Plan::of(seed, CRASHES), true) {
            panic!("original bug: {what}. Now: {finding}");
        }
    }
}

/// After every crash, all guaranteed writes are present and nothing unexpected is. A panic counts
/// as a failure of its seed.
#[test]
fn durability_guarantees_hold_across_crashes() {
    let seeds = seeds(25);
    let mut sum = Report::default();
    let mut failed = Vec::new();
    for seed in seeds.clone() {
        match catch_unwind(AssertUnwindSafe(|| {
            CrashWorld::run(&Plan::of(seed, CRASHES), true)
        })) {
            Ok(Ok(report)) => sum.add(&report),
            Ok(Err(finding)) => {
                println!("{finding}\n");
                failed.push(seed);
            }
            Err(_) => {
                println!("COREWHEEL_SIM_SEED={seed}: it panicked; see above\n");
                failed.push(seed);
            }
        }
    }
    println!("crash: seeds {} to {}: {sum}", seeds.start, seeds.end - 1);
    assert!(
        failed.is_empty(),
        "{} of {} seeds failed: {failed:?}",
        failed.len(),
        seeds.end - seeds.start
    );
}

#[test]
fn durability_guarantees_hold_with_every_value_cold() {
    for seed in seeds(6) {
        if let Err(finding) =
            simulation::cold::with_all_cold(|| CrashWorld::run(&Plan::of(seed, CRASHES), true))
        {
            panic!("{finding}");
        }
    }
}

/// Every other life has 16 cores, so recovery also changes the number of WALs in both directions.
#[test]
fn durability_guarantees_hold_on_many_cores() {
    for seed in seeds(2) {
        let mut plan = without_eviction(seed, CRASHES);
        for life in plan.lives.iter_mut().step_by(2) {
            life.cores = 16;
        }
        if let Err(finding) = CrashWorld::run(&plan, true) {
            panic!("{finding}");
        }
    }
}
