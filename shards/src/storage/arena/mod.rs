//! A reserved address range, allocated in 64 KiB pages. A shard has one arena for records and tables, and one for its timer wheel.
//!
//! The range never moves, so a page's address is computed from its number. A limited number of freed pages stay resident; the rest are
//! returned to the operating system immediately. Page 0 is never allocated, so that zero can mean "no handle".
//!
//! Releasing part of a huge page splits it into small pages, which would persist for the life of the process. When a huge-page-sized
//! region (a `Step`) becomes empty, it is therefore released again as a whole, so that its next use gets a huge page.

mod prefault;
mod slab;

pub use prefault::Prefaulter;
use prefault::STEP_PAGES;
pub(crate) use slab::{Slab, Unit};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ptr::NonNull;

/// One page: large enough that the longest tail no stride divides is small, small enough to empty now and then.
pub(crate) const PAGE_BYTES: usize = 1 << 16;

/// Empty pages kept warm at least, so that a set that breathes does not fault all the time.
const WARM_PAGES_MIN: usize = 32;

/// The kernel page size that backs an arena.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PageSize {
    /// 4 KiB, for sequential access or small arenas.
    Small,
    /// 2 MiB, where available. Records are accessed randomly, and with small pages the page-table walk takes half of a lookup.
    Huge,
}

/// A page allocator over one reserved address range.
pub(crate) struct Arena {
    base: NonNull<u8>,
    /// Capacity in pages.
    reserved: u32,
    /// Number of accessible pages. Covers the whole range if the kernel allows it, and otherwise grows by one huge page at a time.
    open: u32,
    /// First page that has never been allocated.
    fresh: u32,
    /// Free, resident pages. Both free lists yield the lowest page first, which concentrates data in few huge pages.
    warm: BinaryHeap<Reverse<u32>>,
    /// Free pages that were returned to the operating system.
    cold: BinaryHeap<Reverse<u32>>,
    /// State of each huge-page region used so far.
    steps: Vec<Step>,
    ground: Prefaulter,
}

/// A region of the arena the size of one huge page.
#[derive(Clone, Copy, Default)]
struct Step {
    /// Number of allocated pages.
    used: u32,
    /// Whether a page was released individually, which splits the huge page.
    is_split: bool,
}

// SAFETY: the range belongs to this value alone; nothing about it is tied to the thread that reserved it.
unsafe impl Send for Arena {}

