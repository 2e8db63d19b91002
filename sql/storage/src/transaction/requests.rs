//! Sends a transaction's reads and lock requests, and keeps what the replies show: the snapshot,
//! each store's epoch, and the catalog version.
//!
//! A request to the home store without a snapshot takes one, so that costs no round trip. Another
//! store cannot issue a timestamp, so a request to it is preceded by one to the home store, unless
//! the statement is a [point access](Transaction::expect_point_access).

use super::{BATCH_KEYS_MAX, Transaction, stale_catalog};
use crate::Place;
use crate::link::Delivery;
use crate::resp::{Args, Reply};
use bytes::Bytes;
use sql_types::Result;

/// See [`Transaction::block_thread`].
pub struct Blocking<'a> {
    transaction: &'a Transaction,
    was_blocking: bool,
}

impl Drop for Blocking<'_> {
    fn drop(&mut self) {
        self.transaction.state().blocks_thread = self.was_blocking;
    }
}

impl Transaction {
    /// Until the result is dropped, requests with quick replies block the calling thread, which
    /// must serve no other task. They are then cheaper, but no longer overlap.
    pub fn block_thread(&self) -> Blocking<'_> {
        Blocking {
            transaction: self,
            was_blocking: std::mem::replace(&mut self.state().blocks_thread, true),
        }
    }

    /// Sends a command at the snapshot, which it takes if there is none.
    pub(super) async fn request(
        &self,
        place: Place,
        command: &str,
        args: &Args,
        delivery: Delivery,
    ) -> Result<Reply> {
        self.require_no_assumptions()?;
        self.send_request(place, command, args, delivery).await
    }

    /// The reply to an ordinary request could depend on locks that are only assumed.
    fn require_no_assumptions(&self) -> Result<()> {
        match self.state().assumptions {
            Some(_) => Err(stale_catalog()),
            None => Ok(()),
        }
    }

    /// Like [`Transaction::request`], and also for the program that confirms assumptions.
    pub(super) async fn send_request(
        &self,
        place: Place,
        command: &str,
        args: &Args,
        delivery: Delivery,
    ) -> Result<Reply> {
        let delivery = match delivery {
            Delivery::Immediate if self.state().blocks_thread => Delivery::Direct,
            other => other,
        };
        if place == Place::HOME {
            return self.request_home(command, args, delivery).await;
        }
        let needs_snapshot = !self.state().is_point_access;
        Box::pin(self.request_other(place, command, args, delivery, needs_snapshot)).await
    }

    async fn request_home(&self, command: &str, args: &Args, delivery: Delivery) -> Result<Reply> {
        let needs_snapshot = self.state().snapshot == 0;
        let _taking_snapshot = if needs_snapshot {
            Some(self.0.taking_snapshot.lock().await)
        } else {
            None
        };
        // Read after the wait, during which a parallel scan may have taken the snapshot.
        let (position, reservation) = {
            let mut state = self.open_state()?;
            let assumptions = state.assumptions.as_mut();
            let reservation = assumptions.and_then(|assumptions| assumptions.reservation.take());
            (state.position_in(Place::HOME), reservation)
        };
        let sending = (delivery, reservation.as_ref());
        let database = &self.0.database;
        let response =
            Box::pin(database.call_in_order(Place::HOME, command, position, args, sending)).await;
        let response = response.map_err(|error| self.restart_after_stale_permit(error))?;

        let mut state = self.open_state()?;
        state.assumes_epoch &= position.epoch == 0;
        // A late reply to a task of an earlier statement must not bring its snapshot back.
        if state.snapshot == position.snapshot {
            state.home.epoch = response.position.epoch;
            state.snapshot = response.position.snapshot;
            state.catalog_version = Some(response.catalog_version);
        }
        state.check_catalog()?;
        Ok(response.result)
    }

    /// Without `needs_snapshot`, a statement that has none reads the store's newest data.
    pub(super) async fn request_other(
        &self,
        place: Place,
        command: &str,
        args: &Args,
        delivery: Delivery,
        needs_snapshot: bool,
    ) -> Result<Reply> {
        debug_assert_ne!(place, Place::HOME);
        self.require_no_assumptions()?;
        // Only a statement that checks its catalog version against the reply can do without one.
        if needs_snapshot || self.state().expected_catalog.is_none() {
            self.take_snapshot().await?;
        }
        let position = self.open_state()?.position_in(place);
        let response = self
            .0
            .database
            .call(place, command, position, args, delivery)
            .await?;

        let mut state = self.open_state()?;
        state.branch(place).epoch = response.position.epoch;
        // DDL writes its version to every store, so this one can stand in for the home store.
        if state.snapshot == 0 && position.snapshot == 0 {
            state.catalog_version = Some(response.catalog_version);
            state.is_catalog_checked = true;
        }
        state.check_catalog()?;
        Ok(response.result)
    }

    /// Does nothing if the statement has a snapshot.
    pub(super) async fn take_snapshot(&self) -> Result<()> {
        if self.state().snapshot == 0 {
            self.require_no_assumptions()?;
            let no_keys = Args::default().flag(false);
            Box::pin(self.request_home("SQL.GET", &no_keys, Delivery::Immediate)).await?;
        }
        Ok(())
    }

    /// How many of the first keys can share a request, and their store.
    pub(super) fn next_batch<'a>(
        &self,
        mut keys: impl Iterator<Item = &'a Bytes>,
    ) -> (usize, Place) {
        let database = &self.0.database;
        let place = keys
            .next()
            .map_or(Place::HOME, |key| database.place_of(key));
        let following = keys.take(BATCH_KEYS_MAX - 1);
        let in_same_store = following.take_while(|key| database.place_of(key) == place);
        (1 + in_same_store.count(), place)
    }
}
