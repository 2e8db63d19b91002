//! The record layout: a key, its value and its metadata in one contiguous byte string.
//!
//! `head (6) | long lengths (8, if either length needs more than a byte) | expiry time (6,
//! optional) | key | value`
//!
//! A deadline that needs more than 48 bits is *wide*. Its record uses the long lengths, and the two
//! length bytes of the head, which are otherwise zero in that layout, hold bits 48 to 62 and a
//! marker bit.
//!
//! The same little-endian, unaligned layout is used in memory, in the WAL, in snapshots and in
//! messages, and is read in place. A 16-byte key with a 16-byte value takes 38 bytes, or 44 with an
//! expiry time. Records in the shard's heap are trusted; all others must first pass
//! [`Record::check`], which validates the layout and lengths.

use super::heap::{Handle, Heap};
use crate::storage::bytes;
use rkyv::bytecheck::CheckBytes;
use rkyv::rend::unaligned::u32_ule;
use rkyv::{Portable, rancor};

/// A value's type, as `TYPE` reports it. The number of a core type is stored in a record's
/// [`Tag`]. The extension types share one tag, and their numbers are not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Kind {
    /// A byte string.
    String = 0,
    /// A sequence of elements.
    List = 1,
    /// Unique members.
    Set = 2,
    /// Unique members ordered by score.
    SortedSet = 3,
    /// Fields with values.
    Hash = 4,
    /// Entries ordered by ID, with consumer groups.
    Stream = 5,
    /// A JSON document.
    Json = 16,
    /// A Bloom filter.
    Bloom,
    /// The type that tests what a new one needs.
    #[cfg(test)]
    Samples,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Kind; 8] = [
        Kind::String,
        Kind::List,
        Kind::Set,
        Kind::SortedSet,
        Kind::Hash,
        Kind::Stream,
        Kind::Json,
        Kind::Bloom,
    ];

    /// The name that `TYPE` reports. The extension types have the names of Redis's modules.
    pub fn name(self) -> &'static str {
        match self {
            Kind::String => "string",
            Kind::List => "list",
            Kind::Set => "set",
            Kind::SortedSet => "zset",
            Kind::Hash => "hash",
            Kind::Stream => "stream",
            Kind::Json => "ReJSON-RL",
            Kind::Bloom => "MBbloom--",
            #[cfg(test)]
            Kind::Samples => "samples",
        }
    }

    /// Whether a [`Tag`] identifies it.
    pub(crate) const fn is_core(self) -> bool {
        (self as u8) < KIND_EXTENSION
    }
}

/// The bits of a record's first byte that describe the value: its type, whether it is the ID of a
/// large collection, and whether it has a prefix with metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tag(u8);

impl Tag {
    /// The tag of a value of a core type that is stored in its record.
    #[inline]
    pub(crate) const fn of(kind: Kind) -> Tag {
        debug_assert!(kind.is_core());
        Tag(kind as u8)
    }

    /// The tag of a large collection. Meaningful only in one shard's memory.
    #[inline]
    pub(crate) const fn large(kind: Kind) -> Tag {
        Tag(Tag::of(kind).0 | KIND_LARGE)
    }

    /// The tag of a string without a prefix.
    pub(crate) const STRING: Tag = Tag::of(Kind::String);

    /// The tag of a packed hash with field TTLs.
    pub(crate) const TIMED_HASH: Tag = Tag(Kind::Hash as u8 | FLAG_EXTENDED);

    /// The tag of a string with the prefix of an [item](crate::storage::item).
    pub(crate) const ITEM: Tag = Tag(Kind::String as u8 | FLAG_EXTENDED);

    /// The tag of every extension type. The value starts with the type's extension code,
    /// as a varint.
    pub(crate) const EXTENSION: Tag = Tag(KIND_EXTENSION);

    /// The tag of a [stub](crate::storage::stub). Meaningful only in one
    /// shard's memory.
    pub(crate) const STUB: Tag = Tag(KIND_STUB);

    /// The same for a stub that holds its value in compressed form.
    pub(crate) const COMPRESSED: Tag = Tag(KIND_STUB | FLAG_EXTENDED);

    /// The tag that the record in `slot` has if it is a string or an item.
    #[inline(always)]
    pub(crate) fn of_string_in(slot: &[u8]) -> Tag {
        Tag(Tag::STRING.0 | slot.first().map_or(0, |flags| flags & FLAG_EXTENDED))
    }

    pub(crate) fn bits(self) -> u8 {
        self.0
    }

