//! Communication between cores: SPSC queues, the messages they carry, and the map from slots to cores.

pub mod batch;
pub mod channels;
mod core_set;
pub mod endpoint;
pub mod message;
pub mod scatter_gather;
mod sequencer;
pub mod slot_map;
pub mod spsc;
