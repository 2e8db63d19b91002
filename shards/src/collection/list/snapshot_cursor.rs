//! Incremental point-in-time serialization of a large list, node by node.
//!
//! Elements must be emitted in order, so none can be emitted early. Instead, a node is copied
//! before it changes, and the copy is attached to the live node at that position ([`Saved`]) until
//! the cursor arrives. Copies with no live node after them are emitted last.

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
    changed: BTreeMap<u64, Saved>,
    /// Saved nodes that follow all live nodes.
    rest: VecDeque<Node>,
    /// Memory used by saved nodes.
    saved_bytes: usize,
}

/// The snapshot's contents at the position of a live node.
struct Saved {
    /// Saved nodes to emit first.
    before: VecDeque<Node>,
    /// Whether the live node is unchanged since the snapshot began, and so is emitted after
    /// `before`.
    is_same: bool,
}

impl SnapshotCursor {
    /// The saved state at this node's position, created if needed.
    fn saved_at(&mut self, node: &mut Node, last_mark: &mut u64) -> &mut Saved {
        if !self.changed.contains_key(&node.mark) {
            *last_mark += 1;
            node.mark = *last_mark;
        }
        self.changed.entry(node.mark).or_insert(Saved {
            before: VecDeque::new(),
            is_same: true,
        })
    }

    /// Takes the saved state of a node that was removed.
    fn take_saved(&mut self, node: &Node) -> Saved {
        self.changed.remove(&node.mark).unwrap_or(Saved {
            before: VecDeque::new(),
            is_same: true,
        })
    }

    fn emit(&mut self, node: &Node, out: &mut Packer) {
        self.saved_bytes -= node.buffer_bytes();
        node.iter()
            .for_each(|element| element.read(|text| out.push(text)));
    }
}

impl List {
    /// Starts a snapshot of the current contents. O(1).
    pub(crate) fn begin_snapshot(&mut self) {
        self.snapshot = Some(Box::default());
    }

    /// Memory saved for the snapshot, or `None` if there is none in progress.
    pub(crate) fn snapshot_saved_bytes(&self) -> Option<usize> {
        self.snapshot.as_ref().map(|snapshot| snapshot.saved_bytes)
    }

    /// Emits the next elements, a whole node at a time. Returns whether the snapshot is complete.
    pub(crate) fn emit_next(&mut self, budget: Budget, out: &mut Packer) -> bool {
        let Some(snapshot) = &mut self.snapshot else {
            return true;
        };
        for _ in 0..budget.len.max(1) {
            if budget.is_spent(out) {
                return false;
            }
            let Some(node) = self.nodes.get(snapshot.at) else {
                let Some(old) = snapshot.rest.pop_front() else {
                    return true;
                };
                snapshot.emit(&old, out);
                continue;
            };
            let mut is_same = true;
            if let Some(saved) = snapshot.changed.get_mut(&node.mark) {
                if let Some(old) = saved.before.pop_front() {
                    snapshot.emit(&old, out);
                    continue;
                }
                is_same = saved.is_same;
                snapshot.changed.remove(&node.mark);
            }
            if is_same {
                node.iter()
                    .for_each(|element| element.read(|text| out.push(text)));
            }
            snapshot.at += 1;
        }
        false
    }

    /// Call before the node at `at` changes.
    #[inline]
    pub(super) fn preserve_node(&mut self, at: usize) {
        let Some(snapshot) = self.snapshot.as_mut().filter(|snapshot| at >= snapshot.at) else {
            return;
        };
        let node = &mut self.nodes[at];
        let saved = snapshot.saved_at(node, &mut self.mark);
        if std::mem::take(&mut saved.is_same) {
            let old = node.copy();
            let bytes = old.buffer_bytes();
            saved.before.push_back(old);
            snapshot.saved_bytes += bytes;
        }
    }

    /// Call before the node at one end, if any, changes.
    #[cold]
    pub(super) fn preserve_edge(&mut self, end: End) {
        if let Some(last) = self.nodes.len().checked_sub(1) {
            self.preserve_node(if end == End::Head { 0 } else { last });
        }
    }

