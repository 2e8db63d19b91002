//! Namespace quotas, divided among the workers.
//!
//! Workers share nothing on the request path. Ten times per second, after growing by a step, and
//! before rejecting a request, a worker publishes its usage and takes a share of the unused quota,
//! so skewed keys waste none. With one worker a limit is exact. With several, each can exceed the
//! key and memory limits by a step and a write, and the rate limit can be exceeded for 100 ms after
//! another worker becomes active.

use crate::memory::reserve::Reserves;
use base::slot_map::CoreId;
use config::namespaces::Namespace;
use netio::{ConnId, MonotonicNs};
use shards::{Bound, Db, Full, Shard};
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};

/// The workers' unpublished growth adds up to at most this fraction of a limit.
const UNPUBLISHED_DIVISOR: u64 = 32;

/// One worker's usage of one namespace.
#[derive(Clone, Copy, Debug, Default)]
struct Use {
    keys: u64,
    bytes: u64,
    clients: u64,
    /// Recent requests per second.
    ops: u64,
    /// The worker is being throttled.
    is_throttled: bool,
}

/// The usage of each limited namespace by each worker, shared by all workers.
#[derive(Debug, Default)]
pub struct Uses {
    by_db: Mutex<HashMap<Db, Box<[Use]>>>,
    reserves: Reserves,
}

impl Uses {
    /// Runs `f` on all cores' usage of a namespace, under the lock.
    fn with<R>(&self, db: Db, core_count: u16, f: impl FnOnce(&mut [Use]) -> R) -> R {
        let mut uses = self.by_db.lock().unwrap_or_else(PoisonError::into_inner);
        f(uses
            .entry(db)
            .or_insert_with(|| vec![Use::default(); usize::from(core_count)].into()))
    }
}

/// One worker's share of all quotas.
#[derive(Debug)]
pub struct Quotas {
    uses: Arc<Uses>,
    core: CoreId,
    core_count: u16,
    /// Indexed by database; empty if no namespace has a limit.
    each: Vec<Option<Quota>>,
    /// Some namespace has a rate limit.
    meters: bool,
    /// Some namespace has rules for its writes.
    rules_writes: bool,
    /// The number of throttled connections.
    waiting: usize,
    /// The executor is running on another core's shard, which has that core's share of the limits.
    is_on_other_shard: bool,
    /// Throttle and rejection counts by namespace.
    counts: Vec<Counts>,
}

/// How often requests were throttled or rejected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Times that a client was throttled.
    pub waits: u64,
    /// Rejected writes, requests and connections.
    pub refusals: u64,
}

/// One worker's share of one namespace's quota.
#[derive(Debug)]
pub struct Quota {
    limits: Namespace,
    /// This core's share of the limits.
    keys_max: Option<usize>,
    bytes_max: Option<usize>,
    meter: Meter,
    /// Requests since the last periodic tick.
    ops: u64,
    /// A connection was throttled since then.
    was_throttled: bool,
    waiting: VecDeque<ConnId>,
    /// Woken connections that have not run yet.
    woken: usize,
    /// The estimated number of requests in a connection's batch.
    run_len: usize,
    /// When the key and memory shares were last updated, by the entry clock.
    shared_ms: u64,
    /// The namespace's memory on this core at that time.
    shared_bytes: u64,
    /// Its keys on this core at that time.
    shared_keys: u64,
    /// Keys have moved to or from other cores since then, so the shares are out of date.
    has_moved: bool,
}

impl Default for Quotas {
    /// For a single-core server.
    fn default() -> Quotas {
        Quotas {
            uses: Arc::default(),
            core: CoreId(0),
            core_count: 1,
            each: Vec::new(),
            meters: false,
            rules_writes: false,
            waiting: 0,
            is_on_other_shard: false,
            counts: Vec::new(),
        }
    }
}

impl Quotas {
    /// One core's quotas, initially without limits.
    pub fn new(uses: Arc<Uses>, core: CoreId, core_count: u16) -> Quotas {
        Quotas {
            uses,
            core,
            core_count,
            ..Quotas::default()
        }
    }

