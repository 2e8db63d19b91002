//! Listening sockets inherited during a hot restart. New clients wait in their accept queues, so no
//! connection is refused.
//!
//! The old process sends the sockets returned by [`listening`], calls [`leave`] and closes its
//! copies. The new process calls [`inherit`] for each, after which
//! [`Kernel::listen`](crate::Kernel::listen) reuses the socket bound to an address instead of
//! opening one. If the old process had more workers, [`is_left`] reports the surplus sockets, and
//! the caller must listen on those too.

use crate::address::bound_address;
use crate::kernel::Listen;
use crate::listener::{absolute, all_listeners, lock};
use rustix::net::{SocketAddrUnix, getsockname};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

/// Inherited sockets that no listener has claimed yet.
static SOCKETS: Mutex<Vec<OwnedFd>> = Mutex::new(Vec::new());

/// Whether this process has handed its listening sockets over to another.
static HANDED_OVER: AtomicBool = AtomicBool::new(false);

/// Duplicates every listening socket of this process, except the one at `except`.
pub fn listening(except: Option<&Path>) -> io::Result<Vec<OwnedFd>> {
    all_listeners(except)
        .iter()
        .map(|socket| socket.try_clone())
        .collect()
}

/// Marks the listening sockets as handed over, so that closing a Unix socket no longer removes its
/// file.
pub fn leave() {
    HANDED_OVER.store(true, Ordering::Release);
}

pub(crate) fn is_handed_over() -> bool {
    HANDED_OVER.load(Ordering::Acquire)
}

/// Registers an inherited listening socket.
pub fn inherit(socket: OwnedFd) {
    lock(&SOCKETS).push(socket);
}

/// Whether an unclaimed inherited socket is bound to this address.
pub fn is_left(at: &Listen) -> bool {
    lock(&SOCKETS).iter().any(|socket| is_bound_to(socket, at))
}

/// Closes all unclaimed inherited sockets.
pub fn refuse_rest() {
    lock(&SOCKETS).clear();
}

/// Claims an inherited socket bound to this address, if any remains.
pub(crate) fn take(at: &Listen, nonblocking: bool) -> io::Result<Option<OwnedFd>> {
    let mut sockets = lock(&SOCKETS);
    let Some(position) = sockets.iter().position(|socket| is_bound_to(socket, at)) else {
        return Ok(None);
    };
    let socket = sockets.remove(position);
    // The previous process may have used a backend with a different blocking mode.
    rustix::io::ioctl_fionbio(&socket, nonblocking)?;
    Ok(Some(socket))
}

fn is_bound_to(socket: &OwnedFd, at: &Listen) -> bool {
    match at {
        Listen::Tcp(addr) => {
            bound_address(socket.as_raw_fd()).is_some_and(|bound: SocketAddr| bound == *addr)
        }
        Listen::Unix { path, .. } => {
            let Some(bound) = getsockname(socket)
                .ok()
                .and_then(|bound| SocketAddrUnix::try_from(bound).ok())
            else {
                return false;
            };
            match path.as_os_str().as_bytes().strip_prefix(b"@") {
                Some(name) => bound.abstract_name() == Some(name),
                None => absolute(path)
                    .is_ok_and(|path| bound.path_bytes() == Some(path.as_os_str().as_bytes())),
            }
        }
    }
}
