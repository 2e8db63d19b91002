//! Default TTLs and retention rules.
//!
//! A rule becomes an ordinary expiry time when a key is written, so the WAL, snapshots, backups and replicas need not know the
//! rule.

use super::Namespace;
use shards::Deadline;

/// A key's state before a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Before {
    /// It was not there.
    Absent,
    /// It was, and would have stayed.
    Lasting,
    /// It was, and had a deadline.
    Timed,
}

impl Namespace {
    /// Whether it has such rules.
    pub(crate) fn times_keys(&self) -> bool {
        self.ttl_s > 0 || !self.retention.is_empty()
    }

    /// How long a key may live at most, in milliseconds: the shortest of the rules for it.
    pub(crate) fn retention_ms(&self, key: &[u8]) -> Option<u64> {
        let rules = self.retention.iter().filter(|rule| key.starts_with(rule.prefix.as_bytes()));
        rules.map(|rule| rule.seconds * 1000).min()
    }

    /// The deadline that a key is given which was just written, and has the one in `now_has`. `None` if that stays.
    ///
    /// Whoever wanted a key to stay gets that against the default, never against a rule of retention.
    pub(crate) fn deadline_of(&self, key: &[u8], before: Before, now_has: Option<Deadline>, persists: bool, now: u64) -> Option<Deadline> {
        let wanted = match now_has {
            None if self.ttl_s > 0 && before != Before::Lasting && !persists => Some(Deadline(now + self.ttl_s * 1000)),
            has => has,
        };
        let latest = self.retention_ms(key).map(|ms| Deadline(now + ms));
        let deadline = match (wanted, latest) {
            (Some(wanted), Some(latest)) => Some(wanted.min(latest)),
            (wanted, latest) => wanted.or(latest),
        };
        deadline.filter(|_| deadline != now_has)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadlines_follow_the_rules() {
        let given = |rules: &str, key: &str, before, has: Option<u64>, persists| {
            let namespace: Namespace = format!("1 {rules}").parse().unwrap();
            namespace.deadline_of(key.as_bytes(), before, has.map(Deadline), persists, 1000).map(|deadline| deadline.0)
        };
        let ttl = "default-ttl=60";
        assert_eq!(given(ttl, "a", Before::Absent, None, false), Some(61_000));
        assert_eq!(given(ttl, "a", Before::Timed, None, false), Some(61_000), "it was written anew");
        assert_eq!(given(ttl, "a", Before::Absent, Some(5000), false), None, "somebody said how long");
        assert_eq!(given(ttl, "a", Before::Lasting, None, false), None, "somebody wanted it to stay");
        assert_eq!(given(ttl, "a", Before::Timed, None, true), None);

        let rules = "default-ttl=60 retention=user::30+user:7:10";
        assert_eq!(given(rules, "user:1", Before::Absent, None, false), Some(31_000));
        assert_eq!(given(rules, "user:77", Before::Lasting, None, true), Some(11_000), "the shortest holds, whatever was wanted");
        assert_eq!(given(rules, "user:1", Before::Timed, Some(20_000), false), None);
        assert_eq!(given(rules, "user:1", Before::Timed, Some(90_000), false), Some(31_000));
        assert_eq!(given(rules, "users", Before::Absent, None, false), Some(61_000));
    }
}