    /// Applies new limits. `clients` counts this core's connections in a namespace. Returns the
    /// connections that are no longer throttled.
    pub fn configure(&mut self, limits: &[Namespace], clients: impl Fn(Db) -> u64) -> Vec<ConnId> {
        if limits.is_empty() && self.each.is_empty() {
            return Vec::new();
        }
        let mut before = std::mem::take(&mut self.each);
        let len = limits.last().map_or(0, |last| usize::from(last.db.0) + 1);
        self.each.resize_with(len, || None);
        for namespace in limits {
            let known = before
                .get_mut(usize::from(namespace.db.0))
                .and_then(Option::take);
            let waiting = known.map_or_else(VecDeque::new, |known| known.waiting);
            let quota = Quota {
                limits: namespace.clone(),
                keys_max: None,
                bytes_max: None,
                meter: Meter::of(namespace.ops_max.div_ceil(u64::from(self.core_count))),
                ops: 0,
                was_throttled: false,
                waiting,
                woken: 0,
                run_len: 1,
                shared_ms: 0,
                shared_bytes: 0,
                shared_keys: 0,
                has_moved: false,
            };
            self.uses.with(namespace.db, self.core_count, |uses| {
                uses[usize::from(self.core.0)].clients = clients(namespace.db)
            });
            self.each[usize::from(namespace.db.0)] = Some(quota);
        }
        self.meters = limits.iter().any(|namespace| namespace.ops_max > 0);
        let mut free: Vec<ConnId> = before
            .into_iter()
            .flatten()
            .flat_map(|gone| gone.waiting)
            .collect();
        for quota in self
            .each
            .iter_mut()
            .flatten()
            .filter(|quota| quota.limits.ops_max == 0)
        {
            free.extend(quota.waiting.drain(..));
        }
        self.waiting -= free.len();
        free
    }

    fn get_mut(&mut self, db: Db) -> Option<&mut Quota> {
        self.each.get_mut(usize::from(db.0))?.as_mut()
    }

    /// Whether some namespace has rules for its writes. The only check on the fast path.
    #[inline]
    pub fn rule_writes(&self) -> bool {
        self.rules_writes
    }

    /// Sets whether some namespace has rules for its writes.
    pub fn set_rules(&mut self, on: bool) {
        self.rules_writes = on;
    }

    /// Whether any namespace has a rate limit. The only check when none has.
    #[inline]
    pub fn are_metered(&self) -> bool {
        self.meters
    }

    /// Whether a namespace has a rate limit.
    pub fn is_metered(&self, db: Db) -> bool {
        self.each
            .get(usize::from(db.0))
            .and_then(Option::as_ref)
            .is_some_and(|quota| quota.limits.ops_max > 0)
    }

    /// How many requests one connection may run now. Connections that were woken together split the
    /// budget.
    pub fn allowance(&mut self, db: Db, now: MonotonicNs) -> usize {
        let Some(quota) = self.get_mut(db).filter(|quota| quota.limits.ops_max > 0) else {
            return usize::MAX;
        };
        let parts = quota.woken.max(1);
        quota.woken = parts - 1;
        quota.meter.left(now).div_ceil(parts)
    }

    /// Charges `count` of the `allowed` requests of one connection.
    pub fn spend(&mut self, db: Db, count: usize, allowed: usize, now: MonotonicNs) {
        if let Some(quota) = self.get_mut(db).filter(|quota| quota.limits.ops_max > 0) {
            quota.meter.spend(count, now);
            quota.ops += count as u64;
            // A truncated batch gives only a lower bound. Using that as the estimate would shrink
            // it each time.
            let seen = if count < allowed {
                count
            } else {
                quota.run_len.max(2 * count)
            };
            quota.run_len = seen.clamp(1, RUN_LEN_MAX);
        }
    }

