//! Sequential verification of one WAL or one snapshot.

use persistence::codec::{DecodeError, Decoder};
use persistence::recovery::{RequiredStream, cut_text};
use persistence::wal::scanner::{self, Visitor, WalScanner, frame_error, new_part};

use super::inventory::{Fault, Inventory, read_front};
use crate::backup::wal_reader::each_chunk;
use shards::Db;
use shards::key::PARTITION_COUNT;
use shards::snapshot::incremental::Item;
use shards::snapshot::{SnapshotItem, Tally};
use shards::wal::{
    Blocks, Entry, FoundPart, FrameHeader, FrameKind, Links, LogError, Lsn, Manifest,
    SEGMENT_HEADER_BYTES, Section, SegmentHeader, SegmentKind, StreamId, Tail, frame_at,
};
use std::fs::{self, File};
use std::path::Path;

/// A summary of one segment.
#[derive(Clone, Debug)]
pub(super) struct Segment {
    pub(super) seq: u64,
    pub(super) entries: u64,
    pub(super) first: Option<Lsn>,
}

/// How a WAL ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// Cleanly.
    Whole,
    /// With an incomplete write that was never reported durable.
    Torn { segment: u64, at: u64, bytes: u64 },
    /// At unreadable entries that were durable, at least up to `known`.
    Lost { segment: u64, at: u64, known: Lsn },
    /// At a last segment that is shorter than its preallocated size.
    Cut {
        segment: u64,
        at: u64,
        room_bytes: u64,
    },
    /// Before a segment that is missing, or whose header cannot be read.
    Headless { segment: u64, at: u64, why: String },
    /// At entries whose base snapshot is missing, for one namespace or for all.
    Baseless {
        segment: u64,
        from: Lsn,
        db: Option<Db>,
    },
    /// At data in an unknown format, or at an I/O error.
    Foreign { segment: u64, at: u64, why: String },
}

/// The result of scanning one WAL.
#[derive(Clone, Debug)]
pub(super) struct LogScan {
    pub(super) needed: RequiredStream,
    /// The segments that were read.
    pub(super) segments: Vec<Segment>,
    /// The LSN after the last readable entry.
    pub(super) end: Lsn,
    pub(super) state: State,
    pub(super) parts: Vec<FoundPart>,
    /// The latest timestamp of its frames and entries.
    pub(super) clock_ms: u64,
    /// Corrupt bytes in unused space.
    pub(super) stray_bytes: u64,
    /// The first segment whose key is missing, and the key's number. Only its checksums were
    /// verified.
    pub(super) locked: Option<(u64, u32)>,
}

impl LogScan {
    pub(super) fn id(&self) -> StreamId {
        self.needed.id
    }

    pub(super) fn is_damaged(&self) -> bool {
        !matches!(self.state, State::Whole | State::Torn { .. })
    }

    /// Marks the WAL as [`State::Baseless`] if it depends on a snapshot other than the one it was
    /// scanned with.
    pub(super) fn check_base(&mut self, inventory: &Inventory) {
        if let Some(gap) = inventory
            .history
            .without_base(&self.needed, self.end, &self.parts)
            .filter(|_| !self.is_damaged())
        {
            let is_behind =
                |segment: &&Segment| segment.first.is_some_and(|first| first <= gap.lsn);
            let segment = self
                .segments
                .iter()
                .rfind(is_behind)
                .map_or(0, |segment| segment.seq);
            self.state = State::Baseless {
                segment,
                from: gap.lsn,
                db: gap.gap_db(),
            };
        }
    }

