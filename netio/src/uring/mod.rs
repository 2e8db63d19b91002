//! The io_uring backend: one ring per worker, entered once per event-loop iteration.
//!
//! Guarantees beyond those of the trait:
//! - Accepts and receives are multishot, and receives use a provided-buffer ring. In the steady
//!   state, one system call per iteration covers the receives of all connections, and an idle
//!   connection owns no buffer.
//! - A worker that has just served many clients waits up to 20 microseconds for several
//!   completions. It wakes less often, and the cost of an iteration is amortized over more
//!   requests.
//! - A direct `send` bypasses the ring, because that is cheaper than a submission when the socket
//!   has space. Only the remainder of a partial send is submitted.
//! - File reads, writes and syncs use the same ring. Other file operations block, so they run on a
//!   separate thread.
//! - A connection's slot, descriptor and pending send stay alive until every request that
//!   references them completes, as do a file and its buffer. Completions carry the operation,
//!   generation and index, so they are never misattributed.
//! - An empty buffer pool pauses receiving, and descriptor exhaustion pauses accepting. Neither
//!   busy-loops or loses data.
//! - When the process is killed, peers see the close one or two kernel ticks late (4 to 8 ms at 250
//!   Hz), whereas with epoll they see it immediately. An in-flight request holds the last reference
//!   to the socket, and the kernel thread that cancels it defers the close. Registered files take
//!   longer still. Only a ring with a polling thread closes immediately, at the cost of an extra
//!   thread per worker.
//!
//! Nothing is allocated per event. Slots, queues and lists grow to their high-water mark and stay
//! there.

mod buffers;
mod file;
mod ring;

use crate::address::{bound_address, peer_address};
use crate::choice::Refused;
use crate::clock::{MonotonicNs, Now};
use crate::entropy::os_entropy;
use crate::eventfd::EventFd;
use crate::facts::{Facts, kernel_release};
use crate::file::FileRequest;
use crate::files::Files;
use crate::kernel::{
    BufferId, ConnId, Event, Kernel, Listen, ListenError, ListenerId, Sent, Wait, Wake,
};
use crate::listener::Listener;
use crate::options::Options;
use crate::slab::Slab;
use crate::socket::{SharedSocket, Socket};
use crate::stream::{append_now, send_now, send_parts_now};
use buffers::{BUFFER_GROUP, Buffers};
use file::{Operation, OperationId};
use io_uring::types::{CancelBuilder, Fd};
use io_uring::{cqueue, opcode, squeue};
use ring::Ring;
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::marker::PhantomData;
use std::mem::ManuallyDrop;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

/// One worker's io_uring instance. Only the thread that opened it may use it.
pub struct Uring {
    /// Everything the kernel may write to during a request. Leaked on drop if the requests cannot
    /// be cancelled.
    resources: ManuallyDrop<Resources>,
    shared: Arc<Shared>,
    wake_targets: Vec<Arc<Shared>>,
    options: Options,
    listeners: Vec<Acceptor>,
    /// FIFO of connections waiting for a receive buffer.
    starved: VecDeque<ConnId>,
    /// Connections whose receive has ended. The next one starts with the next `turn`, so that the
    /// worker can read directly until then.
    unarmed: Vec<ConnId>,
    /// Events queued for the next `turn`.
    ready: Vec<Event>,
    pending_send_bytes: usize,
    files: Files,
    /// Requests whose final completion is outstanding.
    requests_in_flight: usize,
    /// Set by the first `turn`. Clients may be connected from then on, so `listen` must not block.
    loop_started: bool,
    woken_this_iteration: bool,
    /// How many completions the next wait tries to batch; see [`Ring::enter`].
    expected: u32,
    /// Set during drop, when completions are drained without starting new work.
    dropping: bool,
    now: Now,
    facts: Facts,
    /// The kernel requires a single submitting thread.
    _one_thread: PhantomData<*mut ()>,
}

struct Resources {
    ring: Ring,
    buffers: Buffers,
    conns: Slab<Conn>,
    /// Reads, writes and syncs of files.
    operations: Slab<Operation, OperationId>,
    /// Destination of the eventfd read.
    wake_count: Box<u64>,
}

/// A large request often ends in a short receive, which does not show that the next request is
/// small.
const SINGLE_SHOTS_AFTER_DIRECT_READ: u8 = 8;

