//! The simulated disk's guarantees beyond the trait, and its fault injection.

use netio::sim::{DiskOptions, Sim, SimDisk, SimNet, SimOptions};
use netio::{Aligned, Event, FileDone, FileFailure, FileId, FileRequest, Kernel, Options, Wait};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// One backend on one disk.
struct Machine {
    net: SimNet,
    kernel: Option<Sim>,
    disk: SimDisk,
}

impl Machine {
    fn new(seed: u64, options: DiskOptions) -> Machine {
        Machine::on(SimDisk::new(seed, options))
    }

    fn on(disk: SimDisk) -> Machine {
        let net = SimNet::new(1, SimOptions::default());
        net.insert_disk(0, disk.clone());
        Machine {
            kernel: Some(net.kernel(Options::default())),
            net,
            disk,
        }
    }

    fn begin(&mut self, token: u64, request: FileRequest) {
        self.kernel.as_mut().unwrap().file(token, request);
    }

    /// Runs the simulation until it is idle and returns all completions.
    fn completions(&mut self) -> Vec<(u64, Result<FileDone, FileFailure>)> {
        let mut completions = Vec::new();
        let mut events = Vec::new();
        loop {
            self.kernel
                .as_mut()
                .unwrap()
                .turn(Wait::Forever, &mut events)
                .unwrap();
            for event in events.drain(..) {
                match event {
                    Event::File { token, outcome } => completions.push((token, outcome)),
                    other => panic!("unexpected {other:?}"),
                }
            }
            if !self.net.advance_to_next_event() && !self.net.busy() {
                return completions;
            }
        }
    }

    #[track_caller]
    fn execute(&mut self, request: FileRequest) -> Result<FileDone, FileFailure> {
        self.begin(0, request);
        let mut completions = self.completions();
        assert_eq!(completions.len(), 1, "each request completes once");
        completions.remove(0).1
    }

    #[track_caller]
    fn create(&mut self, path: &str, bytes: u64) -> FileId {
        match self.execute(FileRequest::Create {
            path: PathBuf::from(path),
            bytes,
        }) {
            Ok(FileDone::Opened { file, .. }) => file,
            other => panic!("unexpected {other:?}"),
        }
    }

    fn sync_root(&mut self) {
        std::assert_matches!(
            self.execute(FileRequest::SyncDirectory {
                path: PathBuf::from("/")
            }),
            Ok(FileDone::DirectorySynced)
        );
    }

    fn names(&self) -> Vec<String> {
        self.disk
            .files()
            .into_iter()
            .map(|(path, _)| path.display().to_string())
            .collect()
    }

    fn crash(mut self, how: fn(&SimDisk)) -> Machine {
        self.kernel = None;
        how(&self.disk);
        Machine::on(self.disk)
    }
}

fn filled(byte: u8, bytes: usize) -> Aligned {
    let mut buffer = Aligned::with_capacity(bytes);
    buffer.resize(bytes);
    buffer.fill(byte);
    buffer
}

/// A disk with an open, durable file `/data` of 64 sectors filled with `1`.
fn with_data(seed: u64) -> (Machine, FileId) {
    let mut machine = Machine::new(seed, DiskOptions::default());
    let file = machine.create("/data", 0);
    machine
        .execute(FileRequest::Write {
            file,
            at: 0,
            buffer: filled(1, 64 * 512),
            sync: true,
        })
        .unwrap();
    machine.sync_root();
    (machine, file)
}

fn sectors(disk: &SimDisk, path: &str) -> Vec<Vec<u8>> {
    disk.contents(Path::new(path))
        .unwrap()
        .chunks(512)
        .map(<[u8]>::to_vec)
        .collect()
}

#[test]
fn power_loss_keeps_synced_and_may_lose_unsynced() {
    let mut lost = [false; 2];
    for seed in 0..60 {
        let (mut machine, file) = with_data(seed);
        machine
            .execute(FileRequest::Write {
                file,
                at: 0,
                buffer: filled(2, 4096),
                sync: true,
            })
            .unwrap();
        machine
            .execute(FileRequest::Write {
                file,
                at: 4096,
                buffer: filled(3, 4096),
                sync: false,
            })
            .unwrap();
        machine.create("/unnamed", 4096);
        let machine = machine.crash(SimDisk::lose_power);
        let found = sectors(&machine.disk, "/data");
        assert!(
            found[..8].iter().all(|sector| sector == &[2; 512]),
            "a synced write was lost"
        );
        assert!(
            found[8..16]
                .iter()
                .all(|sector| sector == &[3; 512] || sector == &[1; 512]),
            "a sector was partly written"
        );
        assert!(found[16..].iter().all(|sector| sector == &[1; 512]));
        lost[0] |= found[8..16].iter().any(|sector| sector == &[1; 512]);
        lost[1] |= machine.names() == ["/data"];
    }
    assert_eq!(lost, [true; 2], "an unsynced write or name was never lost");
}

