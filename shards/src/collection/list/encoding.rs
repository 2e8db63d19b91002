//! The encoding of the elements in a list's nodes, which can be read from either end. It exists
//! only in memory.
//!
//! An element has a *frame* before its contents, and the same bytes in reverse order after them.
//!
//! | Frame | Contents |
//! | --- | --- |
//! | `0lllllll` | Text of that length |
//! | `10000www` | An integer of `www` + 1 bytes |
//! | `11hhhhhh`, a byte | Text of `hhhhhh` × 256 + that byte |
//! | `0xFF`, four bytes | Text of that length |

use super::End;
use crate::collection::compact::signed_bytes;
use crate::collection::element::Element;

const INTEGER: u8 = 0x80;
const MEDIUM: u8 = 0xC0;
const LONG: u8 = 0xFF;
const MEDIUM_BYTES_MIN: usize = INTEGER as usize;
const LONG_BYTES_MIN: usize = (LONG - MEDIUM) as usize * 256;
const LONG_FRAME_BYTES: usize = 1 + size_of::<u32>();

/// The encoded size of an element.
#[inline]
pub(super) fn encoded_bytes(element: Element<'_>) -> usize {
    match element {
        Element::Integer(value) => signed_bytes(value) + 2,
        Element::Text(text) => match text.len() {
            length @ ..MEDIUM_BYTES_MIN => length + 2,
            length @ ..LONG_BYTES_MIN => length + 4,
            length => length + 2 * LONG_FRAME_BYTES,
        },
    }
}

/// Encodes an element that fills `target` exactly.
#[inline(always)]
pub(super) fn encode(target: &mut [u8], element: Element<'_>) {
    match element {
        Element::Integer(value) => {
            let width = target.len() - 2;
            let frame = INTEGER | (width - 1) as u8;
            put_framed(target, [frame], &value.to_le_bytes()[..width]);
        }
        Element::Text(text) => match text.len() {
            length @ ..MEDIUM_BYTES_MIN => put_framed(target, [length as u8], text),
            length @ ..LONG_BYTES_MIN => {
                put_framed(target, [MEDIUM | (length >> 8) as u8, length as u8], text)
            }
            length => {
                let length = u32::try_from(length).expect("an argument is shorter than 4 GiB");
                let mut frame = [LONG; LONG_FRAME_BYTES];
                frame[1..].copy_from_slice(&length.to_be_bytes());
                put_framed(target, frame, text);
            }
        },
    }
}

#[inline]
fn put_framed<const N: usize>(target: &mut [u8], mut frame: [u8; N], contents: &[u8]) {
    target[..N].copy_from_slice(&frame);
    target[N..N + contents.len()].copy_from_slice(contents);
    frame.reverse();
    target[N + contents.len()..].copy_from_slice(&frame);
}

/// The sizes of the frame and the contents of the element at one end. `edge` is the byte there.
#[inline(always)]
fn measure(bytes: &[u8], edge: u8, end: End) -> (usize, usize) {
    match edge {
        ..INTEGER => (1, usize::from(edge)),
        INTEGER..MEDIUM => (1, usize::from(edge - INTEGER) + 1),
        _ => measure_long(bytes, edge, end),
    }
}

#[cold]
fn measure_long(bytes: &[u8], edge: u8, end: End) -> (usize, usize) {
    let nth = |nth: usize| match end {
        End::Head => usize::from(bytes[nth]),
        End::Tail => usize::from(bytes[bytes.len() - 1 - nth]),
    };
    if edge == LONG {
        let length = (1..LONG_FRAME_BYTES).fold(0, |length, place| length << 8 | nth(place));
        (LONG_FRAME_BYTES, length)
    } else {
        (2, usize::from(edge - MEDIUM) << 8 | nth(1))
    }
}

/// The bytes without the element at one end, which must exist.
#[inline]
pub(super) fn skip(bytes: &[u8], end: End) -> &[u8] {
    let edge = match end {
        End::Head => bytes[0],
        End::Tail => bytes[bytes.len() - 1],
    };
    let (frame, length) = measure(bytes, edge, end);
    match end {
        End::Head => &bytes[length + 2 * frame..],
        End::Tail => &bytes[..bytes.len() - length - 2 * frame],
    }
}

/// Takes the element at one end of encoded bytes. `None` if they are empty.
#[inline(always)]
pub(super) fn take<'a>(rest: &mut &'a [u8], end: End) -> Option<Element<'a>> {
    let bytes = *rest;
    let edge = match end {
        End::Head => *bytes.first()?,
        End::Tail => *bytes.last()?,
    };
    let (frame, length) = measure(bytes, edge, end);
    let taken = length + 2 * frame;
    let (own, others) = match end {
        End::Head => bytes.split_at(taken),
        End::Tail => {
            let (others, own) = bytes.split_at(bytes.len() - taken);
            (own, others)
        }
    };
    *rest = others;
    let contents = &own[frame..frame + length];
    Some(match (edge, contents) {
        (INTEGER..MEDIUM, [lower @ .., top]) => {
            let append = |value: i64, byte: &u8| value << 8 | i64::from(*byte);
            Element::Integer(lower.iter().rev().fold(i64::from(*top as i8), append))
        }
        _ => Element::Text(contents),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_reads_the_same_from_both_ends() {
        let text = vec![LONG; 70_000];
        let lengths = [
            0,
            127,
            128,
            255,
            256,
            LONG_BYTES_MIN - 1,
            LONG_BYTES_MIN,
            70_000,
        ];
        let values = [-128, 127, 128, -129, 999_999_999, i64::MIN, i64::MAX];
        let texts = lengths.map(|length| Element::Text(&text[..length]));
        for element in texts.into_iter().chain(values.map(Element::Integer)) {
            let mut bytes = vec![0; encoded_bytes(element)];
            encode(&mut bytes, element);
            for end in [End::Head, End::Tail] {
                let mut rest = &bytes[..];
                assert_eq!(take(&mut rest, end), Some(element));
                assert!(rest.is_empty() && skip(&bytes, end).is_empty());
            }
        }
        assert_eq!(encoded_bytes(Element::Integer(999_999_999)), 6);
    }
}
