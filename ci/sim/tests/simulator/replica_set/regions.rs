//! Active-active regions under faults.

use super::{FAILURES_MAX, number};
use simulation::replica_set::Report;
use simulation::replica_set::sharding::run_regions;

#[test]
fn three_regions_converge() {
    let first = number("COREWHEEL_SIM_SEED", 1);
    let count = number("COREWHEEL_SIM_SEEDS", 1);
    let mut report = Report::default();
    let failures = (first..first + count).filter_map(|seed| run_regions(seed, &mut report).err());
    let failed = failures
        .take(FAILURES_MAX)
        .inspect(|failure| println!("{failure}"))
        .count();
    println!("{count} seeds: {report:?}");
    assert_eq!(failed, 0);
    assert!(
        report.replies > 100 * count,
        "the seeds exercise too little"
    );
}
