//! Unsigned LEB128 integers: seven bits per byte, least significant first. Non-canonical encodings
//! are rejected.

use integer_encoding::VarInt;

/// The encoded length of the largest 64-bit number.
pub const VARINT_BYTES_MAX: usize = 10;

/// The encoded length of `number`.
#[inline]
pub fn len(number: u64) -> usize {
    // One byte per seven bits, rounded up. Zero also takes one byte.
    (70 - (number | 1).leading_zeros() as usize) / 7
}

/// Appends `number`.
#[inline]
pub fn put(number: u64, out: &mut Vec<u8>) {
    // Most numbers are short lengths, for which a copy would cost more than the encoding.
    if number < 0x80 {
        return out.push(number as u8);
    }
    let mut encoded = [0; VARINT_BYTES_MAX];
    let len = write(number, &mut encoded);
    out.extend_from_slice(&encoded[..len]);
}

/// Writes `number` at the start of `target`, and returns its encoded length.
///
/// # Panics
/// If it does not fit.
#[inline]
pub fn write(number: u64, target: &mut [u8]) -> usize {
    number.encode_var(target)
}

/// Takes a number from the front of `bytes`. Returns `None` and leaves `bytes` unchanged if there
/// is no canonical encoding.
#[inline]
pub fn take(bytes: &mut &[u8]) -> Option<u64> {
    let (number, len) = u64::decode_var(bytes)?;
    let is_overlong = len > 1 && bytes[len - 1] == 0;
    if is_overlong {
        return None;
    }
    *bytes = &bytes[len..];
    Some(number)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn written(number: u64) -> Vec<u8> {
        let mut out = Vec::new();
        put(number, &mut out);
        out
    }

    #[test]
    fn boundary_values() {
        for (number, expected) in [
            (0, &[0][..]),
            (1, &[1]),
            (0x7F, &[0x7F]),
            (0x80, &[0x80, 1]),
            (300, &[0xAC, 2]),
            (0x3FFF, &[0xFF, 0x7F]),
            (0x4000, &[0x80, 0x80, 1]),
        ] {
            assert_eq!(written(number), expected, "{number}");
        }
        assert_eq!(
            written(u64::MAX),
            [0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 1]
        );
        for bad in [
            &[][..],
            &[0x80],
            &[0x80, 0],
            &[0xFF, 0x80, 0],
            &[0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 2],
            &[0x80; 11],
        ] {
            let mut bytes = bad;
            assert_eq!(take(&mut bytes), None, "{bad:?}");
            assert_eq!(bytes, bad);
        }
    }

    proptest! {
        #[test]
        fn varints_round_trip(
            number: u64,
            bits in 0u32..64,
            rest in prop::collection::vec(any::<u8>(), 0..4)
        ) {
            let number = number >> bits;
            let mut bytes = written(number);
            prop_assert_eq!(bytes.len(), len(number));
            bytes.extend(&rest);
            let mut left = &bytes[..];
            prop_assert_eq!(take(&mut left), Some(number));
            prop_assert_eq!(left, &rest[..]);
        }

        #[test]
        fn accepted_bytes_are_canonical(bytes in prop::collection::vec(any::<u8>(), 0..14)) {
            let mut left = &bytes[..];
            if let Some(number) = take(&mut left) {
                prop_assert_eq!(&bytes[..bytes.len() - left.len()], &written(number)[..]);
            }
        }
    }
}
