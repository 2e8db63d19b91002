//! The WAL entries that change the server's own state instead of a database.
//!
//! The entry format has no operation codes for them. Each is written as another [`Body`] in a
//! reserved database, and is decoded here before replay looks at anything else.

use crate::key::{PARTITION_COUNT, PartitionId};
use crate::libraries::{LIBRARIES, LIBRARIES_AT};
use crate::partitions::{Change, PARTITIONS_DB};
use crate::shard::Shard;
use crate::system::{SYSTEM_DB, SYSTEM_PARTITION};
use crate::wal::{Body, Entry, LogError, refused};

/// A name without a value is deleted.
pub(super) enum ServerOperation<'a> {
    SystemRecord {
        name: &'a [u8],
        value: Option<&'a [u8]>,
    },
    Library {
        name: &'a [u8],
        code: Option<&'a [u8]>,
    },
    PartitionMove(PartitionId, Change<'a>),
    /// The data that earlier entries deleted must leave the spill log.
    Erasure,
}

impl<'a> ServerOperation<'a> {
    /// `None` for an entry of a database.
    #[inline]
    pub(super) fn decode(entry: &Entry<'a>) -> Result<Option<ServerOperation<'a>>, LogError> {
        let partition = PartitionId(entry.partition);
        let operation = match (entry.db, entry.body) {
            (SYSTEM_DB, Body::Store { key, record }) if partition == SYSTEM_PARTITION => {
                ServerOperation::SystemRecord {
                    name: key,
                    value: record,
                }
            }
            (SYSTEM_DB, _) => {
                return Err(refused(
                    "a system record entry has an invalid type or partition",
                ));
            }
            (LIBRARIES, Body::Store { key, record }) if partition == LIBRARIES_AT => {
                ServerOperation::Library {
                    name: key,
                    code: record,
                }
            }
            (LIBRARIES, Body::Store { .. }) => {
                return Err(refused(format!(
                    "function library entry in unexpected partition {}",
                    partition.0
                )));
            }
            (LIBRARIES, _) => return Err(refused("invalid entry type for a function library")),
            (PARTITIONS_DB, body) => match Change::decode(body) {
                Some(change) if partition.0 < PARTITION_COUNT => {
                    ServerOperation::PartitionMove(partition, change)
                }
                _ => return Err(refused("invalid partition move entry")),
            },
            _ if entry.is_erasure() => ServerOperation::Erasure,
            _ => return Ok(None),
        };
        Ok(Some(operation))
    }

    /// Does nothing unless `partitions` selects the partition that it belongs to.
    pub(super) fn apply(
        self,
        shard: &mut Shard,
        partitions: &dyn Fn(u16) -> bool,
    ) -> Result<(), LogError> {
        let is_selected = match self {
            ServerOperation::SystemRecord { .. } => partitions(SYSTEM_PARTITION.0),
            ServerOperation::Library { .. } => partitions(LIBRARIES_AT.0),
            ServerOperation::PartitionMove(partition, _) => partitions(partition.0),
            ServerOperation::Erasure => (0..PARTITION_COUNT).any(partitions),
        };
        if !is_selected {
            return Ok(());
        }
        match self {
            ServerOperation::SystemRecord { name, value } => shard.store_system_record(name, value),
            ServerOperation::Library { name, code } => shard.store_library(name, code),
            ServerOperation::PartitionMove(partition, change) => {
                shard.change_partition(partition, change)?
            }
            ServerOperation::Erasure => {
                if let Some(log) = shard.residency().log() {
                    log.request_erasure();
                }
                shard.retire_dictionaries(None);
            }
        }
        Ok(())
    }
}
