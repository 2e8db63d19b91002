//! Size limits, which bound the time for which one operation occupies a core, and the terms of the
//! memory limits.

pub use crate::stores::memory::{Allowance, StoreUsage};
pub use crate::stores::transient::{Headroom, TransientBudget, TransientUsage};

/// The longest versioned key.
pub const KEY_BYTES_MAX: usize = 16 * 1024;
/// The longest row key or deadline ID. It leaves room to index any versioned key under a prefix.
pub const ROW_KEY_BYTES_MAX: usize = 2 * KEY_BYTES_MAX;
/// The longest value.
pub const VALUE_BYTES_MAX: usize = 2 * 1024 * 1024;
/// The most bytes that one transaction may insert.
pub const TRANSACTION_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The most keys that a service should examine in one call.
pub const SCAN_KEYS_MAX: usize = 10_000;
/// The size at which a service should end a paged reply.
pub const PAGE_BYTES: usize = 4 * 1024 * 1024;
/// The longest name of a named store.
pub const NAME_BYTES_MAX: usize = 256;
/// The most stores that commands may create for one namespace on one shard. An eighth more is
/// reserved for other namespaces.
pub const STORES_MAX: usize = 10_000;

/// What a request needs of a server or namespace that has reached its memory limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Allocation {
    /// It only reads, deletes or changes data in place, and always runs.
    None,
    /// It adds data but helps to free memory, and runs until a reserve above the limit is used up.
    Reserve,
    /// It adds data, and is refused.
    Full,
}
