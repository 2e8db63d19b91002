//! Frames, the unit of one write: a 64-byte header, the payload, and zero padding up to the file's
//! alignment.
//!
//! The checksum is seeded per file and covers the rest of the header, including the frame's offset,
//! and the payload. This detects misdirected writes.

use super::{FRAME_HEADER_BYTES, LogError, Lsn};
use rkyv::Portable;
use rkyv::bytecheck::CheckBytes;
use rkyv::rancor;
use rkyv::rend::unaligned::{u32_ule, u64_ule};

const MAGIC: [u8; 4] = *b"CWFR";

/// The on-disk layout of a frame header.
#[derive(Portable, CheckBytes)]
#[bytecheck(crate = rkyv::bytecheck)]
#[repr(C)]
struct Stored {
    magic: [u8; 4],
    crc: u32_ule,
    stored_bytes: u32_ule,
    raw_bytes: u32_ule,
    at: u64_ule,
    first_lsn: u64_ule,
    synced_lsn: u64_ule,
    clock_ms: u64_ule,
    entry_count: u32_ule,
    flags: u32_ule,
    key_number: u32_ule,
    reserved: u32_ule,
}

/// The offset at which the checksummed bytes start.
const COVERED_AT: usize = 8;
const _: () = assert!(size_of::<Stored>() == FRAME_HEADER_BYTES && align_of::<Stored>() == 1);

/// The type of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameKind {
    /// WAL entries.
    Entries,
    /// No entries; records that earlier entries are durable.
    Mark,
    /// No entries; the WAL was closed cleanly.
    End,
    /// A placeholder for unreadable entries dropped by `repair`. It accounts for their LSNs.
    Skipped,
    /// A block of a snapshot, snapshot manifest or generation manifest.
    Block,
}

/// A frame's type, compression and encryption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameFlags(u32);

impl FrameFlags {
    /// See [`FrameKind::Entries`].
    pub const ENTRIES: FrameFlags = FrameFlags(1);
    /// See [`FrameKind::Mark`].
    pub const MARK: FrameFlags = FrameFlags(2);
    /// See [`FrameKind::End`].
    pub const END: FrameFlags = FrameFlags(3);
    /// See [`FrameKind::Skipped`].
    pub const SKIPPED: FrameFlags = FrameFlags(4);
    /// See [`FrameKind::Block`].
    pub const BLOCK: FrameFlags = FrameFlags(5);

    /// The payload is an LZ4 block.
    pub const LZ4: FrameFlags = FrameFlags(0x10);
    /// The payload is a Zstandard frame.
    pub const ZSTD: FrameFlags = FrameFlags(0x20);
    /// The payload, compressed or not, is encrypted with AES-256-GCM and followed by its
    /// authentication tag.
    pub const ENCRYPTED: FrameFlags = FrameFlags(0x40);

    /// After a crash, these entries count only up to the last complete [`super::Body::Cut`],
    /// unless a later frame of entries lacks this flag or the WAL was closed.
    pub const ORDERED: FrameFlags = FrameFlags(0x80);
    /// Never written. Set when reading a frame that uses a field unknown to this version.
    const NEWER: FrameFlags = FrameFlags(1 << 31);

    const KIND: u32 = 0xF;
    const ENCODING: u32 = FrameFlags::LZ4.0 | FrameFlags::ZSTD.0 | FrameFlags::ENCRYPTED.0;
    const KNOWN: u32 = FrameFlags::KIND | FrameFlags::ENCODING | FrameFlags::ORDERED.0;

    /// The frame's type, or `None` if this version does not know it.
    pub fn kind(self) -> Option<FrameKind> {
        Some(match self.0 & FrameFlags::KIND {
            1 => FrameKind::Entries,
            2 => FrameKind::Mark,
            3 => FrameKind::End,
            4 => FrameKind::Skipped,
            5 => FrameKind::Block,
            _ => return None,
        })
    }

