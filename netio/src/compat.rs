//! Public paths of release 0.1.0, re-exported so that code written against it still compiles. Do
//! not use them in new code.

#![allow(missing_docs)]

mod renamed;

pub mod heritage {
    pub use crate::inherited_listeners::{inherit, is_left, leave, listening, refuse_rest};
}

pub mod passage {
    pub use crate::fd_passing::{FdChannel as Passage, MESSAGE_BYTES_MAX};
}

pub use crate::fd_passing::FdChannel as Passage;

/// The outcome of a hard link. The released [`crate::FileDone`] has no variant for it.
pub(crate) const LINKED: crate::FileDone = crate::FileDone::Renamed;

/// Re-exported by [`crate::sim`].
pub(crate) mod in_sim {
    pub use crate::sim::Rng as Chance;
}
