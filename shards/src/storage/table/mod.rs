//! An extendible hash table from key hashes to record handles, which grows one segment at a time.
//!
//! A directory indexed by the hash's top bits points to segments, each an array of cache-line
//! buckets. The remaining bits are scaled to the segment's length to select a home bucket, so home
//! buckets stay in hash order at any length. Collisions use linear probing that wraps within the
//! segment. A lookup stops at the first non-full bucket, and deletion shifts displaced entries
//! back, so there are no tombstones.
//!
//! A segment grows by about 1/16 (1/4 for [`Table::of_elements`]) and splits at its maximum size.
//! This takes a few microseconds and reads no records; shrinking and merging work the same way. The
//! maximum differs between partitions, which staggers their splits and lets one reuse the memory
//! that another frees.

mod bucket;
mod segment;

use crate::storage::heap::{Handle, Heap, Relocation, prefetch};
pub(crate) use bucket::Entry;
use bucket::{BUCKET_ENTRIES, Bucket};
use segment::Segment;

/// The size in buckets at which a segment splits ranges from this to twice this, depending on the
/// partition.
const SPLIT_BUCKETS_MIN: usize = 32;

/// The mean entries per bucket above which a segment grows: 7 of 8.
const FILL_MAX: usize = 7;
const _: () = assert!(
    FILL_MAX < BUCKET_ENTRIES,
    "some bucket is not full, or lookups would not end"
);

/// Entries per bucket below which a segment shrinks.
const FILL_MIN: usize = 3;

/// The directory doubles only if it has at least this many entries per pointer, so that skewed
/// hashes cannot inflate it. Segments then grow past their maximum instead.
const ENTRIES_PER_POINTER_MIN: usize = 32;

/// The maximum depth. Beyond it, hashes have too few bits left to distinguish entries.
const DEPTH_MAX: u32 = 24;

/// The hash table of one partition or large collection.
pub(crate) struct Table {
    /// `2^depth` pointers, or none for an empty table. A segment with a smaller local depth
    /// occupies several consecutive slots.
    directory: Vec<Segment>,
    /// Entry count of each segment, at the index of its first directory slot.
    lens: Vec<u32>,
    len: usize,
    /// `32 - depth`: the shift that turns a hash into a directory index.
    shift: u32,
    /// Number of segments whose local depth equals the directory's depth.
    deepest: u32,
    buckets_max: u32,
    /// A full segment grows by `1 / growth_parts`.
    growth_parts: u16,
    /// The segments are outside the arena; see [`crate::storage::heap::ElementStore`].
    is_detached: bool,
}

impl Drop for Table {
    fn drop(&mut self) {
        if self.is_detached {
            self.directory.dedup();
            self.directory.drain(..).for_each(Segment::free_detached);
        }
    }
}

/// Maximum draws to find an occupied slot in one table. All but the emptiest tables are at least
/// three eighths full.
pub(crate) const DRAWS_MAX: usize = 64;

/// The position of an entry. Valid until the table changes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    hash: u32,
    bucket: u32,
    index: u8,
}

/// Some neighbouring buckets.
#[derive(Clone, Copy)]
pub(crate) struct Sample<'a> {
    segment: &'a Segment,
    first: usize,
    count: usize,
}

impl Sample<'_> {
    #[inline(always)]
    fn buckets(self) -> impl Iterator<Item = usize> {
        let len = self.segment.bucket_count();
        (self.first..self.first + self.count).map(move |at| if at < len { at } else { at - len })
    }

    #[inline(always)]
    pub(crate) fn visit(self, mut visit: impl FnMut(Entry)) {
        for bucket in self.buckets().map(|at| self.segment.bucket(at)) {
            for index in 0..BUCKET_ENTRIES {
                let Some(entry) = bucket.get(index) else {
                    break;
                };
                visit(entry);
            }
        }
    }
}

/// The bucket in which a lookup starts.
#[derive(Clone, Copy)]
pub(crate) struct Home<'a>(&'a Bucket);

