//! The score index of a large sorted set: an order-statistic B+tree of records.
//!
//! Inner nodes store each child's entry count and first entry, so finding an entry's rank, the
//! entry at a rank or the rank of a bound takes one descent. An entry is a score and a record
//! handle. The caller, which can read records, breaks ties between equal scores.
//!
//! Each node is a separate allocation, so growth never pauses. Nodes need not be half full: two
//! neighbours merge when they fit well into one, and appending to a full node starts an empty one,
//! which keeps an append-only set dense.

use crate::storage::heap::{Handle, Heap, Relocation};
use std::ops::Range;

/// Maximum entries in a leaf, and maximum children of an inner node.
const WIDTH_MAX: usize = 64;

/// Neighbours with at most this combined width merge. Well below the maximum, so that a set whose
/// size oscillates does not split again.
const JOINED_MAX: usize = WIDTH_MAX * 3 / 4;

const LEAF_BYTES: usize = size_of::<Entries>();
const INNER_BYTES: usize = size_of::<Inner>() + WIDTH_MAX * size_of::<Node>();

/// A record and its score.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Entry {
    pub(crate) score: f64,
    pub(crate) handle: Handle,
}

/// The direction of a traversal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    /// From the lowest score up.
    Up,
    /// From the highest score down.
    Down,
}

/// An order-statistic B+tree.
#[derive(Clone, Default)]
pub(crate) struct Order {
    root: Option<Node>,
    /// Subtrees that [`Order::cut`] has removed.
    cut: Vec<Node>,
    /// Total size of the nodes, including those.
    bytes: usize,
}

#[derive(Clone)]
enum Node {
    Leaf(Box<Entries>),
    Inner(Box<Inner>),
}

struct Inner {
    /// The first entry of each child.
    firsts: Entries,
    counts: [u32; WIDTH_MAX],
    /// Never grows beyond its initial capacity.
    children: Vec<Node>,
}

/// Scores and handles are in separate arrays, because a search reads many scores and few handles.
#[derive(Clone)]
struct Entries {
    len: usize,
    scores: [f64; WIDTH_MAX],
    handles: [Option<Handle>; WIDTH_MAX],
}

impl Order {
    /// The number of entries.
    pub(crate) fn len(&self) -> usize {
        self.root.as_ref().map_or(0, Node::len)
    }

    /// Memory used by the nodes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Modifies the index and reports its change in size to `heap`.
    pub(crate) fn change<T>(
        &mut self,
        heap: &mut Heap,
        change: impl FnOnce(&mut Order, &Heap) -> T,
    ) -> T {
        let before = self.bytes;
        let result = change(self, heap);
        heap.note_directory(before, self.bytes);
        result
    }

    /// The number of entries for which `before` holds. They must precede all others.
    pub(crate) fn place(&self, mut before: impl FnMut(Entry) -> bool) -> usize {
        let mut place = 0;
        let mut next = self.root.as_ref();
        while let Some(node) = next {
            match node {
                Node::Leaf(entries) => return place + entries.partition_point(before),
                Node::Inner(inner) => {
                    let at = inner.firsts.partition_point(&mut before).saturating_sub(1);
                    place += sum(&inner.counts[..at]);
                    next = inner.children.get(at);
                }
            }
        }
        place
    }

    /// The entry at a rank, which must exist.
    pub(crate) fn at(&self, mut place: usize) -> Entry {
        let mut node = self.root.as_ref().expect("the rank is in range");
        loop {
            match node {
                Node::Leaf(entries) => return entries.get(place),
                Node::Inner(inner) => {
                    let at;
                    (at, place) = inner.child_of(place);
                    node = &inner.children[at];
                }
            }
        }
    }

    /// Inserts an entry at a rank, shifting later entries up.
    pub(crate) fn insert(&mut self, place: usize, entry: Entry) {
        self.insert_by(&mut ToGap(place), entry);
    }

    /// Inserts an entry by score in one descent. Among equal scores, it follows those for which
    /// `before` holds.
    pub(crate) fn insert_scored(&mut self, entry: Entry, before: impl FnMut(Handle) -> bool) {
        self.insert_by(&mut ToScoredGap(entry.score, before), entry);
    }

