//! Partitions that move between groups under faults.

use super::{FAILURES_MAX, number};
use base::fault_injection::{Bug, with_bug};
use engine::moves::Step;
use simulation::replica_set::Report;
use simulation::replica_set::sharding::{
    Faults, STEPS, Victim, measure_cost, run, run_clock_reset, run_replacement,
};
use std::process::Command;

fn check(default_count: u64, faults_of: impl Fn(u64) -> Faults) {
    let first = number("COREWHEEL_SIM_SEED", 4);
    let count = number("COREWHEEL_SIM_SEEDS", default_count);
    let mut report = Report::default();
    let failures =
        (first..first + count).filter_map(|seed| run(seed, faults_of(seed), &mut report).err());
    let failed = failures
        .take(FAILURES_MAX)
        .inspect(|failure| println!("{failure}"))
        .count();
    println!("{count} seeds: {report:?}");
    assert_eq!(failed, 0);
    assert!(report.replies > 20 * count, "the seeds exercise too little");
}

/// Any 30 consecutive seeds cover every step and victim. The default ones cover the steps from the
/// drain on.
#[test]
fn a_crash_at_any_step_loses_nothing() {
    let victims = [Victim::Source, Victim::Target, Victim::Coordinator];
    check(6, |seed| {
        Faults::Crash(
            victims[seed as usize % victims.len()],
            STEPS[seed as usize % STEPS.len()],
        )
    });
}

#[test]
fn moves_complete_after_random_faults() {
    check(1, |_| Faults::Random);
}

#[test]
fn a_blocking_pop_does_not_time_out_behind_a_slow_offer() {
    run(23, Faults::Random, &mut Report::default()).unwrap();
}

/// Any 144 consecutive seeds cover every route, victim and step that a successful move takes.
#[test]
fn a_group_that_is_lost_during_a_move_is_replaced() {
    let routes = [[0, 1], [1, 0], [1, 2], [2, 1], [2, 0], [0, 2]];
    let first = number("COREWHEEL_SIM_SEED", 0);
    let count = number("COREWHEEL_SIM_SEEDS", 18).div_ceil(3);
    let failures = (first..first + count).filter_map(|seed| {
        let route = routes[seed as usize % 6];
        let victim = (seed / 6 % 3) as u16;
        let step = STEPS[(seed / 18 + seed + 3) as usize % 8];
        run_replacement(seed, route, victim, step, &mut Report::default()).err()
    });
    assert_eq!(
        failures
            .take(FAILURES_MAX)
            .inspect(|failure| println!("{failure}"))
            .count(),
        0
    );
}

#[test]
fn a_clock_reset_lets_partitions_move_again() {
    let first = number("COREWHEEL_SIM_SEED", 1);
    let count = number("COREWHEEL_SIM_SEEDS", 1).div_ceil(20);
    (first..first + count).for_each(|seed| run_clock_reset(seed, &mut Report::default()).unwrap());
}

fn detects(bug: Bug, faults: Faults, symptom: &str) {
    let run = |seed| run(seed, faults, &mut Report::default());
    let seed = (2..40)
        .find(|&seed| with_bug(bug, || run(seed)).is_err_and(|failure| failure.contains(symptom)));
    println!("{bug:?} is detected by seed {seed:?}");
    assert_eq!(run(seed.expect("no seed detects the bug")), Ok(()));
}

#[test]
fn an_abort_without_asking_the_target_is_detected() {
    detects(
        Bug::MoveAbortedInDoubt,
        Faults::Crash(Victim::Source, Step::Adopt),
        "two owners",
    );
}

#[test]
fn a_lost_tail_is_detected() {
    detects(
        Bug::MoveTailDropped,
        Faults::Crash(Victim::Coordinator, Step::Start),
        "not linearizable",
    );
}

/// `ci/perf/group_scaling.py` runs this under callgrind for each `COREWHEEL_SIM_GROUPS`.
#[test]
fn requests_send_nothing_to_other_groups() {
    let start_counting = || {
        if number("COREWHEEL_SIM_CALLGRIND", 0) == 1 {
            let mut control = Command::new("callgrind_control")
                .args(["--instr=on", &std::process::id().to_string()])
                .spawn()
                .unwrap();
            // Valgrind takes commands only while the program runs.
            while control.try_wait().unwrap().is_none() {}
            assert!(control.wait().unwrap().success());
        }
    };
    let groups = number("COREWHEEL_SIM_GROUPS", 2);
    let rate = number("COREWHEEL_SIM_RATE", 400);
    let cost = measure_cost(groups as u16, rate, start_counting).unwrap();
    println!("{cost:?}");
    assert!(
        cost.requests > cost.seconds * rate * 9 / 10 && cost.messages_across <= 30 * (groups - 1)
    );
}
