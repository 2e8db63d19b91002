//! Applies edits to a tree.
//!
//! Edits name positions in the tree as it was before the command. Each block is therefore rewritten
//! once, with all of its edits, and nothing is freed, split or merged until every block has been
//! rewritten.

use super::{Block, FREE, NO_NODE, Node, Tree, Undo, cut, fits_block, index_names, reserve};
use crate::value::json::edit::{Edit, Rewriter};
use crate::value::json::encoding::{self, Link};

/// A block after its edits.
struct Rewritten {
    block: u32,
    applied: usize,
    needs_balancing: bool,
}

impl Tree {
    /// Applies sorted edits. Returns the number that were not inside a value which another replaced
    /// or removed.
    #[inline]
    pub(crate) fn apply(&mut self, edits: &[Edit<'_>]) -> usize {
        match edits {
            [edit] if edit.is_overwrite && self.undo.is_none() => {
                edit.overwrite(&mut self.blocks[edit.place.block as usize].bytes);
                1
            }
            _ => self.rewrite(edits),
        }
    }

    fn rewrite(&mut self, edits: &[Edit<'_>]) -> usize {
        let mut unlinked = Vec::new();
        let mut pending = Vec::new();
        let mut applied = 0;
        for block_edits in edits.chunk_by(|left, right| left.place.block == right.place.block) {
            match self.rewrite_block(block_edits, &mut unlinked) {
                Rewritten {
                    needs_balancing: false,
                    ..
                } if edits.len() == 1 => applied = 1,
                rewritten => pending.push(rewritten),
            }
        }
        while let Some(link) = unlinked.pop() {
            self.free_linked(link, &mut unlinked);
        }
        if !pending.is_empty() {
            pending.retain(|rewritten| self.block(rewritten.block).node != FREE);
            applied = pending.iter().map(|rewritten| rewritten.applied).sum();
            let unbalanced = pending
                .iter()
                .filter(|rewritten| rewritten.needs_balancing)
                .map(|rewritten| self.block(rewritten.block));
            let mut unbalanced: Vec<(u32, u32)> =
                unbalanced.map(|block| (block.node, block.first)).collect();
            unbalanced.sort_unstable();
            for blocks in unbalanced.chunk_by(|left, right| left.0 == right.0) {
                self.balance(blocks[0].0, blocks[0].1, blocks[blocks.len() - 1].1);
            }
        }
        if self.is_sparse() {
            self.rebuild();
        }
        applied
    }

    /// Adds the links that the block loses to `unlinked`.
    fn rewrite_block(&mut self, edits: &[Edit<'_>], unlinked: &mut Vec<Link>) -> Rewritten {
        let id = edits[0].place.block;
        let block = &self.blocks[id as usize];
        let node = block.node;
        let old_len = block.bytes.len();
        let mut count = block.count;
        let Rewriter {
            mut out,
            applied,
            size_change,
            has_long_value,
            ..
        } = Rewriter::run(&[], &block.bytes, edits, unlinked);
        self.size = self.size.strict_add_signed(size_change);
        let is_object = node != NO_NODE && self.node(node).names.is_some();
        if has_long_value {
            out = self.link_long_values(&out, is_object);
        }
        let mut needs_balancing =
            node != NO_NODE && (!fits_block(count, out.len()) || out.len() < old_len / 2);
        for edit in edits
            .iter()
            .filter(|edit| edit.place.level == 0 && edit.changes_count())
        {
            self.index(node, &edit.bytes, id);
            needs_balancing = true;
        }
        if needs_balancing {
            count = (encoding::entries(&out).count() / (1 + usize::from(is_object))) as u32;
        }
        self.blocks[id as usize].count = count;
        self.set_block(id, out.into());
        Rewritten {
            block: id,
            applied,
            needs_balancing,
        }
    }

    /// Records that these members are now in `block`, if the node is an object.
    fn index(&mut self, node: u32, members: &[u8], block: u32) {
        if let Some(names) = &mut self.nodes[node as usize].names {
            index_names(names, members, block, self.seed);
        }
    }

    /// Frees what a link leads to, and adds the links in it to `unlinked`.
    fn free_linked(&mut self, link: Link, unlinked: &mut Vec<Link>) {
        let mut blocks = vec![link.id];
        if link.tag.is_container() {
            self.change_node(link.id, |node| Node { blocks, .. } = std::mem::take(node));
            self.free_nodes.push(link.id);
        }
        for id in blocks {
            self.size -= encoding::size(&self.block(id).bytes, |link| unlinked.push(link));
            self.free_block(id);
        }
    }

    fn free_block(&mut self, id: u32) {
        self.set_block(id, Box::default());
        self.blocks[id as usize].node = FREE;
        self.free_blocks.push(id);
    }

    /// Merges and splits a node's blocks, from the one that began with child `first` to the one
    /// that began with `last`, and their neighbors.
    fn balance(&mut self, id: u32, first: u32, last: u32) {
        let node = self.node(id);
        let range = self.position(node, first as usize).saturating_sub(1)
            ..node
                .blocks
                .len()
                .min(self.position(node, last as usize) + 2);
        let old = node.blocks[range.clone()].to_vec();
        let is_object = node.names.is_some();
        let mut new: Vec<u32> = Vec::with_capacity(old.len() + 1);
        for &block in &old {
            match new.last() {
                Some(&previous) if self.can_merge(previous, block) => self.merge(previous, block),
                _ => new.push(block),
            }
            self.split_last(&mut new, is_object);
        }
        let unchanged = range.start + new.len();
        if new != old {
            self.change_node(id, |node| {
                reserve(&mut node.blocks, new.len().saturating_sub(old.len()));
                node.blocks.splice(range.clone(), new);
            });
        }
        self.number_blocks(id, range.start, unchanged);
        self.refresh_names(id);
    }

    fn can_merge(&self, left: u32, right: u32) -> bool {
        let left = self.block(left);
        let right = self.block(right);
        left.count == 0
            || right.count == 0
            || fits_block(
                left.count + right.count,
                left.bytes.len() + right.bytes.len(),
            )
    }

    fn merge(&mut self, left: u32, right: u32) {
        if self.block(right).count == 0 {
            return self.free_block(right);
        }
        let left_len = self.block(left).bytes.len();
        let merged = [&*self.block(left).bytes, &self.block(right).bytes].concat();
        self.index(self.block(left).node, &merged[left_len..], left);
        self.blocks[left as usize].count += self.block(right).count;
        self.set_block(left, merged.into());
        self.free_block(right);
    }

    /// Splits the last of `blocks` if it is too full, and appends the new blocks.
    fn split_last(&mut self, blocks: &mut Vec<u32>, is_object: bool) {
        let Some(&id) = blocks
            .last()
            .filter(|id| !fits_block(self.block(**id).count, self.block(**id).bytes.len()))
        else {
            return;
        };
        let bytes = self.block(id).bytes.clone();
        let node = self.block(id).node;
        for (nth, (part, count)) in cut(&bytes, is_object).enumerate() {
            if nth == 0 {
                self.set_block(id, part.into());
                self.blocks[id as usize].count = count;
            } else {
                let new = self.new_block(part.into(), node, count);
                self.index(node, part, new);
                blocks.push(new);
            }
        }
    }

    /// Whether most blocks are unused or nearly empty. Neither holds for a new tree, so rebuilding
    /// costs less than the writes that led here.
    #[inline]
    fn is_sparse(&self) -> bool {
        let spare = self.blocks.len().saturating_sub(8);
        // A long string is one block, so most blocks may be unused and still cost little.
        let is_wasteful = self.free_blocks.len() * size_of::<Block>() > self.size / 8;
        (self.free_blocks.len() > 8 + spare / 3 * 2 && is_wasteful) || spare * 24 > self.size
    }

    #[cold]
    fn rebuild(&mut self) {
        let mut old = std::mem::replace(self, Tree::build(&self.pack(), self.seed));
        self.undo = old.take_original().map(|original| {
            Box::new(Undo {
                original: Some(original),
                ..Undo::default()
            })
        });
    }
}
