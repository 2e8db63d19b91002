//! The generation manifest, which records recovery's decisions: where each earlier WAL ends, and
//! which cross-shard commands are dropped.
//!
//! It is written before the generation's first segment, so later recoveries repeat those decisions
//! and a discarded tail stays discarded.

use super::frame::{append_block, read_block};
use super::segment::{SegmentHeader, SegmentKind};
use super::{Generation, LogError, NodeId, Plan, SEGMENT_HEADER_BYTES, StreamId};
use crate::key::PARTITION_COUNT;
use rkyv::rancor;

/// The manifest of one generation, stored in the file named by [`super::opening_name`].
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct GenerationManifest {
    /// The node that wrote it.
    pub node: NodeId,
    /// The new generation.
    pub generation: Generation,
    /// Number of cores in this generation.
    pub core_count: u16,
    /// Recovery decisions for the earlier WALs that are still needed.
    pub plan: Plan,
    /// Initial entry clock. No entry of an earlier generation has a later one.
    pub clock_ms: u64,
    /// Wall-clock creation time in Unix milliseconds.
    pub created_ms: u64,
}

/// The alignment of manifest files. They are written rarely, so it is large enough for any disk.
pub(super) const ALIGN_BYTES: u32 = 4096;

impl GenerationManifest {
    /// Encodes the whole file.
    pub fn to_bytes(&self) -> Vec<u8> {
        let stream = StreamId {
            generation: self.generation,
            core: 0,
        };
        let archived =
            rkyv::to_bytes::<rancor::Error>(self).expect("serializing to memory cannot fail");
        to_file(
            SegmentKind::Opening,
            self.node,
            stream,
            0,
            (self.core_count, self.created_ms, self.clock_ms),
            &archived,
        )
    }

    /// Decodes the whole file.
    ///
    /// # Errors
    /// If it is not a generation manifest, or is truncated or corrupt.
    pub fn read(bytes: &[u8]) -> Result<GenerationManifest, LogError> {
        let (header, archived) = from_file(SegmentKind::Opening, bytes)?;
        let manifest: GenerationManifest =
            rkyv::from_bytes::<GenerationManifest, rancor::Error>(archived)
                .map_err(|_| not_readable())?;
        if manifest.generation != header.stream.generation || manifest.node != header.node {
            return Err(not_readable());
        }
        Ok(manifest)
    }
}

fn not_readable() -> LogError {
    LogError::new(
        SEGMENT_HEADER_BYTES,
        "the checksum is valid, but this version cannot decode the contents",
    )
}

/// Encodes a file with one block.
pub(super) fn to_file(
    kind: SegmentKind,
    node: NodeId,
    stream: StreamId,
    seq: u64,
    (core_count, created_ms, clock_ms): (u16, u64, u64),
    payload: &[u8],
) -> Vec<u8> {
    let header = SegmentHeader {
        kind,
        node,
        stream,
        core_count,
        partitions: 0..PARTITION_COUNT,
        seq,
        created_ms,
        align_bytes: ALIGN_BYTES,
        key_number: 0,
        nonce_prefix: 0,
        room_bytes: 0,
    };
    let mut file = header.to_bytes().to_vec();
    append_block(&mut file, payload, 0, clock_ms, ALIGN_BYTES, header.seed());
    file
}

/// The inverse of [`to_file`].
pub(super) fn from_file(
    kind: SegmentKind,
    bytes: &[u8],
) -> Result<(SegmentHeader, &[u8]), LogError> {
    let (header, seed) = SegmentHeader::read(bytes)?;
    if header.kind != kind {
        return Err(LogError::new(
            10,
            "the file type does not match the file name",
        ));
    }
    let rest = bytes.get(SEGMENT_HEADER_BYTES..).unwrap_or_default();
    let (_, payload) = read_block(rest, SEGMENT_HEADER_BYTES as u64, 0, seed)?;
    Ok((header, payload))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::wal::Lsn;
    use proptest::prelude::*;

    fn manifest(
        ends: Vec<(u64, u16, u64)>,
        dropped: Vec<(u64, u16, u16, u64)>,
    ) -> GenerationManifest {
        let stream = |generation, core| StreamId {
            generation: Generation(generation),
            core,
        };
        let plan = Plan {
            ends: ends
                .into_iter()
                .map(|(generation, core, lsn)| (stream(generation, core), Lsn(lsn)))
                .collect(),
            dropped: dropped
                .into_iter()
                .map(|(generation, core, origin, number)| {
                    (stream(generation, core), origin, number)
                })
                .collect(),
        };
        GenerationManifest {
            node: NodeId(*b"0123456789abcdef"),
            generation: Generation(9),
            core_count: 3,
            plan,
            clock_ms: 17,
            created_ms: 16,
        }
    }

    /// After any bit flip or truncation, a file either decodes to the original or fails.
    pub(crate) fn check_every_fault<T: PartialEq + std::fmt::Debug>(
        bytes: &[u8],
        read: impl Fn(&[u8]) -> Result<T, LogError>,
    ) {
        let expected = read(bytes).unwrap();
        for at in 0..bytes.len() {
            let mut bad = bytes.to_vec();
            bad[at] ^= 1 << (at % 8);
            if let Ok(found) = read(&bad) {
                assert_eq!(found, expected, "flipped at {at}");
            }
            if at % 16 == 0
                && let Ok(found) = read(&bytes[..at])
            {
                assert_eq!(found, expected, "cut at {at}");
            }
        }
        let payload = SEGMENT_HEADER_BYTES + 70;
        let mut bad = bytes.to_vec();
        bad[payload] ^= 1;
        assert!(read(&bad).is_err() && read(&bytes[..payload]).is_err());
    }

    #[test]
    fn corruption_never_yields_another_plan() {
        let manifest = manifest(vec![(1, 0, 7), (1, 1, 9)], vec![(1, 0, 1, 4)]);
        check_every_fault(&manifest.to_bytes(), GenerationManifest::read);
    }

    #[test]
    fn wrong_file_type_is_rejected() {
        let stream = StreamId {
            generation: Generation(9),
            core: 0,
        };
        let file = to_file(
            SegmentKind::Manifest,
            NodeId([0; 16]),
            stream,
            0,
            (1, 1, 1),
            b"",
        );
        assert!(GenerationManifest::read(&file).is_err());
    }

    proptest! {
        #[test]
        fn encoding_round_trips(
            ends in prop::collection::vec(any::<(u64, u16, u64)>(), 0..40),
            dropped in prop::collection::vec(any::<(u64, u16, u16, u64)>(), 0..40)
        ) {
            let manifest = manifest(ends, dropped);
            let bytes = manifest.to_bytes();
            prop_assert_eq!(bytes.len() % ALIGN_BYTES as usize, 0);
            prop_assert_eq!(GenerationManifest::read(&bytes), Ok(manifest));
        }
    }
}
