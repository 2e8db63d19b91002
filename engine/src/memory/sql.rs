//! Computes the budgets of SQL's old row versions and staged commits, which the
//! [stores](shards::stores::TransientBudget) enforce.
//!
//! On the periodic tick, each core publishes its usage and takes its budgets from the sums.

use super::pressure::{Scope, fair_share, limit_of};
use base::slot_map::CoreId;
use config::settings::Settings;
use persistence::spill::SharedSpill;
use shards::stores::{TransientBudget, TransientUsage};
use shards::{Db, Shard};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The namespace of all SQL databases.
const NAMESPACE: Db = Db(0);
/// The budgets leave this fraction unused, because the sizes that they follow from are estimates.
const MARGIN_DIVISOR: usize = 16;
/// History may always take this fraction of a limit. A cache is normally full, and statements must
/// still keep their snapshots.
const HISTORY_MIN_DIVISOR: usize = 16;
/// Under a small limit that would be only a few large rows, so history gets this fraction, within
/// these bounds.
const SMALL_HISTORY_DIVISOR: usize = 4;
const SMALL_HISTORY_BYTES_MIN: usize = 1 << 20;
const SMALL_HISTORY_BYTES_MAX: usize = 16 << 20;

/// The usage of all cores.
#[derive(Default)]
pub(crate) struct SqlMemory(Mutex<Scopes>);

type Scopes = BTreeMap<Scope, BTreeMap<CoreId, Usage>>;

/// The cold data of all cores. Both sizes are zero without `disk-limit`.
#[derive(Clone, Copy, Default)]
pub(crate) struct Disk {
    used_bytes: usize,
    bytes_max: usize,
    /// False also if what is left in memory cannot be spilled.
    can_spill: bool,
}

impl Disk {
    pub(crate) fn of(spill: &SharedSpill) -> Disk {
        let (used_bytes, bytes_max) = spill.live_bytes();
        Disk {
            used_bytes: used_bytes as usize,
            bytes_max: bytes_max as usize,
            can_spill: spill.can_spill(),
        }
    }
}

/// One scope's memory on one core.
#[derive(Default)]
struct Usage {
    /// Data, history and staged writes.
    used_bytes: usize,
    /// The part of it that is SQL history.
    history_bytes: usize,
    evictable_bytes: usize,
    stores: Vec<TransientUsage>,
}

impl SqlMemory {
    /// Publishes a core's usage and renews its budgets. `overhead_bytes` is its charged memory
    /// outside the shard.
    pub(crate) fn update(
        &self,
        core: CoreId,
        shard: &mut Shard,
        overhead_bytes: usize,
        disk: Disk,
        settings: &Settings,
    ) {
        let renew = |scope, usage, disk| {
            let mut scopes = self.lock();
            let cores = scopes.entry(scope).or_default();
            cores.insert(core, usage);
            limit_of(scope, settings).map(|limit| budget(core, cores, limit, disk))
        };
        let server = renew(None, Usage::of_server(shard, overhead_bytes), disk)
            .unwrap_or(TransientBudget::UNLIMITED);
        let namespace = renew(Some(NAMESPACE), Usage::of_namespace(shard), Disk::default());
        shard.change_stores(|stores| {
            stores.set_transient_budgets(server, namespace.map(|budget| (NAMESPACE.0, budget)))
        });
    }

    /// The server's usage, as of the last periodic tick.
    pub(crate) fn total(&self) -> TransientUsage {
        let scopes = self.lock();
        let cores = scopes.get(&None).into_iter().flat_map(BTreeMap::values);
        cores
            .flat_map(|usage| &usage.stores)
            .fold(TransientUsage::default(), |total, store| total + *store)
    }

    fn lock(&self) -> MutexGuard<'_, Scopes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Usage {
    fn of_server(shard: &Shard, overhead_bytes: usize) -> Usage {
        let stores: Vec<_> = shard
            .stores()
            .transient_usage()
            .map(|(_, usage)| usage)
            .collect();
        Usage {
            used_bytes: shard.used_bytes() + overhead_bytes,
            history_bytes: stores
                .iter()
                .map(|store| store.resident_history_bytes)
                .sum(),
            evictable_bytes: shard.estimate_evictable_bytes(None),
            stores,
        }
    }

