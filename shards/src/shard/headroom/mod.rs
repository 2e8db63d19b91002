//! Admits a large write by the memory that it will add.
//!
//! The *headroom* of a limit is its free memory plus what may be evicted, on all shards. A write
//! that needs more is refused before it changes or evicts anything. [`crate::headroom`] sizes a
//! write, `usage` measures a shard, and `ledger` adds up the shards and decides.

mod ledger;
mod usage;

pub use ledger::HeadroomLedger;
pub(crate) use usage::{ORDER_ENTRY_BYTES, index_bytes};

use super::Shard;
use crate::evict::evict_one;
use crate::key::{Db, PARTITION_COUNT};
use ledger::Claim;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// As in Redis, a write of up to this size is admitted while any memory is free.
pub const SMALL_WRITE_BYTES_MAX: usize = 1 << 20;
/// A write of up to this size never takes the ledger's lock.
pub const UNCHECKED_BYTES_MAX: usize = 64 << 10;
/// A disk tier takes values of up to this size, whatever the memory limit.
pub const SPILLED_WRITE_BYTES_MAX: usize = 16 << 20;
/// The published usage of all shards together is off by at most this fraction of a limit, or by the
/// minimum for each shard.
const DRIFT_DIVISOR: usize = 64;
const DRIFT_BYTES_MIN: usize = 16 << 10;

/// A database under its quota, or `None` for the server under `maxmemory`.
pub type Scope = Option<Db>;

/// The error reply for a write that does not fit in a scope.
pub const fn error_reply(scope: Scope) -> &'static [u8] {
    match scope {
        None => b"-OOM command not allowed when used memory > 'maxmemory'.\r\n",
        Some(_) => b"-OOM command not allowed when the namespace's used memory > 'max-memory'.\r\n",
    }
}

/// What a shard must know to take part in a ledger.
pub struct Limits {
    /// The shard's number.
    pub index: usize,
    /// The partitions that it owns.
    pub partitions: Range<u16>,
    /// Memory outside the shard that counts toward `maxmemory`.
    pub overhead_bytes: usize,
    /// Empty on a replica, which stores whatever its primary has accepted.
    pub bytes_max: BTreeMap<Scope, usize>,
}

/// A shard's link to the ledger. It moves with the shard during a shard transfer.
pub(super) struct Headroom {
    ledger: Arc<HeadroomLedger>,
    limits: Limits,
    published: BTreeMap<Scope, Published>,
    /// A database was flushed or swapped since.
    is_stale: bool,
    /// Set on a scratch shard: the memory of the large keys that its excerpts stand for.
    originals: Option<BTreeMap<(Db, Vec<u8>), usize>>,
    /// See [`Shard::take_quota_refusal`].
    refused: Option<Db>,
}

/// A scope, as of the shard's last publication.
struct Published {
    /// The shard publishes again when its usage leaves this range.
    valid_bytes: Range<usize>,
    headroom_bytes: usize,
}

/// The memory of a write's keys in one database, before and after it.
#[derive(Clone, Copy, Default)]
pub(crate) struct Growth {
    pub(crate) old_bytes: usize,
    pub(crate) new_bytes: usize,
}

impl Growth {
    pub(crate) fn bytes(self) -> usize {
        self.new_bytes.saturating_sub(self.old_bytes)
    }
}

impl Headroom {
    fn new(ledger: &Arc<HeadroomLedger>, limits: Limits) -> Headroom {
        Headroom {
            ledger: ledger.clone(),
            limits,
            published: BTreeMap::new(),
            is_stale: false,
            originals: None,
            refused: None,
        }
    }

    /// Call when a database is flushed or swapped.
    pub(super) fn invalidate(&mut self) {
        self.is_stale = true;
    }

    /// Notes the real size of a key of a scratch shard.
    pub(super) fn note_original(&mut self, db: Db, key: &[u8], bytes: usize) {
        if let Some(originals) = self
            .originals
            .as_mut()
            .filter(|_| bytes > UNCHECKED_BYTES_MAX)
        {
            originals.insert((db, key.to_vec()), bytes);
        }
    }
}

