//! Applies operations to a store, with an undo log. Live commands and WAL replay share this code.
//!
//! A transaction's effects are encoded as `base revision | time | operation...`.

mod write_set;

use crate::codec::{put_bytes, put_numbers, take_bytes, take_number};
use crate::limits::{KEY_BYTES_MAX, ROW_KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::mvcc::{Gap, Header, Table, change_position, history_key};
use crate::spill::Prefetch;
use crate::tree::{POSTING_KEY_BYTES_MAX, RemovedRows};
use crate::{Change, ChangeKind, Entry, Retention, Revision, Store};
use write_set::WriteSet;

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
    /// From the first key through the second. It is never rolled back.
    DeleteRows(&'a [u8], &'a [u8]),
    SetDeadline(&'a [u8], u64),
    ClearDeadline(&'a [u8]),
    Compact(Revision),
    /// Frees about this many bytes of compacted history. It is logged so that replicas hold
    /// identical rows.
    Purge(u64),
    SetRetention(Retention),
    Destroy,
    /// Removes the change at this position and the version that it replaced.
    Forget(&'a [u8]),
    /// Later versioned writes of the transaction get the next revision.
    EndRevision,
    /// See [`crate::Context::delete_at`].
    DeleteAt {
        key: &'a [u8],
        revision: Revision,
        now: u64,
    },
    /// See [`crate::Context::start_at`].
    StartAt(Revision),
    /// See [`crate::Context::load`].
    Load(Entry<'a>),
    /// See [`crate::Context::unload`].
    Unload(&'a [u8]),
    /// Notes the revisions that the transaction's base revision skips.
    Gap(Gap),
    /// See [`crate::Context::discard`]. It is never rolled back.
    Discard(&'a [u8], &'a [u8]),
    /// A put without a tag, whose value is the last `value_len` bytes of its key. A new key is
    /// stored as a posting.
    Post {
        key: &'a [u8],
        value_len: usize,
    },
}

impl<'a> Op<'a> {
    /// The [`Op::Post`] for a put, if it has that form.
    pub(crate) fn post(key: &'a [u8], value: &[u8]) -> Option<Op<'a>> {
        let is_posting =
            !value.is_empty() && key.len() <= POSTING_KEY_BYTES_MAX && key.ends_with(value);
        is_posting.then_some(Op::Post {
            key,
            value_len: value.len(),
        })
    }

    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        let mut put = |code: u8, strings: &[&[u8]], numbers: &[u64]| {
            out.push(code);
            strings.iter().for_each(|string| put_bytes(out, string));
            numbers
                .iter()
                .for_each(|number| put_numbers(out, [*number]));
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
            Op::DeleteRows(first, last) => put(33, &[first, last], &[]),
            Op::EndRevision => put(11, &[], &[]),
            Op::DeleteAt { key, revision, now } => put(20, &[key], &[revision, now]),
            Op::StartAt(revision) => put(34, &[], &[revision]),
            Op::Load(Entry {
                key,
                value,
                create_revision,
                mod_revision,
                version,
                tag,
            }) => {
                put(
                    35,
                    &[key, value],
                    &[create_revision, mod_revision, version, tag as u64],
                );
            }
            Op::Unload(key) => put(36, &[key], &[]),
            Op::Gap(Gap {
                complete,
                last,
                floor,
            }) => put(37, &[], &[complete, last, floor]),
            Op::Discard(start, end) => put(38, &[start, end], &[]),
            Op::Post { key, value_len } => put(39, &[key], &[value_len as u64]),
        }
    }

    fn decode(input: &mut &'a [u8]) -> Option<Op<'a>> {
        Some(match input.split_off_first()? {
            1 => {
                let key = take_bytes(input, KEY_BYTES_MAX)?;
                let value = take_bytes(input, VALUE_BYTES_MAX)?;
                Op::Put {
                    key,
                    value,
                    tag: take_number(input)? as i64,
                }
            }
            2 => Op::Delete(take_bytes(input, KEY_BYTES_MAX)?),
            3 => Op::PutRow(
                take_bytes(input, ROW_KEY_BYTES_MAX)?,
                take_bytes(input, VALUE_BYTES_MAX)?,
            ),
            4 => Op::DeleteRow(take_bytes(input, ROW_KEY_BYTES_MAX)?),
            5 => Op::SetDeadline(take_bytes(input, ROW_KEY_BYTES_MAX)?, take_number(input)?),
            6 => Op::ClearDeadline(take_bytes(input, ROW_KEY_BYTES_MAX)?),
            7 => Op::Compact(take_number(input)?),
            8 => Op::Purge(take_number(input)?),
            9 => Op::SetRetention(Retention {
                revisions: take_number(input)?,
                age_ms: take_number(input)?,
            }),
            10 => Op::Destroy,
            11 => Op::EndRevision,
            20 => Op::DeleteAt {
                key: take_bytes(input, KEY_BYTES_MAX)?,
                revision: take_number(input)?,
                now: take_number(input)?,
            },
            32 => Op::Forget(take_bytes(input, KEY_BYTES_MAX)?),
            33 => Op::DeleteRows(
                take_bytes(input, ROW_KEY_BYTES_MAX)?,
                take_bytes(input, ROW_KEY_BYTES_MAX)?,
            ),
            34 => Op::StartAt(take_number(input).filter(|revision| *revision < i64::MAX as u64)?),
            35 => Op::Load(Entry {
                key: take_bytes(input, KEY_BYTES_MAX)?,
                value: take_bytes(input, VALUE_BYTES_MAX)?,
                create_revision: take_number(input)?,
                mod_revision: take_number(input)?,
                version: take_number(input)?,
                tag: take_number(input)? as i64,
            }),
            36 => Op::Unload(take_bytes(input, KEY_BYTES_MAX)?),
            37 => Op::Gap(
                Gap {
                    complete: take_number(input)?,
                    last: take_number(input)?,
                    floor: take_number(input)?,
                }
                .validated()?,
            ),
            38 => Op::Discard(
                take_bytes(input, KEY_BYTES_MAX)?,
                take_bytes(input, KEY_BYTES_MAX)?,
            ),
            39 => {
                let key = take_bytes(input, POSTING_KEY_BYTES_MAX)?;
                let value_len = usize::try_from(take_number(input)?).ok()?;
                Op::post(key, &key[key.len().checked_sub(value_len)?..])?
            }
            _ => return None,
        })
    }
}

/// Applies logged effects. Returns whether they destroy the store, or `None`, having changed
/// nothing, if they are malformed.
pub(crate) fn replay(store: &mut Store, mut effects: &[u8]) -> Option<bool> {
    let base = take_number(&mut effects).filter(|base| *base < i64::MAX as u64)?;
    let time_ms = take_number(&mut effects)?;
    let mut ops = Vec::new();
    while !effects.is_empty() {
        ops.push(Op::decode(&mut effects)?);
    }
    if base > store.revision() {
        // Either the store was raised, or `repair` discarded earlier entries. The later revisions
        // then keep their numbers.
        let is_raised = ops
            .iter()
            .any(|op| matches!(op, Op::Gap(_)) || *op == Op::Compact(base));
        store.skipped_after = if is_raised {
            None
        } else {
            store.skipped_after.or(Some(store.revision()))
        };
        store.header.revision = base;
    }
    let mut transaction = Transaction::begin(store);
    transaction.apply_all(&ops);
    transaction.commit(time_ms);
    Some(ops.contains(&Op::Destroy))
}

/// Declares the rows that replaying `effects` changes.
pub(crate) fn prefetch(mut effects: &[u8], prefetch: &mut Prefetch<'_>) {
    let _base_and_time = [(); 2].map(|()| take_number(&mut effects));
    while let Some(op) = Op::decode(&mut effects) {
        match op {
            Op::Put { key, .. } | Op::Delete(key) | Op::DeleteAt { key, .. } => prefetch.key(key),
            Op::Post { key, .. } => prefetch.key(key),
            Op::Load(Entry { key, .. }) | Op::Unload(key) => prefetch.key(key),
            Op::PutRow(key, _) | Op::DeleteRow(key) | Op::DeleteRows(key, _) => prefetch.row(key),
            _ => {}
        }
    }
}

/// Writes in progress. The caller must commit or roll back.
pub(crate) struct Transaction<'a> {
    pub(crate) store: &'a mut Store,
    /// The header before the first write.
    pub(crate) base: Header,
    undo: Vec<Undo>,
    written: WriteSet,
    /// The writes of the transaction's earlier revisions.
    ended: Vec<WriteSet>,
    /// The earliest time for which a deadline was set.
    pub(crate) deadline_min: u64,
}

enum Undo {
    Row(Table, Vec<u8>, Option<Vec<u8>>),
    PurgedChanges(RemovedRows),
}

/// The minimum cost of purging a change, which bounds the number of small changes in a slice.
const PURGE_COST_BYTES: usize = 1024;

impl<'a> Transaction<'a> {
    pub(crate) fn begin(store: &'a mut Store) -> Transaction<'a> {
        Transaction {
            base: store.header,
            store,
            undo: Vec::new(),
            written: WriteSet::default(),
            ended: Vec::new(),
            deadline_min: u64::MAX,
        }
    }

    pub(crate) fn next_revision(&self) -> Revision {
        self.base.revision + 1 + self.ended.len() as u64
    }

    /// Has the effect of applying each operation, but is faster for puts of new keys in ascending
    /// order.
    pub(crate) fn apply_all(&mut self, mut ops: &[Op<'_>]) {
        while let Some(op) = ops.split_off_first() {
            match *op {
                Op::Put { key, value, tag } => ops = &ops[self.put(key, value, tag, ops)..],
                Op::Post { key, value_len } => ops = &ops[self.post(key, value_len, ops)..],
                other => self.apply(other),
            }
        }
    }

    pub(crate) fn apply(&mut self, op: Op<'_>) {
        match op {
            Op::Put { key, value, tag } => _ = self.put(key, value, tag, &[]),
            Op::Post { key, value_len } => _ = self.post(key, value_len, &[]),
            Op::Delete(key) => self.write_version(key, None),
            Op::DeleteAt { key, revision, now } => self.delete_at(key, revision, now),
            Op::StartAt(revision) => {
                let header = &mut self.store.header;
                header.revision = header.revision.max(revision);
                header.compacted = header.revision;
            }
            Op::Load(entry) => {
                _ = self.set(Table::Current, entry.key.to_vec(), Some(&entry.encode()))
            }
            Op::Unload(key) => _ = self.set(Table::Current, key.to_vec(), None),
            Op::PutRow(key, value) => _ = self.set(Table::Rows, key.to_vec(), Some(value)),
            Op::DeleteRow(key) => _ = self.set(Table::Rows, key.to_vec(), None),
            Op::DeleteRows(first, last) => {
                self.store.tables[Table::Rows as usize].remove_range(first, last)
            }
            Op::Discard(start, end) => {
                self.store.tables[Table::Current as usize].remove_between(start, end)
            }
            Op::SetDeadline(id, at) => {
                self.deadline_min = self.deadline_min.min(at);
                self.schedule(id, Some(&at.to_be_bytes()));
            }
            Op::ClearDeadline(id) => self.schedule(id, None),
            Op::Compact(revision) => {
                self.store.header.compacted =
                    revision.min(self.base.revision).max(self.store.compacted());
                self.remove_compacted_gaps();
            }
            Op::Gap(gap) => self.add_gap(gap),
            Op::Purge(bytes) => self.purge(bytes as usize),
            Op::Forget(position) => self.forget(position),
            Op::SetRetention(retention) => self.store.header.retention = retention,
            Op::EndRevision if self.written.len() > 0 => {
                self.ended.push(std::mem::take(&mut self.written))
            }
            Op::EndRevision | Op::Destroy => {}
        }
    }

    /// May also apply some leading puts of `next`, and returns their number.
    fn put(&mut self, key: &[u8], value: &[u8], tag: i64, next: &[Op<'_>]) -> usize {
        let revision = self.next_revision();
        let before = if self.written.get(key).is_some() {
            self.store.old_version(key, revision - 1)
        } else {
            self.store.get(key)
        };
        let (create_revision, version) = before.map_or((revision, 1), |before| {
            (before.create_revision, before.version + 1)
        });
        let entry = Entry {
            key,
            value,
            create_revision,
            mod_revision: revision,
            version,
            tag,
        };
        if before.is_some() || !self.written.precedes(key) {
            self.write_version(key, Some(&entry.encode()));
            return 0;
        }
        let header = Entry {
            value: &[],
            ..entry
        }
        .encode();
        let next = next.iter().map_while(|op| match *op {
            Op::Put { key, value, tag } if tag == entry.tag => Some((key, value)),
            _ => None,
        });
        let rows = std::iter::once((key, value))
            .chain(next)
            .map(|(key, value)| (key, [&header[..], value]));
        let count = self.store.tables[Table::Current as usize]
            .insert_adjacent(&mut rows.clone().peekable());
        rows.take(count)
            .for_each(|(key, _)| self.written.push(key, false, true));
        self.store.header.revision = revision;
        count - 1
    }

    /// Like [`Transaction::put`].
    fn post(&mut self, key: &[u8], value_len: usize, next: &[Op<'_>]) -> usize {
        let revision = self.next_revision();
        // After a key that is out of order, any of the next ones may have been written already.
        let next = if self.written.precedes(key) {
            next
        } else {
            &[]
        };
        let next = next.iter().map_while(|op| match *op {
            Op::Post { key, value_len } => Some((key, value_len)),
            _ => None,
        });
        let postings = std::iter::once((key, value_len)).chain(next);
        let count = match self.written.get(key) {
            Some(_) => 0,
            None => self.store.tables[Table::Current as usize]
                .insert_postings(&mut postings.clone().peekable(), revision),
        };
        // A later version of a key has numbers that a posting cannot hold.
        if count == 0 {
            return self.put(key, &key[key.len() - value_len..], 0, &[]);
        }
        for (key, _) in postings.take(count) {
            self.written.push(key, false, true);
        }
        self.store.header.revision = revision;
        count - 1
    }

    fn write_version(&mut self, key: &[u8], version: Option<&[u8]>) {
        let revision = self.next_revision();
        self.store.header.revision = revision;
        let old = self.store.tables[Table::Current as usize].set(key, version);
        if let Some(written) = self.written.get(key) {
            written.exists = version.is_some();
            return;
        }
        self.written.push(key, old.is_some(), version.is_some());
        if let Some(old) = old {
            self.store.tables[Table::History as usize].set(&history_key(key, revision), Some(&old));
        }
    }

    fn schedule(&mut self, id: &[u8], at: Option<&[u8]>) {
        if let Some(old) = self
            .set(Table::Deadlines, id.to_vec(), at)
            .map(|old| [old, id].concat())
        {
            self.set(Table::Schedule, old, None);
        }
        if let Some(at) = at {
            self.set(Table::Schedule, [at, id].concat(), Some(&[]));
        }
    }

    /// The changes of the compacted revision itself stay visible to watchers; only the versions
    /// they replaced are freed.
    fn purge(&mut self, mut budget: usize) {
        let Header {
            compacted, purged, ..
        } = &mut self.store.header;
        let tables = self
            .store
            .tables
            .get_disjoint_mut([Table::Changes as usize, Table::History as usize]);
        let [changes, history] = tables.expect("the tables differ");
        let removable = changes.rank(&compacted.to_be_bytes());
        let mut unpurged = changes.iter().skip(*purged as usize).map(Change::of);
        let mut removed = 0;
        while budget > 0 {
            if *purged > 0 && removed < removable {
                removed += 1;
                *purged -= 1;
            } else if let Some(change) = unpurged
                .next()
                .filter(|change| change.revision <= *compacted)
            {
                if change.kind != ChangeKind::Create {
                    let key = history_key(change.key, change.revision);
                    let old = history.set(&key, None);
                    budget = budget.saturating_sub(old.as_ref().map_or(0, Vec::len));
                    self.undo.push(Undo::Row(Table::History, key, old));
                }
                *purged += 1;
            } else {
                break;
            }
            budget = budget.saturating_sub(PURGE_COST_BYTES);
        }
        self.undo
            .push(Undo::PurgedChanges(changes.remove_first(removed)));
    }

    fn forget(&mut self, position: &[u8]) {
        let changes = self.store.table(Table::Changes);
        let Some(change) = changes.get(position).map(Change::of) else {
            return;
        };
        let replaced = history_key(change.key, change.revision);
        let is_purged =
            (changes.len() - changes.iter_from(position).len()) < self.store.header.purged as usize;
        self.store.header.purged -= u64::from(is_purged);
        self.set(Table::History, replaced, None);
        self.set(Table::Changes, position.to_vec(), None);
    }

    /// A purge budget that frees more than this transaction adds to the history. A change takes two
    /// purge steps.
    pub(crate) fn purge_share(&self, written_bytes: usize) -> u64 {
        let changes: usize = self
            .ended
            .iter()
            .chain([&self.written])
            .map(WriteSet::len)
            .sum();
        (3 * PURGE_COST_BYTES * changes + written_bytes) as u64
    }

    /// Writes a row and returns its previous value.
    pub(crate) fn set(
        &mut self,
        table: Table,
        key: Vec<u8>,
        value: Option<&[u8]>,
    ) -> Option<&[u8]> {
        let old = self.store.tables[table as usize].set(&key, value);
        self.undo.push(Undo::Row(table, key, old));
        if let Some(Undo::Row(.., old)) = self.undo.last() {
            old.as_deref()
        } else {
            None
        }
    }

    /// Frees what reads have borrowed. Committing and rolling back do so too.
    #[inline]
    pub(crate) fn end_reads(&mut self) {
        self.store.tables[Table::Current as usize].free_decoded();
    }

    pub(crate) fn commit(mut self, now: u64) {
        self.end_reads();
        let time_ms = self.base.time_ms.max(now);
        for (revision, written) in
            (self.base.revision + 1..).zip(self.ended.iter().chain([&self.written]))
        {
            if written.iter().all(|(_, kind)| kind.is_none()) {
                continue;
            }
            let headers = ChangeKind::ALL.map(|kind| {
                Change {
                    revision,
                    sequence: 0,
                    time_ms,
                    key: &[],
                    kind,
                }
                .encode()
            });
            let changes = written
                .iter()
                .zip(0..)
                .filter_map(|((key, kind), sequence)| {
                    Some((
                        change_position(revision, sequence),
                        [&headers[kind? as usize][..], key],
                    ))
                });
            self.store.tables[Table::Changes as usize].extend(changes);
            self.store.header.time_ms = time_ms;
        }
    }

    pub(crate) fn roll_back(mut self) {
        self.end_reads();
        self.ended.push(self.written);
        let tables = &mut self.store.tables;
        // The history is the undo log of versioned keys.
        for (index, written) in self.ended.iter().enumerate().rev() {
            for (key, _) in written.iter() {
                let old = tables[Table::History as usize].set(
                    &history_key(key, self.base.revision + 1 + index as u64),
                    None,
                );
                tables[Table::Current as usize].set(key, old.as_deref());
            }
        }
        for undo in self.undo.into_iter().rev() {
            match undo {
                Undo::Row(table, key, old) => _ = tables[table as usize].set(&key, old.as_deref()),
                Undo::PurgedChanges(rows) => tables[Table::Changes as usize]
                    .extend(rows.iter().map(|(key, value)| (key, [value, &[]]))),
            }
        }
        self.store.header = self.base;
    }
}
