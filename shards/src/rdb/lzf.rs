//! LZF string compression: literal runs and back-references.
//!
//! A control byte `n` below 32 is followed by `n + 1` literals. Any other starts a back-reference.
//! Its top three bits are the length minus two; if they are 7, the next byte is added. Its low five
//! bits and the following byte are the distance minus one.

/// The longest run of literals.
const LITERALS_MAX: usize = 32;
/// The shortest back-reference that saves space.
const LENGTH_MIN: usize = 3;
/// The longest reference.
const LENGTH_MAX: usize = 2 + 7 + 255;
/// The maximum distance of a back-reference.
const DISTANCE_MAX: usize = 1 << 13;
/// Compression must save at least this much, as in Redis.
const SAVED_BYTES_MIN: usize = 4;
/// The index width of the hash table, which maps three-byte sequences to their last position.
const TABLE_BITS: u32 = 13;

/// The most that an output buffer starts with.
const PRESIZED_BYTES_MAX: usize = 64 * 1024;

/// Compresses `value`. `None` if that would save fewer than four bytes.
pub(super) fn compress(value: &[u8]) -> Option<Vec<u8>> {
    let compressed_bytes_max = value.len().checked_sub(SAVED_BYTES_MIN)?;
    // Positions plus one; zero is an empty slot. Clearing the whole table would be most of the
    // work for a short value.
    let slots = (4 * value.len()).next_power_of_two().min(1 << TABLE_BITS);
    let mut table = vec![0u32; slots];
    let hash = |bytes| hash(bytes) & (slots - 1);
    let mut compressed = Vec::with_capacity(value.len().min(PRESIZED_BYTES_MAX));
    let mut at = 0;
    let mut literals_from = 0;
    while let Some(next) = value.get(at..at + LENGTH_MIN) {
        let slot = &mut table[hash([next[0], next[1], next[2]])];
        let seen = (*slot as usize).checked_sub(1);
        *slot = at as u32 + 1;
        let Some(seen) =
            seen.filter(|seen| at - seen <= DISTANCE_MAX && value[*seen..][..LENGTH_MIN] == *next)
        else {
            at += 1;
            continue;
        };
        let longest = LENGTH_MAX.min(value.len() - at);
        let length = common_prefix_len(&value[seen..][..longest], &value[at..][..longest]);
        write_literals(&value[literals_from..at], &mut compressed);
        write_reference(at - seen, length, &mut compressed);
        if compressed.len() > compressed_bytes_max {
            return None;
        }
        // Index only the last two positions of the match. That is cheap, and enough to find what
        // follows a repetition.
        at += length;
        literals_from = at;
        for inside in at - 2..at {
            if let Some(bytes) = value.get(inside..inside + LENGTH_MIN) {
                table[hash([bytes[0], bytes[1], bytes[2]])] = inside as u32 + 1;
            }
        }
    }
    write_literals(&value[literals_from..], &mut compressed);
    (compressed.len() <= compressed_bytes_max).then_some(compressed)
}

/// Decompresses data whose result must be exactly `value_bytes` long. That length is not trusted
/// with a large allocation.
pub(super) fn decompress(compressed: &[u8], value_bytes: usize) -> Option<Vec<u8>> {
    let mut value = Vec::with_capacity(value_bytes.min(PRESIZED_BYTES_MAX));
    let mut rest = compressed;
    while let [control, after @ ..] = rest {
        let control = usize::from(*control);
        if control < LITERALS_MAX {
            let literals = after.get(..control + 1)?;
            value.extend_from_slice(literals);
            rest = &after[control + 1..];
        } else {
            let (length, after) = match (control >> 5, after) {
                (7, [more, after @ ..]) => (7 + usize::from(*more), after),
                (length, after) => (length, after),
            };
            let [low, after @ ..] = after else {
                return None;
            };
            let distance = ((control & 0x1F) << 8 | usize::from(*low)) + 1;
            let from = value.len().checked_sub(distance)?;
            let end = value.len() + length + 2;
            // A reference may overlap its own output. It then repeats, and each copy doubles what
            // the next can take.
            while value.len() < end {
                let copy_bytes = (end - value.len()).min(value.len() - from);
                value.extend_from_within(from..from + copy_bytes);
            }
            rest = after;
        }
        if value.len() > value_bytes {
            return None;
        }
    }
    (value.len() == value_bytes).then_some(value)
}

