//! The lease in each store that keeps this process's locks and snapshots alive.

use super::{Database, IDLE_INTERVALS, Shared, next_number};
use crate::link::Delivery;
use crate::resp::{Args, malformed};
use crate::store::{Position, Request, TIMESTAMP_MIN};
use crate::{Place, lock};
use sql_types::Result;
use std::sync::Weak;
use std::time::Duration;

pub(super) const INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn keep(shared: Weak<Shared>, place: Place) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(database) = shared.upgrade().map(Database) else {
            return;
        };
        let idle_intervals = {
            let mut state = lock(&database.0.state);
            state.idle_intervals = if state.open.is_empty() {
                state.idle_intervals + u64::from(place == Place::HOME)
            } else {
                0
            };
            state.idle_intervals
        };
        if idle_intervals <= 2 {
            while renew(&database, place)
                .await
                .inspect_err(|error| tracing::debug!(%error, "cannot renew the SQL lease"))
                .unwrap_or(false)
            {}
        } else if idle_intervals >= IDLE_INTERVALS {
            let store = database.store(place);
            store.link.disconnect();
            store.renewal_link.disconnect();
        }
    }
}

/// Returns whether the engine has released locks left to free, which further renewals do.
async fn renew(database: &Database, place: Place) -> Result<bool> {
    let (transaction, args) = {
        let state = lock(&database.0.state);
        let revisions = state
            .open
            .values()
            .filter(|(own, snapshot)| *own == place && (1..TIMESTAMP_MIN).contains(snapshot));
        let args =
            Args::default().number(revisions.map(|(_, revision)| *revision).min().unwrap_or(0));
        let timestamp = state
            .open
            .values()
            .map(|(_, snapshot)| *snapshot)
            .filter(|snapshot| *snapshot >= TIMESTAMP_MIN)
            .min();
        let args = timestamp
            .into_iter()
            .fold(args, |args, oldest| args.arg("TIMESTAMP").number(oldest));
        (
            next_number(),
            state.open.keys().copied().fold(args, Args::number),
        )
    };
    let (store, position) = (
        database.store(place),
        Position {
            transaction,
            ..Position::default()
        },
    );
    let request = Request {
        command: "SQL.RENEW",
        client: database.0.client,
        position,
        args: &args,
        delivery: Delivery::Exclusive,
    };
    store
        .send(&store.renewal_link, request)
        .await?
        .ok_or_else(malformed)?
        .result
        .flag()
}
