//! Makes a large commit appear at once although it is applied over many revisions.
//!
//! The commit holds the ranges that it changes. Nobody else writes to them meanwhile, and a
//! snapshot from that time reads them at the revision before the commit. Other ranges are
//! unaffected.

use crate::layout::{APPLYING, TransactionId, pack, unpack};
use std::collections::VecDeque;
use std::sync::Arc;
use store::{KeyRange, Revision, Store};

/// Further large commits wait, because every request examines all of them.
pub(crate) const ACTIVE_MAX: usize = 16;

#[derive(Clone)]
pub(crate) struct Hold {
    pub(crate) id: TransactionId,
    /// The last revision without the commit.
    base: Revision,
    /// The first revision with all of it.
    end: Revision,
    /// Whether it may have changed primary keys.
    moves_rows: bool,
    /// Sorted and disjoint. `None` holds every key.
    ranges: Option<Arc<[KeyRange]>>,
}

impl Hold {
    pub(crate) fn new(
        id: TransactionId,
        base: Revision,
        ranges: Vec<KeyRange>,
        moves_rows: bool,
    ) -> Hold {
        Hold {
            id,
            base,
            end: Revision::MAX,
            moves_rows,
            ranges: (!ranges.is_empty()).then(|| ranges.into()),
        }
    }

    /// The key of the row that marks the commit as being applied.
    pub(crate) fn marker(&self) -> Vec<u8> {
        if self.ranges.is_some() {
            self.id.after(APPLYING)
        } else {
            APPLYING.to_vec()
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut value = self.id.after(&self.base.to_be_bytes());
        if let Some(ranges) = &self.ranges {
            value.push(self.moves_rows.into());
            for range in ranges.iter() {
                pack(&mut value, &range.start);
                pack(&mut value, range.end.as_deref().unwrap_or_default());
            }
        }
        value
    }

    fn decode(value: &[u8]) -> Option<Hold> {
        let (base, rest) = value.split_first_chunk()?;
        let (id, rest) = rest.split_first_chunk::<16>()?;
        let (moves_rows, packed) = rest.split_first().unwrap_or((&1, &[]));
        let mut bounds = unpack(packed).map(<[u8]>::to_vec);
        let ranges = std::iter::from_fn(|| {
            Some(KeyRange {
                start: bounds.next()?,
                end: bounds.next(),
            })
        })
        .collect();
        Some(Hold::new(
            TransactionId::decode(id)?,
            u64::from_be_bytes(*base),
            ranges,
            *moves_rows != 0,
        ))
    }

    /// The first held range that ends after `key`.
    fn next_range<'a>(ranges: &'a [KeyRange], key: &[u8]) -> Option<&'a KeyRange> {
        ranges
            .get(ranges.partition_point(|range| range.end.as_deref().is_some_and(|end| end <= key)))
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.ranges.as_ref().is_none_or(|ranges| {
            Hold::next_range(ranges, key).is_some_and(|range| *range.start <= *key)
        })
    }

    pub(crate) fn overlaps(&self, start: &[u8], end: &[u8]) -> bool {
        self.ranges.as_ref().is_none_or(|ranges| {
            Hold::next_range(ranges, start).is_some_and(|range| *range.start < *end)
        })
    }

    pub(crate) fn holds_everything(&self) -> bool {
        self.ranges.is_none()
    }

    fn is_partial_at(&self, revision: Revision) -> bool {
        self.base < revision && revision < self.end
    }
}

/// The large commits that are being applied.
pub(crate) fn active(store: &Store) -> Vec<Hold> {
    store
        .rows(&KeyRange::prefix(APPLYING))
        .filter_map(|(_, value)| Hold::decode(value))
        .collect()
}

/// The oldest revision that a new snapshot reads.
pub(crate) fn oldest_base(store: &Store) -> Revision {
    active(store)
        .iter()
        .map(|hold| hold.base)
        .fold(store.revision(), Revision::min)
}

/// The revision at which a snapshot reads `key`.
pub(crate) fn revision_of<'a>(
    holds: impl IntoIterator<Item = &'a Hold>,
    key: &[u8],
    snapshot: Revision,
) -> Revision {
    holds
        .into_iter()
        .find(|hold| hold.is_partial_at(snapshot) && hold.contains(key))
        .map_or(snapshot, |hold| hold.base)
}

/// The finished large commits that a snapshot may still predate, in the order of their ends. Losing
/// them also ends all snapshots.
#[derive(Default)]
pub(crate) struct Finished(VecDeque<Hold>);

impl Finished {
    pub(crate) fn push(&mut self, hold: Hold, end: Revision) {
        self.0.push_back(Hold { end, ..hold });
    }

    fn after(&self, revision: Revision) -> impl Iterator<Item = &Hold> {
        self.0
            .iter()
            .rev()
            .take_while(move |hold| hold.end > revision)
    }

    /// Those that were being applied at `revision`.
    pub(crate) fn partial_at(&self, revision: Revision) -> impl Iterator<Item = &Hold> {
        self.after(revision)
            .filter(move |hold| hold.is_partial_at(revision))
    }

    /// Whether one of them may have given the row a new key after `revision`.
    pub(crate) fn may_have_moved(&self, key: &[u8], revision: Revision) -> bool {
        self.after(revision)
            .any(|hold| hold.moves_rows && hold.contains(key))
    }

    /// The oldest revision that snapshots from `horizon` on read.
    pub(crate) fn oldest_needed(&self, active: &[Hold], horizon: Revision) -> Revision {
        self.after(horizon)
            .chain(active)
            .map(|hold| hold.base)
            .fold(horizon, Revision::min)
    }

    pub(crate) fn forget_through(&mut self, compacted: Revision) {
        self.0
            .drain(..self.0.partition_point(|hold| hold.end <= compacted));
    }
}