    fn insert_by(&mut self, descent: &mut impl Descent, entry: Entry) {
        let bytes = &mut self.bytes;
        let root = self
            .root
            .get_or_insert_with(|| Node::leaf(Entries::new(), bytes));
        if let Some(right) = root.insert(descent, entry, bytes) {
            let left = self.root.take().expect("the root exists");
            let mut inner = Inner::new();
            inner.put(0, left);
            inner.put(1, right);
            self.root = Some(Node::inner(inner, bytes));
        }
    }

    /// Removes the entry at a rank, which must exist, shifting later entries down.
    pub(crate) fn remove(&mut self, place: usize) -> Entry {
        self.remove_by(&mut ToPlace(place))
    }

    /// Removes the last entry with this score for which `up_to` holds, in one descent. There must
    /// be one, and `up_to` must also hold for all earlier entries with this score.
    pub(crate) fn remove_scored(&mut self, score: f64, up_to: impl FnMut(Handle) -> bool) -> Entry {
        self.remove_by(&mut ToScored(score, up_to))
    }

    fn remove_by(&mut self, descent: &mut impl Descent) -> Entry {
        let root = self.root.as_mut().expect("the rank is in range");
        let entry = root.remove(descent, &mut self.bytes);
        self.shrink_root();
        entry
    }

    /// Removes a range of ranks in O(log n). [`Order::take_cut`] then yields its entries.
    pub(super) fn cut(&mut self, places: Range<usize>) {
        self.root.as_mut().expect("the ranks are in range").cut(
            places,
            &mut self.cut,
            &mut self.bytes,
        );
        self.shrink_root();
    }

    /// Whether [`Order::take_cut`] has entries left.
    #[inline]
    pub(super) fn has_cut(&self) -> bool {
        !self.cut.is_empty()
    }

    /// Frees one leaf that was cut, and returns its handles. Empty if there is none.
    pub(super) fn take_cut(&mut self) -> Vec<Handle> {
        while let Some(node) = self.cut.pop() {
            self.bytes -= node.own_bytes();
            match node {
                Node::Leaf(entries) => {
                    return entries.handles[..entries.len]
                        .iter()
                        .flatten()
                        .copied()
                        .collect();
                }
                Node::Inner(inner) => self.cut.extend(inner.children),
            }
        }
        Vec::new()
    }

    #[inline]
    fn shrink_root(&mut self) {
        while let Some(Node::Inner(inner)) = &mut self.root
            && inner.children.len() == 1
        {
            self.root = inner.children.pop();
            self.bytes -= INNER_BYTES;
        }
        if self.root.as_ref().is_some_and(|root| root.width() == 0) {
            self.bytes -= self.root.take().map_or(0, |root| root.own_bytes());
        }
    }

    /// Replaces the entry that [`Order::remove_scored`] would remove.
    pub(super) fn replace_scored(&mut self, entry: Entry, up_to: impl FnMut(Handle) -> bool) {
        self.root
            .as_mut()
            .expect("the entry exists")
            .replace(&mut ToScored(entry.score, up_to), entry);
    }

    /// Reallocates one leaf and the inner nodes that start with it. Its cursors follow the 32-bit
    /// cursors of the member table.
    pub(super) fn defrag(&mut self, pass: &mut Relocation, cursor: u64) -> Option<u64> {
        const FIRST_CURSOR: u64 = 1 << 32;
        let cursor = cursor.max(FIRST_CURSOR);
        let mut place = (cursor - FIRST_CURSOR) as usize;
        let mut node = self.root.as_mut().filter(|root| place < root.len())?;
        loop {
            match node {
                Node::Leaf(entries) => {
                    if pass.reallocates(LEAF_BYTES) {
                        *entries = entries.clone();
                    }
                    return Some(cursor + (entries.len - place) as u64);
                }
                Node::Inner(inner) => {
                    if place == 0 && pass.reallocates(INNER_BYTES) {
                        let mut copy = Box::new(Inner {
                            firsts: inner.firsts.clone(),
                            counts: inner.counts,
                            ..Inner::new()
                        });
                        copy.children.append(&mut inner.children);
                        *inner = copy;
                    }
                    let at;
                    (at, place) = inner.child_of(place);
                    node = &mut inner.children[at];
                }
            }
        }
    }

    /// Visits the entries in a range of ranks, all of which must exist.
    pub(crate) fn visit(
        &self,
        places: Range<usize>,
        direction: Direction,
        visit: &mut dyn FnMut(Entry),
    ) {
        if let Some(root) = &self.root
            && !places.is_empty()
        {
            root.visit(places, direction, visit);
        }
    }

