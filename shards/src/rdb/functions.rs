//! The `FUNCTION DUMP` payload: an opcode and the source code per library, then the usual footer.

use super::source::Source;
use super::{RdbError, VERSION_WRITTEN, crc64, encode_text, open};

/// The opcode that precedes a library's source code, in payloads and in RDB files.
pub(super) const OPCODE_FUNCTION: u8 = 245;

/// Appends a payload that contains these libraries' source code.
pub fn encode_functions<'a>(codes: impl Iterator<Item = &'a [u8]>, out: &mut Vec<u8>) {
    let from = out.len();
    for code in codes {
        out.push(OPCODE_FUNCTION);
        encode_text(code, out);
    }
    out.extend_from_slice(&VERSION_WRITTEN.to_le_bytes());
    let checksum = crc64(&out[from..]);
    out.extend_from_slice(&checksum.to_le_bytes());
}

/// Decodes the source code of each library in a payload.
///
/// # Errors
/// If the payload is malformed or corrupt.
pub fn decode_functions(payload: &[u8]) -> Result<Vec<Vec<u8>>, RdbError> {
    let (body, _) = open(payload)?;
    let mut source = Source::new(body, 0, 0);
    let mut codes = Vec::new();
    while !source.input.is_empty() {
        if source.byte().ok() != Some(OPCODE_FUNCTION) {
            return Err(RdbError::Format);
        }
        let mut code = Vec::new();
        if !matches!(source.string(&mut code), Ok(true)) {
            return Err(RdbError::Format);
        }
        codes.push(code);
    }
    Ok(codes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_and_detects_corruption() {
        let codes: [&[u8]; 3] = [
            b"#!lua name=a\nredis.register_function('f', function() return 1 end)",
            b"12",
            b"",
        ];
        let mut payload = Vec::new();
        encode_functions(codes.into_iter(), &mut payload);
        assert_eq!(
            decode_functions(&payload).expect("the payload is valid"),
            codes
        );
        for index in 0..payload.len() {
            let mut damaged = payload.clone();
            damaged[index] ^= 4;
            assert!(decode_functions(&damaged).is_err(), "byte {index}");
        }
        let mut none = Vec::new();
        encode_functions(std::iter::empty(), &mut none);
        assert_eq!(
            decode_functions(&none).expect("a payload without libraries is valid"),
            Vec::<Vec<u8>>::new()
        );
    }
}
