//! Sends a transaction's writes to their stores, in one phase or two. See
//! `docs/internals/distributed-sql.md`.

use super::Transaction;
use super::commit::{Check, locks_in_doubt};
use crate::link::{Delivery, serialization_failure};
use crate::moves::Move;
use crate::resp::Args;
use crate::store::Position;
use crate::write_buffer::WriteBuffer;
use crate::{KeyRange, Place};
use futures::future::try_join_all;
use sql_types::{Error, Result, sqlstate};
use std::collections::BTreeMap;
use std::time::Duration;

/// The writes for one store, after all parts but the last have been sent.
struct Staged {
    place: Place,
    is_large: bool,
    frees_memory: bool,
    /// The number of those parts, and the remaining operations.
    args: Args,
}

fn with_reads(args: Args, reads: &[KeyRange]) -> Args {
    reads.iter().fold(args, |args, range| {
        args.arg("READ").arg(&range.start).arg(&range.end)
    })
}

impl Transaction {
    pub(super) async fn write(&self, mut writes: WriteBuffer, check: Check<'_>) -> Result<()> {
        if self.state().unanswered_releases > 0 {
            return Err(locks_in_doubt());
        }
        writes.compose_moves();
        let (database, reads, frees_memory) = (
            &self.0.database,
            self.state().reads.take(),
            writes.frees_memory(),
        );
        // The caller's locks keep other catalog changes from committing, so none can bring an
        // unlisted store into use.
        let catalog_places = if writes.changes_catalog() {
            Box::pin(database.places()).await?
        } else {
            Vec::new()
        };
        if database.is_distributed() {
            return Box::pin(self.write_distributed(
                writes.split(&catalog_places),
                reads,
                frees_memory,
                check,
            ))
            .await;
        }
        // Only validation needs the snapshot, which may expire while the commit waits for a large
        // one.
        if reads.is_empty() {
            self.state().snapshot = 0;
        }
        let staged = self
            .stage(Place::HOME, writes, &reads, frees_memory, check)
            .await?;
        self.commit_in_one_phase(staged, &reads).await
    }

