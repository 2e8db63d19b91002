//! Ends two-phase commits whose coordinator has not.
//!
//! A store that has logged a prepared transaction is *in doubt* until it learns the outcome, which
//! only the primary knows. Stores do not call each other, so a SQL process *resolves* the
//! transaction: it asks the primary with `SQL.RESOLVE`, and passes the answer on with `SQL.FINISH`.
//!
//! Any process may do that for any transaction, any number of times. One does when the transaction
//! blocks its request, or when its [sweep](super::sweep) finds it. What it does depends on the
//! time since the prepare:
//!
//! | Age | Action |
//! | --- | --- |
//! | Below [`COORDINATOR_GRACE_MS`] | None. The coordinator is probably still at work |
//! | Below [`DECISION_TIMEOUT_MS`] | Pass on the outcome, if the primary has one |
//! | Older | Make the primary abort the transaction if it is undecided, and pass on the outcome |
//!
//! These times affect only how long readers wait. Aborting too early is safe, because the primary
//! then refuses the coordinator's decision. `transaction/commit/two_phase.rs` has examples.

use super::Database;
use crate::link::{Delivery, PENDING};
use crate::resp::{Args, Reply, malformed};
use crate::store::{BLOCK_MS, Position, Request, Response, TransactionId, UnsyncedCommit};
use crate::{Place, lock};
use futures::future::join_all;
use sql_types::{Error, Result};
use std::collections::BTreeSet;

const ANY_EPOCH: u64 = 0;
/// One blocked request's wait.
const COORDINATOR_GRACE_MS: u64 = BLOCK_MS;
const DECISION_TIMEOUT_MS: u64 = 5000;

/// How a two-phase commit has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Committed { timestamp: u64 },
    Aborted,
}

/// A commit that a store has not applied yet.
pub(super) struct PendingCommit {
    pub(super) id: TransactionId,
    pub(super) primary: Place,
    /// Zero if the store knows the outcome, and only needs time to apply it.
    pub(super) age_ms: u64,
}

/// The error with which a store refuses a request that overlaps a pending commit.
pub(super) struct Blocked {
    /// The snapshot of that request.
    pub(super) snapshot: u64,
    pub(super) by: PendingCommit,
}

impl Database {
    /// Returns when a store has ended the commit, or after [`BLOCK_MS`]. The caller then repeats
    /// its request, and comes back with a higher age if that is still blocked.
    pub(super) async fn wait_for(&self, place: Place, commit: &PendingCommit) -> Result<()> {
        self.resolve_if_old(place, commit).await?;
        match self
            .call_for(commit.id, place, "SQL.SYNC", &Args::default())
            .await
        {
            Err(error) if error.code != PENDING => Err(error),
            _ => Ok(()),
        }
    }

    /// Gives one store the outcome. The primary's decision stays, because other stores may still be
    /// in doubt.
    pub(super) async fn resolve_if_old(&self, place: Place, commit: &PendingCommit) -> Result<()> {
        if commit.age_ms < COORDINATOR_GRACE_MS {
            return Ok(());
        }
        let outcome = if commit.age_ms < DECISION_TIMEOUT_MS {
            self.outcome(commit.id, commit.primary).await?
        } else {
            self.outcome_or_abort(commit.id, commit.primary).await?
        };
        if let Some(outcome) = outcome {
            self.call_for(commit.id, place, "SQL.FINISH", &outcome.to_args())
                .await?;
        }
        Ok(())
    }

    /// `None` if the transaction is undecided and still has its locks at the primary.
    pub(super) async fn outcome(
        &self,
        id: TransactionId,
        primary: Place,
    ) -> Result<Option<Outcome>> {
        self.ask_primary(id, primary, false).await
    }

    /// Like [`Database::outcome`], but the primary aborts an undecided transaction first.
    pub(crate) async fn outcome_or_abort(
        &self,
        id: TransactionId,
        primary: Place,
    ) -> Result<Option<Outcome>> {
        self.ask_primary(id, primary, true).await
    }

    /// The primary answers only when a quorum has its log, so no leader change can revert the
    /// outcome.
    async fn ask_primary(
        &self,
        id: TransactionId,
        primary: Place,
        aborts_undecided: bool,
    ) -> Result<Option<Outcome>> {
        let args = Args::default().flag(aborts_undecided);
        let reply = self.call_for(id, primary, "SQL.RESOLVE", &args).await?;
        reply.optional(Outcome::parse)
    }

