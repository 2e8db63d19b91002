//! A hash table segment: an array of buckets that covers one range of hashes.
//!
//! A segment is a `Copy` pointer, and the table manages ownership of its buckets. Invariants: every
//! bucket from an entry's home bucket up to, but excluding, its actual bucket is full; and at least
//! one bucket is not full, so every probe terminates.

use super::bucket::{BUCKET_ENTRIES, Bucket, Entry};
use crate::storage::heap::{Heap, Relocation, block_layout};
use std::ptr::NonNull;

/// The bucket address, bucket count and local depth (the number of top hash bits its entries
/// share), packed into one word.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Segment(u64);

const ADDRESS_BITS: u32 = 41; // 47 bits of address, aligned to 64 bytes.
const DEPTH_BITS: u32 = 5;
const COUNT_BITS: u32 = 64 - ADDRESS_BITS - DEPTH_BITS;

impl Segment {
    /// An empty segment.
    pub(super) fn new(
        heap: &mut Heap,
        bucket_count: usize,
        depth: u32,
        is_detached: bool,
    ) -> Segment {
        Segment::at(
            heap.take_block(bucket_count, is_detached),
            bucket_count,
            depth,
        )
    }

    /// An identical copy, if defragmentation should move this segment.
    pub(super) fn relocated(self, heap: &mut Heap, pass: &mut Relocation) -> Option<Segment> {
        let block = heap.take_replacement_block(pass, self.address(0), self.bucket_count())?;
        Some(self.copied_to(block))
    }

    /// An identical copy inside or outside the arena.
    pub(super) fn copied(self, heap: &mut Heap, is_detached: bool) -> Segment {
        self.copied_to(heap.take_block(self.bucket_count(), is_detached))
    }

    fn copied_to(self, block: NonNull<u8>) -> Segment {
        let copy = Segment::at(block, self.bucket_count(), self.depth());
        // SAFETY: both blocks hold `bucket_count` aligned buckets, and the new one was just
        // allocated.
        unsafe {
            copy.start()
                .copy_from_nonoverlapping(self.start(), self.bucket_count())
        };
        copy
    }

    fn at(block: NonNull<u8>, bucket_count: usize, depth: u32) -> Segment {
        let address = block.as_ptr().expose_provenance() as u64;
        assert!(
            address.is_multiple_of(64) && address >> 47 == 0,
            "user addresses have 47 bits"
        );
        // Overflow needs two million entries whose hashes share more bits than the directory can
        // split on, which means a broken hash.
        assert!(
            bucket_count < 1 << COUNT_BITS && depth < 1 << DEPTH_BITS,
            "a segment of {bucket_count} buckets at depth {depth}"
        );
        Segment(
            address >> 6
                | u64::from(depth) << ADDRESS_BITS
                | (bucket_count as u64) << (ADDRESS_BITS + DEPTH_BITS),
        )
    }

    /// Like [`Segment::free`], for a detached table that is dropped along with its heap.
    pub(super) fn free_detached(self) {
        // SAFETY: a detached table's blocks come from the global allocator with this layout, and
        // the table is being dropped.
        unsafe { std::alloc::dealloc(self.start().cast(), block_layout(self.bucket_count())) }
    }

    /// Frees the buckets. No copy of this segment may be used afterwards.
    pub(super) fn free(self, heap: &mut Heap) {
        let start = NonNull::new(self.start().cast::<u8>()).expect("a segment has an address");
        // SAFETY: the address and count are those of `take_block`, and the table has dropped every
        // pointer to it.
        unsafe { heap.free_block(start, self.bucket_count()) }
    }

    #[inline]
    pub(super) fn bucket_count(self) -> usize {
        (self.0 >> (ADDRESS_BITS + DEPTH_BITS)) as usize
    }

    #[inline]
    pub(super) fn depth(self) -> u32 {
        (self.0 >> ADDRESS_BITS) as u32 & ((1 << DEPTH_BITS) - 1)
    }

    #[inline]
    fn start(self) -> *mut Bucket {
        std::ptr::with_exposed_provenance_mut(((self.0 & ((1 << ADDRESS_BITS) - 1)) << 6) as usize)
    }

    /// The home bucket of a hash, scaled from its position in the segment's range.
    #[inline]
    pub(super) fn home(self, hash: u32) -> usize {
        ((u64::from(hash << self.depth()) * self.bucket_count() as u64) >> 32) as usize
    }

