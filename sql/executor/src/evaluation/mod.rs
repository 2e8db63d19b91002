//! Evaluates expressions and queries.

pub(crate) mod activity;
pub(crate) mod context;
pub(crate) mod delegation;
pub(crate) mod explain;
pub(crate) mod functions;
pub(crate) mod instance;
pub(crate) mod locks;
pub(crate) mod notifications;
pub(crate) mod placement;
pub(crate) mod privileges;
pub(crate) mod query;
pub(crate) mod roles;
pub(crate) mod scope;
pub(crate) mod statistics;
pub(crate) mod usage;

pub(crate) use self::context::Context;
pub(crate) use self::instance::Instance;
pub(crate) use self::scope::Scope;
