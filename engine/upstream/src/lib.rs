//! Blocking access to another server and its command stream, for the tools and the replica's link
//! thread. Never used on a core.

mod address;
mod classify;
mod handshake;
mod keyspace;
mod peer;
mod requests;
mod restore;
mod search;

pub use address::{Address, Password};
pub use classify::{CommandClass, replay_arguments};
pub use handshake::{announce_capabilities, stream_database};
pub use keyspace::DbSize;
pub use peer::{Answer, Peer};
pub use requests::{Next, Requests};
pub use restore::{Storing, use_count_probe};
pub use search::{is_repeated_definition, search_definition};

use std::fmt;
use std::io;

/// A user-facing error. Never contains a password or a value.
#[derive(Debug)]
pub struct UpstreamError {
    /// One sentence.
    pub text: String,
    /// Whether this is a command-line usage error.
    pub usage: bool,
}

impl UpstreamError {
    /// A runtime error.
    pub fn new(text: impl Into<String>) -> UpstreamError {
        UpstreamError {
            text: text.into(),
            usage: false,
        }
    }

    /// A command-line usage error.
    pub fn usage(text: impl Into<String>) -> UpstreamError {
        UpstreamError {
            text: text.into(),
            usage: true,
        }
    }

    /// Returns a function that prefixes an I/O error with the step that failed.
    pub fn step(what: impl fmt::Display) -> impl FnOnce(io::Error) -> UpstreamError {
        move |error| UpstreamError::new(format!("{what}: {error}"))
    }
}

impl fmt::Display for UpstreamError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
