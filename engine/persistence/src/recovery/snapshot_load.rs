//! Loads snapshot records into the shards that now own their partitions.

use super::chunks::{Chunks, read_whole};
use super::cold_load::ColdLoader;
use super::coordination::RecoveryState;
use super::error::RecoveryError;
use super::log_scan::Reader;
use super::replay::ReplayScope;
use super::slices::load_slice;
use crate::codec::{DecodeError, Decoder};
use crate::spill::Adopter;
use netio::Aligned;
use shards::snapshot::incremental::Item;
use shards::snapshot::{Extent, SnapshotItem, Tally};
use shards::wal::{
    Blocks, FrameHeader, LogError, MANIFEST_NAME, Manifest, SEGMENT_HEADER_BYTES, Section,
    SegmentHeader, SegmentKind, snapshot_file_name,
};
use shards::{Db, Key, PartitionId, Shard};
use std::path::Path;

/// The bucket prefetch distance, in records.
const AHEAD: usize = 32;

/// The loading state of one snapshot file. It moves between the reading task and the event loop.
struct SnapshotLoader {
    blocks: Option<Blocks>,
    decoder: Option<Decoder>,
    wrong_key: Option<u32>,
    /// Present if the file is incremental.
    cold: Option<ColdLoader>,
    /// This core's sections in the file, in the order of partitions.
    sections: Vec<Section>,
    /// The current section, if it belongs to this core.
    active: Option<Section>,
    tally: Tally,
    /// Records loaded from the active section, and the last one's database.
    placed: u64,
    db: Option<Db>,
    /// Sections still to load.
    left: usize,
    /// Records and block bytes processed since the last progress report.
    records: u64,
    bytes: u64,
    error: Option<LogError>,
}

impl ReplayScope {
    /// Loads this core's partitions of a snapshot into its empty shard.
    pub(crate) async fn place(
        &self,
        reader: &Reader,
        base: &Manifest,
        loading: &RecoveryState,
    ) -> Result<(), RecoveryError> {
        self.place_from(reader, &reader.directory.snapshot(base.id), base, loading)
            .await
    }

    /// Like [`ReplayScope::place`], for a snapshot whose files are in `folder`.
    pub(super) async fn place_from(
        &self,
        reader: &Reader,
        folder: &Path,
        base: &Manifest,
        loading: &RecoveryState,
    ) -> Result<(), RecoveryError> {
        for (core, _) in &base.files {
            let sections: Vec<Section> = base
                .sections
                .iter()
                .filter(|section| {
                    section.file == *core && self.partitions.contains(&section.partition)
                })
                .cloned()
                .collect();
            if !sections.is_empty() {
                self.place_file(reader, folder, base.id, *core, sections, loading)
                    .await?;
            }
        }
        Ok(())
    }