    /// Frees the last leaf, or returns `false` if there is none. Afterwards the tree supports only
    /// further calls of this method.
    pub(crate) fn free_leaf(&mut self) -> bool {
        let Some(root) = &mut self.root else {
            return false;
        };
        if root.free_leaf(&mut self.bytes) {
            self.root = None;
        }
        true
    }

    /// Asserts that the cached counts and first entries are correct, and that entries are
    /// `in_order`.
    ///
    /// # Panics
    /// If they are not.
    pub(crate) fn check(&self, in_order: &mut dyn FnMut(Entry, Entry) -> bool) {
        let mut last = None;
        let mut bytes = 0;
        if let Some(root) = &self.root {
            assert!(root.width() > 0, "an empty root");
            root.check(&mut bytes, &mut |entry| {
                assert!(
                    last.is_none_or(|last| in_order(last, entry)),
                    "entries out of order"
                );
                last = Some(entry);
            });
        }
        self.cut
            .iter()
            .for_each(|node| node.check(&mut bytes, &mut |_| {}));
        assert_eq!(bytes, self.bytes);
    }
}

/// Guides a descent from the root to an entry, or to a gap between entries.
trait Descent {
    /// The child to descend into.
    fn child(&mut self, inner: &Inner) -> usize;
    /// The final index in the leaf.
    fn place(&mut self, leaf: &Entries) -> usize;
}

/// To the entry at an existing rank.
struct ToPlace(usize);

impl Descent for ToPlace {
    fn child(&mut self, inner: &Inner) -> usize {
        let at;
        (at, self.0) = inner.child_of(self.0);
        at
    }

    fn place(&mut self, _: &Entries) -> usize {
        self.0
    }
}

/// To the gap before a rank.
struct ToGap(usize);

impl Descent for ToGap {
    fn child(&mut self, inner: &Inner) -> usize {
        let at;
        (at, self.0) = inner.child_for(self.0);
        at
    }

    fn place(&mut self, _: &Entries) -> usize {
        self.0
    }
}

/// To the gap after all lower scores and after the equal scores for which the predicate holds.
struct ToScoredGap<F>(f64, F);

impl<F: FnMut(Handle) -> bool> Descent for ToScoredGap<F> {
    fn child(&mut self, inner: &Inner) -> usize {
        inner
            .firsts
            .count_before(self.0, &mut self.1)
            .saturating_sub(1)
    }

    fn place(&mut self, leaf: &Entries) -> usize {
        leaf.count_before(self.0, &mut self.1)
    }
}

/// To the entry just before that gap.
struct ToScored<F>(f64, F);

impl<F: FnMut(Handle) -> bool> Descent for ToScored<F> {
    fn child(&mut self, inner: &Inner) -> usize {
        inner
            .firsts
            .count_before(self.0, &mut self.1)
            .checked_sub(1)
            .expect("the entry exists")
    }

    fn place(&mut self, leaf: &Entries) -> usize {
        leaf.count_before(self.0, &mut self.1)
            .checked_sub(1)
            .expect("the entry exists")
    }
}

impl Node {
    fn leaf(entries: Entries, bytes: &mut usize) -> Node {
        *bytes += LEAF_BYTES;
        Node::Leaf(Box::new(entries))
    }

    fn inner(inner: Inner, bytes: &mut usize) -> Node {
        *bytes += INNER_BYTES;
        Node::Inner(Box::new(inner))
    }

    fn own_bytes(&self) -> usize {
        match self {
            Node::Leaf(_) => LEAF_BYTES,
            Node::Inner(_) => INNER_BYTES,
        }
    }

    /// The number of entries in the subtree.
    fn len(&self) -> usize {
        match self {
            Node::Leaf(entries) => entries.len,
            Node::Inner(inner) => inner.len(),
        }
    }

    /// The number of direct entries or children.
    fn width(&self) -> usize {
        match self {
            Node::Leaf(entries) => entries.len,
            Node::Inner(inner) => inner.children.len(),
        }
    }

    fn first(&self) -> Entry {
        match self {
            Node::Leaf(entries) => entries.get(0),
            Node::Inner(inner) => inner.firsts.get(0),
        }
    }

