//! The versioned store, an ordered multi-version map, and the interface for the services built on
//! it.
//!
//! A [`Service`] declares [`Command`]s. Each call runs as one transaction ([`Context`]) on one
//! store. [`Stores`] holds a shard's stores and reports each transaction's effects for the WAL, so
//! replay and followers never run service code.
//! The crate does no I/O and reads no clock. See `docs/internals/versioned-store.md`.

mod args;
mod codec;
mod context;
mod error;
pub mod layout;
mod level;
pub mod limits;
mod mvcc;
mod range;
pub mod record;
mod service;
pub mod share;
mod signals;
mod snapshot;
pub mod spill;
mod stores;
pub mod testing;
#[cfg(test)]
mod tests;
mod transaction;
mod tree;
mod value;
pub mod varint;
mod waiters;

pub use args::Args;
pub use context::{Attempt, Authorizer, Context, Wait, Wake};
pub use error::{Corrupt, Error, Result};
pub use level::{FeatureLevel, SharedLevel};
pub use mvcc::{Change, ChangeKind, Entry, Retention, Revision, Stats, Store};
pub use range::KeyRange;
pub use service::{
    Access, Accesses, Command, DeadlineHook, Handler, KeyFinder, Scope, Service, first_key_read,
    first_key_written,
};
pub use signals::Signal;
pub use snapshot::Snapshot;
pub use stores::defrag::LeafCursor;
pub use stores::editor::{CHANGE_INDEX_PREFIX, Editor};
pub use stores::erase::{Erasure, Tally};
pub use stores::{Outcome, StoreId, Stores};
pub use tree::Rows;
pub use value::Value;
pub use waiters::Waiters;
