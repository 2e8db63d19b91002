//! Tests of `check` and `repair` on damaged data directories.

mod served;

use super::check::{Verdict, examine};
use super::inventory::Inventory;
use super::log_scan::State;
use super::repair::{Strategy, repair};
use crate::tests::Folder;
use config::keyring::Keyring;
use persistence::recovery::repair_marker;
use persistence::timeline::Counters;
use shards::key::PartitionId;
use shards::system::{SYSTEM_DB, SYSTEM_PARTITION};
use shards::wal::{
    Body, Cores, Entry, FRAME_HEADER_BYTES, FrameFlags, FrameSpec, Generation, GenerationManifest,
    Lsn, NodeId, Part, PartMode, Plan, SEGMENT_HEADER_BYTES, SegmentHeader, SegmentKind, StreamId,
    Words, encode, frame_header, opening_name, segment_name,
};
use shards::{Db, Slot};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use wire::{Args, Span};

const NODE: NodeId = NodeId(*b"a node of a test");
const CLOCK_MS: u64 = 1_800_000_000_000;
/// The entry for this key fails on replay.
const FAILING: &str = "failing";
const ALIGN_BYTES: usize = 512;

fn read(root: &Path) -> Result<Inventory, super::IntegrityError> {
    Inventory::read(root, Keyring::default())
}

/// An empty temporary data directory, removed on drop.
pub(super) struct Scratch(Folder);

impl Scratch {
    pub(super) fn new() -> Scratch {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let folder = Folder::new(&format!(
            "integrity-{}",
            COUNT.fetch_add(1, Ordering::Relaxed)
        ));
        fs::create_dir_all(folder.path().join("log")).unwrap();
        fs::create_dir_all(folder.path().join("snap")).unwrap();
        Scratch(folder)
    }

    pub(super) fn path(&self) -> &Path {
        self.0.path()
    }
}

fn stream(generation: u64, core: u16) -> StreamId {
    StreamId {
        generation: Generation(generation),
        core,
    }
}

fn header(kind: SegmentKind, stream: StreamId, seq: u64) -> SegmentHeader {
    SegmentHeader {
        kind,
        node: NODE,
        stream,
        core_count: 2,
        partitions: 0..256,
        seq,
        created_ms: CLOCK_MS,
        align_bytes: ALIGN_BYTES as u32,
        key_number: 0,
        nonce_prefix: 0,
        room_bytes: 0,
    }
}

/// One frame's entries: each key that is set and, for a cross-shard command, its number and cores.
type Write<'a> = &'a [(&'a str, Option<(u64, &'a [u16])>)];

