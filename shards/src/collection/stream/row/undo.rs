//! The undo log of a stream's entries: a copy of each node before its first change.

use super::{EntryId, Node, Row};
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct SavedNodes {
    /// By starting ID; `None` for a node that did not exist.
    nodes: BTreeMap<EntryId, Option<Node>>,
    /// The last ID of a snapshot in progress, before `XSETID` lowered it.
    pub(super) snapshot_last: Option<EntryId>,
}

impl Row {
    pub(in crate::collection::stream) fn set_undo_active(&mut self, is_active: bool) {
        self.undo = is_active.then(Box::default);
    }

    /// Call before the node at this index changes or is removed. An empty node is a new one.
    #[inline]
    pub(super) fn save_node(&mut self, index: usize) {
        if let Some(saved) = &mut self.undo {
            let node = &self.nodes[index];
            saved
                .nodes
                .entry(node.base())
                .or_insert_with(|| (node.len() > 0).then(|| node.clone()));
        }
    }

    pub(in crate::collection::stream) fn undo(&mut self) {
        let Some(saved) = self.undo.take() else {
            return;
        };
        // In descending order, trimmed nodes are inserted at the front in O(1).
        for (base, old) in saved.nodes.into_iter().rev() {
            let found = self.nodes.binary_search_by_key(&base, Node::base);
            if let Some(new) = found.ok().and_then(|index| self.nodes.remove(index)) {
                self.len -= new.len();
                self.buffer_bytes -= new.buffer_bytes();
            }
            if let Some(old) = old {
                self.len += old.len();
                self.buffer_bytes += old.buffer_bytes();
                self.nodes.insert(found.unwrap_or_else(|index| index), old);
            }
        }
        if let (Some(cursor), Some(last)) = (&mut self.snapshot, saved.snapshot_last) {
            cursor.last = last;
        }
    }
}
