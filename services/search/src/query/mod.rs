//! Queries, in the order of their stages.
//!
//! | Stage | Modules |
//! | --- | --- |
//! | Parse a request into a plan | `options`, `lexer`, `parser`, `expression`, `plan` |
//! | Count the terms of a ranked query on every shard | `corpus` |
//! | Find the matches on a shard | `execution`, `candidates`, `filter`, `word` |
//! | Read their rows | `reader`, `score`, `markup`, `functions`, `group`, `row` |
//! | Merge, and run the remaining steps | `partial`, `output` |
//!
//! `hybrid`, `spelling` and `explain` build other commands on these. `condition` applies an
//! expression during indexing.

mod candidates;
pub(crate) mod condition;
mod corpus;
pub(crate) mod execution;
mod explain;
mod expression;
mod filter;
mod functions;
mod group;
mod hybrid;
mod lexer;
mod markup;
mod options;
pub(crate) mod output;
mod parser;
pub(crate) mod partial;
pub(crate) mod plan;
mod reader;
pub(crate) mod row;
mod score;
pub(crate) mod spelling;
pub(crate) mod stream;
mod summary;
mod word;