    async fn write_distributed(
        &self,
        writes: BTreeMap<Place, WriteBuffer>,
        reads: Vec<KeyRange>,
        frees_memory: bool,
        check: Check<'_>,
    ) -> Result<()> {
        self.require_atomicity(&writes).await?;
        let (database, mut dependencies) =
            (&self.0.database, BTreeMap::<Place, Vec<KeyRange>>::new());
        let known = if reads.is_empty() {
            Vec::new()
        } else {
            database.known_places()
        };
        for range in reads {
            let places = known.iter().filter(|place| {
                (Place::of(&range.start)..=Place::of(range.last_table())).contains(place)
            });
            places.for_each(|place| dependencies.entry(*place).or_default().push(range.clone()));
        }
        for place in self
            .state()
            .places(|branch| branch.has_locks)
            .filter(|place| !writes.contains_key(place))
        {
            dependencies.entry(place).or_default();
        }
        if self.state().used_sequence && !writes.contains_key(&Place::HOME) {
            database
                .add_place_at(self.position_in(Place::HOME), Place::HOME)
                .await?;
        }
        let staging = writes.into_iter().map(|(place, writes)| async move {
            self.register(place, writes.changes_catalog()).await?;
            self.stage(place, writes, &[], frees_memory, check).await
        });
        let mut staged = try_join_all(staging).await?;
        // The level is read once, because all stores must count the commit or none.
        if staged.len() > 1 && database.is_level_6() {
            staged
                .iter_mut()
                .for_each(|own| own.args = std::mem::take(&mut own.args).arg("COUNTED"));
        }
        match staged.first().map(|first| first.place) {
            Some(place)
                if staged.len() == 1 && dependencies.keys().all(|other| *other == place) =>
            {
                self.commit_in_one_phase(
                    staged.remove(0),
                    &dependencies.remove(&place).unwrap_or_default(),
                )
                .await
            }
            _ => Box::pin(self.commit_in_two_phases(&staged, &dependencies)).await,
        }
    }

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
        Err(
            Error::new(sqlstate::OBJECT_NOT_IN_PREREQUISITE_STATE, message)
                .with_detail(
                    "Snapshots save each store at another moment, so a crash could keep only part \
                     of the transaction.",
                )
                .with_hint(
                    "Choose another durability level, or go ahead with SET \
                     corewheel.allow_non_atomic_commits = on.",
                ),
        )
    }

    /// Enters a store's lock table. A catalog change also waits until the store has applied the
    /// previous one.
    async fn register(&self, place: Place, changes_catalog: bool) -> Result<()> {
        let is_registered = self.state().branch(place).is_registered;
        if !is_registered || changes_catalog {
            self.state().branch(place).needs_release = true;
            let args = Args::default()
                .flag(is_registered)
                .number(0)
                .append(&Args::of(&["KEYSHARE", "GUARD", ""]));
            let response = Box::pin(self.0.database.call(
                place,
                "SQL.LOCK",
                self.position_in(place),
                &args,
                Delivery::Immediate,
            ))
            .await?;
            let mut state = self.state();
            (state.branch(place).is_registered, state.branch(place).epoch) =
                (true, response.position.epoch);
        }
        Ok(())
    }

    /// A large commit also holds the tables of `reads`.
    async fn stage(
        &self,
        place: Place,
        mut writes: WriteBuffer,
        reads: &[KeyRange],
        frees_memory: bool,
        check: Check<'_>,
    ) -> Result<Staged> {
        let (database, position, is_registered) = (
            &self.0.database,
            self.position_in(place),
            self.state().branch(place).is_registered,
        );
        self.state().branch(place).needs_release = true;
        let (command, is_level_4) = (
            if frees_memory {
                "SQL.FORCESTAGE"
            } else {
                "SQL.STAGE"
            },
            database.is_level_4(),
        );
        // Decided once: without its catalog part the buffer may count as small, yet two parts are
        // sent and need their tables held.
        let is_large = writes.is_large();
        // The last part is applied at once, and every statement waits until the catalog is.
        let catalog = if database.is_distributed() && is_large {
            writes.take_catalog_part()
        } else {
            None
        };
        let tables = if is_level_4 && is_large {
            writes.tables(reads)
        } else {
            Vec::new()
        };
        let moves = writes.take_moves();
        let (mut parts, mut staged) = (writes.parts(is_level_4).chain(catalog), 0);
        let mut last = parts.next().unwrap_or_default();
        for next in parts {
            check()?;
            let args = Args::default()
                .flag(is_registered)
                .number(staged)
                .append(&last);
            Box::pin(database.call(place, command, position, &args, Delivery::Exclusive)).await?;
            (last, staged) = (next, staged + 1);
        }
        let args = Args::default().number(staged).append(&last);
        let args = tables
            .iter()
            .filter(|_| staged > 0)
            .fold(args, |args, range| {
                args.arg("HOLD").arg(&range.start).arg(&range.end)
            });
        // The engine follows no row of a large commit or to another store, and restarts the
        // statements that waited for them.
        let can_follow = |(_, to): &Move| {
            staged == 0 && to.as_ref().is_none_or(|to| database.place_of(to) == place)
        };
        let report =
            |args: Args, (from, to): Move| args.arg("MOVE").arg(from).arg(to.unwrap_or_default());
        let args = if is_level_4 && moves.iter().all(can_follow) {
            moves.into_iter().fold(args, report).arg("TRACKED")
        } else {
            args
        };
        Ok(Staged {
            place,
            is_large: staged > 0,
            frees_memory,
            args,
        })
    }

    async fn commit_in_one_phase(&self, staged: Staged, reads: &[KeyRange]) -> Result<()> {
        let (place, command) = (
            staged.place,
            if staged.frees_memory {
                "SQL.FORCECOMMIT"
            } else {
                "SQL.COMMIT"
            },
        );
        let mut args = with_reads(
            Args::default()
                .flag(self.state().branch(place).is_registered)
                .append(&staged.args),
            reads,
        );
        if place != Place::HOME {
            args = args
                .arg("AT")
                .number(Box::pin(self.0.database.timestamp()).await?);
        }
        self.call_until_validated(place, command, &args, Delivery::AtMostOnce)
            .await?;
        self.state().branch(place).needs_release = false;
        self.wait_until_applied(&staged).await;
        Ok(())
    }

    /// `dependencies` are the stores with locks or reads that must hold at the commit timestamp.
    async fn commit_in_two_phases(
        &self,
        staged: &[Staged],
        dependencies: &BTreeMap<Place, Vec<KeyRange>>,
    ) -> Result<()> {
        let (database, id) = (
            self.0.database.clone(),
            self.0.database.id(self.state().number),
        );
        let (primary, places) = (
            &staged[staged.len() - 1],
            Vec::from_iter(staged.iter().map(|own| own.place)),
        );
        let outcome = match self.prepare_all(staged, primary.place, dependencies).await {
            Ok(timestamp) => self.decide(primary, &places, timestamp).await?,
            failed => failed,
        };
        let (primary, timestamp) = (primary.place, outcome.as_ref().copied().unwrap_or(0));
        places
            .iter()
            .filter(|_| outcome.is_ok())
            .for_each(|place| self.state().branch(*place).needs_release = false);
        tokio::spawn(async move { database.finish(id, primary, &places, timestamp).await });
        outcome?;
        for own in staged {
            self.wait_until_applied(own).await;
        }
        Ok(())
    }

    /// Returns the commit timestamp.
    async fn prepare_all(
        &self,
        staged: &[Staged],
        primary: Place,
        dependencies: &BTreeMap<Place, Vec<KeyRange>>,
    ) -> Result<u64> {
        let prepares = staged.iter().map(|own| {
            self.prepare(
                own,
                primary,
                Args::of(&[if own.place == primary { "MARK" } else { "LOG" }]),
            )
        });
        try_join_all(prepares).await.map_err(as_abort)?;
        let timestamp = self.0.database.timestamp().await?;
        let validations = dependencies.iter().map(|(place, reads)| async move {
            let args = with_reads(
                Args::default()
                    .flag(self.state().branch(*place).is_registered)
                    .number(timestamp),
                reads,
            );
            self.call_until_validated(*place, "SQL.VALIDATE", &args, Delivery::Immediate)
                .await
        });
        try_join_all(validations).await.map(|_| timestamp)
    }

    /// The outer error means that the outcome is unknown, and the inner one that the transaction is
    /// aborted.
    async fn decide(
        &self,
        primary: &Staged,
        places: &[Place],
        timestamp: u64,
    ) -> Result<Result<u64>> {
        let step = places.iter().fold(
            Args::of(&["DECIDE"]).number(timestamp).number(places.len()),
            |args, place| args.number(place.0),
        );
        let database = &self.0.database;
        match self.prepare(primary, primary.place, step).await {
            Ok(()) => Ok(Ok(timestamp)),
            Err(error) if error.code != sqlstate::TRANSACTION_RESOLUTION_UNKNOWN => Ok(Err(error)),
            Err(unknown) => {
                let id = database.id(self.state().number);
                // Without a decision the outcome stays unknown, because another process may have
                // finished the commit and deleted it.
                let is_committed = database
                    .outcome(id, primary.place, true)
                    .await
                    .is_ok_and(|outcome| outcome == Some(timestamp));
                if is_committed {
                    Ok(Ok(timestamp))
                } else {
                    Err(unknown)
                }
            }
        }
    }

    async fn prepare(&self, staged: &Staged, primary: Place, step: Args) -> Result<()> {
        let args = Args::default()
            .flag(staged.frees_memory)
            .number(primary.0)
            .append(&step)
            .append(&staged.args);
        self.0
            .database
            .call(
                staged.place,
                "SQL.PREPARE",
                self.position_in(staged.place),
                &args,
                Delivery::AtMostOnce,
            )
            .await
            .map(drop)
    }

    /// The engine validates a bounded number of changes per call.
    async fn call_until_validated(
        &self,
        place: Place,
        command: &str,
        args: &Args,
        delivery: Delivery,
    ) -> Result<()> {
        let mut position = self.position_in(place);
        while let validated @ 1.. = self
            .0
            .database
            .call(place, command, position, args, delivery)
            .await?
            .result
            .unsigned()?
        {
            position.snapshot = validated;
        }
        Ok(())
    }

    /// Whichever node leads next finishes applying a large commit. The client's next statement must
    /// see it.
    async fn wait_until_applied(
        &self,
        &Staged {
            place, is_large, ..
        }: &Staged,
    ) {
        while is_large
            && let Err(error) = self
                .sync(
                    place,
                    Position {
                        epoch: 0,
                        ..self.position_in(place)
                    },
                )
                .await
        {
            tracing::warn!(%error, "waiting for a large commit to become visible");
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}

/// Before the decision, a lost reply leaves no doubt.
fn as_abort(error: Error) -> Error {
    let is_lost = error.code == sqlstate::TRANSACTION_RESOLUTION_UNKNOWN;
    if is_lost {
        serialization_failure("lost the connection to the leader of a partition")
    } else {
        error
    }
}
