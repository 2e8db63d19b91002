//! Non-blocking system calls on a connected socket.

use crate::kernel::Sent;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};

/// Sends as much as the socket accepts without blocking.
pub(crate) fn send_now(fd: &OwnedFd, bytes: &[u8]) -> Sent {
    match try_send(fd, bytes) {
        Ok(taken_bytes) if taken_bytes == bytes.len() => Sent::All,
        Ok(taken_bytes) => Sent::Part { taken_bytes },
        Err(_) => Sent::Gone,
    }
}

/// Sends as much as the socket accepts without blocking. Returns zero if its buffer is full.
pub(crate) fn try_send(fd: &OwnedFd, bytes: &[u8]) -> io::Result<usize> {
    loop {
        // SAFETY: `bytes` is valid for reading for the duration of the call.
        let done = unsafe { libc::send(fd.as_raw_fd(), bytes.as_ptr().cast(), bytes.len(), libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL) };
        if let Ok(taken_bytes) = usize::try_from(done) {
            return Ok(taken_bytes);
        }
        let cause = io::Error::last_os_error();
        match cause.raw_os_error() {
            Some(libc::EINTR) => continue,
            // Out of buffer space or memory. The caller retries in either case.
            Some(libc::EAGAIN | libc::ENOBUFS | libc::ENOMEM) => return Ok(0),
            _ => return Err(cause),
        }
    }
}

/// Receives up to `count` bytes into `into` without blocking. Returns `None` if no data is available, and zero at the end of the stream.
///
/// # Safety
/// `into` is valid for writing `count` bytes.
pub(crate) unsafe fn receive_now(fd: &OwnedFd, into: *mut u8, count: usize) -> io::Result<Option<usize>> {
    loop {
        // SAFETY: by this function's contract.
        let done = unsafe { libc::recv(fd.as_raw_fd(), into.cast(), count, libc::MSG_DONTWAIT) };
        if let Ok(got) = usize::try_from(done) {
            return Ok(Some(got));
        }
        let cause = io::Error::last_os_error();
        match cause.raw_os_error() {
            Some(libc::EINTR) => continue,
            Some(libc::EAGAIN) => return Ok(None),
            _ => return Err(cause),
        }
    }
}

/// Whether the peer has shut down its write side or disconnected, even if no event has reported it yet. Makes a system call, and can be
/// called from any thread.
pub fn has_ended(socket: RawFd) -> bool {
    let mut poll_fd = libc::pollfd { fd: socket, events: libc::POLLRDHUP, revents: 0 };
    // SAFETY: there is one element, which lives on this stack.
    let found = unsafe { libc::poll(&raw mut poll_fd, 1, 0) };
    found > 0
}
