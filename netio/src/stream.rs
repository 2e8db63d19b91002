//! Non-blocking system calls on a connected socket.

use crate::kernel::Sent;
use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};

const SEND_FLAGS: libc::c_int = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;

/// Sends as much as the socket accepts without blocking.
pub(crate) fn send_now(fd: &OwnedFd, bytes: &[u8]) -> Sent {
    outcome(try_send(fd, bytes), bytes.len())
}

/// Like [`send_now`], for the concatenation of `parts`.
pub(crate) fn send_parts_now(fd: &OwnedFd, parts: &[IoSlice<'_>]) -> Sent {
    // SAFETY: all zeros are a valid message header, with no address and no control data.
    let mut message: libc::msghdr = unsafe { std::mem::zeroed() };
    // An `IoSlice` has the layout of an `iovec`, and the kernel only reads them.
    message.msg_iov = parts.as_ptr().cast_mut().cast();
    message.msg_iovlen = parts.len() as _;
    // SAFETY: the header and the parts are valid for reading for the duration of the call.
    let sent =
        retry_send(|| unsafe { libc::sendmsg(fd.as_raw_fd(), &raw const message, SEND_FLAGS) });
    outcome(sent, parts.iter().map(|part| part.len()).sum())
}

#[inline]
fn outcome(sent: io::Result<usize>, bytes: usize) -> Sent {
    match sent {
        Ok(taken_bytes) if taken_bytes == bytes => Sent::All,
        Ok(taken_bytes) => Sent::Part { taken_bytes },
        Err(_) => Sent::Gone,
    }
}

/// Sends as much as the socket accepts without blocking. Returns zero if its buffer is full.
pub(crate) fn try_send(fd: &OwnedFd, bytes: &[u8]) -> io::Result<usize> {
    // The raw system call, because the C library's wrapper is a cancellation point, which costs two
    // atomic operations. SAFETY: `bytes` is valid for reading for the duration of the call, and
    // there is no address.
    retry_send(|| unsafe {
        libc::syscall(
            libc::SYS_sendto,
            fd.as_raw_fd(),
            bytes.as_ptr(),
            bytes.len(),
            SEND_FLAGS,
            0usize,
            0usize,
        )
    } as isize)
}

#[inline]
fn retry_send(send: impl Fn() -> isize) -> io::Result<usize> {
    loop {
        let done = send();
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

/// Receives up to `count` bytes into `into` without blocking. Returns `None` if no data is
/// available, and zero at the end of the stream.
///
/// # Safety
/// `into` is valid for writing `count` bytes.
pub(crate) unsafe fn receive_now(
    fd: &OwnedFd,
    into: *mut u8,
    count: usize,
) -> io::Result<Option<usize>> {
    loop {
        // SAFETY: by this function's contract; no address is requested.
        let done = unsafe {
            libc::syscall(
                libc::SYS_recvfrom,
                fd.as_raw_fd(),
                into,
                count,
                libc::MSG_DONTWAIT,
                0usize,
                0usize,
            )
        };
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

/// See [`crate::Kernel::receive_into`]. After an error, the next receive reports the end of the
/// stream.
pub(crate) fn append_now(fd: &OwnedFd, into: &mut Vec<u8>, bytes_max: usize) -> usize {
    let spare = into.spare_capacity_mut();
    // SAFETY: the count is within the spare capacity.
    let got = unsafe { receive_now(fd, spare.as_mut_ptr().cast(), spare.len().min(bytes_max)) }
        .ok()
        .flatten()
        .unwrap_or(0);
    // SAFETY: the kernel has initialized that many bytes.
    unsafe { into.set_len(into.len() + got) };
    got
}

/// Whether the peer has shut down its write side or disconnected, even if no event has reported it
/// yet. Makes a system call, and can be called from any thread.
pub fn has_ended(socket: RawFd) -> bool {
    let mut poll_fd = libc::pollfd {
        fd: socket,
        events: libc::POLLRDHUP,
        revents: 0,
    };
    // SAFETY: there is one element, which lives on this stack.
    let found = unsafe { libc::poll(&raw mut poll_fd, 1, 0) };
    found > 0
}
