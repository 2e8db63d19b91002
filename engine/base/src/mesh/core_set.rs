//! Bitmaps of cores, with constant-time operations.

use crate::slot_map::{CORE_COUNT_MAX, CoreId};
use std::sync::atomic::{AtomicU64, Ordering};

const WORD_BITS: u16 = u64::BITS as u16;
const WORDS: usize = CORE_COUNT_MAX.div_ceil(WORD_BITS) as usize;

/// A set of cores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CoreSet([u64; WORDS]);

/// A set that many cores add to and one drains.
#[derive(Default)]
pub(super) struct AtomicCoreSet([AtomicU64; WORDS]);

/// The index of a core's word, and its bit in that word.
#[inline]
fn word_and_bit(core: CoreId) -> (usize, u64) {
    // The remainder saves a bounds check, and wraps a cursor that is past the last core.
    let word = usize::from(core.0) / usize::from(WORD_BITS) % WORDS;
    let bit = 1 << (core.0 % WORD_BITS);
    (word, bit)
}

impl FromIterator<CoreId> for CoreSet {
    fn from_iter<I: IntoIterator<Item = CoreId>>(cores: I) -> CoreSet {
        let mut set = CoreSet::default();
        cores.into_iter().for_each(|core| set.insert(core));
        set
    }
}

impl CoreSet {
    #[inline]
    pub fn insert(&mut self, core: CoreId) {
        let (word, bit) = word_and_bit(core);
        self.0[word] |= bit;
    }

    #[inline]
    pub fn remove(&mut self, core: CoreId) {
        let (word, bit) = word_and_bit(core);
        self.0[word] &= !bit;
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.iter().fold(0, |bits, word| bits | word) == 0
    }

    pub fn contains(&self, core: CoreId) -> bool {
        let (word, bit) = word_and_bit(core);
        self.0[word] & bit != 0
    }

    /// The number of cores.
    pub fn count(&self) -> u16 {
        self.0.iter().map(|word| word.count_ones() as u16).sum()
    }

    #[must_use]
    pub fn union(self, other: CoreSet) -> CoreSet {
        CoreSet(std::array::from_fn(|word| self.0[word] | other.0[word]))
    }

    /// Whether it has every core of `other`.
    pub fn includes(self, other: CoreSet) -> bool {
        self.union(other) == self
    }

    /// Removes and returns the first core at or after `cursor`, wrapping around.
    #[inline]
    pub(super) fn take_next(&mut self, cursor: u16) -> Option<CoreId> {
        if self.is_empty() {
            return None;
        }
        let (mut word, bit) = word_and_bit(CoreId(cursor));
        let below_cursor = bit - 1;
        let mut bits = self.0[word] & !below_cursor;
        // The set is not empty, so this ends, at the latest with the lower bits of the same word.
        while bits == 0 {
            word = (word + 1) % WORDS;
            bits = self.0[word];
        }
        let core = CoreId(word as u16 * WORD_BITS + bits.trailing_zeros() as u16);
        self.remove(core);
        Some(core)
    }

    /// The cores in ascending order.
    #[inline]
    pub fn iter(self) -> impl Iterator<Item = CoreId> {
        // Words are shifted down, not indexed, so that the whole set can stay in registers.
        // `first` is the core of the lowest bit.
        let mut first = 0;
        let mut words = self;
        std::iter::from_fn(move || {
            if words.is_empty() {
                return None;
            }
            while words.0[0] == 0 {
                first += WORD_BITS;
                words.0 = std::array::from_fn(|index| words.0.get(index + 1).copied().unwrap_or(0));
            }
            let core = CoreId(first + words.0[0].trailing_zeros() as u16);
            // Clears the lowest set bit.
            words.0[0] &= words.0[0] - 1;
            Some(core)
        })
    }
}

impl AtomicCoreSet {
    /// Adds a core. The core that drains it sees this thread's earlier writes.
    #[inline]
    pub(super) fn insert(&self, core: CoreId) {
        let (word, bit) = word_and_bit(core);
        self.0[word].fetch_or(bit, Ordering::Release);
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0
            .iter()
            .fold(0, |bits, word| bits | word.load(Ordering::Relaxed))
            == 0
    }

    /// Moves the cores into `set`.
    #[inline]
    pub(super) fn drain_into(&self, set: &mut CoreSet) {
        for (shared, own) in self.0.iter().zip(&mut set.0) {
            // A load is much cheaper than a swap, which takes the cache line from the senders.
            if shared.load(Ordering::Relaxed) != 0 {
                *own |= shared.swap(0, Ordering::Acquire);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn iteration_skips_empty_words() {
        for cores in [&[][..], &[0, 63, 64], &[1, CORE_COUNT_MAX - 1], &[130, 131]] {
            let mut set = CoreSet::default();
            cores.iter().for_each(|core| set.insert(CoreId(*core)));
            assert_eq!(set.iter().map(|core| core.0).collect::<Vec<_>>(), cores);
        }
    }
}
