//! What one core owns: wire formats, slots, records, table, wheel, commands.
//!
//! Pure: bytes and `now` go in, replies and counts come out. This crate never opens a descriptor, never starts a thread,
//! never reads a clock and never draws an unseeded random number, so that replay, followers, the simulator and the
//! live server all run the same function.

pub mod acl;
mod collection;
pub mod command;
mod compat;
pub mod events;
pub mod evict;
mod expire;
pub mod glob;
pub mod hyperloglog;
pub mod key;
mod keyspace;
mod libraries;
pub mod long_double;
pub mod modified_keys;
pub mod number;
pub mod propagation;
mod quota;
pub mod rdb;
mod replay;
mod rng;
mod scan;
pub mod shard;
pub mod slot;
pub mod snapshot;
mod storage;
pub mod system;
pub mod wal;
pub mod wheel;
pub mod wire;

#[doc(hidden)]
pub use compat::*;

pub use collection::PackLimits;
pub use collection::prefetch::SoughtIn;
pub use collection::stream::id::{EntryId, IdText};
pub use collection::stream::row::NodeLimits;
pub use evict::{Eviction, Lfu};
pub use expire::ExpiredField;
pub use key::{Db, Key, KeySeed, PartitionId};
pub use libraries::{LIBRARIES, LIBRARIES_AT, Libraries, LibraryStep};
pub use quota::{Bound, Full};
pub use shard::{Deadline, Found, Inspected, Kind, Shard, ShardConfig, Usage};
pub use slot::Slot;
pub use storage::arena::Prefaulter;
pub use storage::table::TableStats;
