//! The RDB serialization format: `DUMP` payloads here, and whole files through [`Reader`] and
//! [`Writer`].
//!
//! Reads Redis' versions 1 to 15 and Valkey's version 80. Writes the plain encodings, which every
//! server reads; [`Dialect`] covers the exceptions. Input is untrusted: a declared length never
//! reserves memory, and malformed input never panics.

mod chunks;
mod collection;
mod crc64;
mod dialect;
mod functions;
mod indexes;
pub(crate) mod intset;
mod item;
pub(crate) mod listpack;
mod lzf;
mod module;
mod pieces;
mod reader;
mod small;
mod source;
pub(crate) mod stream;
mod structure;
mod template;
mod usage;
mod writer;
pub(crate) mod ziplist;
pub(crate) mod zipmap;

use crate::collection::PackLimits;
use crate::collection::element::Element;
use crate::collection::pack::Pack;
use crate::collection::stream::Stream;
use crate::number::{self, Digits};
use crate::storage::record::Kind;
use crate::value::bloom::OwnedFilter;
use crate::value::json::Document;
use crate::value::{Type, ValueType, with_type};
use listpack::BackLength;
use std::borrow::Cow;

pub use collection::Collection;
pub(crate) use collection::{Form, Since};
pub use crc64::{crc64, crc64_append};
pub use dialect::Dialect;
pub use functions::{decode_functions, encode_functions};
pub use item::{ItemAttributes, ItemValue};
pub(crate) use module::{MODULE_VERSIONS, ModuleItem, module_id};
pub use pieces::{Binding, Leaf};
pub use reader::{Entry, Item, Position, Reader, Value};
pub use source::ReadError;
pub use stream::without_active_times;
pub(crate) use structure::Family;
pub use structure::OtherKind;
pub(crate) use template::TemplateForm;
pub(crate) use usage::COUNTER_START;
pub use usage::KeyUsage;
pub use writer::Writer;

/// A decoded `DUMP` payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decoded<'a> {
    /// A string, borrowed from the payload if it is stored there unencoded.
    String(Cow<'a, [u8]>),
    /// A valid item prefix, followed by its string.
    Item(Vec<u8>),
    /// A list, a set, a sorted set, a hash or a stream.
    Collection {
        /// The collection's type.
        kind: Kind,
        /// The elements, in the packed form that records use.
        packed: Vec<u8>,
    },
    /// A packed hash that includes field expiry times.
    TimedHash(Vec<u8>),
    Json(Document),
    Bloom(OwnedFilter),
}

impl<'a> Decoded<'a> {
    /// Takes a valid packed value. `None` for an extension type that has no variant here.
    fn from_packed(value_type: Type, packed: Cow<'a, [u8]>) -> Option<Decoded<'a>> {
        Some(match value_type {
            Type::String => Decoded::String(packed),
            Type::Item => Decoded::Item(packed.into_owned()),
            Type::TimedHash => Decoded::TimedHash(packed.into_owned()),
            Type::Json => Decoded::Json(Document::from_packed(packed.into_owned())),
            Type::Bloom => Decoded::Bloom(OwnedFilter::from_packed(packed.into_owned())),
            _ => Decoded::Collection {
                kind: value_type.tag().core_kind()?,
                packed: packed.into_owned(),
            },
        })
    }

    /// This value in the form that [`Reader`] returns.
    pub fn value(&self) -> Value<'_> {
        match self {
            Decoded::String(text) => Value::String(text),
            Decoded::Item(packed) => Value::Item(ItemValue::trusted(packed)),
            Decoded::Collection { kind, packed } => {
                Value::Collection(Collection::trusted(*kind, packed))
            }
            Decoded::TimedHash(packed) => Value::Collection(Collection::timed(packed)),
            Decoded::Json(document) => Value::Json(document),
            Decoded::Bloom(filter) => Value::Bloom(filter),
        }
    }

    /// The elements, if it is a collection.
    pub fn collection(&self) -> Option<Collection<'_>> {
        match self.value() {
            Value::Collection(collection) => Some(collection),
            _ => None,
        }
    }
}

