//! Periodic work: measures backlogs, expels absent regions, expires counter shares, and frees what
//! is no longer needed.

use super::history::Verdict;
use super::rows::Progress;
use super::version::unix_ms_of;
use super::{ChangeIndex, Keys, Partition, is_index, partitions_from};
use crate::key::{Db, PartitionId};
use std::collections::BTreeMap;
use store::Stores;

/// The rows that one pass may change in a namespace.
pub(crate) const MAINTAINED_ROWS_MAX: usize = 2048;
/// Dropping this many rows with their store costs as much as changing one.
const DROPPED_PER_ROW: usize = 16;
/// A new leader gives a region this long to acknowledge, since the leader may be the one that was
/// absent.
const GRACE_MS: u64 = 600_000;

/// What a link or sink has yet to acknowledge.
#[derive(Clone, Copy, Debug, Default)]
pub struct Backlog {
    pub changes: u64,
    /// The age of the oldest one.
    pub lag_ms: u64,
    /// Partitions whose initial copy is unfinished.
    pub copying: u64,
    /// Values that a link lacks because they are too large.
    pub oversized: u64,
    /// The epoch in which a partition has expelled it.
    pub expelled: Option<u64>,
    /// Whether it has acknowledged a write that a partition lacks.
    pub is_rolled_back: bool,
}

/// Since when a consumer has been behind without acknowledging anything.
#[derive(Clone, Copy)]
pub(super) struct Waiting {
    acknowledged: u64,
    since_ms: u64,
}

impl ChangeIndex {
    /// The namespaces that have a definition or stores.
    pub(crate) fn maintained_dbs(&self) -> Vec<Db> {
        self.namespaces.keys().copied().collect()
    }

    pub(crate) fn partitions_to_maintain(
        &self,
        db: Db,
        is_served: &dyn Fn(PartitionId) -> bool,
        now: u64,
    ) -> Vec<PartitionId> {
        let summaries = &self.namespaces[&db].partitions;
        partitions_from(now as usize)
            .filter(|id| summaries[usize::from(id.0)].needs_maintenance && is_served(*id))
            .collect()
    }

    /// Forgets a namespace with an empty definition once its last store is gone.
    pub(crate) fn forget_if_unused(&mut self, db: Db, stores: &Stores) {
        let has_store = || stores.iter().any(|(id, _)| id.db == db.0 && is_index(id));
        if self.namespaces[&db].definition.is_empty() && !has_store() {
            self.namespaces.remove(&db);
        }
    }
}

impl Partition<'_> {
    /// Changes about `budget` rows at most, and adds to the backlogs by namespace and consumer.
    pub(crate) fn maintain(
        &mut self,
        keys: &mut impl Keys,
        budget: &mut usize,
        backlogs: &mut BTreeMap<(Db, u64), Backlog>,
    ) {
        if self.definition.is_empty() {
            self.events.needs_maintenance = Some(!self.try_drop(budget));
            return;
        }
        // Maintenance alone creates no index.
        if self.has_stored_definition() {
            self.store_definition();
        }
        self.continue_audit(keys);
        // Backlogs are measured anew in every pass, so a partition stays due while it adds to one.
        let oversized = self.review_oversized(keys);
        let mut has_status = oversized > 0;
        for consumer in self.definition.consumers() {
            let backlog = backlogs.entry((self.scope.db, consumer)).or_default();
            has_status |= self.review_consumer(consumer, backlog);
            if self.definition.link_with_id(consumer).is_some() {
                backlog.oversized += oversized;
            }
        }
        *budget -= self.expire_counters(keys, *budget);
        *budget -= self.collect(*budget);
        *budget -= self.collect_saved(*budget);
        self.collect_erasures();
        *budget -= self.purge_counters(*budget);
        let has_work = has_status
            || !self.state.audit.is_finished()
            || *budget == 0
            || self.count_pending(0) > 0
            || self.next_counter_expiry().is_some();
        self.events.needs_maintenance = Some(has_work);
    }

    /// Drops the whole index if the budget allows. Returns whether it is gone.
    fn try_drop(&mut self, budget: &mut usize) -> bool {
        if !self.rows.exists() {
            return true;
        }
        if *budget == 0 {
            return false;
        }
        *budget = budget.saturating_sub(self.count_after(0) / DROPPED_PER_ROW);
        self.rows.destroy();
        true
    }

    /// Adds to a consumer's backlog, and expels a region that is too far behind. Returns whether
    /// the consumer is expelled, has revealed a rollback or is still copying.
    fn review_consumer(&mut self, consumer: u64, backlog: &mut Backlog) -> bool {
        let progress = self.progress(consumer);
        let is_rolled_back = self.state.history.verdict(consumer) == Verdict::RolledBack;
        let is_copying = !progress.acknowledged.copy.is_done();
        backlog.is_rolled_back |= is_rolled_back;
        backlog.copying += u64::from(is_copying);
        if progress.is_expelled {
            backlog.expelled = backlog.expelled.max(Some(progress.epoch));
        }

        if let Some(lag_ms) = self.lag_ms(consumer, &progress) {
            backlog.changes += self.count_pending(progress.acknowledged.sequence) as u64;
            backlog.lag_ms = backlog.lag_ms.max(lag_ms);
            if self.must_expel(consumer, lag_ms) {
                self.set_progress(
                    consumer,
                    Progress {
                        is_expelled: true,
                        ..progress
                    },
                );
                return true;
            }
        }
        progress.is_expelled || is_rolled_back || is_copying
    }

    fn must_expel(&self, consumer: u64, lag_ms: u64) -> bool {
        // A sink is never expelled.
        let Some(link) = self.definition.link_with_id(consumer) else {
            return false;
        };
        let leading_ms = self.now.saturating_sub(self.scope.leading_since_ms);
        lag_ms > link.expel_after_ms && leading_ms > link.expel_after_ms.min(GRACE_MS)
    }

    fn count_pending(&self, acknowledged: u64) -> usize {
        self.count_saved_after(acknowledged) + self.count_after(acknowledged)
    }

    /// For how long a consumer has been behind, or `None` if it is not, or is expelled.
    fn lag_ms(&mut self, consumer: u64, progress: &Progress) -> Option<u64> {
        let acknowledged = progress.acknowledged.sequence;
        let known = self.state.waiting.remove(&consumer);
        if progress.is_expelled {
            return None;
        }
        let saved = self.saved_after(acknowledged).map(|saved| saved.sequence);
        let changes = self
            .changes_after(acknowledged)
            .map(|(change, _)| change.sequence);
        let oldest = saved.chain(changes).next()?;
        let waiting = match known {
            // Rewriting a key moves its change, and must not reset the lag.
            Some(known) if known.acknowledged == acknowledged => known,
            _ => {
                // Both IDs are creation times, and older changes may wait for another consumer.
                let created_ms = consumer.max(progress.epoch);
                let since_ms = unix_ms_of(oldest).max(created_ms).min(self.now);
                Waiting {
                    acknowledged,
                    since_ms,
                }
            }
        };
        self.state.waiting.insert(consumer, waiting);
        Some(self.now.saturating_sub(waiting.since_ms))
    }
}
