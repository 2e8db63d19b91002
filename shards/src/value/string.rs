//! Strings as a value type. A string is its own packed form, at any length.

use super::{Emit, LargeValue, Stored, UnpackContext, ValueType};
use crate::collection::PackLimits;
use crate::hyperloglog::Sketch;
use crate::storage::heap::Heap;
use crate::storage::record::{Kind, Tag};
use crate::{number, rdb};

/// The maximum length of a string with Redis's `embstr` encoding.
const EMBEDDED_BYTES_MAX: usize = 44;

pub(crate) struct StringType;

impl ValueType for StringType {
    type Large = NeverLarge;

    const KIND: Kind = Kind::String;
    const TAG: Tag = Tag::of(Kind::String);
    const RDB_TYPE: u8 = rdb::TYPE_STRING;

    fn is_valid(_: &[u8]) -> bool {
        true
    }

    fn fits(_: &[u8], _: &PackLimits) -> bool {
        true
    }

    fn unpack(_: &[u8], _: UnpackContext<'_>) -> NeverLarge {
        unreachable!("a string always fits in its record")
    }

    fn pack(large: &NeverLarge, _: &Heap) -> Vec<u8> {
        match *large {}
    }

    fn encoding(value: Stored<'_>) -> &'static str {
        match value.record.bare_value() {
            text if number::parse_i64(text).is_some() => "int",
            // Redis reports a HyperLogLog as `raw`, however short it is.
            text if text.len() <= EMBEDDED_BYTES_MAX && Sketch::check(text).is_err() => "embstr",
            _ => "raw",
        }
    }

    fn rewrite(value: Stored<'_>, emit: &mut Emit<'_>) {
        let key = value.record.key();
        let text = value.record.bare_value();
        match value.expires_at() {
            None => emit(&[b"SET", key, text]),
            Some(at) => emit(&[b"SET", key, text, b"PXAT", at.as_bytes()]),
        }
    }
}

/// The large form of a type that has none.
pub(crate) enum NeverLarge {}

impl LargeValue for NeverLarge {
    fn len(&self) -> usize {
        match *self {}
    }

    fn element_bytes(&self) -> usize {
        match *self {}
    }

    fn check(&self, _: &Heap) {}

    fn free_some(&mut self, _: &mut Heap, _: usize) -> usize {
        match *self {}
    }

    fn set_undo_active(&mut self, _: bool) {}

    fn is_undo_active(&self) -> bool {
        match *self {}
    }

    fn undo(&mut self, _: &mut Heap) {}
}
