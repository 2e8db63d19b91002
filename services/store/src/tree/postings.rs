//! Leaves in which some rows are [blocks](super::block) of postings.
//!
//! To its users the tree has one row for each posting, with the usual value, rank and share of the
//! digest. Only its memory differs. No row has a key between the first and the last of a block, so
//! inserting an ordinary row there cuts the block in two.

use super::block::{self, Builder, Cursor, OwnedRow, Posting};
use super::cold::Loaded;
use super::{Leaf, Node, ROW_OVERHEAD_BYTES, Row, Rows, Totals, Tree, hash_numbers};
use crate::spill::SpillId;
use std::iter::Peekable;
use std::ops::Range;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

/// The postings that reads have turned into rows, which they borrow. They are freed at the end of
/// each transaction.
#[derive(Default)]
pub(super) struct Decoded {
    leaves: Loaded,
    count: AtomicU32,
}

impl Clone for Decoded {
    fn clone(&self) -> Decoded {
        Decoded::default()
    }
}

impl Decoded {
    /// A leaf of `count` postings from the cursor on.
    fn add(&self, mut cursor: Cursor<'_>, count: usize) -> &Leaf {
        let bytes = Vec::with_capacity(count * (2 * cursor.posting.key.len() + 8));
        let mut leaf = Leaf::new(bytes, Vec::with_capacity(count));
        for _ in 0..count {
            let key = &cursor.posting.key;
            leaf.offsets.push(leaf.bytes.len() as u32);
            leaf.bytes
                .extend_from_slice(&(key.len() as u16).to_le_bytes());
            leaf.bytes.extend_from_slice(key);
            cursor.posting.put_value(&mut leaf.bytes);
            cursor.advance();
        }
        let id = SpillId(self.count.fetch_add(1, Relaxed));
        self.leaves.get_or_insert(id, || leaf)
    }
}

impl Tree {
    /// Inserts leading postings, each a key and the length of its value, that ascend and fall
    /// between the same two keys. Returns zero only if the first key exists.
    pub(crate) fn insert_postings<'a>(
        &mut self,
        postings: &mut Peekable<impl Iterator<Item = (&'a [u8], usize)>>,
        revision: u64,
    ) -> usize {
        let Some(&(first, _)) = postings.peek() else {
            return 0;
        };
        let mut totals = self.totals;
        self.edit(first, |leaf, bound| {
            leaf.insert_postings(postings, revision, bound, &mut totals);
            let mut siblings = Vec::new();
            leaf.split(&mut siblings);
            ((), siblings)
        });
        let count = totals.len - self.totals.len;
        self.totals = totals;
        count
    }

    /// [`Tree::get`] in a leaf that has blocks.
    pub(super) fn get_among_blocks<'a>(&'a self, leaf: &'a Leaf, key: &[u8]) -> Option<Row<'a>> {
        let index = leaf.last_at_most(key)?;
        let row = leaf.row(index);
        if !leaf.is_block(index) {
            return (row.0 == key).then_some(row);
        }
        let mut cursor = Cursor::new(row);
        let is_found = cursor.seek(key) && cursor.posting.key == key;
        is_found.then(|| self.decoded.add(cursor, 1).row(0))
    }

    /// The bytes that the key and value at a rank take, or a posting's share of its block.
    pub(crate) fn stored_bytes_at(&self, rank: usize) -> f64 {
        let (node, first) = self.node_at(rank);
        let leaf = self.leaf(node);
        let (index, ranks) = leaf.row_of(rank - first);
        let (key, value) = leaf.row(index);
        (key.len() + value.len()) as f64 / ranks.len() as f64
    }

    #[inline]
    pub(crate) fn free_decoded(&mut self) {
        if *self.decoded.count.get_mut() > 0 {
            self.decoded = Decoded::default();
        }
    }

