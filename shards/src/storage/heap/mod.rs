//! The allocator for records and buckets: pages of equal-sized slots, addressed by 32-bit handles.
//!
//! A handle encodes a page and a slot. It is half the size of a pointer, and records carry no
//! allocator header. A record too large for a slot gets a separate allocation, referenced by a
//! small descriptor. The heap never interprets records and moves them only in [`Heap::relocate`],
//! but it reuses the bytes of free slots.
//!
//! A handle is valid from [`Heap::take`] until [`Heap::free`]. Buckets and the timer wheel must
//! drop their copies by then. Only debug builds check this.

mod blocks;
mod class;
mod pool;
mod relocate;
mod shared_bytes;

use crate::storage::arena::{Arena, PAGE_BYTES, PageSize, Prefaulter};
pub(crate) use blocks::LINE_BYTES;
use blocks::{BLOCK_LINES_MAX, Blocks};
pub(crate) use class::{CLASS_COUNT, RECORD_BYTES_MAX, RECORD_BYTES_MIN};
use class::{CLASS_DESCRIPTOR, DESCRIPTOR_BYTES, STRIDES, record_class, slots_per_page};
pub(crate) use pool::ElementStore;
pub(crate) use relocate::Relocation;
use shared_bytes::Allocation;
pub(crate) use shared_bytes::SHARED_REPLY_BYTES_MIN;
pub use shared_bytes::{BufferOffer, SHARED_BYTES_MIN, SharedBytes};
use std::alloc::{Layout, alloc, dealloc, handle_alloc_error, realloc};
use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::ptr::NonNull;
use std::sync::Arc;

/// Identifies a record within a shard: `large (1 bit) | page (19 bits) | slot (12 bits)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(transparent)]
pub(crate) struct Handle(NonZeroU32);

const SLOT_BITS: u32 = 12;
const LARGE: u32 = 1 << 31;
const PAGES_MAX: u32 = LARGE >> SLOT_BITS;

impl Handle {
    /// The handle with these bits, or `None` for zero.
    #[inline]
    pub(crate) fn from_bits(bits: u32) -> Option<Handle> {
        NonZeroU32::new(bits).map(Handle)
    }

    /// Never zero.
    #[inline]
    pub(crate) fn bits(self) -> u32 {
        self.0.get()
    }

    #[inline]
    fn is_large(self) -> bool {
        self.bits() & LARGE != 0
    }

    #[inline]
    fn page(self) -> usize {
        ((self.bits() & !LARGE) >> SLOT_BITS) as usize
    }

    #[inline]
    fn slot(self) -> usize {
        (self.bits() & ((1 << SLOT_BITS) - 1)) as usize
    }
}

/// Points to a large record's allocation. Stored unaligned in a slot of the smallest size class.
#[derive(Clone, Copy)]
#[repr(C, packed)]
struct Descriptor {
    /// Null if the body has been freed while the handle is still reserved.
    body: *mut u8,
    capacity: u32,
    /// The body lies in one of [`Heap::shared`].
    is_shared: bool,
}
const _: () = assert!(size_of::<Descriptor>() <= DESCRIPTOR_BYTES);

/// A shard's record pages, table blocks and large records.
pub(crate) struct Heap {
    arena: Arena,
    /// The stride of each page, in a separate dense array because every lookup reads it.
    strides: Vec<u16>,
    pages: Vec<Page>,
    /// First page of each class that has a free slot, `NONE` if there is none.
    open: Box<[u32; CLASS_COUNT]>,
    blocks: Blocks,
    /// The allocations that may have other owners, by the address of their record.
    shared: BTreeMap<usize, Arc<Allocation>>,
    bytes_record: usize,
    bytes_block: usize,
    /// The part of `bytes_block` that is allocated outside the arena.
    bytes_block_large: usize,
    /// Memory of large records and their descriptors, and of the elements of detached collections.
    bytes_large: usize,
    /// Unused memory in the pools of detached collections.
    bytes_pool_slack: usize,
    /// Memory of table directories, as reported by the tables.
    bytes_directory: usize,
}

