//! Errors that stop the replication shard or an offline tool.

use std::io;
use std::path::{Path, PathBuf};

/// Why the replication shard cannot start or continue.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The configuration is invalid, or does not fit the data directory.
    #[error("{0}")]
    Config(String),
    /// A file operation failed.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// The operation, as a verb.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The log is damaged, is from a newer release, or needs another key.
    #[error("cannot read the Raft log {} at byte {offset}: {reason}", path.display())]
    Unreadable {
        /// The segment.
        path: PathBuf,
        /// The offset in it.
        offset: u64,
        /// What is wrong.
        reason: String,
    },
    /// The thread, its executor or the Raft library failed.
    #[error("the replication shard failed: {0}")]
    Runtime(String),
}

impl Error {
    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
        move |source| Error::Io {
            action,
            path: path.to_owned(),
            source,
        }
    }

    pub(crate) fn unreadable(path: &Path, offset: u64, reason: impl Into<String>) -> Error {
        Error::Unreadable {
            path: path.to_owned(),
            offset,
            reason: reason.into(),
        }
    }

    pub(crate) fn runtime(error: impl ToString) -> Error {
        Error::Runtime(error.to_string())
    }
}
