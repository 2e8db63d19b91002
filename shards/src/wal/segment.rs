//! File names, and the header block of every data file: its owner, type and checksum seed.
//!
//! The block holds two copies of the header, so a file survives the loss of one sector.

use super::{Generation, LogError, NodeId, SEGMENT_HEADER_BYTES, StreamId};
use crate::key::PARTITION_COUNT;
use rkyv::Portable;
use rkyv::bytecheck::CheckBytes;
use rkyv::rancor;
use rkyv::rend::unaligned::{u16_ule, u32_ule, u64_ule};
use std::ops::Range;
use store::FeatureLevel;

const MAGIC: [u8; 8] = *b"CWSEGMT1";

/// The version of new files, which changes with their layout. A standalone server's `node` file has
/// the feature level instead.
const VERSION: u16 = 3;

/// The newest readable version.
const VERSION_MAX: u16 = FeatureLevel::LATEST.0 as u16;

/// The oldest readable version.
const VERSION_1: u16 = 1;

/// The offsets of the two copies.
const COPIES: [usize; 2] = [0, SEGMENT_HEADER_BYTES / 2];

/// The on-disk layout of a file header.
#[derive(Portable, CheckBytes)]
#[bytecheck(crate = rkyv::bytecheck)]
#[repr(C)]
struct Stored {
    magic: [u8; 8],
    version: u16_ule,
    kind: u16_ule,
    core: u16_ule,
    core_count: u16_ule,
    partition_first: u16_ule,
    partition_end: u16_ule,
    partition_count: u16_ule,
    reserved_16: u16_ule,
    node: [u8; 16],
    seq: u64_ule,
    room_bytes: u64_ule,
    generation: u64_ule,
    created_ms: u64_ule,
    align_bytes: u32_ule,
    key_number: u32_ule,
    nonce_prefix: u32_ule,
    crc: u32_ule,
}

const STORED_BYTES: usize = size_of::<Stored>();
const CRC_AT: usize = STORED_BYTES - size_of::<u32>();
const _: () = assert!(STORED_BYTES == 88 && align_of::<Stored>() == 1);

/// The type of a data file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentKind {
    /// A WAL segment.
    Log,
    /// One shard's snapshot data.
    Snapshot,
    /// A [`super::GenerationManifest`].
    Opening,
    /// A snapshot's [`super::Manifest`].
    Manifest,
    /// The data directory's identity. The file has only a header.
    Node,
}

impl SegmentKind {
    fn number(self) -> u16 {
        match self {
            SegmentKind::Log => 1,
            SegmentKind::Snapshot => 2,
            SegmentKind::Opening => 3,
            SegmentKind::Manifest => 4,
            SegmentKind::Node => 5,
        }
    }

    fn of(number: u16) -> Option<SegmentKind> {
        use SegmentKind::*;
        [Log, Snapshot, Opening, Manifest, Node]
            .into_iter()
            .find(|kind| kind.number() == number)
    }
}

/// A file header: one block of [`SEGMENT_HEADER_BYTES`], written first and never modified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentHeader {
    /// The type of the file.
    pub kind: SegmentKind,
    /// The data directory it belongs to.
    pub node: NodeId,
    /// The generation and core that wrote it.
    pub stream: StreamId,
    /// Number of cores in that generation.
    pub core_count: u16,
    /// The partitions that core owned.
    pub partitions: Range<u16>,
    /// Segment number within the WAL, starting at 0, or the snapshot ID.
    pub seq: u64,
    /// Creation time in Unix milliseconds.
    pub created_ms: u64,
    /// Alignment of frame offsets.
    pub align_bytes: u32,
    /// Encryption key number, or 0 if unencrypted.
    pub key_number: u32,
    /// Prefix of each frame's nonce.
    pub nonce_prefix: u32,
    /// Preallocated length of a WAL segment, or 0 if the file grows. The file is never shorter
    /// until the WAL moves to the next segment or is closed.
    pub room_bytes: u64,
}

impl SegmentHeader {
    /// Length of the encoded fields, without the checksum.
    pub const SAID_BYTES: usize = CRC_AT;

    /// The input of the file's checksum seed and encryption key: its fields as version 1 encodes
    /// them, whatever its own version.
    pub fn identity(&self) -> [u8; Self::SAID_BYTES] {
        self.stored(VERSION_1)
    }

