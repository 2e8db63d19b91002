//! Verifies a snapshot that has just been written, with work in proportion to each item.
//!
//! A [`Tally`] assembles a sliced record and digests it after the last slice. That would hold up
//! the event loop for as long as the record is large, and keep a second copy of it.

use super::{SLICE_OUT_OF_SEQUENCE, SnapshotItem, Tally};
use crate::key::Db;
use crate::storage::record::{Deadline, Record};
use crate::value::RecordDigest;
use crate::wal::LogError;

/// Checks each section's record count and digest.
#[derive(Default)]
pub struct Verifier {
    tally: Tally,
    sliced: Option<SlicedRecord>,
}

/// A record of which some slices have been digested.
struct SlicedRecord {
    db: Db,
    total: u64,
    /// Where the next slice starts.
    offset: u64,
    deadline: Option<Deadline>,
    digest: RecordDigest,
}

impl SlicedRecord {
    /// `None` unless the first slice has the whole key.
    fn begin(db: Db, total: u64, slice: &[u8]) -> Option<SlicedRecord> {
        let total_bytes = usize::try_from(total).ok()?;
        let bytes_left = total_bytes.checked_sub(slice.len())?;
        let (key, deadline, value) = Record::split_front(slice, total_bytes)?;
        let mut digest = RecordDigest::new(key, value.len() + bytes_left);
        digest.value(value);
        Some(SlicedRecord {
            db,
            total,
            offset: slice.len() as u64,
            deadline,
            digest,
        })
    }
}

impl Verifier {
    /// Adds the next item.
    ///
    /// # Errors
    /// As for [`Tally::add`].
    pub fn add(&mut self, item: &SnapshotItem<'_>) -> Result<(), LogError> {
        let out_of_sequence = || LogError::new(0, SLICE_OUT_OF_SEQUENCE);
        let SnapshotItem::Slice {
            db,
            total,
            offset,
            bytes,
        } = *item
        else {
            match item {
                SnapshotItem::SectionEnd { .. } if self.sliced.is_some() => {
                    return Err(out_of_sequence());
                }
                SnapshotItem::Void { .. } => self.sliced = None,
                _ => {}
            }
            return self.tally.add(item).map(drop);
        };
        if let Some(sliced) = &mut self.sliced {
            let is_next = (db, total, offset) == (sliced.db, sliced.total, sliced.offset);
            if !is_next || bytes.len() as u64 > total - offset {
                return Err(out_of_sequence());
            }
            sliced.digest.value(bytes);
            sliced.offset += bytes.len() as u64;
        } else if offset == 0 {
            self.sliced = SlicedRecord::begin(db, total, bytes);
        }
        if self.sliced.is_none() {
            // Its key is longer than a slice, or it is malformed.
            return self.tally.add(item).map(drop);
        }
        if let Some(mut whole) = self.sliced.take_if(|sliced| sliced.offset == sliced.total) {
            self.tally.count += 1;
            self.tally.digest ^= whole.digest.finish(whole.deadline);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::record::{self, Kind, Shape, Tag};

    const KEY: &[u8] = b"a rather long key";

    /// Verifies a section of one record, after `damage` has changed its bytes.
    fn verify(slice_bytes: usize, damage: impl FnOnce(&mut Vec<u8>)) -> Result<(), LogError> {
        let value = [7; 1000];
        let deadline = Some(Deadline(5));
        let mut bytes = vec![0; Shape::new(KEY.len(), value.len(), deadline).bytes()];
        record::write(&mut bytes, Tag::of(Kind::String), 0, deadline, KEY, &value);
        let digest = RecordDigest::of_record(Record::trusted(&bytes));
        let total = bytes.len() as u64;
        damage(&mut bytes);
        let mut verifier = Verifier::default();
        for (index, slice) in bytes.chunks(slice_bytes).enumerate() {
            verifier.add(&SnapshotItem::Slice {
                db: Db(1),
                total,
                offset: (index * slice_bytes) as u64,
                bytes: slice,
            })?;
            let has_whole_key = slice_bytes >= 100;
            assert!(!has_whole_key || verifier.tally.assembly.bytes.len() <= slice_bytes);
        }
        verifier.add(&SnapshotItem::SectionEnd {
            partition: 0,
            count: 1,
            digest,
        })
    }

    #[test]
    fn slices_are_verified_without_being_assembled() {
        for slice_bytes in [3, 25, 100, 333, 2000] {
            assert_eq!(verify(slice_bytes, |_| {}), Ok(()));
            // In the expiry time, the key and the value.
            for position in [15, 25, 900] {
                assert!(verify(slice_bytes, |bytes| bytes[position] ^= 1).is_err());
            }
            assert!(verify(slice_bytes, |bytes| bytes.truncate(600)).is_err());
            assert!(verify(slice_bytes, |bytes| bytes.push(0)).is_err());
        }
    }
}