impl Arena {
    /// Reserves addresses for at most `pages_max` pages; fewer where the process may not have so many.
    ///
    /// # Panics
    /// If not even 64 MiB of addresses can be had: there is nothing a shard could do then.
    pub(crate) fn reserve(pages_max: u32, size: PageSize) -> Arena {
        let mut pages = pages_max;
        loop {
            // Opening step by step costs a quarter of a millisecond a step on some machines, so it is the second choice.
            for opened in [true, false] {
                if let Some(base) = machine::reserve(pages as usize * PAGE_BYTES, opened, size) {
                    let open = if opened { pages } else { 0 };
                    let ground = Prefaulter::new(base.as_ptr(), pages);
                    let (warm, cold) = (BinaryHeap::new(), BinaryHeap::new());
                    return Arena { base, reserved: pages, open, fresh: 1, warm, cold, steps: Vec::new(), ground };
                }
            }
            assert!(pages > 1024, "cannot reserve 64 MiB of addresses for a shard; see `ulimit -v`");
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

    /// Where this range is prepared ahead of need.
    pub(crate) fn ground(&self) -> Prefaulter {
        self.ground.clone()
    }

    /// An empty page, `None` when the range is used up. Its bytes are whatever they were.
    pub(crate) fn take(&mut self) -> Option<u32> {
        let given_back = self.warm.pop().or_else(|| self.cold.pop()).map(|Reverse(page)| page);
        let page = given_back.or_else(|| self.take_fresh())?;
        let step = (page / STEP_PAGES) as usize;
        if step == self.steps.len() {
            self.steps.push(Step::default());
        }
        self.steps[step].used += 1;
        Some(page)
    }

    /// A page that was never handed out.
    fn take_fresh(&mut self) -> Option<u32> {
        if self.fresh == self.reserved {
            return None;
        }
        if self.fresh >= self.open {
            let pages = STEP_PAGES.min(self.reserved - self.open);
            // SAFETY: `open..open + pages` lies within the reserved range, because `open < reserved`.
            let opened = unsafe { machine::open(self.base().add(self.open as usize * PAGE_BYTES), pages as usize * PAGE_BYTES) };
            if !opened {
                return None;
            }
            self.open += pages;
        }
        self.fresh += 1;
        let page = self.fresh - 1;
        if page == 1 || page.is_multiple_of(STEP_PAGES) {
            self.ground.begin(page / STEP_PAGES);
        }
        Some(page)
    }

    /// Takes back an empty page that [`Arena::take`] gave.
    pub(crate) fn give(&mut self, page: u32) {
        debug_assert!(page > 0 && page < self.fresh);
        let step = page / STEP_PAGES;
        self.steps[step as usize].used -= 1;
        if self.warm.len() < WARM_PAGES_MIN.max(self.pages_used() / 256) {
            self.warm.push(Reverse(page));
        } else {
            self.discard(page);
        }
        self.mend_if_empty(step);
    }

    /// Returns a bounded number of warm pages to the operating system. Returns the free page that [`Arena::take`] yields next, which
    /// is the lowest once no warm page is left.
    pub(crate) fn release_warm(&mut self) -> Option<u32> {
        for _ in 0..WARM_PAGES_MIN {
            let Some(Reverse(page)) = self.warm.pop() else { break };
            self.discard(page);
            self.mend_if_empty(page / STEP_PAGES);
        }
        self.warm.peek().or(self.cold.peek()).map(|page| page.0)
    }

    /// A page number below which all pages in use would fit, if they now span an eighth more huge pages than that.
    pub(crate) fn compaction_frontier(&self) -> Option<u32> {
        let needed = self.pages_used().div_ceil(STEP_PAGES as usize) + 1;
        let spanned = self.steps.iter().filter(|step| step.used > 0).count();
        (spanned > needed + needed / 8).then_some(needed as u32 * STEP_PAGES)
    }

    fn discard(&mut self, page: u32) {
        // SAFETY: the page is accessible and free, so nothing refers to its bytes.
        unsafe { machine::discard(self.base().add(page as usize * PAGE_BYTES), PAGE_BYTES) };
        self.cold.push(Reverse(page));
        self.steps[(page / STEP_PAGES) as usize].is_split = true;
    }

    fn mend_if_empty(&mut self, step: u32) {
        let Step { used, is_split } = self.steps[step as usize];
        if used == 0 && is_split && (step + 1) * STEP_PAGES <= self.fresh {
            self.mend(step);
        }
    }

    /// Gives a step back as a whole, all of whose pages are empty. Since Linux 6.14 the table of its small pages goes with them, which
    /// is what stands in the way of a huge one. About 2 us, for 32 pages that were emptied.
    fn mend(&mut self, step: u32) {
        let start = (step * STEP_PAGES) as usize * PAGE_BYTES;
        // SAFETY: every page of the step was begun and is empty: nobody refers to its bytes, and nobody prepares them any more.
        unsafe { machine::discard(self.base().add(start), STEP_PAGES as usize * PAGE_BYTES) };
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

    /// Pages in somebody's hands.
    pub(crate) fn pages_used(&self) -> usize {
        self.fresh as usize - 1 - self.warm.len() - self.cold.len()
    }

    /// Whether only a sixteenth, or 64 MiB, of the range can still be given: then nothing may grow, whatever the budget says.
    /// What is left is for the command under way, for tables that split, and for slots of other sizes.
    #[inline]
    pub(crate) fn is_almost_full(&self) -> bool {
        const PAGES_SPARE: usize = 1024;
        let left = self.reserved as usize - self.fresh as usize + self.warm.len() + self.cold.len();
        left < PAGES_SPARE.min(self.reserved as usize / 16)
    }

    /// Bytes of pages that are backed by memory, used or kept warm. Not those that were only prepared.
    pub(crate) fn bytes_resident(&self) -> usize {
        (self.fresh as usize - 1 - self.cold.len()) * PAGE_BYTES
    }
}

impl Drop for Arena {
    fn drop(&mut self) {
        self.ground.end();
        // SAFETY: the range was reserved with this length, and nothing borrowed from it can outlive its owner.
        unsafe { machine::release(self.base, self.reserved as usize * PAGE_BYTES) }
    }
}

/// Gives memory to a part of a range that may be used by others meanwhile; no byte of it changes. Whether the kernel can do
/// it (Linux 5.14). Lack of memory is not told: who writes there will hear of it.
pub(super) fn populate(start: *mut u8, bytes: usize) -> bool {
    machine::populate(start, bytes)
}

/// The few calls that deal in address ranges.
#[cfg(not(miri))]
mod machine {
    use super::PageSize;
    use std::ptr::NonNull;

    const ALIGN_BYTES: usize = 2 << 20;

    /// Addresses aligned to a huge page. Memory comes with the first touch; where the kernel wants to have promised all of
    /// it beforehand, only what is not `opened` can be had.
    pub(super) fn reserve(bytes: usize, opened: bool, size: PageSize) -> Option<NonNull<u8>> {
        let whole = bytes + ALIGN_BYTES;
        let protection = if opened { libc::PROT_READ | libc::PROT_WRITE } else { libc::PROT_NONE };
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
        // SAFETY: a new anonymous mapping at an address of the kernel's choice touches nothing of ours.
        let start = unsafe { libc::mmap(std::ptr::null_mut(), whole, protection, flags, -1, 0) };
        if start == libc::MAP_FAILED {
            return None;
        }
        let start = start.cast::<u8>();
        let before = start.align_offset(ALIGN_BYTES);
        let after = ALIGN_BYTES - before;
        // SAFETY: both pieces lie in the mapping just made, outside the aligned part, and nobody has seen them. The advice
        // concerns the aligned part only and changes no byte; where it is refused, small pages serve.
        unsafe {
            let advice = if size == PageSize::Huge { libc::MADV_HUGEPAGE } else { libc::MADV_NOHUGEPAGE };
            libc::madvise(start.add(before).cast(), bytes, advice);
            if before > 0 {
                libc::munmap(start.cast(), before);
            }
            if after > 0 {
                libc::munmap(start.add(before + bytes).cast(), after);
            }
            NonNull::new(start.add(before))
        }
    }

    /// Makes a part of a reserved range accessible. Whether the kernel agreed.
    ///
    /// # Safety
    /// The part lies within one reserved range.
    pub(super) unsafe fn open(start: *mut u8, bytes: usize) -> bool {
        // SAFETY: promised by the caller; changing the protection of an unused part disturbs nobody.
        unsafe { libc::mprotect(start.cast(), bytes, libc::PROT_READ | libc::PROT_WRITE) == 0 }
    }

    /// As the function of the same name above.
    pub(super) fn populate(start: *mut u8, bytes: usize) -> bool {
        // SAFETY: this advice changes no byte that anybody could read; where nothing is mapped, or the part is not open, it
        // fails.
        let result = unsafe { libc::madvise(start.cast(), bytes, libc::MADV_POPULATE_WRITE) };
        result == 0 || std::io::Error::last_os_error().raw_os_error() != Some(libc::EINVAL)
    }

    /// Gives memory back while keeping the addresses; what is read there next is zero.
    ///
    /// # Safety
    /// Nobody holds references into the part.
    pub(super) unsafe fn discard(start: *mut u8, bytes: usize) {
        // SAFETY: promised by the caller. A refusal leaves the memory where it is, which is safe.
        unsafe { libc::madvise(start.cast(), bytes, libc::MADV_DONTNEED) };
    }

    /// Ends a reservation.
    ///
    /// # Safety
    /// `base` and `bytes` are those of one reservation, and nobody holds references into it.
    pub(super) unsafe fn release(base: NonNull<u8>, bytes: usize) {
        // SAFETY: promised by the caller.
        unsafe { libc::munmap(base.as_ptr().cast(), bytes) };
    }
}

/// The same on the ordinary allocator, where an interpreter watches every access.
#[cfg(miri)]
mod machine {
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

    pub(super) unsafe fn open(_start: *mut u8, _bytes: usize) -> bool {
        true
    }

    pub(super) fn populate(_start: *mut u8, _bytes: usize) -> bool {
        false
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
    fn what_is_in_use_stays_when_everything_around_it_is_given_back() {
        let (mut arena, mut chance) = (Arena::reserve(1 << 10, PageSize::Huge), Rng::new(1));
        let mut taken: Vec<u32> = Vec::new();
        let word = |arena: &Arena, page: u32| arena.base().wrapping_add(page as usize * PAGE_BYTES).cast::<u32>();
        for round in 0..40 {
            // Full, then almost empty, so that whole steps are given back again and again.
            let wanted = if round % 2 == 0 { 300 } else { chance.below(5) };
            while taken.len() < wanted {
                let page = arena.take().expect("there are more");
                // SAFETY: the page is in our hands, and its first word is aligned as the page is.
                unsafe { word(&arena, page).write(page) };
                taken.push(page);
            }
            while taken.len() > wanted {
                arena.give(taken.swap_remove(chance.below(taken.len())));
            }
            // SAFETY: as above.
            assert!(taken.iter().all(|page| unsafe { word(&arena, *page).read() } == *page), "a page in use was given back or away");
            assert_eq!(arena.pages_used(), taken.len());
            assert_eq!(arena.steps.iter().map(|step| step.used as usize).sum::<usize>(), taken.len());
        }
        taken.drain(..).for_each(|page| arena.give(page));
        assert!(arena.steps.iter().rev().skip(1).all(|step| !step.is_split), "a step that is empty is whole");
    }

    #[test]
    fn a_range_says_that_it_is_almost_full_before_it_is() {
        let mut arena = Arena::reserve(2048, PageSize::Huge);
        let mut taken = Vec::new();
        while !arena.is_almost_full() {
            taken.push(arena.take().expect("not full yet"));
        }
        assert!(taken.len() > 1800, "{}", taken.len());
        assert!((0..100).all(|_| arena.take().is_some()), "what is left serves the command under way");
        taken.drain(..200).for_each(|page| arena.give(page));
        assert!(!arena.is_almost_full(), "pages given back count");
    }
}
