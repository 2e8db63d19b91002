//! A reserved address range, allocated in 64 KiB pages. A shard has one arena for records and
//! tables, and one for its timer wheel.
//!
//! The range never moves, so a page's address is computed from its number. A limited number of
//! freed pages stay resident; the rest are returned to the operating system immediately. Page 0 is
//! never allocated, so that zero can mean "no handle".
//!
//! Releasing part of a huge page splits it into small pages, which would persist for the life of
//! the process. When a huge-page-sized region (a `Step`) becomes empty, it is therefore released
//! again as a whole, so that its next use gets a huge page.
//!
//! The unused rest of a huge page and prefaulted pages are resident without counting as used, in
//! every shard. [`Arena::fit_to_limit`] keeps them in proportion to the memory limit.

mod prefault;
mod slab;

pub use prefault::Prefaulter;
use prefault::STEP_PAGES;
pub(crate) use slab::{Slab, Unit};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ptr::NonNull;

/// The page size: large enough that little is wasted after the last slot, small enough that pages
/// regularly become empty.
pub(crate) const PAGE_BYTES: usize = 1 << 16;

/// The minimum number of free pages kept resident, so that oscillating usage does not fault
/// repeatedly.
const WARM_PAGES_MIN: usize = 32;

/// How far prefaulting runs ahead of a growing arena. A million 100-byte inserts per second use a
/// huge page in 20 ms, so one covers a host that needs 20 ms per page, and the second is a margin.
const PREFAULT_PAGES_MAX: u32 = 2 * STEP_PAGES;

/// With a smaller share of the limit, a partly used huge page could add more than an eighth to it.
const HUGE_PAGES_SHARE_BYTES_MIN: usize = 16 << 20;

/// Fragmentation makes an arena grow in a full cache too. Prefaulting allows for this fraction of
/// the share.
const FRAGMENTATION_DIVISOR: usize = 64;

/// The kernel page size that backs an arena.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PageSize {
    /// 4 KiB, for sequential access or small arenas.
    Small,
    /// 2 MiB, where available. Records are accessed randomly, and with small pages the page-table
    /// walk takes half of a lookup.
    Huge,
}

/// A page allocator over one reserved address range.
pub(crate) struct Arena {
    base: NonNull<u8>,
    /// Capacity in pages.
    reserved: u32,
    /// Number of accessible pages. Covers the whole range if the kernel allows it, and otherwise
    /// grows by one huge page at a time.
    open: u32,
    /// First page that has never been allocated.
    fresh: u32,
    /// Free, resident pages. Both free lists yield the lowest page first, which concentrates data
    /// in few huge pages.
    warm: BinaryHeap<Reverse<u32>>,
    /// Free pages that were returned to the operating system.
    cold: BinaryHeap<Reverse<u32>>,
    /// State of each huge-page region used so far.
    steps: Vec<Step>,
    size: PageSize,
    prefaulter: Prefaulter,
    /// The first page that the memory limit will not let this arena reach.
    prefault_end: u32,
}

/// A region of the arena the size of one huge page.
#[derive(Clone, Copy, Default)]
struct Step {
    /// Number of allocated pages.
    used: u32,
    /// Whether a page was released individually, which splits the huge page.
    is_split: bool,
}

// SAFETY: this value owns the range exclusively, and the range is not tied to the thread that
// reserved it.
unsafe impl Send for Arena {}

impl Arena {
    /// Reserves address space for `pages_max` pages, or fewer if the process's limits require it.
    ///
    /// # Panics
    /// If not even 64 MiB can be reserved, since a shard cannot run without that.
    pub(crate) fn reserve(pages_max: u32, size: PageSize) -> Arena {
        let mut pages = pages_max;
        loop {
            // Making the range accessible step by step costs 0.25 ms per step on some machines, so
            // it is the fallback.
            for opened in [true, false] {
                if let Some(base) = sys::reserve(pages as usize * PAGE_BYTES, opened, size) {
                    let open = if opened { pages } else { 0 };
                    let prefaulter = Prefaulter::new(base.as_ptr(), pages);
                    let warm = BinaryHeap::new();
                    let cold = BinaryHeap::new();
                    return Arena {
                        base,
                        reserved: pages,
                        open,
                        fresh: 1,
                        warm,
                        cold,
                        steps: Vec::new(),
                        size,
                        prefaulter,
                        prefault_end: pages,
                    };
                }
            }
            assert!(
                pages > 1024,
                "cannot reserve 64 MiB of addresses for a shard; see `ulimit -v`"
            );
            pages /= 2;
        }
    }

