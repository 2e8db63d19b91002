//! The layers of a peer connection. Each wraps the one below it.

pub(super) mod compression;
