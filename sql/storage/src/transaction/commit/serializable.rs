//! The client's part in serializable snapshot isolation. `services/sql/src/validation.rs` explains
//! the rules.
//!
//! A serializable transaction sends the ranges that it has read with its commit, even if it has
//! written nothing.

use super::reads_by_store;
use crate::link::Delivery;
use crate::range::ReadSet;
use crate::resp::{Args, Reply};
use crate::{Isolation, KeyRange, Place, Transaction};
use futures::future::try_join_all;
use sql_types::{Result, sqlstate};
use std::time::Duration;

/// In place of a commit timestamp.
const NO_TIMESTAMP: u64 = 0;
/// Between attempts to find a safe snapshot.
const SAFE_SNAPSHOT_RETRY_DELAY: Duration = Duration::from_millis(20);

/// What a serializable transaction has done besides reading its snapshot.
#[derive(Default)]
pub(in crate::transaction) struct Observations {
    /// What constraints have read in [`crate::View::Latest`].
    pub(in crate::transaction) latest_reads: ReadSet,
    /// A lock has returned a version that is newer than the snapshot.
    pub(in crate::transaction) has_seen_later_commit: bool,
    /// See [`Transaction::take_safe_snapshot`].
    has_safe_snapshot: bool,
}

/// How the stores validate a transaction.
#[derive(Clone, Copy)]
pub(super) enum Role {
    /// It may be serialized before commits that have overwritten its reads.
    Writer,
    /// It may not, because it depends on something that was committed after its snapshot.
    Strict,
    ReadOnly,
    /// A prepared writer whose reads were overwritten at this time or later.
    Pivot(u64),
}

/// What a commit must validate.
#[derive(Clone, Copy, Default)]
pub(super) struct Validated<'a> {
    /// `None` unless the transaction is serializable.
    pub(super) role: Option<Role>,
    pub(super) reads: &'a [KeyRange],
}

impl Transaction {
    /// Gives a read-only serializable transaction a snapshot with which its commit cannot fail, as
    /// `DEFERRABLE` asks. It is validated beforehand, as if it had read everything. Any concurrent
    /// transaction that could have made it fail then fails instead.
    pub async fn take_safe_snapshot(&self) -> Result<()> {
        let has_snapshot = self.state().catalog_version.is_some();
        if has_snapshot || !self.is_serializable() {
            return Ok(());
        }
        let everything = [KeyRange::prefix(&[])];
        loop {
            self.catalog_version().await?;
            let mut places = self.0.database.places().await?;
            places.push(Place::HOME);
            let validated = Validated {
                role: Some(Role::ReadOnly),
                reads: &everything,
            };
            let validations = places
                .into_iter()
                .map(|place| self.validate(place, NO_TIMESTAMP, validated));
            match try_join_all(validations).await {
                Ok(_) => break,
                Err(error) if error.code == sqlstate::SERIALIZATION_FAILURE => {
                    tokio::time::sleep(SAFE_SNAPSHOT_RETRY_DELAY).await;
                    let mut state = self.state();
                    // The locks of `LOCK TABLE` would be lost with their epoch.
                    if !state.home.is_registered {
                        state.home.epoch = 0;
                    }
                    state.snapshot = 0;
                }
                Err(error) => return Err(error),
            }
        }
        self.state().observations.has_safe_snapshot = true;
        Ok(())
    }

    /// Fails if a transaction without writes has seen a state that no serial order has.
    pub(super) async fn validate_read_only(&self) -> Result<()> {
        let reads = {
            let mut state = self.state();
            // A cursor's reads count as those of its own transaction.
            if state.is_reader || state.observations.has_safe_snapshot {
                return Ok(());
            }
            state.reads.take()
        };
        self.validate_everywhere(Some(Role::ReadOnly), &reads).await
    }

    pub(super) fn is_serializable(&self) -> bool {
        self.isolation() == Isolation::Serializable
    }

    /// What a commit with writes must validate.
    pub(super) fn take_reads_of_writer(&self, changes_catalog: bool) -> Vec<KeyRange> {
        let state = &mut *self.state();
        // A guard has checked its table's definition, and has since admitted only changes that keep
        // the table's keys, such as a comment or a privilege.
        if !changes_catalog {
            let guards = &state.held_guards;
            state.reads.forget_keys(|key| guards.contains_key(key));
        }
        state.reads.take()
    }

