//! Checks a shard's internal invariants.

use super::Shard;
use crate::collection::LargeId;
use crate::key::Db;
use crate::keyspace::{ENTRY_BYTES, Keyspace, StubTotals};
use crate::storage::stub::charged_bytes;
use crate::storage::tag_index::TagIndex;

impl Shard {
    /// Asserts the invariants of the tables, the totals and the wheel, which has one entry per
    /// armed record. Reads every record; for tests and `DEBUG`.
    ///
    /// # Panics
    /// If an invariant is violated.
    pub fn check(&self) {
        let mut armed = 0;
        let alive = self
            .dbs
            .iter()
            .enumerate()
            .map(|(number, keyspace)| (keyspace, Some(Db(number as u16))));
        for (keyspace, db) in alive.chain(self.pending_free.iter().map(|keyspace| (keyspace, None)))
        {
            let is_flushed = db.is_none();
            let mut timed = 0;
            let mut hashes_timed = 0;
            let mut len = 0;
            let mut record_bytes = keyspace.tags().bytes();
            let mut stubs = StubTotals::default();
            let mut tags = TagIndex::default();
            keyspace.visit(&mut |partition, entry| {
                let record = self.raw_record(entry.handle);
                let key = self.key(record.key());
                assert_eq!(
                    (key.hash, key.partition()),
                    (entry.hash, partition),
                    "a record is stored under the wrong hash or partition"
                );
                let bytes = if is_flushed { 0 } else { record.bytes().len() };
                assert!(bytes <= self.heap.capacity(entry.handle));
                assert!(
                    is_flushed || record.is_armed() || record.first_expiry().is_none(),
                    "a record with an expiry time is not armed"
                );
                if !is_flushed && record.tag().is_timed() {
                    self.check_timed(record);
                }
                if record.tag().is_large() {
                    assert_eq!(
                        self.larges.db_of(LargeId::of(record)),
                        db,
                        "a large collection is assigned to the wrong database"
                    );
                }
                if !is_flushed {
                    tags.insert(partition, entry.hash, record.tags());
                }
                len += 1;
                stubs.add(StubTotals::of(record));
                record_bytes +=
                    charged_bytes(record, self.heap.bytes_of(entry.handle)) + ENTRY_BYTES;
                timed += usize::from(record.deadline().is_some());
                hashes_timed += usize::from(!is_flushed && record.has_field_deadlines());
                armed += usize::from(record.is_armed());
            });
            if !is_flushed {
                keyspace.check();
                assert_eq!(
                    (len, timed, record_bytes),
                    (keyspace.len(), keyspace.timed(), keyspace.record_bytes())
                );
                assert_eq!(hashes_timed, keyspace.hashes_timed());
                assert_eq!(stubs, keyspace.stub_totals());
                assert_eq!(&tags, keyspace.tags());
            }
        }
        let mut directories: usize = self
            .dbs
            .iter()
            .chain(&self.pending_free)
            .map(Keyspace::directory_bytes)
            .sum();
        directories += self.partitions.hidden_store_bytes();
        for hidden in self.partitions.hidden_keyspaces() {
            directories += hidden.directory_bytes();
            hidden.visit(&mut |_, entry| {
                armed += usize::from(self.raw_record(entry.handle).is_armed())
            });
        }
        assert_eq!(
            directories
                + self.larges.directory_bytes()
                + self.stores().resident_bytes()
                + self.access.bytes()
                + self.residency.overhead_bytes(),
            self.heap.bytes_directories() - self.indexing.bytes()
        );
        self.larges.check(&self.heap);
        self.expirer.check(&self.heap, armed);
        self.heap.check();
    }
}
