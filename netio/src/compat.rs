//! Public paths of release 0.1.0, re-exported so that code written against it still compiles. Do not use them in new code.

#![allow(missing_docs)]

pub mod heritage {
    pub use crate::inherited_listeners::{inherit, is_left, leave, listening, refuse_rest};
}

pub mod passage {
    pub use crate::fd_passing::{MESSAGE_BYTES_MAX, Passage};
}