    /// Gives all written stores the outcome of this process's own transaction. Applying a commit
    /// needs no sync of its own, because a store that loses it is only in doubt again.
    pub(crate) async fn finish(
        &self,
        id: TransactionId,
        primary: Place,
        places: &[Place],
        outcome: Outcome,
    ) {
        if outcome == Outcome::Aborted {
            return self.finish_durably(id, primary, places, outcome).await;
        }
        let args = outcome.to_args().arg("NOSYNC");
        let requests = places.iter().map(|&place| {
            let response = self.send_for(id, place, ANY_EPOCH, "SQL.FINISH", &args);
            async move { Some((place, response.await.ok()??.position.epoch)) }
        });
        // After a failure, a sweep tries again.
        if let Some(stores) = join_all(requests).await.into_iter().collect() {
            lock(&self.store(primary).unsynced_commits).push(UnsyncedCommit { id, stores });
        }
    }

    /// Lets the next sweep delete the decisions whose stores still have what they applied, and have
    /// now made it durable. A sweep finishes the others again once they are old.
    pub(super) async fn confirm_unsynced_commits(&self, primary: Place) {
        let store = self.store(primary);
        let commits = std::mem::take(&mut *lock(&store.unsynced_commits));
        let stores = BTreeSet::from_iter(commits.iter().flat_map(|commit| &commit.stores));
        // No transaction has this number, so the request only syncs.
        let nobody = self.id(0);
        let args = Outcome::Aborted.to_args();
        let requests = stores.into_iter().map(|&(place, epoch)| {
            let response = self.send_for(nobody, place, epoch, "SQL.FINISH", &args);
            async move { response.await.is_ok().then_some((place, epoch)) }
        });
        let synced = BTreeSet::from_iter(join_all(requests).await.into_iter().flatten());
        let is_durable =
            |commit: &&UnsyncedCommit| commit.stores.iter().all(|own| synced.contains(own));
        lock(&store.finished_commits)
            .extend(commits.iter().filter(is_durable).map(|commit| commit.id));
    }

    /// Gives all written stores the outcome of any transaction.
    pub(super) async fn finish_durably(
        &self,
        id: TransactionId,
        primary: Place,
        places: &[Place],
        outcome: Outcome,
    ) {
        let args = outcome.to_args();
        let requests = places
            .iter()
            .map(|place| self.call_for(id, *place, "SQL.FINISH", &args));
        let replies = join_all(requests).await;
        // The decision must stay until every store has durably applied it, or one that is still in
        // doubt would take the commit for an abort. After a failure, a sweep tries again.
        if replies.iter().all(Result::is_ok) {
            lock(&self.store(primary).finished_commits).push(id);
        }
    }

    /// Sends a command in the name of any process's transaction. It names no epoch, because these
    /// commands concern logged state, which every leader has.
    pub(super) async fn call_for(
        &self,
        id: TransactionId,
        place: Place,
        command: &str,
        args: &Args,
    ) -> Result<Reply> {
        let response = self.send_for(id, place, ANY_EPOCH, command, args).await?;
        Ok(response.map_or(Reply::Null, |response| response.result))
    }

    async fn send_for(
        &self,
        id: TransactionId,
        place: Place,
        epoch: u64,
        command: &str,
        args: &Args,
    ) -> Result<Option<Response>> {
        let store = self.store(place);
        // It is the only one that blocks, which it must not do on a shared connection.
        let delivery = if command == "SQL.SYNC" {
            Delivery::Exclusive
        } else {
            Delivery::Pipelined
        };
        let position = Position {
            transaction: id.number,
            epoch,
            ..Position::default()
        };
        let request = Request {
            command,
            client: id.client,
            position,
            args,
            delivery,
            reservation: None,
        };
        store.send(&store.link, request).await
    }
}

impl Outcome {
    /// Stands for an abort where a commit has its timestamp.
    const NO_TIMESTAMP: u64 = 0;

    fn parse(reply: Reply) -> Result<Outcome> {
        Ok(match reply.unsigned()? {
            Outcome::NO_TIMESTAMP => Outcome::Aborted,
            timestamp => Outcome::Committed { timestamp },
        })
    }

    fn to_args(self) -> Args {
        Args::default().number(match self {
            Outcome::Committed { timestamp } => timestamp,
            Outcome::Aborted => Outcome::NO_TIMESTAMP,
        })
    }
}

impl Blocked {
    pub(super) fn parse(error: &Error) -> Result<Blocked> {
        let pending = wire::error::Pending::parse(&error.message).ok_or_else(malformed)?;
        let by = PendingCommit {
            id: TransactionId {
                client: pending.client,
                number: pending.transaction,
            },
            primary: Place(pending.primary),
            age_ms: pending.age_ms,
        };
        Ok(Blocked {
            snapshot: pending.snapshot,
            by,
        })
    }
}
