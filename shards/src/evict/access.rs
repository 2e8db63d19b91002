//! The 24 access bits of a record, which tell eviction how recently or how often it was used.
//!
//! Under an LFU policy they hold a minute and Redis' logarithmic counter. Otherwise they hold the
//! time of the last use, in one of two forms:
//!
//! - *Coarse:* Unix seconds, modulo 2^24. Only this form leaves the shard.
//! - *Fine:* ticks of 2 ms, modulo 2^21, which is 70 minutes. A cache that turns over in seconds
//!   needs these to order its keys.
//!
//! The top three bits tell the forms apart. A fine stamp has a value that the coarse clock will
//! reach within two months, and so last had more than 145 days ago. [`AccessTracker::age`]
//! makes fine stamps coarse before they wrap, and keeps coarse ones out of that range.
//!
//! The adaptive policy replaces the two lowest bits of either form with a use count.

use super::history::History;
use super::pace::EVICTIONS_PER_ITERATION;
use super::{Lfu, Victim};
use crate::key::{Db, Key, PARTITION_COUNT, PartitionId};
use crate::keyspace::Keyspace;
use crate::rdb::{COUNTER_START, KeyUsage};
use crate::rng::Rng;
use crate::storage::heap::Heap;
use crate::storage::record;

const COARSE_MASK: u32 = (1 << 24) - 1;
const FINE_BITS: u32 = 21;
const FINE_MASK: u32 = (1 << FINE_BITS) - 1;
const TICK_MS: u64 = 2;
/// A fine stamp this far in the future counts as now. A read may run at a slightly earlier time
/// than the last write.
const EARLY_TICKS: u32 = 512;
/// The idle time at which a fine stamp may be made coarse, and the duration of a pass that does so.
const AGED_AFTER_MS: u64 = 5 * 60_000;
const PASS_MS: u64 = 30 * 60_000;
const _: () = assert!(AGED_AFTER_MS + 2 * PASS_MS < TICK_MS << FINE_BITS);
/// Fine stamps are written for this long after a call of [`AccessTracker::age`].
const FINE_LEASE_MS: u64 = 10_000;
/// Records per call of [`AccessTracker::age`]. Ten calls per second then keep up with 70
/// million keys.
const AGED_PER_CALL_MAX: usize = 2048;
/// While fine stamps are in use, longer idle times are reported as this.
const IDLE_MS_MAX: u64 = 140 * 86_400_000;
/// The adaptive policy's use count.
pub(super) const USES_MASK: u32 = 3;
/// By use count, the logarithm of how fast a key ages. A key that was never used again leaves 32
/// times sooner than a popular one.
const AGING_SHIFTS: [u32; 4] = [5, 3, 2, 0];

/// A record's access data. The variant depends on the eviction policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// The time since the last access, for all policies except LFU.
    IdleMs(u64),
    /// Redis' logarithmic access counter, for the LFU policies.
    Frequency(u8),
}

/// What the access bits record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Tracking {
    #[default]
    Recency,
    Adaptive,
    Frequency,
}

/// Reads and writes access bits.
#[derive(Default)]
pub(crate) struct AccessTracker {
    tracking: Tracking,
    lfu: Lfu,
    /// Whether the running command leaves access data unchanged.
    no_touch: bool,
    /// Whether the shard or a database has a policy in which only writes count as use.
    has_lrm_policy: bool,
    /// `no_touch` or `has_lrm_policy`, so that a read usually tests only this.
    may_ignore_reads: bool,
    /// Empty unless the tracking is adaptive.
    history: History,
    /// The stamp of the time `stamp_ms`.
    stamp: u32,
    stamp_ms: u64,
    writes_fine_until_ms: u64,
    /// Records may have fine stamps.
    has_fine: bool,
    aging: Aging,
}

/// The position of the pass over all records.
#[derive(Clone, Copy, Debug, Default)]
struct Aging {
    db: usize,
    partition: u16,
    hash: u32,
    began_ms: u64,
    last_ms: u64,
}

/// Decodes stamps at one time.
#[derive(Clone, Copy)]
pub(crate) struct AccessClock {
    seconds: u32,
    ticks: u32,
    /// The values that are fine stamps, modulo 2^24: the two ranges of 2^21 after the coarse
    /// clock's current one.
    fine_from: u32,
    fine_len: u32,
    stamp_mask: u32,
}

