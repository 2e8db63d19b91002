//! Storage for the elements of one set, hash or sorted set.
//!
//! Elements start in the shard's [`Heap`], whose pages they share with other keys. A big collection
//! is *detached*: its elements are in a private slab pool from the global allocator, so it can move
//! to another shard by pointer. Its memory counts toward the heap of whichever shard owns it.
//!
//! A pool has the heap's size classes. Its pages grow with their class, so that a rare size wastes
//! little. A handle is `page + 1 (24 bits) | slot (8 bits)`.

use super::class::{STRIDES, record_class};
use super::relocate::DENSE_PERCENT;
use super::{
    Handle, Heap, LINE_BYTES, PAGE_BYTES, RECORD_BYTES_MAX, Relocation, large_capacity, prefetch,
};
use crate::storage::record::Record;
use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut, Range};
use std::sync::Arc;

const SLOT_BITS: u32 = 8;
const PAGES_MAX: usize = (1 << (32 - SLOT_BITS)) - 1;

/// Where a collection's elements are: in the heap that each method is given, or in a private pool.
#[derive(Default)]
pub(crate) struct ElementStore(Option<Box<Pool>>);

#[derive(Clone, Default)]
struct Pool {
    pages: Vec<Page>,
    /// Unused indexes in `pages`.
    vacant: Vec<u32>,
    /// By stride.
    classes: BTreeMap<u32, Class>,
    /// Allocated slots.
    record_bytes: usize,
    /// Free slots and page headers.
    slack_bytes: usize,
    /// The buckets of the collection's table.
    block_bytes: usize,
}

#[derive(Clone, Default)]
struct Class {
    /// Pages with a free slot. The last is filled first.
    open: Vec<u32>,
    slots: usize,
}

/// A page's memory. `COPY` shares it until either collection writes to it; both are charged for it.
#[derive(Clone)]
enum PageBytes {
    Own(Box<[u8]>),
    Shared(Arc<Box<[u8]>>),
}

impl Default for PageBytes {
    fn default() -> PageBytes {
        PageBytes::Own(Box::default())
    }
}

impl PageBytes {
    #[cold]
    fn make_own(&mut self) {
        if let PageBytes::Shared(bytes) = std::mem::take(self) {
            *self = PageBytes::Own(Arc::unwrap_or_clone(bytes));
        }
    }
}

impl Deref for PageBytes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            PageBytes::Own(bytes) => bytes,
            PageBytes::Shared(bytes) => bytes,
        }
    }
}

impl DerefMut for PageBytes {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        if matches!(self, PageBytes::Shared(_)) {
            self.make_own();
        }
        let PageBytes::Own(bytes) = self else {
            unreachable!("the page was just copied")
        };
        bytes
    }
}

#[derive(Clone, Default)]
struct Page {
    bytes: PageBytes,
    stride: u32,
    /// Its index in [`Class::open`], unless it is full.
    open_at: u32,
    slots: u16,
    used: u16,
    /// Head of the free list, unless the page is full. A free slot's first byte is the next one.
    free: u8,
}

impl ElementStore {
    pub(crate) fn new(is_detached: bool) -> ElementStore {
        ElementStore(is_detached.then(Box::default))
    }

    #[inline]
    pub(crate) fn is_detached(&self) -> bool {
        self.0.is_some()
    }

    #[inline]
    pub(crate) fn record<'a>(&'a self, heap: &'a Heap, handle: Handle) -> Record<'a> {
        Record::trusted(
            self.0
                .as_ref()
                .map_or_else(|| heap.bytes(handle), |pool| pool.slot(handle)),
        )
    }

    #[inline]
    pub(crate) fn bytes_mut<'a>(&'a mut self, heap: &'a mut Heap, handle: Handle) -> &'a mut [u8] {
        self.0
            .as_mut()
            .map_or_else(|| heap.bytes_mut(handle), |pool| pool.slot_mut(handle))
    }

    /// See [`Heap::bytes_of`].
    #[inline]
    pub(crate) fn bytes_of(&self, heap: &Heap, handle: Handle) -> usize {
        self.0
            .as_ref()
            .map_or_else(|| heap.bytes_of(handle), |pool| pool.slot(handle).len())
    }

    /// See [`Heap::fits_exactly`].
    #[inline]
    pub(crate) fn fits_exactly(&self, heap: &Heap, handle: Handle, bytes: usize) -> bool {
        self.0.as_ref().map_or_else(
            || heap.fits_exactly(handle, bytes),
            |pool| pool.slot(handle).len() == stride_for(bytes),
        )
    }

    #[inline]
    pub(crate) fn prefetch(&self, heap: &Heap, handle: Handle) {
        let Some(pool) = &self.0 else {
            return heap.prefetch(handle);
        };
        let slot = pool.slot(handle);
        prefetch(slot.as_ptr());
        prefetch(
            slot.as_ptr()
                .wrapping_add(slot.len().min(LINE_BYTES + 1) - 1),
        );
    }

