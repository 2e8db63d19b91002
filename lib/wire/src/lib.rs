//! The protocol that the server shares with all of our Rust clients. It opens no socket or file.
//!
//! | Direction | Writer | Parser |
//! | --- | --- | --- |
//! | Requests | [`put_request`], [`ArgList`] | [`request`] |
//! | Replies | [`Reply`] | [`Value`] (owned) and [`borrowed`], both built on [`frame`] |
//! | Error texts | [`error`] | [`error`] |
//!
//! [`slot`] maps keys to the hash slots of Redis Cluster.

mod arg_list;
pub mod borrowed;
pub mod error;
pub mod eviction;
pub mod frame;
pub mod host;
pub mod number;
pub mod reader;
pub mod reply;
pub mod request;
pub mod short_copy;
pub mod slot;
pub mod tokens;
pub mod value;

pub use arg_list::ArgList;
pub use error::{Code, Redirect, ServerError};
pub use reply::{Proto, Reply};
pub use request::{
    Args, Limits, Malformed, Parsed, Partial, REQUEST_BYTES_MAX, Span, parse, parse_rest,
    put_request, split_words,
};
pub use value::{Extent, Garbled, Value};
