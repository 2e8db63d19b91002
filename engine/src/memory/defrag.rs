//! Decides when a core defragments its shard, and how much CPU time that may take.
//!
//! *Waste* is the process's resident memory minus its used memory. Some of it cannot be reclaimed
//! (code, stacks, rounding), so the thresholds apply to the waste above a baseline: what the last
//! cycle that made no difference left behind. Deleted data may have caused part of the baseline, so
//! it falls by as much as the used memory does.
//!
//! Compression and spilling replace records with smaller ones, which leaves gaps that no new record
//! fills. A shard that does either also starts a cheap *drain* whenever its gaps have grown.
//!
//! A large SQL commit replaces the leaves of a store faster than a cycle compacts them. When memory
//! is about to run out, the writes to such a shard therefore wait until the waste has been freed.

use super::allocator;
use config::settings::DefragSettings;
use netio::{Kernel, MonotonicNs};
use shards::{DefragCounts, Shard};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// The time after a cycle until a sample reflects it.
const SETTLE_NS: u64 = 2 * allocator::SAMPLE_INTERVAL.as_nanos() as u64;

/// A cycle that changes the waste by less than one part in this many made no difference.
const PROGRESS_DIVISOR: u64 = 8;

/// The longest pause between steps, so that a preempted step does not suspend the cycle.
const PAUSE_NS_MAX: u64 = 50_000_000;

/// When memory is about to run out, waste of one part in this many starts a cycle with this CPU
/// share, whatever the thresholds.
const URGENT_WASTE_DIVISOR: u64 = 50;
const URGENT_CPU_PERCENT: u64 = 90;

/// Stores of at least this fraction of a shard can cause waste faster than a cycle removes it.
const LARGE_STORES_DIVISOR: usize = 8;

/// New gaps of this fraction of a shard, and at least this size, start a drain.
const DRAIN_GAP_DIVISOR: usize = 32;
const DRAIN_GAP_BYTES_MIN: usize = 1 << 20;
/// A drain with fewer moves has made no difference.
const DRAIN_MOVES_MIN: u64 = 1000;
/// A drain that has fallen behind its CPU share takes several steps at once, for up to this long.
const CATCH_UP_NS_MAX: u64 = 500_000;

/// Process-wide inputs of all cores' schedulers.
#[derive(Debug, Default)]
pub struct DefragSignals {
    waste_bytes: AtomicU64,
    /// The process holds nearly all available memory.
    is_urgent: AtomicBool,
    /// The number of `MEMORY PURGE` commands so far.
    requests: AtomicU64,
    needs_purge: AtomicBool,
}

impl DefragSignals {
    /// Makes every core run a cycle, whatever the settings say.
    pub(crate) fn request_cycle(&self) {
        self.requests.fetch_add(1, Relaxed);
    }

    pub(super) fn publish_sample(&self, waste_bytes: u64, is_urgent: bool) {
        self.waste_bytes.store(waste_bytes, Relaxed);
        self.is_urgent.store(is_urgent, Relaxed);
    }

    pub(super) fn take_purge(&self) -> bool {
        self.needs_purge.swap(false, Relaxed)
    }
}

/// One core's defragmentation statistics.
#[derive(Clone, Copy, Debug, Default)]
pub struct DefragStats {
    /// Allocations and keys visited.
    pub counts: DefragCounts,
    /// The CPU share of the running cycle, or zero.
    pub cpu_percent: u64,
    /// The age of the running cycle.
    pub current_ms: u64,
    /// The duration of all cycles, including the running one.
    pub total_ms: u64,
}

/// One core's scheduler.
#[derive(Debug, Default)]
pub(crate) struct Defragmenter {
    cycle: Option<Cycle>,
    /// When the last cycle ended and the waste before it, until its effect has been measured.
    settling: Option<(MonotonicNs, u64)>,
    /// The used memory when the last cycle started.
    used_bytes_before: u64,
    baseline_bytes: u64,
    /// The used memory that the baseline applies to.
    baseline_used_bytes: u64,
    /// The shard's count of moves at the start of the last drain.
    moves_before: u64,
    /// The gaps that draining cannot close.
    gap_bytes_min: usize,
    /// See [`Defragmenter::delays_writes`].
    delays_writes: bool,
    requests_seen: u64,
    total_ns: u64,
}

