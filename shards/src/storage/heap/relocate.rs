//! Decides which slots and blocks defragmentation moves, and allocates their copies. See
//! [`crate::defrag`].

use super::class::{CLASS_COUNT, slots_per_page};
use super::{Handle, Heap, LARGE, LINE_BYTES, NONE, PAGE_BYTES};
use std::collections::VecDeque;
use std::ptr::NonNull;

/// Record pages filled to less than this are emptied.
pub(super) const DENSE_PERCENT: usize = 90;

/// The global allocator gives larger allocations their own pages, so they cause no fragmentation.
const REALLOCATED_BYTES_MAX: usize = 512 << 10;

/// Copying this many bytes costs about as much as visiting one record.
const WORK_UNIT_BYTES: usize = 256;

/// The state of one pass over all allocations.
pub(crate) struct Relocation {
    /// Pages from this one on are emptied into lower ones. If `None`, sparse pages are emptied into
    /// each other.
    frontier: Option<u32>,
    /// The page below the frontier that each size class is filling.
    targets: [u32; CLASS_COUNT],
    /// If the pass only frees record pages, which of them it empties.
    drained: Option<Vec<bool>>,
    /// Work done, in records visited.
    pub(crate) work: usize,
    /// Allocations moved, and allocations left in place.
    pub(crate) hits: u64,
    pub(crate) misses: u64,
}

impl Relocation {
    pub(crate) fn new(frontier: Option<u32>) -> Relocation {
        Relocation {
            frontier,
            targets: [NONE; CLASS_COUNT],
            drained: None,
            work: 0,
            hits: 0,
            misses: 0,
        }
    }

    /// Whether the pass only empties the record pages that [`Heap::plan_drain`] has chosen.
    pub(crate) fn only_drains(&self) -> bool {
        self.drained.is_some()
    }

    /// Whether a record stays in any case. Finding that out does not read it.
    #[inline]
    pub(crate) fn skips(&self, record: Handle) -> bool {
        self.only_drains() && !self.drains(record.page())
    }

    #[inline]
    fn drains(&self, page: usize) -> bool {
        let pages = self.drained.as_deref().unwrap_or_default();
        pages.get(page) == Some(&true)
    }

    /// Whether the pass moves any allocation of the global allocator.
    pub(crate) fn has_reallocations(&self) -> bool {
        self.frontier.is_none() && !self.only_drains()
    }

    /// Whether the caller should copy an allocation of the global allocator. That allocator does
    /// not report page utilization, but it fills one page at a time, so copying everything once
    /// compacts it.
    pub(crate) fn reallocates(&mut self, bytes: usize) -> bool {
        self.count(
            self.has_reallocations() && (1..=REALLOCATED_BYTES_MAX).contains(&bytes),
            bytes,
        )
    }

    /// Reallocates a vector. The capacity stays, because memory accounting depends on it.
    pub(crate) fn reallocate_vec<T>(&mut self, items: &mut Vec<T>) {
        if self.reallocates(items.capacity() * size_of::<T>()) {
            let mut new = Vec::with_capacity(items.capacity());
            new.append(items);
            *items = new;
        }
    }

    /// Reallocates the node at `cursor`, and the deque along with its first node. Returns the next
    /// cursor.
    pub(crate) fn reallocate_node<T>(
        &mut self,
        nodes: &mut VecDeque<T>,
        cursor: u64,
        node: fn(&mut T, &mut Relocation),
    ) -> Option<u64> {
        if cursor == 0 && self.reallocates(nodes.capacity() * size_of::<T>()) {
            let mut new = VecDeque::with_capacity(nodes.capacity());
            new.append(nodes);
            *nodes = new;
        }
        node(nodes.get_mut(cursor as usize)?, self);
        Some(cursor + 1)
    }

    pub(super) fn count(&mut self, moves: bool, bytes: usize) -> bool {
        self.work += 1 + if moves { bytes / WORK_UNIT_BYTES } else { 0 };
        self.hits += u64::from(moves);
        self.misses += u64::from(!moves);
        moves
    }
}

impl Heap {
    /// The memory of the free slots in record pages.
    pub(crate) fn gap_bytes(&self) -> usize {
        let record_pages = self.arena.pages_used() - self.blocks.page_count();
        (record_pages * PAGE_BYTES).saturating_sub(self.bytes_record)
    }

