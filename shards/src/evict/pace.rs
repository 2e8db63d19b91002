//! Spreads the eviction of a large excess over event-loop iterations.

/// Evictions per tick or millisecond, up to 0.7 ms of CPU when the sampled keys are not in the
/// CPU's cache.
pub(super) const EVICTIONS_PER_ITERATION: usize = 512;
/// What one command may evict of those, and what it may evict even if none are left.
pub(super) const EVICTIONS_PER_CALL_MAX: usize = 128;
const EVICTIONS_PER_CALL_MIN: usize = 4;

/// The evictions that are left in the current iteration.
#[derive(Default)]
pub(super) struct Pace {
    allowance: usize,
    renewed_ms: u64,
}

impl Pace {
    pub(super) fn allowance(&self) -> usize {
        self.allowance
    }

    pub(super) fn renew(&mut self, now: u64) {
        self.allowance = EVICTIONS_PER_ITERATION;
        self.renewed_ms = now;
    }

    #[inline]
    pub(super) fn spend(&mut self, evictions: usize) {
        self.allowance = self.allowance.saturating_sub(evictions);
    }

    /// How many keys a command may evict now.
    pub(super) fn victims_max(&mut self, now: u64) -> usize {
        if now != self.renewed_ms {
            self.renew(now);
        }
        self.allowance
            .clamp(EVICTIONS_PER_CALL_MIN, EVICTIONS_PER_CALL_MAX)
    }
}
