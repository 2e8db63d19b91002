//! The epoll backend, for containers and kernels without io_uring. It costs only slightly more.
//!
//! Guarantees beyond those of the trait:
//! - Readiness is level-triggered, with at most one receive per ready connection per iteration. A
//!   busy connection cannot starve the others, and no wakeup is lost.
//! - A connection is registered only for the events the worker wants, and not at all if it wants
//!   none. A reset on a paused connection therefore costs nothing until it is resumed.
//! - An empty buffer pool pauses receiving, and descriptor exhaustion pauses accepting. Neither
//!   busy-loops or loses data.
//!
//! Unlike io_uring, it costs one system call per receive, plus one per iteration.

use crate::address::{bound_address, peer_address};
use crate::clock::{MonotonicNs, Now};
use crate::entropy::os_entropy;
use crate::eventfd::EventFd;
use crate::facts::{Facts, Feature, kernel_release};
use crate::file::FileRequest;
use crate::files::Files;
use crate::kernel::{
    BufferId, ConnId, Event, Kernel, Listen, ListenError, ListenerId, Sent, Wait, Wake,
};
use crate::listener::Listener;
use crate::options::Options;
use crate::pool::Pool;
use crate::slab::Slab;
use crate::socket::{SharedSocket, Socket};
use crate::stream::{append_now, receive_now, send_now, send_parts_now, try_send};
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

/// One worker's epoll instance.
pub struct Epoll {
    epoll: OwnedFd,
    wake_fd: Arc<EventFd>,
    options: Options,
    pool: Pool,
    conns: Slab<Conn>,
    listeners: Vec<Acceptor>,
    /// Some listener may be paused.
    has_paused_listener: bool,
    /// FIFO of connections waiting for a receive buffer.
    starved: VecDeque<ConnId>,
    /// Events queued for the next `turn`.
    ready: Vec<Event>,
    /// Output buffer for `epoll_wait`.
    readiness: Vec<libc::epoll_event>,
    pending_send_bytes: usize,
    files: Files,
    /// Set by the first `turn`. Clients may be connected from then on, so `listen` must not block.
    loop_started: bool,
    /// Whether `epoll_pwait2`, with its nanosecond timeout, is available.
    precise_wait: bool,
    now: Now,
    facts: Facts,
    /// Makes the type `!Send` and `!Sync`, as the trait specifies.
    _one_thread: PhantomData<*mut ()>,
}

struct Conn {
    fd: Socket,
    pending_send: Option<PendingSend>,
    /// The registered event mask, or zero if not registered.
    interest: u32,
    /// Receiving is not paused.
    receive_wanted: bool,
    /// The stream has ended and is never read again.
    ended: bool,
    /// Queued in `Epoll::starved`.
    starved: bool,
}

struct PendingSend {
    bytes: Vec<u8>,
    sent: usize,
}

struct Acceptor {
    /// `None` once stopped.
    listener: Option<Listener>,
    /// When to retry accepting after descriptor exhaustion.
    retry_at: Option<MonotonicNs>,
}

/// Wakes a worker that runs on [`Epoll`].
#[derive(Clone, Debug)]
pub struct EpollWaker(Arc<EventFd>);

/// How long accepting pauses when the process or the system runs out of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Maximum accepts per listener per iteration.
const ACCEPTS_PER_ITERATION_MAX: usize = 64;
/// Set in the epoll data of listeners and the eventfd. Masked out of connection generations.
const NOT_A_CONN: u64 = 1 << 63;
const WAKE_TOKEN: u64 = NOT_A_CONN | u32::MAX as u64;
const READ: u32 = libc::EPOLLIN as u32;
const WRITE: u32 = libc::EPOLLOUT as u32;

