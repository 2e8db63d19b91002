//! Incremental point-in-time serialization of a large list, node by node.
//!
//! Elements must be emitted in order, so none can be emitted early. Instead, a node is copied before it changes, and the copy is
//! attached to the live node at that position ([`Was`]) until the cursor arrives. Copies with no live node after them are emitted
//! last.

use super::{End, List, Node};
use crate::collection::pack::Packer;
use crate::collection::snapshot_cursor::Budget;
use std::collections::{BTreeMap, VecDeque};

/// Serialization progress of a list.
#[derive(Default)]
pub(super) struct SnapshotCursor {
    /// Index of the next live node. Earlier nodes have been emitted or are new.
    at: usize,
    /// Saved state for nodes ahead of the cursor, keyed by node mark.
    changed: BTreeMap<u64, Was>,
    /// Saved nodes that follow all live nodes.
    rest: VecDeque<Node>,
    /// Memory used by saved nodes.
    kept_bytes: usize,
}

/// The snapshot's contents at the position of a live node.
struct Was {
    /// Saved nodes to emit first.
    before: VecDeque<Node>,
    /// Whether the live node is unchanged since the snapshot began, and so is emitted after `before`.
    is_same: bool,
}

impl SnapshotCursor {
    /// What was where this node is.
    fn was(&mut self, node: &mut Node, last_mark: &mut u64) -> &mut Was {
        if !self.changed.contains_key(&node.mark) {
            *last_mark += 1;
            node.mark = *last_mark;
        }
        self.changed.entry(node.mark).or_insert(Was { before: VecDeque::new(), is_same: true })
    }

    /// Takes all that was where a node is that has been taken out.
    fn take_was(&mut self, node: &Node) -> Was {
        self.changed.remove(&node.mark).unwrap_or(Was { before: VecDeque::new(), is_same: true })
    }

    fn give(&mut self, node: &Node, out: &mut Packer) {
        self.kept_bytes -= node.buffer_bytes();
        node.iter().for_each(|element| out.push(element));
    }
}

impl List {
    /// Begins to leave as it is now. O(1).
    pub(crate) fn begin_leaving(&mut self) {
        self.leaving = Some(Box::default());
    }

    /// Ends that, whatever has left.
    pub(crate) fn end_leaving(&mut self) {
        self.leaving = None;
    }

    /// Bytes that are kept beside the list to leave; `None` if it does not leave.
    pub(crate) fn early_bytes(&self) -> Option<usize> {
        self.leaving.as_ref().map(|leaving| leaving.kept_bytes)
    }

    /// Gives the next elements that leave, all of a node at once. Whether those were the last.
    pub(crate) fn leave(&mut self, budget: Budget, out: &mut Packer) -> bool {
        let Some(leaving) = &mut self.leaving else { return true };
        for _ in 0..budget.len.max(1) {
            if budget.is_spent(out) {
                return false;
            }
            let Some(node) = self.nodes.get(leaving.at) else {
                let Some(old) = leaving.rest.pop_front() else { return true };
                leaving.give(&old, out);
                continue;
            };
            let mut is_same = true;
            if let Some(was) = leaving.changed.get_mut(&node.mark) {
                if let Some(old) = was.before.pop_front() {
                    leaving.give(&old, out);
                    continue;
                }
                is_same = was.is_same;
                leaving.changed.remove(&node.mark);
            }
            if is_same {
                node.iter().for_each(|element| out.push(element));
            }
            leaving.at += 1;
        }
        false
    }

    /// A node is about to change.
    #[inline]
    pub(super) fn keep(&mut self, at: usize) {
        let Some(leaving) = self.leaving.as_mut().filter(|leaving| at >= leaving.at) else { return };
        let node = &mut self.nodes[at];
        let was = leaving.was(node, &mut self.mark);
        if std::mem::take(&mut was.is_same) {
            let old = node.copy();
            let bytes = old.buffer_bytes();
            was.before.push_back(old);
            leaving.kept_bytes += bytes;
        }
    }

    /// The node at one end is, if there is any.
    #[cold]
    pub(super) fn keep_edge(&mut self, end: End) {
        if let Some(last) = self.nodes.len().checked_sub(1) {
            self.keep(if end == End::Head { 0 } else { last });
        }
    }

    /// A node was put at a place: nothing of it leaves.
    #[inline]
    pub(super) fn note_new(&mut self, at: usize) {
        let Some(leaving) = &mut self.leaving else { return };
        if at <= leaving.at {
            leaving.at += 1;
        } else {
            leaving.was(&mut self.nodes[at], &mut self.mark).is_same = false;
        }
    }

    /// This node was taken out of a place.
    #[inline]
    pub(super) fn keep_taken(&mut self, at: usize, node: &Node) {
        let Some(leaving) = &mut self.leaving else { return };
        if at < leaving.at {
            leaving.at -= 1;
            return;
        }
        let Was { mut before, is_same } = leaving.take_was(node);
        if is_same {
            let old = node.copy();
            leaving.kept_bytes += old.buffer_bytes();
            before.push_back(old);
        }
        self.keep_before(at, before);
    }

    /// These nodes were cut off, the first of them from a place. Those that are still to leave are taken out of them.
    pub(super) fn keep_cut(&mut self, cut: &mut VecDeque<Node>, from: usize) {
        let Some(leaving) = &mut self.leaving else { return };
        let ahead = cut.split_off(leaving.at.saturating_sub(from).min(cut.len()));
        leaving.at = if from == 0 { leaving.at.saturating_sub(cut.len() + ahead.len()) } else { leaving.at.min(from) };
        let mut kept = VecDeque::new();
        for node in ahead {
            let Was { mut before, is_same } = leaving.take_was(&node);
            kept.append(&mut before);
            if is_same {
                leaving.kept_bytes += node.buffer_bytes();
                kept.push_back(node);
            } else {
                cut.push_back(node);
            }
        }
        self.keep_before(from, kept);
    }

    /// Takes out the nodes that are empty, without joining others: those are what they were.
    pub(super) fn drop_empty(&mut self) {
        let Some(mut leaving) = self.leaving.take() else { return };
        let (mut kept, mut behind) = (VecDeque::new(), 0);
        for (index, mut node) in std::mem::take(&mut self.nodes).into_iter().enumerate() {
            let is_ahead = index >= leaving.at;
            if node.len() == 0 {
                self.buffer_bytes -= node.buffer_bytes();
                if is_ahead {
                    kept.append(&mut leaving.take_was(&node).before);
                }
                continue;
            }
            behind += usize::from(!is_ahead);
            if !kept.is_empty() {
                put_before(std::mem::take(&mut kept), &mut leaving.was(&mut node, &mut self.mark).before);
            }
            self.nodes.push_back(node);
        }
        put_before(kept, &mut leaving.rest);
        leaving.at = behind;
        self.leaving = Some(leaving);
    }

    /// What was in front of the node at a place, or behind all.
    fn keep_before(&mut self, at: usize, kept: VecDeque<Node>) {
        let Some(leaving) = self.leaving.as_mut().filter(|_| !kept.is_empty()) else { return };
        match self.nodes.get_mut(at) {
            Some(node) => put_before(kept, &mut leaving.was(node, &mut self.mark).before),
            None => put_before(kept, &mut leaving.rest),
        }
    }
}

/// Puts some in front of others, moving the fewer of them.
fn put_before(mut first: VecDeque<Node>, others: &mut VecDeque<Node>) {
    if first.len() >= others.len() {
        first.append(others);
        *others = first;
    } else {
        first.into_iter().rev().for_each(|node| others.push_front(node));
    }
}
