//! Which modules of a crate may import which, as described in ARCHITECTURE.md.
//!
//! Most crates are a [`stack`] of ordered layers, with one table per crate in this folder. The
//! [`engine`] has rules of its own, because its features are independent of each other.

use super::{File, Finding};
use stack::Stack;

mod engine;
mod shards;
mod sql;
mod stack;

/// The crates that are layered as a stack.
const STACKS: &[Stack] = &[shards::STACK, sql::EXECUTOR];

pub(super) fn check(files: &[File]) -> Vec<Finding> {
    let mut found = Vec::new();
    for file in files {
        engine::check(file, &mut found);
    }
    for stack in STACKS {
        stack.check(files, &mut found);
    }
    sql::check(files, &mut found);
    found
}