    /// See [`Heap::take`].
    #[inline]
    pub(crate) fn take(&mut self, heap: &mut Heap, bytes: usize) -> Handle {
        let Some(pool) = &mut self.0 else {
            return heap.take(bytes);
        };
        pool.accounted(heap, |pool| pool.take(stride_for(bytes)))
    }

    #[inline]
    pub(crate) fn free(&mut self, heap: &mut Heap, handle: Handle) {
        let Some(pool) = &mut self.0 else {
            return heap.free(handle);
        };
        pool.accounted(heap, |pool| pool.free(handle));
    }

    /// See [`Heap::relocate`]. A pool also reallocates its dense pages, which compacts the global
    /// allocator.
    pub(crate) fn relocate(
        &mut self,
        heap: &mut Heap,
        pass: &mut Relocation,
        old: Handle,
        moved: impl FnOnce(&ElementStore, &mut Heap, Handle),
    ) -> Option<Handle> {
        let Some(pool) = &mut self.0 else {
            return heap.relocate(pass, old, |heap, new| moved(self, heap, new));
        };
        let new = pool.accounted(heap, |pool| pool.copy_if_sparse(pass, old))?;
        moved(self, heap, new);
        self.free(heap, old);
        Some(new)
    }

    /// Records a change in the size of the table's buckets, which the heap has already counted.
    #[inline]
    pub(crate) fn note_blocks(&mut self, bytes_before: usize, bytes: usize) {
        if let Some(pool) = &mut self.0 {
            pool.block_bytes = pool.block_bytes + bytes - bytes_before;
        }
    }

    /// A copy of a detached store, with the same handles. Its records count toward `heap`; the
    /// caller copies the buckets.
    pub(crate) fn duplicate(&mut self, heap: &mut Heap) -> Option<ElementStore> {
        let pool = self.0.as_mut()?;
        for page in &mut pool.pages {
            if let PageBytes::Own(bytes) = &mut page.bytes {
                page.bytes = PageBytes::Shared(Arc::new(std::mem::take(bytes)));
            }
        }
        heap.bytes_large += pool.record_bytes;
        heap.bytes_pool_slack += pool.slack_bytes;
        Some(ElementStore(Some(pool.clone())))
    }

    /// Makes the records and buckets of a detached collection count toward another heap.
    pub(crate) fn transfer_accounting(&self, from: &mut Heap, to: &mut Heap) {
        let pool = self
            .0
            .as_ref()
            .expect("only a detached collection changes shards");
        for (from, to, bytes) in [
            (
                &mut from.bytes_large,
                &mut to.bytes_large,
                pool.record_bytes,
            ),
            (
                &mut from.bytes_pool_slack,
                &mut to.bytes_pool_slack,
                pool.slack_bytes,
            ),
            (&mut from.bytes_block, &mut to.bytes_block, pool.block_bytes),
            (
                &mut from.bytes_block_large,
                &mut to.bytes_block_large,
                pool.block_bytes,
            ),
        ] {
            *from -= bytes;
            *to += bytes;
        }
    }

    /// Asserts that a pool agrees with the collection's own totals.
    pub(crate) fn check(&self, record_bytes: usize, block_bytes: usize) {
        let Some(pool) = &self.0 else { return };
        assert_eq!(
            (pool.record_bytes, pool.block_bytes),
            (record_bytes, block_bytes)
        );
        let pages = || (0..).zip(&pool.pages).filter(|(_, page)| page.slots > 0);
        assert_eq!(
            pages().map(|(_, page)| page.memory_bytes()).sum::<usize>(),
            record_bytes + pool.slack_bytes
        );
        for (index, page) in pages() {
            assert_eq!(
                pool.classes[&page.stride].open.get(page.open_at as usize) == Some(&index),
                page.used < page.slots
            );
        }
    }
}

impl Pool {
    #[inline]
    fn accounted<R>(&mut self, heap: &mut Heap, change: impl FnOnce(&mut Pool) -> R) -> R {
        let record_bytes = self.record_bytes;
        let slack_bytes = self.slack_bytes;
        let result = change(self);
        heap.bytes_large = heap.bytes_large + self.record_bytes - record_bytes;
        heap.bytes_pool_slack = heap.bytes_pool_slack + self.slack_bytes - slack_bytes;
        result
    }

    #[inline]
    fn slot(&self, handle: Handle) -> &[u8] {
        let (index, slot) = split(handle);
        let page = &self.pages[index];
        &page.bytes[page.range(slot)]
    }

    #[inline]
    fn slot_mut(&mut self, handle: Handle) -> &mut [u8] {
        let (index, slot) = split(handle);
        let range = self.pages[index].range(slot);
        &mut self.pages[index].bytes[range]
    }

