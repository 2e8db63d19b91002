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

/// Cold data is unreadable, and this server may not evict it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct ColdDataError(pub(crate) String);

impl From<io::Error> for FatalError {
    fn from(error: io::Error) -> FatalError {
        FatalError::Kernel(error)
    }
}

impl fmt::Display for FatalError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(error) = self.as_cold_data() {
            return error.fmt(f);
        }
        match self {
            FatalError::Kernel(error) => write!(f, "I/O polling failed: {error}"),
            // A member also stops this way for its replication shard, whose log is its WAL.
            FatalError::Log(why) => write!(f, "fatal error: {why}"),
        }
    }
}

impl std::error::Error for FatalError {}
