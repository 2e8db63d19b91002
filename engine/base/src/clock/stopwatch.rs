//! A clock for code that has no I/O backend at hand, and only reports how long something took.

use std::sync::LazyLock;
use std::time::Instant;

/// Nanoseconds since the first call. No decision may depend on it, or the simulator could not
/// repeat a run.
pub fn now_ns() -> u64 {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed().as_nanos() as u64
}
