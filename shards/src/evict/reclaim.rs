//! Evicts keys until a shard's memory is within its budget, a bounded number at a time.

use super::ledger::RANK_NONE;
use super::pace::EVICTIONS_PER_CALL_MAX;
use super::sample::POOL;
use super::{Eviction, Host, Preference, Victim, balance};
use crate::key::Db;
use crate::keyspace::Keyspace;
use crate::storage::heap::RECORD_BYTES_MIN;

/// An eviction under a volatile policy counts as this many, because it samples more keys.
const VOLATILE_EVICTION_COST: usize = 2;
/// Once writes have outrun eviction by `budget / LAG_DIVISOR`, each evicts as much as it added,
/// however long that takes.
const LAG_DIVISOR: usize = 16;
/// Eviction frees this much more than it must, so that small writes share its fixed cost.
const SLACK_DIVISOR: usize = 8192;
const SLACK_BYTES_MAX: usize = 2048;
/// Wheel entries swept per eviction while a sweep is running, so that it keeps up with them.
const SWEEP_PER_EVICTION: usize = 16;
/// Records of flushed databases that are freed before anything is evicted, and how many of them
/// cost as much as one eviction.
const FREED_PER_EVICTION: usize = 8;
/// Random keys that are tried before all count as pinned.
const PINNED_DRAWS_MAX: usize = 128;

/// Frees memory on a shard that is over its budget. Returns whether a write may proceed, which it
/// may while later calls are left to free the rest.
#[inline(always)]
pub(crate) fn reclaim(host: &mut impl Host, now: u64) -> bool {
    match host.evictor_mut().membership.take() {
        Some(member) => balance::reclaim_shared(host, member, now),
        None => reclaim_alone(host, now),
    }
}

/// [`reclaim`] for a shard with a limit of its own.
fn reclaim_alone(host: &mut impl Host, now: u64) -> bool {
    let evictor = host.evictor_mut();
    let victims_max = evictor.pace.victims_max(now);
    let budget_bytes = evictor.budget_bytes;
    evictor.budget_bytes =
        budget_bytes.map(|budget| budget - (budget / SLACK_DIVISOR).min(SLACK_BYTES_MAX));
    let can_write = evict(host, RANK_NONE, victims_max, now);
    host.evictor_mut().budget_bytes = budget_bytes;
    // Failing to free the slack is no reason to reject a write.
    let can_write = can_write || meets_budget(host);

    let exceeded_budget = budget_bytes.filter(|budget| {
        can_write && host.used_bytes() > *budget && host.retained_bytes() > *budget
    });
    let Some(budget) = exceeded_budget else {
        host.evictor_mut().excess_bytes_min = None;
        return can_write;
    };

    // The rest is left to later calls, unless the excess keeps growing.
    let excess_bytes = host.retained_bytes() - budget;
    let evictor = host.evictor_mut();
    let excess_bytes_min = excess_bytes.min(evictor.excess_bytes_min.unwrap_or(usize::MAX));
    evictor.excess_bytes_min = Some(excess_bytes_min);
    let tolerated_bytes = budget + excess_bytes_min + budget / LAG_DIVISOR;
    if host.used_bytes() > tolerated_bytes || host.is_heap_almost_full() {
        host.evictor_mut().budget_bytes = Some(tolerated_bytes);
        evict(host, RANK_NONE, usize::MAX, now);
        host.evictor_mut().budget_bytes = Some(budget);
    }
    true
}

/// Evicts up to `victims_max` keys towards the budget, stopping at the first victim whose rank is
/// below `floor`. Returns whether the budget is met, or may be met by further calls.
pub(super) fn evict(host: &mut impl Host, floor: u64, victims_max: usize, now: u64) -> bool {
    // No live key is evicted for the memory of deleted ones.
    let mut has_deleted_data = host.split().1.has_deleted_data();
    if has_deleted_data {
        let budget = victims_max.min(EVICTIONS_PER_CALL_MAX) * FREED_PER_EVICTION;
        let freed = host.free_deleted(budget);
        host.evictor_mut().pace.spend(freed / FREED_PER_EVICTION);
        has_deleted_data = host.split().1.has_deleted_data();
    }

    let mut has_evicted = false;
    for _ in 0..victims_max {
        if meets_budget(host) {
            return true;
        }
        let Some(victim) = next_victim(host, None, now) else {
            break;
        };
        if floor > RANK_NONE && victim.rank(host.evictor().policies.shard, now) < floor {
            host.evictor_mut().return_to_pool(&victim);
            break;
        }
        host.remove(&victim);
        has_evicted = true;
        let mut cost = if host.evictor().policies.shard.spares_lasting() {
            VOLATILE_EVICTION_COST
        } else {
            1
        };
        if host.sweep_timers(SWEEP_PER_EVICTION) {
            cost += 1;
        }
        host.evictor_mut().pace.spend(cost);
    }
    has_evicted || (has_deleted_data && may_hold_more(host))
}

