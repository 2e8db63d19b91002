//! A slab allocator of fixed-size units, addressed by page number and index.

use super::{Arena, PAGE_BYTES, PageSize};

/// A value stored in a slab. It must own no resources, because a slot may be read at any time.
pub(crate) trait Unit: Copy {
    /// The initial value of a new unit.
    const BLANK: Self;

    /// Returns the free-list link stored by [`Unit::set_link`].
    fn link(&self) -> u32;

    /// Stores a free-list link.
    fn set_link(&mut self, link: u32);
}

/// A slab with its own arena. Empty pages are returned to the arena.
pub(crate) struct Slab<T> {
    arena: Arena,
    /// Metadata for each arena page.
    pages: Vec<Page>,
    /// Pages that have a free unit.
    open: Vec<u32>,
    pages_used: usize,
    units_used: usize,
    units: std::marker::PhantomData<T>,
}

#[derive(Clone, Copy)]
struct Page {
    /// Head of the free list.
    free: u32,
    /// First unit that has never been allocated.
    fresh: u32,
    used: u32,
    /// Index of this page in `open`, or `NONE` if the page is full.
    open_at: u32,
}

const NONE: u32 = u32::MAX;

/// The metadata of an empty or unowned page.
const VACANT: Page = Page {
    free: NONE,
    fresh: 0,
    used: 0,
    open_at: NONE,
};

impl<T: Unit> Slab<T> {
    /// Units in one page.
    const PAGE_UNITS: u32 = {
        assert!(PAGE_BYTES.is_multiple_of(size_of::<T>()) && align_of::<T>() <= PAGE_BYTES);
        (PAGE_BYTES / size_of::<T>()) as u32
    };

    /// An empty slab with address space for `pages_max` pages. Uses no memory until the first
    /// allocation.
    pub(crate) fn new(pages_max: u32, size: PageSize) -> Slab<T> {
        let arena = Arena::reserve(pages_max, size);
        Slab {
            arena,
            pages: Vec::new(),
            open: Vec::new(),
            pages_used: 0,
            units_used: 0,
            units: std::marker::PhantomData,
        }
    }

    /// Allocates a blank unit.
    ///
    /// # Panics
    /// If the address range is exhausted.
    pub(crate) fn take(&mut self) -> u32 {
        let number = match self.open.last() {
            Some(&number) => number,
            None => self.open_page(),
        };
        let page = self.pages[number as usize];
        let index = number * Self::PAGE_UNITS
            + if page.free == NONE {
                page.fresh
            } else {
                page.free
            };
        let page = if page.free == NONE {
            Page {
                fresh: page.fresh + 1,
                used: page.used + 1,
                ..page
            }
        } else {
            Page {
                free: self.get(index).link(),
                used: page.used + 1,
                ..page
            }
        };
        self.pages[number as usize] = page;
        self.units_used += 1;
        if page.free == NONE && page.fresh == Self::PAGE_UNITS {
            self.leave_open(number);
        }
        // SAFETY: the page came from the arena and is writable. The unit lies within it and is
        // aligned, because pages are more strictly aligned than units and hold a whole number of
        // them. `&mut self` rules out readers.
        unsafe { self.address(index).write(T::BLANK) };
        index
    }

    /// Frees a unit from [`Slab::take`].
    pub(crate) fn free(&mut self, index: u32) {
        let number = index / Self::PAGE_UNITS;
        let within = index % Self::PAGE_UNITS;
        let Page {
            free,
            used,
            open_at,
            ..
        } = self.pages[number as usize];
        let unit = self.get_mut(index);
        *unit = T::BLANK;
        unit.set_link(free);
        let page = &mut self.pages[number as usize];
        page.free = within;
        page.used = used - 1;
        self.units_used -= 1;
        if open_at == NONE {
            self.enter_open(number);
        }
        // Keep the last open page, so that oscillating usage does not free and allocate it
        // repeatedly.
        if used == 1 && self.open.len() > 1 {
            self.leave_open(number);
            self.pages[number as usize] = VACANT;
            self.pages_used -= 1;
            self.arena.free(number);
        }
    }

