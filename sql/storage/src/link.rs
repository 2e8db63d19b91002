//! Connections to the engine's internal socket. In a replica set or cluster, the local engine
//! tunnels them to the right leader.

mod connection;
mod order;

pub(crate) use connection::Connection;
pub(crate) use order::{Reservation, SendOrder};

use crate::lock;
use crate::resp::{Args, Reply};
use bytes::Bytes;
use connection::BlockingConnection;
use sql_types::{Error, Result, sqlstate};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, RwLockWriteGuard};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::runtime::{self, Handle};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};
use wire::{Code, Redirect};

/// How long a request waits for an election, recovery or partition move.
const RETRY_WINDOW: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(50);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
const IDLE_CONNECTIONS_MAX: usize = 64;
const PIPELINE_DEPTH_MAX: usize = 1024;

/// The codes of errors that [`crate::Database`] handles itself: a commit is in the way, or
/// timestamps must be reserved.
pub(crate) const PENDING: &str = "XXP01";
pub(crate) const NO_CLOCK: &str = "XXP02";

/// How to reach the engine.
pub struct Config {
    /// The name of its abstract Unix socket.
    pub socket: String,
    /// The secret of that socket.
    pub secret: String,
    /// Whether the leader may be another node.
    pub is_replica_set: bool,
}

pub(crate) enum Target {
    ThisNode,
    Leader,
    /// The leader that owns this store.
    Store(String),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// On a connection that all sessions share, for requests with quick replies.
    Pipelined,
    /// On another shared connection, for `TRY` requests, whose replies wait for neither a lock nor
    /// the WAL.
    Immediate,
    /// The same request on a connection of its own, which blocks the calling thread. That spares
    /// two handovers between threads, if the caller is not on one that polls the sockets.
    Direct,
    /// On a third shared connection, for commits that wait only for the WAL. It is not repeated if
    /// it may have run.
    Commit,
    /// On a connection of its own. Dropping the future cancels a blocked request.
    Exclusive,
    /// The same, but not repeated if it may have run.
    AtMostOnce,
}

impl Delivery {
    fn is_shared(self) -> bool {
        matches!(
            self,
            Delivery::Pipelined | Delivery::Immediate | Delivery::Commit
        )
    }

    /// Whether the request has `TRY`.
    pub(crate) fn never_waits(self) -> bool {
        matches!(self, Delivery::Immediate | Delivery::Direct)
    }

    fn may_repeat(self) -> bool {
        !matches!(self, Delivery::Commit | Delivery::AtMostOnce)
    }
}

type Call = (Bytes, oneshot::Sender<Reply>);

/// A shared connection.
struct Pipeline {
    /// `None` if all runtimes use it.
    runtime: Option<runtime::Id>,
    delivery: Delivery,
    calls: mpsc::Sender<Call>,
}

pub(crate) struct Link {
    config: Arc<Config>,
    target: Target,
    /// The store's hash slot, once a redirect has named it.
    slot: OnceLock<u16>,
    idle: Mutex<Vec<Connection>>,
    idle_blocking: Mutex<Vec<BlockingConnection>>,
    pipelines: RwLock<Vec<Pipeline>>,
    is_per_runtime: bool,
    /// Whether the last connection that was opened leads to another node.
    is_tunnelled: AtomicBool,
}

impl Link {
    pub(crate) fn new(config: &Arc<Config>, target: Target) -> Link {
        Link {
            config: config.clone(),
            target,
            slot: OnceLock::new(),
            idle: Mutex::default(),
            idle_blocking: Mutex::default(),
            pipelines: RwLock::default(),
            is_per_runtime: false,
            is_tunnelled: AtomicBool::new(false),
        }
    }

    /// Gives each runtime its own shared connections, so that a request wakes no other thread.
    pub(crate) fn per_runtime(self) -> Link {
        Link {
            is_per_runtime: true,
            ..self
        }
    }

    /// Only a hint, since the leader may have changed.
    pub(crate) fn is_tunnelled(&self) -> bool {
        self.is_tunnelled.load(Ordering::Relaxed)
    }

    /// Sends requests in turn on one connection, stops at an error, and returns the last reply.
    pub(crate) async fn call(&self, requests: &[Bytes], delivery: Delivery) -> Result<Reply> {
        self.call_in_order(requests, delivery, None).await
    }

