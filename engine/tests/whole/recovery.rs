//! Recovery from WAL files that the tests construct: what is applied, what is skipped, and what
//! prevents startup.

use base::slot_map::SlotMap;
use netio::sim::DiskOptions;
use netio::{Aligned, Event, FileDone, FileFailure, FileRequest, Kernel, Options, Sim, Wait};
use persistence::data_dir::DataDir;
use persistence::recovery::{Damage, Loss, RecoveryError};
use shards::key::PartitionId;
use shards::wal::{
    Body, Cores, Entry, FRAME_HEADER_BYTES, FrameFlags, FrameSpec, Generation, Lsn, NodeId, Part,
    PartMode, SEGMENT_HEADER_BYTES, SegmentHeader, SegmentKind, StreamId, Words, encode,
    frame_header,
};
use shards::{Db, Slot};
use simulation::{Client, Recipe, World};
use std::path::PathBuf;
use wire::{Args, Span};

const DIR: &str = "/data";
const NODE: NodeId = NodeId(*b"recovery's node!");
const ALIGN_BYTES: u32 = 512;
/// The default clock of an entry: one hour before the simulation starts.
const CLOCK_MS: u64 = 1_767_225_600_000 - 3_600_000;

/// The data directory before the server starts.
struct Disk {
    kernel: Sim,
    world: World,
}

impl Disk {
    /// An empty data directory with this node's ID.
    fn new(recipe: Recipe) -> Disk {
        let world = World::new(recipe.with_directory(DIR));
        world.net.insert_disk(1, world.net.disk(0));
        let kernel = world.net.kernel_of(1, Options::default());
        let mut disk = Disk { kernel, world };
        for path in [DIR, "/data/log", "/data/snap"] {
            disk.ask(FileRequest::MakeDirectory { path: path.into() });
        }
        disk.write(
            directory().node(),
            &header(SegmentKind::Node, stream(0, 0), 0, 0..0).to_bytes(),
        );
        disk
    }

    fn ask(&mut self, request: FileRequest) -> FileDone {
        self.try_request(request)
            .expect("the file request succeeds")
    }

    fn try_request(&mut self, request: FileRequest) -> Result<FileDone, FileFailure> {
        self.kernel.file(1, request);
        let mut events = Vec::new();
        loop {
            self.kernel
                .turn(Wait::Poll, &mut events)
                .expect("a simulated iteration does not fail");
            if let Some(Event::File { outcome, .. }) = events.pop() {
                return outcome;
            }
            self.world.net.advance_to_next_event();
        }
    }

    fn write(&mut self, path: PathBuf, bytes: &[u8]) {
        let _ = self.try_request(FileRequest::Unlink { path: path.clone() });
        let FileDone::Opened { file, .. } = self.ask(FileRequest::Create { path, bytes: 0 }) else {
            panic!("created")
        };
        let mut buffer = Aligned::with_capacity(bytes.len());
        buffer.extend_from_slice(bytes);
        buffer.pad_to(ALIGN_BYTES as usize);
        self.ask(FileRequest::Write {
            file,
            at: 0,
            buffer,
            sync: true,
        });
        self.ask(FileRequest::Close { file });
    }

    fn read(&mut self, path: PathBuf) -> Vec<u8> {
        let FileDone::Opened { file, .. } = self.ask(FileRequest::OpenRead {
            path,
            direct: false,
        }) else {
            panic!("opened")
        };
        let mut buffer = Aligned::with_capacity(1 << 20);
        buffer.resize(1 << 20);
        let FileDone::Read { buffer } = self.ask(FileRequest::Read {
            file,
            at: 0,
            buffer,
        }) else {
            panic!("read")
        };
        self.ask(FileRequest::Close { file });
        buffer.to_vec()
    }

    fn names(&mut self, path: &str) -> Vec<String> {
        let FileDone::Listed(listed) = self.ask(FileRequest::List { path: path.into() }) else {
            panic!("listed")
        };
        listed.into_iter().map(|entry| entry.name).collect()
    }

    fn put(&mut self, log: &Log) {
        self.write(
            directory().segment(log.header.stream, log.header.seq),
            &log.bytes,
        );
    }

