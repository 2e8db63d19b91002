//! What a cache of committed rows needs in order to follow a range.

use super::Transaction;
use super::reads::unpack;
use crate::link::Delivery;
use crate::resp::{Args, Reply};
use crate::{KeyRange, View};
use bytes::Bytes;
use sql_types::Result;

/// Beyond this many changed keys, reading the range again is about as fast as listing them.
const CHANGED_KEYS_MAX: usize = 100_000;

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
        let (mut keys, mut examined) = (Vec::new(), 0);
        loop {
            let args = Args::default().arg(&range.start).arg(&range.end).number(other.revision).number(examined);
            let [revision, packed, last] = self.request("SQL.CHANGES", &args, Delivery::Pipelined).await?.fields()?;
            self.state().note_read(View::Statement, || range.clone());
            let version = RangeVersion { epoch: self.state().position.epoch, revision: revision.unsigned()? };
            let packed = packed.optional(Reply::bytes)?.filter(|_| version.epoch == other.epoch && keys.len() < CHANGED_KEYS_MAX);
            let Some(mut packed) = packed else { return Ok((version, None)) };
            while !packed.is_empty() {
                keys.push(unpack(&mut packed)?);
            }
            let Some(last) = last.optional(Reply::unsigned)? else { return Ok((version, Some(keys))) };
            examined = last;
        }
    }
}
