//! Writes one core's snapshot file partition by partition while commands continue, then syncs and
//! verifies it.

use super::Snapshots;
use crate::codec::{DecodeError, Decoder, Encoder};
use crate::data_dir::DataDir;
use crate::recovery::Chunks;
use crate::scan_lock::Scanner;
use crate::server::{Server, ShardState};
use crate::spill::{Linker, SpillLog};
use crate::task::{Answer, Open, TaskContext};
use crate::wal::replicated::{Position, Positions};
use config::compression::Compression;
use config::keyring::Keyring;
use netio::{Aligned, FileDone, FileFailure, FileRequest};
use shards::snapshot::incremental::Item;
use shards::snapshot::verifier::Verifier;
use shards::snapshot::{SnapshotItem, Step};
use shards::stores::{self, partition_of};
use shards::system::SYSTEM_PARTITION;
use shards::wal::{
    Blocks, FeatureLevel, FrameFlags, FrameSpec, Links, LogError, Lsn, NodeId,
    SEGMENT_HEADER_BYTES, Section, SegmentHeader, SegmentKind, StreamId, frame_bytes, frame_header,
};
use shards::{LIBRARIES_AT, PartitionId};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

/// The copy budget per event-loop iteration: about 25 microseconds.
const STEP_RECORDS: usize = 128;
const STEP_BYTES: usize = 64 * 1024;

/// Bytes of items after which a block is closed. A single record may be larger. A block is
/// compressed, and later verified, within one iteration, so its size bounds the delay that clients
/// see.
const BLOCK_BYTES_TARGET: usize = 64 * 1024;

/// Maximum block writes in flight. More would only use memory.
const BLOCKS_AHEAD: usize = 8;

/// Bytes verified per event-loop iteration.
const VERIFY_BYTES: usize = 8 * 1024;

/// The inputs for writing one snapshot file.
pub(super) struct ShardSnapshot {
    pub(super) ctx: TaskContext,
    pub(super) server: Arc<dyn Server>,
    pub(super) directory: DataDir,
    pub(super) node: NodeId,
    /// The WAL that continues this snapshot.
    pub(super) stream: StreamId,
    pub(super) core_count: u16,
    pub(super) partitions: Range<u16>,
    pub(super) id: u64,
    pub(super) created_ms: u64,
    /// Encryption and compression settings.
    pub(super) keys: Keyring,
    pub(super) compression: Compression,
    pub(super) nonce_prefix: u32,
    /// In a replica set, sections record positions in the Raft log.
    pub(super) positions: Option<Rc<RefCell<Positions>>>,
}

/// A file that is durable and was read back.
#[derive(Clone, Debug)]
pub(crate) struct Written {
    pub(crate) core: u16,
    pub(crate) bytes: u64,
    pub(crate) sections: Vec<Section>,
    /// Present if the file is incremental.
    pub(crate) links: Option<Links>,
    /// All writes in the file were logged before this LSN.
    pub(crate) end: Lsn,
    /// Once the file is reported as written, an upper bound on the timestamps of the entries it
    /// reflects, on any core.
    pub(crate) clock_ms: u64,
    /// In a replica set, the file has every batch up to the first log index and none after the
    /// second.
    pub(crate) indexes: (u64, u64),
}

/// Why a file was not finished.
pub(super) enum Ended {
    /// Another core failed.
    Cancelled,
    Failed(String),
}

impl From<FileFailure> for Ended {
    fn from(failure: FileFailure) -> Ended {
        Ended::Failed(failure.to_string())
    }
}

/// A buffered writer of snapshot blocks.
struct Output {
    ctx: TaskContext,
    open: Open,
    seed: u32,
    seal: Encoder,
    compression: Compression,
    /// The next block's offset and number.
    at: u64,
    number: u64,
    items: Vec<u8>,
    in_flight: VecDeque<Answer>,
    spare: Vec<Aligned>,
}

impl ShardSnapshot {
    /// Writes and verifies the file.
    pub(super) async fn write(self) -> Result<Written, Ended> {
        let path = self.directory.snapshot_file(self.id, self.stream.core);
        let mut linker = self.linker().await;
        let mut output = self.create(&path, linker.is_some()).await?;
        let mut sections = Vec::new();
        for partition in self.partitions.clone() {
            while let Some(linker) = &mut linker
                && linker.link_next(&mut output.items).await
                && !self.snapshots().is_cancelled()
            {}
            sections.push(self.write_section(partition, &mut output).await?);
        }
        SnapshotItem::End {
            sections: sections.len() as u16,
        }
        .encode(&mut output.items);
        let bytes = output.finish().await?;
        let end = self
            .ctx
            .with_shard(|state| Lsn(state.wal_buffer.last().0 + 1))
            .await;
        self.verify(&path, bytes, &mut linker).await?;
        let links = match &mut linker {
            Some(linker) => {
                let logs_all = self.server.is_member()
                    || self
                        .ctx
                        .with_shard(|state| state.wal_buffer.durability_policy().logs_all())
                        .await;
                Some(Links {
                    has_unlogged_data: !logs_all,
                    ..linker.finish().await?
                })
            }
            None => None,
        };
        let clock_ms = sections
            .iter()
            .map(|section| section.clock_ms)
            .max()
            .unwrap_or(0);
        Ok(Written {
            core: self.stream.core,
            bytes,
            sections,
            links,
            end,
            clock_ms,
            indexes: (0, 0),
        })
    }