    /// Charges one request for a caller that cannot wait. Returns `false` if the budget is
    /// exhausted.
    pub fn take_one(&mut self, db: Db, now: MonotonicNs) -> bool {
        if !self.is_metered(db) {
            return true;
        }
        let is_left = self
            .get_mut(db)
            .is_some_and(|quota| quota.meter.left(now) > 0);
        if is_left {
            self.spend(db, 1, usize::MAX, now);
        } else {
            self.count(db).refusals += 1;
        }
        is_left
    }

    /// Refunds requests that were charged but not run.
    pub fn give_back(&mut self, db: Db, count: usize) {
        if let Some(quota) = self.get_mut(db).filter(|quota| quota.limits.ops_max > 0) {
            quota.meter.give_back(count);
            quota.ops = quota.ops.saturating_sub(count as u64);
        }
    }

    /// Throttles a connection until its namespace has budget again.
    pub fn wait(&mut self, db: Db, conn: ConnId) {
        self.queue(db, conn).was_throttled = true;
        self.count(db).waits += 1;
    }

    /// Queues a connection to be woken, without counting it as throttled.
    pub fn queue(&mut self, db: Db, conn: ConnId) -> &mut Quota {
        self.waiting += 1;
        let quota = self
            .get_mut(db)
            .expect("a rate-limited namespace has a quota");
        quota.waiting.push_back(conn);
        quota
    }

    /// When the first throttled connection may resume; `None` if there is none.
    pub fn due(&self) -> Option<MonotonicNs> {
        if self.waiting == 0 {
            return None;
        }
        self.each
            .iter()
            .flatten()
            .filter(|quota| !quota.waiting.is_empty())
            .map(Quota::due)
            .min()
    }

    /// Wakes throttled connections in FIFO order: about as many as the budget covers, and only a
    /// few at a time, because they delay all other clients of this core.
    pub fn call(&mut self, now: MonotonicNs) -> Vec<ConnId> {
        let mut woken = Vec::new();
        for quota in self
            .each
            .iter_mut()
            .flatten()
            .filter(|quota| !quota.waiting.is_empty() && quota.due() <= now)
        {
            quota.woken = (quota.meter.left(now) / quota.run_len)
                .clamp(1, quota.waiting.len().min(WOKEN_MAX));
            woken.extend(quota.waiting.drain(..quota.woken));
        }
        self.waiting -= woken.len();
        woken
    }

    /// Counts a connection that selects a namespace. Returns `false` if that has reached
    /// `max-clients`.
    pub fn enter(&mut self, db: Db) -> bool {
        let core = usize::from(self.core.0);
        let core_count = self.core_count;
        let Some(max) = self
            .get_mut(db)
            .map(|quota| quota.limits.clients_max)
            .filter(|max| *max > 0)
        else {
            return true;
        };
        let has_entered = self.uses.with(db, core_count, |uses| {
            let has_capacity = uses.iter().map(|one| one.clients).sum::<u64>() < u64::from(max);
            uses[core].clients += u64::from(has_capacity);
            has_capacity
        });
        if !has_entered {
            self.count(db).refusals += 1;
        }
        has_entered
    }

    /// Uncounts a connection that closed or selected another namespace.
    pub fn leave(&mut self, db: Db) {
        let core = usize::from(self.core.0);
        let core_count = self.core_count;
        if self
            .get_mut(db)
            .is_some_and(|quota| quota.limits.clients_max > 0)
        {
            self.uses.with(db, core_count, |uses| {
                uses[core].clients = uses[core].clients.saturating_sub(1)
            });
        }
    }

    /// Publishes this core's usage and takes its share of the rest. `elapsed_ns` is the measurement
    /// interval, or 0 if there is none.
    pub fn share(&mut self, shard: &mut Shard, elapsed_ns: u64, now_ms: u64) {
        if self.each.is_empty() && !shard.has_bounds() {
            return;
        }
        shard.weigh_larges();
        for quota in self.each.iter_mut().flatten() {
            let ops = (u128::from(std::mem::take(&mut quota.ops)) * 1_000_000_000
                / u128::from(elapsed_ns.max(1))) as u64;
            let is_throttled =
                std::mem::take(&mut quota.was_throttled) || !quota.waiting.is_empty();
            let rate = self.uses.with(quota.limits.db, self.core_count, |uses| {
                let own = &mut uses[usize::from(self.core.0)];
                own.ops = ops;
                own.is_throttled = is_throttled;
                rate_of(quota.limits.ops_max, uses, usize::from(self.core.0))
            });
            quota.meter.set_rate(rate);
            quota.update_share(&self.uses, self.core, self.core_count, shard, now_ms);
        }
        shard.set_bounds(self.bounds());
    }

