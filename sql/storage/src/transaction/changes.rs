//! What a cache of committed rows, or data that is derived from them, needs in order to follow a
//! range.
//!
//! A revision that is stored in the same database stays valid across a failover, because a log that
//! has it also has everything before it.

use super::Transaction;
use super::reads::unpack;
use crate::link::Delivery;
use crate::resp::{Args, Reply};
use crate::store::Position;
use crate::{Database, KeyRange, Place, View};
use bytes::Bytes;
use sql_types::Result;
use std::collections::BTreeSet;

/// Beyond this size of the changed keys, about 100,000 short ones, reading the range again is as
/// fast as listing them.
const CHANGED_BYTES_MAX: usize = 8 << 20;

/// Identifies the committed contents of a range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RangeVersion {
    epoch: u64,
    revision: u64,
}

impl RangeVersion {
    /// Whether it is known to be the older of the two.
    pub fn precedes(self, other: Self) -> bool {
        self.epoch == other.epoch && self.revision < other.revision
    }
}

impl Transaction {
    /// The version of one table's range in the snapshot and, if they are known, the keys in which
    /// it may differ from `other`. It counts as a read of the whole range.
    pub async fn changed_keys(
        &self,
        range: &KeyRange,
        other: RangeVersion,
    ) -> Result<(RangeVersion, Option<Vec<Bytes>>)> {
        self.take_guards().await?;
        let (revision, _, keys) = self
            .list_changes(range, other.revision, CHANGED_BYTES_MAX)
            .await?;
        self.state().note_read(View::Statement, || range.clone());
        let version = RangeVersion {
            epoch: self
                .position_in(self.0.database.place_of(&range.start))
                .epoch,
            revision,
        };
        Ok((
            version,
            keys.filter(|_| version.epoch == other.epoch)
                .map(Vec::from_iter),
        ))
    }
}

/// About what a key takes in a set, besides its bytes.
const KEY_OVERHEAD_BYTES: usize = 64;

/// Keeps the history after a revision from being compacted, for as long as it and the process's
/// lease last.
struct HistoryPin(Database, u64);

impl Drop for HistoryPin {
    fn drop(&mut self) {
        self.0.end(self.1);
    }
}

impl Transaction {
    /// Reverts [`Transaction::assume_empty`] for a table or index that other transactions are to
    /// fill. This one must not have written to it.
    pub fn stop_assuming_empty(&self, storage: u32) {
        let prefix = storage.to_be_bytes();
        let ranges = &mut self.state().empty_ranges;
        ranges.retain(|range| !range.start.starts_with(&prefix));
    }

    /// The revision or timestamp of the snapshot.
    pub async fn revision(&self) -> Result<u64> {
        self.take_snapshot().await.map(|()| self.state().snapshot)
    }

    /// The revision at which the snapshot reads a table's range, and the keys in it that changed
    /// after revision `since`.
    /// The keys are `None` if `since` is zero, if that history is gone, or if they take more than
    /// `bytes_max`.
    /// The revision is zero if none has exactly the snapshot's contents, which happens while
    /// two-phase commits overtake each other.
    pub async fn changes_since(
        &self,
        range: &KeyRange,
        since: u64,
        bytes_max: usize,
    ) -> Result<(u64, Option<BTreeSet<Bytes>>)> {
        self.list_changes(range, since, bytes_max)
            .await
            .map(|(revision, is_exact, keys)| (if is_exact { revision } else { 0 }, keys))
    }

    async fn list_changes(
        &self,
        range: &KeyRange,
        since: u64,
        bytes_max: usize,
    ) -> Result<(u64, bool, Option<BTreeSet<Bytes>>)> {
        let place = self.0.database.place_of(&range.start);
        let mut keys = BTreeSet::new();
        let mut bytes = 0;
        let mut examined = 0;
        loop {
            let args = Args::default()
                .arg(&range.start)
                .arg(&range.end)
                .number(since)
                .number(examined);
            let mut fields = self
                .request(place, "SQL.CHANGES", &args, Delivery::Pipelined)
                .await?
                .list()?;
            let is_exact = fields.drain(fields.len().min(3)..).len() == 0;
            let [revision, packed, last] = Reply::Array(fields).fields()?;
            let revision = revision.unsigned()?;
            let Some(mut packed) = packed.optional(Reply::bytes)? else {
                return Ok((revision, is_exact, None));
            };
            while !packed.is_empty() {
                let key = unpack(&mut packed)?;
                bytes += usize::from(keys.insert(Bytes::copy_from_slice(&key)))
                    * (key.len() + KEY_OVERHEAD_BYTES);
            }
            match last.optional(Reply::unsigned)? {
                Some(last) if bytes <= bytes_max => examined = last,
                _ => return Ok((revision, is_exact, (bytes <= bytes_max).then_some(keys))),
            }
        }
    }

    /// The committed values of as many leading keys as fit in a reply, at a revision that
    /// [`Self::changes_since`] has returned.
    pub async fn get_at(&self, keys: &[Bytes], revision: u64) -> Result<Vec<Option<Bytes>>> {
        let (count, place) = self.next_batch(keys.iter());
        let position = Position {
            transaction: 0,
            snapshot: revision,
            ..self.position_in(place)
        };
        let args = keys
            .iter()
            .take(count)
            .fold(Args::default().flag(false), |args, key| args.arg(key));
        let values = self
            .0
            .database
            .call(place, "SQL.GET", position, &args, Delivery::Pipelined)
            .await?
            .result
            .list()?;
        values
            .into_iter()
            .map(|value| value.optional(Reply::bytes))
            .collect()
    }

    /// Keeps a table's history after a revision until the result is dropped, which can be after the
    /// transaction has ended.
    pub fn pin_history(&self, storage: u32, revision: u64) -> Box<dyn Send + Sync> {
        Box::new(HistoryPin(
            self.0.database.clone(),
            self.0.database.pin(Place::of_storage(storage), revision),
        ))
    }
}
