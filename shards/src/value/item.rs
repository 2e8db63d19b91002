//! [Items](crate::storage::item) as a value type. The packed form includes the prefix.

use super::string::{NeverLarge, StringType};
use super::{Emit, Stored, UnpackContext, ValueType};
use crate::collection::PackLimits;
use crate::rdb::{self, Encoder, ItemValue};
use crate::storage::heap::Heap;
use crate::storage::item::Prefix;
use crate::storage::record::Kind;
use crate::storage::record::Tag;
use store::FeatureLevel;

pub(crate) struct ItemType;

impl ValueType for ItemType {
    type Large = NeverLarge;

    const KIND: Kind = Kind::String;
    const TAG: Tag = Tag::ITEM;
    /// Release 0.3.0 stores items, but cannot replay the `RESTORE` of one.
    const LEVEL: FeatureLevel = FeatureLevel::V7;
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

    /// Redis can restore the payload unless that would lose an attribute.
    fn dump(value: Stored<'_>, out: &mut Vec<u8>) {
        let item = ItemValue::trusted(value.record.value());
        if item.attributes().is_empty() {
            rdb::encode_string(item.text, out);
        } else {
            item.encode(out);
        }
    }

    fn encode_rdb(packed: &[u8], out: &mut Encoder<'_>) {
        StringType::encode_rdb(Prefix::split(packed).1, out);
    }
}
