//! Compares keys in the target with their expected values and expiry times.

use super::Import;
use super::expiry::real_time;
use crate::deployment::Deployment;
use crate::{ToolError, now_ms};
use shards::Kind;
use shards::json;
use shards::rdb::{Value, decode};
use std::hash::{DefaultHasher, Hash, Hasher};
use upstream::Answer;

/// How many differing keys an error names.
const NAMED_MAX: usize = 10;
/// Keys and fields that expire this soon are not compared, since two servers' clocks differ.
const CLOCK_SLACK_MS: u64 = 2000;
/// Keys per comparison.
const PAGE_KEYS: usize = 1000;

/// A digest of a value that does not depend on its encoding.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Digest {
    /// The digest of all elements without their own expiry time; 0 if there are none.
    persistent: u64,
    /// The expiry time and digest of each expiring hash field, sorted.
    fields: Vec<(u64, u64)>,
}

/// Redis stores numbers, whereas Corewheel stores their text: `1.50` there becomes `1.5`.
fn json_hash(value: json::Value<'_>) -> u64 {
    match value.kind() {
        json::Kind::Array => hash(Vec::from_iter(value.children().map(json_hash))),
        json::Kind::Object => {
            let members = value.members();
            hash(Vec::from_iter(
                members.map(|(name, value)| (name, json_hash(value))),
            ))
        }
        json::Kind::Number if !is_small_integer(value.text()) => {
            let number = String::from_utf8_lossy(value.text())
                .parse()
                .unwrap_or(f64::NAN);
            hash(f64::to_bits(number))
        }
        _ => hash(value.to_json()),
    }
}

fn is_small_integer(text: &[u8]) -> bool {
    String::from_utf8_lossy(text).parse::<i64>().is_ok()
}

impl Digest {
    fn add(&mut self, item: impl Hash) {
        self.persistent = self.persistent.wrapping_add(hash(item));
    }

    fn of(value: &Value<'_>) -> Digest {
        let mut digest = Digest::default();
        match value {
            // Equal HyperLogLogs can differ in encoding and cached cardinality.
            Value::String(text) if text.starts_with(b"HYLL") => digest.add("hyperloglog"),
            Value::String(text) => digest.add(("string", text)),
            Value::Json(document) => digest.add(("json", json_hash(document.root()))),
            Value::Bloom(filter) => digest.add(("bloom", filter.packed())),
            Value::Other(_) => {}
            Value::Collection(value) => match value.kind() {
                Kind::String | Kind::Json | Kind::Bloom => unreachable!("not a collection"),
                Kind::List => value
                    .elements()
                    .enumerate()
                    .for_each(|item| digest.add(("list", item))),
                Kind::Set => value
                    .elements()
                    .for_each(|member| digest.add(("set", member))),
                // Adding zero turns -0 into 0, as Redis' listpack encoding does.
                Kind::SortedSet => value.scored().for_each(|(member, score)| {
                    digest.add(("zset", member, (score + 0.0).to_bits()))
                }),
                Kind::Hash => {
                    let mut expiries = value.field_expiries().into_iter();
                    for pair in value.pairs() {
                        match expiries.next().flatten() {
                            Some(at_ms) => digest.fields.push((real_time(at_ms), hash(pair))),
                            None => digest.add(("hash", pair)),
                        }
                    }
                    digest.fields.sort_unstable();
                }
                Kind::Stream => {
                    digest.add("stream");
                    value.visit_entries(&mut |id, fields| {
                        fields
                            .enumerate()
                            .for_each(|field| digest.add((id.ms, id.seq, field)))
                    });
                    value.visit_groups(&mut |group, last, consumers| {
                        digest.add(("group", group, last.ms, last.seq));
                        for (_, pending) in consumers {
                            pending
                                .iter()
                                .for_each(|(id, _)| digest.add((group, id.ms, id.seq)));
                        }
                    });
                }
            },
        }
        digest
    }
}

pub(super) fn hash(item: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    item.hash(&mut hasher);
    hasher.finish()
}

/// What is known about a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum KeyState {
    Absent,
    /// It holds a type that is not imported.
    Unsupported,
    /// A part is `None` if it is unknown. A key without an expiry time has `u64::MAX`.
    Present {
        value: Option<Digest>,
        expires_at_ms: Option<u64>,
    },
}

