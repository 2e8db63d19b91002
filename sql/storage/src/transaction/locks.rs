//! Row and table locks. A lock request also reads its keys.

use super::{Isolation, PIPELINED_KEYS_MAX, Transaction, View, stale_catalog};
use crate::link::{Delivery, serialization_failure};
use crate::range::successor;
use crate::resp::{Args, Reply, pack};
use crate::write_buffer::check_key;
use crate::{KeyRange, Place};
use bytes::Bytes;
use sql_types::{Error, Result, sqlstate};
use std::collections::BTreeMap;
use std::time::Duration;

/// PostgreSQL's row-lock modes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LockMode {
    /// Conflicts with `Update`.
    KeyShare,
    /// Conflicts with both update modes.
    Share,
    /// Conflicts with all but `KeyShare`.
    NoKeyUpdate,
    /// Conflicts with all.
    Update,
}

/// What to do about a conflicting lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockWait {
    /// Wait.
    Block,
    /// Fail.
    NoWait,
    /// Leave the key out.
    SkipLocked,
}

/// The result for one key.
#[derive(Clone, Debug, Default)]
pub struct Locked {
    /// Its value in [`View::Latest`].
    pub value: Option<Bytes>,
    /// Another transaction changed it after the snapshot.
    pub changed: bool,
    /// It was not locked, because of [`LockWait::SkipLocked`].
    pub skipped: bool,
}

/// The newest version of a row, which is now locked.
pub struct LockedRow {
    /// Its key, which another transaction may have changed.
    pub key: Bytes,
    /// Its value.
    pub value: Bytes,
    /// It differs from the version in the snapshot. With `KeyShare`, only a new key counts.
    pub changed: bool,
}

/// The result for one key, and for a row that was followed, its new key. That is empty if the
/// engine does not know it.
type Answer = (Locked, Option<Bytes>);

/// The numbers of keys that are locked as one run.
const RUN_KEYS_MIN: usize = 32;
const RUN_KEYS_MAX: usize = 2048;
const RUN_BYTES_MAX: usize = 256 << 10;

const WAITS: [&str; 3] = ["WAIT", "NOWAIT", "SKIP"];
const ROW_WAITS: [&str; 3] = ["ROWWAIT", "ROWNOWAIT", "ROWSKIP"];

fn concurrent_update() -> Error {
    Error::new(
        sqlstate::SERIALIZATION_FAILURE,
        "could not serialize access due to concurrent update",
    )
}

impl Transaction {
    /// Limits the duration of each lock request.
    pub fn set_lock_timeout(&self, timeout: Option<Duration>) {
        self.state().lock_timeout = timeout;
    }

    /// Takes a `KeyShare` lock on a table's descriptor with the next request, which fails if the
    /// descriptor changed after the snapshot.
    pub fn guard(&self, key: Bytes) {
        self.guard_in(Place::HOME, key);
    }

    /// Like [`Transaction::guard`], on the descriptor's [mirror](Place::mirror). DDL locks all
    /// mirrors, so one guard is enough, and a second could deadlock with it. The last store named
    /// before the request applies.
    #[doc(hidden)]
    pub fn guard_in(&self, place: Place, key: Bytes) {
        let mut state = self.state();
        if let Some((pending, _)) = state
            .pending_guards
            .iter_mut()
            .find(|(_, pending)| *pending == key)
        {
            *pending = place;
        } else if !state.held_guards.contains_key(&key) {
            state.pending_guards.push((place, key));
        }
    }

    /// The descriptors on which [`Transaction::guard`] holds a lock.
    #[doc(hidden)]
    pub fn guarded_keys(&self) -> Vec<Bytes> {
        self.state().held_guards.keys().cloned().collect()
    }

    /// Whether a lock request is unanswered.
    #[doc(hidden)]
    pub fn is_waiting_for_lock(&self) -> bool {
        self.0.locking.try_lock().is_err()
    }