impl Home<'_> {
    /// Prefetches the record that a lookup of `hash` will compare first or, if the entry has
    /// overflowed, the next bucket. `if_absent` runs in the latter case, or if there is no entry.
    #[inline(always)]
    pub(crate) fn prefetch_record(self, hash: u32, heap: &Heap, if_absent: impl FnOnce()) {
        match self.0.first_match(hash) {
            Some(handle) => heap.prefetch(handle),
            None => {
                prefetch(std::ptr::from_ref(self.0).wrapping_add(1).cast());
                if_absent();
            }
        }
    }
}

/// Table statistics for diagnostics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TableStats {
    /// Number of entries.
    pub entries: usize,
    /// Number of segments.
    pub segments: usize,
    /// Number of eight-entry buckets.
    pub buckets: usize,
    /// Memory used by directories.
    pub directory_bytes: usize,
}

impl Table {
    /// An empty table; `partition` only decides at which length its segments split.
    pub(crate) fn new(partition: u16) -> Table {
        let share = usize::from(partition % 256);
        Table {
            directory: Vec::new(),
            lens: Vec::new(),
            len: 0,
            shift: 32,
            deepest: 0,
            buckets_max: (SPLIT_BUCKETS_MIN + SPLIT_BUCKETS_MIN * share / 256) as u32,
            growth_parts: 16,
            is_detached: false,
        }
    }

    /// An empty table whose segments grow in steps four times as large. Inserts move a quarter as
    /// many entries, and each entry costs about one more byte. For collection elements, which can
    /// arrive by the hundred thousand in one table.
    pub(crate) fn of_elements() -> Table {
        let mut table = Table::new(0);
        table.growth_parts = 4;
        table
    }

    /// Moves the segments out of the arena or back, and replaces every handle. The order of entries
    /// stays the same.
    pub(crate) fn set_detached(
        &mut self,
        heap: &mut Heap,
        is_detached: bool,
        mut replace: impl FnMut(&mut Heap, Handle) -> Handle,
    ) {
        let mut first = 0;
        while let Some(&segment) = self.directory.get(first) {
            let mut copy = segment.copied(heap, is_detached);
            let pointers = self.pointers(segment);
            for at in 0..segment.bucket_count() {
                for (index, entry) in segment.bucket(at).entries().enumerate() {
                    copy.bucket_mut(at)
                        .set_handle(index, replace(heap, entry.handle));
                }
            }
            self.point(first, pointers, copy, self.lens[first] as usize);
            segment.free(heap);
            first += pointers;
        }
        self.is_detached = is_detached;
    }

    /// A copy of a detached table, with the same handles.
    pub(crate) fn duplicate(&self, heap: &mut Heap) -> Table {
        let mut directory = Vec::with_capacity(self.directory.len());
        while let Some(&segment) = self.directory.get(directory.len()) {
            directory.resize(
                directory.len() + self.pointers(segment),
                segment.copied(heap, true),
            );
        }
        Table {
            directory,
            lens: self.lens.clone(),
            ..*self
        }
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Prefetches the home bucket of a hash.
    #[inline]
    pub(crate) fn prefetch(&self, hash: u32) {
        if let Some(segment) = self.directory.get(self.index(hash)) {
            prefetch(segment.address(segment.home(hash)));
        }
    }

    /// Like [`Table::prefetch`], and returns the bucket.
    #[inline(always)]
    pub(crate) fn prefetch_home(&self, hash: u32) -> Option<Home<'_>> {
        let segment = self.directory.get(self.index(hash))?;
        let at = segment.home(hash);
        prefetch(segment.address(at));
        Some(Home(segment.bucket(at)))
    }

    /// The first entry with this hash. Nearly always, there is no other.
    #[inline(always)]
    pub(crate) fn first_match(&self, hash: u32) -> Option<Handle> {
        self.find(hash, |_| true).map(|(_, handle)| handle)
    }

    /// Prefetches the first record that a lookup of `hash` will compare.
    #[inline]
    pub(crate) fn prefetch_records(&self, hash: u32, heap: &Heap) {
        self.first_match(hash)
            .into_iter()
            .for_each(|handle| heap.prefetch(handle));
    }

