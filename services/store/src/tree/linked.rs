//! Saves and loads cold leaves without reading them, for incremental snapshots. A tree is loaded in
//! key order.

use super::cold::{ColdLeaf, Entry, stored_rows};
use super::{
    CHILDREN_MAX, Child, Leaf, Leaves, Node, ROW_OVERHEAD_BYTES, Row, Separator, Totals, Tree,
};
use crate::codec::{put_bytes, put_numbers, take_bytes, take_number};
use crate::spill::Location;
use std::sync::Arc;

/// What a tree must know about a leaf that stays on disk.
pub(crate) struct LeafSummary<'a> {
    len: u32,
    digest: u64,
    separator: &'a [u8],
    /// See [`ColdLeaf::packed_rows`]. It is stored only if it is not zero.
    packed_rows: u32,
}

impl<'a> LeafSummary<'a> {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_numbers(out, [self.len.into(), self.digest]);
        put_bytes(out, self.separator);
        if self.packed_rows > 0 {
            put_numbers(out, [self.packed_rows.into()]);
        }
    }

    pub(crate) fn decode(mut bytes: &'a [u8]) -> Option<LeafSummary<'a>> {
        let len = take_number(&mut bytes)?.try_into().ok()?;
        let digest = take_number(&mut bytes)?;
        let separator = take_bytes(&mut bytes, u16::MAX.into())?;
        let packed_rows = match bytes {
            [] => 0,
            _ => take_number(&mut bytes)?.try_into().ok()?,
        };
        (len > 0 && packed_rows <= len && bytes.is_empty()).then_some(LeafSummary {
            len,
            digest,
            separator,
            packed_rows,
        })
    }

    pub(crate) fn has_blocks(&self) -> bool {
        self.packed_rows > 0
    }

    /// The rows in the leaf's entry, or `None` if it is malformed.
    pub(crate) fn rows<'s>(&self, stored: &'s [u8]) -> Option<Vec<Row<'s>>> {
        let rows = stored_rows(self.len, self.packed_rows);
        let (offsets, bytes) = stored.split_at_checked(rows * size_of::<u32>())?;
        let starts = offsets
            .as_chunks()
            .0
            .iter()
            .map(|offset| u32::from_le_bytes(*offset) as usize);
        let row = |(start, end): (usize, usize)| {
            let (key_len, row) = bytes.get(start..end)?.split_first_chunk()?;
            row.split_at_checked(u16::from_le_bytes(*key_len).into())
        };
        starts
            .clone()
            .zip(starts.skip(1).chain([bytes.len()]))
            .map(row)
            .collect()
    }
}

impl Leaves {
    /// The next leaf, if it is in a linked segment.
    pub(crate) fn peek_linked(&mut self) -> Option<(Location, LeafSummary<'_>)> {
        self.descend();
        let (node, separator) = self.0.last()?;
        let Node::Cold(cold) = &**node else {
            return None;
        };
        Some((
            cold.linked_location()?,
            LeafSummary {
                len: cold.len,
                digest: cold.digest,
                separator,
                packed_rows: cold.packed_rows,
            },
        ))
    }
}

impl Tree {
    /// Appends a cold leaf. `None` if it is out of order, or its entry is too short.
    pub(crate) fn load_cold(&mut self, summary: &LeafSummary<'_>, entry: Entry) -> Option<()> {
        let totals = Totals {
            len: summary.len as usize,
            row_bytes: entry.bytes(),
            digest: summary.digest,
        };
        let is_ordered = self.len() == 0 || self.last_leaf().1 < summary.separator;
        let rows = stored_rows(summary.len, summary.packed_rows);
        (is_ordered && rows * ROW_OVERHEAD_BYTES <= totals.row_bytes).then(|| {
            let cold = ColdLeaf::new(entry, totals, summary.packed_rows);
            self.saved_bytes += cold.saved_bytes as usize;
            self.push(
                Child {
                    separator: Separator::new(summary.separator),
                    len: totals.len,
                    node: Arc::new(Node::Cold(cold)),
                },
                totals,
            );
        })
    }

    /// Appends rows. After a cold leaf they start a new one, so that it is not read.
    pub(crate) fn load_rows(&mut self, rows: &[Row<'_>]) {
        let mut rows = rows
            .iter()
            .map(|&(key, value)| (key, [value, &[]]))
            .peekable();
        if let (Node::Cold(_), separator) = self.last_leaf()
            && rows.peek().is_some_and(|(key, _)| separator < *key)
        {
            let run = Leaf::take_run(&mut rows, None);
            self.push(
                Node::Leaf(run.copy(0..run.offsets.len())).into_child(),
                run.totals(),
            );
        }
        self.extend(rows);
    }

    /// The last leaf, and its last key if it is in memory or else its separator.
    pub(super) fn last_leaf(&self) -> (&Node, &[u8]) {
        let mut node = &*self.root;
        let mut separator = &[][..];
        loop {
            match node {
                Node::Inner(children) => {
                    node = &children[children.len() - 1].node;
                    separator = children[1..]
                        .last()
                        .map_or(separator, |last| &last.separator.key);
                }
                Node::Leaf(leaf) if !leaf.offsets.is_empty() => {
                    return (node, leaf.row(leaf.offsets.len() - 1).0);
                }
                _ => return (node, separator),
            }
        }
    }

    pub(super) fn push(&mut self, leaf: Child, totals: Totals) {
        if self.len() == 0 {
            self.root = leaf.node;
        } else if let Some(sibling) = push_below(&mut self.root, leaf) {
            let first = Child {
                separator: Separator::new(&[]),
                len: self.len(),
                node: self.root.clone(),
            };
            self.root = Arc::new(Node::Inner(vec![first, sibling]));
        }
        self.totals.len += totals.len;
        self.totals.row_bytes += totals.row_bytes;
        self.totals.digest ^= totals.digest;
    }
}

/// Makes `leaf` the last leaf of `node`. If that is full, returns a new right sibling with only the
/// leaf.
fn push_below(node: &mut Arc<Node>, leaf: Child) -> Option<Child> {
    if !matches!(**node, Node::Inner(_)) {
        return Some(leaf);
    }
    let Node::Inner(children) = Arc::make_mut(node) else {
        unreachable!("it was just matched")
    };
    let last = children.len() - 1;
    let len = leaf.len;
    match push_below(&mut children[last].node, leaf) {
        None => children[last].len += len,
        Some(child) if children.len() < CHILDREN_MAX => children.push(child),
        Some(child) => return Some(Node::Inner(vec![child]).into_child()),
    }
    None
}
