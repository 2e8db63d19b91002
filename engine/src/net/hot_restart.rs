//! The workers' side of a hot restart, which replaces the process while clients stay connected.
//!
//! The old server starts the new one and passes it the listening sockets. Without a data directory,
//! it also replicates its keys to it. It then shuts down normally, but transfers each idle client's
//! socket and session state. Clients that cannot be transferred get their replies and are closed:
//! TLS clients and those with subscriptions, transactions, tracking or a blocking command.
//!
//! Until it has the data, the new server only listens on its gateway socket, and client input waits
//! in the kernel.

mod clients;
mod stores;

pub(crate) use stores::release_stores;

use crate::net::connection::{Connection, Modes, Names};
use crate::psync::replica::{FailoverState, Stage};
use crate::shared_state::SharedState;
use auth::LoginToken;
use config::baseline::RuntimeChange;
use netio::FdChannel;
use serde::{Deserialize, Serialize};
use shards::Db;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;
use std::{io, thread};
use upstream::Peer;
use wire::Proto;

/// The polling interval of the restart thread.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Hot restart state shared between the restart thread and the workers.
#[derive(Debug, Default)]
pub struct HotRestart {
    /// Clients are not accepted yet.
    is_on_standby: AtomicBool,
    /// The number of cores that have completed the takeover.
    settled: AtomicUsize,
    /// In-process connections for core 0 to adopt.
    internal_connections: Mutex<Vec<UnixStream>>,
    /// Clients transferred from the old server.
    transferred: Mutex<Vec<(TransferredClient, OwnedFd)>>,
    /// The channel to the new server.
    successor: OnceLock<FdChannel>,
    /// The final replication offset.
    final_offset: AtomicU64,
    stores: stores::StoreTransfer,
}

/// Messages between the old and the new process, in protocol order.
#[derive(Serialize, Deserialize)]
pub enum RestartMessage {
    /// From the launcher: the new process has started.
    Launched {
        /// The new process's ID.
        pid: u32,
    },
    /// The new process could not be started.
    NotLaunched {
        /// The OS error.
        why: String,
    },
    /// Carries a listening socket.
    Listener,
    /// Carries the temporary file through which the data passes, if memory has no room for two
    /// copies.
    Spool,
    /// All listeners were sent. Carries a connection to the old server if keys must be replicated
    /// from it.
    Begin,
    /// The new server is ready for the old one to shut down.
    Ready,
    /// Carries an idle client's socket.
    Guest(TransferredClient),
    /// A script cache entry.
    Script {
        /// The source.
        text: String,
        /// Only `SCRIPT FLUSH` removes it.
        stays: bool,
    },
    /// The old server has released all resources.
    Ended {
        /// Its final replication offset.
        said: u64,
        /// The settings that were changed at run time. Refusing a message without them would lose
        /// the data of a server that has already stopped.
        #[serde(default)]
        settings: Vec<RuntimeChange>,
    },
    /// The new server is accepting clients.
    Serving {
        /// The new process's ID.
        pid: u32,
    },
}

impl RestartMessage {
    /// Sends the message, optionally with a duplicate of a socket.
    ///
    /// # Errors
    /// See [`FdChannel::send`].
    pub fn send(&self, channel: &FdChannel, socket: Option<BorrowedFd<'_>>) -> io::Result<()> {
        channel.send(&serde_json::to_vec(self)?, socket)
    }

    /// Waits for the next message. Returns `None` if the other process has closed the channel.
    ///
    /// # Errors
    /// If reading or decoding fails.
    pub fn receive(channel: &FdChannel) -> io::Result<Option<(RestartMessage, Option<OwnedFd>)>> {
        let Some((words, socket)) = channel.receive()? else {
            return Ok(None);
        };
        Ok(Some((serde_json::from_slice(&words)?, socket)))
    }
}

/// The session state of a transferred client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferredClient {
    core: u16,
    db: u16,
    resp3: bool,
    /// The authenticated user.
    user: Option<String>,
    /// The token that authenticated it.
    #[serde(default)]
    token: Option<Box<LoginToken>>,
    name: String,
    lib_name: String,
    lib_version: String,
    unix: bool,
    cluster_port: bool,
    readonly: bool,
    /// `CLIENT RESTORE-EXPIRY ON`.
    #[serde(default)]
    importer: bool,
    /// It has come through the memcached port.
    #[serde(default)]
    memcached: bool,
}

impl HotRestart {
    /// Accepts no clients until [`HotRestart::let_in`].
    pub(crate) fn hold_new_clients(&self) {
        self.is_on_standby.store(true, Ordering::Release);
    }

    /// Makes every core listen and adopt its transferred clients on its next periodic tick.
    pub fn let_in(&self) {
        self.is_on_standby.store(false, Ordering::Release);
    }

