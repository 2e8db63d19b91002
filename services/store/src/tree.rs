//! A copy-on-write B+ tree from byte strings to byte strings.
//!
//! A leaf packs its rows into one allocation. Inner nodes count the rows below each child, so
//! ranges are counted and skipped in O(log n). Cloning is O(1); a write then copies only its own
//! path. Only a root leaf is ever empty. A leaf may be [on disk](cold), and may hold many
//! [postings] in one row.

mod block;
mod bulk;
mod cold;
#[cfg(test)]
mod cold_tests;
mod defrag;
mod discard;
mod linked;
mod postings;
#[cfg(test)]
mod postings_tests;

pub(crate) use block::{POSTING_KEY_BYTES_MAX, is_block, is_valid_block};
pub(crate) use bulk::RemovedRows;
pub(crate) use cold::Entry as SpillEntry;
pub(crate) use cold::Span;
pub use cold::Sweep;
pub(crate) use linked::LeafSummary;

use crate::KeyRange;
use cold::{ColdLeaf, LeafLoader, Loaded, Residency};
use postings::Decoded;
use std::ops::Range;
use std::sync::Arc;

/// An insert splits a leaf above this size, unless it has only one row.
const LEAF_BYTES_MAX: usize = if cfg!(test) { 96 } else { 4096 };
const CHILDREN_MAX: usize = if cfg!(test) { 4 } else { 64 };
/// Leaves grow by this much rather than by doubling, so a half-full leaf wastes little.
const LEAF_SLACK_BYTES: usize = 256;
/// A row's key length and offset.
const ROW_OVERHEAD_BYTES: usize = 6;

/// A key and its value.
pub(crate) type Row<'a> = (&'a [u8], &'a [u8]);

#[derive(Clone, Default)]
pub(crate) struct Tree {
    root: Arc<Node>,
    totals: Totals,
    loaded: Loaded,
    decoded: Decoded,
    saved_bytes: usize,
}

#[derive(Clone, Copy, Default)]
struct Totals {
    len: usize,
    row_bytes: usize,
    /// The XOR of the rows' hashes.
    digest: u64,
}

enum Node {
    Leaf(Leaf),
    Cold(ColdLeaf),
    Inner(Vec<Child>),
}

impl Clone for Node {
    fn clone(&self) -> Node {
        match self {
            Node::Leaf(leaf) => Node::Leaf(leaf.clone()),
            Node::Cold(_) => unreachable!("a cold leaf is read before it changes"),
            Node::Inner(children) => Node::Inner(children.clone()),
        }
    }
}

#[derive(Clone)]
struct Child {
    /// A lower bound of the child's keys, above all keys of the previous child. A search ignores
    /// that of a first child.
    /// For a cold leaf it is the first key or, in the leftmost, empty. Snapshots store it, so it
    /// must not be an erased key.
    separator: Separator,
    len: usize,
    node: Arc<Node>,
}

#[derive(Clone)]
struct Separator {
    /// Decides most comparisons without the cache miss of reading the key.
    head: u128,
    key: Box<[u8]>,
}

/// Rows in key order, each as `key length u16 | key | value`.
#[derive(Clone, Default)]
struct Leaf {
    bytes: Vec<u8>,
    offsets: Vec<u32>,
    /// Set if some rows are blocks: how many more keys than rows the leaf has.
    hidden: Option<u32>,
    residency: Residency,
}

impl Tree {
    pub(crate) fn len(&self) -> usize {
        self.totals.len
    }

    /// Estimated memory: the rows, plus a quarter for nodes, spare capacity and allocator rounding.
    pub(crate) fn bytes(&self) -> usize {
        self.totals.row_bytes + self.totals.row_bytes / 4
    }

    pub(crate) fn digest(&self) -> u64 {
        self.totals.digest
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<Row<'_>> {
        let mut node = &*self.root;
        loop {
            match node {
                Node::Inner(children) => node = &children[child_for(children, key)].node,
                node => {
                    let leaf = self.leaf(node);
                    if leaf.has_blocks() {
                        return self.get_among_blocks(leaf, key);
                    }
                    return leaf.search(key).ok().map(|index| leaf.row(index));
                }
            }
        }
    }

    /// The rows of a node without children, which are read from the disk if it is cold.
    #[inline]
    fn leaf<'a>(&'a self, node: &'a Node) -> &'a Leaf {
        match node {
            Node::Leaf(leaf) => {
                leaf.residency.note_read();
                leaf
            }
            Node::Cold(cold) => self.loaded.get_or_read(cold),
            Node::Inner(_) => unreachable!("the node has no children"),
        }
    }

