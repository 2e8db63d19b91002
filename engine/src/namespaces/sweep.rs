//! Incremental scans of a namespace's existing keys, to erase a prefix or to apply retention rules.

mod driver;

use crate::mesh::slot_map::CoreId;
use shards::shard::Cursor;
use shards::{Db, Kind};

/// Keys that are looked at in one go. At about 100 ns each this is a twentieth of a millisecond.
const KEYS_PER_STEP: usize = 512;

/// The result of one erase step on one worker.
#[derive(Clone, Copy, Debug)]
pub struct Erased {
    /// Who.
    pub core: CoreId,
    /// Where to go on; zero at the end.
    pub next: Cursor,
    /// By kind, in the order of [`Kind::ALL`].
    pub keys: [u64; Kind::ALL.len()],
    /// Memory that they took.
    pub bytes: u64,
    /// Keys that stayed, because a command on several cores held them.
    pub held: u64,
}

/// The position of the continuous retention scan.
#[derive(Debug, Default)]
pub(crate) struct RetentionScan {
    db: Db,
    next: Cursor,
}
