//! The request path: parsing, routing and execution on a shard.

pub(crate) mod blocking;
pub(crate) mod dispatch;
pub mod executor;
pub(crate) mod key_hooks;
pub(crate) mod pipeline;
