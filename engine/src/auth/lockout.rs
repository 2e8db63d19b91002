//! Lockout after repeated login failures.
//!
//! Failures are counted per source address and username, so an attacker cannot lock out a user at another address. A second count
//! per address limits password spraying.

use std::collections::HashMap;
use std::net::IpAddr;

/// Failures from one address, whoever they try to be, for each that one user may have.
const ADDRESS_FACTOR: u32 = 10;

/// Entries until the older half is forgotten.
const COUNTED_MAX: usize = 16 * 1024;

/// The configured failure limit and lockout time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoginLimits {
    /// Failures in a row of one user from one address; 0 for no bound.
    pub failures_max: u32,
    /// Seconds to wait after that.
    pub lockout_s: u32,
}

impl Default for LoginLimits {
    fn default() -> LoginLimits {
        LoginLimits { failures_max: 100, lockout_s: 60 }
    }
}

/// A client's IP address or IPv6 network. `None` for local sockets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Origin(Option<IpAddr>);

impl Origin {
    /// Of a client at this address.
    pub fn new(ip: Option<IpAddr>) -> Origin {
        Origin(ip.map(|ip| match ip.to_canonical() {
            IpAddr::V6(ip) => IpAddr::V6((u128::from(ip) >> 64 << 64).into()),
            ip => ip,
        }))
    }
}

/// A source address and, for per-user counts, the attempted username.
type LockoutKey = (Origin, Option<Box<[u8]>>);

#[derive(Clone, Copy, Debug)]
struct Failures {
    count: u32,
    last_ms: u64,
}

/// Failure counts. When the table is full, the older half is discarded.
#[derive(Debug, Default)]
pub struct Lockout {
    newer: HashMap<LockoutKey, Failures>,
    older: HashMap<LockoutKey, Failures>,
}

impl Lockout {
    /// Seconds that somebody there has to wait before trying to be this user; `None` if they need not.
    pub fn wait_s(&self, origin: Origin, user: &[u8], limits: LoginLimits, now_ms: u64) -> Option<u64> {
        if limits.failures_max == 0 || (self.newer.is_empty() && self.older.is_empty()) {
            return None;
        }
        let left = |who: &LockoutKey, count_max: u32| {
            let failures = self.failures(who, limits, now_ms).filter(|failures| failures.count >= count_max)?;
            Some((failures.last_ms + u64::from(limits.lockout_s) * 1000).saturating_sub(now_ms).div_ceil(1000))
        };
        let of_user = left(&(origin, Some(user.into())), limits.failures_max);
        of_user.max(left(&(origin, None), limits.failures_max.saturating_mul(ADDRESS_FACTOR)))
    }

    /// Counts a failure. Whether they have to wait from now on.
    pub fn note(&mut self, origin: Origin, user: &[u8], limits: LoginLimits, now_ms: u64) -> bool {
        if limits.failures_max == 0 {
            return false;
        }
        for who in [(origin, Some(user.into())), (origin, None)] {
            let count = self.failures(&who, limits, now_ms).map_or(0, |failures| failures.count);
            if self.newer.len() >= COUNTED_MAX / 2 && !self.newer.contains_key(&who) {
                self.older = std::mem::take(&mut self.newer);
            }
            self.newer.insert(who, Failures { count: count.saturating_add(1), last_ms: now_ms });
        }
        self.wait_s(origin, user, limits, now_ms).is_some()
    }

    /// Somebody there has proven to be `user`, by that name or another word: it begins anew. What else came from there still counts.
    pub fn forgive(&mut self, origin: Origin, tried: &[u8], user: &[u8]) {
        if self.newer.is_empty() && self.older.is_empty() {
            return;
        }
        for name in [tried, user] {
            let who = (origin, Some(name.into()));
            self.newer.remove(&who);
            self.older.remove(&who);
        }
    }

    /// Those that still count.
    fn failures(&self, who: &LockoutKey, limits: LoginLimits, now_ms: u64) -> Option<Failures> {
        let known = self.newer.get(who).or_else(|| self.older.get(who))?;
        Some(*known).filter(|failures| now_ms < failures.last_ms + u64::from(limits.lockout_s) * 1000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: LoginLimits = LoginLimits { failures_max: 3, lockout_s: 60 };

    fn at(ip: &str) -> Origin {
        Origin::new(Some(ip.parse().unwrap()))
    }

    #[test]
    fn whoever_fails_too_often_waits_and_nobody_else_does() {
        let mut lockout = Lockout::default();
        let here = at("10.0.0.1");
        assert!(!lockout.note(here, b"me", LIMITS, 0) && !lockout.note(here, b"me", LIMITS, 1000));
        assert!(lockout.note(here, b"me", LIMITS, 2000));
        assert_eq!(lockout.wait_s(here, b"me", LIMITS, 2500), Some(60));
        assert_eq!(lockout.wait_s(here, b"me", LIMITS, 61_999), Some(1));
        assert_eq!(lockout.wait_s(here, b"me", LIMITS, 62_000), None);
        assert_eq!(lockout.wait_s(here, b"you", LIMITS, 2500), None);
        assert_eq!(lockout.wait_s(at("10.0.0.2"), b"me", LIMITS, 2500), None);
        assert_eq!(lockout.wait_s(here, b"me", LoginLimits { failures_max: 0, ..LIMITS }, 2500), None);
        assert!(!lockout.note(here, b"me", LIMITS, 62_000), "it begins anew");
    }

    #[test]
    fn a_right_password_ends_the_row() {
        let mut lockout = Lockout::default();
        let here = at("::1");
        for round in 0..9 {
            assert!(!lockout.note(here, b"me", LIMITS, round) && !lockout.note(here, b"me", LIMITS, round), "{round}");
            lockout.forgive(here, b"", b"me");
        }
    }

    #[test]
    fn one_password_cannot_be_tried_on_everybody() {
        let mut lockout = Lockout::default();
        let told: Vec<bool> = (0..30u8).map(|user| lockout.note(at("10.0.0.1"), &[user], LIMITS, 0)).collect();
        assert_eq!(told.iter().position(|is_over| *is_over), Some(29));
        assert!(
            lockout.wait_s(at("10.0.0.1"), b"anybody", LIMITS, 0).is_some()
                && lockout.wait_s(at("10.0.0.2"), b"anybody", LIMITS, 0).is_none()
        );
    }

    #[test]
    fn a_network_is_one_place() {
        assert_eq!(at("2001:db8::1"), at("2001:db8::ffff:1"));
        assert_ne!(at("2001:db8::1"), at("2001:db8:0:1::1"));
        assert_eq!(at("::ffff:10.0.0.1"), at("10.0.0.1"));
        assert_ne!(at("10.0.0.1"), at("10.0.0.2"));
    }

    #[test]
    fn what_is_kept_is_bounded() {
        let mut lockout = Lockout::default();
        for number in 0..100_000u32 {
            lockout.note(Origin::new(Some(IpAddr::V4(number.into()))), b"me", LIMITS, 0);
        }
        assert!(lockout.newer.len() + lockout.older.len() <= COUNTED_MAX);
    }
}
