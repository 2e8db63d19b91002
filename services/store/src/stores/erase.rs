//! Erasure by name prefix, in slices. Each service's hook deletes its own items, and then their
//! history.

use super::{PURGE_SLICE_BYTES, StoreId, Stores};
use crate::codec::{put_bytes, take_bytes};
use crate::mvcc::Table;
use crate::transaction::Op;
use crate::{Attempt, Change, Context, KeyRange, Result};

/// The work of one slice, in bytes.
const SLICE_BYTES: usize = 1024 * 1024;
/// The least that deleting an item counts as.
const ITEM_BYTES: usize = 4096;
/// What examining a row counts as, beside its size.
const ROW_BYTES: usize = 256;

/// Erases a slice of a store. Returns whether the store is finished.
pub(crate) type EraseHook = fn(&mut Context<'_>, &mut Erasure<'_>) -> Result<bool>;

/// What an erasure counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tally {
    /// Versioned keys, including those of locks and elections.
    Keys,
    /// Whole queues.
    Queues,
    /// Jobs, including those of whole queues.
    Jobs,
    /// State machine instances.
    Instances,
    /// Versions of state machines.
    Machines,
    /// Compactions, which discard the history of other keys too.
    Compactions,
    /// Matches that could not be erased. A store's history counts as one.
    Left,
    /// Stores whose contents have no names to match.
    Skipped,
}

impl Tally {
    /// The names in a report, by discriminant.
    pub const NAMES: &[&str] = &[
        "versioned-keys",
        "queues",
        "jobs",
        "instances",
        "machines",
        "compactions",
        "left",
        "skipped-stores",
    ];
}

/// One slice of an erasure.
pub struct Erasure<'a> {
    prefix: &'a [u8],
    may_write_all_keys: bool,
    /// The hook's progress in its store: a phase, and the last key that it has handled there.
    phase: u8,
    cursor: Vec<u8>,
    spent_bytes: usize,
    counts: Vec<u64>,
}

impl<'a> Erasure<'a> {
    /// A slice for a caller that may write all names with `prefix`.
    pub fn new(prefix: &'a [u8], may_write_all_keys: bool) -> Erasure<'a> {
        Erasure {
            prefix,
            may_write_all_keys,
            phase: 0,
            cursor: Vec::new(),
            spent_bytes: 0,
            counts: vec![0; Tally::NAMES.len()],
        }
    }

    /// How the names to erase begin.
    pub fn prefix(&self) -> &'a [u8] {
        self.prefix
    }

    /// Whether the caller may also change items with other names.
    pub fn may_write_all_keys(&self) -> bool {
        self.may_write_all_keys
    }

    /// The number of phases that are finished in this store.
    pub fn phase(&self) -> u8 {
        self.phase
    }

    /// Adds to a count.
    pub fn count(&mut self, tally: Tally, count: usize) {
        self.counts[tally as usize] += count as u64;
    }

    /// The counts, in the order of [`Tally::NAMES`].
    pub fn counts(&self) -> &[u64] {
        &self.counts
    }

    /// Charges the deletion of an item to the slice.
    pub fn spend(&mut self, bytes: usize) {
        self.spent_bytes += ITEM_BYTES + bytes;
    }

