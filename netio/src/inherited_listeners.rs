//! Listening sockets inherited during a hot restart. New clients wait in their accept queues, so no connection is refused.
//!
//! The old process sends the sockets returned by [`listening`], calls [`leave`] and closes its copies. The new process calls
//! [`inherit`] for each, after which [`Kernel::listen`](crate::Kernel::listen) reuses the socket bound to an address instead of
//! opening one. If the old process had more workers, [`is_left`] reports the surplus sockets, and the caller must listen on those too.

use crate::address::bound_address;
use crate::kernel::Listen;
use crate::listener::{absolute, every_listener, lock};
use rustix::net::{SocketAddrUnix, getsockname};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

/// Those that nobody has asked for yet.
static SOCKETS: Mutex<Vec<OwnedFd>> = Mutex::new(Vec::new());

/// Another process has what this one listens on.
static LEFT: AtomicBool = AtomicBool::new(false);

/// A copy of every socket on which this process listens, but for the one at `except`.
pub fn listening(except: Option<&Path>) -> io::Result<Vec<OwnedFd>> {
    every_listener(except).iter().map(|socket| socket.try_clone()).collect()
}

/// Another process listens from now on where this one does: files of Unix sockets stay when it closes them.
pub fn leave() {
    LEFT.store(true, Ordering::Release);
}

pub(crate) fn is_another_s() -> bool {
    LEFT.load(Ordering::Acquire)
}

/// Takes over a socket that listens.
pub fn inherit(socket: OwnedFd) {
    lock(&SOCKETS).push(socket);
}

/// Whether there is a socket at this place for which nobody has asked.
pub fn is_left(at: &Listen) -> bool {
    lock(&SOCKETS).iter().any(|socket| stands_at(socket, at))
}

/// Closes those that nobody has asked for.
pub fn refuse_rest() {
    lock(&SOCKETS).clear();
}

/// The socket at this place, if there is one left.
pub(crate) fn take(at: &Listen, nonblocking: bool) -> io::Result<Option<OwnedFd>> {
    let mut sockets = lock(&SOCKETS);
    let Some(position) = sockets.iter().position(|socket| stands_at(socket, at)) else { return Ok(None) };
    let socket = sockets.remove(position);
    // The process before may have talked to the kernel in another way.
    rustix::io::ioctl_fionbio(&socket, nonblocking)?;
    Ok(Some(socket))
}

fn stands_at(socket: &OwnedFd, at: &Listen) -> bool {
    match at {
        Listen::Tcp(addr) => bound_address(socket.as_raw_fd()).is_some_and(|bound: SocketAddr| bound == *addr),
        Listen::Unix { path, .. } => {
            let Some(bound) = getsockname(socket).ok().and_then(|bound| SocketAddrUnix::try_from(bound).ok()) else { return false };
            match path.as_os_str().as_bytes().strip_prefix(b"@") {
                Some(name) => bound.abstract_name() == Some(name),
                None => absolute(path).is_ok_and(|path| bound.path_bytes() == Some(path.as_os_str().as_bytes())),
            }
        }
    }
}