#[derive(Debug)]
struct Cycle {
    started: MonotonicNs,
    step_next: MonotonicNs,
    waste_bytes: u64,
    cpu_percent: u64,
    is_requested: bool,
    is_drain: bool,
}

impl Defragmenter {
    /// Starts, stops or speeds up a cycle. `used_bytes` is the whole server's.
    pub(crate) fn plan(
        &mut self,
        shard: &mut Shard,
        settings: &DefragSettings,
        signals: &DefragSignals,
        used_bytes: u64,
        now: MonotonicNs,
    ) {
        let waste_bytes = signals.waste_bytes.load(Relaxed);
        let requests = signals.requests.load(Relaxed);
        let stores = shard.stores();
        let has_large_stores = stores.resident_bytes() > shard.used_bytes() / LARGE_STORES_DIVISOR;
        // No cycle frees the old leaves that a snapshot holds, but they must not become the
        // baseline either. A cycle that made no difference is judged once the snapshot has ended.
        let awaits_snapshot = has_large_stores && stores.has_snapshots();
        let is_unchanged = |before: u64| before.abs_diff(waste_bytes) <= before / PROGRESS_DIVISOR;
        let settled = self.settling.take_if(|(ended, before)| {
            now.since(*ended) >= SETTLE_NS && !(awaits_snapshot && is_unchanged(*before))
        });
        if settled.is_some_and(|(_, before)| is_unchanged(before)) {
            // Deletions during the cycle may have replaced the waste that it removed.
            self.baseline_bytes = waste_bytes;
            self.baseline_used_bytes = used_bytes.max(self.used_bytes_before);
            // mimalloc skips a purge while another thread is purging.
            signals.needs_purge.store(true, Relaxed);
        }
        self.baseline_bytes = self.baseline_bytes.min(waste_bytes);
        let excess_bytes = waste_bytes
            - self
                .baseline_bytes
                .saturating_sub(self.baseline_used_bytes.saturating_sub(used_bytes));
        let is_requested = requests != self.requests_seen;
        let is_urgent = settings.is_enabled
            && signals.is_urgent.load(Relaxed)
            && excess_bytes > used_bytes / URGENT_WASTE_DIVISOR;
        self.delays_writes = is_urgent && has_large_stores;
        let cpu_percent_max = if is_urgent {
            settings.cpu_percent_max.max(URGENT_CPU_PERCENT)
        } else {
            settings.cpu_percent_max
        };
        let effort = if is_requested || is_urgent {
            Some(cpu_percent_max)
        } else {
            cpu_percent(settings, excess_bytes, used_bytes)
        };
        match (&mut self.cycle, effort) {
            (Some(cycle), _) if !settings.is_enabled && !cycle.is_requested => {
                shard.defrag_abort();
                self.finish(now);
                self.settling = None;
            }
            (Some(cycle), _) if cycle.is_drain => {}
            (Some(cycle), _) => {
                cycle.cpu_percent = cycle
                    .cpu_percent
                    .max(effort.unwrap_or(0))
                    .min(cpu_percent_max)
            }
            (None, Some(cpu_percent)) if is_requested || self.settling.is_none() => {
                shard.defrag_begin();
                self.requests_seen = requests;
                self.used_bytes_before = used_bytes;
                self.cycle = Some(Cycle {
                    started: now,
                    step_next: now,
                    waste_bytes,
                    cpu_percent,
                    is_requested,
                    is_drain: false,
                });
            }
            (None, _) => {}
        }
    }

    /// Starts a drain if the shard's gaps have grown. Call it before [`Defragmenter::plan`].
    pub(crate) fn plan_drain(
        &mut self,
        shard: &mut Shard,
        settings: &DefragSettings,
        now: MonotonicNs,
    ) {
        let gap_bytes = shard.gap_bytes();
        self.gap_bytes_min = self.gap_bytes_min.min(gap_bytes);
        let growth_bytes_max = (shard.used_bytes() / DRAIN_GAP_DIVISOR).max(DRAIN_GAP_BYTES_MIN);
        let has_grown = gap_bytes > self.gap_bytes_min + growth_bytes_max;
        if has_grown && settings.is_enabled && self.cycle.is_none() {
            shard.drain_begin();
            self.cycle = Some(Cycle {
                started: now,
                step_next: now,
                waste_bytes: 0,
                cpu_percent: settings.cpu_percent_max,
                is_requested: false,
                is_drain: true,
            });
            self.moves_before = shard.defrag_counts().hits;
        }
    }

