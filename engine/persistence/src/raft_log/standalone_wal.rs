//! Converts committed batches into the WAL of a standalone data directory, for `restore`.
//!
//! Each partition gets a WAL of its own. Its snapshot section may be from any position, and a
//! `FLUSHDB` applies to all partitions of the WAL that holds it, so no coarser division is exact.

use super::apply::{ApplyError, NewEntry, visit_new_entries};
use crate::codec::Encoder;
use crate::data_dir::{DataDir, create_private, replace};
use crate::wal::replicated::Position;
use base::clock::boot;
use config::compression::Compression;
use config::keyring::Keyring;
use replication::Batch;
use shards::key::PARTITION_COUNT;
use shards::wal::{
    Entry, FrameFlags, FrameSpec, Generation, GenerationManifest, Lsn, Manifest, NodeId,
    PARTITION_ALL, Plan, SEGMENT_HEADER_BYTES, SegmentHeader, SegmentKind, StreamId, encode,
    frame_bytes, frame_header,
};
use std::collections::{BTreeMap, btree_map};
use std::fs::File;
use std::io::{self, Write};

const FRAME_BYTES: usize = 64 << 10;
const ALIGN_BYTES: u32 = 512;

/// Writes one generation of WALs that continues a replica set's snapshot.
pub struct StandaloneWal {
    directory: DataDir,
    keys: Keyring,
    node: NodeId,
    generation: Generation,
    snapshot: Option<Manifest>,
    positions: Vec<Position>,
    segments: BTreeMap<u16, Segment>,
}

impl StandaloneWal {
    /// The `log` folder must exist, and the files of `snapshot` must be in their standalone place.
    /// `node` must be the snapshot's.
    pub fn new(
        directory: DataDir,
        keys: Keyring,
        node: NodeId,
        snapshot: Option<Manifest>,
    ) -> StandaloneWal {
        let last = snapshot
            .iter()
            .flat_map(|manifest| &manifest.sections)
            .map(|section| section.as_of.0)
            .max()
            .unwrap_or_default();
        let positions = Position::all_after(snapshot.as_ref());
        StandaloneWal {
            directory,
            keys,
            node,
            generation: Generation(last.0 + 1),
            snapshot,
            positions,
            segments: BTreeMap::new(),
        }
    }

