//! Divides memory among history and timers, and knows when the server or a namespace is full.
//!
//! Every core publishes its usage on the periodic tick. From the sums follows one plan for all
//! cores, whose allowances the [stores](shards::stores::Stores::set_allowances) enforce. A *scope*
//! is the server under `maxmemory`, or a namespace under its quota.

use base::slot_map::CoreId;
use config::settings::Settings;
use netio::MonotonicNs;
use shards::stores::Allowance;
use shards::{Db, Shard};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// History and timers leave this fraction of a limit free, so that buffers can grow without
/// evicting keys.
const MARGIN_DIVISOR: usize = 16;
/// History may always take this fraction of a limit, so that watchers can keep up on a full server.
const HISTORY_MIN_DIVISOR: usize = 64;
/// Without free memory, timers may add this fraction of a limit. One namespace gets half of what
/// the others leave of the server's.
const OVERDRAFT_DIVISOR: usize = 32;
/// A store's unlogged state, such as SQL's row locks, may take this fraction of a limit. It is not
/// charged, so that deletes can run.
const CACHE_DIVISOR: usize = 4;
/// A scope counts as full this close to its limit, so that the state does not flap with the size of
/// buffers.
const FULL_DIVISOR: usize = 256;
const FULL_BYTES_MAX: usize = 256 << 10;

const PLAN_INTERVAL_NS: u64 = 50_000_000;
/// The minimum time between two warnings of one kind.
const WARNING_INTERVAL_NS: u64 = 60_000_000_000;

/// A namespace, or `None` for the whole server.
pub(crate) type Scope = Option<Db>;

/// The usage of all cores, and the plan that follows from it.
#[derive(Default)]
pub(crate) struct MemoryPressure(Mutex<State>);

/// Server-wide figures, as of the last periodic tick.
#[derive(Clone, Copy, Default)]
pub(crate) struct PressureStats {
    pub(crate) history_bytes: usize,
    /// Ticks in which a store's history was compacted for lack of memory, summed over the stores.
    pub(crate) history_compactions: u64,
    pub(crate) deferred_timers: usize,
}

#[derive(Default)]
struct State {
    history_percent_max: u8,
    has_disk_tier: bool,
    cores: BTreeMap<CoreId, BTreeMap<Scope, Usage>>,
    totals: BTreeMap<Scope, Usage>,
    allowances: BTreeMap<Scope, Allowance>,
    plan_next: MonotonicNs,
    history_compactions: u64,
    warning_next: BTreeMap<(Warning, Scope), MonotonicNs>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Warning {
    Full,
    HistoryCompacted,
    TimersDeferred,
}

/// One scope's memory, on one core or on all.
#[derive(Default)]
struct Usage {
    /// What counts toward the limit: neither compactable history nor overdraft.
    charged_bytes: usize,
    overdraft_bytes: usize,
    /// The compactable history of each store.
    histories: Vec<usize>,
    deferred_timers: usize,
    can_evict: bool,
    /// Data can move to the disk, so history need not yield to it.
    can_spill: bool,
}

impl MemoryPressure {
    /// Every core calls this with each change of the settings, so the latest change is the last.
    pub(crate) fn configure(&self, settings: &Settings) {
        let mut state = self.lock();
        state.history_percent_max = settings.history_percent_max;
        state.has_disk_tier = settings.disk_limit_bytes() > 0;
    }

    /// Publishes a core's usage and gives its stores new allowances. `overhead_bytes` is its
    /// charged memory outside the shard. The plan may be up to 50 ms old, unless `is_urgent`.
    pub(crate) fn update(
        &self,
        core: CoreId,
        shard: &mut Shard,
        overhead_bytes: usize,
        settings: &Settings,
        now: MonotonicNs,
        is_urgent: bool,
    ) {
        let usage = measure(shard, overhead_bytes, settings);
        let mut state = self.lock();
        state.cores.insert(core, usage);
        if is_urgent || now >= state.plan_next {
            state.plan(settings, now);
        }
        for id in shard.change_stores(|stores| stores.take_trimmed()) {
            state.history_compactions += 1;
            state.warn(Warning::HistoryCompacted, Some(Db(id.db)), settings, now);
        }
        let namespaces = state
            .allowances
            .iter()
            .filter_map(|(scope, allowance)| Some((scope.as_ref()?.0, *allowance)))
            .collect();
        let server = state
            .allowances
            .get(&None)
            .copied()
            .unwrap_or(Allowance::UNLIMITED);
        let history_percent = usize::from(state.history_percent_max);
        drop(state);
        let uncharged_max =
            limit_of(None, settings).map_or(0, |limit| limit * history_percent / 100);
        shard.change_stores(|stores| stores.set_allowances(server, namespaces, uncharged_max));
    }

