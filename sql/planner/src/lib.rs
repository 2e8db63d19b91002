//! SQL name resolution and type checking.
//!
//! [`binder`] resolves the names and types of a syntax tree by PostgreSQL's rules, and returns a
//! [`Plan`] of typed [`Expr`]s. Every execution path evaluates those expressions with the code in
//! this crate. [`definition`] is the form in which the catalog stores them.
//!
//! The crate root has the released API. The server imports from `internal` and the other hidden
//! modules, and `compat` converts between the two.

pub mod acl;
pub mod binder;
pub mod ctid;
pub mod definition;
pub mod effects;
mod eval;
mod expr;
pub mod locking;
pub mod metadata;
pub mod objects;
mod plan;
pub mod side_effects;
mod simple;
mod statement;
mod subquery;

pub use expr::{ColumnId, Comparison};
pub use plan::{FrameUnits, JoinKind, LockWait, OutputColumn, SetKind};
pub use sql_types::{Budget, Memory};
pub use statement::{Access, AccessKind};
pub use subquery::SubqueryCache;

/// The expressions, plans and statements that the SQL server uses. They hold more than the released
/// ones.
pub mod internal {
    pub use sql_types::internal::{Budget, Memory};

    pub use crate::binder::Catalog;
    pub use crate::eval::{Context, RowVisitor, Runtime, row_count};
    pub use crate::expr::{ColumnId, Comparison, Expr, ExprKind, Subquery, SubqueryKind};
    pub use crate::plan::*;
    pub use crate::simple::SimpleSelect;
    pub use crate::statement::*;
    pub use crate::subquery::{SubqueryCache, SubqueryRows};
}

/// The stack size of threads that parse, bind or run statements. The nesting limits keep an
/// unoptimized build within it.
pub const STACK_SIZE: usize = 256 << 20;

fn too_complex(limit: impl std::fmt::Display) -> sql_types::Error {
    sql_types::Error::new(
        sql_types::sqlstate::STATEMENT_TOO_COMPLEX,
        format!("statement is too complex: {limit}"),
    )
}
