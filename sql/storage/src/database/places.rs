//! The stores of a distributed database.

use super::sweep::keep_sweeping;
use super::{Database, leases};
use crate::link::Delivery;
use crate::resp::{Args, Reply, malformed};
use crate::store::{Position, Store};
use crate::{Place, Worker, lock};
use sql_types::Result;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Database {
    /// Adds a store, whatever becomes of the caller's transaction. That must change the catalog.
    pub async fn add_place(&self, place: Place) -> Result<()> {
        if self.places().await?.contains(&place) {
            Ok(())
        } else {
            self.add_place_at(Position::default(), place).await
        }
    }

    /// The partition of the cluster that has a store.
    pub fn partition(&self, place: Place) -> u16 {
        crate::place::partition_of(&self.store(place).name)
    }

    /// The node and the number of the core that serve a store.
    pub async fn locate(&self, place: Place) -> Result<(Worker, u64)> {
        let store = self.store(place);
        // The first request is redirected if the store has moved.
        let requests = [
            &["SQL.COUNT", &store.name, "0", "0", "0", "0", "0", "", ""][..],
            &["GATEWAY", "SQL", "LOCATE", &format!("sql/{}", store.name)],
        ]
        .map(|args| Args::of(args).request());
        let [group, core, number, token] = store
            .link
            .call(&requests, Delivery::Exclusive)
            .await?
            .fields()?;
        let token = token.text()?;
        let address = format!("{}-{token}", number.unsigned()?);
        let is_local = token == self.0.config.worker_token();
        Ok((
            Worker {
                group: group.text()?,
                address,
                is_local,
            },
            core.unsigned()?,
        ))
    }

    /// Whether it is known to have several stores, as it is after any snapshot that shows a table
    /// in one.
    pub fn is_distributed(&self) -> bool {
        self.0.is_distributed.load(Ordering::Relaxed)
    }

    /// Whether a crash finds each store as of another time. A replica set logs at every
    /// durability level.
    pub(crate) async fn has_only_snapshots(&self) -> Result<bool> {
        if self.0.config.is_replica_set {
            return Ok(false);
        }
        self.0
            .home
            .link
            .call(
                &[Args::of(&["GATEWAY", "SQL", "SNAPSHOTSONLY"]).request()],
                Delivery::Immediate,
            )
            .await?
            .flag()
    }

    /// Waits until a quorum has everything that the home store has logged, at every durability
    /// level. Fails if the position's epoch has ended, because some of that may then be lost.
    pub(crate) async fn make_home_durable(&self, position: Position) -> Result<()> {
        // Adding a store has that effect, and adding the home store has no other.
        self.add_place_at(position, Place::HOME).await
    }

    async fn add_place_at(&self, position: Position, place: Place) -> Result<()> {
        Box::pin(self.call(
            Place::HOME,
            "SQL.STORES",
            position,
            &Args::default().number(place.0),
            Delivery::Exclusive,
        ))
        .await?;
        self.note_distributed();
        Ok(())
    }

    /// All stores but the home store.
    pub(crate) async fn places(&self) -> Result<Vec<Place>> {
        let listed = self
            .call(
                Place::HOME,
                "SQL.STORES",
                Position::default(),
                &Args::default(),
                Delivery::Exclusive,
            )
            .await?
            .result
            .list()?;
        let mut places = listed
            .into_iter()
            .map(parse_place)
            .collect::<Result<Vec<_>>>()?;
        places.retain(|place| *place != Place::HOME);
        if !places.is_empty() {
            self.note_distributed();
        }
        Ok(places)
    }

    /// The stores that this process has used or listed.
    pub(crate) fn known_places(&self) -> Vec<Place> {
        lock(&self.0.others)
            .keys()
            .copied()
            .chain([Place::HOME])
            .collect()
    }

    pub(crate) fn place_of(&self, key: &[u8]) -> Place {
        if self.is_distributed() {
            Place::of(key)
        } else {
            Place::HOME
        }
    }

    pub(crate) fn note_distributed(&self) {
        if !self.is_distributed() && !self.0.is_distributed.swap(true, Ordering::Relaxed) {
            tokio::spawn(keep_sweeping(Arc::downgrade(&self.0), Place::HOME));
        }
    }

    /// The first use of a store starts its background tasks.
    pub(crate) fn store(&self, place: Place) -> Arc<Store> {
        let open = || {
            self.0
                .renewals
                .spawn(leases::keep_renewing(Arc::downgrade(&self.0), place));
            tokio::spawn(keep_sweeping(Arc::downgrade(&self.0), place));
            Arc::new(Store::new(
                &self.0.config,
                place.store_name(&self.0.home.name),
                &self.0.splits.has_new_epoch,
            ))
        };
        if place == Place::HOME {
            self.0.home.clone()
        } else {
            lock(&self.0.others)
                .entry(place)
                .or_insert_with(open)
                .clone()
        }
    }
}

pub(super) fn parse_place(reply: Reply) -> Result<Place> {
    let number = u16::try_from(reply.unsigned()?).map_err(|_| malformed())?;
    Ok(Place(number))
}
