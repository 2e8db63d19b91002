//! The eviction policies, and which one applies to a database.

use crate::key::Db;
use crate::keyspace::Keyspace;
use crate::storage::record::Record;

/// Redis' eight eviction policies.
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
}

impl Eviction {
    /// All policies, in the order in which Redis lists them.
    pub const ALL: [Eviction; 8] = [
        Eviction::VolatileLru,
        Eviction::VolatileLfu,
        Eviction::VolatileRandom,
        Eviction::VolatileTtl,
        Eviction::AllKeysLru,
        Eviction::AllKeysLfu,
        Eviction::AllKeysRandom,
        Eviction::NoEviction,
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

    /// Whether only keys with a TTL may be evicted.
    pub fn spares_lasting(self) -> bool {
        matches!(
            self,
            Eviction::VolatileLru
                | Eviction::VolatileLfu
                | Eviction::VolatileRandom
                | Eviction::VolatileTtl
        )
    }

    /// The closest policy that works with the access data, LRU or LFU, that `other` stores in
    /// records.
    fn compatible_with(self, other: Eviction) -> Eviction {
        match (self, other.counts_uses()) {
            (Eviction::AllKeysLru, true) => Eviction::AllKeysLfu,
            (Eviction::VolatileLru, true) => Eviction::VolatileLfu,
            (Eviction::AllKeysLfu, false) => Eviction::AllKeysLru,
            (Eviction::VolatileLfu, false) => Eviction::VolatileLru,
            _ => self,
        }
    }

    pub(super) fn is_random(self) -> bool {
        matches!(self, Eviction::AllKeysRandom | Eviction::VolatileRandom)
    }

    /// The policy names, in the order of [`Eviction::ALL`].
    pub const NAMES: [&'static str; 8] = {
        let mut names = [""; 8];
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

    /// Whether the shard or any database has an LRU policy.
    pub(crate) fn any_is_lru(&self) -> bool {
        let is_lru = |policy| matches!(policy, Eviction::AllKeysLru | Eviction::VolatileLru);
        is_lru(self.shard) || self.by_db.iter().flatten().copied().any(is_lru)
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
