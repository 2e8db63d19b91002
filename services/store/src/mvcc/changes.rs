//! Finds the changes of a key range without scanning the whole history, and adds deletions to an
//! existing revision.

use crate::limits::SCAN_KEYS_MAX;
use crate::mvcc::{Table, change_position, history_key};
use crate::transaction::{Op, Transaction};
use crate::tree::Row;
use crate::{Change, ChangeKind, Context, Entry, KeyRange, Revision, Store};

/// The sequence number of a revision's first deferred change. No transaction has this many changes.
const DEFERRED_SEQUENCE_MIN: u32 = 1 << 28;

/// Looking up a version costs about as much as scanning this many changes.
const CHANGES_PER_VERSION: usize = 8;

impl Change<'_> {
    /// Whether it comes from [`Context::delete_at`]. Such changes follow the others of their
    /// revision, in key order.
    pub fn is_deferred(&self) -> bool {
        self.sequence >= DEFERRED_SEQUENCE_MIN
    }
}

impl Store {
    /// Sorted revisions that include all those from `from` on that changed a key in `range`. `None`
    /// if scanning the changes is cheaper.
    pub fn revisions_of(&self, range: &KeyRange, from: Revision) -> Option<Vec<Revision>> {
        let versions_max = SCAN_KEYS_MAX.min(self.changes(from).ok()?.len() / CHANGES_PER_VERSION);
        if versions_max == 0 {
            return None;
        }
        let old = KeyRange {
            start: history_key(&range.start, 0),
            end: range.end.as_deref().map(|end| history_key(end, 0)),
        };
        let current = self.table(Table::Current).range(range);
        let old = self.table(Table::History).range(&old);
        if current.len() + old.len() > versions_max {
            return None;
        }
        let replaced = old
            .clone()
            .filter_map(|(key, _)| key.last_chunk().copied().map(Revision::from_be_bytes));
        let written = current
            .chain(old)
            .filter_map(Entry::decode)
            .map(|entry| entry.mod_revision);
        // If `from` is the oldest retained revision, the versions that it replaced may be gone.
        let mut revisions: Vec<Revision> = replaced
            .chain(written)
            .filter(|revision| *revision > from)
            .chain([from])
            .collect();
        revisions.sort_unstable();
        revisions.dedup();
        Some(revisions)
    }

    /// The revisions after `revision` that wrote or deleted a key, in order. Some are repeated.
    pub fn changes_of<'a>(
        &'a self,
        key: &'a [u8],
        revision: Revision,
    ) -> impl Iterator<Item = Revision> {
        let old = KeyRange {
            start: history_key(key, revision.saturating_add(1)),
            end: Some(history_key(key, Revision::MAX)),
        };
        let lifetime = |row: Row<'_>| {
            Some([
                Entry::decode(row)?.mod_revision,
                Revision::from_be_bytes(*row.0.last_chunk()?),
            ])
        };
        let old = self
            .table(Table::History)
            .range(&old)
            .filter_map(lifetime)
            .flatten();
        old.chain(self.get(key).map(|entry| entry.mod_revision))
            .filter(move |changed| *changed > revision)
    }

    /// The deferred changes of a revision in `range`. Finding the first is O(log² n).
    pub fn deferred_changes<'a>(
        &'a self,
        revision: Revision,
        range: &'a KeyRange,
    ) -> impl Iterator<Item = Change<'a>> {
        let rows = self
            .table(Table::Changes)
            .range(&positions(revision, DEFERRED_SEQUENCE_MIN));
        let mut low = 0;
        let mut high = rows.len();
        while low < high {
            let middle = low.midpoint(high);
            if rows
                .clone()
                .nth(middle)
                .is_some_and(|row| *Change::of(row).key < *range.start)
            {
                low = middle + 1
            } else {
                high = middle
            }
        }
        rows.skip(low)
            .map(Change::of)
            .take_while(|change| range.contains(change.key))
    }
}

impl Context<'_> {
    /// Deletes a key as part of an existing revision, so that a large delete can be spread over
    /// many transactions.
    ///
    /// The key must not have been written since before `revision`, and a revision's keys must be
    /// given in order. The first call must be in the transaction that creates the revision. Until
    /// the last one, the service must hide the remaining keys and hold back watchers.
    pub fn delete_at(&mut self, key: &[u8], revision: Revision) {
        self.apply(Op::DeleteAt {
            key,
            revision,
            now: self.now,
        });
    }
}

impl Transaction<'_> {
    pub(crate) fn delete_at(&mut self, key: &[u8], revision: Revision, now: u64) {
        let Some(old) = self.set(Table::Current, key.to_vec(), None).map(Vec::from) else {
            return;
        };
        if !(self.store.compacted()..=self.store.revision()).contains(&revision) {
            return;
        }
        let last = self
            .store
            .table(Table::Changes)
            .range(&positions(revision, 0))
            .next_back()
            .map(Change::of);
        let (sequence, time_ms) = last.map_or((0, self.store.header.time_ms.max(now)), |last| {
            (last.sequence.saturating_add(1), last.time_ms)
        });
        let change = Change {
            revision,
            sequence: sequence.max(DEFERRED_SEQUENCE_MIN),
            time_ms,
            key,
            kind: ChangeKind::Delete,
        };
        self.set(
            Table::Changes,
            positions(revision, change.sequence).start,
            Some(&change.encode()),
        );
        self.set(Table::History, history_key(key, revision), Some(&old));
    }
}

/// The keys in the table of changes for one revision, from a sequence number on.
fn positions(revision: Revision, sequence: u32) -> KeyRange {
    KeyRange {
        start: change_position(revision, sequence).into(),
        ..KeyRange::prefix(&revision.to_be_bytes())
    }
}
