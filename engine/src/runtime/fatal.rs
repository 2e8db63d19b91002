//! Fatal errors that stop a worker.

use std::io;

/// The error that stopped a worker.
#[derive(Debug, thiserror::Error)]
pub enum FatalError {
    /// The I/O backend failed.
    #[error("I/O polling failed: {0}")]
    Kernel(#[from] io::Error),
    /// A WAL write or sync failed; names the step, file and OS error. No reply that waited for it
    /// was sent. A member also stops this way for its replication shard, whose log is its WAL.
    #[error("fatal error: {0}")]
    Log(String),
    /// Cold data is unreadable, and this server may not evict it.
    #[error("{0}")]
    ColdData(String),
}
