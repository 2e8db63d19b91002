//! The snapshot file format. `shard/snapshot.rs` has the scan that produces it.
//!
//! A file is a sequence of blocks of whole items. Each partition has a
//! [`SnapshotItem::SectionStart`], its records, and a [`SnapshotItem::SectionEnd`] with their count
//! and digest, or a [`SnapshotItem::Void`] if its scan restarted. The scan emits the records and
//! the file writer adds the rest.

pub mod digest;
pub mod incremental;
pub mod verifier;

pub use crate::collection::stream::StreamRest;

use crate::key::Db;
use crate::ownership::Ownership;
use crate::storage::record::{Deadline, Kind, MalformedRecord, Record, Tag};
use crate::value::RecordDigest;
use crate::wal::{Generation, LogError, Lsn, varint};

/// A longer record is emitted in slices.
pub const RECORD_BYTES_WHOLE_MAX: usize = 1024 * 1024;

/// Length of a slice.
pub const SLICE_BYTES: usize = 256 * 1024;

/// One item of a snapshot file, borrowed from its block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotItem<'a> {
    /// A partition's records follow.
    SectionStart {
        /// The partition number.
        partition: u16,
        /// The first WAL entry that these records do not include.
        as_of: (Generation, Lsn),
        /// The entry clock at that point. Records that had expired by then are omitted.
        clock_ms: u64,
    },
    /// A record, in the form of [`crate::Shard::export`].
    Record {
        /// Its database.
        db: Db,
        /// The whole record.
        bytes: &'a [u8],
    },
    /// A slice of a long record. Slices are in order, though other records may come between them.
    Slice {
        /// Its database.
        db: Db,
        /// The record's length.
        total: u64,
        /// The slice's offset in the record.
        offset: u64,
        /// The slice.
        bytes: &'a [u8],
    },
    /// Some elements of a large collection, encoded as a record. Parts are consecutive, though
    /// other records may come between them. A list's elements are in order.
    Part {
        /// Its database.
        db: Db,
        /// The collection's total number of elements.
        total: u64,
        /// The number of elements in earlier parts.
        offset: u64,
        /// A record of these elements only.
        bytes: &'a [u8],
    },
    /// Part of a large stream, encoded as a record: a run of entries, or of one group's pending
    /// entries. Parts are in order, though other records may come between them.
    StreamPart {
        /// Its database.
        db: Db,
        /// What remains after this part.
        rest: StreamRest,
        /// A record of this part only.
        bytes: &'a [u8],
    },
    /// A function library, in the section of [`crate::LIBRARIES_AT`]. Not part of the section's
    /// count or digest.
    Library {
        /// The library's name.
        name: &'a [u8],
        /// Its source.
        code: &'a [u8],
    },
    /// A system record, in the section of [`crate::system::SYSTEM_PARTITION`]. Not part of the
    /// section's count or digest.
    System {
        /// The record's name.
        name: &'a [u8],
        /// The record's value.
        value: &'a [u8],
    },
    /// A chunk of a versioned store. Not part of the section's count or digest: a store carries its
    /// own digest.
    Store {
        /// The store's database.
        db: Db,
        /// The store's name.
        name: &'a [u8],
        /// See [`crate::stores::Snapshot`].
        chunk: &'a [u8],
    },
    /// The ownership of the section's partition, if it has ever moved.
    Ownership(Ownership),
    /// The end of a partition's records.
    SectionEnd {
        /// The partition number.
        partition: u16,
        /// The number of records.
        count: u64,
        /// XOR of the record digests.
        digest: u64,
    },
    /// Discards the partition's items so far, because its scan restarted.
    Void {
        /// The partition number.
        partition: u16,
    },
    /// The file is complete.
    End {
        /// The number of sections, excluding discarded ones.
        sections: u16,
    },
}

const SECTION_START: u8 = 1;
const RECORD: u8 = 2;
const SLICE: u8 = 3;
const SECTION_END: u8 = 4;
const VOID: u8 = 5;
const END: u8 = 6;
const PART: u8 = 7;
const STREAM_PART: u8 = 8;
const LIBRARY: u8 = 9;
const SYSTEM: u8 = 10;
const STORE: u8 = 11;
const OWNERSHIP: u8 = 12;