    /// Appends validated rows, of which some are blocks. `None` if they are out of order.
    pub(crate) fn load_with_blocks(&mut self, rows: &[Row<'_>]) -> Option<()> {
        let mut rows = rows
            .iter()
            .map(|&(key, value)| (key, [value, &[]]))
            .peekable();
        while let Some(&(key, _)) = rows.peek() {
            if self.len() > 0 && key <= self.last_leaf().1 {
                return None;
            }
            let run = Leaf::take_run(&mut rows, None);
            let mut leaf = run.copy(0..run.offsets.len());
            leaf.find_blocks();
            let totals = leaf.totals();
            self.push(Node::Leaf(leaf).into_child(), totals);
        }
        Some(())
    }
}

impl<'a> Rows<'a> {
    /// `first` is the rank at which the leaf starts.
    pub(super) fn row_among_blocks(
        &mut self,
        leaf: &'a Leaf,
        first: usize,
        rank: usize,
    ) -> Row<'a> {
        if let Some((decoded, start)) = self.decoded
            && (start..start + decoded.offsets.len()).contains(&rank)
        {
            return decoded.row(rank - start);
        }
        let (index, in_leaf) = leaf.row_of(rank - first);
        if !leaf.is_block(index) {
            return leaf.row(index);
        }
        // Decode only the postings that the iterator can still return.
        let block_start = first + in_leaf.start;
        let start = block_start.max(self.ranks.start.min(rank));
        let end = (first + in_leaf.end).min(self.ranks.end.max(rank + 1));
        let mut cursor = Cursor::new(leaf.row(index));
        for _ in block_start..start {
            cursor.advance();
        }
        let decoded = self.tree.decoded.add(cursor, end - start);
        self.decoded = Some((decoded, start));
        decoded.row(rank - start)
    }
}

impl Leaf {
    #[inline]
    pub(super) fn has_blocks(&self) -> bool {
        self.hidden.is_some()
    }

    /// Counts the postings again after an edit.
    #[inline]
    pub(super) fn recount(&mut self) {
        if self.has_blocks() {
            self.find_blocks();
        }
    }

    /// The rows must be versioned keys, because any other value may look like a block.
    pub(super) fn find_blocks(&mut self) {
        let counts = self.rows().filter_map(|(_, value)| block::count(value));
        self.hidden = counts.map(|count| count as u32 - 1).reduce(|a, b| a + b);
    }

    fn is_block(&self, index: usize) -> bool {
        self.has_blocks() && index < self.offsets.len() && block::is_block(self.row(index))
    }

    /// The number of keys that a row stands for.
    fn weight(&self, index: usize) -> usize {
        let count = block::count(self.row(index).1).filter(|_| self.has_blocks());
        count.unwrap_or(1)
    }

    /// The only row that can have `key`.
    fn last_at_most(&self, key: &[u8]) -> Option<usize> {
        self.search(key)
            .map_or_else(|index| index.checked_sub(1), Some)
    }

    /// The row that has the key at a rank within the leaf, and the ranks of all its keys.
    fn row_of(&self, rank: usize) -> (usize, Range<usize>) {
        let mut index = 0;
        let mut start = 0;
        loop {
            let end = start + self.weight(index);
            if rank < end {
                return (index, start..end);
            }
            index += 1;
            start = end;
        }
    }

    /// The number of keys below `key`.
    pub(super) fn rank_among_blocks(&self, key: &[u8]) -> usize {
        let Some(index) = self.last_at_most(key) else {
            return 0;
        };
        let through_row: usize = (0..=index).map(|index| self.weight(index)).sum();
        if !self.is_block(index) {
            return through_row - usize::from(self.row(index).0 == key);
        }
        let mut cursor = Cursor::new(self.row(index));
        if cursor.seek(key) {
            through_row - cursor.later - 1
        } else {
            through_row
        }
    }

    /// The totals of some rows, with each posting of a block.
    pub(super) fn totals_of(&self, rows: Range<usize>) -> Totals {
        let mut totals = Totals::default();
        let mut value = Vec::new();
        for index in rows {
            let row = self.row(index);
            if !self.is_block(index) {
                totals.add(seahash::hash(row.0), row);
                continue;
            }
            totals.row_bytes += ROW_OVERHEAD_BYTES + row.0.len() + row.1.len();
            let mut cursor = Cursor::new(row);
            loop {
                totals.len += 1;
                totals.digest ^= hash_posting(&cursor.posting, &mut value);
                if !cursor.advance() {
                    break;
                }
            }
        }
        totals
    }

