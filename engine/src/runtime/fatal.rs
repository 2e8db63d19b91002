//! How a core ends that was not told to.

use std::fmt;
use std::io;

/// Why a core stopped by itself.
#[derive(Debug)]
pub enum FatalError {
    /// Its kernel failed.
    Kernel(io::Error),
    /// Its log could not be written or synced: the step, the file, and the system's reason. Nothing that waited for it was told.
    Log(String),
}

impl From<io::Error> for FatalError {
    fn from(error: io::Error) -> FatalError {
        FatalError::Kernel(error)
    }
}

impl fmt::Display for FatalError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FatalError::Kernel(error) => write!(f, "waiting for the kernel failed: {error}"),
            FatalError::Log(why) => write!(f, "the log cannot go on: {why}"),
        }
    }
}

impl std::error::Error for FatalError {}
