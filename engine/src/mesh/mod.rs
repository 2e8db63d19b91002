//! The messages between cores, and the engine's endpoint of [`base::mesh`].

pub mod channels;
pub mod message;
pub mod scatter_gather;
