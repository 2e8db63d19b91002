//! A background task for each store of a distributed database, which ends the two-phase commits
//! that no request has met.
//!
//! Once a second, `SQL.SWEEP` deletes the decisions that this process has seen all stores apply
//! durably, and returns two lists:
//!
//! - The transactions that are in doubt in this store. They are [resolved](super::resolution).
//! - The old decisions of which this store is the primary. Their coordinator has crashed, or could
//!   not reach a store. All their stores get the outcome again, so that the next sweep can delete
//!   them.

use super::places::parse_place;
use super::resolution::PendingCommit;
use super::{DISCONNECT_AFTER_INTERVALS, Database, Shared, leases};
use crate::resp::{Args, Reply};
use crate::store::TransactionId;
use crate::transaction::BATCH_KEYS_MAX;
use crate::{Place, lock};
use futures::future::join_all;
use sql_types::Result;
use std::sync::Weak;

/// Sweeps of an unused database stop well before its connections close, which they would reopen.
const SWEEP_FOR_INTERVALS: u64 = DISCONNECT_AFTER_INTERVALS / 2;

/// Runs until the database is dropped.
pub(super) async fn keep_sweeping(shared: Weak<Shared>, place: Place) {
    loop {
        tokio::time::sleep(leases::INTERVAL).await;
        let Some(database) = shared.upgrade().map(Database) else {
            return;
        };
        let is_in_use = lock(&database.0.state).idle_intervals < SWEEP_FOR_INTERVALS;
        if is_in_use && let Err(error) = database.sweep(place).await {
            tracing::debug!(%error, "cannot finish the two-phase commits of a store");
        }
    }
}

impl Database {
    async fn sweep(&self, place: Place) -> Result<()> {
        if place == Place::HOME {
            // Opening a store starts its lease and its sweep. A snapshot needs a lease even in the
            // stores that it has not read yet.
            for other in self.places().await? {
                self.store(other);
            }
        }

        // If a request fails, these decisions stay, and a later sweep lists them as abandoned.
        let finished = std::mem::take(&mut *lock(&self.store(place).finished_commits));
        let mut batches = finished.chunks(BATCH_KEYS_MAX);
        let mut reply = self
            .send_sweep(place, batches.next().unwrap_or_default())
            .await?;
        for batch in batches {
            reply = self.send_sweep(place, batch).await?;
        }

        // One unreachable store must not hold up the other transactions, so errors come last.
        let [in_doubt, abandoned] = reply.fields()?;
        let in_doubt = in_doubt.list()?.into_iter();
        let resolved = join_all(in_doubt.map(|item| self.resolve_listed(place, item))).await;
        let abandoned = abandoned.list()?.into_iter();
        let repeated = join_all(abandoned.map(|item| self.finish_listed(place, item))).await;
        self.confirm_unsynced_commits(place).await;
        resolved.into_iter().chain(repeated).collect()
    }

    async fn send_sweep(&self, place: Place, finished: &[TransactionId]) -> Result<Reply> {
        let mut args = Args::default();
        for id in finished {
            args = args.number(id.client).number(id.number);
        }
        self.call_for(self.id(0), place, "SQL.SWEEP", &args).await
    }

    async fn resolve_listed(&self, place: Place, item: Reply) -> Result<()> {
        let [client, number, primary, age_ms] = item.fields()?;
        let commit = PendingCommit {
            id: TransactionId::parse(client, number)?,
            primary: parse_place(primary)?,
            age_ms: age_ms.unsigned()?,
        };
        self.resolve_if_old(place, &commit).await
    }

    async fn finish_listed(&self, primary: Place, item: Reply) -> Result<()> {
        let [client, number, places] = item.fields()?;
        let id = TransactionId::parse(client, number)?;
        let places = places
            .list()?
            .into_iter()
            .map(parse_place)
            .collect::<Result<Vec<_>>>()?;
        // The list does not wait for a quorum, so the decision in it may not be durable yet.
        if let Some(outcome) = self.outcome(id, primary).await? {
            self.finish_durably(id, primary, &places, outcome).await;
        }
        Ok(())
    }
}