/// Why a payload was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RdbError {
    /// The payload is too short for a footer, has an unsupported version, or fails its checksum.
    Footer,
    /// An unsupported value type or a malformed encoding.
    Format,
}

impl RdbError {
    /// The error reply of `RESTORE`.
    pub fn text(self) -> &'static str {
        match self {
            RdbError::Footer => "ERR DUMP payload version or checksum are wrong",
            RdbError::Format => "ERR Bad data format",
        }
    }
}

/// The RDB version in the footers that we write. The string encoding has not changed since, so old
/// servers can restore them.
pub(crate) const VERSION_WRITTEN: u16 = 9;
/// Redis 8.10.
const VERSION_REDIS_MAX: u16 = 15;
/// Valkey 9, whose RDB version numbers diverge from those of Redis.
pub(crate) const VERSION_VALKEY: u16 = 80;
/// A version and a checksum.
const FOOTER_BYTES: usize = 2 + 8;

/// The overhead of a payload: the type byte and the footer.
pub const FRAME_BYTES: usize = 1 + FOOTER_BYTES;

/// How the argument of the `PING` starts that holds an item prefix in a replication stream.
pub const ITEM_NOTE_START: &[u8] = b"*4\r\n$15\r\ncorewheel-notes\r\n$4\r\nitem\r\n";

pub(crate) const TYPE_STRING: u8 = 0;
/// A module's value: its ID, then items that each start with an opcode.
pub(crate) const TYPE_MODULE: u8 = 7;

// Length encodings, selected by the top two bits of the first byte.
const LEN_6_BIT: u8 = 0;
const LEN_14_BIT: u8 = 1;
const LEN_32_OR_64_BIT: u8 = 2;
const ENCODED: u8 = 3;
const LEN_32_BIT: u8 = 0x80;
const LEN_64_BIT: u8 = 0x81;
const ENCODED_I8: u8 = 0xC0;
const ENCODED_I16: u8 = 0xC1;
const ENCODED_I32: u8 = 0xC2;
const ENCODED_LZF: u8 = 0xC3;

/// The maximum length of a decoded string, which equals the longest that a client may send.
pub const STRING_BYTES_MAX: usize = wire::Limits::OPEN.bulk_bytes_max;
/// Shorter strings are not compressed, as in Redis.
const COMPRESS_BYTES_MIN: usize = 21;

/// Appends values in RDB encodings.
pub(crate) struct Encoder<'o> {
    pub(crate) dialect: Dialect,
    back: BackLength,
    /// Encodes a string, with or without compression.
    text: fn(&[u8], &mut Vec<u8>),
    out: &'o mut Vec<u8>,
}

impl Encoder<'_> {
    fn new(dialect: Dialect, out: &mut Vec<u8>) -> Encoder<'_> {
        Encoder {
            dialect,
            back: dialect.back_length(),
            text: encode_text,
            out,
        }
    }

    /// Appends a whole `DUMP` payload.
    fn payload(&mut self, value_type: Type, packed: &[u8]) {
        let from = self.out.len();
        let (number, version) = format_of(self.dialect, value_type);
        self.out.reserve(packed.len() + 16 + FOOTER_BYTES);
        self.out.push(number);
        self.value(value_type, packed);
        append_footer(version, from, self.out);
    }

    /// Appends what follows a value's type byte and key.
    fn value(&mut self, value_type: Type, packed: &[u8]) {
        let module = with_type!(value_type, T => T::RDB_MODULE);
        if let Some(id) = module {
            self.length(id as usize);
        }
        with_type!(value_type, T => T::encode_rdb(packed, self));
        if module.is_some() {
            self.module_end();
        }
    }

    /// Appends the elements of one part of a collection.
    fn elements(&mut self, value_type: Type, packed: &[u8]) {
        with_type!(value_type, T => T::encode_rdb_elements(&Pack::trusted(packed), self));
    }

    /// Appends a collection in its plain encoding, which every version reads: a count, then the
    /// elements.
    pub(crate) fn collection<T: ValueType>(&mut self, packed: &[u8]) {
        let pack = Pack::trusted(packed);
        self.length(pack.len());
        T::encode_rdb_elements(&pack, self);
    }

    pub(crate) fn string(&mut self, bytes: &[u8]) {
        (self.text)(bytes, self.out);
    }

    pub(crate) fn length(&mut self, length: usize) {
        encode_length(length, self.out);
    }

    pub(crate) fn raw(&mut self, bytes: &[u8]) {
        self.out.extend_from_slice(bytes);
    }
}

