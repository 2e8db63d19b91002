//! What a section of a snapshot has besides its records, as of the start of its scan.

use crate::server::ShardState;
use crate::wal::replicated::{Position, Positions};
use shards::partitions::Ownership;
use shards::stores::{self, partition_of};
use shards::system::{Records, SYSTEM_PARTITION};
use shards::wal::{Generation, Lsn};
use shards::{Db, LIBRARIES_AT, Libraries, PartitionId};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

pub(super) struct SectionHead {
    pub(super) position: Position,
    pub(super) libraries: Libraries,
    pub(super) system: Records,
    pub(super) stores: stores::Snapshot,
    pub(super) ownership: Option<Ownership>,
}

/// How a core's sections refer to its log.
#[derive(Clone, Copy)]
pub(super) enum Log<'a> {
    Wal(Generation),
    Replicated(&'a Positions),
}

impl SectionHead {
    /// `None` while the partition is arriving from another group. The stores of the `skipped`
    /// databases are left out.
    pub(super) fn capture(
        state: &mut ShardState<'_>,
        partition: PartitionId,
        log: Log<'_>,
        clock_ms: u64,
        skipped: &[Db],
    ) -> Option<SectionHead> {
        let position = match log {
            Log::Wal(generation) => {
                // Restored from a backup that was taken during a move.
                state.shard.discard_import(partition);
                let next = (generation, Lsn(state.wal_buffer.last().0 + 1));
                Position { next, clock_ms }
            }
            Log::Replicated(_) if is_arriving(state, partition) => return None,
            Log::Replicated(positions) => {
                positions.begin_section(partition.0, state.wal_buffer, clock_ms)
            }
        };
        let shard = &*state.shard;
        let libraries = (partition == LIBRARIES_AT).then(|| shard.libraries().clone());
        let system = (partition == SYSTEM_PARTITION).then(|| shard.system_records().clone());
        Some(SectionHead {
            position,
            libraries: libraries.unwrap_or_default(),
            system: system.unwrap_or_default(),
            stores: shard
                .stores()
                .snapshot(|id| partition_of(id) == partition && !skipped.contains(&Db(id.db))),
            ownership: shard.partitions().ownership(partition),
        })
    }
}

pub(super) fn is_arriving(state: &ShardState<'_>, partition: PartitionId) -> bool {
    state
        .shard
        .partitions()
        .importing()
        .any(|importing| importing == partition)
}

/// Passes a cut between the event loop and the task that writes the file.
#[derive(Default)]
pub(super) struct CutSlot {
    /// All cores are ready, and this one must send the cut to them.
    pub(super) is_due: Cell<bool>,
    /// Set when the cut has been placed on this shard.
    pub(super) heads: RefCell<Option<BTreeMap<u16, SectionHead>>>,
}
