//! A shard's part in a memory limit that it shares through a [ledger](super::ledger): it publishes
//! its state, assigns any excess, and pays its own debt.
//!
//! These functions take the [`Membership`] out of the evictor while they evict. The evictor's
//! budget then is the usage down to which [`evict`] goes.

use super::ledger::{
    Membership, OtherShards, RANK_FLUSHED, RANK_KEY_MIN, RANK_LAST_RESORT, RANK_NONE,
};
use super::pace::EVICTIONS_PER_CALL_MAX;
use super::reclaim::{evict, next_victim};
use super::{Host, MemoryLedger};
use std::sync::Arc;

/// A writer without evictable keys rejects writes at this many times the tolerated lag.
pub(super) const LAG_REJECT_FACTOR: usize = 4;

/// Makes the shard number `index` of those that share `limit_bytes`.
pub(crate) fn share_limit(
    host: &mut impl Host,
    ledger: &Arc<MemoryLedger>,
    index: usize,
    limit_bytes: Option<usize>,
    overhead_bytes: usize,
    now: u64,
) {
    let previous = host.evictor_mut().membership.take();
    let is_shared = ledger.shard_count() > 1;
    let Some(shared_bytes) = limit_bytes.filter(|_| is_shared) else {
        ledger.publish_alone(index, host.used_bytes() + overhead_bytes);
        let budget_bytes = limit_bytes.map(|limit| limit.saturating_sub(overhead_bytes));
        return host.evictor_mut().set_budget_bytes(budget_bytes);
    };
    let member = Membership::new(ledger, index, shared_bytes, overhead_bytes, previous);
    member.publish_usage(host.retained_bytes());
    // Reads may have warmed the pooled candidates since they were sampled.
    host.evictor_mut().pool.expire_credit();
    publish_victim(host, &member, now);

    let evictor = host.evictor_mut();
    evictor.excess_bytes_min = None;
    // The next write asks the ledger for a grant.
    evictor.budget_bytes = Some(0);
    evictor.membership = Some(Box::new(member));
}

/// Publishes the shard's usage, and lowers its budget if it has debt or has freed memory.
#[inline(always)]
pub(crate) fn sync_ledger(host: &mut impl Host, now: u64) {
    let Some(mut member) = host.evictor_mut().membership.take() else {
        return;
    };
    member.set_synced_bytes(host.used_bytes());
    let rank = member.rank();
    let may_have_first_victim = member.publish_usage(host.retained_bytes()) && rank < RANK_KEY_MIN;
    if may_have_first_victim || (rank == RANK_FLUSHED) != host.split().1.has_flushed_dbs() {
        publish_victim(host, &member, now);
    }
    let must_check = member.debt_bytes() > 0 || member.is_exhausted();
    // Other shards may now use what this one has freed.
    let budget = if must_check {
        0
    } else {
        host.used_bytes() + member.quantum_bytes_max()
    };
    let evictor = host.evictor_mut();
    evictor.budget_bytes = evictor.budget_bytes.min(Some(budget));
    evictor.membership = Some(member);
}

/// Evicts nothing and drops any debt, because spilling will free the memory.
#[cold]
pub(crate) fn defer_to_spilling(host: &mut impl Host) {
    host.evictor_mut().excess_bytes_min = None;
    let Some(member) = host.evictor().membership() else {
        return;
    };
    member.publish_usage(host.retained_bytes());
    member.cancel_debt();
    let budget = host.used_bytes() + member.quantum_bytes();
    host.evictor_mut().budget_bytes = Some(budget);
}

