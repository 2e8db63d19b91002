//! Saves what sinks have yet to read, before a flush or swap removes the values.
//!
//! Saving replaces all of a partition's changes, so every saved entry precedes every change. It
//! does not alter what a sink ends up with, so the command may still fail afterwards.
//!
//! An older leader would ignore saved entries. Below feature level 6, the command is therefore
//! refused while there is anything to save.

use super::codec::{put_numbers, take_numbers};
use super::partition::{Partition, SAVED_ENTRY, SAVED_KEY, number_of, row_key};
use super::{Position, Sink, partitions, rules};
use crate::command::Command;
use crate::key::Db;
use crate::shard::Shard;
use crate::wal::FeatureLevel;
use wire::{Args, Proto, Reply};

/// The most that one command may leave saved on a shard. It is logged as one atomic group.
const SAVED_BYTES_MAX: usize = 16 << 20;
/// An entry is split into rows of this size.
const CHUNK_BYTES: usize = 64 << 10;

const TOO_FAR_BEHIND: &[u8] = b"-ERR a sink has yet to read more than 16 MiB of a shard's keys, \
    which this command would lose; let its connector catch up, or run SINK DROP\r\n";
const NEEDS_UPGRADE: &[u8] = b"-UPGRADE a sink has yet to read keys that this command would lose, \
    and saving them needs feature level 6; let its connector catch up, or upgrade every node and \
    run `corewheel cluster finalize-upgrade`\r\n";

/// The row that describes a saved entry.
pub(super) struct Saved<'a> {
    pub(super) sequence: u64,
    /// The version of the definition at the time.
    version: u64,
    entry_bytes: usize,
    key: &'a [u8],
}

impl Saved<'_> {
    /// A sink that was created later must not get keys that were gone by then.
    pub(super) fn is_for(&self, sink: &Sink) -> bool {
        sink.id <= self.version && self.key.starts_with(&sink.prefix)
    }
}

/// A key that a sink lacks.
struct Unread {
    /// `None` if only an unfinished copy needs it.
    sequence: Option<u64>,
    key: Box<[u8]>,
    bytes: usize,
}

fn chunk_key(sequence: u64, index: u64) -> Vec<u8> {
    [&row_key(SAVED_ENTRY, sequence)[..], &index.to_be_bytes()].concat()
}

#[doc(hidden)]
impl Shard {
    /// The error reply for a flush or swap before which [`Shard::save_backlogs`] would have to save
    /// too much.
    pub fn backlog_refusal(
        &mut self,
        command: &Command,
        args: Args<'_>,
        selected: Db,
        now: u64,
    ) -> Option<&'static [u8]> {
        let (bytes_max, error) = if self.can_save_backlogs() {
            (SAVED_BYTES_MAX, TOO_FAR_BEHIND)
        } else {
            (0, NEEDS_UPGRADE)
        };
        let mut saved_bytes = 0;
        let mut added_bytes = 0;
        for db in self.replaced_sources(command, args, selected) {
            for id in partitions() {
                self.with_index(db, id, now, |partition| {
                    saved_bytes += partition
                        .saved_after(0)
                        .map(|saved| saved.entry_bytes)
                        .sum::<usize>();
                    added_bytes += partition
                        .unread(bytes_max)
                        .iter()
                        .map(|unread| unread.bytes)
                        .sum::<usize>();
                });
                if added_bytes > 0 && saved_bytes + added_bytes > bytes_max {
                    return Some(error);
                }
            }
        }
        None
    }

    /// Call it before a flush or swap, once [`Shard::backlog_refusal`] has accepted that.
    pub fn save_backlogs(&mut self, command: &Command, args: Args<'_>, selected: Db, now: u64) {
        if !self.can_save_backlogs() {
            return;
        }
        for db in self.replaced_sources(command, args, selected) {
            assert!(
                self.change_index.captured.is_empty(),
                "a flush cannot be rolled back, so no savepoint holds writes back"
            );
            self.without_access(|shard| {
                partitions().for_each(|id| {
                    shard.with_index(db, id, now, |partition| partition.save_backlog())
                })
            });
        }
    }

    fn can_save_backlogs(&self) -> bool {
        self.feature_level() >= FeatureLevel::V6
    }

    /// The namespaces with sinks whose keys a command replaces.
    fn replaced_sources(&self, command: &Command, args: Args<'_>, selected: Db) -> Vec<Db> {
        let sources = self
            .change_definitions()
            .iter()
            .filter(|(_, definition)| !definition.sinks.is_empty());
        sources
            .map(|(db, _)| *db)
            .filter(|db| rules::replaces(command, args, selected, *db))
            .collect()
    }
}

