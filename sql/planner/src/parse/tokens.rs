//! Rewrites PostgreSQL spellings that `sqlparser` lacks, and bounds the depth of the syntax tree before it is built.

use sql_types::{Error, Result};
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Span, Token, TokenWithSpan, Tokenizer};

use super::dialect::Postgres;
use super::syntax_error;
use crate::too_complex;

/// The longest chain of operators. The parser builds a chain in a loop, but dropping or copying the tree recurses.
const MAX_OPERATOR_CHAIN: usize = 5000;

/// Keywords of other dialects, which are ordinary names in PostgreSQL.
#[rustfmt::skip]
const FOREIGN_KEYWORDS: &[Keyword] = {
    use Keyword::*;
    &[ANTI, ASOF, DIV, MEMBER, MINUS, OUTPUT, PIVOT, QUALIFY, REGEXP, RLIKE, SAMPLE, SEMI, SORT, STRUCT, TOP, UNNEST, UNPIVOT, XOR]
};

/// Valid PostgreSQL phrases that the parser cannot read, and the feature that each belongs to.
const UNSUPPORTED_PHRASES: &[(&str, &str)] = &[
    ("BETWEEN SYMMETRIC", "BETWEEN SYMMETRIC"),
    ("EXCLUDE CURRENT ROW", "EXCLUDE in a window frame"),
    ("EXCLUDE GROUP", "EXCLUDE in a window frame"),
    ("EXCLUDE TIES", "EXCLUDE in a window frame"),
    ("EXCLUDE NO OTHERS", "EXCLUDE in a window frame"),
    (") SEARCH", "the SEARCH clause"),
    (") CYCLE", "the CYCLE clause"),
    ("ROWS FROM (", "ROWS FROM"),
    ("VARIADIC", "VARIADIC"),
    ("USING <", "ORDER BY ... USING"),
    ("USING >", "ORDER BY ... USING"),
    ("WHERE CURRENT OF", "WHERE CURRENT OF"),
    ("OVERRIDING USER VALUE", "OVERRIDING USER VALUE"),
    ("GROUP BY DISTINCT", "GROUP BY DISTINCT"),
    ("GROUPING SETS", "GROUPING SETS"),
    ("COLLATION FOR", "COLLATION FOR"),
    ("WITH TIES", "FETCH ... WITH TIES"),
    (") . *", "expanding a composite value"),
    ("SET _ [", "assignment to an array element"),
];

/// Whether the tokens spell the phrase, in which `_` stands for any token.
fn spells(tokens: &[TokenWithSpan], phrase: &str) -> bool {
    tokens.iter().zip(phrase.split(' ')).all(|(token, expected)| match &token.token {
        _ if expected == "_" => true,
        Token::Word(word) => word.quote_style.is_none() && word.value.eq_ignore_ascii_case(expected),
        other => other.to_string() == expected,
    })
}

/// The name of an unsupported feature in a statement that failed to parse.
pub(super) fn unsupported_syntax(tokens: &[TokenWithSpan]) -> Option<&'static str> {
    let joins: Vec<_> = tokens.iter().map(keyword).filter(|word| matches!(word, Keyword::JOIN | Keyword::ON)).collect();
    if joins.windows(4).any(|words| words == [Keyword::JOIN, Keyword::JOIN, Keyword::ON, Keyword::ON]) {
        return Some("a nested join without parentheses");
    }
    let contains = |phrase: &str| tokens.windows(phrase.split(' ').count()).any(|window| spells(window, phrase));
    UNSUPPORTED_PHRASES.iter().find(|(phrase, _)| contains(phrase)).map(|(_, feature)| *feature)
}

fn ends_with(tokens: &[TokenWithSpan], phrase: &str) -> bool {
    tokens.len().checked_sub(phrase.split(' ').count()).is_some_and(|start| spells(&tokens[start..], phrase))
}

pub(super) fn keyword(token: &TokenWithSpan) -> Keyword {
    if let Token::Word(word) = &token.token { word.keyword } else { Keyword::NoKeyword }
}

