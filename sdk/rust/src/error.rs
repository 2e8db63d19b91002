//! The error type, and its codes for failures that the server did not report.

use std::fmt;

use redis::{ErrorKind, ParsingError, RedisError};
use wire::Code;

const DISCONNECTED: &str = "DISCONNECTED";

/// The result of a request.
pub type Result<T> = std::result::Result<T, Error>;

/// A failed request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    code: String,
    detail: String,
}

impl Error {
    pub(crate) fn new(code: &str, detail: impl fmt::Display) -> Error {
        Error {
            code: code.to_owned(),
            detail: detail.to_string(),
        }
    }

    /// The server's error code, `UNAVAILABLE` (not executed), `UNKNOWN` (possibly executed), `HELD`
    /// (a lock has another holder), `INVALID` (a bad URL or setting) or `BADREPLY` (a reply of an
    /// unexpected type).
    pub fn code(&self) -> &str {
        &self.code
    }

    /// The message without the code.
    pub fn detail(&self) -> &str {
        &self.detail
    }

    /// Whether the code is `UNAVAILABLE` or `UNKNOWN`.
    pub fn is_outage(&self) -> bool {
        matches!(self.code(), "UNAVAILABLE" | "UNKNOWN")
    }

    pub(crate) fn is(&self, code: Code) -> bool {
        Code::of(&self.code) == code
    }

    /// Whether the node did not execute the request, although another node may.
    pub(crate) fn is_rejection(&self) -> bool {
        matches!(
            Code::of(&self.code),
            Code::ReadOnly | Code::ClusterDown | Code::Loading | Code::MasterDown | Code::Moved
        )
    }

    /// Whether the request was cut short, and may have been executed.
    pub(crate) fn is_interruption(&self) -> bool {
        self.code == DISCONNECTED || self.is(Code::TryAgain) || self.is(Code::Unblocked)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.code, self.detail)
    }
}

impl std::error::Error for Error {}

pub(crate) fn translate(error: RedisError) -> Error {
    let detail = error.detail().unwrap_or_default();
    match error.code() {
        Some(code) if Code::of(code) == Code::WrongPass => Error::new("NOAUTH", detail),
        Some(code) => Error::new(code, detail),
        None if error.kind() == ErrorKind::Client => Error::new("INVALID", error),
        None => disconnected(error),
    }
}

pub(crate) fn disconnected(cause: impl fmt::Display) -> Error {
    Error::new(DISCONNECTED, cause)
}

pub(crate) fn bad_reply(cause: impl Into<ParsingError>) -> Error {
    Error::new("BADREPLY", cause.into())
}
