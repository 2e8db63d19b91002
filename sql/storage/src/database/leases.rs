//! The lease in each store that keeps this process's locks and snapshots alive.
//!
//! A renewal lists the open transactions and the oldest snapshot. The store releases the locks of
//! older transactions that are not listed, which repairs a lost `SQL.RELEASE`. If renewals stop,
//! as when the process crashes, it releases all of them after 10 seconds.

use super::{DISCONNECT_AFTER_INTERVALS, Database, Shared, State, next_number};
use crate::link::Delivery;
use crate::resp::{Args, malformed};
use crate::store::{Position, Request, TIMESTAMP_MIN};
use crate::{Place, lock};
use sql_types::Result;
use std::sync::Weak;
use std::time::Duration;

pub(super) const INTERVAL: Duration = Duration::from_secs(1);
/// Renewals go on for this long after the last transaction, so that the store learns of its end.
const RENEW_FOR_INTERVALS: u64 = 2;

/// Runs until the database is dropped.
pub(super) async fn keep_renewing(shared: Weak<Shared>, place: Place) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(database) = shared.upgrade().map(Database) else {
            return;
        };
        let idle_intervals = lock(&database.0.state).count_interval(place);
        if idle_intervals <= RENEW_FOR_INTERVALS {
            database.renew(place).await;
        } else if idle_intervals >= DISCONNECT_AFTER_INTERVALS {
            let store = database.store(place);
            store.link.disconnect();
            store.renewal_link.disconnect();
        }
    }
}

impl Database {
    /// The store frees a bounded number of released locks per renewal, so one may need several.
    async fn renew(&self, place: Place) {
        loop {
            match self.send_renewal(place).await {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => {
                    // The lease outlasts several failed renewals.
                    tracing::debug!(%error, "cannot renew the SQL lease");
                    return;
                }
            }
        }
    }

    /// Returns whether the store has released locks left to free.
    async fn send_renewal(&self, place: Place) -> Result<bool> {
        let mut position = Position::default();
        let args = {
            let state = lock(&self.0.state);
            // Numbered under the lock, so that every open transaction with a lower number is in the
            // list.
            position.transaction = next_number();
            state.renewal_args(place)
        };
        let request = Request {
            command: "SQL.RENEW",
            client: self.0.client,
            position,
            args: &args,
            delivery: Delivery::Exclusive,
            reservation: None,
        };
        let store = self.store(place);
        let response = store.send(&store.renewal_link, request).await?;
        response.ok_or_else(malformed)?.result.flag()
    }
}

impl State {
    /// Returns for how many intervals no transaction has been open.
    fn count_interval(&mut self, place: Place) -> u64 {
        if !self.open.is_empty() {
            self.idle_intervals = 0;
        } else if place == Place::HOME {
            // Each store has a task like this one, and only one of them may count.
            self.idle_intervals += 1;
        }
        self.idle_intervals
    }

    /// `oldest-revision [TIMESTAMP oldest-timestamp] transaction...`
    fn renewal_args(&self, place: Place) -> Args {
        let pins = || self.open.values();
        let oldest_revision = pins()
            .filter(|pin| pin.place == place && (1..TIMESTAMP_MIN).contains(&pin.snapshot))
            .map(|pin| pin.snapshot)
            .min();
        let oldest_timestamp = pins()
            .map(|pin| pin.snapshot)
            .filter(|snapshot| *snapshot >= TIMESTAMP_MIN)
            .min();

        let mut args = Args::default().number(oldest_revision.unwrap_or(0));
        if let Some(timestamp) = oldest_timestamp {
            args = args.arg("TIMESTAMP").number(timestamp);
        }
        self.open.keys().copied().fold(args, Args::number)
    }
}
