//! System records: named values that describe the server rather than a keyspace, such as users and
//! namespace definitions.
//!
//! They are stored with partition [`SYSTEM_PARTITION`], in its owner's shard, WAL and snapshot
//! section. No key command can read or delete them. The values are opaque here; the engine defines
//! and versions their format.

use crate::key::{Db, PartitionId};
use std::collections::BTreeMap;

/// The partition that carries the system records.
pub const SYSTEM_PARTITION: PartitionId = PartitionId(0);

/// The reserved database number of their WAL entries.
pub const SYSTEM_DB: Db = Db(u16::MAX - 1);

/// Values by name.
pub type Records = BTreeMap<Vec<u8>, Vec<u8>>;
