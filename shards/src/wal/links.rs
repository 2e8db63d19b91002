//! The spill segments that an incremental snapshot links into its folder, as listed in its
//! manifest's second block.

use super::frame::append_block;
use super::{
    FeatureLevel, LogError, Manifest, SEGMENT_HEADER_BYTES, SegmentHeader, frame_bytes, read_block,
};

/// An immutable spill segment. Its file name has all fields, so it can be verified without a key or
/// a manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkedSegment {
    /// Random, and the same in every snapshot and on every node.
    pub id: u64,
    /// The length of its contents. The file may be longer.
    pub bytes: u32,
    /// The checksum of its contents.
    pub crc32c: u32,
}

impl LinkedSegment {
    /// Its name in a snapshot's folder.
    pub fn name(self) -> String {
        format!("{:016x}-{}-{:08x}.spill", self.id, self.bytes, self.crc32c)
    }

    /// The inverse of [`LinkedSegment::name`]; `None` for any other name.
    pub fn of_name(name: &str) -> Option<LinkedSegment> {
        let (id, rest) = name.strip_suffix(".spill")?.split_once('-')?;
        let (bytes, crc32c) = rest.split_once('-')?;
        let id = u64::from_str_radix(id, 16).ok()?;
        let bytes = bytes.parse().ok()?;
        let crc32c = u32::from_str_radix(crc32c, 16).ok()?;
        Some(LinkedSegment { id, bytes, crc32c }).filter(|segment| segment.name() == name)
    }

    /// Adds the file's next bytes to `self`, which describes those before them, as far as they
    /// belong to `whole`.
    pub fn extend(&mut self, bytes: &[u8], whole: LinkedSegment) {
        let bytes = &bytes[..bytes.len().min((whole.bytes - self.bytes) as usize)];
        self.bytes += bytes.len() as u32;
        self.crc32c = crc32c::crc32c_append(self.crc32c, bytes);
    }

    /// The segment without contents. [Extending](LinkedSegment::extend) it by an intact file gives
    /// `self`.
    pub fn emptied(self) -> LinkedSegment {
        LinkedSegment {
            bytes: 0,
            crc32c: 0,
            ..self
        }
    }

    pub(crate) fn to_bytes(self) -> [u8; 16] {
        (u128::from(self.id) | u128::from(self.bytes) << 64 | u128::from(self.crc32c) << 96)
            .to_le_bytes()
    }

    pub(crate) fn from_bytes(bytes: [u8; 16]) -> LinkedSegment {
        let bits = u128::from_le_bytes(bytes);
        LinkedSegment {
            id: bits as u64,
            bytes: (bits >> 64) as u32,
            crc32c: (bits >> 96) as u32,
        }
    }
}

/// What an incremental snapshot adds to its [`Manifest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Links {
    /// Some writes bypassed the WAL, so older files cannot replace the snapshot.
    pub has_unlogged_data: bool,
    /// The size of the entries that the snapshot refers to.
    pub live_bytes: u64,
    /// The segments that hold them.
    pub segments: std::collections::BTreeSet<LinkedSegment>,
}

impl Manifest {
    /// Like [`Manifest::to_bytes`], in version 5 if there are `links`.
    pub fn to_bytes_with(&self, links: Option<&Links>) -> Vec<u8> {
        let mut file = self.to_bytes();
        if let Some(Links {
            has_unlogged_data,
            live_bytes,
            segments,
        }) = links
        {
            let (header, seed) = SegmentHeader::read(&file).expect("it was just encoded");
            file[..SEGMENT_HEADER_BYTES].copy_from_slice(&header.to_bytes_at(FeatureLevel::V5));
            let mut payload = vec![u8::from(*has_unlogged_data)];
            payload.extend(live_bytes.to_le_bytes());
            payload.extend(segments.iter().flat_map(|segment| segment.to_bytes()));
            append_block(
                &mut file,
                &payload,
                1,
                self.clock_ms,
                header.align_bytes,
                seed,
            );
        }
        file
    }

    /// Like [`Manifest::read`], and also returns the links of an incremental snapshot.
    pub fn read_with_links(file: &[u8]) -> Result<(Manifest, Option<Links>), LogError> {
        let manifest = Manifest::read(file)?;
        if !SegmentHeader::is_incremental(file) {
            return Ok((manifest, None));
        }
        let (header, seed) = SegmentHeader::read(file)?;
        let block = |at: usize, number| {
            read_block(file.get(at..).unwrap_or_default(), at as u64, number, seed)
                .map(|(_, payload)| payload)
        };
        let at = SEGMENT_HEADER_BYTES
            + frame_bytes(block(SEGMENT_HEADER_BYTES, 0)?.len(), header.align_bytes);
        let fields = block(at, 1)?
            .split_first_chunk::<9>()
            .map(|(first, rest)| (*first, rest.as_chunks()));
        let Some(([flag @ (0 | 1), live_bytes @ ..], (segments, []))) = fields else {
            return Err(LogError::new(at, "invalid list of spill segments"));
        };
        let segments = segments
            .iter()
            .copied()
            .map(LinkedSegment::from_bytes)
            .collect();
        Ok((
            manifest,
            Some(Links {
                has_unlogged_data: flag == 1,
                live_bytes: u64::from_le_bytes(live_bytes),
                segments,
            }),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::NodeId;

    const SEGMENT: LinkedSegment = LinkedSegment {
        id: 0xab,
        bytes: 512,
        crc32c: 7,
    };

    #[test]
    fn only_canonical_names_are_segments() {
        assert_eq!(
            LinkedSegment::of_name("00000000000000ab-512-00000007.spill"),
            Some(SEGMENT)
        );
        for name in [
            "ab-512-7.spill",
            "c0000-00000001.spill",
            "00000000000000ab-+512-00000007.spill",
            "--.spill",
        ] {
            assert_eq!(LinkedSegment::of_name(name), None);
        }
    }

    #[test]
    fn damage_never_changes_the_list() {
        let manifest = Manifest {
            id: 1,
            node: NodeId([2; 16]),
            created_ms: 3,
            clock_ms: 4,
            files: vec![],
            sections: vec![],
            log_start: vec![],
        };
        let links = Links {
            has_unlogged_data: true,
            live_bytes: 9,
            segments: [SEGMENT].into(),
        };
        let file = manifest.to_bytes_with(Some(&links));
        let expected = (manifest, Some(links));
        assert_eq!(Manifest::read_with_links(&file).as_ref(), Ok(&expected));
        for at in 0..file.len() {
            let mut flipped = file.clone();
            flipped[at] ^= 1 << (at % 8);
            assert!(
                [&flipped, &file[..at]]
                    .into_iter()
                    .flat_map(Manifest::read_with_links)
                    .all(|read| read == expected),
                "{at}"
            );
        }
    }
}
