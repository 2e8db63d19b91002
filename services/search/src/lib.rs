//! Secondary indexes over hashes, in the `FT.*` syntax. The crate does no I/O and reads no clock.
//!
//! Each shard keeps an [`Index`] per [`Schema`], derived from the hashes that it reads through a [`Source`]. A request is parsed once
//! into a [`Plan`]. Every shard runs the plan in slices and returns a [`Partial`]; the merged partials give the [`Output`].

mod args;
mod index;
mod info;
pub mod limits;
mod partitions;
mod query;
mod schema;
#[cfg(test)]
mod tests;
mod text;
mod vector;

pub use index::{Hash, Index, Source};
pub use info::describe;
pub use partitions::Partitions;
pub use query::execution::{Execution, KeyFilter};
pub use query::partial::{Hit, Output, Partial};
pub use query::plan::{Plan, Verb};
pub use schema::Schema;
pub use store::{Error, Result};