    /// Visits the handles that a lookup of `hash` will compare.
    #[inline]
    pub(crate) fn visit_candidates(&self, hash: u32, visit: impl Fn(Handle)) {
        if let Some(segment) = self.directory.get(self.index(hash)) {
            let mut at = segment.home(hash);
            loop {
                let bucket = segment.bucket(at);
                let mut bits = bucket.matches(hash);
                while bits != 0 {
                    if let Some(handle) = bucket.handle(bits.trailing_zeros() as usize) {
                        visit(handle);
                    }
                    bits &= bits - 1;
                }
                if !bucket.is_full() {
                    return;
                }
                at = segment.after(at);
            }
        }
    }

    /// The entry with this hash for which `is_match` holds.
    #[inline(always)]
    pub(crate) fn find(
        &self,
        hash: u32,
        mut is_match: impl FnMut(Handle) -> bool,
    ) -> Option<(Place, Handle)> {
        let segment = self.directory.get(self.index(hash))?;
        let mut at = segment.home(hash);
        loop {
            let bucket = segment.bucket(at);
            let mut bits = bucket.matches(hash);
            while bits != 0 {
                let index = bits.trailing_zeros() as usize;
                if let Some(handle) = bucket.handle(index)
                    && is_match(handle)
                {
                    return Some((
                        Place {
                            hash,
                            bucket: at as u32,
                            index: index as u8,
                        },
                        handle,
                    ));
                }
                bits &= bits - 1;
            }
            if !bucket.is_full() {
                return None;
            }
            at = segment.after(at);
        }
    }

    /// Points an entry at another record of the same key.
    #[inline]
    pub(crate) fn replace(&mut self, place: Place, handle: Handle) {
        let index = self.index(place.hash);
        self.directory[index]
            .bucket_mut(place.bucket as usize)
            .set_handle(usize::from(place.index), handle);
    }

    /// Sizes an empty table as if about `entries` had been inserted one by one. Does nothing to a
    /// table that is not empty.
    pub(crate) fn reserve(&mut self, heap: &mut Heap, entries: usize) {
        if !self.directory.is_empty() || entries == 0 {
            return;
        }
        let share = |depth: u32| entries.div_ceil(1 << depth);
        let fits = |depth: &u32| buckets_for(share(*depth)) <= self.buckets_max as usize;
        let depth = (0..DEPTH_MAX).find(fits).unwrap_or(DEPTH_MAX);
        self.directory = (0..1 << depth)
            .map(|_| Segment::new(heap, buckets_for(share(depth)), depth, self.is_detached))
            .collect();
        self.lens = vec![0; 1 << depth];
        self.shift = 32 - depth;
        self.deepest = 1 << depth;
    }

    /// Releases unused capacity from [`Table::reserve`]: all of it if the table is empty, and
    /// otherwise down to the most that its entries would normally get.
    pub(crate) fn fit(&mut self, heap: &mut Heap) {
        if self.len == 0 {
            return self.clear(heap);
        }
        let mut first = 0;
        while let Some(segment) = self.directory.get(first) {
            let segment = *segment;
            let pointers = self.pointers(segment);
            let len = self.lens[first] as usize;
            if len < segment.bucket_count() * FILL_MIN.midpoint(FILL_MAX)
                && buckets_for(len) < segment.bucket_count()
            {
                let shorter = segment.moved(heap, buckets_for(len), self.is_detached);
                self.point(first, pointers, shorter, len);
                segment.free(heap);
            }
            first += pointers;
        }
    }

    /// Adds an entry. The caller must have checked that its key is absent.
    pub(crate) fn insert(&mut self, heap: &mut Heap, hash: u32, handle: Handle) {
        if self.directory.is_empty() {
            self.directory
                .push(Segment::new(heap, 1, 0, self.is_detached));
            self.lens.push(0);
            self.deepest = 1;
        }
        let mut first = self.first(self.index(hash));
        if self.lens[first] as usize >= self.directory[first].bucket_count() * FILL_MAX {
            self.grow_or_split(heap, first);
            first = self.first(self.index(hash));
        }
        self.directory[first].insert(Entry { hash, handle });
        // The pointers of one segment are equal, and inserting changes none of them.
        self.lens[first] += 1;
        self.len += 1;
    }

