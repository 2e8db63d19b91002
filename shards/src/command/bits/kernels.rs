//! The loops over whole bitmaps, in forms that the compiler vectorizes.

use crate::simd::vectorized;

/// The number of set bits.
pub(super) fn popcount(bytes: &[u8]) -> u64 {
    /// The words of one row.
    const LANES: usize = 16;
    const ROWS: usize = 7;
    vectorized(
        #[inline(always)]
        || {
            let (words, last_bytes) = bytes.as_chunks::<8>();
            let (rows, _) = words.as_chunks::<LANES>();
            let (blocks, _) = rows.as_chunks::<ROWS>();
            let mut counts = [0; LANES];
            for block in blocks {
                for lane in 0..LANES {
                    // Counting costs more than adding bitwise, so seven words become three first.
                    let word = |row: usize| u64::from_ne_bytes(block[row][lane]);
                    let (ones_a, twos_a) = add_bitwise(word(0), word(1), word(2));
                    let (ones_b, twos_b) = add_bitwise(word(3), word(4), word(5));
                    let (ones, twos_c) = add_bitwise(ones_a, ones_b, word(6));
                    let (twos, fours) = add_bitwise(twos_a, twos_b, twos_c);
                    counts[lane] += set_bits(ones) + 2 * set_bits(twos) + 4 * set_bits(fours);
                }
            }
            let mut count = counts.iter().sum();
            for word in &words[blocks.len() * ROWS * LANES..] {
                count += set_bits(u64::from_ne_bytes(*word));
            }
            for byte in last_bytes {
                count += set_bits(u64::from(*byte));
            }
            count
        },
    )
}

/// A full adder in each bit position. Returns the sums and the carries.
#[inline(always)]
fn add_bitwise(a: u64, b: u64, c: u64) -> (u64, u64) {
    let partial = a ^ b;
    (partial ^ c, a & b | partial & c)
}

#[inline(always)]
fn set_bits(word: u64) -> u64 {
    u64::from(word.count_ones())
}

/// The index of the first byte that is not `byte`.
pub(super) fn first_other_byte(bytes: &[u8], byte: u8) -> Option<usize> {
    vectorized(
        #[inline(always)]
        || {
            // A loop with an early exit is not vectorized, so it tests whole blocks.
            let mut skipped = equal_blocks_len::<256>(bytes, byte);
            skipped += equal_blocks_len::<16>(&bytes[skipped..], byte);
            let position = bytes[skipped..].iter().position(|found| *found != byte)?;
            Some(skipped + position)
        },
    )
}

/// The total length of the leading blocks that contain only `byte`.
#[inline(always)]
fn equal_blocks_len<const BLOCK_BYTES: usize>(bytes: &[u8], byte: u8) -> usize {
    let expected = u64::from_ne_bytes([byte; 8]);
    let mut len = 0;
    for block in bytes.as_chunks::<BLOCK_BYTES>().0 {
        let mut differences = 0;
        for word in block.as_chunks::<8>().0 {
            differences |= u64::from_ne_bytes(*word) ^ expected;
        }
        if differences != 0 {
            break;
        }
        len += BLOCK_BYTES;
    }
    len
}

/// Applies `operator` bytewise, padding the shorter operand with zeros. Generic so that each
/// operator's loop is vectorized.
pub(super) fn combine(target: &mut Vec<u8>, source: &[u8], operator: impl Fn(u8, u8) -> u8) {
    target.resize(target.len().max(source.len()), 0);
    let (common, beyond) = target.split_at_mut(source.len());
    vectorized(
        #[inline(always)]
        || {
            for (byte, other) in common.iter_mut().zip(source) {
                *byte = operator(*byte, *other);
            }
            for byte in beyond {
                *byte = operator(*byte, 0);
            }
        },
    );
}

/// Adds to `target` the bits common to `left` and `right`, up to the end of the shortest.
pub(super) fn add_common(target: &mut [u8], left: &[u8], right: &[u8]) {
    vectorized(
        #[inline(always)]
        || {
            for (byte, (left, right)) in target.iter_mut().zip(left.iter().zip(right)) {
                *byte |= left & right;
            }
        },
    );
}