    /// Like [`Transaction::lock_keys`]. Above READ COMMITTED, it fails if a row changed after the
    /// snapshot.
    pub async fn lock_rows(
        &self,
        keys: &[Bytes],
        mode: LockMode,
        wait: LockWait,
    ) -> Result<Vec<Locked>> {
        if self.isolation() == Isolation::ReadCommitted {
            return self.lock_keys(keys, mode, wait).await;
        }
        self.snapshot_before_waiting().await?;
        let rows = self.lock_keys(keys, mode, wait).await?;
        let mut state = self.state();
        for (key, row) in keys.iter().zip(&rows).filter(|(_, row)| !row.skipped) {
            if row.changed {
                return Err(concurrent_update());
            }
            state.note_read(View::Statement, || KeyRange::key(key));
        }
        Ok(rows)
    }

    /// Above READ COMMITTED, as in PostgreSQL, the snapshot is from before any wait for a row.
    async fn snapshot_before_waiting(&self) -> Result<()> {
        if self.isolation() != Isolation::ReadCommitted && self.state().snapshot == 0 {
            self.take_guards().await?;
            self.take_snapshot().await?;
        }
        Ok(())
    }

    /// Locks the rows that had these keys in the snapshot, wherever they are now. A row that is
    /// gone or skipped is `None` and is not locked. The whole result is `None` if the engine cannot
    /// tell whether a row was deleted or moved.
    /// Above READ COMMITTED, it fails if a row changed after the snapshot.
    #[doc(hidden)]
    pub async fn follow_rows(
        &self,
        keys: &[Bytes],
        mode: LockMode,
        wait: LockWait,
    ) -> Result<Option<Vec<Option<LockedRow>>>> {
        self.snapshot_before_waiting().await?;
        let is_level_4 = self.0.database.is_level_4();
        let is_own: Vec<_> = keys
            .iter()
            .map(|key| self.state().writes.get(key, View::Statement).is_some())
            .collect();
        let policy = |index: usize|
            if is_level_4 && !is_own[index] { ROW_WAITS } else { WAITS }[wait as usize];
        let answers = self
            .request_locks(keys, &|index| (mode, policy(index)))
            .await?;
        let (mut state, mut rows) = (self.state(), Vec::with_capacity(keys.len()));
        for ((key, (locked, new_key)), is_own) in keys.iter().zip(answers).zip(is_own) {
            let is_lost =
                locked.changed && locked.value.is_none() && (!is_level_4 || new_key.is_some());
            let changed = locked.changed
                && (mode != LockMode::KeyShare || locked.value.is_none() || new_key.is_some());
            if changed && state.isolation != Isolation::ReadCommitted {
                return Err(concurrent_update());
            } else if is_lost && wait != LockWait::SkipLocked {
                return Ok(None);
            } else if !locked.skipped {
                state.note_read(View::Statement, || KeyRange::key(key));
            }
            let key = new_key.unwrap_or_else(|| key.clone());
            let own = state
                .writes
                .get(&key, View::Latest)
                .filter(|_| !locked.skipped && (is_own || locked.value.is_some()));
            let changed = changed && own.is_none();
            rows.push(own.unwrap_or(locked.value).map(|value| LockedRow {
                key,
                value,
                changed,
            }));
        }
        Ok(Some(rows))
    }

    /// Locks those of the keys that are free, in order to add them. For one that is in use, it only
    /// waits until nobody is removing it. Before feature level 4, every key is locked in the
    /// `fallback` mode.
    #[doc(hidden)]
    pub async fn lock_new_keys(&self, keys: &[Bytes], fallback: LockMode) -> Result<Vec<Locked>> {
        let (mode, policy) = if self.0.database.is_level_4() {
            (LockMode::NoKeyUpdate, "NEW")
        } else {
            (fallback, "WAIT")
        };
        Ok(self.with_own_writes(keys, self.request_locks(keys, &|_| (mode, policy)).await?))
    }

