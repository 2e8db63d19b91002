//! The zipmap encoding of small hashes before Redis 2.6: a count, length-prefixed fields and
//! values, and a terminator.
//!
//! Each value's length is followed by the number of unused bytes after the value.

use super::intset::take_bytes;

/// As a length, marks that a four-byte little-endian length follows. As a count, means that the
/// real one does not fit in a byte.
const LONG: u8 = 0xFE;
const END: u8 = 0xFF;

/// Passes alternating fields and values to `take`. `None` if the encoding is malformed or `take`
/// fails.
pub(crate) fn visit(bytes: &[u8], take: &mut dyn FnMut(&[u8]) -> Option<()>) -> Option<()> {
    let (count, mut rest) = bytes.split_first()?;
    let mut seen = 0usize;
    while *rest.first()? != END {
        let field_bytes = length(&mut rest)?;
        take(take_bytes(&mut rest, field_bytes)?)?;
        let value_bytes = length(&mut rest)?;
        let unused = take_bytes(&mut rest, 1)?[0];
        take(take_bytes(&mut rest, value_bytes)?)?;
        take_bytes(&mut rest, usize::from(unused))?;
        seen += 1;
    }
    (rest.len() == 1 && (*count >= LONG || usize::from(*count) == seen)).then_some(())
}

fn length(rest: &mut &[u8]) -> Option<usize> {
    match take_bytes(rest, 1)?[0] {
        END => None,
        LONG => Some(u32::from_le_bytes(take_bytes(rest, 4)?.try_into().ok()?) as usize),
        length => Some(usize::from(length)),
    }
}
