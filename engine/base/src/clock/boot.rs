//! Time and entropy for startup, before an I/O backend exists. The event loop must not use them.

use netio::{MonotonicNs, Now, WallMs};
use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hasher};
use std::time::{SystemTime, UNIX_EPOCH};

/// The wall clock time. The monotonic time is zero, because cores measure from their own start.
pub fn now() -> Now {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    Now {
        monotonic: MonotonicNs(0),
        wall: WallMs(since.as_millis() as u64),
        wall_us_part: (since.subsec_micros() % 1000) as u16,
    }
}

/// 64 random bits from the operating system, through the standard library's seeded hasher.
pub fn entropy() -> u64 {
    let mut hasher = RandomState::new().build_hasher();
    hasher.write_u64(0);
    hasher.finish()
}
