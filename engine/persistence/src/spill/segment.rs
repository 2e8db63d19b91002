//! A segment file and its entries.
//!
//! An entry is `ciphertext | tag`, and zeros pad a write to the file's alignment. The cipher is
//! AES-256-GCM, with a random key per segment that only snapshots store. The nonce is the entry's
//! offset, so the tag also detects a damaged, misplaced or missing write.

use base::fault_injection::{Bug, is_injected};
use netio::{Aligned, BlockingFile, FileId, FileRequest};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce, UnboundKey};
use shards::cold::{Location, SpillId};
use shards::wal::LinkedSegment;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

const SUFFIX: &str = ".spill";
/// The length of a segment's key.
pub(super) const KEY_BYTES: usize = 32;
/// A full list of entries grows by this fraction, plus a few. Doubling would waste up to four bytes
/// per entry.
const ENTRIES_GROWTH_DIVISOR: usize = 8;
const ENTRIES_GROWTH_MIN: usize = 16;

/// The name of a segment in the spill folder.
pub(super) fn file_name(core: u16, number: u32) -> String {
    format!("c{core:04}-{number:08}{SUFFIX}")
}

/// Whether `name` has the form of [`file_name`].
pub(crate) fn is_file_name(name: &str) -> bool {
    let numbers = name
        .strip_prefix('c')
        .and_then(|name| name.strip_suffix(SUFFIX)?.split_once('-'));
    numbers
        .is_some_and(|(core, number)| core.parse::<u16>().is_ok() && number.parse::<u32>().is_ok())
}

/// The size on disk of an entry with a value of `len` bytes.
pub(super) fn stored_bytes(len: u32) -> u32 {
    len + MAX_TAG_LEN as u32
}

/// A segment's accounting.
pub(super) struct Segment {
    pub(super) file: Arc<SegmentFile>,
    /// What it takes of the disk limit. Its last entry may extend it beyond the usual size.
    pub(super) file_bytes: u32,
    /// The offset of the next entry.
    pub(super) end: u32,
    /// The size of its live entries.
    pub(super) live_bytes: u32,
    /// The size of all its entries, including deleted ones.
    pub(super) entry_bytes: u32,
    /// It may hold erased data or damage, so it must be compacted, and no snapshot may refer to it.
    pub(super) must_compact: bool,
    /// Why the first unreadable entry could not be read.
    pub(super) damage: Option<String>,
    /// The IDs that its entries have had. Some may have been released or reused.
    pub(super) entries: Vec<SpillId>,
    /// Its [`LinkedSegment::id`], which is the same in all snapshots.
    pub(super) id: u64,
    /// The checksum of its closed blocks.
    pub(super) crc32c: u32,
    /// It has been synced and read back.
    pub(super) is_durable: bool,
    /// The snapshot in progress has linked it.
    pub(super) is_linked: bool,
    /// The snapshot that is being loaded may add entries. It takes nothing of the disk limit yet.
    pub(super) is_loading: bool,
}

impl Segment {
    pub(super) fn new(file: Arc<SegmentFile>, id: u64, file_bytes: u32) -> Segment {
        Segment {
            file,
            file_bytes,
            end: 0,
            live_bytes: 0,
            entry_bytes: 0,
            must_compact: false,
            damage: None,
            entries: Vec::new(),
            id,
            crc32c: 0,
            is_durable: false,
            is_linked: false,
            is_loading: false,
        }
    }

    pub(super) fn has_deletions(&self) -> bool {
        self.live_bytes < self.entry_bytes
    }

    pub(super) fn as_linked(&self) -> LinkedSegment {
        LinkedSegment {
            id: self.id,
            bytes: self.end,
            crc32c: self.crc32c,
        }
    }

    /// Counts a live entry that takes `stored` bytes.
    pub(super) fn add(&mut self, id: SpillId, stored: u32) {
        if self.entries.len() == self.entries.capacity() {
            let growth = self.entries.len() / ENTRIES_GROWTH_DIVISOR + ENTRIES_GROWTH_MIN;
            self.entries.reserve_exact(growth);
        }
        self.entries.push(id);
        self.live_bytes += stored;
    }
}

