//! A set of keys, as sorted and disjoint ranges.

use crate::layout::{CATALOG, key_after};
use crate::operation::Operation;
use store::KeyRange;

/// Estimated memory of a range beside its bounds.
const RANGE_BYTES: usize = 80;

#[derive(Clone, Default)]
pub(crate) struct Ranges(Vec<Range>);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Range {
    start: Vec<u8>,
    end: Vec<u8>,
}

impl Range {
    fn new(start: &[u8], end: &[u8]) -> Range {
        Range {
            start: start.to_vec(),
            end: end.to_vec(),
        }
    }
}

impl Ranges {
    pub(crate) fn written_by(operations: &[Operation<'_>]) -> Ranges {
        let single_key = |key: &[u8]| Range {
            start: key.to_vec(),
            end: key_after(key),
        };
        Ranges::merge(operations.iter().filter_map(|operation| match *operation {
            Operation::Put(key, _) | Operation::Delete(key) => Some(single_key(key)),
            Operation::ChangeCatalog => Some(single_key(CATALOG)),
            // These stand for the staged parts.
            Operation::Hold(start, end) => Some(Range::new(start, end)),
            _ => None,
        }))
    }

    pub(crate) fn read_by(operations: &[Operation<'_>]) -> Ranges {
        Ranges::merge(operations.iter().filter_map(|operation| match *operation {
            Operation::Read(start, end) => Some(Range::new(start, end)),
            _ => None,
        }))
    }

    fn merge(ranges: impl Iterator<Item = Range>) -> Ranges {
        let mut ranges = Vec::from_iter(ranges);
        ranges.sort_unstable();
        ranges.dedup_by(|next, previous| {
            let can_merge = next.start <= previous.end;
            if can_merge && next.end > previous.end {
                previous.end = std::mem::take(&mut next.end);
            }
            can_merge
        });
        Ranges(ranges)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Its estimated memory.
    pub(crate) fn bytes(&self) -> usize {
        let sizes = self.iter().map(|(start, end)| start.len() + end.len());
        sizes.sum::<usize>() + RANGE_BYTES * self.0.len()
    }

    /// The start and the exclusive end of each range.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.0.iter().map(|range| (&*range.start, &*range.end))
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.first_ending_after(key)
            .is_some_and(|range| *range.start <= *key)
    }

    pub(crate) fn overlaps_range(&self, range: &KeyRange) -> bool {
        match &range.end {
            Some(end) => self.has_key_between(&range.start, end),
            None => self.first_ending_after(&range.start).is_some(),
        }
    }

    pub(crate) fn overlaps(&self, other: &Ranges) -> bool {
        if self.0.len() > other.0.len() {
            return other.overlaps(self);
        }
        self.iter()
            .any(|(start, end)| other.has_key_between(start, end))
    }

    fn has_key_between(&self, start: &[u8], end: &[u8]) -> bool {
        self.first_ending_after(start)
            .is_some_and(|range| *range.start < *end)
    }

    fn first_ending_after(&self, key: &[u8]) -> Option<&Range> {
        let position = self.0.partition_point(|range| *range.end <= *key);
        self.0.get(position)
    }
}
