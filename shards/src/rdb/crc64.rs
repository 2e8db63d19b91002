//! The RDB checksum: CRC-64 with the Jones polynomial, reflected, with an initial value of zero.

use crc::{CRC_64_REDIS, Crc, Table};

/// Processes 16 bytes per step.
static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// The checksum of `bytes`.
pub fn crc64(bytes: &[u8]) -> u64 {
    CRC.checksum(bytes)
}

/// Extends the checksum `crc` with `bytes`.
pub fn crc64_append(crc: u64, bytes: &[u8]) -> u64 {
    // The library reflects an initial value, and a finished checksum is already reflected.
    let mut digest = CRC.digest_with_initial(crc.reverse_bits());
    digest.update(bytes);
    digest.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_standard_check_value() {
        assert_eq!(crc64(b"123456789"), 0xe9c6_d914_c4b8_d9ca);
        assert_eq!(crc64(b""), 0);
    }

    #[test]
    fn appending_matches_one_pass() {
        let bytes: Vec<u8> = (0..100u32).map(|index| (index * 37) as u8).collect();
        for split in 0..=bytes.len() {
            let (head, tail) = bytes.split_at(split);
            assert_eq!(crc64_append(crc64(head), tail), crc64(&bytes));
        }
    }
}
