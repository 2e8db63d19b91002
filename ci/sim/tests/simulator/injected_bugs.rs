//! Shows that the simulator can detect bugs: each injected fault is found within a hundred seeds.

use crate::detection::detecting_seed;
use base::fault_injection;
use base::fault_injection::Bug;
use simulation::crash::CrashWorld;
use simulation::plan::{Fault, Plan};

/// Each fault, the failure that it must cause, and the seed to start from. That seed only saves
/// time: the test prints the current one.
const FAULTS: [(Bug, &str, u64); 11] = [
    (Bug::SyncSkipped, "unreadable WAL frame", 1),
    (Bug::AckedBeforeSync, "ago is lost", 28),
    (
        Bug::DamageTakenForTornTail,
        "what is left is no prefix",
        123,
    ),
    (Bug::DirectorySyncForgotten, "the file is missing", 2),
    (Bug::EntryReplayedTwice, "what is left is no prefix", 1),
    (Bug::ReadNotParked, "writes are left", 53),
    (
        Bug::HalfTransactionKept,
        "a write over several cores is left on some only",
        4,
    ),
    (Bug::ClockFloorForgotten, "the entry clock went back", 1),
    (Bug::TailNotSyncedAfterKill, "unreadable WAL frame", 1),
    (Bug::SyncErrorIgnored, "unreadable WAL frame", 121),
    (Bug::CutTakenForSafe, "ago is lost", 75),
];

/// Crashes per run.
const CRASHES: usize = 10;
/// Seeds within which a fault must be found.
const SEEDS: u64 = 100;

/// A plan for this seed in which the fault can have an effect.
fn plan(bug: Bug, seed: u64) -> Plan {
    match bug {
        // Needs corrupt data, followed by more data to read.
        Bug::DamageTakenForTornTail => Plan::on(seed, CRASHES, Some(Fault::Rots)),
        // At other levels, keys stay locked and no WAL is truncated.
        Bug::CutTakenForSafe => {
            let policy = "periodic:20".parse().expect("a valid policy");
            Plan {
                ladder: policy,
                operated: false,
                room_bytes: None,
                ..Plan::on(seed, CRASHES, Some(Fault::Slow))
            }
        }
        _ => Plan::of(seed, CRASHES),
    }
}

#[test]
fn every_injected_fault_is_detected() {
    for (bug, symptom, first_seed) in FAULTS {
        let run = |seed| {
            if let Err(finding) = CrashWorld::run(&plan(bug, seed), true) {
                panic!("{}", finding.why);
            }
        };
        let seed = fault_injection::with_bug(bug, || {
            detecting_seed(bug, symptom, first_seed..first_seed + SEEDS, run)
        });
        // Without the fault, the same seed passes.
        run(seed);
    }
}

/// The fault also produces the WALs of earlier releases, all of which must open.
#[test]
fn clock_drift_finds_unmerged_clocks() {
    let runs: Vec<_> = (1..=12)
        .map(|seed| {
            fault_injection::with_bug(Bug::ClocksNotMerged, || simulation::drift::compare(seed))
        })
        .collect();
    assert!(runs.iter().any(|run| run.live != run.replayed), "{runs:?}");
    for resolution in [": recovered;", ": ambiguous;"] {
        assert!(
            runs.iter()
                .flat_map(|run| &run.report)
                .any(|line| line.contains(resolution)),
            "{resolution} {runs:?}"
        );
    }
}