    /// The address of page 0. Never changes.
    #[inline]
    pub(crate) fn base(&self) -> *mut u8 {
        self.base.as_ptr()
    }

    /// Whether an address is in the reserved range.
    pub(crate) fn contains(&self, address: *const u8) -> bool {
        address.addr().wrapping_sub(self.base().addr()) < self.reserved as usize * PAGE_BYTES
    }

    /// The prefaulter of this range.
    pub(crate) fn prefaulter(&self) -> Prefaulter {
        self.prefaulter.clone()
    }

    /// Chooses the page size by the arena's share of the memory limit, and prefaults only the huge
    /// pages that its share of the free memory reaches. Neither share limits allocation.
    pub(crate) fn fit_to_limit(&mut self, share_bytes: usize, free_share_bytes: usize) {
        let size = if share_bytes < HUGE_PAGES_SHARE_BYTES_MIN {
            PageSize::Small
        } else {
            PageSize::Huge
        };
        if size != self.size {
            self.size = size;
            sys::set_page_size(self.base(), self.reserved as usize * PAGE_BYTES, size);
        }
        self.prefault_end = match size {
            // Small pages fault in without a pause.
            PageSize::Small => 0,
            PageSize::Huge => {
                let growth_bytes = free_share_bytes.max(share_bytes / FRAGMENTATION_DIVISOR);
                let end = 1 + self.pages_used() + growth_bytes / PAGE_BYTES;
                end.min(self.reserved as usize) as u32
            }
        };
        self.request_prefault();
    }

    /// Tells the prefaulter which huge pages are in use, and which will be needed soon.
    fn request_prefault(&self) {
        // An arena that has grown little may never fill its first huge page.
        let pages_ahead = self.fresh.min(PREFAULT_PAGES_MAX);
        let end = (self.fresh + pages_ahead).min(self.prefault_end);
        self.prefaulter
            .request(self.fresh.div_ceil(STEP_PAGES), end.div_ceil(STEP_PAGES));
    }

    /// Allocates a page with arbitrary contents, or returns `None` if the range is exhausted.
    pub(crate) fn take(&mut self) -> Option<u32> {
        let reused = self
            .warm
            .pop()
            .or_else(|| self.cold.pop())
            .map(|Reverse(page)| page);
        let page = reused.or_else(|| self.take_fresh())?;
        let step = (page / STEP_PAGES) as usize;
        if step == self.steps.len() {
            self.steps.push(Step::default());
        }
        self.steps[step].used += 1;
        Some(page)
    }

    /// Allocates a page that has never been used.
    fn take_fresh(&mut self) -> Option<u32> {
        if self.fresh == self.reserved {
            return None;
        }
        if self.fresh >= self.open {
            let pages = STEP_PAGES.min(self.reserved - self.open);
            // SAFETY: `open..open + pages` lies within the reserved range, because
            // `open < reserved`.
            let opened = unsafe {
                sys::open(
                    self.base().add(self.open as usize * PAGE_BYTES),
                    pages as usize * PAGE_BYTES,
                )
            };
            if !opened {
                return None;
            }
            self.open += pages;
        }
        self.fresh += 1;
        self.request_prefault();
        Some(self.fresh - 1)
    }

    /// Frees an empty page from [`Arena::take`].
    pub(crate) fn free(&mut self, page: u32) {
        debug_assert!(page > 0 && page < self.fresh);
        let step = page / STEP_PAGES;
        self.steps[step as usize].used -= 1;
        if self.warm.len() < WARM_PAGES_MIN.max(self.pages_used() / 256) {
            self.warm.push(Reverse(page));
        } else {
            self.discard(page);
        }
        self.release_region_if_empty(step);
    }