    /// Writes the manifests of generations 1 to `newest`, each with an empty recovery plan.
    fn write_manifests(&mut self, newest: u64) {
        for generation in 1..=newest {
            let manifest = shards::wal::GenerationManifest {
                node: NODE,
                generation: Generation(generation),
                core_count: 1,
                plan: shards::wal::Plan::default(),
                clock_ms: 0,
                created_ms: 0,
            };
            self.write(
                directory().opening(Generation(generation)),
                &manifest.to_bytes(),
            );
        }
    }

    /// Runs until the server is serving, or returns its startup error.
    fn start(&mut self) -> Option<RecoveryError> {
        for _ in 0..10_000 {
            if let Some(refusal) = self.world.cores[0].refusal() {
                return Some(refusal);
            }
            if !self.world.cores.iter().any(|core| core.is_loading()) {
                return None;
            }
            self.world.turn_all();
            if !self.world.net.busy() {
                self.world.net.advance_to_next_event();
            }
        }
        panic!("stuck in recovery");
    }

    /// Starts the server and returns the values of these keys.
    #[track_caller]
    fn values(&mut self, keys: &[&str]) -> Vec<String> {
        let refusal = self.start();
        assert_eq!(refusal, None);
        let mut client = self.world.client();
        keys.iter()
            .map(|key| {
                self.world
                    .ask(&mut client, &format!("GET {key}"))
                    .to_string()
            })
            .collect()
    }

    #[track_caller]
    fn damage(&mut self) -> Damage {
        match self.start() {
            Some(RecoveryError::Damaged(damage)) => damage,
            other => panic!("expected corruption, got {other:?}"),
        }
    }
}

fn directory() -> DataDir {
    DataDir::new(DIR)
}

fn stream(generation: u64, core: u16) -> StreamId {
    StreamId {
        generation: Generation(generation),
        core,
    }
}

fn header(
    kind: SegmentKind,
    stream: StreamId,
    core_count: u16,
    partitions: std::ops::Range<u16>,
) -> SegmentHeader {
    SegmentHeader {
        kind,
        node: NODE,
        stream,
        core_count,
        partitions,
        seq: 0,
        created_ms: 0,
        align_bytes: ALIGN_BYTES,
        key_number: 0,
        nonce_prefix: 0,
        room_bytes: 0,
    }
}

/// A segment being written.
struct Log {
    header: SegmentHeader,
    bytes: Vec<u8>,
    next: u64,
    synced: u64,
}

impl Log {
    /// The first segment of a core's WAL.
    fn new(generation: u64, core: u16, core_count: u16) -> Log {
        let placement = SlotMap::new(core_count);
        let header = header(
            SegmentKind::Log,
            stream(generation, core),
            core_count,
            placement.partitions_of(base::slot_map::CoreId(core)),
        );
        Log {
            bytes: header.to_bytes().to_vec(),
            header,
            next: 1,
            synced: 0,
        }
    }

    /// The segment that follows this one.
    fn next_segment(&self) -> Log {
        let header = SegmentHeader {
            seq: self.header.seq + 1,
            ..self.header.clone()
        };
        Log {
            bytes: header.to_bytes().to_vec(),
            header,
            next: self.next,
            synced: self.synced,
        }
    }

    /// Appends a frame with one entry per command. The frame marks all earlier entries as synced.
    fn frame(&mut self, commands: &[&str]) -> &mut Log {
        self.frame_at(CLOCK_MS, commands)
    }

    fn frame_at(&mut self, clock_ms: u64, commands: &[&str]) -> &mut Log {
        let mut payload = Vec::new();
        for command in commands {
            encode_words(command, clock_ms, None, &mut payload);
        }
        self.append_frame(clock_ms, commands.len() as u32, &payload)
    }

    /// Appends a frame with this core's part of a cross-shard command.
    fn part(
        &mut self,
        command: &str,
        number: u64,
        mode: PartMode,
        participants: &[u16],
    ) -> &mut Log {
        let mut buffer = Vec::new();
        let participants = Cores::write(participants.iter().copied(), &mut buffer);
        let mut payload = Vec::new();
        encode_words(
            command,
            CLOCK_MS,
            Some(Part {
                origin: 0,
                number,
                mode,
                participants,
            }),
            &mut payload,
        );
        self.append_frame(CLOCK_MS, 1, &payload)
    }

