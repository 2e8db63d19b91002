//! Appends a run of entries that have a node's shared names.

use super::{EntryId, Node};
use crate::collection::element::Element;
use crate::collection::pack::Pack;
use crate::collection::stream::{EntrySource, NodeLimits};
use crate::wal::varint;
use wire::number::{self, Digits};

/// The longest length that takes one byte.
const SHORT_BYTES_MAX: usize = 0x7F;

/// Space for an entry with a one-byte length, and for one more value that turns out not to fit.
const WINDOW_BYTES: usize = 2 * (1 + SHORT_BYTES_MAX);

/// Buffer space is added in steps of this size.
const STEP_BYTES: usize = 4 * WINDOW_BYTES;

/// One encoded entry.
struct Sizes {
    bytes: usize,
    /// The total length of its values.
    text_bytes: usize,
}

impl Node {
    /// Appends entries and returns their number. Stops before one that is long, out of order, or
    /// beyond a limit. The node must not be empty.
    #[inline(never)]
    pub(in crate::collection::stream) fn fill<'a>(
        &mut self,
        key: EntryId,
        source: &mut impl EntrySource<'a>,
        limits: NodeLimits,
    ) -> usize {
        // One field is common, and a constant removes the loop over the values.
        match self.names_count as usize {
            1 => self.fill_with(1, key, source, limits),
            names_count => self.fill_with(names_count, key, source, limits),
        }
    }

    #[inline(always)]
    fn fill_with<'a>(
        &mut self,
        names_count: usize,
        key: EntryId,
        source: &mut impl EntrySource<'a>,
        limits: NodeLimits,
    ) -> usize {
        let count_max = limits.entries_max().saturating_sub(self.added_len());
        let names = Pack::of(names_count, self.shared_names());
        let names_text_bytes: usize = names.iter().map(<[u8]>::len).sum();
        let free_bytes = limits
            .bytes_max()
            .saturating_sub(self.redis_bytes() + names_text_bytes);
        // The node is full once the source has no more than this left, besides an entry's text.
        let left_bytes_min = source.redis_bytes_left() as isize - free_bytes as isize;
        let base = self.base;
        let mut last = self.last_id();
        let mut end = self.bytes.len();
        let mut reader = *source;
        let mut count = 0;
        while count < count_max {
            if self.bytes.len() - end < WINDOW_BYTES {
                self.bytes.resize(end + STEP_BYTES, 0);
            }
            let window = self.bytes[end..].first_chunk_mut().expect("just resized");
            let mut next = reader;
            let Some(id) = next.begin_entry(key).filter(|id| *id > last) else {
                break;
            };
            let Some(sizes) = encode(&mut next, base, id, names_count, window) else {
                break;
            };
            if reader.redis_bytes_left() as isize - sizes.text_bytes as isize <= left_bytes_min {
                break;
            }
            reader = next;
            last = id;
            self.last_at = end as u32;
            end += sizes.bytes;
            count += 1;
        }
        self.bytes.truncate(end);
        self.len += count as u32;
        self.redis_bytes += (source.redis_bytes_left() - reader.redis_bytes_left()) as u32;
        *source = reader;
        count
    }
}

/// Takes the values of an entry, and writes it at the start of `window`. `None` if its length needs
/// more than one byte.
#[inline(always)]
fn encode<'a>(
    source: &mut impl EntrySource<'a>,
    base: EntryId,
    id: EntryId,
    names_count: usize,
    window: &mut [u8; WINDOW_BYTES],
) -> Option<Sizes> {
    let ms = id.ms - base.ms;
    let seq = if ms == 0 { id.seq - base.seq } else { id.seq };
    let mut text_total = 0;
    // The first byte is for the length.
    let mut at = 1 + varint::write(ms, &mut window[1..]);
    at += varint::write(seq, &mut window[at..]);
    // The entry has no names of its own.
    window[at] = 0;
    at += 1;
    for _ in 0..names_count {
        if at > SHORT_BYTES_MAX {
            return None;
        }
        let target = &mut window[at + 1..];
        let length = match source.value()? {
            Element::Text(text) if text.len() > SHORT_BYTES_MAX => return None,
            Element::Text(text) => {
                target[..text.len()].copy_from_slice(text);
                text.len()
            }
            Element::Integer(value) => write_digits(value, target),
        };
        window[at] = length as u8;
        at += 1 + length;
        text_total += length;
    }
    source.end_entry()?;
    window[0] = (at - 1) as u8;
    (at - 1 <= SHORT_BYTES_MAX).then_some(Sizes {
        bytes: at,
        text_bytes: text_total,
    })
}

/// Writes the text of a number at the start of `target`, and returns its length. It may overwrite
/// a few more bytes.
#[inline(always)]
fn write_digits(value: i64, target: &mut [u8]) -> usize {
    if let Some((word, length)) = number::short_text(value as u64) {
        target[..size_of::<u64>()].copy_from_slice(&word.to_le_bytes());
        return length;
    }
    let digits = Digits::of_i64(value);
    let text = digits.as_bytes();
    target[..text.len()].copy_from_slice(text);
    text.len()
}