/// Writes a WAL as a core would, with each write synced before the next. A `None` starts a new
/// segment.
fn write_stream(root: &Path, id: StreamId, mode: PartMode, writes: &[Option<Write<'_>>]) {
    let mut seq = 0;
    let mut next = 1;
    let mut file = header(SegmentKind::Log, id, 0).to_bytes().to_vec();
    let save = |seq: u64, file: &[u8]| {
        fs::write(root.join("log").join(segment_name(id, seq)), file).unwrap()
    };
    for write in writes {
        let Some(write) = write else {
            save(seq, &file);
            seq += 1;
            file = header(SegmentKind::Log, id, seq).to_bytes().to_vec();
            continue;
        };
        let mut payload = Vec::new();
        for (key, part) in *write {
            let command = if *key == FAILING { "INCRBY" } else { "SET" };
            let bytes = format!("{command}{key}{}", "v".repeat(200));
            let name = command.len() as u32;
            let len = key.len() as u32;
            let spans = [
                Span {
                    start: 0,
                    len: name,
                },
                Span { start: name, len },
                Span {
                    start: name + len,
                    len: 200,
                },
            ];
            let mut words = Vec::new();
            let mut cores = Vec::new();
            let part = part.map(|(number, all)| Part {
                origin: 0,
                number,
                mode,
                participants: Cores::write(all.iter().copied(), &mut cores),
            });
            let body = Body::Command(Words::write(
                Args::new(bytes.as_bytes(), &spans),
                &mut words,
            ));
            let partition = PartitionId::of(Slot::of(key.as_bytes())).0;
            encode(
                &Entry {
                    partition,
                    db: Db(0),
                    clock_ms: CLOCK_MS + next,
                    in_group: false,
                    part,
                    body,
                },
                CLOCK_MS,
                &mut payload,
            );
        }
        let spec = FrameSpec {
            at: file.len() as u64,
            first_lsn: Lsn(next),
            synced_lsn: Lsn(next - 1),
            clock_ms: CLOCK_MS,
            entry_count: write.len() as u32,
            raw_bytes: payload.len() as u32,
            flags: if write.is_empty() {
                FrameFlags::MARK
            } else {
                FrameFlags::ENTRIES
            },
            key_number: 0,
        };
        file.extend(frame_header(
            &spec,
            &payload,
            header(SegmentKind::Log, id, seq).seed(),
        ));
        file.extend(payload);
        file.resize(file.len().next_multiple_of(ALIGN_BYTES), 0);
        next += write.len() as u64;
    }
    file.resize(file.len() + 4 * ALIGN_BYTES, 0);
    save(seq, &file);
}

/// Two cores and one generation. Core 0 has two segments, and command 7 spans both cores.
fn write_directory(root: &Path) {
    write_directory_in(root, PartMode::Held);
}

fn write_directory_in(root: &Path, mode: PartMode) {
    fs::write(
        root.join("node"),
        header(SegmentKind::Node, stream(0, 0), 0).to_bytes(),
    )
    .unwrap();
    write_generation_manifest(root, 1, &[]);
    let both = Some((7, &[0, 1][..]));
    let alone: [Write<'_>; 5] = [
        &[("a", None), ("b", None)],
        &[("c", None)],
        &[("d", both)],
        &[("e", None), ("f", None)],
        &[],
    ];
    let [first, second, shared, last, mark] = alone.map(Some);
    write_stream(
        root,
        stream(1, 0),
        mode,
        &[first, second, None, shared, last, mark],
    );
    write_stream(
        root,
        stream(1, 1),
        mode,
        &[
            Some(&[("g", None)]),
            Some(&[("h", both), ("i", None)]),
            Some(&[]),
        ],
    );
}

fn write_generation_manifest(root: &Path, generation: u64, ends: &[(StreamId, Lsn)]) {
    let plan = Plan {
        ends: ends.to_vec(),
        dropped: Vec::new(),
    };
    let manifest = GenerationManifest {
        node: NODE,
        generation: Generation(generation),
        core_count: 2,
        plan,
        clock_ms: CLOCK_MS,
        created_ms: CLOCK_MS,
    };
    fs::write(
        root.join("log").join(opening_name(Generation(generation))),
        manifest.to_bytes(),
    )
    .unwrap();
}

/// The verdict and the end LSN of each WAL.
fn verdict_and_ends(root: &Path) -> (Verdict, Vec<u64>) {
    let inventory = read(root).unwrap();
    let examined = examine(&inventory);
    let plan = examined
        .view
        .plan(|part| inventory.history.has_dropped(part));
    assert!(!examined.report().is_empty());
    (
        examined.verdict(),
        plan.ends.iter().map(|(_, end)| end.0).collect(),
    )
}

fn files(root: &Path) -> Vec<PathBuf> {
    let mut all = vec![root.join("node")];
    all.extend(
        fs::read_dir(root.join("log"))
            .unwrap()
            .map(|entry| entry.unwrap().path()),
    );
    all.sort();
    all
}

fn log(root: &Path, core: u16, seq: u64) -> PathBuf {
    root.join("log").join(segment_name(stream(1, core), seq))
}

fn flip(path: &Path, at: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[at] ^= 1 << (at % 8);
    fs::write(path, bytes).unwrap();
}

#[test]
fn an_intact_directory_is_clean() {
    let scratch = Scratch::new();
    write_directory(scratch.path());
    assert_eq!(
        verdict_and_ends(scratch.path()),
        (Verdict::Clean, vec![7, 4])
    );
    let inventory = read(scratch.path()).unwrap();
    let refused = repair(inventory, Strategy::Truncate, Counters::Raise).unwrap_err();
    assert_eq!(
        refused.0,
        "nothing to repair: the server can start on this directory"
    );
}

#[test]
fn a_non_data_directory_is_rejected() {
    let scratch = Scratch::new();
    assert!(read(scratch.path()).is_err_and(|why| why.0.contains("is not a data directory")));
    assert!(read(&scratch.path().join("missing")).is_err());
    for name in ["log/development.log", "snap/firefox", "node"] {
        fs::write(scratch.path().join(name), "another program's").unwrap();
        assert!(
            read(scratch.path()).is_err_and(|why| why.0.contains("is not a data directory")),
            "{name}"
        );
    }
}

#[test]
fn a_directory_in_use_is_rejected() {
    let scratch = Scratch::new();
    write_directory(scratch.path());
    let lock = fs::File::create(scratch.path().join("lock")).unwrap();
    lock.lock().unwrap();
    assert!(read(scratch.path()).is_err_and(|why| why.0.contains("a server is using")));
    drop(lock);
    assert!(read(scratch.path()).is_ok());
}

#[test]
fn a_torn_write_is_not_damage() {
    let scratch = Scratch::new();
    write_directory(scratch.path());
    // Corrupt core 1's last entries, and remove the mark that declares them durable.
    let path = log(scratch.path(), 1, 0);
    let mut bytes = fs::read(&path).unwrap();
    let mark = SEGMENT_HEADER_BYTES + 2 * ALIGN_BYTES;
    bytes[mark..].fill(0);
    bytes[mark - 200] ^= 1;
    fs::write(&path, bytes).unwrap();
    // They included core 1's part of the cross-shard command, so core 0's part is dropped too.
    assert_eq!(
        verdict_and_ends(scratch.path()),
        (Verdict::Torn, vec![7, 2])
    );
    let inventory = read(scratch.path()).unwrap();
    let examined = examine(&inventory);
    assert!(
        examined
            .report()
            .contains("1 parts of incomplete cross-shard commands")
    );
    std::assert_matches!(
        examined.view.scans[1].state,
        State::Torn {
            segment: 0,
            bytes: 512,
            ..
        }
    );
}

/// Flips a bit in, and truncates at, every block of every file. Durable data must be intact or
/// reported as damaged, and any possible repair must leave a directory that starts with the data
/// before the damage.
#[test]
fn every_region_of_every_file_flipped_and_cut() {
    let whole = Scratch::new();
    write_directory(whole.path());
    let mut verdicts = std::collections::BTreeMap::new();
    for path in files(whole.path()) {
        let len = fs::metadata(&path).unwrap().len() as usize;
        let name = path.strip_prefix(whole.path()).unwrap();
        for at in (0..len).step_by(ALIGN_BYTES) {
            for is_cut in [false, true] {
                let scratch = Scratch::new();
                write_directory(scratch.path());
                let path = scratch.path().join(name);
                if is_cut {
                    let bytes = fs::read(&path).unwrap();
                    fs::write(&path, &bytes[..at]).unwrap();
                } else {
                    flip(&path, at + FRAME_HEADER_BYTES / 2);
                }
                let what = format!(
                    "{} {} at {at}",
                    name.display(),
                    if is_cut { "cut" } else { "flipped" }
                );
                let inventory =
                    read(scratch.path()).unwrap_or_else(|why| panic!("{what}: {}", why.0));
                let verdict = examine(&inventory).verdict();
                *verdicts.entry((verdict, is_cut)).or_insert(0) += 1;
                if verdict != Verdict::Damaged {
                    drop(inventory);
                    let (_, ends) = verdict_and_ends(scratch.path());
                    // The marks declare everything durable, but truncation can remove a mark
                    // together with its entries.
                    assert!(ends == [7, 4] || is_cut, "{what}: {ends:?}");
                    continue;
                }
                check_repaired(scratch.path(), inventory, &what);
            }
        }
    }
    assert!(
        verdicts.len() >= 4 && verdicts[&(Verdict::Damaged, false)] > 6,
        "{verdicts:?}"
    );
}

/// Tries both repair strategies.
fn check_repaired(root: &Path, inventory: Inventory, what: &str) {
    let before: Vec<(PathBuf, Vec<u8>)> = files(root)
        .into_iter()
        .map(|path| (path.clone(), fs::read(path).unwrap()))
        .collect();
    let is_unrepairable =
        !inventory.faults.is_empty() || !examine(&inventory).view.faults.is_empty();
    let repaired = repair(inventory, Strategy::Truncate, Counters::Raise);
    if is_unrepairable {
        assert!(
            repaired.is_err_and(|why| why.0.contains("restore it from a copy")),
            "{what}"
        );
        assert!(
            before
                .iter()
                .all(|(path, bytes)| fs::read(path).unwrap() == *bytes),
            "{what}: changed"
        );
        return;
    }
    let report = repaired.unwrap_or_else(|why| panic!("{what}: {}", why.0));
    assert!(
        report.contains("The server can now start"),
        "{what}: {report}"
    );
    let (verdict, truncated) = verdict_and_ends(root);
    assert!(verdict < Verdict::Damaged, "{what}");
    assert!(
        truncated.iter().zip([7, 4]).all(|(end, all)| *end <= all) && truncated != [7, 4],
        "{what}: {truncated:?}"
    );
    // Every original file still exists, possibly renamed.
    for (path, bytes) in &before {
        let kept = files(root).into_iter().any(|other| {
            other
                .to_string_lossy()
                .starts_with(&*path.to_string_lossy())
                && fs::read(other).unwrap() == *bytes
        });
        assert!(kept, "{what}: {} is gone", path.display());
    }
    // Restore the damage and try the other strategy.
    for path in files(root) {
        fs::remove_file(path).unwrap();
    }
    for (path, bytes) in &before {
        fs::write(path, bytes).unwrap();
    }
    match repair(read(root).unwrap(), Strategy::Skip, Counters::Raise) {
        Ok(_) => {
            let (verdict, skipped) = verdict_and_ends(root);
            assert!(verdict < Verdict::Damaged, "{what}");
            assert!(
                skipped
                    .iter()
                    .zip(&truncated)
                    .all(|(skipped, truncated)| skipped >= truncated),
                "{what}: {skipped:?}"
            );
        }
        Err(why) => assert!(why.0.contains("see --truncate"), "{what}: {}", why.0),
    }
}

#[test]
fn truncate_ends_the_wal_and_reports_the_losses() {
    let scratch = Scratch::new();
    write_directory(scratch.path());
    flip(
        &log(scratch.path(), 0, 0),
        SEGMENT_HEADER_BYTES + ALIGN_BYTES + 100,
    );
    let report = repair(
        read(scratch.path()).unwrap(),
        Strategy::Truncate,
        Counters::Raise,
    )
    .unwrap();
    for words in [
        "entries 3 to 6 of generation 1 core 0 were durable but are unreadable: at least 4",
        "generation 1 core 0 ends with entry 2",
        "discarded after it: 3 entries up to 6, affecting keys d e f",
        "generation 1 core 1: discarded its part of command 7 of core 0",
        "g00000002.open",
    ] {
        assert!(report.contains(words), "{words}\n{report}");
    }
    assert_eq!(
        verdict_and_ends(scratch.path()),
        (Verdict::Clean, vec![3, 4])
    );
    let inventory = read(scratch.path()).unwrap();
    assert_eq!(
        inventory.history.openings[&Generation(2)].plan.dropped,
        [(stream(1, 1), 0, 7), repair_marker(Generation(2))]
    );
}

#[test]
fn skip_omits_only_the_damaged_frame() {
    let scratch = Scratch::new();
    write_directory_in(scratch.path(), PartMode::Cut);
    // The second segment's first frame is core 0's part of the cross-shard command.
    flip(&log(scratch.path(), 0, 1), SEGMENT_HEADER_BYTES + 100);
    let report = repair(
        read(scratch.path()).unwrap(),
        Strategy::Skip,
        Counters::Raise,
    )
    .unwrap();
    for words in [
        "skipped unreadable entries 4 to 4",
        ".log.damaged",
        "discarded its part of command 7 of core 0",
    ] {
        assert!(report.contains(words), "{words}\n{report}");
    }
    assert_eq!(
        verdict_and_ends(scratch.path()),
        (Verdict::Clean, vec![7, 4])
    );
}

/// After a server is killed, its newest segment has its full preallocated size. A shorter one was
/// truncated.
#[test]
fn a_truncated_segment_is_damaged_until_repaired() {
    let scratch = Scratch::new();
    write_directory(scratch.path());
    let path = log(scratch.path(), 0, 1);
    let whole = fs::read(&path).unwrap();
    let (mut header, _) = SegmentHeader::read(&whole).unwrap();
    header.room_bytes = 64 * 1024;
    // Fully preallocated and without frames: nothing was written to it.
    let mut fresh = header.to_bytes().to_vec();
    fresh.resize(64 * 1024, 0);
    fs::write(&path, &fresh).unwrap();
    assert_eq!(
        verdict_and_ends(scratch.path()),
        (Verdict::Clean, vec![4, 4])
    );
    fs::write(&path, &fresh[..60 * 1024]).unwrap();
    assert_eq!(
        verdict_and_ends(scratch.path()),
        (Verdict::Damaged, vec![4, 4])
    );
    let report = repair(
        read(scratch.path()).unwrap(),
        Strategy::Truncate,
        Counters::Raise,
    )
    .unwrap();
    assert!(
        report.contains("shorter than its preallocated 65536 bytes"),
        "{report}"
    );
    assert_eq!(
        verdict_and_ends(scratch.path()),
        (Verdict::Clean, vec![4, 4])
    );
}

/// No core writes an entry until every core has created its first segment.
#[test]
fn a_wal_without_any_segment_is_reported() {
    let scratch = Scratch::new();
    write_directory(scratch.path());
    fs::remove_file(log(scratch.path(), 1, 0)).unwrap();
    let inventory = read(scratch.path()).unwrap();
    let faults = super::check::examine(&inventory).fatal_faults();
    assert!(
        faults[0]
            .to_string()
            .contains("every segment of this WAL is missing"),
        "{faults:?}"
    );
}

/// The generation that repair creates overrides an earlier generation's WAL end, moving it before
/// the damage.
#[test]
fn repair_can_truncate_an_older_generation() {
    let scratch = Scratch::new();
    write_directory(scratch.path());
    write_generation_manifest(
        scratch.path(),
        2,
        &[(stream(1, 0), Lsn(7)), (stream(1, 1), Lsn(4))],
    );
    write_stream(
        scratch.path(),
        stream(2, 0),
        PartMode::Cut,
        &[Some(&[("j", None)]), Some(&[])],
    );
    write_stream(scratch.path(), stream(2, 1), PartMode::Cut, &[Some(&[])]);
    assert_eq!(
        verdict_and_ends(scratch.path()),
        (Verdict::Clean, vec![7, 4, 2, 1])
    );
    flip(
        &log(scratch.path(), 1, 0),
        SEGMENT_HEADER_BYTES + ALIGN_BYTES + 100,
    );
    assert_eq!(verdict_and_ends(scratch.path()).0, Verdict::Damaged);
    repair(
        read(scratch.path()).unwrap(),
        Strategy::Truncate,
        Counters::Raise,
    )
    .unwrap();
    assert_eq!(
        verdict_and_ends(scratch.path()),
        (Verdict::Clean, vec![7, 2, 2, 1])
    );
    assert_eq!(
        read(scratch.path()).unwrap().generation_next(),
        Generation(4)
    );
}

#[test]
fn an_entry_that_only_replay_rejects_fails_check_repair_and_verify() {
    let error = rejected_by_every_tool(
        PartitionId::of(Slot::of(b"k")).0,
        Db(0),
        Body::Store {
            key: b"k",
            record: Some(b"?"),
        },
    );
    assert!(
        error.contains(&format!("log/{} is damaged", segment_name(stream(1, 1), 0))),
        "{error}"
    );
}

#[test]
fn a_system_record_that_a_start_refuses_fails_check_repair_and_verify() {
    for (name, value) in [
        ("user/app", "\x02on"),
        ("user/app", "\x01+nosuchcommand"),
        ("policy/x", "\x01"),
        ("namespace/1", "\x01?"),
    ] {
        let body = Body::Store {
            key: name.as_bytes(),
            record: Some(value.as_bytes()),
        };
        let error = rejected_by_every_tool(SYSTEM_PARTITION.0, SYSTEM_DB, body);
        assert!(
            error.contains(&format!("system record '{name}'")),
            "{error}"
        );
    }
}

/// Asserts that `check`, `repair` and `backup verify` reject a WAL with this entry. Returns the
/// error of `check`.
fn rejected_by_every_tool(partition: u16, db: Db, body: Body<'_>) -> String {
    let scratch = Scratch::new();
    let store = Scratch::new();
    write_directory(scratch.path());
    let header = header(SegmentKind::Log, stream(1, 1), 0);
    let mut payload = Vec::new();
    encode(
        &Entry {
            partition,
            db,
            clock_ms: CLOCK_MS,
            in_group: false,
            part: None,
            body,
        },
        CLOCK_MS,
        &mut payload,
    );
    let mut file = header.to_bytes().to_vec();
    let spec = FrameSpec {
        at: file.len() as u64,
        first_lsn: Lsn(1),
        synced_lsn: Lsn(0),
        clock_ms: CLOCK_MS,
        entry_count: 1,
        raw_bytes: payload.len() as u32,
        flags: FrameFlags::ENTRIES,
        key_number: 0,
    };
    file.extend(frame_header(&spec, &payload, header.seed()));
    file.extend(payload);
    file.resize(file.len().next_multiple_of(ALIGN_BYTES), 0);
    fs::write(log(scratch.path(), 1, 0), file).unwrap();

    let inventory = read(scratch.path()).unwrap();
    assert_eq!(
        examine(&inventory).verdict(),
        Verdict::Clean,
        "every checksum is valid"
    );
    let fatal_faults = examine(&inventory).replayed().unwrap().fatal_faults();
    let keys = inventory.keys.clone();
    assert!(
        repair(inventory, Strategy::Skip, Counters::Raise)
            .unwrap_err()
            .0
            .contains(&fatal_faults[0].why)
    );
    let store = store.path().to_str().unwrap();
    crate::backup::create(scratch.path(), store, false).unwrap();
    assert!(crate::backup::verify(store, None, None, false).is_ok());
    assert!(crate::backup::verify(store, None, Some(&keys), false).is_err());
    fatal_faults[0].to_string()
}

#[test]
fn a_failing_entry_prevents_startup_until_repair_skips_it() {
    let scratch = Scratch::new();
    write_directory(scratch.path());
    write_stream(
        scratch.path(),
        stream(1, 1),
        PartMode::Held,
        &[
            Some(&[(FAILING, None), ("h", Some((7, &[0, 1])))]),
            Some(&[]),
        ],
    );
    let error = repair(
        read(scratch.path()).unwrap(),
        Strategy::Truncate,
        Counters::Raise,
    )
    .unwrap_err()
    .0;
    assert!(
        error.contains("entry 1: incrby failed") && error.contains("repair --skip"),
        "{error}"
    );
    let report = repair(
        read(scratch.path()).unwrap(),
        Strategy::Skip,
        Counters::Raise,
    )
    .unwrap();
    assert!(
        report.contains("1 skipped") && report.contains("The server can now start"),
        "{report}"
    );
}
