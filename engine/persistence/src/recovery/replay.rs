//! The second pass over the WALs: replays entries through the command handlers, with their original timestamps.

use super::coordination::{Decision, RecoveryState};
use super::error::{Loss, RecoveryError};
use super::log_scan::{Reader, Reading, ScanResult};
use super::report::FAILED_ENTRY_ADVICE;
use crate::codec::{DecodeError, Decoder};
use base::fault_injection::{Bug, planted};
use netio::Aligned;
use shards::Shard;
use shards::key::PARTITION_COUNT;
use shards::replay::{Divergence, StreamReplay};
use shards::wal::{
    FRAME_HEADER_BYTES, FrameHeader, FrameKind, Generation, LogError, Lsn, Manifest, PARTITION_ALL, Scan, SegmentHeader, StreamId, entries,
};
use std::ops::Range;
use std::sync::Arc;
use telemetry::logging::UserData;

/// Bytes replayed before yielding to the event loop: about a millisecond of work.
const SLICE_BYTES: usize = 128 * 1024;

/// The part of the data that one core recovers.
pub(crate) struct ReplayScope {
    /// The partitions this core owns now.
    pub(crate) partitions: Range<u16>,
    /// For each partition, the first WAL position that the snapshot does not include.
    as_of: Arc<[(Generation, Lsn)]>,
}

/// The replay state of one WAL. It moves between the reading task and the event loop.
struct Replayer {
    id: StreamId,
    end: Lsn,
    /// The next expected LSN.
    next: Lsn,
    partitions: Range<u16>,
    as_of: Arc<[(Generation, Lsn)]>,
    decision: Arc<Decision>,
    /// `None` once the input has ended.
    scan: Option<Scan>,
    clock_ms: u64,
    /// Entries and frame bytes processed since the last progress report.
    applied: u64,
    bytes: u64,
    /// The current segment's decoder.
    decoder: Decoder,
    error: Option<DecodeError>,
    /// Present if entries may legitimately fail on replay. Otherwise a failure stops recovery.
    replay: Option<StreamReplay>,
    diverged: Vec<(Lsn, Divergence)>,
}

impl ReplayScope {
    /// The scope for `partitions`, on top of the snapshot `base`.
    pub(crate) fn new(partitions: Range<u16>, base: Option<&Manifest>) -> ReplayScope {
        let mut as_of = vec![(Generation(0), Lsn(0)); usize::from(PARTITION_COUNT)];
        for section in base.iter().flat_map(|base| &base.sections) {
            as_of[usize::from(section.partition)] = section.as_of;
        }
        ReplayScope { partitions, as_of: as_of.into() }
    }

    /// Replays, in order, every WAL that covers this core's partitions. Returns the newest timestamp seen.
    pub(crate) async fn apply(&self, reader: &Reader, decision: &Arc<Decision>, loading: &RecoveryState) -> Result<u64, RecoveryError> {
        let mut clock_ms = 0;
        for stream in decision.streams.iter().filter(|stream| stream.overlaps(&self.partitions)) {
            clock_ms = clock_ms.max(self.apply_stream(reader, decision, stream, loading).await?);
        }
        Ok(clock_ms)
    }