    /// Removes an entry.
    pub(crate) fn remove(&mut self, heap: &mut Heap, place: Place) {
        let first = self.first(self.index(place.hash));
        self.directory[first].remove(place.bucket as usize, usize::from(place.index));
        self.lens[first] -= 1;
        self.len -= 1;
        let buckets = self.directory[first].bucket_count();
        if (self.lens[first] as usize) < buckets * FILL_MIN
            && (buckets > 1 || self.len == 0 || self.shift < 32)
        {
            self.shrink_or_merge(heap, first);
        }
    }

    /// Removes one segment and appends its handles to `handles`. Returns `false` if none was left.
    /// Afterwards the table supports only further calls of this method.
    pub(crate) fn take_segment(&mut self, heap: &mut Heap, handles: &mut Vec<Handle>) -> bool {
        let Some(index) = self.directory.len().checked_sub(1) else {
            return false;
        };
        let first = self.first(index);
        let segment = self.directory[first];
        handles.extend(segment.entries().map(|entry| entry.handle));
        self.len -= self.lens[first] as usize;
        self.directory.truncate(first);
        self.lens.truncate(first);
        segment.free(heap);
        true
    }

    /// Visits, in no particular order, every entry whose hash lies between `from` and the end of
    /// `from`'s home bucket, including entries displaced by overflow. Returns the start of the next
    /// range, or `None` at the end of the table.
    ///
    /// Ranges are defined by hash, so an entry that exists throughout a scan is in exactly one of
    /// them, however the table changes between calls.
    pub(crate) fn visit_range(&self, from: u32, visit: &mut dyn FnMut(Entry)) -> Option<u32> {
        let segment = self.directory.get(self.index(from))?;
        let home = segment.home(from);
        let next = segment.range_end(from);
        let mut at = home;
        loop {
            let bucket = segment.bucket(at);
            for entry in bucket.entries() {
                // Segments never share a bucket, so the upper bound matters only within this one.
                if entry.hash >= from && next.is_none_or(|next| entry.hash < next) {
                    visit(entry);
                }
            }
            if !bucket.is_full() {
                return next;
            }
            at = segment.after(at);
        }
    }

    /// Defragments one range of [`Table::visit_range`], and the segment if the range is its first.
    /// `relocate` returns a record's new handle if it moved.
    pub(crate) fn defrag(
        &mut self,
        heap: &mut Heap,
        pass: &mut Relocation,
        from: u32,
        mut relocate: impl FnMut(&mut Heap, &mut Relocation, Handle) -> Option<Handle>,
    ) -> Option<u32> {
        let index = self.index(from);
        let segment = *self.directory.get(index)?;
        if from == 0 {
            pass.reallocate_vec(&mut self.directory);
            pass.reallocate_vec(&mut self.lens);
        }
        if from << segment.depth() == 0
            && let Some(copy) = segment.relocated(heap, pass)
        {
            self.point(
                index,
                self.pointers(segment),
                copy,
                self.lens[index] as usize,
            );
            segment.free(heap);
        }
        let mut entries = Vec::with_capacity(2 * BUCKET_ENTRIES);
        let next = self.visit_range(from, &mut |entry| {
            if self.is_detached {
                entries.push(entry);
            } else if !pass.skips(entry.handle) {
                heap.prefetch(entry.handle);
                entries.push(entry);
            }
        });
        for Entry { hash, handle } in entries {
            if let Some(new) = relocate(heap, pass, handle) {
                let (place, _) = self
                    .find(hash, |other| other == handle)
                    .expect("the entry was just visited");
                self.replace(place, new);
            }
        }
        next
    }

