//! Decides when each core moves data to its [spill log](crate::spill), so that the server stays
//! within `maxmemory`.
//!
//! Spilling starts a little below the limit, between requests. At the limit, work that adds data
//! waits for it. Only when no core can spill do eviction and `OOM` apply. Followers and replicas,
//! which never evict, spill by the same rules.
//!
//! For example, with a `maxmemory` of 32 GiB:
//!
//! | Memory of all cores | Effect |
//! | --- | --- |
//! | Below 30 GiB | Values that are read may return to memory without displacing others. |
//! | Above 31 GiB | The largest shards spill, in small steps. |
//! | Above 32 GiB | They spill in large steps, and writes wait in the wait queue. |
//!
//! Requests do not read these shared figures. Each poll turns them into a [`SpillPlan`], with
//! thresholds on the shard's own size.

use crate::data_dir::DataDir;
use crate::spill::accounts::{Account, Accounts};
use crate::spill::damage::DamageHandler;
use crate::spill::{DamageResponse, SharedSpill, SpillDriver, SpillLog};
use crate::task::Outcome;
use base::fault_injection::{Bug, is_injected};
use base::slot_map::CoreId;
use config::settings::Settings;
use netio::{Kernel, MonotonicNs, Now};
use shards::Shard;
use shards::cold::{SpillOptions, SpillPlan, SpillStep};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// Spilling keeps this fraction of the limit free, so that a burst of writes need not wait.
const MARGIN_DIVISOR: usize = 32;
/// Promotion stops this many margins below the limit, so that it does not cause spilling.
const PROMOTION_MARGINS: usize = 2;
/// A core spills if its usage is within this fraction of the largest.
const SIZE_TOLERANCE_DIVISOR: usize = 8;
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

/// Decides when one core spills, and drives its log.
pub struct Spiller {
    core: usize,
    accounts: Arc<Accounts>,
    driver: SpillDriver,
    damage: DamageHandler,
    spills_all: bool,
    /// With `spills_all`, the sum of the shard's changes and promotions at the last poll.
    activity: u64,
    /// With `spills_all`, the laps until everything is spilled.
    laps_left: u8,
    /// The shard's usage at the last plan.
    planned_bytes: usize,
    /// At the last plan, spilling could free no more memory.
    was_exhausted: bool,
    /// At the last plan, memory was over its limit and spilling could free some.
    was_behind: bool,
    /// Some request waits for memory.
    has_stalled_writes: bool,
    /// The latest time for the next poll.
    due: Option<MonotonicNs>,
    /// When an exhausted shard next looks for values.
    search_next: MonotonicNs,
    /// When other cores may next be woken.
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
    /// Whether writes must wait for memory that the limit does not count, as for defragmentation.
    pub delays_writes: bool,
    /// Whether any work holds or awaits a key lock.
    pub has_waiters: bool,
    pub now: Now,
}

impl<K> Context<'_, K> {
    /// The memory that spilling keeps free.
    fn margin_bytes(&self) -> usize {
        self.limit_bytes / MARGIN_DIVISOR
    }
}

