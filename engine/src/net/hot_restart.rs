//! One process takes the place of another while clients stay connected: the part of the cores, on both sides.
//!
//! The server that is to go starts the program anew and leaves it its listening sockets. If it keeps nothing on disk, it gives it its keys as well,
//! as to a replica. Then it ends as ever, but for its clients: each one that was answered is passed on, as a socket with a few words about it,
//! and goes on with the new server without noticing. Who cannot be passed on is answered and closed: clients that speak TLS, and those in
//! the middle of something that the new server would have to know, such as subscriptions, transactions, or a wait for a key.
//!
//! The new server stands aside until it has the data: it opens its gateway's door and no other listener, and clients wait in their sockets.

use crate::mesh::slot_map::CoreId;
use crate::net::connection::{Connection, Modes, Names};
use crate::psync::replica::Stage;
use crate::psync::upstream::Peer;
use crate::runtime::core::Core;
use crate::runtime::core::context;
use crate::shared_state::SharedState;
use netio::{ConnId, FdChannel, Kernel};
use serde::{Deserialize, Serialize};
use shards::Db;
use shards::wire::Proto;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::Duration;

/// How often a thread looks whether the cores have come further.
const LOOK: Duration = Duration::from_millis(2);

/// On the board: what the threads beside the cores and the cores tell each other of it.
#[derive(Debug, Default)]
pub struct HotRestart {
    /// Nobody is let in yet.
    is_aside: AtomicBool,
    /// Cores that are not on their way in any more, of a server that took another's place.
    settled: AtomicUsize,
    /// Connections of this process itself, for core 0.
    callers: Mutex<Vec<UnixStream>>,
    /// Clients of the server before this one.
    guests: Mutex<Vec<(TransferredClient, OwnedFd)>>,
    /// Where this server's clients go when it ends.
    heir: OnceLock<FdChannel>,
    /// Bytes of the stream to replicas when it had ended.
    said: AtomicU64,
}

/// What the two processes say to each other, the old one first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestartMessage {
    /// The new one has been started, says who did it.
    Launched {
        /// Its process.
        pid: u32,
    },
    /// It could not be.
    NotLaunched {
        /// What the system said.
        why: String,
    },
    /// With a socket on which the old one listens.
    Listener,
    /// That was all. With a connection to the old one if its keys have to be taken from there.
    Begin,
    /// The new one has what it needs, and the old one can end.
    Ready,
    /// With a client that was answered.
    Guest(TransferredClient),
    /// A script that clients may ask for by its digest.
    Script {
        /// Its text.
        text: String,
        /// Only `SCRIPT FLUSH` removes it.
        stays: bool,
    },
    /// The old one has let go of everything.
    Ended {
        /// How long its stream to replicas was.
        said: u64,
    },
    /// The new one serves.
    Serving {
        /// Its process.
        pid: u32,
    },
}

impl RestartMessage {
    /// Says it, with a copy of a socket.
    ///
    /// # Errors
    /// Those of [`FdChannel::say`].
    pub fn say(&self, passage: &FdChannel, socket: Option<BorrowedFd<'_>>) -> io::Result<()> {
        passage.say(&serde_json::to_vec(self)?, socket)
    }

    /// Waits for the next. `None` when the other process is gone.
    ///
    /// # Errors
    /// If it is none.
    pub fn hear(passage: &FdChannel) -> io::Result<Option<(RestartMessage, Option<OwnedFd>)>> {
        let Some((words, socket)) = passage.hear()? else { return Ok(None) };
        Ok(Some((serde_json::from_slice(&words)?, socket)))
    }
}

/// A client that is passed on, in a few words.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferredClient {
    core: u16,
    db: u16,
    resp3: bool,
    /// Who it has proven to be.
    user: Option<String>,
    name: String,
    lib_name: String,
    lib_version: String,
    unix: bool,
    cluster_port: bool,
    readonly: bool,
}

impl HotRestart {
    /// Lets nobody in until [`HotRestart::let_in`].
    pub(crate) fn stand_aside(&self) {
        self.is_aside.store(true, Ordering::Release);
    }

    /// Every core listens and takes its guests, within a tenth of a second.
    pub fn let_in(&self) {
        self.is_aside.store(false, Ordering::Release);
    }