#[derive(Clone, Copy)]
struct Page {
    /// Links in this size class's list of pages with a free slot.
    previous: u32,
    next: u32,
    /// Head of the free list, or `SLOT_NONE`.
    free: u16,
    /// First slot that has never been allocated.
    fresh: u16,
    used: u16,
    class: u8,
}

const NONE: u32 = u32::MAX;
const SLOT_NONE: u16 = u16::MAX;

const RANGE_USED_UP: &str =
    "the shard's range of addresses is used up: 32 GiB of small records and tables";

impl Heap {
    /// An empty heap with address space for 32 GiB of small records. Uses no memory until the first
    /// allocation.
    pub(crate) fn new() -> Heap {
        Heap {
            arena: Arena::reserve(PAGES_MAX, PageSize::Huge),
            strides: Vec::new(),
            pages: Vec::new(),
            open: Box::new([NONE; CLASS_COUNT]),
            blocks: Blocks::new(),
            shared: BTreeMap::new(),
            bytes_record: 0,
            bytes_block: 0,
            bytes_block_large: 0,
            bytes_large: 0,
            bytes_pool_slack: 0,
            bytes_directory: 0,
        }
    }

    /// The arena's prefaulter.
    pub(crate) fn prefaulter(&self) -> Prefaulter {
        self.arena.prefaulter()
    }

    /// See [`Arena::fit_to_limit`].
    pub(crate) fn fit_to_limit(&mut self, share_bytes: usize, free_share_bytes: usize) {
        self.arena.fit_to_limit(share_bytes, free_share_bytes);
    }

    /// Allocates space for a record of `bytes`, with arbitrary contents.
    ///
    /// # Panics
    /// If the address range is exhausted. Aborts if the machine is out of memory. Limits are
    /// enforced before this call.
    pub(crate) fn take(&mut self, bytes: usize) -> Handle {
        if bytes <= RECORD_BYTES_MAX {
            let class = record_class(bytes);
            self.bytes_record += usize::from(STRIDES[usize::from(class)]);
            return self.take_slot(class);
        }
        self.take_large(large_capacity(bytes))
    }

    /// Like [`Heap::take`], but [`Heap::bytes_of`] returns `memory` if a record of `bytes` can have
    /// that much.
    pub(crate) fn take_sized(&mut self, bytes: usize, memory: usize) -> Handle {
        if bytes > RECORD_BYTES_MAX && memory >= bytes + DESCRIPTOR_BYTES {
            return self.take_large(memory - DESCRIPTOR_BYTES);
        }
        self.take(
            if (bytes..=RECORD_BYTES_MAX).contains(&memory) && Heap::bytes_for(memory) == memory {
                memory
            } else {
                bytes
            },
        )
    }

    #[inline]
    fn take_large(&mut self, capacity: usize) -> Handle {
        let body = allocate_body(capacity);
        let slot = self.take_slot(CLASS_DESCRIPTOR);
        let handle = Handle(slot.0 | LARGE);
        self.set_descriptor(
            handle,
            Descriptor {
                body,
                capacity: capacity as u32,
                is_shared: false,
            },
        );
        self.bytes_large += capacity + DESCRIPTOR_BYTES;
        handle
    }

    /// Whether a record of `bytes` would get the same stride, so that it can overwrite this one.
    #[inline]
    pub(crate) fn fits_exactly(&self, handle: Handle, bytes: usize) -> bool {
        if handle.is_large() {
            return bytes > RECORD_BYTES_MAX
                && large_capacity(bytes) == self.capacity(handle)
                && !self.descriptor(handle).is_shared;
        }
        bytes <= RECORD_BYTES_MAX
            && STRIDES[usize::from(record_class(bytes))] == self.strides[handle.page()]
    }