    async fn apply_stream(
        &self,
        reader: &Reader,
        decision: &Arc<Decision>,
        stream: &ScanResult,
        loading: &RecoveryState,
    ) -> Result<u64, RecoveryError> {
        let mut applying: Option<Replayer> = None;
        for segment in &stream.segments {
            let mut reading = reader.open(stream.id, *segment).await?;
            let decoder = reading.decoder.take().expect("a newly opened segment has its decoder");
            let begun = match applying.take() {
                None => self.begin(decision, stream, &reading, decoder),
                Some(applying) => {
                    let (header, seed) = (reading.header.clone(), reading.seed);
                    reader.ctx.with_shard(move |state| applying.next_segment(&header, seed, decoder, state.shard)).await
                }
            };
            let mut current = begun;
            while let Some((bytes, mut from)) = reading.next().await? {
                let mut bytes = bytes;
                while from < bytes.len() && current.wants_input() {
                    let to = (from + SLICE_BYTES).min(bytes.len());
                    (current, bytes) = reader.ctx.with_shard(move |state| current.feed(bytes, from..to, state.shard)).await;
                    current.publish(loading);
                    from = to;
                }
                reading.chunks.recycle(bytes);
                if !current.wants_input() {
                    break;
                }
            }
            if let Some(error) = current.error.take() {
                return Err(reader.unopened(stream.id, *segment, &error));
            }
            let is_over = current.next >= current.end;
            applying = Some(current);
            if is_over {
                break;
            }
        }
        let Some(applying) = applying else { return Ok(0) };
        let mut applying = reader.ctx.with_shard(move |state| applying.finish(state.shard)).await;
        applying.publish(loading);
        let last = stream.segments.last().expect("a required WAL has a segment");
        if let Some(error) = applying.error.take() {
            return Err(reader.unopened(stream.id, *last, &error));
        }
        if applying.next < applying.end && applying.end > stream.replay_from {
            let loss = Loss { stream: stream.id, from: applying.next, known: Lsn(applying.end.0 - 1) };
            let file = reader.directory.segment(stream.id, *last);
            return Err(RecoveryError::lost(reader.directory.root(), file, 0, "the file changed during recovery", loss));
        }
        Ok(applying.clock_ms)
    }

    fn begin(&self, decision: &Arc<Decision>, stream: &ScanResult, first: &Reading, decoder: Decoder) -> Replayer {
        // The injected bug writes WALs as format 1 did.
        let is_lenient = first.is_version_1 || decision.is_repaired(stream.id) || planted(Bug::ClocksNotMerged);
        Replayer {
            id: stream.id,
            end: decision.ends[&stream.id],
            next: Lsn(1),
            partitions: self.partitions.start.max(stream.partitions.start)..self.partitions.end.min(stream.partitions.end),
            as_of: self.as_of.clone(),
            decision: decision.clone(),
            scan: Some(Scan::begin(&first.header, first.seed, stream.from)),
            clock_ms: 0,
            applied: 0,
            bytes: 0,
            decoder,
            error: None,
            replay: is_lenient.then(|| StreamReplay::new(decision.corrects(stream.id))),
            diverged: Vec::new(),
        }
    }
}

impl Replayer {
    /// Publishes the progress and the divergences since the last call.
    fn publish(&mut self, loading: &RecoveryState) {
        loading.note_progress(std::mem::take(&mut self.bytes), std::mem::take(&mut self.applied));
        self.diverged.drain(..).for_each(|(lsn, divergence)| loading.note_divergence(self.id, lsn, divergence));
    }

    fn wants_input(&self) -> bool {
        self.error.is_none() && self.next < self.end
    }

    /// Starts the next segment.
    fn next_segment(mut self, header: &SegmentHeader, seed: u32, decoder: Decoder, shard: &mut Shard) -> Replayer {
        self.scanned(|scan, take| scan.as_mut().map_or(Ok(()), |scan| scan.next_segment(header, seed, take)), shard);
        // Switch decoders only now: starting a segment may still deliver frames of the previous one.
        self.decoder = decoder;
        self
    }

    /// Replays more bytes of the current segment.
    fn feed(mut self, bytes: Aligned, at: Range<usize>, shard: &mut Shard) -> (Replayer, Aligned) {
        self.scanned(|scan, take| scan.as_mut().map_or(Ok(()), |scan| scan.feed(&bytes[at], take)), shard);
        (self, bytes)
    }

    fn finish(mut self, shard: &mut Shard) -> Replayer {
        self.scanned(|scan, take| scan.take().map_or(Ok(()), |scan| scan.finish(take).map(|_| ())), shard);
        self
    }

