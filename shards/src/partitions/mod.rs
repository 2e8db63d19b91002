//! Partition ownership in a sharded cluster, and the hidden copies of partitions that are arriving.
//!
//! Both change only through a [`Change`], which is logged in the partition that it concerns.
//! Followers and recovery therefore reach the same state on any number of cores. See
//! `docs/internals/sharding.md`.

mod export;
mod import;
#[cfg(test)]
mod tests;

pub use crate::ownership::{Ownership, State};
pub use crate::shard::partitions::RELEASED;
pub use crate::shard::partitions::{Partitions, Usage};
pub use export::{Export, Flushed, Tail};

use crate::key::{Db, PartitionId};
use crate::shard::Shard;
use crate::wal::{Body, LogError};

/// The reserved database number of a [`Change`]'s WAL entry.
pub const PARTITIONS_DB: Db = Db(u16::MAX - 2);

/// A logged step of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change<'a> {
    /// Sets the ownership. [`State::Moved`] also deletes the data.
    Set(Ownership),
    /// Starts an empty hidden copy, replacing any other.
    Begin,
    /// Applies the next bytes of an [`Export`] to the hidden copy.
    Append(&'a [u8]),
    /// Deletes the hidden copy, if there is one.
    Discard,
    /// Makes the complete hidden copy visible, and owns it with this epoch.
    Adopt(u64),
}

impl<'a> Change<'a> {
    /// Calls `write` with the body of its WAL entry.
    pub fn encode(self, write: impl FnOnce(Body<'_>)) {
        let write = |key: &[u8], record: &[u8]| {
            write(Body::Store {
                key,
                record: Some(record),
            })
        };
        match self {
            Change::Set(ownership) => write(b"set", &ownership.to_bytes()),
            Change::Begin => write(b"begin", &[export::VERSION]),
            Change::Append(bytes) => write(b"append", bytes),
            Change::Discard => write(b"discard", &[]),
            Change::Adopt(epoch) => write(b"adopt", &epoch.to_le_bytes()),
        }
    }

    /// The opposite of [`Change::encode`].
    pub fn decode(body: Body<'a>) -> Option<Change<'a>> {
        let Body::Store {
            key,
            record: Some(record),
        } = body
        else {
            return None;
        };
        Some(match key {
            b"set" => Change::Set(Ownership::from_bytes(record.try_into().ok()?)?),
            b"begin" if record == [export::VERSION] => Change::Begin,
            b"append" => Change::Append(record),
            b"discard" => Change::Discard,
            b"adopt" => Change::Adopt(u64::from_le_bytes(record.try_into().ok()?)),
            _ => return None,
        })
    }
}

impl Shard {
    /// Applies a step of a move. The caller logs it.
    ///
    /// # Errors
    /// If the hidden copy is missing, invalid or incomplete. Only [`Change::Discard`] or
    /// [`Change::Begin`] may follow.
    pub fn change_partition(
        &mut self,
        partition: PartitionId,
        change: Change<'_>,
    ) -> Result<(), LogError> {
        match change {
            Change::Set(ownership) => {
                self.set_ownership(partition, ownership);
                if matches!(ownership.state, State::Moved(_)) {
                    self.remove_partition(partition);
                    self.on_partition_replaced(partition);
                }
            }
            Change::Begin => self.begin_import(partition),
            Change::Append(bytes) => import::append(self, partition, bytes)?,
            Change::Discard => self.discard_import(partition),
            Change::Adopt(epoch) => {
                self.adopt_import(partition)?;
                self.set_ownership(
                    partition,
                    Ownership {
                        epoch,
                        state: State::Owned,
                    },
                );
                self.on_partition_replaced(partition);
            }
        }
        Ok(())
    }
}
