//! Parses SQL with PostgreSQL's own grammar, from `libpg_query`.
//!
//! The library returns its tree as JSON, which is read into the types of [`ast`]. They declare only
//! the clauses that are implemented, and reading any other fails with its name, so no clause can be
//! ignored by accident.

pub mod ast;
mod database;
mod decode;
mod keywords;
mod library;
mod tokens;

use std::ops::Range;

use sql_types::{Error, Result};

use self::ast::{Node, ParseResult, SelectStmt, TypeName};
pub use self::database::in_database;
pub use self::keywords::{KeywordKind, keywords};
use self::library::Mode;
pub use self::tokens::{count_tokens, tokens};

/// Returns each non-empty statement with its bytes in `sql`.
pub fn parse(sql: &str) -> Result<Vec<(Range<usize>, Node)>> {
    parse_as(sql, Mode::Statements)
}

/// Parses one query.
pub fn parse_query(sql: &str) -> Result<Box<SelectStmt>> {
    match only(parse(sql)?) {
        Some(Node::SelectStmt(query)) => Ok(query),
        _ => Err(Error::syntax("expected one query")),
    }
}

/// Parses one expression.
pub fn parse_expr(sql: &str) -> Result<Node> {
    if let Some(Node::SelectStmt(mut query)) = only(parse_as(sql, Mode::Expression)?)
        && let Some(target) = query
            .target_list
            .pop()
            .filter(|target| target.name.is_empty())
        && *query == SelectStmt::default()
    {
        return Ok(target.val);
    }
    Err(Error::syntax("expected one expression"))
}

/// Parses a `SELECT` that lacks its keyword, as the expressions of PL/pgSQL do.
pub fn parse_selection(sql: &str) -> Result<Node> {
    only(parse_as(sql, Mode::Expression)?).ok_or_else(|| Error::syntax("expected one expression"))
}

/// Parses the name of a type.
pub fn parse_type(sql: &str) -> Result<Box<TypeName>> {
    match parse_expr(&format!("NULL::{sql}"))? {
        Node::TypeCast(cast) if matches!(cast.arg, Node::Const(..)) => Ok(Box::new(cast.type_name)),
        _ => Err(Error::syntax(format!("invalid type name \"{sql}\""))),
    }
}

fn parse_as(sql: &str, mode: Mode) -> Result<Vec<(Range<usize>, Node)>> {
    let result: ParseResult = library::parse(sql, mode, decode::read)?;
    let statements = result.stmts.into_iter().map(|statement| {
        let start = statement.stmt_location;
        (
            start..if statement.stmt_len == 0 {
                sql.len()
            } else {
                start + statement.stmt_len
            },
            statement.stmt,
        )
    });
    Ok(statements.collect())
}

fn only(mut statements: Vec<(Range<usize>, Node)>) -> Option<Node> {
    statements
        .pop()
        .filter(|_| statements.is_empty())
        .map(|(_, statement)| statement)
}

/// Converts the position that [`ast::Location::blame`] gave an error, which counts bytes of `sql`,
/// to the characters that clients expect.
pub fn locate(mut error: Error, sql: &str) -> Error {
    error.position = error
        .position
        .and_then(|position| sql.get(..position - 1))
        .map(|before| before.chars().count() + 1);
    error
}