impl AccessClock {
    /// The age of a fine stamp, or `None` for a coarse one.
    #[inline]
    fn fine_idle_ms(self, access: u32) -> Option<u64> {
        let ticks = || {
            (self
                .ticks
                .wrapping_add(EARLY_TICKS)
                .wrapping_sub(access & self.stamp_mask)
                & FINE_MASK)
                .saturating_sub(EARLY_TICKS)
        };
        (access.wrapping_sub(self.fine_from) & COARSE_MASK < self.fine_len)
            .then(|| u64::from(ticks()) * TICK_MS)
    }

    /// The time since a record's last use.
    #[inline]
    pub(crate) fn idle_ms(self, access: u32) -> u64 {
        self.fine_idle_ms(access).unwrap_or_else(|| {
            u64::from(self.seconds.wrapping_sub(access & self.stamp_mask) & COARSE_MASK) * 1000
        })
    }

    /// The idle time, scaled by how seldom the record was used.
    #[inline]
    pub(super) fn weighted_idle_ms(self, access: u32) -> u64 {
        (self.idle_ms(access) + 1) << AGING_SHIFTS[(access & USES_MASK) as usize]
    }

    /// The same access bits in the coarse form.
    #[inline]
    pub(crate) fn coarse(self, access: u32) -> u32 {
        self.fine_idle_ms(access)
            .map_or(access, |idle_ms| self.coarse_at(idle_ms, access))
    }

    fn coarse_at(self, idle_ms: u64, access: u32) -> u32 {
        self.seconds.wrapping_sub((idle_ms / 1000) as u32) & self.stamp_mask
            | access & !self.stamp_mask
    }

    /// Makes the record that `bytes` start with independent of this shard.
    #[inline]
    pub(crate) fn export(self, bytes: &mut [u8]) {
        record::set_armed(bytes, false);
        record::set_access(bytes, self.coarse(record::access_of(bytes)));
    }
}

impl AccessTracker {
    #[inline(always)]
    pub(crate) fn tracking(&self) -> Tracking {
        self.tracking
    }

    pub(crate) fn lfu(&self) -> Lfu {
        self.lfu
    }

    /// Existing access bits are reinterpreted, and correct themselves with use.
    pub(crate) fn set_tracking(&mut self, heap: &mut Heap, tracking: Tracking, lfu: Lfu) {
        self.tracking = tracking;
        self.lfu = lfu;
        if tracking != Tracking::Adaptive {
            heap.note_directory(self.history.bytes(), 0);
            self.history = History::default();
        }
    }

    pub(crate) fn set_has_lrm_policy(&mut self, has_lrm_policy: bool) {
        self.has_lrm_policy = has_lrm_policy;
        self.may_ignore_reads = self.no_touch || has_lrm_policy;
    }

    pub(crate) fn set_no_touch(&mut self, no_touch: bool) {
        self.no_touch = no_touch;
        self.may_ignore_reads = no_touch || self.has_lrm_policy;
    }

    #[inline(always)]
    pub(crate) fn no_touch(&self) -> bool {
        self.no_touch
    }

    /// If not, every read counts as a use.
    #[inline(always)]
    pub(crate) fn may_ignore_reads(&self) -> bool {
        self.may_ignore_reads
    }

    /// Its memory, which is charged to the heap.
    pub(crate) fn bytes(&self) -> usize {
        self.history.bytes()
    }

    /// Call before a victim is removed, with the number of earlier evictions.
    #[inline(always)]
    pub(crate) fn note_eviction(
        &mut self,
        heap: &mut Heap,
        dbs: &[Keyspace],
        victim: &Victim,
        evictions: u64,
    ) {
        if self.tracking != Tracking::Adaptive {
            return;
        }
        // Counting the keys takes too long for every eviction.
        if self.history.bytes() == 0 || evictions.is_multiple_of(EVICTIONS_PER_ITERATION as u64) {
            let before = self.history.bytes();
            self.history.fit(dbs.iter().map(Keyspace::len).sum());
            heap.note_directory(before, self.history.bytes());
        }
        let access = heap.record(victim.entry.handle).access();
        self.history
            .remember(victim.db, victim.partition, victim.entry.hash, access);
    }

    /// Orders records by their use. The highest is the least used.
    #[inline(always)]
    pub(crate) fn coldness(&self, access: u32, clock: AccessClock, now: u64) -> u64 {
        match self.tracking {
            Tracking::Recency => clock.idle_ms(access),
            Tracking::Adaptive => clock.weighted_idle_ms(access),
            // Among equal frequencies, the longest idle is the coldest.
            Tracking::Frequency => {
                u64::from(255 - self.decayed_counter(access, now)) << 16
                    | u64::from(idle_minutes(access, now))
            }
        }
    }

