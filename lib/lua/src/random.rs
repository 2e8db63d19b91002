//! The RNG behind `math.random`: the `lrand48` generator. As in Redis 7, the sequence continues
//! from one script to the next. Scripts are persisted and replicated by their effects, so the
//! sequence never has to be reproduced.

/// The multiplier and increment of `lrand48`, from POSIX.
const MULTIPLIER: u64 = 0x5_DEEC_E66D;
const INCREMENT: u64 = 0xB;
const STATE_BITS: u32 = 48;

/// The 48-bit generator state.
#[derive(Clone, Copy)]
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: i32) -> Random {
        Random(u64::from(seed as u32) << 16 | 0x330E)
    }

    /// The next number in `[0, 1)`.
    pub(crate) fn next(&mut self) -> f64 {
        const LIMIT: u64 = i32::MAX as u64;
        self.0 = self.0.wrapping_mul(MULTIPLIER).wrapping_add(INCREMENT) & ((1 << STATE_BITS) - 1);
        let drawn = self.0 >> (STATE_BITS - 31);
        (drawn % LIMIT) as f64 / LIMIT as f64
    }
}
