//! Finds the leaves that defragmentation may reallocate.

use super::{Node, Tree};
use std::sync::Arc;

impl Tree {
    /// Passes the bytes of the leaf at a rank to `reallocate`, unless the leaf is cold or shared
    /// with a snapshot. Returns the rank at which to continue, or `None` past the end.
    pub(crate) fn defrag_leaf(
        &mut self,
        rank: usize,
        reallocate: impl FnOnce(&mut Vec<u8>),
    ) -> Option<usize> {
        let mut ranks = 0..self.len();
        if !ranks.contains(&rank) {
            return None;
        }
        let mut node = &mut self.root;
        loop {
            match Arc::get_mut(node) {
                Some(Node::Inner(children)) => {
                    let mut index = 0;
                    while rank >= ranks.start + children[index].len {
                        ranks.start += children[index].len;
                        index += 1;
                    }
                    ranks.end = ranks.start + children[index].len;
                    node = &mut children[index].node;
                }
                Some(Node::Leaf(leaf)) => {
                    reallocate(&mut leaf.bytes);
                    return Some(ranks.end);
                }
                // A copy of a shared node would only add memory.
                Some(Node::Cold(_)) | None => return Some(ranks.end),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn visited_bytes(tree: &mut Tree) -> usize {
        let mut total = 0;
        let mut rank = 0;
        while let Some(next) = tree.defrag_leaf(rank, |bytes| total += bytes.len()) {
            rank = next;
        }
        total
    }

    #[test]
    fn a_pass_visits_each_leaf_once_unless_a_snapshot_shares_it() {
        const ROW_BYTES: usize = 2 + 4 + 5;
        let mut tree = Tree::default();
        for key in 0..500_u32 {
            tree.set(&key.to_be_bytes(), Some(b"value"));
        }
        assert_eq!(visited_bytes(&mut tree), 500 * ROW_BYTES);

        let snapshot = tree.clone();
        assert_eq!(visited_bytes(&mut tree), 0);
        tree.set(&250_u32.to_be_bytes(), Some(b"other"));
        assert!((ROW_BYTES..=super::super::LEAF_BYTES_MAX).contains(&visited_bytes(&mut tree)));
        drop(snapshot);
        assert_eq!(visited_bytes(&mut tree), 500 * ROW_BYTES);
    }
}