    #[inline]
    pub(crate) fn clock(&self, now: u64) -> AccessClock {
        AccessClock {
            seconds: (now / 1000) as u32 & COARSE_MASK,
            ticks: (now / TICK_MS) as u32,
            fine_from: ((now / 1000) as u32 | FINE_MASK).wrapping_add(1),
            fine_len: if self.has_fine && self.tracking != Tracking::Frequency {
                2 << FINE_BITS
            } else {
                0
            },
            stamp_mask: if self.tracking == Tracking::Adaptive {
                COARSE_MASK & !USES_MASK
            } else {
                COARSE_MASK
            },
        }
    }

    /// The clock at the latest time seen, which no stamp is later than.
    pub(crate) fn latest_clock(&self) -> AccessClock {
        self.clock(self.stamp_ms.max(self.aging.last_ms))
    }

    #[inline]
    fn stamp(&mut self, now: u64) -> u32 {
        if now != self.stamp_ms {
            self.renew_stamp(now);
        }
        self.stamp
    }

    #[cold]
    fn renew_stamp(&mut self, now: u64) {
        let AccessClock { seconds, ticks, .. } = self.clock(now);
        let fine = (((seconds >> FINE_BITS) + 2) << FINE_BITS) & COARSE_MASK | ticks & FINE_MASK;
        self.stamp = if now < self.writes_fine_until_ms {
            fine
        } else {
            seconds
        };
        self.stamp_ms = now;
    }

    /// Prefetches for [`AccessTracker::created`] and [`AccessTracker::note_eviction`].
    #[inline]
    pub(crate) fn prefetch_history(&self, db: Db, partition: PartitionId, hash: u32) {
        self.history.prefetch(db, partition, hash);
    }

    /// The access bits of a new record.
    #[inline]
    pub(crate) fn created(&mut self, db: Db, key: &Key<'_>, now: u64) -> u32 {
        let uses = self.history.initial_uses(db, key.partition(), key.hash);
        self.created_with(uses, now)
    }

    /// `uses` is the adaptive policy's initial count.
    #[inline(always)]
    pub(super) fn created_with(&mut self, uses: u32, now: u64) -> u32 {
        match self.tracking {
            Tracking::Recency => self.stamp(now),
            Tracking::Adaptive => self.stamp(now) & !USES_MASK | uses,
            Tracking::Frequency => lfu_access(COUNTER_START, now),
        }
    }

    /// The access bits after one more use.
    #[inline]
    pub(crate) fn used(&mut self, access: u32, now: u64, rng: &mut Rng) -> u32 {
        match self.tracking {
            Tracking::Recency => self.stamp(now),
            Tracking::Adaptive => {
                self.stamp(now) & !USES_MASK | ((access & USES_MASK) + 1).min(USES_MASK)
            }
            Tracking::Frequency => self.count_use(access, now, rng),
        }
    }

    #[inline(never)]
    fn count_use(&self, access: u32, now: u64, rng: &mut Rng) -> u32 {
        let counter = self.decayed_counter(access, now);
        let above = u32::from(counter.saturating_sub(COUNTER_START));
        // Increment with probability 1 / (above * factor + 1), so that the counter grows
        // logarithmically.
        let step = counter < 255 && rng.below((above * self.lfu.log_factor + 1) as usize) == 0;
        lfu_access(counter + u8::from(step), now)
    }

    /// The LFU counter after decay.
    #[inline]
    pub(super) fn decayed_counter(&self, access: u32, now: u64) -> u8 {
        let lost = idle_minutes(access, now)
            .checked_div(self.lfu.decay_minutes)
            .unwrap_or(0);
        (access as u8).saturating_sub(lost.min(255) as u8)
    }

    pub(crate) fn usage(&self, access: u32, now: u64) -> Usage {
        match self.tracking {
            Tracking::Frequency => Usage::Frequency(self.decayed_counter(access, now)),
            _ => Usage::IdleMs(self.clock(now).idle_ms(access)),
        }
    }

    /// The whole meaning of the access bits, in the form of an RDB file.
    pub(crate) fn key_usage(&self, access: u32, now: u64) -> KeyUsage {
        // A stamp that is later than the time would count as months old.
        let now = now.max(self.stamp_ms);
        let uses = (access & USES_MASK) as u8;
        let has_uses = self.tracking == Tracking::Adaptive && uses > 0;
        match self.usage(access, now) {
            Usage::Frequency(counter) => KeyUsage {
                idle_seconds: None,
                frequency: Some(counter),
            },
            Usage::IdleMs(idle_ms) => KeyUsage {
                idle_seconds: Some(idle_ms / 1000),
                frequency: has_uses.then_some(COUNTER_START + uses),
            },
        }
    }

