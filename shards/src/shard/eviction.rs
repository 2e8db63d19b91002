//! The shard's memory limit. [`crate::evict`] decides what to evict, and the shard removes it.

use super::Shard;
use crate::collection::LargeId;
use crate::evict::{self, Context, Eviction, Evictor, Lfu, MemoryLedger, Tracking, Victim};
use crate::key::Db;
use crate::key_queue::KeyQueue;
use crate::modified_keys::Fate;
use crate::rdb::KeyUsage;
use std::sync::Arc;

impl Shard {
    /// Sets the memory limit in bytes; `None` for no limit.
    pub fn set_memory_budget(&mut self, bytes: Option<usize>) {
        self.evictor.set_budget_bytes(bytes);
    }

    /// Adapts huge pages and prefaulting to this shard's share of the memory limit and of the free
    /// memory. Call it periodically. It limits no write.
    pub fn fit_to_limit(&mut self, share_bytes: usize, free_share_bytes: usize) {
        self.heap.fit_to_limit(share_bytes, free_share_bytes);
    }

    /// Sets the eviction policy. After a switch between LRU and LFU, existing access bits are
    /// reinterpreted and correct themselves with use.
    pub fn set_eviction(&mut self, eviction: Eviction, lfu: Lfu) {
        self.evictor.set_policy(eviction);
        self.track_access_for_policies(lfu);
    }

    /// Call after a change of the shard's policy or of a database's.
    pub(super) fn track_access_for_policies(&mut self, lfu: Lfu) {
        let tracking = self.evictor.policies().tracking();
        self.access.set_tracking(&mut self.heap, tracking, lfu);
        self.access
            .set_has_lrm_policy(self.evictor.policies().any_ignores_reads());
    }

    /// The current policy.
    pub fn eviction(&self) -> Eviction {
        self.evictor.policies().of_shard()
    }

    /// Decodes the access bits of this shard's records for an RDB file. As in Redis, the file gets
    /// nothing unless a policy uses them.
    pub fn usage_decoder(&self, now: u64) -> impl Fn(u32) -> KeyUsage {
        let is_used = self.evictor.policies().any_uses_recency()
            || self.access.tracking() == Tracking::Frequency;
        move |access| match is_used {
            true => self.access.key_usage(access, now),
            false => KeyUsage::default(),
        }
    }

    /// Call about ten times per second. An LRU policy then tracks access times to 2 ms; without
    /// these calls, to one second.
    pub fn age_access_times(&mut self, now: u64) {
        // Spilling and compression order values by their last use, whatever the policy.
        let needs_fine =
            self.evictor.policies().any_uses_recency() || self.spills() || self.compresses();
        self.access.age(&mut self.heap, &self.dbs, needs_fine, now);
    }

    /// Whether memory use exceeds the budget or nears the shard's address space limit.
    #[inline]
    pub fn is_over_budget(&self) -> bool {
        self.evictor
            .budget_bytes()
            .is_some_and(|budget| self.used_bytes() > budget)
            || self.heap.is_almost_full()
    }

    /// Evicts by the policy until memory use is within the budget. Returns `false` if nothing can
    /// be evicted, in which case the command must be rejected. Work per call is bounded: if some
    /// remains, it returns `true` and later calls and ticks continue.
    #[inline]
    pub fn make_room(&mut self, now: u64) -> bool {
        !self.is_over_budget() || self.reclaim(now)
    }

    /// The slow path of [`Shard::make_room`].
    #[inline(never)]
    fn reclaim(&mut self, now: u64) -> bool {
        self.sync_shares();
        let has_relief =
            (self.compresses() && self.compress_for_write(now)) || self.residency.has_relief();
        let may_stay = has_relief || (self.spills() && self.tolerates_excess());
        // Neither that nor another database's evictions are sure to free addresses in time.
        if may_stay && !self.heap.is_almost_full() {
            evict::defer_to_spilling(self);
            return true;
        }
        if self.awaits_quota_debt() && !self.heap.is_almost_full() {
            return true;
        }
        evict::reclaim(self, now)
    }

    /// Continues eviction between commands, with what they have left of the allowance.
    pub(super) fn evict_in_background(&mut self, now: u64) {
        while self.is_over_budget() {
            let allowance_before = self.evictor.allowance();
            let can_write = self.reclaim(now);
            let allowance = self.evictor.allowance();
            let has_evicted = allowance < allowance_before;
            if !can_write || !has_evicted || allowance == 0 {
                break;
            }
        }
        self.evictor.end_iteration(self.is_over_budget(), now);
    }

    /// Sets whether evicted keys are buffered for [`Shard::drain_victims`]. If enabled, the caller
    /// must drain after every [`Shard::make_room`] and [`Shard::tick`], each of which usually adds
    /// at most a thousand.
    pub fn note_victims(&mut self, noted: bool) {
        *self.evictor.evicted_mut() = KeyQueue::new(noted);
    }

    /// Whether any evicted key, expired key or expired field has yet to be drained.
    #[inline]
    pub fn has_removals(&self) -> bool {
        !self.evictor.evicted().is_empty() || !self.expirer.reports().is_empty()
    }

    /// Reports each evicted key once, in order. Evictions must be logged because they depend on
    /// reads, which are not.
    #[inline]
    pub fn drain_victims(&mut self, take: &mut dyn FnMut(Db, &[u8])) {
        self.evictor.evicted_mut().drain(take);
    }