    /// The size class of a small record's slot.
    #[inline]
    pub(crate) fn class_of(&self, handle: Handle) -> usize {
        usize::from(self.pages[handle.page()].class)
    }

    /// The size class for a record of `bytes`, unless it needs a separate allocation.
    #[inline]
    pub(crate) fn class_for(bytes: usize) -> Option<usize> {
        (bytes <= RECORD_BYTES_MAX).then(|| usize::from(record_class(bytes)))
    }

    /// The writable size of a handle's allocation.
    #[inline]
    pub(crate) fn capacity(&self, handle: Handle) -> usize {
        if handle.is_large() {
            self.descriptor(handle).capacity as usize
        } else {
            usize::from(self.strides[handle.page()])
        }
    }

    /// The total memory of a handle's allocation.
    #[inline]
    pub(crate) fn bytes_of(&self, handle: Handle) -> usize {
        self.capacity(handle)
            + if handle.is_large() {
                DESCRIPTOR_BYTES
            } else {
                0
            }
    }

    /// What [`Heap::bytes_of`] returns for a new record of this length.
    pub(crate) fn bytes_for(bytes: usize) -> usize {
        if bytes <= RECORD_BYTES_MAX {
            STRIDES[usize::from(record_class(bytes))].into()
        } else {
            large_capacity(bytes) + DESCRIPTOR_BYTES
        }
    }

    /// A handle's bytes, up to its capacity. Empty if the body has been freed and only the handle
    /// is reserved.
    #[inline]
    pub(crate) fn bytes(&self, handle: Handle) -> &[u8] {
        let (start, len) = self.extent(handle);
        // SAFETY: `extent` returns memory that this heap owns for as long as the handle is valid.
        // It came from `take_slot` or `alloc`, is accessible, and is only written through
        // `&mut self`. Any bit pattern is a valid `u8`; the kernel zeroes pages, and bodies are
        // written before they are read.
        unsafe { std::slice::from_raw_parts(start, len) }
    }

    /// Like [`Heap::bytes`], for a handle that may no longer be valid. The result is then `None` or
    /// unrelated bytes.
    #[inline]
    pub(crate) fn bytes_if_allocated(&self, handle: Handle) -> Option<&[u8]> {
        let page = self.pages.get(handle.page())?;
        let stride = *self.strides.get(handle.page())?;
        // A freed descriptor has no capacity.
        (stride != 0
            && (handle.slot() as u16) < page.fresh
            && handle.is_large() == (page.class == CLASS_DESCRIPTOR))
            .then(|| self.bytes(handle))
    }

    /// Like [`Heap::bytes`], for writing.
    #[inline(always)]
    pub(crate) fn bytes_mut(&mut self, handle: Handle) -> &mut [u8] {
        if handle.is_large() && self.descriptor(handle).is_shared {
            self.unshare(handle);
        }
        let (start, len) = self.extent(handle);
        // SAFETY: as in `bytes`; `&mut self` makes it the only reference.
        unsafe { std::slice::from_raw_parts_mut(start, len) }
    }

    /// Like [`Heap::bytes_mut`], unless the record has a separate allocation.
    #[inline(always)]
    pub(crate) fn slot_mut(&mut self, handle: Handle) -> Option<&mut [u8]> {
        (!handle.is_large()).then(|| self.bytes_mut(handle))
    }

    /// A record's flags and access bits, for writing. Unlike the rest, they are never shared.
    #[inline]
    pub(crate) fn head_mut(&mut self, handle: Handle) -> &mut [u8] {
        let (start, len) = self.extent(handle);
        // SAFETY: as in `bytes_mut`.
        unsafe { std::slice::from_raw_parts_mut(start, len.min(4)) }
    }

