//! Bounds the work of a request that cannot be paged.

use store::limits::SCAN_KEYS_MAX;
use store::{Error, Result};

/// The most bytes of keys and values that one request may return or delete.
pub(crate) const REQUEST_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The work that a request has done, over all its operations.
#[derive(Default)]
pub(crate) struct Budget {
    pub(crate) keys: usize,
    pub(crate) bytes: usize,
    /// Ranges in a transaction cannot return a cursor.
    pub(crate) in_txn: bool,
}

impl Budget {
    pub(crate) fn spend(&mut self, keys: usize, bytes: usize) -> Result<()> {
        self.keys += keys;
        self.bytes += bytes;
        if self.keys > SCAN_KEYS_MAX || self.bytes > REQUEST_BYTES_MAX {
            let mib = REQUEST_BYTES_MAX >> 20;
            return Err(Error::too_large(format!("the request covers more than {SCAN_KEYS_MAX} keys or {mib} MiB; split it")));
        }
        Ok(())
    }
}
