//! The vectors of a field, and their HNSW graph (Malkov and Yashunin).
//!
//! A write only stores its vector and marks it pending. Queries scan pending vectors exactly, and
//! background slices link them. A deletion frees the vector at once and leaves no tombstone; a node
//! that has lost too many neighbors becomes pending again. Links to deleted nodes may remain. They
//! are skipped, or act as random edges once the ID is reused.

mod linking;
mod saved;

pub use saved::GraphCursor;

use super::slots::Slots;
use super::vectors::{Lookup, NewVector, Storage};
use super::{DocId, allocation_bytes};
use crate::vector::{Encoded, Metric, VectorOptions};
use foldhash::{fast, quality};
use linking::Linking;
use roaring::RoaringBitmap;
use saved::Restore;
use std::cmp::{Ordering, Reverse};
use std::collections::{BinaryHeap, HashSet};
use std::hash::BuildHasher;
use std::ops::Range;

const LAYERS_MAX: usize = 16;
const NO_LINK: DocId = DocId::MAX;
/// The beam width in upper layers. A purely greedy descent often ends in the wrong cluster.
const DESCENT_EF: usize = 6;
const CACHE_LINE_BYTES: usize = 64;

pub(crate) struct Vectors {
    pub(crate) options: VectorOptions,
    /// By default, links join Euclidean neighbors. By inner product they would all lead to a few
    /// long vectors, and leave the others unreachable.
    pub(super) link_metric: Metric,
    /// The field's name in a hash.
    field: String,
    nodes: Slots<Node>,
    len: u64,
    /// The most vectors that one document has had.
    width: usize,
    /// The linked nodes, by their top layer.
    by_top_layer: Vec<RoaringBitmap>,
    pending: RoaringBitmap,
    /// The pending node that the last slice has left half linked.
    linking: Option<Box<Linking>>,
    /// Surplus copies of a vector, and documents with several vectors. Queries scan them.
    unlinked: RoaringBitmap,
    node_bytes: usize,
    /// Nodes linked or removed since the graph was last saved.
    unsaved: u64,
    /// Nothing is linked while a saved graph is awaited.
    restore: Option<Box<Restore>>,
}

struct Node {
    vector: Storage,
    /// Identifies the key and the vector.
    digest: u64,
    /// Every layer's links, padded with [`NO_LINK`]. Empty while the node is not in the graph.
    links: Box<[DocId]>,
    /// Neighbors that were deleted and not replaced.
    lost: u16,
    top_layer: u8,
}

#[derive(Clone, Copy, PartialEq)]
struct Neighbor {
    distance: f32,
    id: DocId,
}

impl Eq for Neighbor {}

impl Ord for Neighbor {
    fn cmp(&self, other: &Neighbor) -> Ordering {
        self.distance
            .total_cmp(&other.distance)
            .then(self.id.cmp(&other.id))
    }
}

impl PartialOrd for Neighbor {
    fn partial_cmp(&self, other: &Neighbor) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Node {
    fn has_lost_too_many(&self, base: Range<usize>) -> bool {
        self.lost > 0
            && usize::from(self.lost) * 2
                >= self.links[base]
                    .iter()
                    .filter(|link| **link != NO_LINK)
                    .count()
    }
}

impl Vectors {
    pub(super) fn new(field: &str, options: VectorOptions) -> Vectors {
        Vectors {
            options,
            link_metric: Metric::L2,
            field: field.to_owned(),
            nodes: Slots::new(),
            len: 0,
            width: 1,
            by_top_layer: vec![RoaringBitmap::new(); LAYERS_MAX],
            pending: RoaringBitmap::new(),
            linking: None,
            unlinked: RoaringBitmap::new(),
            node_bytes: 0,
            unsaved: 0,
            restore: None,
        }
    }

    /// The distance of a document's nearest vector.
    pub(crate) fn distance(&self, lookup: Lookup<'_>, id: DocId, query: &[f32]) -> Option<f32> {
        let storage = &self.nodes.get(id)?.vector;
        debug_assert!(
            storage.is_consistent(lookup, id, &self.field),
            "a vector moved without an update of the index"
        );
        let all = self.vector(lookup, id)?;
        let each = all.bytes.chunks(if matches!(storage, Storage::Copy(_)) {
            size_of_val(query)
        } else {
            all.bytes.len()
        });
        each.map(|bytes| Encoded { bytes, ..all }.distance(self.options.metric, query))
            .reduce(f32::min)
    }

    /// The work units of [`Vectors::distance`].
    pub(crate) fn cost(&self) -> usize {
        self.width * self.options.cost()
    }