    /// The bytes of two different handles: the first for reading, the second, which is new, for
    /// writing.
    pub(crate) fn bytes_pair(&mut self, source: Handle, target: Handle) -> (&[u8], &mut [u8]) {
        assert!(source != target);
        let (from, from_len) = self.extent(source);
        let (to, to_len) = self.extent(target);
        // SAFETY: as in `bytes`; different live handles never share memory.
        unsafe {
            (
                std::slice::from_raw_parts(from, from_len),
                std::slice::from_raw_parts_mut(to, to_len),
            )
        }
    }

    /// Prefetches a record's cache lines. Reads no memory except the stride table, so the record
    /// may have been freed.
    #[inline(always)]
    pub(crate) fn prefetch(&self, handle: Handle) {
        let Some(&stride) = self.strides.get(handle.page()) else {
            return;
        };
        let start = self
            .slot_address(handle.page(), handle.slot(), stride)
            .cast_const();
        prefetch(start);
        // Covers the header, the key and a short value. The hardware prefetcher streams a longer
        // one. The stride is zero if a freed record's page has been released.
        let covered_bytes = usize::from(stride).min(LINE_BYTES + 1);
        prefetch(start.wrapping_add(covered_bytes).wrapping_sub(1));
    }

    /// Prefetches only a record's header.
    #[inline(always)]
    pub(crate) fn prefetch_head(&self, handle: Handle) {
        if let Some(&stride) = self.strides.get(handle.page()) {
            prefetch(self.slot_address(handle.page(), handle.slot(), stride));
        }
    }

    /// Moves a large record to a new, private allocation, keeping the contents that fit.
    fn copy_body(&mut self, handle: Handle, capacity: usize) {
        let old = self.descriptor(handle);
        let body = allocate_body(capacity);
        // SAFETY: both allocations are at least this long, and the new one overlaps nothing.
        unsafe { body.copy_from_nonoverlapping(old.body, capacity.min(old.capacity as usize)) };
        self.free_body(handle);
        self.set_descriptor(
            handle,
            Descriptor {
                body,
                capacity: capacity as u32,
                is_shared: false,
            },
        );
        self.bytes_large += capacity;
    }

    /// Resizes a large record's allocation to at least `bytes`, keeping the contents that fit. The
    /// handle does not change.
    pub(crate) fn resize_large(&mut self, handle: Handle, bytes: usize) {
        assert!(handle.is_large() && bytes > RECORD_BYTES_MAX);
        let old = self.descriptor(handle);
        let old_capacity = old.capacity as usize;
        let capacity = large_capacity(bytes);
        if old.is_shared {
            return self.copy_body(handle, capacity);
        }
        // SAFETY: the body was allocated with this layout, and the new size is neither zero nor
        // overflows.
        let body = unsafe { realloc(old.body, large_layout(old_capacity), capacity) };
        if body.is_null() {
            handle_alloc_error(large_layout(capacity));
        }
        self.set_descriptor(
            handle,
            Descriptor {
                body,
                capacity: capacity as u32,
                is_shared: false,
            },
        );
        self.bytes_large = self.bytes_large - old_capacity + capacity;
    }

    /// Whether the record has a separate allocation.
    #[inline]
    pub(crate) fn is_large(&self, handle: Handle) -> bool {
        handle.is_large()
    }

    /// Frees a large record's body but keeps the handle reserved. No effect on small ones.
    pub(crate) fn free_body(&mut self, handle: Handle) {
        if !handle.is_large() {
            return;
        }
        let Descriptor {
            body,
            capacity,
            is_shared,
        } = self.descriptor(handle);
        if is_shared {
            self.shared.remove(&body.addr());
        } else if !body.is_null() {
            // SAFETY: the body was allocated with this layout, and nothing refers to it any more.
            unsafe { dealloc(body, large_layout(capacity as usize)) };
        }
        self.bytes_large -= capacity as usize;
        self.set_descriptor(
            handle,
            Descriptor {
                body: std::ptr::null_mut(),
                capacity: 0,
                is_shared: false,
            },
        );
    }

