//! The intset encoding: integer width, count, then the sorted integers, all little-endian.

use crate::number::Digits;

/// Passes each member to `take` as text. `None` if the encoding is malformed or `take` fails.
pub(crate) fn visit(bytes: &[u8], take: &mut dyn FnMut(&[u8]) -> Option<()>) -> Option<()> {
    let (width, rest) = bytes.split_first_chunk::<4>()?;
    let (count, rest) = rest.split_first_chunk::<4>()?;
    let width = match u32::from_le_bytes(*width) {
        width @ (2 | 4 | 8) => width as usize,
        _ => return None,
    };
    if (u32::from_le_bytes(*count) as usize).checked_mul(width)? != rest.len() {
        return None;
    }
    let mut last = None;
    for number in rest.chunks_exact(width) {
        let number = signed(number);
        if last.is_some_and(|last| last >= number) {
            return None;
        }
        last = Some(number);
        take(Digits::of_i64(number).as_bytes())?;
    }
    Some(())
}

/// Decodes a signed little-endian integer of up to eight bytes.
#[inline]
pub(super) fn signed(bytes: &[u8]) -> i64 {
    let magnitude = bytes
        .iter()
        .rev()
        .fold(0u64, |number, byte| number << 8 | u64::from(*byte));
    let unused = 64 - 8 * bytes.len() as u32;
    // Sign-extend.
    ((magnitude << unused) as i64) >> unused
}

/// Takes the next `length` bytes.
#[inline]
pub(super) fn take_bytes<'a>(rest: &mut &'a [u8], length: usize) -> Option<&'a [u8]> {
    let (taken, after) = rest.split_at_checked(length)?;
    *rest = after;
    Some(taken)
}
