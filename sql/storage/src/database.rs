//! One database's link, and the lease that keeps this process's locks and snapshots alive.

use crate::link::{Delivery, Link, Target};
use crate::resp::{Args, Reply};
use crate::transaction::{BATCH_KEYS_MAX, unpack};
use crate::{Config, Isolation, KeyRange, Transaction, lock};
use bytes::Bytes;
use sql_types::Result;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::runtime::Handle;

const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// Connections close after this many intervals without a transaction.
const IDLE_INTERVALS: u64 = 30;
const BLOCKING_COMMANDS: [&str; 4] = ["SQL.LOCK", "SQL.COMMIT", "SQL.FORCECOMMIT", "SQL.SYNC"];
/// A blocked request is repeated at this interval, which is when the engine notices expired leases.
const BLOCK_MS: u64 = 500;

static NEXT_TRANSACTION: AtomicU64 = AtomicU64::new(1);

/// A key space with transactions.
#[derive(Clone)]
pub struct Database(Arc<Shared>);

struct Shared {
    name: String,
    client: u64,
    is_level_4: Arc<AtomicBool>,
    link: Link,
    /// Belongs to the renewal thread.
    renewal_link: Link,
    state: Mutex<State>,
    ids: tokio::sync::Mutex<IdBlock>,
}

#[derive(Default)]
struct State {
    /// Open transactions with their snapshots, or zero.
    open: BTreeMap<u64, u64>,
    idle_intervals: u64,
    /// The engine's last known epoch, and the newest revision known to be durable in it.
    epoch: u64,
    durable: u64,
}

/// Reserved IDs. They are valid only in their epoch, because a failover may lose the reservation.
#[derive(Default)]
pub(crate) struct IdBlock {
    pub(crate) epoch: u64,
    pub(crate) unused: Range<u64>,
}

/// What a request says about its transaction. Zero means none yet.
#[derive(Clone, Copy, Default)]
pub(crate) struct Position {
    pub(crate) transaction: u64,
    pub(crate) epoch: u64,
    pub(crate) snapshot: u64,
}

pub(crate) struct Response {
    pub(crate) position: Position,
    pub(crate) catalog_version: u64,
    pub(crate) result: Reply,
}

impl Database {
    pub(crate) fn open(config: &Arc<Config>, name: &str, client: u64, is_level_4: &Arc<AtomicBool>, renewals: &Handle) -> Database {
        let [link, renewal_link] = [(); 2].map(|()| Link::new(config, Target::Store(name.to_owned())));
        let shared = Arc::new(Shared {
            name: name.to_owned(),
            client,
            is_level_4: is_level_4.clone(),
            link,
            renewal_link,
            state: Mutex::default(),
            ids: Default::default(),
        });
        renewals.spawn(keep_lease(Arc::downgrade(&shared)));
        Database(shared)
    }

    /// Starts a transaction without any I/O.
    pub fn begin(&self, isolation: Isolation) -> Transaction {
        let mut state = lock(&self.0.state);
        // Numbered under the lock, so that a renewal lists every open transaction below its own number.
        let number = NEXT_TRANSACTION.fetch_add(1, Ordering::Relaxed);
        state.open.insert(number, 0);
        state.idle_intervals = 0;
        Transaction::new(self.clone(), number, isolation)
    }

    /// Estimates the committed keys in a range. O(log n).
    pub async fn count(&self, range: &KeyRange) -> Result<u64> {
        let args = Args::default().arg(&range.start).arg(&range.end);
        self.call("SQL.COUNT", Position::default(), &args, Delivery::Immediate).await?.result.unsigned()
    }

    /// The newest keys and values at positions within a range, until they exceed `bytes_max`. It needs feature level 4.
    #[doc(hidden)]
    pub async fn sample(&self, range: &KeyRange, mut positions: &[u64], bytes_max: usize) -> Result<Vec<(Bytes, Bytes)>> {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while !positions.is_empty() && bytes < bytes_max {
            let args = positions.iter().copied().take(BATCH_KEYS_MAX).fold(Args::default().arg(&range.start).arg(&range.end), Args::number);
            let [packed, answered] = self.call("SQL.SAMPLE", Position::default(), &args, Delivery::Exclusive).await?.result.fields()?;
            positions = positions.get(answered.unsigned()?.max(1) as usize..).unwrap_or_default();
            let mut packed = packed.bytes()?;
            bytes += packed.len();
            while !packed.is_empty() {
                rows.push((unpack(&mut packed)?, unpack(&mut packed)?));
            }
        }
        Ok(rows)
    }

    /// Deletes all data. The store's name must not be used again.
    pub async fn destroy(&self) -> Result<()> {
        self.call("SQL.DESTROY", Position::default(), &Args::default(), Delivery::Exclusive).await?;
        self.0.link.disconnect();
        Ok(())
    }

    /// Whether every node of the cluster is at feature level 4.
    #[doc(hidden)]
    pub fn is_level_4(&self) -> bool {
        self.0.is_level_4.load(Ordering::Relaxed)
    }

