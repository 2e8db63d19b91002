//! The `ACL LOG`: recent denied commands and failed logins, with similar ones merged.

use std::collections::VecDeque;
use telemetry::redaction::without_tokens;
use wire::tokens::redact_prefix;

/// A denied command or failed login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AclDenial {
    /// `command`, `key`, `channel` or `auth`.
    pub reason: &'static str,
    /// Where the command was attempted.
    pub context: Context,
    /// The command, key or channel.
    pub object: Vec<u8>,
    /// The user that was denied or tried to log in.
    pub user: Vec<u8>,
    /// The `CLIENT INFO` line of the most recent client.
    pub client: String,
    /// The time of the last occurrence, in Unix milliseconds.
    pub last_ms: u64,
}

/// The context in which a command was attempted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Context {
    /// Outside transactions and scripts.
    TopLevel,
    /// In a transaction.
    Multi,
    /// In a script.
    Lua,
}

impl Context {
    /// The name that `ACL LOG` shows.
    pub fn name(self) -> &'static str {
        match self {
            Context::TopLevel => "toplevel",
            Context::Multi => "multi",
            Context::Lua => "lua",
        }
    }
}

/// A logged denial and its repeat count.
#[derive(Clone, Debug)]
pub struct AclLogEntry {
    /// The most recent occurrence.
    pub refusal: AclDenial,
    /// The number of occurrences.
    pub count: u64,
    /// The entry's sequence number since startup.
    pub id: u64,
    /// The time of the first occurrence, in Unix milliseconds.
    pub first_ms: u64,
}

/// A bounded list of denials, newest first.
#[derive(Debug, Default)]
pub struct AclLog {
    kept: VecDeque<AclLogEntry>,
    id_next: u64,
}

/// Similar denials within this interval are merged.
const MERGE_WINDOW_MS: u64 = 60_000;
/// The number of recent entries searched for a similar one.
const MERGE_LOOKBACK: usize = 10;
/// Maximum stored length of a key or name, which the denied client controls.
const OBJECT_BYTES_MAX: usize = 1024;

impl AclLog {
    /// Records a denial, retaining at most `count_max` entries.
    pub fn note(&mut self, mut refusal: AclDenial, count_max: usize) {
        refusal.object = redact_prefix(&refusal.object, OBJECT_BYTES_MAX).into_owned();
        refusal.user = redact_prefix(&refusal.user, OBJECT_BYTES_MAX).into_owned();
        refusal.client = without_tokens(refusal.client);
        let is_alike = |kept: &AclLogEntry| {
            let known = &kept.refusal;
            (known.reason, known.context, &known.object, &known.user)
                == (
                    refusal.reason,
                    refusal.context,
                    &refusal.object,
                    &refusal.user,
                )
                && refusal.last_ms.abs_diff(known.last_ms) <= MERGE_WINDOW_MS
        };
        match self
            .kept
            .iter()
            .take(MERGE_LOOKBACK)
            .position(is_alike)
            .and_then(|place| self.kept.remove(place))
        {
            Some(alike) => self.kept.push_front(AclLogEntry {
                refusal,
                count: alike.count + 1,
                ..alike
            }),
            None => {
                let first_ms = refusal.last_ms;
                self.kept.push_front(AclLogEntry {
                    refusal,
                    count: 1,
                    id: self.id_next,
                    first_ms,
                });
                self.id_next += 1;
            }
        }
        self.kept.truncate(count_max);
    }

    /// The newest `count_max` entries.
    pub fn newest(&self, count_max: usize) -> impl ExactSizeIterator<Item = &AclLogEntry> {
        self.kept.iter().take(count_max)
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        self.kept.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(object: &str, last_ms: u64) -> AclDenial {
        let object = object.into();
        let user = b"me".to_vec();
        AclDenial {
            reason: "key",
            context: Context::TopLevel,
            object,
            user,
            client: String::new(),
            last_ms,
        }
    }

    #[test]
    fn similar_denials_merge_and_the_oldest_are_dropped() {
        let mut refusals = AclLog::default();
        for (object, ms) in [("a", 1), ("b", 2), ("a", 3), ("c", 4), ("a", 70_000)] {
            refusals.note(refusal(object, ms), 3);
        }
        let entries: Vec<_> = refusals
            .newest(9)
            .map(|kept| {
                (
                    kept.refusal.object.as_slice(),
                    kept.count,
                    kept.id,
                    kept.first_ms,
                )
            })
            .collect();
        assert_eq!(
            entries,
            [(&b"a"[..], 1, 3, 70_000), (b"c", 1, 2, 4), (b"a", 2, 0, 1)]
        );
        refusals.note(refusal(&"x".repeat(5000), 70_001), 1);
        assert_eq!(
            refusals
                .newest(9)
                .map(|kept| kept.refusal.object.len())
                .collect::<Vec<_>>(),
            [OBJECT_BYTES_MAX]
        );
        refusals.clear();
        assert_eq!(refusals.newest(9).len(), 0);
    }
}
