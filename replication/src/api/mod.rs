//! The types through which the engine configures, feeds and observes the replication shard.

pub(crate) mod address;
pub(crate) mod admin;
pub(crate) mod codec;
pub(crate) mod config;
pub(crate) mod definitions;
pub(crate) mod groups;
pub(crate) mod handle;
pub(crate) mod message;
pub(crate) mod profile;
pub(crate) mod providers;
pub(crate) mod region;
pub(crate) mod status;
pub(crate) mod stream;
pub(crate) mod supervision;