    /// Returns the new right sibling if the node split.
    fn insert(
        &mut self,
        descent: &mut impl Descent,
        entry: Entry,
        bytes: &mut usize,
    ) -> Option<Node> {
        match self {
            Node::Leaf(entries) => {
                let place = descent.place(entries);
                if entries.len < WIDTH_MAX {
                    entries.insert(place, entry);
                    return None;
                }
                let mut right = entries.split_off(split_at(place));
                if place <= entries.len && entries.len < WIDTH_MAX {
                    entries.insert(place, entry);
                } else {
                    right.insert(place - entries.len, entry);
                }
                Some(Node::leaf(right, bytes))
            }
            Node::Inner(inner) => {
                let at = descent.child(inner);
                let Some(new) = inner.children[at].insert(descent, entry, bytes) else {
                    inner.counts[at] += 1;
                    // Only the first child's first entry can change: an entry that precedes another
                    // child goes to the end of the previous one.
                    if at == 0 {
                        inner.firsts.set(0, inner.children[0].first());
                    }
                    return None;
                };
                inner.refresh_child(at);
                inner
                    .insert_child(at + 1, new)
                    .map(|right| Node::inner(right, bytes))
            }
        }
    }

    fn replace(&mut self, descent: &mut impl Descent, entry: Entry) {
        match self {
            Node::Leaf(entries) => {
                let place = descent.place(entries);
                entries.set(place, entry);
            }
            Node::Inner(inner) => {
                let at = descent.child(inner);
                inner.children[at].replace(descent, entry);
                inner.firsts.set(at, inner.children[at].first());
            }
        }
    }

    fn remove(&mut self, descent: &mut impl Descent, bytes: &mut usize) -> Entry {
        match self {
            Node::Leaf(entries) => {
                let place = descent.place(entries);
                entries.remove(place)
            }
            Node::Inner(inner) => {
                let at = descent.child(inner);
                let entry = inner.children[at].remove(descent, bytes);
                if inner.children[at].width() == 0 {
                    *bytes -= inner.drop_child(at).own_bytes();
                } else {
                    inner.counts[at] -= 1;
                    inner.firsts.set(at, inner.children[at].first());
                    if !inner.join(at, bytes) && at > 0 {
                        inner.join(at - 1, bytes);
                    }
                }
                entry
            }
        }
    }

    /// Moves the entries at `places` to `cut`, as whole subtrees where possible.
    fn cut(&mut self, places: Range<usize>, cut: &mut Vec<Node>, bytes: &mut usize) {
        match self {
            Node::Leaf(entries) => {
                let after = entries.split_off(places.end);
                cut.push(Node::leaf(entries.split_off(places.start), bytes));
                entries.append(&after);
            }
            Node::Inner(inner) => {
                let mut end = inner.len();
                for at in (0..inner.children.len()).rev() {
                    let start = end - inner.counts[at] as usize;
                    let part = places.start.max(start)..places.end.min(end);
                    if part == (start..end) {
                        cut.push(inner.drop_child(at));
                    } else if !part.is_empty() {
                        inner.children[at].cut(part.start - start..part.end - start, cut, bytes);
                        inner.refresh_child(at);
                    }
                    end = start;
                }
            }
        }
    }

    fn visit(&self, places: Range<usize>, direction: Direction, visit: &mut dyn FnMut(Entry)) {
        match (self, direction) {
            (Node::Leaf(entries), Direction::Up) => {
                places.for_each(|place| visit(entries.get(place)))
            }
            (Node::Leaf(entries), Direction::Down) => {
                places.rev().for_each(|place| visit(entries.get(place)))
            }
            (Node::Inner(inner), Direction::Up) => {
                let mut start = 0;
                for (child, count) in inner.children.iter().zip(inner.counts) {
                    visit_part(child, start, count as usize, &places, direction, visit);
                    start += count as usize;
                }
            }
            (Node::Inner(inner), Direction::Down) => {
                let mut end = inner.len();
                for (child, count) in inner.children.iter().zip(inner.counts).rev() {
                    end -= count as usize;
                    visit_part(child, end, count as usize, &places, direction, visit);
                }
            }
        }
    }