struct Conn {
    fd: Socket,
    pending_send: Option<PendingSend>,
    /// A receive is submitted or queued for submission.
    receive_armed: bool,
    /// Receiving is not paused.
    receive_wanted: bool,
    /// Receive one buffer at a time until this many have come back nearly empty. Set for new
    /// connections and those paused for sending too much, where a multishot receive would fill the
    /// whole pool before a pause takes effect, and for those that the worker reads directly.
    single_shots: u8,
    /// The stream has ended and is never read again.
    ended: bool,
    /// Queued in `Uring::starved`.
    starved: bool,
    /// The worker closed it. It is removed once no request is in flight.
    closing: bool,
}

struct PendingSend {
    bytes: Vec<u8>,
    sent: usize,
}

struct Acceptor {
    /// `None` once stopped and no accept is in flight.
    listener: Option<Listener>,
    armed: bool,
    multishot: bool,
    stopping: bool,
    /// When to retry accepting after descriptor exhaustion.
    retry_at: Option<MonotonicNs>,
}

/// State shared with a worker's wakers.
#[derive(Debug)]
struct Shared {
    wake_fd: EventFd,
    /// The ring's descriptor, -1 once it is closed.
    ring_fd: AtomicI32,
}

/// Wakes a worker that runs on [`Uring`].
#[derive(Clone, Debug)]
pub struct UringWaker(Arc<Shared>);

/// How long accepting pauses when the process or the system runs out of descriptors. Short enough
/// for the backlog to hold new connections, and long enough for retries to cost nothing.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Maximum size of one send request. The result must fit in 31 bits.
const SEND_BYTES_MAX: usize = 1 << 30;
const SEND_FLAGS: libc::c_int = libc::MSG_NOSIGNAL | libc::MSG_WAITALL;

/// Operation tags, stored in the top byte of a request's user data.
mod op {
    pub(super) const ACCEPT: u8 = 1;
    pub(super) const RECEIVE: u8 = 2;
    pub(super) const SEND: u8 = 3;
    pub(super) const CANCEL: u8 = 4;
    pub(super) const WAKE_READ: u8 = 5;
    /// A ring message from another worker.
    pub(super) const WOKEN: u8 = 6;
    /// An outgoing ring message that failed.
    pub(super) const WAKE: u8 = 7;
    pub(super) const PROBE: u8 = 8;
    pub(super) const FILE_READ: u8 = 9;
    pub(super) const FILE_WRITE: u8 = 10;
    pub(super) const FILE_SYNC: u8 = 11;
}

const GENERATION_BITS: u32 = 24;
const GENERATION_MASK: u32 = (1 << GENERATION_BITS) - 1;

const fn token(op: u8, id: ConnId) -> u64 {
    (op as u64) << 56 | ((id.generation & GENERATION_MASK) as u64) << 32 | id.index as u64
}

const fn token_plain(op: u8, index: u32) -> u64 {
    token(
        op,
        ConnId {
            index,
            generation: 0,
        },
    )
}

impl Uring {
    /// Opens a ring for the calling thread.
    pub fn open(options: Options) -> Result<Uring, Refused> {
        crate::stamp::calibrate();
        options.assert_valid();
        let refused = |step: &'static str| move |cause: io::Error| Refused::new(step, cause);
        let mut ring = Ring::set_up(options.without).map_err(refused("set up a ring"))?;
        let buffers = Buffers::register(
            ring.inner(),
            options.receive_buffers,
            options.receive_buffer_bytes,
        )
        .map_err(refused("register a provided-buffer ring"))?;
        let wake_fd = EventFd::new(0).map_err(refused("open an eventfd"))?;
        let shared = Arc::new(Shared {
            wake_fd,
            ring_fd: AtomicI32::new(ring.fd()),
        });
        ring.capabilities.multishot_receive = false;
        let mut kernel = Uring {
            resources: ManuallyDrop::new(Resources {
                ring,
                buffers,
                conns: Slab::new(),
                operations: Slab::new(),
                wake_count: Box::new(0),
            }),
            files: Files::new(UringWaker(Arc::clone(&shared))),
            shared,
            wake_targets: Vec::new(),
            listeners: Vec::new(),
            starved: VecDeque::new(),
            unarmed: Vec::new(),
            ready: Vec::new(),
            pending_send_bytes: 0,
            requests_in_flight: 0,
            loop_started: false,
            woken_this_iteration: false,
            expected: 1,
            dropping: false,
            now: Now::from_system(),
            facts: Facts {
                backend: "io_uring",
                release: kernel_release(),
                stepped_down: None,
                features: Vec::new(),
            },
            options,
            _one_thread: PhantomData,
        };
        if !kernel.options.without.multishot {
            let found = kernel
                .probe_multishot_receive()
                .map_err(refused("receive"))?;
            kernel.resources.ring.capabilities.multishot_receive = found;
        }
        kernel.facts.features = kernel.resources.ring.capabilities.features();
        kernel.arm_wake_read();
        Ok(kernel)
    }

