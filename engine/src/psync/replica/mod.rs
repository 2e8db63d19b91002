//! The replica side of `REPLICAOF`: configuration and status shared by all cores.
//!
//! A background thread ([`link`]) reads from the primary and forwards commands to core 0 over a
//! socket pair ([`applier`]), so they are routed, logged and propagated like client writes. A
//! read-only replica rejects other writes and expires no key itself.
//!
//! While a full sync is applied, the dataset is incomplete: clients get `LOADING`, the
//! [`state_file`] records it across restarts, and a promotion discards the data.

mod applier;
mod exchange;
mod link;
mod offset;
mod read_ahead;
mod relay;
mod skipped;
pub(crate) mod state;

pub(crate) use exchange::{FailoverState, LinkUpdate};
pub(crate) use link::start;
pub(crate) use offset::StreamPosition;
pub use persistence::replica_state::{SavedState, StateFile};

use config::settings::{Origin, Secret, Settings};
use std::net::{IpAddr, Shutdown, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

/// The state of the link to the primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    /// Waiting for the next attempt.
    #[default]
    Waiting,
    /// Connecting and performing the handshake.
    Connecting,
    /// Receiving a full sync.
    Syncing,
    /// Receiving the replication stream.
    Connected,
}

impl Stage {
    /// The name that `ROLE` shows.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Stage::Waiting => "connect",
            Stage::Connecting => "connecting",
            Stage::Syncing => "sync",
            Stage::Connected => "connected",
        }
    }
}

/// Link status for `INFO` and `ROLE`.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The state of the link.
    pub stage: Stage,
    /// The primary's replication ID.
    pub id: String,
    /// The applied replication offset.
    pub offset: u64,
    /// When data last arrived from the primary, in Unix milliseconds; 0 for never.
    pub heard_ms: u64,
    /// When the link went down or was first configured, in Unix milliseconds.
    pub down_ms: u64,
    /// Bytes of the RDB file read so far, during a full sync.
    pub synced_bytes: u64,
    /// Why the last attempt failed; empty while connected.
    pub trouble: String,
}

/// The primary's address and the link settings.
#[derive(Clone, Debug)]
struct Config {
    origin: Origin,
    user: String,
    password: Option<Secret>,
    timeout: Duration,
    from: Option<IpAddr>,
    tls: Result<Option<client::TlsConfig>, &'static str>,
    /// `replica-announce-ip`.
    announced_host: String,
    /// The port announced to the primary, unless that is the plaintext listening port.
    announced_port: Option<u16>,
    /// The local number of databases.
    db_count: u16,
    /// Whether the local WAL is enabled.
    logs: bool,
    /// Changes with the primary, and after a cancelled promotion.
    number: u64,
    /// Changes if this server has been a primary meanwhile, and so may have accepted writes.
    primary_epoch: u64,
}

/// The server, as the link and promotion threads see it.
pub(crate) trait Server: Send + Sync + 'static {
    fn control(&self) -> &ReplicaControl;
    fn is_stopping(&self) -> bool;
    /// Whether all cores act as replicas.
    fn all_follow(&self) -> bool;
}

/// State shared between the cores and the link thread.
#[derive(Debug, Default)]
pub struct ReplicaControl {
    state: Mutex<LinkState>,
    changed: Condvar,
    /// The dataset is incomplete: a full sync is in progress or was interrupted.
    is_half: AtomicBool,
    /// The link is in [`Stage::Connected`].
    is_up: AtomicBool,
    skipped: skipped::SkipCounters,
    /// The latest `FAILOVER` had the option `FORCE`.
    is_failover_forced: AtomicBool,
}

#[derive(Debug, Default)]
struct LinkState {
    config: Option<Config>,
    /// A promotion has stopped the link, regardless of the settings.
    is_released: bool,
    /// The thread may change data.
    is_activated: bool,
    /// `Some` once the link thread exists, with the directory of its state file, if any.
    state_dir: Option<Option<PathBuf>>,
    number: u64,
    primary_epoch: u64,
    /// Counts changes that could make a retry succeed.
    changes: u64,
    /// The value of `changes` when the last attempt began.
    changes_seen: u64,
    /// The connection to the primary, so that other threads can shut it down.
    stream: Option<TcpStream>,
    /// The connection to the previous process in a hot restart, until the link thread takes it.
    handoff: Option<TcpStream>,
    /// The applier's socket, until core 0 accepts it as a client.
    caller: Option<UnixStream>,
    report: Report,
    exchange: exchange::Exchange,
}