/// What reading a segment needs. A read in flight keeps it beyond the segment's deletion.
pub(super) struct SegmentFile {
    pub(super) id: FileId,
    pub(super) path: PathBuf,
    pub(super) align_bytes: u32,
    blocking: Arc<dyn BlockingFile>,
    pub(super) key: [u8; KEY_BYTES],
    cipher: LessSafeKey,
}

impl SegmentFile {
    pub(super) fn new(
        id: FileId,
        path: PathBuf,
        align_bytes: u32,
        blocking: Arc<dyn BlockingFile>,
        key: &[u8; KEY_BYTES],
    ) -> SegmentFile {
        let cipher = LessSafeKey::new(
            UnboundKey::new(&AES_256_GCM, key).expect("the key has the cipher's length"),
        );
        SegmentFile {
            id,
            path,
            align_bytes,
            blocking,
            key: *key,
            cipher,
        }
    }

    /// Appends the entry for `offset` to `out`. No offset may be used twice.
    pub(super) fn encode(&self, offset: u32, value: &[u8], out: &mut Vec<u8>) {
        let from = out.len();
        out.extend_from_slice(value);
        let tag = self.cipher.seal_in_place_separate_tag(
            nonce_of(offset),
            Aad::empty(),
            &mut out[from..],
        );
        let tag = tag.expect("an entry is far below the cipher's limit");
        out.extend_from_slice(tag.as_ref());
    }

    /// The value of an entry. `bytes` were read from the offset `at`. The error is a message for
    /// the operator.
    pub(super) fn decode(
        &self,
        location: Location,
        bytes: &[u8],
        at: u32,
    ) -> Result<Vec<u8>, String> {
        let from = (location.offset - at) as usize;
        let end = from + stored_bytes(location.len) as usize;
        let Some(stored) = bytes.get(from..end) else {
            return Err(self.damage(location.offset, "the file is truncated"));
        };
        let mut value = stored.to_vec();
        let opened = self
            .cipher
            .open_in_place(nonce_of(location.offset), Aad::empty(), &mut value);
        if opened.is_err() && !is_injected(Bug::DamageIgnored) {
            return Err(self.damage(location.offset, "checksum mismatch"));
        }
        value.truncate(location.len as usize);
        Ok(value)
    }

    /// The aligned range of the file that holds an entry.
    pub(super) fn extent(&self, location: Location) -> Range<u32> {
        let start = location.offset - location.offset % self.align_bytes;
        let end = location.offset + stored_bytes(location.len);
        start..end.next_multiple_of(self.align_bytes)
    }

    /// An asynchronous read of an aligned range.
    pub(super) fn read_request(&self, extent: &Range<u32>) -> FileRequest {
        FileRequest::Read {
            file: self.id,
            at: extent.start.into(),
            buffer: buffer_for(extent),
        }
    }

    /// Reads an entry on the calling thread.
    pub(super) fn read_blocking(&self, location: Location) -> Result<Vec<u8>, String> {
        let extent = self.extent(location);
        let bytes = self
            .blocking
            .read(extent.start.into(), buffer_for(&extent))
            .map_err(|failure| failure.to_string())?;
        self.decode(location, &bytes, extent.start)
    }

    fn damage(&self, offset: u32, why: &str) -> String {
        format!("{} is damaged at byte {offset}: {why}", self.path.display())
    }
}

/// A buffer to read `extent` into.
fn buffer_for(extent: &Range<u32>) -> Aligned {
    let mut buffer = Aligned::with_capacity(extent.len());
    buffer.resize(extent.len());
    buffer
}

fn nonce_of(offset: u32) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[..4].copy_from_slice(&offset.to_le_bytes());
    Nonce::assume_unique_for_key(nonce)
}
