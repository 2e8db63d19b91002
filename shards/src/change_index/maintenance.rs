//! Periodic work: measures backlogs, expels absent regions, expires counter shares, and frees what
//! is no longer needed.

use super::history::Verdict;
use super::partition::{Partition, Progress, TICK_BITS};
use super::{PARTITIONS, Peer, partitions, partitions_from};
use crate::key::{Db, PartitionId};
use crate::shard::Shard;
use std::collections::BTreeMap;

/// The rows that one call may change in a namespace.
const ROWS_MAX: usize = 2048;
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
    /// The epoch in which a partition has expelled it.
    pub expelled: Option<u64>,
    /// Whether it has acknowledged a write that a partition lacks.
    pub is_rolled_back: bool,
}

#[doc(hidden)]
impl Shard {
    /// Whether [`Shard::maintain_changes`] may have work.
    pub fn has_change_indexes(&self) -> bool {
        !self.change_index.namespaces.is_empty()
    }

    /// Expels a region that another partition has expelled, unless it has linked anew since.
    pub fn expel(
        &mut self,
        peer: Peer,
        is_served: &dyn Fn(PartitionId) -> bool,
        now: u64,
    ) -> Result<(), String> {
        self.check_link(peer)?;
        for id in partitions().filter(|id| is_served(*id)) {
            self.with_index(peer.db, id, now, |partition| {
                let progress = partition.progress(peer.link);
                if progress.epoch <= peer.epoch {
                    partition.set_progress(
                        peer.link,
                        Progress {
                            epoch: peer.epoch,
                            is_expelled: true,
                            ..progress
                        },
                    );
                    partition.note_event();
                }
            });
        }
        Ok(())
    }

    /// Returns the backlogs by namespace and consumer. One that is missing has none.
    pub fn maintain_changes(
        &mut self,
        is_served: &dyn Fn(PartitionId) -> bool,
        now: u64,
    ) -> BTreeMap<(Db, u64), Backlog> {
        let mut backlogs = BTreeMap::new();
        for db in self
            .change_index
            .namespaces
            .keys()
            .copied()
            .collect::<Vec<_>>()
        {
            let (namespace, mut budget) = (&self.change_index.namespaces[&db], ROWS_MAX);
            let (since_ms, is_empty) = (namespace.since_ms, namespace.definition.is_empty());
            let due = partitions_from(now as usize % PARTITIONS)
                .filter(|id| namespace.needs_maintenance[usize::from(id.0)] && is_served(*id));
            for id in due.collect::<Vec<_>>() {
                let has_work = self.with_index(db, id, now, |partition| {
                    partition.maintain(since_ms, &mut budget, &mut backlogs)
                });
                self.change_index
                    .namespaces
                    .entry(db)
                    .and_modify(|namespace| {
                        namespace.needs_maintenance[usize::from(id.0)] = has_work
                    });
            }
            if is_empty
                && !self
                    .stores()
                    .iter()
                    .any(|(id, _)| id.db == db.0 && super::is_index(id))
            {
                self.change_index.namespaces.remove(&db);
            }
        }
        backlogs
    }
}

impl Partition<'_> {
    /// Returns whether it needs another visit.
    fn maintain(
        &mut self,
        since_ms: u64,
        budget: &mut usize,
        backlogs: &mut BTreeMap<(Db, u64), Backlog>,
    ) -> bool {
        if self.definition.is_empty() {
            let is_due = self.rows.exists() && *budget > 0;
            if is_due {
                *budget = budget.saturating_sub(self.count_after(0) / 16);
                self.rows.destroy();
            }
            return self.rows.exists() && !is_due;
        }
        if self.state.version > 0 {
            self.store_definition();
        }
        let mut has_work = false;
        for consumer in self.definition.consumers() {
            let (progress, backlog) = (
                self.progress(consumer),
                backlogs.entry((self.db, consumer)).or_default(),
            );
            let is_rolled_back = self.state.history.verdict(consumer) == Verdict::RolledBack;
            has_work |=
                progress.is_expelled || is_rolled_back || !progress.acknowledged.is_copied();
            backlog.is_rolled_back |= is_rolled_back;
            backlog.expelled = backlog
                .expelled
                .max(progress.is_expelled.then_some(progress.epoch));
            backlog.copying += u64::from(!progress.acknowledged.is_copied());
            let Some(lag_ms) = self.lag_ms(consumer, &progress) else {
                continue;
            };
            backlog.changes += self.count_pending(progress.acknowledged.sequence) as u64;
            backlog.lag_ms = backlog.lag_ms.max(lag_ms);
            let limit_ms = self
                .definition
                .links
                .iter()
                .find(|link| link.id == consumer)
                .map(|link| link.expel_after_ms);
            if limit_ms.is_some_and(|limit_ms| {
                lag_ms > limit_ms && self.now.saturating_sub(since_ms) > limit_ms.min(GRACE_MS)
            }) {
                self.set_progress(
                    consumer,
                    Progress {
                        is_expelled: true,
                        ..progress
                    },
                );
                has_work = true;
            }
        }
        *budget -= self.expire_counters(*budget);
        *budget -= self.collect(*budget);
        *budget -= self.collect_saved(*budget);
        *budget -= self.purge_counters(*budget);
        has_work
            || *budget == 0
            || self.count_pending(0) > 0
            || self.next_counter_expiry().is_some()
    }

    fn count_pending(&self, acknowledged: u64) -> usize {
        self.count_saved_after(acknowledged) + self.count_after(acknowledged)
    }

    /// For how long a consumer has been behind. Rewriting a key moves its change, and must not
    /// reset this.
    fn lag_ms(&mut self, consumer: u64, progress: &Progress) -> Option<u64> {
        let (acknowledged, known) = (
            progress.acknowledged.sequence,
            self.state.waiting.remove(&consumer),
        );
        let saved = self.saved_after(acknowledged).map(|saved| saved.sequence);
        let changes = self
            .changes_after(acknowledged)
            .map(|(change, _)| change.sequence);
        let oldest = saved
            .chain(changes)
            .next()
            .filter(|_| !progress.is_expelled)?;
        // A consumer's ID is its creation time, and older changes may wait for another consumer.
        let since_ms = (oldest >> TICK_BITS)
            .max(consumer)
            .max(progress.epoch)
            .min(self.now);
        let waiting = known
            .filter(|(sequence, _)| *sequence == acknowledged)
            .unwrap_or((acknowledged, since_ms));
        self.state.waiting.insert(consumer, waiting);
        Some(self.now.saturating_sub(waiting.1))
    }
}