    /// Detects multishot receive by trying it, because neither the version number nor the opcode
    /// probe reveals it.
    fn probe_multishot_receive(&mut self) -> io::Result<bool> {
        let (ours, peer) = UnixStream::pair()?;
        self.resources.buffers.offer();
        let receive = opcode::RecvMulti::new(Fd(ours.as_raw_fd()), BUFFER_GROUP).build();
        self.push(receive.user_data(token_plain(op::PROBE, 0)), true);
        io::Write::write_all(&mut &peer, b"?")?;
        drop(peer);
        let mut found = false;
        // Expect one completion for the byte and one for EOF, or a single error if unsupported.
        while self.requests_in_flight > 0 {
            self.resources
                .ring
                .enter(Wait::AtMost(Duration::from_secs(1)), 1)?;
            while let Some(completion) = self.resources.ring.pop() {
                let more = cqueue::more(completion.flags());
                self.requests_in_flight -= usize::from(!more);
                found |= more && completion.result() == 1;
                if let Some(slot) = cqueue::buffer_select(completion.flags()) {
                    self.resources.buffers.discard(slot);
                }
            }
        }
        Ok(found)
    }

    /// Queues a request. Drop waits for the final completion of each `counted` request.
    fn push(&mut self, entry: squeue::Entry, counted: bool) {
        self.requests_in_flight += usize::from(counted);
        // SAFETY: receives point only into the pool, sends into a buffer that stays in its slot
        // until completion, file transfers into a buffer that stays in its operation, and the
        // eventfd read into `wake_count`. All of these are in `resources`, which is freed only when
        // no request is in flight. Cancels, syncs and ring messages carry no pointers.
        unsafe { self.resources.ring.push(entry) };
    }

    /// Queues two linked requests, so that the second starts after the first completes. Both are
    /// counted.
    fn push_linked(&mut self, entries: [squeue::Entry; 2]) {
        self.requests_in_flight += entries.len();
        // SAFETY: as above.
        unsafe { self.resources.ring.push_linked(entries) };
    }

    /// Queues a request whose completion matters only on failure.
    fn push_unwatched(&mut self, entry: squeue::Entry) {
        let skip = self.resources.ring.capabilities.skip_success;
        let flags = if skip {
            squeue::Flags::SKIP_SUCCESS
        } else {
            squeue::Flags::empty()
        };
        self.push(entry.flags(flags), false);
    }

    fn arm_wake_read(&mut self) {
        let into = &raw mut *self.resources.wake_count;
        let read = opcode::Read::new(
            Fd(self.shared.wake_fd.fd()),
            into.cast(),
            size_of::<u64>() as u32,
        )
        .build();
        self.push(read.user_data(token_plain(op::WAKE_READ, 0)), true);
    }

    fn arm_accept(&mut self, index: usize) {
        let acceptor = &mut self.listeners[index];
        let Some(listener) = &acceptor.listener else {
            return;
        };
        assert!(!acceptor.armed && !acceptor.stopping);
        acceptor.armed = true;
        acceptor.retry_at = None;
        let fd = Fd(listener.fd());
        let accept = if acceptor.multishot {
            opcode::AcceptMulti::new(fd)
                .flags(libc::SOCK_CLOEXEC)
                .build()
        } else {
            opcode::Accept::new(fd, std::ptr::null_mut(), std::ptr::null_mut())
                .flags(libc::SOCK_CLOEXEC)
                .build()
        };
        self.push(
            accept.user_data(token_plain(op::ACCEPT, index as u32)),
            true,
        );
    }

