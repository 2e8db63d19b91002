//! Decides when each core moves data to its [spill log](crate::spill), so that the server stays
//! within `maxmemory`.
//!
//! Spilling starts a little below the limit, between requests. At the limit, work that adds data
//! waits for it. Only when no core can spill do eviction and `OOM` apply. Followers and replicas,
//! which never evict, spill by the same rules.

use crate::data_dir::DataDir;
use crate::spill::damage::DamageHandler;
use crate::spill::{
    DamageResponse, SpillDriver, SpillLog, SpillSpace, SpillStats, snapshot_only_bytes,
};
use crate::task::Outcome;
use base::fault_injection::{SpillBug, spill_bug};
use base::slot_map::CoreId;
use config::settings::Settings;
use netio::{Kernel, MonotonicNs, Now};
use shards::Shard;
use shards::cold::{SpillOptions, SpillPlan, SpillStep};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};

/// Spilling keeps this fraction of the limit free, so that a burst of writes need not wait.
const MARGIN_DIVISOR: usize = 32;
/// The memory freed per event-loop iteration, which takes about 1 µs per KiB: within the margin,
/// and above the limit.
const STEP_BYTES: usize = 32 << 10;
const STEP_BYTES_URGENT: usize = 512 << 10;
/// Prefetched values may take this fraction of the limit, within these bounds per core.
const READ_BUDGET_DIVISOR: u64 = 64;
const READ_BUDGET_BYTES_MIN: u64 = 1 << 20;
const READ_BUDGET_BYTES_MAX: u64 = 32 << 20;
/// The polling interval while progress depends on another core.
const POLL_NS: u64 = 1_000_000;
/// The interval at which an exhausted shard looks for new values to spill.
const EXHAUSTED_POLL_NS: u64 = 10_000_000;

/// What all cores share. Empty without `disk-limit`.
#[derive(Default)]
pub struct SharedSpill(OnceLock<Arc<Shared>>);

struct Shared {
    space: Arc<SpillSpace>,
    accounts: Box<[Account]>,
}

/// One core's published state. The values are hints, with relaxed ordering.
#[repr(align(128))]
struct Account {
    log: Arc<SpillLog>,
    used_bytes: AtomicUsize,
    can_spill: AtomicBool,
    /// Its shard is transferred. Nothing may wait for it to spill, because the transaction that has
    /// it may be waiting too.
    is_away: AtomicBool,
    promotions: AtomicU64,
    damage_evictions: AtomicU64,
    write_stalls: AtomicU64,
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

/// One core's part.
pub struct Spiller {
    core: usize,
    shared: Arc<Shared>,
    driver: SpillDriver,
    damage: DamageHandler,
    spills_all: bool,
    /// With `spills_all`, the shard's counters at the last poll, and the laps until everything is
    /// spilled.
    activity: u64,
    laps_left: u8,
    /// The shard's usage at the last plan.
    planned_bytes: usize,
    /// At the last plan, spilling could free no more memory.
    was_exhausted: bool,
    /// At the last plan, memory was over its limit and spilling could free some.
    was_behind: bool,
    /// Some request waits for memory.
    has_stalled_writes: bool,
    due: Option<MonotonicNs>,
    /// When an exhausted shard next looks for values, and when other cores may next be woken.
    search_next: MonotonicNs,
    wake_next: MonotonicNs,
}

/// What the event loop lends to [`Spiller::poll`].
pub struct Context<'a, K> {
    pub kernel: &'a mut K,
    /// `None` while it is transferred.
    pub shard: Option<&'a mut Shard>,
    pub limit_bytes: usize,
    /// This core's memory outside the shard, without the buffers of clients and of the mesh.
    pub overhead_bytes: usize,
    /// The part of it that the WAL has yet to write.
    pub wal_backlog_bytes: usize,
    /// Whether any work holds or awaits a key lock.
    pub has_waiters: bool,
    pub now: Now,
}

/// What the event loop must do after [`Spiller::poll`].
#[derive(Default)]
pub struct Actions {
    pub retries_waiters: bool,
    pub wakes_other_cores: bool,
    /// [`Context::overhead_bytes`] must be up to date for the next poll.
    pub measures_overhead: bool,
}

impl Account {
    fn new(log: SpillLog) -> Account {
        Account {
            log: Arc::new(log),
            used_bytes: AtomicUsize::new(0),
            can_spill: AtomicBool::new(true),
            is_away: AtomicBool::new(false),
            promotions: AtomicU64::new(0),
            damage_evictions: AtomicU64::new(0),
            write_stalls: AtomicU64::new(0),
        }
    }
}