    /// Whether the payload is neither compressed nor encrypted.
    pub fn is_plain(self) -> bool {
        self.0 & !(FrameFlags::KIND | FrameFlags::ORDERED.0) == 0
    }

    /// The union of both sets of flags.
    #[must_use]
    pub fn with(self, others: FrameFlags) -> FrameFlags {
        FrameFlags(self.0 | others.0)
    }

    /// Whether all flags in `others` are set.
    pub fn have(self, others: FrameFlags) -> bool {
        self.0 & others.0 == others.0
    }

    /// Whether this version can decode such a payload.
    fn are_known(self) -> bool {
        self.0 & !FrameFlags::KNOWN == 0 && !self.have(FrameFlags::LZ4.with(FrameFlags::ZSTD))
    }
}

/// The header fields that the writer supplies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameSpec {
    /// Offset in the file.
    pub at: u64,
    /// LSN of the first entry, or the next LSN if there is none. For a block, the block number.
    pub first_lsn: Lsn,
    /// Highest LSN that was durable when the frame was written.
    pub synced_lsn: Lsn,
    /// Base for the entries' relative clocks.
    pub clock_ms: u64,
    /// Number of entries.
    pub entry_count: u32,
    /// Length of the payload before compression.
    pub raw_bytes: u32,
    /// Frame type and payload encoding.
    pub flags: FrameFlags,
    /// Encryption key number, or 0 if unencrypted.
    pub key_number: u32,
}

/// A decoded frame header with a valid checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameHeader {
    pub at: u64,
    pub first_lsn: Lsn,
    pub synced_lsn: Lsn,
    pub clock_ms: u64,
    pub entry_count: u32,
    /// Length of the payload after compression and encryption.
    pub stored_bytes: u32,
    pub raw_bytes: u32,
    pub flags: FrameFlags,
    pub key_number: u32,
}

/// The number of header bytes that the checksum covers and that encryption authenticates.
pub const FRAME_VOUCHED_BYTES: usize = FRAME_HEADER_BYTES - COVERED_AT;

impl FrameSpec {
    /// The header fields after the checksum, for a frame with this stored payload length. They are
    /// the associated data of an encrypted payload, which therefore fails to decrypt under any
    /// other header.
    pub fn vouched(&self, stored_bytes: u32) -> [u8; FRAME_VOUCHED_BYTES] {
        let mut vouched = [0; FRAME_VOUCHED_BYTES];
        vouched[..4].copy_from_slice(&stored_bytes.to_le_bytes());
        vouched[4..8].copy_from_slice(&self.raw_bytes.to_le_bytes());
        vouched[8..16].copy_from_slice(&self.at.to_le_bytes());
        vouched[16..24].copy_from_slice(&self.first_lsn.0.to_le_bytes());
        vouched[24..32].copy_from_slice(&self.synced_lsn.0.to_le_bytes());
        vouched[32..40].copy_from_slice(&self.clock_ms.to_le_bytes());
        vouched[40..44].copy_from_slice(&self.entry_count.to_le_bytes());
        vouched[44..48].copy_from_slice(&self.flags.0.to_le_bytes());
        vouched[48..52].copy_from_slice(&self.key_number.to_le_bytes());
        vouched
    }
}

/// The 64 header bytes of a frame whose stored payload is `stored`. The caller writes the header,
/// the payload and the padding. `seed` is the file's checksum seed; see
/// [`super::SegmentHeader::read`].
///
/// # Panics
/// If the payload is 4 GiB or longer.
pub fn frame_header(spec: &FrameSpec, stored: &[u8], seed: u32) -> [u8; FRAME_HEADER_BYTES] {
    let stored_bytes = u32::try_from(stored.len()).expect("a frame is shorter than 4 GiB");
    let mut header = [0; FRAME_HEADER_BYTES];
    header[..4].copy_from_slice(&MAGIC);
    header[COVERED_AT..].copy_from_slice(&spec.vouched(stored_bytes));
    let crc = crc32c::crc32c_append(crc32c::crc32c_append(seed, &header[COVERED_AT..]), stored);
    header[4..COVERED_AT].copy_from_slice(&crc.to_le_bytes());
    header
}