    fn bounds(&self) -> Vec<Bound> {
        let of = |quota: &Quota| Bound {
            keys_max: quota.keys_max,
            bytes_max: quota.bytes_max,
            eviction: quota.limits.eviction,
        };
        self.each
            .iter()
            .map(|quota| quota.as_ref().map_or_else(Bound::default, of))
            .collect()
    }

    /// Makes space for `keys_new` more keys in a namespace. Before failing, it tries to claim quota
    /// that other cores have not used.
    ///
    /// # Errors
    /// If the namespace is full.
    pub fn make_room(
        &mut self,
        shard: &mut Shard,
        db: Db,
        keys_new: usize,
        now_ms: u64,
    ) -> Result<(), Full> {
        let keys = shard.len(db) as u64;
        let bytes = shard.bytes_of_db(db) as u64;
        let core_count = self.core_count;
        let is_stale = |quota: &Quota| quota.has_moved || quota.has_grown(keys, bytes, core_count);
        self.refresh_share(shard, db, now_ms, is_stale);
        let full = match shard.make_room_in(db, keys_new, now_ms) {
            Ok(()) => return Ok(()),
            Err(full) => full,
        };
        // A burst on one core can use up its part several times in a millisecond.
        let bytes = shard.bytes_of_db(db) as u64;
        let is_due = |quota: &Quota| {
            quota.shared_ms != now_ms || (full == Full::Memory && bytes > quota.shared_bytes)
        };
        if self.refresh_share(shard, db, now_ms, is_due)
            && shard.make_room_in(db, keys_new, now_ms).is_ok()
        {
            return Ok(());
        }
        Err(full)
    }

    /// The reserves of the server and the namespaces.
    pub(crate) fn reserves(&self) -> &Reserves {
        &self.uses.reserves
    }

    /// The memory left under a namespace's quota on all cores, negative above it. `None` if no
    /// quota is enforced.
    pub(crate) fn free_bytes(&self, db: Db) -> Option<isize> {
        let max = Some(self.each.get(usize::from(db.0))?.as_ref()?.limits.bytes_max)
            .filter(|max| *max > 0)?;
        Some(
            max as isize
                - self.uses.with(db, self.core_count, |uses| {
                    uses.iter().map(|one| one.bytes).sum::<u64>()
                }) as isize,
        )
    }

    /// Publishes a shard's usage of a namespace, and returns the excess over the quota on all
    /// cores. A transferred shard needs its `owner`. Zero while the shard is within its own part.
    pub(crate) fn excess_bytes(&self, shard: &Shard, db: Db, owner: Option<CoreId>) -> usize {
        let Some(owner) = owner
            .or((!self.is_on_other_shard).then_some(self.core))
            .filter(|_| shard.is_over_quota(db))
        else {
            return 0;
        };
        self.uses.with(db, self.core_count, |uses| {
            uses[usize::from(owner.0)].bytes = shard.bytes_of_db(db) as u64
        });
        self.free_bytes(db)
            .map_or(0, |free| free.min(0).unsigned_abs())
    }

    /// Publishes a shard's number of keys in a namespace, and returns the sum over all cores. A
    /// transferred shard needs its `owner`.
    pub(crate) fn total_keys(&self, shard: &Shard, db: Db, owner: Option<CoreId>) -> u64 {
        self.uses.with(db, self.core_count, |uses| {
            uses[usize::from(owner.unwrap_or(self.core).0)].keys = shard.len(db) as u64;
            uses.iter().map(|one| one.keys).sum()
        })
    }