impl<'a> SnapshotItem<'a> {
    /// Appends the encoded item to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match *self {
            SnapshotItem::SectionStart {
                partition,
                as_of: (generation, lsn),
                clock_ms,
            } => {
                out.push(SECTION_START);
                out.extend_from_slice(&partition.to_le_bytes());
                for number in [generation.0, lsn.0, clock_ms] {
                    out.extend_from_slice(&number.to_le_bytes());
                }
            }
            SnapshotItem::Record { db, bytes } => put_record(db, bytes, out),
            SnapshotItem::Slice {
                db,
                total,
                offset,
                bytes,
            } => {
                out.push(SLICE);
                for number in [u64::from(db.0), total, offset, bytes.len() as u64] {
                    varint::put(number, out);
                }
                out.extend_from_slice(bytes);
            }
            SnapshotItem::Part {
                db,
                total,
                offset,
                bytes,
            } => {
                out.push(PART);
                for number in [u64::from(db.0), total, offset, bytes.len() as u64] {
                    varint::put(number, out);
                }
                out.extend_from_slice(bytes);
            }
            SnapshotItem::StreamPart { db, rest, bytes } => {
                out.push(STREAM_PART);
                for number in [
                    u64::from(db.0),
                    rest.nodes,
                    rest.groups,
                    rest.consumers,
                    rest.pending,
                    bytes.len() as u64,
                ] {
                    varint::put(number, out);
                }
                out.extend_from_slice(bytes);
            }
            SnapshotItem::Library { name, code } => put_named(LIBRARY, name, code, out),
            SnapshotItem::System { name, value } => put_named(SYSTEM, name, value, out),
            SnapshotItem::Store { db, name, chunk } => {
                put_named(STORE, name, chunk, out);
                varint::put(u64::from(db.0), out);
            }
            SnapshotItem::Ownership(ownership) => {
                out.push(OWNERSHIP);
                out.extend(ownership.to_bytes());
            }
            SnapshotItem::SectionEnd {
                partition,
                count,
                digest,
            } => {
                out.push(SECTION_END);
                out.extend_from_slice(&partition.to_le_bytes());
                out.extend_from_slice(&count.to_le_bytes());
                out.extend_from_slice(&digest.to_le_bytes());
            }
            SnapshotItem::Void { partition } => {
                out.push(VOID);
                out.extend_from_slice(&partition.to_le_bytes());
            }
            SnapshotItem::End { sections } => {
                out.push(END);
                out.extend_from_slice(&sections.to_le_bytes());
            }
        }
    }

    /// Takes an item from the front of a block's payload; `None` at its end.
    ///
    /// # Errors
    /// If the next bytes are not a valid item. Nothing is consumed then.
    pub fn take(block: &mut &'a [u8]) -> Result<Option<SnapshotItem<'a>>, LogError> {
        if block.is_empty() {
            return Ok(None);
        }
        let mut left = *block;
        let item = take(&mut left).ok_or_else(|| {
            LogError::new(0, "invalid snapshot item in a block with a valid checksum")
        })?;
        *block = left;
        Ok(Some(item))
    }

    /// The key of a whole record, for prefetching ahead of [`crate::Shard::load`].
    pub fn key(&self) -> Option<&'a [u8]> {
        let SnapshotItem::Record { bytes, .. } = *self else {
            return None;
        };
        Record::check(bytes).ok().map(Record::key)
    }
}

fn put_named(tag: u8, name: &[u8], value: &[u8], out: &mut Vec<u8>) {
    out.push(tag);
    for bytes in [name, value] {
        varint::put(bytes.len() as u64, out);
        out.extend_from_slice(bytes);
    }
}

/// Appends a record as an item. Clears the armed flag, which is local to a shard.
pub(crate) fn put_record(db: Db, bytes: &[u8], out: &mut Vec<u8>) {
    out.push(RECORD);
    varint::put(u64::from(db.0), out);
    varint::put(bytes.len() as u64, out);
    let from = out.len();
    out.extend_from_slice(bytes);
    crate::storage::record::set_armed(&mut out[from..], false);
}