    /// The lowest hash, without the segment's prefix, whose home is `bucket`. The bucket after the
    /// last is the first.
    #[inline]
    fn first_hash(self, bucket: usize) -> u32 {
        ((bucket as u64) << 32).div_ceil(self.bucket_count() as u64) as u32
    }

    /// The next bucket, wrapping around.
    #[inline]
    pub(super) fn after(self, at: usize) -> usize {
        if at + 1 == self.bucket_count() {
            0
        } else {
            at + 1
        }
    }

    #[inline]
    pub(super) fn address(self, at: usize) -> *const u8 {
        self.start().wrapping_add(at).cast()
    }

    #[inline]
    pub(super) fn bucket(&self, at: usize) -> &Bucket {
        debug_assert!(at < self.bucket_count());
        // SAFETY: the block holds `bucket_count` initialised buckets, aligned, and lives as long as
        // the table points to it; the table borrows itself mutably wherever a bucket changes.
        unsafe { &*self.start().add(at) }
    }

    #[inline]
    pub(super) fn bucket_mut(&mut self, at: usize) -> &mut Bucket {
        debug_assert!(at < self.bucket_count());
        // SAFETY: as in `bucket`; the table holds the only other copies of this pointer and is
        // borrowed mutably.
        unsafe { &mut *self.start().add(at) }
    }

    /// The first hash after the range that starts at `from` and ends with `from`'s home bucket;
    /// `None` after the last.
    pub(super) fn range_end(self, from: u32) -> Option<u32> {
        let next_home = self.home(from) as u64 + 1;
        let within = (next_home << 32).div_ceil(self.bucket_count() as u64) >> self.depth();
        let exact =
            within << self.depth() == (next_home << 32).div_ceil(self.bucket_count() as u64);
        let base = if self.depth() == 0 {
            0
        } else {
            u64::from(from >> (32 - self.depth()) << (32 - self.depth()))
        };
        u32::try_from(base + within + u64::from(!exact)).ok()
    }

    /// Adds an entry. The caller must have checked that there is space.
    #[inline]
    pub(super) fn insert(&mut self, entry: Entry) {
        let mut at = self.home(entry.hash);
        while self.bucket(at).is_full() {
            at = self.after(at);
        }
        self.bucket_mut(at).push(entry);
    }

    /// Removes an entry and shifts back entries that had overflowed past it.
    pub(super) fn remove(&mut self, mut hole: usize, index: usize) {
        let mut was_full = self.bucket(hole).is_full();
        self.bucket_mut(hole).take(index);
        if !was_full {
            return;
        }
        // Only an entry that overflowed past a full bucket can have its home at or before that
        // bucket.
        let mut at = hole;
        let mut from = self.first_hash(hole + 1);
        while was_full {
            at = self.after(at);
            let bucket = self.bucket(at);
            let end = self.first_hash(at + 1);
            was_full = bucket.is_full();
            // Its home is not among the buckets after the hole, up to this one.
            if let Some((index, entry)) =
                bucket.first_outside(self.depth(), from, end.wrapping_sub(from))
            {
                self.bucket_mut(hole).push(entry);
                self.bucket_mut(at).take(index);
                hole = at;
                from = end;
            }
        }
    }

    /// A copy with another number of buckets.
    pub(super) fn moved(self, heap: &mut Heap, bucket_count: usize, is_detached: bool) -> Segment {
        let mut other = Segment::new(heap, bucket_count, self.depth(), is_detached);
        self.entries().for_each(|entry| other.insert(entry));
        other
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = Entry> + '_ {
        (0..self.bucket_count()).flat_map(|at| self.bucket(at).entries())
    }

    /// The number of entries that a split would move to the upper half.
    pub(super) fn entries_upper(self) -> usize {
        self.entries()
            .filter(|entry| entry.hash << self.depth() >> 31 == 1)
            .count()
    }

    /// Asserts the probing invariant. Returns the number of entries.
    pub(super) fn check(self) -> usize {
        let mut len = 0;
        for at in 0..self.bucket_count() {
            let bucket = self.bucket(at);
            len += bucket.len();
            for index in bucket.len()..BUCKET_ENTRIES {
                assert!(
                    bucket.get(index).is_none(),
                    "entries are packed to the front"
                );
            }
            for entry in bucket.entries() {
                let mut before = self.home(entry.hash);
                while before != at {
                    assert!(
                        self.bucket(before).is_full(),
                        "an entry that a lookup would not reach"
                    );
                    before = self.after(before);
                }
            }
        }
        len
    }
}