/// [`super::reclaim`] for a shard that shares its limit.
#[inline(always)]
pub(super) fn reclaim_shared(host: &mut impl Host, mut member: Box<Membership>, now: u64) -> bool {
    // Without a budget, only a shortage of addresses makes `evict` continue.
    host.evictor_mut().budget_bytes = None;
    let has_addresses =
        !host.is_heap_almost_full() || evict(host, RANK_NONE, EVICTIONS_PER_CALL_MAX, now);
    let mut others = settle_debt(host, &mut member, now);
    let has_memory = limit_lag(host, &mut member, &mut others, now);
    member.set_exhausted(!has_memory);

    let grant_bytes = member.grant_bytes(&others);
    let is_settled = has_memory && member.debt_bytes() == 0;
    // A budget of zero brings the next write back here.
    let budget = if is_settled {
        host.used_bytes() + grant_bytes
    } else {
        0
    };
    let evictor = host.evictor_mut();
    evictor.budget_bytes = Some(budget);
    evictor.membership = Some(member);
    has_addresses && has_memory
}

/// Assigns the excess and pays a slice of this shard's debt. Returns the state of the other shards
/// after that.
fn settle_debt(host: &mut impl Host, member: &mut Membership, now: u64) -> OtherShards {
    let eviction = host.evictor().policies.shard;
    member.publish_usage(host.retained_bytes());
    publish_victim(host, member, now);
    let mut others = member.read_others();
    member.assign_debt(&mut others, eviction, host.split().1.rng, now);

    let debt = member.debt_bytes();
    if debt > 0 {
        // Two shards may have assigned the same excess, or deletions may have removed it.
        let needed = member.needed_bytes(&others);
        let floor = eviction.rank_floor(others.highest_rank(), now);
        let victims_max = host.evictor_mut().pace.victims_max(now);
        let freed = free_bytes(host, member, debt.min(needed), floor, victims_max, now);
        // Otherwise the rest of the debt is dropped, and reassigned if an excess remains.
        let can_continue = freed < needed && member.rank() >= floor.max(RANK_LAST_RESORT);
        member.reduce_debt(if can_continue { freed.min(debt) } else { debt });
        others = member.read_others();
        member.assign_debt(&mut others, eviction, host.split().1.rng, now);
    }
    others
}

/// Evicts this shard's keys if the debtors have fallen too far behind. Returns whether a write may
/// proceed.
fn limit_lag(
    host: &mut impl Host,
    member: &mut Membership,
    others: &mut OtherShards,
    now: u64,
) -> bool {
    let Some(lag) = member.measure_lag_bytes(others) else {
        return true;
    };
    let others_can_free = others.highest_rank() != RANK_NONE;
    let lag_max = member.lag_bytes_max();
    let can_free = member.rank() != RANK_NONE;
    if can_free && lag > lag_max {
        free_bytes(host, member, lag - lag_max, RANK_NONE, usize::MAX, now);
        *others = member.read_others();
    }
    member.has_capacity_for_data()
        && (can_free || (others_can_free && lag <= lag_max * LAG_REJECT_FACTOR))
}

/// Evicts victims of rank `floor` or higher, up to `bytes` and `victims_max`. Returns the bytes
/// freed.
fn free_bytes(
    host: &mut impl Host,
    member: &Membership,
    bytes: usize,
    floor: u64,
    victims_max: usize,
    now: u64,
) -> usize {
    let before = host.retained_bytes();
    host.evictor_mut().budget_bytes = Some(before.saturating_sub(bytes));
    evict(host, floor, victims_max, now);
    member.publish_usage(host.retained_bytes());
    publish_victim(host, member, now);
    before.saturating_sub(host.retained_bytes())
}

/// Samples the next victim without evicting it.
fn publish_victim(host: &mut impl Host, member: &Membership, now: u64) {
    let (evictor, cx) = host.split();
    let evictable_keys = evictor.policies.evictable_keys(cx.dbs);
    let mut rank = RANK_NONE;
    if evictable_keys > 0
        && let Some(victim) = next_victim(host, None, now)
    {
        let (evictor, cx) = host.split();
        member.publish_victim_bytes(cx.bytes_of(&victim));
        rank = victim.rank(evictor.policies.shard, now);
        evictor.return_to_pool(&victim);
    }
    if host.split().1.has_flushed_dbs() {
        rank = RANK_FLUSHED;
    }
    member.publish_rank(rank, evictable_keys);
}
