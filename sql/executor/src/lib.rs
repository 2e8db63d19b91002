//! SQL sessions, DDL, DML and index lookups.
//!
//! A [`Session`] parses, plans and runs statements. It executes single-table queries and all writes
//! itself, and passes other queries to a [`QueryEngine`], which reads tables through [`Scan`].

/// Builds an error from a SQLSTATE condition name and a format string.
macro_rules! error {
    ($code:ident, $($message:tt)+) => {
        sql_types::Error::new(sql_types::sqlstate::$code, format!($($message)+))
    };
}

macro_rules! bail {
    ($($error:tt)+) => { return Err(error!($($error)+)) };
}

macro_rules! ensure {
    ($condition:expr, $($error:tt)+) => { if !$condition { bail!($($error)+) } };
}

mod access;
mod activity;
mod advisory;
mod catalog;
mod context;
mod database_lock;
mod ddl;
mod delegation;
mod dml;
mod explain;
mod functions;
mod inheritance;
mod instance;
mod interrupt;
mod layout;
mod lookup;
mod notifications;
mod offload;
mod on_demand;
mod outcome;
mod partitions;
mod placement;
mod plan;
mod privileges;
mod roles;
mod routines;
mod row_locks;
mod rules;
mod scan;
mod scope;
mod select;
mod session;
mod settings;
mod short;
mod statistics;
mod stored;
mod stored_rows;
mod suspended;
mod syntax;
mod table_scan;
mod usage;

#[doc(hidden)]
pub use crate::activity::{Activity, Events, HeldLock};
pub use crate::catalog::Catalog;
#[doc(hidden)]
pub use crate::catalog::Property;
pub use crate::context::Context;
#[doc(hidden)]
pub use crate::delegation::{Delegation, Scheme};
pub use crate::dml::CopyIn;
#[doc(hidden)]
pub use crate::explain::{
    Estimate, ExplainOptions, Measurement, PlanNode, PlanReport, expr_text, sort_key_text,
};
#[doc(hidden)]
pub use crate::inheritance::{inherited_constraint, inherited_index, is_valid_index};
pub use crate::instance::{Instance, Limits, QueryEngine};
pub use crate::interrupt::Canceller;
#[doc(hidden)]
pub use crate::notifications::Notification;
#[doc(hidden)]
pub use crate::offload::{leave_io_thread, return_to_io_thread, with_offloading};
pub use crate::outcome::{CopyOptions, Field, Notice, Outcome, Row, RowStream, Rows, Tag};
#[doc(hidden)]
pub use crate::row_locks::Fate;
pub use crate::session::{Login, Parsed, Prepared, Session, Status};
#[doc(hidden)]
pub use crate::short::is_plain_parameter;
#[doc(hidden)]
pub use crate::statistics::{ColumnSummary, TableStatistics, selectivity};
#[doc(hidden)]
pub use crate::stored::{object_references, references};
#[doc(hidden)]
pub use crate::stored_rows::StoredRows;
pub use crate::table_scan::Scan;
#[doc(hidden)]
pub use crate::table_scan::{Extent, REQUEST_COST, row_width};
#[doc(hidden)]
pub use crate::usage::{IndexAdvice, StatementFilter, StatementKey, StatementTotals};

/// Locks a mutex whose data stays usable if another session panicked.
fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner)
}
