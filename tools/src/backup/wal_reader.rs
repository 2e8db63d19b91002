//! Scans one shard's WAL to find the valid length of each segment and the position of a restore point.

use super::restore_point::Point;
use crate::ToolError;
use config::keyring::Keyring;
use persistence::codec::{DecodeError, Decoder};
use shards::wal::{
    FRAME_HEADER_BYTES, FoundPart, FrameHeader, FrameKind, LogError, Lsn, NodeId, SEGMENT_HEADER_BYTES, Scan, SegmentHeader, SegmentKind,
    StreamId, Tail, entries, frame_bytes, segment_name, segment_of,
};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};

/// The read buffer size.
const CHUNK_BYTES: usize = 1 << 20;

/// The segment numbers of each WAL.
pub(crate) type Streams = BTreeMap<StreamId, Vec<u64>>;

/// Lists the WAL segments in a directory.
pub(crate) fn streams(log: &Path) -> Result<Streams, ToolError> {
    let mut streams = Streams::new();
    for name in names(log)? {
        if let Some((stream, seq)) = segment_of(&name) {
            streams.entry(stream).or_default().push(seq);
        }
    }
    streams.values_mut().for_each(|segments| segments.sort_unstable());
    Ok(streams)
}

/// The sorted names in a directory; empty if it does not exist.
pub(crate) fn names(folder: &Path) -> Result<Vec<String>, ToolError> {
    let to_error = |error| ToolError::new(format!("cannot list {}: {error}", folder.display()));
    let listed = match fs::read_dir(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        listed => listed.map_err(to_error)?,
    };
    let mut names = Vec::new();
    for entry in listed {
        names.extend(entry.map_err(to_error)?.file_name().into_string());
    }
    names.sort_unstable();
    Ok(names)
}

/// The parameters of a WAL scan.
#[derive(Clone, Copy)]
pub(crate) struct WalScan<'a> {
    /// The directory that holds the segments.
    pub(crate) log: &'a Path,
    pub(crate) node: NodeId,
    pub(crate) id: StreamId,
    pub(crate) segments: &'a [u64],
    /// The first required entry. Defaults to the first one present.
    pub(crate) from: Option<Lsn>,
    /// Entries after this point are excluded.
    pub(crate) point: Option<Point>,
    /// Decryption keys. Without them, encrypted entries are not decoded.
    pub(crate) keys: Option<&'a Keyring>,
}

/// The result of a WAL scan.
#[derive(Debug)]
pub(crate) struct Stream {
    pub(crate) id: StreamId,
    /// Each segment's number and valid length.
    pub(crate) segments: Vec<(u64, u64)>,
    pub(crate) tail: Tail,
    /// The first entry after the restore point.
    pub(crate) cut: Option<Lsn>,
    pub(crate) parts: Vec<FoundPart>,
    /// The latest timestamp up to the restore point. `count` is the number of entries up to it.
    pub(crate) clock_ms: u64,
    pub(crate) count: u64,
    /// The timestamp of the restore point's entry, if it is in this WAL.
    pub(crate) last_clock_ms: Option<u64>,
}

impl Stream {
    /// The first LSN that is absent or after the restore point.
    pub(crate) fn end(&self) -> Lsn {
        self.cut.map_or(self.tail.end(), |cut| cut.min(self.tail.end()))
    }

    /// Fails if the WAL is damaged.
    pub(crate) fn checked(self, log: &Path) -> Result<Stream, ToolError> {
        match self.tail {
            Tail::Damaged { end, segment, at, known } => Err(ToolError::new(format!(
                "{} is damaged at byte {at}: entries {} to {} of {} were durable but are unreadable; run `corewheel check` for details",
                log.join(segment_name(self.id, segment)).display(),
                end.0,
                known.0,
                self.id
            ))),
            _ => Ok(self),
        }
    }
}

