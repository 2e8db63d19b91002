//! The journal's records, and their application to the bytes of a segment.

use shards::wal::{
    FRAME_HEADER_BYTES, LogError, NodeId, SEGMENT_HEADER_BYTES, SegmentHeader, SegmentKind,
    StreamId, frame_at, frame_bytes,
};
use std::collections::BTreeMap;
use std::ops::Range;

/// Core (2), segment number (8), offset in the segment (8) and frame length (4).
pub(super) const RECORD_HEADER_BYTES: usize = 22;

/// Appends the record for an unpadded frame, which belongs at offset `at` of a core's segment.
pub(super) fn put_record(records: &mut Vec<u8>, core: u16, seq: u64, at: u64, frame: &[u8]) {
    let length = u32::try_from(frame.len()).expect("only small frames are copied");
    records.extend_from_slice(&core.to_le_bytes());
    records.extend_from_slice(&seq.to_le_bytes());
    records.extend_from_slice(&at.to_le_bytes());
    records.extend_from_slice(&length.to_le_bytes());
    records.extend_from_slice(frame);
}

struct Record<'a> {
    core: u16,
    seq: u64,
    at: u64,
    frame: &'a [u8],
}

/// Splits the first record off. `None` if it is malformed.
fn take_record(bytes: &[u8]) -> Option<(Record<'_>, &[u8])> {
    let (core, rest) = bytes.split_first_chunk()?;
    let (seq, rest) = rest.split_first_chunk()?;
    let (at, rest) = rest.split_first_chunk()?;
    let (length, rest) = rest.split_first_chunk()?;
    let (frame, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    let record = Record {
        core: u16::from_le_bytes(*core),
        seq: u64::from_le_bytes(*seq),
        at: u64::from_le_bytes(*at),
        frame,
    };
    let is_after_header = record.at >= SEGMENT_HEADER_BYTES as u64;
    let has_end = record.at.checked_add(frame.len() as u64).is_some();
    (is_after_header && has_end && frame.len() >= FRAME_HEADER_BYTES).then_some((record, rest))
}

/// The frames of one segment, by offset.
type Frames = BTreeMap<u64, Box<[u8]>>;

/// The frames that a journal holds. The default is that of a directory without one.
#[derive(Debug, Default)]
pub struct JournalContents {
    segments: BTreeMap<(StreamId, u64), Frames>,
    clock_ms: u64,
}

impl JournalContents {
    /// Decodes a whole journal, and checks that it belongs to `node`, if that is known.
    ///
    /// An unreadable batch is skipped. If it was durable, a later frame of the same WAL says so,
    /// and the scan of that WAL reports the damage.
    ///
    /// # Errors
    /// If the header is unreadable, or an intact batch has an unknown layout.
    pub fn read(bytes: &[u8], node: Option<NodeId>) -> Result<JournalContents, LogError> {
        let (header, seed) = SegmentHeader::read(bytes).map_err(|error| LogError {
            why: format!(
                "{}; deleting the file may lose the last writes before the crash",
                error.why
            )
            .into(),
            ..error
        })?;
        let refuse = |place: usize, why: &'static str| LogError {
            place: place as u64,
            why: why.into(),
        };
        if header.kind != SegmentKind::Log {
            return Err(refuse(10, "wrong file type"));
        }
        if node.is_some_and(|node| header.node != node) {
            return Err(refuse(24, "it belongs to a different data directory"));
        }
        let mut contents = JournalContents::default();
        let mut at = SEGMENT_HEADER_BYTES;
        while at < bytes.len() {
            let Some((batch, mut records)) = frame_at(&bytes[at..], at as u64, seed) else {
                at += header.align_bytes as usize;
                continue;
            };
            let batch_bytes = frame_bytes(records.len(), header.align_bytes);
            contents.clock_ms = contents.clock_ms.max(batch.clock_ms);
            while !records.is_empty() {
                let Some((record, rest)) = take_record(records) else {
                    return Err(refuse(at, "a batch written by a newer version"));
                };
                let stream = StreamId {
                    core: record.core,
                    ..header.stream
                };
                let frames = contents.segments.entry((stream, record.seq)).or_default();
                frames.insert(record.at, record.frame.into());
                records = rest;
            }
            at += batch_bytes;
        }
        Ok(contents)
    }

    /// An upper bound on the timestamps of its entries.
    pub fn clock_ms(&self) -> u64 {
        self.clock_ms
    }

    /// Each segment that it has frames of, with the range of offsets that they lie in. The segment
    /// may have been deleted since.
    pub fn segments(&self) -> impl Iterator<Item = (StreamId, u64, Range<u64>)> {
        self.segments.iter().filter_map(|((stream, seq), frames)| {
            let (start, _) = frames.first_key_value()?;
            let (last_at, last) = frames.last_key_value()?;
            Some((*stream, *seq, *start..last_at + last.len() as u64))
        })
    }

    /// Copies its frames into `bytes`, which start at offset `at` of a segment. Returns whether
    /// that changed them.
    pub fn patch(&self, stream: StreamId, seq: u64, at: u64, bytes: &mut [u8]) -> bool {
        let Some(frames) = self.segments.get(&(stream, seq)) else {
            return false;
        };
        let end = at + bytes.len() as u64;
        let begun_before = frames.range(..at).next_back();
        let mut has_changed = false;
        for (frame_at, frame) in begun_before.into_iter().chain(frames.range(at..end)) {
            let overlap_start = at.max(*frame_at);
            let overlap_end = end.min(frame_at + frame.len() as u64);
            if overlap_start >= overlap_end {
                continue;
            }
            let overlap_from =
                |origin: u64| (overlap_start - origin) as usize..(overlap_end - origin) as usize;
            let copy = &frame[overlap_from(*frame_at)];
            let target = &mut bytes[overlap_from(at)];
            has_changed |= target != copy;
            target.copy_from_slice(copy);
        }
        has_changed
    }
}

