//! Sends commands to one store, and remembers what its replies show about its epoch and its WAL.

use crate::link::{Delivery, Link, Reservation, Target};
use crate::resp::{Args, Reply};
use crate::{Config, Place, Worker, lock};
use sql_types::Result;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

const BLOCKING_COMMANDS: [&str; 5] = [
    "SQL.LOCK",
    "SQL.COMMIT",
    "SQL.FORCECOMMIT",
    "SQL.SYNC",
    "SQL.STORES",
];
/// A blocked request is repeated at this interval, which is when the engine notices expired leases.
pub(crate) const BLOCK_MS: u64 = 500;
/// A snapshot below this is a revision of one store. From here on it is a timestamp, which holds in
/// all stores of its database.
pub(crate) const TIMESTAMP_MIN: u64 = 1 << 60;

/// Identifies a transaction among those of all processes. A younger one sorts later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TransactionId {
    pub(crate) number: u64,
    pub(crate) client: u64,
}

impl TransactionId {
    pub(crate) fn parse(client: Reply, number: Reply) -> Result<TransactionId> {
        Ok(TransactionId {
            client: client.unsigned()?,
            number: number.unsigned()?,
        })
    }
}

pub(crate) struct UnsyncedCommit {
    pub(crate) id: TransactionId,
    /// Each store, with the epoch in which it has applied the commit.
    pub(crate) stores: Vec<(Place, u64)>,
}

/// What a request states about its transaction. Zero means none yet.
#[derive(Clone, Copy, Default)]
pub(crate) struct Position {
    pub(crate) transaction: u64,
    pub(crate) epoch: u64,
    pub(crate) snapshot: u64,
}

#[derive(Clone, Copy)]
pub(crate) struct Request<'a> {
    pub(crate) command: &'a str,
    pub(crate) client: u64,
    pub(crate) position: Position,
    pub(crate) args: &'a Args,
    pub(crate) delivery: Delivery,
    pub(crate) reservation: Option<&'a Reservation>,
}

impl Request<'_> {
    /// Makes an immediate request one that can wait.
    pub(crate) fn allow_waiting(&mut self) {
        if self.delivery.never_waits() {
            self.delivery = if BLOCKING_COMMANDS.contains(&self.command) {
                Delivery::Exclusive
            } else {
                Delivery::Pipelined
            };
        }
    }
}

pub(crate) struct Response {
    pub(crate) position: Position,
    pub(crate) catalog_version: u64,
    pub(crate) result: Reply,
}

pub(crate) struct Store {
    pub(crate) name: String,
    pub(crate) link: Link,
    /// Belongs to the renewal thread.
    pub(crate) renewal_link: Link,
    /// The commits that all their stores have applied. The next sweep deletes their decisions from
    /// this store, their primary.
    pub(crate) finished_commits: Mutex<Vec<TransactionId>>,
    /// Those whose stores have applied them without a sync. The next sweep confirms them.
    pub(crate) unsynced_commits: Mutex<Vec<UnsyncedCommit>>,
    /// Where it was last found, and when.
    pub(crate) worker: Mutex<Option<(tokio::time::Instant, Worker)>>,
    known: Mutex<KnownState>,
    /// Shared by the stores of a database, and set when a reply has another epoch.
    has_new_epoch: Arc<AtomicBool>,
}

/// What the last reply has shown.
#[derive(Default)]
struct KnownState {
    epoch: u64,
    /// The newest revision that is known to be durable. Each request names it, and its reply waits
    /// for the WAL only if it shows something newer.
    durable_revision: u64,
}

impl Store {
    pub(crate) fn new(
        config: &Arc<Config>,
        name: String,
        has_new_epoch: &Arc<AtomicBool>,
    ) -> Store {
        let new_link = || Link::new(config, Target::Store(name.clone()));
        let link = new_link();
        let renewal_link = new_link();
        Store {
            name,
            link,
            renewal_link,
            finished_commits: Mutex::default(),
            unsynced_commits: Mutex::default(),
            worker: Mutex::default(),
            known: Mutex::default(),
            has_new_epoch: has_new_epoch.clone(),
        }
    }

    /// Most statements use the home store. With all stores on [all runtimes](Link::per_runtime), a
    /// large machine would need tens of thousands of connections.
    pub(crate) fn into_home(self) -> Store {
        Store {
            link: self.link.per_runtime(),
            ..self
        }
    }

    pub(crate) fn epoch(&self) -> u64 {
        lock(&self.known).epoch
    }

    /// `None` means that the request has to wait, or is still blocked.
    pub(crate) async fn send(&self, link: &Link, request: Request<'_>) -> Result<Option<Response>> {
        let Request {
            command,
            client,
            position,
            args,
            delivery,
            reservation,
        } = request;
        let durable_revision = lock(&self.known).durable_revision;
        let header = Args::of(&[command, &self.name])
            .number(client)
            .number(position.transaction)
            .number(position.epoch)
            .number(position.snapshot)
            .number(durable_revision);
        let header = match delivery {
            _ if delivery.never_waits() => header.arg("TRY"),
            _ if BLOCKING_COMMANDS.contains(&command) => header.arg("BLOCK").number(BLOCK_MS),
            _ => header,
        };
        link.call_in_order(&[header.append(args).request()], delivery, reservation)
            .await?
            .optional(|reply| self.read_response(position.transaction, reply))
    }

    fn read_response(&self, transaction: u64, reply: Reply) -> Result<Response> {
        let [epoch, snapshot, durable_revision, catalog_version, result] = reply.fields()?;
        let position = Position {
            transaction,
            epoch: epoch.unsigned()?,
            snapshot: snapshot.unsigned()?,
        };
        let durable_revision = durable_revision.unsigned()?;

        let mut known = lock(&self.known);
        if known.epoch == position.epoch {
            // Replies arrive in any order, and one that did not wait for the WAL has zero.
            known.durable_revision = known.durable_revision.max(durable_revision);
        } else {
            // A new leader may reuse revision numbers, so what was known no longer applies.
            self.has_new_epoch.store(true, Ordering::Relaxed);
            known.epoch = position.epoch;
            known.durable_revision = durable_revision;
        }
        Ok(Response {
            position,
            catalog_version: catalog_version.unsigned()?,
            result,
        })
    }
}
