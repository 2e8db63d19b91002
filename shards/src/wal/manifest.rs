//! The snapshot manifest: the location of each partition's records, and the LSNs at which WAL
//! replay resumes.
//!
//! It is written last, after all files are durable and verified. A directory without a manifest is
//! not a snapshot.

use super::generation_manifest::{from_file, to_file};
use super::segment::SegmentKind;
use super::{Generation, LogError, Lsn, NodeId, SEGMENT_HEADER_BYTES, StreamId};
use rkyv::rancor;

/// One partition's records in a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Section {
    /// The partition number.
    pub partition: u16,
    /// The first entry in the owner's WAL that these records do not include.
    pub as_of: (Generation, Lsn),
    /// The entry clock at that point. Records that had expired by then are omitted.
    pub clock_ms: u64,
    /// The core whose file contains the section.
    pub file: u16,
    /// Offset of the section's first block.
    pub at: u64,
    /// Number of records.
    pub count: u64,
    /// XOR of the record digests; see [`crate::Shard::digest`].
    pub digest: u64,
}

/// A snapshot's table of contents, stored in the file [`super::MANIFEST_NAME`].
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Manifest {
    /// Snapshot ID. Later snapshots have higher IDs.
    pub id: u64,
    /// The node that wrote the snapshot.
    pub node: NodeId,
    /// Wall-clock creation time in Unix milliseconds.
    pub created_ms: u64,
    /// Upper bound on the clocks of all entries included in the snapshot, on any core.
    pub clock_ms: u64,
    /// Each core that wrote a file, and the file's length.
    pub files: Vec<(u16, u64)>,
    /// One section per partition.
    pub sections: Vec<Section>,
    /// The first entry of each WAL that recovery from this snapshot needs.
    pub log_start: Vec<(StreamId, Lsn)>,
}

impl Manifest {
    /// Encodes the whole file.
    pub fn to_bytes(&self) -> Vec<u8> {
        let stream = StreamId {
            generation: Generation(0),
            core: 0,
        };
        let core_count = self.files.len() as u16;
        let archived =
            rkyv::to_bytes::<rancor::Error>(self).expect("serializing to memory cannot fail");
        to_file(
            SegmentKind::Manifest,
            self.node,
            stream,
            self.id,
            (core_count, self.created_ms, self.clock_ms),
            &archived,
        )
    }

    /// Decodes the whole file.
    ///
    /// # Errors
    /// If it is not a snapshot manifest, or is truncated or corrupt.
    pub fn read(bytes: &[u8]) -> Result<Manifest, LogError> {
        let (header, archived) = from_file(SegmentKind::Manifest, bytes)?;
        match rkyv::from_bytes::<Manifest, rancor::Error>(archived) {
            Ok(manifest) if manifest.id == header.seq && manifest.node == header.node => {
                Ok(manifest)
            }
            _ => Err(LogError::new(
                SEGMENT_HEADER_BYTES,
                "the checksum is valid, but this version cannot decode the contents",
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::generation_manifest::tests::check_every_fault;
    use super::*;

    fn manifest(sections: u16) -> Manifest {
        let generation = Generation(3);
        let section = |partition: u16| Section {
            partition,
            as_of: (generation, Lsn(u64::from(partition) + 7)),
            clock_ms: 1_700_000_000_000 + u64::from(partition),
            file: partition % 4,
            at: 4096 * u64::from(partition),
            count: 11,
            digest: 0x0123_4567_89AB_CDEF ^ u64::from(partition),
        };
        Manifest {
            id: 12,
            node: NodeId(*b"0123456789abcdef"),
            created_ms: 1,
            clock_ms: 2,
            files: vec![(0, 4096), (3, 1 << 40)],
            sections: (0..sections).map(section).collect(),
            log_start: vec![
                (
                    StreamId {
                        generation,
                        core: 0,
                    },
                    Lsn(5),
                ),
                (
                    StreamId {
                        generation,
                        core: 3,
                    },
                    Lsn(1),
                ),
            ],
        }
    }

    #[test]
    fn encoding_round_trips() {
        for sections in [0, 1, 256] {
            let manifest = manifest(sections);
            assert_eq!(Manifest::read(&manifest.to_bytes()), Ok(manifest));
        }
    }

    #[test]
    fn corruption_never_yields_another_manifest() {
        check_every_fault(&manifest(2).to_bytes(), Manifest::read);
    }
}