/// A frame's size in the file, including padding.
pub fn frame_bytes(stored_bytes: usize, align_bytes: u32) -> usize {
    (FRAME_HEADER_BYTES + stored_bytes).next_multiple_of(align_bytes as usize)
}

/// The result of trying to parse a frame at an offset.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Parsed<'a> {
    /// A frame with a valid checksum, and its stored payload.
    Frame(FrameHeader, &'a [u8]),
    /// Possibly an incomplete frame; this many bytes are needed, including the header.
    Incomplete(usize),
    /// Not a frame.
    Invalid,
}

/// Parses a frame at the start of `bytes`.
pub(crate) fn parse_frame(bytes: &[u8], seed: u32) -> Parsed<'_> {
    let Some((header, rest)) = bytes.split_at_checked(FRAME_HEADER_BYTES) else {
        let is_magic_prefix = bytes.iter().zip(MAGIC).all(|(byte, magic)| *byte == magic);
        return if is_magic_prefix {
            Parsed::Incomplete(FRAME_HEADER_BYTES)
        } else {
            Parsed::Invalid
        };
    };
    if header[..4] != MAGIC {
        return Parsed::Invalid;
    }
    let Ok(stored) = rkyv::access::<Stored, rancor::Failure>(header) else {
        return Parsed::Invalid;
    };
    let stored_bytes = stored.stored_bytes.to_native();
    let Some(payload) = rest.get(..stored_bytes as usize) else {
        return Parsed::Incomplete(FRAME_HEADER_BYTES + stored_bytes as usize);
    };
    if crc32c::crc32c_append(crc32c::crc32c_append(seed, &header[COVERED_AT..]), payload)
        != stored.crc.to_native()
    {
        return Parsed::Invalid;
    }
    let flags = FrameFlags(stored.flags.to_native());
    let header = FrameHeader {
        at: stored.at.to_native(),
        first_lsn: Lsn(stored.first_lsn.to_native()),
        synced_lsn: Lsn(stored.synced_lsn.to_native()),
        clock_ms: stored.clock_ms.to_native(),
        entry_count: stored.entry_count.to_native(),
        stored_bytes,
        raw_bytes: stored.raw_bytes.to_native(),
        flags: if stored.reserved.to_native() == 0 {
            flags
        } else {
            flags.with(FrameFlags::NEWER)
        },
        key_number: stored.key_number.to_native(),
    };
    Parsed::Frame(header, payload)
}

impl FrameHeader {
    /// The frame's type.
    ///
    /// # Errors
    /// If this version cannot read the frame. That is not corruption and must not be treated as
    /// such.
    pub fn kind(&self) -> Result<FrameKind, LogError> {
        let lengths_match = !self.flags.is_plain() || self.raw_bytes == self.stored_bytes;
        let key_matches = self.flags.have(FrameFlags::ENCRYPTED) == (self.key_number != 0);
        match self.flags.kind() {
            Some(kind) if self.flags.are_known() && lengths_match && key_matches => Ok(kind),
            _ => Err(LogError {
                place: self.at,
                why: "frame written by a newer version".into(),
            }),
        }
    }

    /// See [`FrameSpec::vouched`].
    pub fn vouched(&self) -> [u8; FRAME_VOUCHED_BYTES] {
        let FrameHeader {
            at,
            first_lsn,
            synced_lsn,
            clock_ms,
            entry_count,
            stored_bytes,
            raw_bytes,
            flags,
            key_number,
        } = *self;
        FrameSpec {
            at,
            first_lsn,
            synced_lsn,
            clock_ms,
            entry_count,
            raw_bytes,
            flags,
            key_number,
        }
        .vouched(stored_bytes)
    }
}

