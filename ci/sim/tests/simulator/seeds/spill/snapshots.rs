//! Incremental snapshots under power loss, and on a disk that is full, fails or corrupts.

use super::{CLIENTS, DATA_BYTES, DISK_BYTES, Request, Run, assert_detects, seeds};
use crate::detection::failure_of;
use base::fault_injection::Bug;
use netio::sim::DiskOptions;
use shards::wal::LinkedSegment;
use simulation::Value;
use std::path::PathBuf;
use std::time::Duration;

impl Run {
    /// A server with about twice its memory in data.
    fn filled(seed: u64, durability: &str) -> Run {
        let mut run = Run::new(seed, durability);
        run.work((60 * run.room_bytes / DATA_BYTES) as usize);
        run
    }

    fn ask(&mut self, line: &str) -> Value {
        self.world.ask(&mut self.clients[0], line)
    }

    fn save(&mut self) {
        assert_eq!(
            self.ask("SAVE").to_string(),
            "+OK",
            "seed {}",
            self.world.seed
        );
    }

    /// The segments of snapshot `id`.
    fn links(&self, id: u64) -> Vec<(PathBuf, LinkedSegment)> {
        let files = self
            .world
            .net
            .disk(0)
            .files()
            .into_iter()
            .filter(|(path, _)| path.starts_with(format!("/data/snap/{id:08}")));
        files
            .filter_map(|(path, _)| {
                LinkedSegment::of_name(path.file_name()?.to_str()?).map(|segment| (path, segment))
            })
            .collect()
    }

    /// Restarts with a healthy disk, on the seed's usual cores or on the other number of them.
    fn lose_power(&mut self, changes_cores: bool) {
        // Loading then lasts for several periodic ticks.
        self.set_disk(DiskOptions {
            latency_ns: 1_000_000..=8_000_000,
            ..DiskOptions::default()
        });
        let cores = 1 + (self.world.seed as u16 + u16::from(changes_cores)) % 2;
        self.limit_memory(cores);
        self.world.power_cycle(cores);
        self.set_disk(DiskOptions::default());
        self.clients = (0..CLIENTS).map(|_| self.world.client()).collect();
    }
}

/// Without a WAL, only the snapshot has the values.
fn restart(seed: u64) {
    let mut run = Run::filled(seed, "none");
    run.save();
    let cold_bytes = run.count("spill_live_bytes");
    run.lose_power(false);
    assert!(
        run.count("spill_spilled_bytes") < cold_bytes / 2,
        "cold data was rewritten; seed {seed}"
    );
    run.read_all();
}

#[test]
fn a_restart_leaves_cold_data_in_place() {
    seeds().for_each(restart);
}

#[test]
fn adopted_segments_are_compacted_within_the_limits() {
    for seed in seeds() {
        let mut run = Run::filled(seed, "batch");
        for changes_cores in [false, true] {
            run.work(110);
            run.ask("BGSAVE");
            run.work(30);
            run.world.pass(Duration::from_secs(1));
            run.lose_power(changes_cores);
        }
        run.work(120);
        run.read_all();
        assert_eq!(run.refused, 0, "seed {seed}");
        assert!(
            run.count("spill_compactions") > 0 && run.count("spill_snapshot_bytes") > 0,
            "seed {seed}"
        );
        assert!(
            run.count("spill_file_bytes") <= DISK_BYTES
                && run.shard_bytes() < run.room_bytes + DATA_BYTES / 4,
            "seed {seed}"
        );
    }
}

#[test]
fn a_power_loss_during_a_snapshot_loses_nothing() {
    for seed in seeds() {
        let mut run = Run::filled(seed, "batch");
        let disk = run.world.net.disk(0);
        let before = run.world.net.disk(0).requests();
        run.save();
        let requests = disk.requests() - before;
        for _ in 0..5 {
            run.work(20);
            disk.crash_at(1 + run.rng.below(requests));
            run.clients[0].send("SAVE");
            run.world.run_until("the crash", |_| {
                run.clients[0].pump();
                disk.crashed() || run.clients[0].take_reply().is_some()
            });
            run.lose_power(false);
            run.read_all();
        }
    }
}

/// A later snapshot must not trust a segment whose sync has failed.
#[test]
fn a_full_or_failing_disk_commits_no_incomplete_snapshot() {
    for seed in seeds() {
        let mut run = Run::filled(seed, "none");
        for (full_one_in, sync_error_one_in) in [(0, 6), (20, 0)] {
            run.set_disk(DiskOptions {
                full_one_in,
                sync_error_one_in,
                ..DiskOptions::default()
            });
            let is_saved = run.ask("SAVE").to_string() == "+OK";
            run.set_disk(DiskOptions::default());
            if !is_saved {
                run.save();
            }
            run.lose_power(false);
            run.read_all();
        }
    }
}

/// A snapshot that cannot sync its directory ends before the second core has heard of it. That core
/// must not take it for the next one.
#[test]
fn a_snapshot_succeeds_right_after_one_that_could_not_start() {
    for seed in seeds() {
        let mut run = Run::new(seed * 2 + 1, "none");
        run.work(10);
        for client in 0..CLIENTS {
            run.set_disk(DiskOptions {
                sync_error_one_in: 1,
                ..DiskOptions::default()
            });
            let reply = run.world.ask(&mut run.clients[client], "SAVE").to_string();
            assert!(
                reply.starts_with("-ERR snapshot failed"),
                "{reply}; seed {seed}"
            );
            // The idle core has a periodic tick while the next directory is being created.
            run.set_disk(DiskOptions {
                latency_ns: 200_000_000..=200_000_000,
                ..DiskOptions::default()
            });
            run.clients[client].send("SAVE");
            run.world.pass(Duration::from_millis(300));
            run.set_disk(DiskOptions::default());
            assert_eq!(
                run.world.reply(&mut run.clients[client]).to_string(),
                "+OK",
                "seed {seed}"
            );
        }
        run.lose_power(false);
        run.read_all();
    }
}

