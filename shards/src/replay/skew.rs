//! Replay of a WAL whose timestamps may differ from the times at which its commands ran.
//!
//! Earlier releases did not merge the clocks of their cores. After a cross-shard command, a core
//! could run commands at its own, older time and log them with the newer one, so replay finds a key
//! expired that was alive. It could also run a command at an older time than that at which it had
//! already removed an expired key, so replay finds a key alive that was gone.
//!
//! Only commands that succeeded and changed something are logged. If one fails or changes nothing
//! on replay, it ran on the other side of the key's expiry time, and is run again there. A command
//! that succeeds on both sides, such as `INCR`, cannot be decided.

use super::LoggedCommand;
use crate::command::keys_of;
use crate::key::{Db, Key};
use crate::shard::Shard;
use crate::wal::{Entry, LogError};
use std::cmp::Reverse;
use wire::Code;

/// The largest difference between two cores' clocks that is corrected.
const SKEW_MS_MAX: u64 = 60_000;

/// An entry that did not, or may not, replay as it was executed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Divergence {
    /// The command's name.
    pub command: &'static str,
    /// Its database.
    pub db: Db,
    /// Its first key.
    pub key: Vec<u8>,
    /// What replay did about it.
    pub resolution: Resolution,
}

/// What replay did with a diverging entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resolution {
    /// The write was applied on the other side of the key's expiry time.
    Recovered,
    /// The write was applied to an expired key that may have been alive when it ran.
    Ambiguous,
    /// The write could not be applied, for this reason.
    Skipped(String),
}

/// Replays the entries of one core's WAL, in order.
#[derive(Debug)]
pub struct StreamReplay {
    corrects: bool,
    /// The timestamp of the previous entry.
    clock_ms: Option<u64>,
    /// The core's last own timestamp, while entries carry one that a cross-shard command
    /// introduced. Never set for a WAL written with merged clocks, where a `Tick` precedes such a
    /// command.
    own_ms: Option<u64>,
}

/// A key that is expired, wholly or in some fields, at an entry's timestamp, but may have been
/// alive when the entry was executed.
struct Candidate<'a> {
    key: Key<'a>,
    alive_ms: u64,
    record: Vec<u8>,
}

impl StreamReplay {
    /// Starts a WAL. Unless `corrects` is set, diverging entries are only reported.
    pub fn new(corrects: bool) -> StreamReplay {
        StreamReplay {
            corrects,
            clock_ms: None,
            own_ms: None,
        }
    }

    /// Passes over an entry that is not to be applied.
    pub fn skip(&mut self, entry: &Entry<'_>) {
        if self
            .clock_ms
            .is_none_or(|previous| previous < entry.clock_ms)
        {
            let is_remote = entry.part.is_some_and(|part| {
                part.participants
                    .iter()
                    .filter(|core| *core != u16::MAX)
                    .count()
                    > 1
            });
            self.own_ms = self.own_ms.or(self.clock_ms).filter(|_| is_remote);
            self.clock_ms = Some(entry.clock_ms);
        }
    }

    /// Applies an entry as [`Shard::replay`] does, except that a failing command is returned as a
    /// divergence.
    ///
    /// # Errors
    /// If the entry is malformed, or names an unknown command or database.
    pub fn apply(
        &mut self,
        shard: &mut Shard,
        entry: &Entry<'_>,
        partitions: &dyn Fn(u16) -> bool,
    ) -> Result<Option<Divergence>, LogError> {
        let mut divergence = None;
        shard.replay_with(entry, partitions, |shard, logged| {
            divergence = self
                .run(shard, logged, entry.clock_ms)
                .map(|resolution| Divergence {
                    command: logged.command.full_name,
                    db: logged.db,
                    key: logged.key.bytes.to_vec(),
                    resolution,
                });
            Ok(())
        })?;
        self.skip(entry);
        Ok(divergence)
    }

    fn run(
        &self,
        shard: &mut Shard,
        logged: &mut LoggedCommand<'_>,
        now: u64,
    ) -> Option<Resolution> {
        // Copied first, because a command removes the expired keys that it meets.
        let candidates = self.candidates(shard, logged, now);
        let outcome = logged.run(shard, now);
        if outcome == Ok(true) {
            let is_ambiguous = self.own_ms.is_some_and(|own_ms| {
                candidates
                    .iter()
                    .any(|candidate| candidate.alive_ms >= own_ms)
            });
            return is_ambiguous.then_some(Resolution::Ambiguous);
        }
        if self.corrects
            && (retry_before_expiry(shard, logged, &candidates)
                || retry_after_expiry(shard, logged, now))
        {
            return Some(Resolution::Recovered);
        }
        outcome
            .err()
            .or_else(|| (!candidates.is_empty()).then(|| "the key had expired".to_owned()))
            .map(Resolution::Skipped)
    }

    /// The command's recently expired keys, latest expiry first.
    fn candidates<'a>(
        &self,
        shard: &Shard,
        logged: &LoggedCommand<'a>,
        now: u64,
    ) -> Vec<Candidate<'a>> {
        let LoggedCommand {
            command, args, db, ..
        } = *logged;
        // A timestamp that was logged too late is always that of the previous entry.
        let is_exact = self.clock_ms.is_some_and(|previous| previous != now);
        if is_exact
            || shard.len_with_deadline(db) + shard.len_with_field_deadlines(db) == 0
            || (command.properties.ignores_old_value)(args)
        {
            return Vec::new();
        }
        let candidate = |index| {
            let key = shard.key(args.get(index));
            let first = shard.first_expiry(db, &key).filter(|at| *at <= now)?;
            let alive_ms = match shard
                .peek_metadata(db, &key, 0)?
                .ends_at
                .filter(|end| end.0 <= now)
            {
                Some(end) => end.0.checked_sub(1)?,
                None => first.saturating_sub(1).max(self.own_ms?),
            };
            if now.saturating_sub(alive_ms) > SKEW_MS_MAX || !shard.is_portable(db, &key, alive_ms)
            {
                return None;
            }
            Some(Candidate {
                key,
                alive_ms,
                record: shard.export(db, &key, alive_ms)?,
            })
        };
        let mut candidates: Vec<_> = keys_of(command, args).filter_map(candidate).collect();
        candidates.sort_by_key(|candidate| Reverse(candidate.alive_ms));
        candidates
    }
}

fn retry_before_expiry(
    shard: &mut Shard,
    logged: &mut LoggedCommand<'_>,
    candidates: &[Candidate<'_>],
) -> bool {
    candidates.iter().any(
        |Candidate {
             key,
             alive_ms,
             record,
         }| {
            shard
                .import(logged.db, key, record, *alive_ms)
                .expect("the shard exported this record");
            logged.run(shard, *alive_ms) == Ok(true)
        },
    )
}

/// Retries a command that can only have succeeded if its key, which is about to expire, was already
/// gone.
fn retry_after_expiry(shard: &mut Shard, logged: &mut LoggedCommand<'_>, now: u64) -> bool {
    let needs_absence = (logged.command.properties.requires_absence)(logged.args)
        || (Code::of_reply(logged.reply) == Some(Code::WrongType)
            && keys_of(logged.command, logged.args).count() == 1);
    let expires_soon = shard
        .peek_metadata(logged.db, &logged.key, now)
        .and_then(|found| found.ends_at)
        .is_some_and(|end| end.0 - now <= SKEW_MS_MAX);
    needs_absence
        && expires_soon
        && shard.delete(logged.db, &logged.key, now)
        && logged.run(shard, now) == Ok(true)
}
