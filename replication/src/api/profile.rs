//! A member's limits and the settings that decide what data survives. The engine publishes them,
//! and the members compare them.

use super::handle::lock;
use crate::Handle;
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Sizes within this fraction of each other count as equal. Machines of one type report slightly
/// different amounts of memory, and equal data takes slightly different amounts of it.
const TOLERANCE_DIVISOR: u64 = 32;

/// How much data a member may hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Capacity {
    /// The effective `maxmemory`.
    pub memory_bytes: u64,
    /// `disk-limit`, or 0.
    pub disk_bytes: u64,
}

impl Capacity {
    /// Whether `bytes` is above `limit_bytes` by more than the tolerance.
    pub fn exceeds(bytes: u64, limit_bytes: u64) -> bool {
        bytes.saturating_sub(limit_bytes) > limit_bytes / TOLERANCE_DIVISOR
    }

    fn has_higher_limit(self, other: Capacity) -> bool {
        Capacity::exceeds(self.memory_bytes, other.memory_bytes)
            || Capacity::exceeds(self.disk_bytes, other.disk_bytes)
    }
}

/// What a member reports about its configuration. The layout is part of the peer protocol.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Profile {
    /// Its limits.
    pub capacity: Capacity,
    /// The data [exceeds](Capacity::exceeds) its memory limit, and no more of it can move to disk.
    pub is_overfull: bool,
    /// One of its TLS certificates has expired.
    pub has_expired_certificate: bool,
    /// When its data was restored, recovered or copied, in Unix milliseconds, or 0. Followers take
    /// the leader's.
    pub forked_ms: u64,
    /// The other settings that should be equal, by name.
    pub settings: BTreeMap<String, String>,
}

impl Profile {
    /// Whether this member would keep data that does not fit in `other`. Of two overfull members,
    /// at most one holds more.
    pub(crate) fn holds_more_than(&self, other: Capacity) -> bool {
        // If one has more memory and the other more disk, only the data can show which suits it.
        let is_undecided = other.has_higher_limit(self.capacity);
        self.capacity.has_higher_limit(other) && !(is_undecided && self.is_overfull)
    }
}

/// Whether another voter holds more data than a given member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LargerVoter {
    /// There is none.
    None,
    /// There is one that cannot lead now, or a voter has not reported its limits yet.
    Unavailable,
    /// There is one that can lead.
    Available,
}

/// Another voter, as a possible leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Voter {
    /// `None` until it has reported.
    pub(crate) profile: Option<Arc<Profile>>,
    pub(crate) can_lead: bool,
}

impl Voter {
    pub(crate) fn compare(&self, capacity: Capacity) -> LargerVoter {
        match &self.profile {
            Some(profile) if !profile.holds_more_than(capacity) => LargerVoter::None,
            Some(_) if self.can_lead => LargerVoter::Available,
            _ => LargerVoter::Unavailable,
        }
    }
}

impl Handle {
    /// Publishes this node's profile. Call it about ten times a second.
    pub fn report_profile(&self, profile: Profile) {
        *lock(&self.shared.health_signals.profile) = Some(Arc::new(profile));
    }

    /// Compares the other voters with this node's `capacity`, which may be newer than its profile.
    pub fn larger_voter(&self, capacity: Capacity) -> LargerVoter {
        let diagnosis = self.diagnosis(None);
        diagnosis
            .other_voters
            .iter()
            .map(|voter| voter.compare(capacity))
            .max()
            .unwrap_or(LargerVoter::None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn profile(memory_bytes: u64, disk_bytes: u64, is_overfull: bool) -> Profile {
        Profile {
            capacity: Capacity {
                memory_bytes,
                disk_bytes,
            },
            is_overfull,
            has_expired_certificate: false,
            forked_ms: 0,
            settings: BTreeMap::new(),
        }
    }

    #[test]
    fn a_larger_profile_has_more_memory_or_more_disk() {
        let own = Capacity {
            memory_bytes: 1000,
            disk_bytes: 0,
        };
        assert!(profile(2000, 0, true).holds_more_than(own));
        assert!(profile(1000, 5000, true).holds_more_than(own));
        assert!(profile(500, 5000, false).holds_more_than(own));
        assert!(!profile(500, 5000, true).holds_more_than(own));
        assert!(!profile(1020, 0, false).holds_more_than(own));
    }

    #[test]
    fn two_overfull_profiles_never_yield_to_each_other() {
        let sizes = [0, 1000, 1020, 2000, u64::MAX];
        let profiles: Vec<_> = sizes
            .iter()
            .flat_map(|&memory| sizes.map(|disk| profile(memory, disk, true)))
            .collect();
        for one in &profiles {
            for other in &profiles {
                assert!(
                    !(one.holds_more_than(other.capacity) && other.holds_more_than(one.capacity)),
                    "{one:?} and {other:?}"
                );
            }
        }
    }
}