    /// A pass that empties the fewest records that free the most pages. It also makes allocations
    /// fill the other pages first. O(n log n) in the pages with a free slot.
    pub(crate) fn plan_drain(&mut self) -> Relocation {
        let mut drained = vec![false; self.pages.len()];
        for class in 0..CLASS_COUNT {
            let is_page = |index: &u32| *index != NONE;
            let next = |index: &u32| Some(self.pages[*index as usize].next).filter(is_page);
            let first = Some(self.open[class]).filter(is_page);
            let mut open: Vec<u32> = std::iter::successors(first, next).collect();
            let used = |index: &u32| usize::from(self.pages[*index as usize].used);
            open.sort_by_key(used);
            let slots = usize::from(slots_per_page(class as u8));
            let needed = open.iter().map(used).sum::<usize>().div_ceil(slots);
            for index in &open[..open.len() - needed] {
                drained[*index as usize] = true;
            }
            // The page that is linked last is filled first.
            self.open[class] = NONE;
            open.into_iter().for_each(|index| self.link(index));
        }
        Relocation {
            drained: Some(drained),
            ..Relocation::new(None)
        }
    }

    /// Moves a record if that helps to empty its page, and returns the new handle. `moved` runs
    /// while both handles are readable.
    pub(crate) fn relocate(
        &mut self,
        pass: &mut Relocation,
        old: Handle,
        moved: impl FnOnce(&mut Heap, Handle),
    ) -> Option<Handle> {
        if old.is_large() && pass.reallocates(self.capacity(old)) {
            self.copy_body(old, self.capacity(old));
        }
        let target = self.target_page(pass, old.page());
        let stride = self.strides[old.page()];
        pass.count(target.is_some(), usize::from(stride));
        let new = Handle(
            self.take_slot_in(target?, self.pages[old.page()].class).0 | (old.bits() & LARGE),
        );
        let from = self.slot_address(old.page(), old.slot(), stride);
        let to = self.slot_address(new.page(), new.slot(), stride);
        // SAFETY: both are allocated slots of the same stride, in different pages.
        unsafe { to.copy_from_nonoverlapping(from, usize::from(stride)) };
        moved(self, new);
        if old.is_large() {
            // For `bytes_if_allocated`.
            self.set_descriptor(
                old,
                super::Descriptor {
                    body: std::ptr::null_mut(),
                    capacity: 0,
                    is_shared: false,
                },
            );
        }
        self.free_slot(old.page(), old.slot());
        // An empty page may be used again at once.
        if self.strides[old.page()] == 0
            && let Some(is_drained) = pass
                .drained
                .as_mut()
                .and_then(|all| all.get_mut(old.page()))
        {
            *is_drained = false;
        }
        Some(new)
    }

    /// The page that should receive a record of page `source`, if it should move.
    fn target_page(&mut self, pass: &mut Relocation, source: usize) -> Option<u32> {
        let page = self.pages[source];
        let class = usize::from(page.class);
        let slots = slots_per_page(page.class);
        if pass.only_drains() {
            let first = self.open[class];
            let moves = pass.drains(source) && first != NONE && !pass.drains(first as usize);
            return moves.then_some(first);
        }
        let Some(frontier) = pass.frontier else {
            let is_sparse = usize::from(page.used) * 100 < usize::from(slots) * DENSE_PERCENT;
            return Some(self.open[class]).filter(|first| is_sparse && *first as usize != source);
        };
        if source < frontier as usize {
            return None;
        }
        let target = self.pages.get(pass.targets[class] as usize);
        if !target
            .is_some_and(|target| target.class == page.class && (1..slots).contains(&target.used))
        {
            self.arena
                .release_warm()
                .filter(|lowest| *lowest < frontier)?;
            pass.targets[class] = self.open_page(page.class);
        }
        Some(pass.targets[class])
    }

    /// Allocates a replacement for the block at `start`, if it should move. The caller copies the
    /// contents and frees the old block.
    pub(crate) fn take_replacement_block(
        &mut self,
        pass: &mut Relocation,
        start: *const u8,
        lines: usize,
    ) -> Option<NonNull<u8>> {
        if !self.arena.contains(start) {
            return pass
                .reallocates(lines * LINE_BYTES)
                .then(|| self.take_block(lines, true));
        }
        if self.is_almost_full() {
            return None;
        }
        let source = ((start.addr() - self.arena.base().addr()) / PAGE_BYTES) as u32;
        let place = self
            .blocks
            .take_replacement(&mut self.arena, source, lines, pass.frontier);
        pass.count(place.is_some(), lines * LINE_BYTES);
        let (page, line) = place?;
        self.bytes_block += lines * LINE_BYTES;
        NonNull::new(
            self.arena
                .base()
                .wrapping_add(page as usize * PAGE_BYTES + line * LINE_BYTES),
        )
    }

    /// Returns cached free pages to the operating system. If the pages in use are scattered,
    /// returns a frontier that all fit below.
    pub(crate) fn trim(&mut self) -> Option<u32> {
        self.arena.release_warm();
        self.arena.compaction_frontier()
    }
}
