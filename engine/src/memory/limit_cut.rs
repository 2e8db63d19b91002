//! Gives compression time to fit the data into a `maxmemory` that has just been lowered.
//!
//! Eviction would be faster, but would remove keys that fit once they are compressed. Every core
//! watches the total of all, so one that has finished its own shard waits for the others.

/// The wait ends after this many periodic ticks without progress, about two seconds.
const STALLED_TICKS_MAX: u8 = 20;
/// Progress is a fall of the total by this fraction of it.
const PROGRESS_DIVISOR: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct LimitCut {
    /// The limit that was last observed.
    limit_bytes: Option<usize>,
    wait: Option<Wait>,
}

#[derive(Debug)]
struct Wait {
    /// The server's memory at the cut, or at the last progress.
    total_bytes: usize,
    stalled_ticks: u8,
}

impl LimitCut {
    /// Returns whether a wait begins.
    pub(super) fn observe(&mut self, limit_bytes: usize, total_bytes: usize) -> bool {
        let previous_bytes = self.limit_bytes.replace(limit_bytes);
        let is_lower = previous_bytes.is_none_or(|previous| limit_bytes < previous);
        let is_cut = is_lower && total_bytes > limit_bytes;
        // Reaching the limit does not end the wait: a late dictionary may exceed it again.
        let has_progress = self.wait.as_ref().is_some_and(|wait| {
            total_bytes < wait.total_bytes - wait.total_bytes / PROGRESS_DIVISOR
        });
        if is_cut || has_progress {
            self.wait = Some(Wait {
                total_bytes,
                stalled_ticks: 0,
            });
        }
        is_cut
    }

    /// Call on the periodic tick, unless a training is about to bring progress.
    pub(super) fn tick(&mut self) {
        self.wait.take_if(|wait| {
            wait.stalled_ticks += 1;
            wait.stalled_ticks > STALLED_TICKS_MAX
        });
    }

    /// During a wait, the memory that the server may keep in place of its limit.
    pub(super) fn tolerated_bytes(&self) -> Option<usize> {
        Some(self.wait.as_ref()?.total_bytes.max(self.limit_bytes?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_lasts_while_memory_falls_and_never_tolerates_growth() {
        let mut cut = LimitCut::default();
        assert!(!cut.observe(100_000, 90_000));
        assert!(!cut.observe(100_000, 110_000));
        assert_eq!(cut.tolerated_bytes(), None);

        assert!(cut.observe(10_000, 90_000));
        for total_bytes in [80_000, 70_000, 60_000] {
            assert!(!cut.observe(10_000, total_bytes));
            (0..STALLED_TICKS_MAX).for_each(|_| cut.tick());
            assert!(!cut.observe(10_000, total_bytes + 5000));
            assert_eq!(cut.tolerated_bytes(), Some(total_bytes));
        }
        cut.tick();
        assert!(!cut.observe(10_000, 50_000));
        assert_eq!(cut.tolerated_bytes(), None);
    }

    #[test]
    fn a_wait_outlasts_the_first_fall_below_the_limit() {
        let mut cut = LimitCut::default();
        assert!(cut.observe(10_000, 90_000));
        assert!(!cut.observe(10_000, 9000));
        assert!(!cut.observe(10_000, 10_500));
        assert_eq!(cut.tolerated_bytes(), Some(10_000));
        (0..=STALLED_TICKS_MAX).for_each(|_| cut.tick());
        assert_eq!(cut.tolerated_bytes(), None);
    }
}
