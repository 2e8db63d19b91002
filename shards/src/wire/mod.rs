//! RESP2 and RESP3: request parsing and reply encoding for servers, and the reverse for clients.

#![forbid(unsafe_code)]

pub mod reply;
pub mod request;
#[doc(hidden)]
pub mod tokens;
pub mod value;

pub use reply::{Proto, Reply};
pub use request::{
    Args, Limits, Malformed, Parsed, Partial, REQUEST_BYTES_MAX, Span, parse, parse_rest,
    put_request, split_words,
};
pub use value::{Extent, Garbled, Value};