/// See [`ValueType::rdb_format`].
fn format_of(dialect: Dialect, value_type: Type) -> (u8, u16) {
    with_type!(value_type, T => T::rdb_format(dialect))
}

/// Appends the `DUMP` payload of a string.
pub fn encode_string(value: &[u8], out: &mut Vec<u8>) {
    encode(Type::String, value, out);
}

/// Like [`encode_string`], but faster, because it does not compress.
pub fn encode_string_plain(value: &[u8], out: &mut Vec<u8>) {
    let from = out.len();
    let (number, version) = format_of(Dialect::default(), Type::String);
    out.push(number);
    encode_text_plain(value, out);
    append_footer(version, from, out);
}

/// Appends the `DUMP` payload of a packed value: the encoded value, the version and the checksum.
pub(crate) fn encode(value_type: Type, packed: &[u8], out: &mut Vec<u8>) {
    Encoder::new(Dialect::default(), out).payload(value_type, packed);
}

/// Appends the `DUMP` payload of a list or a hash of `len` entries, without packing it first.
pub(crate) fn encode_elements<'e>(
    value_type: Type,
    len: usize,
    elements: impl Iterator<Item = Element<'e>>,
    out: &mut Vec<u8>,
) {
    let from = out.len();
    let (number, version) = format_of(Dialect::default(), value_type);
    out.push(number);
    encode_length(len, out);
    for element in elements {
        match element {
            Element::Integer(number) if encode_number(number, out) => {}
            _ => element.read(|text| encode_text(text, out)),
        }
    }
    append_footer(version, from, out);
}

/// Completes the payload that starts at `out[from]`.
fn append_footer(version: u16, from: usize, out: &mut Vec<u8>) {
    out.extend_from_slice(&version.to_le_bytes());
    let checksum = crc64(&out[from..]);
    out.extend_from_slice(&checksum.to_le_bytes());
}

/// Validates a payload's footer and returns its body and version.
fn open(payload: &[u8]) -> Result<(&[u8], u16), RdbError> {
    let (body, footer) = payload
        .split_last_chunk::<FOOTER_BYTES>()
        .ok_or(RdbError::Footer)?;
    let (version, checksum) = footer
        .split_first_chunk::<2>()
        .expect("the footer starts with a two-byte version");
    let version = u16::from_le_bytes(*version);
    if version > VERSION_REDIS_MAX && version != VERSION_VALKEY {
        return Err(RdbError::Footer);
    }
    // Redis 8.10 leaves it out of the payloads with which it propagates `HIMPORT`.
    let is_omitted = version == template::VERSION && *checksum == [0; 8];
    if !is_omitted && crc64(&payload[..body.len() + 2]).to_le_bytes() != *checksum {
        return Err(RdbError::Footer);
    }
    Ok((body, version))
}

/// Decodes a `DUMP` payload.
pub fn decode(payload: &[u8]) -> Result<Decoded<'_>, RdbError> {
    let (value_type, packed) = decode_packed(payload)?;
    Decoded::from_packed(value_type, packed).ok_or(RdbError::Format)
}

/// Whether `RESTORE` accepts a payload.
pub fn is_restorable(payload: &[u8]) -> bool {
    decode_packed(payload).is_ok()
}

/// Decodes a `DUMP` payload to its type and its packed form.
pub(crate) fn decode_packed(payload: &[u8]) -> Result<(Type, Cow<'_, [u8]>), RdbError> {
    let (number, family, encoded) = open_value(payload)?;
    decode_value(number, family, encoded)
}

/// A decoded payload, in the form that is the least work to store in a shard.
pub(crate) enum Restored<'a> {
    Packed(Type, Cow<'a, [u8]>),
    /// The value of a small collection's record; see [`crate::collection::compact`].
    Compact(Kind, Vec<u8>),
    Stream(Box<Stream>),
}

