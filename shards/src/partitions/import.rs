//! Decodes an [`Export`](super::Export) into the hidden copy of a partition.

use super::PARTITIONS_DB;
use super::export::{END, ENTRY, ITEMS};
use crate::collection::PackLimits;
use crate::key::PartitionId;
use crate::shard::{ImportProgress, Shard};
use crate::snapshot::SnapshotItem;
use crate::storage::record::Record;
use crate::wal::{LogError, appended, refused, varint};
use std::hash::Hasher;
use wire::slot::Slot;

/// Applies the next bytes of an export to the partition's hidden copy.
pub(super) fn append(
    shard: &mut Shard,
    partition: PartitionId,
    bytes: &[u8],
) -> Result<(), LogError> {
    let appended = shard.in_import(partition, |shard, progress| {
        let mut buffer = std::mem::take(&mut progress.buffer);
        buffer.extend_from_slice(bytes);
        let applied = progress.apply(shard, partition, &buffer);
        let applied = applied.map(|length| drop(buffer.drain(..length)));
        progress.buffer = buffer;
        applied
    });
    appended.unwrap_or_else(|| Err(refused("the partition has no hidden copy")))
}

impl ImportProgress {
    /// Applies the complete frames at the start of `bytes`, and returns their length.
    fn apply(
        &mut self,
        shard: &mut Shard,
        partition: PartitionId,
        bytes: &[u8],
    ) -> Result<usize, LogError> {
        let mut rest = bytes;
        while let Some((&kind, mut after)) = rest.split_first()
            && let Some(length) = varint::take(&mut after)
            && let Some((mut body, after)) = after.split_at_checked(length as usize)
        {
            match (kind, varint::take(&mut body)) {
                (ITEMS, Some(clock_ms)) => self.load_items(shard, partition, body, clock_ms)?,
                (ENTRY, Some(hll_sparse_bytes)) => {
                    let entry = appended(body, 1, 0)
                        .next()
                        .transpose()?
                        .filter(|(_, entry)| entry.db < PARTITIONS_DB);
                    let (_, entry) =
                        entry.ok_or_else(|| refused("the entry changes no key or store"))?;
                    shard.set_pack_limits(PackLimits {
                        hyperloglog: hll_sparse_bytes as usize,
                        ..*shard.pack_limits()
                    });
                    shard.replay(&entry, &|other| other == partition.0)?;
                }
                (END, Some(digest))
                    if digest == self.hasher.finish() ^ shard.stores_digest(partition) => {}
                (END, _) => return Err(refused("the copy's digest differs from the source's")),
                _ => return Err(refused("invalid frame in a partition's copy")),
            }
            self.is_complete = kind == END;
            self.hasher.write(&rest[..rest.len() - after.len()]);
            rest = after;
        }
        Ok(bytes.len() - rest.len())
    }

    fn load_items(
        &mut self,
        shard: &mut Shard,
        partition: PartitionId,
        mut items: &[u8],
        clock_ms: u64,
    ) -> Result<(), LogError> {
        let check = |slot| {
            if PartitionId::of(slot) == partition {
                Ok(())
            } else {
                Err(refused("a key outside the moving partition"))
            }
        };
        while let Some(item) = SnapshotItem::take(&mut items)? {
            if let Some(loaded) = self.tally.add(&item)? {
                let key = shard.key(Record::trusted(loaded.bytes).key());
                check(key.slot)?;
                shard.load(&loaded, Some(key), clock_ms)?;
            } else if let SnapshotItem::Store { db, name, chunk } = item {
                check(Slot::of(name))?;
                shard.load_store(db, name, chunk)?;
            }
        }
        Ok(())
    }
}
