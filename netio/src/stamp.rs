//! A cheap clock for timing single requests, based on the CPU's time stamp counter (TSC).
//!
//! Reading the TSC takes about 8 ns, against 25 ns for the vDSO clock, and a whole pipelined
//! request may take 100 ns. It is used only if it is invariant (same rate on all CPUs at any
//! frequency). Otherwise the monotonic clock is used.

use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering};

/// Nanoseconds since an arbitrary origin. Only the difference between two stamps is meaningful,
/// with an error of up to 0.01%. Call [`calibrate`] first.
#[inline]
pub(crate) fn stamp_ns(monotonic_ns: impl FnOnce() -> u64) -> u64 {
    match NS_PER_TICK.load(Ordering::Relaxed) {
        0 => monotonic_ns(),
        ns_per_tick => Scale { ns_per_tick }.ns(ticks()),
    }
}

/// Measures the TSC frequency. Takes two milliseconds once per process, so call it at startup.
pub(crate) fn calibrate() {
    static MEASUREMENT: Once = Once::new();
    MEASUREMENT.call_once(|| {
        if let Some(scale) = measure() {
            NS_PER_TICK.store(scale.ns_per_tick, Ordering::Relaxed);
        }
    });
}

#[derive(Clone, Copy, Debug)]
struct Scale {
    /// Nanoseconds per tick, as a fraction of 2^32.
    ns_per_tick: u64,
}

impl Scale {
    #[inline]
    fn ns(self, ticks: u64) -> u64 {
        ((u128::from(ticks) * u128::from(self.ns_per_tick)) >> 32) as u64
    }
}

/// The measured [`Scale`], or zero if the TSC is not used. One load is all that a stamp needs.
static NS_PER_TICK: AtomicU64 = AtomicU64::new(0);

#[cfg(target_arch = "x86_64")]
fn measure() -> Option<Scale> {
    use std::arch::x86_64::__cpuid;
    use std::time::{Duration, Instant};
    const PERIOD: Duration = Duration::from_millis(2);
    // Leaf 0x8000_0007, EDX bit 8: invariant TSC. Check the highest extended leaf first.
    let invariant =
        __cpuid(0x8000_0000).eax >= 0x8000_0007 && __cpuid(0x8000_0007).edx & (1 << 8) != 0;
    if !invariant {
        return None;
    }
    let from = Instant::now();
    let from_ticks = ticks();
    while from.elapsed() < PERIOD {
        std::hint::spin_loop();
    }
    let elapsed = from.elapsed();
    let elapsed_ticks = ticks().wrapping_sub(from_ticks);
    if elapsed_ticks == 0 {
        return None;
    }
    Some(Scale {
        ns_per_tick: ((elapsed.as_nanos() << 32) / u128::from(elapsed_ticks)) as u64,
    })
}

#[cfg(not(target_arch = "x86_64"))]
fn measure() -> Option<Scale> {
    None
}

#[cfg(target_arch = "x86_64")]
#[inline]
fn ticks() -> u64 {
    // SAFETY: every x86-64 processor has the instruction; it reads a counter and touches nothing
    // else.
    unsafe { std::arch::x86_64::_rdtsc() }
}

#[cfg(not(target_arch = "x86_64"))]
fn ticks() -> u64 {
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scale_converts_ticks_to_nanoseconds() {
        let scale = Scale {
            ns_per_tick: (1 << 32) / 3,
        };
        assert_eq!(scale.ns(3_000_000_000_000) / 1_000, 999_999_999);
        assert_eq!(
            Scale {
                ns_per_tick: 1 << 31
            }
            .ns(u64::MAX),
            u64::MAX / 2
        );
    }

    #[test]
    fn stamps_are_monotonic() {
        calibrate();
        let mut last = stamp_ns(|| 0);
        for _ in 0..10_000 {
            let next = stamp_ns(|| last + 1);
            assert!(next >= last);
            last = next;
        }
    }
}
