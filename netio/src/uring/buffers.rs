//! The provided-buffer ring, from which the kernel picks a buffer when data arrives.
//!
//! The kernel consumes buffers in FIFO order, so offering all of them would cycle through the whole
//! pool, touch every page and evict everything else from the cache. Only the most recently released
//! few are offered. Their number starts small, because every worker has a pool, and doubles when
//! connections compete for them.

use crate::kernel::BufferId;
use crate::pool::{Pool, map_memory, unmap_memory};
use io_uring::IoUring;
use io_uring::types::BufRingEntry;
use std::io;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU16, Ordering};

/// The buffer group that every receive uses.
pub(super) const BUFFER_GROUP: u16 = 0;

/// The pool, and the ring that offers its free slots to the kernel.
pub(super) struct Buffers {
    pool: Pool,
    entries: NonNull<BufRingEntry>,
    entries_count: u16,
    tail: u16,
    /// Offered to the kernel and not yet seen in a completion.
    offered: u16,
    /// Target number of offered buffers.
    offered_target: u16,
}

/// Enough for a worker with a few clients.
const OFFERED_TARGET_INITIAL: u16 = 8;
/// Enough for one iteration of a moderately busy worker.
const OFFERED_TARGET_BUSY: u16 = 64;

impl Buffers {
    /// Maps the pool and registers the ring. Nothing is offered yet.
    pub(super) fn register(ring: &IoUring, count: u16, slot_bytes: u32) -> io::Result<Buffers> {
        assert!(count.is_power_of_two());
        let pool = Pool::map(count, slot_bytes)?;
        let mapped = map_memory(usize::from(count) * size_of::<BufRingEntry>())?;
        let buffers = Buffers {
            pool,
            entries: mapped.cast(),
            entries_count: count,
            tail: 0,
            offered: 0,
            offered_target: OFFERED_TARGET_INITIAL.min(count),
        };
        // SAFETY: the entries are page-aligned, zeroed, `count` in number, and stay mapped until
        // `Buffers` is dropped, which its owner does only after the ring was closed or emptied.
        unsafe {
            ring.submitter().register_buf_ring_with_flags(
                buffers.entries.as_ptr() as u64,
                count,
                BUFFER_GROUP,
                0,
            )?;
        }
        Ok(buffers)
    }

    /// Offers free slots to the kernel, up to the target.
    pub(super) fn offer(&mut self) {
        let tail_before = self.tail;
        while self.offered < self.offered_target
            && let Some(slot) = self.pool.take()
        {
            self.write(slot);
        }
        if self.tail != tail_before {
            // SAFETY: the first entry is initialised (mapped zeroed), and its last field is the
            // ring's tail.
            let tail = unsafe { BufRingEntry::tail(self.entries.as_ptr()) }.cast::<AtomicU16>();
            // SAFETY: the field is two bytes, aligned, and shared with the kernel, hence the
            // atomic; the release makes the entries visible before the tail that covers them.
            unsafe { (*tail).store(self.tail, Ordering::Release) };
        }
    }

    fn write(&mut self, slot: u16) {
        assert!(self.offered < self.entries_count);
        let index = usize::from(self.tail & (self.entries_count - 1));
        // SAFETY: the index is below the number of mapped entries, and the kernel does not read
        // entries beyond the tail it knows. Only address, length and id are written, never the
        // tail's field.
        let entry = unsafe { &mut *self.entries.as_ptr().add(index) };
        entry.set_addr(self.pool.start(slot) as u64);
        entry.set_len(self.pool.slot_bytes() as u32);
        entry.set_bid(slot);
        self.tail = self.tail.wrapping_add(1);
        self.offered += 1;
    }

    /// Offers more buffers if that helps the `starved` connections, which found none.
    pub(super) fn relieve_shortage(&mut self, starved: usize, connections: usize) {
        // One connection can fill any number of buffers, and the pool never shrinks. So a single
        // one causes growth only while the offer is too small to leave any for other connections.
        let may_delay_others = connections > 1 && self.offered_target < OFFERED_TARGET_BUSY;
        if starved > 1 || may_delay_others {
            self.offered_target = self
                .offered_target
                .saturating_mul(2)
                .min(self.entries_count);
            self.offer();
        }
    }

    /// Lends a slot that a completion filled with `bytes` bytes to the worker.
    pub(super) fn lend(&mut self, slot: u16, bytes: usize) -> BufferId {
        self.offered -= 1;
        self.pool.lend(slot, bytes)
    }

    /// Frees a slot that a completion consumed but whose data is not needed.
    pub(super) fn discard(&mut self, slot: u16) {
        self.offered -= 1;
        self.pool.put(slot);
    }

    pub(super) fn release(&mut self, buffer: BufferId) {
        self.pool.reclaim(buffer);
    }

    pub(super) fn bytes(&self, buffer: BufferId) -> &[u8] {
        self.pool.bytes(buffer)
    }

    /// Slots that the kernel may still fill, judging by the completions seen so far.
    pub(super) fn offered_count(&self) -> usize {
        usize::from(self.offered)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.pool.memory_bytes() + usize::from(self.entries_count) * size_of::<BufRingEntry>()
    }
}

impl Drop for Buffers {
    fn drop(&mut self) {
        let bytes = usize::from(self.entries_count) * size_of::<BufRingEntry>();
        // SAFETY: the range is what `map_memory` returned, and the owner's drop order ensures that
        // the kernel no longer reads it.
        unsafe { unmap_memory(self.entries.cast(), bytes) };
    }
}