    pub(crate) fn iter(&self) -> Rows<'_> {
        self.by_rank(0..self.len())
    }

    pub(crate) fn iter_from(&self, start: &[u8]) -> Rows<'_> {
        self.by_rank(self.rank(start)..self.len())
    }

    pub(crate) fn range(&self, range: &KeyRange) -> Rows<'_> {
        self.by_rank(
            self.rank(&range.start)..range.end.as_ref().map_or(self.len(), |end| self.rank(end)),
        )
    }

    fn by_rank(&self, ranks: Range<usize>) -> Rows<'_> {
        Rows {
            tree: self,
            ranks,
            leaf: None,
            decoded: None,
        }
    }

    /// The number of keys below `key`.
    pub(crate) fn rank(&self, key: &[u8]) -> usize {
        let mut node = &*self.root;
        let mut rank = 0;
        loop {
            match node {
                Node::Inner(children) => {
                    let index = child_for(children, key);
                    rank += children[..index]
                        .iter()
                        .map(|child| child.len)
                        .sum::<usize>();
                    node = &children[index].node;
                }
                node => {
                    let leaf = self.leaf(node);
                    if leaf.has_blocks() {
                        return rank + leaf.rank_among_blocks(key);
                    }
                    return rank + leaf.search(key).unwrap_or_else(|index| index);
                }
            }
        }
    }

    /// The leaf node that holds `rank`, and the rank of its first row.
    fn node_at(&self, rank: usize) -> (&Node, usize) {
        let mut node = &*self.root;
        let mut first = 0;
        loop {
            match node {
                Node::Inner(children) => {
                    let mut index = 0;
                    while rank >= first + children[index].len {
                        first += children[index].len;
                        index += 1;
                    }
                    node = &children[index].node;
                }
                node => return (node, first),
            }
        }
    }

    /// Inserts, replaces or, given `None`, removes a row. Returns the previous value. The key must
    /// be shorter than 64 KiB.
    pub(crate) fn set(&mut self, key: &[u8], value: Option<&[u8]>) -> Option<Vec<u8>> {
        let mut totals = self.totals;
        let mut old_posting = None;
        let old = self.edit(key, |leaf, _| {
            old_posting = leaf.remove_posting(key, &mut totals);
            if value.is_some() {
                leaf.cut_at(key, &mut totals);
            }
            leaf.set(key, value)
        });
        self.totals = totals;
        let key_hash = seahash::hash(key);
        value
            .into_iter()
            .for_each(|value| self.totals.add(key_hash, (key, value)));
        old.iter()
            .for_each(|value| self.totals.remove(key_hash, (key, value)));
        old.or(old_posting)
    }

    /// Changes the leaf for `key`. `change` also gets the bound that its keys must stay below, and
    /// returns its new right siblings.
    fn edit<T>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(&mut Leaf, Option<&[u8]>) -> (T, Vec<Child>),
    ) -> T {
        self.free_decoded();
        let mut loader = LeafLoader {
            loaded: &self.loaded,
            saved_bytes: &mut self.saved_bytes,
        };
        let (result, siblings, _) =
            loader
                .make_mut(&mut self.root)
                .edit(key, None, &mut loader, change);
        if !siblings.is_empty() {
            let first = Child {
                separator: Separator::new(&[]),
                len: self.root.len(),
                node: self.root.clone(),
            };
            self.root = Arc::new(Node::Inner(
                std::iter::once(first).chain(siblings).collect(),
            ));
        }
        while let Node::Inner(children) = &*self.root
            && children.len() <= 1
        {
            self.root = children
                .first()
                .map(|child| child.node.clone())
                .unwrap_or_default();
        }
        result
    }

    pub(crate) fn into_leaves(self) -> Leaves {
        Leaves(vec![(self.root, Box::default())])
    }
}

impl Totals {
    fn add(&mut self, key_hash: u64, (key, value): Row<'_>) {
        self.len += 1;
        self.row_bytes += ROW_OVERHEAD_BYTES + key.len() + value.len();
        self.digest ^= hash_numbers([key_hash, seahash::hash(value)]);
    }

    fn remove(&mut self, key_hash: u64, (key, value): Row<'_>) {
        self.len -= 1;
        self.row_bytes -= ROW_OVERHEAD_BYTES + key.len() + value.len();
        self.digest ^= hash_numbers([key_hash, seahash::hash(value)]);
    }
}

