//! Batches of rows that are kept for later, and that may wait in a temporary file.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;
use sql_types::codec::{decode_value, encode_value};
use sql_types::spill_file::{Extent, SpillFile};
use sql_types::{Datum, Error, Memory, Result};

use super::lock;

/// Working through a batch takes several times its memory, so it is limited to a size and to a
/// fraction of the statement's limit.
const BATCH_BYTES_MAX: usize = 4 << 20;
const BATCH_SHARE: usize = 64;
/// A statement that writes to many partitions has a batch for each. Once it has used this fraction
/// of its limit, they spill at [`BATCH_BYTES_MIN`].
const PRESSURE_SHARE: usize = 4;
const BATCH_BYTES_MIN: usize = 16 << 10;
/// A result keeps its first rows in memory, up to this fraction of the statement's limit.
const RESULT_SHARE: usize = 16;

/// Whether a batch that takes this much of a statement's memory should spill before it grows.
pub(crate) fn is_batch_full(bytes: usize, memory: &Memory) -> bool {
    is_full(
        bytes,
        BATCH_BYTES_MAX.min(memory.limit() / BATCH_SHARE),
        memory,
    )
}

/// Whether a result that takes this much of a statement's memory should continue in batches.
pub(crate) fn is_result_full(bytes: usize, memory: &Memory) -> bool {
    is_full(bytes, memory.limit() / RESULT_SHARE, memory)
}

fn is_full(bytes: usize, bytes_max: usize, memory: &Memory) -> bool {
    bytes >= BATCH_BYTES_MIN
        && (bytes >= bytes_max || memory.used() >= memory.limit() / PRESSURE_SHARE)
}

/// The file for all batches of a session. It is open for as long as it has any.
#[derive(Default)]
pub(crate) struct BatchFile(Mutex<Weak<SpillFile>>);

impl BatchFile {
    /// The types of the values must outlive the result.
    pub(crate) fn spill<T: Encode>(&self, batch: &T, memory: &Memory) -> Result<Spillable<T>> {
        let file = self.open(memory)?;
        let mut block = Vec::new();
        batch.encode(&mut block);
        let bytes = block.len();
        let extent = file.append(block)?;
        Ok(Spillable::Spilled(Arc::new(Block {
            file,
            extent,
            bytes,
        })))
    }

    fn open(&self, memory: &Memory) -> Result<Arc<SpillFile>> {
        let mut current = lock(&self.0);
        if let Some(file) = current.upgrade() {
            return Ok(file);
        }
        let file = Arc::new(SpillFile::new(&memory.disk(usize::MAX))?);
        *current = Arc::downgrade(&file);
        Ok(file)
    }
}

/// A batch in a file. Dropping it frees its space.
pub(crate) struct Block {
    file: Arc<SpillFile>,
    extent: Extent,
    bytes: usize,
}

impl Block {
    fn read<T: Encode>(&self) -> Result<T> {
        T::decode(&mut &self.file.read(self.extent)?[..])
    }
}

impl Drop for Block {
    fn drop(&mut self) {
        self.file.free(&[self.extent]);
    }
}

#[derive(Clone)]
pub(crate) enum Spillable<T> {
    Resident(T),
    Spilled(Arc<Block>),
}

impl<T: Encode> Spillable<T> {
    pub(crate) fn file_bytes(&self) -> usize {
        match self {
            Spillable::Resident(_) => 0,
            Spillable::Spilled(block) => block.bytes,
        }
    }

    pub(crate) fn into_loaded(self) -> Result<T> {
        match self {
            Spillable::Resident(batch) => Ok(batch),
            Spillable::Spilled(block) => block.read(),
        }
    }

    pub(crate) fn load(&self) -> Result<Cow<'_, T>>
    where
        T: Clone,
    {
        match self {
            Spillable::Resident(batch) => Ok(Cow::Borrowed(batch)),
            Spillable::Spilled(block) => block.read().map(Cow::Owned),
        }
    }
}

/// A form that only this process reads: a sequence of values in the row format.
pub(crate) trait Encode: Sized {
    fn encode(&self, out: &mut Vec<u8>);
    fn decode(input: &mut &[u8]) -> Result<Self>;
}

fn unexpected_value() -> Error {
    Error::internal("a spilled batch has another form than expected")
}

impl Encode for usize {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_value(&Datum::Int(*self as i64), out);
    }

    fn decode(input: &mut &[u8]) -> Result<Self> {
        match decode_value(input)? {
            Datum::Int(number) => Ok(number as usize),
            _ => Err(unexpected_value()),
        }
    }
}

impl Encode for Bytes {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_value(&self[..].into(), out);
    }

    fn decode(input: &mut &[u8]) -> Result<Self> {
        match decode_value(input)? {
            Datum::Bytea(bytes) => Ok(Bytes::copy_from_slice(&bytes)),
            _ => Err(unexpected_value()),
        }
    }
}

impl Encode for Datum {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_value(self, out);
    }

    fn decode(input: &mut &[u8]) -> Result<Self> {
        decode_value(input)
    }
}

impl<A: Encode, B: Encode> Encode for (A, B) {
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
        self.1.encode(out);
    }

    fn decode(input: &mut &[u8]) -> Result<Self> {
        Ok((A::decode(input)?, B::decode(input)?))
    }
}

fn encode_items<'a, T: Encode + 'a>(
    items: impl ExactSizeIterator<Item = &'a T>,
    out: &mut Vec<u8>,
) {
    items.len().encode(out);
    items.for_each(|item| item.encode(out));
}

fn decode_items<T: Encode, C: FromIterator<T>>(input: &mut &[u8]) -> Result<C> {
    (0..usize::decode(input)?)
        .map(|_| T::decode(input))
        .collect()
}

impl<T: Encode> Encode for Option<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_items(self.iter(), out);
    }

    fn decode(input: &mut &[u8]) -> Result<Self> {
        Ok(Vec::decode(input)?.pop())
    }
}

impl<T: Encode> Encode for Vec<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_items(self.iter(), out);
    }

    fn decode(input: &mut &[u8]) -> Result<Self> {
        decode_items(input)
    }
}

impl<T: Encode + Ord> Encode for BTreeSet<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_items(self.iter(), out);
    }

    fn decode(input: &mut &[u8]) -> Result<Self> {
        decode_items(input)
    }
}

impl<K: Encode + Ord, V: Encode> Encode for BTreeMap<K, V> {
    fn encode(&self, out: &mut Vec<u8>) {
        self.len().encode(out);
        for (key, value) in self {
            key.encode(out);
            value.encode(out);
        }
    }

    fn decode(input: &mut &[u8]) -> Result<Self> {
        decode_items::<(K, V), _>(input)
    }
}
