//! Applies the entries of one WAL to a shard, through the command handlers and with their original
//! timestamps.

use super::coordination::{Decision, RecoveryState};
use super::error::{DamageKind, RecoveryError};
use super::handovers::Handovers;
use super::log_scan::Reader;
use crate::codec::DecodeError;
use crate::server::ShardState;
use crate::wal::scanner::Visitor;
use base::fault_injection::{Bug, is_injected};
use shards::Shard;
use shards::replay::reference::{Handover, Reference};
use shards::replay::{Divergence, Resolution, StreamReplay};
use shards::wal::{
    Entry, FRAME_HEADER_BYTES, FrameHeader, Generation, LogError, Lsn, PARTITION_ALL, StreamId,
    appended, encode,
};
use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use telemetry::logging::UserData;

/// What the WALs that one core replays have in common.
pub(super) struct Replay {
    pub(super) decision: Arc<Decision>,
    /// For each partition, the first WAL position that the snapshot does not include.
    pub(super) as_of: Arc<[(Generation, Lsn)]>,
    pub(super) handovers: Arc<Handovers>,
    /// The partitions that some core is replaying.
    pub(super) all_partitions: Range<u16>,
    /// A value came from outside those partitions and is unknown, so later commands may fail.
    pub(super) lacks_values: Cell<bool>,
}

/// The replay state of one WAL. It moves between the reading task and the event loop.
pub(super) struct Replayer {
    replay: Rc<Replay>,
    id: StreamId,
    pub(super) end: Lsn,
    /// The next expected LSN.
    pub(super) next: Lsn,
    partitions: Range<u16>,
    pub(super) clock_ms: u64,
    /// Entries and frame bytes processed since the last progress report.
    applied: u64,
    bytes: u64,
    error: Option<DecodeError>,
    /// Distinguishes an entry that failed from one that could not be decoded.
    error_kind: DamageKind,
    /// Present if entries may legitimately fail on replay. Otherwise a failure stops recovery.
    lenient: Option<StreamReplay>,
    diverged: Vec<(Lsn, Divergence)>,
    /// An entry that waits for a handover, and those that were scanned after it, each encoded.
    backlog: VecDeque<(Lsn, Vec<u8>)>,
}

/// The result of trying to apply an entry.
#[derive(PartialEq, Eq)]
enum Attempt {
    Done,
    Waits,
}

impl Replayer {
    /// Starts a WAL, of which this core applies the entries for `partitions`.
    pub(super) fn new(
        replay: &Rc<Replay>,
        id: StreamId,
        partitions: Range<u16>,
        is_version_1: bool,
    ) -> Replayer {
        let decision = &replay.decision;
        // The injected bug writes WALs as format 1 did.
        let is_lenient =
            is_version_1 || decision.is_repaired(id) || is_injected(Bug::ClocksNotMerged);
        Replayer {
            replay: replay.clone(),
            id,
            end: decision.ends[&id],
            next: Lsn(1),
            partitions,
            clock_ms: 0,
            applied: 0,
            bytes: 0,
            error: None,
            error_kind: DamageKind::Other,
            lenient: is_lenient.then(|| StreamReplay::new(decision.corrects(id))),
            diverged: Vec::new(),
            backlog: VecDeque::new(),
        }
    }

    /// Publishes the progress and the divergences since the last call.
    pub(super) fn publish(&mut self, loading: &RecoveryState) {
        loading.note_progress(
            std::mem::take(&mut self.bytes),
            std::mem::take(&mut self.applied),
        );
        self.diverged
            .drain(..)
            .for_each(|(lsn, divergence)| loading.note_divergence(self.id, lsn, divergence));
    }

    pub(super) fn wants_input(&self) -> bool {
        self.error.is_none() && self.next < self.end
    }

    /// Fails if replay has met an error, which was in the segment `seq`.
    pub(super) fn check(&self, reader: &Reader, seq: u64) -> Result<(), RecoveryError> {
        match &self.error {
            Some(error) => Err(reader
                .unopened(self.id, seq, error)
                .with_kind(self.error_kind)),
            None => Ok(()),
        }
    }

    /// The entry that waits for a handover, if any.
    pub(super) fn waiting_at(&self) -> Option<Lsn> {
        let (lsn, _) = self.backlog.front().filter(|_| self.error.is_none())?;
        Some(*lsn)
    }

    /// Runs one step of the scan on the event loop, which owns the shard. The step returns its
    /// result and the values that it took.
    pub(super) async fn run<T: 'static>(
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