/// Evicts the best candidate of all databases by the shard's policy, or of `only_db` by its own.
/// Returns `false` if there is none.
pub(crate) fn evict_one(host: &mut impl Host, only_db: Option<Db>, now: u64) -> bool {
    let Some(victim) = next_victim(host, only_db, now) else {
        return false;
    };
    host.remove(&victim);
    true
}

/// Whether the budget is met, or will be once deleted data is freed. A large collection is freed
/// later, and only after any snapshot of it. No keys are evicted for that memory, or for the
/// stores' uncharged memory.
#[inline]
fn meets_budget(host: &impl Host) -> bool {
    let budget_bytes = host.evictor().budget_bytes;
    budget_bytes.is_none_or(|budget| host.retained_bytes() <= budget) && !host.is_heap_almost_full()
}

/// Whether one more key could fit once all deleted data is freed. The exact usage is unknown, so
/// this uses the minimum size of the remaining keys.
fn may_hold_more(host: &mut impl Host) -> bool {
    let (evictor, cx) = host.split();
    let keys: usize = cx.dbs.iter().map(Keyspace::len).sum();
    evictor
        .budget_bytes
        .is_none_or(|budget| (keys + 1) * RECORD_BYTES_MIN <= budget)
}

/// The best candidate of all databases by the shard's policy, or of `only_db` by its own.
#[inline(always)]
pub(super) fn next_victim(host: &mut impl Host, only_db: Option<Db>, now: u64) -> Option<Victim> {
    if only_db.is_none()
        && let Some(preference) = host.preference()
    {
        return preferred_victim(host, preference, now);
    }
    if only_db.is_none() && !host.may_pin_keys() {
        let (evictor, mut cx) = host.split();
        let victim = evictor.victim_from_pool(&mut cx, None, evictor.policies.shard, now)?;
        if !cx.has_undelivered_messages(&victim) {
            return Some(victim);
        }
    }
    restricted_victim(host, only_db, false, now)
}

/// A key of the preference's target, or else any other as a last resort.
#[inline(never)]
fn preferred_victim(host: &mut impl Host, preference: Preference, now: u64) -> Option<Victim> {
    let target = preference.target;
    let mut victim = restricted_victim(host, target.tenant, preference.seeks_resident_keys, now)
        .or_else(|| restricted_victim(host, None, false, now))?;
    let is_on_disk = host.split().1.heap.record(victim.entry.handle).is_on_disk();
    let is_of_other_tenant = target.tenant.is_some_and(|db| db != victim.db);
    victim.is_last_resort = is_of_other_tenant || (target.spares_keys_on_disk && is_on_disk);
    Some(victim)
}

/// Skips inboxes with messages, and the keys that the host pins. If the policy keeps choosing
/// those, it takes any other.
fn restricted_victim(
    host: &mut impl Host,
    only_db: Option<Db>,
    spares_keys_on_disk: bool,
    now: u64,
) -> Option<Victim> {
    let evictor = host.evictor_mut();
    // The shard-wide pool does not apply to a single database.
    let shard_pool = only_db.map(|_| std::mem::take(&mut evictor.pool));
    let policy = only_db.map_or(evictor.policies.shard, |db| evictor.policies.of(db));
    let random = if policy.spares_lasting() {
        Eviction::VolatileRandom
    } else {
        Eviction::AllKeysRandom
    };
    let attempts =
        std::iter::repeat_n(policy, POOL).chain(std::iter::repeat_n(random, PINNED_DRAWS_MAX));

    let mut chosen = None;
    for eviction in attempts {
        let (evictor, mut cx) = host.split();
        cx.spares_keys_on_disk = spares_keys_on_disk;
        let Some(victim) = evictor.victim_from_pool(&mut cx, only_db, eviction, now) else {
            break;
        };
        let must_stay = cx.has_undelivered_messages(&victim)
            || (host.may_pin_keys() && host.is_pinned(&victim, now));
        if !must_stay {
            chosen = Some(victim);
            break;
        }
    }
    if let Some(pool) = shard_pool {
        host.evictor_mut().pool = pool;
    }
    chosen
}
