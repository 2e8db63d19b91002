//! Public paths of release 0.1.0, re-exported so that code written against it still compiles. Do
//! not use them in new code.

#![allow(missing_docs)]

pub mod plan {
    pub use crate::config::{Collector, Config as Plan, Listening};
}

pub mod shards {
    pub use crate::pool::{Pool as Shards, PoolError as Trouble, TIMEOUT as PATIENCE};
}

pub use crate::config::Config as Plan;
pub use crate::pool::{Pool as Shards, PoolError as Trouble};
