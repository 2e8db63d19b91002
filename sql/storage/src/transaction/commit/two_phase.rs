//! The coordinator of a two-phase commit. The stores' side is `services/sql/src/two_phase.rs`.
//!
//! One written store is the *primary*. The commit point is when its *decision* becomes durable:
//! on a quorum, or by fsync in a standalone server. The coordinator logs nothing, so any process
//! can [finish](crate::database::resolution) what it has begun.
//!
//! | Step | Request | Effect |
//! | --- | --- | --- |
//! | 1. Prepare | `SQL.PREPARE LOG` | Each other written store logs its writes, unapplied |
//! | | `SQL.PREPARE MARK` | The primary marks its keys in memory |
//! | 2. Timestamp | `SQL.CLOCK NEXT` | The home store issues the commit timestamp |
//! | 3. Validate | `SQL.VALIDATE` | Stores confirm their locks and serializable reads |
//! | 4. Decide | `SQL.PREPARE DECIDE` | The primary logs its writes and the decision |
//! | 5. Finish | `SQL.FINISH` | All written stores apply the writes and release their locks |
//! | 6. Sweep | `SQL.SWEEP` | The primary deletes the decision, once step 5 is durable everywhere |
//!
//! Step 4 is the commit point, after which the client gets its reply. A large commit also waits
//! until its staged parts are applied.
//!
//! From step 1 until step 5, a read of a prepared key waits, unless its snapshot is known to be
//! older than the commit. A snapshot that is newer than the timestamp was taken after step 1, so it
//! waits in every store and sees all the writes.
//!
//! # Example
//!
//! A transfer debits a row in store A, and credits one in store B, which is the primary.
//!
//! - **The coordinator crashes before step 4.** A has the debit logged, and is *in doubt*. Another
//!   process meets it and asks B for the outcome. B has no decision, so it removes the transaction
//!   from its lock table and only then answers "aborted". A discards the debit. If a `DECIDE` was
//!   still on its way, it fails B's check of the lock table.
//! - **The coordinator crashes after step 4.** A is in doubt as before, but B answers with the
//!   commit timestamp, and A applies the debit. B applies the credit in the same way, and keeps the
//!   decision until both have confirmed that.
//! - **B changes its leader before step 4.** The mark and the locks were only in memory. `DECIDE`
//!   names the old epoch and is refused, so the coordinator makes A discard the debit.
//! - **A changes its leader after step 1.** A quorum had the debit before A replied, so the new
//!   leader is in doubt too. It has lost the locks, and grants none until it knows the outcome.

use super::Dependencies;
use super::serializable::{Role, Validated};
use super::staging::Staged;
use crate::database::Outcome;
use crate::link::{Delivery, serialization_failure};
use crate::resp::Args;
use crate::{Place, Transaction};
use futures::future::try_join_all;
use sql_types::{Error, Result, sqlstate};

/// What the coordinator knows after step 4, or after a failure before it.
enum Decision {
    Committed {
        timestamp: u64,
    },
    /// The primary has no decision, and no request that could log one is on its way.
    Aborted(Error),
    /// The reply to `DECIDE` was lost, and the primary could not confirm a commit.
    Unknown(Error),
}

impl Transaction {
    /// `staged` has the writes of each written store.
    pub(super) async fn commit_in_two_phases(
        &self,
        staged: &[Staged],
        dependencies: &Dependencies,
        role: Option<Role>,
    ) -> Result<()> {
        let primary = self.choose_primary(staged);
        let places = Vec::from_iter(staged.iter().map(|part| part.place));
        debug_assert!(
            places.is_sorted_by(|a, b| a < b),
            "each store is prepared once"
        );

        let decision = match self
            .prepare_and_validate(staged, primary.place, dependencies, role)
            .await
        {
            Ok(timestamp) => self.decide(primary, &places, timestamp).await,
            Err(error) => Decision::Aborted(error),
        };

        match decision {
            Decision::Committed { timestamp } => {
                // Step 5 releases these locks, after it has applied the writes under them.
                for place in &places {
                    self.state().branch(*place).needs_release = false;
                }
                self.finish_in_background(primary.place, places, Outcome::Committed { timestamp });
                for part in staged {
                    self.wait_until_applied(part).await;
                }
                Ok(())
            }
            Decision::Aborted(error) => {
                self.finish_in_background(primary.place, places, Outcome::Aborted);
                Err(error)
            }
            // Either outcome could be wrong. The stores stay in doubt until resolution asks the
            // primary.
            Decision::Unknown(error) => Err(error),
        }
    }

