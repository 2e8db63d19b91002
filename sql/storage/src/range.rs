//! Key ranges, and the set of them that a serializable transaction has read.

use bytes::Bytes;
use std::collections::BTreeSet;

pub(crate) const KEY_BYTES_MAX: usize = 8 * 1024;
/// Beyond this, neighboring ranges are joined, which can only add serialization failures.
const READ_RANGES_MAX: usize = 2048;
const TABLE_RANGES_MAX: usize = 1024;

/// The keys from `start` up to, but excluding, `end`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyRange {
    /// The lowest key.
    pub start: Bytes,
    /// The exclusive upper bound.
    pub end: Bytes,
}

impl KeyRange {
    /// The keys that begin with `prefix`.
    pub fn prefix(prefix: &[u8]) -> KeyRange {
        let end = match prefix.iter().rposition(|byte| *byte != 0xff) {
            Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat(),
            None => vec![0xff; KEY_BYTES_MAX + 1],
        };
        KeyRange {
            start: Bytes::copy_from_slice(prefix),
            end: end.into(),
        }
    }

    /// Whether `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && *key < *self.end
    }

    /// A key in the last table that the range reaches.
    pub(crate) fn last_table(&self) -> &[u8] {
        if self.end <= KeyRange::prefix(&self.start[..self.start.len().min(4)]).end {
            &self.start
        } else {
            &self.end
        }
    }

    pub(crate) fn key(key: &Bytes) -> KeyRange {
        KeyRange {
            start: key.clone(),
            end: successor(key),
        }
    }
}

/// The keys that share their first four bytes with any of `ranges`, as at most [`TABLE_RANGES_MAX`]
/// sorted ranges. Those bytes identify a table or index, and no scan leaves one.
pub(crate) fn whole_tables<'a>(
    ranges: impl Iterator<Item = (&'a [u8], &'a [u8])>,
) -> Vec<KeyRange> {
    let table = |key: &'a [u8]| &key[..key.len().min(4)];
    let mut tables: Vec<_> = ranges
        .map(|(start, end)| (table(start), table(end)))
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect();
    tables.dedup_by(|next, kept| {
        let overlaps = next.0 <= kept.1;
        kept.1 = if overlaps { kept.1.max(next.1) } else { kept.1 };
        overlaps
    });
    let runs = tables.chunks(tables.len().div_ceil(TABLE_RANGES_MAX).max(1));
    runs.map(|run| KeyRange {
        start: Bytes::copy_from_slice(run[0].0),
        end: KeyRange::prefix(run[run.len() - 1].1).end,
    })
    .collect()
}

pub(crate) fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

#[derive(Default)]
pub(crate) struct ReadSet(Vec<KeyRange>);

impl ReadSet {
    pub(crate) fn add(&mut self, range: &KeyRange) {
        // A copy does not keep a whole page of rows alive.
        self.0.push(KeyRange {
            start: Bytes::copy_from_slice(&range.start),
            end: Bytes::copy_from_slice(&range.end),
        });
        if self.0.len() >= 2 * READ_RANGES_MAX {
            self.0 = self.take();
        }
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.0.iter().any(|range| range.contains(key))
    }

    /// Forgets the reads of single keys that `is_exempt` selects.
    pub(crate) fn forget_keys(&mut self, is_exempt: impl Fn(&Bytes) -> bool) {
        self.0
            .retain(|range| !(is_exempt(&range.start) && range.end == successor(&range.start)));
    }

    /// Removes the ranges, sorted and disjoint.
    pub(crate) fn take(&mut self) -> Vec<KeyRange> {
        let mut ranges = std::mem::take(&mut self.0);
        ranges.sort();
        ranges.dedup_by(|next, kept| {
            let touches = next.start <= kept.end;
            if touches && next.end > kept.end {
                kept.end = next.end.clone();
            }
            touches
        });
        let join = |run: &[KeyRange]| KeyRange {
            start: run[0].start.clone(),
            end: run[run.len() - 1].end.clone(),
        };
        if ranges.len() > READ_RANGES_MAX {
            ranges.chunks(2).map(join).collect()
        } else {
            ranges
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_read_set_still_covers_every_read() {
        let keys: Vec<Bytes> = (0..20_000u32)
            .map(|n| n.wrapping_mul(2_654_435_761).to_be_bytes().to_vec().into())
            .collect();
        let mut set = ReadSet::default();
        keys.iter().for_each(|key| set.add(&KeyRange::key(key)));
        let ranges = set.take();
        assert!(ranges.len() <= READ_RANGES_MAX && ranges.is_sorted_by(|a, b| a.end < b.start));
        assert!(
            keys.iter()
                .all(|key| ranges[ranges.partition_point(|range| range.end <= key)].contains(key))
        );
    }
}