#[test]
fn unsynced_directory_entry_can_lose_synced_contents() {
    let outcomes: BTreeSet<Vec<String>> = (0..60)
        .map(|seed| {
            let mut machine = Machine::new(seed, DiskOptions::default());
            machine
                .execute(FileRequest::MakeDirectory {
                    path: PathBuf::from("/log"),
                })
                .unwrap();
            let file = machine.create("/log/a.tmp", 0);
            machine
                .execute(FileRequest::Write {
                    file,
                    at: 0,
                    buffer: filled(1, 512),
                    sync: true,
                })
                .unwrap();
            machine
                .execute(FileRequest::SyncDirectory {
                    path: PathBuf::from("/log"),
                })
                .unwrap();
            machine
                .execute(FileRequest::Rename {
                    from: PathBuf::from("/log/a.tmp"),
                    to: PathBuf::from("/log/a"),
                })
                .unwrap();
            machine.crash(SimDisk::lose_power).names()
        })
        .collect();
    let expected = [
        vec![],
        vec!["/log/a".to_owned()],
        vec!["/log/a.tmp".to_owned()],
    ];
    assert_eq!(
        outcomes,
        BTreeSet::from(expected),
        "the directory's own name was never synced"
    );
}

#[test]
fn kill_keeps_completed_writes_and_tears_others() {
    let mut seen = BTreeSet::new();
    for seed in 0..80 {
        let (mut machine, file) = with_data(seed);
        machine
            .execute(FileRequest::Write {
                file,
                at: 0,
                buffer: filled(2, 4096),
                sync: false,
            })
            .unwrap();
        machine.begin(
            1,
            FileRequest::Write {
                file,
                at: 4096,
                buffer: filled(3, 4096),
                sync: true,
            },
        );
        let machine = machine.crash(SimDisk::kill);
        let found = sectors(&machine.disk, "/data");
        assert!(
            found[..8].iter().all(|sector| sector == &[2; 512]),
            "a process kill lost a completed write"
        );
        assert!(found[16..].iter().all(|sector| sector == &[1; 512]));
        seen.insert(
            found[8..16]
                .iter()
                .filter(|sector| sector == &&[3; 512])
                .count(),
        );
    }
    assert!(
        seen.contains(&0) && seen.contains(&8) && seen.len() > 4,
        "{seen:?}"
    );
}

#[test]
fn power_loss_corrupts_only_in_flight_sectors() {
    let mut garbage = 0;
    for seed in 0..80 {
        let (mut machine, file) = with_data(seed);
        machine.begin(
            1,
            FileRequest::Write {
                file,
                at: 4096,
                buffer: filled(3, 4096),
                sync: true,
            },
        );
        let machine = machine.crash(SimDisk::lose_power);
        let found = sectors(&machine.disk, "/data");
        assert!(
            found[..8]
                .iter()
                .chain(&found[16..])
                .all(|sector| sector == &[1; 512])
        );
        garbage += found[8..16]
            .iter()
            .filter(|sector| sector != &&[1; 512] && sector != &&[3; 512])
            .count();
    }
    assert!(garbage > 0, "no sector was ever torn");
}