    /// Up to `buckets` consecutive buckets at a position chosen by `random`, which are prefetched.
    #[inline]
    pub(crate) fn sample(&self, random: u64, buckets: usize) -> Option<Sample<'_>> {
        let segment = self.directory.get(self.index(random as u32))?;
        let first = (((random >> 32) * segment.bucket_count() as u64) >> 32) as usize;
        let sample = Sample {
            segment,
            first,
            count: buckets.min(segment.bucket_count()),
        };
        sample
            .buckets()
            .for_each(|at| prefetch(segment.address(at)));
        Some(sample)
    }

    /// Visits every entry.
    pub(crate) fn visit(&self, visit: &mut dyn FnMut(Entry)) {
        let mut index = 0;
        while let Some(segment) = self.directory.get(index) {
            segment.entries().for_each(&mut *visit);
            index += self.pointers(*segment);
        }
    }

    /// The entry in the slot chosen by `random`, uniformly within the chosen segment. `None` if
    /// that slot is empty.
    pub(crate) fn pick(&self, random: u64) -> Option<Entry> {
        let segment = self.directory.get(self.index(random as u32))?;
        let bucket = (((random >> 35) * segment.bucket_count() as u64) >> 29) as usize;
        segment
            .bucket(bucket)
            .get((random >> 32) as usize % BUCKET_ENTRIES)
    }

    /// The table's statistics.
    pub(crate) fn stats(&self) -> TableStats {
        let mut stats = TableStats {
            entries: self.len,
            directory_bytes: self.directory_bytes(),
            ..TableStats::default()
        };
        let mut index = 0;
        while let Some(segment) = self.directory.get(index) {
            stats.segments += 1;
            stats.buckets += segment.bucket_count();
            index += self.pointers(*segment);
        }
        stats
    }

    /// Memory outside the heap's blocks.
    pub(crate) fn directory_bytes(&self) -> usize {
        self.directory.capacity() * size_of::<Segment>() + self.lens.capacity() * size_of::<u32>()
    }

    #[inline]
    fn index(&self, hash: u32) -> usize {
        (u64::from(hash) >> self.shift) as usize
    }

    fn depth(&self) -> u32 {
        32 - self.shift
    }

    /// The number of consecutive directory slots that point to this segment.
    #[inline]
    fn pointers(&self, segment: Segment) -> usize {
        1 << (self.depth() - segment.depth())
    }

    /// The first directory slot that points to the same segment as `index`.
    #[inline]
    fn first(&self, index: usize) -> usize {
        index & !(self.pointers(self.directory[index]) - 1)
    }

    fn point(&mut self, first: usize, count: usize, segment: Segment, len: usize) {
        self.directory[first..first + count].fill(segment);
        self.lens[first] = len as u32;
    }

    /// Grows or splits a segment.
    fn grow_or_split(&mut self, heap: &mut Heap, first: usize) {
        let segment = self.directory[first];
        if segment.bucket_count() >= self.buckets_max as usize && segment.depth() < DEPTH_MAX {
            let may_double = self.len / ENTRIES_PER_POINTER_MIN >= self.directory.len() * 2;
            if segment.depth() < self.depth() || may_double {
                let upper = segment.entries_upper();
                let len = self.lens[first] as usize;
                // Split only if both halves get a reasonable share.
                if upper >= len / 8 && len - upper >= len / 8 {
                    return self.split(heap, first, len - upper, upper);
                }
            }
        }
        let longer = segment.moved(
            heap,
            self.longer_than(segment.bucket_count()),
            self.is_detached,
        );
        let pointers = self.pointers(segment);
        let len = self.lens[first] as usize;
        self.point(first, pointers, longer, len);
        segment.free(heap);
    }

    /// The next size of a segment with this many buckets.
    fn longer_than(&self, buckets: usize) -> usize {
        buckets + (buckets / self.growth_parts as usize).max(1)
    }

    fn split(&mut self, heap: &mut Heap, mut first: usize, lower_len: usize, upper_len: usize) {
        let segment = self.directory[first];
        if segment.depth() == self.depth() {
            self.double_directory();
            first *= 2;
        }
        let depth = segment.depth() + 1;
        let mut lower = Segment::new(heap, buckets_for(lower_len), depth, self.is_detached);
        let mut upper = Segment::new(heap, buckets_for(upper_len), depth, self.is_detached);
        for entry in segment.entries() {
            if entry.hash << (depth - 1) >> 31 == 0 {
                lower.insert(entry)
            } else {
                upper.insert(entry)
            }
        }
        let pointers = self.pointers(lower);
        if depth == self.depth() {
            self.deepest += 2;
        }
        self.point(first, pointers, lower, lower_len);
        self.point(first + pointers, pointers, upper, upper_len);
        segment.free(heap);
    }

    fn double_directory(&mut self) {
        let mut directory = Vec::with_capacity(self.directory.len() * 2);
        let mut lens = Vec::with_capacity(self.lens.len() * 2);
        for (segment, len) in self.directory.iter().zip(&self.lens) {
            directory.extend([*segment, *segment]);
            lens.extend([*len, 0]);
        }
        self.directory = directory;
        self.lens = lens;
        self.shift -= 1;
        self.deepest = 0;
    }

    /// Shrinks a segment, or merges it with its sibling.
    fn shrink_or_merge(&mut self, heap: &mut Heap, first: usize) {
        if self.len == 0 {
            return self.clear(heap);
        }
        let segment = self.directory[first];
        let pointers = self.pointers(segment);
        let len = self.lens[first] as usize;
        if segment.depth() > 0 {
            let other_first = first ^ pointers;
            let other = self.directory[other_first];
            let together = len + self.lens[other_first] as usize;
            // Merge well below the split size, so that oscillating usage does not alternate between
            // the two.
            if other.depth() == segment.depth() && together <= self.buckets_max as usize * FILL_MIN
            {
                return self.merge(heap, first.min(other_first), pointers * 2, together);
            }
        }
        let buckets = buckets_for(len);
        if buckets < segment.bucket_count() {
            let shorter = segment.moved(heap, buckets, self.is_detached);
            self.point(first, pointers, shorter, len);
            segment.free(heap);
        }
    }

    fn merge(&mut self, heap: &mut Heap, first: usize, pointers: usize, len: usize) {
        let lower = self.directory[first];
        let upper = self.directory[first + pointers / 2];
        let mut joined = Segment::new(heap, buckets_for(len), lower.depth() - 1, self.is_detached);
        lower
            .entries()
            .chain(upper.entries())
            .for_each(|entry| joined.insert(entry));
        if lower.depth() == self.depth() {
            self.deepest -= 2;
        }
        self.point(first, pointers, joined, len);
        lower.free(heap);
        upper.free(heap);
        while self.deepest == 0 {
            self.halve_directory();
        }
    }

    fn halve_directory(&mut self) {
        self.directory = self.directory.iter().copied().step_by(2).collect();
        self.lens = self.lens.iter().copied().step_by(2).collect();
        self.shift += 1;
        let depth = self.depth();
        self.deepest = self
            .directory
            .iter()
            .filter(|segment| segment.depth() == depth)
            .count() as u32;
    }

    fn clear(&mut self, heap: &mut Heap) {
        debug_assert_eq!(self.len, 0);
        while self.take_segment(heap, &mut Vec::new()) {}
        self.directory = Vec::new();
        self.lens = Vec::new();
        self.shift = 32;
        self.deepest = 0;
    }

    /// Asserts the internal invariants. For tests and `DEBUG`.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub(crate) fn check(&self) {
        let mut index = 0;
        let mut len = 0;
        let mut deepest = 0;
        assert_eq!(
            self.directory.len(),
            if self.directory.is_empty() {
                0
            } else {
                1 << self.depth()
            }
        );
        while index < self.directory.len() {
            let segment = self.directory[index];
            let pointers = self.pointers(segment);
            assert!(
                index % pointers == 0
                    && self.directory[index..index + pointers]
                        .iter()
                        .all(|other| *other == segment)
            );
            let low = (index as u64) << self.shift;
            let high = ((index + pointers) as u64) << self.shift;
            let entries = segment.check();
            assert!(
                segment
                    .entries()
                    .all(|entry| (low..high).contains(&u64::from(entry.hash))),
                "an entry is in the wrong segment"
            );
            assert_eq!(entries, self.lens[index] as usize);
            assert!(entries <= segment.bucket_count() * FILL_MAX);
            len += entries;
            deepest += u32::from(segment.depth() == self.depth());
            index += pointers;
        }
        assert_eq!(len, self.len);
        assert_eq!(deepest, self.deepest, "segments as deep as the directory");
        assert!(
            self.directory.is_empty() || deepest > 0,
            "the directory is deeper than needed"
        );
    }
}

/// The number of buckets for `entries`, with some headroom.
fn buckets_for(entries: usize) -> usize {
    (entries + 1 + entries / 16).div_ceil(FILL_MAX)
}

#[cfg(test)]
mod tests;
