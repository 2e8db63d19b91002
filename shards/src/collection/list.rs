//! The elements of a large list, in order.
//!
//! A deque of nodes ([`node`]), each holding a few kilobytes of packed elements or one longer
//! element. Both ends are O(1). An access in the middle sums node counts from the nearer end and
//! then changes one node.

mod encoding;
mod node;
pub(crate) mod packed;
mod snapshot_cursor;
#[cfg(test)]
mod tests;
mod undo;
mod value;

pub(crate) use value::ListType;

use super::compact::Layout;
use super::element::{Element, Needle};
use super::undo::UndoLog;
use super::{Large, PackLimits, View};
use crate::storage::heap::Heap;
use crate::value::LargeValue;
use node::Node;
use snapshot_cursor::SnapshotCursor;
use std::collections::{VecDeque, vec_deque};
use std::ops::Range;
use undo::Undo;

/// One of the two ends of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// Left, where the first element is.
    Head,
    /// Right.
    Tail,
}

impl End {
    /// The opposite end.
    pub(crate) fn other(self) -> End {
        match self {
            End::Head => End::Tail,
            End::Tail => End::Head,
        }
    }
}

/// A trim that removes more nodes than this frees them in later ticks.
const FREED_AT_ONCE_MAX: usize = 64;

/// A large list.
#[derive(Default)]
pub(crate) struct List {
    /// No node is empty.
    nodes: VecDeque<Node>,
    len: usize,
    /// Total size of the nodes' buffers.
    buffer_bytes: usize,
    /// The last snapshot mark assigned to a node.
    mark: u64,
    snapshot: Option<Box<SnapshotCursor>>,
    undo: UndoLog<Undo>,
}

impl List {
    /// A copy with the same elements. The caller accounts for its memory.
    pub(super) fn duplicate(&self) -> List {
        let nodes: VecDeque<Node> = self.nodes.iter().map(Node::copy).collect();
        List {
            buffer_bytes: nodes.iter().map(Node::buffer_bytes).sum(),
            nodes,
            len: self.len,
            ..List::default()
        }
    }

    /// Whether the list might be small enough to be packed. O(nodes).
    pub(super) fn may_fit(&self, limits: &PackLimits) -> bool {
        // A node repeats each frame. That takes one byte, and at most one more per 128 bytes.
        let used_bytes: usize = self.nodes.iter().map(Node::used_bytes).sum();
        let packed_bytes_min = used_bytes - self.len - used_bytes / 128;
        limits.fits_list(self.len, packed_bytes_min)
    }

