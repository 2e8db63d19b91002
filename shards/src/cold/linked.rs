//! Refers to cold values without reading them, for incremental snapshots.

use super::{Location, Residency, SpillId, with_value};
use crate::storage::heap::Heap;
use crate::storage::item::{TAGS_MAX, TagHash};
use crate::storage::record::{Kind, Record, Shape, Tag};
use crate::storage::stub::{ColdValue, Form, STUB_VALUE_BYTES, Stub};
use crate::value::Type;

/// What a snapshot holds of a cold value, besides its location. The format stores it as a string
/// record with the original's key and metadata, whose value is the original's tag and first byte,
/// and then the tags of an item.
#[derive(Clone, Copy)]
pub(crate) struct Placeholder<'a> {
    /// Only its key and metadata count.
    record: Record<'a>,
    tag: Tag,
    first_byte: u8,
    tags: &'a [TagHash],
}

impl<'a> Placeholder<'a> {
    /// `None` unless the untrusted bytes describe a value that can be cold.
    pub(crate) fn decode(bytes: &'a [u8]) -> Option<Placeholder<'a>> {
        let record = Record::check(bytes).ok()?;
        let (&[tag, first_byte], rest) = record.value().split_first_chunk()?;
        let tag = Tag::from_bits(tag);
        let tags_max = if tag == Tag::ITEM { TAGS_MAX } else { 0 };
        let (tags, partial_tag) = rest.as_chunks();
        if tags.len() > tags_max || !partial_tag.is_empty() {
            return None;
        }
        let is_known_type = Type::identify(tag, &[first_byte]).is_some();
        let can_be_cold = is_known_type && !tag.is_large() && !tag.is_timed();
        can_be_cold.then_some(Placeholder {
            record,
            tag,
            first_byte,
            tags,
        })
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        with_value(
            self.record,
            Tag::of(Kind::String),
            &[
                &[self.tag.bits(), self.first_byte],
                self.tags.as_flattened(),
            ]
            .concat(),
        )
    }

    pub(crate) fn key(self) -> &'a [u8] {
        self.record.key()
    }

    /// The original record, given its value.
    pub(crate) fn with_value(self, value: &[u8]) -> Vec<u8> {
        with_value(self.record, self.tag, value)
    }
}

impl Residency {
    /// The location and placeholder of a raw record whose value is in a linked segment.
    pub(crate) fn placeholder<'a>(
        &self,
        record: Record<'a>,
    ) -> Option<(Location, Placeholder<'a>)> {
        let id = Stub::spill_id(record)?;
        let location = self.tier().log.linked_location(id)?;
        let stub = Stub::expect(record);
        let placeholder = Placeholder {
            record,
            tag: stub.tag,
            first_byte: stub.first_byte,
            tags: record.tags(),
        };
        Some((location, placeholder))
    }

    /// The stub of a placeholder whose value is the log entry `id`.
    pub(crate) fn stub_for(&self, placeholder: Placeholder<'_>, id: SpillId) -> Vec<u8> {
        let Placeholder {
            record,
            tag,
            first_byte,
            tags,
        } = placeholder;
        let memory_with = |value_bytes| {
            Heap::bytes_for(Shape::new(record.key().len(), value_bytes, record.deadline()).bytes())
        };
        let stub_bytes = memory_with(STUB_VALUE_BYTES + size_of_val(tags));
        let whole_bytes = memory_with(self.tier().log.entry_bytes(id));
        let stub = Stub {
            value: ColdValue::OnDisk(id),
            saved_bytes: (whole_bytes as isize - stub_bytes as isize) as i32,
            tag,
            form: match tag.is(Kind::String) {
                true => Form::Packed,
                false => Form::Unknown,
            },
            first_byte,
            tags,
        };
        let mut value = Vec::new();
        stub.encode(&mut value);
        with_value(record, Tag::STUB, &value)
    }
}