    /// Returns a bounded number of warm pages to the operating system. Returns the free page that
    /// [`Arena::take`] yields next, which is the lowest once no warm page is left.
    pub(crate) fn release_warm(&mut self) -> Option<u32> {
        for _ in 0..WARM_PAGES_MIN {
            let Some(Reverse(page)) = self.warm.pop() else {
                break;
            };
            self.discard(page);
            self.release_region_if_empty(page / STEP_PAGES);
        }
        self.warm.peek().or(self.cold.peek()).map(|page| page.0)
    }

    /// A page number below which all pages in use would fit, if they now span an eighth more huge
    /// pages than that.
    pub(crate) fn compaction_frontier(&self) -> Option<u32> {
        let needed = self.pages_used().div_ceil(STEP_PAGES as usize) + 1;
        let spanned = self.steps.iter().filter(|step| step.used > 0).count();
        (spanned > needed + needed / 8).then_some(needed as u32 * STEP_PAGES)
    }

    fn discard(&mut self, page: u32) {
        // SAFETY: the page is accessible and free, so nothing refers to its bytes.
        unsafe { sys::discard(self.base().add(page as usize * PAGE_BYTES), PAGE_BYTES) };
        self.cold.push(Reverse(page));
        self.steps[(page / STEP_PAGES) as usize].is_split = true;
    }

    fn release_region_if_empty(&mut self, step: u32) {
        let Step { used, is_split } = self.steps[step as usize];
        if used == 0 && is_split && (step + 1) * STEP_PAGES <= self.fresh {
            self.release_region(step);
        }
    }

    /// Releases a fully empty huge-page region as a whole. Since Linux 6.14 this also frees its
    /// small-page table, which would otherwise prevent a huge page. Takes about 2 us per 32 emptied
    /// pages.
    fn release_region(&mut self, step: u32) {
        let start = (step * STEP_PAGES) as usize * PAGE_BYTES;
        // SAFETY: every page of the region has been allocated before and is now free, so nothing
        // refers to its bytes or prefaults them.
        unsafe { sys::discard(self.base().add(start), STEP_PAGES as usize * PAGE_BYTES) };
        let cold = &mut self.cold;
        self.warm.retain(|page| {
            let stays = page.0 / STEP_PAGES != step;
            if !stays {
                cold.push(*page);
            }
            stays
        });
        self.steps[step as usize].is_split = false;
    }

    /// The number of allocated pages.
    pub(crate) fn pages_used(&self) -> usize {
        self.fresh as usize - 1 - self.warm.len() - self.cold.len()
    }

    /// Whether less than a sixteenth of the range, or 64 MiB, is free. Nothing may grow then,
    /// regardless of the budget. The remainder is reserved for the running command, table splits
    /// and slots of other sizes.
    #[inline]
    pub(crate) fn is_almost_full(&self) -> bool {
        const PAGES_SPARE: usize = 1024;
        let left = self.reserved as usize - self.fresh as usize + self.warm.len() + self.cold.len();
        left < PAGES_SPARE.min(self.reserved as usize / 16)
    }

    /// The size of allocated and warm pages. Excludes pages that are only prefaulted.
    pub(crate) fn bytes_resident(&self) -> usize {
        (self.fresh as usize - 1 - self.cold.len()) * PAGE_BYTES
    }
}

impl Drop for Arena {
    fn drop(&mut self) {
        self.prefaulter.end();
        // SAFETY: the range was reserved with this length, and nothing borrowed from it can outlive
        // its owner.
        unsafe { sys::release(self.base, self.reserved as usize * PAGE_BYTES) }
    }
}

/// Prefaults part of a range without changing its bytes, so other threads may use it meanwhile.
/// Returns whether the kernel supports this (Linux 5.14). Running out of memory is not reported; it
/// surfaces on the first write.
pub(super) fn populate(start: *mut u8, bytes: usize) -> bool {
    sys::populate(start, bytes)
}

/// System calls on address ranges.
#[cfg(not(miri))]
mod sys {
    use super::PageSize;
    use std::io;
    use std::ptr::NonNull;