    fn arm_receive(&mut self, id: ConnId) {
        let can_multishot = self.resources.ring.capabilities.multishot_receive;
        let conn = self
            .resources
            .conns
            .get_mut(id)
            .expect("only live connections are armed");
        assert!(!conn.receive_armed && !conn.closing && !conn.ended);
        let multishot = can_multishot && conn.single_shots == 0;
        conn.receive_armed = true;
        let fd = Fd(conn.fd.as_raw_fd());
        let receive = if multishot {
            opcode::RecvMulti::new(fd, BUFFER_GROUP).build()
        } else {
            // The length is bounded by the buffer the kernel picks.
            opcode::Recv::new(fd, std::ptr::null_mut(), self.options.receive_buffer_bytes)
                .buf_group(BUFFER_GROUP)
                .build()
                .flags(squeue::Flags::BUFFER_SELECT)
        };
        self.push(receive.user_data(token(op::RECEIVE, id)), true);
    }

    fn arm_send(&mut self, id: ConnId) {
        let conn = self
            .resources
            .conns
            .get(id)
            .expect("only live connections send");
        let pending_send = conn.pending_send.as_ref().expect("a send is pending");
        let unsent = &pending_send.bytes[pending_send.sent..];
        let bytes = unsent.len().min(SEND_BYTES_MAX) as u32;
        let send = opcode::Send::new(Fd(conn.fd.as_raw_fd()), unsent.as_ptr(), bytes)
            .flags(SEND_FLAGS)
            .build();
        self.push(send.user_data(token(op::SEND, id)), true);
    }

    fn cancel(&mut self, op: u8, id: ConnId) {
        let cancel = opcode::AsyncCancel::new(token(op, id)).build();
        self.push_unwatched(cancel.user_data(token(op::CANCEL, id)));
    }

    fn complete(&mut self, completion: &cqueue::Entry, events: &mut Vec<Event>) {
        let user_data = completion.user_data();
        let result = completion.result();
        let flags = completion.flags();
        let index = user_data as u32;
        let last = !cqueue::more(flags);
        match (user_data >> 56) as u8 {
            op::RECEIVE => {
                self.requests_in_flight -= usize::from(last);
                let id = self.conn_of(user_data);
                self.received(id, result, flags, events);
            }
            op::SEND => {
                self.requests_in_flight -= 1;
                let id = self.conn_of(user_data);
                self.sent(id, result, events);
            }
            op::ACCEPT => {
                self.requests_in_flight -= usize::from(last);
                self.accepted(index, result, last, events);
            }
            op::CANCEL => {
                // ENOENT: the request already completed, or is between two receives, where a cancel
                // cannot find it. Any other error on a closing connection means that the request is
                // still running, and shutting down the socket completes it.
                let gone = result >= 0 || result == -libc::ENOENT;
                if let Some(id) = self.find(user_data)
                    && let Some(conn) = self.resources.conns.get(id)
                {
                    if conn.closing && !gone {
                        // SAFETY: shutdown takes no pointers; the descriptor is open as long as its
                        // slot.
                        unsafe { libc::shutdown(conn.fd.as_raw_fd(), libc::SHUT_RDWR) };
                    } else if !conn.receive_wanted && conn.receive_armed && result < 0 {
                        // Retry, so that a peer that sends continuously cannot evade the pause.
                        self.cancel(op::RECEIVE, id);
                    }
                }
            }
            op::WAKE_READ => {
                self.requests_in_flight -= 1;
                self.woken(events);
                self.arm_wake_read();
            }
            op::WOKEN => self.woken(events),
            op::WAKE => {
                if result < 0 {
                    self.wake_targets[index as usize].wake_fd.notify();
                }
            }
            op @ (op::FILE_READ | op::FILE_WRITE | op::FILE_SYNC) => {
                self.operation_completed(op, index, result, events)
            }
            other => unreachable!("completion for unknown operation {other}"),
        }
    }

    fn find(&self, user_data: u64) -> Option<ConnId> {
        let id = self.resources.conns.id_at(user_data as u32)?;
        let generation = (user_data >> 32) as u32 & GENERATION_MASK;
        (id.generation & GENERATION_MASK == generation).then_some(id)
    }

    /// The connection of a receive or send completion. Its slot is kept until that completion
    /// arrives.
    fn conn_of(&self, user_data: u64) -> ConnId {
        self.find(user_data)
            .expect("a slot stays until its requests are complete")
    }