    /// The primary gets two requests in sequence, so a store on this node is best. The home store
    /// already serves the clock and the catalog.
    fn choose_primary<'a>(&self, staged: &'a [Staged]) -> &'a Staged {
        let is_preferred = |part: &&Staged| {
            part.place != Place::HOME && !self.0.database.store(part.place).link.is_tunnelled()
        };
        let primary = staged.iter().rfind(is_preferred).or(staged.last());
        primary.expect("a commit with writes has a written store")
    }

    /// Steps 1 to 3. Returns the commit timestamp.
    async fn prepare_and_validate(
        &self,
        staged: &[Staged],
        primary: Place,
        dependencies: &Dependencies,
        role: Option<Role>,
    ) -> Result<u64> {
        let prepares = staged.iter().map(|part| {
            // The primary has to log only once, together with the decision. If it loses the mark,
            // it has also lost the transaction's locks, and refuses to decide.
            let step = if part.place == primary { "MARK" } else { "LOG" };
            self.send_prepare(part, primary, Args::of(&[step]))
        });
        try_join_all(prepares).await.map_err(as_abort)?;

        // Only now that every prepare is acknowledged. With an earlier timestamp, a later snapshot
        // could read a store before its prepare arrives, and miss the writes.
        let timestamp = self.0.database.timestamp().await?;

        let validations = dependencies
            .iter()
            .map(|(&place, reads)| self.validate(place, timestamp, Validated { role, reads }));
        let overwritten_at = try_join_all(validations).await?.into_iter().flatten().min();

        // It is a pivot, so whether it may commit depends on who has read what it writes.
        if let Some(time) = overwritten_at {
            let pivot = Validated {
                role: Some(Role::Pivot(time)),
                reads: &[],
            };
            let validations = staged
                .iter()
                .map(|part| self.validate(part.place, timestamp, pivot));
            try_join_all(validations).await?;
        }
        Ok(timestamp)
    }

    /// Step 4. The decision lists the written stores, so that any process can finish them.
    async fn decide(&self, primary: &Staged, places: &[Place], timestamp: u64) -> Decision {
        let mut step = Args::of(&["DECIDE"]).number(timestamp).number(places.len());
        for place in places {
            step = step.number(place.0);
        }
        let error = match self.send_prepare(primary, primary.place, step).await {
            Ok(()) => return Decision::Committed { timestamp },
            Err(error) => error,
        };
        if !is_reply_lost(&error) {
            // The primary refused, or the request was never sent. A leader that is deposed after it
            // has logged the request closes the connection instead of replying.
            return Decision::Aborted(error);
        }

        // The request may have run, or may still arrive. Asking the primary settles that, because
        // it aborts an undecided transaction before it answers.
        let database = &self.0.database;
        let id = database.id(self.state().number);
        let outcome = database.outcome_or_abort(id, primary.place).await;
        if outcome.is_ok_and(|outcome| outcome == Some(Outcome::Committed { timestamp })) {
            return Decision::Committed { timestamp };
        }
        // Even "aborted" proves nothing. Another process may have finished the commit meanwhile,
        // after which the primary deletes the decision and gives the same answer.
        Decision::Unknown(error)
    }

    /// Step 5. The client need not wait for it: a read that meets a prepared write does.
    fn finish_in_background(&self, primary: Place, places: Vec<Place>, outcome: Outcome) {
        let database = self.0.database.clone();
        let id = database.id(self.state().number);
        tokio::spawn(async move { database.finish(id, primary, &places, outcome).await });
    }

    /// Sends `SQL.PREPARE` with a store's writes. It is never repeated, because the store accepts
    /// each step only once.
    async fn send_prepare(&self, staged: &Staged, primary: Place, step: Args) -> Result<()> {
        let place = staged.place;
        // A prepare never registers a transaction, or one could commit after losing its locks.
        debug_assert!(self.state().branch(place).is_registered);
        let args = Args::default()
            .flag(staged.frees_memory)
            .number(primary.0)
            .append(&step)
            .append(&staged.args);
        let database = &self.0.database;
        let position = self.position_in(place);
        database
            .call(place, "SQL.PREPARE", position, &args, Delivery::AtMostOnce)
            .await?;
        Ok(())
    }
}

fn is_reply_lost(error: &Error) -> bool {
    error.code == sqlstate::TRANSACTION_RESOLUTION_UNKNOWN
}

/// Before the decision, a lost reply leaves no doubt: the coordinator will not send `DECIDE`.
fn as_abort(error: Error) -> Error {
    if is_reply_lost(&error) {
        serialization_failure("lost the connection to the leader of a partition")
    } else {
        error
    }
}
