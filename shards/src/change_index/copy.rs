//! The initial copy: a scan of the keys that existed before a link or sink, and so have no change.

use super::{KEY_BYTES_MAX, Keys, Partition};
use crate::key::Key;

/// What visiting a hash bucket costs besides its keys, in bytes of a page.
pub(super) const BUCKET_COST: usize = 16;
/// How much of a key an error shows.
const SHOWN_KEY_BYTES: usize = 64;

/// How far a copy has come: [`CopyCursor::START`], [`CopyCursor::DONE`], or a *scan tag* in the
/// high half and the cursor of a table scan in the low half.
///
/// Tables are ordered by a hash whose seed differs in every process, so a cursor is valid only
/// where it was made. The tag identifies that seed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct CopyCursor(pub(super) u64);

impl CopyCursor {
    pub(super) const START: CopyCursor = CopyCursor(0);
    pub(super) const DONE: CopyCursor = CopyCursor(u64::MAX);

    fn new(scan_tag: u64, bucket: u32) -> CopyCursor {
        CopyCursor(scan_tag << 32 | u64::from(bucket))
    }

    fn scan_tag(self) -> u64 {
        self.0 >> 32
    }

    fn bucket(self) -> u32 {
        self.0 as u32
    }

    pub(super) fn is_done(self) -> bool {
        self == CopyCursor::DONE
    }

    /// Whether it is known to have passed every key that `other` has.
    pub(super) fn has_reached(self, other: CopyCursor) -> bool {
        let is_same_scan = self.scan_tag() == other.scan_tag();
        other == CopyCursor::START
            || self.is_done()
            || (is_same_scan && self.bucket() >= other.bucket())
    }
}

/// Fails for a key whose writes get no changes. A consumer could never learn of its deletion, so
/// the copy stops there. No such key can be created later.
pub(super) fn check_length(keys: &impl Keys, key: &Key<'_>) -> Result<(), String> {
    if key.bytes.len() <= KEY_BYTES_MAX || keys.raw_record(key).is_none() {
        return Ok(());
    }
    Err(format!(
        "a key above 16 KiB cannot be copied; delete the one of {} bytes that starts with '{}'",
        key.bytes.len(),
        key.bytes[..SHOWN_KEY_BYTES].escape_ascii()
    ))
}

impl Partition<'_> {
    /// Advances a copy by one hash bucket, and returns the keys that the definition covers.
    pub(super) fn copy_next(&self, keys: &impl Keys, cursor: &mut CopyCursor) -> Vec<Box<[u8]>> {
        let mut covered = Vec::new();
        let next_bucket = keys.scan_bucket(cursor.bucket(), &mut |key| {
            if self.definition.covers(key) {
                covered.push(key.into());
            }
        });
        *cursor = match next_bucket {
            Some(bucket) => CopyCursor::new(self.scan_tag(), bucket),
            None => CopyCursor::DONE,
        };
        covered
    }

    /// Where this process continues a copy. It restarts one that another process began.
    pub(super) fn resume_copy(&self, cursor: CopyCursor) -> CopyCursor {
        if cursor.is_done() || cursor.scan_tag() == self.scan_tag() {
            cursor
        } else {
            CopyCursor::START
        }
    }

    /// Thirty bits that depend on the hash seed. The bit above them is set, so that no cursor
    /// equals `START`, and the highest is clear, so that none equals `DONE`.
    fn scan_tag(&self) -> u64 {
        const SEED_BITS: u32 = 30;
        let seed_digest = seahash::hash(&self.key(b"scan").hash.to_le_bytes());
        seed_digest >> (u64::BITS - SEED_BITS) | 1 << SEED_BITS
    }
}