impl Epoll {
    /// Opens an epoll instance. `stepped_down` is the reason io_uring is not used, reported in
    /// [`Facts`].
    pub fn open(options: Options, stepped_down: Option<String>) -> io::Result<Epoll> {
        options.assert_valid();
        crate::stamp::calibrate();
        // SAFETY: epoll_create1 takes no pointers.
        let fd = unsafe { libc::epoll_create1(libc::EPOLL_CLOEXEC) };
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: `fd` was just opened and has no other owner.
        let epoll = unsafe { OwnedFd::from_raw_fd(fd) };
        let wake_fd = Arc::new(EventFd::new(libc::EFD_NONBLOCK)?);
        control(&epoll, libc::EPOLL_CTL_ADD, wake_fd.fd(), READ, WAKE_TOKEN)?;
        let mut kernel = Epoll {
            pool: Pool::map(options.receive_buffers, options.receive_buffer_bytes)?,
            readiness: vec![libc::epoll_event { events: 0, u64: 0 }; options.events_per_turn_max],
            epoll,
            files: Files::new(EpollWaker(Arc::clone(&wake_fd))),
            wake_fd,
            options,
            conns: Slab::new(),
            listeners: Vec::new(),
            has_paused_listener: false,
            starved: VecDeque::new(),
            ready: Vec::new(),
            pending_send_bytes: 0,
            loop_started: false,
            precise_wait: true,
            now: Now::from_system(),
            facts: Facts {
                backend: "epoll",
                release: kernel_release(),
                stepped_down,
                features: Vec::new(),
            },
            _one_thread: PhantomData,
        };
        // The first wait detects whether `epoll_pwait2` is available.
        kernel.await_readiness(Wait::AtMost(Duration::ZERO))?;
        kernel.facts.features = vec![Feature {
            name: "precise wait",
            present: kernel.precise_wait,
            remark: if kernel.precise_wait {
                ""
            } else {
                "needs Linux 5.11; timers may be up to 1 ms late"
            },
        }];
        Ok(kernel)
    }

    /// Waits for events. Returns how many entries of `readiness` were filled.
    #[inline(always)]
    fn await_readiness(&mut self, wait: Wait) -> io::Result<usize> {
        let at = self.readiness.as_mut_ptr();
        let count = self.readiness.len() as libc::c_int;
        let timeout = match wait {
            Wait::Poll => Some(Duration::ZERO),
            Wait::AtMost(bound) => Some(bound),
            Wait::Forever => None,
        };
        let precise = self.precise_wait && matches!(wait, Wait::AtMost(_));
        let no_signals_masked: *const libc::sigset_t = std::ptr::null();
        // Raw system calls, because the C library's wrappers are cancellation points.
        let done = if precise {
            let bound = timeout.unwrap_or_default();
            let spec = libc::timespec {
                tv_sec: libc::time_t::try_from(bound.as_secs()).unwrap_or(libc::time_t::MAX),
                tv_nsec: libc::c_long::from(bound.subsec_nanos()),
            };
            // SAFETY: the kernel writes at most `count` entries from `at` on; `spec` outlives the
            // call.
            unsafe {
                libc::syscall(
                    libc::SYS_epoll_pwait2,
                    self.epoll.as_raw_fd(),
                    at,
                    count,
                    &raw const spec,
                    no_signals_masked,
                    0,
                )
            }
        } else {
            // Round up, because returning early would busy-loop until the deadline.
            let timeout_ms = timeout.map_or(-1, |bound| {
                let ms = bound
                    .as_secs()
                    .saturating_mul(1000)
                    .saturating_add(bound.subsec_nanos().div_ceil(1_000_000).into());
                i32::try_from(ms).unwrap_or(i32::MAX)
            });
            // SAFETY: the kernel writes at most `count` entries from `at` on.
            unsafe {
                libc::syscall(
                    libc::SYS_epoll_pwait,
                    self.epoll.as_raw_fd(),
                    at,
                    count,
                    timeout_ms,
                    no_signals_masked,
                    0,
                )
            }
        };
        if let Ok(found) = usize::try_from(done) {
            return Ok(found);
        }
        let cause = io::Error::last_os_error();
        match cause.raw_os_error() {
            Some(libc::EINTR) => Ok(0),
            Some(libc::ENOSYS | libc::EPERM) if precise => {
                self.precise_wait = false;
                Ok(0)
            }
            _ => Err(cause),
        }
    }

