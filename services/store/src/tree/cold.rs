//! Leaves that are in the spill log.
//!
//! A read has only a shared reference, so it puts a cold leaf into the tree's [`Loaded`] set.
//! [`Tree::settle`] later moves it into the tree or drops it. It must not be cached in its node,
//! which a snapshot may share and would then keep in memory.
//!
//! A leaf that has returned keeps its entry until it changes, so spilling it again writes nothing.

use super::{Child, Leaf, Leaves, Node, Separator, Totals, Tree, child_for};
use crate::spill::{Location, Reader, Spill, SpillId};
use std::ops::Range;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

/// The memory that stays for a cold leaf: its node and its place in the parent.
const COLD_LEAF_BYTES: usize = if cfg!(test) { 16 } else { 224 };
/// A smaller leaf would save too little for the disk read that it costs.
const LEAF_BYTES_MIN: usize = 2 * COLD_LEAF_BYTES;
/// Leaves that a snapshot or scan reads at once.
const LEAVES_AHEAD: usize = 64;

/// Owns an entry of the log.
pub(crate) struct Entry {
    log: Arc<dyn Spill>,
    id: SpillId,
}

impl Entry {
    pub(crate) fn new(log: Arc<dyn Spill>, id: SpillId) -> Entry {
        Entry { log, id }
    }

    pub(super) fn bytes(&self) -> usize {
        self.log.entry_bytes(self.id)
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.log.release(self.id);
    }
}

/// A leaf on disk, as `offset u32... | rows`.
pub(super) struct ColdLeaf {
    entry: Entry,
    /// The number of keys.
    pub(super) len: u32,
    /// The number of rows if some are blocks, and otherwise zero.
    pub(super) packed_rows: u32,
    /// See [`saved_bytes`].
    pub(super) saved_bytes: u32,
    /// Its part of the tree's digest.
    pub(super) digest: u64,
}

/// What spilling knows about a leaf in memory. A copy of the leaf starts anew.
#[derive(Default)]
pub(super) struct Residency {
    /// It was used since the hand last passed it.
    is_used: AtomicBool,
    /// An entry with the same contents.
    entry: Option<Box<Entry>>,
}

impl Clone for Residency {
    fn clone(&self) -> Residency {
        Residency::default()
    }
}

impl Residency {
    #[inline]
    pub(super) fn note_read(&self) {
        if !self.is_used.load(Relaxed) {
            self.is_used.store(true, Relaxed);
        }
    }

    #[inline]
    pub(super) fn note_write(&mut self) {
        *self.is_used.get_mut() = true;
        self.entry = None;
    }
}

/// The cold leaves that were read since the last [`Tree::settle`]: a trie on the bits of their IDs,
/// which grows through `&self`.
#[derive(Default)]
pub(super) struct Loaded(OnceLock<Box<LoadedLeaf>>);

struct LoadedLeaf {
    id: SpillId,
    leaf: Leaf,
    children: [Loaded; 4],
}

impl Clone for Loaded {
    fn clone(&self) -> Loaded {
        Loaded::default()
    }
}

impl Loaded {
    /// The place that has the leaf, or is free for it.
    fn place_of(&self, id: SpillId) -> &Loaded {
        let mut place = self;
        let mut bits = id.0 as usize;
        while let Some(loaded) = place.0.get().filter(|loaded| loaded.id != id) {
            place = &loaded.children[bits % 4];
            bits /= 4;
        }
        place
    }

    #[cold]
    pub(super) fn get_or_read(&self, cold: &ColdLeaf) -> &Leaf {
        self.get_or_insert(cold.entry.id, || cold.read())
    }

    pub(super) fn get_or_insert(&self, id: SpillId, leaf: impl FnOnce() -> Leaf) -> &Leaf {
        &self
            .place_of(id)
            .0
            .get_or_init(|| {
                Box::new(LoadedLeaf {
                    id,
                    leaf: leaf(),
                    children: Default::default(),
                })
            })
            .leaf
    }

    fn prefetch(&self, node: &Node, reader: Reader) -> bool {
        let Node::Cold(ColdLeaf { entry, .. }) = node else {
            return true;
        };
        self.place_of(entry.id).0.get().is_some() || entry.log.prefetch(entry.id, reader)
    }

