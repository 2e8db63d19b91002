//! The interface between a worker and the operating system: one trait with three backends.
//!
//! A worker calls [`Kernel::turn`] once per event-loop iteration and receives each completion as an
//! [`Event`]; it never sees a descriptor. The same worker code runs on io_uring, on epoll and in
//! the simulator, because nothing else in the program may access sockets, clocks or entropy.
//!
//! Each instance belongs to one worker. It is neither `Send` nor `Sync`, and only its [`Waker`]s
//! cross threads.

use crate::clock::{MonotonicNs, Now};
use crate::facts::Facts;
use crate::file::{FileDone, FileFailure, FileRequest};
use std::fmt;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::time::Duration;

/// A handle to a connection. The generation makes stale handles harmless.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConnId {
    /// Index in the backend's slab. Indices are small and dense, so callers may use them to index
    /// an array.
    pub index: u32,
    /// How many times the index was used before.
    pub generation: u32,
}

/// One listening socket, in the order of the calls to [`Kernel::listen`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ListenerId(pub u32);

/// A receive buffer lent to the worker by [`Event::Received`], until [`Kernel::release`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct BufferId(pub u32);

/// Where to listen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Listen {
    /// A TCP address. Each worker binds its own socket with `SO_REUSEPORT`, so the OS spreads
    /// connections over the workers of one process. The port cannot be shared with another process;
    /// see [`Kernel::listen`].
    Tcp(SocketAddr),
    /// A Unix socket. A path that starts with `@` is an abstract name, to which any local user can
    /// connect. The workers of one process accept from a shared socket; see [`Kernel::listen`].
    Unix {
        /// The socket path or abstract name.
        path: PathBuf,
        /// Permission bits of the socket file, such as `0o770`. Connecting requires write
        /// permission. If `None`, the umask applies.
        mode: Option<u32>,
    },
}

/// How long [`Kernel::turn`] may wait when nothing is ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Do not wait.
    Poll,
    /// At most this long.
    AtMost(Duration),
    /// Until something happens.
    Forever,
}

impl Wait {
    /// Caps the wait at `deadline`.
    #[inline]
    pub(crate) fn no_later_than(self, deadline: Option<MonotonicNs>) -> Wait {
        let Some(deadline) = deadline else {
            return self;
        };
        let left = Duration::from_nanos(deadline.since(crate::clock::monotonic()));
        match self {
            Wait::Poll => Wait::Poll,
            Wait::AtMost(bound) => Wait::AtMost(bound.min(left)),
            Wait::Forever => Wait::AtMost(left),
        }
    }
}

/// An I/O event returned by [`Kernel::turn`].
#[derive(Debug)]
pub enum Event {
    /// A connection was accepted; receiving has already started.
    Accepted {
        /// The listener that accepted it.
        listener: ListenerId,
        /// The new connection.
        conn: ConnId,
    },
    /// Data was received. The worker owns the buffer until it calls [`Kernel::release`].
    Received {
        /// The source connection.
        conn: ConnId,
        /// The buffer holding the data; see [`Kernel::bytes`].
        buffer: BufferId,
    },
    /// The peer finished sending, or the connection failed. No more data will arrive. The worker
    /// must still call [`Kernel::close`].
    Ended {
        /// The connection whose stream ended.
        conn: ConnId,
        /// `None` for an orderly shutdown.
        error: Option<io::ErrorKind>,
    },
    /// A send started by [`Kernel::send_rest`] completed or failed.
    SentRest {
        /// The destination connection.
        conn: ConnId,
        /// The buffer, returned for reuse. Its contents are unspecified.
        bytes: Vec<u8>,
        /// Whether all of it was sent.
        result: Result<(), io::ErrorKind>,
    },
    /// Another thread used this worker's [`Waker`]. Wakeups may be coalesced or spurious.
    Woken,
    /// A request submitted to [`Kernel::file`] completed.
    File {
        /// The token passed with the request.
        token: u64,
        /// The result.
        outcome: Result<FileDone, FileFailure>,
    },
}

/// How much of a direct send the socket accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    /// All of it.
    All,
    /// Only a prefix. Pass the remainder to [`Kernel::send_rest`].
    Part {
        /// Bytes accepted: fewer than offered, possibly zero.
        taken_bytes: usize,
    },
    /// The connection is gone; close it.
    Gone,
}

