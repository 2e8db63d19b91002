//! A blocking RESP client over TCP, Unix sockets and TLS.
//!
//! Used by the command-line tools and by the server's background threads (`REPLICAOF`, `MIGRATE`).
//! Calls block, so they must not run on an event loop. A [`Connector`] opens a [`Stream`] to an
//! [`Endpoint`], and a [`Connection`] exchanges requests and replies over it. The client never
//! retries: only the caller knows whether a request is safe to repeat.

#![forbid(unsafe_code)]

pub mod certificate;
mod connection;
mod error;
pub mod output;
mod password_prompt;
pub mod rcp;
pub mod size;
mod stream;
pub mod target;
mod tls;
mod url;

pub use connection::{Connection, ReplyReader, read_line};
pub use error::Error;
pub use stream::{Connector, Endpoint, Stream};
pub use tls::{TlsConfig, TlsError, TlsOptions};
pub use url::{DEFAULT_PORT, Url, UrlError};

/// Extracts the password from a password file: its first line. Returns `None` if that is empty.
pub fn password_in(file: &[u8]) -> Option<&[u8]> {
    let line = file.split(|byte| *byte == b'\n').next()?;
    Some(line.trim_suffix(b"\r")).filter(|line| !line.is_empty())
}
