//! SQL sessions, DDL, DML and index lookups.
//!
//! A [`Session`] parses, plans and runs statements. It executes single-table queries and all writes
//! itself, and passes other queries to a [`QueryEngine`], which reads tables through [`Scan`].
//!
//! The crate has these layers, lowest first. Each imports only those before it, which
//! `cargo xtask tidy` checks.
//!
//! | Layer | Contents |
//! | --- | --- |
//! | `foundation` | The stored format, settings, cancellation and threads |
//! | `syntax` | Statements as the parser's trees declare them |
//! | `catalog` | Snapshots of a database's definitions, and their bound forms |
//! | `evaluation` | A statement's [`Context`]: expressions, queries, privileges and locks |
//! | `statements` | Plans, DML, DDL and routines |
//! | `sessions` | Transaction blocks, prepared statements and the entry points |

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

mod catalog;
mod evaluation;
mod foundation;
mod sessions;
mod statements;
mod syntax;

pub use crate::catalog::inheritance::{inherited_constraint, inherited_index, is_valid_index};
pub use crate::catalog::stored::{object_references, references};
pub use crate::catalog::{Catalog, Property};
pub use crate::evaluation::Rows;
pub use crate::evaluation::context::Context;
pub use crate::evaluation::defaults::{Defaults, LoginLimits};
pub use crate::evaluation::delegation::{Delegation, Scheme};
pub use crate::evaluation::explain::{
    Estimate, Measurement, PlanNode, PlanReport, expr_text, sort_key_text,
};
pub use crate::evaluation::instance::{DatabaseCounters, Instance, InstanceConfig};
pub use crate::evaluation::locks::rows::LockedVersion;
pub use crate::evaluation::notifications::Notification;
pub use crate::evaluation::query::engine::QueryEngine;
pub use crate::evaluation::query::stored_rows::StoredRows;
pub use crate::evaluation::query::table_scan::{Extent, REQUEST_COST, Scan, row_width};
pub use crate::evaluation::session_state::activity::{Activity, Events, HeldLock, NamedStatement};
pub use crate::evaluation::session_state::{Notice, Status};
pub use crate::evaluation::statistics::{
    COUNTED_PARTITIONS, ColumnSummary, TableStatistics, selectivity,
};
pub use crate::evaluation::usage::{
    IndexAdvice, StatementFilter, StatementKey, StatementTotals, normalize,
};
pub use crate::foundation::interrupt::Canceller;
pub use crate::foundation::names::PREDEFINED_ROLES;
pub use crate::foundation::offload::{leave_io_thread, return_to_io_thread, with_offloading};
pub use crate::foundation::parameters::Description;
pub use crate::foundation::short::is_plain_parameter;
pub use crate::foundation::{Field, Row, RowStream};
pub use crate::sessions::{Login, Parsed, Prepared, Session};
pub use crate::statements::dml::CopyIn;
pub use crate::statements::outcome::{Outcome, Tag};
pub use crate::syntax::CopyOptions;
