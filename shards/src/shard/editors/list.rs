//! Edits a list in either encoding.

use crate::collection::compact::bytes_of;
use crate::collection::element::{Element, Needle};
use crate::collection::list::packed::PackedList;
use crate::collection::list::{End, List};
use crate::collection::{Large, View, WrongKind};
use crate::key::{Db, Key};
use crate::shard::Shard;
use crate::shard::collections::{Open, OpenLarge};
use crate::storage::heap::{Handle, Heap};
use crate::storage::record::{Kind, Tag};
use std::ops::Range;

/// An open edit from [`Shard::edit_list`]. Call [`EditedList::close`] if and only if something
/// changed.
pub(crate) struct EditedList<'s, 'k> {
    shard: &'s mut Shard,
    db: Db,
    key: Key<'k>,
    now: u64,
    form: Form,
}

enum Form {
    Packed(PackedList),
    /// Outgrew the packed form, or was created large, during this edit. Boxed because it is rare.
    Grown(Box<List>),
    Large(OpenLarge),
}

impl Shard {
    /// Opens a list for editing. `found` is the key's live record; without one, the list is empty.
    ///
    /// # Errors
    /// If the key holds another type.
    #[inline]
    pub(crate) fn edit_list<'s, 'k>(
        &'s mut self,
        db: Db,
        key: Key<'k>,
        found: Option<Handle>,
        now: u64,
    ) -> Result<EditedList<'s, 'k>, WrongKind> {
        let form = match self.open_at(found, db, &key, Kind::List)? {
            Open::Packed(bytes) => Form::Packed(PackedList::of(bytes)),
            Open::Large(open) => Form::Large(open),
        };
        Ok(EditedList {
            shard: self,
            db,
            key,
            now,
            form,
        })
    }
}

impl Shard {
    /// Modifies a large list in place; see [`Shard::change_large`]. `change` must modify it.
    #[inline]
    pub(crate) fn change_long_list<R>(
        &mut self,
        db: Db,
        key: &Key<'_>,
        found: Option<Handle>,
        now: u64,
        change: impl FnOnce(&mut List, &mut Heap) -> R,
    ) -> Option<R> {
        self.change_large(
            db,
            key,
            found,
            Tag::large(Kind::List),
            now,
            |large, heap| {
                let Large::List(list) = large else {
                    unreachable!("the record is tagged as a list")
                };
                (change(list, heap), true)
            },
        )
    }
}

