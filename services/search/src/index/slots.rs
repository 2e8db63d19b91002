//! A sparse array indexed by document ID. It grows and shrinks one page at a time, so no insert
//! copies it.

use super::DocId;

const PAGE_LEN: usize = 128;

pub(crate) struct Slots<T> {
    pages: Vec<Page<T>>,
    allocated: usize,
}

struct Page<T> {
    /// Empty while no slot is used.
    slots: Box<[Option<T>]>,
    used: usize,
}

impl<T> Slots<T> {
    pub(crate) fn new() -> Slots<T> {
        Slots {
            pages: Vec::new(),
            allocated: 0,
        }
    }

    pub(crate) fn get(&self, id: DocId) -> Option<&T> {
        self.pages
            .get(id as usize / PAGE_LEN)?
            .slots
            .get(id as usize % PAGE_LEN)?
            .as_ref()
    }

    pub(crate) fn get_mut(&mut self, id: DocId) -> Option<&mut T> {
        self.pages
            .get_mut(id as usize / PAGE_LEN)?
            .slots
            .get_mut(id as usize % PAGE_LEN)?
            .as_mut()
    }

    /// Fills an empty slot.
    pub(crate) fn insert(&mut self, id: DocId, value: T) {
        let number = id as usize / PAGE_LEN;
        self.pages
            .resize_with(self.pages.len().max(number + 1), || Page {
                slots: Box::default(),
                used: 0,
            });
        let page = &mut self.pages[number];
        if page.used == 0 {
            page.slots = std::iter::repeat_with(|| None).take(PAGE_LEN).collect();
            self.allocated += 1;
        }
        page.used += 1;
        assert!(
            page.slots[id as usize % PAGE_LEN].replace(value).is_none(),
            "slot {id} is in use"
        );
    }

    pub(crate) fn remove(&mut self, id: DocId) -> Option<T> {
        let page = self.pages.get_mut(id as usize / PAGE_LEN)?;
        let value = page.slots.get_mut(id as usize % PAGE_LEN)?.take()?;
        page.used -= 1;
        if page.used == 0 {
            page.slots = Box::default();
            self.allocated -= 1;
        }
        Some(value)
    }

    /// The memory of the pages, without what the values own.
    pub(crate) fn bytes(&self) -> usize {
        self.allocated * (PAGE_LEN * size_of::<Option<T>>() + size_of::<Page<T>>())
    }

    /// Frees one value per step.
    pub(crate) fn into_garbage(self) -> impl Iterator<Item = ()> {
        self.pages.into_iter().flat_map(|page| page.slots).map(drop)
    }
}
