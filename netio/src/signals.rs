//! Shutdown, reload and hot restart signals, handled synchronously by one thread with `sigwait`.

use std::fmt;
use std::io;
use std::mem;
use std::ptr;

/// `SIGTERM`, `SIGINT`, `SIGHUP` and `SIGUSR2`, blocked for the calling thread and every thread it
/// starts later.
pub struct Signals(libc::sigset_t);

/// The action that a signal requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    /// Shut down. Holds the signal's name.
    Stop(&'static str),
    /// Reload the configuration (`SIGHUP`).
    Reload,
    /// Hot-restart into the currently installed binary (`SIGUSR2`).
    GiveWay,
}

impl fmt::Display for Signal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Signal::Stop(name) => name,
            Signal::Reload => "SIGHUP",
            Signal::GiveWay => "SIGUSR2",
        })
    }
}

impl Signals {
    /// Blocks the signals. Call it before starting any thread. Also ignores `SIGPIPE`, so that a
    /// closed peer only fails the send.
    pub fn block() -> io::Result<Signals> {
        // SAFETY: the set is initialised by sigemptyset before it is used; the calls only read and
        // write that set and the calling thread's mask. SIG_IGN is a valid disposition for SIGPIPE.
        let (result, set) = unsafe {
            let mut set: libc::sigset_t = mem::zeroed();
            libc::sigemptyset(&mut set);
            libc::sigaddset(&mut set, libc::SIGTERM);
            libc::sigaddset(&mut set, libc::SIGINT);
            libc::sigaddset(&mut set, libc::SIGHUP);
            libc::sigaddset(&mut set, libc::SIGUSR2);
            libc::signal(libc::SIGPIPE, libc::SIG_IGN);
            (
                libc::pthread_sigmask(libc::SIG_BLOCK, &set, ptr::null_mut()),
                set,
            )
        };
        if result == 0 {
            Ok(Signals(set))
        } else {
            Err(io::Error::from_raw_os_error(result))
        }
    }

    /// Waits for the next signal.
    pub fn wait(&self) -> io::Result<Signal> {
        let mut signal = 0;
        // SAFETY: the set was initialised in `block`, and `signal` outlives the call.
        let result = unsafe { libc::sigwait(&self.0, &mut signal) };
        match (result, signal) {
            (0, libc::SIGHUP) => Ok(Signal::Reload),
            (0, libc::SIGUSR2) => Ok(Signal::GiveWay),
            (0, libc::SIGINT) => Ok(Signal::Stop("SIGINT")),
            (0, _) => Ok(Signal::Stop("SIGTERM")),
            (error, _) => Err(io::Error::from_raw_os_error(error)),
        }
    }
}
