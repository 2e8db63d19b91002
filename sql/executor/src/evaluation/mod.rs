//! Evaluates expressions and queries.
//!
//! Everything here starts from a [`Context`], which leads to state of ever longer lifetime:
//!
//! | Type | Lives as long as |
//! | --- | --- |
//! | [`Context`], with [`statement_state`] | One execution of a statement |
//! | [`Scope`] | A statement with its restarts, or a routine's call |
//! | [`session_state::SessionState`] | The session |
//! | [`Instance`] | The process |
//!
//! This layer writes no rows and changes no definitions. It reaches the layers that do only
//! through [`callbacks`].

mod builtin_privileges;
pub(crate) mod callbacks;
pub(crate) mod context;
pub(crate) mod continuous;
pub(crate) mod databases;
pub(crate) mod defaults;
pub(crate) mod delegation;
mod domains;
pub(crate) mod explain;
mod functions;
pub(crate) mod instance;
pub(crate) mod large_values;
pub(crate) mod locales;
pub(crate) mod locks;
pub(crate) mod notifications;
mod placement;
pub(crate) mod privileges;
pub(crate) mod query;
mod random;
mod resource_settings;
pub(crate) mod restart;
mod roles;
pub(crate) mod row_numbers;
pub(crate) mod row_store;
mod rows;
pub(crate) mod scope;
pub(crate) mod sequences;
pub(crate) mod session_state;
mod sizes;
pub(crate) mod snapshots;
pub(crate) mod statement_state;
pub(crate) mod statistics;
mod templates;
pub(crate) mod usage;
pub(crate) mod wasm;

pub(crate) use self::context::Context;
pub(crate) use self::instance::Instance;
pub use self::rows::Rows;
pub(crate) use self::scope::Scope;