    /// Updates this core's share of a namespace's quota if `due` holds. Returns whether it did.
    fn refresh_share(
        &mut self,
        shard: &mut Shard,
        db: Db,
        now_ms: u64,
        due: impl Fn(&Quota) -> bool,
    ) -> bool {
        let Quotas {
            uses,
            core,
            core_count,
            each,
            is_on_other_shard,
            ..
        } = self;
        let quota = each.get_mut(usize::from(db.0)).and_then(Option::as_mut);
        let Some(quota) = quota.filter(|quota| !*is_on_other_shard && due(quota)) else {
            return false;
        };
        shard.weigh_larges();
        quota.update_share(uses, *core, *core_count, shard, now_ms);
        shard.set_bounds(self.bounds());
        true
    }

    /// Publishes usage immediately after keys of these namespaces moved between cores without a
    /// quota check. Otherwise a client could exceed the quota by repeatedly renaming a key to
    /// another core and recreating it.
    pub(crate) fn note_moved(&mut self, shard: &Shard, is_concerned: impl Fn(Db) -> bool) {
        if self.is_on_other_shard {
            // The owning core publishes it when the shard returns; see `Lent`.
            return;
        }
        for quota in self
            .each
            .iter_mut()
            .flatten()
            .filter(|quota| is_concerned(quota.limits.db))
        {
            let db = quota.limits.db;
            self.uses.with(db, self.core_count, |uses| {
                let own = &mut uses[usize::from(self.core.0)];
                own.keys = shard.len(db) as u64;
                own.bytes = shard.bytes_of_db(db) as u64;
            });
            quota.has_moved = true;
        }
    }

    /// Toggles whether the executor is running on another core's shard.
    pub(crate) fn toggle_other_shard(&mut self) {
        self.is_on_other_shard = !self.is_on_other_shard;
    }

    /// A namespace's throttle and rejection counts.
    pub fn counts(&self, db: Db) -> Counts {
        self.counts
            .get(usize::from(db.0))
            .copied()
            .unwrap_or_default()
    }

    /// `CONFIG RESETSTAT`.
    pub fn reset_counts(&mut self) {
        self.counts.clear();
    }

    /// Mutable access to a namespace's counts.
    pub fn count(&mut self, db: Db) -> &mut Counts {
        let number = usize::from(db.0);
        if number >= self.counts.len() {
            self.counts.resize(number + 1, Counts::default());
        }
        &mut self.counts[number]
    }
}

impl Quota {
    /// When to wake the first throttled connection.
    fn due(&self) -> MonotonicNs {
        self.meter.due(self.run_len)
    }

    /// Whether this core has grown by more than a step since it published its usage. The shares
    /// overlap, so cores that each filled theirs unseen would together exceed the limit by far.
    fn has_grown(&self, keys: u64, bytes: u64, core_count: u16) -> bool {
        let exceeds_step = |used: u64, published: u64, max: u64| {
            let step = max / (UNPUBLISHED_DIVISOR * u64::from(core_count));
            max > 0 && used > published + step
        };
        core_count > 1
            && (exceeds_step(keys, self.shared_keys, self.limits.keys_max)
                || exceeds_step(bytes, self.shared_bytes, self.limits.bytes_max))
    }

    /// Publishes this core's usage and takes its share of the unused quota.
    fn update_share(
        &mut self,
        uses: &Uses,
        core: CoreId,
        core_count: u16,
        shard: &Shard,
        now_ms: u64,
    ) {
        let db = self.limits.db;
        let keys = shard.len(db) as u64;
        let bytes = shard.bytes_of_db(db) as u64;
        let (all_keys, all_bytes) = uses.with(db, core_count, |uses| {
            let own = &mut uses[usize::from(core.0)];
            own.keys = keys;
            own.bytes = bytes;
            (
                uses.iter().map(|one| one.keys).sum::<u64>(),
                uses.iter().map(|one| one.bytes).sum::<u64>(),
            )
        });
        let part = |max: u64, own: u64, all: u64| {
            (max > 0).then(|| part_of(max, own, all, u64::from(core_count)))
        };
        self.keys_max = part(self.limits.keys_max, keys, all_keys);
        self.bytes_max = part(self.limits.bytes_max, bytes, all_bytes);
        self.shared_ms = now_ms;
        self.shared_bytes = bytes;
        self.shared_keys = keys;
        self.has_moved = false;
    }
}

