//! The hashes by which rows are assigned to partitions. PostgreSQL's dumps load each partition
//! directly, so ours must be the same. They are those of a little-endian machine.

use crate::binary::{numeric_words, range_flags};
use crate::datetime::ZonedTime;
use crate::hash::{hash, hash_bytes};
use crate::network::Network;
use crate::range::bounds;
use crate::{Datum, Json, Letters, Numeric, Type};

const SEED: u64 = 0x7A5B_2236_7996_DCFD;
/// What a `jsonb` container mixes into the hash, in each half.
const OBJECT_MARK: u64 = 0x2000_0000_2000_0000;
const ARRAY_MARK: u64 = 0x4000_0000_4000_0000;

/// The hash of a partition key with these types.
pub fn partition_hash(key: &[Datum], types: impl IntoIterator<Item = Type>) -> u64 {
    let values = key.iter().zip(types).filter(|(value, _)| !value.is_null());
    combine(values.map(|(value, ty)| hash_of_type(value, ty)))
}

/// The hash that release 0.2.0 used, which its tables keep. It is the same if
/// [`has_equal_legacy_hash`] holds for all types.
pub fn legacy_partition_hash(key: &[Datum]) -> u64 {
    let values = key.iter().filter(|value| !value.is_null());
    combine(values.map(|value| hash(value, SEED)))
}

/// Whether the two hashes agree for all values of a type.
pub fn has_equal_legacy_hash(ty: Type) -> bool {
    let ty = ty.base();
    ty.is_integer()
        || ty.is_string()
        || ty.is_enum()
        || matches!(
            ty,
            Type::Bool
                | Type::Bytea
                | Type::Uuid
                | Type::Date
                | Type::Time
                | Type::Timestamp
                | Type::TimestampTz
        )
}

fn combine(hashes: impl Iterator<Item = u64>) -> u64 {
    hashes.fold(0, |sum, next| {
        sum ^ next
            .wrapping_add(0x49a0_f4dd_15e5_a8e3)
            .wrapping_add(sum << 54)
            .wrapping_add(sum >> 7)
    })
}

fn hash_word(word: u32) -> u64 {
    hash_bytes(&word.to_le_bytes(), SEED)
}

/// Rotates each half by one bit, and adds another hash.
fn rotate_in(sum: u64, next: u64) -> u64 {
    let halves = [sum >> 32, sum].map(|half| u64::from((half as u32).rotate_left(1)));
    (halves[0] << 32 | halves[1]) ^ next
}

fn hash_list(start: u64, hashes: impl Iterator<Item = u64>) -> u64 {
    hashes.fold(start, |sum, next| sum.wrapping_mul(31).wrapping_add(next))
}

