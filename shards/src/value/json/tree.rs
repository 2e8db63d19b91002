//! The large form of a document.
//!
//! A value of up to [`INLINE_BYTES_MAX`] stays encoded inside its parent. A longer one is replaced
//! there by a link: a string to a block of its own, and a container to a *node*, which lists the
//! blocks that hold its children. A block has few children, so finding one takes a hash lookup or a
//! binary search, and then a short scan.
//!
//! A node has at least one block, and only a node's sole block can be empty.

mod update;

use super::encoding::{self, Header, Link, Tag, header};
use super::name_index::{BLOCKS_MAX, NameIndex};
use super::{SIZE_MAX, Value};
use crate::key::KeySeed;
use crate::storage::heap::{Heap, Relocation};
use crate::value::LargeValue;
use std::collections::BTreeMap;

/// The longest entry that is stored inside its parent, or inside its record.
pub(super) const INLINE_BYTES_MAX: usize = 1024;
/// Holds the entry of the whole document.
pub(super) const ROOT_BLOCK: u32 = 0;

/// The owner of the root block and of long strings.
const NO_NODE: u32 = u32::MAX;
/// The owner of an unused block.
const FREE: u32 = u32::MAX - 1;

/// Whether these children may share a block. Fewer are quicker to search and to copy, but a block
/// needs enough bytes to outweigh its own.
fn fits_block(count: u32, bytes: usize) -> bool {
    match count {
        0..=1 => true,
        2..=4 => bytes <= 2048,
        5..=16 => bytes <= 256,
        _ => bytes <= 128,
    }
}

pub(crate) struct Tree {
    blocks: Vec<Block>,
    nodes: Vec<Node>,
    free_blocks: Vec<u32>,
    free_nodes: Vec<u32>,
    /// See [`encoding::size`].
    size: usize,
    /// The memory that the blocks and nodes own.
    owned_bytes: usize,
    seed: KeySeed,
    undo: Option<Box<Undo>>,
}

pub(super) struct Block {
    pub(super) bytes: Box<[u8]>,
    node: u32,
    /// The number of its node's children in earlier blocks.
    pub(super) first: u32,
    count: u32,
}

#[derive(Default)]
pub(super) struct Node {
    blocks: Vec<u32>,
    /// `None` for an array.
    names: Option<NameIndex>,
}

impl Node {
    fn bytes(&self) -> usize {
        allocated(size_of::<u32>() * self.blocks.capacity())
            + allocated(self.names.as_ref().map_or(0, NameIndex::bytes))
    }
}

/// Approximates the allocator's rounding.
fn allocated(bytes: usize) -> usize {
    (bytes + bytes / 16).next_multiple_of(16)
}

/// Grows by an eighth, because doubling would add much to a document's memory.
fn reserve<T>(items: &mut Vec<T>, additional: usize) {
    if items.capacity() - items.len() < additional {
        items.reserve_exact(additional + items.len() / 8);
    }
}

/// What is needed to pack the document as it was at a savepoint.
#[derive(Default)]
struct Undo {
    /// Blocks and the block lists of nodes, before their first change.
    blocks: BTreeMap<u32, Box<[u8]>>,
    nodes: BTreeMap<u32, Vec<u32>>,
    /// The packed document, if the tree has been rebuilt since.
    original: Option<Vec<u8>>,
}

impl Tree {
    fn empty(seed: KeySeed) -> Tree {
        Tree {
            blocks: vec![],
            nodes: vec![],
            free_blocks: vec![],
            free_nodes: vec![],
            size: 0,
            owned_bytes: 0,
            seed,
            undo: None,
        }
    }

    pub(super) fn build(packed: &[u8], seed: KeySeed) -> Tree {
        let mut tree = Tree {
            size: encoding::size(packed, |_| {}),
            ..Tree::empty(seed)
        };
        tree.new_block(Box::default(), NO_NODE, 0);
        let root = tree.link_long_values(packed, false);
        tree.set_block(ROOT_BLOCK, root.into());
        tree.blocks.shrink_to_fit();
        tree.nodes.shrink_to_fit();
        tree
    }