    const ALIGN_BYTES: usize = 2 << 20;

    /// Reserves addresses aligned to a huge page. Memory is allocated on first touch. Under strict
    /// overcommit accounting, only a range that is not `opened` can be reserved.
    pub(super) fn reserve(bytes: usize, opened: bool, size: PageSize) -> Option<NonNull<u8>> {
        let whole = bytes + ALIGN_BYTES;
        let protection = if opened {
            libc::PROT_READ | libc::PROT_WRITE
        } else {
            libc::PROT_NONE
        };
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
        // SAFETY: a new anonymous mapping at a kernel-chosen address overlaps no existing memory.
        let start = unsafe { libc::mmap(std::ptr::null_mut(), whole, protection, flags, -1, 0) };
        if start == libc::MAP_FAILED {
            return None;
        }
        let start = start.cast::<u8>();
        let before = start.align_offset(ALIGN_BYTES);
        let after = ALIGN_BYTES - before;
        set_page_size(start.wrapping_add(before), bytes, size);
        // SAFETY: both unmapped pieces lie in the new mapping, outside the aligned part, and
        // nothing refers to them.
        unsafe {
            if before > 0 {
                libc::munmap(start.cast(), before);
            }
            if after > 0 {
                libc::munmap(start.add(before + bytes).cast(), after);
            }
            NonNull::new(start.add(before))
        }
    }

    /// Chooses the size of a range's future pages. If that fails, the kernel's default applies.
    pub(super) fn set_page_size(start: *mut u8, bytes: usize, size: PageSize) {
        let advice = match size {
            PageSize::Huge => libc::MADV_HUGEPAGE,
            PageSize::Small => libc::MADV_NOHUGEPAGE,
        };
        // SAFETY: this advice changes no byte.
        unsafe { libc::madvise(start.cast(), bytes, advice) };
    }

    /// Makes part of a reserved range accessible. Returns whether that succeeded.
    ///
    /// # Safety
    /// The part lies within one reserved range.
    pub(super) unsafe fn open(start: *mut u8, bytes: usize) -> bool {
        // SAFETY: guaranteed by the caller; changing the protection of an unused part affects
        // nothing else.
        unsafe { libc::mprotect(start.cast(), bytes, libc::PROT_READ | libc::PROT_WRITE) == 0 }
    }

    /// See [`super::populate`].
    pub(super) fn populate(start: *mut u8, bytes: usize) -> bool {
        // SAFETY: this advice changes no readable byte, and fails if the part is unmapped or
        // inaccessible.
        let result = unsafe { libc::madvise(start.cast(), bytes, libc::MADV_POPULATE_WRITE) };
        result == 0 || io::Error::last_os_error().raw_os_error() != Some(libc::EINVAL)
    }

    /// Makes the kernel take a range's future pages from a NUMA node, or from the nearest other one
    /// while that is full.
    pub(super) fn prefer_node(start: *mut u8, bytes: usize, node: usize) -> io::Result<()> {
        const WORD_BITS: usize = libc::c_ulong::BITS as usize;
        let mut nodes: Vec<libc::c_ulong> = vec![0; node / WORD_BITS + 1];
        nodes[node / WORD_BITS] = 1 << (node % WORD_BITS);
        // `mbind` reads only the first `maxnode - 1` bits of the mask.
        let node_bits = nodes.len() * WORD_BITS + 1;
        // SAFETY: the kernel only reads `nodes`, within its length. Without flags, the call neither
        // changes nor moves any page.
        let result = unsafe {
            libc::syscall(
                libc::SYS_mbind,
                start,
                bytes,
                libc::c_long::from(libc::MPOL_PREFERRED),
                nodes.as_ptr(),
                node_bits,
                0usize,
            )
        };
        if result == 0 {
            Ok(())
        } else {
            Err(io::Error::last_os_error())
        }
    }

    /// Releases memory but keeps the addresses, which then read as zero.
    ///
    /// # Safety
    /// There must be no references into the part.
    pub(super) unsafe fn discard(start: *mut u8, bytes: usize) {
        // SAFETY: guaranteed by the caller. On failure the memory stays allocated, which is safe.
        unsafe { libc::madvise(start.cast(), bytes, libc::MADV_DONTNEED) };
    }

