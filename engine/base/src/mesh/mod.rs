//! Communication between cores: SPSC queues, and the batches of messages that they carry.

pub mod batch;
mod core_set;
pub mod direct_reply;
pub mod endpoint;
mod sequencer;
pub mod spsc;
