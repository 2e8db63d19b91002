//! An HNSW graph of vectors that belong to no document, for the indexes of the SQL server.

use super::DocId;
use super::documents::Documents;
use super::hnsw::Vectors;
use super::vectors::{Lookup, NewVector};
use crate::source::NoAddresses;
use crate::vector::{Element, Metric, VectorOptions};

/// It owns copies of its vectors. The caller chooses their IDs, and should keep those dense.
pub struct VectorGraph {
    vectors: Vectors,
    /// Stays empty. Only a vector that is read in place needs its document.
    documents: Documents,
}

impl VectorGraph {
    /// `m` must be at least 2.
    pub fn new(metric: Metric, dimensions: usize, m: usize, ef_construction: usize) -> Self {
        assert!(m >= 2);
        let options = VectorOptions {
            element: Element::Float32,
            component_max: f32::MAX,
            dimensions,
            metric,
            is_hnsw: true,
            is_vamana: false,
            m,
            ef_construction,
            ef_runtime: 0,
            epsilon: 0.0,
        };
        let mut vectors = Vectors::new("", options);
        // Euclidean links seldom lead to the long vectors that such a search wants. The short ones
        // may become unreachable instead, so a caller that needs those must scan for them.
        if metric == Metric::InnerProduct {
            vectors.link_metric = metric;
        }
        Self {
            vectors,
            documents: Documents::new(0),
        }
    }

    /// Stores a vector, which searches find at once. Ignores one that has no distance from others.
    pub fn insert(&mut self, id: DocId, components: Vec<f32>) {
        let vector = self.normalized(components).map(|components| NewVector {
            components,
            scale: None,
        });
        let lookup = Lookup::new(&self.documents, &NoAddresses);
        self.vectors.replace(lookup, id, &[], vector);
    }

    /// The ID may be used again.
    pub fn remove(&mut self, id: DocId) {
        let lookup = Lookup::new(&self.documents, &NoAddresses);
        self.vectors.replace(lookup, id, &[], None);
    }

    /// Links new vectors for about this many distances of 256 components.
    pub fn link(&mut self, mut work_units: usize) {
        let lookup = Lookup::new(&self.documents, &NoAddresses);
        while work_units > 0
            && let Some(spent) = self.vectors.link_next(lookup)
        {
            work_units = work_units.saturating_sub(spent);
        }
    }

    /// How many vectors wait for [`Self::link`]. A search measures each of them.
    pub fn pending(&self) -> u64 {
        self.vectors.pending().len()
    }

    /// At most `ef` near vectors, in no order. `None` if `query` has no distance from them.
    pub fn nearest(&self, query: Vec<f32>, ef: usize) -> Option<Vec<DocId>> {
        let query = self.normalized(query)?;
        let lookup = Lookup::new(&self.documents, &NoAddresses);
        let mut beam = self.vectors.search(lookup, &query, ef, f32::NEG_INFINITY);
        while beam.step(&self.vectors, lookup, &query, |_| true) {}
        let mut candidates = self.vectors.outside_graph();
        candidates.extend(beam.found());
        let measure = |id| Some((self.vectors.distance(lookup, id, &query)?, id));
        let mut measured = Vec::from_iter(candidates.iter().filter_map(measure));
        if measured.len() > ef {
            measured.select_nth_unstable_by(ef, |a, b| a.0.total_cmp(&b.0));
            measured.truncate(ef);
        }
        Some(measured.into_iter().map(|(_, id)| id).collect())
    }

    fn normalized(&self, mut components: Vec<f32>) -> Option<Vec<f32>> {
        let options = &self.vectors.options;
        let is_usable =
            components.len() == options.dimensions && options.normalize(&mut components).is_ok();
        is_usable.then_some(components)
    }
}