    /// Whether the address space for small records and tables is nearly exhausted; see
    /// [`Arena::is_almost_full`].
    #[inline]
    pub(crate) fn is_almost_full(&self) -> bool {
        self.arena.is_almost_full()
    }

    /// Frees a handle and its memory.
    pub(crate) fn free(&mut self, handle: Handle) {
        if handle.is_large() {
            self.free_body(handle);
            self.bytes_large -= DESCRIPTOR_BYTES;
        } else {
            self.bytes_record -= usize::from(self.strides[handle.page()]);
        }
        self.free_slot(handle.page(), handle.slot());
    }

    /// A block of `lines` cache lines, all zero. A detached block is outside the arena.
    pub(crate) fn take_block(&mut self, lines: usize, is_detached: bool) -> NonNull<u8> {
        self.bytes_block += lines * LINE_BYTES;
        let start = if lines <= BLOCK_LINES_MAX && !is_detached {
            let (page, start) = self
                .blocks
                .take(&mut self.arena, lines)
                .expect(RANGE_USED_UP);
            self.arena
                .base()
                .wrapping_add(page as usize * PAGE_BYTES + start * LINE_BYTES)
        } else {
            self.bytes_block_large += lines * LINE_BYTES;
            // SAFETY: the layout is not empty.
            unsafe { alloc(block_layout(lines)) }
        };
        let Some(start) = NonNull::new(start) else {
            handle_alloc_error(block_layout(lines))
        };
        // SAFETY: the slot or allocation has exactly this many bytes, and nothing else refers to
        // it.
        unsafe { start.write_bytes(0, lines * LINE_BYTES) };
        start
    }

    /// Frees a block.
    ///
    /// # Safety
    /// `start` came from [`Heap::take_block`] with the same `lines`, it counts toward this heap,
    /// and nothing refers to it.
    pub(crate) unsafe fn free_block(&mut self, start: NonNull<u8>, lines: usize) {
        self.bytes_block -= lines * LINE_BYTES;
        if self.arena.contains(start.as_ptr()) {
            let offset = start.as_ptr() as usize - self.arena.base() as usize;
            self.blocks.free(
                &mut self.arena,
                (offset / PAGE_BYTES) as u32,
                offset % PAGE_BYTES / LINE_BYTES,
                lines,
            );
        } else {
            self.bytes_block_large -= lines * LINE_BYTES;
            // SAFETY: guaranteed by the caller.
            unsafe { dealloc(start.as_ptr(), block_layout(lines)) };
        }
    }

    /// The size of record slots and bodies, including slots that are only reserved.
    #[inline]
    pub(crate) fn bytes_records(&self) -> usize {
        self.bytes_record + self.bytes_large
    }

    /// Bytes in blocks of buckets.
    #[inline]
    pub(crate) fn bytes_blocks(&self) -> usize {
        self.bytes_block
    }

    /// Bytes of directories.
    #[inline]
    pub(crate) fn bytes_directories(&self) -> usize {
        self.bytes_directory
    }

    /// Accounts for a change in memory that is allocated outside the heap.
    #[inline]
    pub(crate) fn note_directory(&mut self, bytes_before: usize, bytes: usize) {
        self.bytes_directory = self.bytes_directory + bytes - bytes_before;
    }

    /// Resident memory: allocated and warm pages, separate allocations, and page metadata.
    pub(crate) fn bytes_resident(&self) -> usize {
        let metadata_bytes = self.pages.capacity() * size_of::<Page>()
            + self.strides.capacity() * size_of::<u16>()
            + self.blocks.bytes();
        self.arena.bytes_resident()
            + self.bytes_large
            + self.bytes_block_large
            + self.bytes_pool_slack
            + self.bytes_directory
            + metadata_bytes
    }