    fn of_namespace(shard: &Shard) -> Usage {
        let stores: Vec<_> = shard
            .stores()
            .transient_usage()
            .filter(|(db, _)| *db == NAMESPACE.0)
            .map(|(_, usage)| usage)
            .collect();
        let uncharged_bytes =
            shard.stores().bytes_of(NAMESPACE.0) - shard.stores().charged_bytes_of(NAMESPACE.0);
        Usage {
            used_bytes: shard.bytes_of_db(NAMESPACE) + uncharged_bytes,
            history_bytes: stores.iter().map(|store| store.history_bytes).sum(),
            evictable_bytes: shard.estimate_evictable_bytes(Some(NAMESPACE)),
            stores,
        }
    }
}

fn budget(
    core: CoreId,
    cores: &BTreeMap<CoreId, Usage>,
    limit: usize,
    disk: Disk,
) -> TransientBudget {
    let history_bytes_max = history_bytes_max(cores, limit, disk);
    let evictable_bytes: usize = cores.values().map(|usage| usage.evictable_bytes).sum();
    if evictable_bytes == 0 {
        // Charging staged writes then costs no key, and keeps other writers from taking the memory
        // that the commit needs.
        return TransientBudget {
            history_bytes_max,
            ..TransientBudget::UNLIMITED
        };
    }
    let occupied_bytes: usize = cores
        .values()
        .map(|usage| usage.used_bytes.saturating_sub(usage.history_bytes))
        .sum();
    let free_disk_bytes = if disk.can_spill {
        without_margin(disk.bytes_max).saturating_sub(disk.used_bytes)
    } else {
        0
    };
    let staging_bytes =
        (limit + without_margin(evictable_bytes) + free_disk_bytes).saturating_sub(occupied_bytes);
    let other_cores = cores
        .iter()
        .filter(|(other, usage)| **other != core && !usage.stores.is_empty())
        .count();
    // Each of those may have spent a share that it has not published yet, and may spend another
    // before this core's next tick.
    let shares = 1 + 2 * other_cores;
    let content_bytes: usize = cores[&core]
        .stores
        .iter()
        .map(|store| store.content_bytes)
        .sum();
    TransientBudget {
        history_bytes_max,
        uncharged_staged_bytes_max: usize::MAX,
        content_bytes_max: content_bytes + staging_bytes,
        content_bytes_share: content_bytes + staging_bytes / shares,
    }
}

/// Each store's share of what everything else leaves free.
fn history_bytes_max(cores: &BTreeMap<CoreId, Usage>, limit: usize, disk: Disk) -> usize {
    let histories: Vec<_> = cores
        .values()
        .flat_map(|usage| &usage.stores)
        .map(|store| store.history_bytes)
        .collect();
    let history_bytes: usize = histories.iter().sum();
    let used_bytes: usize = cores.values().map(|usage| usage.used_bytes).sum();
    let mut free_bytes = (without_margin(limit + disk.bytes_max) + history_bytes)
        .saturating_sub(used_bytes + disk.used_bytes);
    let small_bytes =
        (limit / SMALL_HISTORY_DIVISOR).clamp(SMALL_HISTORY_BYTES_MIN, SMALL_HISTORY_BYTES_MAX);
    let bytes_min = small_bytes.max(limit / HISTORY_MIN_DIVISOR);
    // Free disk is of no use to history that does not spill, as that of very large rows.
    if let Some(excess_bytes) = used_bytes.checked_sub(limit + bytes_min) {
        free_bytes = free_bytes.min(history_bytes.saturating_sub(excess_bytes));
    }
    fair_share(free_bytes.max(bytes_min), histories)
}

fn without_margin(bytes: usize) -> usize {
    bytes - bytes / MARGIN_DIVISOR
}
