//! What every part of the engine builds on: core IDs, requests, clocks and the mesh between cores.

pub mod clock;
pub mod coordinator;
pub mod fault_injection;
pub mod hashing;
pub mod host_memory;
pub mod mesh;
pub mod request;
pub mod slot_map;
pub mod temporary;

pub use netio::placement::spawn_helper;
