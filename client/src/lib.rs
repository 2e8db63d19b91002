//! A blocking RESP client over TCP, Unix sockets and TLS.
//!
//! Used by the command-line tools and by the server's background threads (`REPLICAOF`, `MIGRATE`). Calls block, so they must not
//! run on an event loop. A [`Connector`] opens a [`Stream`] to an [`Endpoint`], and a [`Connection`] exchanges requests and replies
//! over it. The client never retries: only the caller knows whether a request is safe to repeat.

#![forbid(unsafe_code)]

pub mod certificate;
mod connection;
mod error;
#[doc(hidden)]
pub mod output;
pub mod rcp;
mod stream;
mod tls;
mod url;

pub use connection::{Connection, ReplyReader, read_line};
pub use error::Error;
pub use stream::{Connector, Endpoint, Stream};
pub use tls::{TlsConfig, TlsError, TlsOptions};
pub use url::{DEFAULT_PORT, Url, UrlError};

/// Extracts the password from a password file: its first line, without a byte-order mark. Returns `None` if that is empty.
pub fn password_in(file: &[u8]) -> Option<&[u8]> {
    let line = without_bom(file).split(|byte| *byte == b'\n').next()?;
    Some(line.strip_suffix(b"\r").unwrap_or(line)).filter(|line| !line.is_empty())
}

/// Removes a leading UTF-8 byte-order mark.
pub fn without_bom(text: &[u8]) -> &[u8] {
    text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text)
}
