//! The items that incremental snapshots add to [`SnapshotItem`].

use super::{SnapshotItem, fixed, take};
use crate::wal::{LinkedSegment, LogError, varint};
use store::spill::Location;

const SEGMENT: u8 = 13;
const COLD: u8 = 14;

/// Any item of a snapshot file.
#[derive(Clone, Copy)]
pub enum Item<'a> {
    Plain(SnapshotItem<'a>),
    /// Precedes the items that refer to the segment.
    Segment(SegmentItem<'a>),
    /// A record or store chunk that stands for the value or leaf at a location.
    Cold(Location, SnapshotItem<'a>),
}

/// What reading a linked segment needs.
#[derive(Clone, Copy)]
pub struct SegmentItem<'a> {
    /// Its number in the locations of this file.
    pub number: u32,
    /// The size of all its entries, including deleted ones.
    pub entry_bytes: u32,
    pub file: LinkedSegment,
    pub key: &'a [u8; 32],
}

impl<'a> Item<'a> {
    /// Appends the encoded item to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Item::Plain(item) => item.encode(out),
            Item::Segment(SegmentItem {
                number,
                entry_bytes,
                file,
                key,
            }) => {
                out.push(SEGMENT);
                [*number, *entry_bytes]
                    .into_iter()
                    .for_each(|number| varint::put(number.into(), out));
                out.extend(file.to_bytes());
                out.extend(*key);
            }
            Item::Cold(location, item) => {
                put_location(*location, out);
                item.encode(out);
            }
        }
    }

    /// Like [`SnapshotItem::take`].
    #[inline]
    pub fn take(block: &mut &'a [u8]) -> Result<Option<Item<'a>>, LogError> {
        let Some((&tag @ (SEGMENT | COLD), mut left)) = block.split_first() else {
            return Ok(SnapshotItem::take(block)?.map(Item::Plain));
        };
        let item = take_fields(tag, &mut left).ok_or_else(|| {
            LogError::new(
                0,
                "invalid reference to cold data in a block with a valid checksum",
            )
        })?;
        *block = left;
        Ok(Some(item))
    }

    /// The item as a [`Tally`](super::Tally) counts it.
    pub fn inner(&self) -> Option<&SnapshotItem<'a>> {
        match self {
            Item::Plain(item) | Item::Cold(_, item) => Some(item),
            Item::Segment(_) => None,
        }
    }
}

/// Makes the next item an [`Item::Cold`].
pub(crate) fn put_location(
    Location {
        segment,
        offset,
        len,
    }: Location,
    out: &mut Vec<u8>,
) {
    out.push(COLD);
    [segment, offset, len]
        .into_iter()
        .for_each(|number| varint::put(number.into(), out));
}

fn take_fields<'a>(tag: u8, bytes: &mut &'a [u8]) -> Option<Item<'a>> {
    let mut take_u32 = || u32::try_from(varint::take(bytes)?).ok();
    if tag == SEGMENT {
        let number = take_u32()?;
        let entry_bytes = take_u32()?;
        let file = LinkedSegment::from_bytes(fixed(bytes)?);
        return Some(Item::Segment(SegmentItem {
            number,
            entry_bytes,
            file,
            key: bytes.split_off(..32)?.first_chunk()?,
        }));
    }
    let location = Location {
        segment: take_u32()?,
        offset: take_u32()?,
        len: take_u32()?,
    };
    take(bytes)
        .filter(|item| {
            matches!(
                item,
                SnapshotItem::Record { .. } | SnapshotItem::Store { .. }
            )
        })
        .map(|item| Item::Cold(location, item))
}
