//! Bounds the writes that a full server or namespace still accepts although they allocate.
//!
//! Examples are `EXPIRE`, `RENAME`, `XREADGROUP` and the commands of a script after its first
//! write. Together they may add a *reserve* of a sixteenth of the limit, and then fail with `OOM`.
//! The reserve counts from the smallest excess seen while the scope has been full, so it is also
//! available after a limit was lowered.

use super::pressure::Scope;
use config::namespaces::Namespace;
use config::settings::Settings;
use shards::command::{Command, Flags};
use shards::headroom::{SMALL_WRITE_BYTES_MAX, SPILLED_WRITE_BYTES_MAX};
use shards::stores::{Allocation, ServiceCommand};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use wire::Args;

const RESERVE_DIVISOR: usize = 16;
/// The server's usage includes buffers, which vary by more than a small limit's reserve.
const SERVER_RESERVE_BYTES_MIN: usize = 1 << 20;
const NAMESPACE_RESERVE_BYTES_MIN: usize = 64 << 10;
const RESERVE_KEYS_MIN: u64 = 1000;
/// A write larger than a whole memory limit is refused, unless it is at most this large.
const WRITE_BYTES_MIN: u64 = SMALL_WRITE_BYTES_MAX as u64;
/// A write must leave this fraction of `maxmemory` to tables and to the rounding of its
/// allocations.
const WRITE_MARGIN_DIVISOR: u64 = 16;

/// What admission knows of the limits. All cores share it.
#[derive(Debug, Default)]
pub(crate) struct Reserves {
    /// The limit and the smallest excess of each scope that is over its limit.
    scopes: Mutex<BTreeMap<Scope, (usize, usize)>>,
    /// The part of `maxmemory` that no eviction frees.
    fixed_bytes: AtomicUsize,
}

impl Reserves {
    /// Whether a scope that exceeds `limit` by `excess` bytes has used up its reserve.
    pub(crate) fn is_exhausted(&self, scope: Scope, limit: usize, excess: usize) -> bool {
        let mut scopes = self.scopes.lock().unwrap_or_else(PoisonError::into_inner);
        let (known_limit, excess_min) = scopes.entry(scope).or_insert((limit, excess));
        *excess_min = if std::mem::replace(known_limit, limit) == limit {
            excess.min(*excess_min)
        } else {
            excess
        };
        excess - *excess_min > reserve_bytes(scope, limit)
    }

    /// Forgets the scopes that are within their limit again.
    pub(crate) fn retain(&self, is_over_limit: impl Fn(Scope) -> bool) {
        self.scopes
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .retain(|scope, _| is_over_limit(*scope));
    }

    /// Sets the fixed overhead of all cores.
    pub(crate) fn set_fixed_bytes(&self, bytes: usize) {
        self.fixed_bytes.store(bytes, Ordering::Relaxed);
    }

    /// The largest command or transaction that the server accepts. A larger one would evict every
    /// other key, and then its own.
    pub(crate) fn server_write_bytes_max(&self, settings: &Settings, has_disk_tier: bool) -> u64 {
        // A replica must apply whatever its primary has accepted.
        if settings.memory_bytes_max == 0 || settings.origin.is_some() {
            return u64::MAX;
        }
        let capacity = settings
            .memory_bytes_max
            .saturating_sub(self.fixed_bytes.load(Ordering::Relaxed) as u64);
        let bytes_min = if has_disk_tier {
            SPILLED_WRITE_BYTES_MAX as u64
        } else {
            WRITE_BYTES_MIN
        };
        (capacity - capacity / WRITE_MARGIN_DIVISOR).max(bytes_min)
    }
}

/// The size of a scope's reserve.
pub(crate) fn reserve_bytes(scope: Scope, limit: usize) -> usize {
    (limit / RESERVE_DIVISOR).max(if scope.is_some() {
        NAMESPACE_RESERVE_BYTES_MIN
    } else {
        SERVER_RESERVE_BYTES_MIN
    })
}

/// How many keys a script that has begun to write may create beyond a namespace's `max-keys`.
pub(crate) fn reserve_keys(limit: u64) -> u64 {
    (limit / RESERVE_DIVISOR as u64).max(RESERVE_KEYS_MIN)
}

/// What a request needs of a full server or namespace.
pub(crate) fn allocation_of(command: &Command, args: Args<'_>) -> Allocation {
    match ServiceCommand::of(command) {
        Some(service) => service.allocation(args),
        None if command.flags.has(Flags::DENYOOM) => Allocation::Full,
        None if command.flags.has(Flags::MAY_GROW) => Allocation::Reserve,
        None => Allocation::None,
    }
}

/// The largest command or transaction that a namespace accepts under its `max-memory`, however
/// empty it is.
pub(crate) fn write_bytes_max(namespace: &Namespace) -> u64 {
    if namespace.bytes_max == 0 {
        u64::MAX
    } else {
        namespace.bytes_max.max(WRITE_BYTES_MIN)
    }
}
