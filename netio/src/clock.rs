//! Monotonic and wall-clock time, as separate types so that they cannot be mixed.

/// Nanoseconds since an arbitrary point before process start. Never decreases. Use it to measure
/// durations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MonotonicNs(pub u64);

/// Milliseconds since the Unix epoch. May jump. Use it for expiry times that users and other hosts
/// see.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WallMs(pub u64);

/// Both clocks, read together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// For durations.
    pub monotonic: MonotonicNs,
    /// For dates.
    pub wall: WallMs,
    /// The wall clock's microseconds past its millisecond, for `TIME`.
    pub wall_us_part: u16,
}

impl MonotonicNs {
    /// Nanoseconds since `earlier`, or zero if `earlier` is later.
    #[inline]
    pub fn since(self, earlier: MonotonicNs) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Reads the monotonic clock for a rare branch, so that the function around it stays small enough
/// to inline.
#[inline(never)]
pub(crate) fn monotonic() -> MonotonicNs {
    let (seconds, ns) = read(libc::CLOCK_MONOTONIC);
    MonotonicNs(seconds * 1_000_000_000 + ns)
}

impl Now {
    /// Reads the system clocks. Two vDSO calls, about 40 ns.
    pub(crate) fn from_system() -> Now {
        let monotonic = read(libc::CLOCK_MONOTONIC);
        let wall = read(libc::CLOCK_REALTIME);
        let us = wall.1 as u32 / 1_000;
        Now {
            monotonic: MonotonicNs(monotonic.0 * 1_000_000_000 + monotonic.1),
            wall: WallMs(wall.0 * 1_000 + u64::from(us / 1_000)),
            wall_us_part: (us % 1_000) as u16,
        }
    }
}

/// Nanoseconds since boot. Unlike the monotonic clock, it keeps running while the machine is
/// suspended.
pub fn boottime_ns() -> u64 {
    let (seconds, ns) = read(libc::CLOCK_BOOTTIME);
    seconds * 1_000_000_000 + ns
}

/// Seconds and nanoseconds of one clock.
fn read(clock: libc::clockid_t) -> (u64, u64) {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: `time` is valid for writing for the duration of the call.
    let done = unsafe { libc::clock_gettime(clock, &mut time) };
    assert!(done == 0, "a system clock is unavailable");
    (time.tv_sec as u64, time.tv_nsec as u64)
}