    fn take(&mut self, stride: usize) -> Handle {
        let class = self.classes.entry(stride as u32).or_default();
        if class.open.is_empty() {
            let index = self.vacant.pop().unwrap_or_else(|| {
                assert!(
                    self.pages.len() < PAGES_MAX,
                    "a collection has run out of element handles"
                );
                self.pages.push(Page::default());
                self.pages.len() as u32 - 1
            });
            let page = Page::new(stride, class.slots / 8);
            class.slots += usize::from(page.slots);
            class.open.push(index);
            self.slack_bytes += page.memory_bytes();
            self.pages[index as usize] = page;
        }
        let index = class.open[class.open.len() - 1];
        let page = &mut self.pages[index as usize];
        let slot = page.free;
        page.free = page.bytes[page.range(slot).start];
        page.used += 1;
        if page.used == page.slots {
            class.open.pop();
        }
        self.record_bytes += stride;
        self.slack_bytes -= stride;
        Handle::from_bits((index + 1) << SLOT_BITS | u32::from(slot))
            .expect("page numbers start at one")
    }

    fn free(&mut self, handle: Handle) {
        let (index, slot) = split(handle);
        let page = &mut self.pages[index];
        let class = self
            .classes
            .get_mut(&page.stride)
            .expect("every page has a class");
        if page.used == page.slots {
            page.open_at = class.open.len() as u32;
            class.open.push(index as u32);
        }
        let range = page.range(slot);
        page.bytes[range.start] = std::mem::replace(&mut page.free, slot);
        page.used -= 1;
        self.record_bytes -= range.len();
        self.slack_bytes += range.len();
        if page.used > 0 {
            return;
        }
        let page = std::mem::take(page);
        let at = page.open_at as usize;
        class.open.swap_remove(at);
        if at < class.open.len() {
            // The page being filled must stay last, or defragmentation would fill none.
            let last = class.open.len() - 1;
            class.open.swap(at, last);
            [at, last]
                .into_iter()
                .for_each(|at| self.pages[class.open[at] as usize].open_at = at as u32);
        }
        class.slots -= usize::from(page.slots);
        if class.slots == 0 {
            self.classes.remove(&page.stride);
        }
        self.slack_bytes -= page.memory_bytes();
        self.vacant.push(index as u32);
    }

    /// Copies a record of a sparse page into the page that its class is filling.
    fn copy_if_sparse(&mut self, pass: &mut Relocation, old: Handle) -> Option<Handle> {
        let (source, slot) = split(old);
        let Page {
            stride,
            slots,
            used,
            ..
        } = self.pages[source];
        let is_sparse = usize::from(used) * 100 < usize::from(slots) * DENSE_PERCENT;
        if !pass.count(
            is_sparse && self.classes[&stride].open.last() != Some(&(source as u32)),
            stride as usize,
        ) {
            if slot == 0 {
                self.pages[source].reallocate(pass);
            }
            return None;
        }
        let new = self.take(stride as usize);
        let (target, new_slot) = split(new);
        let [from, to] = self
            .pages
            .get_disjoint_mut([source, target])
            .expect("the pages differ");
        to.bytes[from.range(new_slot)].copy_from_slice(&from.bytes[from.range(slot)]);
        if to.used == to.slots {
            to.reallocate(pass);
        }
        Some(new)
    }
}

impl Page {
    /// The size is rounded down to a power of two, which the global allocator does not pad.
    fn new(stride: usize, slots_wanted: usize) -> Page {
        let bytes_max = 1_usize
            << (slots_wanted.clamp(4, 1 << SLOT_BITS) * stride)
                .min(PAGE_BYTES)
                .ilog2();
        let slots = (bytes_max / stride).max(1);
        let mut bytes = vec![0; slots * stride].into_boxed_slice();
        (1..slots).for_each(|next| bytes[(next - 1) * stride] = next as u8);
        Page {
            bytes: PageBytes::Own(bytes),
            stride: stride as u32,
            slots: slots as u16,
            ..Page::default()
        }
    }

    #[inline]
    fn range(&self, slot: u8) -> Range<usize> {
        let start = usize::from(slot) * self.stride as usize;
        start..start + self.stride as usize
    }

    fn memory_bytes(&self) -> usize {
        size_of::<Page>() + self.bytes.len()
    }

    fn reallocate(&mut self, pass: &mut Relocation) {
        if pass.reallocates(self.bytes.len()) {
            self.bytes = PageBytes::Own(Box::from(&*self.bytes));
        }
    }
}

/// A handle's page index and slot.
#[inline]
fn split(handle: Handle) -> (usize, u8) {
    (
        (handle.bits() >> SLOT_BITS) as usize - 1,
        handle.bits() as u8,
    )
}

#[inline]
fn stride_for(bytes: usize) -> usize {
    if bytes <= RECORD_BYTES_MAX {
        usize::from(STRIDES[usize::from(record_class(bytes))])
    } else {
        large_capacity(bytes)
    }
}