    /// Frees the last leaf of the subtree. Returns whether the subtree is now empty.
    fn free_leaf(&mut self, bytes: &mut usize) -> bool {
        let is_emptied = match self {
            Node::Leaf(_) => true,
            Node::Inner(inner) => {
                if inner
                    .children
                    .last_mut()
                    .is_none_or(|last| last.free_leaf(bytes))
                {
                    inner.children.pop();
                }
                inner.children.is_empty()
            }
        };
        if is_emptied {
            *bytes -= self.own_bytes();
        }
        is_emptied
    }

    fn check(&self, bytes: &mut usize, visit: &mut dyn FnMut(Entry)) {
        *bytes += self.own_bytes();
        match self {
            Node::Leaf(entries) => (0..entries.len).for_each(|at| visit(entries.get(at))),
            Node::Inner(inner) => {
                assert_eq!(inner.firsts.len, inner.children.len());
                assert_eq!(
                    inner.children.capacity(),
                    WIDTH_MAX,
                    "capacity differs from the accounted size"
                );
                for (at, child) in inner.children.iter().enumerate() {
                    assert!(child.width() > 0, "an empty node");
                    assert_eq!(
                        (inner.counts[at] as usize, inner.firsts.get(at)),
                        (child.len(), child.first())
                    );
                    child.check(bytes, visit);
                }
            }
        }
    }
}

/// Visits the part of `places` that lies in a child whose first rank is `start`.
fn visit_part(
    child: &Node,
    start: usize,
    count: usize,
    places: &Range<usize>,
    direction: Direction,
    visit: &mut dyn FnMut(Entry),
) {
    let part = places.start.max(start)..places.end.min(start + count);
    if !part.is_empty() {
        child.visit(part.start - start..part.end - start, direction, visit);
    }
}

/// Where to split a full node for an insertion at `place`. Appending leaves the old node full.
fn split_at(place: usize) -> usize {
    if place == WIDTH_MAX {
        WIDTH_MAX
    } else {
        WIDTH_MAX / 2
    }
}

fn sum(counts: &[u32]) -> usize {
    counts.iter().map(|count| *count as usize).sum()
}

impl Clone for Inner {
    fn clone(&self) -> Inner {
        let mut copy = Inner {
            firsts: self.firsts.clone(),
            counts: self.counts,
            ..Inner::new()
        };
        copy.children.extend_from_slice(&self.children);
        copy
    }
}

impl Inner {
    fn new() -> Inner {
        Inner {
            firsts: Entries::new(),
            counts: [0; WIDTH_MAX],
            children: Vec::with_capacity(WIDTH_MAX),
        }
    }

    fn len(&self) -> usize {
        sum(&self.counts[..self.children.len()])
    }

    /// The child that holds the entry at a rank, and the rank within that child.
    fn child_of(&self, mut place: usize) -> (usize, usize) {
        let mut at = 0;
        while place >= self.counts[at] as usize && at + 1 < self.children.len() {
            place -= self.counts[at] as usize;
            at += 1;
        }
        (at, place)
    }

    /// The child that receives a new entry at a rank. At a boundary, this is the end of the left
    /// child.
    fn child_for(&self, mut place: usize) -> (usize, usize) {
        let mut at = 0;
        while place > self.counts[at] as usize && at + 1 < self.children.len() {
            place -= self.counts[at] as usize;
            at += 1;
        }
        (at, place)
    }

    /// Updates the cached count and first entry of a changed child.
    fn refresh_child(&mut self, at: usize) {
        // The count fits, because records have 32-bit handles.
        self.counts[at] = self.children[at].len() as u32;
        self.firsts.set(at, self.children[at].first());
    }

    /// Inserts a child into a node that is not full.
    fn put(&mut self, at: usize, child: Node) {
        let len = self.children.len();
        self.counts.copy_within(at..len, at + 1);
        self.firsts.insert(at, child.first());
        self.children.insert(at, child);
        self.refresh_child(at);
    }

    /// Inserts a child. Returns the new right sibling if the node split.
    fn insert_child(&mut self, at: usize, child: Node) -> Option<Inner> {
        if self.children.len() < WIDTH_MAX {
            self.put(at, child);
            return None;
        }
        let middle = split_at(at);
        let mut right = Inner::new();
        right.firsts = self.firsts.split_off(middle);
        right.counts[..WIDTH_MAX - middle].copy_from_slice(&self.counts[middle..]);
        right.children.extend(self.children.drain(middle..));
        if at <= middle && middle < WIDTH_MAX {
            self.put(at, child);
        } else {
            right.put(at - middle, child);
        }
        Some(right)
    }

