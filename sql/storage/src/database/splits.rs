//! Finds committed transactions of which one store has lost its part, as after its group was
//! restored from an older backup.
//!
//! It compares the counts in `services/sql/src/ledger.rs`. A store can only go back in time with a
//! new epoch, so a check is due when a reply shows one. Commits in progress can hide a difference,
//! so checks repeat until one finds all counts equal and at rest.

use super::Database;
use super::places::parse_place;
use crate::resp::{Args, Reply};
use crate::{Place, lock};
use futures::future::try_join_all;
use sql_types::Result;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// How long a caller waits for a check. A group without a leader must not hold up statements that
/// do not need it.
const CHECK_WAIT: Duration = Duration::from_secs(1);
const RECHECK_DELAY: Duration = Duration::from_secs(5);

/// Transactions that committed in two stores, and that only one still has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Split {
    /// The store that has lost them.
    pub lost_in: Place,
    /// The store that has its part.
    pub retained_in: Place,
    /// How many there are, at least.
    pub transactions: u64,
    /// Whether the store that has lost them was their primary.
    is_lost_in_primary: bool,
}

/// What a process knows about the splits of a database.
#[derive(Default)]
pub(super) struct SplitMonitor {
    /// Set by each store's replies.
    pub(super) has_new_epoch: Arc<AtomicBool>,
    is_recheck_due: AtomicBool,
    is_recheck_scheduled: AtomicBool,
    /// Held during a check or a write-off.
    checking: tokio::sync::Mutex<()>,
    found: Mutex<Option<Arc<[Split]>>>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Counts {
    /// The commits with the other store that this one has decided as their primary.
    decided: u64,
    /// Those that it has applied, with the other as their primary.
    applied: u64,
    /// Those that it has only prepared.
    in_doubt: u64,
}

/// By the store that keeps the counts, and the other store.
#[derive(PartialEq, Eq)]
struct Ledgers(BTreeMap<(Place, Place), Counts>);

impl Database {
    /// The splits that this process has found. The result is the same allocation until they change.
    pub async fn known_splits(&self) -> Option<Arc<[Split]>> {
        if !self.is_distributed() {
            return None;
        }
        let monitor = &self.0.splits;
        let has_new_epoch = take_flag(&monitor.has_new_epoch);
        if has_new_epoch || take_flag(&monitor.is_recheck_due) {
            let check = tokio::spawn(self.clone().check_splits());
            // Only a new epoch can bring a new loss, of which this statement should warn.
            if has_new_epoch {
                _ = Box::pin(tokio::time::timeout(CHECK_WAIT, check)).await;
            }
        }
        lock(&monitor.found).clone()
    }

    /// Writes off the lost transactions, so that they are no longer reported. Returns the splits
    /// that it found.
    pub async fn accept_splits(&self) -> Result<Vec<Split>> {
        let _checking = self.0.splits.checking.lock().await;
        let (splits, _) = self.find_splits().await?;
        for split in &splits {
            // Raising the count of the store that has lost them makes both sides agree again.
            let mut missing = Counts::default();
            if split.is_lost_in_primary {
                missing.decided = split.transactions;
            } else {
                missing.applied = split.transactions;
            }
            // A request that is repeated after a lost reply adds too much, which the next check
            // reports.
            let args = Args::of(&["LEDGER"])
                .number(split.retained_in.0)
                .number(missing.decided)
                .number(missing.applied);
            self.call_for(self.id(0), split.lost_in, "SQL.SWEEP", &args)
                .await?;
        }
        *lock(&self.0.splits.found) = None;
        self.0.splits.is_recheck_due.store(true, Ordering::Relaxed);
        Ok(splits)
    }

