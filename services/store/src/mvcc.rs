//! One store's tables and all reads of them. [`crate::transaction`] makes the writes.

mod changes;
mod gaps;
mod old_keys;

pub(crate) use gaps::Gap;

use crate::codec::{put_numbers, take_number};
use crate::limits::SCAN_KEYS_MAX;
use crate::tree::{Row, Rows, Tree, hash_numbers};
use crate::{Error, KeyRange, Result};
use old_keys::{Direction, OldKeys};
use wire::ServerError;

/// The number of a transaction that changed versioned keys. An empty store is at revision 1.
pub type Revision = u64;

/// The memory charged for an empty store.
const STORE_OVERHEAD_BYTES: usize = 1024;
/// The size of a change without its key.
const CHANGE_OVERHEAD_BYTES: usize = 25;
/// The most changes that one compaction for lack of memory examines.
const TRIM_CHANGES_MAX: usize = 256;

/// A store's tables. Numbers in keys are big-endian. The discriminants are part of the snapshot
/// format.
#[derive(Clone, Copy)]
pub(crate) enum Table {
    /// Key to its current version.
    Current,
    /// Escaped key and the revision that replaced or deleted it, to the old version.
    History,
    /// Revision and sequence number to a [`Change`].
    Changes,
    /// Unversioned rows.
    Rows,
    /// Deadline ID to its time.
    Deadlines,
    /// Time and deadline ID.
    Schedule,
    /// The floor of a [`Gap`], to its other revisions.
    Gaps,
}

impl Table {
    pub(crate) const ALL: [Table; 7] = [
        Table::Current,
        Table::History,
        Table::Changes,
        Table::Rows,
        Table::Deadlines,
        Table::Schedule,
        Table::Gaps,
    ];
}

/// How much history automatic compaction keeps. History beyond either limit is discarded; zero
/// disables a limit.
/// Unless both are zero, history is also discarded when memory is short.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// The number of past revisions.
    pub revisions: u64,
    /// Their age.
    pub age_ms: u64,
}

/// One version of a key, borrowed from the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Entry<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The value.
    pub value: &'a [u8],
    /// The revision that created the key.
    pub create_revision: Revision,
    /// The revision that wrote this version.
    pub mod_revision: Revision,
    /// The number of revisions that wrote the key since its creation, starting at 1.
    pub version: u64,
    /// A number for the service's own use, such as a lease ID.
    pub tag: i64,
}

impl<'a> Entry<'a> {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(40 + self.value.len());
        put_numbers(
            &mut out,
            [
                self.create_revision,
                self.mod_revision,
                self.version,
                self.tag as u64,
            ],
        );
        out.extend_from_slice(self.value);
        out
    }

    pub(crate) fn decode((key, mut value): Row<'a>) -> Option<Entry<'a>> {
        let mut number = || take_number(&mut value);
        Some(Entry {
            key,
            create_revision: number()?,
            mod_revision: number()?,
            version: number()?,
            tag: number()? as i64,
            value,
        })
    }

    fn of(row: Row<'a>) -> Entry<'a> {
        Entry::decode(row).expect("rows are validated when loaded")
    }
}

/// What a revision did to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// Wrote a key that did not exist.
    Create,
    /// Replaced its value.
    Update,
    /// Deleted it.
    Delete,
}

impl ChangeKind {
    /// In the order of their stored numbers.
    pub(crate) const ALL: [ChangeKind; 3] =
        [ChangeKind::Create, ChangeKind::Update, ChangeKind::Delete];
}

/// A change to one key. [`Store::get_at`] gives the versions before and after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change<'a> {
    /// The revision.
    pub revision: Revision,
    /// The order of the change within the revision.
    pub sequence: u32,
    /// The revision's Unix time. Never decreases.
    pub time_ms: u64,
    /// The key.
    pub key: &'a [u8],
    /// The effect.
    pub kind: ChangeKind,
}

