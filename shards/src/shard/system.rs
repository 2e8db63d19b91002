//! The data that describes the server rather than a keyspace: [function
//! libraries](crate::libraries) and [system records](crate::system).

use super::Shard;
use crate::libraries::Libraries;
use crate::system::Records;

impl Shard {
    /// The node's libraries; none unless this shard owns [`crate::LIBRARIES_AT`].
    pub fn libraries(&self) -> &Libraries {
        &self.libraries
    }

    /// Stores or replaces a library, or deletes it if `code` is `None`.
    pub fn store_library(&mut self, name: &[u8], code: Option<&[u8]>) {
        self.changes += 1;
        self.libraries.set(name, code);
    }

    /// Discards all libraries.
    pub fn forget_libraries(&mut self) {
        self.libraries = Libraries::default();
    }

    /// The system records. Empty unless this shard owns [`crate::system::SYSTEM_PARTITION`].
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
}