/// The limit for one of `cores` that uses `own`, when all together use `all` of `max`.
fn part_of(max: u64, own: u64, all: u64, cores: u64) -> usize {
    // Round up, so that the last unit is usable. Over the limit, each core gives up its share of
    // the excess.
    let part = if all <= max {
        own.saturating_add((max - all).div_ceil(cores))
    } else {
        own.saturating_sub((all - max).div_ceil(cores))
    };
    usize::try_from(part).unwrap_or(usize::MAX)
}

/// A core's rate limit: what unthrottled cores leave unused, split evenly among those that want
/// more.
fn rate_of(max: u64, uses: &[Use], own: usize) -> u64 {
    let others = || {
        uses.iter()
            .enumerate()
            .filter(|(core, _)| *core != own)
            .map(|(_, one)| one)
    };
    let unthrottled_ops: u64 = others()
        .filter(|one| !one.is_throttled)
        .map(|one| one.ops)
        .sum();
    let throttled = others().filter(|one| one.is_throttled).count() as u64;
    // A minimum share lets an idle core start.
    max.saturating_sub(unthrottled_ops)
        .max(max / (2 * uses.len() as u64))
        / (throttled + 1)
}

/// The meter's resolution: fine enough for a million requests per second, with a range of decades.
const TICKS_PER_NS: u64 = 16;

/// The maximum burst after a pause, as the time in which its budget accrues.
const BURST_NS: u64 = 5_000_000;

/// The largest batch whose budget a throttled connection waits for.
const RUN_LEN_MAX: usize = 16;

/// Maximum connections woken per namespace in one iteration.
const WOKEN_MAX: usize = 4;

/// A rate limiter. Each request advances a virtual time, which may run ahead of the clock by one
/// burst.
#[derive(Clone, Copy, Debug)]
struct Meter {
    /// The cost of one request, in ticks.
    cost: u64,
    paid_until: u64,
}

impl Meter {
    fn of(rate: u64) -> Meter {
        let mut meter = Meter {
            cost: 0,
            paid_until: 0,
        };
        meter.set_rate(rate);
        meter
    }

    fn set_rate(&mut self, rate: u64) {
        self.cost = (1_000_000_000 * TICKS_PER_NS / rate.max(1)).max(1);
    }

    fn burst(&self) -> u64 {
        self.cost.max(BURST_NS * TICKS_PER_NS)
    }

    /// Requests that may run now.
    fn left(&self, now: MonotonicNs) -> usize {
        let now = now.0 * TICKS_PER_NS;
        ((now + self.burst()).saturating_sub(self.paid_until.max(now)) / self.cost) as usize
    }

    fn spend(&mut self, count: usize, now: MonotonicNs) {
        self.paid_until = self.paid_until.max(now.0 * TICKS_PER_NS) + self.cost * count as u64;
    }

    fn give_back(&mut self, count: usize) {
        self.paid_until = self.paid_until.saturating_sub(self.cost * count as u64);
    }

