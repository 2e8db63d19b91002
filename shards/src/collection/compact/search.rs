//! Finds where a member may be in a pack, by comparing three of its bytes at many offsets at once.
//!
//! Elements have no fixed width, so the caller still has to reach that offset by their lengths. It
//! compares none of them on the way, and a missing member mostly needs no walk at all.

use super::{MARKER_BYTES, encode};
use crate::collection::element::Needle;
use crate::simd::vectorized;

/// The offsets that are tested together.
const LANES: usize = 32;

/// A shorter pack is as quick to walk.
const SEARCH_BYTES_MIN: usize = 96;

/// Three bytes of an encoded element, each with its offset. The first is at 0, and the last is the
/// element's last.
type Probes = [(usize, u8); 3];

/// An offset before which the member does not start. `None` if it is not in the pack.
#[inline]
pub(super) fn first_candidate(elements: &[u8], member: &Needle<'_>) -> Option<usize> {
    let length = member.text.len();
    // Longer text has a length of several bytes, and is rare in a pack.
    if elements.len() < SEARCH_BYTES_MIN || !(1..0x80).contains(&length) {
        return Some(0);
    }
    search(elements, member)
}

#[inline(never)]
fn search(elements: &[u8], member: &Needle<'_>) -> Option<usize> {
    let length = member.text.len();
    let before_last = length.saturating_sub(2);
    let text_probes = [
        (0, length as u8),
        (1 + before_last, member.text[before_last]),
        (length, member.text[length - 1]),
    ];
    let integer_probes = member.integer.map(|value| {
        let (encoded, len) = encode(value);
        [0, MARKER_BYTES, len - 1].map(|offset| (offset, encoded[offset]))
    });
    vectorized(
        #[inline(always)]
        || {
            let as_integer = match integer_probes {
                Some(probes) => first_block(elements, probes),
                None => None,
            };
            // Text matters only if it starts earlier.
            let end = as_integer.map_or(elements.len(), |at| elements.len().min(at + length));
            first_block(&elements[..end], text_probes).or(as_integer)
        },
    )
}

/// The start of the first block of offsets in which all probes match at some offset.
#[inline(always)]
fn first_block(bytes: &[u8], probes: Probes) -> Option<usize> {
    let [_, _, (last_offset, _)] = probes;
    let offsets = bytes.len().checked_sub(last_offset)?;
    let Some(last_block) = offsets.checked_sub(LANES) else {
        return (offsets > 0).then_some(0);
    };
    let columns = [
        &bytes[..offsets],
        &bytes[probes[1].0..][..offsets],
        &bytes[probes[2].0..][..offsets],
    ];
    let blocks = columns[0].as_chunks().0.iter();
    let blocks = blocks.zip(columns[1].as_chunks().0);
    for (nth, ((first, second), third)) in blocks.zip(columns[2].as_chunks().0).enumerate() {
        if has_match([first, second, third], probes) {
            return Some(nth * LANES);
        }
    }
    // This overlaps the previous block.
    let last = [
        columns[0].last_chunk()?,
        columns[1].last_chunk()?,
        columns[2].last_chunk()?,
    ];
    has_match(last, probes).then_some(last_block)
}

#[inline(always)]
fn has_match([first, second, third]: [&[u8; LANES]; 3], probes: Probes) -> bool {
    let mut is_any = false;
    for lane in 0..LANES {
        // Without short circuits, this compiles to vector comparisons.
        is_any |= (first[lane] == probes[0].1)
            & (second[lane] == probes[1].1)
            & (third[lane] == probes[2].1);
    }
    is_any
}