    fn append_frame(&mut self, clock_ms: u64, entry_count: u32, payload: &[u8]) -> &mut Log {
        let (_, seed) = SegmentHeader::read(&self.bytes).expect("just written");
        let spec = FrameSpec {
            at: self.bytes.len() as u64,
            first_lsn: Lsn(self.next),
            synced_lsn: Lsn(self.synced),
            clock_ms,
            entry_count,
            raw_bytes: payload.len() as u32,
            flags: FrameFlags::ENTRIES,
            key_number: 0,
        };
        self.bytes
            .extend_from_slice(&frame_header(&spec, payload, seed));
        self.bytes.extend_from_slice(payload);
        self.bytes
            .resize(self.bytes.len().next_multiple_of(ALIGN_BYTES as usize), 0);
        self.next += u64::from(entry_count);
        self.synced = self.next - 1;
        self
    }
}

fn encode_words(command: &str, clock_ms: u64, part: Option<Part<'_>>, payload: &mut Vec<u8>) {
    let arguments = wire::split_words(command.as_bytes()).expect("balanced quotes");
    let mut bytes = Vec::new();
    let mut spans = Vec::new();
    for argument in &arguments {
        spans.push(Span {
            start: bytes.len() as u32,
            len: argument.len() as u32,
        });
        bytes.extend_from_slice(argument);
    }
    let everywhere = arguments.len() < 2;
    let partition = if everywhere {
        shards::wal::PARTITION_ALL
    } else {
        PartitionId::of(Slot::of(&arguments[1])).0
    };
    let mut buffer = Vec::new();
    let body = Body::Command(Words::write(Args::new(&bytes, &spans), &mut buffer));
    encode(
        &Entry {
            partition,
            db: Db(0),
            clock_ms,
            in_group: false,
            part,
            body,
        },
        clock_ms,
        payload,
    );
}

/// A key that core `core` of `cores` owns.
fn key_of(core: u16, cores: u16) -> String {
    let placement = SlotMap::new(cores);
    (0..)
        .map(|number| format!("key:{number}"))
        .find(|key| placement.core_of(Slot::of(key.as_bytes())).0 == core)
        .expect("every core owns some")
}

#[test]
fn empty_directory_is_initialized() {
    let mut disk = Disk::new(Recipe::new(1, 2));
    disk.ask(FileRequest::Unlink {
        path: directory().node(),
    });
    assert_eq!(disk.values(&["a"]), ["nil"]);
    assert!(SegmentHeader::read(&disk.read(directory().node())).is_ok());
    assert!(
        disk.names("/data/log")
            .contains(&"g00000001.open".to_owned())
    );
    disk.world.restart(1);
    assert_eq!(disk.values(&["a"]), ["nil"]);
    assert!(
        disk.names("/data/log")
            .contains(&"g00000002.open".to_owned())
    );
}

#[test]
fn two_core_wal_replays_on_any_core_count() {
    let a = key_of(0, 2);
    let b = key_of(1, 2);
    for cores in [1, 2, 3, 5] {
        let mut disk = Disk::new(Recipe::new(u64::from(cores), cores));
        disk.write_manifests(1);
        let mut first = Log::new(1, 0, 2);
        first
            .frame(&[&format!("SET {a} 1"), &format!("INCR {a}")])
            .frame(&[&format!("APPEND {a} x")]);
        disk.put(&first);
        disk.put(Log::new(1, 1, 2).frame(&[&format!("SET {b} other"), &format!("SET {b} last")]));
        assert_eq!(
            disk.values(&[&a, &b]),
            ["\"2x\"", "\"last\""],
            "{cores} cores"
        );
        // Recover again on another core count, using the manifest that this start wrote.
        disk.world.restart(cores % 3 + 1);
        assert_eq!(
            disk.values(&[&a, &b]),
            ["\"2x\"", "\"last\""],
            "{cores} cores, again"
        );
    }
}

#[test]
fn generations_replay_in_order_with_per_core_flushes() {
    let a = key_of(0, 2);
    let b = key_of(1, 2);
    let mut disk = Disk::new(Recipe::new(3, 2));
    disk.write_manifests(2);
    disk.put(Log::new(1, 0, 1).frame(&[&format!("SET {a} old"), &format!("SET {b} old")]));
    disk.put(Log::new(2, 0, 2).frame(&["FLUSHALL", &format!("SET {a} new")]));
    disk.put(Log::new(2, 1, 2).frame(&[&format!("APPEND {b} er")]));
    assert_eq!(disk.values(&[&a, &b]), ["\"new\"", "\"older\""]);
}

