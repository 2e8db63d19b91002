//! Ends two-phase commits. Any process can do that for any transaction, so none depends on its
//! coordinator.

use super::{Database, IDLE_INTERVALS, Shared, leases};
use crate::link::{Delivery, PENDING};
use crate::resp::{Args, Reply, malformed};
use crate::store::{BLOCK_MS, Position, Request, TransactionId};
use crate::transaction::BATCH_KEYS_MAX;
use crate::{Place, lock};
use futures::future::join_all;
use sql_types::{Error, Result};
use std::sync::Weak;

/// A transaction that has been prepared for this long without a decision is aborted.
const DECISION_TIMEOUT_MS: u64 = 5000;

/// A commit that is in the way of a request.
pub(super) struct Pending {
    /// The snapshot of that request.
    pub(super) snapshot: u64,
    id: TransactionId,
    primary: Place,
    age_ms: u64,
}

impl Pending {
    pub(super) fn parse(error: &Error) -> Result<Pending> {
        let fields = Vec::from_iter(
            error
                .message
                .split(' ')
                .map_while(|field| field.parse::<u64>().ok()),
        );
        let [snapshot, client, number, primary, age_ms] = fields[..] else {
            return Err(malformed());
        };
        Ok(Pending {
            snapshot,
            id: TransactionId { client, number },
            primary: Place(primary as u16),
            age_ms,
        })
    }
}

pub(super) fn parse_place(reply: Reply) -> Result<Place> {
    reply
        .unsigned()?
        .try_into()
        .map(Place)
        .map_err(|_| malformed())
}

impl Database {
    /// Returns when the commit has ended, or after a while.
    pub(super) async fn wait_for(&self, place: Place, pending: &Pending) -> Result<()> {
        self.resolve_if_old(place, pending).await?;
        match self
            .call_for(pending.id, place, "SQL.SYNC", &Args::default())
            .await
        {
            Err(error) if error.code != PENDING => Err(error),
            _ => Ok(()),
        }
    }

    async fn resolve_if_old(
        &self,
        place: Place,
        &Pending {
            id,
            primary,
            age_ms,
            ..
        }: &Pending,
    ) -> Result<()> {
        if age_ms >= BLOCK_MS
            && let Some(outcome) = self
                .outcome(id, primary, age_ms >= DECISION_TIMEOUT_MS)
                .await?
        {
            self.call_for(id, place, "SQL.FINISH", &Args::default().number(outcome))
                .await?;
        }
        Ok(())
    }

    /// The commit timestamp, or zero for an abort. With `force`, an undecided transaction is
    /// aborted.
    pub(crate) async fn outcome(
        &self,
        id: TransactionId,
        primary: Place,
        force: bool,
    ) -> Result<Option<u64>> {
        self.call_for(id, primary, "SQL.RESOLVE", &Args::default().flag(force))
            .await?
            .optional(Reply::unsigned)
    }

    /// Gives all prepared stores the outcome. The primary keeps its decision until they have all
    /// confirmed it.
    pub(crate) async fn finish(
        &self,
        id: TransactionId,
        primary: Place,
        places: &[Place],
        outcome: u64,
    ) {
        let args = Args::default().number(outcome);
        if join_all(
            places
                .iter()
                .map(|place| self.call_for(id, *place, "SQL.FINISH", &args)),
        )
        .await
        .iter()
        .all(Result::is_ok)
        {
            lock(&self.store(primary).applied).push(id);
        }
    }

    pub(super) async fn call_for(
        &self,
        id: TransactionId,
        place: Place,
        command: &str,
        args: &Args,
    ) -> Result<Reply> {
        let (store, position) = (
            self.store(place),
            Position {
                transaction: id.number,
                ..Position::default()
            },
        );
        let delivery = if command == "SQL.SYNC" {
            Delivery::Exclusive
        } else {
            Delivery::Pipelined
        };
        let response = store
            .send(
                &store.link,
                Request {
                    command,
                    client: id.client,
                    position,
                    args,
                    delivery,
                },
            )
            .await?;
        Ok(response.map_or(Reply::Null, |response| response.result))
    }

    async fn sweep(&self, place: Place) -> Result<()> {
        if place == Place::HOME {
            // A snapshot needs a lease even in the stores that it has not read yet.
            self.places()
                .await?
                .into_iter()
                .for_each(|other| _ = self.store(other));
        }
        let (applied, mut reply) = (
            std::mem::take(&mut *lock(&self.store(place).applied)),
            Reply::Null,
        );
        for batch in applied
            .chunks(BATCH_KEYS_MAX)
            .chain(applied.is_empty().then_some(&[][..]))
        {
            let args = batch.iter().fold(Args::default(), |args, id| {
                args.number(id.client).number(id.number)
            });
            reply = self.call_for(self.id(0), place, "SQL.SWEEP", &args).await?;
        }
        let [in_doubt, abandoned] = reply.fields()?;
        let resolved = join_all(
            in_doubt
                .list()?
                .into_iter()
                .map(|item| self.resolve_listed(place, item)),
        )
        .await;
        let finished = join_all(
            abandoned
                .list()?
                .into_iter()
                .map(|item| self.finish_listed(place, item)),
        )
        .await;
        resolved.into_iter().chain(finished).collect()
    }

    async fn resolve_listed(&self, place: Place, item: Reply) -> Result<()> {
        let [client, number, primary, age_ms] = item.fields()?;
        let (id, primary) = (TransactionId::parse(client, number)?, parse_place(primary)?);
        self.resolve_if_old(
            place,
            &Pending {
                snapshot: 0,
                id,
                primary,
                age_ms: age_ms.unsigned()?,
            },
        )
        .await
    }

    async fn finish_listed(&self, primary: Place, item: Reply) -> Result<()> {
        let [client, number, places] = item.fields()?;
        let (id, places) = (
            TransactionId::parse(client, number)?,
            places
                .list()?
                .into_iter()
                .map(parse_place)
                .collect::<Result<Vec<_>>>()?,
        );
        if let Some(outcome) = self.outcome(id, primary, false).await? {
            self.finish(id, primary, &places, outcome).await;
        }
        Ok(())
    }
}

/// While the database is in use, ends the commits that no request has met, and deletes old
/// decisions.
pub(super) async fn keep_sweeping(shared: Weak<Shared>, place: Place) {
    loop {
        tokio::time::sleep(leases::INTERVAL).await;
        let Some(database) = shared.upgrade().map(Database) else {
            return;
        };
        let is_in_use = lock(&database.0.state).idle_intervals < IDLE_INTERVALS / 2;
        if is_in_use && let Err(error) = database.sweep(place).await {
            tracing::debug!(%error, "cannot finish the two-phase commits of a store");
        }
    }
}
