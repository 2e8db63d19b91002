//! Nodes that stay half alive.

use super::{FAILURES_MAX, number};
use simulation::replica_set::Report;
use simulation::replica_set::liveness::Impairment::{
    ClockAhead, ClockBehind, StalledDisk, StuckCore,
};
use simulation::replica_set::liveness::{Case, run};

/// By default, each case runs with one seed of its own.
fn check(cases: &[Case]) {
    let first = number("COREWHEEL_SIM_SEED", 1);
    let count = number("COREWHEEL_SIM_SEEDS", 1);
    let mut report = Report::default();
    let seeds = first..first + count.max(cases.len() as u64);
    let failures =
        seeds.filter_map(|seed| run(seed, cases[seed as usize % cases.len()], &mut report).err());
    assert_eq!(
        failures
            .take(FAILURES_MAX)
            .inspect(|failure| println!("{failure}"))
            .count(),
        0
    );
}

#[test]
fn an_impaired_leader_steps_down_in_time() {
    check(&[StalledDisk, StuckCore, ClockAhead, ClockBehind].map(Case::Leader));
}

#[test]
fn an_impaired_follower_does_not_become_leader() {
    check(&[StalledDisk, StuckCore, ClockAhead].map(Case::Follower));
}

#[test]
fn no_election_follows_if_it_would_not_help() {
    check(&[
        Case::Everyone(StalledDisk),
        Case::Everyone(StuckCore),
        Case::SlowDisks,
    ]);
}

#[test]
fn a_transfer_can_be_forced() {
    check(&[Case::ForcedTransfer]);
}

#[test]
fn a_forced_transfer_waits_for_a_successor_that_lags() {
    run(347, Case::ForcedTransfer, &mut Report::default()).unwrap();
}

#[test]
fn a_shifted_clock_can_be_reset() {
    check(&[Case::ShiftedClock]);
}
