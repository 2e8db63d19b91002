//! Links a pending node into the graph, in steps of a few distances each.
//!
//! A node takes thousands of distances, which is many milliseconds for long vectors. So the work
//! can pause after any step, and the graph may lose nodes meanwhile. The node stays pending until
//! the last step, so queries find it throughout.
//!
//! 1. From the top layer down, a search finds its nearest nodes.
//! 2. From the base layer up, it selects its neighbors among those.
//! 3. Each neighbor links back, and selects again if it then has too many links.

use super::{Beam, DESCENT_EF, LAYERS_MAX, NO_LINK, Neighbor, Vectors};
use crate::index::DocId;
use crate::index::vectors::Lookup;
use std::collections::VecDeque;

/// More copies of a vector would fill each other's links, and a search could neither find them all
/// nor leave them.
const LINKED_COPIES_MAX: usize = 4;

/// A node that is being linked. It is dropped if the node is removed.
pub(super) struct Linking {
    pub(super) id: DocId,
    top_layer: usize,
    vector: Box<[f32]>,
    /// By layer, the result of its search.
    nearest: Vec<Vec<Neighbor>>,
    /// The layer of `stage`.
    layer: usize,
    /// Its neighbors in that layer that have yet to link back.
    awaited: VecDeque<DocId>,
    stage: Stage,
}

enum Stage {
    Search(Beam),
    /// Chooses the links of this node, or of one of its neighbors.
    Select(DocId, Selection),
    LinkBack,
    Done,
}

/// The paper's heuristic: nearest first, skipping a candidate that is closer to a chosen one than
/// to the base.
struct Selection {
    candidates: std::vec::IntoIter<Neighbor>,
    chosen: Vec<(DocId, Box<[f32]>)>,
    capacity: usize,
}

impl Selection {
    fn new(mut candidates: Vec<Neighbor>, capacity: usize) -> Selection {
        candidates.sort_unstable();
        candidates.dedup();
        Selection {
            candidates: candidates.into_iter(),
            chosen: Vec::with_capacity(capacity),
            capacity,
        }
    }

    /// Examines one candidate. Returns the number of distances, or `None` at the end.
    fn step(&mut self, graph: &Vectors, lookup: Lookup<'_>) -> Option<usize> {
        if self.chosen.len() == self.capacity {
            return None;
        }
        let Neighbor { distance, id } = self.candidates.next()?;
        let Some(vector) = graph.vector(lookup, id) else {
            return Some(0);
        };
        let is_closer =
            |(_, other): &(_, Box<[f32]>)| vector.distance(graph.link_metric, other) < distance;
        if let Some(position) = self.chosen.iter().position(is_closer) {
            return Some(position + 1);
        }
        self.chosen.push((id, vector.decode()));
        Some(self.chosen.len())
    }
}

impl Vectors {
    /// Does one step of linking. Returns its work units, or `None` if there is nothing to do.
    pub(in crate::index) fn link_next(&mut self, lookup: Lookup<'_>) -> Option<usize> {
        let mut linking = self.linking.take().or_else(|| self.begin_linking(lookup))?;
        let distances = linking.step(self, lookup);
        if matches!(linking.stage, Stage::Done) {
            self.pending.remove(linking.id);
            self.unsaved += 1;
        } else {
            self.linking = Some(linking);
        }
        Some(distances.max(1) * self.options.cost())
    }

    fn begin_linking(&mut self, lookup: Lookup<'_>) -> Option<Box<Linking>> {
        let id = self.pending.min().filter(|_| self.restore.is_none())?;
        let top_layer = usize::from(self.nodes.get(id)?.top_layer);
        // A node that is linked again must not be the entry point of its own search.
        self.by_top_layer[top_layer].remove(id);
        let mut linking = Box::new(Linking {
            id,
            top_layer,
            vector: self.decoded(lookup, id),
            nearest: vec![Vec::new(); LAYERS_MAX + 1],
            layer: self.entry().map_or(0, |(highest, _)| highest),
            awaited: VecDeque::new(),
            stage: Stage::Done,
        });
        linking.begin_search(self);
        Some(linking)
    }

    /// The links of `id` in `layer` that lead to nodes of that layer, other than `excluded`.
    fn live_links(&self, id: DocId, layer: usize, excluded: DocId) -> Vec<DocId> {
        let is_live = |link: &DocId| *link != excluded && self.is_in(layer, *link);
        self.links(id, layer).filter(is_live).collect()
    }

    /// The distances of `ids` from `base`.
    fn measure(&self, lookup: Lookup<'_>, base: &[f32], ids: &[DocId]) -> Vec<Neighbor> {
        let neighbor = |id: &DocId| {
            Some(Neighbor {
                distance: self.vector(lookup, *id)?.distance(self.link_metric, base),
                id: *id,
            })
        };
        ids.iter().filter_map(neighbor).collect()
    }

