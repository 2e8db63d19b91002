//! Checks a shard's internal invariants.

use super::Shard;
use crate::collection::LargeId;
use crate::key::Db;
use crate::keyspace::{ENTRY_BYTES, Keyspace};

impl Shard {
    /// Proves what the rest relies on: tables, sums, the wheel's one entry per armed record. Looks at every record; for
    /// tests and `DEBUG`.
    ///
    /// # Panics
    /// If something is not as it must be.
    pub fn check(&self) {
        let mut armed = 0;
        let alive = self.dbs.iter().enumerate().map(|(number, keyspace)| (keyspace, Some(Db(number as u16))));
        for (keyspace, db) in alive.chain(self.doomed.iter().map(|keyspace| (keyspace, None))) {
            let is_doomed = db.is_none();
            let (mut timed, mut hashes_timed, mut len, mut record_bytes) = (0, 0, 0, 0);
            keyspace.visit(&mut |partition, entry| {
                let record = self.record(entry.handle);
                let key = self.key(record.key());
                assert_eq!((key.hash, key.partition()), (entry.hash, partition), "a record filed under another key");
                let bytes = if is_doomed { 0 } else { record.bytes().len() };
                assert!(bytes <= self.heap.capacity(entry.handle));
                assert!(is_doomed || record.is_armed() || record.wakes_at().is_none(), "a deadline that nobody watches");
                if !is_doomed && record.tag().is_timed() {
                    self.check_timed(record);
                }
                if record.tag().is_large() {
                    assert_eq!(self.larges.home(LargeId::of(record)), db, "a large collection counted elsewhere");
                }
                len += 1;
                record_bytes += self.heap.bytes_of(entry.handle) + ENTRY_BYTES;
                timed += usize::from(record.deadline().is_some());
                hashes_timed += usize::from(!is_doomed && record.has_field_deadlines());
                armed += usize::from(record.is_armed());
            });
            if !is_doomed {
                keyspace.check();
                assert_eq!((len, timed, record_bytes), (keyspace.len(), keyspace.timed(), keyspace.record_bytes()));
                assert_eq!(hashes_timed, keyspace.hashes_timed());
            }
        }
        let mut directories: usize = self.dbs.iter().chain(&self.doomed).map(Keyspace::directory_bytes).sum();
        directories += self.partitions.hidden_store_bytes();
        for hidden in self.partitions.hidden_keyspaces() {
            directories += hidden.directory_bytes();
            hidden.visit(&mut |_, entry| armed += usize::from(self.record(entry.handle).is_armed()));
        }
        assert_eq!(
            directories + self.larges.directory_bytes() + self.stores().bytes(),
            self.heap.bytes_directories() - self.indexing.bytes()
        );
        self.larges.check(&self.heap);
        assert_eq!(self.wheel.len(), armed + self.dead.count, "one entry for each armed or dead handle");
        self.heap.check();
    }
}
