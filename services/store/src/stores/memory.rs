//! Keeps history and timers within the memory that the engine allows them.
//!
//! Three kinds of memory are *uncharged*: they cause no eviction and no `OOM` error.
//!
//! - History that automatic compaction may discard. It is compacted instead, once it exceeds its
//!   [`Allowance`].
//! - The *overdraft*: what timers have added beyond free memory. A timer that would exceed its
//!   allowance is deferred.
//! - The [transient](super::transient) memory of transactions.
//!
//! None of this state is logged. Only a leader acts on it, through the ordinary `Compact` and
//! `Purge` operations.

use super::transient::{Headroom, TransientBudget, TransientUsage};
use super::{PURGE_SLICE_BYTES, Slot, StoreId, Stores};
use crate::mvcc::Table;
use crate::service::TrimLimit;
use crate::{Revision, Store};
use std::collections::{BTreeMap, BTreeSet};

/// A compaction frees this fraction of the allowance beyond the excess, so that the work is
/// batched.
const HISTORY_SLACK_DIVISOR: usize = 16;

/// What the stores of a shard, or those of one namespace on it, may use until the next
/// [`Stores::set_allowances`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowance {
    /// The history of each store.
    pub history_bytes: usize,
    /// Further growth through timers.
    pub timer_bytes: usize,
    /// Free memory, against which overdraft becomes charged.
    pub free_bytes: usize,
    /// The unlogged state of each store; see [`crate::Context::cache_bytes_max`].
    pub cache_bytes: usize,
    /// Follows from [`Stores::set_transient_budgets`].
    pub(crate) headroom: Headroom,
}

impl Allowance {
    /// No limit.
    pub const UNLIMITED: Allowance = Allowance::new(usize::MAX, usize::MAX, usize::MAX);

    /// The first three fields, in order. Caches are not limited.
    pub const fn new(history_bytes: usize, timer_bytes: usize, free_bytes: usize) -> Allowance {
        Allowance {
            history_bytes,
            timer_bytes,
            free_bytes,
            cache_bytes: usize::MAX,
            headroom: Headroom::UNLIMITED,
        }
    }
}

/// The memory of a store or of a group of stores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreUsage {
    /// All of it.
    pub bytes: usize,
    /// History that automatic compaction may discard.
    pub history_bytes: usize,
    /// What timers have added beyond free memory.
    pub overdraft_bytes: usize,
    transient: TransientUsage,
}

impl StoreUsage {
    fn live_bytes(self) -> usize {
        self.bytes - self.history_bytes
    }

    fn replace_part(&mut self, old: StoreUsage, new: StoreUsage) {
        self.bytes = self.bytes + new.bytes - old.bytes;
        self.history_bytes = self.history_bytes + new.history_bytes - old.history_bytes;
        self.overdraft_bytes = self.overdraft_bytes + new.overdraft_bytes - old.overdraft_bytes;
        self.transient = self.transient + new.transient - old.transient;
    }
}

/// The usage and allowances of a shard's stores.
pub(super) struct Accounts {
    pub(super) total: StoreUsage,
    pub(super) by_db: BTreeMap<u16, StoreUsage>,
    /// The stores with uncharged memory or deferred timers. Periodic work visits no others.
    tracked: BTreeSet<StoreId>,
    shard: Allowance,
    namespaces: BTreeMap<u16, Allowance>,
    /// History beyond this is charged to the server after all, in case compaction falls behind.
    uncharged_history_bytes_max: usize,
    server_budget: TransientBudget,
    /// In any other namespace, transient memory counts toward the quota.
    namespace_budget: Option<(u16, TransientBudget)>,
    /// See [`Stores::uncharged_bytes`], which eviction calls for each victim.
    uncharged_bytes: usize,
    /// The stores whose history was compacted for lack of memory, until the engine takes them.
    pub(super) trimmed: BTreeSet<StoreId>,
}

impl Default for Accounts {
    fn default() -> Accounts {
        Accounts {
            total: Default::default(),
            by_db: Default::default(),
            tracked: Default::default(),
            shard: Allowance::UNLIMITED,
            namespaces: Default::default(),
            uncharged_history_bytes_max: 0,
            server_budget: TransientBudget::UNLIMITED,
            namespace_budget: None,
            uncharged_bytes: 0,
            trimmed: Default::default(),
        }
    }
}

impl Accounts {
    pub(super) fn allowance(&self, db: u16) -> Allowance {
        let own = self.namespaces.get(&db).unwrap_or(&Allowance::UNLIMITED);
        Allowance {
            history_bytes: own.history_bytes.min(self.shard.history_bytes),
            timer_bytes: own.timer_bytes.min(self.shard.timer_bytes),
            free_bytes: own.free_bytes.min(self.shard.free_bytes),
            cache_bytes: own.cache_bytes.min(self.shard.cache_bytes),
            headroom: self.headroom(db),
        }
    }

    fn headroom(&self, db: u16) -> Headroom {
        let of_server = Headroom::UNLIMITED.within(&self.server_budget, self.total.transient);
        self.budget_of(db)
            .map_or(of_server, |(budget, usage)| of_server.within(budget, usage))
    }