#[test]
fn expired_keys_stay_expired_with_an_earlier_clock() {
    let mut disk = Disk::new(Recipe::new(4, 2));
    disk.write_manifests(1);
    let now = disk.world.net.now().wall.0;
    let mut log = Log::new(1, 0, 1);
    // The last entry is an hour ahead of the system clock after the restart.
    log.frame_at(
        now,
        &[
            "SET short v PX 1000",
            "SET long v PX 7200000",
            "SET kept v PX 10",
        ],
    )
    .frame_at(now + 5, &["PERSIST kept"]);
    log.frame_at(now + 3_600_000, &["SET other v"]);
    disk.put(&log);
    assert_eq!(
        disk.values(&["short", "long", "kept", "other"]),
        ["nil", "\"v\"", "\"v\"", "\"v\""]
    );
    let mut client = disk.world.client();
    let left = disk.world.ask(&mut client, "PTTL long").integer();
    assert!((3_500_000..=3_600_000).contains(&left), "{left}");
}

#[test]
fn torn_tail_is_dropped_permanently() {
    for cores in [1, 2] {
        let mut disk = Disk::new(Recipe::new(5, cores));
        disk.write_manifests(1);
        let mut log = Log::new(1, 0, 1);
        log.frame(&["SET a 1"]).frame(&["SET a 2"]);
        let whole = log.bytes.len();
        log.frame(&["SET a 3"]);
        // The last write reached the disk only partially.
        log.bytes[whole + FRAME_HEADER_BYTES + 3] ^= 0xFF;
        disk.put(&log);
        assert_eq!(disk.values(&["a"]), ["\"2\""]);
        // The recorded end still applies if the bytes reappear.
        log.bytes[whole + FRAME_HEADER_BYTES + 3] ^= 0xFF;
        disk.put(&log);
        disk.world.restart(cores);
        assert_eq!(disk.values(&["a"]), ["\"2\""]);
    }
}

#[test]
fn mid_wal_corruption_reports_location_and_loss() {
    for cores in [1, 3] {
        let mut disk = Disk::new(Recipe::new(6, cores));
        disk.write_manifests(1);
        let mut log = Log::new(1, 0, 1);
        log.frame(&["SET a 1"]);
        let at = log.bytes.len();
        log.frame(&["SET a 2", "SET a 3"]).frame(&["SET a 4"]);
        log.bytes[at + FRAME_HEADER_BYTES + 3] ^= 1;
        disk.put(&log);
        let damage = disk.damage();
        assert_eq!(
            (damage.file, damage.at),
            (directory().segment(stream(1, 0), 0), at as u64)
        );
        assert_eq!(
            damage.loss,
            Some(Loss {
                stream: stream(1, 0),
                from: Lsn(2),
                known: Lsn(3)
            })
        );
        // The failed start changed nothing: with the bit restored, all data is recovered.
        log.bytes[at + FRAME_HEADER_BYTES + 3] ^= 1;
        disk.put(&log);
        disk.world.restart(cores);
        assert_eq!(disk.values(&["a"]), ["\"4\""]);
    }
}

#[test]
fn failed_recovery_serves_no_client() {
    for seed in 1..6 {
        let mut disk = Disk::new(Recipe::new(seed, 2));
        disk.write_manifests(1);
        let mut log = Log::new(1, 0, 1);
        let at = log.bytes.len();
        log.frame(&["SET a 1"]).frame(&["SET a 2"]);
        log.bytes[at + FRAME_HEADER_BYTES + 3] ^= 1;
        disk.put(&log);
        let mut clients: Vec<Client> = (0..4).map(|_| disk.world.client()).collect();
        let mut refusals = 0;
        while !disk.world.cores.iter().any(|core| core.is_stopped()) {
            disk.world.turn_all();
            for client in &mut clients {
                client.send("GET a");
                client.pump();
                while let Some(reply) = client.take_reply() {
                    assert_eq!(
                        reply.to_string(),
                        "-LOADING Corewheel is loading the dataset in memory"
                    );
                    refusals += 1;
                }
            }
            assert!(
                disk.world.cores.iter().all(|core| core.is_loading()),
                "a core is serving despite the failed recovery"
            );
            if !disk.world.net.busy() {
                disk.world.net.advance_to_next_event();
            }
        }
        assert!(refusals > 0, "no request arrived in time");
    }
}