    /// Builds a list from elements in order.
    pub(crate) fn of<'e>(elements: impl Iterator<Item = Element<'e>>, heap: &mut Heap) -> List {
        let mut list = List::default();
        let mut elements = elements.map(Element::smallest);
        loop {
            // Fill the last node, up to the first element that needs an allocation.
            let next = match list.nodes.back_mut() {
                Some(last) => {
                    let len_before = last.len();
                    let next = last.fill(&mut elements);
                    list.len += last.len() - len_before;
                    next
                }
                None => elements.next(),
            };
            let Some(element) = next else {
                return list;
            };
            list.push_element(heap, End::Tail, element);
        }
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Memory used by the nodes and the deque, all outside the heap.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.buffer_bytes + self.nodes.capacity() * size_of::<Node>()
    }

    /// Adds an element at one end.
    #[inline]
    pub(crate) fn push(&mut self, heap: &mut Heap, end: End, element: &[u8]) {
        self.push_element(heap, end, Element::of(element));
    }

    #[inline]
    fn push_element(&mut self, heap: &mut Heap, end: End, element: Element<'_>) {
        if self.snapshot.is_some() {
            self.preserve_edge(end);
        }
        self.undo.record(|| Undo::Pop(end));
        self.len += 1;
        if !self
            .edge_mut(end)
            .is_some_and(|node| node.push(end, element))
        {
            self.grow(heap, end, element);
        }
    }

    /// The slow path of a push, which allocates.
    #[inline(never)]
    fn grow(&mut self, heap: &mut Heap, end: End, element: Element<'_>) {
        self.account(heap, |list| {
            if !list.nodes.is_empty() {
                let edge = if end == End::Head {
                    0
                } else {
                    list.nodes.len() - 1
                };
                if list.edit_node(edge, |node| {
                    node.grow(end, element) && node.push(end, element)
                }) {
                    return;
                }
            }
            let place = if end == End::Head {
                0
            } else {
                list.nodes.len()
            };
            list.put_node(place, Node::of(element, end));
        });
    }

    /// Passes the element at one end to `visit`, then removes it. Returns whether there was one.
    #[inline]
    pub(crate) fn pop(&mut self, heap: &mut Heap, end: End, visit: impl FnOnce(&[u8])) -> bool {
        if self.snapshot.is_some() {
            self.preserve_edge(end);
        }
        self.log_undo(|list| list.inverse_of_pop(end, 1));
        let Some(node) = self.edge_mut(end) else {
            return false;
        };
        node.edge(end).expect("no node is empty").read(visit);
        node.drop_edge(end);
        let is_emptied = node.len() == 0;
        self.len -= 1;
        if is_emptied {
            self.drop_edge_node(heap, end);
        }
        true
    }

    #[inline(never)]
    fn drop_edge_node(&mut self, heap: &mut Heap, end: End) {
        self.account(heap, |list| {
            let edge = if end == End::Head {
                0
            } else {
                list.nodes.len() - 1
            };
            list.take_node(edge);
            list.shrink();
        });
    }

    /// Iterates from `index`, inclusive, toward one end. Empty if `index` is out of range.
    pub(crate) fn iter_from(&self, index: usize, toward: End) -> ElementIter<'_> {
        if index >= self.len {
            return ElementIter {
                nodes: vec_deque::Iter::default(),
                rest: &[],
                toward,
            };
        }
        let (at, within) = self.locate(index);
        let node = &self.nodes[at];
        let (nodes, rest) = match toward {
            End::Head => (
                self.nodes.range(..at),
                &node.content()[..node.offset(within + 1)],
            ),
            End::Tail => (
                self.nodes.range(at + 1..),
                &node.content()[node.offset(within)..],
            ),
        };
        ElementIter {
            nodes,
            rest,
            toward,
        }
    }

    /// Replaces the element at `index`, which must exist.
    pub(crate) fn set(&mut self, heap: &mut Heap, index: usize, element: &[u8]) {
        let (at, within) = self.locate(index);
        self.preserve_node(at);
        self.log_undo(|list| {
            let old = list.iter_from(index, End::Tail).next();
            Undo::Set(
                index,
                old.expect("the index is in range").read(|old| old.into()),
            )
        });
        let element = Element::of(element);
        if !self.nodes[at].overwrite(within, element) {
            self.splice(heap, index, 1, Some(element));
        }
    }

    /// Inserts an element before `index`, or appends it if `index` is the length.
    pub(crate) fn insert(&mut self, heap: &mut Heap, index: usize, element: &[u8]) {
        if index == 0 {
            self.push(heap, End::Head, element);
        } else if index == self.len {
            self.push(heap, End::Tail, element);
        } else {
            self.undo.record(|| Undo::Remove(index));
            self.splice(heap, index, 0, Some(Element::of(element)));
        }
    }

    fn splice(&mut self, heap: &mut Heap, index: usize, cut: usize, with: Option<Element<'_>>) {
        let (at, within) = self.locate(index);
        self.account(heap, |list| {
            let node = list.take_node(at);
            let parts = node.replaced(within, cut, with);
            let after = at + parts.len();
            for (place, part) in parts.into_iter().enumerate() {
                list.put_node(at + place, part);
            }
            list.join(at, after);
        });
        self.len = self.len + usize::from(with.is_some()) - cut;
    }

    /// Removes up to `limit` occurrences of `element`, starting at one end. Returns the number
    /// removed.
    pub(crate) fn remove_equal(
        &mut self,
        heap: &mut Heap,
        element: &[u8],
        limit: usize,
        from: End,
    ) -> usize {
        self.log_undo(|list| list.inverse_of_remove_equal(element, limit, from));
        let sought = &Needle::of(element);
        let mut removed = 0;
        self.account(heap, |list| {
            let mut edited = 0;
            let mut last = 0;
            for step in 0..list.nodes.len() {
                if removed == limit {
                    break;
                }
                let at = if from == End::Head {
                    step
                } else {
                    list.nodes.len() - 1 - step
                };
                let matches = list.nodes[at].count_equal(sought);
                if matches > 0 {
                    let to_remove = matches.min(limit - removed);
                    let skip = if from == End::Head {
                        0
                    } else {
                        matches - to_remove
                    };
                    list.edit_node(at, |node| node.remove_equal(sought, skip, to_remove));
                    removed += to_remove;
                    edited += 1;
                    last = at;
                }
            }
            list.len -= removed;
            match edited {
                0 => {}
                1 if list.nodes[last].len() == 0 => {
                    list.take_node(last);
                    list.join(last, last);
                }
                1 => list.join(last, last + 1),
                _ => list.join_all(),
            }
            list.shrink();
        });
        removed
    }

    /// Keeps only the elements in `keep`. If many nodes are removed, returns them to be freed
    /// later.
    #[must_use]
    pub(crate) fn trim(&mut self, heap: &mut Heap, keep: Range<usize>) -> Option<List> {
        let mut cut = List::default();
        self.account(heap, |list| {
            if keep.end < list.len {
                list.log_undo(|list| list.inverse_of_pop(End::Tail, list.len - keep.end));
                let (at, within) = list.locate(keep.end);
                let from = at + usize::from(within > 0);
                if within > 0 {
                    list.preserve_node(at);
                    list.nodes[at].keep(0, within);
                }
                let mut tail = list.nodes.split_off(from);
                list.buffer_bytes -= buffer_bytes_of(&tail);
                list.preserve_trimmed(&mut tail, from);
                cut.nodes.append(&mut tail);
                list.len = keep.end;
            }
            if keep.start > 0 {
                list.log_undo(|list| list.inverse_of_pop(End::Head, keep.start.min(list.len)));
                let kept = list.len - keep.start.min(list.len);
                let (at, within) = if kept == 0 {
                    (list.nodes.len(), 0)
                } else {
                    list.locate(keep.start)
                };
                let mut head = list.nodes.drain(..at).collect();
                list.buffer_bytes -= buffer_bytes_of(&head);
                list.preserve_trimmed(&mut head, 0);
                cut.nodes.append(&mut head);
                if within > 0 {
                    list.preserve_node(0);
                    let first = &mut list.nodes[0];
                    first.keep(within, first.len());
                }
                list.len = kept;
            }
            cut.len = cut.nodes.iter().map(Node::len).sum();
            cut.buffer_bytes = buffer_bytes_of(&cut.nodes);
            list.shrink();
        });
        heap.note_directory(0, cut.bytes());
        if cut.nodes.len() > FREED_AT_ONCE_MAX {
            return Some(cut);
        }
        cut.free_some(heap, usize::MAX);
        None
    }

    #[inline]
    fn edge_mut(&mut self, end: End) -> Option<&mut Node> {
        match end {
            End::Head => self.nodes.front_mut(),
            End::Tail => self.nodes.back_mut(),
        }
    }

    /// The node index and the index within that node of element `index`, which must exist.
    fn locate(&self, index: usize) -> (usize, usize) {
        if index <= self.len / 2 {
            let mut within = index;
            for (at, node) in self.nodes.iter().enumerate() {
                if within < node.len() {
                    return (at, within);
                }
                within -= node.len();
            }
        } else {
            let mut from_tail = self.len - index;
            for (at, node) in self.nodes.iter().enumerate().rev() {
                if from_tail <= node.len() {
                    return (at, node.len() - from_tail);
                }
                from_tail -= node.len();
            }
        }
        unreachable!("node lengths add up to the list's length")
    }

    /// Runs `change` and accounts for the list's change in size.
    fn account(&mut self, heap: &mut Heap, change: impl FnOnce(&mut List)) {
        let before = self.bytes();
        change(self);
        heap.note_directory(before, self.bytes());
    }

    fn edit_node<T>(&mut self, at: usize, edit: impl FnOnce(&mut Node) -> T) -> T {
        self.preserve_node(at);
        let node = &mut self.nodes[at];
        self.buffer_bytes -= node.buffer_bytes();
        let result = edit(node);
        self.buffer_bytes += node.buffer_bytes();
        result
    }

    fn put_node(&mut self, at: usize, node: Node) {
        self.buffer_bytes += node.buffer_bytes();
        self.nodes.insert(at, node);
        self.note_new(at);
    }

    fn take_node(&mut self, at: usize) -> Node {
        let node = self.nodes.remove(at).expect("the node index is in range");
        self.buffer_bytes -= node.buffer_bytes();
        self.preserve_removed(at, &node);
        node
    }

    /// Merges small nodes among the changed range `first..after` and its neighbours, so that
    /// repeated edits do not leave many small nodes.
    fn join(&mut self, first: usize, after: usize) {
        for at in (first.saturating_sub(1)..after).rev() {
            if at + 1 < self.nodes.len() && self.nodes[at].should_join(&self.nodes[at + 1]) {
                let next = self.take_node(at + 1);
                self.edit_node(at, |node| node.join(&next));
            }
        }
    }

    /// Merges small nodes across the whole list and drops empty ones.
    fn join_all(&mut self) {
        if self.snapshot.is_some() {
            return self.drop_empty();
        }
        let mut kept: VecDeque<Node> = VecDeque::with_capacity(self.nodes.len());
        for node in self.nodes.drain(..).filter(|node| node.len() > 0) {
            match kept.back_mut() {
                Some(last) if last.should_join(&node) => last.join(&node),
                _ => kept.push_back(node),
            }
        }
        self.buffer_bytes = kept.iter().map(Node::buffer_bytes).sum();
        self.nodes = kept;
    }

    /// Shrinks the deque once it is less than a quarter full, which amortizes the copy.
    fn shrink(&mut self) {
        const CAPACITY_MIN: usize = 16;
        let capacity = self.nodes.capacity();
        if capacity > CAPACITY_MIN && self.nodes.len() < capacity / 4 {
            self.nodes.shrink_to(capacity / 2);
        }
    }
}