    fn drain(self, visit: &mut impl FnMut(SpillId, Leaf)) {
        if let Some(loaded) = self.0.into_inner() {
            visit(loaded.id, loaded.leaf);
            loaded
                .children
                .into_iter()
                .for_each(|child| child.drain(visit));
        }
    }
}

/// What spilling a leaf takes off the store's memory.
fn saved_bytes(stored_bytes: usize) -> usize {
    (stored_bytes + stored_bytes / 4).saturating_sub(COLD_LEAF_BYTES)
}

impl ColdLeaf {
    pub(super) fn new(entry: Entry, totals: Totals, packed_rows: u32) -> ColdLeaf {
        ColdLeaf {
            entry,
            len: totals.len as u32,
            packed_rows,
            saved_bytes: saved_bytes(totals.row_bytes) as u32,
            digest: totals.digest,
        }
    }

    pub(super) fn totals(&self) -> Totals {
        Totals {
            len: self.len as usize,
            row_bytes: self.entry.bytes(),
            digest: self.digest,
        }
    }

    pub(super) fn linked_location(&self) -> Option<Location> {
        self.entry.log.linked_location(self.entry.id)
    }

    pub(super) fn read(&self) -> Leaf {
        let stored = self.entry.log.read(self.entry.id);
        let rows = stored_rows(self.len, self.packed_rows);
        let (offsets, bytes) = stored.split_at(rows * size_of::<u32>());
        let mut leaf = Leaf::new(
            bytes.to_vec(),
            offsets
                .as_chunks()
                .0
                .iter()
                .map(|offset| u32::from_le_bytes(*offset))
                .collect(),
        );
        leaf.hidden = (self.packed_rows > 0).then_some(self.len - self.packed_rows);
        leaf
    }
}

/// The number of rows in a cold leaf.
pub(super) fn stored_rows(len: u32, packed_rows: u32) -> usize {
    if packed_rows > 0 {
        packed_rows as usize
    } else {
        len as usize
    }
}

impl Leaf {
    pub(super) fn stored_bytes(&self) -> usize {
        self.bytes.len() + size_of_val(&*self.offsets)
    }

    pub(super) fn totals(&self) -> Totals {
        self.totals_of(0..self.offsets.len())
    }
}

/// What an edit needs to bring the leaf that it changes back to memory.
pub(super) struct LeafLoader<'a> {
    pub(super) loaded: &'a Loaded,
    pub(super) saved_bytes: &'a mut usize,
}

impl LeafLoader<'_> {
    /// A node for writing, which is not cold.
    #[inline]
    pub(super) fn make_mut<'n>(&mut self, node: &'n mut Arc<Node>) -> &'n mut Node {
        if let Node::Cold(cold) = &**node {
            *self.saved_bytes -= cold.saved_bytes as usize;
            let loaded = self.loaded.place_of(cold.entry.id).0.get();
            *node = Arc::new(Node::Leaf(
                loaded.map_or_else(|| cold.read(), |loaded| loaded.leaf.clone()),
            ));
        }
        Arc::make_mut(node)
    }
}

/// One step of the hand that spills leaves.
pub struct Sweep<'a> {
    pub log: &'a Arc<dyn Spill>,
    /// Spill leaves however small or hot they are.
    pub spills_all: bool,
    /// The memory still to free, and the leaves still to visit. The step ends when either is zero.
    pub bytes: usize,
    pub visits: usize,
    /// The memory of the visited leaves that could be spilled, now or on a later lap.
    pub candidate_bytes: usize,
    /// The log took no more.
    pub is_refused: bool,
}