    fn apply(
        &mut self,
        shard: &mut Shard,
        lsn: Lsn,
        entry: &Entry<'_>,
    ) -> Result<Attempt, LogError> {
        let Replayer {
            id,
            partitions,
            replay,
            lenient,
            ..
        } = self;
        let is_mine = entry.partition == PARTITION_ALL || partitions.contains(&entry.partition);
        if !is_mine || replay.decision.skips(*id, lsn, entry) {
            if let Some(lenient) = lenient {
                lenient.skip(entry);
            }
            return Ok(Attempt::Done);
        }
        let is_wanted = |partition: u16| {
            partitions.contains(&partition)
                && replay.as_of[usize::from(partition)] <= (id.generation, lsn)
        };
        if let Some(reference) = Reference::of(entry).filter(|_| is_wanted(entry.partition)) {
            return self.apply_reference(shard, lsn, entry, reference);
        }
        self.applied += 1;
        let is_tolerant = replay.lacks_values.get();
        if let Some(lenient) = lenient {
            let divergence = lenient.apply(shard, entry, &is_wanted)?;
            let reported = divergence.filter(|_| !is_tolerant);
            self.diverged
                .extend(reported.map(|divergence| (lsn, divergence)));
        } else if let Err(why) = shard.try_replay(entry, &is_wanted)?
            && !is_tolerant
        {
            self.error_kind = DamageKind::FailedEntry;
            return Err(failed_entry(lsn, why));
        }
        Ok(Attempt::Done)
    }

    fn apply_reference(
        &mut self,
        shard: &mut Shard,
        lsn: Lsn,
        entry: &Entry<'_>,
        reference: Reference<'_>,
    ) -> Result<Attempt, LogError> {
        let replay = &self.replay;
        let partitions = reference.partitions();
        let slot = (self.id.generation, partitions);
        let has_counterpart = partitions
            .iter()
            .all(|partition| replay.all_partitions.contains(&partition.0));
        let [source, _] = partitions;
        if entry.partition == source.0 {
            if replay.handovers.is_filled(slot) {
                return Ok(Attempt::Waits);
            }
            let value = shard.give(entry, reference)?;
            if has_counterpart {
                replay.handovers.put(slot, value);
            }
            self.applied += 1;
            return Ok(Attempt::Done);
        }
        let value = match replay.handovers.take(slot) {
            Some(value) => value,
            None if has_counterpart => return Ok(Attempt::Waits),
            None => {
                replay.lacks_values.set(true);
                Handover::missing()
            }
        };
        self.applied += 1;
        match shard.take(entry, reference, value)? {
            Err(why) if !replay.lacks_values.get() => {
                if self.lenient.is_none() {
                    self.error_kind = DamageKind::FailedEntry;
                    return Err(failed_entry(lsn, why));
                }
                let divergence = Divergence {
                    command: if reference.is_move { "rename" } else { "copy" },
                    db: entry.db,
                    key: reference.source.to_vec(),
                    resolution: Resolution::Skipped(why),
                };
                self.diverged.push((lsn, divergence));
            }
            _ => {}
        }
        Ok(Attempt::Done)
    }
}

/// The error for an entry that succeeded when it was logged, but fails now.
pub(super) fn failed_entry(lsn: Lsn, why: String) -> LogError {
    LogError {
        place: 0,
        why: format!("entry {}: {}", lsn.0, UserData(why)).into(),
    }
}

/// Applies a WAL's entries to the shard.
pub(super) struct Applier<'a> {
    pub(super) replayer: &'a mut Replayer,
    pub(super) shard: &'a mut Shard,
}

impl Applier<'_> {
    /// Applies the backlog, up to an entry that still has to wait.
    pub(super) fn apply_backlog(&mut self) -> Result<(), LogError> {
        while let Some((lsn, encoded)) = self.replayer.backlog.pop_front() {
            let decoded = appended(&encoded, 1, 0).next();
            let (_, entry) = decoded.expect("one entry was encoded")?;
            if self.replayer.apply(self.shard, lsn, &entry)? == Attempt::Waits {
                self.replayer.backlog.push_front((lsn, encoded));
                break;
            }
        }
        Ok(())
    }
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
        let replayer = &mut *self.replayer;
        if lsn >= replayer.end {
            return Ok(());
        }
        replayer.clock_ms = replayer.clock_ms.max(entry.clock_ms);
        if is_injected(Bug::EntryReplayedTwice)
            && lsn.0 + 1 == frame.first_lsn.0 + u64::from(frame.entry_count)
        {
            replayer.apply(self.shard, lsn, entry)?;
        }
        if !replayer.backlog.is_empty() || replayer.apply(self.shard, lsn, entry)? == Attempt::Waits
        {
            let mut encoded = Vec::new();
            let alone = Entry {
                in_group: false,
                ..*entry
            };
            encode(&alone, 0, &mut encoded);
            replayer.backlog.push_back((lsn, encoded));
        }
        Ok(())
    }

    fn error(&mut self, _: &FrameHeader, error: DecodeError) {
        self.replayer.error = Some(error);
    }
}