impl<'a> Change<'a> {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(11 + self.key.len());
        put_numbers(&mut out, [self.kind as u64, self.time_ms]);
        out.extend_from_slice(self.key);
        out
    }

    pub(crate) fn decode((position, mut key): Row<'a>) -> Option<Change<'a>> {
        let (revision, sequence) = position.split_first_chunk()?;
        Some(Change {
            revision: u64::from_be_bytes(*revision),
            sequence: u32::from_be_bytes(sequence.try_into().ok()?),
            kind: *ChangeKind::ALL.get(take_number(&mut key)? as usize)?,
            time_ms: take_number(&mut key)?,
            key,
        })
    }

    pub(crate) fn of(row: Row<'a>) -> Change<'a> {
        Change::decode(row).expect("rows are validated when loaded")
    }
}

/// A store's size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Current versioned keys.
    pub keys: usize,
    /// Changes in the history.
    pub changes: usize,
    /// Unversioned rows.
    pub rows: usize,
    /// Pending deadlines.
    pub deadlines: usize,
    /// Estimated memory.
    pub bytes: usize,
}

/// The state outside the tables.
#[derive(Clone, Copy, Default)]
pub(crate) struct Header {
    pub(crate) revision: Revision,
    pub(crate) compacted: Revision,
    /// The number of leading changes whose old versions have been freed.
    pub(crate) purged: u64,
    /// The time of the newest revision.
    pub(crate) time_ms: u64,
    pub(crate) retention: Retention,
}

impl Header {
    pub(crate) fn to_numbers(self) -> [u64; 6] {
        [
            self.revision,
            self.compacted,
            self.purged,
            self.time_ms,
            self.retention.revisions,
            self.retention.age_ms,
        ]
    }
}

/// Versioned keys with their history, unversioned rows, and deadlines. Cloning is O(1).
#[derive(Clone)]
pub struct Store {
    pub(crate) header: Header,
    pub(crate) tables: [Tree; Table::ALL.len()],
    /// The revision after which replay first found a transaction missing, until the store is
    /// raised. Not persisted.
    pub(crate) skipped_after: Option<Revision>,
}

impl Default for Store {
    fn default() -> Store {
        Store {
            header: Header {
                revision: 1,
                ..Header::default()
            },
            tables: Default::default(),
            skipped_after: None,
        }
    }
}

impl Store {
    pub(crate) fn table(&self, table: Table) -> &Tree {
        &self.tables[table as usize]
    }

    /// The newest revision. It advances with a transaction's first versioned write.
    pub fn revision(&self) -> Revision {
        self.header.revision
    }

    /// The oldest readable revision, or zero before the first compaction.
    pub fn compacted(&self) -> Revision {
        self.header.compacted
    }

    /// The automatic compaction policy.
    pub fn retention(&self) -> Retention {
        self.header.retention
    }

    /// The store's size. O(1).
    pub fn stats(&self) -> Stats {
        Stats {
            keys: self.table(Table::Current).len(),
            changes: self.table(Table::Changes).len(),
            rows: self.table(Table::Rows).len(),
            deadlines: self.table(Table::Deadlines).len(),
            bytes: STORE_OVERHEAD_BYTES + self.tables.iter().map(Tree::bytes).sum::<usize>(),
        }
    }

    /// A digest of all contents, independent of their layout in memory. O(1).
    pub fn digest(&self) -> u64 {
        let [others @ .., gaps] = self.tables.each_ref().map(Tree::digest);
        // An empty table's digest is zero, so a store without gaps has the digest that older
        // releases compute.
        hash_numbers([hash_numbers(self.header.to_numbers()), hash_numbers(others)]) ^ gaps
    }

