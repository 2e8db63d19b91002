//! What one partition sends to the same partition of another region.

use super::KEY_BYTES_MAX;
use super::codec::{put_bytes, put_list, put_numbers, take_bytes, take_list, take_numbers};
use super::counter::Share;
use super::partition::Version;
use crate::key::{PARTITION_COUNT, PartitionId};
use crate::storage::record::Record;
use wire::slot::Slot;

/// A consumer's place in a partition's index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// It has all changes up to this one.
    pub(super) sequence: u64,
    /// The place of the initial copy: zero, [`Position::COPIED`], or a tag of the process and its
    /// scan cursor.
    pub(super) copy: u64,
}

impl Position {
    pub(super) const COPIED: u64 = u64::MAX;

    pub(super) fn is_copied(self) -> bool {
        self.copy == Position::COPIED
    }

    /// Whether the copy is at least as far as `other`'s.
    pub(super) fn has_copied(self, other: Position) -> bool {
        other.copy == 0
            || self.is_copied()
            || (self.copy >> 32 == other.copy >> 32 && self.copy >= other.copy)
    }

    pub(super) fn put(self, out: &mut Vec<u8>, base: u64) {
        put_numbers(out, [self.sequence - base, self.copy.wrapping_add(1)]);
    }

    pub(super) fn take(input: &mut &[u8], base: u64) -> Option<Position> {
        let [sequence, copy] = take_numbers(input)?;
        Some(Position {
            sequence: sequence.checked_add(base)?,
            copy: copy.wrapping_sub(1),
        })
    }
}

/// A range of one partition's changes, and the sender's acknowledgement of the receiver's.
#[derive(Clone, Copy)]
pub struct Page<'a> {
    pub partition: PartitionId,
    pub(super) from: Position,
    pub(super) to: Position,
    pub(super) acknowledged: Position,
    /// Whether the sender had no further change when it read `acknowledged`.
    pub(super) is_complete: bool,
    /// The sender's origin, and the digest of its counter prefixes.
    pub(super) origin: u64,
    pub(super) counters: u64,
    pub(super) entries: &'a [u8],
}

pub(super) struct Entry<'a> {
    /// `None` in the initial copy.
    pub(super) change: Option<(u64, Version)>,
    /// The links that it has crossed before.
    pub(super) hops: u64,
    pub(super) key: &'a [u8],
    pub(super) value: Value<'a>,
}

pub(super) enum Value<'a> {
    Absent,
    Record(Record<'a>),
    Counter(Vec<Share>),
}

// The low bits of an entry's first number.
pub(super) const ABSENT: u64 = 0;
pub(super) const RECORD: u64 = 1;
pub(super) const SHARES: u64 = 2;
const IS_CHANGE: u64 = 4;

/// Starts an entry. Its `change` has the distance from the previous sequence and to the version's
/// time, the origin XOR the sender's, and the hops.
pub(super) fn put_entry(
    out: &mut Vec<u8>,
    kind: u64,
    change: Option<[u64; 4]>,
    key_or_record: &[u8],
    shares: &[Share],
) {
    put_numbers(out, [kind | if change.is_some() { IS_CHANGE } else { 0 }]);
    change
        .into_iter()
        .for_each(|numbers| put_numbers(out, numbers));
    put_bytes(out, key_or_record);
    if kind == SHARES {
        put_list(out, shares, Share::put);
    }
}

impl<'a> Page<'a> {
    pub fn put(&self, out: &mut Vec<u8>) {
        put_numbers(
            out,
            [
                self.origin,
                self.counters,
                self.is_complete.into(),
                self.partition.0.into(),
            ],
        );
        self.acknowledged.put(out, 0);
        self.from.put(out, 0);
        self.to.put(out, self.from.sequence);
        put_bytes(out, self.entries);
    }

    /// Splits a batch into its pages. `None` if it is malformed.
    pub fn split(mut batch: &'a [u8]) -> Option<Vec<Page<'a>>> {
        let (input, mut pages) = (&mut batch, Vec::new());
        while !input.is_empty() && pages.len() < PARTITION_COUNT.into() {
            let [origin, counters, is_complete, partition] = take_numbers(input)?;
            let partition = PartitionId(
                u16::try_from(partition)
                    .ok()
                    .filter(|number| *number < PARTITION_COUNT)?,
            );
            let (acknowledged, from) = (Position::take(input, 0)?, Position::take(input, 0)?);
            let (to, entries) = (Position::take(input, from.sequence)?, take_bytes(input)?);
            pages.push(Page {
                partition,
                from,
                to,
                acknowledged,
                is_complete: is_complete != 0,
                origin,
                counters,
                entries,
            });
        }
        input.is_empty().then_some(pages)
    }

    /// The same acknowledgement with an empty range, which continues from any position.
    pub fn without_changes(&self) -> Page<'a> {
        let start = Position::default();
        Page {
            from: start,
            to: start,
            is_complete: false,
            entries: &[],
            ..*self
        }
    }

    /// Whether it is more than an acknowledgement.
    pub fn has_entries(&self) -> bool {
        !self.entries.is_empty()
    }

    /// Its keys, each with whether it has a value. Empty if it is malformed.
    pub fn keys(&self) -> impl Iterator<Item = (&'a [u8], bool)> {
        self.parse()
            .into_iter()
            .flatten()
            .map(|entry| (entry.key, !matches!(entry.value, Value::Absent)))
    }

    pub(super) fn parse(&self) -> Option<Vec<Entry<'a>>> {
        let (input, mut sequence, mut entries) =
            (&mut { self.entries }, self.from.sequence, Vec::new());
        while !input.is_empty() {
            let ([kind], mut change, mut hops) = (take_numbers(input)?, None, 0);
            if kind & IS_CHANGE != 0 {
                let [step, age, origin, crossed] = take_numbers(input)?;
                sequence = sequence
                    .checked_add(step)
                    .filter(|sequence| *sequence <= self.to.sequence)?;
                let version = Version {
                    time: sequence.checked_sub(age)?,
                    origin: origin ^ self.origin,
                    has_value: kind != IS_CHANGE,
                };
                (change, hops) = (Some((sequence, version)), crossed);
            }
            let bytes = take_bytes(input)?;
            let (key, value) = match kind & !IS_CHANGE {
                ABSENT if change.is_some() => (bytes, Value::Absent),
                RECORD => Record::check(bytes)
                    .ok()
                    .map(|record| (record.key(), Value::Record(record)))?,
                SHARES => (bytes, Value::Counter(take_list(input, Share::take)?)),
                _ => return None,
            };
            if key.len() > KEY_BYTES_MAX || PartitionId::of(Slot::of(key)) != self.partition {
                return None;
            }
            entries.push(Entry {
                change,
                hops,
                key,
                value,
            });
        }
        Some(entries)
    }
}
