//! Loads the items of a snapshot.

use super::Shard;
use crate::cold::{Contents, Placeholder};
use crate::key::{Db, Key, PartitionId};
use crate::snapshot::{Extent, Loaded, SnapshotItem};
use crate::storage::record::{MalformedRecord, Record};
use crate::wal::{LogError, refused};
use store::StoreId;

impl Shard {
    /// Reserves capacity for `count` keys that are about to be loaded into a partition, so that its
    /// table need not grow incrementally. Does nothing if the table has entries.
    pub fn load_ahead(&mut self, db: Db, partition: PartitionId, count: usize) {
        if db.0 < self.db_count() {
            self.dbs[usize::from(db.0)].reserve(&mut self.heap, partition, count);
        }
    }

    /// Loads a snapshot's record. `now` is its section's clock, and `key` is the record's key if it
    /// is already hashed.
    ///
    /// # Errors
    /// If the record is malformed, is in a database that does not exist, or does not continue the
    /// preceding one. Nothing is stored then.
    pub fn load(
        &mut self,
        loaded: &Loaded<'_>,
        key: Option<Key<'_>>,
        now: u64,
    ) -> Result<(), LogError> {
        let Loaded {
            db,
            bytes: record,
            extent,
        } = *loaded;
        let malformed =
            |MalformedRecord| LogError::new(0, "malformed record in a block with a valid checksum");
        if db.0 >= self.db_count() {
            let why = format!(
                "a record of database {}, and there are {}: set `databases` as it was",
                db.0,
                self.db_count()
            );
            return Err(LogError {
                place: 0,
                why: why.into(),
            });
        }
        let key = match key {
            Some(key) => key,
            None => self.key(Record::check(record).map_err(malformed)?.key()),
        };
        match extent {
            Extent::Whole => self.import(db, &key, record, now).map_err(malformed),
            Extent::First(_) | Extent::FirstOfStream => {
                self.import_part(db, &key, Record::check(record).map_err(malformed)?, now);
                Ok(())
            }
            Extent::Next
                if self.import_more(db, &key, Record::check(record).map_err(malformed)?, now) =>
            {
                Ok(())
            }
            Extent::Next => Err(LogError::new(
                0,
                "collection part does not match the preceding collection",
            )),
        }
    }

    /// Releases the capacity that [`Shard::load_ahead`] reserved for a partition but that was not
    /// used.
    pub fn loaded(&mut self, partition: PartitionId) {
        for keyspace in &mut self.dbs {
            keyspace.fit(&mut self.heap, partition);
        }
    }

    /// Loads the placeholder or store chunk of an
    /// [`Item::Cold`](crate::snapshot::incremental::Item::Cold). `now` is its section's clock.
    pub fn load_cold(
        &mut self,
        item: &SnapshotItem<'_>,
        contents: Contents<'_>,
        now: u64,
    ) -> Result<(), LogError> {
        let malformed = || LogError::new(0, "malformed cold data in a block with a valid checksum");
        let loaded = match *item {
            SnapshotItem::Record { db, .. } | SnapshotItem::Store { db, .. }
                if db.0 >= self.db_count() =>
            {
                Err(refused(format!(
                    "cold data is in database {}: set `databases` to its previous value",
                    db.0
                )))
            }
            SnapshotItem::Store { db, name, chunk } => {
                let id = StoreId {
                    db: db.0,
                    name: name.into(),
                };
                let log = self.residency().log().cloned();
                return self
                    .change_stores(|stores| stores.load_cold(&id, chunk, contents, log))
                    .map_err(|_| malformed());
            }
            SnapshotItem::Record { db, bytes } => self
                .load_placeholder(db, bytes, contents, now)
                .ok_or_else(malformed),
            _ => Err(malformed()),
        };
        if loaded.is_err()
            && let Contents::Entry(id) = contents
        {
            self.residency()
                .log()
                .expect("an entry is in a spill log")
                .release(id);
        }
        loaded
    }

    /// `None` if the placeholder is malformed, or its key exists.
    fn load_placeholder(
        &mut self,
        db: Db,
        bytes: &[u8],
        contents: Contents<'_>,
        now: u64,
    ) -> Option<()> {
        let placeholder = Placeholder::decode(bytes)?;
        let key = self.key(placeholder.key());
        if self.locate(db, &key).is_some() {
            return None;
        }
        match contents {
            Contents::Bytes(value) => self
                .import(db, &key, &placeholder.with_value(value), now)
                .ok()?,
            Contents::Entry(id) => {
                let stub = self.residency.stub_for(placeholder, id);
                let record = Record::trusted(&stub);
                self.insert_copy(db, &key, record, now);
                let keyspace = &mut self.dbs[usize::from(db.0)];
                self.residency.register(keyspace, record);
            }
        }
        Some(())
    }
}
