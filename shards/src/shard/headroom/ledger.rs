//! The usage of each limit by each shard, from which large writes are admitted.
//!
//! An admitted write holds a *claim* until it has run, so that two shards cannot spend the same
//! memory. If it takes a database over its quota, the excess becomes the *debt* of the shards that
//! hold the database's evictable keys.

use super::usage::Usage;
use super::{SMALL_WRITE_BYTES_MAX, Scope};
use crate::key::Db;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// A write that evicts nothing may exceed a limit by this fraction, as scripts may.
const OVERSHOOT_DIVISOR: usize = 16;
/// An excess is assigned in at most this many parts.
const DEBT_PARTS: usize = 64;

/// The accounts of all shards of a server.
pub struct HeadroomLedger {
    balances: Mutex<Balances>,
    /// Summaries of `balances`, which are written under its lock and polled without it.
    signals: Box<[Signals]>,
    debt_bytes: AtomicUsize,
    has_new_debt: AtomicBool,
}

type Balances = BTreeMap<Scope, Balance>;

#[derive(Default)]
struct Signals {
    has_claim: AtomicBool,
    has_debt: AtomicBool,
}

struct Balance {
    limit_bytes: usize,
    accounts: Vec<Account>,
}

#[derive(Clone, Default)]
struct Account {
    usage: Usage,
    /// The usage once the last admitted write has run, or zero.
    claimed_bytes: usize,
    debt_bytes: usize,
}

/// What a write needs of one scope.
pub(super) struct Claim {
    pub(super) scope: Scope,
    pub(super) bytes: usize,
    /// Evictable memory that the write builds on.
    pub(super) unevictable_bytes: usize,
    pub(super) is_small: bool,
}

impl HeadroomLedger {
    /// A ledger without limits.
    pub fn new(shard_count: usize) -> HeadroomLedger {
        HeadroomLedger {
            balances: Mutex::default(),
            signals: (0..shard_count).map(|_| Signals::default()).collect(),
            debt_bytes: AtomicUsize::new(0),
            has_new_debt: AtomicBool::new(false),
        }
    }

    /// The shards with debt, if any was assigned since the last call. The caller must wake their
    /// owners.
    pub fn take_new_debtors(&self) -> Vec<usize> {
        // The load keeps the cache line shared.
        if !self.has_new_debt.load(Acquire) || !self.has_new_debt.swap(false, Acquire) {
            return Vec::new();
        }
        (0..self.shard_count())
            .filter(|index| self.has_debt(*index))
            .collect()
    }

    pub(super) fn shard_count(&self) -> usize {
        self.signals.len()
    }

    pub(super) fn set_limits(&self, bytes_max: &BTreeMap<Scope, usize>) {
        let mut balances = self.lock();
        balances.retain(|scope, _| bytes_max.contains_key(scope));
        for (&scope, &limit_bytes) in bytes_max {
            let empty = || Balance {
                limit_bytes,
                accounts: vec![Account::default(); self.shard_count()],
            };
            balances.entry(scope).or_insert_with(empty).limit_bytes = limit_bytes;
        }
        if self.debt_bytes() > 0 {
            self.signal_debts(&balances);
        }
    }

    /// Returns the scope's headroom.
    pub(super) fn publish(&self, index: usize, scope: Scope, usage: Usage) -> usize {
        let mut balances = self.lock();
        // Another shard may have newer settings.
        let Some(balance) = balances.get_mut(&scope) else {
            return usize::MAX;
        };
        balance.accounts[index].usage = usage;
        balance
            .limit_bytes
            .saturating_sub(balance.protected_bytes())
    }

    /// Grants all claims of a write, or returns a scope in which it does not fit.
    pub(super) fn claim(&self, index: usize, claims: &[Claim]) -> Result<(), Scope> {
        let mut balances = self.lock();
        for claim in claims {
            let Some(balance) = balances.get_mut(&claim.scope) else {
                continue;
            };
            // The shard's previous write has run, or is the same one.
            balance.accounts[index].claimed_bytes = 0;
            if !balance.admits(claim) {
                return Err(claim.scope);
            }
        }
        for claim in claims {
            let Some(balance) = balances.get_mut(&claim.scope) else {
                continue;
            };
            let account = &mut balance.accounts[index];
            account.claimed_bytes = account.usage.bytes + claim.bytes;
            self.signals[index].has_claim.store(true, Release);
            // The excess of the server has a ledger of its own.
            if claim.scope.is_some() && balance.assign_debt(claim) {
                self.signal_debts(&balances);
                self.has_new_debt.store(true, Release);
            }
        }
        Ok(())
    }

    pub(super) fn has_claim(&self, index: usize) -> bool {
        self.signals[index].has_claim.load(Acquire)
    }

    pub(super) fn claimed_scopes(&self, index: usize) -> Vec<Scope> {
        self.lock()
            .iter()
            .filter(|(_, balance)| balance.accounts[index].claimed_bytes > 0)
            .map(|(scope, _)| *scope)
            .collect()
    }