impl Sweep<'_> {
    pub(crate) fn is_over(&self) -> bool {
        self.bytes == 0 || self.visits == 0 || self.is_refused
    }

    /// Visits the leaves of `node` from the row `from` on. Returns the row at which to continue,
    /// which is `len` at the end.
    fn visit(
        &mut self,
        node: &mut Arc<Node>,
        separator: &mut Separator,
        len: usize,
        from: usize,
        saved_bytes: &mut usize,
    ) -> usize {
        self.visits = self.visits.saturating_sub(1);
        match **node {
            Node::Inner(_) => {
                let Node::Inner(children) = Arc::make_mut(node) else {
                    unreachable!("it was just matched")
                };
                let mut first = 0;
                for Child {
                    len,
                    node,
                    separator,
                } in children
                {
                    if from < first + *len {
                        let next = if self.is_over() {
                            from.saturating_sub(first)
                        } else {
                            self.visit(
                                node,
                                separator,
                                *len,
                                from.saturating_sub(first),
                                saved_bytes,
                            )
                        };
                        if next < *len {
                            return first + next;
                        }
                    }
                    first += *len;
                }
            }
            Node::Leaf(_) => *saved_bytes += self.spill(node, separator),
            Node::Cold(_) => {}
        }
        if self.is_refused { from } else { len }
    }

    /// Spills a leaf unless it was used lately. Returns the memory freed. A snapshot that shares
    /// the leaf frees it when it gets there.
    fn spill(&mut self, node: &mut Arc<Node>, separator: &mut Separator) -> usize {
        let Node::Leaf(leaf) = &**node else { return 0 };
        if !(if self.spills_all { 1 } else { LEAF_BYTES_MIN }..=self.log.entry_bytes_max())
            .contains(&leaf.stored_bytes())
        {
            return 0;
        }
        let saved_bytes = saved_bytes(leaf.stored_bytes());
        self.candidate_bytes += saved_bytes;
        if leaf.residency.is_used.swap(false, Relaxed) && !self.spills_all {
            return 0;
        }
        let totals = leaf.totals();
        let packed_rows = leaf.hidden.map_or(0, |_| leaf.offsets.len() as u32);
        let first_key = Separator::new(leaf.row(0).0);
        let kept = if let Some(Node::Leaf(leaf)) = Arc::get_mut(node) {
            leaf.residency.entry.take()
        } else {
            None
        };
        let append = || {
            let Node::Leaf(leaf) = &**node else {
                unreachable!("it was matched above")
            };
            let mut stored = Vec::with_capacity(leaf.stored_bytes());
            stored.extend(leaf.offsets.iter().flat_map(|offset| offset.to_le_bytes()));
            stored.extend_from_slice(&leaf.bytes);
            self.log.append(&stored).map(|id| Entry {
                log: self.log.clone(),
                id,
            })
        };
        let Some(entry) = kept.map(|entry| *entry).or_else(append) else {
            self.is_refused = true;
            return 0;
        };
        *separator = first_key;
        *node = Arc::new(Node::Cold(ColdLeaf::new(entry, totals, packed_rows)));
        self.bytes = self.bytes.saturating_sub(saved_bytes);
        saved_bytes
    }
}

impl Tree {
    /// The part of [`Tree::bytes`] that is not in memory.
    pub(crate) fn saved_bytes(&self) -> usize {
        self.saved_bytes
    }

    /// Continues a sweep from the row `from`. Returns the row at which to continue, or `None` at
    /// the end. The tree must be settled.
    pub(crate) fn sweep(&mut self, from: usize, sweep: &mut Sweep<'_>) -> Option<usize> {
        assert!(
            self.loaded.0.get().is_none(),
            "a new entry may get the ID of a loaded leaf"
        );
        let len = self.len();
        (from < len)
            .then(|| {
                sweep.visit(
                    &mut self.root,
                    &mut Separator::new(&[]),
                    len,
                    from,
                    &mut self.saved_bytes,
                )
            })
            .filter(|next| *next < len)
    }

    /// Ends the reads since the last call. The cold leaves that they loaded return to the tree if
    /// `keeps`, and are dropped otherwise.
    #[inline]
    pub(crate) fn settle(&mut self, keeps: bool) {
        if self.loaded.0.get().is_some() {
            std::mem::take(&mut self.loaded)
                .drain(&mut |id, leaf| _ = keeps.then(|| self.install(id, leaf)));
        }
    }