    pub(crate) fn from_bits(bits: u8) -> Tag {
        Tag(bits)
    }

    /// This tag with the large flag set or cleared.
    #[inline]
    pub(crate) fn with_large(self, is_large: bool) -> Tag {
        Tag(if is_large {
            self.0 | KIND_LARGE
        } else {
            self.0 & !KIND_LARGE
        })
    }

    /// `None` for an extension type, which only its value identifies.
    ///
    /// # Panics
    /// For a stub, so that code which forgot to resolve one does not report a wrong type.
    #[inline]
    pub(crate) fn core_kind(self) -> Option<Kind> {
        const KINDS: [Option<Kind>; KIND_STUB as usize] = [
            Some(Kind::String),
            Some(Kind::List),
            Some(Kind::Set),
            Some(Kind::SortedSet),
            Some(Kind::Hash),
            Some(Kind::Stream),
            None,
        ];
        KINDS[usize::from(self.0 & KIND_MASK & !KIND_LARGE)]
    }

    /// Whether the value is of this kind, in any form.
    #[inline]
    pub(crate) fn is(self, kind: Kind) -> bool {
        debug_assert!(kind.is_core());
        self.core_kind() == Some(kind)
    }

    pub(crate) fn is_extension(self) -> bool {
        self.with_large(false) == Tag::EXTENSION
    }

    /// Whether it is a hash with field TTLs, whose value is prefixed with [`FieldEnds`].
    #[inline]
    pub(crate) fn is_timed(self) -> bool {
        self.with_large(false) == Tag::TIMED_HASH
    }

    #[inline]
    pub(crate) fn is_large(self) -> bool {
        self.0 & KIND_LARGE != 0
    }
}

/// An expiry time in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Deadline(pub u64);

impl Deadline {
    /// The latest deadline that fits the compact layout, in the year 10889.
    pub const MAX: Deadline = Deadline((1 << 48) - 2);

    /// The latest deadline that a client can set. The compact layout stores it as all ones.
    pub const FAR: Deadline = Deadline(i64::MAX as u64);

    /// The expiry time as a record stores it, clamped to [`Deadline::FAR`].
    #[inline]
    pub(crate) fn clamped(self) -> Deadline {
        self.min(Deadline::FAR)
    }

    /// Whether it needs the wide layout.
    #[inline]
    pub(crate) fn is_wide(self) -> bool {
        self > Deadline::MAX && self < Deadline::FAR
    }
}

/// The earliest and latest field expiry times, stored before the value of a hash with field TTLs.
/// They show, without a scan, whether any field is live and when the timer wheel must next visit
/// the hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FieldEnds {
    /// Earliest expiry time, or `None` if no field has a TTL.
    pub(crate) first: Option<Deadline>,
    /// Latest expiry time, or `None` if some field has no TTL.
    pub(crate) last: Option<Deadline>,
}

/// The encoded size of [`FieldEnds`].
pub(crate) const FIELD_ENDS_BYTES: usize = 2 * DEADLINE_BYTES;

impl FieldEnds {
    /// Computes the bounds from all fields' expiry times, in any order.
    pub(crate) fn of(deadlines: impl Iterator<Item = Option<Deadline>>) -> FieldEnds {
        let mut first = None;
        let mut last = None;
        let mut has_persistent = false;
        for deadline in deadlines {
            has_persistent |= deadline.is_none();
            last = last.max(deadline);
            first = earlier(first, deadline);
        }
        FieldEnds {
            first,
            last: last.filter(|_| !has_persistent),
        }
    }

    /// Encodes the value prefix.
    pub(crate) fn bytes(self) -> [u8; FIELD_ENDS_BYTES] {
        let mut bytes = [0; FIELD_ENDS_BYTES];
        put_field_deadline(self.first, &mut bytes[..DEADLINE_BYTES]);
        put_field_deadline(self.last, &mut bytes[DEADLINE_BYTES..]);
        bytes
    }

    /// Splits the bounds off the front of a value.
    #[inline]
    pub(crate) fn take(value: &[u8]) -> Option<(FieldEnds, &[u8])> {
        let (first, rest) = take_field_deadline(value)?;
        let (last, rest) = take_field_deadline(rest)?;
        Some((FieldEnds { first, last }, rest))
    }
}

/// Writes a field's expiry time in six bytes; zero if it has none.
#[inline]
pub(crate) fn put_field_deadline(deadline: Option<Deadline>, target: &mut [u8]) {
    let deadline = deadline.map_or(0, |deadline| deadline.0);
    debug_assert!(
        deadline <= Deadline::MAX.0,
        "a field's expiry time is out of range"
    );
    target.copy_from_slice(&deadline.to_le_bytes()[..DEADLINE_BYTES]);
}