    fn received(&mut self, id: ConnId, result: i32, flags: u32, events: &mut Vec<Event>) {
        let resources = &mut *self.resources;
        let conn = resources
            .conns
            .get_mut(id)
            .expect("the caller looked up the connection");
        let slot = cqueue::buffer_select(flags);
        if !cqueue::more(flags) {
            conn.receive_armed = false;
        }
        if (conn.closing || result <= 0)
            && let Some(slot) = slot
        {
            resources.buffers.discard(slot);
        }
        if conn.closing {
            return self.finish_close(id);
        }
        match result {
            1.. => {
                let slot = slot.expect("bytes arrive in a provided buffer");
                // A nearly empty buffer means that the socket is drained. A half-full one may be
                // only a brief gap in a burst.
                conn.single_shots = conn.single_shots.saturating_sub(u8::from(
                    (result as u32) < self.options.receive_buffer_bytes / 8,
                ));
                let buffer = resources.buffers.lend(slot, result as usize);
                events.push(Event::Received { conn: id, buffer });
            }
            0 => {
                conn.ended = true;
                events.push(Event::Ended {
                    conn: id,
                    error: None,
                });
            }
            _ => match -result {
                libc::ENOBUFS => {
                    if !conn.starved {
                        conn.starved = true;
                        self.starved.push_back(id);
                    }
                }
                libc::ECANCELED | libc::EINTR | libc::EAGAIN => {}
                errno => {
                    conn.ended = true;
                    events.push(Event::Ended {
                        conn: id,
                        error: Some(io::Error::from_raw_os_error(errno).kind()),
                    });
                }
            },
        }
        if conn.may_arm() {
            self.unarmed.push(id);
        }
    }

    fn sent(&mut self, id: ConnId, result: i32, events: &mut Vec<Event>) {
        let conn = self
            .resources
            .conns
            .get_mut(id)
            .expect("the caller looked up the connection");
        let pending_send = conn
            .pending_send
            .as_mut()
            .expect("a send completion has a pending send");
        let result = if conn.closing {
            Err(io::ErrorKind::ConnectionAborted)
        } else if result > 0 {
            pending_send.sent += result as usize;
            assert!(pending_send.sent <= pending_send.bytes.len());
            if pending_send.sent < pending_send.bytes.len() {
                return self.arm_send(id);
            }
            Ok(())
        } else if result == 0 {
            Err(io::ErrorKind::WriteZero)
        } else if matches!(-result, libc::EINTR | libc::EAGAIN) {
            return self.arm_send(id);
        } else {
            Err(io::Error::from_raw_os_error(-result).kind())
        };
        let PendingSend { bytes, .. } = conn.pending_send.take().expect("checked above");
        let closing = conn.closing;
        self.pending_send_bytes -= if closing { 0 } else { bytes.capacity() };
        events.push(Event::SentRest {
            conn: id,
            bytes,
            result,
        });
        if closing {
            self.finish_close(id);
        }
    }

    fn accepted(&mut self, index: u32, result: i32, last: bool, events: &mut Vec<Event>) {
        let acceptor = &mut self.listeners[index as usize];
        if last {
            acceptor.armed = false;
        }
        let stopping = acceptor.stopping;
        if stopping && last {
            acceptor.listener = None;
        }
        if result >= 0 {
            // SAFETY: the kernel just opened this descriptor for us.
            let fd = unsafe { OwnedFd::from_raw_fd(result) };
            // A connection accepted while the listener is stopping is still served.
            if !self.dropping {
                let id = self.begin_receiving(fd);
                events.push(Event::Accepted {
                    listener: ListenerId(index),
                    conn: id,
                });
            }
        }
        if stopping || !last {
            return;
        }
        match -result {
            ..=0 | libc::EINTR | libc::EAGAIN | libc::ECONNABORTED | libc::ECANCELED => {
                self.arm_accept(index as usize)
            }
            libc::EINVAL if self.listeners[index as usize].multishot => {
                self.listeners[index as usize].multishot = false;
                self.arm_accept(index as usize);
            }
            // Out of descriptors or memory: an immediate retry would fail too.
            _ => {
                let retry_at = MonotonicNs(self.now.monotonic.0 + ACCEPT_PAUSE.as_nanos() as u64);
                self.listeners[index as usize].retry_at = Some(retry_at);
            }
        }
    }