    /// Ends a reservation.
    ///
    /// # Safety
    /// `base` and `bytes` must describe one reservation, with no references into it.
    pub(super) unsafe fn release(base: NonNull<u8>, bytes: usize) {
        // SAFETY: guaranteed by the caller.
        unsafe { libc::munmap(base.as_ptr().cast(), bytes) };
    }
}

/// The same interface on the global allocator, so that Miri can check every access.
#[cfg(miri)]
mod sys {
    use super::PageSize;
    use std::alloc::{Layout, alloc, dealloc};
    use std::ptr::NonNull;

    fn layout(bytes: usize) -> Layout {
        Layout::from_size_align(bytes, 1 << 16).expect("a power of two")
    }

    pub(super) fn reserve(bytes: usize, _opened: bool, _size: PageSize) -> Option<NonNull<u8>> {
        if bytes > 64 << 20 {
            return None;
        }
        // SAFETY: the size is not zero.
        NonNull::new(unsafe { alloc(layout(bytes)) })
    }

    pub(super) fn set_page_size(_start: *mut u8, _bytes: usize, _size: PageSize) {}

    pub(super) unsafe fn open(_start: *mut u8, _bytes: usize) -> bool {
        true
    }

    pub(super) fn populate(_start: *mut u8, _bytes: usize) -> bool {
        false
    }

    pub(super) fn prefer_node(_start: *mut u8, _bytes: usize, _node: usize) -> std::io::Result<()> {
        Err(std::io::ErrorKind::Unsupported.into())
    }

    pub(super) unsafe fn discard(_start: *mut u8, _bytes: usize) {}

    pub(super) unsafe fn release(base: NonNull<u8>, bytes: usize) {
        // SAFETY: allocated with the same layout.
        unsafe { dealloc(base.as_ptr(), layout(bytes)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    #[test]
    fn used_pages_survive_release_of_neighbours() {
        let mut arena = Arena::reserve(1 << 10, PageSize::Huge);
        let mut rng = Rng::new(1);
        let mut taken: Vec<u32> = Vec::new();
        let word = |arena: &Arena, page: u32| {
            arena
                .base()
                .wrapping_add(page as usize * PAGE_BYTES)
                .cast::<u32>()
        };
        for round in 0..40 {
            // Alternate between full and almost empty, so that whole regions are released
            // repeatedly.
            let wanted = if round % 2 == 0 { 300 } else { rng.below(5) };
            while taken.len() < wanted {
                let page = arena.take().expect("the arena is not full");
                // SAFETY: the test owns the page, and its first word is page-aligned.
                unsafe { word(&arena, page).write(page) };
                taken.push(page);
            }
            while taken.len() > wanted {
                arena.free(taken.swap_remove(rng.below(taken.len())));
            }
            // SAFETY: as above.
            let is_intact = |page| unsafe { word(&arena, page).read() } == page;
            assert!(
                taken.iter().copied().all(is_intact),
                "a page in use was released or reallocated"
            );
            assert_eq!(arena.pages_used(), taken.len());
            assert_eq!(
                arena
                    .steps
                    .iter()
                    .map(|step| step.used as usize)
                    .sum::<usize>(),
                taken.len()
            );
        }
        taken.drain(..).for_each(|page| arena.free(page));
        assert!(
            arena.steps.iter().rev().skip(1).all(|step| !step.is_split),
            "an empty region is not split"
        );
    }

    #[test]
    fn almost_full_leaves_a_reserve() {
        let mut arena = Arena::reserve(2048, PageSize::Huge);
        let mut taken = Vec::new();
        while !arena.is_almost_full() {
            taken.push(arena.take().expect("not full yet"));
        }
        assert!(taken.len() > 1800, "{}", taken.len());
        assert!(
            (0..100).all(|_| arena.take().is_some()),
            "the reserve serves the running command"
        );
        taken.drain(..200).for_each(|page| arena.free(page));
        assert!(!arena.is_almost_full(), "freed pages count as available");
    }
}