/// Splits a field's expiry time off the front of `bytes`.
#[inline]
pub(crate) fn take_field_deadline(bytes: &[u8]) -> Option<(Option<Deadline>, &[u8])> {
    let (taken, rest) = bytes.split_first_chunk::<DEADLINE_BYTES>()?;
    let mut number = [0; 8];
    number[..DEADLINE_BYTES].copy_from_slice(taken);
    let deadline = Deadline(u64::from_le_bytes(number));
    Some(((deadline.0 > 0).then_some(deadline), rest))
}

/// The error for bytes that are not a valid record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MalformedRecord;

/// The fixed header of a record.
#[derive(Portable, CheckBytes)]
#[bytecheck(crate = rkyv::bytecheck)]
#[repr(C)]
struct Head {
    /// Low nibble: the kind. High nibble: flags.
    kind_flags: u8,
    /// LRU time or LFU counter; see `evict`.
    access: [u8; 3],
    key_bytes: u8,
    value_bytes: u8,
}

/// Follows the header when either length does not fit in a byte.
#[derive(Portable, CheckBytes)]
#[bytecheck(crate = rkyv::bytecheck)]
#[repr(C)]
struct LongLengths {
    key_bytes: u32_ule,
    value_bytes: u32_ule,
}

const HEAD_BYTES: usize = size_of::<Head>();
const LONG_BYTES: usize = size_of::<LongLengths>();
pub(crate) const DEADLINE_BYTES: usize = 6;
/// The most bytes before a key.
pub(crate) const HEADER_BYTES_MAX: usize = HEAD_BYTES + LONG_BYTES + DEADLINE_BYTES;
const _: () = assert!(
    HEAD_BYTES == 6 && LONG_BYTES == 8 && align_of::<Head>() == 1 && align_of::<LongLengths>() == 1
);

const KIND_MASK: u8 = 0x0F;
/// The last usable type code: 7 with [`KIND_LARGE`] would be [`KIND_DEAD`].
const KIND_EXTENSION: u8 = 0x06;
/// The value is on disk or, with [`FLAG_EXTENDED`], compressed.
const KIND_STUB: u8 = 0x07;
/// The value is a large collection's ID.
const KIND_LARGE: u8 = 0x08;
/// A deleted record's slot, reserved until the wheel drops its handle.
const KIND_DEAD: u8 = 0x0F;
const FLAG_DEADLINE: u8 = 0x10;
const FLAG_LONG: u8 = 0x20;
/// The wheel holds one entry with this record's handle. Meaningful only in one process's memory.
const FLAG_ARMED: u8 = 0x40;
/// The value is prefixed with metadata. For a hash this is [`FieldEnds`], and for a string that of
/// an [item](super::item).
const FLAG_EXTENDED: u8 = 0x80;

/// Marks a wide deadline, in the last byte of the head of a record with long lengths.
const WIDE_MARK: u8 = 0x80;

/// The lengths that decide a record's layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shape {
    pub(crate) key_bytes: usize,
    pub(crate) value_bytes: usize,
    pub(crate) has_deadline: bool,
    pub(crate) is_wide: bool,
}

impl Shape {
    #[inline]
    pub(crate) fn new(key_bytes: usize, value_bytes: usize, deadline: Option<Deadline>) -> Shape {
        Shape {
            key_bytes,
            value_bytes,
            has_deadline: deadline.is_some(),
            is_wide: deadline.is_some_and(Deadline::is_wide),
        }
    }

    /// Length of the whole record.
    #[inline]
    pub(crate) fn bytes(self) -> usize {
        self.key_start() + self.key_bytes + self.value_bytes
    }

    #[inline]
    fn is_long(self) -> bool {
        self.key_bytes > 0xFF || self.value_bytes > 0xFF || self.is_wide
    }

    #[inline]
    fn key_start(self) -> usize {
        self.deadline_start() + if self.has_deadline { DEADLINE_BYTES } else { 0 }
    }

    #[inline]
    fn deadline_start(self) -> usize {
        HEAD_BYTES + if self.is_long() { LONG_BYTES } else { 0 }
    }

    /// Whether a value of this length keeps the same header layout.
    pub(crate) fn keeps_layout(self, value_bytes: usize) -> bool {
        self.is_long()
            == Shape {
                value_bytes,
                ..self
            }
            .is_long()
    }
}