fn take<'a>(bytes: &mut &'a [u8]) -> Option<SnapshotItem<'a>> {
    let (tag, rest) = bytes.split_first()?;
    *bytes = rest;
    let db = |bytes: &mut &'a [u8]| Some(Db(u16::try_from(varint::take(bytes)?).ok()?));
    Some(match *tag {
        SECTION_START => SnapshotItem::SectionStart {
            partition: u16::from_le_bytes(fixed(bytes)?),
            as_of: (
                Generation(u64::from_le_bytes(fixed(bytes)?)),
                Lsn(u64::from_le_bytes(fixed(bytes)?)),
            ),
            clock_ms: u64::from_le_bytes(fixed(bytes)?),
        },
        RECORD => SnapshotItem::Record {
            db: db(bytes)?,
            bytes: take_bytes(bytes)?,
        },
        SLICE => SnapshotItem::Slice {
            db: db(bytes)?,
            total: varint::take(bytes)?,
            offset: varint::take(bytes)?,
            bytes: take_bytes(bytes)?,
        },
        PART => SnapshotItem::Part {
            db: db(bytes)?,
            total: varint::take(bytes)?,
            offset: varint::take(bytes)?,
            bytes: take_bytes(bytes)?,
        },
        STREAM_PART => SnapshotItem::StreamPart {
            db: db(bytes)?,
            rest: StreamRest {
                nodes: varint::take(bytes)?,
                groups: varint::take(bytes)?,
                consumers: varint::take(bytes)?,
                pending: varint::take(bytes)?,
            },
            bytes: take_bytes(bytes)?,
        },
        LIBRARY => SnapshotItem::Library {
            name: take_bytes(bytes)?,
            code: take_bytes(bytes)?,
        },
        SYSTEM => SnapshotItem::System {
            name: take_bytes(bytes)?,
            value: take_bytes(bytes)?,
        },
        STORE => SnapshotItem::Store {
            name: take_bytes(bytes)?,
            chunk: take_bytes(bytes)?,
            db: db(bytes)?,
        },
        OWNERSHIP => SnapshotItem::Ownership(Ownership::from_bytes(fixed(bytes)?)?),
        SECTION_END => SnapshotItem::SectionEnd {
            partition: u16::from_le_bytes(fixed(bytes)?),
            count: u64::from_le_bytes(fixed(bytes)?),
            digest: u64::from_le_bytes(fixed(bytes)?),
        },
        VOID => SnapshotItem::Void {
            partition: u16::from_le_bytes(fixed(bytes)?),
        },
        END => SnapshotItem::End {
            sections: u16::from_le_bytes(fixed(bytes)?),
        },
        _ => return None,
    })
}

fn fixed<const BYTES: usize>(bytes: &mut &[u8]) -> Option<[u8; BYTES]> {
    let (taken, rest) = bytes.split_first_chunk::<BYTES>()?;
    *bytes = rest;
    Some(*taken)
}

fn take_bytes<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(varint::take(bytes)?).ok()?;
    let (taken, rest) = bytes.split_at_checked(len)?;
    *bytes = rest;
    Some(taken)
}

/// The outcome of one scan step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The scan has more to emit.
    More,
    /// The scan is complete.
    Done {
        /// The number of records emitted.
        count: u64,
        /// XOR of the record digests.
        digest: u64,
    },
    /// The partition was flushed or swapped. The scan has ended, and its output must be discarded.
    /// Start a new one.
    Restart,
}

/// Whether a loaded record is a whole value or part of one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// The whole value.
    Whole,
    /// The first part of a collection with this many elements.
    First(u64),
    /// The first part of a stream.
    FirstOfStream,
    /// A further part of the preceding collection.
    Next,
}

/// A record read from a snapshot.
#[derive(Clone, Copy, Debug)]
pub struct Loaded<'a> {
    /// Its database.
    pub db: Db,
    /// The record's bytes.
    pub bytes: &'a [u8],
    /// How much of the value it holds.
    pub extent: Extent,
}

/// The error for a part that is out of sequence.
const SLICE_OUT_OF_SEQUENCE: &str = "record slice is out of sequence";
const PART_OUT_OF_SEQUENCE: &str = "collection part is out of sequence";

/// Reassembles sliced records and validates the order of collection parts. Buffers at most one
/// record.
#[derive(Clone, Debug, Default)]
pub(crate) struct Assembly {
    db: Db,
    total: u64,
    bytes: Vec<u8>,
    parts: Option<Parts>,
}

