//! The encoding of a block: adjacent postings, stored as one row under the key of the first.
//!
//! A *posting* is a versioned key that was written once, has no tag, and whose value repeats the
//! end of the key, like an index entry that ends with the key of its row.
//!
//! A block's value is `80 00 | count | revision | value length | step...`. No other version starts
//! with those two bytes, because they are not the shortest form of a varint. Each step turns a
//! posting into the next:
//!
//! | Varint | Present | Meaning |
//! | --- | --- | --- |
//! | `2 × distance + flag` | Always | What to add to the last eight bytes of the key |
//! | Revision | If `flag` is 1 | The zigzag difference from the previous revision |
//! | Shared, rest, value length | If `distance` is 0 | The key is a shared prefix and a string |
//!
//! An entry of a dense posting list therefore takes one byte. This is part of the disk format from
//! feature level 6.

use super::Row;
use crate::codec::{put_bytes, put_numbers, take_bytes, take_number};

/// A longer key is stored as an ordinary row.
pub(crate) const POSTING_KEY_BYTES_MAX: usize = 256;
const MARKER: [u8; 2] = [0x80, 0x00];
/// A search reads half of a block, and a block costs about 20 bytes beside its steps.
const POSTINGS_MAX: usize = if cfg!(test) { 6 } else { 128 };
const STEP_BYTES_MAX: usize = if cfg!(test) { 24 } else { 512 };

#[derive(Clone, Default)]
pub(super) struct Posting {
    pub(super) key: Vec<u8>,
    pub(super) revision: u64,
    /// How many bytes at the end of the key are the value.
    pub(super) value_len: usize,
}

impl Posting {
    /// Appends the value that it would have as an ordinary row: an encoded [`crate::Entry`].
    pub(super) fn put_value(&self, out: &mut Vec<u8>) {
        put_numbers(out, [self.revision, self.revision, 1, 0]);
        out.extend_from_slice(&self.key[self.key.len() - self.value_len..]);
    }

    pub(super) fn set(&mut self, key: &[u8], revision: u64, value_len: usize) {
        self.key.clear();
        self.key.extend_from_slice(key);
        self.revision = revision;
        self.value_len = value_len;
    }

    /// `None` if the step is malformed.
    #[inline]
    fn apply_step(&mut self, steps: &mut &[u8]) -> Option<()> {
        let head = take_number(steps)?;
        if head & 1 == 1 {
            let zigzag = take_number(steps)?;
            let difference = (zigzag >> 1) ^ (zigzag & 1).wrapping_neg();
            self.revision = self.revision.wrapping_add(difference);
        }
        let distance = head >> 1;
        if distance > 0 {
            let end = self.key.last_chunk_mut()?;
            *end = u64::from_be_bytes(*end)
                .checked_add(distance)?
                .to_be_bytes();
            return Some(());
        }
        let shared = usize::try_from(take_number(steps)?).ok()?;
        self.key.truncate(shared);
        self.key
            .extend_from_slice(take_bytes(steps, POSTING_KEY_BYTES_MAX)?);
        self.value_len = usize::try_from(take_number(steps)?).ok()?;
        Some(())
    }

    /// Appends the step to a posting with a higher key.
    fn put_step(&self, next: &Posting, steps: &mut Vec<u8>) {
        let distance = self.distance_to(next).unwrap_or(0);
        let difference = next.revision.wrapping_sub(self.revision) as i64;
        put_numbers(steps, [distance << 1 | u64::from(difference != 0)]);
        if difference != 0 {
            put_numbers(steps, [((difference << 1) ^ (difference >> 63)) as u64]);
        }
        if distance == 0 {
            let pairs = self.key.iter().zip(&next.key);
            let shared = pairs.take_while(|(own, other)| own == other).count();
            put_numbers(steps, [shared as u64]);
            put_bytes(steps, &next.key[shared..]);
            put_numbers(steps, [next.value_len as u64]);
        }
    }

    /// `None` unless the keys differ only in their last eight bytes, by a number that fits a step.
    fn distance_to(&self, next: &Posting) -> Option<u64> {
        let (start, end) = self.key.split_last_chunk()?;
        let (next_start, next_end) = next.key.split_last_chunk()?;
        if start != next_start || self.value_len != next.value_len {
            return None;
        }
        let distance = u64::from_be_bytes(*next_end) - u64::from_be_bytes(*end);
        (distance <= u64::MAX >> 1).then_some(distance)
    }
}

/// The number of postings in a row of versioned keys, or `None` if it is not a block.
#[inline]
pub(super) fn count(value: &[u8]) -> Option<usize> {
    let count = value.strip_prefix(&MARKER)?.first()?;
    Some(usize::from(*count))
}

/// Whether a row of versioned keys claims to be a block.
pub(crate) fn is_block((_, value): Row<'_>) -> bool {
    value.starts_with(&MARKER)
}

