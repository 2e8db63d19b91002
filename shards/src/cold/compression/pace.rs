//! How fast the hand that compresses values goes round the tables.
//!
//! While it finds much to compress, it is *eager*, and moves whenever memory is short. Otherwise
//! new plain data pays for its steps, so a shard full of values that do not compress is left alone.

/// Each byte of new plain data pays for visiting this many bytes of records. So a lap takes about
/// as long as replacing a sixteenth of the shard.
const VISITED_PER_NEW_BYTE: isize = 24;
/// What a step costs at least, and what must have been earned before it.
const STEP_BYTES_MIN: usize = 64 << 10;
/// While the data changes, each periodic tick pays for this much. That finds values which have
/// replaced others of their size.
const TICK_BYTES: usize = 512 << 10;

#[derive(Default)]
pub(super) struct Pace {
    /// The laps that end the eager phase, including the current one.
    eager_laps: u8,
    /// The bytes of records that the hand may visit.
    credit_bytes: usize,
    /// The shard's memory without its frames, when that was last observed.
    plain_bytes: usize,
}

impl Pace {
    pub(super) fn is_eager(&self) -> bool {
        self.eager_laps > 0
    }

    /// Lets the hand finish this lap and a whole further one.
    pub(super) fn hurry(&mut self) {
        self.eager_laps = 2;
    }

    pub(super) fn end_lap(&mut self) {
        self.eager_laps = self.eager_laps.saturating_sub(1);
    }

    #[inline]
    pub(super) fn allows_step(&self, plain_bytes: usize) -> bool {
        self.is_eager() || self.credit_at(plain_bytes) >= STEP_BYTES_MIN
    }

    #[inline]
    fn credit_at(&self, plain_bytes: usize) -> usize {
        let growth_bytes = plain_bytes as isize - self.plain_bytes as isize;
        (self.credit_bytes).saturating_add_signed(growth_bytes * VISITED_PER_NEW_BYTE)
    }

    /// Takes account of the growth so far. Credit beyond one lap of `used_bytes` is useless.
    pub(super) fn observe(&mut self, plain_bytes: usize, used_bytes: usize) {
        self.credit_bytes = self.credit_at(plain_bytes).min(used_bytes);
        self.plain_bytes = plain_bytes;
    }

    pub(super) fn tick(&mut self) {
        self.credit_bytes += TICK_BYTES;
    }

    /// Pays for a step, which has left `plain_bytes`.
    pub(super) fn spend(&mut self, visited_bytes: usize, plain_bytes: usize) {
        let cost_bytes = visited_bytes.max(STEP_BYTES_MIN);
        self.credit_bytes = self.credit_bytes.saturating_sub(cost_bytes);
        self.plain_bytes = plain_bytes;
    }
}