    fn begin_receiving(&mut self, fd: OwnedFd) -> ConnId {
        let id = self.resources.conns.insert(Conn {
            fd: Socket::new(fd),
            pending_send: None,
            receive_armed: false,
            receive_wanted: true,
            single_shots: 1,
            ended: false,
            starved: false,
            closing: false,
        });
        self.arm_receive(id);
        id
    }

    fn woken(&mut self, events: &mut Vec<Event>) {
        if !self.woken_this_iteration {
            self.woken_this_iteration = true;
            events.push(Event::Woken);
        }
    }

    /// Closes the descriptor of a closing connection once no request references it.
    fn finish_close(&mut self, id: ConnId) {
        let conn = self
            .resources
            .conns
            .get(id)
            .expect("closing connections keep their slot");
        assert!(conn.closing);
        if !conn.receive_armed && conn.pending_send.is_none() {
            self.resources.conns.remove(id);
        }
    }

    /// Resumes as many starved connections as there are offered buffers.
    fn resume_starved(&mut self) {
        let connections = self.resources.conns.len();
        self.resources
            .buffers
            .relieve_shortage(self.starved.len(), connections);
        for _ in 0..self.resources.buffers.offered_count() {
            let Some(id) = self.starved.pop_front() else {
                return;
            };
            // The connection may have been closed since.
            if let Some(conn) = self.resources.conns.get_mut(id) {
                conn.starved = false;
                if conn.may_arm() {
                    self.arm_receive(id);
                }
            }
        }
    }

    /// Resumes listeners whose pause has elapsed. Returns when the next pause ends.
    fn resume_accepting(&mut self) -> Option<MonotonicNs> {
        if self
            .listeners
            .iter()
            .all(|acceptor| acceptor.retry_at.is_none())
        {
            return None;
        }
        let now = Now::from_system().monotonic;
        for index in 0..self.listeners.len() {
            if self.listeners[index].retry_at.is_some_and(|at| at <= now) {
                self.arm_accept(index);
            }
        }
        self.listeners
            .iter()
            .filter_map(|acceptor| acceptor.retry_at)
            .min()
    }

    fn open_conn(&self, id: ConnId) -> Option<&Conn> {
        self.resources.conns.get(id).filter(|conn| !conn.closing)
    }
}

impl Conn {
    fn may_arm(&self) -> bool {
        self.receive_wanted && !self.receive_armed && !self.ended && !self.starved && !self.closing
    }
}

impl Kernel for Uring {
    type Waker = UringWaker;

    fn listen(&mut self, at: &Listen) -> Result<ListenerId, ListenError> {
        let listener = Listener::open(at, false, self.options.accept_backlog, !self.loop_started)?;
        let index = self.listeners.len();
        self.listeners.push(Acceptor {
            listener: Some(listener),
            armed: false,
            multishot: !self.options.without.multishot,
            stopping: false,
            retry_at: None,
        });
        self.arm_accept(index);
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
        Some(self.begin_receiving(socket))
    }

    fn detach(&mut self, conn: ConnId) -> Option<OwnedFd> {
        let open = self
            .resources
            .conns
            .get_mut(conn)
            .filter(|open| !open.closing && !open.ended && open.pending_send.is_none())?;
        if open.receive_armed || !open.fd.unshare() {
            self.pause_receive(conn);
            return None;
        }
        self.resources.conns.remove(conn)?.fd.into_fd()
    }

    fn close_listener(&mut self, listener: ListenerId) {
        let acceptor = &mut self.listeners[listener.0 as usize];
        if std::mem::replace(&mut acceptor.stopping, true) {
            return;
        }
        acceptor.retry_at = None;
        if acceptor.armed {
            let cancel = opcode::AsyncCancel::new(token_plain(op::ACCEPT, listener.0)).build();
            self.push_unwatched(cancel.user_data(token_plain(op::CANCEL, u32::MAX)));
        } else {
            acceptor.listener = None;
        }
    }

    fn stop_listening(&mut self) {
        (0..self.listeners.len() as u32).for_each(|index| self.close_listener(ListenerId(index)));
    }

