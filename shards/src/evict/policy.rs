//! The eviction policies, and which one applies to a database.

use super::Tracking;
use crate::key::Db;
use crate::keyspace::Keyspace;
use crate::storage::record::Record;

/// A value of `maxmemory-policy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Eviction {
    /// Evict nothing, and reject commands that need memory.
    #[default]
    NoEviction,
    /// The least recently used key.
    AllKeysLru,
    /// The least frequently used key.
    AllKeysLfu,
    /// A random key.
    AllKeysRandom,
    /// The least recently used key with a TTL.
    VolatileLru,
    /// The least frequently used key with a TTL.
    VolatileLfu,
    /// A random key with a TTL.
    VolatileRandom,
    /// The key that expires soonest.
    VolatileTtl,
    /// Like LRU, but a key that is seldom used ages faster.
    AllKeysAdaptive,
    /// The least recently modified key.
    AllKeysLrm,
    /// The least recently modified key with a TTL.
    VolatileLrm,
}

impl Eviction {
    /// All policies, those of Redis 7 first and in its order.
    pub const ALL: [Eviction; 11] = [
        Eviction::VolatileLru,
        Eviction::VolatileLfu,
        Eviction::VolatileRandom,
        Eviction::VolatileTtl,
        Eviction::AllKeysLru,
        Eviction::AllKeysLfu,
        Eviction::AllKeysRandom,
        Eviction::NoEviction,
        Eviction::AllKeysAdaptive,
        Eviction::VolatileLrm,
        Eviction::AllKeysLrm,
    ];

    /// The name used by `maxmemory-policy`.
    pub const fn name(self) -> &'static str {
        match self {
            Eviction::NoEviction => "noeviction",
            Eviction::AllKeysLru => "allkeys-lru",
            Eviction::AllKeysLfu => "allkeys-lfu",
            Eviction::AllKeysRandom => "allkeys-random",
            Eviction::VolatileLru => "volatile-lru",
            Eviction::VolatileLfu => "volatile-lfu",
            Eviction::VolatileRandom => "volatile-random",
            Eviction::VolatileTtl => "volatile-ttl",
            Eviction::AllKeysAdaptive => "allkeys-adaptive",
            Eviction::AllKeysLrm => "allkeys-lrm",
            Eviction::VolatileLrm => "volatile-lrm",
        }
    }

    /// Looks up a policy by name, ignoring case.
    pub fn named(name: &str) -> Option<Eviction> {
        Eviction::ALL
            .into_iter()
            .find(|policy| policy.name().eq_ignore_ascii_case(name))
    }

    /// Whether this is an LFU policy.
    pub fn counts_uses(self) -> bool {
        matches!(self, Eviction::AllKeysLfu | Eviction::VolatileLfu)
    }

    /// Whether it orders keys by the time of their last use.
    pub fn uses_recency(self) -> bool {
        self.ignores_reads()
            || matches!(
                self,
                Eviction::AllKeysLru | Eviction::VolatileLru | Eviction::AllKeysAdaptive
            )
    }

    /// Whether only writes count as use.
    pub(crate) fn ignores_reads(self) -> bool {
        matches!(self, Eviction::AllKeysLrm | Eviction::VolatileLrm)
    }

    /// Whether only keys with a TTL may be evicted.
    pub fn spares_lasting(self) -> bool {
        matches!(
            self,
            Eviction::VolatileLru
                | Eviction::VolatileLfu
                | Eviction::VolatileRandom
                | Eviction::VolatileTtl
                | Eviction::VolatileLrm
        )
    }

    /// The closest policy that works with the access data, LRU or LFU, that `other` stores in
    /// records.
    fn compatible_with(self, other: Eviction) -> Eviction {
        match (other.counts_uses(), self.spares_lasting()) {
            (true, false) if self.uses_recency() => Eviction::AllKeysLfu,
            (true, true) if self.uses_recency() => Eviction::VolatileLfu,
            (false, false) if self.counts_uses() => Eviction::AllKeysLru,
            (false, true) if self.counts_uses() => Eviction::VolatileLru,
            _ => self,
        }
    }

    pub(super) fn is_random(self) -> bool {
        matches!(self, Eviction::AllKeysRandom | Eviction::VolatileRandom)
    }

    /// The policy names, in the order of [`Eviction::ALL`].
    pub const NAMES: [&'static str; Eviction::ALL.len()] = {
        let mut names = [""; Eviction::ALL.len()];
        let mut index = 0;
        while index < names.len() {
            names[index] = Eviction::ALL[index].name();
            index += 1;
        }
        names
    };
}

