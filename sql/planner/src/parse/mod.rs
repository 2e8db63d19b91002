//! Parses SQL text with `sqlparser`, adjusted to PostgreSQL's grammar.

pub(crate) mod conflict_target;
mod dialect;
mod tokens;

use sql_types::{Error, Result};
use sqlparser::ast;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer};

use self::dialect::Postgres;
pub use self::dialect::RESERVED;
use crate::too_complex;

/// The deepest nesting of parentheses, calls and subqueries. A subquery counts twice.
const MAX_NESTING: usize = 200;
/// PostgreSQL truncates longer identifiers.
const MAX_IDENTIFIER_BYTES: usize = 63;

/// Returns the tokens of each non-empty statement, without whitespace and comments.
pub fn split(sql: &str) -> Result<Vec<Vec<TokenWithSpan>>> {
    let mut statements = vec![Vec::new()];
    for token in Tokenizer::new(&Postgres, sql).tokenize_with_location().map_err(|error| syntax_error(error.into()))? {
        match (&token.token, statements.last_mut()) {
            (Token::Whitespace(_), _) => {}
            (Token::SemiColon, _) | (_, None) => statements.push(Vec::new()),
            (_, Some(statement)) => tokens::push(statement, token)?,
        }
    }
    statements.retain(|statement| !statement.is_empty());
    statements.iter().try_for_each(|statement| tokens::check_depth(statement))?;
    Ok(statements)
}

/// A parser for tokens that [`split`] returned.
pub fn parser(tokens: Vec<TokenWithSpan>) -> Parser<'static> {
    dialect::reset_budget(tokens.len());
    Parser::new(&Postgres).with_recursion_limit(MAX_NESTING).with_tokens_with_locations(tokens)
}

/// Parses the tokens of one statement.
pub fn parse_tokens(tokens: Vec<TokenWithSpan>) -> Result<ast::Statement> {
    parse_all(tokens, Parser::parse_statement)
}

/// Parses an expression stored in the catalog.
pub fn parse_expr(sql: &str) -> Result<ast::Expr> {
    parse_all(split(sql)?.concat(), Parser::parse_expr)
}

/// Parses a query stored in the catalog.
pub fn parse_query(sql: &str) -> Result<ast::Query> {
    parse_all(split(sql)?.concat(), Parser::parse_query).map(|query| *query)
}

fn parse_all<T>(tokens: Vec<TokenWithSpan>, parse: fn(&mut Parser<'static>) -> Result<T, ParserError>) -> Result<T> {
    let mut parser = parser(tokens);
    let result = parse(&mut parser).and_then(|parsed| match parser.peek_token_ref() {
        next if next.token == Token::EOF => Ok(parsed),
        next => parser.expected_ref("end of statement", next),
    });
    result.map_err(|error| tokens::unsupported_syntax(&parser.into_tokens()).map_or_else(|| syntax_error(error), Error::unsupported))
}

/// Converts a parser error to PostgreSQL's wording.
pub fn syntax_error(error: ParserError) -> Error {
    let (ParserError::TokenizerError(message) | ParserError::ParserError(message)) = error else {
        return too_complex(format_args!("it is nested too deeply (at most {MAX_NESTING} levels)"));
    };
    if message.starts_with("Unterminated encoded string") {
        return Error::unsupported("an E'' string that is unterminated or has a byte escape outside 1 to 127");
    }
    let found = message.split_once(", found: ").map(|(_, rest)| rest.rsplit_once(" at Line: ").map_or(rest, |(token, _)| token));
    match found {
        Some("EOF") => Error::syntax("syntax error at end of input").with_detail(message),
        Some(token) => Error::syntax(format!("syntax error at or near \"{token}\"")).with_detail(message),
        None => Error::syntax(format!("syntax error: {message}")),
    }
}

/// The name that an identifier stands for: lower case unless quoted, and at most 63 bytes.
pub fn identifier(ident: &ast::Ident) -> String {
    let name = &ident.value[..ident.value.floor_char_boundary(MAX_IDENTIFIER_BYTES)];
    if ident.quote_style.is_some() { name.to_owned() } else { name.to_ascii_lowercase() }
}

/// Splits a name into its optional schema and the object's name.
pub fn qualified_name(name: &ast::ObjectName) -> Result<(Option<String>, String)> {
    use ast::ObjectNamePart::Identifier;
    match &name.0[..] {
        [Identifier(object)] => Ok((None, identifier(object))),
        [Identifier(schema), Identifier(object)] => Ok((Some(identifier(schema)), identifier(object))),
        _ => Err(Error::unsupported(format_args!("the database-qualified name {name}"))),
    }
}