    fn turn(&mut self, wait: Wait, events: &mut Vec<Event>) -> io::Result<()> {
        self.loop_started = true;
        self.woken_this_iteration = false;
        self.resources.buffers.offer();
        while let Some(id) = self.unarmed.pop() {
            if self.resources.conns.get(id).is_some_and(Conn::may_arm) {
                self.arm_receive(id);
            }
        }
        if !self.starved.is_empty() {
            self.resume_starved();
        }
        let accept_at = self.resume_accepting();
        let known = !self.ready.is_empty()
            || self.files.has_done()
            || self.resources.ring.has_completions();
        let wait = if known {
            Wait::Poll
        } else {
            wait.no_later_than(accept_at)
        };
        self.resources.ring.enter(wait, self.expected)?;
        self.now = Now::from_system();
        let events_max = events.len() + self.options.events_per_turn_max;
        events.append(&mut self.ready);
        self.files.take_done(events, events_max);
        let mut completed = 0;
        while completed < self.options.events_per_turn_max
            && let Some(completion) = self.resources.ring.pop()
        {
            self.complete(&completion, events);
            completed += 1;
        }
        // Request-response clients that were served together send again at about the same time, so
        // batch their completions. Completions from a disk or another worker arrive singly.
        self.expected = if self.woken_this_iteration || self.files.is_busy() {
            1
        } else {
            completed as u32 / 2
        };
        Ok(())
    }

    #[inline]
    fn bytes(&self, buffer: BufferId) -> &[u8] {
        self.resources.buffers.bytes(buffer)
    }

    fn release(&mut self, buffer: BufferId) {
        self.resources.buffers.release(buffer);
    }

    fn send(&mut self, conn: ConnId, bytes: &[u8]) -> Sent {
        let Some(open) = self.open_conn(conn) else {
            return Sent::Gone;
        };
        assert!(
            open.pending_send.is_none(),
            "direct send while a send is pending"
        );
        send_now(&open.fd, bytes)
    }