/// Replaces the last `count` tokens with those of `text`.
fn replace(tokens: &mut Vec<TokenWithSpan>, count: usize, text: &str, span: Span) -> Result<()> {
    tokens.truncate(tokens.len() - count);
    let new = Tokenizer::new(&Postgres, text).tokenize().map_err(|error| syntax_error(error.into()))?;
    tokens.extend(new.into_iter().filter(|token| !matches!(token, Token::Whitespace(_))).map(|token| TokenWithSpan::new(token, span)));
    Ok(())
}

/// Appends a token to a statement.
pub(super) fn push(tokens: &mut Vec<TokenWithSpan>, mut token: TokenWithSpan) -> Result<()> {
    let span = token.span;
    let is_label = tokens.last().is_some_and(|last| keyword(last) == Keyword::AS);
    // `FOR UPDATE OF a, b` becomes `FOR UPDATE OF a.b`. PostgreSQL allows no qualified names there.
    if token.token == Token::Comma && in_lock_list(tokens) {
        token.token = Token::Period;
    }
    match (tokens.last_mut().map(|last| (&mut last.token, &mut last.span)), &mut token.token) {
        (Some((Token::Period, _)), Token::Word(word)) => word.keyword = Keyword::NoKeyword,
        (Some((Token::Number(number, _), previous)), Token::Word(word)) if previous.end == span.start && word.quote_style.is_none() => {
            return Err(Error::syntax(format!("trailing junk after numeric literal at or near \"{number}{word}\"")));
        }
        (_, Token::Word(word)) if word.value.is_empty() => return Err(Error::syntax("zero-length delimited identifier")),
        (_, Token::Word(word)) if FOREIGN_KEYWORDS.contains(&word.keyword) => word.keyword = Keyword::NoKeyword,
        (_, Token::Word(word)) if word.quote_style.is_none() && word.value.eq_ignore_ascii_case("isnull") && !is_label => {
            return replace(tokens, 0, "IS NULL", span);
        }
        (_, Token::Word(word)) if word.keyword != Keyword::NoKeyword => return push_keyword(tokens, token),
        // String literals that are separated by a line break are one literal.
        (Some((Token::SingleQuotedString(head), previous)), Token::SingleQuotedString(tail)) if previous.end.line < span.start.line => {
            head.push_str(tail);
            previous.end = span.end;
            return Ok(());
        }
        // An operator ends in a sign only if it contains a character that standard SQL operators lack: `a>-1` is `a > -1`.
        (_, Token::CustomBinaryOperator(symbol)) if symbol.ends_with(['+', '-']) && symbol.chars().all(|ch| "+-*/<>=".contains(ch)) => {
            if symbol.contains("--") {
                return Err(Error::unsupported("a comment directly after an operator"));
            }
            let (operator, sign) = symbol.split_at(symbol.len() - 1);
            return replace(tokens, 0, &format!("{operator} {sign}"), span);
        }
        (_, Token::DoubleEq) => token.token = Token::CustomBinaryOperator("==".into()),
        _ => {}
    }
    tokens.push(token);
    Ok(())
}

fn in_lock_list(tokens: &[TokenWithSpan]) -> bool {
    let start = (0..tokens.len().saturating_sub(1))
        .rev()
        .step_by(2)
        .take(crate::binder::MAX_JOINED_RELATIONS)
        .find(|position| tokens[*position].token != Token::Period);
    start.is_some_and(|start| keyword(&tokens[start]) == Keyword::OF && ends_with(&tokens[..start], "FOR _"))
}

fn unexpected(token: &TokenWithSpan) -> Error {
    Error::syntax(format!("syntax error at or near \"{token}\""))
}

