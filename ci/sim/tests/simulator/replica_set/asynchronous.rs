//! Asynchronous groups under faults, and an injected bug for each invariant.

use super::{FAILURES_MAX, number};
use replication::{InjectedBug, StreamBug};
use simulation::replica_set::Report;
use simulation::replica_set::asynchronous::{Bug, Case, run};

/// Runs `1 / divisor` of the seeds.
fn holds(case: Case, divisor: u64) -> Report {
    let first = number("COREWHEEL_SIM_SEED", 1);
    let count = number("COREWHEEL_SIM_SEEDS", 8).div_ceil(divisor);
    let mut report = Report::default();
    let failures =
        (first..first + count).filter_map(|seed| run(seed, case, None, &mut report).err());
    let failed = failures
        .take(FAILURES_MAX)
        .inspect(|failure| println!("{failure}"))
        .count();
    println!("{case:?}, {count} seeds: {report:?}");
    assert_eq!(failed, 0);
    report
}

#[test]
fn copies_converge_after_any_faults() {
    let report = holds(Case::Random, 1);
    assert!(report.replies > 0 && report.snapshot_transfers > 0);
}

#[test]
fn cold_copies_converge() {
    simulation::cold::with_all_cold(|| holds(Case::Random, 4));
}

/// In this seed, a restarted member gets its users and a digest request in the same iteration.
#[test]
fn a_digest_covers_the_definitions_before_it() {
    simulation::cold::with_all_cold(|| {
        run(198, Case::Random, None, &mut Report::default()).unwrap()
    });
}

#[test]
fn followers_show_whole_cuts() {
    holds(Case::BusyFollowers, 8);
}

#[test]
fn planned_changes_lose_nothing() {
    holds(Case::Planned, 4);
}

#[test]
fn a_lost_leader_stops_and_discards_what_diverged() {
    holds(Case::LostLeader, 4);
}

#[test]
fn an_empty_restart_wipes_nothing() {
    holds(Case::EmptyRestart, 4);
}

#[test]
fn wait_counts_applied_writes() {
    holds(Case::StuckFollower, 8);
}

#[test]
fn users_outlive_the_data() {
    holds(Case::TotalOutage, 8);
}

#[test]
fn services_are_refused() {
    holds(Case::Refusals, 1000);
}

/// Finds a seed that fails with one of `symptoms` because of the bug.
fn detects(case: Case, bug: Bug, symptoms: &[&str]) {
    let has_symptom = |failure: String| symptoms.iter().any(|symptom| failure.contains(symptom));
    let run_seed = |seed, bug| run(seed, case, bug, &mut Report::default());
    let seed = (1..60).find(|&seed| run_seed(seed, Some(bug)).is_err_and(has_symptom));
    println!("{bug:?} is detected by seed {seed:?}");
    assert_eq!(
        run_seed(seed.expect("no seed detects the bug"), None),
        Ok(())
    );
}

#[test]
fn a_write_without_the_lease_is_detected() {
    let bug = Bug::Raft(InjectedBug::ReadAfterLease);
    detects(Case::LostLeader, bug, &["both accept writes"]);
}

#[test]
fn a_split_cut_is_detected() {
    let bug = Bug::Stream(StreamBug::CutsSplit);
    detects(Case::BusyFollowers, bug, &["partial write"]);
}

#[test]
fn ignoring_positions_is_detected() {
    let bug = Bug::Stream(StreamBug::PositionsIgnored);
    detects(Case::EmptyRestart, bug, &["a confirmed write was lost"]);
}

#[test]
fn keeping_diverged_data_is_detected() {
    let bug = Bug::Stream(StreamBug::DivergenceKept);
    detects(Case::LostLeader, bug, &["digests differ", "cannot replay"]);
}

#[test]
fn counting_unapplied_writes_is_detected() {
    let bug = Bug::Stream(StreamBug::UnappliedCounted);
    detects(Case::StuckFollower, bug, &["WAIT counted"]);
}
