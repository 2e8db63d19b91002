//! Errors of commands and of stored data.

use wire::error::SearchError;

/// The result of a command or a store operation.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A command failure, sent to the client as `CODE message`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{code} {message}")]
pub struct Error {
    /// One upper-case word for programs.
    pub code: &'static str,
    /// The cause, for people.
    pub message: String,
}

impl Error {
    /// An error with this code.
    pub fn new(code: &'static str, message: impl Into<String>) -> Error {
        Error {
            code,
            message: message.into(),
        }
    }

    /// An invalid request.
    pub fn syntax(message: impl Into<String>) -> Error {
        Error::new("ERR", message)
    }

    /// A request that exceeds a limit.
    pub fn too_large(message: impl Into<String>) -> Error {
        Error::new("TOOLARGE", message)
    }

    /// An error of a search command that has no code, as in Redis. Its first word takes that place.
    pub fn search(error: SearchError) -> Error {
        let (first_word, rest) = error.words();
        Error::new(first_word, rest)
    }
}

/// Invalid store data in a WAL entry or snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Corrupt {
    /// The bytes do not follow the format.
    #[error("malformed versioned store data")]
    Malformed,
    /// The loaded rows are not those that were saved.
    #[error("versioned store digest mismatch")]
    Digest,
}