    /// Whether all `cores` have opened their listeners, which takes two periodic ticks.
    pub fn is_settled(&self, cores: usize) -> bool {
        self.settled.load(Ordering::Acquire) >= cores
    }

    /// Queues a transferred client for adoption.
    pub fn welcome(&self, client: TransferredClient, socket: OwnedFd) {
        lock(&self.transferred).push((client, socket));
    }

    /// Sets the channel to which clients are transferred at shutdown. Call only once.
    pub fn pass_on_to(&self, successor: FdChannel) {
        let known = self.successor.set(successor);
        assert!(
            known.is_ok(),
            "the channel to the new process is set only once"
        );
    }

    /// The channel to the new server, during a hot restart.
    pub fn successor(&self) -> Option<&FdChannel> {
        self.successor.get()
    }

    /// Opens an unrestricted in-process connection. Core 0 adopts it on its next periodic tick
    /// after recovery.
    pub fn call(&self) -> io::Result<UnixStream> {
        let (ours, theirs) = UnixStream::pair()?;
        lock(&self.internal_connections).push(theirs);
        Ok(ours)
    }

    /// The final replication offset.
    pub fn final_offset(&self) -> u64 {
        self.final_offset.load(Ordering::Acquire)
    }

    pub(crate) fn set_final_offset(&self, bytes: u64) {
        self.final_offset.store(bytes, Ordering::Release);
    }
}

impl SharedState {
    /// Whether a `FAILOVER` to a replica is in progress.
    pub fn is_failing_over(&self) -> bool {
        self.following.failover_state() != FailoverState::None
    }

    /// Starts to replicate from the old server over `from`.
    pub fn replicate_from(&self, from: OwnedFd) {
        self.following.replicate_from_socket(from);
    }

    /// Replicates from the old server over `from`, and waits for the full sync.
    ///
    /// # Errors
    /// If the connection closes first.
    pub fn receive_keys(&self, from: OwnedFd) -> Result<(), String> {
        self.replicate_from(from);
        while !self.following.is_up() {
            if self.following.is_handover_drained() {
                return Err("the connection closed before the full sync completed".into());
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Waits for the rest of the old server's replication stream, up to `final_offset`, then
    /// becomes a primary.
    ///
    /// # Errors
    /// If data is missing or the cores do not respond. Clients must not be accepted in that case.
    pub fn lead_after(&self, final_offset: u64) -> Result<(), String> {
        while !self.following.is_handover_drained() {
            thread::sleep(POLL_INTERVAL);
        }
        let report = self.following.report();
        if self.following.is_half()
            || report.stage != Stage::Waiting
            || report.offset < final_offset
        {
            return Err(format!(
                "incomplete replication stream from the old server: expected {final_offset} bytes, \
                 got {}",
                report.offset
            ));
        }
        let caller = self.succession.call().map_err(|error| error.to_string())?;
        let promoted =
            Peer::over(caller, "server itself").demand(&[b"REPLICAOF", b"NO", b"ONE", b"FORCE"]);
        promoted.map(drop).map_err(|error| error.to_string())
    }
}

/// Whether a core accepts clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum AcceptState {
    #[default]
    Open,
    /// Only on the gateway socket.
    GatewayOnly,
    /// Opened on the last periodic tick. By the next, all cores have claimed their listening
    /// sockets.
    Opened,
}

impl Connection {
    /// Whether the connection can be transferred once it is idle.
    fn is_plain(&self) -> bool {
        self.tls.is_none()
            && self.multi.as_ref().is_none_or(|multi| multi.is_closed())
            && self.caching.is_none()
            && (self.memcached.as_ref()).is_none_or(|session| session.parser.is_idle())
            && self.user.is_some()
            && self.dropped_db != Some(self.db)
            && self.modes.is_within(Modes::PASSED_ON)
    }
}

impl TransferredClient {
    fn describe(self, conn: &mut Connection) {
        let TransferredClient {
            db,
            resp3,
            name,
            lib_name,
            lib_version,
            unix,
            cluster_port,
            readonly,
            memcached,
            ..
        } = self;
        conn.db = Db(db);
        conn.memcached = memcached.then(Box::default);
        conn.proto = if resp3 { Proto::Resp3 } else { Proto::Resp2 };
        if [&name, &lib_name, &lib_version]
            .iter()
            .any(|text| !text.is_empty())
        {
            conn.names = Some(Box::new(Names {
                name,
                lib_name,
                lib_version,
                ..Names::default()
            }));
        }
        for (mode, is_on) in [
            (Modes::UNIX, unix),
            (Modes::CLUSTER_PORT, cluster_port),
            (Modes::READONLY, readonly),
            (Modes::MEMCACHED, memcached),
        ] {
            conn.modes.set(mode, is_on);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
