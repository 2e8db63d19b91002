//! Hashes as value types: one without field TTLs, and one with them ([`field_ttl`]).

use crate::collection::field_ttl::{self, TimedMembers};
use crate::collection::members::{Elements, Members};
use crate::collection::pack::{Pack, Packer, take_element};
use crate::collection::{PackLimits, View, rewrite};
use crate::rdb::{self, Dialect, Encoder, Family, Form, Since, listpack, ziplist, zipmap};
use crate::storage::heap::Heap;
use crate::storage::record::{Deadline, Kind, Tag, take_field_deadline};
use crate::value::{Emit, Large, LargeValue, RecordDigest, Stored, Type, UnpackContext, ValueType};

const RDB_TYPE_TIMED_VALKEY: u8 = 22;
/// Redis 7.4, which introduced hash field expiry.
const RDB_VERSION_TIMED: u16 = 12;

pub(crate) struct HashType;

impl ValueType for HashType {
    type Large = Members;

    const KIND: Kind = Kind::Hash;
    const TAG: Tag = Tag::of(Kind::Hash);
    const RDB_TYPE: u8 = 4;

    fn is_valid(packed: &[u8]) -> bool {
        Pack::check_unique(packed, |_, rest| take_element(rest).map(drop))
    }

    fn fits(packed: &[u8], limits: &PackLimits) -> bool {
        let pack = Pack::trusted(packed);
        let (count_max, bytes_max) = limits.hash;
        pack.len() <= count_max && pack.iter().all(|element| element.len() <= bytes_max)
    }

    fn unpack(packed: &[u8], cx: UnpackContext<'_>) -> Members {
        Members::of(Pack::trusted(packed).pairs(), cx.key_seed, cx.heap)
    }

    fn pack(members: &Members, heap: &Heap) -> Vec<u8> {
        Packer::build(|packer| {
            members.visit(heap, &mut |field, value| packer.push_pair(field, value))
        })
    }

    fn encoding(value: Stored<'_>) -> &'static str {
        value.large().map_or("listpack", |_| "hashtable")
    }

    fn digest(value: Stored<'_>, name: &[u8]) -> RecordDigest {
        let view = value.view();
        let mut fields = 0;
        view.visit_fields(&mut |field| {
            fields ^= RecordDigest::of_element(&[field.name, field.value], field.deadline)
        });
        RecordDigest::of_unordered(name, view.len(), fields)
    }

    fn rewrite(value: Stored<'_>, emit: &mut Emit<'_>) {
        rewrite::in_batches(value, b"HSET", emit, |batch| {
            value
                .view()
                .visit_fields(&mut |field| batch.add(&[field.name, field.value]))
        });
    }

    fn begin_snapshot(members: &mut Members) -> Option<usize> {
        members.begin_snapshot(Elements::Pairs);
        Some(members.len())
    }

    fn append_part(members: &mut Members, packed: &[u8], heap: &mut Heap, _: &PackLimits) -> bool {
        Pack::trusted(packed)
            .pairs()
            .all(|(field, value)| members.set(heap, field, value))
    }

    fn dump(value: Stored<'_>, out: &mut Vec<u8>) {
        match value.view() {
            View::Packed(pack) => rdb::encode_elements(Type::Hash, pack.len(), pack.iter(), out),
            _ => rdb::encode(Type::Hash, &value.packed(), out),
        }
    }

    fn encode_rdb(packed: &[u8], out: &mut Encoder<'_>) {
        out.collection::<Self>(packed);
    }

    /// Includes the encodings with field expiry, because they yield a plain hash if no field
    /// expires.
    fn rdb_form(number: u8, family: Family) -> Option<Form> {
        Some(match (number, family) {
            (Self::RDB_TYPE, _) => Form::Plain,
            (9, _) => Form::Blob(zipmap::visit),
            (13, _) => Form::Blob(ziplist::visit),
            (16, _) => Form::Blob(listpack::visit),
            (RDB_TYPE_TIMED_VALKEY, Family::Valkey) => Form::TimedValkey,
            (22, Family::Redis) => Form::Timed(Since::Epoch),
            (23, Family::Redis) => Form::TimedBlob(Since::Epoch),
            (TimedHashType::RDB_TYPE, Family::Redis) => Form::Timed(Since::First),
            (25, Family::Redis) => Form::TimedBlob(Since::First),
            (29..=32, Family::Redis) => Form::Template(rdb::TemplateForm {
                has_inline_names: matches!(number, 29 | 31),
                has_listpack: matches!(number, 29 | 30),
            }),
            _ => return None,
        })
    }
}

pub(crate) struct TimedHashType;

impl ValueType for TimedHashType {
    type Large = TimedMembers;

    const KIND: Kind = Kind::Hash;
    const TAG: Tag = Tag::TIMED_HASH;
    const RDB_TYPE: u8 = 24;

    fn is_valid(packed: &[u8]) -> bool {
        Pack::check_unique(packed, |_, rest| {
            let (deadline, _) = take_field_deadline(take_element(rest)?)?;
            deadline.is_none_or(|at| at <= Deadline::MAX).then_some(())
        })
    }