    fn budget_of(&self, db: u16) -> Option<(&TransientBudget, TransientUsage)> {
        let (_, budget) = self
            .namespace_budget
            .as_ref()
            .filter(|(own, _)| *own == db)?;
        Some((budget, self.by_db.get(&db)?.transient))
    }

    fn update_uncharged_bytes(&mut self) {
        let history_bytes = self
            .total
            .history_bytes
            .min(self.uncharged_history_bytes_max);
        self.uncharged_bytes = history_bytes
            + self.total.overdraft_bytes
            + self.server_budget.uncharged_by_server(self.total.transient);
    }

    fn spend(&mut self, db: u16, bytes: usize, field: fn(&mut Allowance) -> &mut usize) {
        for allowance in self
            .namespaces
            .get_mut(&db)
            .into_iter()
            .chain([&mut self.shard])
        {
            *field(allowance) = field(allowance).saturating_sub(bytes);
        }
    }

    /// Measures a store that has changed. Freed memory reduces its overdraft first.
    pub(super) fn measure(&mut self, id: &StoreId, slot: &mut Slot) {
        let transient = if slot.trim_limit.is_some() {
            TransientUsage::of(&slot.store)
        } else {
            TransientUsage::default()
        };
        let mut usage = StoreUsage {
            bytes: slot.store.stats().bytes,
            history_bytes: slot.store.compactable_bytes(),
            overdraft_bytes: 0,
            transient,
        };
        usage.overdraft_bytes = slot
            .usage
            .overdraft_bytes
            .saturating_sub(slot.usage.live_bytes().saturating_sub(usage.live_bytes()));
        slot.deferred_before
            .take_if(|position| slot.store.table(Table::Schedule).rank(position) == 0);
        self.record(id, slot, usage);
    }

    pub(super) fn record(&mut self, id: &StoreId, slot: &mut Slot, usage: StoreUsage) {
        let old = std::mem::replace(&mut slot.usage, usage);
        self.total.replace_part(old, usage);
        self.by_db
            .entry(id.db)
            .or_default()
            .replace_part(old, usage);
        self.update_uncharged_bytes();
        let has_uncharged = usage.history_bytes + usage.overdraft_bytes > 0
            || usage.transient != TransientUsage::default();
        let is_tracked = has_uncharged || (usage.bytes > 0 && slot.deferred_before.is_some());
        if std::mem::replace(&mut slot.is_tracked, is_tracked) != is_tracked {
            if is_tracked {
                self.tracked.insert(id.clone())
            } else {
                self.tracked.remove(id)
            };
        }
    }
}

impl Slot {
    /// The time and ID of the next deadline to consider. Deferred ones come first again as soon as
    /// timers may allocate.
    pub(super) fn next_deadline(&self, allowance: Allowance) -> Option<(u64, &[u8])> {
        self.store.first_deadline_from(
            self.deferred_before
                .as_deref()
                .filter(|_| allowance.timer_bytes == 0)
                .unwrap_or_default(),
        )
    }

    /// When the store next has background work.
    pub(super) fn next_work(&self, allowance: Allowance) -> Option<u64> {
        if self.needs_resume || self.has_excess_history(allowance) {
            return Some(0);
        }
        self.next_deadline(allowance)
            .map(|(at, _)| at)
            .into_iter()
            .chain(self.store.compaction_due())
            .min()
    }

    pub(super) fn has_excess_history(&self, allowance: Allowance) -> bool {
        self.store
            .excess_history(allowance, self.trim_limit)
            .is_some()
    }
}

/// History that exceeds its allowance, and of which some can be compacted.
struct Excess {
    bytes_to_free: usize,
    revision_max: Revision,
}

impl Store {
    fn excess_history(
        &self,
        allowance: Allowance,
        trim_limit: Option<TrimLimit>,
    ) -> Option<Excess> {
        let (bytes, bytes_max) = match trim_limit {
            Some(_) => (self.history_bytes(), allowance.headroom.history_bytes_max),
            None => (self.compactable_bytes(), allowance.history_bytes),
        };
        if bytes <= bytes_max {
            return None;
        }
        // The changes of the newest revision cannot be discarded.
        let revision_max = trim_limit.map_or(self.revision(), |limit| limit(self));
        let bytes_to_free = bytes - bytes_max + bytes_max / HISTORY_SLACK_DIVISOR;
        (self.compacted() < revision_max).then_some(Excess {
            bytes_to_free,
            revision_max,
        })
    }

    /// The revision to compact to next, if the history exceeds its allowance and no earlier
    /// compaction is still being purged.
    pub(super) fn revision_to_trim(
        &self,
        allowance: Allowance,
        trim_limit: Option<TrimLimit>,
    ) -> Option<Revision> {
        let excess = self
            .excess_history(allowance, trim_limit)
            .filter(|_| !self.has_garbage())?;
        let revision =
            self.revision_that_frees(excess.bytes_to_free.min(PURGE_SLICE_BYTES as usize));
        Some(revision.min(excess.revision_max))
    }
}

