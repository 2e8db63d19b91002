//! The lowest layer: what needs neither a catalog nor a session.

pub(crate) mod backoff;
pub(crate) mod interrupt;
pub(crate) mod layout;
pub(crate) mod names;
pub(crate) mod offload;
pub(crate) mod parameters;
pub(crate) mod settings;
pub(crate) mod short;
pub(crate) mod spillable;

use futures::stream::BoxStream;
use sql_types::{Datum, Result};

/// Locks a mutex whose data stays usable if another session panicked.
pub(crate) fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// The values of one row.
pub type Row = Vec<Datum>;

/// Batches of rows.
pub type RowStream = BoxStream<'static, Result<Vec<Row>>>;

/// A column of a result.
pub type Field = sql_planner::OutputColumn;
