//! System records: named values that describe the server rather than a keyspace, such as users and
//! namespace definitions.
//!
//! They are stored with partition [`SYSTEM_PARTITION`], in its owner's shard, WAL and snapshot
//! section. No key command can read or delete them. The values are opaque here; the engine defines
//! and versions their format.

use crate::key::{Db, PartitionId};
use crate::replay::refused;
use crate::shard::Shard;
use crate::wal::{Body, Entry, LogError};
use std::collections::BTreeMap;

/// The partition that carries the system records.
pub const SYSTEM_PARTITION: PartitionId = PartitionId(0);

/// The reserved database number of their WAL entries.
pub const SYSTEM_DB: Db = Db(u16::MAX - 1);

/// Values by name.
pub type Records = BTreeMap<Vec<u8>, Vec<u8>>;

impl Shard {
    /// The system records. Empty unless this shard owns [`SYSTEM_PARTITION`].
    pub fn system_records(&self) -> &Records {
        &self.system_records
    }

    /// Sets a system record, or deletes it if `value` is `None`.
    pub fn store_system_record(&mut self, name: &[u8], value: Option<&[u8]>) {
        self.changes += 1;
        self.system_changes += 1;
        match value {
            Some(value) => self.system_records.insert(name.to_vec(), value.to_vec()),
            None => self.system_records.remove(name),
        };
    }

    /// [`Shard::changes`] without the changes to system records.
    pub fn data_changes(&self) -> u64 {
        self.changes - self.system_changes
    }

    /// Discards all system records, so that recovery can start over.
    pub fn clear_system_records(&mut self) {
        self.system_records.clear();
    }

    /// Applies a WAL entry of [`SYSTEM_DB`].
    pub(crate) fn replay_system_record(
        &mut self,
        entry: &Entry<'_>,
        partitions: &dyn Fn(u16) -> bool,
    ) -> Result<(), LogError> {
        let (Body::Store { key, record }, SYSTEM_PARTITION) =
            (entry.body, PartitionId(entry.partition))
        else {
            return Err(refused(
                "a system record entry has an invalid type or partition",
            ));
        };
        if partitions(entry.partition) {
            self.store_system_record(key, record);
        }
        Ok(())
    }
}