    /// Whether a scope is at its limit with nothing to evict. `free_bytes` replaces the figure of
    /// the last tick, if the caller has one.
    pub(crate) fn is_full(
        &self,
        scope: Scope,
        settings: &Settings,
        free_bytes: Option<usize>,
    ) -> bool {
        self.lock().is_full(scope, settings, free_bytes)
    }

    pub(crate) fn stats(&self) -> PressureStats {
        let state = self.lock();
        let Some(total) = state.totals.get(&None) else {
            return PressureStats::default();
        };
        let history_bytes = total.histories.iter().sum();
        PressureStats {
            history_bytes,
            history_compactions: state.history_compactions,
            deferred_timers: total.deferred_timers,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn plan(&mut self, settings: &Settings, now: MonotonicNs) {
        self.plan_next = MonotonicNs(now.0 + PLAN_INTERVAL_NS);
        self.totals.clear();
        for (scope, usage) in self.cores.values().flatten() {
            let total = self.totals.entry(*scope).or_default();
            total.charged_bytes += usage.charged_bytes;
            total.overdraft_bytes += usage.overdraft_bytes;
            total.histories.extend(&usage.histories);
            total.deferred_timers += usage.deferred_timers;
            total.can_evict |= usage.can_evict;
            total.can_spill |= usage.can_spill;
        }
        // A core may spend its part of one plan in two ticks, because the next plan may not have
        // seen the first.
        let parts = 2 * self.cores.len();
        let history_percent = self.history_percent_max.into();
        let server = limit_of(None, settings).map_or(Allowance::UNLIMITED, |limit| {
            self.totals[&None].allowance(limit, history_percent)
        });
        let allowances = self.totals.iter().map(|(scope, usage)| {
            let own = limit_of(*scope, settings).map_or(Allowance::UNLIMITED, |limit| {
                usage.allowance(limit, history_percent)
            });
            let of_server = if scope.is_some() {
                server.timer_bytes.saturating_sub(usage.overdraft_bytes)
            } else {
                usize::MAX
            };
            let mut allowance = Allowance::new(
                own.history_bytes,
                own.timer_bytes.min(of_server) / parts,
                own.free_bytes / parts,
            );
            allowance.cache_bytes =
                limit_of(*scope, settings).map_or(usize::MAX, |limit| limit / CACHE_DIVISOR);
            (*scope, allowance)
        });
        self.allowances = allowances.collect();
        for scope in self.allowances.keys().copied().collect::<Vec<_>>() {
            if self.is_full(scope, settings, None) {
                self.warn(Warning::Full, scope, settings, now);
            }
            if scope.is_some() && self.totals[&scope].deferred_timers > 0 {
                self.warn(Warning::TimersDeferred, scope, settings, now);
            }
        }
    }

    fn is_full(&self, scope: Scope, settings: &Settings, free_bytes: Option<usize>) -> bool {
        limit_of(scope, settings)
            .zip(self.totals.get(&scope))
            .is_some_and(|(limit, total)| {
                let free_bytes = free_bytes.unwrap_or(limit.saturating_sub(total.charged_bytes));
                !total.can_evict && free_bytes <= (limit / FULL_DIVISOR).min(FULL_BYTES_MAX)
            })
    }

    fn warn(&mut self, warning: Warning, scope: Scope, settings: &Settings, now: MonotonicNs) {
        let next = self.warning_next.entry((warning, scope)).or_default();
        if now < *next {
            return;
        }
        *next = MonotonicNs(now.0 + WARNING_INTERVAL_NS);
        let Some(namespace) = scope.map(|db| settings.namespaces.title(db)) else {
            let disk = if self.has_disk_tier {
                " or moved to disk (see disk-limit and INFO spill)"
            } else {
                ""
            };
            return tracing::warn!(
                "maxmemory is reached and no key can be evicted{disk}; writes that need memory \
                 fail with OOM"
            );
        };
        match warning {
            Warning::Full => tracing::warn!(
                namespace,
                "max-memory is reached and no key can be evicted; writes that need memory fail"
            ),
            Warning::HistoryCompacted => tracing::warn!(
                namespace,
                "history was compacted before its retention ended, to free memory"
            ),
            Warning::TimersDeferred => tracing::warn!(
                namespace,
                "state machine timeouts or cron schedules are waiting for free memory"
            ),
        }
    }
}

impl Usage {
    /// What all cores together may use under `limit`.
    fn allowance(&self, limit: usize, history_percent: usize) -> Allowance {
        let free_bytes = (limit - limit / MARGIN_DIVISOR).saturating_sub(self.charged_bytes);
        let spare_bytes = if self.can_spill {
            limit
        } else {
            free_bytes.saturating_sub(self.overdraft_bytes)
        };
        let history_bytes = spare_bytes
            .max(limit / HISTORY_MIN_DIVISOR)
            .min(limit * history_percent / 100);
        let timer_bytes =
            (free_bytes + limit / OVERDRAFT_DIVISOR).saturating_sub(self.overdraft_bytes);
        Allowance::new(
            fair_share(history_bytes, self.histories.clone()),
            timer_bytes,
            free_bytes,
        )
    }
}

/// The max-min fair share of `total`: those who use less keep what they have, and the others divide
/// the rest equally.
pub(super) fn fair_share(mut total: usize, mut uses: Vec<usize>) -> usize {
    uses.sort_unstable();
    for (index, used) in uses.iter().enumerate() {
        let rest = uses.len() - index;
        if rest == 1 || *used > total / rest {
            return total / rest;
        }
        total -= used;
    }
    total
}

pub(super) fn limit_of(scope: Scope, settings: &Settings) -> Option<usize> {
    let limit = scope.map_or(Some(settings.memory_bytes_max), |db| {
        Some(settings.namespaces.get(db)?.bytes_max)
    });
    limit.filter(|limit| *limit > 0).map(|limit| limit as usize)
}

/// A core's usage of the server, of each namespace with a quota, and of each with uncharged memory.
fn measure(shard: &Shard, overhead_bytes: usize, settings: &Settings) -> BTreeMap<Scope, Usage> {
    let of = |scope, charged_bytes| {
        (
            scope,
            Usage {
                charged_bytes,
                can_evict: shard.can_evict(scope),
                ..Usage::default()
            },
        )
    };
    let limited = settings
        .namespaces
        .iter()
        .filter(|namespace| namespace.bytes_max > 0 && namespace.db.0 < shard.db_count());
    let mut usage: BTreeMap<_, _> = limited
        .map(|namespace| of(Some(namespace.db), shard.bytes_of_db(namespace.db)))
        .collect();
    let mut charged_bytes = shard.used_bytes() + overhead_bytes;
    for (db, store, deferred_timers) in shard.stores().uncharged_usage() {
        charged_bytes -= store.history_bytes + store.overdraft_bytes;
        for scope in [None, Some(Db(db))] {
            let usage = usage.entry(scope).or_default();
            usage.overdraft_bytes += store.overdraft_bytes;
            usage
                .histories
                .extend((store.history_bytes > 0).then_some(store.history_bytes));
            usage.deferred_timers += deferred_timers;
        }
    }
    charged_bytes = charged_bytes.saturating_sub(shard.stores().uncharged_transient_bytes());
    let server = usage.entry(None).or_default();
    server.charged_bytes = charged_bytes;
    server.can_evict = shard.can_evict(None);
    server.can_spill = shard.residency().has_relief();
    usage
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_histories_are_cut_first() {
        assert_eq!(fair_share(100, vec![]), 100);
        assert_eq!(fair_share(100, vec![5]), 100);
        assert_eq!(fair_share(100, vec![500, 10]), 90);
        assert_eq!(fair_share(100, vec![500, 10, 60]), 45);
        assert_eq!(fair_share(90, vec![40, 50, 60]), 30);
    }

    #[test]
    fn history_yields_to_data_down_to_its_minimum() {
        let allowance = |charged_bytes| {
            Usage {
                charged_bytes,
                ..Usage::default()
            }
            .allowance(6400, 25)
        };
        assert_eq!(allowance(0), Allowance::new(1600, 6200, 6000));
        assert_eq!(allowance(5500), Allowance::new(500, 700, 500));
        assert_eq!(allowance(6400), Allowance::new(100, 200, 0));
        let spilling = Usage {
            charged_bytes: 6400,
            can_spill: true,
            ..Usage::default()
        };
        assert_eq!(spilling.allowance(6400, 25), Allowance::new(1600, 200, 0));
    }
}