/// A borrowed record. The slice may extend past the record's end.
#[derive(Clone, Copy)]
pub(crate) struct Record<'a>(&'a [u8]);

impl Heap {
    /// The record in an allocation, as it is in memory. It may be a [stub](super::stub).
    #[inline(always)]
    pub(crate) fn record(&self, handle: Handle) -> Record<'_> {
        Record::trusted(self.bytes(handle))
    }
}

impl<'a> Record<'a> {
    /// Wraps bytes that this process wrote as a record and that have stayed in its memory.
    #[inline]
    pub(crate) fn trusted(bytes: &'a [u8]) -> Record<'a> {
        debug_assert!(
            Record(bytes)
                .extent()
                .is_some_and(|extent| extent <= bytes.len()),
            "not a valid record"
        );
        Record(bytes)
    }

    /// The part of [`Record::check`] that does not depend on the value's type: exactly one record,
    /// in the canonical layout for its lengths.
    #[inline]
    pub(crate) fn check_layout(bytes: &'a [u8]) -> Result<Record<'a>, MalformedRecord> {
        let head = bytes.get(..HEAD_BYTES).ok_or(MalformedRecord)?;
        let head = rkyv::access::<Head, rancor::Failure>(head).map_err(|_| MalformedRecord)?;
        if head.kind_flags & (FLAG_ARMED | KIND_LARGE) != 0 {
            return Err(MalformedRecord);
        }
        let record = Record(bytes);
        if record.extent() != Some(bytes.len()) {
            return Err(MalformedRecord);
        }
        let is_long = head.kind_flags & FLAG_LONG != 0;
        let blank = head.key_bytes == 0 && head.value_bytes == 0;

        if is_long != record.shape().is_long()
            || (is_long && !blank && !record.deadline().is_some_and(Deadline::is_wide))
        {
            return Err(MalformedRecord);
        }
        Ok(record)
    }

    /// The key, the expiry time and the start of the value of a record of `total_bytes`, from its
    /// untrusted first bytes. `None` if those end before the value, or imply another length.
    pub(crate) fn split_front(
        front: &'a [u8],
        total_bytes: usize,
    ) -> Option<(&'a [u8], Option<Deadline>, &'a [u8])> {
        // Only the header is read through it, and `extent` checks that it is there.
        let record = Record(front);
        if record.extent()? != total_bytes {
            return None;
        }
        let (key_bytes, _) = record.lengths();
        let after_header = &front[header_bytes(record.head().kind_flags)..];
        let (key, value) = after_header.split_at_checked(key_bytes)?;
        Some((key, record.deadline(), value))
    }

    /// The record's total length, or `None` if its header is truncated. Safe on untrusted bytes.
    fn extent(self) -> Option<usize> {
        let parts = header_bytes(*self.0.first()?);
        if self.0.len() < parts {
            return None;
        }
        let (key_bytes, value_bytes) = self.lengths();
        Some(parts + key_bytes + value_bytes)
    }

    #[inline]
    fn head(self) -> &'a Head {
        // SAFETY: a record starts with a header, which is six bytes that are valid in any bit
        // pattern. `trusted`, `check` and `extent` have verified that they are present.
        unsafe { rkyv::access_unchecked::<Head>(self.0.get_unchecked(..HEAD_BYTES)) }
    }

    #[inline]
    fn lengths(self) -> (usize, usize) {
        let head = self.head();
        if head.kind_flags & FLAG_LONG == 0 {
            return (usize::from(head.key_bytes), usize::from(head.value_bytes));
        }
        // SAFETY: with this flag the long lengths follow the header, as eight bytes that are valid
        // in any bit pattern.
        let long = unsafe {
            rkyv::access_unchecked::<LongLengths>(
                self.0.get_unchecked(HEAD_BYTES..HEAD_BYTES + LONG_BYTES),
            )
        };
        (
            long.key_bytes.to_native() as usize,
            long.value_bytes.to_native() as usize,
        )
    }

    #[inline]
    pub(crate) fn shape(self) -> Shape {
        let (key_bytes, value_bytes) = self.lengths();
        let head = self.head();
        let is_wide = head.kind_flags & FLAG_LONG != 0 && head.value_bytes & WIDE_MARK != 0;
        Shape {
            key_bytes,
            value_bytes,
            has_deadline: head.kind_flags & FLAG_DEADLINE != 0,
            is_wide,
        }
    }

    /// Exactly the record's bytes.
    #[inline]
    pub(crate) fn bytes(self) -> &'a [u8] {
        let (key_bytes, value_bytes) = self.lengths();
        &self.0[..header_bytes(self.head().kind_flags) + key_bytes + value_bytes]
    }

