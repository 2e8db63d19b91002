//! The ziplist encoding before Redis 7: total size (4 bytes), tail offset (4), entry count (2),
//! entries, terminator.
//!
//! Each entry starts with the previous entry's length and its own encoding. Integers are
//! little-endian, string lengths big-endian.

use super::intset::{signed, take_bytes};
use crate::number::Digits;

const HEADER_BYTES: usize = 10;
/// The count stored when the real one does not fit in the header.
const COUNT_UNKNOWN: u16 = u16::MAX;
const END: u8 = 0xFF;
/// Marks that the previous entry's length is in the next four bytes.
const LONG_PREV_LEN: u8 = 0xFE;

/// Passes each entry to `take`, with integers as text. `None` if the encoding is malformed or
/// `take` fails.
pub(crate) fn visit(bytes: &[u8], take: &mut dyn FnMut(&[u8]) -> Option<()>) -> Option<()> {
    let (head, mut rest) = bytes.split_first_chunk::<HEADER_BYTES>()?;
    let word = |at: usize| {
        u32::from_le_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]) as usize
    };
    if word(0) != bytes.len() {
        return None;
    }
    let tail = word(4);
    let count = u16::from_le_bytes([head[8], head[9]]);
    let mut seen = 0usize;
    let mut prev_len = 0usize;
    let mut last = HEADER_BYTES;
    while *rest.first()? != END {
        let from = rest.len();
        last = bytes.len() - from;
        if read_prev_len(&mut rest)? != prev_len {
            return None;
        }
        entry(&mut rest, take)?;
        prev_len = from - rest.len();
        seen += 1;
    }
    (rest.len() == 1 && last == tail && (count == COUNT_UNKNOWN || usize::from(count) == seen))
        .then_some(())
}

fn read_prev_len(rest: &mut &[u8]) -> Option<usize> {
    match take_bytes(rest, 1)?[0] {
        LONG_PREV_LEN => Some(u32::from_le_bytes(take_bytes(rest, 4)?.try_into().ok()?) as usize),
        length => Some(usize::from(length)),
    }
}

fn entry(rest: &mut &[u8], take: &mut dyn FnMut(&[u8]) -> Option<()>) -> Option<()> {
    let first = take_bytes(rest, 1)?[0];
    let low = usize::from(first & 0x3F);
    let width = match first {
        0x00..=0x3F => return take(take_bytes(rest, low)?),
        0x40..=0x7F => {
            let length = low << 8 | usize::from(take_bytes(rest, 1)?[0]);
            return take(take_bytes(rest, length)?);
        }
        0x80..=0xBF => {
            let length = u32::from_be_bytes(take_bytes(rest, 4)?.try_into().ok()?) as usize;
            return take(take_bytes(rest, length)?);
        }
        0xC0 => 2,
        0xD0 => 4,
        0xE0 => 8,
        0xF0 => 3,
        0xFE => 1,
        // An immediate integer from 0 to 12.
        0xF1..=0xFD => return take(Digits::of_u64(u64::from(first - 0xF1)).as_bytes()),
        _ => return None,
    };
    take(Digits::of_i64(signed(take_bytes(rest, width)?)).as_bytes())
}
