//! io_uring or epoll, chosen at run time.
//!
//! The event loop is generic over [`Kernel`], so each backend type costs one compiled copy of it.
//! [`Native`] lets both real backends share a copy, for one predictable branch per call.

use crate::epoll::EpollWaker;
use crate::uring::UringWaker;
use crate::{
    Backend, BlockingFile, BufferId, ConnId, Epoll, Event, Facts, FileId, FileRequest, Kernel,
    Listen, ListenError, ListenerId, Now, Options, Sent, SharedSocket, Uring, Wait, Wake,
};
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;

/// A worker's I/O backend on the real kernel.
#[expect(
    clippy::large_enum_variant,
    reason = "there is one per worker, and a box would add a load to every call"
)]
#[repr(u8)] // An explicit tag is cheaper to test than one that is packed into a field.
pub enum Native {
    /// io_uring.
    Uring(Uring),
    /// epoll.
    Epoll(Epoll),
}

impl Native {
    /// Opens `backend` for the calling thread.
    pub fn open(backend: &Backend, options: Options) -> io::Result<Native> {
        match backend {
            Backend::Uring => Uring::open(options)
                .map(Native::Uring)
                .map_err(io::Error::other),
            Backend::Epoll { stepped_down } => {
                Epoll::open(options, stepped_down.clone()).map(Native::Epoll)
            }
        }
    }
}

/// Calls a method of the open backend.
macro_rules! delegate {
    ($native:ident.$method:ident($($argument:expr),*)) => {
        match $native {
            Native::Uring(kernel) => Kernel::$method(kernel, $($argument),*),
            Native::Epoll(kernel) => Kernel::$method(kernel, $($argument),*),
        }
    };
}

// A default method would hide the backend's own.
#[deny(clippy::missing_trait_methods)]
impl Kernel for Native {
    type Waker = NativeWaker;

    fn listen(&mut self, at: &Listen) -> Result<ListenerId, ListenError> {
        delegate!(self.listen(at))
    }

    fn listener_addr(&self, listener: ListenerId) -> Option<SocketAddr> {
        delegate!(self.listener_addr(listener))
    }

    fn adopt(&mut self, socket: OwnedFd) -> Option<ConnId> {
        delegate!(self.adopt(socket))
    }

    fn detach(&mut self, conn: ConnId) -> Option<OwnedFd> {
        delegate!(self.detach(conn))
    }

    fn close_listener(&mut self, listener: ListenerId) {
        delegate!(self.close_listener(listener))
    }

    fn stop_listening(&mut self) {
        delegate!(self.stop_listening())
    }

    #[inline]
    fn turn(&mut self, wait: Wait, events: &mut Vec<Event>) -> io::Result<()> {
        delegate!(self.turn(wait, events))
    }

    #[inline]
    fn bytes(&self, buffer: BufferId) -> &[u8] {
        delegate!(self.bytes(buffer))
    }

    #[inline]
    fn release(&mut self, buffer: BufferId) {
        delegate!(self.release(buffer))
    }

    #[inline]
    fn send(&mut self, conn: ConnId, bytes: &[u8]) -> Sent {
        delegate!(self.send(conn, bytes))
    }

    #[inline]
    fn send_parts(&mut self, conn: ConnId, parts: &[IoSlice<'_>]) -> Sent {
        delegate!(self.send_parts(conn, parts))
    }

    #[inline]
    fn share_socket(&mut self, conn: ConnId) -> Option<SharedSocket> {
        delegate!(self.share_socket(conn))
    }

    #[inline]
    fn send_shared(&mut self, socket: &SharedSocket, bytes: &[u8]) -> usize {
        delegate!(self.send_shared(socket, bytes))
    }

    #[inline]
    fn receive_into(&mut self, conn: ConnId, into: &mut Vec<u8>, bytes_max: usize) -> usize {
        delegate!(self.receive_into(conn, into, bytes_max))
    }

    fn send_rest(&mut self, conn: ConnId, bytes: Vec<u8>, from: usize) {
        delegate!(self.send_rest(conn, bytes, from))
    }

    fn pause_receive(&mut self, conn: ConnId) {
        delegate!(self.pause_receive(conn))
    }

    fn resume_receive(&mut self, conn: ConnId) {
        delegate!(self.resume_receive(conn))
    }

    fn close(&mut self, conn: ConnId) {
        delegate!(self.close(conn))
    }

    fn file(&mut self, token: u64, request: FileRequest) {
        delegate!(self.file(token, request))
    }

    fn link_file(&mut self, token: u64, from: PathBuf, to: PathBuf) -> bool {
        delegate!(self.link_file(token, from, to))
    }

    fn blocking_file(&self, file: FileId) -> Option<Arc<dyn BlockingFile>> {
        delegate!(self.blocking_file(file))
    }

    fn peer_addr(&self, conn: ConnId) -> Option<SocketAddr> {
        delegate!(self.peer_addr(conn))
    }

    fn local_addr(&self, conn: ConnId) -> Option<SocketAddr> {
        delegate!(self.local_addr(conn))
    }

    fn descriptor(&self, conn: ConnId) -> i32 {
        delegate!(self.descriptor(conn))
    }

    #[inline]
    fn now(&self) -> Now {
        delegate!(self.now())
    }

    #[inline]
    fn precise_now(&self) -> Now {
        delegate!(self.precise_now())
    }

    #[inline]
    fn stamp_ns(&self) -> u64 {
        delegate!(self.stamp_ns())
    }

    fn entropy(&mut self) -> u64 {
        delegate!(self.entropy())
    }

    fn waker(&self) -> NativeWaker {
        match self {
            Native::Uring(kernel) => NativeWaker::Uring(kernel.waker()),
            Native::Epoll(kernel) => NativeWaker::Epoll(kernel.waker()),
        }
    }

    #[inline]
    fn wake(&mut self, core: &NativeWaker) {
        match (self, core) {
            (Native::Uring(kernel), NativeWaker::Uring(core)) => kernel.wake(core),
            (Native::Epoll(kernel), NativeWaker::Epoll(core)) => kernel.wake(core),
            _ => unreachable!("all workers of a process use the same backend"),
        }
    }

    fn facts(&self) -> &Facts {
        delegate!(self.facts())
    }

    #[inline]
    fn memory_bytes(&self) -> usize {
        delegate!(self.memory_bytes())
    }
}

/// Wakes a worker that uses [`Native`].
#[derive(Clone)]
pub enum NativeWaker {
    /// io_uring.
    Uring(UringWaker),
    /// epoll.
    Epoll(EpollWaker),
}

impl Wake for NativeWaker {
    fn wake(&self) {
        match self {
            NativeWaker::Uring(waker) => waker.wake(),
            NativeWaker::Epoll(waker) => waker.wake(),
        }
    }
}