    /// The initial value of the file's frame checksums.
    pub fn seed(&self) -> u32 {
        crc32c::crc32c(&self.identity())
    }

    /// The whole block, in the current format version.
    pub fn to_bytes(&self) -> [u8; SEGMENT_HEADER_BYTES] {
        self.block(VERSION)
    }

    /// The block of a file that releases below `level` refuse.
    pub fn to_bytes_at(&self, level: FeatureLevel) -> [u8; SEGMENT_HEADER_BYTES] {
        self.block(level.0.into())
    }

    fn block(&self, version: u16) -> [u8; SEGMENT_HEADER_BYTES] {
        let stored = self.stored(version);
        let crc = crc32c::crc32c(&stored);
        let mut block = [0; SEGMENT_HEADER_BYTES];
        for at in COPIES {
            block[at..at + CRC_AT].copy_from_slice(&stored);
            block[at + CRC_AT..at + STORED_BYTES].copy_from_slice(&crc.to_le_bytes());
        }
        block
    }

    /// Everything that the checksum covers.
    fn stored(&self, version: u16) -> [u8; CRC_AT] {
        let mut stored = Vec::with_capacity(CRC_AT);
        stored.extend_from_slice(&MAGIC);
        let Range { start, end } = self.partitions;
        for number in [
            version,
            self.kind.number(),
            self.stream.core,
            self.core_count,
            start,
            end,
            PARTITION_COUNT,
            0,
        ] {
            stored.extend_from_slice(&number.to_le_bytes());
        }
        stored.extend_from_slice(&self.node.0);
        for number in [
            self.seq,
            self.room_bytes,
            self.stream.generation.0,
            self.created_ms,
        ] {
            stored.extend_from_slice(&number.to_le_bytes());
        }
        for number in [self.align_bytes, self.key_number, self.nonce_prefix] {
            stored.extend_from_slice(&number.to_le_bytes());
        }
        stored
            .try_into()
            .expect("the fields fill the header exactly")
    }

    /// Reads a file's first block from whichever copy is valid. Also returns the *seed* of the
    /// file's frame checksums, which prevents a frame of another file from passing as one of this
    /// file.
    ///
    /// # Errors
    /// If both copies are invalid. The error describes the first.
    pub fn read(bytes: &[u8]) -> Result<(SegmentHeader, u32), LogError> {
        let [first, second] = COPIES.map(|at| read_copy(bytes.get(at..).unwrap_or_default()));
        first.or_else(|why| second.map_err(|_| why))
    }

    /// Whether the file that starts with `bytes` is in format 1.
    pub fn is_version_1(bytes: &[u8]) -> bool {
        version_of(bytes) == Some(VERSION_1)
    }

    /// Whether the file that starts with `bytes` belongs to an incremental snapshot.
    pub fn is_incremental(bytes: &[u8]) -> bool {
        version_of(bytes) >= Some(FeatureLevel::V5.0.into())
    }
}

fn version_of(bytes: &[u8]) -> Option<u16> {
    let valid = COPIES
        .into_iter()
        .filter_map(|at| bytes.get(at..))
        .find(|copy| read_copy(copy).is_ok())?;
    valid[MAGIC.len()..]
        .first_chunk()
        .copied()
        .map(u16::from_le_bytes)
}

