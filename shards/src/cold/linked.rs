//! Saves and loads cold data without reading it, for incremental snapshots.
//!
//! A *placeholder* stands for a cold value. It is a string record with the same key and metadata,
//! whose value is the original's tag and first byte.

use super::stub::{STUB_VALUE_BYTES, Stub};
use super::{Contents, Location, SpillId, with_value};
use crate::key::{Db, Key};
use crate::shard::Shard;
use crate::snapshot::SnapshotItem;
use crate::storage::heap::Heap;
use crate::storage::record::{Kind, Record, Shape, Tag};
use crate::value::Type;
use crate::wal::LogError;
use store::StoreId;

impl Shard {
    /// The location and placeholder of a raw record whose value is in a linked segment.
    pub(crate) fn placeholder(&self, record: Record<'_>) -> Option<(Location, Vec<u8>)> {
        let Stub {
            id,
            tag,
            first_byte,
            ..
        } = Stub::of(record)?;
        Some((
            self.cold().log.linked_location(id)?,
            with_value(record, Tag::of(Kind::String), &[tag.bits(), first_byte]),
        ))
    }

    /// Loads the placeholder or store chunk of an
    /// [`Item::Cold`](crate::snapshot::incremental::Item::Cold). `now` is its section's clock.
    #[doc(hidden)]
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
                Err(LogError {
                    place: 0,
                    why: format!(
                        "cold data is in database {}: set `databases` to its previous value",
                        db.0
                    )
                    .into(),
                })
            }
            SnapshotItem::Store { db, name, chunk } => {
                let (id, log) = (
                    StoreId {
                        db: db.0,
                        name: name.into(),
                    },
                    self.spill_log().cloned(),
                );
                return self
                    .change_stores(|stores| stores.load_cold(&id, chunk, contents, log))
                    .map_err(|_| malformed());
            }
            SnapshotItem::Record { db, bytes } => self
                .load_placeholder(db, bytes, contents, now)
                .ok_or_else(malformed),
            _ => Err(malformed()),
        };
        if let (Err(_), Contents::Entry(id)) = (&loaded, contents) {
            self.cold().log.release(id);
        }
        loaded
    }

    fn load_placeholder(
        &mut self,
        db: Db,
        bytes: &[u8],
        contents: Contents<'_>,
        now: u64,
    ) -> Option<()> {
        let record = Record::check(bytes).ok()?;
        let &[tag, first_byte] = record.value() else {
            return None;
        };
        let (tag, key) = (Tag::from_bits(tag), self.key(record.key()));
        Type::identify(tag, &[first_byte])
            .filter(|_| !tag.is_large() && !tag.is_timed() && self.locate(db, &key).is_none())?;
        match contents {
            Contents::Bytes(value) => self
                .import(db, &key, &with_value(record, tag, value), now)
                .ok()?,
            Contents::Entry(id) => self.insert_stub(db, &key, record, (id, tag, first_byte), now),
        }
        Some(())
    }

    fn insert_stub(
        &mut self,
        db: Db,
        key: &Key<'_>,
        placeholder: Record<'_>,
        (id, tag, first_byte): (SpillId, Tag, u8),
        now: u64,
    ) {
        let memory_of = |value_bytes| {
            Heap::bytes_for(
                Shape::new(key.bytes.len(), value_bytes, placeholder.deadline()).bytes(),
            )
        };
        let (stub_bytes, whole_bytes) = (
            memory_of(STUB_VALUE_BYTES),
            memory_of(self.cold().log.entry_bytes(id)),
        );
        let stub = Stub {
            id,
            saved_bytes: (whole_bytes as isize - stub_bytes as isize) as i32,
            tag,
            first_byte,
        };
        self.insert_copy(
            db,
            key,
            Record::trusted(&with_value(placeholder, Tag::STUB, &stub.encode())),
            now,
        );
        self.dbs[usize::from(db.0)].note_bytes(stub_bytes, whole_bytes);
    }
}
