//! Decides which reads of cold values bring them back to their plain form.

/// How many reads are remembered. A value that is read again within about this many is promoted.
const LEN: usize = 4096;

/// A direct-mapped cache of the values that clients have read.
pub(super) struct RecentReads {
    values: Box<[Option<u32>]>,
    count: u64,
    /// One in this many other reads also promotes its value, so that memory follows a slowly
    /// changing working set.
    promotes_one_in: u64,
}

impl RecentReads {
    pub(super) fn new(promotes_one_in: u64) -> RecentReads {
        RecentReads {
            values: vec![None; LEN].into(),
            count: 0,
            promotes_one_in,
        }
    }

    /// Counts a read of the value with this number, and returns whether it deserves promotion. A
    /// scan reads each value once, and must not displace the working set.
    pub(super) fn count(&mut self, value: u32) -> bool {
        self.count += 1;
        let index = value.wrapping_mul(0x9E37_79B9) >> (u32::BITS - LEN.ilog2());
        let previous = self.values[index as usize].replace(value);
        previous == Some(value) || self.count.is_multiple_of(self.promotes_one_in)
    }
}
