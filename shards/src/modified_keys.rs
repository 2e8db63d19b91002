//! Records key changes that blocked clients, `WATCH` and client tracking must see before the next
//! command runs.
//!
//! When there are no observers, nothing is recorded and each operation costs one extra branch.
//! Overwriting a value or expiry time with an identical one counts as a change; reading a key does
//! not.

use crate::key::Db;
use crate::storage::record::Record;

/// The kind of event recorded for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The key was created, or its value or expiry time changed.
    Written,
    /// A command deleted the key.
    Removed,
    /// The key expired.
    Expired,
    /// Some fields of a hash expired and others remain.
    FieldsExpired,
    /// The last fields of a hash expired, which deleted the key.
    Withered,
    /// The key was evicted.
    Evicted,
    /// The key is new; the event for the write follows. Recorded only if enabled by
    /// [`crate::Shard::note_news`].
    Made,
    /// A consumer was added to a stream's group. This does not count as a modification.
    Joined,
    /// A stream's groups or metadata changed but its entries did not. As in Redis, `WATCH` and
    /// client tracking ignore this.
    Kept,
    /// Adding an entry trimmed a stream. Follows a [`Fate::Written`] event.
    Trimmed,
    /// A command deleted hash fields by setting an expiry time in the past. Follows the key's write
    /// or removal event.
    FieldsEnded,
    /// A read found no key. Recorded only if enabled, like [`Fate::Made`].
    Missed,
}

/// One recorded event. Events are reported in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Touch<'a> {
    /// An event on one key.
    Key(Db, &'a [u8], Fate),
    /// A database was flushed or swapped.
    Database(Db),
}

/// A reusable buffer of the events recorded since it was last drained.
#[derive(Debug, Default)]
pub struct ModifiedKeys {
    /// Each event and the end offset of its key in `keys`. A key starts where the previous one
    /// ends.
    marks: Vec<(Db, Option<Fate>, usize)>,
    keys: Vec<u8>,
    /// Number of events already processed for keyspace notifications.
    notified: usize,
    /// The ranks of the first events; see [`crate::Shard::rank_touched`].
    ranks: Vec<Rank>,
    /// The number of events that a rollback leaves; see [`crate::Shard::keep_touched`].
    kept: usize,
}

/// The database, key and name of a hash field.
pub type ExpiredField = (Db, Box<[u8]>, Box<[u8]>);

/// Orders the events that one transaction causes on several shards: by command, then by the key's
/// position in it.
pub type Rank = (u64, u32);

/// The key buffer capacity retained between commands.
const RETAINED_KEY_BYTES_MAX: usize = 64 * 1024;

/// The hit and miss counters saved by [`crate::Shard::pause_lookup_counts`].
#[must_use]
#[derive(Debug)]
pub struct LookupCounts {
    pub(crate) hits: u64,
    pub(crate) misses: u64,
    pub(crate) records_misses: bool,
}

impl ModifiedKeys {
    /// The events, in order.
    pub fn iter(&self) -> impl Iterator<Item = Touch<'_>> {
        self.iter_from(0)
    }

    /// Each event with its rank. Unranked events sort last.
    pub fn ranked(&self) -> impl Iterator<Item = (Touch<'_>, Rank)> {
        self.iter().zip(
            self.ranks
                .iter()
                .copied()
                .chain(std::iter::repeat((u64::MAX, 0))),
        )
    }

    fn iter_from(&self, index: usize) -> impl Iterator<Item = Touch<'_>> {
        let first = index
            .checked_sub(1)
            .map_or(0, |before| self.marks[before].2);
        let marks = &self.marks[index..];
        let starts = std::iter::once(first).chain(marks.iter().map(|(.., end)| *end));
        starts
            .zip(marks)
            .map(|(start, (db, fate, end))| match fate {
                Some(fate) => Touch::Key(*db, &self.keys[start..*end], *fate),
                None => Touch::Database(*db),
            })
    }

    /// Whether there are no events.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.marks.is_empty()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.keys.len() + size_of_val(&*self.marks)
    }

    pub(crate) fn clear(&mut self) {
        if self.bytes() > RETAINED_KEY_BYTES_MAX {
            *self = ModifiedKeys::default();
        }
        self.marks.clear();
        self.keys.clear();
        self.notified = 0;
        self.kept = 0;
    }

    pub(crate) fn keep(&mut self) {
        self.kept = self.marks.len();
    }

    /// Removes and returns the events since [`ModifiedKeys::keep`].
    pub(crate) fn take_unkept(&mut self) -> ModifiedKeys {
        let kept_key_bytes = self.marks[..self.kept].last().map_or(0, |(.., end)| *end);
        let unkept = self.marks.drain(self.kept..);
        let marks = unkept.map(|(db, fate, end)| (db, fate, end - kept_key_bytes));
        let taken = ModifiedKeys {
            marks: marks.collect(),
            keys: self.keys.split_off(kept_key_bytes),
            ..ModifiedKeys::default()
        };
        self.ranks.truncate(self.kept);
        self.notified = self.notified.min(self.kept);
        taken
    }

    pub(crate) fn note(&mut self, db: Db, key: &[u8], fate: Option<Fate>) {
        self.keys.extend_from_slice(key);
        self.marks.push((db, fate, self.keys.len()));
    }

    /// Takes over the memory of a buffer that has been read, if this one is empty.
    pub(crate) fn recycle(&mut self, mut used: ModifiedKeys) {
        if self.is_empty() && used.keys.capacity() <= RETAINED_KEY_BYTES_MAX {
            used.marks.clear();
            used.keys.clear();
            used.ranks.clear();
            used.notified = 0;
            used.kept = 0;
            *self = used;
        }
    }

    /// The events since the last call. They remain in the buffer.
    #[inline]
    pub(crate) fn iter_new(&mut self) -> impl Iterator<Item = Touch<'_>> {
        let from = std::mem::replace(&mut self.notified, self.marks.len());
        self.iter_from(from)
    }

    /// Ranks the events recorded since the last call.
    pub(crate) fn rank_new(&mut self, rank: impl FnMut(Touch<'_>) -> Rank) {
        let mut ranks = std::mem::take(&mut self.ranks);
        ranks.extend(self.iter_from(ranks.len()).map(rank));
        self.ranks = ranks;
    }
}

impl Fate {
    /// The event for an expired record.
    pub(crate) fn of_expired(record: Record<'_>) -> Fate {
        if record.ends_at() == record.deadline() {
            Fate::Expired
        } else {
            Fate::Withered
        }
    }
}

#[cfg(test)]
mod tests;
