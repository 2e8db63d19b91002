//! Learns which record sizes are not worth a look.
//!
//! In a full cache, nearly all records are stubs, and those are shorter than the plain records that
//! the hand is looking for. Reading one is a cache miss, while its size is known without that.

use crate::storage::heap::RECORD_BYTES_MAX;

/// Sizes are grouped in steps of this many bytes.
const STEP_BYTES: usize = 8;
/// One in this many records of a barren size is still read, in case the data has changed.
const READ_ONE_IN: u8 = 16;

pub(super) struct Sizes {
    /// The records of each size that have been read since one was a candidate. At the maximum, the
    /// size is *barren*.
    misses: [u8; RECORD_BYTES_MAX / STEP_BYTES + 1],
    skipped: u8,
}

impl Default for Sizes {
    fn default() -> Sizes {
        Sizes {
            misses: [0; _],
            skipped: 0,
        }
    }
}

impl Sizes {
    /// Whether to pass over a record with this capacity.
    #[inline]
    pub(super) fn skips(&mut self, capacity: usize) -> bool {
        if self.misses.get(capacity / STEP_BYTES) != Some(&u8::MAX) {
            return false;
        }
        self.skipped = (self.skipped + 1) % READ_ONE_IN;
        self.skipped != 0
    }

    #[inline]
    pub(super) fn count(&mut self, capacity: usize, is_candidate: bool) {
        if let Some(misses) = self.misses.get_mut(capacity / STEP_BYTES) {
            *misses = match is_candidate {
                true => 0,
                false => misses.saturating_add(1),
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_barren_size_is_sampled_until_it_has_a_candidate() {
        let mut sizes = Sizes::default();
        let reads = |sizes: &mut Sizes, bytes| (0..160).filter(|_| !sizes.skips(bytes)).count();
        for _ in 0..1000 {
            sizes.count(140, false);
            sizes.count(RECORD_BYTES_MAX * 2, false);
        }
        assert_eq!(reads(&mut sizes, 140), 10);
        assert_eq!(reads(&mut sizes, 400), 160);
        assert_eq!(reads(&mut sizes, RECORD_BYTES_MAX * 2), 160);
        sizes.count(140, true);
        assert_eq!(reads(&mut sizes, 140), 160);
    }
}