    /// The access bits with another use count. Only the adaptive policy has one.
    pub(crate) fn with_use_count(&self, access: u32, uses: u64) -> u32 {
        match self.tracking {
            Tracking::Adaptive => access & !USES_MASK | uses.min(USES_MASK.into()) as u32,
            _ => access,
        }
    }

    /// The access bits for `usage`, or `None` if the policy tracks the other variant.
    pub(crate) fn access_for(&self, usage: Usage, now: u64) -> Option<u32> {
        match (usage, self.tracking) {
            (Usage::Frequency(counter), Tracking::Frequency) => Some(lfu_access(counter, now)),
            (Usage::Frequency(_), _) | (_, Tracking::Frequency) => None,
            (Usage::IdleMs(idle_ms), _) => {
                let idle_ms = idle_ms.min(if self.has_fine { IDLE_MS_MAX } else { now });
                Some(self.clock(now.saturating_sub(idle_ms)).coarse_at(0, 0))
            }
        }
    }
}

/// Packs the current minute and an LFU counter into 24 bits.
#[inline]
fn lfu_access(counter: u8, now: u64) -> u32 {
    ((now / 60_000) as u32 & 0xFFFF) << 8 | u32::from(counter)
}

/// The minutes since an LFU counter was last written.
#[inline]
fn idle_minutes(access: u32, now: u64) -> u32 {
    ((now / 60_000) as u32).wrapping_sub(access >> 8) & 0xFFFF
}

impl AccessTracker {
    /// Continues the pass that ages all stamps. Call it about ten times per second. With
    /// `needs_fine`, fine stamps are written until shortly after the last call.
    pub(crate) fn age(&mut self, heap: &mut Heap, dbs: &[Keyspace], needs_fine: bool, now: u64) {
        let has_stamps = self.tracking != Tracking::Frequency;
        if has_stamps && needs_fine {
            self.writes_fine_until_ms = now + FINE_LEASE_MS;
            self.has_fine = true;
            self.renew_stamp(now);
        }
        let elapsed_ms = now.saturating_sub(self.aging.last_ms);
        self.aging.last_ms = now;
        if !has_stamps || !self.has_fine {
            return;
        }

        let keys: usize = dbs.iter().map(Keyspace::len).sum();
        let used_dbs = dbs.iter().filter(|keyspace| keyspace.len() > 0).count();
        // Each table costs a step, even if it is empty.
        let steps_per_pass = keys + used_dbs * usize::from(PARTITION_COUNT);
        let due_steps = (steps_per_pass as u64)
            .saturating_mul(elapsed_ms)
            .div_ceil(PASS_MS);
        let mut budget = (due_steps as usize).min(AGED_PER_CALL_MAX);
        while budget > 0 {
            budget = budget.saturating_sub(self.age_next_bucket(heap, dbs, now).max(1));
        }
    }

    /// Returns the number of records visited.
    fn age_next_bucket(&mut self, heap: &mut Heap, dbs: &[Keyspace], now: u64) -> usize {
        let Some(db) = (self.aging.db..dbs.len()).find(|db| dbs[*db].len() > 0) else {
            // A whole pass has run since the last fine stamp was old enough.
            self.has_fine &= self.aging.began_ms < self.writes_fine_until_ms + AGED_AFTER_MS;
            self.aging = Aging {
                began_ms: now,
                last_ms: now,
                ..Aging::default()
            };
            return 0;
        };
        if db != self.aging.db {
            self.aging.start_db(db);
        }
        let Some(table) = dbs[db].table(PartitionId(self.aging.partition)) else {
            self.aging.start_db(db + 1);
            return 0;
        };

        let mut handles = Vec::new();
        let next_hash = table.visit_range(self.aging.hash, &mut |entry| handles.push(entry.handle));
        self.aging.hash = next_hash.unwrap_or(0);
        if next_hash.is_none() {
            self.aging.partition += 1;
        }

        let clock = self.clock(now);
        for &handle in &handles {
            let access = heap.record(handle).access();
            let idle_ms = clock.idle_ms(access);
            let is_fine = clock.fine_idle_ms(access).is_some();
            let idle_ms_max = if is_fine { AGED_AFTER_MS } else { IDLE_MS_MAX };
            if idle_ms > idle_ms_max {
                let aged = clock.coarse_at(idle_ms.min(IDLE_MS_MAX), access);
                record::set_access(heap.head_mut(handle), aged);
            }
        }
        handles.len()
    }
}

impl Aging {
    fn start_db(&mut self, db: usize) {
        self.db = db;
        self.partition = 0;
        self.hash = 0;
    }
}
