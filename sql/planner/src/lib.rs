//! SQL name resolution and type checking.
//!
//! [`binder`] resolves the names and types of a syntax tree by PostgreSQL's rules, and returns a
//! [`Plan`] of typed [`Expr`]s. Every execution path evaluates those expressions with the code in
//! this crate. [`definition`] is the form in which the catalog stores them.

#[doc(hidden)]
pub mod binder;
mod compat;
#[doc(hidden)]
pub mod ctid;
#[doc(hidden)]
pub mod definition;
#[doc(hidden)]
pub mod effects;
mod eval;
mod expr;
#[doc(hidden)]
pub mod locking;
#[doc(hidden)]
pub mod metadata;
mod missing;
#[doc(hidden)]
pub mod objects;
mod plan;
#[doc(hidden)]
pub mod side_effects;
mod simple;
mod statement;
mod subquery;

pub use binder::Catalog;
pub use compat::*;
#[doc(hidden)]
pub use eval::RowVisitor;
pub use eval::{Context, Runtime, row_count};
pub use expr::{ColumnId, Comparison, Expr, ExprKind, Subquery, SubqueryKind};
pub use metadata as schema;
pub use plan::*;
pub use simple::SimpleSelect;
pub use sql_types::{Budget, Memory};
pub use statement::*;
pub use subquery::{SubqueryCache, SubqueryRows};

/// The expressions, plans and statements that the SQL server uses. They hold more than the released
/// ones.
#[doc(hidden)]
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