    /// Whether writes should wait, because memory is about to run out and a cycle or the end of a
    /// snapshot will free some. It ends at the latest when a cycle has made no difference.
    #[inline]
    pub(crate) fn delays_writes(&self) -> bool {
        self.delays_writes
    }

    /// When the next step should run.
    #[inline]
    pub(crate) fn due(&self) -> Option<MonotonicNs> {
        self.cycle.as_ref().map(|cycle| cycle.step_next)
    }

    #[inline]
    pub(crate) fn is_due(&self, now: MonotonicNs) -> bool {
        self.due().is_some_and(|due| due <= now)
    }

    /// Runs a step, and schedules the next one or ends the cycle.
    #[inline(never)]
    pub(crate) fn step(
        &mut self,
        shard: &mut Shard,
        settings: &DefragSettings,
        signals: &DefragSignals,
        kernel: &impl Kernel,
        now: MonotonicNs,
    ) {
        let started_ns = kernel.stamp_ns();
        let drain = self.cycle.as_ref().filter(|cycle| cycle.is_drain);
        let is_drain = drain.is_some();
        // Long iterations would otherwise leave it a small part of its share.
        let owed_ns = drain.map_or(0, |cycle| {
            now.since(cycle.step_next) * cycle.cpu_percent / 100
        });
        let (has_more, step_ns) = loop {
            let has_more = shard.defrag_step(settings.step_len);
            let step_ns = kernel.stamp_ns().saturating_sub(started_ns);
            if !has_more || step_ns >= owed_ns.min(CATCH_UP_NS_MAX) {
                break (has_more, step_ns);
            }
        };
        if has_more && let Some(cycle) = &mut self.cycle {
            cycle.step_next = MonotonicNs(
                now.0 + (step_ns * 100 / cycle.cpu_percent.max(1)).min(step_ns + PAUSE_NS_MAX),
            );
        } else if is_drain {
            self.finish(now);
            // If it has moved little, the gaps that are left cannot be closed.
            let moves = shard.defrag_counts().hits.saturating_sub(self.moves_before);
            if moves < DRAIN_MOVES_MIN {
                self.gap_bytes_min = shard.gap_bytes();
            }
        } else {
            self.finish(now);
            allocator::release_thread_cache();
            signals.needs_purge.store(true, Relaxed);
        }
    }

    fn finish(&mut self, now: MonotonicNs) {
        if let Some(cycle) = self.cycle.take() {
            self.total_ns += now.since(cycle.started);
            if !cycle.is_drain {
                self.settling = Some((now, cycle.waste_bytes));
            }
        }
    }

    pub(crate) fn stats(&self, shard: &Shard, now: MonotonicNs) -> DefragStats {
        let (cpu_percent, current_ns) = self.cycle.as_ref().map_or((0, 0), |cycle| {
            (cycle.cpu_percent, now.since(cycle.started))
        });
        let total_ms = (self.total_ns + current_ns) / 1_000_000;
        DefragStats {
            counts: shard.defrag_counts(),
            cpu_percent,
            current_ms: current_ns / 1_000_000,
            total_ms,
        }
    }

    pub(crate) fn reset_stats(&mut self) {
        self.total_ns = 0;
    }
}

/// The CPU share for this much waste, interpolated between the thresholds as in Redis. `None` if no
/// cycle should start.
fn cpu_percent(settings: &DefragSettings, waste_bytes: u64, used_bytes: u64) -> Option<u64> {
    let above =
        (waste_bytes * 100 / used_bytes.max(1)).checked_sub(settings.waste_percent_lower)?;
    let range = settings
        .waste_percent_upper
        .saturating_sub(settings.waste_percent_lower)
        .max(1);
    let percent = settings.cpu_percent_min
        + settings
            .cpu_percent_max
            .saturating_sub(settings.cpu_percent_min)
            * above
            / range;
    (settings.is_enabled && waste_bytes > settings.waste_bytes_ignored)
        .then_some(percent.min(settings.cpu_percent_max))
}

