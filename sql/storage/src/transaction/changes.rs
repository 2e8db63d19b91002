//! What a cache of committed rows, or data that is derived from them, needs in order to follow a range.
//!
//! A revision that is stored in the same database stays valid across a failover, because a log that has it also has everything before it.

use super::reads::unpack;
use super::{BATCH_KEYS_MAX, Transaction};
use crate::database::Position;
use crate::link::Delivery;
use crate::resp::{Args, Reply};
use crate::{Database, KeyRange, View};
use bytes::Bytes;
use sql_types::Result;
use std::collections::BTreeSet;

/// Beyond this size of the changed keys, about 100,000 short ones, reading the range again is as fast as listing them.
const CHANGED_BYTES_MAX: usize = 8 << 20;

/// Identifies the committed contents of a range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RangeVersion {
    epoch: u64,
    revision: u64,
}

impl Transaction {
    /// The version of one table's range in the snapshot and, if they are known, the keys in which it may differ from `other`.
    /// It counts as a read of the whole range, and needs feature level 4.
    #[doc(hidden)]
    pub async fn changed_keys(&self, range: &KeyRange, other: RangeVersion) -> Result<(RangeVersion, Option<Vec<Bytes>>)> {
        self.take_guards().await?;
        let (revision, keys) = self.changes_since(range, other.revision, CHANGED_BYTES_MAX).await?;
        self.state().note_read(View::Statement, || range.clone());
        let version = RangeVersion { epoch: self.state().position.epoch, revision };
        Ok((version, keys.filter(|_| version.epoch == other.epoch).map(Vec::from_iter)))
    }
}

/// About what a key takes in a set, besides its bytes.
const KEY_OVERHEAD_BYTES: usize = 64;

/// Keeps the history after a revision from being compacted, for as long as it and the process's lease last.
struct HistoryPin(Database, u64);

impl Drop for HistoryPin {
    fn drop(&mut self) {
        self.0.end(self.1);
    }
}

#[doc(hidden)]
impl Transaction {
    /// The revision of the snapshot.
    pub async fn revision(&self) -> Result<u64> {
        self.take_snapshot().await.map(|()| self.state().position.snapshot)
    }

    /// The revision at which the snapshot reads a table's range, and the keys in it that changed after revision `since`.
    /// The keys are `None` if `since` is zero, if that history is gone, or if they take more than `bytes_max`.
    pub async fn changes_since(&self, range: &KeyRange, since: u64, bytes_max: usize) -> Result<(u64, Option<BTreeSet<Bytes>>)> {
        let (mut keys, mut bytes, mut examined) = (BTreeSet::new(), 0, 0);
        loop {
            let args = Args::default().arg(&range.start).arg(&range.end).number(since).number(examined);
            let [revision, packed, last] = self.request("SQL.CHANGES", &args, Delivery::Pipelined).await?.fields()?;
            let revision = revision.unsigned()?;
            let Some(mut packed) = packed.optional(Reply::bytes)? else { return Ok((revision, None)) };
            while !packed.is_empty() {
                let key = unpack(&mut packed)?;
                bytes += usize::from(keys.insert(Bytes::copy_from_slice(&key))) * (key.len() + KEY_OVERHEAD_BYTES);
            }
            match last.optional(Reply::unsigned)? {
                Some(last) if bytes <= bytes_max => examined = last,
                _ => return Ok((revision, (bytes <= bytes_max).then_some(keys))),
            }
        }
    }

    /// The committed values of as many leading keys as fit in a reply, at a revision that [`Self::changes_since`] has returned.
    pub async fn get_at(&self, keys: &[Bytes], revision: u64) -> Result<Vec<Option<Bytes>>> {
        let position = Position { transaction: 0, epoch: self.state().position.epoch, snapshot: revision };
        let args = keys.iter().take(BATCH_KEYS_MAX).fold(Args::default().flag(false), |args, key| args.arg(key));
        let values = self.0.database.call("SQL.GET", position, &args, Delivery::Pipelined).await?.result.list()?;
        values.into_iter().map(|value| value.optional(Reply::bytes)).collect()
    }

    /// Keeps the history after a revision until the result is dropped, which can be after the transaction has ended.
    pub fn pin_history(&self, revision: u64) -> Box<dyn Send + Sync> {
        Box::new(HistoryPin(self.0.database.clone(), self.0.database.pin(revision)))
    }
}
