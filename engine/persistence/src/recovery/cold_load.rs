//! Loads the items of an incremental snapshot that refer to spill segments.
//!
//! Blocks are decoded synchronously, so an item that needs I/O is queued. So are the store chunks
//! after it, which must stay in order.

use super::coordination::RecoveryState;
use super::error::{DamageKind, RecoveryError};
use super::log_scan::Reader;
use crate::spill::Adopter;
use shards::Shard;
use shards::cold::Contents;
use shards::snapshot::SnapshotItem;
use shards::snapshot::incremental::Item;
use shards::wal::LogError;
use std::collections::{BTreeSet, VecDeque};
use std::path::{Path, PathBuf};

/// The items and bytes that are read at once.
const BATCH_LEN: usize = 48;
const BATCH_BYTES: usize = 512 << 10;
/// How many damaged keys an error names.
const NAMES_MAX: usize = 100;

/// The cold data of one snapshot file.
pub(super) struct ColdLoader {
    segments: Adopter,
    queue: VecDeque<Queued>,
    /// The file and offset of the first damaged entry, and the owners of all.
    damage: Option<(PathBuf, u32)>,
    damaged: BTreeSet<String>,
}

/// An encoded item, and its section's clock.
struct Queued(Vec<u8>, u64);

impl Queued {
    fn item(&self) -> Item<'_> {
        Item::take(&mut &self.0[..])
            .ok()
            .flatten()
            .expect("it was encoded from an item")
    }
}

impl ColdLoader {
    pub(super) fn new(segments: Adopter) -> ColdLoader {
        ColdLoader {
            segments,
            queue: VecDeque::new(),
            damage: None,
            damaged: BTreeSet::new(),
        }
    }

    pub(super) fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Loads or queues a segment, a cold item or a store chunk.
    pub(super) fn take(
        &mut self,
        item: &Item<'_>,
        clock_ms: u64,
        shard: &mut Shard,
    ) -> Result<(), LogError> {
        if self.queue.is_empty()
            && let Some(loaded) = self.load(item, None, clock_ms, shard)
        {
            return loaded;
        }
        let mut bytes = Vec::new();
        item.encode(&mut bytes);
        self.queue.push_back(Queued(bytes, clock_ms));
        Ok(())
    }

    /// `None` if the item needs I/O.
    fn load(
        &self,
        item: &Item<'_>,
        value: Option<&[u8]>,
        clock_ms: u64,
        shard: &mut Shard,
    ) -> Option<Result<(), LogError>> {
        Some(match (item, value) {
            (Item::Cold(_, item), Some(value)) => {
                shard.load_cold(item, Contents::Bytes(value), clock_ms)
            }
            (Item::Cold(location, item), None) => shard.load_cold(
                item,
                Contents::Entry(self.segments.adopt(*location)?),
                clock_ms,
            ),
            // The store may lack a leaf, and the load continues only to name all damage.
            (Item::Plain(_), _) if self.damage.is_some() => Ok(()),
            (Item::Plain(SnapshotItem::Store { db, name, chunk }), _) => {
                shard.load_store(*db, name, chunk)
            }
            _ => return None,
        })
    }

    /// Loads the queued items of the snapshot file at `path`.
    pub(super) async fn drain(
        mut self,
        reader: &Reader,
        path: &Path,
        progress: &RecoveryState,
    ) -> Result<ColdLoader, RecoveryError> {
        while let Some(first) = self.queue.front() {
            if let Item::Segment(segment) = first.item() {
                self.segments.open(segment, progress).await?;
                self.queue.pop_front();
                continue;
            }
            let batch = self.read_batch().await?;
            let loaded = reader.ctx.with_shard(move |state| {
                for (queued, value) in batch {
                    let misplaced = LogError {
                        place: 0,
                        why: "cold data is outside its spill segment".into(),
                    };
                    self.load(&queued.item(), value.as_deref(), queued.1, state.shard)
                        .ok_or(misplaced)??;
                }
                Ok::<_, LogError>(self)
            });
            self = loaded.await.map_err(|error| {
                RecoveryError::damaged(
                    reader.directory.root(),
                    path.to_owned(),
                    error.place,
                    error.why,
                )
            })?;
        }
        Ok(self)
    }

    /// Takes the next items up to a segment, with the values that had to be read. Damaged ones are
    /// noted and left out.
    async fn read_batch(&mut self) -> Result<Vec<(Queued, Option<Vec<u8>>)>, RecoveryError> {
        let mut reads = Vec::new();
        let mut bytes = 0;
        let mut batch = Vec::new();
        while reads.len() < BATCH_LEN
            && bytes < BATCH_BYTES
            && let Some(next) = self.queue.front()
        {
            let (read, len) = match next.item() {
                Item::Segment(_) => break,
                Item::Cold(location, _) => (self.segments.read(location), location.len as usize),
                Item::Plain(_) => (None, next.0.len()),
            };
            reads.extend(self.queue.pop_front().map(|queued| (queued, read)));
            bytes += len;
        }
        for (queued, read) in reads {
            match if let Some(read) = read {
                read.await?.map(Some)
            } else {
                Ok(None)
            } {
                Ok(value) => batch.push((queued, value)),
                Err(file) => self.note_damage(file, &queued.item()),
            }
        }
        Ok(batch)
    }

    fn note_damage(&mut self, file: PathBuf, item: &Item<'_>) {
        let (location, kind, name, db) = match *item {
            Item::Cold(location, SnapshotItem::Store { db, name, .. }) => {
                (location, "store", name, db)
            }
            Item::Cold(location, record @ SnapshotItem::Record { db, .. }) => {
                (location, "key", record.key().unwrap_or_default(), db)
            }
            _ => unreachable!("only cold items are read"),
        };
        self.damage.get_or_insert((file, location.offset));
        if self.damaged.len() < NAMES_MAX {
            self.damaged.insert(format!(
                "{kind} \"{}\" in database {}",
                name.escape_ascii(),
                db.0
            ));
        }
    }

    /// Fails if an entry was damaged. Only a dry run names the keys, because a server's log must
    /// not.
    pub(super) fn finish(self, reader: &Reader) -> Result<(), RecoveryError> {
        let Some((file, offset)) = self.damage else {
            return Ok(());
        };
        let more = if self.damaged.len() == NAMES_MAX {
            " and possibly others"
        } else {
            ""
        };
        if !reader.ctx.is_read_only() {
            return Err(self
                .segments
                .damage(&file, offset.into(), "checksum mismatch"));
        }
        let why = format!(
            "cannot read {}{more}",
            Vec::from_iter(self.damaged).join(", ")
        );
        let error = RecoveryError::damaged(reader.directory.root(), file, offset.into(), why);
        Err(error.with_kind(DamageKind::ColdData))
    }
}
