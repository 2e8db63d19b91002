//! Limits the share of a busy core that writing a snapshot takes.
//!
//! A worker that is always runnable loses its CPU for whole scheduler slices, to the kernel's I/O
//! threads among others. One that sleeps between slices of work is woken at once when a request
//! arrives.

use crate::server::{Context, Server};
use netio::{Kernel, MonotonicNs};

/// Work between two rests, and how many times longer a rest is.
const SLICE_NS: u64 = 100_000;
const REST_FACTOR: u64 = 3;
/// Time lost to preemption earns no longer rest than this.
const REST_NS_MAX: u64 = 2_000_000;
/// A core counts as busy if it had this many requests in the last period. Health checks alone do
/// not slow a snapshot down.
const PERIOD_NS: u64 = 10_000_000;
const BUSY_REQUESTS: u64 = 4;

#[derive(Default)]
pub(super) struct Pace {
    /// Time spent since the last rest.
    worked_ns: u64,
    resumes_at: MonotonicNs,
    is_busy: bool,
    /// The start of the current period, and the number of requests by then.
    period: (MonotonicNs, u64),
}

impl Pace {
    pub(super) fn note_requests(&mut self, total: u64, now: MonotonicNs) {
        let (since, before) = self.period;
        if now.since(since) >= PERIOD_NS {
            self.is_busy = total.saturating_sub(before)
                >= BUSY_REQUESTS.saturating_mul(now.since(since) / PERIOD_NS);
            self.period = (now, total);
        }
    }

    /// When the next step may run.
    pub(super) fn resumes_at(&self) -> MonotonicNs {
        self.resumes_at
    }

    /// Runs one step.
    pub(super) fn run<'c, K: Kernel, S: Server, T>(
        &mut self,
        cx: &mut Context<'c, K, S>,
        step: impl FnOnce(&mut Context<'c, K, S>) -> T,
    ) -> T {
        let began_ns = cx.kernel.stamp_ns();
        let result = step(cx);
        self.record(cx.kernel.stamp_ns().saturating_sub(began_ns), || {
            cx.kernel.precise_now().monotonic
        });
        result
    }

    fn record(&mut self, step_ns: u64, now: impl FnOnce() -> MonotonicNs) {
        self.worked_ns = if self.is_busy {
            self.worked_ns + step_ns
        } else {
            0
        };
        if self.worked_ns >= SLICE_NS {
            self.resumes_at = MonotonicNs(
                now().0 + (std::mem::take(&mut self.worked_ns) * REST_FACTOR).min(REST_NS_MAX),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The percentage of one simulated second that steps of 25 microseconds take.
    fn duty_percent(requests_per_second: u64) -> u64 {
        let mut pace = Pace::default();
        let mut now = MonotonicNs(0);
        let mut worked_ns = 0;
        while now.0 < 1_000_000_000 {
            pace.note_requests(now.0 * requests_per_second / 1_000_000_000, now);
            now = MonotonicNs(now.max(pace.resumes_at()).0 + 25_000);
            worked_ns += 25_000;
            pace.record(25_000, || now);
        }
        worked_ns / 10_000_000
    }

    #[test]
    fn a_snapshot_takes_a_quarter_of_a_busy_core_and_all_of_an_idle_one() {
        assert_eq!(
            [0, 10, 1000, 1_000_000].map(duty_percent),
            [100, 100, 25, 25]
        );
    }
}
