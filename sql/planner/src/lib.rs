//! SQL name resolution and type checking.
//!
//! [`split`] and [`parse_tokens`] turn text into a syntax tree. [`bind`] resolves its names and types by PostgreSQL's rules and
//! returns a [`Plan`] of typed [`Expr`]s. Every execution path evaluates those expressions with the code in this crate.

mod binder;
mod eval;
mod expr;
mod memory;
mod parse;
mod plan;
pub mod schema;
mod simple;
mod statement;
mod subquery;

pub use binder::{Catalog, bind, bind_query, bind_scalar, bind_type};
pub use eval::{Context, Runtime, row_count};
pub use expr::{ColumnId, Comparison, Expr, ExprKind, Subquery, SubqueryKind};
pub use memory::{Budget, Memory};
pub use parse::{RESERVED, identifier, parse_expr, parse_query, parse_tokens, parser, qualified_name, split, syntax_error};
pub use plan::*;
pub use simple::SimpleSelect;
pub use statement::*;
pub use subquery::{SubqueryCache, SubqueryRows};

/// The stack size of threads that parse, bind or run statements. The nesting limits keep an unoptimized build within it.
pub const STACK_SIZE: usize = 256 << 20;

fn too_complex(limit: impl std::fmt::Display) -> sql_types::Error {
    sql_types::Error::new(sql_types::sqlstate::STATEMENT_TOO_COMPLEX, format!("statement is too complex: {limit}"))
}