/// Whether a block from a file can be read, and has ascending keys.
pub(crate) fn is_valid_block(row: Row<'_>) -> bool {
    let Some(mut cursor) = Cursor::parse(row) else {
        return false;
    };
    let mut previous = Vec::new();
    loop {
        let Posting { key, value_len, .. } = &cursor.posting;
        if *key <= previous || key.len() > POSTING_KEY_BYTES_MAX || *value_len > key.len() {
            return false;
        }
        if cursor.later == 0 {
            return cursor.steps.is_empty();
        }
        previous.clone_from(key);
        cursor.later -= 1;
        if cursor.posting.apply_step(&mut cursor.steps).is_none() {
            return false;
        }
    }
}

/// A posting of a block, and those after it.
pub(super) struct Cursor<'a> {
    pub(super) posting: Posting,
    /// The number of postings after this one.
    pub(super) later: usize,
    steps: &'a [u8],
}

impl<'a> Cursor<'a> {
    pub(super) fn new(block: Row<'a>) -> Cursor<'a> {
        Cursor::parse(block).expect("blocks are validated when loaded")
    }

    fn parse((key, value): Row<'a>) -> Option<Cursor<'a>> {
        let (count, mut steps) = value.strip_prefix(&MARKER)?.split_first()?;
        let posting = Posting {
            key: key.to_vec(),
            revision: take_number(&mut steps)?,
            value_len: usize::try_from(take_number(&mut steps)?).ok()?,
        };
        Some(Cursor {
            posting,
            later: usize::from(*count).checked_sub(1)?,
            steps,
        })
    }

    /// Returns `false`, and stays, at the last posting.
    #[inline]
    pub(super) fn advance(&mut self) -> bool {
        if self.later == 0 {
            return false;
        }
        self.later -= 1;
        let applied = self.posting.apply_step(&mut self.steps);
        applied.expect("blocks are validated when loaded");
        true
    }

    /// Advances to the first posting at or after `key`. Returns `false` if there is none.
    pub(super) fn seek(&mut self, key: &[u8]) -> bool {
        while *self.posting.key < *key {
            if !self.advance() {
                return false;
            }
        }
        true
    }
}

/// A key and an encoded block.
pub(super) type OwnedRow = (Vec<u8>, Vec<u8>);

/// Collects any number of postings in ascending order. An edit copies the steps before and after
/// its position without decoding them again.
#[derive(Default)]
pub(super) struct Builder {
    first: Posting,
    last: Posting,
    count: usize,
    steps: Vec<u8>,
}

impl Builder {
    /// The postings of a block that are below `key`, and the others, if there are any.
    pub(super) fn split<'a>(block: Row<'a>, key: &[u8]) -> (Builder, Option<Cursor<'a>>) {
        let mut cursor = Cursor::new(block);
        let all_steps = cursor.steps;
        let mut below = Builder {
            first: cursor.posting.clone(),
            ..Builder::default()
        };
        let mut taken_bytes = 0;
        let mut has_rest = true;
        while has_rest && *cursor.posting.key < *key {
            let posting = &cursor.posting;
            below
                .last
                .set(&posting.key, posting.revision, posting.value_len);
            below.count += 1;
            taken_bytes = all_steps.len() - cursor.steps.len();
            has_rest = cursor.advance();
        }
        below.steps = all_steps[..taken_bytes].to_vec();
        (below, has_rest.then_some(cursor))
    }

    pub(super) fn push(&mut self, posting: &Posting) {
        if self.count == 0 {
            self.first.clone_from(posting);
        } else {
            self.last.put_step(posting, &mut self.steps);
        }
        self.last
            .set(&posting.key, posting.revision, posting.value_len);
        self.count += 1;
    }

    /// Appends `rest`, and cuts the postings into as few equal blocks as the limits allow.
    pub(super) fn finish(mut self, rest: Option<Cursor<'_>>) -> Vec<OwnedRow> {
        if let Some(rest) = rest {
            self.push(&rest.posting);
            self.steps.extend_from_slice(rest.steps);
            self.count += rest.later;
        }
        if self.count == 0 {
            return Vec::new();
        }
        let by_count = self.count.div_ceil(POSTINGS_MAX);
        let by_size = self.steps.len().div_ceil(STEP_BYTES_MAX);
        let per_block = self.count.div_ceil(by_count.max(by_size));
        let mut cursor = Cursor {
            posting: self.first,
            later: self.count - 1,
            steps: &self.steps,
        };
        let mut blocks = Vec::new();
        while cursor.later >= per_block {
            let first = cursor.posting.clone();
            let steps = cursor.steps;
            for _ in 1..per_block {
                cursor.advance();
            }
            let own_steps = &steps[..steps.len() - cursor.steps.len()];
            blocks.push(encode(first, per_block, own_steps));
            cursor.advance();
        }
        blocks.push(encode(cursor.posting, cursor.later + 1, cursor.steps));
        blocks
    }
}

fn encode(first: Posting, count: usize, steps: &[u8]) -> OwnedRow {
    const HEADER_BYTES_MAX: usize = 16;
    let mut value = Vec::with_capacity(HEADER_BYTES_MAX + steps.len());
    value.extend_from_slice(&MARKER);
    value.push(u8::try_from(count).expect("blocks are cut to fewer postings"));
    put_numbers(&mut value, [first.revision, first.value_len as u64]);
    value.extend_from_slice(steps);
    (first.key, value)
}