fn read_copy(bytes: &[u8]) -> Result<(SegmentHeader, u32), LogError> {
    let stored = bytes
        .get(..STORED_BYTES)
        .ok_or_else(|| LogError::new(bytes.len(), "the file is too short for a header"))?;
    let crc = crc32c::crc32c(&stored[..CRC_AT]);
    let stored = rkyv::access::<Stored, rancor::Failure>(stored)
        .map_err(|_| LogError::new(0, "invalid file header"))?;
    if stored.magic != MAGIC {
        return Err(LogError::new(
            0,
            "not a Corewheel data file: it does not begin with CWSEGMT1",
        ));
    }
    if stored.crc.to_native() != crc {
        return Err(LogError::new(CRC_AT, "header checksum mismatch"));
    }
    let version = stored.version.to_native();
    if !(VERSION_1..=VERSION_MAX).contains(&version) {
        let why = format!(
            "unsupported format version {version} (supported: {VERSION_1} to {VERSION_MAX}); use a \
             newer release"
        );
        return Err(LogError {
            place: 8,
            why: why.into(),
        });
    }
    let kind = SegmentKind::of(stored.kind.to_native())
        .ok_or_else(|| LogError::new(10, "unknown file type"))?;
    if stored.partition_count.to_native() != PARTITION_COUNT {
        return Err(LogError::new(
            20,
            "written with a different number of partitions",
        ));
    }
    let partitions = stored.partition_first.to_native()..stored.partition_end.to_native();
    if partitions.start > partitions.end || partitions.end > PARTITION_COUNT {
        return Err(LogError::new(16, "invalid partition range"));
    }
    let align_bytes = stored.align_bytes.to_native();
    if !align_bytes.is_power_of_two()
        || align_bytes as usize > SEGMENT_HEADER_BYTES
        || align_bytes < 64
    {
        return Err(LogError::new(72, "invalid frame alignment"));
    }
    let generation = Generation(stored.generation.to_native());
    let header = SegmentHeader {
        kind,
        node: NodeId(stored.node),
        stream: StreamId {
            generation,
            core: stored.core.to_native(),
        },
        core_count: stored.core_count.to_native(),
        partitions,
        seq: stored.seq.to_native(),
        created_ms: stored.created_ms.to_native(),
        align_bytes,
        key_number: stored.key_number.to_native(),
        nonce_prefix: stored.nonce_prefix.to_native(),
        room_bytes: stored.room_bytes.to_native(),
    };
    let seed = header.seed();
    Ok((header, seed))
}

/// The file name of a snapshot's manifest.
pub const MANIFEST_NAME: &str = "manifest";

/// The file name of segment `seq` of a WAL.
pub fn segment_name(stream: StreamId, seq: u64) -> String {
    format!(
        "g{:08}-c{:04}-{seq:08}.log",
        stream.generation.0, stream.core
    )
}

/// The inverse of [`segment_name`]; `None` for any other name.
pub fn segment_of(name: &str) -> Option<(StreamId, u64)> {
    let (generation, rest) = name.strip_prefix('g')?.split_once("-c")?;
    let (core, seq) = rest.strip_suffix(".log")?.split_once('-')?;
    let stream = StreamId {
        generation: Generation(generation.parse().ok()?),
        core: core.parse().ok()?,
    };
    let seq = seq.parse().ok()?;
    (segment_name(stream, seq) == name).then_some((stream, seq))
}

/// The file name of a generation's manifest.
pub fn opening_name(generation: Generation) -> String {
    format!("g{:08}.open", generation.0)
}

/// The inverse of [`opening_name`]; `None` for any other name.
pub fn opening_generation(name: &str) -> Option<Generation> {
    let generation = Generation(name.strip_circumfix('g', ".open")?.parse().ok()?);
    (opening_name(generation) == name).then_some(generation)
}

/// The name of a snapshot's folder.
pub fn snapshot_name(id: u64) -> String {
    format!("{id:08}")
}

/// The inverse of [`snapshot_name`]; `None` for any other name.
pub fn snapshot_id(name: &str) -> Option<u64> {
    name.parse().ok().filter(|id| snapshot_name(*id) == name)
}

/// The name of one core's file in a snapshot's folder.
pub fn snapshot_file_name(core: u16) -> String {
    format!("c{core:04}.snap")
}

