//! A core's endpoint of the mesh, for the engine's messages.

use crate::mesh::message::CoreMessage;
use base::mesh::endpoint;
pub use base::mesh::endpoint::Channel;

/// One core's view of the others.
pub type Mesh<W> = endpoint::Mesh<W, CoreMessage>;