#[test]
fn entries_before_a_recorded_end_are_required() {
    let mut disk = Disk::new(Recipe::new(7, 1));
    disk.write_manifests(1);
    let mut log = Log::new(1, 0, 1);
    log.frame(&["SET a 1"]);
    let at = log.bytes.len();
    log.frame(&["SET a 2"]);
    disk.put(&log);
    assert_eq!(disk.values(&["a"]), ["\"2\""]);
    // No later frame marks the last one as synced, but a server has already run on top of it.
    log.bytes.truncate(at);
    disk.put(&log);
    disk.world.restart(1);
    assert_eq!(
        disk.damage().loss,
        Some(Loss {
            stream: stream(1, 0),
            from: Lsn(2),
            known: Lsn(2)
        })
    );
}

/// `corewheel repair` records an end before the corruption, although an older manifest has one
/// after it.
#[test]
fn earlier_of_two_recorded_ends_wins() {
    let mut disk = Disk::new(Recipe::new(7, 1));
    disk.write_manifests(1);
    let mut log = Log::new(1, 0, 1);
    log.frame(&["SET a 1"]).frame(&["SET a 2"]);
    disk.put(&log);
    for (generation, end) in [(2, 3), (3, 2)] {
        let manifest = shards::wal::GenerationManifest {
            node: NODE,
            generation: Generation(generation),
            core_count: 1,
            plan: shards::wal::Plan {
                ends: vec![(stream(1, 0), Lsn(end))],
                dropped: vec![],
            },
            clock_ms: 0,
            created_ms: 0,
        };
        disk.write(
            directory().opening(Generation(generation)),
            &manifest.to_bytes(),
        );
    }
    for _ in 0..2 {
        assert_eq!(disk.values(&["a"]), ["\"1\""]);
        disk.world.restart(1);
    }
}

#[test]
fn missing_segment_prevents_startup() {
    let logs = || {
        let mut first = Log::new(1, 0, 1);
        first.frame(&["SET a 1"]);
        let mut second = first.next_segment();
        second.frame(&["APPEND a 2"]);
        let mut third = second.next_segment();
        third.frame(&["APPEND a 3"]);
        let unused = third.next_segment();
        [first, second, third, unused]
    };
    for missing in 0..3 {
        let mut disk = Disk::new(Recipe::new(8, 1));
        disk.write_manifests(1);
        for (index, log) in logs().iter().enumerate() {
            if index != missing {
                disk.put(log);
            }
        }
        assert_eq!(
            disk.damage().file,
            directory()
                .segment(stream(1, 0), missing as u64)
                .as_path()
                .to_owned()
        );
        disk.put(&logs()[missing]);
        disk.world.restart(2);
        assert_eq!(disk.values(&["a"]), ["\"123\""]);
    }
}

/// The snapshot was either never finished or has lost its manifest. The WAL shows which.
#[test]
fn snapshot_without_manifest_is_kept_until_unneeded() {
    let mut disk = Disk::new(Recipe::new(8, 1));
    disk.write_manifests(1);
    let mut first = Log::new(1, 0, 1);
    first.frame(&["SET a 1"]);
    let mut second = first.next_segment();
    second.frame(&["APPEND a 2"]);
    disk.put(&second);
    let folder = directory().snapshot(3);
    disk.ask(FileRequest::MakeDirectory {
        path: folder.clone(),
    });
    disk.write(
        directory().snapshot_file(3, 0),
        &[0xAA; SEGMENT_HEADER_BYTES],
    );
    let damage = disk.damage();
    assert_eq!(
        damage.file,
        directory().manifest(3),
        "the WAL was truncated for this snapshot"
    );
    assert_eq!(disk.names(folder.to_str().unwrap()), ["c0000.snap"]);
    disk.world.restart(1);
    disk.put(&first);
    assert_eq!(disk.values(&["a"]), ["\"12\""]);
    assert_eq!(disk.names("/data/snap"), [""; 0]);
}

