//! No overtaken value is served as fresh.

use super::{FAILURES_MAX, number};
use base::fault_injection::{Bug, with_bug};
use engine::moves::Step;
use replication::InjectedBug;
use simulation::replica_set::Scenario;
use simulation::replica_set::fills::{Coverage, run};
use simulation::replica_set::sharding::{Faults, STEPS, Victim, run_fills};

const SYMPTOM: &str = "an overtaken value was served as fresh";

fn check(run: impl Fn(u64, &mut Coverage) -> Result<(), String>) {
    let first = number("COREWHEEL_SIM_SEED", 4);
    let count = number("COREWHEEL_SIM_SEEDS", 2);
    let mut coverage = Coverage::default();
    let failures = (first..first + count).filter_map(|seed| run(seed, &mut coverage).err());
    let failed = failures
        .take(FAILURES_MAX)
        .inspect(|failure| println!("{failure}"))
        .count();
    println!("{count} seeds: {coverage:?}");
    assert_eq!(failed, 0);
    let Coverage {
        hits,
        stale_reads,
        refused_fills,
        invalidations,
    } = coverage;
    assert!(
        ![hits, stale_reads, refused_fills, invalidations].contains(&0),
        "the seeds exercise too little"
    );
}

#[test]
fn failovers_revive_no_value() {
    check(|seed, coverage| run(seed, Scenario::Random, None, coverage));
}

/// Any 31 consecutive seeds cover every step and victim, and random faults.
#[test]
fn moves_revive_no_value() {
    let victims = [Victim::Source, Victim::Target, Victim::Coordinator];
    check(|seed, coverage| {
        let faults = match seed as usize % 31 {
            30 => Faults::Random,
            case => Faults::Crash(victims[case % victims.len()], STEPS[case % STEPS.len()]),
        };
        run_fills(seed, faults, coverage)
    });
}

/// `run` takes a seed, and whether to inject the bug. The first seed only saves time.
fn detects(first: u64, run: impl Fn(u64, bool) -> Result<(), String>) {
    let has_symptom = |failure: String| failure.contains(SYMPTOM);
    let seed = (first..first + 100).find(|&seed| run(seed, true).is_err_and(has_symptom));
    println!("detected by seed {seed:?}");
    assert_eq!(run(seed.expect("no seed detects the bug"), false), Ok(()));
}

#[test]
fn a_read_from_a_deposed_leader_is_detected() {
    detects(14, |seed, is_injected| {
        let bug = is_injected.then_some(InjectedBug::ReadAfterLease);
        run(seed, Scenario::LostLeader, bug, &mut Coverage::default())
    });
}

#[test]
fn an_invalidation_that_a_move_loses_is_detected() {
    detects(7, |seed, is_injected| {
        let faults = Faults::Crash(Victim::Coordinator, Step::Start);
        with_bug(is_injected.then_some(Bug::MoveTailDropped), || {
            run_fills(seed, faults, &mut Coverage::default())
        })
    });
}
