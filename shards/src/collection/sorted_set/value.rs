//! Sorted sets as a value type.

use crate::collection::order::Direction;
use crate::collection::pack::{Pack, Packer, take_score};
use crate::collection::ranked::Ranked;
use crate::collection::{PackLimits, rewrite};
use crate::number;
use crate::rdb::{Encoder, Family, Form, listpack, ziplist};
use crate::storage::heap::Heap;
use crate::storage::record::{Kind, Tag};
use crate::value::{Emit, RecordDigest, Stored, UnpackContext, ValueType};

pub(crate) struct SortedSetType;

impl ValueType for SortedSetType {
    type Large = Ranked;

    const KIND: Kind = Kind::SortedSet;
    const TAG: Tag = Tag::of(Kind::SortedSet);
    const RDB_TYPE: u8 = 5;

    fn is_valid(packed: &[u8]) -> bool {
        let mut last = None;
        Pack::check_unique(packed, |member, rest| {
            let next = (take_score(rest).filter(|score| !score.is_nan())?, member);
            last.replace(next)
                .is_none_or(|before| before < next)
                .then_some(())
        })
    }

    fn fits(packed: &[u8], limits: &PackLimits) -> bool {
        let pack = Pack::trusted(packed);
        let (count_max, bytes_max) = limits.sorted_set;
        pack.len() <= count_max && pack.scored().all(|(member, _)| member.len() <= bytes_max)
    }

    fn unpack(packed: &[u8], cx: UnpackContext<'_>) -> Ranked {
        let pack = Pack::trusted(packed);
        Ranked::of(pack.len(), pack.scored(), cx.key_seed, cx.heap)
    }

    fn pack(ranked: &Ranked, heap: &Heap) -> Vec<u8> {
        Packer::build(|packer| {
            ranked.visit(
                heap,
                0..ranked.len(),
                Direction::Up,
                &mut |member, score| packer.push_scored(member, score),
            )
        })
    }

    fn encoding(value: Stored<'_>) -> &'static str {
        value.large().map_or("listpack", |_| "skiplist")
    }

    fn digest(value: Stored<'_>, name: &[u8]) -> RecordDigest {
        let view = value.view();
        let mut members = 0;
        view.visit_scored(&mut |member, score| {
            members ^= RecordDigest::of_element(&[member, &score.to_le_bytes()], None)
        });
        RecordDigest::of_unordered(name, view.len(), members)
    }

    fn rewrite(value: Stored<'_>, emit: &mut Emit<'_>) {
        let mut text = Vec::new();
        rewrite::in_batches(value, b"ZADD", emit, |batch| {
            value.view().visit_scored(&mut |member, score| {
                text.clear();
                number::write_f64(&mut text, score);
                batch.add(&[&text, member]);
            });
        });
    }

    fn begin_snapshot(ranked: &mut Ranked) -> Option<usize> {
        ranked.begin_snapshot();
        Some(ranked.len())
    }

    fn append_part(ranked: &mut Ranked, packed: &[u8], heap: &mut Heap, _: &PackLimits) -> bool {
        Pack::trusted(packed)
            .scored()
            .all(|(member, score)| ranked.append(heap, member, score))
    }

    fn encode_rdb(packed: &[u8], out: &mut Encoder<'_>) {
        out.collection::<Self>(packed);
    }

    fn encode_rdb_elements(pack: &Pack<'_>, out: &mut Encoder<'_>) {
        for (member, score) in pack.scored() {
            out.string(member);
            out.raw(&score.to_le_bytes());
        }
    }

    fn rdb_form(number: u8, _: Family) -> Option<Form> {
        Some(match number {
            3 => Form::ScoresInText,
            Self::RDB_TYPE => Form::ScoresInDoubles,
            12 => Form::Blob(ziplist::visit),
            17 => Form::Blob(listpack::visit),
            _ => return None,
        })
    }
}