/// An enum is the exception: PostgreSQL hashes the OID of its label, which a dump does not keep.
fn hash_of_type(value: &Datum, ty: Type) -> u64 {
    let ty = ty.base();
    match value {
        Datum::Null => 0,
        _ if has_equal_legacy_hash(ty) => hash(value, SEED),
        Datum::Int(oid) if ty.is_oid() => hash_word(*oid as u32),
        Datum::Text(text) if ty == Type::Char => hash_word(text.bytes().next().unwrap_or(0).into()),
        Datum::Float(0.0) => SEED,
        Datum::Float(number) if number.is_nan() => hash_bytes(&f64::NAN.to_le_bytes(), SEED),
        Datum::Float(number) => hash_bytes(&number.to_le_bytes(), SEED),
        Datum::Numeric(number) => hash_numeric(number),
        Datum::Interval(interval) => hash(&Datum::Int(interval.span() as i64), SEED),
        Datum::UnicodeCitext(text) => hash_bytes(Letters::Unicode.lower(text).as_bytes(), SEED),
        Datum::Citext(text) => hash_bytes(text.to_ascii_lowercase().as_bytes(), SEED),
        Datum::Bytea(_)
            if ty == Type::TimeTz
                && let Ok(own) = ZonedTime::of(value) =>
        {
            hash(&Datum::Time(own.time), SEED) ^ hash_word(-own.offset as u32)
        }
        Datum::Bytea(_)
            if matches!(ty, Type::Inet | Type::Cidr)
                && let Ok(own) = Network::of(value) =>
        {
            let family = if own.width == 32 { 2 } else { 3 };
            hash_bytes(&[vec![family, own.prefix], own.octets()].concat(), SEED)
        }
        Datum::Jsonb(json) if ty == Type::Hstore => hash_hstore(json),
        Datum::Jsonb(json) if json.is_scalar() => mix_json(ARRAY_MARK, json),
        Datum::Jsonb(json) if json.depth() == 0 => SEED,
        Datum::Jsonb(json) => mix_json(0, json),
        Datum::Record(fields) => hash_list(
            0,
            fields
                .iter()
                .map(|field| hash_of_type(&field.value, field.ty)),
        ),
        Datum::Array(oids) if ty == Type::OidVector => {
            let words = oids.iter().filter_map(Datum::as_int).map(|oid| oid as u32);
            hash_bytes(&Vec::from_iter(words.flat_map(u32::to_le_bytes)), SEED)
        }
        _ if let Some(subtype) = ty.subtype() => {
            let ends = bounds(value).map(|ends| ends.map(|end| hash_of_type(&end.value, subtype)));
            let [lower, upper] = ends.unwrap_or_default();
            rotate_in(hash_word(range_flags(value).into()) ^ lower, upper)
        }
        _ if let Some((items, element)) =
            value.as_array().zip(ty.element().or(ty.member_range())) =>
        {
            hash_list(1, items.iter().map(|item| hash_of_type(item, element)))
        }
        _ => hash(value, SEED),
    }
}

/// Neither the sign nor the scale counts.
fn hash_numeric(number: &Numeric) -> u64 {
    match numeric_words(number)[..] {
        _ if number.finite().is_none() => SEED,
        [1..=u16::MAX, weight, _, _, ref digits @ ..] => {
            let bytes = Vec::from_iter(digits.iter().flat_map(|digit| digit.to_le_bytes()));
            hash_bytes(&bytes, SEED) ^ i64::from(weight as i16) as u64
        }
        _ => SEED - 1,
    }
}

fn mix_json(sum: u64, json: &Json) -> u64 {
    match json {
        Json::Null => rotate_in(sum, SEED + 1),
        Json::Bool(flag) => rotate_in(sum, hash_word((*flag).into())),
        Json::Number(number) => rotate_in(sum, hash_numeric(number)),
        Json::String(text) => rotate_in(sum, hash_bytes(text.as_bytes(), SEED)),
        Json::Array(items) => items.iter().fold(sum ^ ARRAY_MARK, mix_json),
        Json::Object(members) => members.iter().fold(sum ^ OBJECT_MARK, |sum, (key, value)| {
            mix_json(rotate_in(sum, hash_bytes(key.as_bytes(), SEED)), value)
        }),
    }
}

/// PostgreSQL hashes its stored form: the number of pairs, where each string ends, and the strings.
fn hash_hstore(json: &Json) -> u64 {
    const HEADER_FLAG: u32 = 1 << 31;
    const IS_FIRST: u32 = 1 << 31;
    const IS_NULL: u32 = 1 << 30;
    let pairs = crate::hstore::pairs(json);
    let mut bytes = (pairs.len() as u32 | HEADER_FLAG).to_le_bytes().to_vec();
    let mut strings = Vec::new();
    for (position, text) in pairs
        .flat_map(|(key, value)| [Some(key), value])
        .enumerate()
    {
        strings.extend_from_slice(text.unwrap_or_default().as_bytes());
        let flags = if position == 0 {
            IS_FIRST
        } else {
            text.map_or(IS_NULL, |_| 0)
        };
        bytes.extend((strings.len() as u32 | flags).to_le_bytes());
    }
    hash_bytes(&[bytes, strings].concat(), SEED)
}
