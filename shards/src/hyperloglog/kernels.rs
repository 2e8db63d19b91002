//! The loops over all registers, in forms that the compiler vectorizes.

use super::{Histogram, PACKED_BYTES, REGISTER_BITS, REGISTERS};
use crate::simd::vectorized;

/// Raises each of `ranks` to the register at its index in `packed`.
pub(super) fn merge(ranks: &mut [u8; REGISTERS], packed: &[u8; PACKED_BYTES]) {
    const BLOCK_REGISTERS: usize = 2048;
    const BLOCK_BYTES: usize = BLOCK_REGISTERS * REGISTER_BITS / 8;
    vectorized(
        #[inline(always)]
        || {
            // Two loops are cheaper than one, which would have to deinterleave `ranks` too.
            let mut unpacked = [0; BLOCK_REGISTERS];
            let blocks = ranks.as_chunks_mut::<BLOCK_REGISTERS>().0;
            for (block, bytes) in blocks.iter_mut().zip(packed.as_chunks::<BLOCK_BYTES>().0) {
                let groups = unpacked.as_chunks_mut::<4>().0;
                for (group, &[a, b, c]) in groups.iter_mut().zip(bytes.as_chunks::<3>().0) {
                    *group = [
                        a & 0x3f,
                        (a >> 6 | b << 2) & 0x3f,
                        (b >> 4 | c << 4) & 0x3f,
                        c >> 2,
                    ];
                }
                for (rank, other) in block.iter_mut().zip(&unpacked) {
                    *rank = (*rank).max(*other);
                }
            }
        },
    );
}

/// Writes `ranks`, which must be below 64, in the dense encoding.
pub(super) fn pack(ranks: &[u8; REGISTERS], packed: &mut [u8; PACKED_BYTES]) {
    vectorized(
        #[inline(always)]
        || {
            let groups = packed.as_chunks_mut::<3>().0;
            for (group, &[a, b, c, d]) in groups.iter_mut().zip(ranks.as_chunks::<4>().0) {
                group[0] = a | b << 6;
                group[1] = b >> 2 | c << 4;
                group[2] = c >> 4 | d << 2;
            }
        },
    );
}

/// Counts the registers of each rank, which must be below 64.
///
/// Incrementing a counter per register cannot be vectorized, and stalls on equal neighbors. A pass
/// per rank is cheaper, because the ranks in a block of real data span about ten values.
pub(super) fn histogram(ranks: &[u8; REGISTERS]) -> Histogram {
    const BLOCK_REGISTERS: usize = 512;
    /// Few enough to be counted in a byte.
    const ROW_REGISTERS: usize = 128;
    vectorized(
        #[inline(always)]
        || {
            let mut histogram = [0; 64];
            let lowest = ranks.iter().fold(u8::MAX, |lowest, rank| lowest.min(*rank));
            for block in ranks.as_chunks::<BLOCK_REGISTERS>().0 {
                let highest = block.iter().fold(0, |highest, rank| highest.max(*rank));
                for rank in lowest..=highest {
                    let mut count = 0;
                    for row in block.as_chunks::<ROW_REGISTERS>().0 {
                        count += u32::from(count_equal(row, rank));
                    }
                    histogram[usize::from(rank)] += count;
                }
            }
            histogram
        },
    )
}

/// `row` must be shorter than 256 bytes.
#[inline(always)]
fn count_equal(row: &[u8], wanted: u8) -> u8 {
    row.iter().fold(0, |count, rank| {
        count.wrapping_add(u8::from(*rank == wanted))
    })
}