    /// Makes this shard number `index` of those that share `limit_bytes`; `None` disables the limit
    /// and eviction. `overhead_bytes` is memory outside the shard that counts too. Call it
    /// periodically, because reads change which keys are cold.
    pub fn share_limit(
        &mut self,
        ledger: &Arc<MemoryLedger>,
        index: usize,
        limit_bytes: Option<usize>,
        overhead_bytes: usize,
        now: u64,
    ) {
        ledger.link_shares(&mut self.shares, index, limit_bytes.unwrap_or(0));
        self.sync_shares();
        evict::share_limit(self, ledger, index, limit_bytes, overhead_bytes, now);
    }

    /// Publishes this shard's usage and takes note of its debt. Call it before and after each batch
    /// of commands, and then [`Shard::make_room`] if [`Shard::is_over_budget`].
    pub fn sync_ledger(&mut self, now: u64) {
        // While there is relief, no shard evicts before this one has finished spilling.
        if self.spills() && !self.residency.has_relief() {
            self.sync_shares();
        }
        evict::sync_ledger(self, now);
    }

    /// Whether [`Shard::sync_ledger`] may have anything to do, provided that only single keys have
    /// changed since its last call.
    #[inline]
    pub fn needs_ledger_sync(&self) -> bool {
        let membership = self.evictor.membership();
        membership.is_some_and(|member| member.is_stale(self.used_bytes()) || member.has_work())
    }

    /// Takes the index of a shard that was assigned debt. The caller must wake that shard's owner.
    pub fn take_new_debtor(&mut self) -> Option<usize> {
        self.evictor.take_new_debtor()
    }

    /// Whether there is debt to pay or a debtor to wake.
    #[inline(always)]
    pub fn has_ledger_work(&self) -> bool {
        self.evictor
            .membership()
            .is_some_and(|member| member.has_work())
    }

    /// The memory left under the limit of all shards, negative above it. `None` without a limit.
    pub fn free_bytes_under_limit(&self) -> Option<isize> {
        self.evictor
            .free_bytes_under_limit(|| self.retained_bytes())
    }

    /// Whether a key may be evicted at the quota of a database or, given `None`, at the server's
    /// limit.
    pub fn can_evict(&self, db: Option<Db>) -> bool {
        let policies = self.evictor.policies();
        match db {
            Some(db) => policies.can_evict_from(db, &self.dbs[usize::from(db.0)]),
            None => policies.evictable_keys(&self.dbs) > 0 || self.residency.has_relief(),
        }
    }

    /// Used memory without deleted collections that are still being freed, the stores' uncharged
    /// memory and what is about to be spilled.
    #[inline(always)]
    pub(super) fn retained_bytes(&self) -> usize {
        self.used_bytes().saturating_sub(
            self.larges.removed_bytes()
                + self.stores().uncharged_bytes()
                + self.residency.credit_bytes(),
        )
    }
}

impl evict::Host for Shard {
    #[inline(always)]
    fn evictor(&self) -> &Evictor {
        &self.evictor
    }

    #[inline(always)]
    fn evictor_mut(&mut self) -> &mut Evictor {
        &mut self.evictor
    }

    #[inline(always)]
    fn split(&mut self) -> (&mut Evictor, Context<'_>) {
        let context = Context {
            heap: &self.heap,
            dbs: &self.dbs,
            flushed_dbs: &self.pending_free,
            larges: &self.larges,
            wheel: self.expirer.wheel(),
            key_seed: &self.config.key_seed,
            access: &self.access,
            rng: &mut self.rng,
            spares_keys_on_disk: false,
            counts: evict::Counts {
                hits: self.counts.hits,
                evictions: self.counts.evicted,
            },
        };
        (&mut self.evictor, context)
    }

    #[inline(always)]
    fn used_bytes(&self) -> usize {
        Shard::used_bytes(self)
    }

    #[inline(always)]
    fn retained_bytes(&self) -> usize {
        Shard::retained_bytes(self)
    }

    #[inline(always)]
    fn is_heap_almost_full(&self) -> bool {
        self.heap.is_almost_full()
    }

    fn free_deleted(&mut self, budget: usize) -> usize {
        self.larges.free_pending(&mut self.heap, budget) + self.free_pending_dbs(budget)
    }

    #[inline(always)]
    fn sweep_timers(&mut self, budget: usize) -> bool {
        let is_sweeping = self.expirer.is_sweeping();
        if is_sweeping {
            self.expirer.sweep(&mut self.heap, budget);
        }
        is_sweeping
    }

    #[inline(always)]
    fn preference(&self) -> Option<evict::Preference> {
        self.eviction_preference()
    }

    #[inline(always)]
    fn may_pin_keys(&self) -> bool {
        self.tracks_changes()
    }

    fn is_pinned(&mut self, victim: &Victim, now: u64) -> bool {
        let key = self.raw_record(victim.entry.handle).key().to_vec();
        self.is_needed_by_change_index(victim.db, &key, now)
            || self.is_needed_by_read_through(victim.db, &key, now)
    }

    #[inline(always)]
    fn remove(&mut self, victim: &Victim) {
        let db = victim.db;
        let handle = victim.entry.handle;
        self.access
            .note_eviction(&mut self.heap, &self.dbs, victim, self.counts.evicted);
        let record = self.heap.record(handle);
        if record.tag().is_large() {
            let bytes = self.larges.get(LargeId::of(record)).bytes(&self.heap);
            self.quotas.note_large_change(db, bytes, 0);
        }
        if self.indexing.is_on() {
            self.indexing.deduct_victim(&mut self.heap, db, handle);
        }
        self.counts.evicted += 1;
        if self.evictor.evicted().is_enabled() || self.records_key_events {
            let key = self.heap.record(handle).key();
            self.evictor.evicted_mut().push(db, key);
            if self.records_key_events {
                self.key_events.note(db, key, Some(Fate::Evicted));
            }
        }
        self.remove_at(db, victim.partition, victim.place, handle);
    }
}
