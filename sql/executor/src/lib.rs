//! SQL sessions, DDL, DML and index lookups.
//!
//! A [`Session`] parses, plans and runs statements. It executes single-table queries and all writes itself, and passes other queries to
//! a [`QueryEngine`], which reads tables through [`Scan`].

/// Builds an error from a SQLSTATE condition name and a format string.
macro_rules! error {
    ($code:ident, $($message:tt)+) => { sql_types::Error::new(sql_types::sqlstate::$code, format!($($message)+)) };
}

macro_rules! bail {
    ($($error:tt)+) => { return Err(error!($($error)+)) };
}

macro_rules! ensure {
    ($condition:expr, $($error:tt)+) => { if !$condition { bail!($($error)+) } };
}

mod access;
mod catalog;
mod context;
mod ddl;
mod dml;
mod functions;
mod instance;
mod interrupt;
mod layout;
mod offload;
mod outcome;
mod plan;
mod privileges;
mod row_locks;
mod rules;
mod scan;
mod select;
mod session;
mod settings;
mod short;
mod stored;
mod syntax;

pub use crate::catalog::Catalog;
pub use crate::context::Context;
pub use crate::dml::CopyIn;
pub use crate::instance::{Instance, Limits, QueryEngine};
pub use crate::interrupt::Canceller;
#[doc(hidden)]
pub use crate::offload::{leave_io_thread, return_to_io_thread, with_offloading};
pub use crate::outcome::{CopyOptions, Field, Notice, Outcome, Row, RowStream, Rows, Tag};
#[doc(hidden)]
pub use crate::row_locks::Fate;
pub use crate::scan::Scan;
pub use crate::session::{Login, Parsed, Prepared, Session, Status};
#[doc(hidden)]
pub use crate::short::is_plain;

/// Locks a mutex whose data stays usable if another session panicked.
fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
