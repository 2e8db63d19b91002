//! Transactions and commands whose keys span several shards.

pub(crate) mod coordinator;
pub mod locks;
pub mod multi;
pub(crate) mod scratch_shard;
pub mod shard_transfer;
pub(crate) mod split;
pub mod watch;