/// A portable hash of a sequence of numbers.
pub(crate) fn hash_numbers<const N: usize>(numbers: [u64; N]) -> u64 {
    seahash::hash(numbers.map(u64::to_le_bytes).as_flattened())
}

fn child_for(children: &[Child], key: &[u8]) -> usize {
    let head = head_of(key);
    children[1..].partition_point(|Child { separator, .. }| {
        if separator.head == head {
            *separator.key <= *key
        } else {
            separator.head < head
        }
    })
}

/// The first bytes of a key, padded with zeros. A lower head means a lower key.
fn head_of(key: &[u8]) -> u128 {
    let padded = || {
        let mut head = [0; 16];
        head[..key.len()].copy_from_slice(key);
        head
    };
    u128::from_be_bytes(key.first_chunk().copied().unwrap_or_else(padded))
}

impl Separator {
    fn new(key: &[u8]) -> Separator {
        Separator {
            head: head_of(key),
            key: key.into(),
        }
    }
}

impl Default for Node {
    fn default() -> Node {
        Node::Leaf(Leaf::default())
    }
}

impl Node {
    fn len(&self) -> usize {
        match self {
            Node::Leaf(leaf) => leaf.len(),
            Node::Cold(cold) => cold.len as usize,
            Node::Inner(children) => children.iter().map(|child| child.len).sum(),
        }
    }

    /// Also returns the new right siblings if the node was split, and the change in the number of
    /// rows.
    fn edit<T>(
        &mut self,
        key: &[u8],
        bound: Option<&[u8]>,
        loader: &mut LeafLoader<'_>,
        change: impl FnOnce(&mut Leaf, Option<&[u8]>) -> (T, Vec<Child>),
    ) -> (T, Vec<Child>, isize) {
        let children = match self {
            Node::Leaf(leaf) => {
                leaf.residency.note_write();
                let before = leaf.len();
                let (result, siblings) = change(leaf, bound);
                leaf.recount();
                let after = leaf.len() + siblings.iter().map(|sibling| sibling.len).sum::<usize>();
                return (result, siblings, after as isize - before as isize);
            }
            Node::Cold(_) => unreachable!("the caller has read it"),
            Node::Inner(children) => children,
        };
        let index = child_for(children, key);
        let (child, later) = children[index..]
            .split_first_mut()
            .expect("the index is that of a child");
        let bound = later.first().map(|next| &*next.separator.key).or(bound);
        let (result, siblings, growth) = loader
            .make_mut(&mut child.node)
            .edit(key, bound, loader, change);
        child.len = child.len.strict_add_signed(growth);
        if child.len == 0 {
            children.remove(index);
        } else if growth < 0 || !siblings.is_empty() {
            child.len -= siblings.iter().map(|sibling| sibling.len).sum::<usize>();
            let last = index + siblings.len();
            children.splice(index + 1..index + 1, siblings);
            merge_if_small(children, last + 1);
            merge_if_small(children, index);
        }
        if children.len() <= CHILDREN_MAX {
            return (result, Vec::new(), growth);
        }
        let right = children.split_off(children.len() / 2);
        children.shrink_to_fit();
        (result, vec![Node::Inner(right).into_child()], growth)
    }

    fn into_child(mut self) -> Child {
        if let Node::Leaf(leaf) = &mut self {
            leaf.recount();
        }
        let separator = match &self {
            Node::Leaf(leaf) => Separator::new(leaf.row(0).0),
            Node::Cold(_) => unreachable!("a new node is in memory"),
            Node::Inner(children) => children[0].separator.clone(),
        };
        Child {
            separator,
            len: self.len(),
            node: Arc::new(self),
        }
    }
}

/// Merges the child at `index` into its left neighbor if together they fill at most three quarters
/// of a node.
fn merge_if_small(children: &mut Vec<Child>, index: usize) {
    let Some([left, right]) = children.get(index.saturating_sub(1)..=index) else {
        return;
    };
    let fits = match (&*left.node, &*right.node) {
        (Node::Leaf(left), Node::Leaf(right)) => {
            left.bytes.len() + right.bytes.len() <= LEAF_BYTES_MAX * 3 / 4
        }
        // A merge is not worth a disk read.
        (Node::Cold(_), _) | (_, Node::Cold(_)) => false,
        (Node::Inner(left), Node::Inner(right)) => left.len() + right.len() <= CHILDREN_MAX * 3 / 4,
        _ => unreachable!("siblings have equal heights"),
    };
    if !fits {
        return;
    }
    let Child {
        separator,
        len,
        node,
    } = children.remove(index);
    let left = &mut children[index - 1];
    left.len += len;
    match (Arc::make_mut(&mut left.node), Arc::unwrap_or_clone(node)) {
        (Node::Leaf(left), Node::Leaf(right)) => {
            left.residency.note_write();
            let base = left.bytes.len() as u32;
            left.offsets
                .extend(right.offsets.iter().map(|offset| base + offset));
            left.bytes = [&left.bytes[..], &right.bytes].concat();
            if let Some(hidden) = right.hidden {
                *left.hidden.get_or_insert(0) += hidden;
            }
        }
        (Node::Inner(left), Node::Inner(mut right)) => {
            if !matches!(*right[0].node, Node::Cold(_)) {
                right[0].separator = separator;
            }
            left.append(&mut right);
        }
        _ => unreachable!("siblings have equal heights"),
    }
}

