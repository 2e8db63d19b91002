//! The RDB checksum: CRC-64 with the Jones polynomial, reflected, with an initial value of zero.

use crc_fast::{CrcAlgorithm, Digest};

/// The library takes longer to start than a table needs for fewer bytes. Reading a file adds every
/// length and short string by itself.
const VECTORIZED_BYTES_MIN: usize = 48;

const POLYNOMIAL_REFLECTED: u64 = 0xad93_d235_94c9_35a9_u64.reverse_bits();

/// The checksum of each single byte.
static BYTE_CHECKSUMS: [u64; 256] = {
    let mut table = [0; 256];
    let mut byte = 0;
    while byte < table.len() {
        let mut crc = byte as u64;
        let mut bit = 0;
        while bit < u8::BITS {
            crc = (crc >> 1) ^ ((crc & 1) * POLYNOMIAL_REFLECTED);
            bit += 1;
        }
        table[byte] = crc;
        byte += 1;
    }
    table
};

/// The checksum of `bytes`.
pub fn crc64(bytes: &[u8]) -> u64 {
    crc64_append(0, bytes)
}

/// Extends the checksum `crc` with `bytes`.
pub fn crc64_append(crc: u64, bytes: &[u8]) -> u64 {
    if bytes.len() < VECTORIZED_BYTES_MIN {
        let append = |crc: u64, byte: &u8| BYTE_CHECKSUMS[usize::from(crc as u8 ^ byte)] ^ crc >> 8;
        return bytes.iter().fold(crc, append);
    }
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc64Redis, crc);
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
