//! Applies operations to a store, with an undo log. Live commands and WAL replay share this code.
//!
//! A transaction's effects are encoded as `base revision | time | operation...`.

use crate::codec::{put_bytes, put_numbers, take_bytes, take_number};
use crate::limits::{KEY_BYTES_MAX, ROW_KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::mvcc::{Header, Table, history_key};
use crate::{Change, ChangeKind, Entry, Retention, Revision, Store};
use std::collections::BTreeMap;

/// A logged operation. Each is valid in any state.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Op<'a> {
    Put {
        key: &'a [u8],
        value: &'a [u8],
        tag: i64,
    },
    Delete(&'a [u8]),
    PutRow(&'a [u8], &'a [u8]),
    DeleteRow(&'a [u8]),
    SetDeadline(&'a [u8], u64),
    ClearDeadline(&'a [u8]),
    Compact(Revision),
    /// Frees about this many bytes of compacted history. It is logged so that replicas hold identical rows.
    Purge(u64),
    SetRetention(Retention),
    Destroy,
    /// Removes the change at this position and the version that it replaced. Needs [`crate::FeatureLevel::V4`].
    Forget(&'a [u8]),
    /// Later versioned writes of the transaction get the next revision.
    EndRevision,
    /// See [`crate::Context::delete_at`].
    DeleteAt {
        key: &'a [u8],
        revision: Revision,
        now: u64,
    },
}

impl<'a> Op<'a> {
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        let mut put = |code: u8, strings: &[&[u8]], numbers: &[u64]| {
            out.push(code);
            strings.iter().for_each(|string| put_bytes(out, string));
            numbers.iter().for_each(|number| put_numbers(out, [*number]));
        };
        match self {
            Op::Put { key, value, tag } => put(1, &[key, value], &[tag as u64]),
            Op::Delete(key) => put(2, &[key], &[]),
            Op::PutRow(key, value) => put(3, &[key, value], &[]),
            Op::DeleteRow(key) => put(4, &[key], &[]),
            Op::SetDeadline(id, at) => put(5, &[id], &[at]),
            Op::ClearDeadline(id) => put(6, &[id], &[]),
            Op::Compact(revision) => put(7, &[], &[revision]),
            Op::Purge(bytes) => put(8, &[], &[bytes]),
            Op::SetRetention(retention) => put(9, &[], &[retention.revisions, retention.age_ms]),
            Op::Destroy => put(10, &[], &[]),
            Op::Forget(position) => put(32, &[position], &[]),
            Op::EndRevision => put(11, &[], &[]),
            Op::DeleteAt { key, revision, now } => put(20, &[key], &[revision, now]),
        }
    }

    fn decode(input: &mut &'a [u8]) -> Option<Op<'a>> {
        Some(match input.split_off_first()? {
            1 => {
                let (key, value) = (take_bytes(input, KEY_BYTES_MAX)?, take_bytes(input, VALUE_BYTES_MAX)?);
                Op::Put { key, value, tag: take_number(input)? as i64 }
            }
            2 => Op::Delete(take_bytes(input, KEY_BYTES_MAX)?),
            3 => Op::PutRow(take_bytes(input, ROW_KEY_BYTES_MAX)?, take_bytes(input, VALUE_BYTES_MAX)?),
            4 => Op::DeleteRow(take_bytes(input, ROW_KEY_BYTES_MAX)?),
            5 => Op::SetDeadline(take_bytes(input, ROW_KEY_BYTES_MAX)?, take_number(input)?),
            6 => Op::ClearDeadline(take_bytes(input, ROW_KEY_BYTES_MAX)?),
            7 => Op::Compact(take_number(input)?),
            8 => Op::Purge(take_number(input)?),
            9 => Op::SetRetention(Retention { revisions: take_number(input)?, age_ms: take_number(input)? }),
            10 => Op::Destroy,
            11 => Op::EndRevision,
            20 => Op::DeleteAt { key: take_bytes(input, KEY_BYTES_MAX)?, revision: take_number(input)?, now: take_number(input)? },
            32 => Op::Forget(take_bytes(input, KEY_BYTES_MAX)?),
            _ => return None,
        })
    }
}

/// Applies logged effects. Returns whether they destroy the store, or `None`, having changed nothing, if they are malformed.
pub(crate) fn replay(store: &mut Store, mut effects: &[u8]) -> Option<bool> {
    let base = take_number(&mut effects).filter(|base| *base < i64::MAX as u64)?;
    let time_ms = take_number(&mut effects)?;
    let mut ops = Vec::new();
    while !effects.is_empty() {
        ops.push(Op::decode(&mut effects)?);
    }
    // If `repair` discarded earlier entries, the later revisions keep their numbers.
    store.header.revision = store.header.revision.max(base);
    let mut transaction = Transaction::begin(store);
    ops.iter().for_each(|op| transaction.apply(*op));
    transaction.commit(time_ms);
    Some(ops.contains(&Op::Destroy))
}

/// Writes in progress. The caller must commit or roll back.
pub(crate) struct Transaction<'a> {
    pub(crate) store: &'a mut Store,
    /// The header before the first write.
    pub(crate) base: Header,
    undo: Vec<(Table, Vec<u8>, Option<Vec<u8>>)>,
    /// Several writes to one versioned key make one change.
    written: BTreeMap<Vec<u8>, Written>,
    /// The writes of the transaction's earlier revisions.
    ended: Vec<BTreeMap<Vec<u8>, Written>>,
    /// The earliest time for which a deadline was set.
    pub(crate) deadline_min: u64,
}

struct Written {
    sequence: u32,
    existed: bool,
    exists: bool,
}

/// The minimum cost of purging a change, which bounds the number of small changes in a slice.
const PURGE_COST_BYTES: usize = 1024;

impl<'a> Transaction<'a> {
    pub(crate) fn begin(store: &'a mut Store) -> Transaction<'a> {
        Transaction { base: store.header, store, undo: Vec::new(), written: BTreeMap::new(), ended: Vec::new(), deadline_min: u64::MAX }
    }

    pub(crate) fn next_revision(&self) -> Revision {
        self.base.revision + 1 + self.ended.len() as u64
    }

    pub(crate) fn apply(&mut self, op: Op<'_>) {
        match op {
            Op::Put { key, value, tag } => self.put(key, value, tag),
            Op::Delete(key) => self.write_version(key, None),
            Op::DeleteAt { key, revision, now } => self.delete_at(key, revision, now),
            Op::PutRow(key, value) => _ = self.set(Table::Rows, key.to_vec(), Some(value)),
            Op::DeleteRow(key) => _ = self.set(Table::Rows, key.to_vec(), None),
            Op::SetDeadline(id, at) => {
                self.deadline_min = self.deadline_min.min(at);
                self.schedule(id, Some(&at.to_be_bytes()));
            }
            Op::ClearDeadline(id) => self.schedule(id, None),
            Op::Compact(revision) => self.store.header.compacted = revision.min(self.base.revision).max(self.store.compacted()),
            Op::Purge(bytes) => self.purge(bytes as usize),
            Op::Forget(position) => self.forget(position),
            Op::SetRetention(retention) => self.store.header.retention = retention,
            Op::EndRevision if !self.written.is_empty() => self.ended.push(std::mem::take(&mut self.written)),
            Op::EndRevision | Op::Destroy => {}
        }
    }

    fn put(&mut self, key: &[u8], value: &[u8], tag: i64) {
        let revision = self.next_revision();
        let before = if self.written.contains_key(key) { self.store.old_version(key, revision - 1) } else { self.store.get(key) };
        let (create_revision, version) = before.map_or((revision, 1), |before| (before.create_revision, before.version + 1));
        self.write_version(key, Some(&Entry { key, value, create_revision, mod_revision: revision, version, tag }.encode()));
    }

    fn write_version(&mut self, key: &[u8], version: Option<&[u8]>) {
        let revision = self.next_revision();
        self.store.header.revision = revision;
        let old = self.store.tables[Table::Current as usize].set(key, version);
        if let Some(written) = self.written.get_mut(key) {
            written.exists = version.is_some();
            return;
        }
        let written = Written { sequence: self.written.len() as u32, existed: old.is_some(), exists: version.is_some() };
        self.written.insert(key.to_vec(), written);
        if let Some(old) = old {
            self.store.tables[Table::History as usize].set(&history_key(key, revision), Some(&old));
        }
    }

    fn schedule(&mut self, id: &[u8], at: Option<&[u8]>) {
        if let Some(old) = self.set(Table::Deadlines, id.to_vec(), at).map(|old| [old, id].concat()) {
            self.set(Table::Schedule, old, None);
        }
        if let Some(at) = at {
            self.set(Table::Schedule, [at, id].concat(), Some(&[]));
        }
    }

    /// The changes of the compacted revision itself stay visible to watchers; only the versions they replaced are freed.
    fn purge(&mut self, mut budget: usize) {
        while budget > 0 {
            let Header { compacted, purged, .. } = self.store.header;
            let changes = self.store.table(Table::Changes);
            let mut freed = 0;
            if let Some((position, _)) = changes.iter().next().filter(|row| purged > 0 && Change::of(*row).revision < compacted) {
                self.set(Table::Changes, position.to_vec(), None);
                self.store.header.purged -= 1;
            } else if let Some(change) = changes.iter().nth(purged as usize).map(Change::of).filter(|change| change.revision <= compacted) {
                freed = self.set(Table::History, history_key(change.key, change.revision), None).map_or(0, <[u8]>::len);
                self.store.header.purged += 1;
            } else {
                return;
            }
            budget = budget.saturating_sub(PURGE_COST_BYTES + freed);
        }
    }

    fn forget(&mut self, position: &[u8]) {
        let changes = self.store.table(Table::Changes);
        let Some(change) = changes.get(position).map(Change::of) else { return };
        let replaced = history_key(change.key, change.revision);
        let is_purged = (changes.len() - changes.iter_from(position).len()) < self.store.header.purged as usize;
        self.store.header.purged -= u64::from(is_purged);
        self.set(Table::History, replaced, None);
        self.set(Table::Changes, position.to_vec(), None);
    }

    /// A purge budget that frees more than this transaction adds to the history. A change takes two purge steps.
    pub(crate) fn purge_share(&self, written_bytes: usize) -> u64 {
        let changes: usize = self.ended.iter().chain([&self.written]).map(BTreeMap::len).sum();
        (3 * PURGE_COST_BYTES * changes + written_bytes) as u64
    }

    /// Writes a row and returns its previous value.
    pub(crate) fn set(&mut self, table: Table, key: Vec<u8>, value: Option<&[u8]>) -> Option<&[u8]> {
        let old = self.store.tables[table as usize].set(&key, value);
        self.undo.push((table, key, old));
        self.undo.last()?.2.as_deref()
    }

    pub(crate) fn commit(self, now: u64) {
        let time_ms = self.base.time_ms.max(now);
        let revisions = (self.base.revision + 1..).zip(self.ended.into_iter().chain([self.written]));
        let writes = revisions.flat_map(|(revision, written)| std::iter::repeat(revision).zip(written));
        for (revision, (key, Written { sequence, existed, exists })) in writes {
            let kind = match (existed, exists) {
                (false, false) => continue,
                (false, true) => ChangeKind::Create,
                (true, true) => ChangeKind::Update,
                (true, false) => ChangeKind::Delete,
            };
            let position = [&revision.to_be_bytes()[..], &sequence.to_be_bytes()].concat();
            let change = Change { revision, sequence, time_ms, key: &key, kind };
            self.store.tables[Table::Changes as usize].set(&position, Some(&change.encode()));
            self.store.header.time_ms = time_ms;
        }
    }

    pub(crate) fn roll_back(mut self) {
        self.ended.push(self.written);
        let tables = &mut self.store.tables;
        // The history is the undo log of versioned keys.
        for (index, written) in self.ended.iter().enumerate().rev() {
            for key in written.keys() {
                let old = tables[Table::History as usize].set(&history_key(key, self.base.revision + 1 + index as u64), None);
                tables[Table::Current as usize].set(key, old.as_deref());
            }
        }
        for (table, key, old) in self.undo.into_iter().rev() {
            tables[table as usize].set(&key, old.as_deref());
        }
        self.store.header = self.base;
    }
}
