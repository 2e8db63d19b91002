//! Typed values as rkyv records. The layout is unaligned, so a record is read in place from the
//! store's memory.

use crate::{Error, Result};
use rkyv::api::high::{HighSerializer, HighValidator, to_bytes_in};
use rkyv::bytecheck::CheckBytes;
use rkyv::rancor::Failure;
use rkyv::ser::allocator::ArenaHandle;
use rkyv::{Archive, Serialize};

/// Serializes a record.
///
/// # Panics
/// If the record exceeds 2 GiB.
pub fn encode(
    record: &impl for<'a> Serialize<HighSerializer<Vec<u8>, ArenaHandle<'a>, Failure>>,
) -> Vec<u8> {
    to_bytes_in(record, Vec::new()).expect("records fit 32-bit offsets")
}

/// Validates a record and borrows it without copying.
pub fn read<T: Archive>(bytes: &[u8]) -> Result<&T::Archived>
where
    T::Archived: for<'a> CheckBytes<HighValidator<'a, Failure>>,
{
    rkyv::access::<T::Archived, Failure>(bytes)
        .map_err(|_| Error::new("CORRUPT", "a stored record is malformed"))
}