impl Partition<'_> {
    fn save_backlog(&mut self) {
        if !self.rows.exists() {
            return;
        }
        self.store_definition();
        for Unread { sequence, key, .. } in self.unread(usize::MAX) {
            let sequence = sequence.unwrap_or_else(|| self.tick());
            let mut entry = Vec::new();
            self.write_entry(self.shard.key(&key), Reply::new(&mut entry, Proto::Resp2));
            for (index, chunk) in (0..).zip(entry.chunks(CHUNK_BYTES)) {
                self.rows.set(&chunk_key(sequence, index), Some(chunk));
            }
            let mut row = Vec::new();
            put_numbers(&mut row, [self.definition.version, entry.len() as u64]);
            row.extend_from_slice(&key);
            self.rows.set(&row_key(SAVED_KEY, sequence), Some(&row));
        }
        self.discard_changes();
        self.note_event();
    }

    /// The keys that a sink lacks. The list ends once it exceeds `bytes_max`.
    fn unread(&self, bytes_max: usize) -> Vec<Unread> {
        let flushed_at = self.state.flushed_at;
        let changes = self
            .changes_after(flushed_at)
            .filter(|(_, key)| self.is_unsent(&self.shard.key(key)));
        let changes = changes.map(|(change, key)| (Some(change.sequence), Box::<[u8]>::from(key)));

        let is_copying = |sink: &Sink| {
            let acknowledged = self.progress(sink.id).acknowledged;
            !acknowledged.is_copied() || acknowledged.sequence < flushed_at
        };
        // Without an index, no sink has begun to read the partition, which may belong to another
        // group.
        let needs_scan = self.rows.exists() && self.definition.sinks.iter().any(is_copying);
        let mut position = Position::default();
        let buckets = std::iter::from_fn(|| {
            (needs_scan && !position.is_copied()).then(|| self.copy_next(&mut position))
        });
        let uncopied = buckets.flatten().filter(|key| {
            self.definition.sinks_of(key).any(is_copying) && !self.is_unsent(&self.shard.key(key))
        });

        let mut found = Vec::new();
        let mut total_bytes = 0;
        for (sequence, key) in changes.chain(uncopied.map(|key| (None, key))) {
            let hashed = self.shard.key(&key);
            let bytes = key.len()
                + self.shard.value_bytes(self.db, &hashed, self.now)
                + self.read_cost(&hashed);
            found.push(Unread {
                sequence,
                key,
                bytes,
            });
            total_bytes += bytes;
            if total_bytes > bytes_max {
                break;
            }
        }
        found
    }

    /// The saved entries after a sequence, in order.
    pub(super) fn saved_after(&self, sequence: u64) -> impl Iterator<Item = Saved<'_>> {
        let rows = self
            .rows
            .rows_from(&row_key(SAVED_KEY, sequence.saturating_add(1)));
        rows.take_while(|(name, _)| name[0] == SAVED_KEY)
            .filter_map(|(name, mut row)| {
                let [version, entry_bytes] = take_numbers(&mut row)?;
                Some(Saved {
                    sequence: number_of(name)?,
                    version,
                    entry_bytes: entry_bytes as usize,
                    key: row,
                })
            })
    }

    pub(super) fn count_saved_after(&self, sequence: u64) -> usize {
        self.rows
            .rows_from(&row_key(SAVED_KEY, sequence.saturating_add(1)))
            .len()
            - self.rows.rows_from(&[SAVED_KEY + 1]).len()
    }

    pub(super) fn write_saved(&self, saved: &Saved<'_>, out: &mut Vec<u8>) {
        let start = out.len();
        let chunks = self.rows.rows_from(&chunk_key(saved.sequence, 0));
        chunks
            .take(saved.entry_bytes.div_ceil(CHUNK_BYTES))
            .for_each(|(_, chunk)| out.extend_from_slice(chunk));
        assert_eq!(
            out.len() - start,
            saved.entry_bytes,
            "an entry's rows are written and removed together"
        );
    }

    /// Removes the oldest saved entries that no sink needs, and returns their number.
    pub(super) fn collect_saved(&mut self, count_max: usize) -> usize {
        let is_read = |saved: &Saved<'_>| {
            self.definition
                .sinks
                .iter()
                .all(|sink| !saved.is_for(sink) || self.progress(sink.id).stable >= saved.sequence)
        };
        let sequences = self
            .saved_after(0)
            .take_while(is_read)
            .map(|saved| saved.sequence);
        let Some((count, last)) = (1..=count_max).zip(sequences).last() else {
            return 0;
        };
        self.rows
            .delete_range(&[SAVED_KEY], &row_key(SAVED_KEY, last));
        self.rows
            .delete_range(&[SAVED_ENTRY], &chunk_key(last, u64::MAX));
        count
    }
}
