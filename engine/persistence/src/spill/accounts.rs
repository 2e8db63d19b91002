//! What each core publishes about its memory and its spill log, and the server-wide figures that
//! follow from it.

use super::{SpillLog, SpillSpace, SpillStats, snapshot_only_bytes};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};

/// What all cores share. Empty without `disk-limit`.
#[derive(Default)]
pub struct SharedSpill(OnceLock<Arc<Accounts>>);

pub(super) struct Accounts {
    space: Arc<SpillSpace>,
    pub(super) cores: Box<[Account]>,
}

/// One core's published state. The values are hints, with relaxed ordering.
#[repr(align(128))]
pub(super) struct Account {
    pub(super) log: Arc<SpillLog>,
    pub(super) used_bytes: AtomicUsize,
    pub(super) can_spill: AtomicBool,
    /// Its shard is transferred. Nothing may wait for it to spill, because the transaction that has
    /// it may be waiting too.
    pub(super) is_transferred: AtomicBool,
    pub(super) promotions: AtomicU64,
    pub(super) damage_evictions: AtomicU64,
    pub(super) write_stalls: AtomicU64,
}

/// The server's figures for `INFO` and the metrics.
#[derive(Default)]
pub struct SpillReport {
    pub logs: SpillStats,
    pub limit_bytes: u64,
    pub live_bytes_max: u64,
    /// The size of the segments that only snapshots keep.
    pub snapshot_bytes: u64,
    pub promotions: u64,
    /// Keys that were evicted because their value was unreadable.
    pub damage_evictions: u64,
    /// How often a core has made writes wait for spilling.
    pub write_stalls: u64,
}

impl Account {
    fn new(log: SpillLog) -> Account {
        Account {
            log: Arc::new(log),
            used_bytes: AtomicUsize::new(0),
            can_spill: AtomicBool::new(true),
            is_transferred: AtomicBool::new(false),
            promotions: AtomicU64::new(0),
            damage_evictions: AtomicU64::new(0),
            write_stalls: AtomicU64::new(0),
        }
    }
}

impl Accounts {
    /// The memory of all cores.
    pub(super) fn used_bytes(&self) -> usize {
        self.cores
            .iter()
            .map(|account| account.used_bytes.load(Relaxed))
            .sum()
    }

    /// The memory of the largest core that can spill now, or 0 if none can.
    pub(super) fn largest_spiller_bytes(&self) -> usize {
        let sizes = self
            .spillers()
            .map(|account| account.used_bytes.load(Relaxed));
        sizes.max().unwrap_or(0)
    }

    /// The cores that can spill now.
    pub(super) fn spillers(&self) -> impl Iterator<Item = &Account> {
        self.cores.iter().filter(|account| {
            account.can_spill.load(Relaxed) && !account.is_transferred.load(Relaxed)
        })
    }

    /// Whether any core can spill, now or once its shard has returned.
    pub(super) fn can_spill(&self) -> bool {
        self.cores
            .iter()
            .any(|account| account.can_spill.load(Relaxed))
    }
}

impl SharedSpill {
    /// The first core to call this creates the logs of all.
    pub(super) fn open(
        &self,
        limit_bytes: u64,
        core_count: u16,
        read_budget_bytes: usize,
    ) -> &Arc<Accounts> {
        self.0.get_or_init(|| {
            let space = Arc::new(SpillSpace::new(limit_bytes, core_count));
            let account =
                |core| Account::new(SpillLog::new(space.clone(), core, read_budget_bytes));
            let cores = (0..core_count).map(account).collect();
            Arc::new(Accounts { space, cores })
        })
    }

    pub fn is_on(&self) -> bool {
        self.0.get().is_some()
    }

    /// The memory that spilling keeps below the limit. It includes the buffers of the logs.
    pub fn memory_bytes(&self) -> usize {
        self.0.get().map_or(0, |accounts| accounts.used_bytes())
    }

    /// Whether any core can spill.
    pub fn can_spill(&self) -> bool {
        self.0.get().is_some_and(|accounts| accounts.can_spill())
    }

    /// The size of the cold data, and its limit. Unlike [`SharedSpill::report`], it takes no lock.
    pub fn live_bytes(&self) -> (u64, u64) {
        self.0.get().map_or((0, 0), |accounts| {
            (accounts.space.live_bytes(), accounts.space.live_bytes_max())
        })
    }

    /// Adds cold data and its limit to the memory in use and `maxmemory`.
    pub fn add_to(&self, (used_bytes, bytes_max): (u64, u64)) -> (u64, u64) {
        self.report().map_or((used_bytes, bytes_max), |report| {
            (
                used_bytes + report.logs.live_bytes,
                bytes_max + report.live_bytes_max,
            )
        })
    }

    /// How much more data fits before `maxmemory-policy` applies, given the memory in use and
    /// `maxmemory`.
    pub fn available_bytes(&self, memory: (u64, u64)) -> u64 {
        let (used_bytes, bytes_max) = if memory.1 > 0 && self.can_spill() {
            self.add_to(memory)
        } else {
            memory
        };
        bytes_max.saturating_sub(used_bytes)
    }

    pub fn report(&self) -> Option<SpillReport> {
        let accounts = self.0.get()?;
        let mut report = SpillReport {
            limit_bytes: accounts.space.limit_bytes,
            live_bytes_max: accounts.space.live_bytes_max(),
            ..SpillReport::default()
        };
        for account in &accounts.cores {
            report.logs.merge(&account.log.stats());
            report.promotions += account.promotions.load(Relaxed);
            report.damage_evictions += account.damage_evictions.load(Relaxed);
            report.write_stalls += account.write_stalls.load(Relaxed);
        }
        report.snapshot_bytes = snapshot_only_bytes(
            &accounts.space,
            accounts.cores.iter().map(|account| &*account.log),
        );
        Some(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_disk_is_available_only_while_data_can_spill() {
        let spill = SharedSpill::default();
        let space = Arc::new(SpillSpace::new(1 << 30, 1));
        assert_eq!(spill.available_bytes((30, 100)), 70);
        let disk_bytes = space.live_bytes_max();
        let cores = [Account::new(SpillLog::new(space.clone(), 0, 0))].into();
        let accounts = spill.0.get_or_init(|| Arc::new(Accounts { space, cores }));
        assert_eq!(
            [(30, 100), (30, 0)].map(|memory| spill.available_bytes(memory)),
            [70 + disk_bytes, 0]
        );
        accounts.cores[0].can_spill.store(false, Relaxed);
        assert_eq!(spill.available_bytes((30, 100)), 70);
    }
}
