//! PostgreSQL's hash of byte strings, which places rows in partitions and makes the terms of
//! indexes.
//!
//! The algorithm is Bob Jenkins's public-domain lookup3, with PostgreSQL's initial state.

use crate::Datum;
use crate::codec::encode_key;

/// Equal to PostgreSQL's hash for booleans, integers, strings, bytes, UUIDs, dates and times.
pub(crate) fn hash(value: &Datum, seed: u64) -> u64 {
    let integer = |number: i64| {
        (number as u32 ^ (if number < 0 { !number } else { number } >> 32) as u32).to_le_bytes()
    };
    match value {
        Datum::Bool(flag) => hash_bytes(&integer((*flag).into()), seed),
        Datum::Int(number) | Datum::Time(number) | Datum::Timestamp(number) => {
            hash_bytes(&integer(*number), seed)
        }
        Datum::Date(days) => hash_bytes(&days.to_le_bytes(), seed),
        Datum::Text(text) => hash_bytes(text.as_bytes(), seed),
        Datum::Bpchar(text) => hash_bytes(text.trim_end_matches(' ').as_bytes(), seed),
        Datum::Bytea(bytes) => hash_bytes(bytes, seed),
        Datum::Uuid(bytes) => hash_bytes(bytes, seed),
        _ => {
            let mut key = Vec::new();
            encode_key(value, false, false, &mut key);
            hash_bytes(&key, seed)
        }
    }
}

pub(crate) fn hash_bytes(bytes: &[u8], seed: u64) -> u64 {
    let mut state = [(bytes.len() as u32).wrapping_add(0x9e37_79b9 + 3_923_095); 3];
    let add = |state: &mut [u32; 3], words: [u32; 3]| {
        state
            .iter_mut()
            .zip(words)
            .for_each(|(own, word)| *own = own.wrapping_add(word))
    };
    let words =
        |block: &[u8; 12]| [0, 1, 2].map(|index| u32::from_le_bytes(block.as_chunks().0[index]));
    if seed != 0 {
        add(&mut state, [(seed >> 32) as u32, seed as u32, 0]);
        mix(&mut state);
    }
    let (blocks, tail) = bytes.as_chunks();
    for block in blocks {
        add(&mut state, words(block));
        mix(&mut state);
    }
    let mut last = [0; 12];
    last[..tail.len()].copy_from_slice(tail);
    let [a, b, c] = words(&last);
    add(&mut state, [a, b, c << 8]);
    for (step, bits) in [14, 11, 25, 16, 4, 14, 24].into_iter().enumerate() {
        let target = (step + 2) % 3;
        let source = state[(step + 1) % 3];
        state[target] = (state[target] ^ source).wrapping_sub(source.rotate_left(bits));
    }
    u64::from(state[1]) << 32 | u64::from(state[2])
}

fn mix(state: &mut [u32; 3]) {
    for (step, bits) in [4, 6, 8, 16, 19, 4].into_iter().enumerate() {
        let target = step % 3;
        let next = (step + 1) % 3;
        let source = (step + 2) % 3;
        state[target] = state[target].wrapping_sub(state[source]) ^ state[source].rotate_left(bits);
        state[source] = state[source].wrapping_add(state[next]);
    }
}

/// PostgreSQL's checksum of words in text search. It shifts as one form of CRC-32 does, with the
/// table of the other, so no library has it.
pub(crate) fn legacy_crc32(bytes: &[u8]) -> u32 {
    const POLYNOMIAL: u32 = 0xedb8_8320;
    let table_entry =
        |index: u32| (0..8).fold(index, |bits, _| (bits >> 1) ^ ((bits & 1) * POLYNOMIAL));
    !bytes.iter().fold(u32::MAX, |sum, byte| {
        table_entry((sum >> 24) ^ u32::from(*byte)) ^ (sum << 8)
    })
}