    /// Like [`Link::call`]. With a reservation, it follows the requests that have earlier ones.
    pub(crate) async fn call_in_order(
        &self,
        requests: &[Bytes],
        delivery: Delivery,
        reservation: Option<&Reservation>,
    ) -> Result<Reply> {
        if let Some(reservation) = reservation.filter(|_| !delivery.is_shared()) {
            reservation.release();
        }
        let mut first_failure = None;
        loop {
            let mut is_sent = false;
            let result = match (delivery, requests) {
                #[cfg(test)]
                (_, [request]) if self.config.secret.is_empty() => {
                    crate::simulation::send(&self.config.socket, request, &mut is_sent).await
                }
                (_, [request]) if delivery.is_shared() => {
                    self.send_shared(request, delivery, reservation, &mut is_sent)
                        .await
                }
                (Delivery::Direct, [request]) => self.send_directly(request).await,
                _ => Box::pin(timeout(
                    REPLY_TIMEOUT,
                    self.send_alone(requests, &mut is_sent),
                ))
                .await
                .unwrap_or_else(|late| Err(late.into())),
            };
            let cause = match result {
                Ok(Reply::Error(error)) if self.should_retry(&error) => error,
                Ok(Reply::Error(error)) => return Err(translate(&error)),
                Ok(reply) => return Ok(reply),
                Err(_) if is_sent && !delivery.may_repeat() => {
                    let message = "lost the connection to the leader; the transaction may or may \
                        not have committed";
                    return Err(Error::new(
                        sqlstate::TRANSACTION_RESOLUTION_UNKNOWN,
                        message,
                    ));
                }
                Err(error) => match self.slot.get() {
                    Some(slot) => {
                        format!("cannot reach the leader of the group with slot {slot} ({error})")
                    }
                    None => format!("cannot reach a leader ({error})"),
                },
            };
            self.disconnect();
            if first_failure.get_or_insert_with(Instant::now).elapsed() > RETRY_WINDOW {
                return Err(Error::new(
                    sqlstate::CANNOT_CONNECT_NOW,
                    format!("the database is unavailable: {cause}"),
                ));
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Closes the connections that are not in use, and the shared ones after their last replies.
    pub(crate) fn disconnect(&self) {
        lock(&self.idle).clear();
        lock(&self.idle_blocking).clear();
        self.pipelines_mut().clear();
    }

    /// These errors mean that the request did not run.
    fn should_retry(&self, error: &str) -> bool {
        if let Some(redirect) = Redirect::parse_moved(error) {
            // A store's slot never changes, so it may be known already.
            _ = self.slot.set(redirect.slot.0);
            return true;
        }
        match Code::of(error) {
            Code::ReadOnly => self.config.is_replica_set,
            Code::Busy | Code::ClusterDown | Code::Loading | Code::TryAgain | Code::Unblocked => {
                true
            }
            _ => false,
        }
    }

    async fn send_shared(
        &self,
        request: &Bytes,
        delivery: Delivery,
        reservation: Option<&Reservation>,
        is_sent: &mut bool,
    ) -> io::Result<Reply> {
        // Requests keep their order only on one connection.
        let is_per_runtime = self.is_per_runtime && reservation.is_none();
        let runtime = is_per_runtime.then(|| Handle::current().id());
        let calls = match self.pipeline(runtime, delivery) {
            Some(calls) => calls,
            None => Box::pin(self.open_pipeline(runtime, delivery)).await?,
        };
        let (sender, reply) = oneshot::channel();
        let call = (request.clone(), sender);
        *is_sent = match reservation {
            Some(reservation) if let Ok(permit) = calls.clone().try_reserve_owned() => {
                reservation.send(permit, call);
                true
            }
            _ => {
                // The capacity may be held by requests that wait for this one.
                reservation.inspect(|reservation| reservation.release());
                calls.send(call).await.is_ok()
            }
        };
        // A sender would keep the connection open.
        drop(calls);
        reply
            .await
            .map_err(|_| io::ErrorKind::ConnectionReset.into())
    }

    async fn send_directly(&self, request: &[u8]) -> io::Result<Reply> {
        let idle = lock(&self.idle_blocking).pop();
        let mut connection = match idle {
            Some(connection) => connection,
            None => Box::pin(self.connection()).await?.into_blocking()?,
        };
        let Some(reply) = connection.call(request)? else {
            // From here on the statement can be cancelled.
            let mut connection = connection.into_polled()?;
            return Box::pin(timeout(REPLY_TIMEOUT, connection.receive())).await?;
        };
        let mut idle = lock(&self.idle_blocking);
        if idle.len() < IDLE_CONNECTIONS_MAX {
            idle.push(connection);
        }
        Ok(reply)
    }

    async fn send_alone(&self, requests: &[Bytes], is_sent: &mut bool) -> io::Result<Reply> {
        let mut connection = self.connection().await?;
        let mut reply = Reply::Null;
        for request in requests {
            connection.stream.write_all(request).await?;
            *is_sent = true;
            reply = connection.receive().await?;
            if matches!(reply, Reply::Error(_)) {
                break;
            }
        }
        let mut idle = lock(&self.idle);
        // The oldest goes, which may belong to a runtime that no longer uses this store.
        if idle.len() == IDLE_CONNECTIONS_MAX {
            idle.remove(0);
        }
        idle.push(connection);
        Ok(reply)
    }

    fn pipeline(
        &self,
        runtime: Option<runtime::Id>,
        delivery: Delivery,
    ) -> Option<mpsc::Sender<Call>> {
        let pipelines = self
            .pipelines
            .read()
            .unwrap_or_else(PoisonError::into_inner);
        let is_own = |own: &&Pipeline| own.runtime == runtime && own.delivery == delivery;
        pipelines.iter().find(is_own).map(|own| own.calls.clone())
    }

    async fn open_pipeline(
        &self,
        runtime: Option<runtime::Id>,
        delivery: Delivery,
    ) -> io::Result<mpsc::Sender<Call>> {
        let connection = self.connection().await?;
        // Another task may have been faster.
        if let Some(calls) = self.pipeline(runtime, delivery) {
            return Ok(calls);
        }
        let (calls, receiver) = mpsc::channel(PIPELINE_DEPTH_MAX);
        tokio::spawn(connection.run_pipeline(receiver));
        self.pipelines_mut().push(Pipeline {
            runtime,
            delivery,
            calls: calls.clone(),
        });
        Ok(calls)
    }

    fn pipelines_mut(&self) -> RwLockWriteGuard<'_, Vec<Pipeline>> {
        self.pipelines
            .write()
            .unwrap_or_else(PoisonError::into_inner)
    }

    async fn connection(&self) -> io::Result<Connection> {
        let runtime = Handle::current().id();
        let take_idle = || {
            let mut idle = lock(&self.idle);
            let position = idle.iter().rposition(|own| own.runtime == runtime)?;
            Some(idle.remove(position))
        };
        match std::iter::from_fn(take_idle).find(Connection::is_open) {
            Some(connection) => Ok(connection),
            None => Box::pin(timeout(CONNECT_TIMEOUT, self.connect())).await?,
        }
    }

    async fn connect(&self) -> io::Result<Connection> {
        if self.config.is_replica_set && !matches!(self.target, Target::ThisNode) {
            let (mut tunnel, greeting) = match self.slot.get() {
                Some(slot) => {
                    Connection::open(
                        &self.config,
                        ".route",
                        &[&b"S"[..], &slot.to_be_bytes()].concat(),
                    )
                    .await?
                }
                None => Connection::open(&self.config, ".leader", &[]).await?,
            };
            let is_tunnelled = greeting != "ME";
            self.is_tunnelled.store(is_tunnelled, Ordering::Relaxed);
            if is_tunnelled {
                return self.attach(&mut tunnel).await.map(|_| tunnel);
            }
        }
        let (mut connection, _) = Connection::open(&self.config, "", &[]).await?;
        if let Some(core) = self.attach(&mut connection).await? {
            (connection, _) = Connection::open(&self.config, &format!(".{core}"), &[]).await?;
            self.attach(&mut connection).await?;
        }
        Ok(connection)
    }

    /// Gets access to the store, if that is the target, and returns its core.
    async fn attach(&self, connection: &mut Connection) -> io::Result<Option<i64>> {
        let Target::Store(name) = &self.target else {
            return Ok(None);
        };
        connection
            .stream
            .write_all(&Args::of(&["GATEWAY", "SQL", "ATTACH", &format!("sql/{name}")]).request())
            .await?;
        connection
            .receive()
            .await?
            .integer()
            .map(Some)
            .map_err(io::Error::other)
    }
}

fn translate(error: &str) -> Error {
    let (_, message) = wire::error::split(error);
    let code = match Code::of(error) {
        Code::Aborted | Code::Conflict | Code::FutureRevision => {
            return serialization_failure(message);
        }
        Code::Compacted => return snapshot_too_old(),
        Code::Pending => PENDING,
        Code::NoClock => NO_CLOCK,
        Code::Deadlock => sqlstate::DEADLOCK_DETECTED,
        Code::NoWait => sqlstate::LOCK_NOT_AVAILABLE,
        Code::TooLarge => sqlstate::PROGRAM_LIMIT_EXCEEDED,
        Code::OutOfMemory => return storage_full(message),
        Code::Misconf => sqlstate::DISK_FULL,
        Code::ReadOnly => sqlstate::READ_ONLY_SQL_TRANSACTION,
        Code::WrongPass | Code::NoAuth => sqlstate::INVALID_PASSWORD,
        Code::Denied | Code::Locked | Code::NoPerm => sqlstate::INVALID_AUTHORIZATION_SPECIFICATION,
        _ => sqlstate::SYSTEM_ERROR,
    };
    Error::new(code, message)
}

fn storage_full(cause: &str) -> Error {
    Error::new(sqlstate::OUT_OF_MEMORY, cause).with_hint(
        "Tables must fit in maxmemory and disk-limit, and in any quota of namespace 0. A \
         transaction needs space for its writes beside the old rows. Raise one of those limits, \
         or delete data.",
    )
}

fn snapshot_too_old() -> Error {
    serialization_failure("the snapshot is too old")
        .with_detail(
            "The row versions that it needs no longer fit in memory, or its lease expired.",
        )
        .with_hint("Retry the transaction. To keep more versions, raise maxmemory or disk-limit.")
}

pub(crate) fn serialization_failure(cause: &str) -> Error {
    Error::new(
        sqlstate::SERIALIZATION_FAILURE,
        format!("could not serialize access: {cause}"),
    )
    .with_hint("The transaction might succeed if retried.")
}
