//! Compares this node's system clock with those of the voters.
//!
//! Logged timestamps never go back, so one write of a leader whose clock is ahead would make keys
//! expire early from then on. The reference is the median of the voters' clocks. Of two middle ones
//! it is the earlier, because a clock that is behind does no lasting harm. A peer's clock is
//! remembered relative to the monotonic clock, so a step of the local system clock shows at once,
//! and a peer that has failed still breaks a tie.

use super::Node;
use crate::runtime::{Instant, now};
use crate::{Health, MemberId};

/// A peer's system clock minus this node's monotonic clock.
#[derive(Clone, Copy)]
pub(super) struct PeerClock {
    offset_ms: i64,
}

fn milliseconds(instant: Instant) -> i64 {
    (instant.0 / 1_000_000) as i64
}

impl PeerClock {
    /// From a reading that the peer took between `sent` and now.
    pub(super) fn new(wall_ms: u64, sent: Instant) -> PeerClock {
        PeerClock {
            offset_ms: wall_ms.min(1 << 60) as i64 - milliseconds(sent + (now() - sent) / 2),
        }
    }
}

/// A voter's clock, relative to this node's.
#[derive(Clone, Copy)]
struct Reading {
    ahead_ms: i64,
    is_alive: bool,
}

/// Whether this node's clock is far from the reference. That only counts if a voter with a better
/// clock could lead instead.
fn is_outlier(voters: &mut [Reading], skew_ms: u64) -> bool {
    voters.sort_unstable_by_key(|voter| voter.ahead_ms);
    let Some(reference) = voters.get(voters.len().saturating_sub(1) / 2) else {
        return false;
    };
    let is_close = |ahead_ms: i64| ahead_ms.abs_diff(reference.ahead_ms) <= skew_ms;
    !is_close(0)
        && voters
            .iter()
            .any(|voter| voter.is_alive && is_close(voter.ahead_ms))
}

impl Node {
    /// How far a member's clock is ahead of `wall_ms`, which this node has just read.
    pub(super) fn clock_offset_ms(&self, id: MemberId, wall_ms: u64) -> Option<i64> {
        if id == self.id {
            return Some(0);
        }
        Some(self.peers.observed(id)?.clock?.offset_ms + milliseconds(now()) - wall_ms as i64)
    }

    pub(super) fn is_clock_wrong_at(&self, wall_ms: u64) -> bool {
        let membership = self.membership();
        let reading = |&id| {
            Some(Reading {
                ahead_ms: self.clock_offset_ms(id, wall_ms)?,
                is_alive: self.health(id) != Health::Dead,
            })
        };
        let mut voters: Vec<Reading> = membership
            .nodes
            .keys()
            .filter(|&&id| membership.is_voter(id))
            .filter_map(reading)
            .collect();
        is_outlier(
            &mut voters,
            self.config.supervision.clock_skew.as_millis() as u64,
        )
    }

    /// Whether enough clocks have been compared, with a result that lets this node serve.
    pub(super) fn is_clock_confirmed(&self) -> bool {
        let membership = self.membership();
        let wall_ms = self.platform.wall_ms();
        let skew = self.config.supervision.clock_skew;
        let has_answered = |id| {
            id == self.id
                || self
                    .peers
                    .observed(id)
                    .is_some_and(|observed| observed.has_answered)
        };
        let was_tried = |id| {
            has_answered(id)
                || self
                    .peers
                    .observed(id)
                    .is_some_and(|observed| observed.error.is_some())
        };
        // A member whose round trips are all too slow has no reading.
        let agrees = |id| {
            has_answered(id)
                && self
                    .clock_offset_ms(id, wall_ms)
                    .is_none_or(|ms| u128::from(ms.unsigned_abs()) <= skew.as_millis())
        };
        let is_majority =
            |test: &dyn Fn(MemberId) -> bool| membership.quorum(|id| test(id).into()) == 1;
        let is_complete = is_majority(&has_answered)
            && membership.voters.iter().flatten().all(|&id| was_tried(id));
        (is_majority(&agrees) || is_complete) && !self.is_clock_wrong_at(wall_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_voter_decides() {
        // The other voters' leads in seconds, and whether this node is wrong. Odd leads belong to
        // dead voters.
        let cases: [(&[i64], bool); 11] = [
            (&[], false),
            (&[2, -2], false),
            (&[-3600, -3602], true),
            (&[3600, 3602], true),
            (&[3600, 0], false),
            (&[-3600], true),
            (&[3600], false),
            (&[3600, 3601], true),
            (&[-3600, 3600], false),
            (&[3601, 7200], false),
            (&[3600, 3600, 0, 0], false),
        ];
        for (others, expected) in cases {
            let reading = |&ahead_s: &i64| Reading {
                ahead_ms: ahead_s * 1000,
                is_alive: ahead_s % 2 == 0,
            };
            assert_eq!(
                is_outlier(
                    &mut others.iter().chain(&[0]).map(reading).collect::<Vec<_>>(),
                    5000
                ),
                expected,
                "{others:?}"
            );
        }
    }
}
