//! [Items](crate::storage::item) as a value type. The packed form includes the prefix, whereas the
//! forms of Redis have only the string.

use super::string::{NeverLarge, StringType};
use super::{Emit, Stored, UnpackContext, ValueType};
use crate::collection::PackLimits;
use crate::rdb::Encoder;
use crate::storage::heap::Heap;
use crate::storage::item::Prefix;
use crate::storage::record::Kind;
use crate::storage::record::Tag;

pub(crate) struct ItemType;

impl ValueType for ItemType {
    type Large = NeverLarge;

    const KIND: Kind = Kind::String;
    const TAG: Tag = Tag::ITEM;
    const RDB_TYPE: u8 = StringType::RDB_TYPE;

    fn is_valid(packed: &[u8]) -> bool {
        Prefix::check(packed).is_some()
    }

    fn fits(_: &[u8], _: &PackLimits) -> bool {
        true
    }

    fn unpack(_: &[u8], _: UnpackContext<'_>) -> NeverLarge {
        unreachable!("an item always fits in its record")
    }

    fn pack(large: &NeverLarge, _: &Heap) -> Vec<u8> {
        match *large {}
    }

    fn encoding(value: Stored<'_>) -> &'static str {
        StringType::encoding(value)
    }

    fn rewrite(value: Stored<'_>, emit: &mut Emit<'_>) {
        StringType::rewrite(value, emit);
    }

    fn encode_rdb(packed: &[u8], out: &mut Encoder<'_>) {
        StringType::encode_rdb(Prefix::split(packed).1, out);
    }
}