    #[inline]
    pub(crate) fn core_kind(self) -> Option<Kind> {
        self.tag().core_kind()
    }

    /// Whether its value is of this kind, in any form.
    #[inline]
    pub(crate) fn is(self, kind: Kind) -> bool {
        self.tag().is(kind)
    }

    #[inline]
    pub(crate) fn tag(self) -> Tag {
        Tag(self.head().kind_flags & (KIND_MASK | FLAG_EXTENDED))
    }

    /// Whether it is a stub whose value is in the spill log.
    #[inline]
    pub(crate) fn is_on_disk(self) -> bool {
        self.tag() == Tag::STUB
    }

    /// Whether it stands for a record whose value is on disk or compressed.
    #[inline(always)]
    pub(crate) fn is_stub(self) -> bool {
        self.head().kind_flags & KIND_MASK == KIND_STUB
    }

    #[inline]
    pub(crate) fn key(self) -> &'a [u8] {
        let start = header_bytes(self.head().kind_flags);
        let (key_bytes, _) = self.lengths();
        // SAFETY: a record is at least as long as its flags and lengths imply; see `trusted` and
        // `check`.
        unsafe { self.0.get_unchecked(start..start + key_bytes) }
    }

    #[inline]
    pub(crate) fn value(self) -> &'a [u8] {
        let (key_bytes, value_bytes) = self.lengths();
        let start = header_bytes(self.head().kind_flags) + key_bytes;
        // SAFETY: as in `key`.
        unsafe { self.0.get_unchecked(start..start + value_bytes) }
    }

    /// Whether it has this key.
    #[inline(always)]
    pub(crate) fn has_key(self, key: &[u8]) -> bool {
        bytes::are_equal(self.key(), key)
    }

    #[inline]
    pub(crate) fn deadline(self) -> Option<Deadline> {
        if self.head().kind_flags & FLAG_DEADLINE == 0 {
            return None;
        }
        if self.head().kind_flags & FLAG_LONG != 0 {
            return self.long_deadline();
        }
        Some(
            Some(self.compact_deadline())
                .filter(|deadline| *deadline <= Deadline::MAX)
                .unwrap_or(Deadline::FAR),
        )
    }

    fn long_deadline(self) -> Option<Deadline> {
        let shape = self.shape();
        let start = shape.deadline_start();
        let mut bytes = [0; 8];
        bytes[..DEADLINE_BYTES].copy_from_slice(&self.0[start..start + DEADLINE_BYTES]);
        if shape.is_wide {
            bytes[DEADLINE_BYTES..]
                .copy_from_slice(&[self.head().key_bytes, self.head().value_bytes & !WIDE_MARK]);
            return Some(Deadline(u64::from_le_bytes(bytes)));
        }
        let deadline = Deadline(u64::from_le_bytes(bytes));
        Some(if deadline > Deadline::MAX {
            Deadline::FAR
        } else {
            deadline
        })
    }

    /// Whether the key, or its last field, has expired.
    #[inline]
    pub(crate) fn is_over(self, now: u64) -> bool {
        // For most records, the flags alone show that there is no expiry time.
        self.head().kind_flags & (FLAG_DEADLINE | FLAG_EXTENDED) != 0 && self.has_ended(now)
    }

    #[inline(always)]
    fn has_ended(self, now: u64) -> bool {
        match self.head().kind_flags & (FLAG_LONG | FLAG_EXTENDED) {
            0 => self.compact_deadline().0 <= now.min(Deadline::MAX.0),
            _ => self.has_ended_in_any_layout(now),
        }
    }

    #[inline(never)]
    fn has_ended_in_any_layout(self, now: u64) -> bool {
        self.ends_at().is_some_and(|end| end.0 <= now)
    }

    /// The stored expiry time of a record that has one, and no long lengths.
    #[inline(always)]
    fn compact_deadline(self) -> Deadline {
        short_deadline(
            self.0[HEAD_BYTES..]
                .first_chunk()
                .expect("the record has an expiry time"),
        )
    }

    /// When the key disappears: its own expiry time or that of its last field, whichever is
    /// earlier.
    #[inline]
    pub(crate) fn ends_at(self) -> Option<Deadline> {
        earlier(
            self.deadline(),
            self.field_ends().and_then(|ends| ends.last),
        )
    }

    /// The earliest expiry time of the key or any field, which is when its timer must fire.
    #[inline]
    pub(crate) fn first_expiry(self) -> Option<Deadline> {
        earlier(
            self.deadline(),
            self.field_ends().and_then(|ends| ends.first),
        )
    }

    /// The field expiry bounds of a hash with field TTLs.
    #[inline]
    pub(crate) fn field_ends(self) -> Option<FieldEnds> {
        if !self.tag().is_timed() {
            return None;
        }
        FieldEnds::take(self.value()).map(|(ends, _)| ends)
    }

    /// Whether any hash field has a TTL. A hash in that encoding may have none left.
    #[inline]
    pub(crate) fn has_field_deadlines(self) -> bool {
        self.field_ends().is_some_and(|ends| ends.first.is_some())
    }

    #[inline]
    pub(crate) fn access(self) -> u32 {
        let flags = self.head().kind_flags;
        let [a, b, c] = self.head().access;
        u32::from_le_bytes([flags, a, b, c]) >> 8
    }

    #[inline]
    pub(crate) fn is_armed(self) -> bool {
        self.head().kind_flags & FLAG_ARMED != 0
    }
}

