//! Queries: `plan` and `parser` read a request, `candidates`, `filter` and `execution` run it on a shard, and `partial` merges.

mod candidates;
pub(crate) mod execution;
mod filter;
mod parser;
pub(crate) mod partial;
pub(crate) mod plan;
mod row;
