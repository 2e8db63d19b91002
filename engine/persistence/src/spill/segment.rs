//! A segment file and its entries.
//!
//! An entry is `C5 | ID u32 | length u32 | ciphertext | tag`, and zeros pad a write to the file's alignment. The cipher is AES-256-GCM,
//! with a random key per segment that exists only in memory. The nonce is the entry's offset and the header is the associated data, so
//! the tag also detects a damaged, misplaced or missing write.

use super::slots::Location;
use base::fault_injection::{SpillBug, spill_bug};
use netio::{Aligned, BlockingFile, FileId};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce, UnboundKey};
use shards::cold::SpillId;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

pub(super) const SUFFIX: &str = ".spill";
/// Distinguishes an entry from padding.
const MARK: u8 = 0xC5;
const HEADER_BYTES: usize = 9;

/// The size on disk of an entry with a value of `len` bytes.
pub(super) fn stored_bytes(len: u32) -> u32 {
    len + (HEADER_BYTES + MAX_TAG_LEN) as u32
}

/// A segment's accounting.
pub(super) struct Segment {
    pub(super) file: Arc<SegmentFile>,
    /// What it takes of the disk limit. Its last entry may extend it beyond the usual size.
    pub(super) file_bytes: u32,
    /// The offset of the next entry.
    pub(super) end: u32,
    pub(super) live_bytes: u32,
    /// Whether it has held an entry that was deleted.
    pub(super) has_deletions: bool,
    /// An erasure needs it to be compacted.
    pub(super) must_compact: bool,
    /// Aligned offsets between entries, about a block apart, and finally its end. Compaction reads from one to the next.
    pub(super) boundaries: Vec<u32>,
}

/// What reading a segment needs. A read in flight keeps it beyond the segment's deletion.
pub(super) struct SegmentFile {
    pub(super) id: FileId,
    pub(super) path: PathBuf,
    pub(super) align_bytes: u32,
    blocking: Arc<dyn BlockingFile>,
    key: LessSafeKey,
}

impl SegmentFile {
    pub(super) fn new(id: FileId, path: PathBuf, align_bytes: u32, blocking: Arc<dyn BlockingFile>, key: &[u8; 32]) -> SegmentFile {
        let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).expect("the key has the cipher's length"));
        SegmentFile { id, path, align_bytes, blocking, key }
    }

    /// Appends the entry for `offset` to `out`. No offset may be used twice.
    pub(super) fn encode(&self, id: SpillId, offset: u32, value: &[u8], out: &mut Vec<u8>) {
        let header = header_of(id, value.len() as u32);
        out.extend_from_slice(&header);
        let from = out.len();
        out.extend_from_slice(value);
        let tag = self.key.seal_in_place_separate_tag(nonce_of(offset), Aad::from(header), &mut out[from..]);
        out.extend_from_slice(tag.expect("an entry is far below the cipher's limit").as_ref());
    }

    /// The value of an entry. `bytes` were read from the offset `at`. The error is a message for the operator.
    pub(super) fn decode(&self, id: SpillId, location: Location, bytes: &[u8], at: u32) -> Result<Vec<u8>, String> {
        let from = (location.offset - at) as usize;
        let stored = bytes.get(from + HEADER_BYTES..from + stored_bytes(location.len) as usize);
        let mut value = stored.ok_or_else(|| self.damage(location.offset, "the file is truncated"))?.to_vec();
        let opened = self.key.open_in_place(nonce_of(location.offset), Aad::from(header_of(id, location.len)), &mut value);
        if opened.is_err() && !spill_bug(SpillBug::DamageIgnored) {
            return Err(self.damage(location.offset, "checksum mismatch"));
        }
        value.truncate(location.len as usize);
        Ok(value)
    }

    /// The aligned range of the file that holds an entry.
    pub(super) fn extent(&self, Location { offset, len, .. }: Location) -> Range<u32> {
        offset - offset % self.align_bytes..(offset + stored_bytes(len)).next_multiple_of(self.align_bytes)
    }

    /// Reads an entry on the calling thread.
    pub(super) fn read_blocking(&self, id: SpillId, location: Location) -> Result<Vec<u8>, String> {
        let extent = self.extent(location);
        let bytes = self.blocking.read(extent.start.into(), buffer_for(&extent)).map_err(|failure| failure.to_string())?;
        self.decode(id, location, &bytes, extent.start)
    }

    pub(super) fn damage(&self, offset: u32, why: &str) -> String {
        format!("{} is damaged at byte {offset}: {why}", self.path.display())
    }
}

/// A buffer to read `extent` into.
pub(super) fn buffer_for(extent: &Range<u32>) -> Aligned {
    let mut buffer = Aligned::with_capacity(extent.len());
    buffer.resize(extent.len());
    buffer
}

/// The position, ID and value length of the first entry at or after `from`. Nothing is verified. `None` if no header follows.
pub(super) fn next_header(bytes: &[u8], from: usize) -> Option<(usize, SpillId, u32)> {
    let at = from + bytes.get(from..)?.iter().position(|byte| *byte != 0)?;
    let &[_, a, b, c, d, e, f, g, h] = bytes[at..].first_chunk::<HEADER_BYTES>()?;
    Some((at, SpillId(u32::from_le_bytes([a, b, c, d])), u32::from_le_bytes([e, f, g, h])))
}

fn header_of(id: SpillId, len: u32) -> [u8; HEADER_BYTES] {
    let ([a, b, c, d], [e, f, g, h]) = (id.0.to_le_bytes(), len.to_le_bytes());
    [MARK, a, b, c, d, e, f, g, h]
}

fn nonce_of(offset: u32) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[..4].copy_from_slice(&offset.to_le_bytes());
    Nonce::assume_unique_for_key(nonce)
}