/// The growth and decay of the LFU counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lfu {
    /// `lfu-log-factor`: higher values need more accesses to saturate the counter.
    pub log_factor: u32,
    /// `lfu-decay-time`: idle minutes per decrement of the counter; zero disables decay.
    pub decay_minutes: u32,
}

impl Default for Lfu {
    fn default() -> Lfu {
        Lfu {
            log_factor: 10,
            decay_minutes: 1,
        }
    }
}

/// The policy of a shard, and those of its databases.
#[derive(Default)]
pub(crate) struct Policies {
    pub(super) shard: Eviction,
    /// Indexed by database, and empty without quotas. `None` uses the shard's policy.
    pub(super) by_db: Vec<Option<Eviction>>,
}

impl Policies {
    /// The policy at the server's memory limit.
    #[inline(always)]
    pub(crate) fn of_shard(&self) -> Eviction {
        self.shard
    }

    /// A database's effective policy. Records store access data in the shard's format, so an LRU
    /// policy becomes LFU if the shard's is LFU, and vice versa.
    #[inline]
    pub(crate) fn of(&self, db: Db) -> Eviction {
        match self.by_db.get(usize::from(db.0)) {
            Some(Some(own)) => own.compatible_with(self.shard),
            _ => self.shard,
        }
    }

    /// Whether the policy of the record's database allows evicting it.
    #[inline(always)]
    pub(crate) fn allow(&self, db: Db, record: Record<'_>) -> bool {
        let eviction = self.of(db);
        eviction != Eviction::NoEviction
            && (record.deadline().is_some() || !eviction.spares_lasting())
    }

    /// The policies of the shard and of its databases, as they are configured.
    fn configured(&self) -> impl Iterator<Item = Eviction> {
        self.by_db.iter().flatten().copied().chain([self.shard])
    }

    /// Whether the shard or any database orders keys by the time of their last use.
    pub(crate) fn any_uses_recency(&self) -> bool {
        self.configured().any(Eviction::uses_recency)
    }

    /// What the access bits of all records must hold.
    pub(crate) fn tracking(&self) -> Tracking {
        if self.shard.counts_uses() {
            Tracking::Frequency
        } else if self
            .configured()
            .any(|policy| policy == Eviction::AllKeysAdaptive)
        {
            Tracking::Adaptive
        } else {
            Tracking::Recency
        }
    }

    /// Whether a read of a key of `db` does not count as use.
    #[inline(never)]
    pub(crate) fn ignores_reads(&self, db: Db) -> bool {
        let own = self.by_db.get(usize::from(db.0)).copied().flatten();
        own.unwrap_or(self.shard).ignores_reads()
    }

    /// Whether [`Policies::ignores_reads`] can be true.
    pub(crate) fn any_ignores_reads(&self) -> bool {
        self.configured().any(Eviction::ignores_reads)
    }

    /// The number of keys that may be evicted at the server's limit, where both the shard's policy
    /// and the database's must allow it.
    pub(crate) fn evictable_keys(&self, dbs: &[Keyspace]) -> usize {
        if self.shard == Eviction::NoEviction {
            return 0;
        }
        let counts = dbs
            .iter()
            .zip(0..)
            .map(|(keyspace, db)| match self.of(Db(db)) {
                Eviction::NoEviction => 0,
                own if own.spares_lasting() || self.shard.spares_lasting() => keyspace.timed(),
                _ => keyspace.len(),
            });
        counts.sum()
    }

    /// Whether a key of `keyspace`, which is database `db`, may be evicted at its quota.
    pub(crate) fn can_evict_from(&self, db: Db, keyspace: &Keyspace) -> bool {
        match self.of(db) {
            Eviction::NoEviction => false,
            own if own.spares_lasting() => keyspace.timed() > 0,
            _ => keyspace.len() > 0,
        }
    }

    /// The fraction of a database's keys that both its own policy and `other` may evict.
    pub(crate) fn evictable_fraction(&self, db: Db, keyspace: &Keyspace, other: Eviction) -> f64 {
        let policies = [self.of(db), other];
        if keyspace.len() == 0 || policies.contains(&Eviction::NoEviction) {
            0.0
        } else if policies.iter().any(|policy| policy.spares_lasting()) {
            keyspace.timed() as f64 / keyspace.len() as f64
        } else {
            1.0
        }
    }
}
