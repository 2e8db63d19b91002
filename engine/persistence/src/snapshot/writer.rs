//! Writes one core's snapshot file partition by partition while commands continue, then syncs and
//! verifies it.

use super::Snapshots;
use super::output::Output;
use super::section::{CutSlot, Log, SectionHead, is_arriving};
use super::spool::Spool;
use crate::codec::{DecodeError, Decoder};
use crate::data_dir::{DataDir, unfinished};
use crate::recovery::Chunks;
use crate::scan_lock::Scanner;
use crate::server::{Server, ShardState};
use crate::spill::{Linker, SpillLog};
use crate::task::TaskContext;
use crate::wal::replicated::Positions;
use base::slot_map::SlotMap;
use config::compression::Compression;
use config::keyring::Keyring;
use netio::FileFailure;
use shards::shard::CutUser;
use shards::snapshot::incremental::Item;
use shards::snapshot::verifier::Verifier;
use shards::snapshot::{SnapshotItem, Step};
use shards::wal::{
    Blocks, FeatureLevel, Links, LogError, Lsn, NodeId, SEGMENT_HEADER_BYTES, Section,
    SegmentHeader, SegmentKind, StreamId,
};
use shards::{Db, PartitionId, stores};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

/// The copy budget per event-loop iteration: about 25 microseconds.
const STEP_RECORDS: usize = 128;
const STEP_BYTES: usize = 64 * 1024;

/// The old values of a later partition go to the spool once they have this size.
const SPOOL_BYTES_MIN: usize = 16 * 1024;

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
    pub(super) placement: SlotMap,
    pub(super) partitions: Range<u16>,
    pub(super) id: u64,
    pub(super) created_ms: u64,
    /// Encryption and compression settings.
    pub(super) keys: Keyring,
    pub(super) compression: Compression,
    pub(super) nonce_prefix: u32,
    /// In a replica set, sections record positions in the Raft log.
    pub(super) positions: Option<Rc<RefCell<Positions>>>,
    /// Set if all sections must be as of one time.
    pub(super) cut: Option<Rc<CutSlot>>,
}

/// Which of the shard's scans has a section's records.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scan {
    /// The one that snapshots, moves and followers take in turns.
    Shared,
    Cut,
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
    /// The data was replaced while its cut was needed.
    CutLost,
    Failed(String),
}

impl From<FileFailure> for Ended {
    fn from(failure: FileFailure) -> Ended {
        Ended::Failed(failure.to_string())
    }
}

