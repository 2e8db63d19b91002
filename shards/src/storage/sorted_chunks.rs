//! A sorted multiset of integers, in two levels.
//!
//! It takes about half the memory of a `BTreeSet`. If the numbers are spread evenly, as hashes are,
//! all cache misses of a lookup can be prefetched.

use super::heap::prefetch;

/// A chunk that outgrows this is split.
const CHUNK_LEN_MAX: usize = 64;
/// Neighbours that together have no more than this are merged.
const MERGED_LEN_MAX: usize = CHUNK_LEN_MAX / 2;
/// The capacity of a chunk is a multiple of this many numbers, which fill a cache line.
const CAPACITY_STEP: usize = 8;
/// A search first tries the chunks within this distance of its guess.
const GUESS_ERROR: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct SortedChunks {
    /// The greatest number of each chunk.
    lasts: Vec<u64>,
    /// In ascending order. None is empty.
    chunks: Vec<Vec<u64>>,
    len: usize,
}

impl PartialEq for SortedChunks {
    fn eq(&self, other: &SortedChunks) -> bool {
        self.iter_from(0).eq(other.iter_from(0))
    }
}

impl Eq for SortedChunks {}

impl SortedChunks {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The first chunk that has `number` or a greater one, or the number of chunks.
    fn chunk_of(&self, number: u64) -> usize {
        let guess = self.guess_chunk(number);
        let near = guess.saturating_sub(GUESS_ERROR)..self.lasts.len().min(guess + GUESS_ERROR);
        let found = near.start + self.lasts[near.clone()].partition_point(|last| *last < number);
        // At either end of the range, the chunk may lie beyond it.
        if near.start < found && found < near.end {
            found
        } else {
            self.lasts.partition_point(|last| *last < number)
        }
    }

    /// Where the chunk of `number` is if the numbers are spread evenly.
    fn guess_chunk(&self, number: u64) -> usize {
        ((u128::from(number) * self.lasts.len() as u128) >> u64::BITS) as usize
    }

    pub(crate) fn insert(&mut self, number: u64) {
        if self.chunks.is_empty() {
            self.chunks.push(Vec::new());
            self.lasts.push(number);
        }
        let index = self.chunk_of(number).min(self.chunks.len() - 1);
        let chunk = &mut self.chunks[index];
        if chunk.len() == chunk.capacity() {
            chunk.reserve_exact(CAPACITY_STEP);
        }
        chunk.insert(chunk.partition_point(|other| *other < number), number);
        self.len += 1;
        if chunk.len() > CHUNK_LEN_MAX {
            let upper = with_capacity_step(&[&chunk[CHUNK_LEN_MAX / 2..]]);
            chunk.truncate(CHUNK_LEN_MAX / 2);
            self.chunks.insert(index + 1, upper);
            self.lasts.insert(index + 1, 0);
            self.refresh(index + 1);
        }
        self.refresh(index);
    }

    /// Removes one occurrence. Returns whether there was one.
    pub(crate) fn remove(&mut self, number: u64) -> bool {
        let index = self.chunk_of(number);
        let Some(chunk) = self.chunks.get_mut(index) else {
            return false;
        };
        let Ok(position) = chunk.binary_search(&number) else {
            return false;
        };
        chunk.remove(position);
        self.len -= 1;
        if chunk.is_empty() {
            self.drop_chunk(index);
            return true;
        }
        self.refresh(index);
        self.merge_if_small(index);
        if let Some(previous) = index.checked_sub(1) {
            self.merge_if_small(previous);
        }
        true
    }

    /// Merges the chunk at `index` with the next one, if both are small.
    fn merge_if_small(&mut self, index: usize) {
        if let Some([lower, upper]) = self.chunks.get(index..index + 2)
            && lower.len() + upper.len() <= MERGED_LEN_MAX
        {
            self.chunks[index + 1] = with_capacity_step(&[lower, upper]);
            self.drop_chunk(index);
        }
    }