/// A partially read collection.
#[derive(Clone, Debug)]
struct Parts {
    db: Db,
    head: (Tag, Option<Deadline>, Box<[u8]>),
    total: u64,
    /// The number of elements read so far.
    len: u64,
    /// For a stream, what remains to be read.
    rest: StreamRest,
}

impl Assembly {
    /// Returns the record that this item completes, if any.
    pub(crate) fn add<'s>(
        &'s mut self,
        item: &SnapshotItem<'s>,
    ) -> Result<Option<(Db, Record<'s>, Extent)>, LogError> {
        let malformed =
            |MalformedRecord| LogError::new(0, "malformed record in a block with a valid checksum");
        match *item {
            SnapshotItem::Record { db, bytes } => Ok(Some((
                db,
                Record::check(bytes).map_err(malformed)?,
                Extent::Whole,
            ))),
            SnapshotItem::Part {
                db,
                total,
                offset,
                bytes,
            } => {
                let record = Record::check(bytes).map_err(malformed)?;
                Ok(Some((
                    db,
                    record,
                    self.add_part(db, total, offset, record)?,
                )))
            }
            SnapshotItem::StreamPart { db, rest, bytes } => {
                let record = Record::check(bytes).map_err(malformed)?;
                Ok(Some((db, record, self.add_stream_part(db, rest, record)?)))
            }
            SnapshotItem::Slice {
                db,
                total,
                offset,
                bytes,
            } => {
                if offset == 0 {
                    self.db = db;
                    self.total = total;
                    self.bytes = Vec::new();
                }
                let len = self.bytes.len() as u64;
                if offset != len
                    || (db, total) != (self.db, self.total)
                    || bytes.is_empty()
                    || bytes.len() as u64 > total - len
                {
                    return Err(LogError::new(0, SLICE_OUT_OF_SEQUENCE));
                }
                self.bytes.extend_from_slice(bytes);
                if (self.bytes.len() as u64) < total {
                    return Ok(None);
                }
                Ok(Some((
                    db,
                    Record::check(&self.bytes).map_err(malformed)?,
                    Extent::Whole,
                )))
            }
            _ => {
                *self = Assembly::default();
                Ok(None)
            }
        }
    }

    fn add_part(
        &mut self,
        db: Db,
        total: u64,
        offset: u64,
        record: Record<'_>,
    ) -> Result<Extent, LogError> {
        let wrong = LogError::new(0, PART_OUT_OF_SEQUENCE);
        let has_elements = matches!(
            record.core_kind(),
            Some(Kind::List | Kind::Set | Kind::SortedSet | Kind::Hash)
        );
        if !has_elements {
            return Err(wrong);
        }
        let head = (record.tag(), record.deadline(), record.key().into());
        let extent = if offset == 0 {
            Extent::First(total)
        } else {
            Extent::Next
        };
        let mut parts = match self.parts.take() {
            None if offset == 0 => Parts {
                db,
                head,
                total,
                len: 0,
                rest: StreamRest::default(),
            },
            Some(parts)
                if offset > 0
                    && (parts.db, parts.total, parts.len) == (db, total, offset)
                    && parts.head == head =>
            {
                parts
            }
            _ => return Err(wrong),
        };
        parts.len += record.elements().len() as u64;
        if parts.len > total {
            return Err(wrong);
        }
        self.parts = Some(parts).filter(|parts| parts.len < total);
        Ok(extent)
    }

    fn add_stream_part(
        &mut self,
        db: Db,
        rest: StreamRest,
        record: Record<'_>,
    ) -> Result<Extent, LogError> {
        let head = (record.tag(), record.deadline(), record.key().into());
        let extent = match &self.parts {
            _ if record.tag() != Tag::of(Kind::Stream) => {
                return Err(LogError::new(0, PART_OUT_OF_SEQUENCE));
            }
            None => Extent::FirstOfStream,
            Some(parts) if rest < parts.rest && (parts.db, &parts.head) == (db, &head) => {
                Extent::Next
            }
            Some(_) => return Err(LogError::new(0, PART_OUT_OF_SEQUENCE)),
        };
        self.parts = (!rest.is_over()).then_some(Parts {
            db,
            head,
            total: 0,
            len: 0,
            rest,
        });
        Ok(extent)
    }

    /// Whether more parts of a collection are expected.
    pub(crate) fn has_parts(&self) -> bool {
        self.parts.is_some()
    }

    /// Whether a sliced record or a multi-part collection is incomplete.
    pub(crate) fn is_open(&self) -> bool {
        (self.bytes.len() as u64) < self.total || self.has_parts()
    }
}

