//! A core's endpoint of the mesh, for the engine's messages.

use crate::mesh::endpoint;
pub use crate::mesh::endpoint::Channel;
use crate::mesh::message::MeshMessage;

/// One core's view of the others.
pub type Mesh<W> = endpoint::Mesh<W, MeshMessage>;