/// The frame at the start of `bytes`, which are at offset `at` in a file with this seed. `None`
/// unless it is complete and was written for that offset. For inspecting data after the point where
/// [`super::Scan`] stopped.
pub fn frame_at(bytes: &[u8], at: u64, seed: u32) -> Option<(FrameHeader, &[u8])> {
    match parse_frame(bytes, seed) {
        Parsed::Frame(header, payload) if header.at == at => Some((header, payload)),
        _ => None,
    }
}

/// Reads block `number` of a snapshot or generation manifest, which is neither compressed nor
/// encrypted. `bytes` start at file offset `at`. Returns its header and payload; the next block is
/// [`frame_bytes`] further on.
///
/// # Errors
/// If the block is truncated, corrupt or misplaced.
pub fn read_block(
    bytes: &[u8],
    at: u64,
    number: u64,
    seed: u32,
) -> Result<(FrameHeader, &[u8]), LogError> {
    let refused = |why: &'static str| {
        Err(LogError {
            place: at,
            why: why.into(),
        })
    };
    match parse_frame(bytes, seed) {
        Parsed::Frame(header, payload) => match header.kind()? {
            _ if !header.flags.is_plain() => refused("unexpected compressed or encrypted block"),
            FrameKind::Block if header.at == at && header.first_lsn.0 == number => {
                Ok((header, payload))
            }
            FrameKind::Block => refused("misplaced block"),
            _ => refused("invalid block header"),
        },
        Parsed::Incomplete(_) => refused("truncated block"),
        Parsed::Invalid => refused("block checksum mismatch"),
    }
}