    /// Updates the epoll registration to match the connection's state.
    fn register(&mut self, id: ConnId) {
        let conn = self
            .conns
            .get_mut(id)
            .expect("only live connections are registered");
        let read = if conn.receive_wanted && !conn.ended && !conn.starved {
            READ
        } else {
            0
        };
        let write = if conn.pending_send.is_some() {
            WRITE
        } else {
            0
        };
        let interest = read | write;
        if interest == conn.interest {
            return;
        }
        let operation = match (conn.interest, interest) {
            (0, _) => libc::EPOLL_CTL_ADD,
            (_, 0) => libc::EPOLL_CTL_DEL,
            _ => libc::EPOLL_CTL_MOD,
        };
        match control(
            &self.epoll,
            operation,
            conn.fd.as_raw_fd(),
            interest,
            conn_data(id),
        ) {
            Ok(()) => conn.interest = interest,
            // Out of memory or watches. Only an ADD can fail this way, and an unregistered
            // connection is unusable.
            Err(cause) => {
                conn.ended = true;
                self.ready.push(Event::Ended {
                    conn: id,
                    error: Some(cause.kind()),
                });
            }
        }
    }

    fn accept(&mut self, index: usize, events: &mut Vec<Event>, events_max: usize) {
        for _ in 0..ACCEPTS_PER_ITERATION_MAX {
            let Some(listener) = &self.listeners[index].listener else {
                return;
            };
            if events.len() >= events_max {
                return;
            }
            // SAFETY: the peer address is not requested, so both pointers may be null.
            let done = unsafe {
                libc::accept4(
                    listener.fd(),
                    std::ptr::null_mut(),
                    std::ptr::null_mut(),
                    libc::SOCK_CLOEXEC,
                )
            };
            if done >= 0 {
                // SAFETY: the kernel just opened this descriptor for us.
                let fd = unsafe { OwnedFd::from_raw_fd(done) };
                let id = self.conns.insert(Conn::new(fd));
                events.push(Event::Accepted {
                    listener: ListenerId(index as u32),
                    conn: id,
                });
                self.register(id);
                continue;
            }
            match io::Error::last_os_error().raw_os_error() {
                Some(libc::EAGAIN) => return,
                Some(libc::EINTR | libc::ECONNABORTED | libc::EPROTO) => continue,
                // Out of descriptors or memory: an immediate retry would fail too.
                _ => {
                    let retry_at =
                        MonotonicNs(self.now.monotonic.0 + ACCEPT_PAUSE.as_nanos() as u64);
                    // If this fails too, the listener stays ready and is retried every iteration.
                    let _ = control(&self.epoll, libc::EPOLL_CTL_DEL, listener.fd(), 0, 0);
                    self.listeners[index].retry_at = Some(retry_at);
                    self.has_paused_listener = true;
                    return;
                }
            }
        }
    }

    /// Resumes listeners whose pause has elapsed. Returns when the next pause ends.
    #[cold]
    fn resume_accepting(&mut self) -> Option<MonotonicNs> {
        let now = Now::from_system().monotonic;
        for (index, acceptor) in self.listeners.iter_mut().enumerate() {
            if let (Some(listener), Some(retry_at)) = (&acceptor.listener, acceptor.retry_at)
                && retry_at <= now
            {
                let watched = watch_listener(&self.epoll, listener.fd(), index);
                acceptor.retry_at = watched
                    .err()
                    .map(|_| MonotonicNs(now.0 + ACCEPT_PAUSE.as_nanos() as u64));
            }
        }
        let next = self
            .listeners
            .iter()
            .filter_map(|acceptor| acceptor.retry_at)
            .min();
        self.has_paused_listener = next.is_some();
        next
    }

    /// Continues a pending send. Makes only one system call, so that a fast reader cannot starve
    /// the others.
    fn send_more(&mut self, id: ConnId, events: &mut Vec<Event>) {
        let conn = self
            .conns
            .get_mut(id)
            .expect("the caller looked up the connection");
        let Some(pending_send) = &mut conn.pending_send else {
            return;
        };
        let result = match try_send(&conn.fd, &pending_send.bytes[pending_send.sent..]) {
            Ok(taken) => {
                pending_send.sent += taken;
                if pending_send.sent < pending_send.bytes.len() {
                    return;
                }
                Ok(())
            }
            Err(cause) => Err(cause.kind()),
        };
        let PendingSend { bytes, .. } = conn.pending_send.take().expect("checked above");
        self.pending_send_bytes -= bytes.capacity();
        events.push(Event::SentRest {
            conn: id,
            bytes,
            result,
        });
        self.register(id);
    }