    /// Asserts that the pages, their free lists and the totals agree.
    ///
    /// # Panics
    /// If they do not.
    pub(crate) fn check(&self) {
        let mut bytes = 0;
        let mut pages_used = self.blocks.page_count();
        for (index, page) in self
            .pages
            .iter()
            .enumerate()
            .filter(|(index, _)| self.strides[*index] != 0)
        {
            assert_eq!(self.strides[index], STRIDES[usize::from(page.class)]);
            assert_eq!(self.slots_used(index).len(), usize::from(page.used));
            bytes += usize::from(page.used) * usize::from(self.strides[index]);
            pages_used += 1;
        }
        for (class, &first) in self.open.iter().enumerate() {
            let mut index = first;
            let mut previous = NONE;
            while index != NONE {
                let page = self.pages[index as usize];
                assert!(
                    usize::from(page.class) == class
                        && page.previous == previous
                        && page.used < slots_per_page(page.class)
                );
                previous = index;
                index = page.next;
            }
        }
        assert_eq!(pages_used, self.arena.pages_used());
        assert!(
            bytes <= self.bytes_record + self.bytes_large,
            "{bytes} bytes of slots are in use"
        );
        assert_eq!(
            self.blocks.lines_taken() * LINE_BYTES,
            self.bytes_block - self.bytes_block_large
        );
    }

    #[inline]
    fn slot_address(&self, page: usize, slot: usize, stride: u16) -> *mut u8 {
        // Within the reserved range for every handle of this heap. The address is only computed
        // here, not dereferenced.
        self.arena
            .base()
            .wrapping_add(page * PAGE_BYTES + slot * usize::from(stride))
    }

    #[inline(always)]
    fn extent(&self, handle: Handle) -> (*mut u8, usize) {
        if handle.is_large() {
            let Descriptor { body, capacity, .. } = self.descriptor(handle);
            return (
                if body.is_null() {
                    NonNull::dangling().as_ptr()
                } else {
                    body
                },
                capacity as usize,
            );
        }
        debug_assert!(
            (handle.slot() as u16) < self.pages[handle.page()].fresh,
            "the handle was never allocated"
        );
        let stride = self.strides[handle.page()];
        (
            self.slot_address(handle.page(), handle.slot(), stride),
            usize::from(stride),
        )
    }

    #[inline]
    fn descriptor(&self, handle: Handle) -> Descriptor {
        debug_assert!(handle.is_large() && self.pages[handle.page()].class == CLASS_DESCRIPTOR);
        let start = self.slot_address(handle.page(), handle.slot(), DESCRIPTOR_BYTES as u16);
        // SAFETY: a large handle's slot holds a descriptor since `take`; the slot is long enough.
        unsafe { start.cast::<Descriptor>().read_unaligned() }
    }

    fn set_descriptor(&mut self, handle: Handle, descriptor: Descriptor) {
        let start = self.slot_address(handle.page(), handle.slot(), DESCRIPTOR_BYTES as u16);
        // SAFETY: the slot belongs to this handle and is long enough.
        unsafe { start.cast::<Descriptor>().write_unaligned(descriptor) }
    }

    fn take_slot(&mut self, class: u8) -> Handle {
        let index = match self.open[usize::from(class)] {
            NONE => self.open_page(class),
            page => page,
        };
        self.take_slot_in(index, class)
    }

    /// The page must belong to `class` and have a free slot.
    #[inline]
    fn take_slot_in(&mut self, index: u32, class: u8) -> Handle {
        let stride = STRIDES[usize::from(class)];
        let page = &mut self.pages[index as usize];
        let slot = if page.free == SLOT_NONE {
            page.fresh += 1;
            page.fresh - 1
        } else {
            let slot = page.free;
            let start = self.arena.base().wrapping_add(
                index as usize * PAGE_BYTES + usize::from(slot) * usize::from(stride),
            );
            // SAFETY: a slot in the free list holds the next one's index in its first two bytes;
            // see `free_slot`.
            page.free = unsafe { start.cast::<u16>().read_unaligned() };
            slot
        };
        page.used += 1;
        if page.free == SLOT_NONE && page.fresh == slots_per_page(class) {
            self.unlink(index);
        }
        Handle(NonZeroU32::new(index << SLOT_BITS | u32::from(slot)).expect("page 0 is never used"))
    }

