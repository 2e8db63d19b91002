//! A core's work for an asynchronous group: full syncs, and the definitions that Raft stores. See
//! `docs/internals/async-groups.md`.

pub mod definitions;
mod loader;
mod scanner;

pub use loader::SectionLoader;
pub use scanner::{Pending, SectionScanner};