    /// A unit, which may have been freed.
    ///
    /// # Panics
    /// If it was never allocated, or its page was released.
    #[inline]
    pub(crate) fn get(&self, index: u32) -> &T {
        // SAFETY: `unit` asserts that it was initialized.
        unsafe { &*self.unit(index) }
    }

    /// Like [`Slab::get`], for writing.
    #[inline]
    pub(crate) fn get_mut(&mut self, index: u32) -> &mut T {
        // SAFETY: as in `get`; `&mut self` makes it the only reference.
        unsafe { &mut *self.unit(index) }
    }

    /// Whether [`Slab::get`] accepts this index.
    pub(crate) fn has(&self, index: u32) -> bool {
        self.pages
            .get((index / Self::PAGE_UNITS) as usize)
            .is_some_and(|page| index % Self::PAGE_UNITS < page.fresh)
    }

    /// An exclusive upper bound on unit indexes.
    pub(crate) fn end(&self) -> u32 {
        self.pages.len() as u32 * Self::PAGE_UNITS
    }

    /// Memory used.
    pub(crate) fn bytes(&self) -> usize {
        self.pages_used * PAGE_BYTES + self.pages.capacity() * size_of::<Page>()
    }

    /// The part of that memory in allocated units.
    pub(crate) fn bytes_used(&self) -> usize {
        self.units_used * size_of::<T>()
    }

    #[inline]
    fn unit(&self, index: u32) -> *mut T {
        assert!(
            index % Self::PAGE_UNITS < self.pages[(index / Self::PAGE_UNITS) as usize].fresh,
            "the unit was never allocated"
        );
        self.address(index)
    }

    #[inline]
    fn address(&self, index: u32) -> *mut T {
        // Within the range for every unit of an allocated page.
        self.arena.base().cast::<T>().wrapping_add(index as usize)
    }

    fn open_page(&mut self) -> u32 {
        let number = self
            .arena
            .take()
            .expect("the slab's range of addresses is used up");
        if self.pages.len() <= number as usize {
            self.pages.resize(number as usize + 1, VACANT);
        }
        self.pages_used += 1;
        self.enter_open(number);
        number
    }

    fn enter_open(&mut self, number: u32) {
        self.pages[number as usize].open_at = self.open.len() as u32;
        self.open.push(number);
    }

    fn leave_open(&mut self, number: u32) {
        let at = std::mem::replace(&mut self.pages[number as usize].open_at, NONE);
        self.open.swap_remove(at as usize);
        if let Some(&moved) = self.open.get(at as usize) {
            self.pages[moved as usize].open_at = at;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    #[derive(Clone, Copy, PartialEq, Debug)]
    struct Numbered {
        link: u32,
        number: u32,
        filling: [u32; 1022],
    }

    impl Unit for Numbered {
        const BLANK: Numbered = Numbered {
            link: 0,
            number: 0,
            filling: [0; 1022],
        };

        fn link(&self) -> u32 {
            self.link
        }

        fn set_link(&mut self, link: u32) {
            self.link = link;
        }
    }

    #[test]
    fn units_keep_contents_and_empty_pages_are_freed() {
        let mut slab = Slab::<Numbered>::new(1024, PageSize::Small);
        let mut rng = Rng::new(7);
        let mut held = Vec::new();
        for number in 0..20_000 {
            let growing = number % 4000 < 2000;
            if held.is_empty() || rng.next() % 8 < if growing { 6 } else { 2 } {
                let index = slab.take();
                assert_eq!(*slab.get(index), Numbered::BLANK);
                slab.get_mut(index).number = number;
                held.push((index, number));
            } else {
                let (index, number) = held.swap_remove(rng.next() as usize % held.len());
                assert_eq!(slab.get(index).number, number);
                slab.free(index);
            }
            let pages_min = held.len().div_ceil(16);
            assert_eq!(slab.bytes_used(), held.len() * size_of::<Numbered>());
            assert!(slab.pages_used >= pages_min && slab.arena.pages_used() == slab.pages_used);
        }
        assert!(
            held.iter()
                .all(|(index, number)| slab.has(*index) && slab.get(*index).number == *number)
        );
        held.into_iter().for_each(|(index, _)| slab.free(index));
        assert_eq!(slab.pages_used, 1, "the last page stays");
        assert_eq!(slab.open.len(), 1);
    }
}