    fn free_slot(&mut self, index: usize, slot: usize) {
        let stride = self.strides[index];
        let start = self.slot_address(index, slot, stride);
        let page = &mut self.pages[index];
        debug_assert!(page.used > 0 && (slot as u16) < page.fresh);
        let was_full = page.free == SLOT_NONE && page.fresh == slots_per_page(page.class);
        // SAFETY: the slot is in this page, is at least 16 bytes long, and has just been released
        // by its owner.
        unsafe { start.cast::<u16>().write_unaligned(page.free) };
        page.free = slot as u16;
        page.used -= 1;
        let emptied = page.used == 0;
        if was_full {
            self.link(index as u32);
        }
        if emptied {
            self.unlink(index as u32);
            self.strides[index] = 0;
            self.arena.free(index as u32);
        }
    }

    /// The allocated slots of a page.
    fn slots_used(&self, index: usize) -> Vec<u16> {
        let Page {
            mut free, fresh, ..
        } = self.pages[index];
        let mut is_free = vec![false; usize::from(fresh)];
        while free != SLOT_NONE {
            is_free[usize::from(free)] = true;
            // SAFETY: as in `take_slot`.
            free = unsafe {
                self.slot_address(index, usize::from(free), self.strides[index])
                    .cast::<u16>()
                    .read_unaligned()
            };
        }
        (0..fresh)
            .filter(|&slot| !is_free[usize::from(slot)])
            .collect()
    }

    fn open_page(&mut self, class: u8) -> u32 {
        let index = self.arena.take().expect(RANGE_USED_UP);
        let blank = Page {
            previous: NONE,
            next: NONE,
            free: SLOT_NONE,
            fresh: 0,
            used: 0,
            class,
        };
        if self.pages.len() <= index as usize {
            self.pages.resize(index as usize + 1, blank);
            self.strides.resize(index as usize + 1, 0);
        }
        self.pages[index as usize] = blank;
        self.strides[index as usize] = STRIDES[usize::from(class)];
        self.link(index);
        index
    }

    fn link(&mut self, index: u32) {
        let class = usize::from(self.pages[index as usize].class);
        let next = self.open[class];
        self.pages[index as usize].previous = NONE;
        self.pages[index as usize].next = next;
        if next != NONE {
            self.pages[next as usize].previous = index;
        }
        self.open[class] = index;
    }

    fn unlink(&mut self, index: u32) {
        let Page {
            previous,
            next,
            class,
            ..
        } = self.pages[index as usize];
        if next != NONE {
            self.pages[next as usize].previous = previous;
        }
        if previous == NONE {
            self.open[usize::from(class)] = next;
        } else {
            self.pages[previous as usize].next = next;
        }
    }
}

impl Drop for Heap {
    fn drop(&mut self) {
        // Bodies of large records are the only memory outside the arena, and the descriptor pages
        // list them all.
        for index in 0..self.pages.len() {
            if self.pages[index].class == CLASS_DESCRIPTOR && self.strides[index] != 0 {
                for slot in self.slots_used(index) {
                    let bits = LARGE | (index as u32) << SLOT_BITS | u32::from(slot);
                    self.free_body(Handle(NonZeroU32::new(bits).expect("the large bit is set")));
                }
            }
        }
    }
}

/// Prefetches one cache line. Any address is safe.
#[inline(always)]
pub(crate) fn prefetch(address: *const u8) {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    // SAFETY: a prefetch never faults and has no effect but on caches; SSE is part of every x86-64.
    unsafe {
        std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T0 }>(address.cast());
    }
    #[cfg(not(all(target_arch = "x86_64", not(miri))))]
    let _ = address;
}

