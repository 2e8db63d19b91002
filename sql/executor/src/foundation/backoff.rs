//! Tries a plan's shortcut less often the more often it fails.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

/// A shortcut that always fails is tried in one of this many executions.
const PERIOD_MAX: u32 = 256;

/// A plan belongs to one session, so the counters need no common lock.
#[derive(Default)]
pub(crate) struct Backoff {
    /// The executions that pass before the next attempt.
    skips: AtomicU32,
    /// Doubles with each failure.
    penalty: AtomicU32,
}

impl Backoff {
    /// One that leaves out the first execution.
    pub(crate) fn from_second_execution() -> Self {
        Self {
            skips: AtomicU32::new(1),
            ..Self::default()
        }
    }

    /// Whether this execution makes an attempt. That counts as failed until [`Self::succeed`].
    pub(crate) fn attempt(&self) -> bool {
        if let Some(left) = self.skips.load(Relaxed).checked_sub(1) {
            self.skips.store(left, Relaxed);
            return false;
        }
        let penalty = self.penalty.load(Relaxed);
        self.skips.store(penalty, Relaxed);
        self.penalty
            .store((2 * penalty + 1).min(PERIOD_MAX - 1), Relaxed);
        true
    }

    pub(crate) fn succeed(&self) {
        self.skips.store(0, Relaxed);
        // This undoes the attempt's doubling, and one more.
        self.penalty.store(self.penalty.load(Relaxed) / 4, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_thin_out_the_attempts_until_one_succeeds() {
        let backoff = Backoff::default();
        let attempts = Vec::from_iter((0..2000).filter(|_| backoff.attempt()));
        assert_eq!(attempts[..6], [0, 1, 3, 7, 15, 31]);
        assert_eq!(attempts.len(), 15);
        backoff.succeed();
        assert!(backoff.attempt());
    }
}