impl EditedList<'_, '_> {
    /// The current number of elements.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        match &self.form {
            Form::Packed(packed) => packed.len(),
            Form::Grown(list) => list.len(),
            Form::Large(open) => self.shard.large(open.id).0.len(),
        }
    }

    /// Pushes each element in turn at one end.
    #[inline]
    pub(crate) fn push<'e>(&mut self, end: End, elements: impl Iterator<Item = &'e [u8]> + Clone) {
        let (count, bytes) = match &self.form {
            // Only a packed list can outgrow its encoding.
            Form::Packed(_) => elements.clone().fold((0, 0), |(count, bytes), element| {
                (count + 1, bytes + bytes_of(Element::of(element)))
            }),
            _ => (0, 0),
        };
        self.convert_if_needed(count, bytes);
        match &mut self.form {
            Form::Packed(packed) => packed.push(end, elements.map(Element::of), count, bytes),
            form => {
                let (list, heap) = large(self.shard, form);
                elements.for_each(|element| list.push(heap, end, element));
            }
        }
    }

    /// Removes up to `count` elements from one end, passing each to `visit` in pop order.
    #[inline]
    pub(crate) fn pop(&mut self, end: End, count: usize, visit: &mut dyn FnMut(&[u8])) {
        if end == End::Tail {
            self.convert_before_scan(|len| len.saturating_sub(count));
        }
        match &mut self.form {
            Form::Packed(packed) => packed.pop(end, count, visit),
            form => {
                let (list, heap) = large(self.shard, form);
                for _ in 0..count {
                    if !list.pop(heap, end, &mut *visit) {
                        break;
                    }
                }
            }
        }
    }

    /// The index of the first occurrence of `element`.
    pub(crate) fn position(&self, element: &[u8]) -> Option<usize> {
        let mut found = None;
        self.view()
            .visit_equal(element, End::Head, usize::MAX, &mut |index| {
                found = Some(index);
                false
            });
        found
    }

    /// Replaces the element at `index`, which must exist.
    pub(crate) fn set(&mut self, index: usize, element: &[u8]) {
        let stored = Element::of(element);
        self.convert_if_needed(0, bytes_of(stored));
        match &mut self.form {
            Form::Packed(packed) => packed.replace(index, 1, stored),
            form => {
                let (list, heap) = large(self.shard, form);
                list.set(heap, index, element);
            }
        }
    }

    /// Inserts an element before `index`, or appends it if `index` is the length.
    pub(crate) fn insert(&mut self, index: usize, element: &[u8]) {
        let stored = Element::of(element);
        self.convert_if_needed(1, bytes_of(stored));
        match &mut self.form {
            Form::Packed(packed) => packed.replace(index, 0, stored),
            form => {
                let (list, heap) = large(self.shard, form);
                list.insert(heap, index, element);
            }
        }
    }

    /// Removes up to `limit` occurrences of `element`, starting at one end. Returns the number
    /// removed.
    pub(crate) fn remove_equal(&mut self, element: &[u8], limit: usize, from: End) -> usize {
        match &mut self.form {
            Form::Packed(packed) => packed.remove_equal(&Needle::of(element), limit, from),
            form => {
                let (list, heap) = large(self.shard, form);
                list.remove_equal(heap, element, limit, from)
            }
        }
    }

    /// Keeps only the elements in `keep`.
    pub(crate) fn trim(&mut self, keep: Range<usize>) {
        self.convert_before_scan(|_| keep.len());
        match &mut self.form {
            Form::Packed(packed) => packed.trim(keep),
            form => {
                let (list, heap) = large(self.shard, form);
                if let Some(cut) = list.trim(heap, keep) {
                    self.shard.free_part_later(Large::List(cut));
                }
            }
        }
    }

    /// Stores the changes, deleting the key if it is now empty.
    #[inline]
    pub(crate) fn close(self) {
        let EditedList {
            shard,
            db,
            key,
            now,
            form,
        } = self;
        match form {
            Form::Packed(packed) => shard.close(db, &key, Kind::List, packed.bytes(), now),
            Form::Grown(list) => {
                shard.close_as_large(db, &key, Kind::List, Large::List(*list), now)
            }
            Form::Large(open) => shard.close_large(db, &key, open, now),
        }
    }

    fn view(&self) -> View<'_> {
        match &self.form {
            Form::Packed(packed) => View::Packed(packed.pack()),
            Form::Grown(_) => unreachable!("a list is not read after it grows in the same edit"),
            Form::Large(open) => {
                let (large, heap) = self.shard.large(open.id);
                View::Large(large, heap)
            }
        }
    }

    /// Converts a packed list to a large one if adding this many elements and bytes would exceed
    /// the limits.
    fn convert_if_needed(&mut self, elements: usize, bytes: usize) {
        if let Form::Packed(packed) = &self.form
            && !self
                .shard
                .pack_limits
                .fits_list(packed.len() + elements, packed.bytes().len() + bytes)
        {
            self.convert();
        }
    }

    /// A pack can only be read from its head, so a long one that is cut at its tail, like a queue
    /// or a capped list, is converted. `len_after` maps its length to that after the cut.
    #[inline]
    fn convert_before_scan(&mut self, len_after: impl FnOnce(usize) -> usize) {
        /// A scan of this many elements costs as much as the rest of the command.
        const SCANNED_MAX: usize = 128;
        if matches!(&self.form, Form::Packed(packed) if len_after(packed.len()) > SCANNED_MAX) {
            self.convert();
        }
    }

    #[cold]
    fn convert(&mut self) {
        if let Form::Packed(packed) = &self.form {
            let list = List::of(packed.pack().iter(), &mut self.shard.heap);
            self.form = Form::Grown(Box::new(list));
        }
    }
}

/// The large form and its heap, for modification.
#[inline]
fn large<'a>(shard: &'a mut Shard, form: &'a mut Form) -> (&'a mut List, &'a mut Heap) {
    match form {
        Form::Packed(_) => unreachable!("the caller checked that the list is large"),
        Form::Grown(list) => (list, &mut shard.heap),
        Form::Large(open) => match shard.large_mut(open.id) {
            (Large::List(list), heap) => (list, heap),
            _ => unreachable!("the record is tagged as a list"),
        },
    }
}