/// Decodes a payload for a shard with these limits.
pub(crate) fn decode_for_shard<'a>(
    payload: &'a [u8],
    limits: &PackLimits,
) -> Result<Restored<'a>, RdbError> {
    let (number, family, encoded) = open_value(payload)?;
    match collection::form_of(number, family) {
        Some((_, Form::Stream(number))) => {
            let mut source = source::Source::without_checksum(encoded);
            return match stream::read(&mut source, number, limits.stream, &mut Vec::new()) {
                Ok(Some(stream)) if source.input.is_empty() => Ok(Restored::Stream(stream.into())),
                _ => Err(RdbError::Format),
            };
        }
        Some((kind, Form::Plain | Form::ScoresInDoubles)) => {
            if let Some(value) = small::read(kind, encoded, limits) {
                return Ok(Restored::Compact(kind, value));
            }
        }
        _ => {}
    }
    let (value_type, packed) = decode_value(number, family, encoded)?;
    Ok(Restored::Packed(value_type, packed))
}

/// Validates a payload's footer. Returns its type byte, the family of servers that defines that
/// byte, and the encoded value.
fn open_value(payload: &[u8]) -> Result<(u8, Family, &[u8]), RdbError> {
    let (mut body, version) = open(payload)?;
    if let [structure::OPCODE_KEY_METADATA, rest @ ..] = body {
        let mut source = source::Source::without_checksum(rest);
        structure::skip_key_metadata(&mut source).map_err(|_| RdbError::Format)?;
        body = source.input;
    }
    let (number, encoded) = body.split_first().ok_or(RdbError::Format)?;
    let family = if version == VERSION_VALKEY {
        Family::Valkey
    } else {
        Family::Redis
    };
    Ok((*number, family, encoded))
}

fn decode_value(
    number: u8,
    family: Family,
    encoded: &[u8],
) -> Result<(Type, Cow<'_, [u8]>), RdbError> {
    let (value_type, packed) = match number {
        TYPE_STRING => return Ok((Type::String, decode_text(encoded)?)),
        writer::OPCODE_AUX => return Ok((Type::Item, item::decode(encoded)?.into())),
        TYPE_MODULE => decode_module(encoded),
        _ => decode_collection(number, family, encoded),
    }
    .ok_or(RdbError::Format)?;
    Ok((value_type, packed.into()))
}

/// Decodes a collection, which must consume all of `encoded`.
fn decode_collection(number: u8, family: Family, encoded: &[u8]) -> Option<(Type, Vec<u8>)> {
    let (kind, form) = collection::form_of(number, family)?;
    let mut source = source::Source::without_checksum(encoded);
    let templates = template::Templates::default();
    match collection::read(&mut source, kind, form, &templates, &mut Vec::new()) {
        Ok(collection::Read::Packed(packed)) if source.input.is_empty() => {
            Some((Type::of_kind(kind), packed))
        }
        Ok(collection::Read::Timed(packed)) if source.input.is_empty() => {
            Some((Type::TimedHash, packed))
        }
        _ => None,
    }
}

/// Decodes the module value of an extension type, which must consume all of `encoded`.
fn decode_module(encoded: &[u8]) -> Option<(Type, Vec<u8>)> {
    let mut source = source::Source::without_checksum(encoded);
    let id = source.length().ok()?;
    let value = module::read(&mut source, id).ok()??;
    source.input.is_empty().then_some(value)
}

fn encode_text(value: &[u8], out: &mut Vec<u8>) {
    if encode_integer(value, out) {
        return;
    }
    if value.len() >= COMPRESS_BYTES_MIN
        && let Some(compressed) = lzf::compress(value)
    {
        out.push(ENCODED_LZF);
        encode_length(compressed.len(), out);
        encode_length(value.len(), out);
        return out.extend_from_slice(&compressed);
    }
    encode_length(value.len(), out);
    out.extend_from_slice(value);
}

/// Like [`encode_text`], without compression, which costs more than sending the extra bytes.
fn encode_text_plain(value: &[u8], out: &mut Vec<u8>) {
    if !encode_integer(value, out) {
        encode_length(value.len(), out);
        out.extend_from_slice(value);
    }
}

