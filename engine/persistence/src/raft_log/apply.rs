//! Replays committed batches on a follower's shard. An entry that does not replay is an error,
//! never skipped.

use crate::records::cluster_map;
use crate::wal::replicated::{Position, split_payload};
use replication::{Batch, Payload, StreamPayload};
use shards::key::PARTITION_COUNT;
use shards::system::SYSTEM_DB;
use shards::wal::{Body, Entry, Generation, Lsn, PARTITION_ALL, appended};
use shards::{LIBRARIES, PackLimits, Shard};
use std::ops::Range;
use wire::slot::SLOT_COUNT;

const SLOTS_PER_PARTITION: u16 = SLOT_COUNT / PARTITION_COUNT;
/// Entries whose buckets and records are fetched from memory together.
const PREFETCH_ENTRIES: usize = 16;

/// A committed entry that this node cannot replay.
#[derive(Debug, thiserror::Error)]
#[error("cannot replay log index {index} (term {term}, core {core}): {why}")]
pub struct ApplyError {
    index: u64,
    term: u64,
    core: u16,
    why: String,
}

/// The replayed changes that other subsystems must follow.
#[derive(Clone, Copy, Debug, Default)]
pub struct Changed {
    pub system_records: bool,
    /// Apart from the other system records, because every partition move changes it.
    pub cluster_map: bool,
    pub libraries: bool,
    /// A database was flushed or swapped.
    pub databases: bool,
    /// The logged clock was reset.
    pub clock: bool,
}

impl Changed {
    pub(crate) fn note_system_record(&mut self, name: &[u8]) {
        let is_cluster_map = name.starts_with(cluster_map::RECORDS);
        self.cluster_map |= is_cluster_map;
        self.system_records |= !is_cluster_map;
    }
}

/// Replays entries with the leader's `hll-sparse-max-bytes`, until it is dropped.
pub(crate) struct Replayer<'a> {
    shard: &'a mut Shard,
    /// This node's own.
    limits: PackLimits,
    changed: &'a mut Changed,
    /// System records and libraries arrive through Raft instead.
    skips_definitions: bool,
}

impl<'a> Replayer<'a> {
    pub(crate) fn for_stream(
        shard: &'a mut Shard,
        limits: PackLimits,
        changed: &'a mut Changed,
    ) -> Replayer<'a> {
        Replayer {
            shard,
            limits,
            changed,
            skips_definitions: true,
        }
    }

    pub(crate) fn replay(
        &mut self,
        entry: &Entry<'_>,
        is_new_to: &dyn Fn(u16) -> bool,
        hll_sparse_bytes: usize,
    ) -> Result<(), String> {
        let changed = &mut *self.changed;
        match (entry.db, entry.body) {
            (SYSTEM_DB | LIBRARIES, _) if self.skips_definitions => return Ok(()),
            (SYSTEM_DB, Body::Store { key, .. }) => changed.note_system_record(key),
            (LIBRARIES, _) => changed.libraries = true,
            _ => {}
        }
        changed.databases |= entry.partition == PARTITION_ALL && entry.body != Body::Tick;
        changed.clock |= resets_clock(entry) && is_new_to(entry.partition);
        self.shard.set_pack_limits(PackLimits {
            hyperloglog: hll_sparse_bytes,
            ..self.limits
        });
        self.shard
            .replay(entry, is_new_to)
            .map_err(|error| error.why.into_owned())
    }
}

impl Visitor for Replayer<'_> {
    fn prefetch(&self, entries: &[Entry<'_>]) {
        let mut keys = [None; PREFETCH_ENTRIES];
        for (entry, found) in entries.iter().zip(&mut keys) {
            // Most commands have their key first. A wrong guess only wastes the prefetch.
            let key = match entry.body {
                Body::Command(words) => words.iter().nth(1),
                Body::Store { key, .. } | Body::Evict { key } => Some(key),
                Body::Tick | Body::Cut(_) | Body::StoreChange { .. } => None,
            };
            if let Some(key) = key.map(|key| self.shard.key(key)) {
                self.shard.prefetch_bucket(entry.db, key.slot, key.hash);
                *found = Some((entry.db, key.slot, key.hash));
            }
        }
        for (db, slot, hash) in keys.into_iter().flatten() {
            self.shard.prefetch_record(db, slot, hash);
        }
    }

    fn visit(&mut self, new: NewEntry<'_>) -> Result<(), String> {
        self.replay(new.entry, new.is_new_to, new.hll_sparse_bytes)
    }
}

impl Drop for Replayer<'_> {
    fn drop(&mut self) {
        self.shard.set_pack_limits(self.limits);
    }
}

/// Replays the entries of a batch that `partitions` do not contain yet. `limits` are this node's
/// own.
pub fn apply(
    batch: &Batch,
    shard: &mut Shard,
    limits: PackLimits,
    partitions: &Range<u16>,
    positions: &mut [Position],
    changed: &mut Changed,
) -> Result<(), ApplyError> {
    let mut replayer = Replayer {
        shard,
        limits,
        changed,
        skips_definitions: false,
    };
    visit_new_entries(batch, partitions, positions, &mut replayer)
}

/// Like [`apply`], for a payload of an asynchronous group.
pub fn apply_streamed(
    streamed: &StreamPayload,
    shard: &mut Shard,
    limits: PackLimits,
    partitions: &Range<u16>,
    positions: &mut [Position],
    changed: &mut Changed,
) -> Result<(), String> {
    let payload = &streamed.payload;
    let shared = shared_partitions(payload, partitions);
    if shared.is_empty() {
        return Ok(());
    }
    let mut replayer = Replayer::for_stream(shard, limits, changed);
    let term = Generation(streamed.term);
    visit_payload(term, payload, &shared, positions, &mut replayer)
}

