//! The list of value types, and the traits through which the rest of the crate handles a value of
//! any type.
//!
//! A value has two forms. The *packed* form is a byte string, used in a small value's record and
//! everywhere outside the shard. The *large* form is a separate structure ([`LargeValue`]), whose
//! record holds only an ID. In both, a record's value may start with a prefix ([`Type::split`]),
//! which the methods of [`ValueType`] do not see.
//!
//! Dispatch is static: `with_type!` and `with_large!` expand to a `match`. Handlers that know their
//! type use neither.

pub mod bloom;
mod digest;
pub(crate) mod item;
pub mod json;
#[cfg(test)]
pub(crate) mod samples;
pub(crate) mod string;

pub(crate) use digest::RecordDigest;

use crate::collection::compact;
use crate::collection::members::Members;
use crate::collection::pack::{Pack, Packer};
use crate::collection::snapshot_cursor::{Budget, WHOLE_BYTES_MAX, WHOLE_LEN_MAX};
use crate::collection::{self, LargeId, Larges, PackLimits, View, field_ttl};
use crate::key::KeySeed;
use crate::number::Digits;
use crate::rdb::{self, Dialect, Encoder, Family, Form, ModuleItem};
use crate::storage::heap::{Heap, Relocation};
use crate::storage::record::FieldEnds;
use crate::storage::record::{FIELD_ENDS_BYTES, Kind, MalformedRecord, Record, Tag};
use crate::storage::stub::Stub;
use crate::wal::varint;
use std::borrow::Cow;
use store::FeatureLevel;

