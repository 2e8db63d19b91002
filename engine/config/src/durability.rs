//! The durability policy: how far acknowledgements may run ahead of fsync, per namespace.

use shards::Db;
use std::fmt;
use std::str::FromStr;

/// The longest period, in milliseconds: an hour.
const PERIOD_MS_MAX: u32 = 3_600_000;

/// The largest count for [`Level::Every`].
const ENTRIES_MAX: u32 = 1_000_000;

/// How many acknowledged writes a crash may lose, from weakest to strongest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Level {
    /// Nothing is logged.
    #[default]
    None,
    /// May lose the last `ms` milliseconds of writes.
    Periodic {
        /// Milliseconds, from 1 to an hour.
        ms: u32,
    },
    /// May lose the last `n - 1` writes of each core.
    Every {
        /// Writes, from 1 to a million; 1 is as strong as `Batch`.
        n: u32,
    },
    /// Loses nothing: replies wait for fsync, with group commit.
    Batch,
}

impl Level {
    fn strength(self) -> u8 {
        match self {
            Level::None => 0,
            Level::Periodic { .. } => 1,
            Level::Every { .. } => 2,
            Level::Batch => 3,
        }
    }

    /// Whether a crash must not truncate the WAL at a cross-shard write. Truncation also loses the
    /// later entries, which only a periodic level allows.
    pub fn holds_parts(self) -> bool {
        matches!(self, Level::Batch | Level::Every { .. })
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Level::None => f.write_str("none"),
            Level::Periodic { ms } => write!(f, "periodic:{ms}"),
            Level::Every { n } => write!(f, "every:{n}"),
            Level::Batch => f.write_str("batch"),
        }
    }
}

impl FromStr for Level {
    type Err = String;

    fn from_str(text: &str) -> Result<Level, String> {
        let wrong = || {
            format!(
                "invalid durability '{text}': expected none, periodic:MILLISECONDS, every:WRITES \
                 or batch"
            )
        };
        let (word, count) = text
            .split_once(':')
            .map_or((text, None), |(word, count)| (word, Some(count)));
        let bounded = |max: u32| {
            let count: u32 = count.ok_or_else(wrong)?.parse().map_err(|_| wrong())?;
            if (1..=max).contains(&count) {
                Ok(count)
            } else {
                Err(format!("'{text}': the number must be between 1 and {max}"))
            }
        };
        match word.to_ascii_lowercase().as_str() {
            "none" if count.is_none() => Ok(Level::None),
            "batch" if count.is_none() => Ok(Level::Batch),
            "periodic" => Ok(Level::Periodic {
                ms: bounded(PERIOD_MS_MAX)?,
            }),
            "every" => Ok(Level::Every {
                n: bounded(ENTRIES_MAX)?,
            }),
            _ => Err(wrong()),
        }
    }
}

/// A default level with per-namespace overrides.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DurabilityPolicy {
    default: Level,
    /// The overrides, sorted by database number.
    own: Vec<(Db, Level)>,
}

impl DurabilityPolicy {
    /// A policy without overrides.
    pub fn of(default: Level) -> DurabilityPolicy {
        DurabilityPolicy {
            default,
            own: Vec::new(),
        }
    }

    /// The level of a namespace.
    #[inline]
    pub fn level(&self, db: Db) -> Level {
        if self.own.is_empty() {
            return self.default;
        }
        self.own
            .iter()
            .find(|(own, _)| *own == db)
            .map_or(self.default, |(_, level)| *level)
    }

    /// Whether a namespace has an override.
    pub fn names(&self, db: Db) -> bool {
        self.own.iter().any(|(own, _)| *own == db)
    }

    /// Sets a namespace's override.
    pub fn set(&mut self, db: Db, level: Level) {
        self.own.retain(|(own, _)| *own != db);
        let at = self.own.partition_point(|(own, _)| *own < db);
        self.own.insert(at, (db, level));
    }

    /// The level of namespaces without an override.
    pub fn default_level(&self) -> Level {
        self.default
    }

    /// The policy in a replica set, where every write must reach the log: `none` acts as
    /// `periodic:1000`.
    pub(crate) fn replicated(mut self) -> DurabilityPolicy {
        let levels = self
            .own
            .iter_mut()
            .map(|(_, level)| level)
            .chain([&mut self.default]);
        levels
            .filter(|level| **level == Level::None)
            .for_each(|level| *level = Level::Periodic { ms: 1000 });
        self
    }