    async fn place_file(
        &self,
        reader: &Reader,
        folder: &Path,
        id: u64,
        core: u16,
        sections: Vec<Section>,
        loading: &RecoveryState,
    ) -> Result<(), RecoveryError> {
        let path = folder.join(snapshot_file_name(core));
        let refused = |error: &LogError| {
            RecoveryError::damaged(
                reader.directory.root(),
                path.clone(),
                error.place,
                error.why.clone(),
            )
        };
        // The file is read once, so the page cache would only add a copy, which costs a fifth of
        // the restart time.
        let mut chunks = Chunks::open(&reader.ctx, &path, 0, true).await?;
        let mut header = chunks.next().await?;
        let (read, seed) = SegmentHeader::read(header.as_deref().unwrap_or_default())
            .map_err(|error| refused(&error))?;
        if (read.kind, read.node, read.seq, read.stream.core)
            != (SegmentKind::Snapshot, reader.node, id, core)
        {
            return Err(refused(&LogError {
                place: 10,
                why: "the header does not match the file name".into(),
            }));
        }
        let Some(decoder) = Decoder::of(&read, &reader.keys) else {
            let why = format!(
                "it is encrypted with key {}, and {}",
                read.key_number,
                reader.keys.describe()
            );
            return Err(RecoveryError::Key { file: path, why });
        };
        let left = sections.len();
        let cold = match SegmentHeader::is_incremental(header.as_deref().unwrap_or_default()) {
            true => Some(cold_loader(reader, folder, left == read.partitions.len()).await?),
            false => None,
        };
        let mut loader = SnapshotLoader {
            blocks: Some(Blocks::begin(&read, seed)),
            decoder: Some(decoder),
            wrong_key: None,
            cold,
            sections,
            active: None,
            tally: Tally::default(),
            placed: 0,
            db: None,
            left,
            records: 0,
            bytes: 0,
            error: None,
        };
        let mut from = SEGMENT_HEADER_BYTES;
        loop {
            let next = match header.take() {
                Some(first) => Some(first),
                None => chunks.next().await?,
            };
            let Some(mut bytes) = next else { break };
            while from < bytes.len() && loader.wants_input() {
                (loader, bytes, from) = reader
                    .ctx
                    .with_shard(move |state| loader.feed(bytes, from, state.shard))
                    .await;
                if let Some(cold) = loader.cold.take() {
                    loader.cold = Some(cold.drain(reader, &path, loading).await?);
                }
                loading.note_progress(
                    std::mem::take(&mut loader.bytes),
                    std::mem::take(&mut loader.records),
                );
            }
            from = 0;
            chunks.recycle(bytes);
            if !loader.wants_input() {
                break;
            }
        }
        if let Some(number) = loader.wrong_key {
            return Err(RecoveryError::Key {
                file: path,
                why: format!("key {number} is not the one it was written with"),
            });
        }
        match loader.error {
            Some(error) => Err(refused(&error)),
            None if loader.left > 0 => Err(refused(&LogError {
                place: chunks.bytes(),
                why: "it ends before its last section".into(),
            })),
            None => loader.cold.map_or(Ok(()), |cold| cold.finish(reader)),
        }
    }
}

async fn cold_loader(
    reader: &Reader,
    folder: &Path,
    is_only_reader: bool,
) -> Result<ColdLoader, RecoveryError> {
    let path = folder.join(MANIFEST_NAME);
    let read = Manifest::read_with_links(&read_whole(&reader.ctx, &path).await?);
    let (_, links) = read.map_err(|error| {
        RecoveryError::damaged(reader.directory.root(), path, error.place, error.why)
    })?;
    Ok(ColdLoader::new(
        Adopter::new(
            &reader.ctx,
            &reader.directory,
            folder,
            links.unwrap_or_default(),
            is_only_reader,
        )
        .await,
    ))
}

impl SnapshotLoader {
    fn wants_input(&self) -> bool {
        self.error.is_none() && self.left > 0
    }

    /// Loads the slice that starts at `from`, and also returns its end.
    fn feed(
        mut self,
        bytes: Aligned,
        from: usize,
        shard: &mut Shard,
    ) -> (SnapshotLoader, Aligned, usize) {
        let mut blocks = self.blocks.take().expect("put back below");
        let mut decoder = self.decoder.take().expect("put back below");
        let mut unfed = 0;
        let (fed, len) = load_slice(&bytes[from..], shard, |piece, shard| {
            // Queued items are outside the shard's memory, so they end the slice.
            if self.cold.as_ref().is_some_and(ColdLoader::has_queued) {
                unfed += piece.len();
                return Ok(());
            }
            blocks.feed(piece, &mut |header, stored| {
                self.take(header, stored, &mut decoder, shard)
            })
        });
        self.blocks = Some(blocks);
        self.decoder = Some(decoder);
        self.error = fed.err();
        (self, bytes, from + len - unfed)
    }

