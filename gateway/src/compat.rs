//! Public paths of release 0.1.0, re-exported so that code written against it still compiles. Do not use them in new code.

#![allow(missing_docs)]

pub mod plan {
    pub use crate::config::{Collector, Listening, Plan};
}

pub mod shards {
    pub use crate::pool::{PATIENCE, Shards, Trouble};
}
