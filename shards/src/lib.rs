//! A shard's data structures and commands: RESP, hash slots, records, hash tables, the timer wheel
//! and file formats.
//!
//! The crate is deterministic: it takes bytes and `now`, and returns replies and counters. It never
//! opens a descriptor, starts a thread, reads a clock or uses unseeded randomness, so the live
//! server, WAL replay, replicas and the simulator all run the same code.

pub mod acl;
pub mod change_index;
pub mod cold;
mod collection;
pub mod command;
mod defrag;
pub mod events;
pub mod evict;
mod expire;
mod fill_leases;
pub mod glob;
pub mod headroom;
pub mod hyperloglog;
pub mod indexing;
pub mod key;
mod key_queue;
mod keyspace;
mod libraries;
pub mod long_double;
pub mod memcached;
pub mod modified_keys;
pub mod number;
mod ownership;
pub mod partitions;
pub mod propagation;
mod quota;
pub mod rdb;
pub mod read_through;
pub mod replay;
mod rng;
pub mod savepoint;
pub mod shard;
pub mod share;
mod simd;
pub mod snapshot;
mod storage;
mod store_host;
pub mod stores;
pub mod system;
mod undo;
mod value;
pub mod wal;
pub mod wheel;

pub use shard::excerpt::Excerpt;

pub use collection::PackLimits;
pub use collection::stream::id::{EntryId, IdText};
pub use collection::stream::producers::Window as IdmpWindow;
pub use collection::stream::row::NodeLimits;
pub use defrag::DefragCounts;
pub use evict::{Eviction, Lfu, MemoryLedger};
pub use expire::ExpiredField;
pub use key::{Db, Key, KeySeed, PartitionId};
pub use libraries::{LIBRARIES, LIBRARIES_AT, Libraries, LibraryStep};
pub use quota::{Bound, Full};
pub use shard::SoughtIn;
pub use shard::{Deadline, Inspected, Kind, Shard, ShardConfig, Usage};
pub use storage::arena::Prefaulter;
pub use storage::item::{TAGS_MAX, TagHash, hash_tags};
pub use storage::table::TableStats;
pub use value::{bloom, json};
pub use wire::slot::Slot;