    /// Runs a phase that visits a range in order. `first` returns the first key of a range, and the
    /// size of what `visit` will read.
    fn scan(
        &mut self,
        ctx: &mut Context<'_>,
        range: &KeyRange,
        first: impl Fn(&Context<'_>, &KeyRange) -> Option<(Vec<u8>, usize)>,
        mut visit: impl FnMut(&mut Context<'_>, &mut Erasure<'a>, &[u8]) -> Result<()>,
    ) -> Result<()> {
        while self.spent_bytes < SLICE_BYTES {
            let rest = if self.cursor.is_empty() {
                range.clone()
            } else {
                range.clone().after(&self.cursor)
            };
            let Some((key, bytes)) = first(ctx, &rest) else {
                self.end_phase();
                break;
            };
            self.spent_bytes += ROW_BYTES + key.len() + bytes;
            visit(ctx, self, &key)?;
            self.cursor = key;
        }
        Ok(())
    }

    /// Runs a phase that visits the versioned keys with a prefix.
    pub fn scan_keys(
        &mut self,
        ctx: &mut Context<'_>,
        prefix: &[u8],
        visit: impl FnMut(&mut Context<'_>, &mut Erasure<'a>, &[u8]) -> Result<()>,
    ) -> Result<()> {
        self.scan(
            ctx,
            &KeyRange::prefix(prefix),
            |ctx, rest| {
                ctx.range(rest)
                    .next()
                    .map(|entry| (entry.key.to_vec(), entry.value.len()))
            },
            visit,
        )
    }

    /// Runs a phase that visits the unversioned rows with a prefix.
    pub fn scan_rows(
        &mut self,
        ctx: &mut Context<'_>,
        prefix: &[u8],
        visit: impl FnMut(&mut Context<'_>, &mut Erasure<'a>, &[u8]) -> Result<()>,
    ) -> Result<()> {
        self.scan(
            ctx,
            &KeyRange::prefix(prefix),
            |ctx, rest| {
                ctx.rows(rest)
                    .next()
                    .map(|(key, value)| (key.to_vec(), value.len()))
            },
            visit,
        )
    }

    /// Runs a phase that removes the history of the selected keys, and no other. Watchers are not
    /// notified that they have missed it.
    pub fn forget_history(
        &mut self,
        ctx: &mut Context<'_>,
        select: impl Fn(&Context<'_>, &[u8]) -> bool,
    ) {
        while let Some((position, _)) = self.newest_change(ctx, &select) {
            let bytes = ctx.stats().bytes;
            ctx.apply(Op::Forget(&position));
            self.spend(bytes.saturating_sub(ctx.stats().bytes));
        }
    }

    /// Runs a phase that compacts the store until it holds no history of keys with the prefix.
    /// Watchers that lag get `COMPACTED`.
    pub fn compact_history(&mut self, ctx: &mut Context<'_>) -> Result<()> {
        let prefix = self.prefix;
        let Some((_, revision)) = self.newest_change(ctx, |_, key| key.starts_with(prefix)) else {
            return Ok(());
        };
        if revision < ctx.compacted() {
            ctx.apply(Op::Purge(PURGE_SLICE_BYTES));
        } else if !self.may_write_all_keys {
            self.give_up();
        } else if revision == ctx.revision() {
            // Compaction keeps the changes of its own revision, so an empty one must follow. No
            // store that compacts has an empty key.
            ctx.apply(Op::Delete(b""));
        } else {
            ctx.compact(revision + 1)?;
            self.count(Tally::Compactions, 1);
        }
        Ok(())
    }

    /// Scans backwards to the position and revision of the next selected change, without passing
    /// it. Ends the phase if there is none.
    fn newest_change(
        &mut self,
        ctx: &Context<'_>,
        select: impl Fn(&Context<'_>, &[u8]) -> bool,
    ) -> Option<(Vec<u8>, u64)> {
        let older = KeyRange {
            start: Vec::new(),
            end: Some(self.cursor.clone()).filter(|cursor| !cursor.is_empty()),
        };
        for row in ctx.table(Table::Changes).range(&older).rev() {
            if self.spent_bytes >= SLICE_BYTES {
                return None;
            }
            let change = Change::of(row);
            row.0.clone_into(&mut self.cursor);
            self.spent_bytes += ROW_BYTES + change.key.len();
            if select(ctx, change.key) {
                self.cursor.push(0);
                return Some((row.0.to_vec(), change.revision));
            }
        }
        self.end_phase();
        None
    }

    fn give_up(&mut self) {
        self.count(Tally::Left, 1);
        self.end_phase();
    }

    fn end_phase(&mut self) {
        self.phase += 1;
        self.cursor = Vec::new();
    }
}

impl Stores {
    /// Erases a slice of a namespace's stores, from `position` or, if that is empty, from the
    /// start. Returns the next position, which is empty at the end. Only a leader may call it, and
    /// must then log [`Stores::effects`].
    pub fn erase(
        &mut self,
        db: u16,
        erasure: &mut Erasure<'_>,
        mut position: &[u8],
        now: u64,
    ) -> Vec<u8> {
        self.effects.clear();
        let start = StoreId {
            db,
            name: take_bytes(&mut position, usize::MAX)
                .unwrap_or_default()
                .into(),
        };
        let ids = self
            .slots
            .ids_from(&start)
            .take_while(|id| id.db == db)
            .take(SLICE_BYTES / ITEM_BYTES + 1);
        for id in ids.cloned().collect::<Vec<_>>() {
            let (phase, cursor) = position
                .split_first()
                .filter(|_| id == start)
                .unwrap_or((&0, &[][..]));
            erasure.phase = *phase;
            erasure.cursor = cursor.to_vec();
            if erasure.spent_bytes >= SLICE_BYTES || !self.erase_in(&id, erasure, now) {
                let mut next = Vec::new();
                put_bytes(&mut next, &id.name);
                return [&next[..], &[erasure.phase][..], &erasure.cursor[..]].concat();
            }
            erasure.spend(0);
        }
        Vec::new()
    }

    /// Returns whether the store is finished.
    fn erase_in(&mut self, id: &StoreId, erasure: &mut Erasure<'_>, now: u64) -> bool {
        let Some(hook) = self.service(id).on_erase else {
            // The change index holds an erased key only until its deletion is acknowledged.
            erasure.count(
                Tally::Skipped,
                usize::from(!id.name.starts_with(crate::CHANGE_INDEX_PREFIX.as_bytes())),
            );
            return true;
        };
        self.resume_if_needed(id, now);
        let counts = erasure.counts.clone();
        self.transact(id, now, true, &Attempt::default(), |ctx| hook(ctx, erasure))
            .unwrap_or_else(|_| {
                erasure.counts = counts;
                erasure.count(Tally::Left, 1);
                true
            })
    }
}
