//! The receiver of a full sync. It loads a core's partitions in order, while the stream continues.
//!
//! Entries for a partition that has arrived are replayed. Those for one that has not been requested
//! yet are skipped, because its section will include them. Only those for the few in between are
//! retained, until their sections have ended.

use crate::raft_log::{Changed, Replayer, resets_clock, shared_partitions};
use crate::wal::replicated::{Position, split_payload};
use replication::StreamPayload;
use shards::snapshot::{SnapshotItem, Tally};
use shards::wal::{Entry, Generation, LogError, Lsn, PARTITION_ALL, appended, encode};
use shards::{PackLimits, PartitionId, Shard};
use std::collections::VecDeque;
use std::ops::Range;

/// The bucket prefetch distance, in records.
const AHEAD: usize = 32;

struct RetainedEntry {
    partition: u16,
    position: (Generation, Lsn),
    hll_sparse_bytes: usize,
    /// Its place in [`SectionLoader::retained_bytes`].
    bytes: Range<usize>,
}

#[derive(Default)]
struct Section {
    /// From the section's first item.
    start: Option<Position>,
    is_complete: bool,
    tally: Tally,
}

pub struct SectionLoader {
    loaded: Range<u16>,
    /// The partitions after `loaded` that have been requested, each with the position after the
    /// last payload that included it.
    requested: VecDeque<(Generation, Lsn)>,
    /// That of the first of them.
    section: Section,
    retained: Vec<RetainedEntry>,
    retained_bytes: Vec<u8>,
}

fn describe(error: LogError) -> String {
    error.why.into_owned()
}

impl SectionLoader {
    pub fn starting_at(partition: u16) -> SectionLoader {
        SectionLoader {
            loaded: partition..partition,
            requested: VecDeque::new(),
            section: Section::default(),
            retained: Vec::new(),
            retained_bytes: Vec::new(),
        }
    }

    /// The partitions that have arrived.
    pub fn loaded(&self) -> Range<u16> {
        self.loaded.clone()
    }

    /// The size of the entries that wait for the requested sections.
    pub fn retained_bytes(&self) -> usize {
        self.retained_bytes.len()
    }

    pub fn begin_sections(&mut self, partitions: &Range<u16>) {
        assert!(
            partitions.start == self.loaded.end && self.requested.is_empty(),
            "sections arrive in order"
        );
        self.requested
            .resize(partitions.len(), Position::default().next);
        self.retained.clear();
        self.retained_bytes.clear();
    }

    /// Retains a payload's entries for the requested sections.
    pub fn retain(&mut self, streamed: &StreamPayload) -> Result<(), String> {
        let first = self.loaded.end;
        let payload = &streamed.payload;
        let requested = first..first + self.requested.len() as u16;
        let partitions = shared_partitions(payload, &requested);
        if partitions.is_empty() {
            return Ok(());
        }
        let term = Generation(streamed.term);
        let end = payload.last_lsn.0.saturating_add(1);
        let count = end.saturating_sub(payload.first_lsn.0) as u32;
        let (entries, hll_sparse_bytes) =
            split_payload(payload).ok_or("the payload is too short")?;
        let entries = appended(entries, count, payload.clock_ms);
        for (entry, lsn) in entries.zip(payload.first_lsn.0..end) {
            let (_, entry) = entry.map_err(describe)?;
            let concerned = match entry.partition {
                PARTITION_ALL => partitions.clone(),
                own if partitions.contains(&own) => own..own + 1,
                _ => continue,
            };
            let start = self.retained_bytes.len();
            let alone = Entry {
                in_group: false,
                part: None,
                ..entry
            };
            encode(&alone, 0, &mut self.retained_bytes);
            self.retained
                .extend(concerned.map(|partition| RetainedEntry {
                    partition,
                    position: (term, Lsn(lsn)),
                    hll_sparse_bytes,
                    bytes: start..self.retained_bytes.len(),
                }));
        }
        for partition in partitions {
            self.requested[usize::from(partition - first)] = (term, Lsn(end));
        }
        Ok(())
    }

    pub fn load_items(&mut self, mut bytes: &[u8], shard: &mut Shard) -> Result<(), String> {
        let partition = PartitionId(self.loaded.end);
        let section = &mut self.section;
        let mut items = Vec::new();
        while let Some(item) = SnapshotItem::take(&mut bytes).map_err(describe)? {
            items.push(item);
        }
        // The keys of upcoming items, hashed when their buckets were prefetched.
        let mut ahead = [None; AHEAD];
        for (index, item) in items.iter().enumerate() {
            let key = ahead[index % AHEAD].take();
            if let Some(next @ SnapshotItem::Record { db, .. }) = items.get(index + AHEAD)
                && db.0 < shard.db_count()
                && let Some(key) = next.key()
            {
                let key = shard.key(key);
                shard.prefetch_bucket(*db, key.slot, key.hash);
                ahead[index % AHEAD] = Some(key);
            }
            if let SnapshotItem::SectionStart {
                as_of, clock_ms, ..
            } = *item
            {
                // The scan starts again after a flush.
                shard.clear_partition(partition);
                section.start = Some(Position {
                    next: as_of,
                    clock_ms,
                });
            }
            let start = section.start.ok_or("a section has no start")?;
            if let Some(loaded) = section.tally.add(item).map_err(describe)? {
                shard.load(&loaded, key, start.clock_ms).map_err(describe)?;
                continue;
            }
            match *item {
                SnapshotItem::Store { db, name, chunk } => {
                    shard.load_store(db, name, chunk).map_err(describe)?
                }
                SnapshotItem::Ownership(ownership) => shard.set_ownership(partition, ownership),
                SnapshotItem::SectionEnd { .. } => section.is_complete = true,
                _ => {}
            }
        }
        Ok(())
    }

    /// Replays the retained entries that the section lacks. `positions` is indexed by partition.
    pub fn end_section(
        &mut self,
        shard: &mut Shard,
        limits: PackLimits,
        positions: &mut [Position],
        changed: &mut Changed,
    ) -> Result<(), String> {
        let partition = self.loaded.end;
        let streamed = self.requested.pop_front().expect("it was requested");
        let section = std::mem::take(&mut self.section);
        let start = section.start.filter(|_| section.is_complete);
        let mut position = start.ok_or("a section is incomplete")?;
        let mut replayer = Replayer::for_stream(shard, limits, changed);
        let retained = self
            .retained
            .iter()
            .filter(|entry| entry.partition == partition);
        for retained in retained.filter(|entry| entry.position >= position.next) {
            let bytes = &self.retained_bytes[retained.bytes.clone()];
            let decoded = appended(bytes, 1, 0).next().and_then(Result::ok);
            let (_, entry) = decoded.expect("this core encoded it");
            replayer.replay(
                &entry,
                &|other| other == partition,
                retained.hll_sparse_bytes,
            )?;
            if resets_clock(&entry) {
                position.clock_ms = 0;
            }
        }
        position.next = position.next.max(streamed);
        positions[usize::from(partition)] = position;
        self.loaded.end += 1;
        Ok(())
    }
}