    pub(super) async fn role_of_writer(&self, changes_catalog: bool) -> Result<Option<Role>> {
        if !self.is_serializable() {
            return Ok(None);
        }
        let Observations {
            mut latest_reads,
            has_seen_later_commit,
            ..
        } = std::mem::take(&mut self.state().observations);
        // DDL reads the newest definitions, and others' reads of them are not all recorded.
        if has_seen_later_commit || changes_catalog {
            return Ok(Some(Role::Strict));
        }
        // If these are unchanged now, they were so when the transaction read them.
        match self.validate_everywhere(None, &latest_reads.take()).await {
            Ok(()) => Ok(Some(Role::Writer)),
            Err(error) if error.code == sqlstate::SERIALIZATION_FAILURE => Ok(Some(Role::Strict)),
            Err(error) => Err(error),
        }
    }

    async fn validate_everywhere(&self, role: Option<Role>, reads: &[KeyRange]) -> Result<()> {
        let by_store = if self.0.database.is_distributed() {
            reads_by_store(reads, &self.0.database.known_places())
        } else {
            [(Place::HOME, reads.to_vec())].into()
        };
        let validations = by_store
            .iter()
            .filter(|(_, reads)| !reads.is_empty())
            .map(|(place, reads)| self.validate(*place, NO_TIMESTAMP, Validated { role, reads }));
        try_join_all(validations).await?;
        Ok(())
    }

    /// Sends `SQL.VALIDATE`. With a commit timestamp, the store also confirms the locks. Returns
    /// the earliest time at which a read was overwritten.
    pub(super) async fn validate(
        &self,
        place: Place,
        timestamp: u64,
        validated: Validated<'_>,
    ) -> Result<Option<u64>> {
        let confirms_locks = timestamp != NO_TIMESTAMP && self.state().branch(place).is_registered;
        let args = Args::default().flag(confirms_locks).number(timestamp);
        self.call_until_validated(place, "SQL.VALIDATE", args, validated, Delivery::Immediate)
            .await
    }

    /// Sends a request that validates reads, until it has checked all changes since the snapshot.
    /// Returns the earliest time at which a read was overwritten.
    ///
    /// A store checks a bounded number per call. If more are left it changes nothing, and replies
    /// with the revision up to which it has checked. The next call continues from there.
    pub(super) async fn call_until_validated(
        &self,
        place: Place,
        command: &str,
        mut args: Args,
        validated: Validated<'_>,
        delivery: Delivery,
    ) -> Result<Option<u64>> {
        const COMPLETE: u64 = 0;
        for range in validated.reads {
            args = args.arg("READ").arg(&range.start).arg(&range.end);
        }
        let mut position = self.position_in(place);
        let snapshot = position.snapshot;
        let mut overwritten_at = None;
        loop {
            let with_role = validated.role.map(|role| {
                role.append_to(Args::default().append(&args), snapshot, overwritten_at)
            });
            let args = with_role.as_ref().unwrap_or(&args);
            let database = &self.0.database;
            let response = database
                .call(place, command, position, args, delivery)
                .await?;
            let checked_through = match response.result {
                pair @ Reply::Array(_) => {
                    let [checked_through, time] = pair.fields()?;
                    overwritten_at = Some(time.unsigned()?);
                    checked_through
                }
                checked_through => checked_through,
            };
            match checked_through.unsigned()? {
                COMPLETE => return Ok(overwritten_at),
                revision => position.snapshot = revision,
            }
        }
    }
}

impl Role {
    fn append_to(self, args: Args, snapshot: u64, overwritten_at: Option<u64>) -> Args {
        let (name, overwritten_at) = match self {
            Role::Writer => ("WRITER", overwritten_at),
            Role::Strict => ("STRICT", None),
            Role::ReadOnly => ("READONLY", None),
            Role::Pivot(time) => ("PIVOT", Some(time)),
        };
        let args = args.arg("SERIAL").arg(name).number(snapshot);
        args.number(overwritten_at.unwrap_or(0))
    }
}
