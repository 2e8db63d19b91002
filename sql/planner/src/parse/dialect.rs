//! Corrects `sqlparser`'s PostgreSQL dialect where it would group operators differently from PostgreSQL or reserve other words.

use std::any::TypeId;
use std::cell::Cell;

use sqlparser::ast::{self, Expr, UnaryOperator};
use sqlparser::dialect::{Dialect, PostgreSqlDialect, Precedence};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::Token;

const BASE: PostgreSqlDialect = PostgreSqlDialect {};

/// Reserved words that cannot begin an expression.
#[rustfmt::skip]
pub const RESERVED: &[Keyword] = {
    use Keyword::*;
    &[
        ALL, AND, ANY, AS, ASC, CHECK, COLLATE, COLUMN, CONSTRAINT, CREATE, CROSS, DESC, DISTINCT, DO, ELSE, END, EXCEPT, FETCH, FOR,
        FOREIGN, FROM, FULL, GRANT, GROUP, HAVING, IN, INNER, INTERSECT, INTO, JOIN, LATERAL, LIMIT, NATURAL, OFFSET, OR, ORDER, OUTER,
        PRIMARY, REFERENCES, RETURNING, SELECT, SYMMETRIC, TABLE, TABLESAMPLE, THEN, TO, UNION, UNIQUE, USING, WHEN, WHERE, WINDOW, WITH,
    ]
};

thread_local! {
    /// How many more operands the parser may read. Its backtracking takes exponential time on some malformed statements.
    static BUDGET: Cell<usize> = const { Cell::new(0) };
}

pub(super) fn reset_budget(tokens: usize) {
    BUDGET.set(50_000 + 16 * tokens);
}

#[derive(Debug)]
pub(super) struct Postgres;

macro_rules! enable {
    ($($feature:ident),* $(,)?) => {
        $(fn $feature(&self) -> bool { true })*
    };
}

impl Dialect for Postgres {
    enable! {
        allow_extract_custom, allow_extract_single_quotes, supports_alter_column_type_using, supports_array_typedef_with_brackets,
        supports_bitwise_shift_operators, supports_comma_separated_trim, supports_comment_on, supports_create_index_with_clause,
        supports_create_table_like_parenthesized, supports_empty_projections, supports_explain_with_utility_options,
        supports_filter_during_aggregation, supports_geometric_types, supports_group_by_expr, supports_insert_table_alias,
        supports_interval_options, supports_listen_notify, supports_load_extension, supports_nested_comments, supports_notnull_operator,
        supports_set_names, supports_string_escape_constant, supports_unicode_string_literal,
    }

    fn dialect(&self) -> TypeId {
        BASE.dialect()
    }

    fn is_delimited_identifier_start(&self, ch: char) -> bool {
        BASE.is_delimited_identifier_start(ch)
    }

    fn is_identifier_start(&self, ch: char) -> bool {
        BASE.is_identifier_start(ch)
    }

    fn is_identifier_part(&self, ch: char) -> bool {
        BASE.is_identifier_part(ch)
    }

    fn is_custom_operator_part(&self, ch: char) -> bool {
        BASE.is_custom_operator_part(ch)
    }

    fn is_reserved_for_identifier(&self, keyword: Keyword) -> bool {
        matches!(keyword, Keyword::ARRAY | Keyword::CASE | Keyword::CAST | Keyword::EXISTS | Keyword::NOT)
    }

    fn is_column_alias(&self, keyword: &Keyword, _: &mut Parser) -> bool {
        !RESERVED.contains(keyword) && *keyword != Keyword::ON
    }

    fn is_table_alias(&self, keyword: &Keyword, parser: &mut Parser) -> bool {
        self.is_column_alias(keyword, parser) && !matches!(keyword, Keyword::LEFT | Keyword::RIGHT | Keyword::SET)
    }

    fn prec_value(&self, precedence: Precedence) -> u8 {
        BASE.prec_value(precedence)
    }

    fn get_next_precedence(&self, parser: &Parser) -> Option<Result<u8, ParserError>> {
        match &parser.peek_token_ref().token {
            Token::Word(word) if word.keyword == Keyword::OPERATOR => Some(Ok(self.prec_value(Precedence::PgOther))),
            Token::Tilde
            | Token::TildeAsterisk
            | Token::ExclamationMarkTilde
            | Token::ExclamationMarkTildeAsterisk
            | Token::DoubleTilde
            | Token::DoubleTildeAsterisk
            | Token::ExclamationMarkDoubleTilde
            | Token::ExclamationMarkDoubleTildeAsterisk => Some(Ok(self.prec_value(Precedence::PgOther))),
            _ => BASE.get_next_precedence(parser),
        }
    }

