//! The value of a key, and its `RESTORE` payload. One `RESTORE` sets a whole key and its expiry
//! time atomically.

use crc::{CRC_64_REDIS, Crc};

const RDB_VERSION: u16 = 9;
/// `ReJSON-RL` in six bits per character, then encoding version 3 in ten bits.
const JSON_MODULE_ID: u64 = 0x45e2_5238_df91_2c03;
const MODULE_STRING: u8 = 5;
const MODULE_END: u8 = 0;
static CRC: Crc<u64> = Crc::<u64>::new(&CRC_64_REDIS);

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Value {
    String(Vec<u8>),
    List(Vec<Vec<u8>>),
    Set(Vec<Vec<u8>>),
    Hash(Vec<(Vec<u8>, Vec<u8>)>),
    SortedSet(Vec<(Vec<u8>, f64)>),
    Json(Vec<u8>),
    /// The reply to `DUMP`.
    Dump(Vec<u8>),
}

#[repr(u8)]
enum RdbType {
    String = 0,
    List = 1,
    Set = 2,
    Hash = 4,
    SortedSet = 5,
    Module = 7,
}

impl Value {
    pub(crate) fn into_payload(self) -> Vec<u8> {
        let mut out = match self {
            Value::Dump(payload) => return payload,
            Value::String(bytes) => [&[RdbType::String as u8][..], &string(&bytes)].concat(),
            Value::List(elements) => {
                collection(RdbType::List, elements, |element| string(&element))
            }
            Value::Set(members) => collection(RdbType::Set, members, |member| string(&member)),
            Value::Hash(pairs) => collection(RdbType::Hash, pairs, |(field, value)| {
                [string(&field), string(&value)].concat()
            }),
            Value::SortedSet(pairs) => collection(RdbType::SortedSet, pairs, |(member, score)| {
                [&string(&member)[..], &score.to_le_bytes()].concat()
            }),
            Value::Json(text) => [
                &[RdbType::Module as u8][..],
                &length(JSON_MODULE_ID),
                &[MODULE_STRING],
                &string(&text),
                &[MODULE_END],
            ]
            .concat(),
        };
        out.extend(RDB_VERSION.to_le_bytes());
        out.extend(CRC.checksum(&out).to_le_bytes());
        out
    }
}

fn collection<T>(kind: RdbType, items: Vec<T>, encode: impl Fn(T) -> Vec<u8>) -> Vec<u8> {
    let mut out = [vec![kind as u8], length(items.len() as u64)].concat();
    items.into_iter().for_each(|item| out.extend(encode(item)));
    out
}

fn string(bytes: &[u8]) -> Vec<u8> {
    [&length(bytes.len() as u64), bytes].concat()
}

fn length(value: u64) -> Vec<u8> {
    match value {
        0..0x40 => vec![value as u8],
        0x40..0x4000 => (0x4000 | value as u16).to_be_bytes().into(),
        _ => [&[0x81][..], &value.to_be_bytes()].concat(),
    }
}
