//! Errors, classified by how a connector recovers from them.

use std::sync::Mutex;
use std::time::{Duration, Instant};
use std::{fmt, io};

pub(crate) type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, PartialEq)]
pub(crate) enum Error {
    /// An argument is invalid.
    Usage(String),
    /// The same step may succeed later.
    Transient(String),
    /// The lock or the stored state is no longer ours. Start again by taking the lock.
    Fenced(String),
    /// Applying changes cannot bring the data up to date. The mirror needs a new slot.
    Stale(String),
    /// PostgreSQL rejected a value for its type.
    InvalidValue(String),
    /// An operator has to act.
    Fatal(String),
}

impl Error {
    /// Puts `subject` before the message.
    pub(crate) fn about(mut self, subject: impl fmt::Display) -> Error {
        use Error::*;
        let (Usage(text) | Transient(text) | Fenced(text) | Stale(text) | InvalidValue(text)
        | Fatal(text)) = &mut self;
        *text = format!("{subject}: {text}");
        self
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use Error::*;
        let (Usage(text) | Transient(text) | Fenced(text) | Stale(text) | InvalidValue(text)
        | Fatal(text)) = self;
        f.write_str(text)
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        match error.kind() {
            // TLS and protocol errors.
            io::ErrorKind::InvalidData | io::ErrorKind::InvalidInput => {
                Error::Fatal(error.to_string())
            }
            io::ErrorKind::UnexpectedEof => {
                Error::Transient("the server closed the connection".into())
            }
            io::ErrorKind::WouldBlock => Error::Transient("timed out".into()),
            _ => Error::Transient(error.to_string()),
        }
    }
}

/// The last error that any thread has retried.
static LAST_RETRY: Mutex<Option<(Instant, String)>> = Mutex::new(None);

/// The cause of the last retry, if it came after `time`.
pub(crate) fn retried_since(time: Instant) -> Option<String> {
    let (at, cause) = LAST_RETRY.lock().expect("no holder panics").clone()?;
    (at > time).then_some(cause)
}

/// Exponential backoff, from 10 ms to about a second.
#[derive(Default)]
pub(crate) struct Backoff {
    failures: u32,
    last_message: String,
}

impl Backoff {
    /// Logs `error`, unless it is a recent repetition, and sleeps.
    pub(crate) fn wait(&mut self, error: &Error) {
        let message = error.to_string();
        if message != self.last_message || self.failures.is_multiple_of(50) {
            log!("retrying: {message}");
        }
        *LAST_RETRY.lock().expect("no holder panics") = Some((Instant::now(), message.clone()));
        crate::heartbeat::beat();
        std::thread::sleep(Duration::from_millis(10 << self.failures.min(7)));
        *self = Backoff {
            failures: self.failures + 1,
            last_message: message,
        };
    }
}