    fn drop_chunk(&mut self, index: usize) {
        self.chunks.remove(index);
        self.lasts.remove(index);
        if self.chunks.capacity() > 4 * self.chunks.len() {
            self.chunks.shrink_to(2 * self.chunks.len());
            self.lasts.shrink_to(2 * self.lasts.len());
        }
    }

    /// Updates the greatest number of a chunk that has changed, and frees its spare capacity.
    fn refresh(&mut self, index: usize) {
        let chunk = &mut self.chunks[index];
        self.lasts[index] = *chunk.last().expect("no chunk is empty");
        // The allocator may keep a block that is only shrunk.
        if chunk.capacity() - chunk.len() > 2 * CAPACITY_STEP {
            *chunk = with_capacity_step(&[chunk]);
        }
    }

    /// The numbers from `first` on, in ascending order.
    pub(crate) fn iter_from(&self, first: u64) -> impl Iterator<Item = u64> {
        let (head, later) = match self.chunks[self.chunk_of(first)..].split_first() {
            Some((chunk, later)) => {
                let skipped = chunk.partition_point(|other| *other < first);
                (&chunk[skipped..], later)
            }
            None => Default::default(),
        };
        head.iter().chain(later.iter().flatten()).copied()
    }

    /// The first of three steps that prefetch for [`SortedChunks::iter_from`]. Each reads what the
    /// one before has fetched.
    pub(crate) fn prefetch_lasts(&self, first: u64) {
        let from = self.guess_chunk(first).saturating_sub(GUESS_ERROR);
        for offset in (0..=2 * GUESS_ERROR).step_by(CAPACITY_STEP) {
            prefetch(self.lasts.as_ptr().wrapping_add(from + offset).cast());
        }
    }

    /// The second step. Returns the argument of the third.
    pub(crate) fn prefetch_chunk_pointer(&self, first: u64) -> usize {
        let index = self.chunk_of(first);
        prefetch(self.chunks.as_ptr().wrapping_add(index).cast());
        index
    }

    pub(crate) fn prefetch_chunk(&self, index: usize) {
        let chunk = self.chunks.get(index);
        for line in chunk.into_iter().flat_map(|all| all.chunks(CAPACITY_STEP)) {
            prefetch(line.as_ptr().cast());
        }
    }
}

/// The parts in one new chunk.
fn with_capacity_step(parts: &[&[u64]]) -> Vec<u64> {
    let len: usize = parts.iter().map(|part| part.len()).sum();
    let mut chunk = Vec::with_capacity(len.next_multiple_of(CAPACITY_STEP));
    parts.iter().for_each(|part| chunk.extend_from_slice(part));
    chunk
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    #[test]
    fn it_agrees_with_a_sorted_list_while_it_grows_and_shrinks() {
        for (seed, distinct) in [(1, 3), (2, 300), (3, 1 << 30)] {
            let mut rng = Rng::new(seed);
            let (mut set, mut model) = (SortedChunks::default(), Vec::new());
            for step in 0..9000 {
                let number = rng.below(distinct) as u64;
                let at = model.partition_point(|other| *other < number);
                let inserts_in_ten = if step < 3000 { 8 } else { 3 };
                if rng.below(10) < inserts_in_ten {
                    set.insert(number);
                    model.insert(at, number);
                } else if at < model.len() {
                    assert!(set.remove(model.remove(at)));
                } else {
                    assert!(!set.remove(number));
                }
                assert_eq!(set.len(), model.len());
                let expected = model[at..].iter().copied().take(CHUNK_LEN_MAX + 1);
                assert!(set.iter_from(number).take(CHUNK_LEN_MAX + 1).eq(expected));
                let capacity: usize = set.chunks.iter().map(Vec::capacity).sum();
                assert!(capacity <= 2 * set.len() + CHUNK_LEN_MAX, "{seed} {step}");
            }
            assert!(set.iter_from(0).eq(model));
        }
    }
}