    fn scanned(
        &mut self,
        read: impl FnOnce(&mut Option<Scan>, &mut dyn FnMut(&FrameHeader, &[u8])) -> Result<(), LogError>,
        shard: &mut Shard,
    ) {
        let Replayer { id, end, next, partitions, as_of, decision, scan, clock_ms, applied, bytes, decoder, error, replay, diverged } =
            self;
        let mut frame = Frame {
            id: *id,
            end: *end,
            partitions,
            as_of,
            decision,
            shard,
            next,
            clock_ms,
            applied,
            bytes,
            decoder,
            error,
            replay,
            diverged,
        };
        let read = read(scan, &mut |header, payload| frame.take(header, payload));
        if let Err(why) = read {
            self.error.get_or_insert(DecodeError::Damaged(why));
        }
    }
}

/// The state needed to replay one frame.
struct Frame<'a> {
    id: StreamId,
    end: Lsn,
    partitions: &'a Range<u16>,
    as_of: &'a [(Generation, Lsn)],
    decision: &'a Decision,
    shard: &'a mut Shard,
    next: &'a mut Lsn,
    clock_ms: &'a mut u64,
    applied: &'a mut u64,
    bytes: &'a mut u64,
    decoder: &'a mut Decoder,
    error: &'a mut Option<DecodeError>,
    replay: &'a mut Option<StreamReplay>,
    diverged: &'a mut Vec<(Lsn, Divergence)>,
}

impl Frame<'_> {
    fn take(&mut self, header: &FrameHeader, stored: &[u8]) {
        if self.error.is_some() || *self.next >= self.end {
            return;
        }
        *self.next = Lsn(header.first_lsn.0 + u64::from(header.entry_count)).min(self.end);
        *self.bytes += (FRAME_HEADER_BYTES + stored.len()) as u64;
        *self.clock_ms = (*self.clock_ms).max(header.clock_ms);
        let payload = match self.decoder.open(header, stored) {
            Ok(payload) => payload,
            Err(error) => {
                *self.error = Some(error);
                return;
            }
        };
        if header.kind() != Ok(FrameKind::Entries) {
            return;
        }
        for entry in entries(payload, header) {
            let applied = entry.and_then(|(lsn, entry)| {
                if lsn >= self.end {
                    return Ok(());
                }
                *self.clock_ms = (*self.clock_ms).max(entry.clock_ms);
                let is_mine = entry.partition == PARTITION_ALL || self.partitions.contains(&entry.partition);
                if !is_mine || self.decision.skips(self.id, lsn, &entry) {
                    if let Some(replay) = self.replay {
                        replay.skip(&entry);
                    }
                    return Ok(());
                }
                *self.applied += 1;
                let (partitions, as_of, at) = (self.partitions, self.as_of, (self.id.generation, lsn));
                let is_wanted = |partition: u16| partitions.contains(&partition) && as_of[usize::from(partition)] <= at;
                if planted(Bug::EntryReplayedTwice) && lsn.0 + 1 == header.first_lsn.0 + u64::from(header.entry_count) {
                    self.shard.replay(&entry, &is_wanted)?;
                }
                let Some(replay) = self.replay else {
                    return match self.shard.try_replay(&entry, &is_wanted)? {
                        Ok(()) => Ok(()),
                        Err(why) => {
                            Err(LogError { place: 0, why: format!("entry {}: {}; {FAILED_ENTRY_ADVICE}", lsn.0, UserData(why)).into() })
                        }
                    };
                };
                let divergence = replay.apply(self.shard, &entry, &is_wanted)?;
                self.diverged.extend(divergence.map(|divergence| (lsn, divergence)));
                Ok(())
            });
            if let Err(error) = applied {
                let place = header.at + FRAME_HEADER_BYTES as u64 + error.place;
                *self.error = Some(DecodeError::Damaged(LogError { place, why: error.why }));
                return;
            }
        }
    }
}
