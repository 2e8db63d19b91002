//! Sets as a value type.

use crate::collection::compact::Compact;
use crate::collection::members::{Elements, Members};
use crate::collection::pack::{Pack, Packer};
use crate::collection::{PackLimits, rewrite};
use crate::rdb::{Encoder, Family, Form, intset, listpack};
use crate::storage::heap::Heap;
use crate::storage::record::{Kind, Tag};
use crate::value::{Emit, RecordDigest, Stored, UnpackContext, ValueType};

pub(crate) struct SetType;

impl ValueType for SetType {
    type Large = Members;

    const KIND: Kind = Kind::Set;
    const TAG: Tag = Tag::of(Kind::Set);
    const RDB_TYPE: u8 = 2;

    fn is_valid(packed: &[u8]) -> bool {
        Pack::check_unique(packed, |_, _| Some(()))
    }

    fn fits(packed: &[u8], limits: &PackLimits) -> bool {
        let pack = Pack::trusted(packed);
        let (count_max, bytes_max) = limits.set;
        (pack.len() <= count_max && pack.iter().all(|member| member.len() <= bytes_max))
            || limits.fits_int_set(&pack.into())
    }

    fn unpack(packed: &[u8], cx: UnpackContext<'_>) -> Members {
        Members::of(
            Pack::trusted(packed)
                .iter()
                .map(|member| (member, &b""[..])),
            cx.key_seed,
            cx.heap,
        )
    }

    fn pack(members: &Members, heap: &Heap) -> Vec<u8> {
        Packer::build(|packer| members.visit(heap, &mut |member, _| packer.push(member)))
    }

    fn encoding(value: Stored<'_>) -> &'static str {
        match value.large() {
            Some(_) => "hashtable",
            None if value
                .limits
                .fits_int_set(&Compact::trusted(value.record.value())) =>
            {
                "intset"
            }
            None => "listpack",
        }
    }

    fn digest(value: Stored<'_>, name: &[u8]) -> RecordDigest {
        let view = value.view();
        let mut members = 0;
        view.visit(&mut |member| members ^= RecordDigest::of_element(&[member], None));
        RecordDigest::of_unordered(name, view.len(), members)
    }

    fn rewrite(value: Stored<'_>, emit: &mut Emit<'_>) {
        rewrite::in_batches(value, b"SADD", emit, |batch| {
            value.view().visit(&mut |member| batch.add(&[member]))
        });
    }

    fn begin_snapshot(members: &mut Members) -> Option<usize> {
        members.begin_snapshot(Elements::Members);
        Some(members.len())
    }

    fn append_part(members: &mut Members, packed: &[u8], heap: &mut Heap, _: &PackLimits) -> bool {
        Pack::trusted(packed)
            .iter()
            .all(|member| members.set(heap, member, b""))
    }

    fn encode_rdb(packed: &[u8], out: &mut Encoder<'_>) {
        out.collection::<Self>(packed);
    }

    fn rdb_form(number: u8, _: Family) -> Option<Form> {
        Some(match number {
            Self::RDB_TYPE => Form::Plain,
            11 => Form::Blob(intset::visit),
            20 => Form::Blob(listpack::visit),
            _ => return None,
        })
    }
}