    /// Whether every one of so many cores listens where it will, which takes a server that took another's place two tenths of a second.
    pub fn is_settled(&self, cores: usize) -> bool {
        self.settled.load(Ordering::Acquire) >= cores
    }

    /// A client of the server before this one.
    pub fn welcome(&self, guest: TransferredClient, socket: OwnedFd) {
        lock(&self.guests).push((guest, socket));
    }

    /// From now on clients of a server that ends are passed on. Once.
    pub fn pass_on_to(&self, heir: FdChannel) {
        let known = self.heir.set(heir);
        assert!(known.is_ok(), "a server has one heir");
    }

    /// Who takes this server's place, if somebody does.
    pub fn heir(&self) -> Option<&FdChannel> {
        self.heir.get()
    }

    /// Opens a connection to this server on which everything is allowed. Core 0 takes it within a tenth of a second, once there is no loading.
    pub fn call(&self) -> io::Result<UnixStream> {
        let (ours, theirs) = UnixStream::pair()?;
        lock(&self.callers).push(theirs);
        Ok(ours)
    }

    /// How long the stream to replicas was when it ended.
    pub fn said(&self) -> u64 {
        self.said.load(Ordering::Acquire)
    }

    pub(crate) fn note_said(&self, bytes: u64) {
        self.said.store(bytes, Ordering::Release);
    }
}

impl SharedState {
    /// Follows the server before this one over this connection to it, and waits until all of its keys are here.
    ///
    /// # Errors
    /// If the connection ends before that.
    pub fn receive_keys(&self, from: OwnedFd) -> Result<(), String> {
        self.following.be_given(from);
        while !self.following.is_up() {
            if self.following.is_heard_out() {
                return Err("it did not give all of its keys".into());
            }
            thread::sleep(LOOK);
        }
        Ok(())
    }

    /// Waits until everything is here that the server before this one has said, which is gone by now, and leads from then on.
    ///
    /// # Errors
    /// If something is missing, or the cores do not answer. Clients must not be let in then.
    pub fn lead_after(&self, said: u64) -> Result<(), String> {
        while !self.following.is_heard_out() {
            thread::sleep(LOOK);
        }
        let report = self.following.report();
        if self.following.is_half() || report.stage != Stage::Waiting || report.offset < said {
            return Err(format!("of {said} bytes that the server before this one has said, {} have come", report.offset));
        }
        let caller = self.succession.call().map_err(|error| error.to_string())?;
        let led = Peer::over(caller, "server itself").demand(&[b"REPLICAOF", b"NO", b"ONE"]);
        led.map(drop).map_err(|trouble| trouble.to_string())
    }
}

/// Whether a core lets clients in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum AcceptState {
    #[default]
    Open,
    /// Only through the gateway's door.
    Aside,
    /// Since the last round. All cores have taken their listening sockets by the next.
    Opened,
}

impl<K: Kernel> Core<K> {
    /// The part of a server that takes another's place, ten times a second.
    pub(crate) fn poll_hot_restart(&mut self) {
        match self.listeners.state() {
            AcceptState::Open => {}
            AcceptState::Aside if self.shared.succession.is_aside.load(Ordering::Acquire) || !self.knows_users() => {}
            AcceptState::Aside => {
                self.listeners.set_state(AcceptState::Opened);
                self.listeners.sync(&mut context!(self));
                self.adopt_clients();
            }
            AcceptState::Opened => {
                self.listeners.set_state(AcceptState::Open);
                if self.id == CoreId(0) {
                    self.listeners.open_inherited(&mut context!(self));
                }
                self.shared.succession.settled.fetch_add(1, Ordering::Release);
            }
        }
    }

    /// Takes connections of this process itself, which may do everything.
    pub(crate) fn take_callers(&mut self) {
        for caller in std::mem::take(&mut *lock(&self.shared.clone().succession.callers)) {
            if let Some(conn) = self.adopt_socket(caller.into()) {
                self.keep_connection(Connection { authenticated: true, ..conn });
            }
        }
    }

