//! The packed form of a JSON value, which is stored in files.
//!
//! An *entry* is a header and a payload. The header's first byte has the [`Tag`] in its low three
//! bits and the payload's length in the high five. Lengths 30 and 31 mean that the length follows
//! in two or four little-endian bytes; the shortest form is required.

use super::{DEPTH_MAX, SIZE_MAX, parse};

/// What an entry's payload holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tag {
    /// The text `null`, `true` or `false`.
    Literal,
    /// The number's text, as it was written.
    Number,
    /// UTF-8 that JSON can show without escapes.
    String,
    /// UTF-8 with a quote, a backslash or a control character. The payload itself has no escapes.
    Escaped,
    /// An entry per element.
    Array,
    /// Two entries per member, a string and a value, in insertion order. Names are distinct.
    Object,
    /// A [`Link`]. It occurs only in the blocks of a tree, never in files.
    Link,
}

impl Tag {
    #[inline(always)]
    pub(super) fn of(byte: u8) -> Tag {
        match byte & 7 {
            0 => Tag::Literal,
            1 => Tag::Number,
            2 => Tag::String,
            3 => Tag::Escaped,
            4 => Tag::Array,
            5 => Tag::Object,
            _ => Tag::Link,
        }
    }

    pub(super) fn of_string(text: &[u8]) -> Tag {
        if text
            .iter()
            .fold(false, |any, byte| any | needs_escape(*byte))
        {
            Tag::Escaped
        } else {
            Tag::String
        }
    }

    #[inline]
    pub(super) fn is_container(self) -> bool {
        matches!(self, Tag::Array | Tag::Object)
    }
}

#[inline(always)]
pub(super) fn needs_escape(byte: u8) -> bool {
    byte < 0x20 || byte == b'"' || byte == b'\\'
}

const LEN_U16: usize = 30;
const LEN_U32: usize = 31;

/// A decoded header. The payload is at `start..end`, counted from the entry's first byte.
#[derive(Clone, Copy)]
pub(super) struct Header {
    pub(super) tag: Tag,
    pub(super) start: usize,
    pub(super) end: usize,
}

/// Decodes the header of the trusted entry with which `bytes` start.
#[inline(always)]
pub(super) fn header(bytes: &[u8]) -> Header {
    let (start, len) = match usize::from(bytes[0] >> 3) {
        len @ ..LEN_U16 => (1, len),
        LEN_U16 => (3, usize::from(u16::from_le_bytes([bytes[1], bytes[2]]))),
        _ => (
            5,
            u32::from_le_bytes([bytes[1], bytes[2], bytes[3], bytes[4]]) as usize,
        ),
    };
    Header {
        tag: Tag::of(bytes[0]),
        start,
        end: start + len,
    }
}

#[inline(always)]
pub(super) fn payload(entry: &[u8]) -> &[u8] {
    let Header { start, end, .. } = header(entry);
    &entry[start..end]
}

/// Splits a sequence into its entries.
#[inline]
pub(super) fn entries(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        if bytes.is_empty() {
            None
        } else {
            bytes.split_off(..header(bytes).end)
        }
    })
}

/// A header, padded, and its length.
#[inline(always)]
fn encode_header(tag: Tag, len: usize) -> ([u8; 5], usize) {
    let [a, b, c, d] = (len as u32).to_le_bytes();
    let (code, bytes) = match len {
        ..LEN_U16 => (len, 1),
        LEN_U16..0x1_0000 => (LEN_U16, 3),
        _ => (LEN_U32, 5),
    };
    ([(code as u8) << 3 | tag as u8, a, b, c, d], bytes)
}

/// Appends an entry.
#[inline]
pub(super) fn put(tag: Tag, payload: &[u8], out: &mut Vec<u8>) {
    match encode_header(tag, payload.len()) {
        (header, 1) => out.push(header[0]),
        (header, bytes) => out.extend_from_slice(&header[..bytes]),
    }
    out.extend_from_slice(payload);
}

