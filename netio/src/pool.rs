//! One worker's receive buffers: a single mapping divided into equal slots, each free or lent.
//!
//! The pool never grows or moves. Pages are faulted in on first use, so a lightly loaded worker
//! uses little memory. The free list is LIFO, so the next slot is the one most likely to be cached.

use crate::kernel::BufferId;
use std::io;
use std::ptr::NonNull;

/// Padding between slots. With a power-of-two stride, all slots would start in the same few cache
/// sets and evict each other.
const STAGGER_BYTES: usize = 5 * 64;

/// A fixed-size pool of receive buffers.
pub(crate) struct Pool {
    base: NonNull<u8>,
    mapped_bytes: usize,
    stride_bytes: usize,
    slot_bytes: usize,
    free: Vec<u16>,
    /// Number of slots ever taken. Used slots are reused first, so they form a prefix of the
    /// mapping.
    touched: usize,
    /// Per slot: its data length while lent to the worker, otherwise zero.
    lent_bytes: Vec<u32>,
}

impl Pool {
    /// Maps `count` free slots of `slot_bytes` each.
    pub(crate) fn map(count: u16, slot_bytes: u32) -> io::Result<Pool> {
        assert!(
            count > 0 && slot_bytes > 0,
            "the pool needs at least one non-empty buffer"
        );
        let stride_bytes = slot_bytes as usize + STAGGER_BYTES;
        let mapped_bytes = stride_bytes * usize::from(count);
        let base = map_memory(mapped_bytes)?;
        Ok(Pool {
            base,
            mapped_bytes,
            stride_bytes,
            slot_bytes: slot_bytes as usize,
            free: (0..count).rev().collect(),
            touched: 0,
            lent_bytes: vec![0; usize::from(count)],
        })
    }

    /// Takes a free slot to fill. Return it with [`Pool::lend`] and [`Pool::reclaim`], or with
    /// [`Pool::put`].
    pub(crate) fn take(&mut self) -> Option<u16> {
        let slot = self.free.pop()?;
        self.touched = self.touched.max(usize::from(slot) + 1);
        Some(slot)
    }

    /// Returns a slot that was taken but never lent.
    pub(crate) fn put(&mut self, slot: u16) {
        assert_eq!(self.lent_bytes[usize::from(slot)], 0, "slot {slot} is lent");
        self.free.push(slot);
    }

    /// Lends a slot that holds `bytes` bytes to the worker.
    pub(crate) fn lend(&mut self, slot: u16, bytes: usize) -> BufferId {
        assert!(bytes > 0 && bytes <= self.slot_bytes);
        let lent = &mut self.lent_bytes[usize::from(slot)];
        assert_eq!(*lent, 0, "slot {slot} is lent twice");
        *lent = bytes as u32;
        BufferId(u32::from(slot))
    }

    /// Frees a lent slot.
    ///
    /// # Panics
    /// If the slot is not lent: a double release would give one slot to two connections.
    pub(crate) fn reclaim(&mut self, buffer: BufferId) {
        let lent = &mut self.lent_bytes[buffer.0 as usize];
        assert!(*lent > 0, "buffer {} was released twice", buffer.0);
        *lent = 0;
        self.free.push(buffer.0 as u16);
    }

    /// The data in a lent slot.
    #[inline]
    pub(crate) fn bytes(&self, buffer: BufferId) -> &[u8] {
        let lent_bytes = self.lent_bytes[buffer.0 as usize] as usize;
        assert!(lent_bytes > 0, "buffer {} is not lent", buffer.0);
        // SAFETY: the slot lies within the mapping, which lives as long as `self`. `lent_bytes`
        // bytes were written before it was lent, and nothing writes to it while it is lent.
        unsafe { std::slice::from_raw_parts(self.start(buffer.0 as u16), lent_bytes) }
    }

    /// The start of a slot. Valid for writing `slot_bytes` bytes while the slot is taken and not
    /// lent.
    #[inline]
    pub(crate) fn start(&self, slot: u16) -> *mut u8 {
        let index = usize::from(slot);
        assert!(index < self.lent_bytes.len());
        // SAFETY: `index` is in range, so the slot lies within the mapping.
        unsafe { self.base.as_ptr().add(index * self.stride_bytes) }
    }

    /// Number of free slots.
    pub(crate) fn free_count(&self) -> usize {
        self.free.len()
    }

    /// Size of each slot.
    pub(crate) fn slot_bytes(&self) -> usize {
        self.slot_bytes
    }

    /// Memory in use. Slots that were never taken occupy only address space.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.touched * self.stride_bytes
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        // SAFETY: `base` and `mapped_bytes` are what `map_memory` returned, and no slice outlives
        // `self`.
        unsafe { unmap_memory(self.base, self.mapped_bytes) };
    }
}

/// Maps private, zeroed, page-aligned memory that is faulted in on first use.
pub(crate) fn map_memory(bytes: usize) -> io::Result<NonNull<u8>> {
    // SAFETY: an anonymous private mapping at a kernel-chosen address cannot overlap existing
    // memory.
    let at = unsafe {
        libc::mmap(
            std::ptr::null_mut(),
            bytes,
            libc::PROT_READ | libc::PROT_WRITE,
            libc::MAP_PRIVATE | libc::MAP_ANONYMOUS,
            -1,
            0,
        )
    };
    if at == libc::MAP_FAILED {
        return Err(io::Error::last_os_error());
    }
    NonNull::new(at.cast()).ok_or_else(|| io::Error::from(io::ErrorKind::OutOfMemory))
}

/// Unmaps memory.
///
/// # Safety
/// `at` and `bytes` come from one call of [`map_memory`], and nothing refers to it any more.
pub(crate) unsafe fn unmap_memory(at: NonNull<u8>, bytes: usize) {
    // SAFETY: by this function's contract the range is a whole mapping of ours.
    let done = unsafe { libc::munmap(at.as_ptr().cast(), bytes) };
    debug_assert_eq!(done, 0);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn returned_slots_become_free() {
        let mut pool = Pool::map(2, 64).unwrap();
        let first = pool.take().unwrap();
        let second = pool.take().unwrap();
        assert_ne!(first, second);
        assert_eq!(pool.take(), None);
        // SAFETY: the slot is taken and not lent, and three bytes fit in it.
        unsafe { pool.start(first).copy_from(b"abc".as_ptr(), 3) };
        let buffer = pool.lend(first, 3);
        assert_eq!(pool.bytes(buffer), b"abc");
        pool.reclaim(buffer);
        pool.put(second);
        assert_eq!(pool.free_count(), 2);
    }

    #[test]
    fn only_used_slots_count_as_memory() {
        let mut pool = Pool::map(1024, 4096).unwrap();
        assert_eq!(pool.memory_bytes(), 0);
        for _ in 0..100 {
            let slots = [pool.take().unwrap(), pool.take().unwrap()];
            slots.into_iter().for_each(|slot| pool.put(slot));
        }
        assert_eq!(pool.memory_bytes(), 2 * (4096 + STAGGER_BYTES));
    }

    #[test]
    #[should_panic(expected = "released twice")]
    fn double_release_panics() {
        let mut pool = Pool::map(1, 64).unwrap();
        let slot = pool.take().unwrap();
        let buffer = pool.lend(slot, 1);
        pool.reclaim(buffer);
        pool.reclaim(buffer);
    }
}