    fn adopt_clients(&mut self) {
        let shared = self.shared.clone();
        let is_mine = |(guest, _): &mut (TransferredClient, OwnedFd)| guest.core % self.placement.core_count() == self.id.0;
        let guests: Vec<_> = lock(&shared.succession.guests).extract_if(.., is_mine).collect();
        for (guest, socket) in guests {
            // Whoever is not known any more has to say who it is, on a connection of its own.
            let user = guest.user.as_ref().map(|name| self.auth.users().get(name.as_bytes()).filter(|user| user.is_on).cloned());
            if matches!(user, Some(None)) || guest.db >= self.executor.settings.db_count {
                continue;
            }
            let Some(mut conn) = self.adopt_socket(socket) else { continue };
            conn.belong_to_anybody(self.auth.users().default_user().clone());
            if let Some(user) = user.flatten() {
                conn.authenticated = true;
                conn.belong_to(user);
            }
            guest.describe(&mut conn);
            self.keep_connection(conn);
        }
    }

    /// Passes on every client that was answered, if there is somebody to take them. Whether some will be ready after a turn.
    pub(crate) fn transfer_clients(&mut self) -> bool {
        let shared = self.shared.clone();
        let Some(heir) = shared.succession.heir() else { return false };
        let mut is_any_left = false;
        let mut guests: Vec<(ConnId, TransferredClient)> = Vec::new();
        for conn in self.clients.iter().filter(|conn| conn.is_plain()) {
            match self.transferable_client(conn) {
                Some(guest) => guests.push((conn.id, guest)),
                // It was about to be passed on when more came from it.
                None if !conn.paused => {
                    self.kernel.resume_receive(conn.id);
                    is_any_left = true;
                }
                None => {}
            }
        }
        for (id, guest) in guests {
            let Some(socket) = self.kernel.detach(id) else {
                is_any_left = true;
                continue;
            };
            if let Err(error) = RestartMessage::Guest(guest).say(heir, Some(socket.as_fd())) {
                tracing::warn!(%error, "a client cannot be passed on, and is closed");
            }
            // The kernel has forgotten it.
            self.close(id);
        }
        is_any_left
    }

    /// What there is to say of a client that has been answered.
    fn transferable_client(&self, conn: &Connection) -> Option<TransferredClient> {
        let is_busy = conn.sending || conn.queued || conn.ended || conn.stalls.any();
        if is_busy || !(conn.input.is_empty() && conn.output.is_empty() && conn.pending.is_empty()) {
            return None;
        }
        let user = conn.user.as_ref()?;
        let has_said_so = conn.authenticated && !(Arc::ptr_eq(user, self.auth.users().default_user()) && user.is_open());
        let names = conn.names.as_deref().cloned().unwrap_or_default();
        Some(TransferredClient {
            core: self.id.0,
            db: conn.db.0,
            resp3: conn.proto == Proto::Resp3,
            user: has_said_so.then(|| String::from_utf8_lossy(&user.name).into_owned()),
            name: names.name,
            lib_name: names.lib_name,
            lib_version: names.lib_version,
            unix: conn.modes.has(Modes::UNIX),
            cluster_port: conn.modes.has(Modes::CLUSTER_PORT),
            readonly: conn.modes.has(Modes::READONLY),
        })
    }
}

impl Connection {
    /// Whether nothing holds it here but what it has asked for.
    fn is_plain(&self) -> bool {
        self.tls.is_none()
            && self.multi.as_ref().is_none_or(|multi| multi.is_closed())
            && self.caching.is_none()
            && self.user.is_some()
            && self.modes.is_within(Modes::PASSED_ON)
    }
}

impl TransferredClient {
    fn describe(self, conn: &mut Connection) {
        let TransferredClient { db, resp3, name, lib_name, lib_version, unix, cluster_port, readonly, .. } = self;
        conn.db = Db(db);
        conn.proto = if resp3 { Proto::Resp3 } else { Proto::Resp2 };
        if [&name, &lib_name, &lib_version].iter().any(|text| !text.is_empty()) {
            conn.names = Some(Box::new(Names { name, lib_name, lib_version, ..Names::default() }));
        }
        for (mode, is_on) in [(Modes::UNIX, unix), (Modes::CLUSTER_PORT, cluster_port), (Modes::READONLY, readonly)] {
            conn.modes.set(mode, is_on);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
