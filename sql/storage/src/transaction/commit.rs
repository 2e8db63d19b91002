//! Ends a transaction, and chooses the protocol by which it commits.
//!
//! Until now its writes were only buffered in this process, and the stores know nothing but its
//! locks. A commit divides the writes among their stores, [sends ahead](staging) what does not fit
//! in one request, and then runs one of two protocols:
//!
//! | The writes, row locks and serializable reads are in | Protocol |
//! | --- | --- |
//! | One store | [`one_phase`]: one request validates and writes |
//! | Several stores | [`two_phase`]: prepare, take a timestamp, validate, decide, apply |
//!
//! Neither needs synchronized wall clocks. The request that commits also checks that the
//! transaction is still in its store's lock table. So a transaction that has lost its locks, to a
//! failover or an expired lease, is aborted.

mod one_phase;
mod serializable;
mod small;
mod staging;
mod two_phase;

pub(super) use self::serializable::Observations;
use self::serializable::{Role, Validated};
use super::Transaction;
use super::savepoints::locks_in_doubt;
use crate::link::Delivery;
use crate::resp::Args;
use crate::store::Position;
use crate::write_buffer::{CommitHook, Operation, WriteBuffer};
use crate::{KeyRange, Place};
use futures::future::try_join_all;
use sql_types::{Error, Result, sqlstate};
use std::collections::BTreeMap;
use std::mem::take;
use std::time::Duration;

/// Without a leader a rollback does not wait longer, because the lease releases its locks anyway.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a commit that waits in its hook looks for a cancellation.
const CANCEL_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Fails if the commit is cancelled.
type CancelCheck<'a> = &'a (dyn Fn() -> Result<()> + Sync);

/// The stores that must confirm the transaction's locks, each with the ranges in it that a
/// serializable transaction has read.
type Dependencies = BTreeMap<Place, Vec<KeyRange>>;

impl Transaction {
    /// Commits atomically. The transaction ends even on failure, unless
    /// [`Transaction::finish_statement`] fails.
    /// With SQLSTATE 08007 the outcome is unknown; any other error means that nothing was written.
    pub async fn commit(&self) -> Result<()> {
        self.commit_unless(&|| Ok(())).await
    }

    /// Like [`Transaction::commit`], but rolls back if `check` fails while a large transaction is
    /// still being sent.
    pub async fn commit_unless(&self, check: &(dyn Fn() -> Result<()> + Sync)) -> Result<()> {
        self.finish_statement().await?;
        let hook = self.open_state()?.writes.take_hook();
        if let Some(hook) = hook
            && let Err(error) = Box::pin(self.run_hook(hook, check)).await
        {
            self.rollback().await;
            return Err(error);
        }

        let result = if self.open_state()?.writes.is_empty() {
            self.commit_without_writes().await
        } else {
            let writes = take(&mut self.state().writes);
            Box::pin(self.commit_writes(writes, check)).await
        };

        // After a success, this only releases the locks in the stores that were not written.
        self.rollback().await;
        result
    }

    /// Ends the transaction and releases its locks.
    ///
    /// A store that has logged a prepared part keeps that and its locks until it learns the
    /// outcome. This is therefore safe after a commit whose outcome is unknown.
    pub async fn rollback(&self) {
        let unreleased = {
            let mut state = self.state();
            state.writes = WriteBuffer::default();
            self.0.database.end(state.number);
            if state.is_finished {
                return;
            }
            state.is_finished = true;
            state.unreleased()
        };
        if unreleased.is_empty() {
            return;
        }
        // If this fails, the next lease renewal omits the transaction, which releases it too.
        let database = &self.0.database;
        _ = Box::pin(tokio::time::timeout(
            RELEASE_TIMEOUT,
            database.release_all(unreleased),
        ))
        .await;
    }

    /// Like [`Transaction::change_catalog`]. The commit first runs `hook`, which may read, lock and
    /// write.
    pub fn change_catalog_with(&self, hook: CommitHook) {
        self.change_catalog();
        self.state()
            .writes
            .change_schema(Operation::BeforeCommit(hook));
    }

    async fn run_hook(&self, hook: CommitHook, check: CancelCheck<'_>) -> Result<()> {
        let mut running = hook(self);
        loop {
            match tokio::time::timeout(CANCEL_CHECK_INTERVAL, &mut running).await {
                Ok(result) => return result,
                Err(_elapsed) => check()?,
            }
        }
    }

    async fn commit_without_writes(&self) -> Result<()> {
        if self.is_serializable() {
            Box::pin(self.validate_read_only()).await?;
        }
        // Sequence values were returned before they were durable.
        if self.state().used_sequence {
            self.sync(Place::HOME, self.position_in(Place::HOME))
                .await?;
        }
        Ok(())
    }

    async fn commit_writes(&self, mut writes: WriteBuffer, check: CancelCheck<'_>) -> Result<()> {
        // Such a release may have arrived late, and freed locks that protect these writes.
        if self.state().unanswered_releases > 0 {
            return Err(locks_in_doubt());
        }
        writes.compose_moves();
        let database = &self.0.database;
        let reads = self.take_reads_of_writer(writes.changes_catalog());
        let role = self.role_of_writer(writes.changes_catalog()).await?;
        let frees_memory = writes.frees_memory();

        // A new catalog version goes to every store. The list cannot be outdated: the caller's
        // locks keep other catalog changes from committing, so none can bring another into use.
        let catalog_places = if writes.changes_catalog() {
            Box::pin(database.places()).await?
        } else {
            Vec::new()
        };
        // This comes after the listing, which may be the first to show a second store.
        if database.is_distributed() {
            let writes = writes.split(&catalog_places);
            return Box::pin(self.commit_distributed(writes, reads, role, frees_memory, check))
                .await;
        }

        // Only validation needs the snapshot, which may expire while the commit waits for a large
        // one.
        if reads.is_empty() {
            self.state().snapshot = 0;
        }
        let is_small = reads.is_empty() && !writes.is_large();
        let staged = self
            .stage(Place::HOME, writes, &reads, frees_memory, check)
            .await?;
        if is_small && self.try_small_commit(&staged).await? {
            return Ok(());
        }
        self.commit_in_one_phase(
            staged,
            Validated {
                role,
                reads: &reads,
            },
        )
        .await
    }

