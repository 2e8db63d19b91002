//! Secondary indexes over hashes and JSON documents, in the `FT.*` syntax. The crate does no I/O
//! and reads no clock.
//!
//! Each shard keeps an [`Index`] per [`Schema`], derived from the keys that it reads through a
//! [`Source`]. A request is parsed once into a [`Plan`]. Every shard runs the plan in slices and
//! returns a [`Partial`]; the merged partials give the [`Output`].

mod args;
mod geo;
mod index;
mod info;
mod lexicon;
pub mod limits;
mod partitions;
mod query;
mod schema;
mod shape;
mod source;
#[cfg(test)]
mod tests;
mod text;
mod vector;

pub use index::Index;
pub use index::graph::VectorGraph;
pub use index::hnsw::GraphCursor;
pub use info::describe;
pub use info::settings;
pub use lexicon::Lexicon;
pub use partitions::Partitions;
pub use query::execution::{Execution, KeyFilter};
pub use query::output::{Hit, Output};
pub use query::output::{Page, Record};
pub use query::partial::Partial;
pub use query::plan::{Form, Paging};
pub use query::plan::{Plan, Verb};
pub use query::spelling::Correction;
pub use query::stream::Stream;
pub use schema::Schema;
pub use source::{Hash, Source};
pub use source::{Json, JsonKind, JsonValue, JsonVisitor};
pub use store::{Args, Value};
pub use store::{Error, Result};
pub use vector::Metric;