    /// The default level and those of all overrides.
    pub fn levels(&self) -> impl Iterator<Item = Level> + '_ {
        std::iter::once(self.default).chain(self.own.iter().map(|(_, level)| *level))
    }

    /// The strongest level in use.
    pub fn strongest(&self) -> Level {
        self.levels()
            .max_by_key(|level| level.strength())
            .unwrap_or_default()
    }

    /// Whether everything is logged.
    pub fn logs_all(&self) -> bool {
        self.levels().all(|level| level != Level::None)
    }

    /// Whether anything is logged at all.
    pub fn logs(&self) -> bool {
        self.strongest() != Level::None
    }

    /// Whether some namespace logs and another does not.
    pub fn is_mixed(&self) -> bool {
        self.logs() && self.levels().any(|level| level == Level::None)
    }

    /// Whether some namespace is logged, but acknowledges writes before they are durable.
    pub fn replies_before_sync(&self) -> bool {
        self.levels()
            .any(|level| matches!(level, Level::Every { .. } | Level::Periodic { .. }))
    }

    /// The namespaces below `db_count` that are not logged.
    pub fn unlogged(&self, db_count: u16) -> impl Iterator<Item = Db> {
        (0..db_count)
            .map(Db)
            .filter(|db| self.level(*db) == Level::None)
    }

    /// Whether reads in any namespace must wait for the data they return to commit.
    pub fn reads_await_commit(&self) -> bool {
        self.levels().any(Level::holds_parts)
    }

    /// The namespaces below `db_count` that are unlogged now and logged under `next`.
    pub fn newly_logged(&self, next: &DurabilityPolicy, db_count: u16) -> impl Iterator<Item = Db> {
        self.unlogged(db_count)
            .filter(|db| next.level(*db) != Level::None)
    }

    /// The highest namespace with an override.
    pub fn db_max(&self) -> Option<Db> {
        self.own.last().map(|(db, _)| *db)
    }
}

impl fmt::Display for DurabilityPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.default)?;
        self.own
            .iter()
            .try_for_each(|(db, level)| write!(f, " {}={level}", db.0))
    }
}

impl FromStr for DurabilityPolicy {
    type Err = String;

    /// Parses a default level and `NUMBER=LEVEL` overrides, separated by spaces or commas.
    fn from_str(text: &str) -> Result<DurabilityPolicy, String> {
        let mut policy = DurabilityPolicy::default();
        let mut default = None;
        for word in text.split([' ', ',']).filter(|word| !word.is_empty()) {
            let Some((db, level)) = word.split_once('=') else {
                if default.replace(word.parse()?).is_some() {
                    return Err(format!("'{word}': only one default policy is allowed"));
                }
                continue;
            };
            let db = Db(db
                .parse()
                .map_err(|_| format!("'{word}': expected NUMBER=LEVEL"))?);
            match policy.own.binary_search_by_key(&db.0, |(own, _)| own.0) {
                Ok(_) => return Err(format!("'{word}': namespace {} is named twice", db.0)),
                Err(at) => policy.own.insert(at, (db, level.parse()?)),
            }
        }
        policy.default = default.ok_or_else(|| {
            "missing default policy: expected none, periodic:MILLISECONDS, every:WRITES or batch"
                .to_owned()
        })?;
        let default = policy.default;
        policy.own.retain(|(_, level)| *level != default);
        Ok(policy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(text: &str) -> DurabilityPolicy {
        text.parse().expect(text)
    }

    #[test]
    fn policy_text_round_trips() {
        for text in [
            "none",
            "batch",
            "periodic:1000",
            "every:100",
            "batch 1=none 2=periodic:1000",
            "none 3=batch",
        ] {
            assert_eq!(policy(text).to_string(), text);
        }
        assert_eq!(
            policy(" BATCH,2=periodic:5, 1=none").to_string(),
            "batch 1=none 2=periodic:5"
        );
        assert_eq!(
            policy("batch 1=batch"),
            DurabilityPolicy::of(Level::Batch),
            "an override equal to the default is dropped"
        );
    }

    #[test]
    fn invalid_policies_are_rejected_with_a_reason() {
        for (text, expected) in [
            ("", "missing default"),
            ("1=none", "missing default"),
            ("always", "expected none"),
            ("batch:3", "expected none"),
            ("periodic", "expected none"),
            ("periodic:0", "between 1 and 3600000"),
            ("every:1000001", "between 1 and 1000000"),
            ("every:x", "expected none"),
            ("batch none", "only one default"),
            ("batch x=none", "NUMBER=LEVEL"),
            ("batch 1=none 1=every:3", "twice"),
        ] {
            let error = text.parse::<DurabilityPolicy>().expect_err(text);
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn each_namespace_has_its_level() {
        let mixed = policy("periodic:10 1=none 2=batch");
        assert_eq!(
            [0, 1, 2].map(|db| mixed.level(Db(db))),
            [Level::Periodic { ms: 10 }, Level::None, Level::Batch]
        );
        assert!(
            mixed.strongest() == Level::Batch
                && mixed.is_mixed()
                && mixed.reads_await_commit()
                && mixed.logs()
        );
        let weak = policy("none 4=periodic:10");
        assert!(weak.logs() && !weak.reads_await_commit() && weak.is_mixed());
        assert!(!policy("none").logs() && !policy("none").is_mixed());
    }
}