impl Shared {
    /// The cores that can spill now.
    fn spillers(&self) -> impl Iterator<Item = &Account> {
        self.accounts
            .iter()
            .filter(|account| account.can_spill.load(Relaxed) && !account.is_away.load(Relaxed))
    }

    fn has_relief(&self) -> bool {
        self.accounts
            .iter()
            .any(|account| account.can_spill.load(Relaxed))
    }
}

impl SharedSpill {
    pub fn is_on(&self) -> bool {
        self.0.get().is_some()
    }

    /// Whether any core can spill.
    pub fn has_relief(&self) -> bool {
        self.0.get().is_some_and(|shared| shared.has_relief())
    }

    /// The size of the cold data, and its limit. Unlike [`SharedSpill::report`], it takes no lock.
    pub fn live_bytes(&self) -> (u64, u64) {
        self.0.get().map_or((0, 0), |shared| {
            (shared.space.live_bytes(), shared.space.live_bytes_max())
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
        let (used_bytes, bytes_max) = if memory.1 > 0 && self.has_relief() {
            self.add_to(memory)
        } else {
            memory
        };
        bytes_max.saturating_sub(used_bytes)
    }

    pub fn report(&self) -> Option<SpillReport> {
        let shared = self.0.get()?;
        let mut report = SpillReport {
            limit_bytes: shared.space.limit_bytes,
            live_bytes_max: shared.space.live_bytes_max(),
            ..SpillReport::default()
        };
        for account in &shared.accounts {
            report.logs.merge(&account.log.stats());
            report.promotions += account.promotions.load(Relaxed);
            report.damage_evictions += account.damage_evictions.load(Relaxed);
            report.write_stalls += account.write_stalls.load(Relaxed);
        }
        report.snapshot_bytes = snapshot_only_bytes(
            &shared.space,
            shared.accounts.iter().map(|account| &*account.log),
        );
        Some(report)
    }
}

impl Spiller {
    /// Gives `shard` a spill log, if the settings ask for one.
    pub fn attach(
        core: CoreId,
        core_count: u16,
        settings: &Settings,
        shared: &SharedSpill,
        shard: &mut Shard,
    ) -> Option<Box<Spiller>> {
        let extended = settings.extended();
        let limit_bytes = extended.disk_limit_bytes();
        let spills_all = extended.spills_all;
        let folder = DataDir::new(settings.dir.as_ref().filter(|_| limit_bytes > 0)?).spill();
        let budget_bytes = settings.memory_bytes_max / READ_BUDGET_DIVISOR / u64::from(core_count);
        let budget_bytes =
            budget_bytes.clamp(READ_BUDGET_BYTES_MIN, READ_BUDGET_BYTES_MAX) as usize;
        let shared = shared.0.get_or_init(|| {
            let space = Arc::new(SpillSpace::new(limit_bytes, core_count));
            let account = |core| Account::new(SpillLog::new(space.clone(), core, budget_bytes));
            Arc::new(Shared {
                accounts: (0..core_count).map(account).collect(),
                space,
            })
        });
        let log = shared.accounts[usize::from(core.0)].log.clone();
        shard.attach_spill(
            log.clone(),
            SpillOptions {
                spills_all,
                copies_bytes_max: budget_bytes,
            },
        );
        Some(Box::new(Spiller {
            core: core.0.into(),
            shared: shared.clone(),
            driver: SpillDriver::new(log, core, folder, spills_all),
            damage: DamageHandler::default(),
            spills_all,
            activity: 0,
            laps_left: 0,
            planned_bytes: usize::MAX,
            was_exhausted: false,
            was_behind: false,
            has_stalled_writes: false,
            due: None,
            search_next: MonotonicNs(0),
            wake_next: MonotonicNs(0),
        }))
    }

    pub fn log(&self) -> &SpillLog {
        self.driver.log()
    }

    /// Whether a quiet iteration needs [`Spiller::poll`].
    #[inline]
    pub fn has_work(&self, shard: &Shard) -> bool {
        self.driver.has_work() || shard.used_bytes() != self.planned_bytes || self.spills_all
    }

    /// When [`Spiller::poll`] must run at the latest, apart from the periodic tick.
    pub fn due(&self) -> Option<MonotonicNs> {
        if self.driver.has_work() {
            Some(MonotonicNs(0))
        } else {
            self.due
        }
    }

    /// Whether background writes must wait. It changes only between iterations, so that waiting
    /// requests cannot starve them.
    #[inline]
    pub fn delays_maintenance(&self) -> bool {
        self.was_behind
    }

    /// Call when a request starts to wait for the disk.
    pub fn note_waiter(&mut self, shard: &Shard) {
        if shard.is_spill_behind() && !std::mem::replace(&mut self.has_stalled_writes, true) {
            self.account().write_stalls.fetch_add(1, Relaxed);
        }
    }

    /// Takes the completion of a file request. Returns whether waiting requests should be tried
    /// again.
    pub fn take_file(&mut self, kernel: &mut impl Kernel, number: u64, outcome: Outcome) -> bool {
        self.driver.take_file(kernel, number, outcome)
    }

    /// Call on the periodic tick.
    pub fn tick(&mut self) {
        self.driver.tick();
    }

    /// Call when another core is short of memory.
    pub fn request_poll(&mut self) {
        self.driver.review();
    }

    /// Evicts keys whose value is unreadable. Call it before the requests of an iteration, and then
    /// report the evictions. `shard` is `None` while it is transferred.
    ///
    /// # Errors
    /// If such data must not be evicted. The server must stop.
    pub fn handle_damage(
        &mut self,
        shard: Option<&mut Shard>,
        response: DamageResponse,
        now: Now,
    ) -> Result<(), String> {
        self.damage
            .step(self.driver.log(), shard, response, now.wall.0)
    }

    /// Spills if memory is short, and starts the log's I/O.
    pub fn poll<K: Kernel>(&mut self, mut cx: Context<'_, K>) -> Actions {
        let mut actions = Actions::default();
        let mut shard = cx.shard.take();
        self.due = None;
        self.account().is_away.store(shard.is_none(), Relaxed);
        if let Some(shard) = &mut shard {
            shard.drop_cold_copies();
            if !shard.retains_deleted_entries() {
                self.log().begin_requested_erasure();
            }
            actions.wakes_other_cores =
                self.free_memory(shard, &cx) && cx.now.monotonic >= self.wake_next;
            if actions.wakes_other_cores {
                self.wake_next = MonotonicNs(cx.now.monotonic.0 + POLL_NS);
            }
        }
        if self.driver.has_work() {
            actions.retries_waiters = self.driver.poll(cx.kernel, cx.has_waiters);
            self.damage.review(self.driver.log());
        }
        if self.damage.is_searching() {
            let can_continue = shard.as_ref().is_some_and(|shard| shard.evicts_damaged());
            self.poll_by(cx.now.monotonic.0 + if can_continue { 0 } else { POLL_NS });
        }
        if let Some(shard) = shard {
            actions.measures_overhead = self.plan(shard, &cx);
            if shard.is_spill_behind() {
                self.was_behind = true;
                self.poll_by(cx.now.monotonic.0 + POLL_NS);
            } else {
                if std::mem::take(&mut self.was_behind) {
                    self.poll_by(cx.now.monotonic.0);
                }
                actions.retries_waiters |= std::mem::take(&mut self.has_stalled_writes);
            }
        }
        actions
    }

    /// Does one step of spilling if it is this core's turn. Returns whether other cores should
    /// help.
    fn free_memory<K>(&mut self, shard: &mut Shard, cx: &Context<'_, K>) -> bool {
        let now = cx.now.monotonic.0;
        let (own_bytes, total_bytes) = self.publish_usage(shard, cx);
        if self.spills_all {
            self.spill_all(shard, cx.now);
        }
        if total_bytes <= cx.limit_bytes - cx.limit_bytes / MARGIN_DIVISOR {
            shard.pause_spilling();
            return false;
        }
        // The largest shards spill first, so that one busy core does not lose its hot values to an
        // idle one.
        let largest_bytes = self
            .shared
            .spillers()
            .map(|account| account.used_bytes.load(Relaxed))
            .max()
            .unwrap_or(0);
        let is_urgent = total_bytes > cx.limit_bytes;
        let is_turn = own_bytes >= largest_bytes - largest_bytes / 8;
        let is_resting = shard.is_spill_exhausted() && cx.now.monotonic < self.search_next;
        if is_turn && !is_resting && self.driver.has_capacity() {
            self.search_next = MonotonicNs(now + EXHAUSTED_POLL_NS);
            match shard.spill(
                if is_urgent {
                    STEP_BYTES_URGENT
                } else {
                    STEP_BYTES
                },
                cx.now.wall.0,
            ) {
                SpillStep::Refused => self.poll_by(now + POLL_NS),
                _ if shard.is_spill_exhausted() => {}
                _ => self.poll_by(now),
            }
        }
        largest_bytes > 0 && (is_urgent || !is_turn)
    }

    fn spill_all(&mut self, shard: &mut Shard, now: Now) {
        /// The hand may be in the middle of a lap.
        const LAPS: u8 = 2;
        let activity = shard.changes() + shard.promotions();
        if std::mem::replace(&mut self.activity, activity) != activity {
            self.laps_left = LAPS;
        }
        while self.laps_left > 0 && self.driver.has_capacity() {
            match shard.spill(usize::MAX, now.wall.0) {
                SpillStep::LapOver => self.laps_left -= 1,
                SpillStep::More => return self.poll_by(now.monotonic.0),
                SpillStep::Refused => {
                    self.laps_left = LAPS;
                    return self.poll_by(now.monotonic.0 + POLL_NS);
                }
            }
        }
    }

    /// Sets how far the shard may grow until the next poll. Returns whether that poll needs a new
    /// measurement of the overhead.
    fn plan<K>(&mut self, shard: &mut Shard, cx: &Context<'_, K>) -> bool {
        // A slow WAL makes writes wait, like a slow spill log.
        let awaits_wal =
            cx.wal_backlog_bytes > cx.limit_bytes / MARGIN_DIVISOR / self.shared.accounts.len();
        let is_exhausted = shard.is_spill_exhausted() && !self.driver.is_writing() && !awaits_wal;
        // The last measurement may have caught a peak, which must not cause evictions or OOM.
        let must_measure =
            !std::mem::replace(&mut self.was_exhausted, is_exhausted) && is_exhausted;
        if must_measure {
            self.poll_by(cx.now.monotonic.0);
        }
        let account = self.account();
        let accounts = &self.shared.accounts;
        let has_capacity = self.driver.has_capacity();
        account
            .can_spill
            .store(has_capacity && (!is_exhausted || must_measure), Relaxed);
        let is_disk_full = !has_capacity && !is_exhausted && !self.driver.is_failing();
        account.promotions.store(shard.promotions(), Relaxed);
        account
            .damage_evictions
            .store(shard.damage_evictions(), Relaxed);
        let has_relief = self.shared.has_relief();
        let (_, total_bytes) = self.publish_usage(shard, cx);
        let share_of = |limit: usize| {
            limit
                .checked_sub(total_bytes)
                .map_or(0, |free| shard.used_bytes() + free / accounts.len())
        };
        let waits =
            self.shared.spillers().next().is_some() && !spill_bug(SpillBug::WritesOutrunSpilling);
        let wait_above_bytes = if waits {
            share_of(cx.limit_bytes)
        } else {
            usize::MAX
        };
        let promote_below_bytes = if self.spills_all {
            0
        } else {
            share_of(cx.limit_bytes - cx.limit_bytes / MARGIN_DIVISOR * 2)
        };
        shard.set_spill_plan(SpillPlan {
            has_relief,
            is_disk_full,
            wait_above_bytes,
            promote_below_bytes,
        });
        self.planned_bytes = shard.used_bytes();
        must_measure
    }

    /// Returns this core's usage and the server's.
    fn publish_usage<K>(&self, shard: &Shard, cx: &Context<'_, K>) -> (usize, usize) {
        let own_bytes = shard.used_bytes() + cx.overhead_bytes;
        self.account().used_bytes.store(own_bytes, Relaxed);
        (
            own_bytes,
            self.shared
                .accounts
                .iter()
                .map(|account| account.used_bytes.load(Relaxed))
                .sum(),
        )
    }

    fn poll_by(&mut self, at_ns: u64) {
        self.due = Some(
            self.due
                .map_or(MonotonicNs(at_ns), |due| due.min(MonotonicNs(at_ns))),
        );
    }

    fn account(&self) -> &Account {
        &self.shared.accounts[self.core]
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
        let accounts = [Account::new(SpillLog::new(space.clone(), 0, 0))].into();
        let shared = spill.0.get_or_init(|| Arc::new(Shared { space, accounts }));
        assert_eq!(
            [(30, 100), (30, 0)].map(|memory| spill.available_bytes(memory)),
            [70 + disk_bytes, 0]
        );
        shared.accounts[0].can_spill.store(false, Relaxed);
        assert_eq!(spill.available_bytes((30, 100)), 70);
    }
}