    #[inline]
    pub(super) fn root(&self) -> Value<'_> {
        Value::root(&self.block(ROOT_BLOCK).bytes, Some(self))
    }

    pub(super) fn size(&self) -> usize {
        self.size
    }

    pub(super) fn pack(&self) -> Vec<u8> {
        let mut packed = Vec::with_capacity(self.size + self.size / 8);
        self.root().pack(&mut packed);
        packed
    }

    /// Appends a sequence of entries, with each link replaced by its value.
    pub(super) fn pack_entries(&self, bytes: &[u8], out: &mut Vec<u8>) {
        for entry in encoding::entries(bytes) {
            let Header { mut tag, start, .. } = header(entry);
            let at = out.len();
            let reserved = if tag == Tag::Link { 3 } else { start };
            match tag {
                Tag::Array | Tag::Object => {
                    out.extend_from_slice(&entry[..reserved]);
                    self.pack_entries(&entry[start..], out);
                }
                Tag::Link if Link::of(entry).tag.is_container() => {
                    tag = Link::of(entry).tag;
                    out.extend_from_slice(&entry[..reserved]);
                    self.node(Link::of(entry).id)
                        .blocks
                        .iter()
                        .for_each(|block| self.pack_entries(&self.block(*block).bytes, out));
                }
                Tag::Link => out.extend_from_slice(&self.block(Link::of(entry).id).bytes),
                _ => out.extend_from_slice(entry),
            }
            if tag.is_container() {
                encoding::finish(tag, at, reserved, out);
            }
        }
    }

    #[inline(always)]
    pub(super) fn block(&self, id: u32) -> &Block {
        &self.blocks[id as usize]
    }

    #[inline(always)]
    pub(super) fn node(&self, id: u32) -> &Node {
        &self.nodes[id as usize]
    }

    /// The number of a node's children.
    pub(super) fn count(&self, node: &Node) -> usize {
        node.blocks.last().map_or(0, |last| {
            (self.block(*last).first + self.block(*last).count) as usize
        })
    }

    /// The block with the child at `index`, or the last if there is none, and the blocks after it.
    #[inline]
    pub(super) fn blocks_from<'n>(&self, node: &'n Node, index: usize) -> (u32, &'n [u32]) {
        // Elements tend to be alike, and then all blocks but the last have as many.
        let guess = index as u32 / self.block(node.blocks[0]).count.max(1);
        let holds = |id: &u32| {
            index.wrapping_sub(self.block(*id).first as usize) < self.block(*id).count as usize
        };
        let position = if node.blocks.get(guess as usize).is_some_and(holds) {
            guess as usize
        } else {
            self.position(node, index)
        };
        (node.blocks[position], &node.blocks[position + 1..])
    }

    #[inline]
    fn position(&self, node: &Node, index: usize) -> usize {
        node.blocks
            .partition_point(|block| self.block(*block).first as usize <= index)
            - 1
    }

    /// Calls `search` with each block of an object that may hold the name, until it succeeds.
    #[inline(always)]
    pub(super) fn find_member<T>(
        &self,
        id: u32,
        node: &Node,
        name: &[u8],
        search: impl Fn(u32) -> Option<T>,
    ) -> Option<T> {
        node.names.as_ref()?.find(self.seed.hash(name), |block| {
            if self.block(block).node == id {
                search(block)
            } else {
                None
            }
        })
    }

    /// Moves the long values in a sequence of children to blocks and nodes of their own, and
    /// returns what remains.
    fn link_long_values(&mut self, bytes: &[u8], is_object: bool) -> Vec<u8> {
        let mut out = Vec::new();
        for (index, entry) in encoding::entries(bytes).enumerate() {
            let Header { tag, start, .. } = header(entry);
            if entry.len() <= INLINE_BYTES_MAX || (is_object && index % 2 == 0) {
                out.extend_from_slice(entry);
            } else if !tag.is_container() {
                Link {
                    tag,
                    id: self.new_block(entry.into(), NO_NODE, 0),
                }
                .put(&mut out);
            } else {
                let children = self.link_long_values(&entry[start..], tag == Tag::Object);
                // The header takes up to three bytes.
                if children.len() + 3 <= INLINE_BYTES_MAX {
                    encoding::put(tag, &children, &mut out);
                } else {
                    Link {
                        tag,
                        id: self.new_node(&children, tag == Tag::Object),
                    }
                    .put(&mut out);
                }
            }
        }
        out
    }

    fn new_node(&mut self, children: &[u8], is_object: bool) -> u32 {
        let id = self.free_nodes.pop().unwrap_or_else(|| {
            reserve(&mut self.nodes, 1);
            self.nodes.push(Node::default());
            self.nodes.len() as u32 - 1
        });
        let mut blocks: Vec<u32> = cut(children, is_object)
            .map(|(bytes, count)| self.new_block(bytes.into(), id, count))
            .collect();
        blocks.shrink_to_fit();
        self.change_node(id, |node| {
            *node = Node {
                blocks,
                names: is_object.then(NameIndex::default),
            }
        });
        self.number_blocks(id, 0, usize::MAX);
        self.refresh_names(id);
        id
    }

    fn new_block(&mut self, bytes: Box<[u8]>, node: u32, count: u32) -> u32 {
        let id = self.free_blocks.pop().unwrap_or_else(|| {
            assert!(
                self.blocks.len() < BLOCKS_MAX,
                "a sparse tree is rebuilt long before it runs out of block IDs"
            );
            reserve(&mut self.blocks, 1);
            self.blocks.push(Block {
                bytes: Box::default(),
                node: FREE,
                first: 0,
                count: 0,
            });
            self.blocks.len() as u32 - 1
        });
        self.set_block(id, bytes);
        self.blocks[id as usize].node = node;
        self.blocks[id as usize].count = count;
        id
    }

    #[inline]
    fn set_block(&mut self, id: u32, bytes: Box<[u8]>) {
        self.owned_bytes += allocated(bytes.len());
        let old = std::mem::replace(&mut self.blocks[id as usize].bytes, bytes);
        self.owned_bytes -= allocated(old.len());
        if let Some(undo) = &mut self.undo {
            undo.blocks.entry(id).or_insert(old);
        }
    }

    /// Every change of a node's blocks, or of the size of its index, goes through here.
    fn change_node(&mut self, id: u32, change: impl FnOnce(&mut Node)) {
        let node = &mut self.nodes[id as usize];
        if let Some(undo) = &mut self.undo {
            undo.nodes.entry(id).or_insert_with(|| node.blocks.clone());
        }
        self.owned_bytes -= node.bytes();
        change(node);
        self.owned_bytes += node.bytes();
    }

    /// Recomputes [`Block::first`] from position `from` on. Those from `unchanged` on must be
    /// consistent with each other.
    fn number_blocks(&mut self, id: u32, from: usize, unchanged: usize) {
        let order = &self.nodes[id as usize].blocks;
        let mut first = order[..from].last().map_or(0, |block| {
            self.block(*block).first + self.block(*block).count
        });
        for (position, block) in order.iter().enumerate().skip(from) {
            let block = &mut self.blocks[*block as usize];
            if position >= unchanged && block.first == first {
                break;
            }
            block.first = first;
            first += block.count;
        }
    }

    /// Rebuilds an object's index if necessary.
    fn refresh_names(&mut self, id: u32) {
        let node = self.node(id);
        let count = self.count(self.node(id));
        if node
            .names
            .as_ref()
            .is_some_and(|names| names.needs_rebuild(count))
        {
            let mut names = NameIndex::with_capacity(count);
            node.blocks.iter().for_each(|block| {
                index_names(&mut names, &self.block(*block).bytes, *block, self.seed)
            });
            self.change_node(id, |node| node.names = Some(names));
        }
    }

    /// Ends the undo log, and packs the document as it was when the log began. The tree is unusable
    /// afterwards.
    fn take_original(&mut self) -> Option<Vec<u8>> {
        let Undo {
            blocks,
            nodes,
            original,
        } = *self.undo.take()?;
        blocks
            .into_iter()
            .for_each(|(id, bytes)| self.blocks[id as usize].bytes = bytes);
        nodes
            .into_iter()
            .for_each(|(id, blocks)| self.nodes[id as usize].blocks = blocks);
        Some(original.unwrap_or_else(|| self.pack()))
    }
}