/// Verifies a section's record count and digest while it is read.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    assembly: Assembly,
    count: u64,
    digest: u64,
}

impl Tally {
    /// Adds the next item, and verifies the totals at a section's end. A section start or a void
    /// resets them. Returns the record that this item completes, if any.
    ///
    /// # Errors
    /// If a record is malformed, or the section's count or digest does not match.
    pub fn add<'s>(&'s mut self, item: &SnapshotItem<'s>) -> Result<Option<Loaded<'s>>, LogError> {
        match *item {
            SnapshotItem::Record { .. }
            | SnapshotItem::Slice { .. }
            | SnapshotItem::Part { .. }
            | SnapshotItem::StreamPart { .. } => {}
            SnapshotItem::SectionEnd { count, digest, .. } => {
                let is_valid =
                    !self.assembly.is_open() && (count, digest) == (self.count, self.digest);
                *self = Tally::default();
                return if is_valid {
                    Ok(None)
                } else {
                    Err(LogError::new(0, "section record count or digest mismatch"))
                };
            }
            SnapshotItem::Library { .. }
            | SnapshotItem::System { .. }
            | SnapshotItem::Store { .. }
            | SnapshotItem::Ownership(_) => {
                return Ok(None);
            }
            _ => {
                *self = Tally::default();
                return Ok(None);
            }
        }
        let Some((db, record, extent)) = self.assembly.add(item)? else {
            return Ok(None);
        };
        self.count += u64::from(extent != Extent::Next);
        self.digest ^= match *item {
            SnapshotItem::Part { offset, .. } => digest_of_part(record, &[offset]),
            SnapshotItem::StreamPart { rest, .. } => digest_of_part(record, &place_of(rest)),
            _ => RecordDigest::of_record(record),
        };
        Ok(Some(Loaded {
            db,
            bytes: record.bytes(),
            extent,
        }))
    }
}

/// A part's position in its stream.
pub(crate) fn place_of(rest: StreamRest) -> [u64; 4] {
    [rest.nodes, rest.groups, rest.consumers, rest.pending]
}