/// A string whose key and value each have at most 255 bytes: most of what a cache holds. Its header
/// has a fixed layout.
pub(crate) struct ShortString<'a> {
    pub(crate) head: &'a mut [u8; HEAD_BYTES],
    /// Its expiry time, if it has one.
    pub(crate) deadline: Option<&'a mut [u8; DEADLINE_BYTES]>,
    /// Its value, and the rest of its slot.
    pub(crate) rest: &'a mut [u8],
}

impl<'a> ShortString<'a> {
    /// The record in `slot`, if it is short, has this tag and this key, and has not expired. The
    /// tag is that of a plain string or an item.
    #[inline(always)]
    pub(crate) fn live(
        slot: &'a mut [u8],
        tag: Tag,
        key: &[u8],
        now: u64,
    ) -> Option<ShortString<'a>> {
        let (head, mut rest) = slot.split_first_chunk_mut::<HEAD_BYTES>()?;
        if head[0] & !(FLAG_DEADLINE | FLAG_ARMED) != tag.0 || usize::from(head[4]) != key.len() {
            return None;
        }
        let mut deadline = None;
        if head[0] & FLAG_DEADLINE != 0 {
            let bytes;
            (bytes, rest) = rest.split_first_chunk_mut::<DEADLINE_BYTES>()?;
            deadline = Some(Some(bytes).filter(|bytes| short_deadline(bytes).0 > now)?);
        }
        let (own_key, rest) = rest.split_at_mut_checked(key.len())?;
        bytes::are_equal(own_key, key).then_some(ShortString {
            head,
            deadline,
            rest,
        })
    }

    #[inline(always)]
    pub(crate) fn value_len(&self) -> usize {
        usize::from(self.head[5])
    }

    #[inline(always)]
    pub(crate) fn is_armed(&self) -> bool {
        self.head[0] & FLAG_ARMED != 0
    }
}

/// An expiry time in the compact layout. [`Deadline::FAR`] reads as one more than
/// [`Deadline::MAX`].
#[inline(always)]
pub(crate) fn short_deadline(&[a, b, c, d, e, f]: &[u8; DEADLINE_BYTES]) -> Deadline {
    Deadline(
        u64::from(u32::from_le_bytes([a, b, c, d])) | u64::from(u16::from_le_bytes([e, f])) << 32,
    )
}

/// The earlier of two optional times.
#[inline]
pub(crate) fn earlier(a: Option<Deadline>, b: Option<Deadline>) -> Option<Deadline> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (one, other) => one.or(other),
    }
}

/// Writes an unarmed record at the start of `target`, which may be longer.
#[inline(always)]
pub(crate) fn write(
    target: &mut [u8],
    tag: Tag,
    access: u32,
    deadline: Option<Deadline>,
    key: &[u8],
    value: &[u8],
) {
    let value_start = write_front(target, tag, access, deadline, key, value.len());
    bytes::copy(&mut target[value_start..], value);
}

/// Writes everything except the value. Returns the value's offset.
#[inline(always)]
pub(crate) fn write_front(
    target: &mut [u8],
    tag: Tag,
    access: u32,
    deadline: Option<Deadline>,
    key: &[u8],
    value_bytes: usize,
) -> usize {
    let start = write_header(target, tag, access, deadline, key.len(), value_bytes);
    bytes::copy(&mut target[start..], key);
    start + key.len()
}

