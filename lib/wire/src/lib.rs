//! The protocol that the server shares with all of our Rust clients, without I/O.
//!
//! It has RESP2 and RESP3, which are request parsing and reply encoding for servers and the reverse
//! for clients, and the hash slots of Redis Cluster.
//!
//! The crate is unstable. `shards` re-exports its released items.

#![doc(hidden)]

pub mod number;
pub mod reply;
pub mod request;
pub mod short_copy;
pub mod slot;
pub mod tokens;
pub mod value;

pub use reply::{Proto, Reply};
pub use request::{
    Args, Limits, Malformed, Parsed, Partial, REQUEST_BYTES_MAX, Span, parse, parse_rest,
    put_request, split_words,
};
pub use value::{Extent, Garbled, Value};
