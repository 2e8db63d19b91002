//! The record that stays in memory for a cold value.
//!
//! It has the key, expiry time and access bits of the original. Its tag is [`Tag::STUB`], and its
//! value is `spill ID u32 | saved bytes i32 | original tag | first byte of the original value |
//! tags of an item`. A stub never leaves its shard.

use crate::storage::record::{Record, Tag};
use store::spill::SpillId;

/// Without the tags.
pub(crate) const STUB_VALUE_BYTES: usize = 10;

/// The value of a stub.
#[derive(Clone, Copy)]
pub(crate) struct Stub {
    pub(crate) id: SpillId,
    /// How much more memory the original record took. Negative for a tiny value, which only tests
    /// spill.
    pub(crate) saved_bytes: i32,
    pub(crate) tag: Tag,
    /// Holds the code of an extension type.
    pub(crate) first_byte: u8,
}

impl Stub {
    /// `None` if the record holds its value.
    #[inline]
    pub(crate) fn of(record: Record<'_>) -> Option<Stub> {
        record.is_stub().then(|| Stub::decode(record.value()))
    }

    /// Like [`Stub::of`], for a record that is known to be a stub.
    pub(crate) fn expect(record: Record<'_>) -> Stub {
        Stub::of(record).expect("the caller checked the tag")
    }

    #[cold]
    fn decode(value: &[u8]) -> Stub {
        let &[a, b, c, d, e, f, g, h, tag, first_byte, ..] = value else {
            unreachable!("a stub's value has its fixed part")
        };
        Stub {
            id: SpillId(u32::from_le_bytes([a, b, c, d])),
            saved_bytes: i32::from_le_bytes([e, f, g, h]),
            tag: Tag::from_bits(tag),
            first_byte,
        }
    }

    pub(crate) fn encode(self) -> [u8; STUB_VALUE_BYTES] {
        let [a, b, c, d] = self.id.0.to_le_bytes();
        let [e, f, g, h] = self.saved_bytes.to_le_bytes();
        [a, b, c, d, e, f, g, h, self.tag.bits(), self.first_byte]
    }
}

/// The memory that quotas and `MEMORY USAGE` count for a record that occupies `bytes`. It does not
/// depend on where the value is.
#[inline]
pub(crate) fn charged_bytes(record: Record<'_>, bytes: usize) -> usize {
    Stub::of(record).map_or(bytes, |stub| {
        bytes.strict_add_signed(stub.saved_bytes as isize)
    })
}