/// Set once a promotion has stopped the link.
pub(crate) type Release = Arc<OnceLock<Result<(), String>>>;

impl ReplicaControl {
    fn lock(&self) -> MutexGuard<'_, LinkState> {
        self.state.lock().expect("the link state is not poisoned")
    }

    /// Applies changed settings.
    pub(crate) fn apply(&self, settings: &Settings, now_ms: u64) {
        let mut state = self.lock();
        state.changes += 1;
        let is_same =
            state.config.as_ref().map(|config| &config.origin) == settings.origin.as_ref();
        if !is_same {
            state.number += 1;
            state.is_released = false;
            state.cut();
            state.report = Report {
                down_ms: now_ms,
                ..Report::default()
            };
        }
        // An established link must not stay in plaintext once tls-replication is enabled.
        let switches_tls = |config: &Config| {
            !config.origin.is_before() && (config.tls != Ok(None)) != settings.tls.replication
        };
        if state.config.as_ref().is_some_and(switches_tls) {
            state.number += 1;
            state.cut();
        }
        state.primary_epoch += u64::from(settings.origin.is_none());
        let number = state.number;
        let primary_epoch = state.primary_epoch;
        let configured_port = Some(settings.announced_port).filter(|port| *port != 0);
        let tls_port = settings.tls.port.filter(|_| settings.tls.replication);
        state.config = settings.origin.clone().map(|origin| Config {
            origin,
            user: settings.origin_user.clone(),
            password: settings.origin_password.clone(),
            timeout: Duration::from_secs(settings.replica_timeout_s.into()),
            from: settings.origin_from,
            tls: settings.tls.outgoing(settings.tls.replication),
            announced_host: settings.announced_host.clone(),
            announced_port: configured_port.or(tls_port),
            db_count: settings.db_count,
            logs: settings.durability_policy().logs(),
            number,
            primary_epoch,
        });
        state.apply_timeout();
        self.changed.notify_all();
    }

    /// Whether the dataset is incomplete because a full sync has not finished.
    #[inline]
    pub(crate) fn is_half(&self) -> bool {
        self.is_half.load(Ordering::Acquire)
    }

    /// Whether the link is receiving the replication stream.
    #[inline]
    pub(crate) fn is_up(&self) -> bool {
        self.is_up.load(Ordering::Acquire)
    }

    /// The link status.
    pub(crate) fn report(&self) -> Report {
        self.lock().report.clone()
    }

    /// Counts of the keys and commands from the primary that were not applied.
    pub(crate) fn skipped(&self) -> &skipped::SkipCounters {
        &self.skipped
    }

    pub(crate) fn set_failover_forced(&self, is_forced: bool) {
        self.is_failover_forced.store(is_forced, Ordering::Release);
    }

    fn is_failover_forced(&self) -> bool {
        self.is_failover_forced.load(Ordering::Acquire)
    }

    /// Closes the connection; the link then reconnects and resumes. Returns whether there was one.
    pub(crate) fn cut(&self) -> bool {
        self.lock().cut()
    }

    /// Replicates from the previous process of a hot restart over this socket, which is the only
    /// connection to it.
    pub(crate) fn replicate_from_socket(&self, socket: OwnedFd) {
        // `TcpStream` works for any stream socket, because only generic socket calls are made.
        self.lock().handoff = Some(TcpStream::from(socket));
        self.changed.notify_all();
    }

    fn take_handoff(&self) -> Option<TcpStream> {
        self.lock().handoff.take()
    }

    /// Whether the previous process has exited and its stream has been applied as far as possible.
    pub(crate) fn is_handover_drained(&self) -> bool {
        let state = self.lock();
        state.handoff.is_none() && state.report.stage == Stage::Waiting
    }

    /// Takes the applier's socket, for core 0 to serve as a client.
    pub(crate) fn take_caller(&self) -> Option<UnixStream> {
        self.lock().caller.take()
    }

    /// Stops replication on a background thread: received commands are applied or dropped, and an
    /// incomplete dataset is deleted.
    pub(crate) fn release(server: &Arc<impl Server>) -> Release {
        let release = Release::default();
        let following = server.control();
        let mut state = following.lock();
        state.is_released = true;
        state.cut();
        following.changed.notify_all();
        if state.state_dir.is_none() {
            let _ = release.set(Ok(()));
            return release;
        }
        let result = release.clone();
        let server = server.clone();
        let work = move || drop(result.set(server.control().stop_link()));
        if let Err(error) = base::spawn_helper("promote", work) {
            let _ = release.set(Err(format!("cannot start a thread: {error}")));
        }
        release
    }

    /// Resumes replication after a cancelled promotion. The state file has been removed and must be
    /// written again.
    pub(crate) fn resume(&self) {
        let mut state = self.lock();
        state.is_released = false;
        state.changes += 1;
        state.number += 1;
        let number = state.number;
        if let Some(config) = &mut state.config {
            config.number = number;
        }
        self.changed.notify_all();
    }

    fn stop_link(&self) -> Result<(), String> {
        let mut state = self.lock();
        while state.is_activated {
            state = self
                .changed
                .wait(state)
                .expect("the link state is not poisoned");
        }
        if !state.is_released {
            return Err("promotion was cancelled by another REPLICAOF".into());
        }
        let state_dir = state.state_dir.clone().flatten();
        let logs = state.config.as_ref().is_some_and(|config| config.logs);
        if self.is_half() {
            let caller = state.activate().map_err(|error| error.to_string())?;
            drop(state);
            let mut applier = applier::Applier::new(caller, self.skipped.clone());
            // The deletion must be durable before the state file is removed, or partial data would
            // look complete.
            let emptied = applier
                .empty()
                .and_then(|()| if logs { applier.make_durable() } else { Ok(()) });
            if emptied.is_ok() {
                tracing::warn!("promoted during a full sync; discarded the incomplete dataset");
                self.remember(false);
            }
            // Disengage last, so that a concurrent promotion finds nothing left to delete.
            self.deactivate();
            emptied.map_err(|error| error.to_string())?;
        } else {
            drop(state);
        }
        StateFile::remove(state_dir.as_deref())
            .map_err(|error| format!("cannot remove the replication state file: {error}"))
    }

    /// Registers the link thread. `state_dir` holds its state file.
    fn register_thread(&self, state_dir: Option<PathBuf>) {
        self.lock().state_dir = Some(state_dir);
    }

    /// Sets whether the dataset is incomplete. Call before clients can see the data.
    pub(crate) fn remember(&self, is_half: bool) {
        self.is_half.store(is_half, Ordering::Release);
    }

    /// Waits until a primary is configured, and for `pause` unless something has changed since the
    /// last attempt.
    fn next(&self, pause: Duration) -> Config {
        let mut state = self.lock();
        let until = Instant::now() + pause;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let is_there = |config: &Config| !config.origin.is_before() || state.handoff.is_some();
            match state
                .config
                .clone()
                .filter(|config| !state.is_released && is_there(config))
            {
                Some(config) if left.is_zero() || state.changes != state.changes_seen => {
                    state.changes_seen = state.changes;
                    return config;
                }
                Some(_) => {
                    state = self
                        .changed
                        .wait_timeout(state, left)
                        .expect("the link state is not poisoned")
                        .0
                }
                None => {
                    state = self
                        .changed
                        .wait(state)
                        .expect("the link state is not poisoned")
                }
            }
        }
    }

    /// Whether the configuration with this number is still in force.
    fn is_current(&self, number: u64) -> bool {
        self.lock().is_current(number)
    }

    /// Registers the connection, so that it can be shut down. Returns whether it is still needed.
    fn register_stream(&self, number: u64, stream: TcpStream) -> bool {
        let mut state = self.lock();
        state.stream = Some(stream);
        state.apply_timeout();
        state.is_current(number)
    }

    /// The current `repl-timeout`.
    fn repl_timeout(&self) -> Duration {
        self.lock()
            .config
            .as_ref()
            .map_or(Duration::MAX, |config| config.timeout)
    }

    /// Opens the socket through which the link may change data. `None` if the configuration is no
    /// longer current.
    fn activate(&self, number: u64) -> std::io::Result<Option<UnixStream>> {
        let mut state = self.lock();
        if state.is_current(number) {
            state.activate().map(Some)
        } else {
            Ok(None)
        }
    }

    /// Records that the link no longer changes data, and closes its connection.
    fn deactivate(&self) {
        let mut state = self.lock();
        state.is_activated = false;
        state.cut();
        drop(state);
        self.changed.notify_all();
    }

    fn update_report(&self, change: impl FnOnce(&mut Report)) {
        let mut state = self.lock();
        change(&mut state.report);
        self.is_up
            .store(state.report.stage == Stage::Connected, Ordering::Release);
    }
}