impl Stores {
    /// Replaces the allowances: one for the whole shard, and further ones for some namespaces.
    pub fn set_allowances(
        &mut self,
        shard: Allowance,
        namespaces: BTreeMap<u16, Allowance>,
        uncharged_history_bytes_max: usize,
    ) {
        let accounts = &mut self.accounts;
        accounts.shard = shard;
        accounts.namespaces = namespaces;
        accounts.uncharged_history_bytes_max = uncharged_history_bytes_max;
        accounts.update_uncharged_bytes();
        for id in accounts.tracked.clone() {
            let slot = self
                .slots
                .get_mut(&id)
                .expect("removed stores are not tracked");
            let charged = slot
                .usage
                .overdraft_bytes
                .min(self.accounts.allowance(id.db).free_bytes);
            self.accounts
                .spend(id.db, charged, |allowance| &mut allowance.free_bytes);
            self.accounts.record(
                &id,
                slot,
                StoreUsage {
                    overdraft_bytes: slot.usage.overdraft_bytes - charged,
                    ..slot.usage
                },
            );
            self.reschedule(&id, false);
        }
    }

    /// Replaces the budgets of the services that serve snapshots: the server's, and that of one
    /// namespace.
    pub fn set_transient_budgets(
        &mut self,
        server: TransientBudget,
        namespace: Option<(u16, TransientBudget)>,
    ) {
        self.accounts.server_budget = server;
        self.accounts.namespace_budget = namespace;
        self.accounts.update_uncharged_bytes();
        let affected: Vec<_> = self
            .accounts
            .tracked
            .iter()
            .filter(|id| self.slots[*id].trim_limit.is_some())
            .cloned()
            .collect();
        affected.iter().for_each(|id| self.reschedule(id, false));
    }

    /// The database and usage of each store of those services.
    pub fn transient_usage(&self) -> impl Iterator<Item = (u16, TransientUsage)> {
        let slots = self
            .accounts
            .tracked
            .iter()
            .map(|id| (id.db, &self.slots[id]));
        slots
            .filter(|(_, slot)| slot.trim_limit.is_some())
            .map(|(db, slot)| (db, slot.usage.transient))
    }

    /// Their part of [`Stores::uncharged_bytes`].
    pub fn uncharged_transient_bytes(&self) -> usize {
        self.accounts
            .server_budget
            .uncharged_by_server(self.accounts.total.transient)
    }

    /// The part of [`Stores::bytes`] that does not count toward the server's limit.
    pub fn uncharged_bytes(&self) -> usize {
        self.accounts.uncharged_bytes
    }

    /// The part of [`Stores::bytes_of`] that counts toward the namespace's quota.
    pub fn charged_bytes_of(&self, db: u16) -> usize {
        let Some(usage) = self.accounts.by_db.get(&db) else {
            return 0;
        };
        let transient_bytes = self
            .accounts
            .budget_of(db)
            .map_or(0, |(budget, usage)| budget.uncharged_by_quota(usage));
        usage.live_bytes() - usage.overdraft_bytes - transient_bytes
    }

    /// The database, usage and number of deferred timers of each store that has uncharged memory or
    /// deferred timers.
    pub fn uncharged_usage(&self) -> impl Iterator<Item = (u16, StoreUsage, usize)> {
        self.accounts.tracked.iter().map(|id| {
            let slot = &self.slots[id];
            (
                id.db,
                slot.usage,
                slot.deferred_before.as_ref().map_or(0, |position| {
                    slot.store.table(Table::Schedule).rank(position)
                }),
            )
        })
    }

    /// Takes the stores whose history was compacted for lack of memory since the last call.
    pub fn take_trimmed(&mut self) -> BTreeSet<StoreId> {
        std::mem::take(&mut self.accounts.trimmed)
    }

    /// Runs the hook of a due deadline. If it would allocate and may not, the deadline stays as it
    /// is and nothing is logged. Returns whether the hook ran.
    pub(super) fn fire_or_defer(
        &mut self,
        id: &StoreId,
        at: u64,
        deadline: &[u8],
        now: u64,
    ) -> bool {
        let allocates = self.service(id).deadline_allocates;
        let allocates = self.transact(id, now, false, &Default::default(), |ctx| {
            allocates(ctx, deadline)
        }) == Ok(true);
        let slot = self.slots.get_mut(id).expect("the store has a deadline");
        let live_bytes = slot.usage.live_bytes();
        if allocates && self.accounts.allowance(id.db).timer_bytes == 0 {
            slot.deferred_before = Some([&at.to_be_bytes(), deadline, &[0]].concat());
            self.accounts.record(id, slot, slot.usage);
            return false;
        }
        self.fire(id, deadline, now);
        if let Some(slot) = self.slots.get_mut(id).filter(|_| allocates) {
            let growth = slot.usage.live_bytes().saturating_sub(live_bytes);
            self.accounts
                .spend(id.db, growth, |allowance| &mut allowance.timer_bytes);
            self.accounts.record(
                id,
                slot,
                StoreUsage {
                    overdraft_bytes: slot.usage.overdraft_bytes + growth,
                    ..slot.usage
                },
            );
        }
        true
    }
}