impl Shard {
    /// Sets the limits and publishes this shard's usage. Call it periodically, because TTLs decide
    /// what may be evicted.
    pub fn share_headroom(&mut self, ledger: &Arc<HeadroomLedger>, limits: Limits) {
        ledger.set_limits(&limits.bytes_max);
        self.headroom = Some(Box::new(Headroom::new(ledger, limits)));
        self.publish_all_scopes();
        self.release_claims();
    }

    /// Makes this scratch shard admit its next command for shard number `index`, which will store
    /// the result.
    pub fn borrow_headroom(&mut self, ledger: &Arc<HeadroomLedger>, index: usize) {
        let limits = Limits {
            index,
            partitions: 0..PARTITION_COUNT,
            overhead_bytes: 0,
            bytes_max: BTreeMap::new(),
        };
        let headroom = self
            .headroom
            .get_or_insert_with(|| Box::new(Headroom::new(ledger, limits)));
        headroom.limits.index = index;
        headroom.originals = Some(BTreeMap::new());
    }

    /// Publishes the usage of a scope if it has changed much.
    pub fn sync_headroom(&mut self, scope: Scope) {
        let Some(headroom) = &mut self.headroom else {
            return;
        };
        if std::mem::take(&mut headroom.is_stale) {
            self.weigh_larges();
            return self.publish_all_scopes();
        }
        let valid_bytes = headroom
            .published
            .get(&scope)
            .map(|published| published.valid_bytes.clone());
        if valid_bytes.is_some_and(|valid_bytes| !valid_bytes.contains(&self.bytes_in(scope))) {
            self.publish_scope(scope);
        }
    }

    /// Replaces the memory that admitted writes have claimed with the real usage. Call it when they
    /// have run.
    pub fn release_claims(&mut self) {
        let Some(headroom) = self
            .headroom
            .as_ref()
            .filter(|headroom| headroom.ledger.has_claim(headroom.limits.index))
        else {
            return;
        };
        let ledger = headroom.ledger.clone();
        let index = headroom.limits.index;
        ledger
            .claimed_scopes(index)
            .into_iter()
            .for_each(|scope| self.publish_scope(scope));
        ledger.release_claims(index);
    }

    /// The current headroom under `maxmemory`.
    pub fn server_headroom_bytes(&mut self) -> usize {
        self.publish_scope(None);
        self.headroom_bytes(None)
    }

    /// The database whose quota has refused a write since the last call.
    pub fn take_quota_refusal(&mut self) -> Option<Db> {
        self.headroom.as_mut()?.refused.take()
    }

    /// Whether this shard must evict keys, because a write on any shard has taken their database
    /// over its quota.
    pub fn has_quota_debt(&self) -> bool {
        self.headroom.as_ref().is_some_and(|headroom| {
            headroom.originals.is_none() && headroom.ledger.has_debt(headroom.limits.index)
        })
    }

    /// Evicts up to `victims_max` such keys in each database.
    pub fn pay_quota_debt(&mut self, victims_max: usize, now: u64) {
        let Some(headroom) = &self.headroom else {
            return;
        };
        let ledger = headroom.ledger.clone();
        let index = headroom.limits.index;
        for db in ledger.indebted_dbs(index) {
            self.publish_scope(Some(db));
            let before_bytes = self.bytes_of_db(db);
            let target_bytes = before_bytes.saturating_sub(ledger.review_debt(index, db));
            let mut has_victims = true;
            for _ in 0..victims_max {
                if !has_victims || self.bytes_of_db(db) <= target_bytes {
                    break;
                }
                has_victims = evict_one(self, Some(db), now);
            }
            // Other shards must see the free memory before the debt is gone, or they would evict
            // for it again.
            self.sync_ledger(now);
            self.publish_scope(Some(db));
            let paid_bytes = if has_victims {
                before_bytes.saturating_sub(self.bytes_of_db(db))
            } else {
                usize::MAX
            };
            ledger.repay(index, db, paid_bytes);
        }
    }
}

impl Shard {
    /// The partitions whose keys this shard admits, or `None` if it does not admit writes by size.
    #[inline]
    pub(crate) fn admitted_partitions(&self) -> Option<Range<u16>> {
        Some(self.headroom.as_ref()?.limits.partitions.clone())
    }

