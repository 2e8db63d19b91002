//! The replica side of `REPLICAOF`: configuration and status shared by all cores.
//!
//! A background thread ([`link`]) reads from the primary and forwards commands to core 0 over a socket pair ([`applier`]), so they are
//! routed, logged and propagated like client writes. A read-only replica rejects other writes and expires no key itself.
//!
//! While a full sync is applied, the dataset is incomplete: clients get `LOADING`, the [`state_file`] records it across restarts, and a
//! promotion discards the data.

mod applier;
mod link;
mod offset;
mod read_ahead;
pub(crate) mod state;
mod state_file;

pub(crate) use link::start;
pub use state_file::{SavedState, StateFile};

use crate::config::settings::{Origin, Secret, Settings};
use crate::shared_state::SharedState;
use std::net::{IpAddr, Shutdown, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

/// The state of the link to the primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    /// It waits for its next try.
    #[default]
    Waiting,
    /// It reaches for the other server, and introduces itself.
    Connecting,
    /// It is given the keys.
    Syncing,
    /// It is told everything.
    Connected,
}

impl Stage {
    /// The word of `ROLE`.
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
    /// See there.
    pub stage: Stage,
    /// The other server's name for its stream.
    pub id: String,
    /// Up to where of that the cores have taken it.
    pub offset: u64,
    /// Unix time in milliseconds at which it was last heard; 0 for never.
    pub heard_ms: u64,
    /// The same for when the link broke, or was first wanted.
    pub down_ms: u64,
    /// Bytes of keys read, while it is given them.
    pub synced_bytes: u64,
    /// Why the last try came to nothing; empty while it follows.
    pub trouble: String,
}

/// The primary's address and the link settings.
#[derive(Clone, Debug)]
struct Order {
    origin: Origin,
    user: String,
    password: Option<Secret>,
    timeout: Duration,
    from: Option<IpAddr>,
    tls: Result<Option<client::TlsConfig>, &'static str>,
    /// The port announced to the primary when the link uses TLS.
    tls_port: Option<u16>,
    /// How many databases there are here.
    db_count: u16,
    /// Whether anything is logged here.
    logs: bool,
    /// Changes with the server that is followed, and when this one was about to lead.
    number: u64,
    /// Changes when this server has led meanwhile, and may have been written to.
    reign: u64,
}

/// State shared between the cores and the link thread.
#[derive(Debug, Default)]
pub struct ReplicaControl {
    orders: Mutex<Orders>,
    changed: Condvar,
    /// What there is has an end missing: a transfer broke off, or is under way.
    is_half: AtomicBool,
    /// Everything is told as it happens.
    is_up: AtomicBool,
}

#[derive(Debug, Default)]
struct Orders {
    order: Option<Order>,
    /// It is to be let go of, whatever the settings say.
    is_released: bool,
    /// The thread may change data.
    is_engaged: bool,
    /// There is a thread, and where it remembers what it does.
    desk: Option<Option<PathBuf>>,
    number: u64,
    reign: u64,
    /// Changes with anything that could make a new try go better.
    stirs: u64,
    /// What that was when the last try began.
    stirs_known: u64,
    /// The connection, to be cut.
    stream: Option<TcpStream>,
    /// That to the server whose place this one takes, until it is taken.
    given: Option<TcpStream>,
    /// A client that core 0 has not taken yet.
    caller: Option<UnixStream>,
    report: Report,
}

/// Set once a promotion has stopped the link.
pub(crate) type Release = Arc<OnceLock<Result<(), String>>>;