/// Those of `partitions` that the payload's core owned.
pub(crate) fn shared_partitions(payload: &Payload, partitions: &Range<u16>) -> Range<u16> {
    let [start, end] =
        [payload.slots.start, payload.slots.end].map(|slot| slot / SLOTS_PER_PARTITION);
    start.max(partitions.start)..end.min(partitions.end)
}

/// Starts to read the cold values that replaying these payloads' `partitions` needs. Returns
/// whether they are all there.
pub fn prefetch<'a>(
    payloads: impl IntoIterator<Item = &'a Payload>,
    shard: &Shard,
    partitions: &Range<u16>,
) -> bool {
    let mut is_ready = true;
    for payload in payloads {
        // Replay reports what is malformed.
        let (entries, _) = split_payload(payload).unwrap_or_default();
        let count = payload
            .last_lsn
            .0
            .wrapping_add(1)
            .wrapping_sub(payload.first_lsn.0) as u32;
        for (_, entry) in appended(entries, count, payload.clock_ms).map_while(Result::ok) {
            is_ready &= !partitions.contains(&entry.partition) || shard.prefetch_entry(&entry);
        }
    }
    is_ready
}

/// Whether later entries of the partition may have earlier timestamps.
pub(crate) fn resets_clock(entry: &Entry<'_>) -> bool {
    entry.body == Body::Tick && entry.partition != PARTITION_ALL
}

/// An entry that some partitions may lack.
pub(super) struct NewEntry<'a> {
    pub(super) entry: &'a Entry<'a>,
    pub(super) is_new_to: &'a dyn Fn(u16) -> bool,
    hll_sparse_bytes: usize,
}

/// Gets the new entries of a payload in order.
pub(super) trait Visitor {
    /// Gets up to [`PREFETCH_ENTRIES`] of them before their visits.
    fn prefetch(&self, _entries: &[Entry<'_>]) {}

    fn visit(&mut self, new: NewEntry<'_>) -> Result<(), String>;
}

impl<F: FnMut(NewEntry<'_>) -> Result<(), String>> Visitor for F {
    fn visit(&mut self, new: NewEntry<'_>) -> Result<(), String> {
        self(new)
    }
}

/// Visits a batch's entries for `partitions`, and advances `positions`, which is indexed by
/// partition.
pub(super) fn visit_new_entries(
    batch: &Batch,
    partitions: &Range<u16>,
    positions: &mut [Position],
    visitor: &mut impl Visitor,
) -> Result<(), ApplyError> {
    for payload in &batch.payloads {
        let shared = shared_partitions(payload, partitions);
        if !shared.is_empty() {
            let visited =
                visit_payload(Generation(batch.term), payload, &shared, positions, visitor);
            visited.map_err(|why| ApplyError {
                index: batch.index,
                term: batch.term,
                core: payload.core,
                why,
            })?;
        }
    }
    Ok(())
}

fn visit_payload(
    term: Generation,
    payload: &Payload,
    partitions: &Range<u16>,
    positions: &mut [Position],
    visitor: &mut impl Visitor,
) -> Result<(), String> {
    let indexes = usize::from(partitions.start)..usize::from(partitions.end);
    if payload.first_lsn > Lsn(1)
        && positions[indexes.clone()]
            .iter()
            .any(|position| position.next < (term, payload.first_lsn))
    {
        return Err(format!(
            "entries before LSN {} are missing",
            payload.first_lsn.0
        ));
    }
    let end = payload.last_lsn.0.saturating_add(1);
    let count = end
        .checked_sub(payload.first_lsn.0)
        .and_then(|count| u32::try_from(count).ok())
        .ok_or("invalid LSN range")?;
    let (entries, hll_sparse_bytes) = split_payload(payload).ok_or("the payload is too short")?;

    let mut clock_ms = 0;
    let mut undecoded = appended(entries, count, payload.clock_ms);
    let mut window = Vec::with_capacity(PREFETCH_ENTRIES);
    for first in (payload.first_lsn.0..=end).step_by(PREFETCH_ENTRIES) {
        window.clear();
        for (lsn, entry) in (first..=end).zip(undecoded.by_ref().take(PREFETCH_ENTRIES)) {
            let (_, entry) = entry.map_err(|error| format!("LSN {lsn}: {}", error.why))?;
            window.push(entry);
        }
        visitor.prefetch(&window);
        for (entry, lsn) in window.iter().zip(first..=end) {
            clock_ms = if resets_clock(entry) {
                0
            } else {
                clock_ms.max(entry.clock_ms)
            };
            let is_new_to = |partition: u16| {
                partitions.contains(&partition)
                    && positions[usize::from(partition)].next <= (term, Lsn(lsn))
            };
            if entry.partition != PARTITION_ALL && !is_new_to(entry.partition) {
                continue;
            }
            let new = NewEntry {
                entry,
                is_new_to: &is_new_to,
                hll_sparse_bytes,
            };
            visitor
                .visit(new)
                .map_err(|why| format!("LSN {lsn}: {why}"))?;
            if resets_clock(entry) {
                positions[usize::from(entry.partition)].clock_ms = 0;
            }
        }
    }
    // A partition that has the whole payload may be past a reset.
    for position in positions[indexes]
        .iter_mut()
        .filter(|position| position.next < (term, Lsn(end)))
    {
        *position = Position {
            next: (term, Lsn(end)),
            clock_ms: position.clock_ms.max(clock_ms),
        };
    }
    Ok(())
}