impl KeyState {
    pub(super) fn of(value: &Value<'_>, expires_at_ms: Option<u64>) -> KeyState {
        KeyState::Present {
            value: Some(Digest::of(value)),
            expires_at_ms: Some(expires_at_ms.map_or(u64::MAX, real_time)),
        }
    }

    /// Reads keys from a server. Falls back to `EXISTS` if it refuses `DUMP`.
    pub(super) fn fetch(
        servers: &mut Deployment,
        db: u32,
        keys: &[Vec<u8>],
    ) -> Result<Vec<KeyState>, ToolError> {
        const UNKNOWN: KeyState = KeyState::Present {
            value: None,
            expires_at_ms: None,
        };
        let mut states = servers.query(db, &[b"DUMP"], keys, |reply| match reply {
            Answer::Bulk(payload) => decode(&payload)
                .ok()
                .map_or(KeyState::Unsupported, |value| {
                    KeyState::of(&value.value(), None)
                }),
            Answer::Null => KeyState::Absent,
            _ => UNKNOWN,
        })?;
        if states.contains(&UNKNOWN) {
            for (state, reply) in
                states
                    .iter_mut()
                    .zip(servers.query(db, &[b"EXISTS"], keys, |reply| reply)?)
            {
                match reply {
                    Answer::Integer(0) => *state = KeyState::Absent,
                    Answer::Error(error) => {
                        return Err(servers.refused(servers.primaries()[0], &error));
                    }
                    _ => {}
                }
            }
        }
        for (state, reply) in
            states
                .iter_mut()
                .zip(servers.query(db, &[b"PEXPIRETIME"], keys, |reply| reply)?)
        {
            if let KeyState::Present { expires_at_ms, .. } = state {
                *expires_at_ms = match reply {
                    Answer::Integer(-1) => Some(u64::MAX),
                    Answer::Integer(at_ms) => Some(real_time(at_ms.max(0) as u64)),
                    _ => None,
                };
            }
        }
        Ok(states)
    }

    /// Like [`KeyState::fetch`], but does not make the keys seem hot.
    pub(super) fn fetch_untouched(
        target: &mut Deployment,
        db: u32,
        keys: &[Vec<u8>],
    ) -> Result<Vec<KeyState>, ToolError> {
        target.set_no_touch(true)?;
        let states = KeyState::fetch(target, db, keys)?;
        target.set_no_touch(false)?;
        Ok(states)
    }

    /// The state once everything due by `time_ms` has expired.
    fn at(mut self, time_ms: u64) -> KeyState {
        if let KeyState::Present {
            value,
            expires_at_ms,
        } = &mut self
        {
            if let Some(value) = value {
                value.fields.retain(|(at_ms, _)| *at_ms > time_ms);
            }
            if expires_at_ms.is_some_and(|at_ms| at_ms <= time_ms)
                || *value == Some(Digest::default())
            {
                return KeyState::Absent;
            }
        }
        self
    }

    /// Compares the target's state with this expected one.
    pub(super) fn compare(self, mut found: KeyState, compare_expiry: bool) -> Verdict {
        use KeyState::{Absent, Present, Unsupported};
        if let (
            Present {
                expires_at_ms: None,
                ..
            },
            Present { expires_at_ms, .. },
        ) = (&self, &mut found)
        {
            *expires_at_ms = None;
        }
        let time_ms = now_ms() + CLOCK_SLACK_MS;
        // A target with data format 1 rounds times after the year 10889.
        let capped = |at_ms: u64| {
            if at_ms == u64::MAX {
                at_ms
            } else {
                at_ms.min(shards::Deadline::MAX.0)
            }
        };
        match (self.at(time_ms), found.at(time_ms)) {
            (Unsupported, _) | (Absent, Absent) => Verdict::Ignored,
            (_, Absent) => Verdict::Differs("missing"),
            (Absent, _) => Verdict::Differs("should not exist"),
            (
                Present {
                    expires_at_ms: Some(a),
                    ..
                },
                Present {
                    expires_at_ms: Some(b),
                    ..
                },
            ) if compare_expiry && capped(a) != capped(b) => Verdict::Differs("wrong expiry time"),
            (Present { value: Some(a), .. }, Present { value: Some(b), .. }) => {
                if a == b {
                    Verdict::Equal
                } else {
                    Verdict::Differs("wrong value")
                }
            }
            _ => Verdict::Exists,
        }
    }
}

