//! The released functions that take or return the syntax trees of `sqlparser`, and their catalog.
//!
//! A tree is bound by printing it and parsing the text with PostgreSQL's grammar.

use std::sync::Arc;

use sql_types::compat::Released;
use sql_types::internal::TypeArena;
use sql_types::{Error, Result, Type};
use sqlparser::ast;
use sqlparser::dialect::PostgreSqlDialect;
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer};

use crate::schema::Table;
use crate::{Bound, Expr, binder, internal, metadata, too_complex};

const MAX_NESTING: usize = 200;
const MAX_IDENTIFIER_BYTES: usize = 63;

/// Reserved words that cannot begin an expression.
#[rustfmt::skip]
pub const RESERVED: &[Keyword] = {
    use Keyword::*;
    &[
        ALL,
        AND,
        ANY,
        AS,
        ASC,
        CHECK,
        COLLATE,
        COLUMN,
        CONSTRAINT,
        CREATE,
        CROSS,
        DESC,
        DISTINCT,
        DO,
        ELSE,
        END,
        EXCEPT,
        FETCH,
        FOR,
        FOREIGN,
        FROM,
        FULL,
        GRANT,
        GROUP,
        HAVING,
        IN,
        INNER,
        INTERSECT,
        INTO,
        JOIN,
        LATERAL,
        LIMIT,
        NATURAL,
        OFFSET,
        OR,
        ORDER,
        OUTER,
        PRIMARY,
        REFERENCES,
        RETURNING,
        SELECT,
        SYMMETRIC,
        TABLE,
        TABLESAMPLE,
        THEN,
        TO,
        UNION,
        UNIQUE,
        USING,
        WHEN,
        WHERE,
        WINDOW,
        WITH,
    ]
};

/// Resolves relation names.
pub trait Catalog {
    /// Finds a relation, on the search path if no schema is given.
    fn relation(&self, schema: Option<&str>, name: &str) -> Option<Arc<Table>>;

    /// Finds the relation that a name in a view's query meant when the view was created.
    fn relation_in_view(
        &self,
        view: &Table,
        schema: Option<&str>,
        name: &str,
    ) -> Option<Arc<Table>>;

    /// The server's own catalog, if this is one. It also has types, routines and policies.
    #[doc(hidden)]
    fn internal_catalog(&self) -> Option<&dyn internal::Catalog> {
        None
    }
}

impl Catalog for binder::NoCatalog {
    fn relation(&self, _: Option<&str>, _: &str) -> Option<Arc<Table>> {
        None
    }

    fn relation_in_view(&self, _: &Table, _: Option<&str>, _: &str) -> Option<Arc<Table>> {
        None
    }
}

impl Default for &dyn Catalog {
    fn default() -> Self {
        &binder::NoCatalog
    }
}

struct CatalogAdapter<'a>(&'a dyn Catalog);

impl CatalogAdapter<'_> {
    fn catalog(&self) -> &dyn internal::Catalog {
        self.0.internal_catalog().unwrap_or(self)
    }
}

impl internal::Catalog for CatalogAdapter<'_> {
    fn relation(&self, schema: Option<&str>, name: &str) -> Option<Arc<metadata::Table>> {
        self.0.relation(schema, name).to_internal()
    }

    fn relation_in_view(
        &self,
        view: &metadata::Table,
        schema: Option<&str>,
        name: &str,
    ) -> Option<Arc<metadata::Table>> {
        let view = Table::from_internal(view);
        self.0.relation_in_view(&view, schema, name).to_internal()
    }

    fn types(&self) -> &TypeArena {
        TypeArena::permanent()
    }
}

/// Returns the tokens of each non-empty statement, without whitespace and comments.
pub fn split(sql: &str) -> Result<Vec<Vec<TokenWithSpan>>> {
    let mut tokens = Tokenizer::new(&PostgreSqlDialect {}, sql)
        .tokenize_with_location()
        .map_err(|error| syntax_error(error.into()))?;
    tokens.retain(|token| !matches!(token.token, Token::Whitespace(_)));
    Ok(tokens
        .split(|token| token.token == Token::SemiColon)
        .filter(|statement| !statement.is_empty())
        .map(<[_]>::to_vec)
        .collect())
}