/// The inverse of [`snapshot_file_name`]; `None` for any other name.
pub fn snapshot_file_core(name: &str) -> Option<u16> {
    let core = name.strip_circumfix('c', ".snap")?.parse().ok()?;
    (snapshot_file_name(core) == name).then_some(core)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn header() -> SegmentHeader {
        SegmentHeader {
            kind: SegmentKind::Log,
            node: NodeId(*b"0123456789abcdef"),
            stream: StreamId {
                generation: Generation(3),
                core: 2,
            },
            core_count: 4,
            partitions: 64..128,
            seq: 7,
            created_ms: 1_700_000_000_000,
            align_bytes: 512,
            key_number: 9,
            nonce_prefix: 0x0102_0304,
            room_bytes: 0x0100_0000,
        }
    }

    #[test]
    fn layout_is_stable() {
        let bytes = header().to_bytes();
        assert_eq!(
            bytes[..24],
            *b"CWSEGMT1\x03\0\x01\0\x02\0\x04\0\x40\0\x80\0\0\x01\0\0"
        );
        assert_eq!(bytes[24..40], *b"0123456789abcdef");
        assert_eq!(
            bytes[40..64],
            *b"\x07\0\0\0\0\0\0\0\0\0\0\x01\0\0\0\0\x03\0\0\0\0\0\0\0"
        );
        assert_eq!(bytes[72..84], *b"\0\x02\0\0\x09\0\0\0\x04\x03\x02\x01");
        assert_eq!(bytes[88..2048], [0; 1960]);
        assert_eq!(bytes[..2048], bytes[2048..]);
    }

    #[test]
    fn file_names_round_trip() {
        let stream = StreamId {
            generation: Generation(12),
            core: 3,
        };
        assert_eq!(segment_name(stream, 5), "g00000012-c0003-00000005.log");
        assert_eq!(opening_name(Generation(12)), "g00000012.open");
        assert_eq!(
            (snapshot_name(4), snapshot_file_name(11)),
            ("00000004".to_string(), "c0011.snap".to_string())
        );
        for seq in [0, 5, 99_999_999, 100_000_000, u64::MAX] {
            let stream = StreamId {
                generation: Generation(seq),
                core: u16::MAX,
            };
            assert_eq!(segment_of(&segment_name(stream, seq)), Some((stream, seq)));
            assert_eq!(
                opening_generation(&opening_name(Generation(seq))),
                Some(Generation(seq))
            );
            assert_eq!(snapshot_id(&snapshot_name(seq)), Some(seq));
            assert_eq!(
                snapshot_file_core(&snapshot_file_name(seq as u16)),
                Some(seq as u16)
            );
        }
        for other in [
            "",
            "g1-c1-1.log",
            "g00000012-c0003-00000005.log.tmp",
            "g00000012-c0003-+0000005.log",
            "g000000012-c0003-00000005.log",
        ] {
            assert_eq!(segment_of(other), None, "{other}");
        }
        assert_eq!(
            (
                opening_generation("g1.open"),
                snapshot_id("4"),
                snapshot_id("manifest"),
                snapshot_file_core("c1.snap")
            ),
            (None, None, None, None)
        );
    }

    #[test]
    fn invalid_headers_give_descriptive_errors() {
        for (at, value, why) in [
            (
                8,
                8,
                "unsupported format version 8 (supported: 1 to 7); use a newer release",
            ),
            (10, 9, "unknown file type"),
            (18, 0, "invalid partition range"),
            (20, 1, "written with a different number of partitions"),
            (73, 3, "invalid frame alignment"),
        ] {
            let mut bytes = header().to_bytes();
            for copy in COPIES {
                bytes[copy + at] = value;
                let crc = crc32c::crc32c(&bytes[copy..copy + CRC_AT]).to_le_bytes();
                bytes[copy + CRC_AT..copy + STORED_BYTES].copy_from_slice(&crc);
            }
            assert_eq!(SegmentHeader::read(&bytes).unwrap_err().why, why);
        }
        assert_eq!(SegmentHeader::read(b"short").unwrap_err().place, 5);
        assert!(
            SegmentHeader::read(&[0; SEGMENT_HEADER_BYTES])
                .unwrap_err()
                .to_string()
                .starts_with("at byte 0: not a Corewheel data file")
        );
    }

    #[test]
    fn a_version_1_header_keeps_its_seed_and_key_input() {
        let mut fields = header().to_bytes()[..CRC_AT].to_vec();
        fields[8] = 1;
        let crc = crc32c::crc32c(&fields);
        assert_eq!(
            SegmentHeader::read(&[&fields[..], &crc.to_le_bytes()].concat()),
            Ok((header(), crc))
        );
        assert_eq!(header().identity()[..], fields);
    }

    #[test]
    fn either_header_copy_suffices() {
        let (header, seed) = SegmentHeader::read(&header().to_bytes()).unwrap();
        for copy in COPIES {
            let mut bytes = header.to_bytes();
            bytes[copy..copy + 512].fill(0xA5);
            assert_eq!(SegmentHeader::read(&bytes), Ok((header.clone(), seed)));
        }
    }

    proptest! {
        #[test]
        fn flipped_header_copy_is_never_accepted(at in 0usize..STORED_BYTES, bit in 0u32..8) {
            let (expected, seed) = SegmentHeader::read(&header().to_bytes()).unwrap();
            let mut bytes = header().to_bytes();
            bytes[at] ^= 1 << bit;
            prop_assert_eq!(SegmentHeader::read(&bytes), Ok((expected, seed)));
            bytes[COPIES[1] + at] ^= 1 << bit;
            prop_assert!(SegmentHeader::read(&bytes).is_err());
        }
    }
}
