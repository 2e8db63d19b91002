//! What committed serializable transactions have read and written, for as long as a concurrent one
//! may still commit.
//!
//! This is unlogged and bounded. For the times that it no longer covers, it answers that it does
//! not know, and [validation](crate::validation) then assumes the worst.

use super::Ranges;
use crate::layout::TransactionId;
use crate::timeline::{Timestamp, is_timestamp};
use std::collections::BTreeMap;

/// A timestamp or, in a database with one store, a revision. A snapshot sees the commits whose
/// times are not above its own.
pub(crate) type Time = u64;

/// The time of a commit in one phase, from its validation until it becomes visible.
pub(super) const UNTIL_APPLIED: Time = Time::MAX;
/// Of each list, in about 40,000 short transactions.
const BYTES_MAX: usize = 16 << 20;
/// A memory limit lowers [`BYTES_MAX`] no further than this.
const BYTES_MIN: usize = 256 << 10;
/// The two lists take at most a quarter as much as the locks may.
const CACHE_SHARE_DIVISOR: usize = 8;
/// Estimated memory of an entry beside its ranges.
const ENTRY_BYTES: usize = 96;

#[derive(Default)]
pub(crate) struct Footprints {
    /// What each transaction has read. A writer is listed at its commit, and a read-only
    /// transaction at its snapshot.
    readers: List<()>,
    /// What each pivot has written, at its commit, with the time of its earliest overwriter.
    pivots: List<Time>,
    /// The first commit timestamp of this epoch. An earlier leader's readers are all below it.
    first_timestamp: Option<Timestamp>,
}

#[derive(Default)]
struct List<T> {
    entries: BTreeMap<(Time, TransactionId), (Ranges, T)>,
    /// Entries up to this time may be missing.
    floor: Time,
    bytes: usize,
}

impl Footprints {
    pub(crate) fn add_reader(&mut self, id: TransactionId, time: Time, reads: Ranges) {
        self.readers.insert(id, time, reads, ());
    }

    pub(crate) fn add_pivot(
        &mut self,
        id: TransactionId,
        time: Time,
        writes: Ranges,
        overwritten_at: Time,
    ) {
        self.pivots.insert(id, time, writes, overwritten_at);
    }

    /// Whether a transaction other than `id`, listed at `since` or later, may have read any of
    /// these keys.
    pub(crate) fn may_have_reader(&self, id: TransactionId, keys: &Ranges, since: Time) -> bool {
        let is_in_this_epoch =
            !is_timestamp(since) || self.first_timestamp.is_some_and(|first| first <= since);
        if !is_in_this_epoch || since <= self.readers.floor {
            return true;
        }
        let mut readers = self.readers.since(since, id);
        readers.any(|(reads, ())| reads.overlaps(keys))
    }

    /// Whether [`Footprints::pivots_hidden_from`] is complete for a snapshot.
    pub(crate) fn knows_pivots_after(&self, snapshot: Time) -> bool {
        self.pivots.floor <= snapshot
    }

    /// The writes of the pivots other than `id` that a snapshot does not see, each with the time of
    /// its earliest overwriter.
    pub(crate) fn pivots_hidden_from(
        &self,
        id: TransactionId,
        snapshot: Time,
    ) -> impl Iterator<Item = &(Ranges, Time)> {
        self.pivots.since(snapshot.saturating_add(1), id)
    }

    pub(crate) fn needs_commit_timestamp(&self) -> bool {
        self.first_timestamp.is_none()
    }

    /// `timestamp` must have been issued after its transaction entered this epoch's lock table.
    pub(crate) fn note_commit_timestamp(&mut self, timestamp: Timestamp) {
        self.first_timestamp.get_or_insert(timestamp);
    }

    /// Gives a commit in one phase its time. If it has failed after its validation, its entries
    /// stay like any others, which can only add conflicts.
    pub(crate) fn note_end(&mut self, id: TransactionId, time: Time) {
        self.readers.reschedule(id, time);
        self.pivots.reschedule(id, time);
    }

    /// For a commit that an earlier leader has validated.
    pub(crate) fn note_unknown_commit(&mut self, time: Time) {
        self.note_unknown_readers(time);
        self.pivots.floor = self.pivots.floor.max(time);
    }

    pub(crate) fn note_unknown_readers(&mut self, through: Time) {
        self.readers.floor = self.readers.floor.max(through);
    }

    /// Drops what is over the budget, and what no snapshot from `oldest_snapshot` on can meet.
    pub(crate) fn trim(&mut self, oldest_snapshot: Time, cache_bytes_max: usize) {
        let bytes_max = (cache_bytes_max / CACHE_SHARE_DIVISOR).clamp(BYTES_MIN, BYTES_MAX);
        self.readers.trim(oldest_snapshot, bytes_max);
        self.pivots.trim(oldest_snapshot, bytes_max);
    }
}

impl<T> List<T> {
    /// A repeated request replaces its entry.
    fn insert(&mut self, id: TransactionId, time: Time, ranges: Ranges, value: T) {
        if ranges.is_empty() {
            return;
        }
        self.bytes += ENTRY_BYTES + ranges.bytes();
        if let Some((old, _)) = self.entries.insert((time, id), (ranges, value)) {
            self.bytes -= ENTRY_BYTES + old.bytes();
        }
    }

    fn since(&self, time: Time, except: TransactionId) -> impl Iterator<Item = &(Ranges, T)> {
        let lowest_id = TransactionId {
            client: 0,
            number: 0,
        };
        let entries = self.entries.range((time, lowest_id)..);
        entries.filter_map(move |((_, id), entry)| (*id != except).then_some(entry))
    }

    fn reschedule(&mut self, id: TransactionId, time: Time) {
        if let Some(entry) = self.entries.remove(&(UNTIL_APPLIED, id)) {
            self.entries.insert((time, id), entry);
        }
    }

    fn trim(&mut self, oldest_snapshot: Time, bytes_max: usize) {
        while let Some(oldest) = self.entries.first_entry() {
            let (time, _) = *oldest.key();
            let is_needed = time > oldest_snapshot && self.bytes <= bytes_max;
            // No floor can stand for a time that is not known yet. There are few such entries.
            if is_needed || time == UNTIL_APPLIED {
                return;
            }
            let (ranges, _) = oldest.remove();
            self.bytes -= ENTRY_BYTES + ranges.bytes();
            self.floor = self.floor.max(time);
        }
    }
}
