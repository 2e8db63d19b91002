//! What clients and operators see of a replica set.

pub mod topology;
