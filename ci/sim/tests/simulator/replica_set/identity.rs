//! Disks that are copied, rolled back, wiped or moved.

use super::{FAILURES_MAX, number};
use simulation::replica_set::Report;
use simulation::replica_set::sharding::{Incident, run_incident};

/// By default, each mishap runs with one seed of its own.
fn check(mishaps: &[Incident]) {
    let first = number("COREWHEEL_SIM_SEED", 1);
    let count = number("COREWHEEL_SIM_SEEDS", 1)
        .div_ceil(10)
        .max(mishaps.len() as u64);
    let run = |seed| {
        run_incident(
            seed,
            mishaps[seed as usize % mishaps.len()],
            &mut Report::default(),
        )
        .err()
    };
    let failures = (first..first + count).filter_map(run);
    assert_eq!(
        failures
            .take(FAILURES_MAX)
            .inspect(|failure| println!("{failure}"))
            .count(),
        0
    );
}

#[test]
fn a_copy_of_a_running_member_is_refused() {
    check(&[
        Incident::LiveCopy,
        Incident::IsolatedCopy,
        Incident::CopyWithSameAddress,
    ]);
}

#[test]
fn an_older_copy_votes_no_write_away() {
    check(&[
        Incident::StaleCopy { has_moved: true },
        Incident::StaleCopy { has_moved: false },
        Incident::UnseenRollback,
    ]);
}

#[test]
fn a_member_moves_and_its_old_disk_is_refused() {
    check(&[Incident::OriginalReturns, Incident::OriginalReturnsAtOnce]);
}

#[test]
fn a_copy_of_a_group_does_not_serve() {
    check(&[
        Incident::CopiedGroup(0),
        Incident::CopiedGroup(1),
        Incident::RolledBackGroup(0),
        Incident::RolledBackGroup(1),
    ]);
}

/// With this seed, the first group connects to the second one before that has founded its replica
/// set.
#[test]
fn a_rollback_of_a_new_group_is_recognized() {
    assert_eq!(
        run_incident(87, Incident::RolledBackGroup(1), &mut Report::default()),
        Ok(())
    );
}

#[test]
fn a_wiped_first_group_waits_to_be_replaced() {
    check(&[1, 3].map(|size| Incident::WipedFirstGroup {
        size,
        is_watched: true,
    }));
}

#[test]
fn a_second_cluster_stops_when_the_first_reaches_it() {
    check(&[1, 3].map(|size| Incident::WipedFirstGroup {
        size,
        is_watched: false,
    }));
}

#[test]
fn groups_survive_new_addresses() {
    check(&[Incident::NewAddresses]);
}