    fn parse_prefix(&self, parser: &mut Parser) -> Option<Result<Expr, ParserError>> {
        let Some(budget) = BUDGET.get().checked_sub(1) else { return Some(Err(ParserError::RecursionLimitExceeded)) };
        BUDGET.set(budget);
        let [first, second, third] = parser.peek_tokens_ref();
        let (op, precedence) = match (&first.token, &second.token) {
            (Token::Number(..) | Token::SingleQuotedString(_) | Token::Placeholder(_), _) => {
                return Some(parser.parse_value().map(Expr::Value));
            }
            (Token::Word(word), _) if RESERVED.contains(&word.keyword) => return Some(parser.expected_ref("an expression", first)),
            (Token::Word(word), _) if word.keyword == Keyword::NOT => (UnaryOperator::Not, Precedence::UnaryNot),
            (Token::Word(word), next) if is_name(word.keyword, next) => return Some(named_operand(parser)),
            (Token::LParen, Token::LParen) if matches!(&third.token, Token::Word(word) if word.keyword == Keyword::SELECT) => {
                return parser.maybe_parse(parenthesized_query).transpose();
            }
            (Token::Word(word), Token::LParen) if word.keyword == Keyword::VALUES => return Some(parser.parse_query().map(Expr::Subquery)),
            (Token::Minus, _) => (UnaryOperator::Minus, Precedence::AtTz),
            (Token::Plus, _) => (UnaryOperator::Plus, Precedence::AtTz),
            (Token::Tilde, _) => (UnaryOperator::BitwiseNot, Precedence::PgOther),
            (Token::AtSign, _) => (UnaryOperator::PGAbs, Precedence::PgOther),
            (Token::PGSquareRoot, _) => (UnaryOperator::PGSquareRoot, Precedence::PgOther),
            (Token::PGCubeRoot, _) => (UnaryOperator::PGCubeRoot, Precedence::PgOther),
            _ => return None,
        };
        parser.advance_token();
        Some(parser.parse_subexpr(self.prec_value(precedence)).map(|operand| Expr::UnaryOp { op, expr: Box::new(operand) }))
    }

    fn parse_infix(&self, parser: &mut Parser, left: &Expr, precedence: u8) -> Option<Result<Expr, ParserError>> {
        if parser.parse_keyword(Keyword::COLLATE) {
            return Some(parser.parse_object_name(false).map(|collation| Expr::Collate { expr: Box::new(left.clone()), collation }));
        }
        let negated = parser.peek_keyword(Keyword::NOT);
        if [1, 2].iter().all(|ahead| parser.peek_nth_token_ref(ahead + usize::from(negated)).token == Token::LParen) {
            let list = parser.maybe_parse(list_after_subquery).transpose()?;
            return Some(list.map(|list| Expr::InList { expr: Box::new(left.clone()), list, negated }));
        }
        let build = if parser.parse_keywords(&[Keyword::IS, Keyword::DISTINCT, Keyword::FROM]) {
            Expr::IsDistinctFrom
        } else if parser.parse_keywords(&[Keyword::IS, Keyword::NOT, Keyword::DISTINCT, Keyword::FROM]) {
            Expr::IsNotDistinctFrom
        } else {
            return None;
        };
        Some(parser.parse_subexpr(precedence).map(|right| build(Box::new(left.clone()), Box::new(right))))
    }
}

/// Parses a subquery such as `((SELECT 1) UNION (SELECT 2))`.
fn parenthesized_query(parser: &mut Parser) -> Result<Expr, ParserError> {
    parser.expect_token(&Token::LParen)?;
    let query = parser.parse_query()?;
    parser.expect_token(&Token::RParen).map(|_| Expr::Subquery(query))
}

/// Parses `[NOT] IN ((SELECT 1), ...)`, which `sqlparser` takes for one subquery.
fn list_after_subquery(parser: &mut Parser) -> Result<Vec<Expr>, ParserError> {
    let _ = parser.parse_keyword(Keyword::NOT);
    parser.expect_keyword_is(Keyword::IN)?;
    parser.expect_token(&Token::LParen)?;
    let mut list = vec![parser.parse_expr()?];
    parser.expect_token(&Token::Comma)?;
    list.extend(parser.parse_comma_separated(Parser::parse_expr)?);
    parser.expect_token(&Token::RParen).map(|_| list)
}

/// Whether a word that begins an operand is an ordinary name, given the token after it.
fn is_name(keyword: Keyword, next: &Token) -> bool {
    match keyword {
        Keyword::NoKeyword | Keyword::NAME | Keyword::CEIL | Keyword::FLOOR | Keyword::SUBSTR => true,
        Keyword::INTERVAL => !matches!(next, Token::SingleQuotedString(_) | Token::EscapedStringLiteral(_) | Token::LParen),
        Keyword::EXISTS => *next != Token::LParen,
        // The parser would take a quoted alias for the text of a literal.
        Keyword::DATE | Keyword::JSON | Keyword::TEXT | Keyword::TIME | Keyword::TIMESTAMP | Keyword::UUID if matches!(next, Token::Word(word) if word.quote_style.is_some()) => {
            true
        }
        _ => *next == Token::Period,
    }
}

/// Parses a column reference, a function call or a literal with a type name.
fn named_operand(parser: &mut Parser) -> Result<Expr, ParserError> {
    let mut parts = vec![parser.parse_identifier()?];
    while parser.consume_token(&Token::Period) {
        if parser.peek_token_ref().token == Token::Mul {
            return Ok(Expr::QualifiedWildcard(parts.into(), parser.next_token().into()));
        }
        parts.push(parser.parse_identifier()?);
    }
    match parser.peek_token_ref().token {
        Token::LParen => parser.parse_function(parts.into()),
        Token::SingleQuotedString(_) => {
            let data_type = ast::DataType::Custom(parts.into(), Vec::new());
            Ok(Expr::TypedString(ast::TypedString { data_type, value: parser.parse_value()?, uses_odbc_syntax: false }))
        }
        _ if parts.len() == 1 => Ok(Expr::Identifier(parts.remove(0))),
        _ => Ok(Expr::CompoundIdentifier(parts)),
    }
}
