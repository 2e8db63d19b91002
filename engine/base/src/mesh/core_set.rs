//! Bitmaps of cores, with constant-time operations.

use crate::slot_map::{CORE_COUNT_MAX, CoreId};
use std::sync::atomic::{AtomicU64, Ordering};

const WORDS: usize = (CORE_COUNT_MAX as usize).div_ceil(64);

/// A set of cores.
#[derive(Clone, Copy, Default)]
pub(super) struct CoreSet([u64; WORDS]);

/// A set that many cores add to and one drains.
#[derive(Default)]
pub(super) struct AtomicCoreSet([AtomicU64; WORDS]);

#[inline]
fn word_and_bit(core: CoreId) -> (usize, u64) {
    (usize::from(core.0) / 64 % WORDS, 1 << (core.0 % 64))
}

impl CoreSet {
    #[inline]
    pub(super) fn insert(&mut self, core: CoreId) {
        let (word, bit) = word_and_bit(core);
        self.0[word] |= bit;
    }

    #[inline]
    pub(super) fn remove(&mut self, core: CoreId) {
        let (word, bit) = word_and_bit(core);
        self.0[word] &= !bit;
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.iter().fold(0, |bits, word| bits | word) == 0
    }

    /// Removes and returns the first core at or after `cursor`, wrapping around.
    #[inline]
    pub(super) fn take_next(&mut self, cursor: u16) -> Option<CoreId> {
        if self.is_empty() {
            return None;
        }
        let (mut word, bit) = word_and_bit(CoreId(cursor));
        let mut bits = self.0[word] & !(bit - 1);
        while bits == 0 {
            word = (word + 1) % WORDS;
            bits = self.0[word];
        }
        let core = CoreId(word as u16 * 64 + bits.trailing_zeros() as u16);
        self.remove(core);
        Some(core)
    }

    /// The cores in ascending order.
    #[inline]
    pub(super) fn iter(self) -> impl Iterator<Item = CoreId> {
        let mut first = 0;
        let mut words = self;
        std::iter::from_fn(move || {
            if words.is_empty() {
                return None;
            }
            while words.0[0] == 0 {
                first += 64;
                words.0 = std::array::from_fn(|index| words.0.get(index + 1).copied().unwrap_or(0));
            }
            let core = CoreId(first + words.0[0].trailing_zeros() as u16);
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

    #[inline]
    pub(super) fn drain_into(&self, set: &mut CoreSet) {
        for (shared, own) in self.0.iter().zip(&mut set.0) {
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
