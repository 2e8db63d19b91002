//! Bounds the work of a request.

use store::limits::{PAGE_BYTES, SCAN_KEYS_MAX};
use store::{Error, KeyRange, Result};

/// The most bytes of keys and values that one request may return or delete in one step.
pub(crate) const REQUEST_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The work that a request has done, over all its operations. Operations on one key spend only
/// bytes, since their number is limited.
#[derive(Default)]
pub(crate) struct Budget {
    pub(crate) keys: usize,
    pub(crate) bytes: usize,
    pub(crate) in_txn: bool,
    /// The ranges whose remaining pages the client will read at the revision that the request
    /// creates.
    pub(crate) unfinished: Vec<KeyRange>,
    /// The leases that the caller was found to be allowed to use.
    pub(crate) leases: Vec<i64>,
}

impl Budget {
    pub(crate) fn spend(&mut self, keys: usize, bytes: usize) -> Result<()> {
        if !self.allows(keys, bytes) {
            return Err(too_large("split it, or read it in pages with PAGED"));
        }
        self.keys += keys;
        self.bytes += bytes;
        Ok(())
    }

    pub(crate) fn allows(&self, keys: usize, bytes: usize) -> bool {
        self.keys + keys <= SCAN_KEYS_MAX && self.bytes + bytes <= REQUEST_BYTES_MAX
    }

    pub(crate) fn is_page_full(&self) -> bool {
        self.keys >= SCAN_KEYS_MAX || self.bytes >= PAGE_BYTES
    }

    /// Fails if writing `range` would change the later pages of an earlier read.
    pub(crate) fn check_write(&self, range: impl Fn() -> KeyRange) -> Result<()> {
        if self.unfinished.iter().any(|read| read.overlaps(&range())) {
            return Err(too_large(
                "read a large range before the transaction's first write, or after its last write \
                 to that range",
            ));
        }
        Ok(())
    }
}

pub(crate) fn too_large(advice: &str) -> Error {
    Error::too_large(format!(
        "the request covers more than {SCAN_KEYS_MAX} keys or {} MiB; {advice}",
        REQUEST_BYTES_MAX >> 20
    ))
}
