//! Saves the links of a graph, and restores them into an index that was rebuilt from the keys.
//!
//! A node is named by its digest, so a record applies only if its key still has the same vector.
//! Links to other nodes count as lost, and vectors without a record are linked as usual. Wrong
//! records could therefore lower recall, but never return a wrong document or distance.
//!
//! A block is a field's position (one byte) and records. A record is a digest, a [state](COMPLETE),
//! the number of layers, and for each layer a count (two bytes) and the neighbors' digests. Numbers
//! are little-endian.

use super::{LAYERS_MAX, NO_LINK, Vectors};
use crate::Index;
use crate::index::{DocId, FieldIndex};
use foldhash::fast::FixedState;
use roaring::RoaringBitmap;
use std::collections::HashMap;
use twox_hash::XxHash3_64;

/// The states of a record. A copy of a linked vector is complete without layers.
const COMPLETE: u8 = 0;
const NEEDS_REPAIR: u8 = 1;
/// Saving or restoring a block takes a cache miss or two for every eight bytes.
const BLOCK_BYTES: usize = if cfg!(test) { 1 << 10 } else { 31 << 10 };
/// IDs that one block may skip.
const IDS_PER_BLOCK: usize = 4096;

/// Where saving an index continues.
#[derive(Default)]
pub struct GraphCursor {
    field: usize,
    id: DocId,
}

pub(super) struct Restore {
    /// IDs by digest, split by its top byte so that growth rehashes few at a time. Entries may be
    /// outdated.
    ids: Vec<HashMap<u64, DocId, FixedState>>,
    /// The nodes that need no linking. They stay pending until the whole graph is there.
    complete: RoaringBitmap,
}

impl Restore {
    pub(super) fn insert(&mut self, digest: u64, id: DocId) {
        self.ids[(digest >> 56) as usize].insert(digest, id);
    }

    pub(super) fn forget(&mut self, id: DocId) {
        self.complete.remove(id);
    }
}

impl Index {
    /// Identifies the definition. Blocks must be restored into an index with the same one.
    pub fn fingerprint(&self) -> u64 {
        XxHash3_64::oneshot(self.schema.encoded())
    }

    /// The vectors of all HNSW fields, and the number of changes since saving last began.
    pub fn graph_counts(&self) -> (u64, u64) {
        let graphs = self.fields.iter().filter_map(|field| {
            if let FieldIndex::Vectors(graph) = field {
                Some(graph)
            } else {
                None
            }
        });
        graphs.fold((0, 0), |(len, unsaved), graph| {
            (len + graph.len, unsaved + graph.unsaved)
        })
    }

    /// Resets the count of unsaved changes.
    pub fn begin_save(&mut self) {
        self.graphs().for_each(|graph| graph.unsaved = 0);
    }

    /// Appends the next block. Returns false if there is none. The index may change between calls.
    pub fn save_block(&self, cursor: &mut GraphCursor, out: &mut Vec<u8>) -> bool {
        while let Some(field) = self.fields.get(cursor.field) {
            if let FieldIndex::Vectors(graph) = field
                && graph.len > 0
                && Some(cursor.id) <= self.documents.ids().max()
            {
                out.push(cursor.field as u8);
                for id in self.documents.ids().range(cursor.id..).take(IDS_PER_BLOCK) {
                    graph.save_node(id, out);
                    cursor.id = id + 1;
                    if out.len() >= BLOCK_BYTES {
                        break;
                    }
                }
                return true;
            }
            *cursor = GraphCursor {
                field: cursor.field + 1,
                id: 0,
            };
        }
        false
    }

    /// Makes a new index wait for saved graphs instead of linking, until [`Index::end_restore`].
    pub fn begin_restore(&mut self) {
        for graph in self.graphs() {
            graph.restore = Some(Box::new(Restore {
                ids: vec![HashMap::default(); 256],
                complete: RoaringBitmap::new(),
            }));
        }
    }

    /// Applies a block, after the backfill. Returns false if it is malformed.
    pub fn restore_block(&mut self, mut block: &[u8]) -> bool {
        let field = block
            .split_off_first()
            .and_then(|field| self.fields.get_mut(usize::from(*field)));
        let Some(FieldIndex::Vectors(graph)) = field else {
            return false;
        };
        while !block.is_empty() {
            if graph.restore_node(&mut block).is_none() {
                return false;
            }
        }
        true
    }

