//! `ON CONFLICT` targets with index expressions or a predicate, for which the syntax tree has no place.
//!
//! The target's text travels as a constraint name, in a quoting style that statements cannot produce.

use sql_types::{Result, quote_literal};
use sqlparser::ast;
use sqlparser::keywords::Keyword;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::tokens::keyword;
use super::{parse_all, split};

const MARKER: char = '`';

/// Rewrites the target that ends `tokens`, unless it is a plain list of columns.
pub(super) fn pack(tokens: &mut Vec<TokenWithSpan>) {
    let is_start = |pair: &[TokenWithSpan]| (keyword(&pair[0]), keyword(&pair[1])) == (Keyword::ON, Keyword::CONFLICT);
    let Some(length) = tokens.windows(2).rev().take_while(|pair| keyword(&pair[1]) != Keyword::DO).position(is_start) else { return };
    let start = tokens.len() - length;
    let [TokenWithSpan { token: Token::LParen, span }, ref inner @ .., _] = tokens[start..] else { return };
    if inner.iter().all(|token| matches!(token.token, Token::Word(_) | Token::Comma)) {
        return;
    }
    let words = tokens.drain(start..).map(|token| match token.token {
        Token::SingleQuotedString(text) | Token::EscapedStringLiteral(text) | Token::UnicodeStringLiteral(text) => quote_literal(&text),
        Token::Word(word) if word.quote_style.is_some() => format!("\"{}\"", word.value.replace('"', "\"\"")),
        other => other.to_string(),
    });
    let name = Token::make_word(&words.collect::<Vec<_>>().join(" "), Some(MARKER));
    tokens.extend([Token::make_keyword("ON"), Token::make_keyword("CONSTRAINT"), name].map(|token| TokenWithSpan::new(token, span)));
}

/// The keys and predicate of a rewritten target, or `None` for a real constraint name.
pub(crate) fn unpack(name: &ast::ObjectName) -> Result<Option<(Vec<ast::Expr>, Option<ast::Expr>)>> {
    let Some(packed) = name.0[0].as_ident().filter(|ident| ident.quote_style == Some(MARKER)) else { return Ok(None) };
    parse_all(split(&packed.value)?.concat(), |parser| {
        parser.expect_token(&Token::LParen)?;
        let keys = parser.parse_comma_separated(Parser::parse_expr)?;
        parser.expect_token(&Token::RParen)?;
        Ok(Some((keys, parser.parse_keyword(Keyword::WHERE).then(|| parser.parse_expr()).transpose()?)))
    })
}
