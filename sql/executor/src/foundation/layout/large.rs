//! The stored form of rows with large values, which is format 6.
//!
//! Such a row is `FF 01 | count | value... | plain row`, and its plain row has NULL in their place.
//! Decoding it as a plain row fails, because `01` is a negative length. Each value is
//! `column position | size | inline size`, in 2, 4 and 2 bytes, and then one of:
//!
//! - its encoding as a zstd frame, if the inline size is not zero;
//! - a random ID of 16 bytes. Its encoding is then cut into chunks, each under the key
//!   `table's identifier | FF | ID | number`, as `FF 03 | bytes` or `FF 05 | zstd frame`.
//!
//! A chunk never changes. It belongs to one row at a time, whose lock covers it, and is written and
//! deleted by the transaction that writes or deletes that row. Numbers are big-endian.

use std::cell::RefCell;

use bytes::{Buf, BufMut, Bytes};
use sql_storage::KeyRange;
use sql_types::{Error, Result};

/// A value is large if its encoding is longer.
pub(crate) const PLAIN_BYTES_MAX: usize = 2000;
/// A value that is longer after compression leaves its row. Reading it then costs a request, but
/// no update copies it.
pub(crate) const INLINE_BYTES_MAX: usize = 8 << 10;
/// Before compression. The engine deletes up to 512 keys in one step, so this bounds that step.
pub(crate) const CHUNK_BYTES: usize = 32 << 10;

const ROW_MARKER: [u8; 2] = [0xFF, 0x01];
const PLAIN_CHUNK: [u8; 2] = [0xFF, 0x03];
const COMPRESSED_CHUNK: [u8; 2] = [0xFF, 0x05];
/// Follows the table's identifier in the key of a chunk. No encoded key starts with it.
pub(super) const CHUNKS: u8 = 0xFF;
const ZSTD_LEVEL: i32 = 1;
/// Compression must save one byte in this many, to be worth the time of every read.
const SAVING_MIN_DIVISOR: usize = 8;

thread_local! {
    // Creating a context takes longer than compressing a small value.
    static COMPRESSOR: RefCell<Option<zstd::bulk::Compressor<'static>>> =
        RefCell::new(zstd::bulk::Compressor::new(ZSTD_LEVEL).ok());
    static DECOMPRESSOR: RefCell<zstd::bulk::Decompressor<'static>> = RefCell::default();
}

/// A column of a row that is not stored in its plain part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LargeValue {
    pub(crate) position: usize,
    /// The length of its encoding.
    pub(crate) size: usize,
    pub(crate) location: Location,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    /// Compressed, in the row.
    Inline(Bytes),
    /// In the chunks with this ID.
    Chunks(u128),
}

impl LargeValue {
    /// The keys of its chunks, if it has any.
    pub(crate) fn chunk_keys(&self, storage: u32) -> impl Iterator<Item = Bytes> + use<> {
        let (id, count) = match self.location {
            Location::Inline(_) => (0, 0),
            Location::Chunks(id) => (id, self.size.div_ceil(CHUNK_BYTES)),
        };
        (0..count).map(move |number| chunk_key(storage, id, number))
    }

    /// The lengths of its chunks before compression.
    pub(crate) fn chunk_sizes(&self) -> impl Iterator<Item = usize> + use<> {
        let size = self.size;
        (0..size)
            .step_by(CHUNK_BYTES)
            .map(move |start| CHUNK_BYTES.min(size - start))
    }

    /// What it adds to its row.
    pub(crate) fn inline_bytes(&self) -> usize {
        match &self.location {
            Location::Inline(frame) => frame.len(),
            Location::Chunks(id) => size_of_val(id),
        }
    }
}

/// Whether a stored row has large values.
#[inline]
pub(crate) fn is_large(row: &[u8]) -> bool {
    row.starts_with(&ROW_MARKER)
}

/// The large values of any stored row, by ascending position, and its plain part.
pub(crate) fn split(row: &[u8]) -> Result<(Vec<LargeValue>, &[u8])> {
    let Some(mut rest) = row.strip_prefix(&ROW_MARKER) else {
        return Ok((Vec::new(), row));
    };
    let count = rest.try_get_u16().map_err(|_| malformed())?;
    let values: Option<Vec<_>> = (0..count).map(|_| take_value(&mut rest)).collect();
    let values = values.filter(|values| values.is_sorted_by(|a, b| a.position < b.position));
    Ok((values.ok_or_else(malformed)?, rest))
}

fn take_value(input: &mut &[u8]) -> Option<LargeValue> {
    let position = input.try_get_u16().ok()?.into();
    let size = input.try_get_u32().ok()? as usize;
    let location = match usize::from(input.try_get_u16().ok()?) {
        0 => Location::Chunks(input.try_get_u128().ok()?),
        _ if size > CHUNK_BYTES => return None,
        inline => Location::Inline(Bytes::copy_from_slice(input.split_off(..inline)?)),
    };
    Some(LargeValue {
        position,
        size,
        location,
    })
}

/// The inverse of [`split`].
pub(crate) fn join(values: &[LargeValue], plain: Vec<u8>) -> Bytes {
    if values.is_empty() {
        return plain.into();
    }
    let narrow = |number: usize| u16::try_from(number).expect("columns and frames are limited");
    let mut row = ROW_MARKER.to_vec();
    row.put_u16(narrow(values.len()));
    for value in values {
        row.put_u16(narrow(value.position));
        row.put_u32(u32::try_from(value.size).expect("the writer limits sizes"));
        match &value.location {
            Location::Inline(frame) => {
                row.put_u16(narrow(frame.len()));
                row.put_slice(frame);
            }
            Location::Chunks(id) => {
                row.put_u16(0);
                row.put_u128(*id);
            }
        }
    }
    row.put_slice(&plain);
    row.into()
}