    fn take(
        &mut self,
        header: &FrameHeader,
        stored: &[u8],
        decoder: &mut Decoder,
        shard: &mut Shard,
    ) -> Result<(), LogError> {
        self.bytes += stored.len() as u64;
        let mut items = Vec::new();
        let mut left = decoder.open(header, stored).map_err(|error| {
            if let DecodeError::WrongKey(number) = error {
                self.wrong_key = Some(number);
            }
            error.into_error()
        })?;
        while let Some(item) = Item::take(&mut left)? {
            items.push(item);
        }
        // The keys of upcoming items, hashed when their buckets were prefetched.
        let mut ahead = [None; AHEAD];
        for (index, item) in items.iter().enumerate() {
            let key = ahead[index % AHEAD].take();
            if self.active.is_some()
                && let Some(next @ SnapshotItem::Record { db, .. }) =
                    items.get(index + AHEAD).and_then(Item::inner)
                && let Some(key) = next.key()
            {
                let key = shard.key(key);
                shard.prefetch_bucket(*db, key.slot, key.hash);
                ahead[index % AHEAD] = Some(key);
            }
            self.take_item(header.at, item, key, shard)?;
        }
        Ok(())
    }

    fn take_item(
        &mut self,
        at: u64,
        outer: &Item<'_>,
        key: Option<Key<'_>>,
        shard: &mut Shard,
    ) -> Result<(), LogError> {
        let wrong = |why: &'static str| {
            Err(LogError {
                place: 0,
                why: why.into(),
            })
        };
        let item = match (outer, &mut self.cold) {
            (Item::Plain(item), _) | (Item::Cold(_, item), Some(_)) => item,
            (Item::Segment(_), Some(cold)) => return cold.take(outer, 0, shard),
            (_, None) => return wrong("a reference to cold data needs format version 5"),
        };
        if let SnapshotItem::SectionStart {
            partition,
            as_of,
            clock_ms,
        } = *item
        {
            // A section may have been restarted. Only the copy at the manifest's offset is valid.
            self.active = self
                .sections
                .iter()
                .find(|section| section.partition == partition && section.at == at)
                .cloned();
            self.tally = Tally::default();
            self.placed = 0;
            self.db = None;
            return match &self.active {
                Some(section) if (section.as_of, section.clock_ms) != (as_of, clock_ms) => {
                    wrong("a section's LSN or timestamp does not match the manifest")
                }
                _ => Ok(()),
            };
        }
        let Some(section) = &self.active else {
            return Ok(());
        };
        if let Some(loaded) = self.tally.add(item)? {
            let db = loaded.db;
            if self.db.replace(db) != Some(db) {
                // All remaining records may belong to this database. Unused capacity is released at
                // the end of the section.
                let left = section.count.saturating_sub(self.placed);
                shard.load_ahead(db, PartitionId(section.partition), left as usize);
            }
            self.placed += u64::from(loaded.extent != Extent::Next);
            if let Item::Plain(_) = outer {
                return shard.load(&loaded, key, section.clock_ms);
            }
        }
        if let (Some(cold), SnapshotItem::Record { .. } | SnapshotItem::Store { .. }) =
            (&mut self.cold, item)
        {
            return cold.take(outer, section.clock_ms, shard);
        }
        match *item {
            SnapshotItem::Slice { .. } => Ok(()),
            SnapshotItem::Store { db, name, chunk } => shard.load_store(db, name, chunk),
            SnapshotItem::Ownership(ownership) => {
                shard.set_ownership(PartitionId(section.partition), ownership);
                Ok(())
            }
            SnapshotItem::System { name, value } => {
                shard.store_system_record(name, Some(value));
                Ok(())
            }
            SnapshotItem::Library { name, code } => {
                shard.store_library(name, Some(code));
                Ok(())
            }
            SnapshotItem::SectionEnd {
                partition,
                count,
                digest,
            } => {
                if (partition, count, digest) != (section.partition, section.count, section.digest)
                {
                    return wrong("a section does not match the manifest");
                }
                shard.loaded(PartitionId(partition));
                self.active = None;
                self.left -= 1;
                self.records += count;
                Ok(())
            }
            _ => wrong("unterminated section"),
        }
    }
}