/// Rounds up in steps of a quarter of a power of two, as the global allocator does anyway, and to
/// whole OS pages above 128 KiB.
fn large_capacity(bytes: usize) -> usize {
    let step = if bytes > 128 << 10 {
        4096
    } else {
        (bytes.next_power_of_two() / 8).max(16)
    };
    bytes.div_ceil(step) * step
}

fn allocate_body(capacity: usize) -> *mut u8 {
    assert!(capacity > 0);
    // SAFETY: the layout is not empty.
    let body = unsafe { alloc(large_layout(capacity)) };
    if body.is_null() {
        handle_alloc_error(large_layout(capacity));
    }
    body
}

fn large_layout(capacity: usize) -> Layout {
    Layout::from_size_align(capacity, 1).expect("a record is shorter than 4 GiB")
}

pub(super) fn block_layout(lines: usize) -> Layout {
    Layout::from_size_align(lines * LINE_BYTES, LINE_BYTES)
        .expect("a block is shorter than the address space")
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn fill(heap: &mut Heap, handle: Handle, tag: u8) {
        heap.bytes_mut(handle).fill(tag);
    }

    proptest! {
        /// For any sequence of allocations and frees, records never overlap and nothing leaks.
        #[test]
        fn records_keep_their_bytes(
            steps in prop::collection::vec(
                (
                    0..10u8,
                    prop_oneof![4 => 0..200usize, 1 => 0..5000usize, 1 => 0..200_000usize],
                    any::<u16>(),
                ),
                1..400,
            )
        ) {
            let mut heap = Heap::new();
            let mut live: BTreeMap<u32, u8> = BTreeMap::new();
            for (index, (rng, bytes, pick)) in steps.into_iter().enumerate() {
                let picked = live
                    .keys()
                    .nth(usize::from(pick) % live.len().max(1))
                    .and_then(|bits| Handle::from_bits(*bits));
                match (rng, picked) {
                    (0..=5, _) | (_, None) => {
                        let handle = heap.take(bytes);
                        prop_assert!(
                            heap.capacity(handle) >= bytes && heap.fits_exactly(handle, bytes)
                        );
                        fill(&mut heap, handle, index as u8);
                        prop_assert!(
                            live.insert(handle.bits(), index as u8).is_none(),
                            "allocated twice"
                        );
                    }
                    (6, Some(handle)) if heap.is_large(handle) => {
                        let retained = heap.capacity(handle).min(bytes);
                        heap.resize_large(handle, bytes.max(RECORD_BYTES_MAX + 1));
                        prop_assert!(
                            heap.bytes(handle)[..retained]
                                .iter()
                                .all(|byte| *byte == live[&handle.bits()])
                        );
                        let tag = live[&handle.bits()];
                        fill(&mut heap, handle, tag);
                    }
                    (_, Some(handle)) => {
                        live.remove(&handle.bits());
                        heap.free(handle);
                    }
                }
            }
            heap.check();
            for (&bits, &tag) in &live {
                prop_assert!(
                    heap.bytes(Handle::from_bits(bits).unwrap())
                        .iter()
                        .all(|byte| *byte == tag)
                );
            }
            for &bits in live.keys() {
                heap.free(Handle::from_bits(bits).unwrap());
            }
            heap.check();
            prop_assert_eq!(heap.bytes_records(), 0);
        }
    }

    #[test]
    fn freed_memory_is_released() {
        let mut heap = Heap::new();
        let handles: Vec<Handle> = (0..500_000).map(|_| heap.take(38)).collect();
        let full = heap.bytes_resident();
        assert!(full < 500_000 * 39, "{full}");
        handles.into_iter().for_each(|handle| heap.free(handle));
        assert!(
            heap.bytes_resident() < full / 8,
            "{} of {full}",
            heap.bytes_resident()
        );
        heap.check();
    }
}
