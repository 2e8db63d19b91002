//! Incremental point-in-time serialization of a stream's entries, node by node.
//!
//! Entries are only appended, so a node is identified by its starting ID and new entries fall after the snapshot's last ID. A node is
//! copied before an entry is deleted from it, and retained if it is trimmed.

use super::{Node, Row};
use crate::collection::stream::id::EntryId;
use std::collections::{BTreeMap, VecDeque};

/// Serialization progress of a stream's nodes.
pub(super) struct SnapshotCursor {
    /// Nodes that start before this ID have been emitted.
    from: EntryId,
    /// Live entries after this ID are not part of the snapshot.
    pub(super) last: EntryId,
    /// Number of nodes not yet emitted.
    left: usize,
    /// Original contents of modified nodes, keyed by starting ID.
    changed: BTreeMap<EntryId, Node>,
    /// Nodes trimmed from the front, in order. Those modified earlier are also in `changed`.
    cut: VecDeque<Node>,
    /// Memory used by all saved nodes.
    kept_bytes: usize,
}

impl SnapshotCursor {
    /// Whether the node that begins here is still to leave, if it is in the row.
    fn covers(&self, base: EntryId) -> bool {
        self.left > 0 && (self.from..=self.last).contains(&base)
    }

    fn keep(&mut self, node: &Node) {
        if self.covers(node.base()) && !self.changed.contains_key(&node.base()) {
            let old = node.until(self.last);
            self.kept_bytes += old.buffer_bytes();
            self.changed.insert(old.base(), old);
        }
    }

    /// Takes those out of the nodes that were cut off that are still to leave.
    pub(super) fn keep_cut(&mut self, cut: &mut VecDeque<Node>) {
        if self.left == 0 {
            return;
        }
        let start = cut.partition_point(|node| node.base() < self.from);
        let mut new = cut.split_off(cut.partition_point(|node| node.base() <= self.last).max(start));
        let mut kept = cut.split_off(start);
        // The last one may hold what was added since.
        if let Some(node) = kept.back().filter(|node| node.last_id() > self.last) {
            self.keep(node);
        }
        self.kept_bytes += kept.iter().map(Node::buffer_bytes).sum::<usize>();
        self.cut.append(&mut kept);
        cut.append(&mut new);
    }

    fn next_cut(&mut self) -> Option<EntryId> {
        // One that left as it was before it changed.
        while self.cut.front().is_some_and(|node| node.base() < self.from) {
            self.take_cut();
        }
        self.cut.front().map(Node::base)
    }

    fn take_cut(&mut self) -> Option<Node> {
        let node = self.cut.pop_front()?;
        self.kept_bytes -= node.buffer_bytes();
        Some(node)
    }
}

impl Row {
    /// Begins to leave as it is now. O(1).
    pub(in crate::collection::stream) fn begin_leaving(&mut self) {
        self.leaving = Some(Box::new(SnapshotCursor {
            from: EntryId::MIN,
            last: self.last_id().unwrap_or_default(),
            left: self.nodes.len(),
            changed: BTreeMap::new(),
            cut: VecDeque::new(),
            kept_bytes: 0,
        }));
    }

    /// Ends that. What was kept for it comes back, to be taken apart later.
    pub(in crate::collection::stream) fn end_leaving(&mut self) -> Row {
        let Some(leaving) = self.leaving.take() else { return Row::default() };
        let mut kept = leaving.cut;
        kept.extend(leaving.changed.into_values());
        Row::of(kept)
    }

    /// Nodes that are still to leave.
    pub(in crate::collection::stream) fn leaving_len(&self) -> usize {
        self.leaving.as_ref().map_or(0, |leaving| leaving.left)
    }

    /// Bytes that are kept beside the row to leave.
    pub(in crate::collection::stream) fn kept_bytes(&self) -> usize {
        self.leaving.as_ref().map_or(0, |leaving| leaving.kept_bytes)
    }

    /// Gives the entries of the next node that leaves; none if all have.
    pub(in crate::collection::stream) fn leave(&mut self) -> Row {
        let Some(leaving) = self.leaving.as_mut().filter(|leaving| leaving.left > 0) else { return Row::default() };
        let at = self.nodes.partition_point(|node| node.base() < leaving.from);
        let here = self.nodes.get(at).map(Node::base).filter(|base| *base <= leaving.last);
        let (changed, cut) = (leaving.changed.first_key_value().map(|(base, _)| *base), leaving.next_cut());
        let base = [changed, cut, here].into_iter().flatten().min().expect("as many nodes leave as there were");
        let node = if changed == Some(base) {
            let node = leaving.changed.pop_first().map(|(_, node)| node);
            leaving.kept_bytes -= node.as_ref().map_or(0, Node::buffer_bytes);
            node
        } else if cut == Some(base) {
            leaving.take_cut()
        } else {
            Some(self.nodes[at].until(leaving.last))
        };
        leaving.left -= 1;
        // Behind the very last identifier there is no node.
        leaving.from = base.next().unwrap_or(base);
        Row::of(node.into_iter().collect())
    }

    /// A node is about to lose an entry.
    #[inline]
    pub(super) fn keep(&mut self, at: usize) {
        self.save_node(at);
        if let Some(leaving) = &mut self.leaving {
            leaving.keep(&self.nodes[at]);
        }
    }

    /// From now on entries may come behind this one, which is not before any that is there.
    pub(in crate::collection::stream) fn note_last(&mut self, last: EntryId) {
        if let Some(leaving) = &mut self.leaving {
            if let Some(saved) = &mut self.undo {
                saved.snapshot_last.get_or_insert(leaving.last);
            }
            leaving.last = leaving.last.min(last);
        }
    }
}
