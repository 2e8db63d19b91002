//! The second pass over the WALs: replays entries through the command handlers, with their original
//! timestamps.

use super::coordination::{Decision, RecoveryState};
use super::error::{Loss, RecoveryError};
use super::log_scan::{Reader, ScanResult};
use super::report::FAILED_ENTRY_ADVICE;
use super::slices::load_slice;
use crate::codec::DecodeError;
use crate::server::ShardState;
use crate::wal::scanner::{Visitor, WalScanner};
use base::fault_injection::{Bug, is_injected};
use shards::Shard;
use shards::key::PARTITION_COUNT;
use shards::replay::{Divergence, StreamReplay};
use shards::wal::{
    Entry, FRAME_HEADER_BYTES, FrameHeader, Generation, LogError, Lsn, Manifest, PARTITION_ALL,
    StreamId,
};
use std::ops::Range;
use std::sync::Arc;
use telemetry::logging::UserData;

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
    clock_ms: u64,
    /// Entries and frame bytes processed since the last progress report.
    applied: u64,
    bytes: u64,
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
        ReplayScope {
            partitions,
            as_of: as_of.into(),
        }
    }

    /// Replays, in order, every WAL that covers this core's partitions. Returns the newest
    /// timestamp seen.
    pub(crate) async fn apply(
        &self,
        reader: &Reader,
        decision: &Arc<Decision>,
        loading: &RecoveryState,
    ) -> Result<u64, RecoveryError> {
        let mut clock_ms = 0;
        for stream in decision
            .streams
            .iter()
            .filter(|stream| stream.overlaps(&self.partitions))
        {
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
        let mut applying: Option<(Replayer, WalScanner)> = None;
        for segment in &stream.segments {
            let mut reading = reader.open(stream.id, *segment).await?;
            let header = reading.header.clone();
            let seed = reading.seed;
            let decoder = reading.decoder.take();
            let (mut current, mut scanner) = match applying.take() {
                None => (
                    self.begin(decision, stream, reading.is_version_1),
                    WalScanner::starting_at(stream.from, &header, seed, decoder),
                ),
                Some((applying, mut scanner)) => {
                    let step = move |applier: &mut Applier<'_>| {
                        (
                            scanner.begin_segment(&header, seed, decoder, applier),
                            scanner,
                        )
                    };
                    applying.run(reader, step).await
                }
            };
            while let Some((mut bytes, mut from)) = reading.next().await? {
                while from < bytes.len() && current.wants_input() {
                    let step = move |Applier { replayer, shard }: &mut Applier<'_>| {
                        let (fed, len) = load_slice(&bytes[from..], shard, |piece, shard| {
                            scanner.feed(piece, &mut Applier { replayer, shard })
                        });
                        (fed, (scanner, bytes, from + len))
                    };
                    (current, (scanner, bytes, from)) = current.run(reader, step).await;
                    current.publish(loading);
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
            applying = Some((current, scanner));
            if is_over {
                break;
            }
        }
        let Some((applying, scanner)) = applying else {
            return Ok(0);
        };
        let (mut applying, ()) = applying
            .run(reader, move |applier| {
                (scanner.finish(Lsn(0), None, applier).tail.map(drop), ())
            })
            .await;
        applying.publish(loading);
        let last = stream
            .segments
            .last()
            .expect("a required WAL has a segment");
        if let Some(error) = applying.error.take() {
            return Err(reader.unopened(stream.id, *last, &error));
        }
        if applying.next < applying.end && applying.end > stream.replay_from {
            let loss = Loss {
                stream: stream.id,
                from: applying.next,
                known: Lsn(applying.end.0 - 1),
            };
            let file = reader.directory.segment(stream.id, *last);
            return Err(RecoveryError::lost(
                reader.directory.root(),
                file,
                0,
                "the file changed during recovery",
                loss,
            ));
        }
        Ok(applying.clock_ms)
    }

    fn begin(&self, decision: &Arc<Decision>, stream: &ScanResult, is_version_1: bool) -> Replayer {
        // The injected bug writes WALs as format 1 did.
        let is_lenient =
            is_version_1 || decision.is_repaired(stream.id) || is_injected(Bug::ClocksNotMerged);
        Replayer {
            id: stream.id,
            end: decision.ends[&stream.id],
            next: Lsn(1),
            partitions: self.partitions.start.max(stream.partitions.start)
                ..self.partitions.end.min(stream.partitions.end),
            as_of: self.as_of.clone(),
            decision: decision.clone(),
            clock_ms: 0,
            applied: 0,
            bytes: 0,
            error: None,
            replay: is_lenient.then(|| StreamReplay::new(decision.corrects(stream.id))),
            diverged: Vec::new(),
        }
    }
}