    async fn check_splits(self) {
        let monitor = &self.0.splits;
        // A check in progress may have read a store before its epoch changed, so it does not
        // replace this one.
        if let Ok(_checking) = tokio::time::timeout(CHECK_WAIT, monitor.checking.lock()).await {
            match self.find_splits().await {
                Ok((splits, is_settled)) => {
                    self.publish(splits, is_settled);
                    if is_settled {
                        return;
                    }
                }
                Err(error) => tracing::debug!(%error, "cannot check for split transactions"),
            }
        }
        if !monitor.is_recheck_scheduled.swap(true, Ordering::Relaxed) {
            tokio::time::sleep(RECHECK_DELAY).await;
            monitor.is_recheck_scheduled.store(false, Ordering::Relaxed);
            monitor.is_recheck_due.store(true, Ordering::Relaxed);
        }
    }

    /// Commits in progress can hide some or all of a loss. So a report is replaced only if further
    /// stores are affected, and withdrawn only by a check at rest.
    fn publish(&self, splits: Vec<Split>, is_settled: bool) {
        let mut found = lock(&self.0.splits.found);
        let pairs = |splits: &[Split]| {
            BTreeSet::from_iter(
                splits
                    .iter()
                    .map(|split| (split.lost_in, split.retained_in)),
            )
        };
        let known = found.as_deref().map(pairs).unwrap_or_default();
        if is_settled {
            *found = None;
        } else if !pairs(&splits).is_subset(&known) {
            tracing::error!(
                database = self.0.home.name,
                ?splits,
                "some stores have lost their part of committed SQL transactions"
            );
            *found = Some(splits.into());
        }
    }

    /// Also returns whether all counts were equal and no commit was in progress.
    pub(crate) async fn find_splits(&self) -> Result<(Vec<Split>, bool)> {
        let mut places = self.places().await?;
        places.push(Place::HOME);
        let earlier = self.read_ledgers(&places).await?;
        let later = self.read_ledgers(&places).await?;
        let splits = earlier.missing_from(&later);
        let is_at_rest = earlier == later && later.0.values().all(|counts| counts.in_doubt == 0);
        let is_settled = splits.is_empty() && is_at_rest;
        Ok((splits, is_settled))
    }

    async fn read_ledgers(&self, places: &[Place]) -> Result<Ledgers> {
        let args = Args::of(&["LEDGER"]);
        let replies = try_join_all(
            places
                .iter()
                .map(|place| self.call_for(self.id(0), *place, "SQL.SWEEP", &args)),
        )
        .await?;
        let mut all = BTreeMap::new();
        for (place, reply) in places.iter().zip(replies) {
            for entry in Reply::list(reply)? {
                let [other, decided, applied, in_doubt] = entry.fields()?;
                let other = parse_place(other)?;
                let counts = Counts {
                    decided: decided.unsigned()?,
                    applied: applied.unsigned()?,
                    in_doubt: in_doubt.unsigned()?,
                };
                // A store that was added after the list was read has not been asked for its side.
                if places.contains(&other) {
                    all.insert((*place, other), counts);
                }
            }
        }
        Ok(Ledgers(all))
    }
}

impl Ledgers {
    /// A store logs its part before the primary decides, and applies it afterwards. So whatever one
    /// of them had counted in this reading, the other must know in a later one, however many
    /// commits ran in between.
    fn missing_from(&self, later: &Ledgers) -> Vec<Split> {
        let mut splits = Vec::new();
        for (&(retained_in, lost_in), retained) in
            self.0.iter().filter(|((own, other), _)| own != other)
        {
            let other = later
                .0
                .get(&(lost_in, retained_in))
                .copied()
                .unwrap_or_default();
            let lost_parts = retained
                .decided
                .saturating_sub(other.applied.saturating_add(other.in_doubt));
            let lost_decisions = retained.applied.saturating_sub(other.decided);
            splits.push(Split {
                lost_in,
                retained_in,
                transactions: lost_parts,
                is_lost_in_primary: false,
            });
            splits.push(Split {
                lost_in,
                retained_in,
                transactions: lost_decisions,
                is_lost_in_primary: true,
            });
        }
        splits.retain(|split| split.transactions > 0);
        splits
    }
}

/// Clears a flag, and returns whether it was set. The load keeps sessions from contending for a
/// flag that is clear.
fn take_flag(flag: &AtomicBool) -> bool {
    flag.load(Ordering::Relaxed) && flag.swap(false, Ordering::Relaxed)
}