impl Leaf {
    fn new(bytes: Vec<u8>, offsets: Vec<u32>) -> Leaf {
        Leaf {
            bytes,
            offsets,
            hidden: None,
            residency: Residency::default(),
        }
    }

    /// The number of keys.
    fn len(&self) -> usize {
        self.offsets.len() + self.hidden.unwrap_or(0) as usize
    }

    fn offset(&self, index: usize) -> usize {
        self.offsets
            .get(index)
            .map_or(self.bytes.len(), |offset| *offset as usize)
    }

    fn row(&self, index: usize) -> Row<'_> {
        split_row(&self.bytes[self.offset(index)..self.offset(index + 1)])
    }

    fn rows(&self) -> impl Iterator<Item = Row<'_>> {
        (0..self.offsets.len()).map(|index| self.row(index))
    }

    fn search(&self, key: &[u8]) -> Result<usize, usize> {
        self.offsets
            .binary_search_by(|offset| split_row(&self.bytes[*offset as usize..]).0.cmp(key))
    }

    fn set(&mut self, key: &[u8], value: Option<&[u8]>) -> (Option<Vec<u8>>, Vec<Child>) {
        let found = self.search(key);
        let old = found.ok().map(|index| self.row(index).1.to_vec());
        let mut siblings = Vec::new();
        match (found, value) {
            (Err(_), None) => {}
            (Ok(index), None) => {
                self.resize_row(index, 0);
                self.offsets.remove(index);
            }
            (Ok(index), Some(value)) => self.write_row(index, key, value),
            // A new neighbor of a large row gets its own leaf, so that the large row is not copied.
            (Err(index), Some(value))
                if self.bytes.len() > LEAF_BYTES_MAX && self.offsets.len() == 1 =>
            {
                let mut other = Leaf::new(Vec::new(), vec![0]);
                other.write_row(0, key, value);
                if index == 0 {
                    std::mem::swap(self, &mut other);
                }
                siblings.push(Node::Leaf(other).into_child());
            }
            (Err(index), Some(value)) => {
                self.offsets.insert(index, self.offset(index) as u32);
                self.write_row(index, key, value);
            }
        }
        self.split(&mut siblings);
        (old, siblings)
    }

    fn write_row(&mut self, index: usize, key: &[u8], value: &[u8]) {
        let key_len = u16::try_from(key.len()).expect("callers limit key lengths");
        let row = self.resize_row(index, 2 + key.len() + value.len());
        row[..2].copy_from_slice(&key_len.to_le_bytes());
        row[2..2 + key.len()].copy_from_slice(key);
        row[2 + key.len()..].copy_from_slice(value);
    }

    fn resize_row(&mut self, index: usize, len: usize) -> &mut [u8] {
        let start = self.offset(index);
        let end = self.offset(index + 1);
        let old_total = self.bytes.len();
        let total = old_total - (end - start) + len;
        if total > self.bytes.capacity() || total + 2 * LEAF_SLACK_BYTES < self.bytes.capacity() {
            // Not `shrink_to`: the allocator keeps a block that is still half used.
            let mut bytes = Vec::with_capacity(total + LEAF_SLACK_BYTES);
            bytes.extend_from_slice(&self.bytes[..start]);
            bytes.resize(start + len, 0);
            bytes.extend_from_slice(&self.bytes[end..]);
            self.bytes = bytes;
        } else if total == old_total {
            return &mut self.bytes[start..end];
        } else {
            self.bytes.resize(total.max(old_total), 0);
            self.bytes.copy_within(end..old_total, start + len);
        }
        self.bytes.truncate(total);
        for offset in &mut self.offsets[index + 1..] {
            *offset = *offset + total as u32 - old_total as u32;
        }
        &mut self.bytes[start..start + len]
    }

    /// Halves an oversized leaf until every part fits or has one row. Appends the parts after the
    /// first to `siblings`.
    fn split(&mut self, siblings: &mut Vec<Child>) {
        let len = self.offsets.len();
        if self.bytes.len() <= LEAF_BYTES_MAX || len == 1 {
            return;
        }
        let middle = self
            .offsets
            .partition_point(|offset| (*offset as usize) < self.bytes.len() / 2)
            .min(len - 1);
        let mut right = self.copy(middle..len);
        *self = self.copy(0..middle);
        self.split(siblings);
        let position = siblings.len();
        right.split(siblings);
        siblings.insert(position, Node::Leaf(right).into_child());
    }

    fn copy(&self, rows: Range<usize>) -> Leaf {
        let bytes = self.offset(rows.start)..self.offset(rows.end);
        let mut copy = Leaf::new(
            self.bytes[bytes.clone()].to_vec(),
            self.offsets[rows]
                .iter()
                .map(|offset| offset - bytes.start as u32)
                .collect(),
        );
        if self.has_blocks() {
            copy.find_blocks();
        }
        copy
    }
}