    /// Resumes linking. Unless every block was applied, the restored links are dropped.
    pub fn end_restore(&mut self, is_whole: bool) {
        for graph in self.graphs() {
            match graph.restore.take() {
                Some(restore) if is_whole => {
                    graph.pending -= &restore.complete;
                    graph.unlinked |= graph
                        .by_top_layer
                        .iter()
                        .fold(restore.complete, |rest, linked| rest - linked);
                }
                Some(_) => {
                    for id in graph.by_top_layer.iter_mut().flat_map(std::mem::take) {
                        graph.nodes.get_mut(id).expect("the node exists").links = Box::default();
                    }
                }
                None => {}
            }
        }
    }

    fn graphs(&mut self) -> impl Iterator<Item = &mut Vectors> {
        self.fields.iter_mut().filter_map(|field| match field {
            FieldIndex::Vectors(graph) if graph.options.is_hnsw => Some(&mut **graph),
            _ => None,
        })
    }
}

impl Vectors {
    fn save_node(&self, id: DocId, out: &mut Vec<u8>) {
        let Some(node) = self
            .nodes
            .get(id)
            .filter(|node| !node.links.is_empty() || self.unlinked.contains(id))
        else {
            return;
        };
        let layers = if node.links.is_empty() {
            0
        } else {
            node.top_layer + 1
        };
        out.extend(node.digest.to_le_bytes());
        out.extend([
            if self.pending.contains(id) {
                NEEDS_REPAIR
            } else {
                COMPLETE
            },
            layers,
        ]);
        for layer in 0..usize::from(layers) {
            let neighbors = self
                .links(id, layer)
                .filter(|link| self.is_in(layer, *link))
                .filter_map(|link| self.nodes.get(link));
            let digests: Vec<[u8; 8]> = neighbors
                .map(|neighbor| neighbor.digest.to_le_bytes())
                .collect();
            out.extend((digests.len() as u16).to_le_bytes());
            out.extend_from_slice(digests.as_flattened());
        }
    }

    /// Takes a record from `block`. `None` if it is malformed.
    fn restore_node(&mut self, block: &mut &[u8]) -> Option<()> {
        let digest = u64::from_le_bytes(take(block)?);
        let [state, layers] = take(block)?;
        let top = Some(usize::from(layers).saturating_sub(1)).filter(|top| *top < LAYERS_MAX)?;
        let mut links = vec![NO_LINK; self.span(top).end];
        let mut lost = 0;
        let mut is_complete = state == COMPLETE;
        for layer in 0..usize::from(layers) {
            let count = usize::from(u16::from_le_bytes(take(block)?));
            for link in links[self.span(layer)].get_mut(..count)? {
                *link = self
                    .find(u64::from_le_bytes(take(block)?))
                    .unwrap_or(NO_LINK);
                lost += u16::from(*link == NO_LINK);
                is_complete &= *link != NO_LINK || layer == 0;
            }
        }
        let Some(id) = self
            .find(digest)
            .filter(|id| self.pending.contains(*id) && !self.is_in(0, *id))
        else {
            self.unsaved += u64::from(layers > 0);
            return Some(());
        };
        if layers > 0 {
            let old_bytes = self.link_bytes(self.nodes.get(id)?.top_layer.into());
            let base = self.span(0);
            self.node_bytes = self.node_bytes + self.link_bytes(top) - old_bytes;
            self.by_top_layer[top].insert(id);
            let node = self.nodes.get_mut(id)?;
            node.links = links.into();
            node.lost = lost;
            node.top_layer = top as u8;
            is_complete &= !node.has_lost_too_many(base);
        }
        self.restore
            .iter_mut()
            .filter(|_| is_complete)
            .for_each(|restore| _ = restore.complete.insert(id));
        Some(())
    }

    fn find(&self, digest: u64) -> Option<DocId> {
        let id = *self.restore.as_ref()?.ids[(digest >> 56) as usize].get(&digest)?;
        (self.nodes.get(id)?.digest == digest).then_some(id)
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}
