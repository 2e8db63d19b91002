//! An eventfd that any thread or signal handler can write to wake a worker.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

/// An eventfd shared by a worker and everything that may wake it.
#[derive(Debug)]
pub(crate) struct EventFd(OwnedFd);

impl EventFd {
    /// Creates an eventfd with a zero counter. `flags` may include `EFD_NONBLOCK`.
    pub(crate) fn new(flags: libc::c_int) -> io::Result<EventFd> {
        // SAFETY: eventfd takes no pointers.
        let fd = unsafe { libc::eventfd(0, flags | libc::EFD_CLOEXEC) };
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: `fd` was just opened and has no other owner.
        Ok(EventFd(unsafe { OwnedFd::from_raw_fd(fd) }))
    }

    /// Signals the eventfd. Async-signal-safe: it makes one `write` and preserves `errno`.
    pub(crate) fn notify(&self) {
        let one: u64 = 1;
        // SAFETY: errno's location is valid for the calling thread for as long as it runs.
        let errno = unsafe { &mut *libc::__errno_location() };
        let errno_before = *errno;
        // SAFETY: the eight bytes of `one` are valid for reading. The only possible failure is
        // EAGAIN, which means that the counter is at its maximum and the eventfd is already
        // signaled.
        unsafe {
            libc::syscall(
                libc::SYS_write,
                self.0.as_raw_fd(),
                &raw const one,
                size_of::<u64>(),
            )
        };
        *errno = errno_before;
    }

    /// Resets the counter of a non-blocking eventfd.
    pub(crate) fn drain(&self) {
        let mut count: u64 = 0;
        // SAFETY: `count` is valid for writing eight bytes. EAGAIN means that the counter was zero.
        unsafe {
            libc::syscall(
                libc::SYS_read,
                self.0.as_raw_fd(),
                &raw mut count,
                size_of::<u64>(),
            )
        };
    }

    pub(crate) fn fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}