fn push_keyword(tokens: &mut Vec<TokenWithSpan>, token: TokenWithSpan) -> Result<()> {
    use Keyword::*;
    let span = token.span;
    match (tokens.last().map(keyword), keyword(&token)) {
        (Some(KEY), UPDATE) if ends_with(tokens, "FOR NO KEY") => tokens.truncate(tokens.len() - 2),
        (Some(KEY), SHARE) if ends_with(tokens, "FOR KEY") => tokens.truncate(tokens.len() - 1),
        (Some(previous), FROM) if matches!(previous, BOTH | LEADING | TRAILING) || ends_with(tokens, "TRIM (") => {
            replace(tokens, 0, "' '", span)?
        }
        // The parser reads an expression after LIMIT, but not after FETCH FIRST.
        (Some(ROW | ROWS), ONLY) if ends_with(tokens, ") _") => {
            let fetch = tokens[..tokens.len() - 2].iter().rposition(|token| keyword(token) == FETCH).ok_or_else(|| unexpected(&token))?;
            tokens.splice(fetch..fetch + 2, [TokenWithSpan::new(Token::make_keyword("LIMIT"), span)]);
            return replace(tokens, 1, "", span);
        }
        // Without inheritance, ONLY changes nothing.
        (Some(FROM | JOIN | UPDATE), ONLY) | (Some(BETWEEN), ASYMMETRIC) => return Ok(()),
        (None | Some(UNION | INTERSECT | EXCEPT | ALL | EXPLAIN), TABLE) => return replace(tokens, 0, "SELECT * FROM", span),
        (Some(previous), TABLE) if ends_with(tokens, "(") || (previous == AS && keyword(&tokens[0]) == CREATE) => {
            return replace(tokens, 0, "SELECT * FROM", span);
        }
        (Some(like @ (LIKE | ILIKE)), ANY | SOME | ALL) => {
            let negated = ends_with(tokens, "NOT _");
            let operator = format!("{}~~{}", if negated { "!" } else { "" }, if like == ILIKE { "*" } else { "" });
            replace(tokens, 1 + usize::from(negated), &operator, span)?;
        }
        // The syntax tree has no place for this clause, so it borrows the flag of `INSERT OVERWRITE`.
        (Some(SYSTEM), VALUE) if ends_with(tokens, "OVERRIDING SYSTEM") => {
            let into = tokens.iter_mut().rfind(|token| keyword(token) == INTO).ok_or_else(|| unexpected(&token))?;
            into.token = Token::make_keyword("OVERWRITE");
            return replace(tokens, 2, "", span);
        }
        (_, DO) => super::conflict_target::pack(tokens),
        (Some(INSERT), OVERWRITE) => return Err(unexpected(&token)),
        // The parser would take these for names, and `check_depth` for punctuation.
        (Some(previous), CASE | WHEN | END) if previous == COLLATE || ends_with(tokens, "::") => return Err(unexpected(&token)),
        _ => {}
    }
    tokens.push(token);
    Ok(())
}

/// An upper bound on the depth of the tree for the tokens inside one pair of brackets.
#[derive(Default)]
struct Depth {
    is_case: bool,
    set_operators: usize,
    /// Operators in the current list item.
    operators: usize,
    longest_item: usize,
    deepest_child: usize,
}

impl Depth {
    fn total(&self) -> usize {
        self.set_operators + self.longest_item.max(self.operators) + self.deepest_child
    }
}

pub(super) fn check_depth(tokens: &[TokenWithSpan]) -> Result<()> {
    use Keyword::*;
    if tokens.len() <= MAX_OPERATOR_CHAIN {
        return Ok(());
    }
    let (mut enclosing, mut current) = (Vec::<Depth>::new(), Depth::default());
    for token in tokens {
        match (&token.token, keyword(token)) {
            (Token::LParen | Token::LBracket, word) | (_, word @ CASE) => {
                current.operators += usize::from(token.token == Token::LBracket);
                enclosing.push(std::mem::replace(&mut current, Depth { is_case: word == CASE, ..Depth::default() }));
            }
            (_, END) if !current.is_case => {}
            (Token::RParen | Token::RBracket, _) | (_, END) => {
                let depth = current.total();
                current = enclosing.pop().unwrap_or_default();
                current.deepest_child = current.deepest_child.max(depth);
            }
            (Token::Comma, _) | (_, WHEN) => current.longest_item = current.longest_item.max(std::mem::take(&mut current.operators)),
            (_, UNION | INTERSECT | EXCEPT) => current.set_operators += 1,
            (Token::Word(_) | Token::Number(..) | Token::SingleQuotedString(_) | Token::Placeholder(_) | Token::Period, NoKeyword) => {}
            _ => current.operators += 1,
        }
        if current.total() + enclosing.len() > MAX_OPERATOR_CHAIN {
            return Err(too_complex(format_args!("an expression has more than {MAX_OPERATOR_CHAIN} operators and keywords")));
        }
    }
    Ok(())
}