    fn drop_child(&mut self, at: usize) -> Node {
        let len = self.children.len();
        self.counts.copy_within(at + 1..len, at);
        self.firsts.remove(at);
        self.children.remove(at)
    }

    /// Merges two neighbours if they fit into one node. Returns whether they did.
    fn join(&mut self, at: usize, bytes: &mut usize) -> bool {
        let Some(right) = self.children.get(at + 1) else {
            return false;
        };
        if self.children[at].width() + right.width() > JOINED_MAX {
            return false;
        }
        let right = self.drop_child(at + 1);
        *bytes -= right.own_bytes();
        match (&mut self.children[at], right) {
            (Node::Leaf(left), Node::Leaf(right)) => left.append(&right),
            (Node::Inner(left), Node::Inner(mut right)) => {
                let from = left.children.len();
                let len = right.children.len();
                left.firsts.append(&right.firsts);
                left.counts[from..from + len].copy_from_slice(&right.counts[..len]);
                left.children.append(&mut right.children);
            }
            _ => unreachable!("siblings are at the same level"),
        }
        self.refresh_child(at);
        true
    }
}

impl Entries {
    fn new() -> Entries {
        Entries {
            len: 0,
            scores: [0.0; WIDTH_MAX],
            handles: [None; WIDTH_MAX],
        }
    }

    #[inline]
    fn get(&self, at: usize) -> Entry {
        debug_assert!(at < self.len);
        Entry {
            score: self.scores[at],
            handle: self.handles[at].expect("the slot is occupied"),
        }
    }

    fn set(&mut self, at: usize, entry: Entry) {
        self.scores[at] = entry.score;
        self.handles[at] = Some(entry.handle);
    }

    fn insert(&mut self, at: usize, entry: Entry) {
        self.scores.copy_within(at..self.len, at + 1);
        self.handles.copy_within(at..self.len, at + 1);
        self.set(at, entry);
        self.len += 1;
    }

    fn remove(&mut self, at: usize) -> Entry {
        let entry = self.get(at);
        self.scores.copy_within(at + 1..self.len, at);
        self.handles.copy_within(at + 1..self.len, at);
        self.len -= 1;
        entry
    }

    fn split_off(&mut self, at: usize) -> Entries {
        let mut right = Entries::new();
        right.append_part(self, at);
        self.len = at;
        right
    }

    fn append(&mut self, other: &Entries) {
        self.append_part(other, 0);
    }

    fn append_part(&mut self, other: &Entries, from: usize) {
        let len = self.len + other.len - from;
        self.scores[self.len..len].copy_from_slice(&other.scores[from..other.len]);
        self.handles[self.len..len].copy_from_slice(&other.handles[from..other.len]);
        self.len = len;
    }

    /// The number of entries with a lower score, or with this score and for which `before` holds.
    #[inline]
    fn count_before(&self, score: f64, before: &mut impl FnMut(Handle) -> bool) -> usize {
        let scores = &self.scores[..self.len];
        let lower = scores.partition_point(|other| *other < score);
        if scores.get(lower) != Some(&score) {
            return lower;
        }
        let equal = scores[lower..].partition_point(|other| *other == score);
        let handles = &self.handles[lower..lower + equal];
        lower + handles.partition_point(|handle| before(handle.expect("the slot is occupied")))
    }