/// Cuts a sequence of children into the contents of blocks, each with its number of children.
fn cut(mut bytes: &[u8], is_object: bool) -> impl Iterator<Item = (&[u8], u32)> {
    std::iter::from_fn(move || {
        let mut len = 0;
        let mut count = 0;
        while len < bytes.len() {
            let value = len
                + if is_object {
                    header(&bytes[len..]).end
                } else {
                    0
                };
            let end = value + header(&bytes[value..]).end;
            if !fits_block(count + 1, end) {
                break;
            }
            len = end;
            count += 1;
        }
        let run = bytes.split_off(..len)?;
        (count > 0).then_some((run, count))
    })
}

fn index_names(names: &mut NameIndex, members: &[u8], block: u32, seed: KeySeed) {
    encoding::entries(members)
        .step_by(2)
        .for_each(|name| names.insert(seed.hash(encoding::payload(name)), block));
}

impl LargeValue for Box<Tree> {
    fn len(&self) -> usize {
        self.blocks.len()
    }

    #[inline]
    fn element_bytes(&self) -> usize {
        let slabs =
            size_of::<Block>() * self.blocks.capacity() + size_of::<Node>() * self.nodes.capacity();
        size_of::<Tree>()
            + slabs
            + size_of::<u32>() * (self.free_blocks.capacity() + self.free_nodes.capacity())
            + self.owned_bytes
    }