    /// Adds the entries that the snapshot lacks.
    ///
    /// # Errors
    /// If the batch does not continue the previous ones, or a file cannot be written.
    pub fn append(&mut self, batch: &Batch) -> Result<(), ApplyError> {
        let mut positions = std::mem::take(&mut self.positions);
        let appended = visit_new_entries(
            batch,
            &(0..PARTITION_COUNT),
            &mut positions,
            &mut |NewEntry {
                      entry, is_new_to, ..
                  }: NewEntry<'_>| {
                let partitions = if entry.partition == PARTITION_ALL {
                    0..PARTITION_COUNT
                } else {
                    entry.partition..entry.partition + 1
                };
                let has_effect =
                    !entry.is_marker() || entry.partition != PARTITION_ALL || entry.is_erasure();
                let mut partitions =
                    partitions.filter(|partition| has_effect && is_new_to(*partition));
                let written =
                    partitions.try_for_each(|partition| self.segment(partition)?.append(entry));
                written.map_err(|error| {
                    format!(
                        "cannot write to {}: {error}",
                        self.directory.log().display()
                    )
                })
            },
        );
        self.positions = positions;
        appended
    }

    fn segment(&mut self, partition: u16) -> io::Result<&mut Segment> {
        let vacant = match self.segments.entry(partition) {
            btree_map::Entry::Occupied(segment) => return Ok(segment.into_mut()),
            btree_map::Entry::Vacant(vacant) => vacant,
        };
        let header = SegmentHeader {
            kind: SegmentKind::Log,
            node: self.node,
            stream: StreamId {
                generation: self.generation,
                core: partition,
            },
            core_count: PARTITION_COUNT,
            partitions: partition..partition + 1,
            seq: 0,
            created_ms: boot::now().wall.0,
            align_bytes: ALIGN_BYTES,
            key_number: self.keys.newest().unwrap_or(0),
            nonce_prefix: self.keys.newest().map_or(0, |_| boot::entropy() as u32),
            room_bytes: 0,
        };
        let mut file = create_private(&self.directory.segment(header.stream, 0))?;
        file.write_all(&header.to_bytes())?;
        let encoder = Encoder::of(&header, &self.keys).expect("the newest key is in the keyring");
        let seed = header.seed();
        let at = SEGMENT_HEADER_BYTES as u64;
        Ok(vacant.insert(Segment {
            file,
            encoder,
            seed,
            at,
            first: Lsn(1),
            count: 0,
            entries: Vec::new(),
        }))
    }

    /// Syncs the WALs and links the snapshot to them. Returns the manifest of the next generation,
    /// which the caller must write.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn finish(mut self) -> io::Result<GenerationManifest> {
        for segment in self.segments.values_mut() {
            segment.write_frame()?;
            segment.file.sync_all()?;
        }
        if let Some(mut manifest) = self.snapshot {
            manifest.log_start = vec![(
                StreamId {
                    generation: Generation(self.generation.0 - 1),
                    core: 0,
                },
                Lsn(1),
            )];
            let path = self.directory.manifest(manifest.id);
            let (_, links) =
                Manifest::read_with_links(&std::fs::read(&path)?).map_err(io::Error::other)?;
            replace(&path, &manifest.to_bytes_with(links.as_ref()))?;
        }
        let StandaloneWal {
            node, generation, ..
        } = self;
        let clock_ms = self
            .positions
            .iter()
            .map(|position| position.clock_ms)
            .fold(0, u64::max);
        let created_ms = boot::now().wall.0;
        let generation_manifest = GenerationManifest {
            node,
            generation,
            core_count: PARTITION_COUNT,
            plan: Plan::default(),
            clock_ms,
            created_ms,
        };
        replace(
            &self.directory.opening(generation),
            &generation_manifest.to_bytes(),
        )?;
        let end = |core| {
            (
                StreamId { generation, core },
                self.segments
                    .get(&core)
                    .map_or(Lsn(1), |segment| segment.first),
            )
        };
        let plan = Plan {
            ends: (0..PARTITION_COUNT).map(end).collect(),
            dropped: Vec::new(),
        };
        Ok(GenerationManifest {
            generation: Generation(generation.0 + 1),
            plan,
            ..generation_manifest
        })
    }
}

/// One partition's file, and the frame that is being filled.
struct Segment {
    file: File,
    encoder: Encoder,
    seed: u32,
    at: u64,
    first: Lsn,
    count: u32,
    entries: Vec<u8>,
}

impl Segment {
    fn append(&mut self, entry: &Entry<'_>) -> io::Result<()> {
        // Only whole batches are added, so no group or cross-shard command can be cut.
        encode(
            &Entry {
                in_group: false,
                part: None,
                ..*entry
            },
            0,
            &mut self.entries,
        );
        self.count += 1;
        if self.entries.len() < FRAME_BYTES {
            Ok(())
        } else {
            self.write_frame()
        }
    }

    fn write_frame(&mut self) -> io::Result<()> {
        let entries = std::mem::take(&mut self.entries);
        let entry_count = std::mem::take(&mut self.count);
        if entry_count == 0 {
            return Ok(());
        }
        let mut spec = FrameSpec {
            at: self.at,
            first_lsn: self.first,
            synced_lsn: Lsn(self.first.0 - 1),
            clock_ms: 0,
            entry_count,
            raw_bytes: entries.len() as u32,
            flags: FrameFlags::ENTRIES,
            key_number: 0,
        };
        let stored = self.encoder.seal(Compression::Lz4, &mut spec, &entries);
        let mut frame = [&frame_header(&spec, stored, self.seed)[..], stored].concat();
        frame.resize(frame_bytes(stored.len(), ALIGN_BYTES), 0);
        self.at += frame.len() as u64;
        self.first.0 += u64::from(entry_count);
        self.file.write_all(&frame)
    }
}
