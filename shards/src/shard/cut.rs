//! A point-in-time scan of many partitions, for a full copy that no log makes consistent.
//!
//! Every partition has its own [`SnapshotScan`], and all begin at once. They are stepped one after
//! another. Until its turn, a scan only collects the old values of the keys that change. The caller
//! takes those away with [`Shard::take_cut_items`], so that mostly the keys stay in memory.

use super::Shard;
use super::snapshot::SnapshotScan;
use crate::key::{Db, Key, PartitionId};
use crate::snapshot::Step;
use crate::storage::heap::Handle;
use std::collections::BTreeMap;
use std::mem::take;

/// Databases within these limits are emitted at once if they are flushed or swapped. With larger
/// ones, the cut is lost.
const FINISH_KEYS_MAX: usize = 50_000;
const FINISH_BYTES_MAX: usize = 64 << 20;

/// Who a cut is for. Each can have one at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CutUser {
    /// A snapshot file.
    Snapshot,
    /// The RDB file of `SYNC` or `PSYNC`.
    FullSync,
}

type Scans = BTreeMap<PartitionId, Box<SnapshotScan>>;

/// Each user's unfinished scans.
#[derive(Default)]
pub(super) struct Cuts(Box<[Scans; 2]>);

impl Cuts {
    fn of(&mut self, user: CutUser) -> &mut Scans {
        &mut self.0[user as usize]
    }

    pub(super) fn scans_of(&self, partition: PartitionId) -> impl Iterator<Item = &SnapshotScan> {
        self.0
            .iter()
            .filter_map(move |scans| scans.get(&partition).map(|scan| &**scan))
    }

    /// See [`SnapshotScan::is_slicing`]. Only a user's first scan can have been stepped.
    pub(super) fn is_slicing(&self, db: Db, key: &[u8]) -> bool {
        let mut firsts = self.0.iter().filter_map(|scans| scans.values().next());
        firsts.any(|scan| scan.is_slicing(db, key))
    }

    pub(super) fn first_partition(&self) -> Option<PartitionId> {
        self.0
            .iter()
            .filter_map(|scans| scans.keys().next())
            .min()
            .copied()
    }
}

impl Shard {
    /// Starts a scan for each partition and clock, as [`Shard::snapshot_begin`] does for one. That
    /// of a snapshot is [incremental](Shard::snapshot_set_incremental).
    pub fn begin_cut(
        &mut self,
        user: CutUser,
        partitions: impl Iterator<Item = (PartitionId, u64)>,
    ) {
        self.end_cut(user);
        let is_incremental = user == CutUser::Snapshot;
        let scan = |(partition, clock_ms)| {
            (
                partition,
                Box::new(SnapshotScan::new(partition, clock_ms, is_incremental)),
            )
        };
        *self.cuts.of(user) = partitions.map(scan).collect();
        self.update_scanned_from();
    }

    /// Like [`Shard::snapshot_step`]. [`Step::Restart`] means that the whole cut is lost.
    pub fn step_cut(
        &mut self,
        user: CutUser,
        partition: PartitionId,
        records: usize,
        bytes: usize,
        out: &mut Vec<u8>,
    ) -> Step {
        let Some(mut scan) = self.cuts.of(user).remove(&partition) else {
            return Step::Restart;
        };
        let step = scan.step(self, records, bytes, out);
        match step {
            Step::More => _ = self.cuts.of(user).insert(partition, scan),
            _ => self.update_scanned_from(),
        }
        step
    }

    /// Like [`Shard::snapshot_awaits_disk`].
    pub fn cut_awaits_disk(&self, user: CutUser, partition: PartitionId) -> bool {
        self.cuts.0[user as usize]
            .get(&partition)
            .is_some_and(|scan| scan.awaits_disk())
    }

    /// Takes the items of a partition after `current` that has collected at least `bytes_min`. They
    /// are whole records, and part of that partition's count and digest.
    pub fn take_cut_items(
        &mut self,
        user: CutUser,
        current: PartitionId,
        bytes_min: usize,
    ) -> Option<(PartitionId, Vec<u8>)> {
        let mut later = self.cuts.of(user).range_mut(PartitionId(current.0 + 1)..);
        later.find_map(|(partition, scan)| {
            let items = scan.early_items();
            (items.len() >= bytes_min).then(|| (*partition, take(items)))
        })
    }

    /// Extra memory held by a cut.
    pub fn cut_bytes(&self, user: CutUser) -> usize {
        let scans = self.cuts.0[user as usize].values();
        scans.map(|scan| scan.memory_bytes(&self.larges)).sum()
    }

    /// Ends a cut, finished or not.
    pub fn end_cut(&mut self, user: CutUser) {
        for mut scan in take(self.cuts.of(user)).into_values() {
            scan.end_collections(&mut self.larges, &mut self.heap);
        }
        self.update_scanned_from();
    }

    pub(super) fn cuts_before_write(&mut self, db: Db, key: &Key<'_>, old: Option<Handle>) {
        for user in USERS {
            let mut scans = take(self.cuts.of(user));
            if let Some(scan) = scans.get_mut(&key.partition()) {
                scan.before_write(self, db, key, old);
            }
            *self.cuts.of(user) = scans;
        }
    }

    /// Call before databases are flushed or swapped.
    pub(super) fn cuts_before_replacing(&mut self, dbs: &[Db]) {
        let is_small = dbs.iter().map(|db| self.len(*db)).sum::<usize>() <= FINISH_KEYS_MAX;
        for user in USERS {
            let mut scans = take(self.cuts.of(user));
            let finish = |bytes_left: usize, scan: &mut Box<SnapshotScan>| {
                dbs.iter().try_fold(bytes_left, |left, db| {
                    Some(left - scan.finish_db(self, *db, left)?)
                })
            };
            let is_intact = is_small
                && scans
                    .values_mut()
                    .try_fold(FINISH_BYTES_MAX, finish)
                    .is_some();
            *self.cuts.of(user) = scans;
            if !is_intact {
                self.end_cut(user);
            }
        }
    }

    /// Call before a partition is removed as a whole.
    pub(super) fn cuts_before_removing(&mut self, partition: PartitionId) {
        for user in USERS {
            if self.cuts.of(user).contains_key(&partition) {
                self.end_cut(user);
            }
        }
    }
}

const USERS: [CutUser; 2] = [CutUser::Snapshot, CutUser::FullSync];
