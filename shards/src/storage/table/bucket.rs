//! A hash table bucket: eight hashes and eight handles in one cache line.
//!
//! Entries are packed at the front, so the last handle shows whether the bucket is full. Storing
//! the hash lets a table grow and split without reading records.

use crate::storage::heap::Handle;

/// Entries in one bucket.
pub(super) const BUCKET_ENTRIES: usize = 8;

/// Eight entries; an empty one has handle zero and hash zero.
#[derive(Clone, Copy)]
#[repr(C, align(64))]
pub(super) struct Bucket {
    hashes: [u32; BUCKET_ENTRIES],
    handles: [u32; BUCKET_ENTRIES],
}
const _: () = assert!(size_of::<Bucket>() == crate::storage::heap::LINE_BYTES);

/// A record's hash and handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) hash: u32,
    pub(crate) handle: Handle,
}

impl Bucket {
    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.handles[BUCKET_ENTRIES - 1] != 0
    }

    /// A bit for each entry with this hash. Empty entries match hash zero, so check the handle too.
    #[inline]
    pub(super) fn matches(&self, hash: u32) -> u32 {
        #[cfg(target_arch = "x86_64")]
        // SAFETY: a bucket is 64-byte aligned and starts with eight hashes; SSE2 is part of every
        // x86-64. The loop below compiles to five times as many instructions.
        unsafe {
            use std::arch::x86_64::{
                __m128i, _mm_castsi128_ps, _mm_cmpeq_epi32, _mm_load_si128, _mm_movemask_ps,
                _mm_set1_epi32,
            };
            let halves = self.hashes.as_ptr().cast::<__m128i>();
            let wanted = _mm_set1_epi32(hash as i32);
            let equal = |half| {
                _mm_movemask_ps(_mm_castsi128_ps(_mm_cmpeq_epi32(
                    _mm_load_si128(half),
                    wanted,
                ))) as u32
            };
            equal(halves) | equal(halves.add(1)) << 4
        }
        #[cfg(not(target_arch = "x86_64"))]
        {
            let mut bits = 0;
            for index in 0..BUCKET_ENTRIES {
                bits |= u32::from(self.hashes[index] == hash) << index;
            }
            bits
        }
    }

    /// The handle of the first entry with this hash.
    #[inline(always)]
    pub(super) fn first_match(&self, hash: u32) -> Option<Handle> {
        self.handle(self.matches(hash).lowest_one()? as usize)
    }

    #[inline]
    pub(super) fn handle(&self, index: usize) -> Option<Handle> {
        Handle::from_bits(self.handles[index])
    }

    #[inline]
    pub(super) fn set_handle(&mut self, index: usize, handle: Handle) {
        self.handles[index] = handle.bits();
    }

    /// A binary search, since entries are packed at the front.
    #[inline]
    pub(super) fn len(&self) -> usize {
        const _: () = assert!(BUCKET_ENTRIES == 8);
        let has = |index: usize| usize::from(self.handles[index % BUCKET_ENTRIES] != 0);
        let mut len = 4 * has(3);
        len += 2 * has(len + 1);
        len += has(len);
        len + has(7)
    }

    #[inline]
    pub(super) fn get(&self, index: usize) -> Option<Entry> {
        Some(Entry {
            hash: self.hashes[index],
            handle: self.handle(index)?,
        })
    }

    #[inline]
    pub(super) fn entries(&self) -> impl Iterator<Item = Entry> + '_ {
        (0..BUCKET_ENTRIES).map_while(|index| self.get(index))
    }

    /// The first entry whose hash, shifted left, is not among the `count` values that start at
    /// `from` and may wrap around.
    #[inline]
    pub(super) fn first_outside(
        &self,
        shift: u32,
        from: u32,
        count: u32,
    ) -> Option<(usize, Entry)> {
        // One byte per entry compiles to vector instructions.
        let is_outside = self
            .hashes
            .map(|hash| u8::from((hash << shift).wrapping_sub(from) >= count));
        let index = u64::from_le_bytes(is_outside).trailing_zeros() as usize / 8;
        (index < BUCKET_ENTRIES).then(|| Some((index, self.get(index)?)))?
    }

    /// Adds to a bucket that is not full.
    #[inline]
    pub(super) fn push(&mut self, entry: Entry) {
        let index = self.len();
        self.hashes[index] = entry.hash;
        self.handles[index] = entry.handle.bits();
    }

    /// Removes an entry and moves the last one into its slot.
    #[inline]
    pub(super) fn take(&mut self, index: usize) {
        let last = self.len() - 1;
        self.hashes[index] = self.hashes[last];
        self.handles[index] = self.handles[last];
        self.hashes[last] = 0;
        self.handles[last] = 0;
    }
}
