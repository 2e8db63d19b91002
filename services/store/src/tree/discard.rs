//! Removes a range of rows without reading the cold leaves that lie within it.

use super::{Leaf, Node, Totals, Tree, child_for, merge_if_small};
use std::sync::Arc;

/// The leaf that a search for some key reaches.
struct Found<'a> {
    node: &'a Node,
    /// For a cold leaf, no key of it is below this.
    first: &'a [u8],
    /// Where the next leaf starts, if there is one.
    end: Option<&'a [u8]>,
}

impl Tree {
    /// Removes the rows from `first` through `last`.
    pub(crate) fn remove_range(&mut self, first: &[u8], last: &[u8]) {
        self.remove_between(first, &[last, &[0]].concat());
    }

    /// Removes the rows from `start` up to `end`. It reads at most the two leaves that also have
    /// other rows.
    pub(crate) fn remove_between(&mut self, start: &[u8], end: &[u8]) {
        let mut next = Some(start.to_vec());
        while let Some(key) = next.filter(|key| **key < *end) {
            let found = self.find_leaf(&key);
            next = found.end.map(<[u8]>::to_vec);
            match found.node {
                Node::Cold(_) if found.first >= end => return,
                Node::Cold(cold)
                    if found.first >= start && found.end.is_some_and(|own| own <= end) =>
                {
                    let removed = cold.totals();
                    self.saved_bytes -= cold.saved_bytes as usize;
                    self.totals.subtract(removed);
                    remove_leaf(&mut self.root, &key, removed.len);
                }
                _ => {
                    let mut totals = self.totals;
                    self.edit(&key, |leaf, _| {
                        leaf.remove_between(start, end, &mut totals);
                        ((), Vec::new())
                    });
                    self.totals = totals;
                }
            }
        }
    }

    /// The key at which the next `count` leaves from `start` on end, unless the tree ends first.
    /// It reads none of them.
    pub(crate) fn end_of_leaves<'a>(&'a self, start: &'a [u8], count: usize) -> Option<&'a [u8]> {
        (0..count).try_fold(start, |key, _| self.find_leaf(key).end)
    }

    fn find_leaf(&self, key: &[u8]) -> Found<'_> {
        let mut found = Found {
            node: &self.root,
            first: &[],
            end: None,
        };
        while let Node::Inner(children) = found.node {
            let index = child_for(children, key);
            let next = children.get(index + 1);
            found = Found {
                node: &children[index].node,
                first: &children[index].separator.key,
                end: next.map(|next| &*next.separator.key).or(found.end),
            };
        }
        found
    }
}

/// Removes the leaf for `key`, which has `len` rows and is not the only one below `node`.
fn remove_leaf(node: &mut Arc<Node>, key: &[u8], len: usize) {
    let Node::Inner(children) = Arc::make_mut(node) else {
        unreachable!("the node has other rows")
    };
    let index = child_for(children, key);
    children[index].len -= len;
    if children[index].len == 0 {
        children.remove(index);
    } else {
        remove_leaf(&mut children[index].node, key, len);
        merge_if_small(children, index);
    }
}

impl Leaf {
    fn remove_between(&mut self, start: &[u8], end: &[u8], totals: &mut Totals) {
        self.cut_at(start, totals);
        self.cut_at(end, totals);
        let [first, end] = [start, end].map(|key| self.search(key).unwrap_or_else(|index| index));
        if first < end {
            totals.subtract(self.totals_of(first..end));
            self.offsets.drain(first + 1..end);
            self.resize_row(first, 0);
            self.offsets.remove(first);
        }
    }
}

impl Totals {
    fn subtract(&mut self, part: Totals) {
        self.len -= part.len;
        self.row_bytes -= part.row_bytes;
        self.digest ^= part.digest;
    }
}
