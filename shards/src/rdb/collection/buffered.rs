//! Adds short members to a collection straight from the input's buffer.

use super::{Builder, ELEMENT_BYTES};
use crate::collection::compact::Layout;
use crate::collection::element::Element;
use crate::collection::pack::{Pack, SCORE_BYTES, take_score};
use crate::rdb::{ENCODED_I8, ENCODED_I16, ENCODED_I32};

impl Builder {
    /// Adds the members at the front of `bytes` that consist of integers and strings with a
    /// one-byte length. Adds at most `left`, which it reduces. Returns the bytes after them.
    #[inline(always)]
    pub(super) fn add_buffered<'a>(
        &mut self,
        mut bytes: &'a [u8],
        layout: Layout,
        left: &mut u64,
    ) -> &'a [u8] {
        while *left > 0 {
            if let Some(pack) = text_members(bytes, layout, *left) {
                self.add_packed(pack, layout);
                bytes = &bytes[pack.elements().len()..];
                *left -= pack.len() as u64;
            } else if let Some(rest) = self.add_member(bytes, layout) {
                bytes = rest;
                *left -= 1;
            } else {
                break;
            }
        }
        bytes
    }

    /// Adds the result of [`text_members`].
    fn add_packed(&mut self, pack: Pack<'_>, layout: Layout) {
        let framing_bytes = match layout {
            Layout::Plain => 1,
            Layout::Pairs => 2,
            Layout::Scored => 1 + SCORE_BYTES,
        };
        let string_bytes = pack.elements().len() - pack.len() * framing_bytes;
        if self.charge_exactly(string_bytes + pack.len() * ELEMENT_BYTES) {
            self.packer.append(pack);
        }
    }

    /// Adds the member at the front of `bytes` whole, and returns the bytes after it, or adds
    /// nothing.
    #[inline(always)]
    fn add_member<'a>(&mut self, bytes: &'a [u8], layout: Layout) -> Option<&'a [u8]> {
        let (member, mut rest) = split_element(bytes)?;
        let member = member.text();
        match layout {
            Layout::Plain => {
                if self.charge(member.len()) {
                    self.packer.push(&member);
                }
            }
            Layout::Pairs => {
                let (value, after) = split_element(rest)?;
                let value = value.text();
                rest = after;
                if self.charge(member.len() + value.len()) {
                    self.packer.push_pair(&member, &value);
                }
            }
            Layout::Scored => self.add_scored(&member, take_valid_score(&mut rest)?),
        }
        Some(rest)
    }
}

/// The members at the front of `bytes` that have only strings with a one-byte length, at most
/// `count_max`. RDB encodes those exactly as a pack does. `None` if there is none.
#[inline(always)]
fn text_members(bytes: &[u8], layout: Layout, count_max: u64) -> Option<Pack<'_>> {
    let skip_member = |bytes| {
        let (_, mut rest) = split_text(bytes)?;
        match layout {
            Layout::Plain => Some(rest),
            Layout::Pairs => split_text(rest).map(|(_, after)| after),
            Layout::Scored => take_valid_score(&mut rest).map(|_| rest),
        }
    };
    let mut rest = skip_member(bytes)?;
    let mut count = 1;
    while count < count_max
        && let Some(after) = skip_member(rest)
    {
        rest = after;
        count += 1;
    }
    Some(Pack::of(count as usize, &bytes[..bytes.len() - rest.len()]))
}

/// A string with a one-byte length, and the bytes after it.
#[inline(always)]
fn split_text(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    match bytes {
        [length @ ..0x40, rest @ ..] => rest.split_at_checked(usize::from(*length)),
        _ => None,
    }
}

/// Like [`split_text`], or an integer.
#[inline(always)]
pub(in crate::rdb) fn split_element(bytes: &[u8]) -> Option<(Element<'_>, &[u8])> {
    let (number, rest) = match *bytes {
        [ENCODED_I8, byte, ref rest @ ..] => (i32::from(byte as i8), rest),
        [ENCODED_I16, low, high, ref rest @ ..] => (i16::from_le_bytes([low, high]).into(), rest),
        [ENCODED_I32, ref rest @ ..] => {
            let (number, rest) = rest.split_first_chunk()?;
            (i32::from_le_bytes(*number), rest)
        }
        _ => return split_text(bytes).map(|(text, rest)| (Element::Text(text), rest)),
    };
    Some((Element::Integer(number.into()), rest))
}

#[inline(always)]
pub(in crate::rdb) fn take_valid_score(rest: &mut &[u8]) -> Option<f64> {
    take_score(rest).filter(|score| !score.is_nan())
}