    fn snapshots(&self) -> &Snapshots {
        self.server.snapshots()
    }

    /// `None` unless the snapshot is incremental.
    async fn linker(&self) -> Option<Linker> {
        let inspect = |state: &mut ShardState<'_>| {
            Some((SpillLog::of(state.shard)?, state.settings.spills_all))
        };
        let (log, spills_all) = self.ctx.with_shard(inspect).await?;
        let verifies_all = self.snapshots().is_rewrite()
            || self
                .server
                .raft()
                .is_some_and(replication::Handle::has_damaged_snapshot);
        Some(Linker::new(
            self.ctx.clone(),
            log,
            self.directory.snapshot(self.id),
            verifies_all,
            spills_all,
        ))
    }

    async fn create(&self, path: &Path, is_incremental: bool) -> Result<Output, FileFailure> {
        let open = self.ctx.create(path, 0).await?;
        let header = SegmentHeader {
            kind: SegmentKind::Snapshot,
            node: self.node,
            stream: self.stream,
            core_count: self.core_count,
            partitions: self.partitions.clone(),
            seq: self.id,
            created_ms: self.created_ms,
            align_bytes: open.traits.align_bytes,
            key_number: self.keys.newest().unwrap_or(0),
            nonce_prefix: self.nonce_prefix,
            room_bytes: 0,
        };
        let mut buffer = Aligned::with_capacity(SEGMENT_HEADER_BYTES);
        buffer.extend_from_slice(&if is_incremental {
            header.to_bytes_at(FeatureLevel::V5)
        } else {
            header.to_bytes()
        });
        self.ctx
            .ask(FileRequest::Write {
                file: open.file,
                at: 0,
                buffer,
                sync: false,
            })
            .await?;
        Ok(Output {
            ctx: self.ctx.clone(),
            open,
            seed: header.seed(),
            seal: Encoder::of(&header, &self.keys).expect("the keyring has its newest key"),
            compression: self.compression,
            at: SEGMENT_HEADER_BYTES as u64,
            number: 0,
            items: Vec::new(),
            in_flight: VecDeque::new(),
            spare: Vec::new(),
        })
    }

    /// Writes a point-in-time copy of one partition, taken between two iterations. Restarts if it
    /// is flushed or swapped meanwhile.
    async fn write_section(&self, partition: u16, output: &mut Output) -> Result<Section, Ended> {
        loop {
            let clock_ms = self.ctx.now_ms();
            let generation = self.stream.generation;
            let positions = self.positions.clone();
            let begun = self
                .ctx
                .with_shard(move |state| {
                    if positions.is_none() {
                        // Restored from a backup that was taken during a move.
                        state.shard.discard_import(PartitionId(partition));
                    } else if state
                        .shard
                        .partitions()
                        .importing()
                        .any(|importing| importing.0 == partition)
                    {
                        state.scan_lock.leave(Scanner::Snapshot);
                        return None;
                    }
                    let may = state.scan_lock.enter(Scanner::Snapshot);
                    may.then(|| {
                        let position = match positions {
                            Some(positions) => positions.borrow().begin_section(
                                partition,
                                state.wal_buffer,
                                clock_ms,
                            ),
                            None => Position {
                                next: (generation, Lsn(state.wal_buffer.last().0 + 1)),
                                clock_ms,
                            },
                        };
                        state
                            .shard
                            .snapshot_begin(PartitionId(partition), position.clock_ms);
                        // This has no effect while no segment is linked.
                        state.shard.snapshot_set_incremental();
                        let libraries = (PartitionId(partition) == LIBRARIES_AT)
                            .then(|| state.shard.libraries().clone());
                        let system = (PartitionId(partition) == SYSTEM_PARTITION)
                            .then(|| state.shard.system_records().clone());
                        let stores = state
                            .shard
                            .stores()
                            .snapshot(|id| partition_of(id).0 == partition);
                        let ownership = state.shard.partitions().ownership(PartitionId(partition));
                        (
                            position,
                            libraries.unwrap_or_default(),
                            system.unwrap_or_default(),
                            stores,
                            ownership,
                        )
                    })
                })
                .await;
            let Some((
                Position {
                    next: as_of,
                    clock_ms,
                },
                libraries,
                system,
                stores,
                ownership,
            )) = begun
            else {
                // Another scan is in progress, or the partition is arriving from another group.
                if self.snapshots().is_cancelled() {
                    self.ctx
                        .with_shard(|state| state.scan_lock.leave(Scanner::Snapshot))
                        .await;
                    return Err(Ended::Cancelled);
                }
                // A rate-limited move can take minutes, so a member sleeps between attempts.
                if self.positions.is_some() {
                    self.ctx.sleep().await;
                }
                self.ctx.yield_now().await;
                continue;
            };
            let at = output.at;
            SnapshotItem::SectionStart {
                partition,
                as_of,
                clock_ms,
            }
            .encode(&mut output.items);
            if let Some(ownership) = ownership {
                SnapshotItem::Ownership(ownership).encode(&mut output.items);
            }
            let system = system
                .iter()
                .map(|(name, value)| SnapshotItem::System { name, value });
            for item in system.chain(
                libraries
                    .iter()
                    .map(|(name, code)| SnapshotItem::Library { name, code }),
            ) {
                item.encode(&mut output.items);
                if output.items.len() >= BLOCK_BYTES_TARGET
                    && let Err(failure) = output.seal().await
                {
                    self.abort().await;
                    return Err(failure.into());
                }
            }
            if let Some((count, digest)) = self.write_records(output).await? {
                self.write_stores(stores, output).await?;
                SnapshotItem::SectionEnd {
                    partition,
                    count,
                    digest,
                }
                .encode(&mut output.items);
                return Ok(Section {
                    partition,
                    as_of,
                    clock_ms,
                    file: self.stream.core,
                    at,
                    count,
                    digest,
                });
            }
            SnapshotItem::Void { partition }.encode(&mut output.items);
            // A section is identified by its block's offset, so the restarted one must begin in a
            // new block.
            output.seal().await?;
        }
    }

    /// Writes the records of the current scan. Returns their count and digest, or `None` if the
    /// scan must restart.
    async fn write_records(&self, output: &mut Output) -> Result<Option<(u64, u64)>, Ended> {
        loop {
            if self.snapshots().is_cancelled() {
                self.abort().await;
                return Err(Ended::Cancelled);
            }
            let mut items = std::mem::take(&mut output.items);
            let (items, step, awaits_disk) = self
                .ctx
                .with_shard(move |state| {
                    let step = state
                        .shard
                        .snapshot_step(STEP_RECORDS, STEP_BYTES, &mut items);
                    (items, step, state.shard.snapshot_awaits_disk())
                })
                .await;
            output.items = items;
            let sealed = if output.items.len() >= BLOCK_BYTES_TARGET {
                output.seal().await
            } else {
                Ok(())
            };
            if let Err(failure) = sealed {
                self.abort().await;
                return Err(failure.into());
            }
            match step {
                Step::More if awaits_disk => self.ctx.sleep().await,
                Step::More => self.ctx.yield_now().await,
                Step::Done { count, digest } => {
                    self.ctx
                        .with_shard(|state| state.scan_lock.leave(Scanner::Snapshot))
                        .await;
                    return Ok(Some((count, digest)));
                }
                Step::Restart => {
                    self.ctx
                        .with_shard(|state| state.scan_lock.leave(Scanner::Snapshot))
                        .await;
                    return Ok(None);
                }
            }
        }
    }

    /// Writes versioned stores, about one full chunk per event-loop iteration.
    async fn write_stores(
        &self,
        mut stores: stores::Snapshot,
        output: &mut Output,
    ) -> Result<(), Ended> {
        stores.set_incremental();
        let mut step_bytes = 0;
        loop {
            while stores.awaits_disk() {
                self.ctx.sleep().await;
            }
            let Some((id, chunk, location)) = stores.next_chunk() else {
                return Ok(());
            };
            if self.snapshots().is_cancelled() {
                return Err(Ended::Cancelled);
            }
            let item = SnapshotItem::Store {
                db: shards::Db(id.db),
                name: &id.name,
                chunk: &chunk,
            };
            location
                .map_or(Item::Plain(item), |location| Item::Cold(location, item))
                .encode(&mut output.items);
            if output.items.len() >= BLOCK_BYTES_TARGET {
                output.seal().await?;
            }
            step_bytes += if location.is_some() {
                STEP_BYTES / STEP_RECORDS
            } else {
                STEP_BYTES
            };
            if step_bytes >= STEP_BYTES {
                step_bytes = 0;
                self.ctx.yield_now().await;
            }
        }
    }

    async fn abort(&self) {
        let abort = |state: &mut ShardState<'_>| {
            state.shard.snapshot_abort();
            state.scan_lock.leave(Scanner::Snapshot);
        };
        self.ctx.with_shard(abort).await;
    }

    /// Reads the file back, bypassing the page cache if possible. Checks every checksum and each
    /// section's count and digest.
    async fn verify(
        &self,
        path: &Path,
        bytes: u64,
        linker: &mut Option<Linker>,
    ) -> Result<(), Ended> {
        let failed = |error: &LogError| {
            Ended::Failed(format!("{} failed verification: {error}", path.display()))
        };
        let mut chunks = Chunks::open(&self.ctx, path, 0, true).await?;
        if chunks.bytes() != bytes {
            return Err(failed(&LogError {
                place: chunks.bytes(),
                why: "unexpected file size".into(),
            }));
        }
        let mut blocks: Option<(Blocks, Decoder)> = None;
        let mut verifier = Verifier::default();
        let mut sections = 0;
        let mut is_whole = false;
        while let Some(chunk) = chunks.next().await? {
            let mut from = 0;
            let (mut reading, mut decoder) = match blocks.take() {
                Some(reading) => reading,
                None => {
                    from = SEGMENT_HEADER_BYTES;
                    let (header, seed) =
                        SegmentHeader::read(&chunk).map_err(|error| failed(&error))?;
                    (
                        Blocks::begin(&header, seed),
                        Decoder::of(&header, &self.keys)
                            .expect("the file was written with this keyring"),
                    )
                }
            };
            for slice in chunk[from..].chunks(VERIFY_BYTES) {
                let fed = reading.feed(slice, &mut |header, stored| {
                    let mut items = decoder
                        .open(header, stored)
                        .map_err(DecodeError::into_error)?;
                    while let Some(item) = Item::take(&mut items)? {
                        linker.iter_mut().for_each(|linker| linker.count(&item));
                        let Some(&item) = item.inner() else { continue };
                        verifier.add(&item)?;
                        match item {
                            SnapshotItem::SectionEnd { .. } => sections += 1,
                            SnapshotItem::End { sections: expected } => {
                                is_whole = expected == sections
                            }
                            _ => {}
                        }
                    }
                    Ok(())
                });
                fed.map_err(|error| failed(&error))?;
                if self.snapshots().is_cancelled() {
                    return Err(Ended::Cancelled);
                }
                self.ctx.yield_now().await;
            }
            blocks = Some((reading, decoder));
            chunks.recycle(chunk);
        }
        blocks
            .map_or(Ok(()), |(blocks, _)| blocks.finish())
            .map_err(|error| failed(&error))?;
        if is_whole {
            Ok(())
        } else {
            Err(failed(&LogError {
                place: bytes,
                why: "sections are missing".into(),
            }))
        }
    }
}