/// What the event loop must do after [`Spiller::poll`].
#[derive(Default)]
pub struct Actions {
    pub retries_waiters: bool,
    pub wakes_other_cores: bool,
    /// [`Context::overhead_bytes`] must be up to date for the next poll.
    pub measures_overhead: bool,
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
        let limit_bytes = settings.disk_limit_bytes();
        let spills_all = settings.spills_all;
        if limit_bytes == 0 {
            return None;
        }
        let folder = DataDir::new(settings.dir.as_ref()?).spill();
        let budget_bytes = settings.memory_bytes_max / READ_BUDGET_DIVISOR / u64::from(core_count);
        let budget_bytes =
            budget_bytes.clamp(READ_BUDGET_BYTES_MIN, READ_BUDGET_BYTES_MAX) as usize;
        let accounts = shared.open(limit_bytes, core_count, budget_bytes);
        let log = accounts.cores[usize::from(core.0)].log.clone();
        shard.residency_mut().attach(
            log.clone(),
            SpillOptions {
                spills_all,
                copies_bytes_max: budget_bytes,
            },
        );
        Some(Box::new(Spiller {
            core: core.0.into(),
            accounts: accounts.clone(),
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
        if shard.is_spill_behind() && !self.has_stalled_writes {
            self.has_stalled_writes = true;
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
        let now_ns = cx.now.monotonic.0;
        self.due = None;
        self.account()
            .is_transferred
            .store(shard.is_none(), Relaxed);
        if let Some(shard) = &mut shard {
            shard.drop_cold_copies();
            // Data that is freed in the background has yet to release its entries.
            if !shard.retains_deleted_entries() {
                self.log().begin_requested_erasure();
            }
            let needs_help = self.free_memory(shard, &cx);
            if needs_help && cx.now.monotonic >= self.wake_next {
                actions.wakes_other_cores = true;
                self.wake_next = MonotonicNs(now_ns + POLL_NS);
            }
        }
        // The driver needs no shard, so it also serves one that another core is using.
        if self.driver.has_work() {
            actions.retries_waiters = self.driver.poll(cx.kernel, cx.has_waiters);
            self.damage.review(self.driver.log());
        }
        if self.damage.is_searching() {
            let can_continue = shard
                .as_ref()
                .is_some_and(|shard| shard.residency().evicts_damaged());
            let delay_ns = if can_continue { 0 } else { POLL_NS };
            self.poll_by(now_ns + delay_ns);
        }
        if let Some(shard) = shard {
            actions.measures_overhead = self.plan(shard, &cx);
            if shard.is_spill_behind() {
                self.was_behind = true;
                // Another core may free the memory, and would not report that.
                self.poll_by(now_ns + POLL_NS);
            } else {
                // Background work that has paused needs an iteration to resume.
                if std::mem::take(&mut self.was_behind) {
                    self.poll_by(now_ns);
                }
                actions.retries_waiters |= std::mem::take(&mut self.has_stalled_writes);
            }
        }
        actions
    }

    /// Does one step of spilling, if memory is short and this core is among the largest. Returns
    /// whether other cores should help.
    fn free_memory<K>(&mut self, shard: &mut Shard, cx: &Context<'_, K>) -> bool {
        let now_ns = cx.now.monotonic.0;
        let own_bytes = self.publish_usage(shard, cx);
        let total_bytes = self.accounts.used_bytes();
        if self.spills_all {
            self.spill_all(shard, cx.now);
        }
        if total_bytes <= cx.limit_bytes - cx.margin_bytes() {
            shard.residency_mut().interrupt_laps();
            return false;
        }
        if shard.compress_before_spilling(cx.now.wall.0) {
            self.poll_by(now_ns);
            return total_bytes > cx.limit_bytes;
        }
        // The largest shards spill first, so that one busy core does not lose its hot values to an
        // idle one.
        let largest_bytes = self.accounts.largest_spiller_bytes();
        let tolerance_bytes = largest_bytes / SIZE_TOLERANCE_DIVISOR;
        let is_among_largest = own_bytes >= largest_bytes - tolerance_bytes;
        let is_over_limit = total_bytes > cx.limit_bytes;
        // A shard that found nothing to spill would only repeat its search.
        let is_backing_off = shard.is_spill_exhausted() && cx.now.monotonic < self.search_next;
        if is_among_largest && !is_backing_off && self.driver.has_capacity() {
            self.search_next = MonotonicNs(now_ns + EXHAUSTED_POLL_NS);
            let step_bytes = if is_over_limit {
                STEP_BYTES_URGENT
            } else {
                STEP_BYTES
            };
            match shard.spill(step_bytes, cx.now.wall.0) {
                // The log must first write its blocks or get a segment.
                SpillStep::Refused => self.poll_by(now_ns + POLL_NS),
                _ if shard.is_spill_exhausted() => {}
                _ => self.poll_by(now_ns),
            }
        }
        let can_any_core_spill = largest_bytes > 0;
        can_any_core_spill && (is_over_limit || !is_among_largest)
    }

    /// Spills every value, for `disk-spill-all`.
    fn spill_all(&mut self, shard: &mut Shard, now: Now) {
        /// The hand may be in the middle of a lap, so only the second one is sure to be whole.
        const LAPS: u8 = 2;
        let activity = shard.changes() + shard.residency().promotions();
        if self.activity != activity {
            self.activity = activity;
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
        let core_count = self.accounts.cores.len();
        // Unwritten blocks and WAL entries are memory that the disk will free. So a slow disk makes
        // writes wait, and does not cause evictions.
        let awaits_wal = cx.wal_backlog_bytes > cx.margin_bytes() / core_count;
        let is_exhausted = shard.is_spill_exhausted() && !self.driver.is_writing() && !awaits_wal;
        // The last measurement may have caught a peak, which must not cause evictions or OOM. So a
        // core gives up only at its second poll without progress.
        let must_measure = is_exhausted && !self.was_exhausted;
        self.was_exhausted = is_exhausted;
        if must_measure {
            self.poll_by(cx.now.monotonic.0);
        }
        let has_capacity = self.driver.has_capacity();
        let can_spill = has_capacity && (!is_exhausted || must_measure);
        let account = self.account();
        account.can_spill.store(can_spill, Relaxed);
        let is_disk_full = !has_capacity && !is_exhausted && !self.driver.is_failing();
        account
            .promotions
            .store(shard.residency().promotions(), Relaxed);
        account
            .damage_evictions
            .store(shard.residency().damage_evictions(), Relaxed);
        let can_any_core_spill = self.accounts.can_spill();

        self.publish_usage(shard, cx);
        let total_bytes = self.accounts.used_bytes();
        // The shard's size once it has taken its part of what the server has left below a limit.
        let shard_bytes_at = |limit_bytes: usize| match limit_bytes.checked_sub(total_bytes) {
            Some(free_bytes) => shard.used_bytes() + free_bytes / core_count,
            None => 0,
        };
        // If no core can spill now, a write would wait for nothing. It must evict or fail instead.
        let may_wait =
            self.accounts.spillers().next().is_some() && !is_injected(Bug::WritesOutrunSpilling);
        let wait_above_bytes = if cx.delays_writes {
            0
        } else if may_wait {
            shard_bytes_at(cx.limit_bytes)
        } else {
            usize::MAX
        };
        let promote_below_bytes = if self.spills_all {
            0
        } else {
            shard_bytes_at(cx.limit_bytes - cx.margin_bytes() * PROMOTION_MARGINS)
        };
        shard.set_spill_plan(SpillPlan {
            has_relief: can_any_core_spill,
            is_disk_full,
            wait_above_bytes,
            promote_below_bytes,
        });
        self.planned_bytes = shard.used_bytes();
        must_measure
    }

    /// Publishes and returns this core's usage.
    fn publish_usage<K>(&self, shard: &Shard, cx: &Context<'_, K>) -> usize {
        let own_bytes = shard.used_bytes() + cx.overhead_bytes;
        self.account().used_bytes.store(own_bytes, Relaxed);
        own_bytes
    }

    /// Asks for the next poll at this time or earlier.
    fn poll_by(&mut self, at_ns: u64) {
        let at = MonotonicNs(at_ns);
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }

    fn account(&self) -> &Account {
        &self.accounts.cores[self.core]
    }
}
