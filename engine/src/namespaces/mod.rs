//! Enforces the quotas and TTL rules of namespaces.
//!
//! [`shards::Bound`] and [`quota`] enforce the limits, `exec::namespace_limits` applies them and
//! the TTL rules to each write, and [`sweep`] applies retention to existing keys.

pub mod quota;
pub(crate) mod rules;
pub mod sweep;

pub use config::namespaces::{FIELDS, Field, Namespace, Namespaces, Retention};