    /// A shortcut for [`Transaction::lock_new_keys`]. It locks the keys of an index together if
    /// they are distinct and no other key lies among them, as in a load in key order. Those keys
    /// are free, and are removed from the list.
    #[doc(hidden)]
    pub async fn lock_vacant_keys(&self, keys: &mut Vec<Bytes>) -> Result<()> {
        if keys.len() < RUN_KEYS_MIN || !self.0.database.is_level_4() {
            return Ok(());
        }
        self.take_guards().await?;
        let (mut sorted, mut locked) =
            (Vec::from_iter(keys.iter().map(|key| &key[..])), Vec::new());
        sorted.sort();
        let runs: Vec<_> = sorted
            .chunk_by(|a, b| a.first_chunk::<4>() == b.first_chunk())
            .collect();
        for run in runs {
            let span = KeyRange {
                start: Bytes::copy_from_slice(run[0]),
                end: successor(run[run.len() - 1]),
            };
            let qualifies = (RUN_KEYS_MIN..=RUN_KEYS_MAX).contains(&run.len())
                && run.is_sorted_by(|a, b| a < b)
                && !self.has_written(&span);
            let is_private = self.state().is_known_empty(run[0]);
            if qualifies && (is_private || self.lock_run(run).await?) {
                locked.push(span);
            }
        }
        keys.retain(|key| !locked.iter().any(|span| span.contains(key)));
        Ok(())
    }

    async fn lock_run(&self, keys: &[&[u8]]) -> Result<bool> {
        let mut packed = Vec::new();
        keys.iter()
            .try_for_each(|key| check_key(key).map(|()| pack(&mut packed, key)))?;
        let _locking = self.0.locking.lock().await;
        Ok(packed.len() <= RUN_BYTES_MAX
            && self
                .lock_batch(
                    self.0.database.place_of(keys[0]),
                    &[("NOKEYUPDATE", "RUN", &packed.into())],
                )
                .await?
                != [Reply::Null])
    }

    /// Like [`Transaction::lock_keys`], but a transaction without a snapshot stays without one.
    pub async fn lock_tables(
        &self,
        keys: &[Bytes],
        mode: LockMode,
        wait: LockWait,
    ) -> Result<Vec<Locked>> {
        let had_snapshot = self.state().catalog_version.is_some();
        let locked = self.lock_keys(keys, mode, wait).await?;
        if !had_snapshot {
            let mut state = self.state();
            (state.snapshot, state.catalog_version) = (0, None);
        }
        Ok(locked)
    }

    /// Locks keys, which need not exist, and reads them.
    pub async fn lock_keys(
        &self,
        keys: &[Bytes],
        mode: LockMode,
        wait: LockWait,
    ) -> Result<Vec<Locked>> {
        Ok(self.with_own_writes(
            keys,
            self.request_locks(keys, &|_| (mode, WAITS[wait as usize]))
                .await?,
        ))
    }

    /// Waits for each key in its own mode, in key order. Two such requests cannot deadlock with
    /// each other.
    #[doc(hidden)]
    pub async fn lock_each(&self, locks: BTreeMap<Bytes, LockMode>) -> Result<()> {
        let (keys, modes): (Vec<_>, Vec<_>) = locks.into_iter().unzip();
        self.request_locks(&keys, &|index| {
            (modes[index], WAITS[LockWait::Block as usize])
        })
        .await
        .map(drop)
    }

    fn with_own_writes(&self, keys: &[Bytes], answers: Vec<Answer>) -> Vec<Locked> {
        let state = self.state();
        let results = keys.iter().zip(answers).map(|(key, (locked, _))| {
            match state.writes.get(key, View::Latest) {
                Some(value) => Locked {
                    value,
                    changed: false,
                    ..locked
                },
                None => locked,
            }
        });
        results.collect()
    }