    /// The current version of a key.
    pub fn get(&self, key: &[u8]) -> Option<Entry<'_>> {
        self.table(Table::Current).get(key).map(Entry::of)
    }

    /// The current keys in a range.
    pub fn range(&self, range: &KeyRange) -> impl DoubleEndedIterator<Item = Entry<'_>> + use<'_> {
        self.table(Table::Current).range(range).map(Entry::of)
    }

    /// The number of current keys in a range. O(log n).
    pub fn count(&self, range: &KeyRange) -> usize {
        self.table(Table::Current).range(range).len()
    }

    /// The current key at a position within a range. O(log n).
    pub fn nth(&self, range: &KeyRange, position: usize) -> Option<Entry<'_>> {
        self.table(Table::Current)
            .range(range)
            .nth(position)
            .map(Entry::of)
    }

    /// An estimate of the bytes that the current keys in a range and their values take, from a
    /// sample. A posting counts with its share of its block.
    pub fn stored_bytes(&self, range: &KeyRange) -> u64 {
        const SAMPLE_KEYS: usize = 32;
        let tree = self.table(Table::Current);
        let first = tree.rank(&range.start);
        let count = self.count(range);
        let sampled = count.min(SAMPLE_KEYS);
        let ranks = (0..sampled).map(|number| first + number * count / sampled);
        let bytes: f64 = ranks.map(|rank| tree.stored_bytes_at(rank)).sum();
        (bytes * count as f64 / sampled.max(1) as f64) as u64
    }

    /// Fails with `COMPACTED` or `FUTUREREV` unless `revision` can be read.
    pub fn check_revision(&self, revision: Revision) -> Result<()> {
        if revision > self.revision() {
            return Err(Error::new(
                "FUTUREREV",
                format!(
                    "revision {revision} is newer than the current revision {}",
                    self.revision()
                ),
            ));
        }
        if revision < self.compacted() {
            return Err(self.compacted_error());
        }
        self.gap_at(revision).map_or(Ok(()), |gap| Err(gap.error()))
    }

    pub(crate) fn compacted_error(&self) -> Error {
        let oldest = self.compacted();
        Error::new("COMPACTED", ServerError::Compacted { oldest }.message())
    }

    /// The version of a key at a retained revision.
    pub fn get_at<'a>(&'a self, key: &'a [u8], revision: Revision) -> Result<Option<Entry<'a>>> {
        self.check_revision(revision)?;
        let current = self.get(key).filter(|entry| entry.mod_revision <= revision);
        Ok(if current.is_some() || revision == self.revision() {
            current
        } else {
            self.old_version(key, revision)
        })
    }

    /// The version at `revision`, if it has since been replaced or deleted.
    pub(crate) fn old_version<'a>(
        &'a self,
        key: &'a [u8],
        revision: Revision,
    ) -> Option<Entry<'a>> {
        self.replaced_after(key, revision)
            .next()
            .filter(|entry| entry.mod_revision <= revision)
    }

    fn replaced_after<'a>(
        &'a self,
        key: &'a [u8],
        revision: Revision,
    ) -> impl Iterator<Item = Entry<'a>> {
        let start = history_key(key, revision.saturating_add(1));
        let rows = self.table(Table::History).iter_from(&start);
        rows.take_while(move |(found, _)| found.starts_with(&start[..start.len() - 8]))
            .map(move |(_, value)| Entry::of((key, value)))
    }

    /// The retained versions of a key that were written at or after revision `from`, oldest first.
    pub fn versions<'a>(
        &'a self,
        key: &'a [u8],
        from: Revision,
    ) -> impl Iterator<Item = Entry<'a>> {
        self.replaced_after(key, from.max(self.compacted()))
            .chain(self.get(key))
            .filter(move |entry| entry.mod_revision >= from)
    }

    /// Visits a range at a retained revision in key order, until `visit` returns `false`. Keys that
    /// exist only at other revisions are visited with `None`, so that the caller can bound the
    /// work. Those that were deleted before the revision may be left out.
    pub fn scan_at(
        &self,
        range: &KeyRange,
        revision: Revision,
        mut visit: impl FnMut(&[u8], Option<Entry<'_>>) -> bool,
    ) -> Result<()> {
        self.check_revision(revision)?;
        if let Some(key) = range.as_key() {
            visit(key, self.get_at(key, revision)?);
            return Ok(());
        }
        let current = self.range(range);
        self.merge_history(current, range, Direction::Ascending, revision, visit);
        Ok(())
    }

    /// Like [`Store::scan_at`], in descending order.
    pub fn scan_back_at(
        &self,
        range: &KeyRange,
        revision: Revision,
        visit: impl FnMut(&[u8], Option<Entry<'_>>) -> bool,
    ) -> Result<()> {
        self.check_revision(revision)?;
        let current = self.range(range).rev();
        self.merge_history(current, range, Direction::Descending, revision, visit);
        Ok(())
    }

    /// Merges the current keys of a range with those in the history.
    fn merge_history<'a>(
        &self,
        current: impl Iterator<Item = Entry<'a>>,
        range: &KeyRange,
        direction: Direction,
        revision: Revision,
        mut visit: impl FnMut(&[u8], Option<Entry<'_>>) -> bool,
    ) {
        let mut current = current.peekable();
        let mut old_keys = OldKeys::new(self, range, revision, direction);
        let mut old_key = old_keys.next(None);
        loop {
            let entry = current.next_if(|entry| {
                old_key
                    .as_deref()
                    .is_none_or(|old| !direction.is_after(entry.key, old))
            });
            let Some(key) = entry.map(|entry| entry.key).or(old_key.as_deref()) else {
                return;
            };
            let has_history = old_key.as_deref() == Some(key);
            let entry = entry.filter(|entry| entry.mod_revision <= revision);
            if !visit(
                key,
                if entry.is_none() && has_history {
                    self.old_version(key, revision)
                } else {
                    entry
                },
            ) {
                return;
            }
            if has_history {
                old_key = old_keys.next(Some(key));
            }
        }
    }

    /// Counts a range at a retained revision by undoing the later changes. `None` if a scan is
    /// cheaper or there are too many.
    pub(crate) fn count_by_changes(&self, range: &KeyRange, revision: Revision) -> Option<usize> {
        let count = self.count(range);
        let changes = self.changes(revision.saturating_add(1)).ok()?;
        (changes.len() <= SCAN_KEYS_MAX.min(count)).then(|| {
            changes
                .rev()
                .filter(|change| range.contains(change.key))
                .fold(count, |count, change| match change.kind {
                    ChangeKind::Create => count.saturating_sub(1),
                    ChangeKind::Update => count,
                    ChangeKind::Delete => count + 1,
                })
        })
    }

    /// The changes of finished transactions from revision `from` on, in order.
    pub fn changes(
        &self,
        from: Revision,
    ) -> Result<impl DoubleEndedIterator<Item = Change<'_>> + ExactSizeIterator> {
        if from < self.compacted() {
            return Err(self.compacted_error());
        }
        Ok(self
            .table(Table::Changes)
            .iter_from(&from.to_be_bytes())
            .map(Change::of))
    }

    /// The newest revision made at or before a Unix time. It may have been compacted.
    pub fn revision_at(&self, time_ms: u64) -> Revision {
        let changes = self.table(Table::Changes);
        let change = |rank| changes.iter().nth(rank).map(Change::of);
        let mut low = 0;
        let mut high = changes.len();
        while low < high {
            let middle = low.midpoint(high);
            if change(middle).is_some_and(|change| change.time_ms <= time_ms) {
                low = middle + 1
            } else {
                high = middle
            }
        }
        change(low).map_or(self.revision(), |later| later.revision - 1)
    }

    /// An unversioned row.
    pub fn row(&self, key: &[u8]) -> Option<&[u8]> {
        self.table(Table::Rows).get(key).map(|(_, value)| value)
    }

    /// The unversioned rows in a range.
    pub fn rows(&self, range: &KeyRange) -> Rows<'_> {
        self.table(Table::Rows).range(range)
    }

    /// The Unix time in milliseconds at which a deadline fires.
    pub fn deadline(&self, id: &[u8]) -> Option<u64> {
        Some(u64::from_be_bytes(
            *self.table(Table::Deadlines).get(id)?.1.first_chunk()?,
        ))
    }

    /// The time and ID of the earliest deadline at or after a key of [`Table::Schedule`].
    pub(crate) fn first_deadline_from(&self, position: &[u8]) -> Option<(u64, &[u8])> {
        let (time, id) = self
            .table(Table::Schedule)
            .iter_from(position)
            .next()?
            .0
            .split_first_chunk()?;
        Some((u64::from_be_bytes(*time), id))
    }

    /// Whether compacted history still occupies memory.
    pub(crate) fn has_garbage(&self) -> bool {
        let revision = |rank| {
            self.table(Table::Changes)
                .iter()
                .nth(rank)
                .map_or(Revision::MAX, |row| Change::of(row).revision)
        };
        revision(0) < self.compacted() || revision(self.header.purged as usize) <= self.compacted()
    }

    /// The memory of the history, or zero if the retention policy keeps all of it.
    pub(crate) fn compactable_bytes(&self) -> usize {
        if self.retention() == Retention::default() {
            0
        } else {
            self.history_bytes()
        }
    }

    pub(crate) fn history_bytes(&self) -> usize {
        self.table(Table::History).bytes() + self.table(Table::Changes).bytes()
    }

    /// The revision to compact to in order to free about `bytes`, or less if that takes many
    /// changes.
    pub(crate) fn revision_that_frees(&self, bytes: usize) -> Revision {
        let mut freed = 0;
        let changes = self
            .table(Table::Changes)
            .iter()
            .skip(self.header.purged as usize)
            .map(Change::of);
        for (index, change) in changes.enumerate() {
            let replaced = self
                .table(Table::History)
                .get(&history_key(change.key, change.revision));
            freed += CHANGE_OVERHEAD_BYTES
                + change.key.len()
                + replaced.map_or(0, |(key, value)| key.len() + value.len());
            if freed >= bytes || index == TRIM_CHANGES_MAX {
                return change.revision;
            }
        }
        self.revision()
    }

    /// When compaction next has work. History may exceed its retention by a sixteenth, so that the
    /// work is batched.
    pub(crate) fn compaction_due(&self) -> Option<u64> {
        let Retention { revisions, age_ms } = self.retention();
        let with_slack = |limit: u64| limit.saturating_add(limit / 16);
        if self.has_garbage()
            || (revisions > 0 && self.revision_before(with_slack(revisions)) > self.compacted())
        {
            return Some(0);
        }
        if age_ms == 0 {
            return None;
        }
        Some(
            self.changes(self.compacted() + 1)
                .ok()?
                .next()?
                .time_ms
                .saturating_add(with_slack(age_ms)),
        )
    }

    /// The oldest revision that the retention policy keeps.
    pub(crate) fn oldest_to_keep(&self, now: u64) -> Revision {
        let Retention { revisions, age_ms } = self.retention();
        let by_count = if revisions > 0 {
            self.revision_before(revisions)
        } else {
            0
        };
        by_count.max(if age_ms > 0 {
            self.revision_at(now.saturating_sub(age_ms))
        } else {
            0
        })
    }
}

/// A key of [`Table::Changes`].
pub(crate) fn change_position(revision: Revision, sequence: u32) -> [u8; 12] {
    let [_, _, _, _, position @ ..] =
        (u128::from(revision) << 32 | u128::from(sequence)).to_be_bytes();
    position
}

/// Orders by key, then revision: a zero byte in the key becomes `00 01`, and `00 00` ends the key.
pub(crate) fn history_key(key: &[u8], replaced_at: Revision) -> Vec<u8> {
    let mut out = Vec::with_capacity(key.len() + 20);
    for part in key.split(|byte| *byte == 0) {
        out.extend_from_slice(part);
        out.extend_from_slice(&[0, 1]);
    }
    out.pop();
    out.push(0);
    out.extend_from_slice(&replaced_at.to_be_bytes());
    out
}

fn unescape(history_key: &[u8]) -> Vec<u8> {
    let mut bytes = history_key.iter().copied();
    std::iter::from_fn(|| {
        bytes
            .next()
            .filter(|byte| *byte != 0 || bytes.next() == Some(1))
    })
    .collect()
}