    /// Commits in a database of several stores, of which the transaction may have used only one.
    async fn commit_distributed(
        &self,
        writes: BTreeMap<Place, WriteBuffer>,
        reads: Vec<KeyRange>,
        role: Option<Role>,
        frees_memory: bool,
        check: CancelCheck<'_>,
    ) -> Result<()> {
        self.require_atomicity(&writes).await?;
        let database = &self.0.database;
        let mut dependencies = self.dependencies(&writes, &reads);

        // Sequences are in the home store's WAL. A commit that is logged there follows them, but
        // one that is logged elsewhere could survive a crash that hands out its values again.
        if self.state().used_sequence && !writes.contains_key(&Place::HOME) {
            database
                .make_home_durable(self.position_in(Place::HOME))
                .await?;
        }

        let staging = writes.into_iter().map(|(place, writes)| async move {
            self.register(place, writes.changes_catalog()).await?;
            // With timestamps, a large commit does not have to hold the tables that it has read.
            self.stage(place, writes, &[], frees_memory, check).await
        });
        let mut staged = try_join_all(staging).await?;

        if staged.len() > 1 {
            for part in &mut staged {
                part.count_in_ledger();
            }
        }

        if let [only] = &staged[..]
            && dependencies.keys().all(|place| *place == only.place)
        {
            let reads = dependencies.remove(&only.place).unwrap_or_default();
            return self
                .commit_in_one_phase(
                    staged.remove(0),
                    Validated {
                        role,
                        reads: &reads,
                    },
                )
                .await;
        }
        Box::pin(self.commit_in_two_phases(&staged, &dependencies, role)).await
    }

    fn dependencies(
        &self,
        writes: &BTreeMap<Place, WriteBuffer>,
        reads: &[KeyRange],
    ) -> Dependencies {
        let mut dependencies = if reads.is_empty() {
            Dependencies::new()
        } else {
            // The transaction cannot have read a store that this process has never used.
            reads_by_store(reads, &self.0.database.known_places())
        };
        for place in self.state().places(|branch| branch.has_locks) {
            // A written store confirms its locks when it prepares or commits.
            if !writes.contains_key(&place) {
                dependencies.entry(place).or_default();
            }
        }
        dependencies
    }

    /// Two-phase commit needs a WAL, because it relies on each store remembering what it has
    /// acknowledged.
    async fn require_atomicity(&self, writes: &BTreeMap<Place, WriteBuffer>) -> Result<()> {
        let changed_stores = writes.values().filter(|own| own.changes_data()).count();
        let needs_wal = changed_stores > 1 && !self.state().allows_non_atomic_commit;
        if !needs_wal || !self.0.database.has_only_snapshots().await? {
            return Ok(());
        }
        let message = format!(
            "a transaction that changes {changed_stores} stores cannot commit atomically at \
             durability none"
        );
        let detail = "Snapshots save each store at another moment, so a crash could keep only part \
            of the transaction.";
        let hint = "Choose another durability level, or go ahead with SET \
            corewheel.allow_non_atomic_commits = on.";
        let error = Error::new(sqlstate::OBJECT_NOT_IN_PREREQUISITE_STATE, message);
        Err(error.with_detail(detail).with_hint(hint))
    }

    /// Waits until a store has applied this transaction, and has made its log durable.
    async fn sync(&self, place: Place, position: Position) -> Result<()> {
        // The request reads nothing, so an expired snapshot must not fail it.
        let position = Position {
            snapshot: 0,
            ..position
        };
        let database = &self.0.database;
        let args = Args::default();
        Box::pin(database.call(place, "SQL.SYNC", position, &args, Delivery::Exclusive)).await?;
        Ok(())
    }
}

/// Gives each range to all `places` that it may touch. Merging the ranges of a large read set can
/// make one span several stores.
fn reads_by_store(reads: &[KeyRange], places: &[Place]) -> Dependencies {
    let mut by_store = Dependencies::new();
    for range in reads {
        let spanned = Place::of(&range.start)..=Place::of(range.last_table());
        for place in places.iter().filter(|place| spanned.contains(*place)) {
            by_store.entry(*place).or_default().push(range.clone());
        }
    }
    by_store
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table_in(place: Place) -> KeyRange {
        KeyRange::prefix(&place.storage(100).to_be_bytes())
    }

    #[test]
    fn a_read_is_validated_in_every_store_that_it_spans() {
        let places = [Place::HOME, Place(1), Place(2), Place(3)];
        let merged = KeyRange {
            start: table_in(Place(1)).start,
            end: table_in(Place(2)).end,
        };
        let by_store = reads_by_store(&[table_in(Place::HOME), merged], &places);
        let counts = Vec::from_iter(by_store.iter().map(|(place, reads)| (*place, reads.len())));
        assert_eq!(counts, [(Place::HOME, 1), (Place(1), 1), (Place(2), 1)]);
    }
}
