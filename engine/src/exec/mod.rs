//! The request path: parsing, routing and execution on a shard.

pub(crate) mod admission;
pub(crate) mod audit;
pub(crate) mod blocking;
pub(crate) mod commit_queue;
pub(crate) mod context;
pub(crate) mod cork;
pub(crate) mod direct_reply;
pub(crate) mod dispatch;
pub(crate) mod engine_commands;
pub mod executor;
pub(crate) mod forwarded;
pub(crate) mod key_hooks;
pub(crate) mod long_replies;
mod memory_limit;
pub(crate) mod monitor;
mod namespace_limits;
mod pause;
pub(crate) mod pipeline;
pub(crate) mod reply_burst;
pub(crate) mod script;
mod slow_commands;
mod stores;
mod tenancy;
pub(crate) mod traces;
