//! Default TTLs and retention rules.
//!
//! A rule becomes an ordinary expiry time when a key is written, so the WAL, snapshots, backups and
//! replicas need not know the rule.

use super::Namespace;
use shards::Deadline;

/// A key's state before a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Before {
    /// The key did not exist.
    Absent,
    /// The key existed without an expiry time.
    Persistent,
    /// The key existed with an expiry time.
    Volatile,
}

impl Namespace {
    /// Whether the namespace has a default TTL or retention rules.
    pub fn has_ttl_rules(&self) -> bool {
        self.ttl_s > 0 || !self.retention.is_empty()
    }

    /// A key's maximum TTL in milliseconds: the shortest of the matching rules.
    pub(crate) fn retention_ms(&self, key: &[u8]) -> Option<u64> {
        let rules = self
            .retention
            .iter()
            .filter(|rule| key.starts_with(rule.prefix.as_bytes()));
        rules.map(|rule| rule.seconds * 1000).min()
    }

    /// The new expiry time for a just-written key that currently has `current`. `None` if it stays
    /// unchanged.
    ///
    /// An explicitly persistent key is exempt from the default TTL, but never from retention rules.
    pub fn new_expiry(
        &self,
        key: &[u8],
        before: Before,
        current: Option<Deadline>,
        persists: bool,
        now: u64,
    ) -> Option<Deadline> {
        let wanted = match current {
            None if self.ttl_s > 0 && before != Before::Persistent && !persists => {
                Some(Deadline(now + self.ttl_s * 1000))
            }
            has => has,
        };
        let latest = self.retention_ms(key).map(|ms| Deadline(now + ms));
        let deadline = match (wanted, latest) {
            (Some(wanted), Some(latest)) => Some(wanted.min(latest)),
            (wanted, latest) => wanted.or(latest),
        };
        deadline.filter(|_| deadline != current)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadlines_follow_the_rules() {
        let given = |rules: &str, key: &str, before, has: Option<u64>, persists| {
            let namespace: Namespace = format!("1 {rules}").parse().unwrap();
            namespace
                .new_expiry(key.as_bytes(), before, has.map(Deadline), persists, 1000)
                .map(|deadline| deadline.0)
        };
        let ttl = "default-ttl=60";
        assert_eq!(given(ttl, "a", Before::Absent, None, false), Some(61_000));
        assert_eq!(
            given(ttl, "a", Before::Volatile, None, false),
            Some(61_000),
            "the key was overwritten"
        );
        assert_eq!(
            given(ttl, "a", Before::Absent, Some(5000), false),
            None,
            "an explicit TTL wins"
        );
        assert_eq!(
            given(ttl, "a", Before::Persistent, None, false),
            None,
            "a persistent key stays persistent"
        );
        assert_eq!(given(ttl, "a", Before::Volatile, None, true), None);

        let rules = "default-ttl=60 retention=user::30+user:7:10";
        assert_eq!(
            given(rules, "user:1", Before::Absent, None, false),
            Some(31_000)
        );
        assert_eq!(
            given(rules, "user:77", Before::Persistent, None, true),
            Some(11_000),
            "the shortest rule overrides PERSIST"
        );
        assert_eq!(
            given(rules, "user:1", Before::Volatile, Some(20_000), false),
            None
        );
        assert_eq!(
            given(rules, "user:1", Before::Volatile, Some(90_000), false),
            Some(31_000)
        );
        assert_eq!(
            given(rules, "users", Before::Absent, None, false),
            Some(61_000)
        );
    }
}
