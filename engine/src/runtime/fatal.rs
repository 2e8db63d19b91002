//! Fatal errors that stop a worker.

use std::fmt;
use std::io;

/// The error that stopped a worker.
#[derive(Debug)]
pub enum FatalError {
    /// The I/O backend failed, or cold data could not be read.
    Kernel(io::Error),
    /// A WAL write or sync failed; names the step, file and OS error. No reply that waited for it
    /// was sent.
    Log(String),
}

/// A failed read of the spill log, inside [`FatalError::Kernel`].
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct SpillError(String);

impl FatalError {
    pub(crate) fn spill(why: String) -> FatalError {
        FatalError::Kernel(io::Error::other(SpillError(why)))
    }
}

impl From<io::Error> for FatalError {
    fn from(error: io::Error) -> FatalError {
        FatalError::Kernel(error)
    }
}

impl fmt::Display for FatalError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FatalError::Kernel(error)
                if error
                    .get_ref()
                    .is_some_and(|cause| cause.is::<SpillError>()) =>
            {
                error.fmt(f)
            }
            FatalError::Kernel(error) => write!(f, "I/O polling failed: {error}"),
            FatalError::Log(why) => write!(f, "fatal WAL error: {why}"),
        }
    }
}

impl std::error::Error for FatalError {}