    pub(super) fn pending(&self) -> &RoaringBitmap {
        &self.pending
    }

    /// The vectors that a graph search may not reach.
    pub(crate) fn outside_graph(&self) -> RoaringBitmap {
        &self.pending | &self.unlinked
    }

    pub(super) fn replace(
        &mut self,
        lookup: Lookup<'_>,
        id: DocId,
        key: &[u8],
        new: Option<NewVector>,
    ) {
        let Some(new) = new else {
            return self.remove(id);
        };
        let (vector, digest) = Storage::new(lookup, key, &self.field, &new);
        if let Some(node) = self.nodes.get_mut(id).filter(|node| node.digest == digest) {
            self.node_bytes = self.node_bytes + vector.bytes() - node.vector.bytes();
            node.vector = vector;
            return;
        }
        self.remove(id);
        self.width = self
            .width
            .max(new.components.len() / self.options.dimensions);
        let top = self.draw_top_layer(id);
        self.node_bytes += vector.bytes() + self.link_bytes(top);
        if self.options.is_hnsw {
            if new.components.len() == self.options.dimensions {
                &mut self.pending
            } else {
                &mut self.unlinked
            }
            .insert(id);
            self.len += 1;
        }
        self.restore
            .iter_mut()
            .for_each(|restore| restore.insert(digest, id));
        self.nodes.insert(
            id,
            Node {
                vector,
                digest,
                links: Box::default(),
                lost: 0,
                top_layer: top as u8,
            },
        );
    }

    fn remove(&mut self, id: DocId) {
        let Some(node) = self.nodes.remove(id) else {
            return;
        };
        let top = usize::from(node.top_layer);
        let base = self.span(0);
        self.node_bytes -= node.vector.bytes() + self.link_bytes(top);
        self.len -= u64::from(self.options.is_hnsw);
        self.unsaved += u64::from(self.by_top_layer[top].remove(id) | self.unlinked.remove(id));
        self.pending.remove(id);
        self.linking.take_if(|linking| linking.id == id);
        self.restore
            .iter_mut()
            .for_each(|restore| restore.forget(id));
        for (position, &other) in node.links.iter().enumerate() {
            let Some(neighbor) = self
                .nodes
                .get_mut(other)
                .filter(|neighbor| !neighbor.links.is_empty())
            else {
                continue;
            };
            neighbor
                .links
                .iter_mut()
                .filter(|link| **link == id)
                .for_each(|link| *link = NO_LINK);
            neighbor.lost = neighbor.lost.saturating_add(1);
            // Upper-layer links are few and connect the clusters, so every loss there is repaired.
            if position >= base.end || neighbor.has_lost_too_many(base.clone()) {
                self.pending.insert(other);
                self.restore
                    .iter_mut()
                    .for_each(|restore| restore.forget(other));
            }
        }
    }

    /// Descends to the base layer, and starts a search for the `ef` nearest nodes and all within
    /// `radius`.
    pub(crate) fn search(&self, lookup: Lookup<'_>, query: &[f32], ef: usize, radius: f32) -> Beam {
        let mut nearest = Vec::new();
        for layer in (1..=self.entry().map_or(0, |(highest, _)| highest)).rev() {
            let mut beam = Beam::new(self, &nearest, layer, DESCENT_EF, f32::NEG_INFINITY);
            while beam.step(self, lookup, query, |_| true) {}
            nearest = beam.found.into_vec();
        }
        Beam::new(self, &nearest, 0, ef, radius)
    }

    /// The highest layer and a node in it.
    fn entry(&self) -> Option<(usize, DocId)> {
        self.by_top_layer
            .iter()
            .enumerate()
            .rev()
            .find_map(|(layer, ids)| Some((layer, ids.min()?)))
    }

    /// Each layer has one in `m` nodes of the layer below.
    fn draw_top_layer(&self, id: DocId) -> usize {
        let draw = quality::FixedState::default().hash_one(id).max(1);
        ((u64::MAX / draw).ilog(self.options.m as u64) as usize).min(LAYERS_MAX - 1)
    }

    /// Where a layer is in [`Node::links`].
    fn span(&self, layer: usize) -> Range<usize> {
        let start = if layer == 0 { 0 } else { layer + 1 };
        start * self.options.m..(layer + 2) * self.options.m
    }

    /// Whether a node is linked and reaches up to `layer`.
    fn is_in(&self, layer: usize, id: DocId) -> bool {
        self.nodes
            .get(id)
            .is_some_and(|node| node.links.len() >= self.span(layer).end)
    }

    #[inline]
    fn vector<'a>(&'a self, lookup: Lookup<'a>, id: DocId) -> Option<Encoded<'a>> {
        self.nodes
            .get(id)?
            .vector
            .read(lookup, id, &self.field, &self.options)
    }