    /// The damage in this WAL, if any.
    pub(super) fn fault(&self, inventory: &Inventory) -> Option<Fault> {
        let file = |segment| inventory.directory.segment(self.id(), segment);
        match &self.state {
            State::Whole | State::Torn { .. } => None,
            State::Lost { segment, at, known } => {
                let count = (known.0 + 1).saturating_sub(self.end.0);
                let why = format!(
                    "entries {} to {} of {} were durable but are unreadable: at least {count}",
                    self.end.0,
                    known.0,
                    self.id()
                );
                Some(Fault::new(file(*segment), *at, why))
            }
            State::Baseless { segment, from, db } => {
                let whose = db.map_or(String::new(), |db| format!(" of namespace {}", db.0));
                let why = format!(
                    "entries{whose} from {} onwards depend on a snapshot that is missing or \
                     unreadable",
                    from.0
                );
                Some(Fault::new(file(*segment), 0, why))
            }
            State::Cut {
                segment,
                at,
                room_bytes,
            } => Some(Fault::new(file(*segment), *at, cut_text(*room_bytes))),
            State::Headless { segment, at, why } | State::Foreign { segment, at, why } => {
                Some(Fault::new(file(*segment), *at, why.clone()))
            }
        }
    }
}

/// Scans a WAL as recovery would.
pub(super) fn scan_wal(inventory: &Inventory, needed: &RequiredStream) -> LogScan {
    let segments = segments_from(inventory, needed);
    let mut found = Found {
        id: needed.id,
        segments: Vec::new(),
        parts: Vec::new(),
        clock_ms: 0,
        locked: None,
        error: None,
    };
    let mut scanner = WalScanner::new(needed.from);
    let stopped = segments
        .iter()
        .try_for_each(|seq| read_segment(inventory, *seq, &mut scanner, &mut found))
        .err();
    let end = scanner.finish(needed.durable, needed.decided, &mut found);
    let Found {
        segments,
        parts,
        clock_ms,
        locked,
        error,
        ..
    } = found;
    let missing = || {
        needed.missing.map(|segment| State::Headless {
            segment,
            at: 0,
            why: "the file is missing".into(),
        })
    };
    let last = segments.last().map_or(0, |segment| segment.seq);
    let state = error.or(stopped).or_else(missing).unwrap_or_else(|| {
        end.tail
            .map_or_else(|error| foreign(last, &error), state_of)
    });
    LogScan {
        needed: needed.clone(),
        segments,
        end: end.lsn,
        state,
        parts,
        clock_ms,
        stray_bytes: end.stray_bytes,
        locked,
    }
}

fn state_of(tail: Tail) -> State {
    match tail {
        Tail::Clean { .. } => State::Whole,
        Tail::Torn {
            segment, at, bytes, ..
        } => State::Torn { segment, at, bytes },
        Tail::Damaged {
            segment, at, known, ..
        } => State::Lost { segment, at, known },
        Tail::Cut {
            segment,
            at,
            room_bytes,
            ..
        } => State::Cut {
            segment,
            at,
            room_bytes,
        },
    }
}

fn foreign(segment: u64, error: &LogError) -> State {
    State::Foreign {
        segment,
        at: error.place,
        why: error.why.to_string(),
    }
}

/// Feeds one segment to the scanner.
fn read_segment(
    inventory: &Inventory,
    seq: u64,
    scanner: &mut WalScanner,
    found: &mut Found,
) -> Result<(), State> {
    let path = inventory.directory.segment(found.id, seq);
    let failed = |error: std::io::Error| State::Foreign {
        segment: seq,
        at: 0,
        why: error.to_string(),
    };
    let (header, seed) = read_header(inventory, &path, found.id, seq)?;
    let decoder = Decoder::of(&header, &inventory.keys);
    let locked = decoder.is_none().then_some((seq, header.key_number));
    scanner
        .begin_segment(&header, seed, decoder, found)
        .map_err(|error| foreign(seq, &error))?;
    found.segments.push(Segment {
        seq,
        entries: 0,
        first: None,
    });
    found.locked = found.locked.or(locked);
    let mut at = SEGMENT_HEADER_BYTES as u64;
    let mut feed = |bytes: &mut [u8]| {
        inventory.journal.patch(found.id, seq, at, bytes);
        at += bytes.len() as u64;
        scanner.feed(bytes, found)
    };
    each_body_chunk(&path, &mut feed)
        .map_err(failed)?
        .map_err(|error| foreign(seq, &error))
}