    /// Replaces the links of a node that has gained a neighbor.
    fn set_repaired_links(&mut self, id: DocId, layer: usize, links: &[DocId]) {
        self.set_links(id, layer, links);
        let node = self.nodes.get_mut(id).expect("its links were just set");
        node.lost = node.lost.saturating_sub(1);
    }
}

impl Linking {
    /// Returns the number of distances that it has computed.
    fn step(&mut self, graph: &mut Vectors, lookup: Lookup<'_>) -> usize {
        match &mut self.stage {
            Stage::Search(beam) => {
                let visited_before = beam.visited();
                let has_more = beam.step(graph, lookup, &self.vector, |other| other != self.id);
                let distances = beam.visited() - visited_before;
                if !has_more {
                    self.nearest[self.layer] = std::mem::take(&mut beam.found).into_vec();
                    self.end_search(graph, lookup);
                }
                distances
            }
            Stage::Select(node, selection) => {
                if let Some(distances) = selection.step(graph, lookup) {
                    return distances;
                }
                let chosen: Vec<DocId> = selection.chosen.iter().map(|(id, _)| *id).collect();
                if *node == self.id {
                    graph.set_links(self.id, self.layer, &chosen);
                    self.awaited = chosen.into();
                } else if graph.is_in(self.layer, *node) {
                    graph.set_repaired_links(*node, self.layer, &chosen);
                }
                self.stage = Stage::LinkBack;
                0
            }
            Stage::LinkBack => self.link_back(graph, lookup),
            Stage::Done => unreachable!("a linked node is dropped"),
        }
    }

    fn begin_search(&mut self, graph: &Vectors) {
        let ef = if self.layer > self.top_layer {
            DESCENT_EF
        } else {
            graph.options.ef_construction.max(graph.options.m)
        };
        let seeds = &self.nearest[self.layer + 1];
        self.stage = Stage::Search(Beam {
            metric: graph.link_metric,
            ..Beam::new(graph, seeds, self.layer, ef, f32::NEG_INFINITY)
        });
    }

    fn end_search(&mut self, graph: &mut Vectors, lookup: Lookup<'_>) {
        if self.layer > 0 {
            self.layer -= 1;
            return self.begin_search(graph);
        }
        // An inner product does not put a copy at distance zero.
        let own = graph.vector(lookup, self.id);
        let of_copy = own.map(|own| own.distance(graph.link_metric, &self.vector));
        let copies = self.nearest[0]
            .iter()
            .filter(|other| Some(other.distance) == of_copy);
        let is_surplus_copy = copies.count() >= LINKED_COPIES_MAX;
        let link_count = graph.span(self.top_layer).end;
        let node = graph.nodes.get_mut(self.id).expect("it was not removed");
        node.lost = 0;
        if is_surplus_copy {
            node.links = Box::default();
            graph.unlinked.insert(self.id);
            self.stage = Stage::Done;
            return;
        }
        if node.links.is_empty() {
            node.links = vec![NO_LINK; link_count].into();
        }
        self.begin_selection(graph, lookup);
    }

    fn begin_selection(&mut self, graph: &Vectors, lookup: Lookup<'_>) {
        let mut candidates = std::mem::take(&mut self.nearest[self.layer]);
        // A node that is linked again may have long links, which a search would not find.
        let links = graph.live_links(self.id, self.layer, self.id);
        candidates.extend(graph.measure(lookup, &self.vector, &links));
        let capacity = graph.span(self.layer).len();
        self.stage = Stage::Select(self.id, Selection::new(candidates, capacity));
    }

    /// Links the next neighbor back, or goes on to the next layer.
    fn link_back(&mut self, graph: &mut Vectors, lookup: Lookup<'_>) -> usize {
        let Some(other) = self.awaited.pop_front() else {
            if self.layer == self.top_layer {
                graph.by_top_layer[self.top_layer].insert(self.id);
                self.stage = Stage::Done;
            } else {
                self.layer += 1;
                self.begin_selection(graph, lookup);
            }
            return 0;
        };
        // It was removed during a pause.
        if !graph.is_in(self.layer, other) {
            return 0;
        }
        let mut links = graph.live_links(other, self.layer, self.id);
        links.push(self.id);
        let capacity = graph.span(self.layer).len();
        if links.len() <= capacity {
            graph.set_repaired_links(other, self.layer, &links);
            return 0;
        }
        let candidates = graph.measure(lookup, &graph.decoded(lookup, other), &links);
        self.stage = Stage::Select(other, Selection::new(candidates, capacity));
        links.len()
    }
}