/// A segment keeps its preallocated size until the next one has durable data, so a crash cannot
/// leave it shorter before then.
#[test]
fn truncated_or_missing_last_segment_prevents_startup() {
    let capacity = SEGMENT_HEADER_BYTES + 8 * ALIGN_BYTES as usize;
    let preallocated = |mut log: Log| {
        log.header.room_bytes = capacity as u64;
        log.bytes = log.header.to_bytes().to_vec();
        log
    };
    let mut first = preallocated(Log::new(1, 0, 1));
    first.frame(&["SET a 1"]).frame(&["APPEND a 2"]);
    let mut second = preallocated(first.next_segment());
    second.frame(&["APPEND a 3"]).frame(&["APPEND a 4"]);
    let full = second.bytes.clone();
    let mut disk = Disk::new(Recipe::new(8, 1));
    disk.write_manifests(1);
    disk.put(&first);
    // Truncate between frames, after the last one, and before the first.
    for bytes in [
        full.len() - ALIGN_BYTES as usize,
        full.len(),
        capacity - ALIGN_BYTES as usize,
        SEGMENT_HEADER_BYTES,
    ] {
        second.bytes = full.clone();
        second.bytes.resize(bytes, 0);
        disk.put(&second);
        let damage = disk.damage();
        assert_eq!(
            (damage.file, damage.at),
            (directory().segment(stream(1, 0), 1), bytes as u64)
        );
        disk.world.restart(1);
    }
    disk.ask(FileRequest::Unlink {
        path: directory().segment(stream(1, 0), 1),
    });
    let damage = disk.damage();
    assert_eq!(
        (damage.file, damage.at),
        (
            directory().segment(stream(1, 0), 0),
            first.bytes.len() as u64
        )
    );
    assert!(
        damage.why.contains("shorter than its preallocated"),
        "{}",
        damage.why
    );
    disk.world.restart(1);
    second.bytes = full;
    second.bytes.resize(capacity, 0);
    disk.put(&second);
    assert_eq!(disk.values(&["a"]), ["\"1234\""]);
}

#[test]
fn incomplete_locked_command_is_skipped_alone() {
    let a = key_of(0, 2);
    let b = key_of(1, 2);
    let mut disk = Disk::new(Recipe::new(9, 2));
    disk.write_manifests(1);
    let mut first = Log::new(1, 0, 2);
    first
        .part(&format!("SET {a} whole"), 1, PartMode::Held, &[0, 1])
        .part(&format!("SET {a} half"), 2, PartMode::Held, &[0, 1]);
    first.frame(&[&format!("APPEND {a} +")]);
    disk.put(&first);
    disk.put(Log::new(1, 1, 2).part(&format!("SET {b} whole"), 1, PartMode::Held, &[0, 1]));
    for cores in [2, 1] {
        assert_eq!(disk.values(&[&a, &b]), ["\"whole+\"", "\"whole\""]);
        disk.world.restart(cores);
    }
}

#[test]
fn incomplete_unlocked_command_truncates_its_wal() {
    let a = key_of(0, 2);
    let b = key_of(1, 2);
    let mut disk = Disk::new(Recipe::new(10, 3));
    disk.write_manifests(1);
    let mut first = Log::new(1, 0, 2);
    first
        .part(&format!("SET {a} whole"), 1, PartMode::Cut, &[0, 1])
        .part(&format!("SET {a} half"), 2, PartMode::Cut, &[0, 1]);
    first.frame(&[&format!("APPEND {a} +")]);
    disk.put(&first);
    disk.put(Log::new(1, 1, 2).part(&format!("SET {b} whole"), 1, PartMode::Cut, &[0, 1]));
    for cores in [2, 1] {
        assert_eq!(disk.values(&[&a, &b]), ["\"whole\"", "\"whole\""]);
        disk.world.restart(cores);
    }
}

#[test]
fn foreign_files_prevent_startup() {
    let mut other = Log::new(1, 0, 1);
    other.header.node = NodeId([7; 16]);
    other.bytes = other.header.to_bytes().to_vec();
    let mut moved = Log::new(1, 0, 1);
    moved.header.stream.core = 1;
    moved.bytes = moved.header.to_bytes().to_vec();
    for (log, why) in [
        (other, "a different data directory"),
        (moved, "does not match the file name"),
    ] {
        let mut disk = Disk::new(Recipe::new(11, 2));
        disk.write_manifests(1);
        disk.write(directory().segment(stream(1, 0), 0), &log.bytes);
        assert!(disk.damage().why.contains(why));
    }
    let mut disk = Disk::new(Recipe::new(12, 1));
    disk.put(Log::new(1, 0, 1).frame(&["SET a 1"]));
    assert_eq!(
        disk.damage().file,
        directory().opening(Generation(1)),
        "a WAL without its generation manifest"
    );
    let mut disk = Disk::new(Recipe::new(13, 1));
    disk.write_manifests(1);
    disk.ask(FileRequest::Unlink {
        path: directory().node(),
    });
    assert_eq!(disk.damage().file, directory().node());
}