/// The number of leading bytes in which two slices of the same length agree.
#[inline]
fn common_prefix_len(left: &[u8], right: &[u8]) -> usize {
    let mut len = 0;
    for (left, right) in left.as_chunks().0.iter().zip(right.as_chunks().0) {
        let differences = u64::from_le_bytes(*left) ^ u64::from_le_bytes(*right);
        if differences != 0 {
            return len + differences.trailing_zeros() as usize / 8;
        }
        len += size_of::<u64>();
    }
    let rest = left[len..].iter().zip(&right[len..]);
    len + rest.take_while(|(left, right)| left == right).count()
}

fn write_literals(literals: &[u8], compressed: &mut Vec<u8>) {
    for run in literals.chunks(LITERALS_MAX) {
        compressed.push(run.len() as u8 - 1);
        compressed.extend_from_slice(run);
    }
}

fn write_reference(distance: usize, length: usize, compressed: &mut Vec<u8>) {
    let high = ((distance - 1) >> 8) as u8;
    let low = (distance - 1) as u8;
    let length = length - 2;
    if length < 7 {
        compressed.extend_from_slice(&[(length as u8) << 5 | high, low]);
    } else {
        compressed.extend_from_slice(&[7 << 5 | high, (length - 7) as u8, low]);
    }
}

#[inline]
fn hash(bytes: [u8; LENGTH_MIN]) -> usize {
    let word = u32::from_le_bytes([bytes[0], bytes[1], bytes[2], 0]);
    (word.wrapping_mul(0x9e37_79b1) >> (32 - TABLE_BITS)) as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn repetition_compresses_well() {
        for unit in ["a", "ab", "abc", "0123456789"] {
            let value = unit.repeat(10_000 / unit.len());
            let compressed = compress(value.as_bytes()).unwrap();
            assert!(compressed.len() < 150, "{unit}: {}", compressed.len());
            assert_eq!(
                decompress(&compressed, value.len()).unwrap(),
                value.as_bytes()
            );
        }
        assert_eq!(compress(b""), None);
        assert_eq!(compress(&(0..=255).collect::<Vec<u8>>()), None);
    }

    #[test]
    fn common_prefix_ends_at_the_first_difference() {
        for len in 0..30 {
            let left = vec![7; len];
            assert_eq!(common_prefix_len(&left, &left), len);
            for first in 0..len {
                let mut right = left.clone();
                right[first] ^= 0x80;
                right[len - 1] ^= 1;
                assert_eq!(common_prefix_len(&left, &right), first);
            }
        }
    }

    #[test]
    fn round_trips_at_the_distance_limit() {
        for gap in [DISTANCE_MAX - 8, DISTANCE_MAX - 7, DISTANCE_MAX + 1] {
            let noise =
                (0..gap as u32).map(|index| (index.wrapping_mul(2_654_435_761) >> 13) as u8);
            let value: Vec<u8> = b"SIGNAL!!"
                .iter()
                .copied()
                .chain(noise)
                .chain(*b"SIGNAL!!")
                .chain([0; 64])
                .collect();
            let compressed = compress(&value).unwrap();
            assert_eq!(decompress(&compressed, value.len()).unwrap(), value);
        }
    }

    proptest! {
        #[test]
        fn compression_round_trips(
            units in prop::collection::vec(("[abc]{1,6}", 1usize..200), 0..20)
        ) {
            let value: Vec<u8> = units
                .iter()
                .flat_map(|(unit, times)| unit.repeat(*times).into_bytes())
                .collect();
            if let Some(compressed) = compress(&value) {
                prop_assert!(compressed.len() + SAVED_BYTES_MIN <= value.len());
                prop_assert_eq!(decompress(&compressed, value.len()), Some(value));
            }
        }

        #[test]
        fn arbitrary_input_never_panics(compressed: Vec<u8>, value_bytes in 0usize..2000) {
            if let Some(value) = decompress(&compressed, value_bytes) {
                prop_assert_eq!(value.len(), value_bytes);
            }
        }
    }
}
