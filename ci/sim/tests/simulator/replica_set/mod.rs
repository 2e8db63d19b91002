//! Replica sets under faults. `COREWHEEL_SIM_SEED` is the first seed, and `COREWHEEL_SIM_SEEDS` the
//! number of seeds.

mod asynchronous;
mod fills;
mod identity;
mod liveness;
mod regions;
mod sharding;

use replication::InjectedBug;
use simulation::replica_set::{Report, Scenario, run, run_verifications};

/// A run stops after this many failed seeds.
const FAILURES_MAX: usize = 20;

fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| {
        text.parse()
            .unwrap_or_else(|_| panic!("{name}={text} is not a number"))
    })
}

#[test]
fn histories_are_linearizable_and_replicas_converge() {
    let first = number("COREWHEEL_SIM_SEED", 1);
    let count = number("COREWHEEL_SIM_SEEDS", 8);
    let mut report = Report::default();
    let failures = (first..first + count)
        .filter_map(|seed| run(seed, Scenario::Random, None, &mut report).err());
    let failed = failures
        .take(FAILURES_MAX)
        .inspect(|failure| println!("{failure}"))
        .count();
    println!("{count} seeds: {report:?}");
    assert_eq!(failed, 0);
    let coverage = [report.crashes, report.reloads, report.snapshot_transfers];
    assert!(
        count < 50 || !coverage.contains(&0) && report.replies > 20 * count,
        "the seeds exercise too little"
    );
}

#[test]
fn replicas_of_cold_values_converge() {
    simulation::cold::with_all_cold(|| {
        (1..=3).for_each(|seed| run(seed, Scenario::Random, None, &mut Report::default()).unwrap())
    });
}

/// In this seed, only some cores of the leader know that its log is full when a script starts on
/// all of them.
#[test]
fn a_full_log_does_not_split_a_script() {
    run(5599, Scenario::Random, None, &mut Report::default()).unwrap();
}

#[test]
fn digests_are_equal_under_load() {
    let first = number("COREWHEEL_SIM_SEED", 1);
    let count = number("COREWHEEL_SIM_SEEDS", 40).div_ceil(10);
    let mut report = Report::default();
    (first..first + count).for_each(|seed| run_verifications(seed, &mut report).unwrap());
    assert!(report.replies > 50 * count, "the seeds exercise too little");
}

#[test]
fn a_seed_reproduces_its_run() {
    let [first, second] = [Report::default(); 2]
        .map(|mut report| (run(1, Scenario::Random, None, &mut report), report));
    assert_eq!(first, second);
}

/// Finds a seed that fails with one of `symptoms` because of the bug.
fn detects(bug: InjectedBug, symptoms: &[&str]) {
    let has_symptom = |failure: String| symptoms.iter().any(|symptom| failure.contains(symptom));
    let seed = (1..60).find(|&seed| {
        run(
            seed,
            Scenario::LostLeader,
            Some(bug),
            &mut Report::default(),
        )
        .is_err_and(has_symptom)
    });
    println!("{bug:?} is detected by seed {seed:?}");
    assert_eq!(
        run(
            seed.expect("no seed detects the bug"),
            Scenario::LostLeader,
            None,
            &mut Report::default()
        ),
        Ok(())
    );
}

#[test]
fn a_reply_before_commit_is_detected() {
    detects(InjectedBug::ReplyBeforeCommit, &["not linearizable"]);
}

#[test]
fn a_read_after_the_lease_is_detected() {
    detects(InjectedBug::ReadAfterLease, &["not linearizable"]);
}

#[test]
fn a_missing_reload_after_demotion_is_detected() {
    detects(
        InjectedBug::NoReloadAfterDemotion,
        &["not linearizable", "digests differ"],
    );
}
