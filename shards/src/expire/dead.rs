//! The slots of deleted records that the timer wheel still refers to.
//!
//! Such a slot cannot return to its page, but it is free memory all the same: the next record of
//! its size class takes it over together with the timer, if that fires early enough. A full cache
//! whose keys have TTLs thus replaces keys without touching the wheel.
//!
//! Each size class has a list, threaded through its dead slots. It is doubly linked because a timer
//! may fire for any of them.

use crate::storage::heap::{CLASS_COUNT, Handle, Heap, RECORD_BYTES_MIN, Relocation};
use crate::storage::record::{self, Deadline};

/// The layout of a dead slot after its flags: two links, and a time by which its timer fires.
const PREVIOUS_AT: usize = 1;
const NEXT_AT: usize = 5;
const FIRES_AT: usize = 8;
const _: () = assert!(FIRES_AT + size_of::<u64>() <= RECORD_BYTES_MIN);

pub(super) struct DeadSlots {
    pub(super) count: usize,
    pub(super) bytes: usize,
    /// By size class, the slot that died last.
    first: Box<[Option<Handle>; CLASS_COUNT]>,
}

impl Default for DeadSlots {
    fn default() -> DeadSlots {
        DeadSlots {
            count: 0,
            bytes: 0,
            first: Box::new([None; CLASS_COUNT]),
        }
    }
}

impl DeadSlots {
    /// Adds the slot of an armed record. Its timer fires no later than `first_expiry`.
    #[inline]
    pub(super) fn add(&mut self, heap: &mut Heap, handle: Handle, first_expiry: Option<Deadline>) {
        if heap.is_large(handle) {
            heap.free_body(handle);
        } else {
            let next = self.first[heap.class_of(handle)].replace(handle);
            let slot = heap.bytes_mut(handle);
            record::set_dead(slot);
            // The lowest byte of this word belongs to a link.
            slot[FIRES_AT..][..8].copy_from_slice(
                &(first_expiry.unwrap_or(Deadline::FAR).0.min(u64::MAX >> 8) << 8).to_le_bytes(),
            );
            set_link(slot, PREVIOUS_AT, None);
            set_link(slot, NEXT_AT, next);
            if let Some(next) = next {
                set_link(heap.bytes_mut(next), PREVIOUS_AT, Some(handle));
            }
        }
        self.count += 1;
        self.bytes += heap.bytes_of(handle);
    }

    /// Takes a slot for a record of `bytes` whose timer must fire by `first_expiry`. The record is
    /// then armed.
    #[inline(always)]
    pub(super) fn reuse(
        &mut self,
        heap: &mut Heap,
        bytes: usize,
        first_expiry: Option<Deadline>,
        now: u64,
    ) -> Option<Handle> {
        if self.count == 0 {
            return None;
        }
        let handle = self.first[Heap::class_for(bytes)?]?;
        let fires_by = u64::from_le_bytes(*heap.bytes(handle)[FIRES_AT..].first_chunk()?) >> 8;
        // An overdue timer may have been postponed.
        (fires_by > now && first_expiry.is_none_or(|expiry| expiry.0 >= fires_by)).then(|| {
            self.remove(heap, handle);
            handle
        })
    }

    /// Removes a slot, which the caller then frees or uses.
    pub(super) fn remove(&mut self, heap: &mut Heap, handle: Handle) {
        self.count -= 1;
        self.bytes -= heap.bytes_of(handle);
        if heap.is_large(handle) {
            return;
        }
        let [previous, next] = [PREVIOUS_AT, NEXT_AT].map(|at| link(heap.bytes(handle), at));
        match previous {
            Some(previous) => set_link(heap.bytes_mut(previous), NEXT_AT, next),
            None => self.first[heap.class_of(handle)] = next,
        }
        if let Some(next) = next {
            set_link(heap.bytes_mut(next), PREVIOUS_AT, previous);
        }
    }

    /// Moves a slot if that helps to empty its page. Returns its handle afterwards.
    pub(super) fn relocate(
        &mut self,
        heap: &mut Heap,
        pass: &mut Relocation,
        old: Handle,
    ) -> Handle {
        if heap.is_large(old) {
            return old;
        }
        let Some(new) = heap.relocate(pass, old, |_, _| {}) else {
            return old;
        };
        let [previous, next] = [PREVIOUS_AT, NEXT_AT].map(|at| link(heap.bytes(new), at));
        match previous {
            Some(previous) => set_link(heap.bytes_mut(previous), NEXT_AT, Some(new)),
            None => self.first[heap.class_of(new)] = Some(new),
        }
        if let Some(next) = next {
            set_link(heap.bytes_mut(next), PREVIOUS_AT, Some(new));
        }
        new
    }

    /// Asserts that the lists hold only dead slots of their class, linked both ways.
    pub(super) fn check(&self, heap: &Heap) {
        let mut count = 0;
        for (class, first) in self.first.iter().enumerate() {
            let mut previous = None;
            let mut current = *first;
            while let Some(handle) = current {
                let slot = heap.bytes(handle);
                assert!(
                    record::is_dead(slot)
                        && heap.class_of(handle) == class
                        && link(slot, PREVIOUS_AT) == previous
                );
                previous = current;
                current = link(slot, NEXT_AT);
                count += 1;
            }
        }
        assert!(count <= self.count);
    }
}

#[inline]
fn link(slot: &[u8], at: usize) -> Option<Handle> {
    Handle::from_bits(u32::from_le_bytes(*slot[at..].first_chunk()?))
}

#[inline]
fn set_link(slot: &mut [u8], at: usize, handle: Option<Handle>) {
    slot[at..][..4].copy_from_slice(&handle.map_or(0, Handle::bits).to_le_bytes());
}