#[cfg(test)]
mod tests {
    use super::*;
    use shards::stores::StoreId;
    use shards::{KeySeed, ShardConfig};

    #[test]
    fn unchanged_waste_becomes_the_baseline_unless_data_was_deleted() {
        for (used_mib, runs_again) in [
            ([400, 400], false),
            ([400, 390], false),
            ([300, 300], true),
            ([400, 300], true),
            ([500, 400], true),
        ] {
            let mut shard = Shard::new(ShardConfig {
                key_seed: KeySeed::new(1),
                chance_seed: 1,
                db_count: 1,
            });
            let mut defrag = Defragmenter::default();
            let signals = DefragSignals::default();
            let settings = DefragSettings::default();
            signals.publish_sample(200 << 20, false);
            defrag.plan(&mut shard, &settings, &signals, 400 << 20, MonotonicNs(0));
            assert!(defrag.due().is_some());
            shard.defrag_abort();
            defrag.finish(MonotonicNs(0));
            for (step, used) in (1..).zip(used_mib) {
                defrag.plan(
                    &mut shard,
                    &settings,
                    &signals,
                    used << 20,
                    MonotonicNs(step * SETTLE_NS),
                );
            }
            assert_eq!(defrag.due().is_some(), runs_again, "{used_mib:?}");
        }
    }

    #[test]
    fn writes_to_large_stores_wait_only_while_urgent_waste_can_still_be_freed() {
        let mut shard = Shard::new(ShardConfig {
            key_seed: KeySeed::new(1),
            chance_seed: 1,
            db_count: 1,
        });
        let mut defrag = Defragmenter::default();
        let signals = DefragSignals::default();
        let mut now = MonotonicNs(0);
        // Each call also completes a cycle that changes nothing.
        let mut delays_writes = |shard: &mut Shard, waste_mib: u64, is_urgent| {
            now.0 += SETTLE_NS;
            signals.publish_sample(waste_mib << 20, is_urgent);
            defrag.plan(shard, &DefragSettings::default(), &signals, 400 << 20, now);
            shard.defrag_abort();
            defrag.finish(now);
            defrag.delays_writes()
        };
        assert!(!delays_writes(&mut shard, 100, true), "it has no stores");

        shard.change_stores(|stores| {
            let id = StoreId {
                db: 0,
                name: Default::default(),
            };
            let mut editor = stores.open(&id);
            for key in 0..1000_u32 {
                editor.push(&key.to_be_bytes(), &[0; 4000]);
            }
            stores.close(&id, editor, 0, &mut Vec::new());
        });
        assert!(!delays_writes(&mut shard, 150, false));
        assert!(delays_writes(&mut shard, 200, true));
        assert!(!delays_writes(&mut shard, 200, true), "the waste stays");

        let snapshot = shard.stores().snapshot(|_| true);
        for _ in 0..3 {
            assert!(delays_writes(&mut shard, 250, true));
        }
        drop(snapshot);
        assert!(!delays_writes(&mut shard, 250, true));
    }

    #[test]
    fn little_waste_starts_a_fast_cycle_only_when_memory_is_about_to_run_out() {
        for (is_enabled, is_urgent, expected) in [
            (true, false, 0),
            (true, true, URGENT_CPU_PERCENT),
            (false, true, 0),
        ] {
            let mut shard = Shard::new(ShardConfig {
                key_seed: KeySeed::new(1),
                chance_seed: 1,
                db_count: 1,
            });
            let mut defrag = Defragmenter::default();
            let signals = DefragSignals::default();
            let now = MonotonicNs(0);
            signals.publish_sample(20 << 20, is_urgent);
            defrag.plan(
                &mut shard,
                &DefragSettings {
                    is_enabled,
                    ..DefragSettings::default()
                },
                &signals,
                400 << 20,
                now,
            );
            assert_eq!(defrag.stats(&shard, now).cpu_percent, expected);
        }
    }
}