    fn receive(&mut self, id: ConnId, events: &mut Vec<Event>) {
        let conn = self
            .conns
            .get_mut(id)
            .expect("the caller looked up the connection");
        if !conn.receive_wanted || conn.ended {
            return;
        }
        let Some(slot) = self.pool.take() else {
            if !conn.starved {
                conn.starved = true;
                self.starved.push_back(id);
                self.register(id);
            }
            return;
        };
        // SAFETY: the slot is taken and not lent, so we have exclusive write access to all of it.
        let got = unsafe { receive_now(&conn.fd, self.pool.start(slot), self.pool.slot_bytes()) };
        let error = match got {
            Ok(Some(0)) => None,
            Ok(Some(bytes)) => {
                let buffer = self.pool.lend(slot, bytes);
                return events.push(Event::Received { conn: id, buffer });
            }
            Ok(None) => return self.pool.put(slot),
            Err(cause) => Some(cause.kind()),
        };
        self.pool.put(slot);
        conn.ended = true;
        events.push(Event::Ended { conn: id, error });
        self.register(id);
    }

    /// Resumes as many starved connections as there are free buffers.
    fn resume_starved(&mut self) {
        for _ in 0..self.pool.free_count() {
            let Some(id) = self.starved.pop_front() else {
                return;
            };
            // The connection may have been closed since.
            if let Some(conn) = self.conns.get_mut(id) {
                conn.starved = false;
                self.register(id);
            }
        }
    }

    fn handle_ready(
        &mut self,
        entry: libc::epoll_event,
        events: &mut Vec<Event>,
        events_max: usize,
    ) {
        let data = entry.u64;
        let flags = entry.events;
        if data == WAKE_TOKEN {
            self.wake_fd.drain();
            return events.push(Event::Woken);
        }
        if data & NOT_A_CONN != 0 {
            return self.accept((data & !NOT_A_CONN) as usize, events, events_max);
        }
        let Some(id) = self
            .conns
            .id_at(data as u32)
            .filter(|id| conn_data(*id) == data)
        else {
            return;
        };
        let failed = flags & (libc::EPOLLERR | libc::EPOLLHUP) as u32 != 0;
        if flags & WRITE != 0 || failed {
            self.send_more(id, events);
        }
        if (flags & READ != 0 || failed) && events.len() < events_max {
            self.receive(id, events);
        }
    }
}

impl Conn {
    /// A connection with receiving enabled, not yet registered.
    fn new(fd: OwnedFd) -> Conn {
        Conn {
            fd: Socket::new(fd),
            pending_send: None,
            interest: 0,
            receive_wanted: true,
            ended: false,
            starved: false,
        }
    }
}

fn conn_data(id: ConnId) -> u64 {
    (u64::from(id.generation) << 32 | u64::from(id.index)) & !NOT_A_CONN
}

fn watch_listener(epoll: &OwnedFd, fd: RawFd, index: usize) -> io::Result<()> {
    // EPOLLEXCLUSIVE: when workers share a Unix socket, a new connection wakes only one of them.
    control(
        epoll,
        libc::EPOLL_CTL_ADD,
        fd,
        READ | libc::EPOLLEXCLUSIVE as u32,
        NOT_A_CONN | index as u64,
    )
}

fn control(
    epoll: &OwnedFd,
    operation: libc::c_int,
    fd: RawFd,
    interest: u32,
    data: u64,
) -> io::Result<()> {
    let mut event = libc::epoll_event {
        events: interest,
        u64: data,
    };
    // SAFETY: `event` outlives the call.
    let done = unsafe { libc::epoll_ctl(epoll.as_raw_fd(), operation, fd, &raw mut event) };
    if done < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(())
    }
}

impl Kernel for Epoll {
    type Waker = EpollWaker;

