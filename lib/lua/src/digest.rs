//! Script digests: the SHA-1 of the source, in hexadecimal.

use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

/// Forty lowercase hex digits.
pub type Digest = [u8; 40];

/// The digest of `text`.
pub fn digest_of(text: &[u8]) -> Digest {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let mut digits = [0; 40];
    for (pair, byte) in digits
        .as_chunks_mut::<2>()
        .0
        .iter_mut()
        .zip(digest(&SHA1_FOR_LEGACY_USE_ONLY, text).as_ref())
    {
        pair[0] = DIGITS[usize::from(byte >> 4)];
        pair[1] = DIGITS[usize::from(byte & 15)];
    }
    digits
}