#[cfg(test)]
mod tests {
    use super::super::file::encode_batch;
    use super::*;
    use netio::sim::Rng;
    use shards::wal::Generation;

    const NODE: NodeId = NodeId([7; 16]);
    const ALIGN_BYTES: u32 = 512;

    fn stream(core: u16) -> StreamId {
        StreamId {
            generation: Generation(3),
            core,
        }
    }

    /// A journal with one batch for each list of records.
    fn journal(batches: &[Vec<u8>]) -> Vec<u8> {
        let header = SegmentHeader {
            kind: SegmentKind::Log,
            node: NODE,
            stream: stream(0),
            core_count: 4,
            partitions: 0..0,
            seq: 0,
            created_ms: 1,
            align_bytes: ALIGN_BYTES,
            key_number: 0,
            nonce_prefix: 0,
            room_bytes: 0,
        };
        let mut bytes = header.to_bytes().to_vec();
        for (number, records) in (1..).zip(batches) {
            let at = bytes.len() as u64;
            let batch = encode_batch(&header, at, number, 100 * number, records);
            bytes.extend_from_slice(&batch);
        }
        bytes
    }

    fn record(core: u16, at: u64, fill: u8) -> Vec<u8> {
        let mut records = Vec::new();
        put_record(&mut records, core, 5, at, &[fill; 100]);
        records
    }

    #[test]
    fn frames_are_patched_into_chunks_of_any_size() {
        let batches = [
            [record(1, 4096, 1), record(2, 4096, 9)].concat(),
            record(1, 4608, 2),
        ];
        let contents = JournalContents::read(&journal(&batches), Some(NODE)).unwrap();
        assert_eq!(contents.clock_ms(), 200);
        let segments: Vec<_> = contents.segments().collect();
        assert_eq!(
            segments,
            [(stream(1), 5, 4096..4708), (stream(2), 5, 4096..4196)]
        );
        let mut expected = vec![0; 8192];
        expected[4096..4196].fill(1);
        expected[4608..4708].fill(2);
        for chunk_bytes in [1, 7, 100, 4100, 8192] {
            let mut segment = vec![0; 8192];
            for (nth, chunk) in segment.chunks_mut(chunk_bytes).enumerate() {
                let has_changed = contents.patch(stream(1), 5, (nth * chunk_bytes) as u64, chunk);
                assert_eq!(has_changed, chunk.iter().any(|byte| *byte != 0));
            }
            assert_eq!(segment, expected, "{chunk_bytes}");
        }
        assert!(!contents.patch(stream(1), 5, 0, &mut expected));
        assert!(!contents.patch(stream(1), 6, 0, &mut [0; 8192]));
    }

    #[test]
    fn batches_after_a_corrupt_one_are_kept() {
        let mut bytes = journal(&[record(1, 4096, 1), record(2, 4096, 2)]);
        bytes[SEGMENT_HEADER_BYTES + 100] ^= 1;
        let contents = JournalContents::read(&bytes, None).unwrap();
        let cores: Vec<_> = contents.segments().map(|(id, ..)| id.core).collect();
        assert_eq!(cores, [2]);
    }

    #[test]
    fn a_foreign_or_headless_journal_is_refused() {
        let mut bytes = journal(&[]);
        let error = JournalContents::read(&bytes, Some(NodeId([8; 16]))).unwrap_err();
        assert_eq!(error.why, "it belongs to a different data directory");
        bytes.fill(0);
        let error = JournalContents::read(&bytes, None).unwrap_err();
        assert!(error.why.contains("may lose the last writes"), "{error}");
    }

    #[test]
    fn mutated_records_are_refused_or_stay_within_their_ranges() {
        let mut rng = Rng::new(1);
        let mut refused = 0;
        for _ in 0..5_000 {
            let mut records = [record(1, 4096, 1), record(1, 4608, 2)].concat();
            let place = rng.bits() as usize % RECORD_HEADER_BYTES;
            records[place] = rng.bits() as u8;
            let Ok(contents) = JournalContents::read(&journal(&[records]), None) else {
                refused += 1;
                continue;
            };
            for (stream, seq, _) in contents.segments() {
                let mut segment = [0; 8192];
                contents.patch(stream, seq, 0, &mut segment);
                assert_eq!(segment[..SEGMENT_HEADER_BYTES], [0; SEGMENT_HEADER_BYTES]);
            }
        }
        assert!(refused > 0);
    }
}