/// Reads a segment's header, and checks that it matches the file name.
pub(super) fn read_header(
    inventory: &Inventory,
    path: &Path,
    id: StreamId,
    seq: u64,
) -> Result<(SegmentHeader, u32), State> {
    let front = read_front(path).map_err(|error| State::Foreign {
        segment: seq,
        at: 0,
        why: error.to_string(),
    })?;
    let headless = |error: LogError| State::Headless {
        segment: seq,
        at: error.place,
        why: error.why.into(),
    };
    scanner::read_header(&front, inventory.node, id, seq).map_err(headless)
}

/// Passes the bytes after a file's header to `take`; see [`each_chunk`].
fn each_body_chunk<E>(
    path: &Path,
    take: &mut impl FnMut(&mut [u8]) -> Result<(), E>,
) -> std::io::Result<Result<(), E>> {
    each_chunk(File::open(path)?, SEGMENT_HEADER_BYTES, take)
}

/// The segments from the one that holds the first required entry. Earlier ones are obsolete.
fn segments_from(inventory: &Inventory, needed: &RequiredStream) -> Vec<u64> {
    let begins_before = |seq: u64| {
        let path = inventory.directory.segment(needed.id, seq);
        let Ok((header, seed)) = read_header(inventory, &path, needed.id, seq) else {
            return false;
        };
        let mut first = None;
        let looked = each_body_chunk(&path, &mut |bytes: &mut [u8]| -> Result<(), ()> {
            first = frame_at(bytes, SEGMENT_HEADER_BYTES as u64, seed)
                .map(|(header, _)| header.first_lsn);
            Err(())
        });
        looked.is_ok() && header.align_bytes > 0 && first.is_some_and(|first| first <= needed.from)
    };
    let from = (0..needed.segments.len())
        .rev()
        .find(|index| begins_before(needed.segments[*index]))
        .unwrap_or(0);
    needed.segments[from..].to_vec()
}

/// The state of a scan in progress.
struct Found {
    id: StreamId,
    segments: Vec<Segment>,
    parts: Vec<FoundPart>,
    clock_ms: u64,
    locked: Option<(u64, u32)>,
    /// The first frame that could not be decoded.
    error: Option<State>,
}

impl Visitor for Found {
    fn frame(&mut self, frame: &FrameHeader) -> bool {
        self.clock_ms = self.clock_ms.max(frame.clock_ms);
        if frame.kind() != Ok(FrameKind::Entries) {
            return false;
        }
        let segment = self.segments.last_mut().expect("frames come from segments");
        segment.first.get_or_insert(frame.first_lsn);
        segment.entries += u64::from(frame.entry_count);
        true
    }

    fn entry(&mut self, _: &FrameHeader, lsn: Lsn, entry: &Entry<'_>) -> Result<(), LogError> {
        self.clock_ms = self.clock_ms.max(entry.clock_ms);
        self.parts
            .extend(new_part(&self.parts, self.id, lsn, entry));
        Ok(())
    }

    fn error(&mut self, frame: &FrameHeader, error: DecodeError) {
        let segment = self.segments.last().expect("frames come from segments");
        self.error
            .get_or_insert_with(|| foreign(segment.seq, &frame_error(frame, error)));
    }
}

/// Verifies a snapshot without its spill segments. Returns its manifest and links, or the first
/// fault.
pub(super) fn read_snapshot(inventory: &Inventory, id: u64) -> Result<(Manifest, Links), Fault> {
    let path = inventory.directory.manifest(id);
    let bytes = fs::read(&path).map_err(|error| Fault::new(path.clone(), 0, error.to_string()))?;
    let (manifest, links) = match Manifest::read_with_links(&bytes) {
        Ok((read, _)) if inventory.is_foreign(read.node) => {
            return Err(Fault::new(
                path,
                24,
                "it belongs to a different data directory",
            ));
        }
        Ok((manifest, _)) if manifest.id != id => {
            return Err(Fault::new(path, 40, "it belongs to a different snapshot"));
        }
        Ok(read) => read,
        Err(error) => return Err(Fault::new(path, error.place, error.why)),
    };
    let mut partitions: Vec<u16> = manifest
        .sections
        .iter()
        .map(|section| section.partition)
        .collect();
    partitions.sort_unstable();
    if !partitions.into_iter().eq(0..PARTITION_COUNT) {
        return Err(Fault::new(
            path,
            0,
            "it does not list every partition exactly once",
        ));
    }
    for (core, bytes) in &manifest.files {
        read_snapshot_file(inventory, &manifest, *core, *bytes)?;
    }
    Ok((manifest, links.unwrap_or_default()))
}