    /// Call after inserting a node at `at`. The snapshot skips it.
    #[inline]
    pub(super) fn note_new(&mut self, at: usize) {
        let Some(snapshot) = &mut self.snapshot else {
            return;
        };
        if at <= snapshot.at {
            snapshot.at += 1;
        } else {
            snapshot
                .saved_at(&mut self.nodes[at], &mut self.mark)
                .is_same = false;
        }
    }

    /// Call after removing `node` from index `at`.
    #[inline]
    pub(super) fn preserve_removed(&mut self, at: usize, node: &Node) {
        let Some(snapshot) = &mut self.snapshot else {
            return;
        };
        if at < snapshot.at {
            snapshot.at -= 1;
            return;
        }
        let Saved {
            mut before,
            is_same,
        } = snapshot.take_saved(node);
        if is_same {
            let old = node.copy();
            snapshot.saved_bytes += old.buffer_bytes();
            before.push_back(old);
        }
        self.attach_before(at, before);
    }

    /// Call after trimming the nodes `cut`, which started at index `from`. Takes those that the
    /// snapshot still needs out of `cut`.
    pub(super) fn preserve_trimmed(&mut self, cut: &mut VecDeque<Node>, from: usize) {
        let Some(snapshot) = &mut self.snapshot else {
            return;
        };
        let ahead = cut.split_off(snapshot.at.saturating_sub(from).min(cut.len()));
        snapshot.at = if from == 0 {
            snapshot.at.saturating_sub(cut.len() + ahead.len())
        } else {
            snapshot.at.min(from)
        };
        let mut preserved = VecDeque::new();
        for node in ahead {
            let Saved {
                mut before,
                is_same,
            } = snapshot.take_saved(&node);
            preserved.append(&mut before);
            if is_same {
                snapshot.saved_bytes += node.buffer_bytes();
                preserved.push_back(node);
            } else {
                cut.push_back(node);
            }
        }
        self.attach_before(from, preserved);
    }

    /// Drops empty nodes without merging others, which the snapshot relies on being unchanged.
    pub(super) fn drop_empty(&mut self) {
        let Some(mut snapshot) = self.snapshot.take() else {
            return;
        };
        let mut preserved = VecDeque::new();
        let mut emitted = 0;
        for (index, mut node) in std::mem::take(&mut self.nodes).into_iter().enumerate() {
            let is_ahead = index >= snapshot.at;
            if node.len() == 0 {
                self.buffer_bytes -= node.buffer_bytes();
                if is_ahead {
                    preserved.append(&mut snapshot.take_saved(&node).before);
                }
                continue;
            }
            emitted += usize::from(!is_ahead);
            if !preserved.is_empty() {
                put_before(
                    std::mem::take(&mut preserved),
                    &mut snapshot.saved_at(&mut node, &mut self.mark).before,
                );
            }
            self.nodes.push_back(node);
        }
        put_before(preserved, &mut snapshot.rest);
        snapshot.at = emitted;
        self.snapshot = Some(snapshot);
    }

    /// Attaches saved nodes before the live node at `at`, or after all live nodes.
    fn attach_before(&mut self, at: usize, preserved: VecDeque<Node>) {
        let Some(snapshot) = self.snapshot.as_mut().filter(|_| !preserved.is_empty()) else {
            return;
        };
        match self.nodes.get_mut(at) {
            Some(node) => put_before(
                preserved,
                &mut snapshot.saved_at(node, &mut self.mark).before,
            ),
            None => put_before(preserved, &mut snapshot.rest),
        }
    }
}

/// Prepends `first` to `others`, moving the shorter of the two.
fn put_before(mut first: VecDeque<Node>, others: &mut VecDeque<Node>) {
    if first.len() >= others.len() {
        first.append(others);
        *others = first;
    } else {
        first
            .into_iter()
            .rev()
            .for_each(|node| others.push_front(node));
    }
}
