//! The entries of a stream: a row of nodes ([`Node`]), found by their first identifiers.
//!
//! An entry is added to the last node; one is found by halving, and a look at the entries of one node. Whole nodes go at once.

mod snapshot_cursor;
mod undo;

use super::id::EntryId;
use super::node::{Entry, Node};
use crate::storage::heap::Relocation;
use snapshot_cursor::SnapshotCursor;
use std::collections::VecDeque;
use std::ops::ControlFlow;

/// When a node is full and another begins, as Redis' settings of the same meaning say; zero is no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeLimits {
    /// Bytes of its entries, as Redis would keep them.
    pub bytes: usize,
    /// Entries, those included that were removed.
    pub entries: usize,
}

impl NodeLimits {
    /// Those of Redis, if nobody says others.
    pub const USUAL: NodeLimits = NodeLimits { bytes: 4096, entries: 100 };
}

impl Default for NodeLimits {
    fn default() -> NodeLimits {
        NodeLimits::USUAL
    }
}

/// A node never holds more bytes, whatever the limits, unless a single entry does: nodes leave, and are copied, at once.
const NODE_BYTES_MAX: usize = 256 * 1024;

/// What a stream is cut down to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keep {
    /// So many of the last entries.
    Last(usize),
    /// Those from this one on.
    From(EntryId),
}

/// How a stream is trimmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Trim {
    pub(crate) keep: Keep,
    /// Only whole nodes go, so that somewhat more may stay.
    pub(crate) is_rough: bool,
    /// No more entries than that go at once.
    pub(crate) most: usize,
}

/// Into which direction entries are shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Toward {
    Newer,
    Older,
}

/// See the head of this file.
#[derive(Default)]
pub(crate) struct Row {
    /// None of them empty.
    nodes: VecDeque<Node>,
    len: usize,
    /// Of all nodes.
    buffer_bytes: usize,
    leaving: Option<Box<SnapshotCursor>>,
    undo: Option<Box<undo::SavedNodes>>,
}

/// A trim that cuts off more nodes leaves them to later ticks.
const FREED_AT_ONCE_MAX: usize = 64;

impl Row {
    /// Of nodes in any order, to be given away or taken apart.
    fn of(nodes: VecDeque<Node>) -> Row {
        let (len, buffer_bytes) = nodes.iter().fold((0, 0), |(len, bytes), node| (len + node.len(), bytes + node.buffer_bytes()));
        Row { nodes, len, buffer_bytes, leaving: None, undo: None }
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// How many nodes there are.
    pub(crate) fn nodes(&self) -> usize {
        self.nodes.len()
    }

    /// Memory.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.buffer_bytes + self.nodes.capacity() * size_of::<Node>()
    }

    /// Of that, what the nodes take: none if there are no entries.
    pub(super) fn buffer_bytes(&self) -> usize {
        self.buffer_bytes
    }