    pub(super) fn release_claims(&self, index: usize) {
        let mut balances = self.lock();
        balances
            .values_mut()
            .for_each(|balance| balance.accounts[index].claimed_bytes = 0);
        self.signals[index].has_claim.store(false, Release);
    }

    /// The debt of all shards.
    pub(super) fn debt_bytes(&self) -> usize {
        self.debt_bytes.load(Acquire)
    }

    pub(super) fn has_debt(&self, index: usize) -> bool {
        self.signals[index].has_debt.load(Acquire)
    }

    pub(super) fn indebted_dbs(&self, index: usize) -> Vec<Db> {
        self.lock()
            .iter()
            .filter(|(_, balance)| balance.accounts[index].debt_bytes > 0)
            .filter_map(|(scope, _)| *scope)
            .collect()
    }

    /// Returns a shard's debt, after lowering it to the current excess: the write may have failed,
    /// or keys may have been deleted. [`HeadroomLedger::repay`] must follow.
    pub(super) fn review_debt(&self, index: usize, db: Db) -> usize {
        let mut balances = self.lock();
        let Some(balance) = balances.get_mut(&Some(db)) else {
            return 0;
        };
        let debt_bytes = balance.accounts[index]
            .debt_bytes
            .min(balance.excess_bytes());
        balance.accounts[index].debt_bytes = debt_bytes;
        debt_bytes
    }

    pub(super) fn repay(&self, index: usize, db: Db, bytes: usize) {
        let mut balances = self.lock();
        if let Some(balance) = balances.get_mut(&Some(db)) {
            let account = &mut balance.accounts[index];
            account.debt_bytes = account.debt_bytes.saturating_sub(bytes);
        }
        self.signal_debts(&balances);
    }

    fn signal_debts(&self, balances: &Balances) {
        let mut total_bytes = 0;
        for (index, signals) in self.signals.iter().enumerate() {
            let bytes: usize = balances
                .values()
                .map(|balance| balance.accounts[index].debt_bytes)
                .sum();
            signals.has_debt.store(bytes > 0, Release);
            total_bytes += bytes;
        }
        self.debt_bytes.store(total_bytes, Release);
    }

    fn lock(&self) -> MutexGuard<'_, Balances> {
        self.balances.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Balance {
    fn admits(&self, claim: &Claim) -> bool {
        let has_victims = self
            .accounts
            .iter()
            .any(|account| account.usage.evictable_bytes > 0);
        let overshoot_bytes = if claim.is_small {
            (self.limit_bytes / OVERSHOOT_DIVISOR).max(SMALL_WRITE_BYTES_MAX)
        } else if has_victims {
            // Any overshoot would evict all of them.
            0
        } else {
            self.limit_bytes / OVERSHOOT_DIVISOR
        };
        self.protected_bytes() + claim.unevictable_bytes + claim.bytes
            <= self.limit_bytes.saturating_add(overshoot_bytes)
    }

    /// Assigns the excess that a claim causes to the shards with the most evictable memory. Returns
    /// whether it assigned any.
    fn assign_debt(&mut self, claim: &Claim) -> bool {
        let assigned_bytes: usize = self.accounts.iter().map(|account| account.debt_bytes).sum();
        let excess_bytes = self.excess_bytes().saturating_sub(assigned_bytes);
        // The shard's next write evicts for a small excess, without waking other cores.
        if claim.is_small && excess_bytes <= SMALL_WRITE_BYTES_MAX {
            return false;
        }
        let total_bytes = excess_bytes.min(claim.bytes);
        let mut left_bytes = total_bytes;
        while left_bytes > 0
            && let Some(debtor) = self
                .accounts
                .iter_mut()
                .max_by_key(|account| account.payable_bytes())
            && debtor.payable_bytes() > 0
        {
            // A part of less than a key would still cost a whole key.
            let part_bytes = total_bytes.div_ceil(DEBT_PARTS).max(debtor.usage.key_bytes);
            let part_bytes = part_bytes.min(left_bytes).min(debtor.payable_bytes());
            debtor.debt_bytes += part_bytes;
            left_bytes -= part_bytes;
        }
        left_bytes < total_bytes
    }

    fn protected_bytes(&self) -> usize {
        self.accounts.iter().map(Account::protected_bytes).sum()
    }

    fn excess_bytes(&self) -> usize {
        self.accounts
            .iter()
            .map(Account::expected_bytes)
            .sum::<usize>()
            .saturating_sub(self.limit_bytes)
    }
}

impl Account {
    fn expected_bytes(&self) -> usize {
        self.usage.bytes.max(self.claimed_bytes)
    }

    fn protected_bytes(&self) -> usize {
        let bytes = if self.usage.evicts_new_keys {
            self.usage.bytes
        } else {
            self.expected_bytes()
        };
        bytes - self.usage.evictable_bytes
    }

    fn payable_bytes(&self) -> usize {
        self.usage.evictable_bytes.saturating_sub(self.debt_bytes)
    }
}
