//! The entries of a stream: a sequence of nodes ([`Node`]) ordered by their first IDs.
//!
//! Entries are appended to the last node. A lookup is a binary search over nodes, then a scan of
//! one node. Trimming drops whole nodes at once.

mod snapshot_cursor;
mod undo;

use super::id::EntryId;
use super::node::{Entry, Node};
use crate::storage::heap::Relocation;
use snapshot_cursor::SnapshotCursor;
use std::collections::VecDeque;
use std::ops::ControlFlow;

/// The limits at which a new stream node starts, matching Redis' settings of the same meaning. Zero
/// means no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeLimits {
    /// Maximum size of the entries in Redis' encoding.
    pub bytes: usize,
    /// Maximum number of entries, including removed ones.
    pub entries: usize,
}

impl NodeLimits {
    /// Redis' defaults.
    pub const USUAL: NodeLimits = NodeLimits {
        bytes: 4096,
        entries: 100,
    };

    #[inline]
    pub(super) fn bytes_max(self) -> usize {
        match self.bytes {
            0 => NODE_BYTES_MAX,
            bytes => bytes.min(NODE_BYTES_MAX),
        }
    }

    #[inline]
    pub(super) fn entries_max(self) -> usize {
        match self.entries {
            0 => usize::MAX,
            entries => entries,
        }
    }
}

impl Default for NodeLimits {
    fn default() -> NodeLimits {
        NodeLimits::USUAL
    }
}

/// The size limit of a node whatever the settings, unless a single entry exceeds it. Nodes are
/// emitted and copied in one step.
const NODE_BYTES_MAX: usize = 256 * 1024;

/// What a trim keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keep {
    /// This many of the newest entries.
    Last(usize),
    /// Entries with this ID or higher.
    From(EntryId),
}

/// How a stream is trimmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Trim {
    pub(crate) keep: Keep,
    /// Approximate trim: only whole nodes are removed, so some extra entries may remain.
    pub(crate) is_rough: bool,
    /// The maximum number of entries to remove.
    pub(crate) most: usize,
}

/// The order in which entries are visited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadOrder {
    OldestFirst,
    NewestFirst,
}

/// The entries of a stream.
#[derive(Default)]
pub(crate) struct Row {
    /// No node is empty.
    nodes: VecDeque<Node>,
    len: usize,
    /// Total size of the nodes' buffers.
    buffer_bytes: usize,
    snapshot: Option<Box<SnapshotCursor>>,
    undo: Option<Box<undo::SavedNodes>>,
}

/// A trim that removes more nodes than this frees them in later ticks.
const FREED_AT_ONCE_MAX: usize = 64;

impl Row {
    /// Wraps nodes. If they are only to be emitted or freed, they can be in any order.
    pub(super) fn of(nodes: VecDeque<Node>) -> Row {
        let (len, buffer_bytes) = nodes.iter().fold((0, 0), |(len, bytes), node| {
            (len + node.len(), bytes + node.buffer_bytes())
        });
        Row {
            nodes,
            len,
            buffer_bytes,
            snapshot: None,
            undo: None,
        }
    }

    /// A copy without snapshot or undo state.
    pub(super) fn duplicate(&self) -> Row {
        Row::of(self.nodes.clone())
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The number of nodes.
    pub(crate) fn nodes(&self) -> usize {
        self.nodes.len()
    }

    /// Each node's number of entries.
    #[cfg(test)]
    pub(crate) fn node_lens(&self) -> Vec<usize> {
        self.nodes.iter().map(Node::len).collect()
    }

    /// Memory used.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.buffer_bytes + self.nodes.capacity() * size_of::<Node>()
    }

    /// The part of that memory used by node buffers. Zero if there are no entries.
    pub(super) fn buffer_bytes(&self) -> usize {
        self.buffer_bytes
    }