/// A parser for tokens that [`split`] returned.
pub fn parser(tokens: Vec<TokenWithSpan>) -> Parser<'static> {
    Parser::new(&PostgreSqlDialect {})
        .with_recursion_limit(MAX_NESTING)
        .with_tokens_with_locations(tokens)
}

/// Parses the tokens of one statement.
pub fn parse_tokens(tokens: Vec<TokenWithSpan>) -> Result<ast::Statement> {
    parse_all(tokens, Parser::parse_statement)
}

/// Parses an expression.
pub fn parse_expr(sql: &str) -> Result<ast::Expr> {
    parse_all(split(sql)?.concat(), Parser::parse_expr)
}

/// Parses a query.
pub fn parse_query(sql: &str) -> Result<ast::Query> {
    parse_all(split(sql)?.concat(), Parser::parse_query).map(|query| *query)
}

fn parse_all<T>(
    tokens: Vec<TokenWithSpan>,
    parse: fn(&mut Parser<'static>) -> Result<T, ParserError>,
) -> Result<T> {
    let mut parser = parser(tokens);
    parse(&mut parser)
        .and_then(|parsed| parser.expect_token(&Token::EOF).map(|_| parsed))
        .map_err(syntax_error)
}

/// Converts a parser error to a SQL error.
pub fn syntax_error(error: ParserError) -> Error {
    match error {
        ParserError::TokenizerError(message) | ParserError::ParserError(message) => {
            Error::syntax(format!("syntax error: {message}"))
        }
        ParserError::RecursionLimitExceeded => too_complex(format_args!(
            "it is nested too deeply (at most {MAX_NESTING} levels)"
        )),
    }
}

/// The name that an identifier stands for: lower case unless quoted, and at most 63 bytes.
pub fn identifier(ident: &ast::Ident) -> String {
    let name = &ident.value[..ident.value.floor_char_boundary(MAX_IDENTIFIER_BYTES)];
    if ident.quote_style.is_some() {
        name.to_owned()
    } else {
        name.to_ascii_lowercase()
    }
}

/// Splits a name into its optional schema and the object's name.
pub fn qualified_name(name: &ast::ObjectName) -> Result<(Option<String>, String)> {
    use ast::ObjectNamePart::Identifier;
    match &name.0[..] {
        [Identifier(object)] => Ok((None, identifier(object))),
        [Identifier(schema), Identifier(object)] => {
            Ok((Some(identifier(schema)), identifier(object)))
        }
        _ => Err(Error::unsupported(format_args!(
            "the database-qualified name {name}"
        ))),
    }
}

/// Binds a query, `INSERT`, `UPDATE` or `DELETE`. The types of undeclared parameters are inferred.
pub fn bind(
    statement: &ast::Statement,
    catalog: &dyn Catalog,
    declared: &[Option<Type>],
) -> Result<Bound> {
    let (_, tree) = sql_syntax::parse(&statement.to_string())?
        .pop()
        .unwrap_or_default();
    let program = binder::bind(&tree, CatalogAdapter(catalog).catalog(), declared)?;
    if program.merge.is_some() || program.call.is_some() {
        Err(Error::unsupported("MERGE or CALL in this function"))
    } else {
        Ok(Bound::from_internal(&program.bound))
    }
}

/// Binds the query of a view, cursor or `CREATE TABLE AS`.
pub fn bind_query(query: &ast::Query, catalog: &dyn Catalog) -> Result<Bound> {
    let tree = sql_syntax::parse_query(&query.to_string())?;
    let bound = binder::bind_query(&tree, CatalogAdapter(catalog).catalog())?;
    Ok(Bound::from_internal(&bound))
}

/// Binds an expression of a table definition over that table's row, with an assignment cast to the
/// `target` type and modifier.
pub fn bind_scalar(
    expr: &ast::Expr,
    table: Option<&Table>,
    target: Option<(Type, i32)>,
) -> Result<Expr> {
    let tree = sql_syntax::parse_expr(&expr.to_string())?;
    let table = table.map(Table::to_internal);
    let bound = binder::bind_scalar(&tree, table.as_ref(), target, &binder::NoCatalog)?;
    Ok(Expr::from_internal(&bound))
}

/// Resolves a type name to the type and its modifier.
pub fn bind_type(data_type: &ast::DataType) -> Result<(Type, i32)> {
    binder::bind_type(
        &*sql_syntax::parse_type(&data_type.to_string())?,
        &binder::NoCatalog,
    )
}
