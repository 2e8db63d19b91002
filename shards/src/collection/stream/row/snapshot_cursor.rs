//! Incremental point-in-time serialization of a stream's entries, node by node.
//!
//! Entries are only appended, so a node is identified by its starting ID and new entries fall after
//! the snapshot's last ID. A node is copied before an entry is deleted from it, and retained if it
//! is trimmed.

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
    saved_bytes: usize,
}

impl SnapshotCursor {
    /// Whether a live node that starts at `base` has yet to be emitted.
    fn covers(&self, base: EntryId) -> bool {
        self.left > 0 && (self.from..=self.last).contains(&base)
    }

    fn preserve_node(&mut self, node: &Node) {
        if self.covers(node.base()) && !self.changed.contains_key(&node.base()) {
            let old = node.until(self.last);
            self.saved_bytes += old.buffer_bytes();
            self.changed.insert(old.base(), old);
        }
    }

    /// Takes the trimmed nodes that the snapshot still needs out of `cut`.
    pub(super) fn preserve_trimmed(&mut self, cut: &mut VecDeque<Node>) {
        if self.left == 0 {
            return;
        }
        let start = cut.partition_point(|node| node.base() < self.from);
        let mut new = cut.split_off(
            cut.partition_point(|node| node.base() <= self.last)
                .max(start),
        );
        let mut preserved = cut.split_off(start);
        // The last node may hold entries added after the snapshot began.
        if let Some(node) = preserved.back().filter(|node| node.last_id() > self.last) {
            self.preserve_node(node);
        }
        self.saved_bytes += preserved.iter().map(Node::buffer_bytes).sum::<usize>();
        self.cut.append(&mut preserved);
        cut.append(&mut new);
    }

    fn next_cut(&mut self) -> Option<EntryId> {
        // Skip nodes whose earlier copy has already been emitted.
        while self.cut.front().is_some_and(|node| node.base() < self.from) {
            self.take_cut();
        }
        self.cut.front().map(Node::base)
    }

    fn take_cut(&mut self) -> Option<Node> {
        let node = self.cut.pop_front()?;
        self.saved_bytes -= node.buffer_bytes();
        Some(node)
    }
}

impl Row {
    /// Starts a snapshot of the current contents. O(1).
    pub(in crate::collection::stream) fn begin_snapshot(&mut self) {
        self.snapshot = Some(Box::new(SnapshotCursor {
            from: EntryId::MIN,
            last: self.last_id().unwrap_or_default(),
            left: self.nodes.len(),
            changed: BTreeMap::new(),
            cut: VecDeque::new(),
            saved_bytes: 0,
        }));
    }

    /// Ends the snapshot. Returns the saved nodes, to be freed later.
    pub(in crate::collection::stream) fn end_snapshot(&mut self) -> Row {
        let Some(snapshot) = self.snapshot.take() else {
            return Row::default();
        };
        let mut preserved = snapshot.cut;
        preserved.extend(snapshot.changed.into_values());
        Row::of(preserved)
    }

    /// The number of nodes not yet emitted.
    pub(in crate::collection::stream) fn unemitted_nodes(&self) -> usize {
        self.snapshot.as_ref().map_or(0, |snapshot| snapshot.left)
    }

    /// Memory saved for the snapshot.
    pub(in crate::collection::stream) fn saved_bytes(&self) -> usize {
        self.snapshot
            .as_ref()
            .map_or(0, |snapshot| snapshot.saved_bytes)
    }

    /// Emits the next node's entries, or nothing if all have been emitted.
    pub(in crate::collection::stream) fn emit_next(&mut self) -> Row {
        let Some(snapshot) = self.snapshot.as_mut().filter(|snapshot| snapshot.left > 0) else {
            return Row::default();
        };
        let at = self
            .nodes
            .partition_point(|node| node.base() < snapshot.from);
        let live = self
            .nodes
            .get(at)
            .map(Node::base)
            .filter(|base| *base <= snapshot.last);
        let changed = snapshot.changed.first_key_value().map(|(base, _)| *base);
        let cut = snapshot.next_cut();
        let base = [changed, cut, live]
            .into_iter()
            .flatten()
            .min()
            .expect("a node remains to be emitted");
        let node = if changed == Some(base) {
            let node = snapshot.changed.pop_first().map(|(_, node)| node);
            snapshot.saved_bytes -= node.as_ref().map_or(0, Node::buffer_bytes);
            node
        } else if cut == Some(base) {
            snapshot.take_cut()
        } else {
            Some(self.nodes[at].until(snapshot.last))
        };
        snapshot.left -= 1;
        // No node can follow the highest possible ID.
        snapshot.from = base.next().unwrap_or(base);
        Row::of(node.into_iter().collect())
    }

    /// Call before an entry is removed from the node at `at`.
    #[inline]
    pub(super) fn preserve_node(&mut self, at: usize) {
        self.save_node(at);
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.preserve_node(&self.nodes[at]);
        }
    }

    /// Call when new entries may follow `last`, which is at least every existing entry's ID.
    pub(in crate::collection::stream) fn note_last(&mut self, last: EntryId) {
        if let Some(snapshot) = &mut self.snapshot {
            if let Some(saved) = &mut self.undo {
                saved.snapshot_last.get_or_insert(snapshot.last);
            }
            snapshot.last = snapshot.last.min(last);
        }
    }
}