    /// Runs a command that has been admitted before.
    #[inline]
    pub(crate) fn without_admission(&mut self, run: impl FnOnce(&mut Shard)) {
        let headroom = self.headroom.take();
        run(self);
        self.headroom = headroom;
    }

    /// Whether the evictions that quotas have scheduled will bring the server within its limit. No
    /// other key need be evicted then.
    pub(super) fn awaits_quota_debt(&self) -> bool {
        let debt_bytes = self
            .headroom
            .as_ref()
            .map_or(0, |headroom| headroom.ledger.debt_bytes());
        debt_bytes > 0
            && self
                .free_bytes_under_limit()
                .is_some_and(|free_bytes| free_bytes + debt_bytes as isize >= 0)
    }

    /// Claims memory in `scopes` for a write to `db`, or returns the error reply. `write_bytes` is
    /// the write's size on all shards.
    pub(crate) fn claim(
        &mut self,
        scopes: &[Scope],
        db: Db,
        growth: Growth,
        write_bytes: usize,
    ) -> Result<(), &'static [u8]> {
        if growth.bytes() <= UNCHECKED_BYTES_MAX {
            return Ok(());
        }
        let is_small = write_bytes <= SMALL_WRITE_BYTES_MAX;
        let will_spill =
            self.residency().has_relief() && growth.new_bytes <= SPILLED_WRITE_BYTES_MAX;
        let mut claims = Vec::new();
        for &scope in scopes {
            // The shards share `maxmemory` exactly, but each has only a part of a quota, which it
            // may exceed by one write.
            if scope.is_none() && (is_small || will_spill) {
                continue;
            }
            self.sync_headroom(scope);
            self.publish_scope(scope);
            // A write cannot make room by evicting its own keys.
            let unevictable_bytes = if self.evicts_any_key(scope, db) && !is_small {
                growth.old_bytes
            } else {
                0
            };
            claims.push(Claim {
                scope,
                bytes: growth.bytes(),
                unevictable_bytes,
                is_small,
            });
        }
        let Some(headroom) = &mut self.headroom else {
            return Ok(());
        };
        headroom
            .ledger
            .claim(headroom.limits.index, &claims)
            .map_err(|scope| {
                headroom.refused = scope;
                error_reply(scope)
            })
    }

    /// The smaller of the server's headroom and a database's, as of this shard's last publication.
    pub(crate) fn headroom_bytes(&self, db: Option<Db>) -> usize {
        let Some(headroom) = &self.headroom else {
            return usize::MAX;
        };
        if headroom.originals.is_some() {
            // A scratch shard publishes nothing, so it must always ask the ledger.
            return 0;
        }
        let of = |scope| {
            headroom
                .published
                .get(&scope)
                .map_or(usize::MAX, |published| published.headroom_bytes)
        };
        of(None).min(of(db))
    }

    fn publish_all_scopes(&mut self) {
        let scopes: Vec<Scope> = self
            .headroom
            .iter()
            .flat_map(|headroom| headroom.limits.bytes_max.keys().copied())
            .collect();
        scopes
            .into_iter()
            .for_each(|scope| self.publish_scope(scope));
    }

    fn publish_scope(&mut self, scope: Scope) {
        let Some(mut headroom) = self
            .headroom
            .take_if(|headroom| headroom.limits.bytes_max.contains_key(&scope))
        else {
            return;
        };
        let Headroom {
            ledger,
            limits,
            published,
            ..
        } = &mut *headroom;
        let mut usage = self.usage_of(scope);
        let drift_bytes =
            (limits.bytes_max[&scope] / DRIFT_DIVISOR / ledger.shard_count()).max(DRIFT_BYTES_MIN);
        let valid_bytes = usage.bytes.saturating_sub(drift_bytes)..usage.bytes + drift_bytes;
        if scope.is_none() {
            usage.bytes += limits.overhead_bytes;
        }
        published.insert(
            scope,
            Published {
                valid_bytes,
                headroom_bytes: ledger.publish(limits.index, scope, usage),
            },
        );
        self.headroom = Some(headroom);
    }
}
