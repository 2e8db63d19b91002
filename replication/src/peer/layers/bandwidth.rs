//! Limits the rate at which a node sends full syncs. All their connections share one budget.

use super::{Frame, Layer, Stack, Transfer};
use crate::runtime::{Instant, now, sleep_until};
use std::num::NonZeroU64;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// Unused time that a sender may make up for. Without it, timer delays would lower the rate.
const BURST_NS: u64 = 20_000_000;

pub(crate) struct Budget {
    bytes_per_second: NonZeroU64,
    /// When everything that has been reserved will have been sent at that rate.
    free_at_ns: AtomicU64,
}

impl Budget {
    pub(crate) fn new(bytes_per_second: NonZeroU64) -> Budget {
        Budget {
            bytes_per_second,
            free_at_ns: AtomicU64::new(0),
        }
    }

    /// Returns the time from which `bytes` may be sent.
    fn reserve(&self, bytes: usize, now_ns: u64) -> u64 {
        let duration_ns = bytes as u64 * 1_000_000_000 / self.bytes_per_second;
        self.free_at_ns
            .fetch_max(now_ns.saturating_sub(BURST_NS), Relaxed);
        self.free_at_ns.fetch_add(duration_ns, Relaxed)
    }
}

struct Bandwidth {
    below: Stack,
    budget: Arc<Budget>,
}

pub(in crate::peer) fn over(below: Stack, budget: Arc<Budget>) -> Stack {
    Rc::new(Bandwidth { below, budget })
}

impl Layer for Bandwidth {
    fn send<'a>(&'a self, frame: Frame<'a>) -> Transfer<'a, ()> {
        Box::pin(async move {
            sleep_until(Instant(self.budget.reserve(frame.len(), now().0))).await;
            self.below.send(frame).await
        })
    }

    fn receive(&self, bytes_max: usize) -> Transfer<'_, Vec<u8>> {
        self.below.receive(bytes_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_spaced_by_the_rate_and_idle_time_is_not_saved_up() {
        const SECOND_NS: u64 = 1_000_000_000;
        let budget = Budget::new(NonZeroU64::new(1000).unwrap());
        let start_ns = 5 * SECOND_NS - BURST_NS;
        assert_eq!(
            [500, 2000, 1].map(|bytes| budget.reserve(bytes, 5 * SECOND_NS) - start_ns),
            [0, SECOND_NS / 2, SECOND_NS * 5 / 2]
        );
        assert_eq!(
            [1000, 1].map(|bytes| budget.reserve(bytes, 60 * SECOND_NS) + BURST_NS),
            [60 * SECOND_NS, 61 * SECOND_NS]
        );
    }
}
