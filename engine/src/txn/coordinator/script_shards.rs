//! Chooses the shards that a script on several of them gets.
//!
//! It starts with the shards of its declared keys. If it needs another, it is rolled back, releases
//! all of them and starts again with the wider set. Nothing acquires a shard while holding one, so
//! there is no deadlock. Each rerun adds a shard and the last one has all, so a script ends.
//!
//! A script that keeps ending up with all shards would waste its earlier runs every time. It is
//! remembered, and gets all of them at once for a while.

use crate::txn::multi::outcome::ShardSet;
use crate::txn::multi::{Transaction, is_script};
use base::slot_map::{CoreId, SlotMap};
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hasher};

/// The shards that reruns may add to the declared ones before a script gets all.
const ADDED_SHARDS_MAX: usize = 2;
/// The scripts that one core remembers. Beyond that, it forgets them all.
const SCRIPTS_MAX: usize = 1024;
/// With this many failures in a row, a script tries its own shards once in 63 runs.
const FAILURES_MAX: u32 = 6;

/// One core's memory of the scripts that needed all shards, by the hash of their text, digest or
/// name. It only affects their cost.
#[derive(Default)]
pub(crate) struct ScriptShards(HashMap<u64, History>);

#[derive(Default)]
struct History {
    /// Consecutive runs that started with some shards and ended with all.
    failures: u32,
    /// Runs that will start with all.
    skips: u32,
}

impl ScriptShards {
    /// The cores for a transaction's first run with transferred shards, ascending.
    pub(super) fn first(
        &mut self,
        transaction: &Transaction,
        needed: ShardSet,
        placement: SlotMap,
    ) -> Vec<CoreId> {
        if !self.0.is_empty()
            && let Some(history) = self.0.get_mut(&identity(transaction))
            && history.skips > 0
        {
            history.skips -= 1;
            return placement.cores().collect();
        }
        widened(transaction, needed, placement)
    }

    /// The cores for the run that follows a rollback, ascending.
    pub(super) fn after_rollback(
        &mut self,
        transaction: &Transaction,
        needed: ShardSet,
        placement: SlotMap,
    ) -> Vec<CoreId> {
        let cores = widened(transaction, needed, placement);
        if cores.len() == usize::from(placement.core_count()) {
            if self.0.len() >= SCRIPTS_MAX {
                self.0.clear();
            }
            let history = self.0.entry(identity(transaction)).or_default();
            history.failures = (history.failures + 1).min(FAILURES_MAX);
            // One failure skips nothing, since a script may need all shards only rarely.
            history.skips = (1 << history.failures) - 2;
        }
        cores
    }

    /// Call when a transaction has completed without having all shards.
    pub(super) fn note_success(&mut self, transaction: &Transaction) {
        if !self.0.is_empty() {
            self.0.remove(&identity(transaction));
        }
    }
}

/// The declared and the needed cores, or all if that adds too many.
fn widened(transaction: &Transaction, needed: ShardSet, placement: SlotMap) -> Vec<CoreId> {
    let ShardSet::Cores(mut cores) = needed else {
        return placement.cores().collect();
    };
    let declared = transaction.cores(placement);
    // A script without declared keys has had one shard too.
    let cores_max = declared.len().max(1) + ADDED_SHARDS_MAX;
    cores.extend(declared);
    cores.sort_unstable();
    cores.dedup();
    if cores.len() > cores_max {
        return placement.cores().collect();
    }
    cores
}

fn identity(transaction: &Transaction) -> u64 {
    let mut hasher = DefaultHasher::new();
    for script in transaction.requests.iter().filter(|each| is_script(each)) {
        hasher.write(script.args().get(1));
    }
    hasher.finish()
}