    fn insert_postings<'a>(
        &mut self,
        postings: &mut Peekable<impl Iterator<Item = (&'a [u8], usize)>>,
        revision: u64,
        bound: Option<&[u8]>,
        totals: &mut Totals,
    ) {
        let Some(Err(next)) = postings.peek().map(|(first, _)| self.search(first)) else {
            return;
        };
        // Without the second choice, descending keys would each start a block.
        let neighbors = next.checked_sub(1).into_iter().chain([next]);
        let target = neighbors.into_iter().find(|index| self.is_block(*index));
        let (mut builder, rest) = match (target, postings.peek()) {
            (Some(index), Some((first, _))) => Builder::split(self.row(index), first),
            _ => (Builder::default(), None),
        };
        let next_row = (next < self.offsets.len()).then(|| self.row(next).0);
        let next_posting = rest.as_ref().map(|rest| &rest.posting.key[..]);
        let bound = next_posting.or(next_row).or(bound);

        let mut posting = Posting::default();
        let mut value = Vec::new();
        while let Some((key, value_len)) =
            postings.next_if(|(key, _)| *posting.key < **key && bound.is_none_or(|end| *key < end))
        {
            posting.set(key, revision, value_len);
            builder.push(&posting);
            totals.len += 1;
            totals.digest ^= hash_posting(&posting, &mut value);
        }
        let blocks = builder.finish(rest);
        let replaced = target.map_or(next..next, |index| index..index + 1);
        self.replace_blocks(replaced, &blocks, totals);
    }

    /// Returns the value that the key had, if it was a posting.
    pub(super) fn remove_posting(&mut self, key: &[u8], totals: &mut Totals) -> Option<Vec<u8>> {
        let index = self.block_for(key)?;
        let (below, rest) = Builder::split(self.row(index), key);
        let mut rest = rest.filter(|rest| rest.posting.key == key)?;
        let mut value = Vec::new();
        totals.len -= 1;
        totals.digest ^= hash_posting(&rest.posting, &mut value);
        let blocks = below.finish(rest.advance().then_some(rest));
        self.replace_blocks(index..index + 1, &blocks, totals);
        Some(value)
    }

    /// Afterwards, no block has both a key below `key` and one that is not.
    pub(super) fn cut_at(&mut self, key: &[u8], totals: &mut Totals) {
        let Some(index) = self.block_for(key) else {
            return;
        };
        if let (below, Some(rest)) = Builder::split(self.row(index), key) {
            let mut blocks = below.finish(None);
            blocks.extend(Builder::default().finish(Some(rest)));
            self.replace_blocks(index..index + 1, &blocks, totals);
        }
    }

    #[inline]
    fn block_for(&self, key: &[u8]) -> Option<usize> {
        if !self.has_blocks() {
            return None;
        }
        self.last_at_most(key).filter(|index| self.is_block(*index))
    }

    /// Accounts only for the memory. The caller must [`Leaf::recount`].
    fn replace_blocks(&mut self, replaced: Range<usize>, blocks: &[OwnedRow], totals: &mut Totals) {
        totals.row_bytes -= self.stored_bytes();
        for (index, (key, value)) in (replaced.start..).zip(blocks) {
            if index >= replaced.end {
                self.offsets.insert(index, self.offset(index) as u32);
            }
            self.write_row(index, key, value);
        }
        for index in (replaced.start + blocks.len()..replaced.end).rev() {
            self.resize_row(index, 0);
            self.offsets.remove(index);
        }
        self.hidden.get_or_insert(0);
        totals.row_bytes += self.stored_bytes();
    }
}

/// The hash of the ordinary row, whose value it leaves in `value`.
fn hash_posting(posting: &Posting, value: &mut Vec<u8>) -> u64 {
    value.clear();
    posting.put_value(value);
    hash_numbers([seahash::hash(&posting.key), seahash::hash(value)])
}
