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

/// Reads a file for [`password_in`]. UTF-16 is refused, because the login would fail without naming
/// the cause.
pub fn read_password_file(path: &std::path::Path) -> std::io::Result<Vec<u8>> {
    let file = std::fs::read(path)?;
    if let [0xff, 0xfe, ..] | [0xfe, 0xff, ..] = file[..] {
        return Err(std::io::Error::new(
            std::io::ErrorKind::InvalidData,
            "the file is UTF-16; save it as UTF-8",
        ));
    }
    Ok(file)
}

/// Extracts the password from a password file: its first line, without a byte-order mark. Returns
/// `None` if that is empty.
pub fn password_in(file: &[u8]) -> Option<&[u8]> {
    let line = without_bom(file).split(|byte| *byte == b'\n').next()?;
    Some(line.strip_suffix(b"\r").unwrap_or(line)).filter(|line| !line.is_empty())
}

/// Removes a leading UTF-8 byte-order mark.
pub fn without_bom(text: &[u8]) -> &[u8] {
    text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text)
}