/// Writes everything before the key. Returns the key's offset.
#[inline(always)]
pub(crate) fn write_header(
    target: &mut [u8],
    tag: Tag,
    access: u32,
    deadline: Option<Deadline>,
    key_bytes: usize,
    value_bytes: usize,
) -> usize {
    let shape = Shape::new(key_bytes, value_bytes, deadline);
    let [access_0, access_1, access_2, _] = access.to_le_bytes();
    let Tag(mut flags) = tag;
    if shape.is_long() {
        flags |= FLAG_LONG;
        target[..HEAD_BYTES].copy_from_slice(&[flags, access_0, access_1, access_2, 0, 0]);
        let key_bytes = length_u32(key_bytes);
        let value_bytes = length_u32(value_bytes);
        target[HEAD_BYTES..HEAD_BYTES + 4].copy_from_slice(&key_bytes.to_le_bytes());
        target[HEAD_BYTES + 4..HEAD_BYTES + LONG_BYTES].copy_from_slice(&value_bytes.to_le_bytes());
    } else {
        target[..HEAD_BYTES].copy_from_slice(&[
            flags,
            access_0,
            access_1,
            access_2,
            key_bytes as u8,
            value_bytes as u8,
        ]);
    }
    if let Some(deadline) = deadline {
        target[0] |= FLAG_DEADLINE;
        set_deadline(target, deadline);
    }
    shape.key_start()
}

/// Changes the expiry time of a record that has one of the same width.
#[inline]
pub(crate) fn set_deadline(target: &mut [u8], deadline: Deadline) {
    debug_assert!(target[0] & FLAG_DEADLINE != 0);
    let start = HEAD_BYTES
        + if target[0] & FLAG_LONG != 0 {
            LONG_BYTES
        } else {
            0
        };
    let bytes = deadline.clamped().0.to_le_bytes();
    target[start..start + DEADLINE_BYTES].copy_from_slice(&bytes[..DEADLINE_BYTES]);
    if deadline.is_wide() {
        target[4..HEAD_BYTES].copy_from_slice(&[bytes[6], bytes[7] | WIDE_MARK]);
    }
}

/// Changes the value's length of a record whose layout stays (see [`Shape::keeps_layout`]) and
/// returns the value.
pub(crate) fn set_value_bytes(target: &mut [u8], value_bytes: usize) -> &mut [u8] {
    if target[0] & FLAG_LONG != 0 {
        target[HEAD_BYTES + 4..HEAD_BYTES + LONG_BYTES]
            .copy_from_slice(&length_u32(value_bytes).to_le_bytes());
    } else {
        target[5] = value_bytes as u8;
    }
    let shape = Record::trusted(target).shape();
    debug_assert_eq!(shape.value_bytes, value_bytes);
    &mut target[shape.key_start() + shape.key_bytes..shape.bytes()]
}

/// The access bits of the record that `bytes` start with.
#[inline]
pub(crate) fn access_of(bytes: &[u8]) -> u32 {
    u32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]) >> 8
}

/// Sets the access bits.
#[inline]
pub(crate) fn set_access(target: &mut [u8], access: u32) {
    target[1..4].copy_from_slice(&access.to_le_bytes()[..3]);
}

/// Sets whether the wheel holds this record's handle.
#[inline]
pub(crate) fn set_armed(target: &mut [u8], armed: bool) {
    if armed {
        target[0] |= FLAG_ARMED;
    } else {
        target[0] &= !FLAG_ARMED;
    }
}

/// Marks a slot whose record is gone while the wheel still holds its handle.
#[inline]
pub(crate) fn set_dead(target: &mut [u8]) {
    target[0] = KIND_DEAD;
}

/// Whether a slot that the wheel refers to no longer holds a record.
#[inline]
pub(crate) fn is_dead(bytes: &[u8]) -> bool {
    // A large record's body is freed immediately, which leaves no bytes to read.
    bytes
        .first()
        .is_none_or(|flags| flags & KIND_MASK == KIND_DEAD)
}

fn length_u32(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("commands refuse strings above 512 MiB")
}