fn read_snapshot_file(
    inventory: &Inventory,
    manifest: &Manifest,
    core: u16,
    bytes: u64,
) -> Result<(), Fault> {
    let path = inventory.directory.snapshot_file(manifest.id, core);
    let fault = |at, why: String| Fault::new(path.clone(), at, why);
    let failed = |error: std::io::Error| fault(0, error.to_string());
    let length = fs::metadata(&path).map_err(failed)?.len();
    if length != bytes {
        return Err(fault(
            length.min(bytes),
            format!("it has {length} bytes instead of {bytes}"),
        ));
    }
    let (header, seed) = SegmentHeader::read(&read_front(&path).map_err(failed)?)
        .map_err(|error| fault(error.place, error.why.into()))?;
    if (header.kind, header.seq, header.stream.core) != (SegmentKind::Snapshot, manifest.id, core)
        || inventory.is_foreign(header.node)
    {
        return Err(fault(10, "the header does not match the file name".into()));
    }
    let mut blocks = Blocks::begin(&header, seed);
    let mut sections = Sections {
        left: manifest
            .sections
            .iter()
            .filter(|section| section.file == core)
            .collect(),
        active: None,
        tally: Tally::default(),
    };
    let mut decoder = Decoder::of(&header, &inventory.keys);
    let mut take = |header: &FrameHeader, stored: &[u8]| {
        // Without the key, only the checksum can be verified.
        let Some(decoder) = &mut decoder else {
            return Ok(());
        };
        sections.take(
            header.at,
            decoder
                .open(header, stored)
                .map_err(|error| frame_error(header, error))?,
        )
    };
    each_body_chunk(&path, &mut |bytes| blocks.feed(bytes, &mut take))
        .map_err(failed)?
        .and_then(|()| blocks.finish())
        .map_err(|error| fault(error.place, error.why.into()))?;
    if sections.left.is_empty() || decoder.is_none() {
        Ok(())
    } else {
        Err(fault(bytes, "it ends before its last section".into()))
    }
}

/// Compares a snapshot file's sections with the manifest.
struct Sections<'a> {
    left: Vec<&'a Section>,
    active: Option<&'a Section>,
    tally: Tally,
}

impl Sections<'_> {
    fn take(&mut self, at: u64, mut payload: &[u8]) -> Result<(), LogError> {
        while let Some(item) = Item::take(&mut payload)? {
            item.inner()
                .map_or(Ok(()), |item| self.take_item(at, item))?;
        }
        Ok(())
    }

    fn take_item(&mut self, at: u64, item: &SnapshotItem<'_>) -> Result<(), LogError> {
        let wrong = |why: &'static str| {
            Err(LogError {
                place: 0,
                why: why.into(),
            })
        };
        self.tally.add(item)?;
        match *item {
            // A section may have been restarted. Only the copy at the offset in the manifest is
            // valid.
            SnapshotItem::SectionStart {
                partition,
                as_of,
                clock_ms,
            } => {
                self.active = self
                    .left
                    .iter()
                    .find(|section| section.partition == partition && section.at == at)
                    .copied();
                match self.active {
                    Some(section) if (section.as_of, section.clock_ms) != (as_of, clock_ms) => {
                        wrong("a section's LSN or timestamp does not match the manifest")
                    }
                    _ => Ok(()),
                }
            }
            SnapshotItem::SectionEnd {
                partition,
                count,
                digest,
            } => {
                let Some(section) = self.active.take() else {
                    return Ok(());
                };
                if (partition, count, digest) != (section.partition, section.count, section.digest)
                {
                    return wrong("a section does not match the manifest");
                }
                self.left.retain(|other| !std::ptr::eq(*other, section));
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