    fn check(&self, _: &Heap) {
        let packed = self.pack();
        assert!(
            encoding::is_valid(&packed)
                && self.size == encoding::size(&packed, |_| {})
                && self.size <= SIZE_MAX
        );
        let block_bytes: usize = self
            .blocks
            .iter()
            .map(|block| allocated(block.bytes.len()))
            .sum();
        assert_eq!(
            self.owned_bytes,
            block_bytes + self.nodes.iter().map(Node::bytes).sum::<usize>()
        );
        let mut used_blocks = 1;
        let mut used_nodes = 0;
        for block in &self.blocks {
            encoding::size(&block.bytes, |link| {
                used_nodes += usize::from(link.tag.is_container());
                used_blocks += if link.tag.is_container() {
                    self.node(link.id).blocks.len()
                } else {
                    1
                };
            });
        }
        assert_eq!(
            (
                used_blocks + self.free_blocks.len(),
                used_nodes + self.free_nodes.len()
            ),
            (self.blocks.len(), self.nodes.len())
        );
        for (id, node) in (0..).zip(&self.nodes) {
            let mut first = 0;
            for (block_id, block) in node.blocks.iter().map(|id| (*id, self.block(*id))) {
                let counts: Vec<u32> = cut(&block.bytes, node.names.is_some())
                    .map(|(_, count)| count)
                    .collect();
                assert!(
                    counts == [block.count]
                        || (counts.is_empty() && block.count == 0 && node.blocks.len() == 1),
                    "children of a block"
                );
                assert_eq!((block.node, block.first), (id, first));
                first += block.count;
                for name in encoding::entries(&block.bytes)
                    .step_by(2)
                    .filter(|_| node.names.is_some())
                {
                    assert!(
                        self.find_member(id, node, encoding::payload(name), |found| (found
                            == block_id)
                            .then_some(()))
                            .is_some()
                    );
                }
            }
        }
    }

    fn free_some(&mut self, heap: &mut Heap, budget: usize) -> usize {
        let before = self.element_bytes();
        let retained_blocks = self.blocks.len().saturating_sub(budget);
        let freed = self.blocks.len() - retained_blocks;
        self.owned_bytes -= self
            .blocks
            .drain(retained_blocks..)
            .map(|block| allocated(block.bytes.len()))
            .sum::<usize>();
        self.owned_bytes -= self
            .nodes
            .drain(self.nodes.len().saturating_sub(freed)..)
            .map(|node| node.bytes())
            .sum::<usize>();
        heap.note_directory(before, self.element_bytes());
        freed
    }

    fn defrag(&mut self, _: &mut Heap, pass: &mut Relocation, cursor: u64) -> Option<u64> {
        if cursor == 0 {
            pass.reallocate_vec(&mut self.blocks);
            pass.reallocate_vec(&mut self.nodes);
            if pass.reallocates(size_of::<Tree>()) {
                let empty = Tree::empty(self.seed);
                let moved = Box::new(std::mem::replace(&mut **self, empty));
                drop(std::mem::replace(self, moved));
            }
        }
        if let Some(node) = self.nodes.get_mut(cursor as usize) {
            pass.reallocate_vec(&mut node.blocks);
            node.names
                .iter_mut()
                .filter(|names| pass.reallocates(names.bytes()))
                .for_each(|names| *names = names.clone());
        }
        // Every node has a block.
        let block = self.blocks.get_mut(cursor as usize)?;
        if pass.reallocates(block.bytes.len()) {
            block.bytes = block.bytes[..].into();
        }
        Some(cursor + 1)
    }

    fn set_undo_active(&mut self, is_active: bool) {
        self.undo = is_active.then(Box::default);
    }

    fn is_undo_active(&self) -> bool {
        self.undo.is_some()
    }

    /// O(n) if anything has changed.
    fn undo(&mut self, heap: &mut Heap) {
        let before = self.element_bytes();
        self.undo
            .take_if(|undo| undo.blocks.is_empty() && undo.original.is_none());
        if let Some(original) = self.take_original() {
            **self = Tree::build(&original, self.seed);
        }
        heap.note_directory(before, self.element_bytes());
    }
}