/// The keys of all chunks of a table.
pub(crate) fn chunk_range(storage: u32) -> KeyRange {
    KeyRange::prefix(&[&storage.to_be_bytes()[..], &[CHUNKS]].concat())
}

fn chunk_key(storage: u32, id: u128, number: usize) -> Bytes {
    let number = number as u32;
    let parts: [&[u8]; 4] = [
        &storage.to_be_bytes(),
        &[CHUNKS],
        &id.to_be_bytes(),
        &number.to_be_bytes(),
    ];
    parts.concat().into()
}

pub(crate) fn encode_chunk(bytes: &[u8]) -> Bytes {
    match compress(bytes) {
        Some(frame) => [&COMPRESSED_CHUNK[..], &frame].concat().into(),
        None => [&PLAIN_CHUNK, bytes].concat().into(),
    }
}

/// Appends the contents of a chunk, which must have this size.
pub(crate) fn decode_chunk(chunk: &[u8], size: usize, out: &mut Vec<u8>) -> Result<()> {
    match chunk.split_first_chunk() {
        Some((&COMPRESSED_CHUNK, frame)) => decompress(frame, size, out),
        Some((&PLAIN_CHUNK, bytes)) if bytes.len() == size => {
            out.extend_from_slice(bytes);
            Ok(())
        }
        _ => Err(malformed()),
    }
}

/// `None` if that saves too little.
pub(crate) fn compress(bytes: &[u8]) -> Option<Vec<u8>> {
    let frame = COMPRESSOR.with_borrow_mut(|zstd| zstd.as_mut()?.compress(bytes).ok())?;
    (frame.len() <= bytes.len() - bytes.len() / SAVING_MIN_DIVISOR).then_some(frame)
}

/// Appends the contents of a frame, which must have this size.
pub(crate) fn decompress(frame: &[u8], size: usize, out: &mut Vec<u8>) -> Result<()> {
    let start = out.len();
    out.resize(start + size, 0);
    let written =
        DECOMPRESSOR.with_borrow_mut(|zstd| zstd.decompress_to_buffer(frame, &mut out[start..]));
    if written.is_ok_and(|written| written == size) {
        Ok(())
    } else {
        Err(malformed())
    }
}

pub(crate) fn malformed() -> Error {
    error!(DATA_CORRUPTED, "a stored large value is malformed")
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{Rng, RngExt, SeedableRng};
    use sql_types::codec;

    use super::*;

    fn sample_values() -> Vec<LargeValue> {
        let frame = compress(&[7; 3000]).unwrap();
        let value = |position, size, location| LargeValue {
            position,
            size,
            location,
        };
        vec![
            value(1, 3000, Location::Inline(frame.into())),
            value(4, 2 * CHUNK_BYTES + 5, Location::Chunks(9)),
        ]
    }

    #[test]
    fn a_row_keeps_its_parts_and_is_never_read_as_a_plain_one() {
        let row = join(&sample_values(), vec![0; 5]);
        assert_eq!(split(&row).unwrap(), (sample_values(), &[0; 5][..]));
        let stored = [row, encode_chunk(b"short"), encode_chunk(&[0; 5000])];
        for bytes in stored {
            assert!(codec::skip_value(&mut &bytes[..]).is_err());
            assert!(codec::decode_value(&mut &bytes[..]).is_err());
        }
    }

    #[test]
    fn chunks_cover_their_value_and_lie_after_the_rows() {
        let value = sample_values().remove(1);
        assert!(value.chunk_sizes().eq([CHUNK_BYTES, CHUNK_BYTES, 5]));
        assert_eq!(value.chunk_keys(8).count(), 3);
        for key in value.chunk_keys(8) {
            assert!(chunk_range(8).contains(&key) && super::super::whole_range(8).contains(&key));
            assert!(!super::super::range(8).contains(&key));
        }
    }

    #[test]
    fn a_chunk_is_compressed_only_if_that_helps() {
        let mut noise = vec![0; CHUNK_BYTES];
        SmallRng::seed_from_u64(1).fill_bytes(&mut noise);
        for (bytes, stored_max) in [(noise, CHUNK_BYTES + 2), (vec![7; CHUNK_BYTES], 100)] {
            let chunk = encode_chunk(&bytes);
            assert!(chunk.len() <= stored_max);
            let mut decoded = Vec::new();
            decode_chunk(&chunk, CHUNK_BYTES, &mut decoded).unwrap();
            assert_eq!(decoded, bytes);
            for size in [CHUNK_BYTES - 1, CHUNK_BYTES + 1] {
                assert!(decode_chunk(&chunk, size, &mut decoded).is_err());
            }
        }
    }

    #[test]
    fn a_damaged_row_is_refused_or_has_values_of_the_stated_size() {
        let mut rng = SmallRng::seed_from_u64(1);
        let intact = join(&sample_values(), vec![0; 5]);
        for _ in 0..5000 {
            let mut row = intact[..rng.random_range(3..=intact.len())].to_vec();
            let position = rng.random_range(2..row.len());
            row[position] = rng.random();
            for value in split(&row).map_or(Vec::new(), |(values, _)| values) {
                let mut out = Vec::new();
                if let Location::Inline(frame) = &value.location
                    && decompress(frame, value.size, &mut out).is_ok()
                {
                    assert_eq!(out.len(), value.size);
                }
            }
        }
    }
}