fn buffer_bytes_of(nodes: &VecDeque<Node>) -> usize {
    nodes.iter().map(Node::buffer_bytes).sum()
}

/// See [`List::iter_from`].
pub(crate) struct ElementIter<'a> {
    nodes: vec_deque::Iter<'a, Node>,
    /// The unread bytes of the current node.
    rest: &'a [u8],
    toward: End,
}

impl<'a> Iterator for ElementIter<'a> {
    type Item = Element<'a>;

    #[inline]
    fn next(&mut self) -> Option<Element<'a>> {
        // Moving toward the tail takes elements from the head of the unread bytes.
        let from = self.toward.other();
        if self.rest.is_empty() {
            self.rest = match from {
                End::Head => self.nodes.next(),
                End::Tail => self.nodes.next_back(),
            }?
            .content();
        }
        encoding::take(&mut self.rest, from)
    }
}

impl View<'_> {
    /// Visits up to `count` elements of a list from `index`.
    pub(crate) fn visit_range(&self, index: usize, count: usize, mut visit: impl FnMut(&[u8])) {
        let visit = |element: Element<'_>| element.read(&mut visit);
        match self {
            View::Packed(pack) => {
                let rest = pack.after(Layout::Plain, index.min(pack.len()));
                rest.iter().take(count).for_each(visit)
            }
            View::Large(Large::List(list), _) => {
                list.iter_from(index, End::Tail).take(count).for_each(visit)
            }
            _ => unreachable!("only a list has positions"),
        }
    }

    /// Visits the indexes at which a list has `element`, among the first `limit` from one end,
    /// until `visit` returns false.
    pub(crate) fn visit_equal(
        &self,
        element: &[u8],
        from: End,
        limit: usize,
        visit: &mut dyn FnMut(usize) -> bool,
    ) {
        let sought = Needle::of(element);
        let last = self.len().saturating_sub(1);
        let index_of = |steps: usize| {
            if from == End::Head {
                steps
            } else {
                last - steps
            }
        };
        match self {
            View::Packed(pack) => {
                let mut indexes = pack.occurrences(&sought);
                let mut visit_near = |index: usize| index_of(index) < limit && visit(index);
                match from {
                    End::Head => indexes.all(visit_near),
                    // A pack can only be read forwards.
                    End::Tail => Vec::from_iter(indexes)
                        .into_iter()
                        .rev()
                        .all(&mut visit_near),
                };
            }
            View::Large(Large::List(list), _) => {
                let elements = list.iter_from(index_of(0), from.other()).take(limit);
                for (steps, other) in elements.enumerate() {
                    if sought.matches(other) && !visit(index_of(steps)) {
                        break;
                    }
                }
            }
            _ => unreachable!("only a list has ends"),
        }
    }
}