/// Bytes before the key in a record with these flags.
#[inline]
fn header_bytes(flags: u8) -> usize {
    HEAD_BYTES
        + if flags & FLAG_LONG != 0 {
            LONG_BYTES
        } else {
            0
        }
        + if flags & FLAG_DEADLINE != 0 {
            DEADLINE_BYTES
        } else {
            0
        }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn written(deadline: Option<u64>, key: &[u8], value: &[u8]) -> Vec<u8> {
        let shape = Shape::new(key.len(), value.len(), deadline.map(Deadline));
        let mut bytes = vec![0xEE; shape.bytes()];
        write(
            &mut bytes,
            Tag::of(Kind::String),
            0x0012_3456,
            deadline.map(Deadline),
            key,
            value,
        );
        bytes
    }

    #[test]
    fn record_sizes_match_the_documented_layout() {
        assert_eq!(written(None, &[1; 16], &[2; 16]).len(), 38);
        assert_eq!(written(Some(1), &[1; 16], &[2; 16]).len(), 44);
        assert_eq!(written(None, &[1; 255], &[2; 255]).len(), 516);
        assert_eq!(written(None, &[1; 16], &[2; 256]).len(), 6 + 8 + 272);
    }

    #[test]
    fn layout_is_stable() {
        assert_eq!(
            written(Some(Deadline::FAR.0), b"k", b"v"),
            b"\x10\x56\x34\x12\x01\x01\xff\xff\xff\xff\xff\xffkv"
        );
        assert_eq!(
            written(Some(0x0807_0605_0403_0201), b"k", b"v"),
            b"\x30\x56\x34\x12\x07\x88\x01\0\0\0\x01\0\0\0\x01\x02\x03\x04\x05\x06kv"
        );
        assert_eq!(
            written(Some(0x0605_0403_0201), b"k", b"v"),
            b"\x10\x56\x34\x12\x01\x01\x01\x02\x03\x04\x05\x06kv"
        );
        let mut expected = b"\x20\x56\x34\x12\x00\x00\x01\x00\x00\x00\x00\x01\x00\x00k".to_vec();
        expected.extend([7; 256]);
        assert_eq!(written(None, b"k", &[7; 256]), expected);
    }

    #[test]
    fn malformed_bytes_are_rejected() {
        let good = written(Some(5), b"key", b"value");
        assert!(Record::check(&good).is_ok());
        for len in 0..good.len() {
            assert!(Record::check(&good[..len]).is_err(), "truncated to {len}");
        }
        for (flags, why) in [
            (0x16, "unknown extension code"),
            (0x17, "unknown kind"),
            (0x11, "not a list"),
            (0x18, "large"),
            (0x1F, "dead"),
            (0x50, "armed"),
            (0x90, "a string with field TTLs"),
            (0x94, "a hash with field TTLs but no fields"),
            (0x30, "long"),
            (0x00, "no deadline"),
        ] {
            let mut bad = good.clone();
            bad[0] = flags;
            assert!(Record::check(&bad).is_err(), "{why}");
        }
        let mut long = written(None, b"k", &[7; 256]);
        assert!(Record::check(&long).is_ok());
        long[4] = 1;
        assert!(Record::check(&long).is_err(), "both short and long lengths");
        let mut short = vec![0x20, 0, 0, 0, 0, 0, 1, 0, 0, 0, 1, 0, 0, 0];
        short.extend(b"kv");
        assert!(
            Record::check(&short).is_err(),
            "long lengths that were not needed"
        );
        let huge = [
            0x20, 0, 0, 0, 0, 0, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF,
        ];
        assert!(Record::check(&huge).is_err());
    }

    proptest! {
        #[test]
        fn encoding_round_trips(
            key in prop::collection::vec(any::<u8>(), 0..300),
            value in prop::collection::vec(any::<u8>(), 0..600),
            deadline in prop::option::of(prop_oneof![
                0..=Deadline::MAX.0,
                0..Deadline::FAR.0,
                Just(Deadline::FAR.0)
            ]),
            armed: bool,
            access in 0u32..1 << 24
        ) {
            let mut bytes = written(deadline, &key, &value);
            set_armed(&mut bytes, armed);
            set_access(&mut bytes, access);
            bytes.push(0xAA); // Slots are longer than records.
            let record = Record::trusted(&bytes);
            prop_assert_eq!(record.key(), &key[..]);
            prop_assert_eq!(record.value(), &value[..]);
            prop_assert_eq!(record.deadline(), deadline.map(Deadline));
            prop_assert_eq!(record.is_armed(), armed);
            prop_assert_eq!(record.access(), access);
            prop_assert_eq!(record.bytes(), &bytes[..bytes.len() - 1]);
            prop_assert!(!is_dead(&bytes));
            let checked = Record::check(record.bytes()).map(|_| ());
            prop_assert_eq!(checked, if armed { Err(MalformedRecord) } else { Ok(()) });
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
            if let Ok(record) = Record::check(&bytes) {
                prop_assert_eq!(record.bytes(), &bytes[..]);
                let _ = (
                    record.key(),
                    record.value(),
                    record.deadline(),
                    record.core_kind(),
                );
            }
        }
    }
}