    /// Adds an entry, whose identifier is above all others'.
    #[inline]
    pub(super) fn push<'f>(
        &mut self,
        limits: NodeLimits,
        id: EntryId,
        fields: impl ExactSizeIterator<Item = (&'f [u8], &'f [u8])> + Clone,
    ) {
        let bytes: usize = fields.clone().map(|(name, value)| name.len() + value.len()).sum();
        if self.nodes.back().is_none_or(|last| is_full(last, limits, bytes)) {
            self.begin_node(id, fields.clone());
        }
        self.save_node(self.nodes.len() - 1);
        let Some(last) = self.nodes.back_mut() else { unreachable!("there is one now") };
        let before = last.buffer_bytes();
        last.push(id, fields);
        self.buffer_bytes = self.buffer_bytes + last.buffer_bytes() - before;
        self.len += 1;
    }

    #[inline(never)]
    fn begin_node<'f>(&mut self, id: EntryId, fields: impl Iterator<Item = (&'f [u8], &'f [u8])>) {
        if let Some(last) = self.nodes.back_mut() {
            self.buffer_bytes -= last.buffer_bytes();
            last.close();
            self.buffer_bytes += last.buffer_bytes();
        }
        let node = Node::new(id, fields);
        self.buffer_bytes += node.buffer_bytes();
        self.nodes.push_back(node);
    }

    /// The first entry.
    pub(crate) fn first(&self) -> Option<Entry<'_>> {
        self.nodes.front()?.entries().next()
    }

    /// The last entry's identifier.
    #[inline]
    pub(crate) fn last_id(&self) -> Option<EntryId> {
        self.nodes.back().map(Node::last_id)
    }

    /// One entry.
    pub(crate) fn get(&self, id: EntryId) -> Option<Entry<'_>> {
        self.nodes.get(self.find(id)?)?.entries().find(|entry| entry.id >= id).filter(|entry| entry.id == id)
    }

    /// The node where an entry would be.
    #[inline]
    fn find(&self, id: EntryId) -> Option<usize> {
        self.nodes.partition_point(|node| node.base() <= id).checked_sub(1)
    }

    /// Shows the entries between two identifiers, both included, one after the other until `show` says enough.
    pub(crate) fn visit<'s>(&'s self, from: EntryId, to: EntryId, toward: Toward, show: &mut dyn FnMut(Entry<'s>) -> ControlFlow<()>) {
        let _ = match toward {
            Toward::Newer => self.visit_newer(from, to, show),
            Toward::Older => self.visit_older(from, to, show),
        };
    }

    fn visit_newer<'s>(&'s self, from: EntryId, to: EntryId, show: &mut dyn FnMut(Entry<'s>) -> ControlFlow<()>) -> ControlFlow<()> {
        for node in self.nodes.range(self.find(from).unwrap_or(0)..) {
            for entry in node.entries() {
                if entry.id > to {
                    return ControlFlow::Break(());
                }
                if entry.id >= from {
                    show(entry)?;
                }
            }
        }
        ControlFlow::Continue(())
    }

    fn visit_older<'s>(&'s self, from: EntryId, to: EntryId, show: &mut dyn FnMut(Entry<'s>) -> ControlFlow<()>) -> ControlFlow<()> {
        let end = self.find(to).map_or(0, |last| last + 1);
        for node in self.nodes.range(..end).rev() {
            // A node is read in one direction only, and it is small.
            let entries: Vec<Entry<'_>> = node.entries().take_while(|entry| entry.id <= to).collect();
            for entry in entries.into_iter().rev() {
                if entry.id < from {
                    return ControlFlow::Break(());
                }
                show(entry)?;
            }
        }
        ControlFlow::Continue(())
    }

    /// Removes an entry. Whether it was there.
    pub(super) fn remove(&mut self, id: EntryId) -> bool {
        let Some(at) = self.find(id) else { return false };
        self.keep(at);
        if !self.nodes[at].remove(id) {
            return false;
        }
        self.len -= 1;
        if self.nodes[at].len() == 0 {
            let node = self.nodes.remove(at);
            self.buffer_bytes -= node.map_or(0, |node| node.buffer_bytes());
            self.shrink();
        }
        true
    }

    /// Removes the oldest entries. How many, and those that are so much that they are better taken apart later.
    #[must_use]
    pub(super) fn trim(&mut self, trim: &Trim) -> (usize, Option<Row>) {
        let (mut whole, mut removed, mut is_over) = (0, 0, false);
        for node in &self.nodes {
            let left = self.len - removed;
            is_over = matches!(trim.keep, Keep::Last(most) if left <= most) || removed + node.len() > trim.most;
            let goes = match trim.keep {
                Keep::Last(most) => left - node.len() >= most,
                Keep::From(first) => node.last_id() < first,
            };
            if is_over || !goes {
                break;
            }
            whole += 1;
            removed += node.len();
        }
        let cut = self.cut_nodes(whole, removed);
        let goes = |id: EntryId, left: usize| match trim.keep {
            Keep::Last(most) => left > most,
            Keep::From(first) => id < first,
        };
        if !is_over && !trim.is_rough && self.first().is_some_and(|first| goes(first.id, self.len)) {
            self.keep(0);
            let mut left = self.len;
            let rest = self.nodes[0].cut_front(|id| {
                let goes = goes(id, left);
                left -= usize::from(goes);
                goes
            });
            self.len -= rest;
            removed += rest;
        }
        (removed, cut)
    }

    /// The entries up to `last` that a trim removes when it must skip protected ones, and how many of them precede the first skipped entry.
    /// As in Redis, the search ends with the first node that the threshold does not cover completely.
    pub(crate) fn trim_candidates(&self, trim: &Trim, last: EntryId, is_protected: impl Fn(EntryId) -> bool) -> (Vec<EntryId>, usize) {
        let (mut ids, mut leading) = (Vec::new(), None);
        let is_excess = |id: EntryId, removed_before: usize| match trim.keep {
            Keep::Last(most) => self.len - removed_before > most,
            Keep::From(first) => id < first,
        };
        for node in &self.nodes {
            if ids.len() + node.len() > trim.most {
                break;
            }
            let is_covered = node.last_id() <= last && is_excess(node.last_id(), ids.len() + node.len() - 1);
            for Entry { id, .. } in node.entries() {
                if id > last || !is_excess(id, ids.len()) {
                    break;
                }
                if is_protected(id) {
                    leading.get_or_insert(ids.len());
                } else {
                    ids.push(id);
                }
            }
            if !is_covered {
                break;
            }
        }
        let leading = leading.unwrap_or(ids.len());
        (ids, leading)
    }

    fn cut_nodes(&mut self, count: usize, len: usize) -> Option<Row> {
        if count == 0 {
            return None;
        }
        (0..count).for_each(|index| self.save_node(index));
        let mut nodes: VecDeque<Node> = self.nodes.drain(..count).collect();
        self.len -= len;
        self.buffer_bytes -= nodes.iter().map(Node::buffer_bytes).sum::<usize>();
        self.shrink();
        if let Some(leaving) = &mut self.leaving {
            leaving.keep_cut(&mut nodes);
        }
        (nodes.len() > FREED_AT_ONCE_MAX).then(|| Row::of(nodes))
    }

    /// Frees nodes of about so many entries. How many entries; none when nothing is left.
    pub(super) fn free_some(&mut self, budget: usize) -> usize {
        let mut freed = 0;
        while freed < budget.max(1)
            && let Some(node) = self.nodes.pop_back()
        {
            freed += node.len();
            self.buffer_bytes -= node.buffer_bytes();
        }
        self.len -= freed;
        if self.nodes.is_empty() {
            self.nodes = VecDeque::new();
        }
        freed
    }

    /// Gives back what the deque has too much. Amortised: three quarters of what it moved before are gone.
    fn shrink(&mut self) {
        const CAPACITY_MIN: usize = 16;
        let capacity = self.nodes.capacity();
        if capacity > CAPACITY_MIN && self.nodes.len() < capacity / 4 {
            self.nodes.shrink_to(capacity / 2);
        }
    }

    /// Proves that its sums are right and its nodes whole and in order.
    ///
    /// # Panics
    /// If something is not as it must be.
    pub(super) fn check(&self) {
        self.nodes.iter().for_each(Node::check);
        assert!(self.nodes.iter().zip(self.nodes.iter().skip(1)).all(|(node, next)| node.last_id() < next.base()), "nodes in order");
        assert_eq!(self.nodes.iter().map(Node::len).sum::<usize>(), self.len);
        assert_eq!(self.nodes.iter().map(Node::buffer_bytes).sum::<usize>(), self.buffer_bytes);
    }

    /// See [`Large::defrag`](crate::collection::Large::defrag).
    pub(super) fn defrag(&mut self, pass: &mut Relocation, cursor: u64) -> Option<u64> {
        pass.reallocate_node(&mut self.nodes, cursor, Node::reallocate)
    }
}

/// Whether an entry of so many bytes begins another node.
#[inline]
fn is_full(node: &Node, limits: NodeLimits, more_bytes: usize) -> bool {
    let bytes_max = if limits.bytes == 0 { NODE_BYTES_MAX } else { limits.bytes.min(NODE_BYTES_MAX) };
    node.redis_bytes() + more_bytes >= bytes_max || (limits.entries > 0 && node.given() >= limits.entries)
}