/// Generates the enums and the dispatch macros. `$d` is a dollar sign, which a nested macro
/// definition cannot spell.
macro_rules! value_types {
    ($d:tt $($(#[$attribute:meta])* $name:ident => $type:ty,)+) => {
        /// Identifies a [`ValueType`]. One [`Kind`] can be stored in several ways, each of which
        /// is a type here.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Type {
            $($(#[$attribute])* $name,)+
        }

        /// A value of any type in its large form.
        pub(crate) enum Large {
            $($(#[$attribute])* $name(<$type as ValueType>::Large),)+
        }

        impl Type {
            pub(crate) const ALL: &[Type] = &[$($(#[$attribute])* Type::$name,)+];

            #[inline]
            fn with_code(tag: Tag, extension: Option<u64>) -> Option<Type> {
                $($(#[$attribute])* if (tag, extension) == (<$type>::TAG, <$type>::EXTENSION_CODE) {
                    return Some(Type::$name);
                })+
                None
            }

            /// See [`ValueType::unpack`].
            #[allow(unreachable_code, reason = "a type may have no large form")]
            pub(crate) fn unpack(self, packed: &[u8], cx: UnpackContext<'_>) -> Large {
                match self {
                    $(
                        $(#[$attribute])* Type::$name => Large::$name(
                            <$type>::unpack(packed, cx)
                        ),
                    )+
                }
            }
        }

        /// Evaluates an expression with `T` as the [`ValueType`] that a [`Type`] identifies.
        macro_rules! with_type {
            ($d value:expr, $d T:ident => $d body:expr) => {
                match $d value {
                    $(
                        $(#[$attribute])* crate::value::Type::$name => {
                            type $d T = $type; $d body
                        }
                    )+
                }
            };
        }

        /// Evaluates an expression with the structure inside a [`Large`], and optionally with `T`
        /// as its [`ValueType`].
        macro_rules! with_large {
            ($d value:expr, $d large:ident $d(: $d T:ident)? => $d body:expr) => {
                match $d value {
                    $(
                        $(#[$attribute])* crate::value::Large::$name($d large) => {
                            $d(type $d T = $type;)? $d body
                        }
                    )+
                }
            };
        }

        pub(crate) use {with_large, with_type};
    };
}

value_types! { $
    Set => crate::collection::set::SetType,
    Hash => crate::collection::hash::HashType,
    TimedHash => crate::collection::hash::TimedHashType,
    List => crate::collection::list::ListType,
    SortedSet => crate::collection::sorted_set::SortedSetType,
    Stream => crate::collection::stream::StreamType,
    String => crate::value::string::StringType,
    Json => crate::value::json::JsonType,
    Bloom => crate::value::bloom::BloomType,
    Item => crate::value::item::ItemType,
    #[cfg(test)] Samples => crate::value::samples::SamplesType,
}

/// Receives the arguments of one command at a time.
pub(crate) type Emit<'e> = dyn FnMut(&[&[u8]]) + 'e;

/// What a value needs from its shard to take its large form.
pub(crate) struct UnpackContext<'a> {
    pub(crate) heap: &'a mut Heap,
    pub(crate) key_seed: &'a KeySeed,
    pub(crate) limits: &'a PackLimits,
}

/// The identity and the serialized forms of a value type. The defaults suit an extension type.
pub(crate) trait ValueType {
    type Large: LargeValue;

    const KIND: Kind;
    /// The tag of a record that holds the packed form.
    const TAG: Tag = Tag::EXTENSION;
    /// Distinguishes the types that share [`Tag::EXTENSION`]. It is stored in files, so it must
    /// never change or be reused.
    const EXTENSION_CODE: Option<u64> = None;
    /// The feature level of a type that the previous release lacks. `RESTORE` refuses it at lower
    /// levels.
    const LEVEL: FeatureLevel = FeatureLevel::OLDEST;
    /// The RDB type byte that is written.
    const RDB_TYPE: u8 = rdb::TYPE_MODULE;
    /// The ID of the Redis module whose RDB encoding an extension type uses.
    const RDB_MODULE: Option<u64> = None;

    /// Whether untrusted bytes are a complete, canonical packed value. The other methods may assume
    /// that they are.
    fn is_valid(packed: &[u8]) -> bool;

    /// Whether a packed value is small enough to stay in its record.
    fn fits(packed: &[u8], limits: &PackLimits) -> bool;

    /// Builds the large form, and charges its memory to the heap.
    fn unpack(packed: &[u8], cx: UnpackContext<'_>) -> Self::Large;

    /// Packs the whole value. O(n).
    fn pack(large: &Self::Large, heap: &Heap) -> Vec<u8>;

    /// The encoding that Redis would report for this value. Tools group keys by it; the server does
    /// not depend on it.
    fn encoding(value: Stored<'_>) -> &'static str;

    /// Digests `name` and the value. The result must not depend on the value's form or on the
    /// shard, because replicas compare it.
    fn digest(value: Stored<'_>, name: &[u8]) -> RecordDigest {
        let flattened = value.flattened();
        RecordDigest::of(name, flattened.as_deref().unwrap_or(value.record.value()))
    }

    /// Emits commands that replace the key with this value and its expiry time; see
    /// [`crate::Shard::remake`].
    fn rewrite(value: Stored<'_>, emit: &mut Emit<'_>) {
        collection::rewrite::as_restore(value, emit);
    }

    /// Starts an incremental snapshot of a value that [needs parts](LargeValue::needs_parts), and
    /// returns its number of elements. O(1). `None` if the type is always written whole, as an
    /// extension type must be.
    fn begin_snapshot(_large: &mut Self::Large) -> Option<usize> {
        None
    }

    /// Adds a further part of a snapshot. Returns `false` if it does not continue the value, which
    /// is then unusable.
    fn append_part(
        _large: &mut Self::Large,
        _packed: &[u8],
        _heap: &mut Heap,
        _limits: &PackLimits,
    ) -> bool {
        false
    }

    /// Appends the `DUMP` payload.
    fn dump(value: Stored<'_>, out: &mut Vec<u8>) {
        rdb::encode(value.value_type(), &value.packed(), out);
    }

    /// The RDB type byte, and the version in the footer of a `DUMP` payload.
    fn rdb_format(_dialect: Dialect) -> (u8, u16) {
        (Self::RDB_TYPE, rdb::VERSION_WRITTEN)
    }

    /// Appends the RDB encoding that follows the type byte and the key.
    fn encode_rdb(packed: &[u8], out: &mut Encoder<'_>) {
        if Self::RDB_MODULE.is_some() {
            out.module_string(packed);
        } else {
            out.string(packed);
        }
    }

    /// Appends the RDB encoding of a collection's elements, without the count that precedes them.
    fn encode_rdb_elements(pack: &Pack<'_>, out: &mut Encoder<'_>) {
        pack.iter().for_each(|element| out.string(element));
    }

    /// The encoding that an RDB type byte denotes, if it is one of this collection type's.
    fn rdb_form(_number: u8, _family: Family) -> Option<Form> {
        None
    }

    /// Converts the untrusted data of [`ValueType::RDB_MODULE`] to the packed form. The inverse of
    /// [`ValueType::encode_rdb`].
    fn decode_rdb_module(version: u64, items: Vec<ModuleItem>) -> Option<Vec<u8>> {
        let Ok([ModuleItem::String(data)]) = <[_; 1]>::try_from(items) else {
            return None;
        };
        (Some(version) == Self::RDB_MODULE.map(|id| id % rdb::MODULE_VERSIONS)
            && Self::is_valid(&data))
        .then_some(data)
    }
}

/// The structure that holds a large value. The defaults suit one that allocates nothing from the
/// shard's heap.
///
/// Every change of [`LargeValue::directory_bytes`] must be reported with [`Heap::note_directory`].
pub(crate) trait LargeValue {
    /// The number of elements. [`crate::Shard::close_large`] deletes a key that has none.
    fn len(&self) -> usize;

    /// The memory used by elements. O(1).
    fn element_bytes(&self) -> usize;

    /// The memory outside the heap.
    fn directory_bytes(&self) -> usize {
        self.element_bytes()
    }

    /// The memory that deleting the value would free.
    fn bytes(&self, _heap: &Heap) -> usize {
        self.directory_bytes()
    }

    /// The hash table of elements, if any. It is prefetched, and is the only place where the value
    /// may keep records of the shard's heap.
    #[inline]
    fn table(&self) -> Option<&Members> {
        None
    }

    /// Asserts the internal invariants.
    fn check(&self, heap: &Heap);

    /// Frees about `budget` elements. Returns the number freed, or zero when nothing is left.
    fn free_some(&mut self, heap: &mut Heap, budget: usize) -> usize;

    /// Defragments a few elements and returns the next cursor, or `None` at the end. The first
    /// cursor is zero; any value is safe.
    fn defrag(&mut self, _heap: &mut Heap, _pass: &mut Relocation, _cursor: u64) -> Option<u64> {
        None
    }

    /// Starts an empty undo log, or discards it; see [`collection::undo`].
    fn set_undo_active(&mut self, is_active: bool);

    fn is_undo_active(&self) -> bool;

    /// Reverts the logged changes and deactivates the log.
    fn undo(&mut self, heap: &mut Heap);

    /// Whether the value is too big for a snapshot to pack in one step.
    fn needs_parts(&self) -> bool {
        self.len() > WHOLE_LEN_MAX || self.element_bytes() > WHOLE_BYTES_MAX
    }

    /// Emits the next elements after [`ValueType::begin_snapshot`]. Returns whether the snapshot is
    /// complete.
    fn emit_next(&mut self, _heap: &mut Heap, _budget: Budget, _out: &mut Packer) -> bool {
        unreachable!("this type is not emitted as packs of elements")
    }

    /// Memory saved for the snapshot, or `None` if there is none in progress.
    fn snapshot_saved_bytes(&self) -> Option<usize> {
        None
    }

    /// Ends the snapshot, finished or not. Returns any saved state that must be freed
    /// incrementally.
    fn end_snapshot(&mut self) -> Option<Large> {
        None
    }
}

impl Type {
    /// The type of a trusted record, or of the one that a stub stands for.
    #[inline]
    pub(crate) fn of(record: Record<'_>) -> Type {
        let identified = Type::identify(record.tag(), record.value()).or_else(|| {
            let stub = Stub::of(record)?;
            Type::identify(stub.tag, &[stub.first_byte])
        });
        identified.expect("a stored record has a known type")
    }

    /// The type that stores a core [`Kind`] without a prefix.
    pub(crate) fn of_kind(kind: Kind) -> Type {
        Type::with_code(Tag::of(kind), None).expect("every kind is a type")
    }

    /// The type of a record with this tag and value, or `None` if it is unknown.
    #[inline]
    pub(crate) fn identify(tag: Tag, mut value: &[u8]) -> Option<Type> {
        let tag = tag.with_large(false);
        Type::with_code(
            tag,
            if tag == Tag::EXTENSION {
                Some(varint::take(&mut value)?)
            } else {
                None
            },
        )
    }

    pub(crate) fn tag(self) -> Tag {
        with_type!(self, T => T::TAG)
    }

    pub(crate) fn kind(self) -> Kind {
        with_type!(self, T => T::KIND)
    }

    pub(crate) fn level(self) -> FeatureLevel {
        with_type!(self, T => T::LEVEL)
    }

    fn extension_code(self) -> Option<u64> {
        with_type!(self, T => T::EXTENSION_CODE)
    }

    fn prefix_bytes(self) -> usize {
        if self.tag().is_timed() {
            FIELD_ENDS_BYTES
        } else {
            self.extension_code().map_or(0, varint::len)
        }
    }

    /// The prefix of a record's value: an extension type's code, the expiry bounds of a hash with
    /// field TTLs, or nothing.
    fn prefix(self, packed: &[u8]) -> Vec<u8> {
        let mut prefix = Vec::new();
        if let Some(code) = self.extension_code() {
            varint::put(code, &mut prefix);
        } else if self.tag().is_timed() {
            prefix.extend(field_ttl::ends_of(&Pack::trusted(packed)).bytes());
        }
        prefix
    }

    /// Splits a record's value into its prefix and the packed form or ID.
    pub(crate) fn split(self, value: &[u8]) -> (&[u8], &[u8]) {
        value.split_at(self.prefix_bytes())
    }

    /// The value of a record that holds this packed form.
    pub(crate) fn with_prefix(self, packed: Cow<'_, [u8]>) -> Cow<'_, [u8]> {
        let prefix = self.prefix(&packed);
        if prefix.is_empty() {
            packed
        } else {
            [&prefix[..], &packed].concat().into()
        }
    }

    /// Whether untrusted bytes are the value of a record that holds a packed value of this type.
    #[inline]
    pub(crate) fn is_valid(self, value: &[u8]) -> bool {
        let Some((prefix, packed)) = value.split_at_checked(self.prefix_bytes()) else {
            return false;
        };
        with_type!(self, T => T::is_valid(packed))
            && (prefix.is_empty() || prefix == self.prefix(packed))
    }
}

impl<'a> Record<'a> {
    /// Validates untrusted bytes: exactly one record, in the canonical layout for its lengths, with
    /// a valid value of a known type.
    pub(crate) fn check(bytes: &'a [u8]) -> Result<Record<'a>, MalformedRecord> {
        let record = Record::check_layout(bytes)?;
        match Type::identify(record.tag(), record.value()) {
            Some(value_type) if value_type.is_valid(record.value()) => Ok(record),
            _ => Err(MalformedRecord),
        }
    }

    /// The elements of a packed collection.
    pub(crate) fn elements(self) -> Pack<'a> {
        let packed = FieldEnds::take(self.value())
            .filter(|_| self.tag().is_timed())
            .map(|(_, packed)| packed);
        Pack::trusted(packed.unwrap_or(self.value()))
    }
}

impl Large {
    #[inline]
    pub(crate) fn len(&self) -> usize {
        with_large!(self, large => LargeValue::len(large))
    }

    pub(crate) fn element_bytes(&self) -> usize {
        with_large!(self, large => LargeValue::element_bytes(large))
    }

    pub(crate) fn directory_bytes(&self) -> usize {
        with_large!(self, large => LargeValue::directory_bytes(large))
    }

    pub(crate) fn bytes(&self, heap: &Heap) -> usize {
        with_large!(self, large => LargeValue::bytes(large, heap))
    }

    pub(crate) fn is_undo_active(&self) -> bool {
        with_large!(self, large => LargeValue::is_undo_active(large))
    }
}

/// A key's value in its shard, in either form.
#[derive(Clone, Copy)]
pub(crate) struct Stored<'a> {
    pub(crate) larges: &'a Larges,
    pub(crate) heap: &'a Heap,
    pub(crate) limits: &'a PackLimits,
    pub(crate) record: Record<'a>,
    pub(crate) now: u64,
}

impl<'a> Stored<'a> {
    pub(crate) fn value_type(self) -> Type {
        Type::of(self.record)
    }

    pub(crate) fn large(self) -> Option<&'a Large> {
        self.record
            .tag()
            .is_large()
            .then(|| self.larges.get(LargeId::of(self.record)))
    }

    /// The packed form. O(n), unless the record holds it.
    pub(crate) fn packed(self) -> Cow<'a, [u8]> {
        if let Some(large) = self.large() {
            return with_large!(large, large: T => T::pack(large, self.heap)).into();
        }
        match compact::expanded(self.record.tag(), self.record.value()) {
            Some(packed) => packed.into(),
            None => self.value_type().split(self.record.value()).1.into(),
        }
    }

    /// The value that the record has outside its shard, or `None` if that is its own.
    #[inline]
    pub(crate) fn flattened(self) -> Option<Vec<u8>> {
        if self.record.tag().is_large() {
            Some(self.value_type().with_prefix(self.packed()).into_owned())
        } else {
            compact::expanded(self.record.tag(), self.record.value())
        }
    }

    /// The elements of a list, set, sorted set or hash.
    pub(crate) fn view(self) -> View<'a> {
        View::of(self.record, self.larges, self.heap, self.now)
    }

    /// The key's expiry time as a command argument.
    pub(crate) fn expires_at(self) -> Option<Digits> {
        self.record.deadline().map(|at| Digits::of_u64(at.0))
    }
}
