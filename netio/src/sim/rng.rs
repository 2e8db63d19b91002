//! The simulator's RNG. A seed yields the same sequence on every machine and in every version.

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng};
use std::ops::RangeInclusive;

/// SplitMix64. Adequate for choosing delays; not cryptographically secure.
#[derive(Clone, Debug)]
pub struct Rng {
    generator: SplitMix64,
}

impl Rng {
    /// Creates an RNG from `seed`.
    pub fn new(seed: u64) -> Rng {
        Rng {
            generator: SplitMix64::seed_from_u64(seed),
        }
    }

    /// Derives an independent RNG, so that draws in one part of a simulation do not shift those in
    /// another.
    pub fn fork(&mut self) -> Rng {
        Rng::new(self.bits())
    }

    /// Returns 64 random bits.
    pub fn bits(&mut self) -> u64 {
        self.generator.next_u64()
    }

    /// A nearly uniform random number below `bound`.
    ///
    /// # Panics
    /// If `bound` is zero.
    pub fn below(&mut self, bound: u64) -> u64 {
        assert!(bound > 0, "the bound must be positive");
        ((u128::from(self.bits()) * u128::from(bound)) >> 64) as u64
    }

    /// A number from `range`, both ends included.
    ///
    /// # Panics
    /// If the range is empty.
    pub fn within(&mut self, range: &RangeInclusive<u64>) -> u64 {
        let low = *range.start();
        let high = *range.end();
        assert!(low <= high, "the range is empty");
        match (high - low).checked_add(1) {
            Some(count) => low + self.below(count),
            None => self.bits(),
        }
    }

    /// True once in `count` draws on average; never for zero.
    pub fn one_in(&mut self, count: u32) -> bool {
        count > 0 && self.below(u64::from(count)) == 0
    }

    /// Shuffles `items` uniformly.
    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for at in (1..items.len()).rev() {
            items.swap(at, self.below(at as u64 + 1) as usize);
        }
    }
}

/// A hash that spreads every bit of `value` over all bits of the result.
pub(super) fn mixed(value: u64) -> u64 {
    let value = (value ^ (value >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    value ^ (value >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_splitmix64_and_is_uniform() {
        let mut rng = Rng::new(0);
        // The published test vector of SplitMix64.
        assert_eq!(rng.bits(), 0xE220_A839_7B1D_CDAF);
        assert_eq!(rng.bits(), 0x6E78_9E6A_A1B9_65F4);
        let mut counts = [0u32; 7];
        for _ in 0..7_000 {
            counts[rng.below(7) as usize] += 1;
        }
        assert!(
            counts.iter().all(|count| (800..1200).contains(count)),
            "{counts:?}"
        );
        assert!(!rng.one_in(0) && rng.one_in(1));
        let mut items: Vec<u32> = (0..100).collect();
        rng.shuffle(&mut items);
        assert_ne!(items, (0..100).collect::<Vec<_>>());
        items.sort_unstable();
        assert_eq!(items, (0..100).collect::<Vec<_>>());
    }
}
