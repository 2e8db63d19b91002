//! Deletes that are too large for one step.
//!
//! The request logs its ranges in one row, and from its revision on, [`View`] hides their keys. A
//! deadline then moves the keys to the history of that revision, a slice at a time and in key
//! order. It continues after a restart or failover. Until the row is gone:
//!
//! - the ranges accept no writes, so they are empty at every revision from the delete's on;
//! - watchers of the ranges wait before that revision;
//! - another large delete is refused.

use crate::kv::size;
use crate::lease;
use store::{Context, Entry, Error, KeyRange, Result, Revision, Store, record};

/// The key of the row, and the ID of the deadline.
pub(crate) const PENDING: &[u8] = b"d";

const SLICE_KEYS: usize = 512;
const SLICE_BYTES: usize = 1024 * 1024;

#[derive(rkyv::Archive, rkyv::Serialize)]
struct Pending {
    revision: u64,
    /// Sorted and disjoint.
    ranges: Vec<Bounds>,
}

#[derive(rkyv::Archive, rkyv::Serialize)]
struct Bounds {
    start: Vec<u8>,
    end: Option<Vec<u8>>,
}

impl ArchivedBounds {
    fn end(&self) -> Option<&[u8]> {
        self.end.as_ref().map(|end| end.as_slice())
    }

    fn overlaps(&self, range: &KeyRange) -> bool {
        !range.is_empty()
            && self.end().is_none_or(|end| *range.start < *end)
            && range.end.as_deref().is_none_or(|end| *self.start < *end)
    }

    fn to_range(&self) -> KeyRange {
        KeyRange {
            start: self.start.to_vec(),
            end: self.end().map(Vec::from),
        }
    }
}

/// The versioned keys without those of a pending delete.
#[derive(Clone, Copy)]
pub(crate) struct View<'a> {
    store: &'a Store,
    /// The pending delete's revision and ranges.
    revision: Revision,
    hidden: &'a [ArchivedBounds],
}

impl<'a> View<'a> {
    pub(crate) fn of(store: &'a Store) -> Result<View<'a>> {
        let pending = store
            .row(PENDING)
            .map(record::read::<Pending>)
            .transpose()?;
        let (revision, hidden) = pending
            .map(|pending| (pending.revision.into(), pending.ranges.as_slice()))
            .unwrap_or_default();
        Ok(View {
            store,
            revision,
            hidden,
        })
    }

    /// Hides only what was deleted by `revision`.
    pub(crate) fn at(self, revision: Revision) -> View<'a> {
        if revision < self.revision {
            View {
                hidden: &[],
                ..self
            }
        } else {
            self
        }
    }

    pub(crate) fn hides(self, key: &[u8]) -> bool {
        let before = self.hidden.partition_point(|bounds| *bounds.start <= *key);
        self.hidden[..before]
            .last()
            .is_some_and(|bounds| bounds.end().is_none_or(|end| key < end))
    }

    /// The revision of the pending delete, if it concerns `range`.
    pub(crate) fn pending_in(self, range: &KeyRange) -> Option<Revision> {
        self.hidden
            .iter()
            .any(|bounds| bounds.overlaps(range))
            .then_some(self.revision)
    }

    /// The parts of `range` that are not hidden, in order.
    pub(crate) fn parts(self, range: &KeyRange) -> Vec<KeyRange> {
        let mut parts = Vec::new();
        let mut start = Some(&range.start[..]);
        for bounds in self.hidden.iter().filter(|bounds| bounds.overlaps(range)) {
            parts.extend(start.map(|start| KeyRange {
                start: start.to_vec(),
                end: Some(bounds.start.to_vec()),
            }));
            start = bounds.end();
        }
        parts.extend(start.map(|start| KeyRange {
            start: start.to_vec(),
            end: range.end.clone(),
        }));
        parts.retain(|part| !part.is_empty());
        parts
    }

    pub(crate) fn get(self, key: &[u8]) -> Option<Entry<'a>> {
        self.store.get(key).filter(|_| !self.hides(key))
    }

    pub(crate) fn range(self, range: &KeyRange) -> impl Iterator<Item = Entry<'a>> + use<'a> {
        self.parts(range)
            .into_iter()
            .flat_map(move |part| self.store.range(&part))
    }

    pub(crate) fn count(self, range: &KeyRange) -> usize {
        self.parts(range)
            .iter()
            .map(|part| self.store.count(part))
            .sum()
    }

    pub(crate) fn check_writable(self, key: &[u8]) -> Result<()> {
        if self.hides(key) {
            Err(in_progress())
        } else {
            Ok(())
        }
    }
}

/// Deletes a range of at least two keys in the transaction's revision. [`begin`] must follow the
/// transaction's last operation.
pub(crate) fn defer(ctx: &mut Context<'_>, range: &KeyRange) -> Result<()> {
    let view = View::of(ctx)?;
    let revision = ctx.next_revision();
    if !view.hidden.is_empty() && view.revision != revision {
        return Err(in_progress());
    }
    let first = view.range(range).next().map(|entry| entry.key.to_vec());
    let ranges = view
        .hidden
        .iter()
        .map(ArchivedBounds::to_range)
        .chain(view.parts(range));
    let mut ranges: Vec<Bounds> = ranges
        .map(|KeyRange { start, end }| Bounds { start, end })
        .collect();
    ranges.sort_unstable_by(|a, b| a.start.cmp(&b.start));
    // An ordinary delete creates the revision.
    first.map(|key| crate::kv::delete(ctx, &key)).transpose()?;
    ctx.put_row(PENDING, &record::encode(&Pending { revision, ranges }))
}

/// Applies the first slice of what this transaction deferred, which also wakes the watchers.
pub(crate) fn begin(ctx: &mut Context<'_>) -> Result<()> {
    if View::of(ctx)?.revision == ctx.next_revision() {
        apply_slice(ctx)
    } else {
        Ok(())
    }
}

pub(crate) fn apply_slice(ctx: &mut Context<'_>) -> Result<()> {
    let View {
        store,
        revision,
        hidden,
    } = View::of(ctx)?;
    let mut bytes = 0;
    let mut entries = hidden
        .iter()
        .flat_map(|bounds| store.range(&bounds.to_range()))
        .peekable();
    let mut keys = Vec::new();
    while let Some(entry) = entries.next_if(|_| keys.len() < SLICE_KEYS && bytes < SLICE_BYTES) {
        bytes += size(entry);
        keys.push(entry.key.to_vec());
    }
    let is_last = entries.peek().is_none();
    drop(entries);
    for key in &keys {
        lease::detach(ctx, key)?;
        ctx.delete_at(key, revision);
    }
    if is_last {
        ctx.delete_row(PENDING);
        return Ok(());
    }
    // A later time leaves the rest of this event-loop iteration to clients.
    ctx.set_deadline(PENDING, ctx.now() + 1)
}

fn in_progress() -> Error {
    Error::new(
        "TRYAGAIN",
        "a large delete is still being applied; nothing was changed, so repeat the request",
    )
}