    fn send_parts(&mut self, conn: ConnId, parts: &[IoSlice<'_>]) -> Sent {
        let Some(open) = self.open_conn(conn) else {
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
        Some(
            self.resources
                .conns
                .get_mut(conn)
                .filter(|open| !open.closing)?
                .fd
                .share(),
        )
    }

    fn receive_into(&mut self, conn: ConnId, into: &mut Vec<u8>, bytes_max: usize) -> usize {
        let Some(open) = self
            .resources
            .conns
            .get_mut(conn)
            .filter(|open| !open.closing && !open.ended)
        else {
            return 0;
        };
        let was_single_shot =
            std::mem::replace(&mut open.single_shots, SINGLE_SHOTS_AFTER_DIRECT_READ) > 0;
        if !open.receive_armed {
            return append_now(&open.fd, into, bytes_max);
        }
        if !was_single_shot {
            self.cancel(op::RECEIVE, conn);
        }
        0
    }

    fn send_rest(&mut self, conn: ConnId, bytes: Vec<u8>, from: usize) {
        assert!(from <= bytes.len());
        let open = self
            .resources
            .conns
            .get_mut(conn)
            .filter(|open| !open.closing);
        let (Some(open), true) = (open, from < bytes.len()) else {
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
        self.arm_send(conn);
    }

    fn pause_receive(&mut self, conn: ConnId) {
        let Some(open) = self
            .resources
            .conns
            .get_mut(conn)
            .filter(|open| !open.closing)
        else {
            return;
        };
        let wanted = std::mem::replace(&mut open.receive_wanted, false);
        open.single_shots = open.single_shots.max(1);
        if wanted && open.receive_armed {
            self.cancel(op::RECEIVE, conn);
        }
    }

    fn resume_receive(&mut self, conn: ConnId) {
        let Some(open) = self
            .resources
            .conns
            .get_mut(conn)
            .filter(|open| !open.closing)
        else {
            return;
        };
        open.receive_wanted = true;
        // If the cancelled receive is still in flight, its completion arms the next one.
        if open.may_arm() {
            self.arm_receive(conn);
        }
    }

    fn close(&mut self, conn: ConnId) {
        let Some(open) = self
            .resources
            .conns
            .get_mut(conn)
            .filter(|open| !open.closing)
        else {
            return;
        };
        open.closing = true;
        // The buffer is freed when the cancellation completes. Counting it until then would evict
        // keys for nothing.
        self.pending_send_bytes -= open
            .pending_send
            .as_ref()
            .map_or(0, |send| send.bytes.capacity());
        let receiving = open.receive_armed;
        let sending = open.pending_send.is_some();
        if receiving {
            self.cancel(op::RECEIVE, conn);
        }
        if sending {
            self.cancel(op::SEND, conn);
        }
        self.finish_close(conn);
    }

    fn file(&mut self, token: u64, request: FileRequest) {
        if !Uring::runs_on_ring(&request) {
            return self.files.begin(token, request, &mut self.ready);
        }
        if let Some(job) = self.files.admit(token, request, &mut self.ready) {
            self.begin_operation(job);
        }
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
        peer_address(self.open_conn(conn)?.fd.as_raw_fd())
    }

    fn local_addr(&self, conn: ConnId) -> Option<SocketAddr> {
        bound_address(self.open_conn(conn)?.fd.as_raw_fd())
    }

    fn descriptor(&self, conn: ConnId) -> i32 {
        self.open_conn(conn).map_or(-1, |open| open.fd.as_raw_fd())
    }

    fn now(&self) -> Now {
        self.now
    }

    #[inline]
    fn stamp_ns(&self) -> u64 {
        crate::stamp::stamp_ns(|| crate::clock::monotonic().0)
    }

    fn precise_now(&self) -> Now {
        Now::from_system()
    }

    fn entropy(&mut self) -> u64 {
        os_entropy()
    }

    fn waker(&self) -> UringWaker {
        UringWaker(Arc::clone(&self.shared))
    }

    fn wake(&mut self, core: &UringWaker) {
        let target = &core.0;
        let target_fd = target.ring_fd.load(Ordering::Relaxed);
        let to_itself = Arc::ptr_eq(target, &self.shared);
        if to_itself || target_fd < 0 || !self.resources.ring.capabilities.ring_messages {
            return target.wake_fd.notify();
        }
        // There is one entry per worker, so a linear search is fast enough.
        let known = self
            .wake_targets
            .iter()
            .position(|known| Arc::ptr_eq(known, target));
        let index = known.unwrap_or_else(|| {
            self.wake_targets.push(Arc::clone(target));
            self.wake_targets.len() - 1
        });
        let message =
            opcode::MsgRingData::new(Fd(target_fd), 0, token_plain(op::WOKEN, 0), None).build();
        self.push_unwatched(message.user_data(token_plain(op::WAKE, index as u32)));
    }

    fn facts(&self) -> &Facts {
        &self.facts
    }

    fn memory_bytes(&self) -> usize {
        self.resources.ring.memory_bytes()
            + self.resources.buffers.memory_bytes()
            + self.resources.conns.memory_bytes()
            + self.pending_send_bytes
            + self.files.memory_bytes()
    }
}

impl Drop for Uring {
    fn drop(&mut self) {
        self.shared.ring_fd.store(-1, Ordering::Relaxed);
        self.dropping = true;
        for acceptor in &mut self.listeners {
            acceptor.stopping = true;
        }
        let ids: Vec<ConnId> = self.resources.conns.ids().collect();
        for id in ids {
            self.close(id);
        }
        let cancel = opcode::AsyncCancel2::new(CancelBuilder::any()).build();
        self.push_unwatched(cancel.user_data(token_plain(op::CANCEL, u32::MAX)));
        // Cancelled requests complete on the next enter. The one-second limit allows for a heavily
        // loaded machine.
        let mut events = Vec::new();
        for _ in 0..100 {
            if self.requests_in_flight == 0
                || self
                    .resources
                    .ring
                    .enter(Wait::AtMost(Duration::from_millis(10)), 1)
                    .is_err()
            {
                break;
            }
            while let Some(completion) = self.resources.ring.pop() {
                if (completion.user_data() >> 56) as u8 == op::WAKE_READ {
                    self.requests_in_flight -= 1;
                } else {
                    self.complete(&completion, &mut events);
                }
            }
        }
        if self.requests_in_flight == 0 {
            // SAFETY: dropped once, here, and no in-flight request can write to the freed memory.
            unsafe { ManuallyDrop::drop(&mut self.resources) };
        }
        // Otherwise leak it: memory that the kernel may still write to must never be reused.
    }
}

impl Wake for UringWaker {
    fn wake(&self) {
        self.0.wake_fd.notify();
    }
}
