//! Connections to the engine's internal socket. In a replica set or cluster, the local engine
//! tunnels them to the right leader.

use crate::lock;
use crate::resp::{Args, Decoder, Reply};
use bytes::{Bytes, BytesMut};
use sql_types::{Error, Result, sqlstate};
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, MissedTickBehavior, sleep, timeout};
use wire::{Code, Redirect, ServerError};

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
    /// On a connection of its own. Dropping the future cancels a blocked request.
    Exclusive,
    /// The same, but not repeated if it may have run.
    AtMostOnce,
}

type Call = (Bytes, oneshot::Sender<Reply>);

pub(crate) struct Link {
    config: Arc<Config>,
    target: Target,
    /// The store's hash slot, once a redirect has named it.
    slot: OnceLock<u16>,
    idle: Mutex<Vec<Connection>>,
    /// For [`Delivery::Pipelined`] and [`Delivery::Immediate`].
    pipelines: Mutex<[Option<mpsc::Sender<Call>>; 2]>,
}

impl Link {
    pub(crate) fn new(config: &Arc<Config>, target: Target) -> Link {
        Link {
            config: config.clone(),
            target,
            slot: OnceLock::new(),
            idle: Mutex::default(),
            pipelines: Mutex::default(),
        }
    }

    /// Sends requests in turn on one connection, stops at an error, and returns the last reply.
    pub(crate) async fn call(&self, requests: &[Bytes], delivery: Delivery) -> Result<Reply> {
        let mut first_failure = None;
        loop {
            let mut is_sent = false;
            let result = match (delivery, requests) {
                #[cfg(test)]
                (_, [request]) if self.config.secret.is_empty() => {
                    crate::simulation::send(&self.config.socket, request, &mut is_sent).await
                }
                (Delivery::Pipelined | Delivery::Immediate, [request]) => {
                    self.send_shared(request, delivery).await
                }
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
                Err(_) if is_sent && delivery == Delivery::AtMostOnce => {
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

    /// Closes the connections that are not in use.
    pub(crate) fn disconnect(&self) {
        lock(&self.idle).clear();
        *lock(&self.pipelines) = [None, None];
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

    async fn send_shared(&self, request: &Bytes, delivery: Delivery) -> io::Result<Reply> {
        let (sender, reply) = oneshot::channel();
        _ = self
            .pipeline(usize::from(delivery == Delivery::Immediate))
            .await?
            .send((request.clone(), sender))
            .await;
        reply
            .await
            .map_err(|_| io::ErrorKind::ConnectionReset.into())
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
        if idle.len() < IDLE_CONNECTIONS_MAX {
            idle.push(connection);
        }
        Ok(reply)
    }

    async fn pipeline(&self, number: usize) -> io::Result<mpsc::Sender<Call>> {
        if let Some(sender) = lock(&self.pipelines)[number].clone() {
            return Ok(sender);
        }
        let (sender, calls) = mpsc::channel(PIPELINE_DEPTH_MAX);
        tokio::spawn(self.connection().await?.run_pipeline(calls));
        Ok(lock(&self.pipelines)[number].get_or_insert(sender).clone())
    }

    async fn connection(&self) -> io::Result<Connection> {
        match std::iter::from_fn(|| lock(&self.idle).pop()).find(Connection::is_open) {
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
            if greeting != "ME" {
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

pub(crate) struct Connection {
    pub(crate) stream: UnixStream,
    decoder: Decoder,
}

impl Connection {
    pub(crate) async fn open(
        config: &Config,
        suffix: &str,
        route: &[u8],
    ) -> io::Result<(Connection, Bytes)> {
        let stream = UnixStream::connect(format!("\0{}{suffix}", config.socket)).await?;
        let mut connection = Connection {
            stream,
            decoder: Decoder::default(),
        };
        connection
            .stream
            .write_all(
                &[
                    &Args::of(&["GATEWAY", "OPEN", &config.secret]).request(),
                    route,
                ]
                .concat(),
            )
            .await?;
        match connection.receive().await? {
            Reply::Bytes(greeting) => Ok((connection, greeting)),
            other => Err(io::Error::other(format!("{other:?}"))),
        }
    }

    fn is_open(&self) -> bool {
        self.stream
            .try_read(&mut [0])
            .is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }

    async fn receive(&mut self) -> io::Result<Reply> {
        loop {
            if let Some(reply) = self.decoder.decode()? {
                return Ok(reply);
            }
            if self.stream.read_buf(&mut self.decoder.input).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Runs until the connection fails or the link drops it. Callers then repeat their unanswered
    /// requests.
    async fn run_pipeline(mut self, mut calls: mpsc::Receiver<Call>) -> Option<()> {
        let (mut reader, mut writer) = self.stream.split();
        let mut output = BytesMut::new();
        let mut waiting = VecDeque::new();
        // One timer for the connection costs less than one for each request.
        let mut checks = tokio::time::interval(REPLY_TIMEOUT / 2);
        let mut is_stalled = false;
        let mut batch = Vec::new();
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                call = calls.recv(), if waiting.len() < PIPELINE_DEPTH_MAX => {
                    batch.push(call?);
                    // The other sessions that are ready add their requests, so that one write
                    // carries them all.
                    tokio::task::yield_now().await;
                    batch.extend(
                        std::iter::from_fn(|| calls.try_recv().ok())
                            .take(PIPELINE_DEPTH_MAX - waiting.len() - 1),
                    );
                    for (request, sender) in batch.drain(..) {
                        output.extend_from_slice(&request);
                        waiting.push_back(sender);
                    }
                }
                written = writer.write_buf(&mut output),
                if !output.is_empty() => written.map(drop).ok()?,
                read = reader.read_buf(&mut self.decoder.input) => {
                    read.ok().filter(|bytes| *bytes > 0)?;
                    is_stalled = false;
                    while let Some(reply) = self.decoder.decode().ok()? {
                        _ = waiting.pop_front()?.send(reply);
                    }
                }
                _ = checks.tick() => if std::mem::replace(&mut is_stalled, !waiting.is_empty()) {
                    return None;
                },
            }
        }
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
        Code::OutOfMemory => sqlstate::OUT_OF_MEMORY,
        Code::ReadOnly => sqlstate::READ_ONLY_SQL_TRANSACTION,
        Code::WrongPass | Code::NoAuth => sqlstate::INVALID_PASSWORD,
        Code::Denied | Code::Locked | Code::NoPerm => sqlstate::INVALID_AUTHORIZATION_SPECIFICATION,
        _ => sqlstate::SYSTEM_ERROR,
    };
    Error::new(code, message)
}

/// Whether the engine lacks a `GATEWAY SQL` request, as release 0.2.0 does for the newer ones.
pub(crate) fn is_unknown_request(error: &Error) -> bool {
    *error == translate(&ServerError::Syntax.to_string())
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