    fn listen(&mut self, at: &Listen) -> Result<ListenerId, ListenError> {
        let listener = Listener::open(at, true, self.options.accept_backlog, !self.loop_started)?;
        let index = self.listeners.len();
        watch_listener(&self.epoll, listener.fd(), index).map_err(|cause| ListenError {
            at: at.clone(),
            step: "watch",
            cause,
        })?;
        self.listeners.push(Acceptor {
            listener: Some(listener),
            retry_at: None,
        });
        Ok(ListenerId(index as u32))
    }

    fn listener_addr(&self, listener: ListenerId) -> Option<SocketAddr> {
        self.listeners
            .get(listener.0 as usize)?
            .listener
            .as_ref()?
            .addr()
    }

    fn adopt(&mut self, socket: OwnedFd) -> Option<ConnId> {
        let id = self.conns.insert(Conn::new(socket));
        self.register(id);
        Some(id)
    }

    fn detach(&mut self, conn: ConnId) -> Option<OwnedFd> {
        let open = self
            .conns
            .get_mut(conn)
            .filter(|open| open.pending_send.is_none() && !open.ended)?;
        if !open.fd.unshare() {
            return None;
        }
        if open.interest != 0 {
            // Deregister explicitly, because the socket stays open.
            control(&self.epoll, libc::EPOLL_CTL_DEL, open.fd.as_raw_fd(), 0, 0).ok()?;
        }
        self.conns.remove(conn)?.fd.into_fd()
    }

    fn close_listener(&mut self, listener: ListenerId) {
        let acceptor = &mut self.listeners[listener.0 as usize];
        acceptor.retry_at = None;
        if let Some(listener) = acceptor.listener.take() {
            // Deregister explicitly, because another worker may keep the same Unix socket open. It
            // may already be unregistered.
            let _ = control(&self.epoll, libc::EPOLL_CTL_DEL, listener.fd(), 0, 0);
        }
    }

    fn stop_listening(&mut self) {
        (0..self.listeners.len() as u32).for_each(|index| self.close_listener(ListenerId(index)));
    }

    fn turn(&mut self, wait: Wait, events: &mut Vec<Event>) -> io::Result<()> {
        self.loop_started = true;
        if !self.starved.is_empty() {
            self.resume_starved();
        }
        let accept_at = if self.has_paused_listener {
            self.resume_accepting()
        } else {
            None
        };
        let wait = if self.ready.is_empty() && !self.files.has_done() {
            wait.no_later_than(accept_at)
        } else {
            Wait::Poll
        };
        let found = self.await_readiness(wait)?;
        self.now = Now::from_system();
        let events_max = events.len() + self.options.events_per_turn_max;
        if !self.ready.is_empty() {
            events.append(&mut self.ready);
        }
        self.files.take_done(events, events_max);
        for at in 0..found {
            // Skipped entries stay ready, and epoll reports them after the others next time.
            if events.len() >= events_max {
                break;
            }
            let entry = self.readiness[at];
            self.handle_ready(entry, events, events_max);
        }
        Ok(())
    }

    #[inline]
    fn bytes(&self, buffer: BufferId) -> &[u8] {
        self.pool.bytes(buffer)
    }

    fn release(&mut self, buffer: BufferId) {
        self.pool.reclaim(buffer);
    }

    fn send(&mut self, conn: ConnId, bytes: &[u8]) -> Sent {
        let Some(open) = self.conns.get(conn) else {
            return Sent::Gone;
        };
        assert!(
            open.pending_send.is_none(),
            "direct send while a send is pending"
        );
        send_now(&open.fd, bytes)
    }

