//! Lockout after repeated login failures.
//!
//! Failures are counted per source address and username, so an attacker cannot lock out a user at
//! another address. A second count per address limits password spraying.

use std::collections::HashMap;
use std::net::IpAddr;

/// The failure limit per address, as a multiple of the limit per user.
const ADDRESS_FACTOR: u32 = 10;

/// The table size at which the older half is discarded.
const COUNTED_MAX: usize = 16 * 1024;

/// The configured failure limit and lockout time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoginLimits {
    /// Consecutive failures allowed per user and address; 0 for no limit.
    pub failures_max: u32,
    /// The lockout duration in seconds.
    pub lockout_s: u32,
}

impl Default for LoginLimits {
    fn default() -> LoginLimits {
        LoginLimits {
            failures_max: 100,
            lockout_s: 60,
        }
    }
}

/// A client's IP address or IPv6 network. `None` for local sockets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Origin(Option<IpAddr>);

impl Origin {
    /// The origin of a client at this address.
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
    /// Seconds until `origin` may try this user again; `None` if it is not locked out.
    pub fn wait_s(
        &self,
        origin: Origin,
        user: &[u8],
        limits: LoginLimits,
        now_ms: u64,
    ) -> Option<u64> {
        if limits.failures_max == 0 || (self.newer.is_empty() && self.older.is_empty()) {
            return None;
        }
        let left = |key: &LockoutKey, count_max: u32| {
            let failures = self
                .failures(key, limits, now_ms)
                .filter(|failures| failures.count >= count_max)?;
            Some(
                (failures.last_ms + u64::from(limits.lockout_s) * 1000)
                    .saturating_sub(now_ms)
                    .div_ceil(1000),
            )
        };
        let of_user = left(&(origin, Some(user.into())), limits.failures_max);
        of_user.max(left(
            &(origin, None),
            limits.failures_max.saturating_mul(ADDRESS_FACTOR),
        ))
    }

    /// Counts a failure. Returns whether the client is now locked out.
    pub fn note(&mut self, origin: Origin, user: &[u8], limits: LoginLimits, now_ms: u64) -> bool {
        if limits.failures_max == 0 {
            return false;
        }
        for key in [(origin, Some(user.into())), (origin, None)] {
            let count = self
                .failures(&key, limits, now_ms)
                .map_or(0, |failures| failures.count);
            if self.newer.len() >= COUNTED_MAX / 2 && !self.newer.contains_key(&key) {
                self.older = std::mem::take(&mut self.newer);
            }
            self.newer.insert(
                key,
                Failures {
                    count: count.saturating_add(1),
                    last_ms: now_ms,
                },
            );
        }
        self.wait_s(origin, user, limits, now_ms).is_some()
    }

    /// Resets the counts for `user` and the attempted name `tried` after a successful login. The
    /// per-address count remains.
    pub fn forgive(&mut self, origin: Origin, tried: &[u8], user: &[u8]) {
        if self.newer.is_empty() && self.older.is_empty() {
            return;
        }
        for name in [tried, user] {
            let key = (origin, Some(name.into()));
            self.newer.remove(&key);
            self.older.remove(&key);
        }
    }

    /// The failures that have not expired.
    fn failures(&self, key: &LockoutKey, limits: LoginLimits, now_ms: u64) -> Option<Failures> {
        let known = self.newer.get(key).or_else(|| self.older.get(key))?;
        Some(*known)
            .filter(|failures| now_ms < failures.last_ms + u64::from(limits.lockout_s) * 1000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: LoginLimits = LoginLimits {
        failures_max: 3,
        lockout_s: 60,
    };

    fn at(ip: &str) -> Origin {
        Origin::new(Some(ip.parse().unwrap()))
    }

    #[test]
    fn lockout_affects_only_the_failing_user_and_address() {
        let mut lockout = Lockout::default();
        let here = at("10.0.0.1");
        assert!(!lockout.note(here, b"me", LIMITS, 0) && !lockout.note(here, b"me", LIMITS, 1000));
        assert!(lockout.note(here, b"me", LIMITS, 2000));
        assert_eq!(lockout.wait_s(here, b"me", LIMITS, 2500), Some(60));
        assert_eq!(lockout.wait_s(here, b"me", LIMITS, 61_999), Some(1));
        assert_eq!(lockout.wait_s(here, b"me", LIMITS, 62_000), None);
        assert_eq!(lockout.wait_s(here, b"you", LIMITS, 2500), None);
        assert_eq!(lockout.wait_s(at("10.0.0.2"), b"me", LIMITS, 2500), None);
        assert_eq!(
            lockout.wait_s(
                here,
                b"me",
                LoginLimits {
                    failures_max: 0,
                    ..LIMITS
                },
                2500
            ),
            None
        );
        assert!(
            !lockout.note(here, b"me", LIMITS, 62_000),
            "the count restarts"
        );
    }

    #[test]
    fn successful_login_resets_the_count() {
        let mut lockout = Lockout::default();
        let here = at("::1");
        for round in 0..9 {
            assert!(
                !lockout.note(here, b"me", LIMITS, round)
                    && !lockout.note(here, b"me", LIMITS, round),
                "{round}"
            );
            lockout.forgive(here, b"", b"me");
        }
    }

    #[test]
    fn password_spraying_locks_out_the_address() {
        let mut lockout = Lockout::default();
        let locked: Vec<bool> = (0..30u8)
            .map(|user| lockout.note(at("10.0.0.1"), &[user], LIMITS, 0))
            .collect();
        assert_eq!(locked.iter().position(|is_over| *is_over), Some(29));
        assert!(
            lockout
                .wait_s(at("10.0.0.1"), b"anybody", LIMITS, 0)
                .is_some()
                && lockout
                    .wait_s(at("10.0.0.2"), b"anybody", LIMITS, 0)
                    .is_none()
        );
    }

    #[test]
    fn ipv6_network_is_one_origin() {
        assert_eq!(at("2001:db8::1"), at("2001:db8::ffff:1"));
        assert_ne!(at("2001:db8::1"), at("2001:db8:0:1::1"));
        assert_eq!(at("::ffff:10.0.0.1"), at("10.0.0.1"));
        assert_ne!(at("10.0.0.1"), at("10.0.0.2"));
    }

    #[test]
    fn table_size_is_bounded() {
        let mut lockout = Lockout::default();
        for number in 0..100_000u32 {
            lockout.note(
                Origin::new(Some(IpAddr::V4(number.into()))),
                b"me",
                LIMITS,
                0,
            );
        }
        assert!(lockout.newer.len() + lockout.older.len() <= COUNTED_MAX);
    }
}