/// Appends a padded block to `out`, which holds the file so far.
pub(crate) fn append_block(
    out: &mut Vec<u8>,
    payload: &[u8],
    number: u64,
    clock_ms: u64,
    align_bytes: u32,
    seed: u32,
) {
    let spec = FrameSpec {
        at: out.len() as u64,
        first_lsn: Lsn(number),
        synced_lsn: Lsn(0),
        clock_ms,
        entry_count: 0,
        raw_bytes: payload.len() as u32,
        flags: FrameFlags::BLOCK,
        key_number: 0,
    };
    out.extend_from_slice(&frame_header(&spec, payload, seed));
    out.extend_from_slice(payload);
    out.resize(out.len().next_multiple_of(align_bytes as usize), 0);
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn spec() -> FrameSpec {
        FrameSpec {
            at: 0x1000,
            first_lsn: Lsn(0x11),
            synced_lsn: Lsn(0x10),
            clock_ms: 0x0102_0304_0506,
            entry_count: 2,
            raw_bytes: 3,
            flags: FrameFlags::ENTRIES,
            key_number: 0,
        }
    }

    fn encoded(payload: &[u8], seed: u32) -> Vec<u8> {
        let spec = FrameSpec {
            raw_bytes: payload.len() as u32,
            ..spec()
        };
        [&frame_header(&spec, payload, seed)[..], payload].concat()
    }

    #[test]
    fn layout_is_stable() {
        let header = frame_header(&spec(), b"abc", 7);
        assert_eq!(header[..4], *b"CWFR");
        assert_eq!(
            header[4..8],
            crc32c::crc32c_append(crc32c::crc32c_append(7, &header[8..]), b"abc").to_le_bytes()
        );
        assert_eq!(header[8..16], [3, 0, 0, 0, 3, 0, 0, 0]);
        assert_eq!(
            header[16..32],
            [0, 0x10, 0, 0, 0, 0, 0, 0, 0x11, 0, 0, 0, 0, 0, 0, 0]
        );
        assert_eq!(
            header[32..48],
            [0x10, 0, 0, 0, 0, 0, 0, 0, 6, 5, 4, 3, 2, 1, 0, 0]
        );
        assert_eq!(
            header[48..],
            [2, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]
        );
        assert_eq!(
            (
                frame_bytes(0, 512),
                frame_bytes(448, 512),
                frame_bytes(449, 512),
                frame_bytes(1, 4096)
            ),
            (512, 512, 1024, 4096)
        );
    }

    #[test]
    fn newer_frames_are_not_corruption() {
        for (flags, raw_bytes, key_number) in [
            (0, 0, 0),
            (9, 0, 0),
            (0x31, 0, 0),
            (0x101, 0, 0),
            (0x41, 0, 0),
            (1, 0, 5),
            (1, 9, 0),
        ] {
            let bytes = frame_header(
                &FrameSpec {
                    flags: FrameFlags(flags),
                    raw_bytes,
                    key_number,
                    ..spec()
                },
                b"",
                7,
            );
            let Parsed::Frame(header, _) = parse_frame(&bytes, 7) else {
                panic!("the checksum is valid")
            };
            assert_eq!(header.kind().unwrap_err().place, 0x1000);
        }
        let mut bytes = encoded(b"x", 7);
        bytes[62] = 1;
        let crc = crc32c::crc32c_append(7, &bytes[8..]);
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        let Parsed::Frame(header, _) = parse_frame(&bytes, 7) else {
            panic!("the checksum is valid")
        };
        assert_eq!(header.kind().unwrap_err().place, 0x1000);
        let bytes = encoded(b"x", 7);
        let Parsed::Frame(header, _) = parse_frame(&bytes, 7) else {
            panic!("the checksum is valid")
        };
        assert_eq!(header.kind(), Ok(FrameKind::Entries));
        for (flags, key_number) in [(0x11, 0), (0x21, 0), (0x41, 5), (0x51, 5), (0x61, 5)] {
            let bytes = frame_header(
                &FrameSpec {
                    flags: FrameFlags(flags),
                    key_number,
                    ..spec()
                },
                b"x",
                7,
            );
            let Parsed::Frame(header, _) = parse_frame(&[&bytes[..], b"x"].concat(), 7) else {
                panic!("the checksum is valid")
            };
            assert_eq!(
                (header.kind(), header.flags.is_plain()),
                (Ok(FrameKind::Entries), false)
            );
            assert_eq!(header.vouched(), bytes[8..]);
        }
    }

    proptest! {
        #[test]
        fn corrupt_truncated_or_foreign_frames_are_rejected(
            payload in prop::collection::vec(any::<u8>(), 0..300),
            seed: u32,
            at in 0usize..1 << 16,
            bit in 0u32..8,
            other in 1u32..u32::MAX
        ) {
            let bytes = encoded(&payload, seed);
            let Parsed::Frame(header, stored) = parse_frame(&bytes, seed) else {
                panic!("just written")
            };
            prop_assert_eq!(stored, &payload[..]);
            prop_assert_eq!(
                (header.first_lsn, header.synced_lsn, header.at),
                (Lsn(0x11), Lsn(0x10), 0x1000)
            );
            prop_assert_eq!(parse_frame(&bytes, seed ^ other), Parsed::Invalid);
            let at = at % bytes.len();
            prop_assert!(!matches!(
                parse_frame(&bytes[..at], seed),
                Parsed::Frame(..)
            ));
            let mut flipped = bytes.clone();
            flipped[at] ^= 1 << bit;
            prop_assert!(!matches!(parse_frame(&flipped, seed), Parsed::Frame(..)));
        }

        #[test]
        fn blocks_are_valid_only_at_their_position(
            payloads in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..700), 1..5),
            seed: u32
        ) {
            let mut file = vec![0; 4096];
            for (number, payload) in payloads.iter().enumerate() {
                append_block(&mut file, payload, number as u64, 5, 512, seed);
            }
            let mut at = 4096;
            for (number, payload) in payloads.iter().enumerate() {
                let (header, read) =
                    read_block(&file[at..], at as u64, number as u64, seed).unwrap();
                prop_assert_eq!(read, &payload[..]);
                prop_assert!(read_block(&file[at..], at as u64, number as u64 + 1, seed).is_err());
                prop_assert!(
                    read_block(&file[at..], at as u64 + 512, number as u64, seed).is_err()
                );
                at += frame_bytes(header.stored_bytes as usize, 512);
            }
            prop_assert_eq!(at, file.len());
        }
    }
}