    fn decoded(&self, lookup: Lookup<'_>, id: DocId) -> Box<[f32]> {
        self.vector(lookup, id)
            .map(Encoded::decode)
            .unwrap_or_default()
    }

    fn links(&self, id: DocId, layer: usize) -> impl Iterator<Item = DocId> {
        let links = self
            .nodes
            .get(id)
            .and_then(|node| node.links.get(self.span(layer)));
        links
            .unwrap_or_default()
            .iter()
            .copied()
            .filter(|link| *link != NO_LINK)
    }

    fn set_links(&mut self, id: DocId, layer: usize, links: &[DocId]) {
        let span = self.span(layer);
        let slots = &mut self.nodes.get_mut(id).expect("the node exists").links[span];
        slots.fill(NO_LINK);
        slots[..links.len()].copy_from_slice(links);
    }

    /// Links are charged from the start, so that background linking cannot exceed the memory limit.
    fn link_bytes(&self, top_layer: usize) -> usize {
        if self.options.is_hnsw {
            allocation_bytes(self.span(top_layer).end * size_of::<DocId>())
        } else {
            0
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.nodes.bytes() + self.node_bytes
    }

    pub(super) fn into_garbage(self) -> impl Iterator<Item = ()> {
        self.nodes.into_garbage()
    }
}

/// A best-first search of one layer. The graph may change between its steps.
pub(crate) struct Beam {
    metric: Metric,
    layer: usize,
    ef: usize,
    radius: f32,
    visited: HashSet<DocId, fast::FixedState>,
    /// The nodes that the next step measures.
    next: Vec<DocId>,
    frontier: BinaryHeap<Reverse<Neighbor>>,
    found: BinaryHeap<Neighbor>,
}

impl Beam {
    fn new(graph: &Vectors, seeds: &[Neighbor], layer: usize, ef: usize, radius: f32) -> Beam {
        // The entry point is always a seed, because deletions may have isolated the others.
        let next = seeds
            .iter()
            .map(|seed| seed.id)
            .chain(graph.entry().map(|(_, id)| id))
            .collect();
        let visited =
            HashSet::with_capacity_and_hasher(ef.min(256) * 16, fast::FixedState::default());
        Beam {
            metric: graph.options.metric,
            layer,
            ef,
            radius,
            visited,
            next,
            frontier: BinaryHeap::new(),
            found: BinaryHeap::new(),
        }
    }

    /// Measures one node's neighbors. Those that `accept` rejects are traversed but not returned.
    /// Returns false at the end.
    pub(crate) fn step(
        &mut self,
        graph: &Vectors,
        lookup: Lookup<'_>,
        query: &[f32],
        mut accept: impl FnMut(DocId) -> bool,
    ) -> bool {
        let fresh = self
            .next
            .drain(..)
            .filter(|id| self.visited.insert(*id) && graph.is_in(self.layer, *id));
        let mut vectors = Vec::with_capacity(graph.span(0).len());
        vectors.extend(fresh.filter_map(|id| Some((id, graph.vector(lookup, id)?))));
        // Reading the start of every vector first lets their cache misses overlap.
        let heads = vectors
            .iter()
            .flat_map(|(_, vector)| vector.bytes.iter().step_by(CACHE_LINE_BYTES).take(4));
        std::hint::black_box(heads.fold(0, |bits, byte| bits ^ byte));
        for (id, vector) in vectors {
            let neighbor = Neighbor {
                distance: vector.distance(self.metric, query),
                id,
            };
            if !self.is_promising(neighbor) {
                continue;
            }
            self.frontier.push(Reverse(neighbor));
            if accept(id) {
                self.found.push(neighbor);
                if self.found.len() > self.ef
                    && self
                        .found
                        .peek()
                        .is_some_and(|worst| worst.distance > self.radius)
                {
                    self.found.pop();
                }
            }
        }
        let Some(Reverse(closest)) = self
            .frontier
            .pop()
            .filter(|closest| self.is_promising(closest.0))
        else {
            return false;
        };
        self.next.extend(graph.links(closest.id, self.layer));
        true
    }

    fn is_promising(&self, neighbor: Neighbor) -> bool {
        !self.is_full() || neighbor.distance <= self.radius || Some(&neighbor) <= self.found.peek()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.found.len() >= self.ef
    }

    pub(crate) fn visited(&self) -> usize {
        self.visited.len()
    }

    pub(crate) fn found(&self) -> impl Iterator<Item = DocId> {
        self.found.iter().map(|neighbor| neighbor.id)
    }
}