impl Output {
    /// Submits the buffered items as one block. Waits while too many writes are in flight.
    async fn seal(&mut self) -> Result<(), FileFailure> {
        if self.items.is_empty() {
            return Ok(());
        }
        while self.in_flight.len() >= BLOCKS_AHEAD {
            self.settle().await?;
        }
        let mut spec = FrameSpec {
            at: self.at,
            first_lsn: Lsn(self.number),
            synced_lsn: Lsn(0),
            clock_ms: 0,
            entry_count: 0,
            raw_bytes: self.items.len() as u32,
            flags: FrameFlags::BLOCK,
            key_number: 0,
        };
        let align_bytes = self.open.traits.align_bytes;
        let stored = self.seal.seal(self.compression, &mut spec, &self.items);
        let bytes = frame_bytes(stored.len(), align_bytes);
        let mut buffer = self
            .spare
            .pop()
            .unwrap_or_else(|| Aligned::with_capacity(bytes));
        buffer.clear();
        buffer.extend_from_slice(&frame_header(&spec, stored, self.seed));
        buffer.extend_from_slice(stored);
        buffer.pad_to(align_bytes as usize);
        self.items.clear();
        self.in_flight.push_back(self.ctx.begin(FileRequest::Write {
            file: self.open.file,
            at: self.at,
            buffer,
            sync: false,
        }));
        self.at += bytes as u64;
        self.number += 1;
        Ok(())
    }

    async fn settle(&mut self) -> Result<(), FileFailure> {
        let Some(answer) = self.in_flight.pop_front() else {
            return Ok(());
        };
        match answer.await? {
            FileDone::Wrote { buffer } => self.spare.push(buffer),
            other => unreachable!("unexpected write completion: {other:?}"),
        }
        Ok(())
    }

    /// Flushes and syncs the file, and returns its length.
    async fn finish(mut self) -> Result<u64, FileFailure> {
        self.seal().await?;
        while !self.in_flight.is_empty() {
            self.settle().await?;
        }
        self.ctx
            .ask(FileRequest::Sync {
                file: self.open.file,
            })
            .await?;
        Ok(self.at)
    }
}
