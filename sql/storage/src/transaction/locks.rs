//! Row and table locks. A lock request also reads its keys.

use super::{BATCH_KEYS_MAX, BLOCK, Isolation, Transaction, View, stale_catalog};
use crate::KeyRange;
use crate::link::{Delivery, serialization_failure};
use crate::resp::{Args, Reply};
use crate::write_buffer::check_key;
use bytes::Bytes;
use sql_types::{Error, Result, sqlstate};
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

impl Transaction {
    /// Limits the duration of each lock request.
    pub fn set_lock_timeout(&self, timeout: Option<Duration>) {
        self.state().lock_timeout = timeout;
    }

    /// Takes a `KeyShare` lock on a table's descriptor with the next request, which fails if the descriptor changed after the snapshot.
    pub fn guard(&self, key: Bytes) {
        let mut state = self.state();
        if !state.held_guards.contains_key(&key) && !state.pending_guards.contains(&key) {
            state.pending_guards.push(key);
        }
    }

    /// Like [`Transaction::lock_keys`]. Above READ COMMITTED, it fails if a row changed after the snapshot.
    pub async fn lock_rows(&self, keys: &[Bytes], mode: LockMode, wait: LockWait) -> Result<Vec<Locked>> {
        if self.isolation() == Isolation::ReadCommitted {
            return self.lock_keys(keys, mode, wait).await;
        }
        // As in PostgreSQL, the snapshot is from before any wait for a row.
        if self.state().position.snapshot == 0 {
            self.take_guards().await?;
            self.take_snapshot().await?;
        }
        let rows = self.lock_keys(keys, mode, wait).await?;
        let mut state = self.state();
        for (key, row) in keys.iter().zip(&rows).filter(|(_, row)| !row.skipped) {
            if row.changed {
                return Err(Error::new(sqlstate::SERIALIZATION_FAILURE, "could not serialize access due to concurrent update"));
            }
            state.note_read(View::Statement, || KeyRange::key(key));
        }
        Ok(rows)
    }

    /// Like [`Transaction::lock_keys`], but a transaction without a snapshot stays without one.
    pub async fn lock_tables(&self, keys: &[Bytes], mode: LockMode, wait: LockWait) -> Result<Vec<Locked>> {
        let had_snapshot = self.state().catalog_version.is_some();
        let locked = self.lock_keys(keys, mode, wait).await?;
        if !had_snapshot {
            let mut state = self.state();
            (state.position.snapshot, state.catalog_version) = (0, None);
        }
        Ok(locked)
    }

    /// Locks keys, which need not exist, and reads them.
    pub async fn lock_keys(&self, keys: &[Bytes], mode: LockMode, wait: LockWait) -> Result<Vec<Locked>> {
        keys.iter().try_for_each(|key| check_key(key))?;
        let _locking = self.0.locking.lock().await;
        let (mode, wait) = (["KEYSHARE", "SHARE", "NOKEYUPDATE", "UPDATE"][mode as usize], ["WAIT", "NOWAIT", "SKIP"][wait as usize]);
        let guards = self.state().pending_guards.clone();
        let shared: Vec<usize> = (0..keys.len()).filter(|index| !self.state().is_known_empty(&keys[*index])).collect();
        let mut wanted: Vec<_> = guards.iter().map(|key| ("KEYSHARE", "GUARD", key)).collect();
        wanted.extend(shared.iter().map(|index| (mode, wait, &keys[*index])));
        let mut replies = Vec::with_capacity(wanted.len());
        while replies.len() < wanted.len() {
            replies.extend(self.lock_batch(&wanted[replies.len()..]).await?);
        }
        let (mut replies, state) = (replies.into_iter().map(parse), &mut *self.state());
        for (key, guard) in guards.into_iter().zip(&mut replies) {
            if guard?.changed {
                let can_replan = state.isolation == Isolation::ReadCommitted;
                return Err(if can_replan { stale_catalog() } else { serialization_failure("the table's definition changed") });
            }
            state.pending_guards.retain(|pending| *pending != key);
            state.held_guards.insert(key, state.savepoints);
        }
        let mut results = vec![Locked::default(); keys.len()];
        for (index, locked) in shared.into_iter().zip(replies) {
            results[index] = locked?;
        }
        for (key, locked) in keys.iter().zip(&mut results) {
            if let Some(own) = state.writes.get(key, View::Latest) {
                (locked.value, locked.changed) = (own, false);
            }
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
    async fn lock_batch(&self, wanted: &[(&str, &str, &Bytes)]) -> Result<Vec<Reply>> {
        let (args, limit) = {
            let mut state = self.state();
            state.needs_release = true;
            (Args::of(&BLOCK).flag(state.is_registered).number(state.savepoints), state.lock_timeout)
        };
        let args = wanted.iter().take(BATCH_KEYS_MAX).fold(args, |args, (mode, wait, key)| args.arg(mode).arg(wait).arg(key));
        let request = self.request("SQL.LOCK", &args, Delivery::Exclusive);
        let timed_out = |_| Error::new(sqlstate::LOCK_NOT_AVAILABLE, "canceling statement due to lock timeout");
        let reply = match limit {
            Some(limit) => tokio::time::timeout(limit, request).await.map_err(timed_out)?,
            None => request.await,
        }?;
        self.state().is_registered = true;
        reply.list()
    }
}

fn parse(reply: Reply) -> Result<Locked> {
    let Some([value, changed]) = reply.optional(Reply::fields)? else { return Ok(Locked { skipped: true, ..Locked::default() }) };
    Ok(Locked { value: value.optional(Reply::bytes)?, changed: changed.flag()?, skipped: false })
}