    /// When `count` requests may run; fewer, but at least one, if the burst is too small.
    fn due(&self, count: usize) -> MonotonicNs {
        let burst = self.burst();
        let wanted = (self.cost * count as u64).min(burst / 2).max(self.cost);
        MonotonicNs(
            (self.paid_until + wanted)
                .saturating_sub(burst)
                .div_ceil(TICKS_PER_NS),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn uses(all: &[(u64, bool)]) -> Vec<Use> {
        all.iter()
            .map(|(ops, is_throttled)| Use {
                ops: *ops,
                is_throttled: *is_throttled,
                ..Use::default()
            })
            .collect()
    }

    #[test]
    fn meter_holds_its_rate_at_any_polling_interval() {
        for (rate, step_ns) in [
            (1, 100_000_000),
            (1000, 1_000_000),
            (1000, 3_333_333),
            (300_000, 50_000),
            (7, 1_000_000),
        ] {
            let mut meter = Meter::of(rate);
            let mut ran = 0;
            let mut now = 1_000_000_000;
            for _ in 0..(10_000_000_000 / step_ns) {
                now += step_ns;
                let count = meter.left(MonotonicNs(now));
                meter.spend(count + 2, MonotonicNs(now));
                meter.give_back(2);
                ran += count as u64;
                assert!(
                    meter.left(MonotonicNs(now)) == 0 && meter.left(meter.due(1)) > 0,
                    "{rate}: a request is allowed at the due time"
                );
            }
            let expected = 10 * rate;
            assert!(
                (expected..=expected + 1 + rate / 100).contains(&ran),
                "{rate} a second for ten seconds: {ran}"
            );
        }
    }

    #[test]
    fn flooding_connections_are_woken_one_at_a_time() {
        let mut quotas = Quotas::default();
        assert!(
            quotas
                .configure(&["1 max-ops=20000".parse().unwrap()], |_| 0)
                .is_empty()
        );
        let mut now = MonotonicNs(1_000_000_000);
        let mut woken = Vec::new();
        let mut ran = 0;
        (0..50).for_each(|index| {
            quotas.wait(
                Db(1),
                ConnId {
                    index,
                    generation: 0,
                },
            )
        });
        for _ in 0..500 {
            now = quotas
                .due()
                .expect("all connections are throttled")
                .max(MonotonicNs(now.0 + 10_000));
            let conns = quotas.call(now);
            woken.push(conns.len());
            for conn in conns {
                // Each connection has pipelined 16 requests.
                let allowed = quotas.allowance(Db(1), now);
                quotas.spend(Db(1), allowed.min(16), allowed, now);
                ran += allowed.min(16);
                quotas.wait(Db(1), conn);
            }
        }
        let late = &woken[woken.len() / 2..];
        assert!(
            woken.iter().all(|count| *count <= WOKEN_MAX) && late.iter().all(|count| *count == 1),
            "{woken:?}"
        );
        let seconds = (now.0 - 1_000_000_000) as f64 / 1e9;
        assert!(
            (ran as f64 / seconds - 20_000.0).abs() < 1000.0,
            "{ran} in {seconds} s"
        );
    }

    #[test]
    fn rate_is_shared_by_demand() {
        assert_eq!(rate_of(1000, &uses(&[(0, false)]), 0), 1000);
        // The other core is not throttled, so its unused rate is available.
        assert_eq!(rate_of(1000, &uses(&[(700, true), (100, false)]), 0), 900);
        assert_eq!(rate_of(1000, &uses(&[(900, true), (100, true)]), 1), 500);
        assert_eq!(
            rate_of(1000, &uses(&[(1000, false), (0, false)]), 1),
            250,
            "an idle core gets a minimum share"
        );
    }

    #[test]
    fn unused_quota_is_divided_evenly() {
        assert_eq!(
            (
                part_of(10, 0, 0, 4),
                part_of(10, 3, 3, 4),
                part_of(10, 9, 9, 4),
                part_of(10, 10, 10, 4)
            ),
            (3, 5, 10, 10)
        );
        assert_eq!((part_of(10, 12, 14, 2), part_of(10, 2, 14, 2)), (10, 0));
    }

    #[test]
    fn max_clients_is_enforced_across_cores() {
        let uses = Arc::new(Uses::default());
        let limits = ["1 max-clients=2".parse().unwrap()];
        let mut cores: Vec<Quotas> = (0..2)
            .map(|core| Quotas::new(uses.clone(), CoreId(core), 2))
            .collect();
        cores
            .iter_mut()
            .for_each(|core| assert!(core.configure(&limits, |_| 0).is_empty()));
        assert_eq!(
            [0, 1, 0].map(|core| cores[core].enter(Db(1))),
            [true, true, false]
        );
        cores[1].leave(Db(1));
        assert_eq!([cores[0].enter(Db(1)), cores[0].enter(Db(0))], [true, true]);
        assert_eq!(cores[0].counts(Db(1)).refusals, 1);
    }
}