impl Replayer {
    /// Publishes the progress and the divergences since the last call.
    fn publish(&mut self, loading: &RecoveryState) {
        loading.note_progress(
            std::mem::take(&mut self.bytes),
            std::mem::take(&mut self.applied),
        );
        self.diverged
            .drain(..)
            .for_each(|(lsn, divergence)| loading.note_divergence(self.id, lsn, divergence));
    }

    fn wants_input(&self) -> bool {
        self.error.is_none() && self.next < self.end
    }

    /// Runs one step of the scan on the event loop, which owns the shard. The step returns its
    /// result and the values that it took.
    async fn run<T: 'static>(
        mut self,
        reader: &Reader,
        step: impl FnOnce(&mut Applier<'_>) -> (Result<(), LogError>, T) + 'static,
    ) -> (Replayer, T) {
        let run = move |state: &mut ShardState<'_>| {
            let (result, returned) = step(&mut Applier {
                replayer: &mut self,
                shard: state.shard,
            });
            if let Err(error) = result {
                self.error.get_or_insert(DecodeError::Damaged(error));
            }
            (self, returned)
        };
        reader.ctx.with_shard(run).await
    }
}

/// Applies a WAL's entries to the shard.
struct Applier<'a> {
    replayer: &'a mut Replayer,
    shard: &'a mut Shard,
}

impl Visitor for Applier<'_> {
    fn frame(&mut self, frame: &FrameHeader) -> bool {
        let replayer = &mut *self.replayer;
        if !replayer.wants_input() {
            return false;
        }
        replayer.next = Lsn(frame.first_lsn.0 + u64::from(frame.entry_count)).min(replayer.end);
        replayer.bytes += FRAME_HEADER_BYTES as u64 + u64::from(frame.stored_bytes);
        replayer.clock_ms = replayer.clock_ms.max(frame.clock_ms);
        true
    }

    fn entry(&mut self, frame: &FrameHeader, lsn: Lsn, entry: &Entry<'_>) -> Result<(), LogError> {
        let Replayer {
            id,
            end,
            partitions,
            as_of,
            decision,
            clock_ms,
            applied,
            replay,
            diverged,
            ..
        } = &mut *self.replayer;
        if lsn >= *end {
            return Ok(());
        }
        *clock_ms = (*clock_ms).max(entry.clock_ms);
        let is_mine = entry.partition == PARTITION_ALL || partitions.contains(&entry.partition);
        if !is_mine || decision.skips(*id, lsn, entry) {
            if let Some(replay) = replay {
                replay.skip(entry);
            }
            return Ok(());
        }
        *applied += 1;
        let is_wanted = |partition: u16| {
            partitions.contains(&partition) && as_of[usize::from(partition)] <= (id.generation, lsn)
        };
        if is_injected(Bug::EntryReplayedTwice)
            && lsn.0 + 1 == frame.first_lsn.0 + u64::from(frame.entry_count)
        {
            self.shard.replay(entry, &is_wanted)?;
        }
        let Some(replay) = replay else {
            let failed = |why| LogError {
                place: 0,
                why: format!("entry {}: {}; {FAILED_ENTRY_ADVICE}", lsn.0, UserData(why)).into(),
            };
            return self.shard.try_replay(entry, &is_wanted)?.map_err(failed);
        };
        let divergence = replay.apply(self.shard, entry, &is_wanted)?;
        diverged.extend(divergence.map(|divergence| (lsn, divergence)));
        Ok(())
    }

    fn error(&mut self, _: &FrameHeader, error: DecodeError) {
        self.replayer.error = Some(error);
    }
}
