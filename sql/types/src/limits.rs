//! Size limits of values. Functions whose output can be much larger than their input check before
//! they allocate.

use crate::error::ensure;
use crate::{Datum, Result};

/// Bytes of memory in one computed value, or in what a function needs to compute it.
pub const MAX_VALUE_BYTES: usize = 64 << 20;
/// The same for a string, `bytea` or JSON document, and for the state of an aggregate.
const MAX_DOCUMENT_BYTES: usize = 320 << 20;
/// Nesting of JSON containers and records.
const MAX_DEPTH: usize = 128;
/// Bytes in a `name`; longer ones are truncated.
const MAX_NAME_BYTES: usize = 63;

pub(crate) fn check_size(bytes: usize) -> Result<()> {
    check_limit(bytes, MAX_VALUE_BYTES)
}

pub(crate) fn check_document_size(bytes: usize) -> Result<()> {
    check_limit(bytes, MAX_DOCUMENT_BYTES)
}

/// Applies the limit for the value's kind to its memory size.
pub(crate) fn check_result_size(value: &Datum, bytes: usize) -> Result<()> {
    match value {
        Datum::Text(_) | Datum::Bytea(_) | Datum::Jsonb(_) => check_document_size(bytes),
        _ => check_size(bytes),
    }
}

fn check_limit(bytes: usize, bytes_max: usize) -> Result<()> {
    ensure!(
        bytes <= bytes_max,
        PROGRAM_LIMIT_EXCEEDED,
        "value exceeds the size limit of {} MiB",
        bytes_max >> 20
    );
    Ok(())
}

pub(crate) fn check_depth(depth: usize) -> Result<()> {
    ensure!(
        depth <= MAX_DEPTH,
        STATEMENT_TOO_COMPLEX,
        "value is nested more than {MAX_DEPTH} levels deep"
    );
    Ok(())
}

pub(crate) fn truncate_name(name: &str) -> &str {
    &name[..name.floor_char_boundary(MAX_NAME_BYTES)]
}
