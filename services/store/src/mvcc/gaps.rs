//! The revisions that a store skipped when it was raised to the [counter
//! floor](crate::Context::counter_floor).
//!
//! Clients may have seen such revisions before a restore or recovery lost them. Reading one, or
//! resuming a watch after one, fails with `COMPACTED`. The history on both sides of a gap stays,
//! and a gap does not count toward the retention limit.

use crate::codec::{put_numbers, take_number};
use crate::mvcc::Table;
use crate::transaction::Transaction;
use crate::tree::Row;
use crate::{Error, Result, Revision, Store};
use wire::ServerError;

/// The revisions after `last` and before `floor` do not exist. `floor` has the contents of `last`,
/// and no changes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Gap {
    /// The history is complete through this revision. It is below `last` if a repair skipped a
    /// transaction.
    pub(crate) complete: Revision,
    pub(crate) last: Revision,
    pub(crate) floor: Revision,
}

impl Gap {
    pub(crate) fn decode((key, mut value): Row<'_>) -> Option<Gap> {
        let floor = Revision::from_be_bytes(key.try_into().ok()?);
        Gap {
            complete: take_number(&mut value)?,
            last: take_number(&mut value)?,
            floor,
        }
        .validated()
    }

    pub(crate) fn validated(self) -> Option<Gap> {
        (self.complete <= self.last && self.last < self.floor).then_some(self)
    }

    pub(crate) fn error(self) -> Error {
        let error = ServerError::RevisionsLost {
            oldest: self.floor,
            complete: self.complete,
        };
        Error::new("COMPACTED", error.message())
    }
}

impl Store {
    /// Fails with `COMPACTED` if a reader that continues with revision `from` may have seen a
    /// change that was lost.
    pub fn check_resume(&self, from: Revision) -> Result<()> {
        let has_seen_lost_change = |gap: &Gap| from > gap.complete + 1;
        self.gap_after(from)
            .filter(has_seen_lost_change)
            .map_or(Ok(()), |gap| Err(gap.error()))
    }

    /// The gap that has taken the place of a revision.
    pub(crate) fn gap_at(&self, revision: Revision) -> Option<Gap> {
        self.gap_after(revision).filter(|gap| gap.last < revision)
    }

    /// The first gap whose floor is above a revision.
    pub(crate) fn gap_after(&self, revision: Revision) -> Option<Gap> {
        // Every read at a revision gets here, and most stores have no gap.
        if self.table(Table::Gaps).len() == 0 {
            None
        } else {
            self.gaps().find(|gap| gap.floor > revision)
        }
    }

    /// The revision that is `count` revisions before the newest, without those in gaps. Zero if
    /// there are fewer.
    pub(crate) fn revision_before(&self, count: u64) -> Revision {
        let revision = self.revision().saturating_sub(count);
        if self.table(Table::Gaps).len() == 0 {
            return revision;
        }
        let skip = |revision: Revision, gap: Gap| {
            if revision < gap.floor {
                revision.saturating_sub(gap.floor - gap.last)
            } else {
                revision
            }
        };
        self.gaps().rev().fold(revision, skip)
    }

    fn gaps(&self) -> impl DoubleEndedIterator<Item = Gap> {
        self.table(Table::Gaps)
            .iter()
            .map(|row| Gap::decode(row).expect("rows are validated when loaded"))
    }
}

impl Transaction<'_> {
    pub(crate) fn add_gap(&mut self, gap: Gap) {
        let mut value = Vec::new();
        put_numbers(&mut value, [gap.complete, gap.last]);
        self.set(Table::Gaps, gap.floor.to_be_bytes().into(), Some(&value));
    }

    /// Compaction bounds the number of gaps: it refuses the revisions before their floors by
    /// itself.
    pub(crate) fn remove_compacted_gaps(&mut self) {
        while let Some(gap) = self
            .store
            .gap_after(0)
            .filter(|gap| gap.floor <= self.store.compacted())
        {
            self.set(Table::Gaps, gap.floor.to_be_bytes().into(), None);
        }
    }
}