/// The disk is full for a moment, while segments that are already durable are linked.
fn failed_links(seed: u64) {
    let mut run = Run::filled(seed * 2, "none");
    run.save();
    run.exchange(vec![(
        0,
        Request::Set(b"only in the second snapshot".to_vec()),
    )]);
    run.clients[0].send("SAVE");
    let disk = run.world.net.disk(0);
    let is_link = |(path, _): &(PathBuf, u64)| {
        path.starts_with("/data/snap/00000002") && path.extension() == Some("spill".as_ref())
    };
    run.world
        .run_until("a link", |_| disk.files().iter().any(is_link));
    run.set_disk(DiskOptions {
        full_one_in: 1,
        ..DiskOptions::default()
    });
    let until = disk.requests() + 4;
    run.world
        .run_until("more links", |_| disk.requests() >= until);
    run.set_disk(DiskOptions::default());
    assert_eq!(
        run.world.reply(&mut run.clients[0]).to_string(),
        "+OK",
        "seed {seed}"
    );
    assert!(run.links(2).len() < run.links(1).len(), "seed {seed}");
    run.lose_power(false);
    run.read_all();
}

#[test]
fn values_are_copied_if_a_link_fails() {
    seeds().for_each(failed_links);
}

fn damage_before_a_snapshot(seed: u64) {
    let mut run = Run::filled(seed, "batch");
    let (path, bytes) = run.spill_files().remove(0);
    (0..bytes).step_by(256).for_each(|at| {
        run.world
            .net
            .disk(0)
            .flip_bit(&path, at, 0)
            .expect("the file exists")
    });
    let failure = failure_of(|| run.save());
    run.lose_power(false);
    run.read_all();
    assert!(
        failure.is_some_and(|why| why.contains("cannot read cold data")),
        "seed {seed}"
    );
}

#[test]
fn a_damaged_segment_never_replaces_the_wal() {
    seeds().for_each(damage_before_a_snapshot);
}

fn truncated_segment(seed: u64, durability: &str) {
    let mut run = Run::new(seed, durability);
    run.save();
    run.work(60);
    run.save();
    run.world.cores.clear();
    run.world.net.disk(0).lose_power();
    run.world
        .net
        .disk(0)
        .resize(&run.links(2)[0].0, 512)
        .expect("the file exists");
    run.world.restart(1 + seed as u16 % 2);
    if let Some(why) = failure_of(|| run.world.recover()) {
        return assert!(
            durability == "none" && why.contains("the WAL may lack"),
            "{why}"
        );
    }
    run.clients = (0..CLIENTS).map(|_| run.world.client()).collect();
    run.read_all();
}

#[test]
fn a_truncated_segment_causes_a_fallback_or_a_refusal() {
    for seed in seeds() {
        truncated_segment(seed, "batch");
        truncated_segment(seed, "none");
    }
}

fn erasure(seed: u64, restarts: bool) {
    let mut run = Run::filled(seed, "batch");
    run.save();
    let before: Vec<LinkedSegment> = run
        .links(1)
        .into_iter()
        .map(|(_, segment)| segment)
        .collect();
    // Half of the keys, and so some in every segment.
    ["1", "2", "3"]
        .iter()
        .for_each(|prefix| run.clients[0].send(&format!("NAMESPACE ERASE 0 {prefix}")));
    (0..3).for_each(|_| _ = run.world.reply(&mut run.clients[0]));
    run.values
        .retain(|key, _| !key.to_string().starts_with(['1', '2', '3']));
    if restarts {
        run.lose_power(false);
    }
    run.save();
    assert!(
        !before.is_empty()
            && run
                .links(2)
                .iter()
                .all(|(_, segment)| !before.contains(segment)),
        "erased data remains; seed {seed}"
    );
    run.lose_power(false);
    run.read_all();
}

#[test]
fn the_next_snapshot_has_no_erased_data() {
    for seed in seeds() {
        erasure(seed, false);
        erasure(seed, true);
    }
}

#[test]
fn injected_snapshot_bugs_are_found() {
    assert_detects(Bug::SegmentNotSynced, restart, "bytes instead of");
    assert_detects(Bug::OpenSegmentLinked, restart, "bytes instead of");
    assert_detects(
        Bug::LoadingSegmentFreed,
        restart,
        "a segment is deleted while it is loading",
    );
    assert_detects(Bug::LinkFailureIgnored, failed_links, "the file is missing");
    assert_detects(
        Bug::SegmentNotVerified,
        damage_before_a_snapshot,
        "checksum mismatch",
    );
    assert_detects(
        Bug::TruncatedSegmentAdopted,
        |seed| truncated_segment(seed, "batch"),
        "the file is truncated",
    );
    assert_detects(
        Bug::FallbackLosesUnloggedData,
        |seed| truncated_segment(seed, "none"),
        "wrong value of key",
    );
    assert_detects(
        Bug::ErasedSegmentLinked,
        |seed| {
            // After a restart, the segments may have been rewritten before the snapshot begins.
            erasure(seed, true);
            erasure(seed, false);
        },
        "erased data remains",
    );
}
