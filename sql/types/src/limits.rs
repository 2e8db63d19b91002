//! Size limits of values. Functions whose output can be much larger than their input check before
//! they allocate.

use crate::Result;
use crate::error::ensure;

/// Bytes of memory in one computed value.
pub const MAX_VALUE_BYTES: usize = 64 << 20;
/// Nesting of JSON containers and records.
const MAX_DEPTH: usize = 128;
/// Bytes in a `name`; longer ones are truncated.
const MAX_NAME_BYTES: usize = 63;

pub(crate) fn check_size(bytes: usize) -> Result<()> {
    ensure!(
        bytes <= MAX_VALUE_BYTES,
        PROGRAM_LIMIT_EXCEEDED,
        "value exceeds the size limit of {} MiB",
        MAX_VALUE_BYTES >> 20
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