/// The digest of a collection part and its position.
pub(crate) fn digest_of_part(record: Record<'_>, place: &[u64]) -> u64 {
    let mut digest = RecordDigest::new(record.key(), record.value().len());
    digest.value(record.value());
    place
        .iter()
        .for_each(|number| digest.value(&number.to_le_bytes()));
    digest.finish(record.deadline())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn item() -> impl Strategy<Value = (u8, u16, [u64; 3], Vec<u8>)> {
        (
            1..11u8,
            any::<u16>(),
            any::<[u64; 3]>(),
            prop::collection::vec(any::<u8>(), 6..300),
        )
    }

    fn with<T>(
        (tag, small, [a, b, c], bytes): &(u8, u16, [u64; 3], Vec<u8>),
        check: impl FnOnce(SnapshotItem<'_>) -> T,
    ) -> T {
        let mut bytes = bytes.clone();
        bytes[0] &= !0x40; // Encoding clears the armed flag.
        check(match tag {
            1 => SnapshotItem::SectionStart {
                partition: *small,
                as_of: (Generation(*a), Lsn(*b)),
                clock_ms: *c,
            },
            2 => SnapshotItem::Record {
                db: Db(*small),
                bytes: &bytes,
            },
            3 => SnapshotItem::Slice {
                db: Db(*small),
                total: *a,
                offset: *b,
                bytes: &bytes,
            },
            4 => SnapshotItem::SectionEnd {
                partition: *small,
                count: *a,
                digest: *b,
            },
            5 => SnapshotItem::Void { partition: *small },
            7 => SnapshotItem::Part {
                db: Db(*small),
                total: *a,
                offset: *b,
                bytes: &bytes,
            },
            8 => {
                let rest = StreamRest {
                    nodes: *a,
                    groups: *b,
                    consumers: *c,
                    pending: a ^ b,
                };
                SnapshotItem::StreamPart {
                    db: Db(*small),
                    rest,
                    bytes: &bytes,
                }
            }
            9 => SnapshotItem::Library {
                name: &bytes[..3],
                code: &bytes,
            },
            10 => SnapshotItem::System {
                name: &bytes[..3],
                value: &bytes,
            },
            _ => SnapshotItem::End { sections: *small },
        })
    }

    #[test]
    fn layout_is_stable() {
        let mut out = Vec::new();
        SnapshotItem::SectionStart {
            partition: 1,
            as_of: (Generation(2), Lsn(3)),
            clock_ms: 4,
        }
        .encode(&mut out);
        SnapshotItem::Record {
            db: Db(200),
            bytes: b"\x00abc",
        }
        .encode(&mut out);
        SnapshotItem::Slice {
            db: Db(1),
            total: 300,
            offset: 0,
            bytes: b"xy",
        }
        .encode(&mut out);
        SnapshotItem::SectionEnd {
            partition: 1,
            count: 2,
            digest: 3,
        }
        .encode(&mut out);
        SnapshotItem::Void { partition: 7 }.encode(&mut out);
        SnapshotItem::End { sections: 9 }.encode(&mut out);
        SnapshotItem::Part {
            db: Db(1),
            total: 300,
            offset: 2,
            bytes: b"xyz",
        }
        .encode(&mut out);
        let rest = StreamRest {
            nodes: 300,
            groups: 2,
            consumers: 3,
            pending: 4,
        };
        SnapshotItem::StreamPart {
            db: Db(1),
            rest,
            bytes: b"xyz",
        }
        .encode(&mut out);
        SnapshotItem::Library {
            name: b"lib",
            code: b"#!lua",
        }
        .encode(&mut out);
        SnapshotItem::System {
            name: b"n",
            value: b"vv",
        }
        .encode(&mut out);
        let expected: &[u8] = b"\x01\x01\0\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\
            \x02\xC8\x01\x04\0abc\x03\x01\xAC\x02\0\x02xy\x04\x01\0\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\
            \0\0\x05\x07\0\x06\x09\0\x07\x01\xAC\x02\x02\x03xyz\x08\x01\xAC\x02\x02\x03\x04\x03xyz\
            \x09\x03lib\x05#!lua\x0A\x01n\x02vv";
        assert_eq!(out, expected);
    }

    #[test]
    fn out_of_order_slices_are_rejected() {
        let slice = |db, total, offset, bytes| SnapshotItem::Slice {
            db: Db(db),
            total,
            offset,
            bytes,
        };
        for second in [
            slice(0, 10, 4, b"abc"),
            slice(0, 10, 2, b"abc"),
            slice(0, 9, 3, b"abc"),
            slice(1, 10, 3, b"abc"),
            slice(0, 10, 3, b"12345678"),
            slice(0, 10, 3, b""),
        ] {
            let mut tally = Tally::default();
            tally.add(&slice(0, 10, 0, b"abc")).unwrap();
            assert!(tally.add(&second).is_err(), "{second:?}");
        }
        let mut tally = Tally::default();
        tally.add(&slice(0, 10, 0, b"abc")).unwrap();
        assert!(
            tally
                .add(&SnapshotItem::SectionEnd {
                    partition: 0,
                    count: 0,
                    digest: 0
                })
                .is_err(),
            "an incomplete record"
        );
    }

    proptest! {
        #[test]
        fn encoding_round_trips(
            items in prop::collection::vec(item(), 0..10),
            cut in 0usize..1 << 16
        ) {
            let mut out = Vec::new();
            items
                .iter()
                .for_each(|item| with(item, |item| item.encode(&mut out)));
            let mut left = &out[..];
            for item in &items {
                let read = SnapshotItem::take(&mut left).unwrap().unwrap();
                with(item, |expected| assert_eq!(read, expected));
            }
            prop_assert_eq!(SnapshotItem::take(&mut left), Ok(None));
            if let Some(last) = items.last() {
                let mut bytes = Vec::new();
                with(last, |item| item.encode(&mut bytes));
                let mut cut = &bytes[..1 + cut % (bytes.len() - 1)];
                prop_assert!(cut.len() == bytes.len() || SnapshotItem::take(&mut cut).is_err());
            }
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..80)) {
            let mut left = &bytes[..];
            let mut tally = Tally::default();
            while let Ok(Some(item)) = SnapshotItem::take(&mut left) {
                let _ = (item.key(), tally.add(&item).is_ok());
            }
        }
    }
}
