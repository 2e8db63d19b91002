//! Shows that the simulator can detect bugs: each injected fault is found within a hundred seeds.

use base::fault_injection;
use base::fault_injection::Bug;
use simulation::crash::CrashWorld;
use simulation::plan::{Fault, Plan};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The faults to inject.
const FAULTS: [Bug; 12] = [
    Bug::SyncSkipped,
    Bug::AckedBeforeSync,
    Bug::DamageTakenForTornTail,
    Bug::DirectorySyncForgotten,
    Bug::EntryReplayedTwice,
    Bug::ReadNotParked,
    Bug::HoldsReleasedEarly,
    Bug::HalfTransactionKept,
    Bug::ClockFloorForgotten,
    Bug::TailNotSyncedAfterKill,
    Bug::SyncErrorIgnored,
    Bug::CutTakenForSafe,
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
            Plan { ladder: policy, operated: false, room_bytes: None, ..Plan::on(seed, CRASHES, Some(Fault::Slow)) }
        }
        _ => Plan::of(seed, CRASHES),
    }
}

/// The first seed that detects this fault, and its failure message. A fault may also trip one of the server's own assertions.
fn first_failing_seed(bug: Bug) -> Option<(u64, String)> {
    let previous_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    let found = (1..=SEEDS).find_map(|seed| {
        let run = || fault_injection::with(Some(bug), || CrashWorld::run(&plan(bug, seed), true));
        match catch_unwind(AssertUnwindSafe(run)) {
            Ok(Ok(_)) => None,
            Ok(Err(finding)) => Some((seed, finding.why.lines().next().unwrap_or_default().to_owned())),
            Err(panic) => {
                let why = panic.downcast_ref::<String>().cloned().or_else(|| panic.downcast_ref::<&str>().map(|why| (*why).to_owned()));
                Some((seed, format!("panic: {}", why.unwrap_or_default())))
            }
        }
    });
    std::panic::set_hook(previous_hook);
    found
}

#[test]
fn every_injected_fault_is_detected() {
    let mut missed = Vec::new();
    for bug in FAULTS {
        match first_failing_seed(bug) {
            Some((seed, why)) => println!("{bug:?}: found by seed {seed}: {why}"),
            None => missed.push(bug),
        }
    }
    assert!(missed.is_empty(), "{SEEDS} seeds do not find {missed:?}");
}

/// The fault also produces the WALs of earlier releases, all of which must open.
#[test]
fn clock_drift_finds_unmerged_clocks() {
    let runs: Vec<_> =
        (1..=12).map(|seed| fault_injection::with(Some(Bug::ClocksNotMerged), || simulation::drift::compare(seed))).collect();
    assert!(runs.iter().any(|run| run.live != run.replayed), "{runs:?}");
    for resolution in [": recovered;", ": ambiguous;"] {
        assert!(runs.iter().flat_map(|run| &run.report).any(|line| line.contains(resolution)), "{resolution} {runs:?}");
    }
}
