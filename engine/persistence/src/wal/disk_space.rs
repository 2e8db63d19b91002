//! Tracks whether the WAL has disk space.

use netio::FileFailure;
use std::io::ErrorKind;

/// The state of the WAL's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum DiskSpace {
    /// No shortage is known.
    #[default]
    Enough,
    /// The next segment could not be created. Writes continue in the current one.
    Low,
    /// Writes are rejected. The remaining space is reserved for evictions and shutdown.
    Full,
}

/// Bytes of the last segment reserved for evictions and shutdown.
const RESERVE_BYTES: u64 = 8 * 1024 * 1024;

impl DiskSpace {
    /// The state after the next segment could not be created, with `rest_bytes` of the current
    /// one's `segment_bytes` left.
    pub(crate) fn without_next(rest_bytes: u64, segment_bytes: u64) -> DiskSpace {
        if rest_bytes < RESERVE_BYTES.min(segment_bytes / 2) {
            DiskSpace::Full
        } else {
            DiskSpace::Low
        }
    }
}

/// Whether the failure was a full disk or an exceeded quota.
pub(super) fn is_full(failure: &FileFailure) -> bool {
    matches!(
        failure.cause.kind(),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserve_is_kept() {
        const MIB: u64 = 1024 * 1024;
        assert_eq!(DiskSpace::without_next(9 * MIB, 64 * MIB), DiskSpace::Low);
        assert_eq!(DiskSpace::without_next(7 * MIB, 64 * MIB), DiskSpace::Full);
        assert_eq!(
            DiskSpace::without_next(40 * 1024, 64 * 1024),
            DiskSpace::Low
        );
        assert_eq!(
            DiskSpace::without_next(30 * 1024, 64 * 1024),
            DiskSpace::Full
        );
    }
}