impl ReplicaControl {
    fn lock(&self) -> MutexGuard<'_, Orders> {
        self.orders.lock().expect("nobody panics with it")
    }

    /// Takes what an operator set.
    pub(crate) fn apply(&self, settings: &Settings, now_ms: u64) {
        let mut orders = self.lock();
        orders.stirs += 1;
        let is_same = orders.order.as_ref().map(|order| &order.origin) == settings.origin.as_ref();
        if !is_same {
            orders.number += 1;
            orders.is_released = false;
            orders.cut();
            orders.report = Report { down_ms: now_ms, ..Report::default() };
        }
        // An established link must not stay in plaintext once tls-replication is enabled.
        let switches_tls = |order: &Order| !order.origin.is_before() && (order.tls != Ok(None)) != settings.tls.replication;
        if orders.order.as_ref().is_some_and(switches_tls) {
            orders.number += 1;
            orders.cut();
        }
        orders.reign += u64::from(settings.origin.is_none());
        let (number, reign) = (orders.number, orders.reign);
        orders.order = settings.origin.clone().map(|origin| Order {
            origin,
            user: settings.origin_user.clone(),
            password: settings.origin_password.clone(),
            timeout: Duration::from_secs(settings.replica_timeout_s.into()),
            from: settings.origin_from,
            tls: settings.tls.outgoing(settings.tls.replication),
            tls_port: settings.tls.port.filter(|_| settings.tls.replication),
            db_count: settings.db_count,
            logs: settings.ladder().logs(),
            number,
            reign,
        });
        orders.limit_silence();
        self.changed.notify_all();
    }

    /// Whether keys are missing that were there, or will be.
    #[inline]
    pub(crate) fn is_half(&self) -> bool {
        self.is_half.load(Ordering::Acquire)
    }

    /// Whether everything is told as it happens.
    #[inline]
    pub(crate) fn is_up(&self) -> bool {
        self.is_up.load(Ordering::Acquire)
    }

    /// What people are told.
    pub(crate) fn report(&self) -> Report {
        self.lock().report.clone()
    }

    /// Breaks the connection. It comes back and goes on where it was. Whether there was one.
    pub(crate) fn cut(&self) -> bool {
        self.lock().cut()
    }

    /// Follows the server whose place this one takes over this connection. There is no other to it.
    pub(crate) fn be_given(&self, socket: OwnedFd) {
        // To the standard library a stream is a stream: the calls that are made are those of any socket.
        self.lock().given = Some(TcpStream::from(socket));
        self.changed.notify_all();
    }

    fn take_given(&self) -> Option<TcpStream> {
        self.lock().given.take()
    }

    /// Whether that server has ended, and all that it said was carried out as far as possible.
    pub(crate) fn is_heard_out(&self) -> bool {
        let orders = self.lock();
        orders.given.is_none() && orders.report.stage == Stage::Waiting
    }

    /// A connection of this process for core 0.
    pub(crate) fn take_caller(&self) -> Option<UnixStream> {
        self.lock().caller.take()
    }

    /// Lets go of the followed server, on a thread: what came of it is taken or forgotten, and half a data set is removed.
    pub(crate) fn release(board: &Arc<SharedState>) -> Release {
        let release = Release::default();
        let following = &board.following;
        let mut orders = following.lock();
        orders.is_released = true;
        orders.cut();
        following.changed.notify_all();
        if orders.desk.is_none() {
            let _ = release.set(Ok(()));
            return release;
        }
        let (told, known) = (release.clone(), board.clone());
        let work = move || drop(told.set(known.following.let_go()));
        if let Err(error) = thread::Builder::new().name("promote".into()).spawn(work) {
            let _ = release.set(Err(format!("cannot start a thread: {error}")));
        }
        release
    }

    /// Nobody wants any more that it is let go of. The directory has forgotten meanwhile whom this server follows, and must be told again.
    pub(crate) fn resume(&self) {
        let mut orders = self.lock();
        orders.is_released = false;
        orders.stirs += 1;
        orders.number += 1;
        let number = orders.number;
        if let Some(order) = &mut orders.order {
            order.number = number;
        }
        self.changed.notify_all();
    }

    fn let_go(&self) -> Result<(), String> {
        let mut orders = self.lock();
        while orders.is_engaged {
            orders = self.changed.wait(orders).expect("nobody panics with it");
        }
        if !orders.is_released {
            return Err("promotion was cancelled by another REPLICAOF".into());
        }
        let desk = orders.desk.clone().flatten();
        let logs = orders.order.as_ref().is_some_and(|order| order.logs);
        if self.is_half() {
            let caller = orders.engage().map_err(|error| error.to_string())?;
            drop(orders);
            let mut inlet = applier::Applier::new(caller);
            // Durably: the note goes next, without which half of it would be taken for whole.
            let emptied = inlet.empty().and_then(|()| if logs { inlet.make_durable() } else { Ok(()) });
            if emptied.is_ok() {
                tracing::warn!("promoted during a full sync; discarded the incomplete dataset");
                self.remember(false);
            }
            // Only now: somebody else who waits for it must find that nothing is to be removed any more.
            self.disengage();
            emptied.map_err(|trouble| trouble.to_string())?;
        } else {
            drop(orders);
        }
        StateFile::remove(desk.as_deref()).map_err(|error| format!("cannot remove the replication state file: {error}"))
    }

    /// There is a thread now that follows. `desk` is where it remembers what it does.
    fn man(&self, desk: Option<PathBuf>) {
        self.lock().desk = Some(desk);
    }

    /// Whether what there is has an end missing, before it is shown to anybody.
    pub(crate) fn remember(&self, is_half: bool) {
        self.is_half.store(is_half, Ordering::Release);
    }

    /// Waits until there is somebody to follow; and for `pause`, unless anything has changed since the last time that could help.
    fn next(&self, pause: Duration) -> Order {
        let mut orders = self.lock();
        let until = Instant::now() + pause;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let is_there = |order: &Order| !order.origin.is_before() || orders.given.is_some();
            match orders.order.clone().filter(|order| !orders.is_released && is_there(order)) {
                Some(order) if left.is_zero() || orders.stirs != orders.stirs_known => {
                    orders.stirs_known = orders.stirs;
                    return order;
                }
                Some(_) => orders = self.changed.wait_timeout(orders, left).expect("nobody panics with it").0,
                None => orders = self.changed.wait(orders).expect("nobody panics with it"),
            }
        }
    }

    /// Whether this is still whom to follow.
    fn is_current(&self, number: u64) -> bool {
        self.lock().is_current(number)
    }

    /// Remembers the connection, so that it can be cut. Whether it is still wanted.
    fn keep(&self, number: u64, stream: TcpStream) -> bool {
        let mut orders = self.lock();
        orders.stream = Some(stream);
        orders.limit_silence();
        orders.is_current(number)
    }

    /// After how long without a word the connection is given up, as the operator wants it now.
    fn silence_max(&self) -> Duration {
        self.lock().order.as_ref().map_or(Duration::MAX, |order| order.timeout)
    }

    /// From now on data may be changed, through this connection; none if another server is to be followed, or nobody.
    fn engage(&self, number: u64) -> std::io::Result<Option<UnixStream>> {
        let mut orders = self.lock();
        if orders.is_current(number) { orders.engage().map(Some) } else { Ok(None) }
    }

    /// Nothing is changed any more, and nothing is heard.
    fn disengage(&self) {
        let mut orders = self.lock();
        orders.is_engaged = false;
        orders.cut();
        drop(orders);
        self.changed.notify_all();
    }

    fn tell(&self, change: impl FnOnce(&mut Report)) {
        let mut orders = self.lock();
        change(&mut orders.report);
        self.is_up.store(orders.report.stage == Stage::Connected, Ordering::Release);
    }
}