#[test]
fn crash_occurs_at_the_configured_request() {
    let mut happened = [false; 2];
    for seed in 0..40 {
        let (mut machine, file) = with_data(seed);
        machine.disk.crash_at(3);
        for count in 1..=2 {
            machine
                .execute(FileRequest::Write {
                    file,
                    at: count * 512,
                    buffer: filled(2, 512),
                    sync: true,
                })
                .unwrap();
            assert!(!machine.disk.crashed());
        }
        machine.begin(
            3,
            FileRequest::Write {
                file,
                at: 0,
                buffer: filled(3, 512),
                sync: true,
            },
        );
        assert!(
            machine.completions().is_empty() && machine.disk.crashed(),
            "the disk halts at the third request"
        );
        machine.begin(
            4,
            FileRequest::Write {
                file,
                at: 5120,
                buffer: filled(4, 512),
                sync: true,
            },
        );
        assert!(
            machine.completions().is_empty(),
            "nothing completes after the crash"
        );
        let mut machine = machine.crash(SimDisk::kill);
        assert!(!machine.disk.crashed());
        let found = sectors(&machine.disk, "/data");
        assert_eq!(found[1..3], [[2; 512], [2; 512]]);
        happened[usize::from(found[0] == [3; 512])] = true;
        assert!(found[10] == [1; 512] || found[10] == [4; 512]);
        machine.create("/next", 0);
    }
    assert_eq!(happened, [true; 2]);
}

#[test]
fn locks_end_with_their_process() {
    let lock = || FileRequest::Lock {
        path: PathBuf::from("/lock"),
    };
    let mut machine = Machine::new(1, DiskOptions::default());
    machine.execute(lock()).unwrap();
    machine.disk.crash_at(1);
    machine.begin(1, lock());
    assert!(machine.completions().is_empty());
    let mut machine = machine.crash(SimDisk::kill);
    machine.execute(lock()).unwrap();
}

#[test]
fn full_disk_rejects_allocation_until_space_is_freed() {
    let mut machine = Machine::new(
        1,
        DiskOptions {
            capacity_bytes: 64 * 512,
            ..DiskOptions::default()
        },
    );
    let file = machine.create("/a", 60 * 512);
    let refused = machine
        .execute(FileRequest::Create {
            path: PathBuf::from("/b"),
            bytes: 5 * 512,
        })
        .unwrap_err();
    assert_eq!(
        (refused.cause.raw_os_error(), machine.names()),
        (Some(28), vec!["/a".to_owned()])
    );
    machine
        .execute(FileRequest::Write {
            file,
            at: 0,
            buffer: filled(1, 60 * 512),
            sync: true,
        })
        .unwrap();
    let refused = machine
        .execute(FileRequest::Write {
            file,
            at: 60 * 512,
            buffer: filled(1, 5 * 512),
            sync: true,
        })
        .unwrap_err();
    assert_eq!(
        (
            refused.step,
            refused.cause.raw_os_error(),
            refused.buffer.unwrap().len()
        ),
        ("write", Some(28), 5 * 512)
    );
    machine
        .execute(FileRequest::Truncate {
            file,
            bytes: 10 * 512,
        })
        .unwrap();
    machine.create("/b", 54 * 512);
    machine
        .execute(FileRequest::Unlink {
            path: PathBuf::from("/b"),
        })
        .unwrap();
    machine.sync_root();
    let space = machine
        .execute(FileRequest::Space {
            path: PathBuf::from("/"),
        })
        .unwrap();
    std::assert_matches!(
        space,
        FileDone::Space(space) if space.free_bytes == 0,
        "an open file keeps its space"
    );
    let mut machine = machine.crash(SimDisk::kill);
    let space = machine
        .execute(FileRequest::Space {
            path: PathBuf::from("/"),
        })
        .unwrap();
    std::assert_matches!(
        space,
        FileDone::Space(space) if (space.free_bytes, space.total_bytes) == (54 * 512, 64 * 512)
    );
}

#[test]
fn failed_sync_is_reported_once_and_loses_data() {
    let mut lost = false;
    for seed in 0..40 {
        let (mut machine, file) = with_data(seed);
        machine.disk.set_options(DiskOptions {
            sync_error_one_in: 1,
            ..DiskOptions::default()
        });
        let failure = machine
            .execute(FileRequest::Write {
                file,
                at: 0,
                buffer: filled(2, 512),
                sync: true,
            })
            .unwrap_err();
        assert_eq!(
            (failure.step, failure.cause.raw_os_error()),
            ("sync", Some(5))
        );
        assert!(failure.buffer.is_some());
        assert!(
            machine
                .execute(FileRequest::SyncDirectory {
                    path: PathBuf::from("/")
                })
                .is_err()
        );
        machine.disk.set_options(DiskOptions::default());
        machine.execute(FileRequest::Sync { file }).unwrap();
        lost |= sectors(&machine.crash(SimDisk::lose_power).disk, "/data")[0] == [1; 512];
    }
    assert!(lost);
}

