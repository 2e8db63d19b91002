//! The HNSW graph of one vector index, which a process derives from the index's committed entries.
//!
//! An entry's key has a hash of its vector and the key of its row, so a changed vector is another
//! entry. Invariant: apart from the `unread` keys, the nodes are the entries at `version`. Every
//! step keeps that, so a cancelled statement leaves work that the next one continues.

use std::collections::{BTreeSet, HashMap, HashSet};

use bytes::Bytes;
use search::{Metric, VectorGraph};
use sql_planner::metadata::Table;
use sql_storage::{KeyRange, RangeVersion, View};
use sql_types::index::{Distance, VECTOR_TERM_BYTES};
use sql_types::{Budget, Result, vector_elements};

use crate::catalog::rules::BoundIndex;
use crate::evaluation::Context;
use crate::evaluation::large_values::RowSource;
use crate::evaluation::query::scan::BATCH_ROWS;
use crate::foundation::layout;

/// What a node takes besides its vector and links: a short key, and its places in the maps.
const NODE_OVERHEAD_BYTES: usize = 256;
/// In an entry's key, the row's key follows the identifier, the key part and the hash.
const ROW_KEY_OFFSET: usize = layout::PREFIX_BYTES + 1 + VECTOR_TERM_BYTES;

pub(super) struct Graph {
    pub(super) version: RangeVersion,
    pub(super) vectors: VectorGraph,
    /// The entries that may have come or gone since the nodes were last brought up to date.
    unread: BTreeSet<Bytes>,
    nodes: HashMap<Bytes, u32>,
    /// By node, its entry. Empty for a node in `free`.
    entries: Vec<Bytes>,
    free: Vec<u32>,
    node_bytes: usize,
    pub(super) budget: Budget,
}

/// The key of an entry's row.
pub(super) fn row_key(table: &Table, entry: &[u8]) -> Bytes {
    layout::referenced_key(table, &entry[ROW_KEY_OFFSET..])
}

impl Graph {
    pub(super) fn new(table: &Table, index: &BoundIndex, budget: Budget) -> Self {
        let metric = match index.distance().expect("it is a vector index") {
            Distance::Euclidean => Metric::L2,
            Distance::Taxicab => Metric::L1,
            Distance::InnerProduct => Metric::InnerProduct,
            Distance::Cosine => Metric::Cosine,
        };
        let dimensions = index.dimensions(table).unwrap_or(0);
        let m = index.links();
        let link_bytes = 2 * m * size_of::<u32>();
        Self {
            version: RangeVersion::default(),
            vectors: VectorGraph::new(metric, dimensions, m, index.construction_breadth()),
            unread: BTreeSet::new(),
            nodes: HashMap::new(),
            entries: Vec::new(),
            free: Vec::new(),
            node_bytes: dimensions * size_of::<f32>() + link_bytes + NODE_OVERHEAD_BYTES,
            budget,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.nodes.len()
    }

    pub(super) fn unread(&self) -> &BTreeSet<Bytes> {
        &self.unread
    }

    /// The memory that it needs for this many entries.
    pub(super) fn bytes_for(&self, entries: usize) -> usize {
        entries.saturating_mul(self.node_bytes)
    }

    /// Moves to a later version, given the entries that differ.
    pub(super) fn advance(&mut self, version: RangeVersion, changed: Vec<Bytes>) {
        self.unread.extend(changed);
        self.version = version;
    }

    /// Moves to the statement's `version` by comparing all entries, if the changes are not known.
    /// The nodes that are still right keep their links.
    pub(super) async fn compare(
        &mut self,
        context: &Context,
        range: &KeyRange,
        version: RangeVersion,
    ) -> Result<()> {
        let mut kept = HashSet::new();
        let mut changed = BTreeSet::new();
        let mut scan = context.transaction().scan_committed(range.clone());
        while let Some(page) = scan.next_page().await? {
            context.check_interrupt()?;
            for (entry, _) in page {
                match self.nodes.get(&entry) {
                    Some(node) => kept.insert(*node),
                    None => changed.insert(Bytes::copy_from_slice(&entry)),
                };
            }
        }
        let gone = self.nodes.iter().filter(|(_, node)| !kept.contains(node));
        changed.extend(gone.map(|(entry, _)| entry.clone()));
        self.unread = changed;
        self.version = version;
        Ok(())
    }

    /// Adds and removes the nodes of the unread entries. The statement's snapshot must have the
    /// graph's version.
    pub(super) async fn read_changes(
        &mut self,
        context: &Context,
        table: &Table,
        index: &BoundIndex,
    ) -> Result<()> {
        let transaction = context.transaction();
        let wanted = index.wanted_columns(table);
        let is_wanted = |column: usize| wanted[column];
        while !self.unread.is_empty() {
            context.check_interrupt()?;
            let entries = Vec::from_iter(self.unread.iter().take(BATCH_ROWS).cloned());
            let row_keys = Vec::from_iter(entries.iter().map(|entry| row_key(table, entry)));
            let stored = transaction.get_committed(&entries, View::Statement).await?;
            let rows = transaction
                .get_committed(&row_keys, View::Statement)
                .await?;
            for (position, entry) in entries.iter().enumerate() {
                if let (Some(_), Some(row)) = (&stored[position], &rows[position])
                    && let Some(row) = context
                        .read_row(
                            table,
                            (&row_keys[position], row),
                            RowSource::Committed,
                            &is_wanted,
                        )
                        .await?
                {
                    let vector = index.keys[0].eval(&row, &context.eval())?;
                    self.insert(entry, vector_elements(&vector).collect());
                } else {
                    self.remove(entry);
                }
                self.unread.remove(entry);
            }
        }
        Ok(())
    }

    fn insert(&mut self, entry: &Bytes, vector: Vec<f32>) {
        if self.nodes.contains_key(entry) {
            return;
        }
        let node = self.free.pop().unwrap_or_else(|| {
            self.entries.push(Bytes::new());
            (self.entries.len() - 1) as u32
        });
        self.entries[node as usize] = entry.clone();
        self.nodes.insert(entry.clone(), node);
        self.vectors.insert(node, vector);
    }

    fn remove(&mut self, entry: &Bytes) {
        if let Some(node) = self.nodes.remove(entry) {
            self.vectors.remove(node);
            self.entries[node as usize] = Bytes::new();
            self.free.push(node);
        }
    }

    /// The entries of at most `breadth` near nodes. `None` if the target has no distance from them.
    pub(super) fn nearest(&self, target: &[f32], breadth: usize) -> Option<Vec<Bytes>> {
        let nodes = self.vectors.nearest(target.to_vec(), breadth)?;
        let entry = |node: u32| self.entries[node as usize].clone();
        Some(nodes.into_iter().map(entry).collect())
    }
}
