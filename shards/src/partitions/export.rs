//! Encodes a live partition as a byte stream: a point-in-time snapshot, the WAL entries that
//! followed it, and a digest.
//!
//! The stream is a sequence of frames, `kind u8 | length varint | body`, and may be cut into chunks
//! anywhere.

use crate::key::{Db, PartitionId};
use crate::shard::Shard;
use crate::snapshot::{SnapshotItem, Step};
use crate::stores::{Snapshot, partition_of};
use crate::wal::{Body, Entry, PARTITION_ALL, encode, varint};
use seahash::SeaHasher;
use std::collections::VecDeque;
use std::hash::Hasher;

pub(super) const VERSION: u8 = 1;

/// The snapshot's clock as a varint, then snapshot items.
pub(super) const ITEMS: u8 = 1;
/// `hll-sparse-max-bytes` as a varint, then one WAL entry.
pub(super) const ENTRY: u8 = 2;
/// A varint: the hash of all earlier frames, XOR the digest of the partition's stores.
pub(super) const END: u8 = 3;

const RECORDS_PER_STEP: usize = 1024;

fn put_frame(kind: u8, number: u64, bytes: &[u8], out: &mut Vec<u8>) {
    out.push(kind);
    varint::put((varint::len(number) + bytes.len()) as u64, out);
    varint::put(number, out);
    out.extend_from_slice(bytes);
}

/// Collects one partition's WAL entries for an [`Export`].
pub struct Tail {
    partition: PartitionId,
    frames: Vec<u8>,
}

impl Tail {
    /// An empty tail.
    pub fn new(partition: PartitionId) -> Tail {
        Tail {
            partition,
            frames: Vec::new(),
        }
    }

    /// Adds the entry if it changes the partition's keys or stores.
    pub fn push(&mut self, entry: &Entry<'_>, hll_sparse_bytes: u32) {
        if [self.partition.0, PARTITION_ALL].contains(&entry.partition)
            && entry.db < super::PARTITIONS_DB
            && entry.body != Body::Tick
        {
            let mut bytes = Vec::new();
            encode(
                &Entry {
                    in_group: false,
                    part: None,
                    ..*entry
                },
                0,
                &mut bytes,
            );
            put_frame(ENTRY, hll_sparse_bytes.into(), &bytes, &mut self.frames);
        }
    }
}

/// A database was flushed or swapped during the scan, so the export must start again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flushed;

/// The sending end of a move.
pub struct Export {
    partition: PartitionId,
    clock_ms: u64,
    is_scanning: bool,
    /// `None` once the snapshot is complete.
    stores: Option<Snapshot>,
    /// Frames that follow the snapshot.
    queued: VecDeque<Vec<u8>>,
    queued_bytes: usize,
    /// The frames being read, and how many of their bytes have been.
    current: Vec<u8>,
    offset: usize,
    hasher: SeaHasher,
    stores_digest: Option<u64>,
}

impl Export {
    /// Starts the snapshot, which occupies the shard's scan. Every later WAL entry must reach
    /// [`Export::append`].
    pub fn begin(shard: &mut Shard, partition: PartitionId, clock_ms: u64) -> Export {
        shard.snapshot_begin(partition, clock_ms);
        let stores = Some(shard.stores().snapshot(|id| partition_of(id) == partition));
        let (queued, queued_bytes, current, offset, hasher, stores_digest) = Default::default();
        Export {
            partition,
            clock_ms,
            is_scanning: true,
            stores,
            queued,
            queued_bytes,
            current,
            offset,
            hasher,
            stores_digest,
        }
    }

    /// Takes the entries of `tail`.
    pub fn append(&mut self, tail: &mut Tail) {
        self.queued_bytes += tail.frames.len();
        self.queued
            .extend(Some(std::mem::take(&mut tail.frames)).filter(|frames| !frames.is_empty()));
    }

    /// Ends the stream. `stores_digest` is [`Shard::stores_digest`] after the last appended entry.
    pub fn end(&mut self, stores_digest: u64) {
        self.stores_digest = Some(stores_digest);
    }

    /// Whether it still occupies the shard's scan.
    pub fn is_scanning(&self) -> bool {
        self.is_scanning
    }

    /// Whether the snapshot has been read.
    pub fn is_in_tail(&self) -> bool {
        self.stores.is_none()
    }

    /// The size of the unread entries.
    pub fn tail_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// Whether everything so far has been read.
    pub fn is_caught_up(&self) -> bool {
        self.is_in_tail()
            && self.queued.is_empty()
            && self.offset == self.current.len()
            && self.stores_digest.is_none()
    }

    /// Returns up to `bytes_max` further bytes, after at most one step of the scan.
    ///
    /// # Errors
    /// See [`Flushed`].
    pub fn read(&mut self, shard: &mut Shard, bytes_max: usize) -> Result<Vec<u8>, Flushed> {
        let mut chunk = Vec::new();
        let mut has_scanned = false;
        while chunk.len() < bytes_max && !self.is_caught_up() {
            if self.offset == self.current.len() {
                if self.is_scanning && std::mem::replace(&mut has_scanned, true) {
                    break;
                }
                if !self.is_scanning
                    && !chunk.is_empty()
                    && self.stores.as_mut().is_some_and(Snapshot::awaits_disk)
                {
                    break;
                }
                self.current = self.next_frames(shard, bytes_max - chunk.len())?;
                self.offset = 0;
                self.hasher.write(&self.current);
            }
            let length = (self.current.len() - self.offset).min(bytes_max - chunk.len());
            chunk.extend_from_slice(&self.current[self.offset..][..length]);
            self.offset += length;
        }
        Ok(chunk)
    }

    fn next_frames(&mut self, shard: &mut Shard, bytes: usize) -> Result<Vec<u8>, Flushed> {
        let mut items = Vec::new();
        let mut frame = Vec::new();
        if self.is_scanning {
            let step = shard.snapshot_step(RECORDS_PER_STEP, bytes, &mut items);
            self.is_scanning = step == Step::More;
            match step {
                Step::More => {}
                Step::Done { count, digest } => SnapshotItem::SectionEnd {
                    partition: self.partition.0,
                    count,
                    digest,
                }
                .encode(&mut items),
                Step::Restart => return Err(Flushed),
            }
        } else if let Some(stores) = &mut self.stores {
            match stores.next() {
                Some((id, chunk)) => SnapshotItem::Store {
                    db: Db(id.db),
                    name: &id.name,
                    chunk: &chunk,
                }
                .encode(&mut items),
                None => self.stores = None,
            }
        } else if let Some(frames) = self.queued.pop_front() {
            self.queued_bytes -= frames.len();
            return Ok(frames);
        } else if let Some(stores_digest) = self.stores_digest.take() {
            put_frame(END, self.hasher.finish() ^ stores_digest, &[], &mut frame);
            return Ok(frame);
        }
        put_frame(ITEMS, self.clock_ms, &items, &mut frame);
        Ok(frame)
    }
}
