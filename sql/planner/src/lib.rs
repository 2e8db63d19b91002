//! SQL name resolution and type checking.
//!
//! [`binder`] resolves the names and types of a syntax tree by PostgreSQL's rules, and returns a
//! [`Plan`] of typed [`Expr`]s. Every execution path evaluates those expressions with the code in
//! this crate. [`definition`] is the form in which the catalog stores them.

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

pub use crate::binder::Catalog;
pub use crate::eval::{Context, RowVisitor, Runtime, row_count};
pub use crate::expr::{ColumnId, Comparison, Expr, ExprKind, Subquery, SubqueryKind};
pub use crate::plan::*;
pub use crate::simple::SimpleSelect;
pub use crate::statement::*;
pub use crate::subquery::{SubqueryCache, SubqueryRows};

/// The stack size of threads that parse, bind or run statements. The nesting limits keep an
/// unoptimized build within it.
pub const STACK_SIZE: usize = 256 << 20;

fn too_complex(limit: impl std::fmt::Display) -> sql_types::Error {
    sql_types::Error::new(
        sql_types::sqlstate::STATEMENT_TOO_COMPLEX,
        format!("statement is too complex: {limit}"),
    )
}