    fn partition_point(&self, mut before: impl FnMut(Entry) -> bool) -> usize {
        let mut low = 0;
        let mut high = self.len;
        while low < high {
            let middle = low.midpoint(high);
            if before(self.get(middle)) {
                low = middle + 1
            } else {
                high = middle
            }
        }
        low
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn entry(number: u32) -> Entry {
        Entry {
            score: f64::from(number / 4),
            handle: Handle::from_bits(number + 1).unwrap(),
        }
    }

    fn is_before(left: Entry, right: Entry) -> bool {
        (left.score, left.handle.bits()) < (right.score, right.handle.bits())
    }

    #[track_caller]
    fn check_same(order: &Order, model: &[u32]) {
        order.check(&mut is_before);
        assert_eq!(order.len(), model.len());
        let mut up = Vec::new();
        let mut down = Vec::new();
        order.visit(0..model.len(), Direction::Up, &mut |entry| up.push(entry));
        order.visit(0..model.len(), Direction::Down, &mut |entry| {
            down.push(entry)
        });
        assert!(
            up.iter()
                .copied()
                .eq(model.iter().map(|number| entry(*number)))
        );
        assert!(
            down.iter()
                .copied()
                .eq(model.iter().rev().map(|number| entry(*number)))
        );
    }

    fn put(order: &mut Order, model: &mut Vec<u32>, number: u32) {
        let place = order.place(|other| is_before(other, entry(number)));
        match model.binary_search(&number) {
            Ok(at) => {
                assert_eq!((place, order.at(place)), (at, entry(number)));
                let handle = entry(number).handle;
                let removed = match number % 2 {
                    0 => order.remove(place),
                    _ => order
                        .remove_scored(entry(number).score, |other| other.bits() <= handle.bits()),
                };
                assert_eq!(removed, entry(number));
                model.remove(at);
            }
            Err(at) => {
                assert_eq!(place, at);
                match number % 2 {
                    0 => order.insert(place, entry(number)),
                    _ => order.insert_scored(entry(number), |other| {
                        is_before(
                            Entry {
                                handle: other,
                                ..entry(number)
                            },
                            entry(number),
                        )
                    }),
                }
                model.insert(at, number);
            }
        }
    }

    #[test]
    fn grows_and_shrinks_in_any_order() {
        const LEN: u32 = 10_000;
        let scattered = |number: u32| (u64::from(number) * 7919 % u64::from(LEN)) as u32;
        let orders: [&dyn Fn(u32) -> u32; 3] =
            [&|number| number, &|number| LEN - 1 - number, &scattered];
        for insert_order in orders {
            for remove_order in orders {
                let mut order = Order::default();
                let mut model = Vec::new();
                (0..LEN).for_each(|number| put(&mut order, &mut model, insert_order(number)));
                check_same(&order, &model);
                let grown = order.bytes();
                assert!(grown < LEN as usize * 30, "{grown} bytes");
                (0..LEN * 9 / 10)
                    .for_each(|number| put(&mut order, &mut model, remove_order(number)));
                check_same(&order, &model);
                assert!(
                    order.bytes() * 3 < grown,
                    "{} of {grown} bytes are left",
                    order.bytes()
                );
                (LEN * 9 / 10..LEN)
                    .for_each(|number| put(&mut order, &mut model, remove_order(number)));
                assert_eq!((order.len(), order.bytes()), (0, 0));
            }
        }
    }

    #[test]
    fn appends_leave_full_nodes() {
        let mut order = Order::default();
        (0..64 * 64).for_each(|number| order.insert(number as usize, entry(number)));
        assert_eq!(order.bytes(), 64 * LEAF_BYTES + INNER_BYTES);
    }

    #[test]
    fn frees_one_leaf_at_a_time() {
        let mut order = Order::default();
        (0..20_000).for_each(|number| order.insert(number as usize, entry(number)));
        let mut last = order.bytes();
        while order.free_leaf() {
            assert!(last > order.bytes() && last - order.bytes() <= LEAF_BYTES + 3 * INNER_BYTES);
            last = order.bytes();
        }
        assert_eq!(last, 0);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(60))]

        #[test]
        fn matches_sorted_vector(
            runs in prop::collection::vec((0..3000u32, 1..300u32, 1..4u32), 1..40),
            parts in prop::collection::vec((0.0..1.0f64, 0.0..1.0f64), 8)
        ) {
            let mut order = Order::default();
            let mut model = Vec::new();
            for (from, len, step) in runs {
                (0..len).for_each(|index| put(&mut order, &mut model, from + index * step));
                order.check(&mut is_before);
            }
            check_same(&order, &model);
            for (from, to) in parts {
                let [from, to] = [from, to].map(|part| (part * (model.len() + 1) as f64) as usize);
                let part = from.min(to)..from.max(to);
                let mut up = Vec::new();
                let mut down = Vec::new();
                order.visit(part.clone(), Direction::Up, &mut |entry| up.push(entry));
                order.visit(part.clone(), Direction::Down, &mut |entry| {
                    down.insert(0, entry)
                });
                prop_assert!(
                    up.iter()
                        .copied()
                        .eq(model[part].iter().map(|number| entry(*number)))
                );
                prop_assert_eq!(up, down);
            }
        }
    }
}