    fn fits(packed: &[u8], limits: &PackLimits) -> bool {
        let pack = Pack::trusted(packed);
        let (count_max, bytes_max) = limits.hash;
        pack.len() <= count_max
            && field_ttl::fields(&pack)
                .all(|field| field.name.len().max(field.value.len()) <= bytes_max)
    }

    fn unpack(packed: &[u8], cx: UnpackContext<'_>) -> TimedMembers {
        TimedMembers::of_fields(
            field_ttl::fields(&Pack::trusted(packed)),
            cx.key_seed,
            cx.heap,
        )
    }

    fn pack(timed: &TimedMembers, heap: &Heap) -> Vec<u8> {
        timed.pack(heap).finish()
    }

    fn encoding(value: Stored<'_>) -> &'static str {
        value.large().map_or("listpackex", |_| "hashtable")
    }

    fn digest(value: Stored<'_>, name: &[u8]) -> RecordDigest {
        HashType::digest(value, name)
    }

    /// Omits the field TTLs; see [`crate::Shard::remake_deadlines`].
    fn rewrite(value: Stored<'_>, emit: &mut Emit<'_>) {
        HashType::rewrite(value, emit);
    }

    fn begin_snapshot(timed: &mut TimedMembers) -> Option<usize> {
        timed.members_mut().begin_snapshot(Elements::Timed);
        Some(timed.len())
    }

    fn append_part(
        timed: &mut TimedMembers,
        packed: &[u8],
        heap: &mut Heap,
        _: &PackLimits,
    ) -> bool {
        field_ttl::fields(&Pack::trusted(packed))
            .all(|field| timed.set(heap, field.name, field.value, field.deadline))
    }

    fn dump(value: Stored<'_>, out: &mut Vec<u8>) {
        let packed = value.packed();
        if field_ttl::ends_of(&Pack::trusted(&packed)).first.is_some() {
            return rdb::encode(Type::TimedHash, &packed, out);
        }
        // No field has a TTL any more, so encode a plain hash.
        rdb::encode(Type::Hash, &field_ttl::without_deadlines(&packed), out);
    }

    fn rdb_format(dialect: Dialect) -> (u8, u16) {
        if dialect.is_valkey() {
            (RDB_TYPE_TIMED_VALKEY, rdb::VERSION_VALKEY)
        } else {
            (Self::RDB_TYPE, RDB_VERSION_TIMED)
        }
    }

    fn encode_rdb(packed: &[u8], out: &mut Encoder<'_>) {
        let pack = Pack::trusted(packed);
        if out.dialect.is_valkey() {
            out.length(pack.len());
            return field_ttl::fields(&pack).for_each(|field| {
                out.string(field.name);
                out.string(field.value);
                out.raw(
                    &field
                        .deadline
                        .map_or(-1, |deadline| deadline.0 as i64)
                        .to_le_bytes(),
                );
            });
        }
        // Expiry times are stored relative to the earliest one to keep them short. Zero means no
        // expiry.
        let first = field_ttl::ends_of(&pack).first.map_or(0, |first| first.0);
        out.raw(&first.to_le_bytes());
        out.length(pack.len());
        encode_timed_fields(&pack, first, out);
    }

    fn encode_rdb_elements(pack: &Pack<'_>, out: &mut Encoder<'_>) {
        debug_assert!(
            !out.dialect.is_valkey(),
            "only the Redis form is written in parts"
        );
        encode_timed_fields(pack, Self::RDB_PARTS_BASE_MS, out);
    }
}

impl TimedHashType {
    /// The base of the expiry times in a hash that is encoded in parts, whose earliest one is not
    /// known in advance.
    pub(crate) const RDB_PARTS_BASE_MS: u64 = 0;
}

fn encode_timed_fields(pack: &Pack<'_>, base_ms: u64, out: &mut Encoder<'_>) {
    for field in field_ttl::fields(pack) {
        out.length(
            field
                .deadline
                .map_or(0, |deadline| (deadline.0 - base_ms + 1) as usize),
        );
        out.string(field.name);
        out.string(field.value);
    }
}

impl Large {
    /// The fields of a hash with field TTLs, converting a plain hash if needed.
    pub(crate) fn timed_mut(&mut self) -> &mut TimedMembers {
        if let Large::Hash(members) = self {
            // The empty placeholder is only a few machine words.
            let members = std::mem::replace(members, Members::new(&members.seed()));
            *self = Large::TimedHash(TimedMembers::of(members));
        }
        match self {
            Large::TimedHash(members) => members,
            _ => unreachable!("only hashes have field TTLs"),
        }
    }

    /// Reverts the conversion by [`Large::timed_mut`], if there was one. No field may have a TTL.
    pub(crate) fn revert_timed(&mut self, heap: &mut Heap) {
        let Large::TimedHash(timed) = self else {
            return;
        };
        heap.note_directory(timed.directory_bytes(), timed.members().directory_bytes());
        let empty = Members::new(&timed.members().seed());
        *self = Large::Hash(std::mem::replace(timed.members_mut(), empty));
    }
}