    fn send_parts(&mut self, conn: ConnId, parts: &[IoSlice<'_>]) -> Sent {
        let Some(open) = self.conns.get(conn) else {
            return Sent::Gone;
        };
        assert!(
            open.pending_send.is_none(),
            "direct send while a send is pending"
        );
        send_parts_now(&open.fd, parts)
    }

    #[inline]
    fn share_socket(&mut self, conn: ConnId) -> Option<SharedSocket> {
        Some(self.conns.get_mut(conn)?.fd.share())
    }

    fn receive_into(&mut self, conn: ConnId, into: &mut Vec<u8>, bytes_max: usize) -> usize {
        self.conns
            .get(conn)
            .filter(|open| !open.ended)
            .map_or(0, |open| append_now(&open.fd, into, bytes_max))
    }

    fn send_rest(&mut self, conn: ConnId, bytes: Vec<u8>, from: usize) {
        assert!(from <= bytes.len());
        let (Some(open), true) = (self.conns.get_mut(conn), from < bytes.len()) else {
            let result = if from == bytes.len() {
                Ok(())
            } else {
                Err(io::ErrorKind::NotConnected)
            };
            return self.ready.push(Event::SentRest {
                conn,
                bytes,
                result,
            });
        };
        assert!(open.pending_send.is_none(), "a send is already pending");
        self.pending_send_bytes += bytes.capacity();
        open.pending_send = Some(PendingSend { bytes, sent: from });
        self.register(conn);
    }

    fn pause_receive(&mut self, conn: ConnId) {
        if let Some(open) = self.conns.get_mut(conn) {
            open.receive_wanted = false;
            self.register(conn);
        }
    }

    fn resume_receive(&mut self, conn: ConnId) {
        if let Some(open) = self.conns.get_mut(conn) {
            open.receive_wanted = true;
            self.register(conn);
        }
    }

    fn close(&mut self, conn: ConnId) {
        let Some(mut open) = self.conns.remove(conn) else {
            return;
        };
        // Closing the only descriptor of a socket ends its registration, but another worker's send
        // delays that.
        if !open.fd.unshare() {
            let _ = control(&self.epoll, libc::EPOLL_CTL_DEL, open.fd.as_raw_fd(), 0, 0);
        }
        if let Some(PendingSend { bytes, .. }) = open.pending_send {
            self.pending_send_bytes -= bytes.capacity();
            self.ready.push(Event::SentRest {
                conn,
                bytes,
                result: Err(io::ErrorKind::ConnectionAborted),
            });
        }
        // Drop any queued `Ended` event, which must not be delivered after the close.
        self.ready
            .retain(|event| !matches!(event, Event::Ended { conn: of, .. } if *of == conn));
    }

    fn file(&mut self, token: u64, request: FileRequest) {
        self.files.begin(token, request, &mut self.ready);
    }

    fn link_file(&mut self, token: u64, from: std::path::PathBuf, to: std::path::PathBuf) -> bool {
        self.files.link(token, from, to, &mut self.ready);
        true
    }

    fn blocking_file(
        &self,
        file: crate::FileId,
    ) -> Option<std::sync::Arc<dyn crate::BlockingFile>> {
        self.files.blocking_file(file)
    }

    fn peer_addr(&self, conn: ConnId) -> Option<SocketAddr> {
        peer_address(self.conns.get(conn)?.fd.as_raw_fd())
    }

    fn local_addr(&self, conn: ConnId) -> Option<SocketAddr> {
        bound_address(self.conns.get(conn)?.fd.as_raw_fd())
    }

    fn descriptor(&self, conn: ConnId) -> i32 {
        self.conns.get(conn).map_or(-1, |open| open.fd.as_raw_fd())
    }

    fn now(&self) -> Now {
        self.now
    }

    fn precise_now(&self) -> Now {
        Now::from_system()
    }

    #[inline]
    fn stamp_ns(&self) -> u64 {
        crate::stamp::stamp_ns(|| crate::clock::monotonic().0)
    }

    fn entropy(&mut self) -> u64 {
        os_entropy()
    }

    fn waker(&self) -> EpollWaker {
        EpollWaker(Arc::clone(&self.wake_fd))
    }

    fn wake(&mut self, core: &EpollWaker) {
        core.wake();
    }

    fn facts(&self) -> &Facts {
        &self.facts
    }

    fn memory_bytes(&self) -> usize {
        self.pool.memory_bytes()
            + self.conns.memory_bytes()
            + self.readiness.capacity() * size_of::<libc::epoll_event>()
            + self.pending_send_bytes
            + self.files.memory_bytes()
    }
}

impl Wake for EpollWaker {
    fn wake(&self) {
        self.0.notify();
    }
}