impl WalScan<'_> {
    /// Scans all segments.
    pub(crate) fn read(&self) -> Result<Stream, ToolError> {
        let mut found = ScanState::of(self);
        let mut scan: Option<Scan> = None;
        let from = match self.from {
            Some(from) => from,
            None => self.first_lsn(self.segments[0])?.unwrap_or(Lsn(1)),
        };
        let mut buffer = vec![0; CHUNK_BYTES];
        for seq in self.segments {
            let (mut file, header, seed) = self.open(*seq)?;
            let refused = |error: LogError| ToolError::new(format!("{} {error}", self.path(*seq).display()));
            let mut scanned = match scan.take() {
                None => Scan::begin(&header, seed, from),
                Some(mut scan) => {
                    scan.next_segment(&header, seed, &mut |header, payload| found.take(header, payload)).map_err(refused)?;
                    scan
                }
            };
            found.begin_segment(*seq, header.align_bytes);
            found.decoder = self.decoder(&header)?;
            loop {
                let count =
                    read_full(&mut file, &mut buffer).map_err(ToolError::step(format!("cannot read {}", self.path(*seq).display())))?;
                scanned.feed(&buffer[..count], &mut |header, payload| found.take(header, payload)).map_err(refused)?;
                if count < buffer.len() {
                    break;
                }
            }
            scan = Some(scanned);
        }
        let last = *self.segments.last().expect("a WAL has at least one segment");
        let refused = |error: LogError| ToolError::new(format!("{} {error}", self.path(last).display()));
        let scan = scan.expect("at least one segment was scanned");
        let tail = scan.finish(&mut |header, payload| found.take(header, payload)).map_err(refused)?;
        match found.error.take() {
            Some(error) => Err(refused(error)),
            None => Ok(found.stream(tail)),
        }
    }

    /// The latest timestamp in the WAL. Scans only from the last non-empty segment.
    pub(crate) fn latest_clock(&self) -> Result<u64, ToolError> {
        let mut first = self.segments.len() - 1;
        while first > 0 && self.first_lsn(self.segments[first])?.is_none() {
            first -= 1;
        }
        Ok(WalScan { segments: &self.segments[first..], from: None, ..*self }.read()?.clock_ms)
    }

    fn path(&self, seq: u64) -> PathBuf {
        self.log.join(segment_name(self.id, seq))
    }

    /// Opens a segment, validates its header and leaves the file positioned after it.
    fn open(&self, seq: u64) -> Result<(File, SegmentHeader, u32), ToolError> {
        let path = self.path(seq);
        let mut file = File::open(&path).map_err(ToolError::step(format!("cannot open {}", path.display())))?;
        let mut block = [0; SEGMENT_HEADER_BYTES];
        let count = read_full(&mut file, &mut block).map_err(ToolError::step(format!("cannot read {}", path.display())))?;
        let (header, seed) = SegmentHeader::read(&block[..count]).map_err(|error| ToolError::new(format!("{} {error}", path.display())))?;
        if header.node != self.node {
            return Err(ToolError::new(format!("{} belongs to a different data directory", path.display())));
        }
        if (header.kind, header.stream, header.seq) != (SegmentKind::Log, self.id, seq) {
            return Err(ToolError::new(format!("{}: the header does not match the file name", path.display())));
        }
        Ok((file, header, seed))
    }

    /// The decoder for a segment's frames; `None` if it is encrypted and no keyring was given.
    fn decoder(&self, header: &SegmentHeader) -> Result<Option<Decoder>, ToolError> {
        let Some(keys) = self.keys else { return Ok(Decoder::of(header, &Keyring::default())) };
        let decoder = Decoder::of(header, keys);
        let missing = || {
            let file = self.path(header.seq);
            ToolError::new(format!("{} is encrypted with key {}, and {}", file.display(), header.key_number, keys.said()))
        };
        decoder.map(Some).ok_or_else(missing)
    }

    /// The LSN in a segment's first frame header. Only a hint, because the checksum is not verified.
    fn first_lsn(&self, seq: u64) -> Result<Option<Lsn>, ToolError> {
        let (mut file, ..) = self.open(seq)?;
        let mut front = [0; FRAME_HEADER_BYTES];
        let step = format!("cannot read {}", self.path(seq).display());
        let count = read_full(&mut file, &mut front).map_err(ToolError::step(step))?;
        let lsn = u64::from_le_bytes(front[24..32].try_into().expect("eight bytes"));
        Ok((count == FRAME_HEADER_BYTES && front.starts_with(b"CWFR") && lsn > 0).then_some(Lsn(lsn)))
    }
}