fn split_row(bytes: &[u8]) -> Row<'_> {
    bytes[2..].split_at(usize::from(u16::from_le_bytes([bytes[0], bytes[1]])))
}

/// An iterator over keys and values in key order. `len` is O(1), and `nth` and `skip` are O(log n).
#[derive(Clone)]
pub struct Rows<'a> {
    tree: &'a Tree,
    ranks: Range<usize>,
    /// The last leaf visited, and the rank of its first row.
    leaf: Option<(&'a Leaf, usize)>,
    /// The same for the last postings that were decoded.
    decoded: Option<(&'a Leaf, usize)>,
}

impl<'a> Rows<'a> {
    fn row(&mut self, rank: usize) -> Row<'a> {
        let cached = self
            .leaf
            .filter(|(leaf, first)| (*first..first + leaf.len()).contains(&rank));
        let (leaf, first) = cached.unwrap_or_else(|| {
            let (node, first) = self.tree.node_at(rank);
            if matches!(node, Node::Cold(_))
                && self
                    .leaf
                    .is_some_and(|(leaf, previous)| previous + leaf.len() == first)
            {
                self.tree.read_ahead(first..self.ranks.end);
            }
            (self.tree.leaf(node), first)
        });
        self.leaf = Some((leaf, first));
        if leaf.has_blocks() {
            return self.row_among_blocks(leaf, first, rank);
        }
        leaf.row(rank - first)
    }
}

impl<'a> Iterator for Rows<'a> {
    type Item = (&'a [u8], &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        self.ranks.next().map(|rank| self.row(rank))
    }

    fn nth(&mut self, n: usize) -> Option<Self::Item> {
        self.ranks.nth(n).map(|rank| self.row(rank))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.ranks.size_hint()
    }
}

impl DoubleEndedIterator for Rows<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.ranks.next_back().map(|rank| self.row(rank))
    }
}

impl ExactSizeIterator for Rows<'_> {}

/// Consumes a tree leaf by leaf, releasing each node once it has been visited. Cold leaves come
/// with their separator.
pub(crate) struct Leaves(Vec<(Arc<Node>, Box<[u8]>)>);

impl Leaves {
    /// Visits the rows of the next leaf, with each block as one. Returns `false` if there is none.
    pub(crate) fn visit_next(&mut self, visit: impl FnMut(Row<'_>)) -> bool {
        self.descend();
        match self.0.pop().map(|(node, _)| node).as_deref() {
            Some(Node::Leaf(leaf)) => leaf.rows().for_each(visit),
            Some(Node::Cold(cold)) => cold.read().rows().for_each(visit),
            _ => return false,
        }
        true
    }

    /// Releases the next leaf without reading it. Returns `false` if there is none.
    pub(crate) fn skip_next(&mut self) -> bool {
        self.descend();
        self.0.pop().is_some()
    }

    /// Puts the next leaf on top of the stack.
    fn descend(&mut self) {
        while let Some((node, _)) = self.0.pop_if(|(node, _)| matches!(**node, Node::Inner(_)))
            && let Node::Inner(children) = &*node
        {
            let separator_of = |child: &Child| {
                if matches!(*child.node, Node::Cold(_)) {
                    child.separator.key.clone()
                } else {
                    Box::default()
                }
            };
            self.0.extend(
                children
                    .iter()
                    .rev()
                    .map(|child| (child.node.clone(), separator_of(child))),
            );
        }
    }
}
