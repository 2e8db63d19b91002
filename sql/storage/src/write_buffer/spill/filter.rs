//! A Bloom filter in which all bits of a key are in one word, so that a lookup has one cache miss.

use sql_types::{Budget, Memory};
use std::hash::{DefaultHasher, Hasher};

/// About 13 bits for each key, at which one lookup in a hundred is a false positive.
const KEYS_PER_WORD: usize = 5;
const BITS_SET_PER_KEY: u32 = 5;

#[derive(Clone, Copy)]
pub(super) struct KeyHash(u64);

impl KeyHash {
    pub(super) fn of(key: &[u8]) -> KeyHash {
        let mut hasher = DefaultHasher::new();
        hasher.write(key);
        KeyHash(hasher.finish())
    }

    /// Taken from the high half of the hash.
    fn word(self, words: usize) -> usize {
        (((self.0 >> 32) * words as u64) >> 32) as usize
    }

    /// Taken from the low half.
    fn mask(self) -> u64 {
        let mut mask = 0;
        for number in 0..BITS_SET_PER_KEY {
            let bit = (self.0 >> (number * u64::BITS.ilog2())) % u64::from(u64::BITS);
            mask |= 1 << bit;
        }
        mask
    }
}

pub(super) struct Filter {
    words: Vec<u64>,
    _reservation: Budget,
}

impl Filter {
    /// `None` if `memory` has no capacity for that many keys.
    pub(super) fn new(keys: usize, memory: &Memory) -> Option<Filter> {
        let words = keys.div_ceil(KEYS_PER_WORD);
        let mut reservation = memory.budget();
        reservation.charge_bytes(words * size_of::<u64>()).ok()?;
        Some(Filter {
            words: vec![0; words],
            _reservation: reservation,
        })
    }

    pub(super) fn insert(&mut self, hash: KeyHash) {
        let word = hash.word(self.words.len());
        self.words[word] |= hash.mask();
    }

    pub(super) fn may_contain(&self, hash: KeyHash) -> bool {
        let mask = hash.mask();
        self.words[hash.word(self.words.len())] & mask == mask
    }
}