/// Appends the compact integer encoding of `value`, if it has one. Returns whether it did.
#[inline]
fn encode_integer(value: &[u8], out: &mut Vec<u8>) -> bool {
    // Letters sort after the digits and the minus sign.
    let may_be_number = value.first().is_some_and(|first| *first <= b'9');
    may_be_number && number::parse_i64(value).is_some_and(|number| encode_number(number, out))
}

/// Like [`encode_integer`], for a value that is already parsed.
#[inline]
fn encode_number(number: i64, out: &mut Vec<u8>) -> bool {
    if let Ok(small) = i8::try_from(number) {
        out.extend_from_slice(&[ENCODED_I8, small as u8]);
    } else if let Ok(small) = i16::try_from(number) {
        out.push(ENCODED_I16);
        out.extend_from_slice(&small.to_le_bytes());
    } else if let Ok(small) = i32::try_from(number) {
        out.push(ENCODED_I32);
        out.extend_from_slice(&small.to_le_bytes());
    } else {
        return false;
    }
    true
}

#[inline]
fn encode_length(length: usize, out: &mut Vec<u8>) {
    match length {
        0..0x40 => out.push(length as u8),
        _ => encode_long_length(length, out),
    }
}

fn encode_long_length(length: usize, out: &mut Vec<u8>) {
    match length {
        0..0x4000 => out.extend_from_slice(&[LEN_14_BIT << 6 | (length >> 8) as u8, length as u8]),
        0x4000..=0xFFFF_FFFF => {
            out.push(LEN_32_BIT);
            out.extend_from_slice(&(length as u32).to_be_bytes());
        }
        _ => {
            out.push(LEN_64_BIT);
            out.extend_from_slice(&(length as u64).to_be_bytes());
        }
    }
}

/// Decodes a string, which must consume all of `encoded`.
fn decode_text(encoded: &[u8]) -> Result<Cow<'_, [u8]>, RdbError> {
    let mut rest = encoded;
    let integer_text = |number: i64| Cow::Owned(Digits::of_i64(number).as_bytes().to_vec());
    let text = match *rest.first().ok_or(RdbError::Format)? {
        ENCODED_I8 => integer_text(i64::from(i8::from_le_bytes(take(&mut rest, 1)?))),
        ENCODED_I16 => integer_text(i64::from(i16::from_le_bytes(take(&mut rest, 1)?))),
        ENCODED_I32 => integer_text(i64::from(i32::from_le_bytes(take(&mut rest, 1)?))),
        ENCODED_LZF => {
            rest = &rest[1..];
            let compressed_bytes = decode_length(&mut rest)?;
            let value_bytes = decode_length(&mut rest)?;
            if compressed_bytes != rest.len() || value_bytes > STRING_BYTES_MAX {
                return Err(RdbError::Format);
            }
            let value = lzf::decompress(rest, value_bytes).ok_or(RdbError::Format)?;
            rest = &[];
            Cow::Owned(value)
        }
        _ => {
            let length = decode_length(&mut rest)?;
            let value = rest.get(..length).ok_or(RdbError::Format)?;
            rest = &rest[length..];
            Cow::Borrowed(value)
        }
    };
    if rest.is_empty() {
        Ok(text)
    } else {
        Err(RdbError::Format)
    }
}

fn decode_length(rest: &mut &[u8]) -> Result<usize, RdbError> {
    let first = *rest.first().ok_or(RdbError::Format)?;
    let low = usize::from(first & 0x3F);
    match first >> 6 {
        LEN_6_BIT => take::<0>(rest, 1).map(|_| low),
        LEN_14_BIT => take(rest, 1).map(|[next]| low << 8 | usize::from(next)),
        LEN_32_OR_64_BIT if first == LEN_32_BIT => {
            take(rest, 1).map(|bytes| u32::from_be_bytes(bytes) as usize)
        }
        LEN_32_OR_64_BIT if first == LEN_64_BIT => {
            usize::try_from(u64::from_be_bytes(take(rest, 1)?)).map_err(|_| RdbError::Format)
        }
        LEN_32_OR_64_BIT | ENCODED.. => Err(RdbError::Format),
    }
}