#[test]
fn a_directory_is_served_by_one_process() {
    let mut disk = Disk::new(Recipe::new(14, 2));
    disk.ask(FileRequest::Lock {
        path: directory().lock(),
    });
    assert_eq!(disk.start(), Some(RecoveryError::InUse(DIR.into())));
}

#[test]
fn unfinished_files_are_deleted() {
    let mut disk = Disk::new(Recipe::new(15, 1));
    for name in [
        "/data/node.tmp",
        "/data/log/g00000001-c0000-00000000.log.tmp",
        "/data/log/g00000001.open.tmp",
    ] {
        disk.write(name.into(), &[0xAA; SEGMENT_HEADER_BYTES]);
    }
    assert_eq!(disk.values(&["a"]), ["nil"]);
    for path in [DIR, "/data/log"] {
        assert!(
            disk.names(path)
                .iter()
                .all(|name| !name.ends_with(".tmp") || name.starts_with("g00000001-c")),
            "{path}"
        );
    }
}

#[test]
fn clients_get_loading_until_recovery_ends() {
    for cores in [1, 3] {
        let mut disk = Disk::new(Recipe::new(16, cores));
        disk.write_manifests(1);
        let mut log = Log::new(1, 0, 1);
        for number in 0..200 {
            log.frame(&[&format!("SET key:{number} v")]);
        }
        disk.put(&log);
        let mut client = disk.world.client();
        let world = &mut disk.world;
        assert_eq!(
            world.ask(&mut client, "GET key:1").to_string(),
            "-LOADING Corewheel is loading the dataset in memory"
        );
        assert_eq!(
            world.ask(&mut client, "DBSIZE").to_string(),
            "-LOADING Corewheel is loading the dataset in memory"
        );
        assert_eq!(
            world.ask(&mut client, "MSET a 1 b 2 c 3").to_string(),
            "-LOADING Corewheel is loading the dataset in memory"
        );
        assert!(
            world
                .ask(&mut client, "INFO persistence")
                .to_string()
                .contains("loading:1\\r\\n")
        );
        assert!(
            disk.world.cores.iter().any(|core| core.is_loading()),
            "a disk is slower than a client"
        );
        assert_eq!(disk.start(), None);
        let world = &mut disk.world;
        assert_eq!(world.ask(&mut client, "DBSIZE").to_string(), ":200");
        assert!(
            world
                .ask(&mut client, "INFO persistence")
                .to_string()
                .contains("loading:0\\r\\n")
        );
    }
}

#[test]
fn requests_as_recovery_ends_see_all_data() {
    let mut disk = Disk::new(Recipe::new(17, 4));
    disk.write_manifests(1);
    let mut log = Log::new(1, 0, 1);
    log.frame(
        &(0..50)
            .map(|number| format!("SET key:{number} v"))
            .collect::<Vec<_>>()
            .iter()
            .map(String::as_str)
            .collect::<Vec<_>>(),
    );
    disk.put(&log);
    let mut clients: Vec<Client> = (0..8).map(|_| disk.world.client()).collect();
    let mut served = 0;
    while served < 8 * 50 {
        served = 0;
        for client in &mut clients {
            for number in 0..50 {
                let got = disk
                    .world
                    .ask(client, &format!("GET key:{number}"))
                    .to_string();
                assert!(got == "\"v\"" || got.starts_with("-LOADING"), "{got}");
                served += usize::from(got == "\"v\"");
            }
        }
    }
}

#[test]
fn early_clients_wait_for_a_new_directory() {
    for (seed, cores) in [(1, 1), (2, 2), (3, 3)] {
        let mut disk = Disk::new(Recipe::new(seed, cores));
        let mut client = disk.world.client();
        assert_eq!(disk.world.ask(&mut client, "SET a 1").to_string(), "+OK");
        assert!(
            !disk.world.cores.iter().any(|core| core.is_loading()),
            "the reply came after initialization"
        );
    }
}

#[test]
fn wait_for_a_new_directory_times_out() {
    let mut disk = Disk::new(Recipe::new(1, 2));
    crate::durable::disk(&disk.world).set_options(DiskOptions {
        latency_ns: 5_000_000_000..=5_000_000_000,
        ..crate::durable::DISK
    });
    let mut client = disk.world.client();
    assert_eq!(
        disk.world.ask(&mut client, "SET a 1").to_string(),
        "-LOADING Corewheel is loading the dataset in memory"
    );
}