/// Reads until the buffer is full or the file ends.
pub(crate) fn read_full(from: &mut impl Read, buffer: &mut [u8]) -> std::io::Result<usize> {
    let mut count = 0;
    while count < buffer.len() {
        match from.read(&mut buffer[count..]) {
            Ok(0) => break,
            Ok(read) => count += read,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(count)
}

/// The state of a scan in progress.
struct ScanState {
    stream: StreamId,
    point: Option<Point>,
    segments: Vec<(u64, u64)>,
    align_bytes: u32,
    cut: Option<Lsn>,
    parts: Vec<FoundPart>,
    clock_ms: u64,
    count: u64,
    last_clock_ms: Option<u64>,
    /// The previous entry's group continues with the next entry.
    in_group: bool,
    /// The decoder for the current segment.
    decoder: Option<Decoder>,
    error: Option<LogError>,
}

impl ScanState {
    fn of(wal_scan: &WalScan<'_>) -> ScanState {
        ScanState {
            stream: wal_scan.id,
            point: wal_scan.point,
            segments: Vec::new(),
            align_bytes: 0,
            cut: None,
            parts: Vec::new(),
            clock_ms: 0,
            count: 0,
            last_clock_ms: None,
            in_group: false,
            decoder: None,
            error: None,
        }
    }

    fn begin_segment(&mut self, seq: u64, align_bytes: u32) {
        self.segments.push((seq, SEGMENT_HEADER_BYTES as u64));
        self.align_bytes = align_bytes;
    }

    fn take(&mut self, header: &FrameHeader, stored: &[u8]) {
        let (_, bytes) = self.segments.last_mut().expect("frames are in a file");
        *bytes = header.at + frame_bytes(stored.len(), self.align_bytes) as u64;
        if header.kind() != Ok(FrameKind::Entries) {
            return;
        }
        let Some(mut decoder) = self.decoder.take() else {
            self.clock_ms = self.clock_ms.max(header.clock_ms);
            return;
        };
        match decoder.open(header, stored) {
            Ok(payload) => self.take_payload(header, payload),
            Err(DecodeError::Damaged(error)) => _ = self.error.get_or_insert(error),
            Err(DecodeError::WrongKey(number)) => {
                let why = format!("key {number} is not the one it was encrypted with");
                self.error.get_or_insert(LogError { place: header.at, why: why.into() });
            }
        }
        self.decoder = Some(decoder);
    }

    fn take_payload(&mut self, header: &FrameHeader, payload: &[u8]) {
        for entry in entries(payload, header) {
            match entry {
                Ok((lsn, entry)) => self.take_entry(lsn, &entry),
                Err(error) => {
                    let place = header.at + FRAME_HEADER_BYTES as u64 + error.place;
                    self.error.get_or_insert(LogError { place, why: error.why });
                    return;
                }
            }
        }
    }

    fn take_entry(&mut self, lsn: Lsn, entry: &shards::wal::Entry<'_>) {
        let begins_group = !self.in_group;
        self.in_group = entry.in_group;
        if let Some(part) = entry.part
            && self.parts.last().is_none_or(|last| !last.is_of(&part))
        {
            self.parts.push(FoundPart::of(self.stream, lsn, &part));
        }
        if self.point.is_some_and(|point| point.last.is_some_and(|last| (last.stream, last.lsn) == (self.stream, lsn))) {
            self.last_clock_ms = Some(entry.clock_ms);
        }
        // A command's entries are restored together or not at all.
        if self.cut.is_none() && begins_group && self.point.is_some_and(|point| point.is_before(self.stream, lsn, entry.clock_ms)) {
            self.cut = Some(lsn);
        }
        if self.cut.is_none() {
            self.clock_ms = self.clock_ms.max(entry.clock_ms);
            self.count += 1;
        }
    }

    fn stream(self, tail: Tail) -> Stream {
        let ScanState { stream, segments, cut, parts, clock_ms, count, last_clock_ms, .. } = self;
        Stream { id: stream, segments, tail, cut, parts, clock_ms, count, last_clock_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{Folder, write_segment};
    use shards::wal::Generation;

    const ID: StreamId = StreamId { generation: Generation(1), core: 0 };

    fn read(folder: &Folder, point: Option<Point>) -> Stream {
        let log = folder.path().join("log");
        let found = streams(&log).unwrap();
        WalScan { log: &log, node: NodeId(*b"0123456789abcdef"), id: ID, segments: &found[&ID], from: None, point, keys: None }
            .read()
            .unwrap()
    }

    #[test]
    fn scan_finds_valid_lengths_and_the_restore_point() {
        let folder = Folder::new("stream");
        let first = write_segment(folder.path(), ID, 0, 1, &[(10, false, None), (20, true, None), (21, false, None)], &[]);
        let second = write_segment(folder.path(), ID, 1, 4, &[(30, false, Some(7))], &[0xEE; 700]);
        write_segment(folder.path(), ID, 2, 5, &[], &[0; 4096]);
        let whole = read(&folder, None);
        assert_eq!(whole.segments, [(0, first), (1, second), (2, 4096)]);
        assert_eq!((whole.end(), whole.count, whole.clock_ms, whole.parts.len()), (Lsn(5), 4, 30, 1));
        assert!(matches!(whole.tail, Tail::Torn { .. }));
        let end = |clock_ms| read(&folder, Some(Point { clock_ms, last: None })).end().0;
        // The second and third entries belong to one command.
        assert_eq!([9, 10, 19, 20, 29, 30].map(end), [1, 2, 2, 4, 4, 5]);
        let last = crate::backup::restore_point::EntryName { stream: ID, lsn: Lsn(2) };
        let cut = read(&folder, Some(Point { clock_ms: u64::MAX, last: Some(last) }));
        assert_eq!((cut.end(), cut.last_clock_ms), (Lsn(4), Some(20)));
    }

    #[test]
    fn corrupt_durable_entries_are_reported_with_their_offset() {
        let folder = Folder::new("rotten");
        write_segment(folder.path(), ID, 0, 1, &[(10, false, None), (20, false, None), (30, false, None)], &[]);
        let path = folder.path().join("log").join(segment_name(ID, 0));
        let mut bytes = fs::read(&path).unwrap();
        bytes[4096 + 512 + 66] ^= 1;
        fs::write(&path, bytes).unwrap();
        let refused = read(&folder, None).checked(&folder.path().join("log")).unwrap_err().to_string();
        assert!(refused.contains("00000000.log is damaged at byte 4608: entries 2 to 2 of generation 1 core 0"), "{refused}");
    }
}