impl ShardSnapshot {
    /// Writes and verifies the file.
    pub(super) async fn write(self) -> Result<Written, Ended> {
        let path = self.directory.snapshot_file(self.id, self.stream.core);
        let mut linker = self.linker().await;
        let (mut output, _) = self
            .create(&path, linker.is_some(), self.nonce_prefix)
            .await?;
        // Before the cut, so that its old values can refer to the linked segments.
        self.link(&mut linker, &mut output).await;
        let mut heads = self.await_cut().await?;
        let mut spool = None;
        let mut sections = Vec::new();
        for partition in self.partitions.clone() {
            self.link(&mut linker, &mut output).await;
            sections.push(match heads.remove(&partition) {
                Some(head) => self
                    .write_section(partition, head, Scan::Cut, &mut output, &mut spool)
                    .await?
                    .ok_or(Ended::CutLost)?,
                None => self.write_own_section(partition, &mut output).await?,
            });
        }
        if let Some(spool) = spool {
            spool.delete().await?;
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
            Some(linker) => Some(Links {
                has_unlogged_data: self.cut.is_some() && !self.server.is_member(),
                ..linker.finish().await?
            }),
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

    async fn link(&self, linker: &mut Option<Linker>, output: &mut Output) {
        while let Some(linker) = linker
            && linker.link_next(&mut output.items).await
            && !self.snapshots().is_cancelled()
        {}
    }

    async fn create(
        &self,
        path: &Path,
        is_incremental: bool,
        nonce_prefix: u32,
    ) -> Result<(Output, SegmentHeader), FileFailure> {
        let open = self.ctx.create(path, 0).await?;
        let header = SegmentHeader {
            kind: SegmentKind::Snapshot,
            node: self.node,
            stream: self.stream,
            core_count: self.placement.core_count(),
            partitions: self.partitions.clone(),
            seq: self.id,
            created_ms: self.created_ms,
            align_bytes: open.traits.align_bytes,
            key_number: self.keys.newest().unwrap_or(0),
            nonce_prefix,
            room_bytes: 0,
        };
        let block = match is_incremental {
            true => header.to_bytes_at(FeatureLevel::V5),
            false => header.to_bytes(),
        };
        let output = Output::create(
            &self.ctx,
            open,
            &header,
            &block,
            &self.keys,
            self.compression,
        )
        .await?;
        Ok((output, header))
    }

    async fn create_spool(&self) -> Result<Spool, FileFailure> {
        let path = unfinished(&self.directory.snapshot_file(self.id, self.stream.core));
        // The snapshot's file has blocks at the same offsets, and must not share their nonces.
        let (output, header) = self.create(&path, false, !self.nonce_prefix).await?;
        let decoder =
            Decoder::of(&header, &self.keys).expect("the file was written with this keyring");
        Spool::new(&self.ctx, path, output, header.seed(), decoder).await
    }

    /// The sections whose scans have begun at the cut, if the snapshot has one.
    async fn await_cut(&self) -> Result<BTreeMap<u16, SectionHead>, Ended> {
        let Some(cut) = &self.cut else {
            return Ok(BTreeMap::new());
        };
        cut.is_due
            .set(self.snapshots().report_ready_for_cut(self.placement));
        let placed = || match self.snapshots().is_cancelled() {
            true => Some(Err(Ended::Cancelled)),
            false => cut.heads.take().map(Ok),
        };
        self.ctx.until(placed).await
    }

    /// Writes a partition as of a time of its own. Restarts if it is flushed or swapped meanwhile.
    async fn write_own_section(
        &self,
        partition: u16,
        output: &mut Output,
    ) -> Result<Section, Ended> {
        loop {
            let head = self.begin_own_scan(PartitionId(partition)).await?;
            let written = self
                .write_section(partition, head, Scan::Shared, output, &mut None)
                .await?;
            if let Some(section) = written {
                return Ok(section);
            }
            SnapshotItem::Void { partition }.encode(&mut output.items);
            // A section is identified by its block's offset, so the restarted one must begin in a
            // new block.
            output.seal().await?;
        }
    }

    /// Waits while another scan is in progress, or the partition is arriving from another group.
    async fn begin_own_scan(&self, partition: PartitionId) -> Result<SectionHead, Ended> {
        loop {
            let clock_ms = self.ctx.now_ms();
            let generation = self.stream.generation;
            let positions = self.positions.clone();
            let begin = move |state: &mut ShardState<'_>| {
                let positions = positions.as_deref().map(RefCell::borrow);
                if positions.is_some() && is_arriving(state, partition) {
                    state.scan_lock.leave(Scanner::Snapshot);
                    return None;
                }
                if !state.scan_lock.enter(Scanner::Snapshot) {
                    return None;
                }
                let log = positions
                    .as_deref()
                    .map_or(Log::Wal(generation), Log::Replicated);
                // No replay could bring them to the same time as the rest.
                let policy = state.wal_buffer.durability_policy();
                let unlogged: Vec<Db> = policy.unlogged(state.shard.db_count()).collect();
                let head = SectionHead::capture(state, partition, log, clock_ms, &unlogged)?;
                state
                    .shard
                    .snapshot_begin(partition, head.position.clock_ms);
                state.shard.snapshot_skip(unlogged);
                // This has no effect while no segment is linked.
                state.shard.snapshot_set_incremental();
                Some(head)
            };
            if let Some(head) = self.ctx.with_shard(begin).await {
                return Ok(head);
            }
            if self.snapshots().is_cancelled() {
                return Err(Ended::Cancelled);
            }
            // A rate-limited move can take minutes, so a member sleeps between attempts.
            if self.positions.is_some() {
                self.ctx.sleep().await;
            }
            self.ctx.yield_now().await;
        }
    }

    /// Writes a section whose scan has begun. Returns `None` if the scan was invalidated.
    async fn write_section(
        &self,
        partition: u16,
        head: SectionHead,
        scan: Scan,
        output: &mut Output,
        spool: &mut Option<Spool>,
    ) -> Result<Option<Section>, Ended> {
        let (as_of, clock_ms) = (head.position.next, head.position.clock_ms);
        let at = output.at;
        SnapshotItem::SectionStart {
            partition,
            as_of,
            clock_ms,
        }
        .encode(&mut output.items);
        if let Some(ownership) = head.ownership {
            SnapshotItem::Ownership(ownership).encode(&mut output.items);
        }
        let system = head
            .system
            .iter()
            .map(|(name, value)| SnapshotItem::System { name, value });
        let libraries = head
            .libraries
            .iter()
            .map(|(name, code)| SnapshotItem::Library { name, code });
        for item in system.chain(libraries) {
            item.encode(&mut output.items);
            output.seal_if_full().await?;
        }
        let Some((count, digest)) = self.write_records(partition, scan, output, spool).await?
        else {
            return Ok(None);
        };
        self.write_stores(head.stores, output).await?;
        SnapshotItem::SectionEnd {
            partition,
            count,
            digest,
        }
        .encode(&mut output.items);
        Ok(Some(Section {
            partition,
            as_of,
            clock_ms,
            file: self.stream.core,
            at,
            count,
            digest,
        }))
    }

    /// Writes a partition's records. Returns their count and digest, or `None` if the scan was
    /// invalidated.
    async fn write_records(
        &self,
        partition: u16,
        scan: Scan,
        output: &mut Output,
        spool: &mut Option<Spool>,
    ) -> Result<Option<(u64, u64)>, Ended> {
        loop {
            if self.snapshots().is_cancelled() {
                return Err(Ended::Cancelled);
            }
            if scan == Scan::Cut && self.exchange_old_values(partition, output, spool).await? {
                self.ctx.yield_now().await;
                continue;
            }
            let mut items = std::mem::take(&mut output.items);
            let step = move |state: &mut ShardState<'_>| {
                let (step, awaits_disk) =
                    step_scan(state, scan, PartitionId(partition), &mut items);
                (items, step, awaits_disk)
            };
            let (items, step, awaits_disk) = self.ctx.with_shard(step).await;
            output.items = items;
            output.seal_if_full().await?;
            match step {
                Step::More if awaits_disk => self.ctx.sleep().await,
                Step::More => self.ctx.yield_now().await,
                Step::Done { count, digest } => return Ok(Some((count, digest))),
                Step::Restart => return Ok(None),
            }
        }
    }

