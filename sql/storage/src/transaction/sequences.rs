//! Sequences. Changes take effect at once, survive a rollback, and are durable when the transaction
//! commits.

use super::Transaction;
use crate::database::IdBlock;
use crate::link::Delivery;
use crate::resp::{Args, Reply, malformed};
use crate::write_buffer::Operation;
use crate::{Isolation, Place};
use sql_types::Result;

const ID_BLOCK: u64 = 16_384;

/// The definition of a sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SequenceOptions {
    /// The first value.
    pub start: i64,
    /// The step, which is not zero.
    pub increment: i64,
    /// The lowest value.
    pub min: i64,
    /// The highest value.
    pub max: i64,
    /// Whether to wrap around.
    pub cycle: bool,
}

impl SequenceOptions {
    pub(super) fn append_to(&self, args: Args) -> Args {
        let numbers = [self.start, self.increment, self.min, self.max];
        numbers
            .into_iter()
            .fold(args, Args::number)
            .flag(self.cycle)
    }
}

impl Transaction {
    /// Takes 1 to `count` values, and returns the first and their number. `None` if the sequence is
    /// exhausted.
    pub async fn next_values(
        &self,
        id: &[u8],
        options: &SequenceOptions,
        count: u64,
    ) -> Result<Option<(i64, u64)>> {
        match Box::pin(self.draw_values(id, options, count)).await? {
            Some(first) => Ok(Some((first, count))),
            None => self.request_values(id, options, count).await,
        }
    }

    async fn request_values(
        &self,
        id: &[u8],
        options: &SequenceOptions,
        count: u64,
    ) -> Result<Option<(i64, u64)>> {
        let action = options.append_to(Args::of(&["NEXT"])).number(count);
        self.call_sequence(id, action).await
    }

    /// The first of `count` consecutive numbers that no other committed transaction gets.
    pub async fn unique_ids(&self, count: u64) -> Result<u64> {
        if let Some(first) = self.assumed_ids(count).await {
            return Ok(first);
        }
        self.take_guards().await?;
        if self.0.database.is_distributed() {
            return Box::pin(self.durable_ids(count)).await;
        }
        self.take_snapshot().await?;
        // This ties the transaction to its epoch, in which its commit follows the reservation in
        // the WAL.
        self.state().used_sequence = true;
        let mut block = self.0.database.id_block().await;
        if block.epoch != self.state().home.epoch || block.unused.end - block.unused.start < count {
            *block = Box::pin(self.reserve_ids(count)).await?;
        }
        block.unused.start += count;
        Ok(block.unused.start - count)
    }

    /// Takes them without a request, if the statement is [`super::Assuming`].
    async fn assumed_ids(&self, count: u64) -> Option<u64> {
        let database = &self.0.database;
        self.state().assumptions.as_ref()?;
        let mut block = database.id_block().await;
        let is_usable = block.unused.end - block.unused.start >= count
            && (block.is_durable || !database.is_distributed());
        if !is_usable || !self.assume_epoch(block.epoch) {
            return None;
        }
        block.unused.start += count;
        Some(block.unused.start - count)
    }

    /// The commit may go to another WAL than the reservation.
    async fn durable_ids(&self, count: u64) -> Result<u64> {
        let database = &self.0.database;
        let mut block = database.id_block().await;
        if !block.is_durable
            || block.epoch != database.epoch()
            || block.unused.end - block.unused.start < count
        {
            let reserver = database.begin(Isolation::ReadCommitted);
            let reserved = reserver.reserve_ids(count).await?;
            database
                .make_home_durable(reserver.position_in(Place::HOME))
                .await?;
            *block = IdBlock {
                is_durable: true,
                ..reserved
            };
        }
        block.unused.start += count;
        Ok(block.unused.start - count)
    }

    async fn reserve_ids(&self, count: u64) -> Result<IdBlock> {
        let options = SequenceOptions {
            start: 1,
            increment: 1,
            min: 1,
            max: i64::MAX,
            cycle: false,
        };
        let (first, reserved) = self
            .request_values(b"", &options, count + ID_BLOCK)
            .await?
            .ok_or_else(malformed)?;
        Ok(IdBlock {
            epoch: self.state().home.epoch,
            is_durable: false,
            unused: first as u64..first as u64 + reserved,
        })
    }

    /// As `setval`.
    pub async fn set_sequence(&self, id: &[u8], value: i64, is_called: bool) -> Result<()> {
        self.state().unused_values.clear();
        self.call_sequence(id, Args::of(&["SET"]).number(value).flag(is_called))
            .await
            .map(drop)
    }

    /// The last value and whether it was handed out. `None` before the first use.
    pub async fn sequence(&self, id: &[u8]) -> Result<Option<(i64, bool)>> {
        Ok(self
            .call_sequence(id, Args::of(&["GET"]))
            .await?
            .map(|(value, is_called)| (value, is_called != 0)))
    }

    /// Removes a sequence at commit.
    pub fn drop_sequence(&self, id: &[u8]) {
        self.state()
            .writes
            .change_schema(Operation::DropSequence(id.to_vec()));
    }

    async fn call_sequence(&self, id: &[u8], action: Args) -> Result<Option<(i64, u64)>> {
        // A statement that has to be planned again must not have used up values.
        self.finish_statement().await?;
        self.state().used_sequence = true;
        let reply = self
            .request(
                Place::HOME,
                "SQL.SEQUENCE",
                &Args::default().arg(id).append(&action),
                Delivery::Exclusive,
            )
            .await?;
        reply
            .optional(Reply::fields)?
            .map(|[value, other]| Ok((value.integer()?, other.unsigned()?)))
            .transpose()
    }
}
