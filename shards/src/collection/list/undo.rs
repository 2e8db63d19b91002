//! The undo log of a large list.

use super::{End, List};
use crate::collection::element::Needle;
use crate::collection::pack::Packer;
use crate::storage::heap::Heap;

/// The inverse of one change.
pub(super) enum Undo {
    Pop(End),
    /// Push these elements, in order.
    Push(End, Packer),
    Set(usize, Box<[u8]>),
    Remove(usize),
    /// Insert this element at each of these ascending indexes.
    Insert(Vec<usize>, Box<[u8]>),
}

impl List {
    pub(super) fn undo(&mut self, heap: &mut Heap) {
        for entry in self.undo.take() {
            match entry {
                Undo::Pop(end) => {
                    assert!(self.pop(heap, end, |_| {}), "the pushed element is there")
                }
                Undo::Push(end, elements) => elements
                    .pack()
                    .iter()
                    .for_each(|element| self.push(heap, end, element)),
                Undo::Set(index, element) => self.set(heap, index, &element),
                Undo::Remove(index) => self.splice(heap, index, 1, None),
                Undo::Insert(indexes, element) => indexes
                    .into_iter()
                    .for_each(|index| self.insert(heap, index, &element)),
            }
        }
    }

    /// Logs an inverse that depends on the contents before the change.
    #[inline]
    pub(super) fn log_undo(&mut self, inverse: impl FnOnce(&List) -> Undo) {
        if self.undo.is_active() {
            let entry = inverse(self);
            self.undo.record(|| entry);
        }
    }

    /// The inverse of removing `count` elements from one end.
    #[cold]
    pub(super) fn inverse_of_pop(&self, end: End, count: usize) -> Undo {
        let mut elements = Packer::default();
        let innermost = if end == End::Head {
            count.saturating_sub(1)
        } else {
            self.len.saturating_sub(count)
        };
        self.iter_from(innermost, end)
            .take(count)
            .for_each(|element| element.read(|text| elements.push(text)));
        Undo::Push(end, elements)
    }

    #[cold]
    pub(super) fn inverse_of_remove_equal(&self, element: &[u8], limit: usize, from: End) -> Undo {
        let index = |steps: usize| {
            if from == End::Head {
                steps
            } else {
                self.len.saturating_sub(steps + 1)
            }
        };
        let sought = Needle::of(element);
        let equal = self
            .iter_from(index(0), from.other())
            .enumerate()
            .filter(|(_, other)| sought.matches(*other));
        let mut indexes: Vec<usize> = equal.take(limit).map(|(steps, _)| index(steps)).collect();
        indexes.sort_unstable();
        Undo::Insert(indexes, element.into())
    }
}