/// Completes the entry at `out[at..]`, whose payload follows `reserved` bytes. Moves the payload if
/// the header has another length.
pub(super) fn finish(tag: Tag, at: usize, reserved: usize, out: &mut Vec<u8>) {
    let (header, bytes) = encode_header(tag, out.len() - at - reserved);
    if bytes == reserved {
        out[at..at + bytes].copy_from_slice(&header[..bytes]);
    } else {
        out.splice(at..at + reserved, header[..bytes].iter().copied());
    }
}

/// Stands for a value that is stored outside its parent's block.
#[derive(Clone, Copy)]
pub(super) struct Link {
    /// The value's own tag.
    pub(super) tag: Tag,
    /// The node of a container, or the block that holds the entry of a string.
    pub(super) id: u32,
}

impl Link {
    #[inline(always)]
    pub(super) fn of(entry: &[u8]) -> Link {
        let [_, tag, id @ ..] = *entry.first_chunk::<6>().expect("a link has six bytes");
        Link {
            tag: Tag::of(tag),
            id: u32::from_le_bytes(id),
        }
    }

    pub(super) fn put(self, out: &mut Vec<u8>) {
        let [a, b, c, d] = self.id.to_le_bytes();
        put(Tag::Link, &[self.tag as u8, a, b, c, d], out);
    }
}

/// The size of a sequence of entries, without what their links lead to: two for each container, and
/// for each name or scalar its payload plus one. That is a little less than their compact text.
/// Unlike the encoded length, it does not depend on where blocks are cut.
#[inline]
pub(super) fn size(mut bytes: &[u8], mut on_link: impl FnMut(Link)) -> usize {
    let mut size = 0;
    while !bytes.is_empty() {
        let Header { tag, start, end } = header(bytes);
        size += match tag {
            Tag::Array | Tag::Object => 2,
            Tag::Link => {
                on_link(Link::of(bytes));
                2 * usize::from(Link::of(bytes).tag.is_container())
            }
            _ => end - start + 1,
        };
        bytes = &bytes[if tag.is_container() { start } else { end }..];
    }
    size
}

/// Whether untrusted bytes are one canonical entry within the limits.
pub(super) fn is_valid(mut bytes: &[u8]) -> bool {
    let whole = bytes;
    take_valid(&mut bytes, 0, &mut Vec::new()).is_some()
        && bytes.is_empty()
        && size(whole, |_| {}) <= SIZE_MAX
}

/// `names` is a stack that holds the names of the open objects.
fn take_valid<'a>(
    bytes: &mut &'a [u8],
    depth: usize,
    names: &mut Vec<&'a [u8]>,
) -> Option<(Tag, &'a [u8])> {
    let padded: [u8; 5] = std::array::from_fn(|index| bytes.get(index).copied().unwrap_or(0));
    let Header { tag, start, end } = header(&padded);
    let payload = &bytes
        .split_off(..end)
        .filter(|_| encode_header(tag, end - start).1 == start)?[start..];
    let is_valid = match tag {
        Tag::Literal => matches!(payload, b"null" | b"true" | b"false"),
        Tag::Number => parse::is_number(payload),
        Tag::String | Tag::Escaped => {
            tag == Tag::of_string(payload) && str::from_utf8(payload).is_ok()
        }
        Tag::Array | Tag::Object if depth < DEPTH_MAX => {
            let mut rest = payload;
            let outer = names.len();
            while !rest.is_empty() {
                if tag == Tag::Object {
                    let (_, name) = take_valid(&mut rest, DEPTH_MAX, names)
                        .filter(|(tag, _)| matches!(tag, Tag::String | Tag::Escaped))?;
                    names.push(name);
                }
                take_valid(&mut rest, depth + 1, names)?;
            }
            let is_distinct = are_distinct(&mut names[outer..], |name| name);
            names.truncate(outer);
            is_distinct
        }
        _ => false,
    };
    is_valid.then_some((tag, payload))
}

/// Whether all items have different names. Reorders them.
pub(super) fn are_distinct<'a, T: Copy>(items: &mut [T], name: impl Fn(T) -> &'a [u8]) -> bool {
    items.sort_unstable_by_key(|item| (name(*item).len(), name(*item)));
    items.windows(2).all(|pair| name(pair[0]) != name(pair[1]))
}