    /// Also takes the pending guards. `request` gives the mode and the engine's policy for the key
    /// at each position.
    async fn request_locks(
        &self,
        keys: &[Bytes],
        request: &(dyn Fn(usize) -> (LockMode, &'static str) + Sync),
    ) -> Result<Vec<Answer>> {
        keys.iter().try_for_each(|key| check_key(key))?;
        let _locking = self.0.locking.lock().await;
        let guards = self.state().pending_guards.clone();
        let shared: Vec<usize> = (0..keys.len())
            .filter(|index| !self.state().is_known_empty(&keys[*index]))
            .collect();
        let mirrors = Vec::from_iter(guards.iter().map(|(place, key)| place.mirror(key)));
        let mut wanted: Vec<_> = mirrors
            .iter()
            .map(|key| ("KEYSHARE", "GUARD", key))
            .collect();
        wanted.extend(shared.iter().map(|&index| {
            let (mode, policy) = request(index);
            (
                ["KEYSHARE", "SHARE", "NOKEYUPDATE", "UPDATE"][mode as usize],
                policy,
                &keys[index],
            )
        }));
        self.count_reads(shared.len());
        let mut replies = Vec::with_capacity(wanted.len());
        while replies.len() < wanted.len() {
            let (count, place) =
                self.next_batch(wanted[replies.len()..].iter().map(|(.., key)| *key));
            replies.extend(
                self.lock_batch(place, &wanted[replies.len()..][..count])
                    .await?,
            );
        }
        let (mut replies, state) = (replies.into_iter().map(parse), &mut *self.state());
        for ((_, key), guard) in guards.into_iter().zip(&mut replies) {
            if guard?.0.changed {
                let can_replan = state.isolation == Isolation::ReadCommitted;
                return Err(if can_replan {
                    stale_catalog()
                } else {
                    serialization_failure("the table's definition changed")
                });
            }
            state.pending_guards.retain(|(_, pending)| *pending != key);
            state.held_guards.insert(key, state.savepoints);
        }
        let mut results = vec![Answer::default(); keys.len()];
        for (index, locked) in shared.into_iter().zip(replies) {
            results[index] = locked?;
        }
        Ok(results)
    }

    pub(super) async fn take_guards(&self) -> Result<()> {
        if !self.state().pending_guards.is_empty() {
            Box::pin(self.lock_keys(&[], LockMode::KeyShare, LockWait::Block)).await?;
        }
        Ok(())
    }

    /// Returns the results for at least the first key.
    async fn lock_batch(
        &self,
        place: Place,
        wanted: &[(&str, &str, &Bytes)],
    ) -> Result<Vec<Reply>> {
        let has_only_guards = wanted.iter().all(|(_, policy, _)| *policy == "GUARD");
        let (args, limit) = {
            let mut state = self.state();
            state.branch(place).needs_release = true;
            state.branch(place).has_locks |= !has_only_guards;
            (
                Args::of(&[])
                    .flag(state.branch(place).is_registered)
                    .number(state.savepoints),
                state.lock_timeout,
            )
        };
        let args = wanted.iter().fold(args, |args, (mode, wait, key)| {
            args.arg(mode).arg(wait).arg(key)
        });
        let delivery = if wanted.len() <= PIPELINED_KEYS_MAX {
            Delivery::Immediate
        } else {
            Delivery::Exclusive
        };
        let request = || async {
            // The snapshot must not be older than the wait for a table.
            if has_only_guards && place != Place::HOME {
                return Box::pin(self.request_other(place, "SQL.LOCK", &args, delivery, false))
                    .await;
            }
            self.request(place, "SQL.LOCK", &args, delivery).await
        };
        let timed_out = |_| {
            Error::new(
                sqlstate::LOCK_NOT_AVAILABLE,
                "canceling statement due to lock timeout",
            )
        };
        let reply = match limit {
            Some(limit) => Box::pin(tokio::time::timeout(limit, request()))
                .await
                .map_err(timed_out)?,
            None => request().await,
        }?;
        self.state().branch(place).is_registered = true;
        reply.list()
    }
}

fn parse(reply: Reply) -> Result<Answer> {
    let Some(mut fields) = reply.optional(Reply::list)? else {
        return Ok((
            Locked {
                skipped: true,
                ..Locked::default()
            },
            None,
        ));
    };
    let new_key = fields
        .drain(fields.len().min(2)..)
        .next()
        .map(Reply::bytes)
        .transpose()?;
    let [value, changed] = Reply::Array(fields).fields()?;
    Ok((
        Locked {
            value: value.optional(Reply::bytes)?,
            changed: changed.flag()?,
            skipped: false,
        },
        new_key,
    ))
}