impl LinkState {
    fn is_current(&self, number: u64) -> bool {
        !self.is_released
            && self
                .config
                .as_ref()
                .is_some_and(|config| config.number == number)
    }

    /// Applies `repl-timeout` to the socket. Once connected, the link thread checks the timeout
    /// itself.
    fn apply_timeout(&self) {
        if let (Some(stream), Some(config)) = (&self.stream, &self.config)
            && self.report.stage != Stage::Connected
        {
            // The reader detects a closed socket.
            let _ = stream.set_read_timeout(Some(config.timeout));
        }
    }

    fn cut(&mut self) -> bool {
        self.stream
            .take()
            .is_some_and(|stream| stream.shutdown(Shutdown::Both).is_ok())
    }

    fn activate(&mut self) -> std::io::Result<UnixStream> {
        let (ours, theirs) = UnixStream::pair()?;
        self.caller = Some(theirs);
        self.is_activated = true;
        Ok(ours)
    }
}

/// Unix time in milliseconds.
fn now_ms() -> u64 {
    base::clock::boot::now().wall.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(port: Option<u16>) -> Settings {
        Settings {
            origin: port.map(|port| Origin {
                host: "leader".into(),
                port,
            }),
            ..Settings::default()
        }
    }

    #[test]
    fn outdated_configuration_cannot_change_data() {
        let following = ReplicaControl::default();
        following.apply(&settings(Some(1)), 1);
        let first = following.next(Duration::ZERO);
        assert!(following.activate(first.number).expect("sockets").is_some());
        following.deactivate();
        following.apply(
            &Settings {
                replica_timeout_s: 7,
                ..settings(Some(1))
            },
            1,
        );
        assert!(
            following.is_current(first.number),
            "the primary is unchanged"
        );
        following.apply(&settings(Some(2)), 1);
        assert!(following.activate(first.number).expect("sockets").is_none());
        let second = following.next(Duration::ZERO);
        assert_eq!(second.origin.port, 2);
        following.lock().is_released = true;
        assert!(
            following
                .activate(second.number)
                .expect("sockets")
                .is_none()
        );
        following.resume();
        let third = following.next(Duration::ZERO);
        assert!(following.activate(third.number).expect("sockets").is_some());
        assert_eq!(
            (third.origin, third.primary_epoch),
            (second.origin, second.primary_epoch),
            "the link resumes from its offset"
        );
        assert_ne!(
            third.number, second.number,
            "the state file is written again"
        );
    }

    #[test]
    fn timeout_change_applies_to_the_open_connection() {
        let following = ReplicaControl::default();
        following.apply(&settings(Some(1)), 1);
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let stream =
            TcpStream::connect(listener.local_addr().expect("an address")).expect("a connection");
        let timeouts = |seconds| {
            following.apply(
                &Settings {
                    replica_timeout_s: seconds,
                    ..settings(Some(1))
                },
                1,
            );
            (
                following.repl_timeout().as_secs(),
                stream
                    .read_timeout()
                    .expect("a socket")
                    .map(|time| time.as_secs()),
            )
        };
        following.register_stream(
            following.next(Duration::ZERO).number,
            stream.try_clone().expect("a socket"),
        );
        assert_eq!(timeouts(7), (7, Some(7)));
        following.update_report(|report| report.stage = Stage::Connected);
        assert_eq!(
            timeouts(8),
            (8, Some(7)),
            "a connected link keeps its socket timeout and checks repl-timeout itself"
        );
    }

    #[test]
    fn settings_change_ends_the_retry_pause() {
        let following = ReplicaControl::default();
        let config = |seconds| {
            following.apply(
                &Settings {
                    replica_timeout_s: seconds,
                    ..settings(Some(1))
                },
                1,
            )
        };
        let next = |pause| following.next(pause).timeout.as_secs();
        config(7);
        assert_eq!(next(Duration::ZERO), 7);
        // A change during an attempt may have fixed the cause of its failure.
        config(8);
        assert_eq!(next(Duration::from_secs(1 << 30)), 8);
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| next(Duration::from_secs(1 << 30)));
            std::thread::sleep(Duration::from_millis(1));
            assert!(!waiting.is_finished(), "nothing has changed");
            config(9);
            assert_eq!(waiting.join().expect("the thread exits"), 9);
        });
    }
}