/// Why a listener could not be opened.
#[derive(Debug)]
pub struct ListenError {
    /// The requested address.
    pub at: Listen,
    /// The step that failed, a verb: `bind`, `listen`, ….
    pub step: &'static str,
    /// The OS error.
    pub cause: io::Error,
}

impl fmt::Display for ListenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { at, step, cause } = self;
        match at {
            Listen::Tcp(addr) => write!(f, "cannot {step} on {addr}: {cause}"),
            Listen::Unix { path, .. } => write!(f, "cannot {step} on {}: {cause}", path.display()),
        }
    }
}

impl std::error::Error for ListenError {}

/// The operating system services that a worker uses.
pub trait Kernel: 'static {
    /// The handle that other threads use to wake this worker.
    type Waker: Wake;

    /// Starts listening and accepting. TCP sockets set `SO_REUSEPORT`, `TCP_NODELAY` and a
    /// keep-alive of 300 s.
    ///
    /// Listening on a port that another process uses is an error, although `SO_REUSEPORT` alone
    /// would share it silently. Before the first [`Kernel::turn`], this call retries an address in
    /// use for up to half a second, because a killed predecessor may still be exiting. Raise the
    /// descriptor limit first: io_uring captures it when accepting starts.
    ///
    /// A Unix path is bound once per process, and later workers share the first one's socket. A
    /// stale socket file is replaced; a live one is an error.
    fn listen(&mut self, at: &Listen) -> Result<ListenerId, ListenError>;

    /// The address that a listener is bound to, which matters when port 0 was requested.
    fn listener_addr(&self, listener: ListenerId) -> Option<SocketAddr>;

    /// Takes over a connected socket that this backend did not accept, and starts receiving from
    /// it. It may be one end of an in-process socket pair, or a socket handed over by another
    /// process. Returns `None` if the backend has no real sockets.
    fn adopt(&mut self, socket: OwnedFd) -> Option<ConnId>;

    /// Releases a connection without closing it and returns its socket, invalidating `conn`.
    /// Returns `None` while I/O is in flight; retry after the next [`Kernel::turn`]. Data received
    /// in the meantime is delivered as usual.
    fn detach(&mut self, conn: ConnId) -> Option<OwnedFd>;

    /// Stops accepting on one listener and closes it. Existing connections stay open.
    fn close_listener(&mut self, listener: ListenerId);

    /// Stops accepting on every listener and closes them. Existing connections stay open.
    fn stop_listening(&mut self);

    /// Submits queued work, waits at most `wait` if nothing is ready, and appends the resulting
    /// events.
    ///
    /// The number of events is bounded by the backend's batch limit and shared fairly between
    /// connections.
    fn turn(&mut self, wait: Wait, events: &mut Vec<Event>) -> io::Result<()>;

    /// The bytes of a lent buffer. Never empty.
    fn bytes(&self, buffer: BufferId) -> &[u8];

    /// Returns a lent buffer. The worker must do so for every [`Event::Received`], at the latest
    /// when it closes the connection. The pool is bounded, and an empty pool stops all receiving.
    fn release(&mut self, buffer: BufferId);

    /// Sends as much as the socket accepts without blocking. Must not be called while a
    /// [`Kernel::send_rest`] is pending.
    fn send(&mut self, conn: ConnId, bytes: &[u8]) -> Sent;

    /// Like [`Kernel::send`], for the concatenation of `parts`.
    fn send_parts(&mut self, conn: ConnId, parts: &[IoSlice<'_>]) -> Sent {
        let mut sent_bytes = 0;
        for part in parts.iter().filter(|part| !part.is_empty()) {
            match self.send(conn, part) {
                Sent::All => sent_bytes += part.len(),
                Sent::Part { taken_bytes } => {
                    return Sent::Part {
                        taken_bytes: sent_bytes + taken_bytes,
                    };
                }
                Sent::Gone => return Sent::Gone,
            }
        }
        Sent::All
    }

    /// A reference to the socket, for another worker's [`Kernel::send_shared`]. This worker must
    /// not send meanwhile.
    fn share_socket(&mut self, _conn: ConnId) -> Option<crate::SharedSocket> {
        None
    }

    /// Sends on another worker's socket without blocking. Returns the bytes sent: zero if the
    /// socket is full, broken or closed.
    fn send_shared(&mut self, socket: &crate::SharedSocket, bytes: &[u8]) -> usize {
        socket.send(bytes)
    }

    /// Appends up to `bytes_max` bytes that have already arrived to the spare capacity of `into`,
    /// without a receive buffer in between. Returns their number, which may be zero for any reason;
    /// events then deliver the input as usual. The caller must have handled every
    /// [`Event::Received`] of the connection.
    fn receive_into(&mut self, _conn: ConnId, _into: &mut Vec<u8>, _bytes_max: usize) -> usize {
        0
    }

    /// Sends `bytes[from..]`, the remainder of a partial [`Kernel::send`], asynchronously. The
    /// backend owns `bytes` until [`Event::SentRest`]. Each connection can have only one such send
    /// pending.
    fn send_rest(&mut self, conn: ConnId, bytes: Vec<u8>, from: usize);

    /// Stops receiving, which applies backpressure to the peer. In-flight data may still arrive for
    /// an iteration or two.
    fn pause_receive(&mut self, conn: ConnId);

    /// Resumes receiving.
    fn resume_receive(&mut self, conn: ConnId);

    /// Closes a connection and aborts any pending send. The only later event for it is the
    /// [`Event::SentRest`] that returns that send's buffer.
    fn close(&mut self, conn: ConnId);

    /// Submits a file request. The call never blocks or fails. Exactly one [`Event::File`] with
    /// this token follows, unless the backend is dropped. Requests complete in any order, so wait
    /// for the event if order matters.
    ///
    /// # Panics
    /// If more than [`FILE_REQUESTS_MAX`](crate::file::FILE_REQUESTS_MAX) requests are in flight,
    /// or the request is invalid: an unaligned transfer or a rename across directories.
    fn file(&mut self, token: u64, request: FileRequest);

    /// Creates the hard link `to`, which must not exist and may be in another directory. Success is
    /// reported like that of a rename. Returns `false`, and no event follows, if the backend has no
    /// hard links.
    fn link_file(
        &mut self,
        _token: u64,
        _from: std::path::PathBuf,
        _to: std::path::PathBuf,
    ) -> bool {
        false
    }

    /// A handle for blocking reads, which keeps the file open. `None` if the file is not open.
    fn blocking_file(
        &self,
        _file: crate::FileId,
    ) -> Option<std::sync::Arc<dyn crate::BlockingFile>> {
        None
    }

    /// The peer's address, or `None` for a Unix socket or a closed connection. Makes a system call,
    /// so keep it off the data path; it is meant for `CLIENT LIST`.
    fn peer_addr(&self, conn: ConnId) -> Option<SocketAddr>;

    /// The local address that the peer connected to. Also makes a system call.
    fn local_addr(&self, conn: ConnId) -> Option<SocketAddr>;

    /// The descriptor number, for correlating with other tools, or -1 if there is none.
    fn descriptor(&self, conn: ConnId) -> i32;

    /// The time cached by the last call to [`Kernel::turn`].
    fn now(&self) -> Now;

    /// The current time, for measuring within an iteration. Takes about 20 ns.
    fn precise_now(&self) -> Now;

    /// Nanoseconds since an arbitrary origin, from the cheapest available clock, for timing single
    /// requests. Only the difference between two stamps from the same instance is meaningful.
    #[inline]
    fn stamp_ns(&self) -> u64 {
        self.precise_now().monotonic.0
    }

    /// Returns 64 random bits for seeding, from the OS or from the simulator's seed.
    fn entropy(&mut self) -> u64;

    /// A handle that other threads can use to wake this worker.
    fn waker(&self) -> Self::Waker;

    /// Wakes another worker of the same process by the cheapest available mechanism (`MSG_RING`,
    /// otherwise eventfd).
    fn wake(&mut self, core: &Self::Waker);

    /// Describes the backend and the kernel features it found, for the banner and `INFO`.
    fn facts(&self) -> &Facts;

    /// Memory held by rings, receive buffers, pending sends and in-flight file buffers. Counts
    /// toward `maxmemory`.
    fn memory_bytes(&self) -> usize;
}

/// Wakes a worker from any thread.
pub trait Wake: Clone + Send + Sync + 'static {
    /// Makes the worker's current or next wait return with [`Event::Woken`]. Async-signal-safe.
    fn wake(&self);
}