/// The result for one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Equal,
    /// It exists, and its value could not be compared.
    Exists,
    /// It is absent, as expected.
    Ignored,
    /// Its expected state is unknown.
    Unchecked,
    Differs(&'static str),
}

/// The results of a verification, and the keys that await comparison.
#[derive(Default)]
pub(super) struct Verification {
    /// The expected states lack some changes, so a difference proves nothing.
    pub(super) is_incomplete: bool,
    equal: u64,
    exists: u64,
    unchecked: u64,
    differing: u64,
    examples: Vec<String>,
    queued_db: u32,
    queued: Vec<(Vec<u8>, KeyState)>,
}

impl Verification {
    pub(super) fn record(&mut self, db: u32, key: &[u8], verdict: Verdict) {
        match verdict {
            Verdict::Equal => self.equal += 1,
            Verdict::Exists => self.exists += 1,
            Verdict::Unchecked => self.unchecked += 1,
            Verdict::Ignored => {}
            Verdict::Differs(_) if self.is_incomplete => self.unchecked += 1,
            Verdict::Differs(how) => {
                self.differing += 1;
                if self.examples.len() < NAMED_MAX {
                    self.examples
                        .push(format!("\n  database {db}: {}: {how}", key.escape_ascii()));
                }
            }
        }
    }

    /// The summary line, or an error if any key differs.
    pub(super) fn summary(&self) -> Result<String, ToolError> {
        if self.differing > 0 {
            return Err(ToolError::new(format!(
                "verification failed: {} keys differ in the target:{}",
                self.differing,
                self.examples.concat()
            )));
        }
        let mut text = format!("verified: {} keys", self.equal + self.exists);
        for (count, what) in [
            (self.exists, "by existence only"),
            (self.unchecked, "more could not be compared"),
        ] {
            if count > 0 {
                text += &format!("; {count} {what}");
            }
        }
        Ok(text)
    }
}

impl Import {
    /// Queues a key of a file for comparison.
    pub(super) fn expect(&mut self, db: u32, key: &[u8], state: KeyState) -> Result<(), ToolError> {
        if !self.filter.includes(key) {
            return Ok(());
        }
        if self.verification.queued_db != db || self.verification.queued.len() == PAGE_KEYS {
            self.compare_queued()?;
        }
        self.verification.queued_db = db;
        self.verification.queued.push((key.to_vec(), state));
        Ok(())
    }

    pub(super) fn compare_queued(&mut self) -> Result<(), ToolError> {
        if self.verification.queued.is_empty() {
            return Ok(());
        }
        let db = self.verification.queued_db;
        let (keys, expected): (Vec<_>, Vec<_>) = self.verification.queued.drain(..).unzip();
        let target = self.pipeline.target(&mut self.position.tally)?;
        let found = KeyState::fetch_untouched(target, db, &keys)?;
        for ((key, expected), found) in keys.iter().zip(expected).zip(found) {
            let exists = found != KeyState::Absent;
            let verdict = match expected.compare(found, !self.rules.affects(db)) {
                // The key may have been kept, or commands may have built on its earlier value.
                Verdict::Differs(_) if exists && !self.position.started_empty => Verdict::Exists,
                verdict => verdict,
            };
            self.verification.record(db, key, verdict);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_difference_is_detected() {
        let state = |text: &[u8], at_ms| KeyState::of(&Value::String(text), at_ms);
        for (expected, found, verdict) in [
            (state(b"a", None), state(b"a", None), Verdict::Equal),
            (state(b"a", Some(1)), KeyState::Absent, Verdict::Ignored),
            (
                state(b"a", None),
                KeyState::Absent,
                Verdict::Differs("missing"),
            ),
            (
                state(b"a", None),
                state(b"b", None),
                Verdict::Differs("wrong value"),
            ),
            (
                state(b"a", Some(1 << 43)),
                state(b"a", None),
                Verdict::Differs("wrong expiry time"),
            ),
            (
                state(b"6", Some(1)),
                state(b"1", None),
                Verdict::Differs("should not exist"),
            ),
        ] {
            assert_eq!(expected.compare(found, true), verdict);
        }
    }
}
