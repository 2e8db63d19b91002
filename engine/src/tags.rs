//! The messages of `CACHE.INVALIDATE`, which each core carries out in slices.
//!
//! Between two slices, a client may rename an item to a place that the scan has passed. So every
//! core takes part in every step, and revisits what has arrived. The steps are in the request
//! order, and the invalidation ends with the first one in which no core has work left.

use base::slot_map::CoreId;
use shards::{Db, PartitionId, TagHash};
use std::sync::Arc;

#[derive(Debug)]
pub(crate) struct Invalidation {
    pub(crate) db: Db,
    pub(crate) tags: Vec<TagHash>,
    /// For how long the items are still served as stale. `None` deletes them.
    pub(crate) stale_ms: Option<u64>,
}

/// Where a core continues.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cursor {
    pub(crate) partition: u16,
    /// An index into [`Invalidation::tags`].
    pub(crate) tag: usize,
    pub(crate) key_hash: u32,
    /// The number of the next [arrival](shards::Shard::tagged_arrival) to revisit.
    pub(crate) arrival: u64,
}

impl Cursor {
    pub(crate) fn at(partition: u16, arrival: u64) -> Cursor {
        Cursor {
            partition,
            tag: 0,
            key_hash: 0,
            arrival,
        }
    }
}

/// Asks cores for their next slice.
#[derive(Clone, Debug)]
pub struct Step {
    pub(crate) invalidation: Arc<Invalidation>,
    /// Empty in the first step.
    pub(crate) cursors: Arc<[(CoreId, Cursor)]>,
}

impl Step {
    pub(crate) fn cursor_of(&self, core: CoreId) -> Option<Cursor> {
        let own = self.cursors.iter().find(|(of, _)| *of == core);
        own.map(|(_, cursor)| *cursor)
    }
}

/// The result of one core's slice.
#[derive(Clone, Debug)]
pub struct Progress {
    pub(crate) core: CoreId,
    pub(crate) next: Cursor,
    pub(crate) has_work_left: bool,
    pub(crate) items: u64,
    /// The partitions that it has finished. It skips those that its group does not serve.
    pub(crate) covered: Vec<PartitionId>,
}

impl Progress {
    pub(crate) fn of(core: CoreId, next: Cursor) -> Progress {
        Progress {
            core,
            next,
            has_work_left: true,
            items: 0,
            covered: Vec::new(),
        }
    }
}