impl Orders {
    fn is_current(&self, number: u64) -> bool {
        !self.is_released && self.order.as_ref().is_some_and(|order| order.number == number)
    }

    /// Lets the thread wait no longer for the other server than is wanted. Once it is told everything, it looks by itself.
    fn limit_silence(&self) {
        if let (Some(stream), Some(order)) = (&self.stream, &self.order)
            && self.report.stage != Stage::Connected
        {
            // One that is gone is noticed by who reads.
            let _ = stream.set_read_timeout(Some(order.timeout));
        }
    }

    fn cut(&mut self) -> bool {
        self.stream.take().is_some_and(|stream| stream.shutdown(Shutdown::Both).is_ok())
    }

    fn engage(&mut self) -> std::io::Result<UnixStream> {
        let (ours, theirs) = UnixStream::pair()?;
        self.caller = Some(theirs);
        self.is_engaged = true;
        Ok(ours)
    }
}

/// Unix time in milliseconds.
fn now_ms() -> u64 {
    crate::clock::boot::now().wall.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(port: Option<u16>) -> Settings {
        Settings { origin: port.map(|port| Origin { host: "leader".into(), port }), ..Settings::default() }
    }

    #[test]
    fn nothing_is_changed_for_a_server_that_is_not_followed_any_more() {
        let following = ReplicaControl::default();
        following.apply(&settings(Some(1)), 1);
        let first = following.next(Duration::ZERO);
        assert!(following.engage(first.number).expect("sockets").is_some());
        following.disengage();
        following.apply(&Settings { replica_timeout_s: 7, ..settings(Some(1)) }, 1);
        assert!(following.is_current(first.number), "other terms, the same server");
        following.apply(&settings(Some(2)), 1);
        assert!(following.engage(first.number).expect("sockets").is_none());
        let second = following.next(Duration::ZERO);
        assert_eq!(second.origin.port, 2);
        following.lock().is_released = true;
        assert!(following.engage(second.number).expect("sockets").is_none());
        following.resume();
        let third = following.next(Duration::ZERO);
        assert!(following.engage(third.number).expect("sockets").is_some());
        assert_eq!((third.origin, third.reign), (second.origin, second.reign), "it goes on where it was");
        assert_ne!(third.number, second.number, "and notes again whom it follows");
    }

    #[test]
    fn a_connection_is_given_up_as_soon_as_the_operator_wants_now() {
        let following = ReplicaControl::default();
        following.apply(&settings(Some(1)), 1);
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let stream = TcpStream::connect(listener.local_addr().expect("an address")).expect("a connection");
        let silence = |seconds| {
            following.apply(&Settings { replica_timeout_s: seconds, ..settings(Some(1)) }, 1);
            (following.silence_max().as_secs(), stream.read_timeout().expect("a socket").map(|time| time.as_secs()))
        };
        following.keep(following.next(Duration::ZERO).number, stream.try_clone().expect("a socket"));
        assert_eq!(silence(7), (7, Some(7)));
        following.tell(|report| report.stage = Stage::Connected);
        assert_eq!(silence(8), (8, Some(7)), "who is told everything looks at the clock, and wakes more often");
    }

    #[test]
    fn what_an_operator_changes_ends_the_pause_before_the_next_try() {
        let following = ReplicaControl::default();
        let order = |seconds| following.apply(&Settings { replica_timeout_s: seconds, ..settings(Some(1)) }, 1);
        let next = |pause| following.next(pause).timeout.as_secs();
        order(7);
        assert_eq!(next(Duration::ZERO), 7);
        // While a try is under way: it may have failed for what is mended now.
        order(8);
        assert_eq!(next(Duration::from_secs(1 << 30)), 8);
        thread::scope(|scope| {
            let waiting = scope.spawn(|| next(Duration::from_secs(1 << 30)));
            thread::sleep(Duration::from_millis(1));
            assert!(!waiting.is_finished(), "nothing has changed");
            order(9);
            assert_eq!(waiting.join().expect("it ended"), 9);
        });
    }
}
