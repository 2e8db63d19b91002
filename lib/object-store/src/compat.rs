//! Public paths of release 0.1.0, re-exported so that code written against it still compiles. Do
//! not use them in new code.

pub use crate::StoreError as Trouble;