#[test]
fn disk_ignoring_syncs_loses_acknowledged_writes() {
    let lost = (0..40).any(|seed| {
        let (mut machine, file) = with_data(seed);
        machine.disk.set_options(DiskOptions {
            lies: true,
            ..DiskOptions::default()
        });
        machine
            .execute(FileRequest::Write {
                file,
                at: 0,
                buffer: filled(2, 512),
                sync: true,
            })
            .unwrap();
        machine.execute(FileRequest::Sync { file }).unwrap();
        sectors(&machine.crash(SimDisk::lose_power).disk, "/data")[0] == [1; 512]
    });
    assert!(lost);
}

#[test]
fn misdirected_writes_and_bit_rot_are_silent() {
    let (mut machine, file) = with_data(4);
    machine.disk.set_options(DiskOptions {
        misdirect_one_in: 1,
        ..DiskOptions::default()
    });
    for _ in 0..8 {
        machine
            .execute(FileRequest::Write {
                file,
                at: 0,
                buffer: filled(2, 512),
                sync: true,
            })
            .unwrap();
    }
    let found = sectors(&machine.disk, "/data");
    assert!(
        found[1..].contains(&vec![2; 512]),
        "no write was misdirected"
    );
    assert_eq!(found.len(), 64);

    let (mut machine, _) = with_data(4);
    machine.disk.set_options(DiskOptions {
        rot_one_in: 1,
        ..DiskOptions::default()
    });
    machine
        .execute(FileRequest::List {
            path: PathBuf::from("/"),
        })
        .unwrap();
    let flipped: u32 = machine
        .disk
        .contents(Path::new("/data"))
        .unwrap()
        .iter()
        .map(|byte| (byte ^ 1).count_ones())
        .sum();
    assert_eq!(flipped, 1);
    machine.disk.flip_bit(Path::new("/data"), 100, 3).unwrap();
    machine.disk.resize(Path::new("/data"), 700).unwrap();
    assert_eq!(
        machine.disk.contents(Path::new("/data")).unwrap().len(),
        700
    );
}

#[test]
fn slow_requests_and_write_errors_are_injected() {
    let (mut machine, file) = with_data(4);
    machine.disk.set_options(DiskOptions {
        slow_one_in: 1,
        slow_ns: 5_000_000..=5_000_000,
        write_error_one_in: 1,
        ..DiskOptions::default()
    });
    let before = machine.net.now().monotonic;
    let failure = machine
        .execute(FileRequest::Write {
            file,
            at: 0,
            buffer: filled(2, 512),
            sync: true,
        })
        .unwrap_err();
    assert_eq!(
        (failure.step, failure.cause.raw_os_error()),
        ("write", Some(5))
    );
    // The request's latency plus one microsecond for the backend's next iteration.
    assert_eq!(machine.net.now().monotonic.since(before), 5_001_000);
}

#[test]
fn disk_copy_is_independent() {
    let (mut machine, file) = with_data(1);
    let copy = machine.disk.copy(2);
    machine
        .execute(FileRequest::Write {
            file,
            at: 0,
            buffer: filled(2, 512),
            sync: true,
        })
        .unwrap();
    assert_eq!(sectors(&copy, "/data")[0], [1; 512]);
    let mut other = Machine::on(copy);
    other
        .execute(FileRequest::Unlink {
            path: PathBuf::from("/data"),
        })
        .unwrap();
    assert_eq!(
        (other.names(), machine.names()),
        (Vec::new(), vec!["/data".to_owned()])
    );
}

#[test]
fn same_seed_gives_same_crash_outcome() {
    let run = |seed: u64| {
        let (mut machine, file) = with_data(seed);
        for token in 0..20 {
            machine.begin(
                token,
                FileRequest::Write {
                    file,
                    at: token * 512,
                    buffer: filled(2, 2048),
                    sync: token % 3 == 0,
                },
            );
        }
        machine.disk.crash_at(12);
        machine.completions();
        let digest = machine.net.digest();
        (
            sectors(&machine.crash(SimDisk::lose_power).disk, "/data"),
            digest,
        )
    };
    assert_eq!(run(7), run(7));
    assert_ne!(run(7).0, run(8).0);
}
