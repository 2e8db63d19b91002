//! The messages between cores, and the engine's endpoint of [`base::mesh`].

pub mod channels;
pub mod message;
pub mod scatter_gather;

#[doc(hidden)]
pub use crate::compat::moved::in_mesh::*;