    pub(crate) fn is_in_use(&self) -> bool {
        Arc::strong_count(&self.0) > 1 || lock(&self.0.state).idle_intervals < IDLE_INTERVALS
    }

    pub(crate) async fn id_block(&self) -> tokio::sync::MutexGuard<'_, IdBlock> {
        self.0.ids.lock().await
    }

    pub(crate) fn epoch(&self) -> u64 {
        lock(&self.0.state).epoch
    }

    /// Keeps a snapshot under a number that no transaction has.
    pub(crate) fn pin(&self, snapshot: u64) -> u64 {
        let mut state = lock(&self.0.state);
        let number = NEXT_TRANSACTION.fetch_add(1, Ordering::Relaxed);
        state.open.insert(number, snapshot);
        number
    }

    pub(crate) fn move_pin(&self, pin: u64, transaction: u64) {
        let open = &mut lock(&self.0.state).open;
        let snapshot = open.remove(&pin).unwrap_or(0);
        open.entry(transaction).and_modify(|pinned| *pinned = snapshot);
    }

    pub(crate) fn unpin(&self, transaction: u64) {
        lock(&self.0.state).open.entry(transaction).and_modify(|pinned| *pinned = 0);
    }

    pub(crate) fn end(&self, transaction: u64) {
        lock(&self.0.state).open.remove(&transaction);
    }

    /// Releases the locks taken since a savepoint, or all for zero.
    pub(crate) async fn release(&self, position: Position, savepoint: u64) -> Result<()> {
        Box::pin(self.call("SQL.RELEASE", position, &Args::default().number(savepoint), Delivery::AtMostOnce)).await.map(drop)
    }

    /// Sends a command. The snapshot in the response stays pinned until the transaction's next one.
    /// An immediate request that would have to wait is repeated where it can.
    pub(crate) async fn call(&self, command: &str, position: Position, args: &Args, delivery: Delivery) -> Result<Response> {
        self.call_on(&self.0.link, command, position, args, delivery).await
    }

    async fn call_on(&self, link: &Link, command: &str, at: Position, args: &Args, delivery: Delivery) -> Result<Response> {
        let may_block = BLOCKING_COMMANDS.contains(&command);
        let fallback = match delivery {
            Delivery::Immediate if may_block => Delivery::Exclusive,
            Delivery::Immediate => Delivery::Pipelined,
            other => other,
        };
        let mut delivery = if self.is_level_4() { delivery } else { fallback };
        let [epoch, snapshot, durable, catalog_version, result] = loop {
            let header = [self.0.client, at.transaction, at.epoch, at.snapshot, lock(&self.0.state).durable];
            let header = header.into_iter().fold(Args::of(&[command, &self.0.name]), Args::number);
            let header = match delivery {
                Delivery::Immediate => header.arg("TRY"),
                _ if may_block => header.arg("BLOCK").number(BLOCK_MS),
                _ => header,
            };
            // Null means that the request has to wait, or is still blocked.
            if let Some(fields) = link.call(&[header.append(args).request()], delivery).await?.optional(Reply::fields)? {
                break fields;
            }
            delivery = fallback;
        };
        let position = Position { epoch: epoch.unsigned()?, snapshot: snapshot.unsigned()?, ..at };
        let mut state = lock(&self.0.state);
        state.durable = durable.unsigned()?.max(if state.epoch == position.epoch { state.durable } else { 0 });
        state.epoch = position.epoch;
        state.open.entry(at.transaction).and_modify(|pinned| *pinned = position.snapshot);
        Ok(Response { position, catalog_version: catalog_version.unsigned()?, result })
    }

    /// Returns whether the engine has released locks left to free, which further renewals do.
    async fn renew(&self) -> Result<bool> {
        let (transaction, args) = {
            let state = lock(&self.0.state);
            let oldest_snapshot = state.open.values().filter(|snapshot| **snapshot != 0).min().unwrap_or(&0);
            let args = state.open.keys().copied().fold(Args::default().number(*oldest_snapshot), Args::number);
            (NEXT_TRANSACTION.fetch_add(1, Ordering::Relaxed), args)
        };
        let position = Position { transaction, ..Position::default() };
        self.call_on(&self.0.renewal_link, "SQL.RENEW", position, &args, Delivery::Exclusive).await?.result.flag()
    }
}

async fn keep_lease(shared: Weak<Shared>) {
    loop {
        tokio::time::sleep(RENEWAL_INTERVAL).await;
        let Some(database) = shared.upgrade().map(Database) else { return };
        let idle_intervals = {
            let mut state = lock(&database.0.state);
            state.idle_intervals = if state.open.is_empty() { state.idle_intervals + 1 } else { 0 };
            state.idle_intervals
        };
        if idle_intervals <= 2 {
            while database.renew().await.inspect_err(|error| tracing::debug!(%error, "cannot renew the SQL lease")).unwrap_or(false) {}
        } else if idle_intervals == IDLE_INTERVALS {
            database.0.link.disconnect();
            database.0.renewal_link.disconnect();
        }
    }
}