/// Skips `skipped` bytes and takes the next `N`.
fn take<const N: usize>(rest: &mut &[u8], skipped: usize) -> Result<[u8; N], RdbError> {
    let (taken, after) = rest
        .get(skipped..)
        .and_then(<[u8]>::split_first_chunk::<N>)
        .ok_or(RdbError::Format)?;
    *rest = after;
    Ok(*taken)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn payload(body: &[u8], version: u16) -> Vec<u8> {
        let mut payload = [body, &version.to_le_bytes()].concat();
        let checksum = crc64(&payload);
        payload.extend_from_slice(&checksum.to_le_bytes());
        payload
    }

    fn hex(text: &str) -> Vec<u8> {
        (0..text.len() / 2)
            .map(|index| u8::from_str_radix(&text[2 * index..2 * index + 2], 16).unwrap())
            .collect()
    }

    /// Hexadecimal `DUMP` payloads from redis-server 7.0.15, with their values.
    const REDIS_DUMPS: &[(&str, &[u8])] = &[
        ("00000a005d9b5c400f7fa2da", b""),
        ("0001610a00bffeef9b8f367db4", b"a"),
        (
            "000b68656c6c6f20776f726c640a000bfc49b9a6c7a034",
            b"hello world",
        ),
        ("00c0000a009840a778f8500308", b"0"),
        ("00c0ff0a000c937e2485089dc5", b"-1"),
        ("00c07f0a000db5eb315254c514", b"127"),
        ("00c0800a009966326d2f0c5bd9", b"-128"),
        ("00c180000a00eb7ab3b510cf4b65", b"128"),
        ("00c1ff7f0a00495a37da17f4d52b", b"32767"),
        ("00c2ff7fffff0a00aee34c4d06c68536", b"-32769"),
        ("00c2ffffff7f0a002c74e59ee02eada1", b"2147483647"),
        (
            "000b2d323134373438333634390a00c261377908f2028c",
            b"-2147483649",
        ),
        (
            "0013393232333337323033363835343737353830370a003a657e9481e85f22",
            b"9223372036854775807",
        ),
        ("00033030370a007258e27b4c69bad9", b"007"),
        (
            "001478787878787878787878787878787878787878780a005b3c81eca58cc56b",
            b"xxxxxxxxxxxxxxxxxxxx",
        ),
        (
            "00c30615017878e00a000a00941a83676017192f",
            b"xxxxxxxxxxxxxxxxxxxxx",
        ),
        (
            "00c30b405a0361626361e04b020162630a00238036f9e2d0c780",
            &repeated::<90>(b"abc"),
        ),
        (
            "00c310425802616261e0ff01e0ff01e03a010161620a003897a9748ed12c00",
            &repeated::<600>(b"ab"),
        ),
        (
            "004040000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f2021222324252627\
             28292a2b2c2d2e2f303132333435363738393a3b3c3d3e3f0a008c0c07acf508b445",
            &repeated::<64>(&ASCENDING),
        ),
        (
            "00c31b4140103031323334353637383961626364656630e0ff0fe11c0f0165660a008b885a67d6b555f1",
            &repeated::<320>(b"0123456789abcdef"),
        ),
    ];

    const ASCENDING: [u8; 64] = {
        let mut bytes = [0; 64];
        let mut index = 0;
        while index < 64 {
            bytes[index] = index as u8;
            index += 1;
        }
        bytes
    };

    const fn repeated<const N: usize>(unit: &[u8]) -> [u8; N] {
        let mut bytes = [0; N];
        let mut index = 0;
        while index < N {
            bytes[index] = unit[index % unit.len()];
            index += 1;
        }
        bytes
    }

    #[test]
    fn decodes_redis_dumps() {
        for (dumped, value) in REDIS_DUMPS {
            assert_eq!(
                decode(&hex(dumped)),
                Ok(Decoded::String(value.to_vec().into())),
                "{}",
                value.escape_ascii()
            );
        }
    }

    #[test]
    fn malformed_payloads_are_rejected() {
        let good = payload(b"\x00\x03abc", 11);
        assert_eq!(decode(&good), Ok(Decoded::String(b"abc".into())));
        for version in [0, 6, 12, 13, 14, 15, 80] {
            assert!(decode(&payload(b"\x00\x03abc", version)).is_ok());
        }
        for version in [16, 79, 81, u16::MAX] {
            assert_eq!(
                decode(&payload(b"\x00\x03abc", version)),
                Err(RdbError::Footer)
            );
        }
        for length in 0..good.len() {
            assert_eq!(decode(&good[..length]), Err(RdbError::Footer));
        }
        for bit in 0..good.len() * 8 {
            let mut damaged = good.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&damaged), Err(RdbError::Footer), "bit {bit}");
        }
        for body in [
            &b""[..],
            b"\x00",
            b"\x01\x00",
            b"\x00\x03ab",
            b"\x00\x03abcd",
            b"\x00\x40",
            b"\x00\x80\xff\xff\xff\xff",
            b"\x00\x81\xff\xff\xff\xff\xff\xff\xff\xff",
            b"\x00\x81\x00",
            b"\x00\x82\x00\x00\x00\x00",
            b"\x00\xc0",
            b"\x00\xc0\x01\x02",
            b"\x00\xc1\x01",
            b"\x00\xc2\x01\x02\x03",
            b"\x00\xc3",
            b"\x00\xc3\x05\x05\x00a",
            b"\x00\xc3\x02\x05\x00a",
            b"\x00\xc3\x02\x80\x20\x00\x00\x00\x00a",
            b"\x00\xc3\x02\x81\xff\xff\xff\xff\xff\xff\xff\xff\x00a",
            b"\x00\xc3\x03\x08\x20\x00\x00",
            b"\x00\xc4\x00",
            b"\x00\xff",
        ] {
            assert_eq!(
                decode(&payload(body, 11)),
                Err(RdbError::Format),
                "{}",
                body.escape_ascii()
            );
        }
    }

    #[test]
    fn boundary_lengths_round_trip() {
        for length in [0, 1, 20, 21, 63, 64, 16_383, 16_384, 100_000] {
            // Half of the bytes are compressible.
            let value: Vec<u8> = (0..length as u32)
                .map(|index| {
                    if index % 2 == 0 {
                        b'x'
                    } else {
                        (index.wrapping_mul(index) / 7) as u8
                    }
                })
                .collect();
            let mut payload = Vec::new();
            encode_string(&value, &mut payload);
            assert_eq!(
                decode(&payload),
                Ok(Decoded::String(value.into())),
                "{length}"
            );
        }
    }

    #[test]
    fn integers_use_compact_encodings() {
        for (value, bytes) in [
            ("0", 2),
            ("-1", 2),
            ("127", 2),
            ("128", 3),
            ("-32768", 3),
            ("32768", 5),
            ("-2147483648", 5),
            ("2147483648", 11),
            ("007", 4),
            ("+1", 3),
            ("", 1),
        ] {
            let mut payload = Vec::new();
            encode_string(value.as_bytes(), &mut payload);
            assert_eq!(payload.len(), 1 + bytes + FOOTER_BYTES, "{value}");
            assert_eq!(
                decode(&payload),
                Ok(Decoded::String(value.as_bytes().into()))
            );
        }
    }

    proptest! {
        #[test]
        fn strings_round_trip(value: Vec<u8>, repeated in "[ab]{0,400}", number: i64) {
            for value in [
                value,
                repeated.into_bytes(),
                number.to_string().into_bytes(),
            ] {
                let mut payload = b"kept".to_vec();
                encode_string(&value, &mut payload);
                prop_assert_eq!(&payload[..4], b"kept");
                prop_assert_eq!(decode(&payload[4..]), Ok(Decoded::String(value.into())));
            }
        }

        #[test]
        fn arbitrary_input_never_panics(bytes: Vec<u8>, kind in 0u8..2, encoding in 0xC0u8..0xC5) {
            let _ = decode(&bytes);
            let _ = decode(&payload(&bytes, 11));
            let _ = decode(&payload(&[&[kind, encoding], &bytes[..]].concat(), 11));
        }
    }
}
