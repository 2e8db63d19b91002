//! The generator behind `random()` after `setseed`. It is xoroshiro128**, seeded through SplitMix64
//! as in PostgreSQL, so that a seed gives the same numbers there.

use sql_types::Result;

const FRACTION_BITS: u32 = f64::MANTISSA_DIGITS - 1;

pub(crate) struct SeededRandom([u64; 2]);

impl SeededRandom {
    pub(super) fn new(seed: f64) -> Result<Self> {
        ensure!(
            (-1.0..=1.0).contains(&seed),
            INVALID_PARAMETER_VALUE,
            "setseed parameter {seed} is out of allowed range [-1,1]"
        );
        let mut counter = (seed * ((1_u64 << FRACTION_BITS) - 1) as f64) as i64 as u64;
        let mut split_mix = || {
            counter = counter.wrapping_add(0x9E37_79B9_7F4A_7C15);
            let mixed = (counter ^ (counter >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
            let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
            mixed ^ (mixed >> 31)
        };
        Ok(Self([split_mix(), split_mix()]))
    }

    /// At least 0 and less than 1.
    pub(super) fn next_fraction(&mut self) -> f64 {
        let [first, second] = self.0;
        let bits = first.wrapping_mul(5).rotate_left(7).wrapping_mul(9);
        let both = first ^ second;
        self.0 = [
            first.rotate_left(24) ^ both ^ (both << 16),
            both.rotate_left(37),
        ];
        (bits >> (u64::BITS - FRACTION_BITS)) as f64 / (1_u64 << FRACTION_BITS) as f64
    }
}