    /// Moves the old values of later partitions to the spool, and one block of this partition's
    /// from there to `output`. Returns `false` if it has none left there.
    async fn exchange_old_values(
        &self,
        partition: u16,
        output: &mut Output,
        spool: &mut Option<Spool>,
    ) -> Result<bool, Ended> {
        let take_all = move |state: &mut ShardState<'_>| {
            let take = || {
                state.shard.take_cut_items(
                    CutUser::Snapshot,
                    PartitionId(partition),
                    SPOOL_BYTES_MIN,
                )
            };
            std::iter::from_fn(take).collect::<Vec<_>>()
        };
        for (later, items) in self.ctx.with_shard(take_all).await {
            let spool = match spool {
                Some(spool) => spool,
                None => spool.insert(self.create_spool().await?),
            };
            spool.put(later.0, items).await?;
        }
        let Some(spool) = spool else { return Ok(false) };
        let has_taken = spool.take(partition, &mut output.items).await?;
        output.seal_if_full().await?;
        Ok(has_taken)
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
            output.seal_if_full().await?;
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

/// Advances a scan. Also returns whether it waits for cold values.
fn step_scan(
    state: &mut ShardState<'_>,
    scan: Scan,
    partition: PartitionId,
    items: &mut Vec<u8>,
) -> (Step, bool) {
    let shard = &mut *state.shard;
    if scan == Scan::Cut {
        let step = shard.step_cut(
            CutUser::Snapshot,
            partition,
            STEP_RECORDS,
            STEP_BYTES,
            items,
        );
        return (step, shard.cut_awaits_disk(CutUser::Snapshot, partition));
    }
    let step = shard.snapshot_step(STEP_RECORDS, STEP_BYTES, items);
    if step != Step::More {
        state.scan_lock.leave(Scanner::Snapshot);
    }
    (step, shard.snapshot_awaits_disk())
}

/// Ends the scans of a file that will not be finished.
pub(super) fn abort_scans(state: &mut ShardState<'_>) {
    if state.scan_lock.is_held_by(Scanner::Snapshot) {
        state.shard.snapshot_abort();
    }
    state.scan_lock.leave(Scanner::Snapshot);
    state.shard.end_cut(CutUser::Snapshot);
}
