//! The record that stands for a key whose value is on disk or compressed.
//!
//! It has the key, expiry time and access bits of the original, and never leaves its shard.
//!
//! - With [`Tag::STUB`], its value is `spill ID u32 | saved bytes i32 | original tag and form |
//!   first byte of the original value | tags of an item`.
//! - With [`Tag::COMPRESSED`], it is `dictionary u16 | saved bytes i24 | original tag and form |
//!   first byte, unless of a plain string | for an item, the tag count u16 and the tags | frame`.

use crate::storage::item::TagHash;
use crate::storage::record::{Record, Tag};
use store::spill::SpillId;

/// The value of a stub on disk, without the tags.
pub(crate) const STUB_VALUE_BYTES: usize = 10;

/// The bits for a [`Form`], which no packed value's tag has.
const FORM_LARGE: u8 = 0x08;
const FORM_UNKNOWN: u8 = 0x40;

/// Names one of a shard's dictionaries. Zero stands for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DictionaryId(pub(crate) u16);

/// Where a value is. In either place it has the packed form of a file.
#[derive(Clone, Copy)]
pub(crate) enum ColdValue<'a> {
    OnDisk(SpillId),
    Compressed {
        dictionary: DictionaryId,
        frame: &'a [u8],
    },
}

/// The [form](crate::value) that a value has in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Packed,
    Large,
    /// It was loaded by its location, so the pack limits decide once it has been read.
    Unknown,
}

/// The value of a stub.
#[derive(Clone, Copy)]
pub(crate) struct Stub<'a> {
    pub(crate) value: ColdValue<'a>,
    /// How much more memory the original took. Negative for a tiny value, which only tests move.
    pub(crate) saved_bytes: i32,
    /// That of the packed form.
    pub(crate) tag: Tag,
    pub(crate) form: Form,
    /// Holds the code of an extension type.
    pub(crate) first_byte: u8,
    pub(crate) tags: &'a [TagHash],
}

impl<'a> Stub<'a> {
    /// `None` if the record holds its plain value.
    #[inline]
    pub(crate) fn of(record: Record<'a>) -> Option<Stub<'a>> {
        record.is_stub().then(|| Stub::decode(record))
    }

    /// Like [`Stub::of`], for a record that is known to be a stub.
    pub(crate) fn expect(record: Record<'a>) -> Stub<'a> {
        Stub::of(record).expect("the caller checked the tag")
    }

    /// The entry of a record's value, if that is on disk.
    #[inline]
    pub(crate) fn spill_id(record: Record<'_>) -> Option<SpillId> {
        let id = record
            .is_on_disk()
            .then(|| record.value().first_chunk())??;
        Some(SpillId(u32::from_le_bytes(*id)))
    }

    #[inline(never)]
    fn decode(record: Record<'a>) -> Stub<'a> {
        let decoded = match record.is_on_disk() {
            true => Stub::decode_on_disk(record.value()),
            false => Stub::decode_compressed(record.value()),
        };
        decoded.expect("a stub's value is complete")
    }

    fn decode_on_disk(value: &'a [u8]) -> Option<Stub<'a>> {
        let (id, rest) = value.split_first_chunk()?;
        let (saved_bytes, rest) = rest.split_first_chunk()?;
        let (&[tag_and_form, first_byte], tags) = rest.split_first_chunk()?;
        let (tag, form) = split_form(tag_and_form);
        Some(Stub {
            value: ColdValue::OnDisk(SpillId(u32::from_le_bytes(*id))),
            saved_bytes: i32::from_le_bytes(*saved_bytes),
            tag,
            form,
            first_byte,
            tags: tags.as_chunks().0,
        })
    }

    fn decode_compressed(value: &'a [u8]) -> Option<Stub<'a>> {
        let (dictionary, rest) = value.split_first_chunk()?;
        let (&[low, middle, high, tag_and_form], mut rest) = rest.split_first_chunk()?;
        let (tag, form) = split_form(tag_and_form);
        let mut first_byte = 0;
        if tag != Tag::STRING {
            first_byte = *rest.split_off_first()?;
        }
        let mut tags: &[u8] = &[];
        if tag == Tag::ITEM {
            let (count, after) = rest.split_first_chunk()?;
            let tag_bytes = usize::from(u16::from_le_bytes(*count)) * size_of::<TagHash>();
            (tags, rest) = after.split_at_checked(tag_bytes)?;
        }
        Some(Stub {
            value: ColdValue::Compressed {
                dictionary: DictionaryId(u16::from_le_bytes(*dictionary)),
                frame: rest,
            },
            // The shift extends the sign.
            saved_bytes: i32::from_le_bytes([0, low, middle, high]) >> 8,
            tag,
            form,
            first_byte,
            tags: tags.as_chunks().0,
        })
    }

    /// The tag of the stub's own record.
    pub(crate) fn record_tag(self) -> Tag {
        match self.value {
            ColdValue::OnDisk(_) => Tag::STUB,
            ColdValue::Compressed { .. } => Tag::COMPRESSED,
        }
    }

    /// The length of the stub's own value, which does not depend on [`Stub::saved_bytes`].
    pub(crate) fn encoded_len(self) -> usize {
        let mut len = 0;
        self.emit(|part| len += part.len());
        len
    }

    /// Appends the stub's own value.
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        self.emit(|part| out.extend_from_slice(part));
    }

    #[inline(always)]
    fn emit(self, mut put: impl FnMut(&[u8])) {
        let form_bits = match self.form {
            Form::Packed => 0,
            Form::Large => FORM_LARGE,
            Form::Unknown => FORM_UNKNOWN,
        };
        let tag_and_form = self.tag.bits() | form_bits;
        let saved_bytes = self.saved_bytes.to_le_bytes();
        match self.value {
            ColdValue::OnDisk(id) => {
                put(&id.0.to_le_bytes());
                put(&saved_bytes);
                put(&[tag_and_form, self.first_byte]);
                put(self.tags.as_flattened());
            }
            ColdValue::Compressed { dictionary, frame } => {
                assert!(self.saved_bytes.unsigned_abs() < 1 << 23);
                put(&dictionary.0.to_le_bytes());
                put(&saved_bytes[..3]);
                put(&[tag_and_form]);
                if self.tag != Tag::STRING {
                    put(&[self.first_byte]);
                }
                if self.tag == Tag::ITEM {
                    put(&(self.tags.len() as u16).to_le_bytes());
                    put(self.tags.as_flattened());
                }
                put(frame);
            }
        }
    }
}

fn split_form(bits: u8) -> (Tag, Form) {
    let form = match bits & (FORM_LARGE | FORM_UNKNOWN) {
        0 => Form::Packed,
        FORM_LARGE => Form::Large,
        _ => Form::Unknown,
    };
    (Tag::from_bits(bits & !(FORM_LARGE | FORM_UNKNOWN)), form)
}

/// The memory that quotas and `MEMORY USAGE` count for a record that occupies `bytes`. It does not
/// depend on where the value is.
#[inline]
pub(crate) fn charged_bytes(record: Record<'_>, bytes: usize) -> usize {
    Stub::of(record).map_or(bytes, |stub| {
        bytes.strict_add_signed(stub.saved_bytes as isize)
    })
}