    /// Appends an entry. Its ID must be greater than all others.
    #[inline]
    pub(super) fn push<'f>(
        &mut self,
        limits: NodeLimits,
        id: EntryId,
        fields: impl ExactSizeIterator<Item = (&'f [u8], &'f [u8])> + Clone,
    ) {
        let bytes: usize = fields
            .clone()
            .map(|(name, value)| name.len() + value.len())
            .sum();
        if self
            .nodes
            .back()
            .is_none_or(|last| is_full(last, limits, bytes))
        {
            self.begin_node(id, fields.clone());
        }
        self.save_node(self.nodes.len() - 1);
        let Some(last) = self.nodes.back_mut() else {
            unreachable!("a node exists or was just added")
        };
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

    /// The last entry's ID.
    #[inline]
    pub(crate) fn last_id(&self) -> Option<EntryId> {
        self.nodes.back().map(Node::last_id)
    }

    /// Looks up an entry.
    pub(crate) fn get(&self, id: EntryId) -> Option<Entry<'_>> {
        self.nodes
            .get(self.find(id)?)?
            .entries()
            .find(|entry| entry.id >= id)
            .filter(|entry| entry.id == id)
    }

    /// The index of the node that would hold an ID.
    #[inline]
    fn find(&self, id: EntryId) -> Option<usize> {
        self.nodes
            .partition_point(|node| node.base() <= id)
            .checked_sub(1)
    }

    /// Visits every entry, oldest first.
    #[inline]
    pub(crate) fn for_each<'s>(&'s self, mut visit: impl FnMut(Entry<'s>)) {
        for node in &self.nodes {
            for entry in node.entries() {
                visit(entry);
            }
        }
    }

    /// Visits the entries in `from..=to` until `visit` breaks.
    pub(crate) fn visit<'s>(
        &'s self,
        from: EntryId,
        to: EntryId,
        order: ReadOrder,
        visit: &mut dyn FnMut(Entry<'s>) -> ControlFlow<()>,
    ) {
        let _ = match order {
            ReadOrder::OldestFirst => self.visit_newer(from, to, visit),
            ReadOrder::NewestFirst => self.visit_older(from, to, visit),
        };
    }

    fn visit_newer<'s>(
        &'s self,
        from: EntryId,
        to: EntryId,
        visit: &mut dyn FnMut(Entry<'s>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        for node in self.nodes.range(self.find(from).unwrap_or(0)..) {
            for entry in node.entries() {
                if entry.id > to {
                    return ControlFlow::Break(());
                }
                if entry.id >= from {
                    visit(entry)?;
                }
            }
        }
        ControlFlow::Continue(())
    }

    fn visit_older<'s>(
        &'s self,
        from: EntryId,
        to: EntryId,
        visit: &mut dyn FnMut(Entry<'s>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let end = self.find(to).map_or(0, |last| last + 1);
        for node in self.nodes.range(..end).rev() {
            // A node can only be read forwards, but it is small.
            let entries: Vec<Entry<'_>> =
                node.entries().take_while(|entry| entry.id <= to).collect();
            for entry in entries.into_iter().rev() {
                if entry.id < from {
                    return ControlFlow::Break(());
                }
                visit(entry)?;
            }
        }
        ControlFlow::Continue(())
    }

    /// Removes an entry. Returns whether it existed.
    pub(super) fn remove(&mut self, id: EntryId) -> bool {
        let Some(at) = self.find(id) else {
            return false;
        };
        self.preserve_node(at);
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

    /// Removes the oldest entries. Returns their number and, if there are many, the entries
    /// themselves to be freed later.
    #[must_use]
    pub(super) fn trim(&mut self, trim: &Trim) -> (usize, Option<Row>) {
        let mut whole_nodes = 0;
        let mut removed = 0;
        let mut is_done = false;
        for node in &self.nodes {
            let left = self.len - removed;
            is_done = matches!(trim.keep, Keep::Last(count) if left <= count)
                || removed + node.len() > trim.most;
            let is_trimmed = match trim.keep {
                Keep::Last(count) => left - node.len() >= count,
                Keep::From(first) => node.last_id() < first,
            };
            if is_done || !is_trimmed {
                break;
            }
            whole_nodes += 1;
            removed += node.len();
        }
        let cut = self.cut_nodes(whole_nodes, removed);
        let is_trimmed = |id: EntryId, left: usize| match trim.keep {
            Keep::Last(count) => left > count,
            Keep::From(first) => id < first,
        };
        if !is_done
            && !trim.is_rough
            && self
                .first()
                .is_some_and(|first| is_trimmed(first.id, self.len))
        {
            self.preserve_node(0);
            let mut left = self.len;
            let rest = self.nodes[0].cut_front(|id| {
                let is_trimmed = is_trimmed(id, left);
                left -= usize::from(is_trimmed);
                is_trimmed
            });
            self.len -= rest;
            removed += rest;
        }
        (removed, cut)
    }

    /// The entries up to `last` that a trim removes when it must skip protected ones, and how many
    /// of them precede the first skipped entry. As in Redis, the search ends with the first node
    /// that the threshold does not cover completely.
    pub(crate) fn trim_candidates(
        &self,
        trim: &Trim,
        last: EntryId,
        is_protected: impl Fn(EntryId) -> bool,
    ) -> (Vec<EntryId>, usize) {
        let mut ids = Vec::new();
        let mut leading = None;
        let is_excess = |id: EntryId, removed_before: usize| match trim.keep {
            Keep::Last(count) => self.len - removed_before > count,
            Keep::From(first) => id < first,
        };
        for node in &self.nodes {
            if ids.len() + node.len() > trim.most {
                break;
            }
            let is_covered =
                node.last_id() <= last && is_excess(node.last_id(), ids.len() + node.len() - 1);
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
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.preserve_trimmed(&mut nodes);
        }
        (nodes.len() > FREED_AT_ONCE_MAX).then(|| Row::of(nodes))
    }

    /// Frees nodes holding about `budget` entries. Returns the number of entries freed, or zero
    /// when nothing is left.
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

    /// Shrinks the deque once it is less than a quarter full, which amortizes the copy.
    fn shrink(&mut self) {
        const CAPACITY_MIN: usize = 16;
        let capacity = self.nodes.capacity();
        if capacity > CAPACITY_MIN && self.nodes.len() < capacity / 4 {
            self.nodes.shrink_to(capacity / 2);
        }
    }

    /// Asserts that the totals are correct and the nodes are valid and in order.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub(super) fn check(&self) {
        self.nodes.iter().for_each(Node::check);
        assert!(
            self.nodes
                .iter()
                .zip(self.nodes.iter().skip(1))
                .all(|(node, next)| node.last_id() < next.base()),
            "nodes in order"
        );
        assert_eq!(self.nodes.iter().map(Node::len).sum::<usize>(), self.len);
        assert_eq!(
            self.nodes.iter().map(Node::buffer_bytes).sum::<usize>(),
            self.buffer_bytes
        );
    }

    /// See [`LargeValue::defrag`](crate::value::LargeValue::defrag).
    pub(super) fn defrag(&mut self, pass: &mut Relocation, cursor: u64) -> Option<u64> {
        pass.reallocate_node(&mut self.nodes, cursor, Node::reallocate)
    }
}

/// Whether an entry of `more_bytes` must start a new node.
#[inline]
pub(super) fn is_full(node: &Node, limits: NodeLimits, more_bytes: usize) -> bool {
    node.redis_bytes() + more_bytes >= limits.bytes_max()
        || node.added_len() >= limits.entries_max()
}
