//! Eviction when memory is short: which keys go, and how many of them when.
//!
//! The [`Evictor`] decides, and its [`Host`] removes the keys. From the top:
//!
//! - `reclaim` evicts towards the shard's budget, at the rate that `pace` allows.
//! - `balance` does so for shards that share one limit, through their `ledger`.
//! - `shares` decides which tenant's keys go first, if there is a disk tier.
//! - `sample` chooses victims by the `policy`, and by the use of records that `access` tracks.
//!   `inbox` exempts undelivered messages.

mod access;
mod balance;
mod history;
mod inbox;
mod ledger;
mod pace;
mod policy;
mod reclaim;
mod sample;
mod shares;

pub use access::Usage;
pub(crate) use access::{AccessClock, AccessTracker, Tracking};
pub(crate) use balance::{defer_to_spilling, share_limit, sync_ledger};
pub use ledger::MemoryLedger;
pub(crate) use policy::Policies;
pub use policy::{Eviction, Lfu};
pub(crate) use reclaim::{evict_one, reclaim};
pub(crate) use sample::{Context, Counts, Victim};
pub(crate) use shares::{Census, Shares, Target, Tenant, TenantUsage};

use crate::key_queue::KeyQueue;
use ledger::Membership;
use pace::Pace;
use sample::Pool;

/// A shard's eviction state.
#[derive(Default)]
pub(crate) struct Evictor {
    policies: Policies,
    /// The memory limit, if any.
    budget_bytes: Option<usize>,
    /// Set if the limit is shared. `budget_bytes` is then the usage at which to consult the ledger
    /// again.
    membership: Option<Box<Membership>>,
    /// Under a limit of the shard's own, the smallest excess since memory was last within the
    /// budget. Set while eviction has work left.
    excess_bytes_min: Option<usize>,
    pace: Pace,
    pool: Pool,
    /// The evicted keys that have yet to be logged.
    evicted: KeyQueue,
}

/// The keys that are evicted before others.
#[derive(Clone, Copy, Default)]
pub(crate) struct Preference {
    /// Any other victim is a last resort, for when no shard has a key of the target.
    pub(crate) target: Target,
    /// Whether this shard has enough resident keys of the target to search for them.
    pub(crate) seeks_resident_keys: bool,
}

/// What eviction needs from its shard.
///
/// Removing a key involves every other subsystem, and changes how much more must be removed. The
/// loops that evict therefore cannot keep the [`Evictor`] borrowed, and reach it through its host.
pub(crate) trait Host {
    fn evictor(&self) -> &Evictor;

    fn evictor_mut(&mut self) -> &mut Evictor;

    /// The evictor, and the data from which it chooses.
    fn split(&mut self) -> (&mut Evictor, Context<'_>);

    /// The bytes in use, which the budget limits.
    fn used_bytes(&self) -> usize;

    /// The bytes in use, without those that will be freed anyway.
    fn retained_bytes(&self) -> usize;

    /// Whether the heap is running out of addresses, whatever the budget.
    fn is_heap_almost_full(&self) -> bool;

    /// Frees about `budget` records of flushed databases, and as many elements of deleted
    /// collections. Returns the number freed.
    fn free_deleted(&mut self, budget: usize) -> usize;

    /// Continues the sweep of the timer wheel, and returns whether one is running.
    fn sweep_timers(&mut self, budget: usize) -> bool;

    /// Where to look first for a victim of the shard's own limit.
    fn preference(&self) -> Option<Preference>;

    /// Whether [`Host::is_pinned`] can be true.
    fn may_pin_keys(&self) -> bool;

    /// Whether the key must stay, although its policy allows evicting it.
    fn is_pinned(&mut self, victim: &Victim, now: u64) -> bool;

    fn remove(&mut self, victim: &Victim);
}

impl Evictor {
    #[inline(always)]
    pub(crate) fn policies(&self) -> &Policies {
        &self.policies
    }

    pub(crate) fn set_policy(&mut self, eviction: Eviction) {
        self.policies.shard = eviction;
        // Scores under different policies do not compare.
        self.pool = Pool::default();
    }

    /// Sets the databases' own policies, indexed by database.
    pub(crate) fn set_db_policies(&mut self, by_db: Vec<Option<Eviction>>) {
        self.policies.by_db = by_db;
    }

    /// The usage above which the shard must [`reclaim`] before a write.
    #[inline(always)]
    pub(crate) fn budget_bytes(&self) -> Option<usize> {
        self.budget_bytes
    }

    pub(crate) fn set_budget_bytes(&mut self, bytes: Option<usize>) {
        // The excess that a lower limit causes is not growth, so it must not count as lag.
        if self.budget_bytes != bytes && self.excess_bytes_min.is_some() {
            self.excess_bytes_min = Some(usize::MAX);
        }
        self.budget_bytes = bytes;
    }

    /// The memory left under the limit of all shards, negative above it. `None` without a limit.
    pub(crate) fn free_bytes_under_limit(
        &self,
        retained_bytes: impl FnOnce() -> usize,
    ) -> Option<isize> {
        match &self.membership {
            Some(member) => Some(member.free_bytes(retained_bytes())),
            None => Some(self.budget_bytes? as isize - retained_bytes() as isize),
        }
    }

    /// The limit of all shards, if any.
    pub(crate) fn limit_bytes(&self) -> Option<usize> {
        match &self.membership {
            Some(member) => Some(member.limit_bytes()),
            None => self.budget_bytes,
        }
    }

    /// Call when the [`Target`] changes.
    pub(crate) fn note_new_target(&self) {
        if let Some(member) = &self.membership {
            member.raise_last_resorts();
        }
    }

    /// The shard's link to the ledger, if it shares a limit.
    #[inline(always)]
    pub(crate) fn membership(&self) -> Option<&Membership> {
        self.membership.as_deref()
    }

    /// Takes the index of a shard to which this one has assigned debt.
    #[inline]
    pub(crate) fn take_new_debtor(&mut self) -> Option<usize> {
        self.membership.as_mut()?.take_new_debtor()
    }

    /// Whether eviction has work left for the next tick.
    #[inline(always)]
    pub(crate) fn is_behind(&self) -> bool {
        self.excess_bytes_min.is_some()
    }

    /// The evictions that are left in this event-loop iteration.
    pub(crate) fn allowance(&self) -> usize {
        self.pace.allowance()
    }

    /// Call at the end of a tick.
    pub(crate) fn end_iteration(&mut self, is_over_budget: bool, now: u64) {
        if !is_over_budget {
            self.excess_bytes_min = None;
        }
        self.pace.renew(now);
    }

    #[inline(always)]
    pub(crate) fn evicted(&self) -> &KeyQueue {
        &self.evicted
    }

    #[inline(always)]
    pub(crate) fn evicted_mut(&mut self) -> &mut KeyQueue {
        &mut self.evicted
    }
}

#[cfg(test)]
mod tests;