    fn install(&mut self, id: SpillId, mut leaf: Leaf) {
        let mut node = &mut self.root;
        while matches!(**node, Node::Inner(_)) {
            let Node::Inner(children) = Arc::make_mut(node) else {
                unreachable!("it was just matched")
            };
            let index = child_for(children, leaf.row(0).0);
            node = &mut children[index].node;
        }
        // A write may have replaced it meanwhile.
        if matches!(&**node, Node::Cold(cold) if cold.entry.id == id) {
            self.saved_bytes -= saved_bytes(leaf.stored_bytes());
            let old = std::mem::take(node);
            let entry = if let Some(Node::Cold(cold)) = Arc::into_inner(old) {
                Some(Box::new(cold.entry))
            } else {
                None
            };
            // It has to prove itself before the hand comes by, so that a scan does not displace the
            // hot leaves.
            leaf.residency = Residency {
                is_used: AtomicBool::new(false),
                entry,
            };
            *Arc::make_mut(node) = Node::Leaf(leaf);
        }
    }

    /// Call when a scan of `rows` reaches a cold leaf. If that was not prefetched, this starts to
    /// read the following ones, for the next slices of background work.
    #[cold]
    pub(super) fn read_ahead(&self, mut rows: Range<usize>) {
        for count in 0..LEAVES_AHEAD {
            let Some((node, first)) = rows.next().map(|rank| self.node_at(rank)) else {
                return;
            };
            if self.loaded.prefetch(node, Reader::Background) && count == 0 {
                return;
            }
            rows.start = first + node.len();
        }
    }

    /// Starts to read the leaves of a span that starts at `key`. Returns whether there is nothing
    /// to wait for.
    pub(crate) fn prefetch(&self, key: &[u8], span: Span<'_>, reader: Reader) -> bool {
        let mut is_ready = true;
        let mut rows = None;
        let mut leaves = 0;
        self.root.visit_leaves(Some(key), span, &mut |node| {
            is_ready &= self.loaded.prefetch(node, reader);
            // The rows may start at the very end of the first leaf.
            let seen = rows.map_or(1, |rows| rows + node.len());
            rows = Some(seen);
            leaves += 1;
            seen < span.rows && leaves < LEAVES_AHEAD
        });
        is_ready
    }
}

/// The extent of a prefetch.
#[derive(Clone, Copy)]
pub(crate) struct Span<'a> {
    pub(crate) rows: usize,
    pub(crate) is_reverse: bool,
    /// The key at which it ends at the latest.
    pub(crate) bound: Option<&'a [u8]>,
}

impl Span<'_> {
    pub(crate) const ROW: Span<'static> = Span {
        rows: 1,
        is_reverse: false,
        bound: None,
    };
}

impl Node {
    /// Visits leaves from the one for `key`, or from the outermost, until `visit` returns `false`.
    /// Returns whether it may continue.
    fn visit_leaves(
        &self,
        mut key: Option<&[u8]>,
        span: Span<'_>,
        visit: &mut impl FnMut(&Node) -> bool,
    ) -> bool {
        let Node::Inner(children) = self else {
            return visit(self);
        };
        let mut index = key.map_or(
            if span.is_reverse {
                children.len() - 1
            } else {
                0
            },
            |key| child_for(children, key),
        );
        while children[index].node.visit_leaves(key.take(), span, visit) {
            let Some(next) = index
                .checked_add_signed(if span.is_reverse { -1 } else { 1 })
                .filter(|next| *next < children.len())
            else {
                return true;
            };
            let separator = &*children[index.max(next)].separator.key;
            if span.bound.is_some_and(|bound| {
                if span.is_reverse {
                    separator <= bound
                } else {
                    separator >= bound
                }
            }) {
                break;
            }
            index = next;
        }
        false
    }
}

impl Leaves {
    /// Whether no row is left.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.iter().all(|(node, _)| node.len() == 0)
    }

    /// Starts to read the next cold leaves, except the linked ones if `skips_linked`. Returns
    /// whether the first needs no waiting.
    pub(crate) fn prefetch(&mut self, skips_linked: bool) -> bool {
        self.descend();
        let is_skipped = |node: &Node| {
            skips_linked && matches!(node, Node::Cold(cold) if cold.linked_location().is_some())
        };
        let next = self.0.iter().rev().take(LEAVES_AHEAD);
        let mut prefetches = next.map(|(node, _)| {
            is_skipped(node) || Loaded::default().prefetch(node, Reader::Background)
        });
        let is_ready = prefetches.next().unwrap_or(true);
        if !is_ready {
            prefetches.for_each(drop);
        }
        is_ready
    }
}
