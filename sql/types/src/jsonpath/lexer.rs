//! Splits a path into tokens. Strings and numbers are written as in JavaScript.

use crate::datetime::take_while;
use crate::error::{ensure, error};
use crate::{Error, Numeric, Result};

/// None comes after one of its own prefixes.
const SYMBOLS: &str = "** && || == != <> <= >= < > ! ? % $ . [ ] { } ( ) @ , * - + /";
const SPECIAL: &str = "?%$.[]{}()|&!=<>@#,*:-+/\"";

#[derive(Clone, PartialEq)]
pub(super) enum Token {
    Symbol(&'static str),
    /// A keyword or a key without quotes.
    Word(String),
    String(String),
    Variable(String),
    Number(Numeric),
}

pub(super) fn syntax_error(near: &str) -> Error {
    match near {
        "" => Error::syntax("syntax error at end of jsonpath input"),
        _ => error!(
            SYNTAX_ERROR,
            "syntax error at or near \"{near}\" of jsonpath input"
        ),
    }
}

fn is_word(character: char) -> bool {
    !character.is_ascii_whitespace() && !SPECIAL.contains(character)
}

/// Each token, and its text.
pub(super) fn tokenize(mut rest: &str) -> Result<Vec<(Token, &str)>> {
    let mut tokens = Vec::new();
    loop {
        rest = rest.trim_ascii_start();
        let start = rest;
        let token = match rest.as_bytes() {
            [] => return Ok(tokens),
            [b'/', b'*', ..] => {
                (_, rest) = rest[2..].split_once("*/").ok_or_else(|| syntax_error(""))?;
                continue;
            }
            [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => Token::Number(number(&mut rest)?),
            [b'"', ..] => Token::String(string(&mut rest)?),
            [b'$', ..] if rest[1..].starts_with(|next| next == '"' || is_word(next)) => {
                rest = &rest[1..];
                Token::Variable(string(&mut rest)?)
            }
            _ if rest.starts_with(is_word) => Token::Word(string(&mut rest)?),
            _ => {
                let symbol = SYMBOLS.split(' ').find(|symbol| rest.starts_with(symbol));
                let symbol = symbol.ok_or_else(|| syntax_error(&rest[..1]))?;
                rest = &rest[symbol.len()..];
                Token::Symbol(if symbol == "<>" { "!=" } else { symbol })
            }
        };
        tokens.push((token, &start[..start.len() - rest.len()]));
    }
}

fn number(rest: &mut &str) -> Result<Numeric> {
    let start = *rest;
    let digits = |rest: &mut &str| take_while(rest, |next| next.is_ascii_digit()).len();
    let has_leading_zero = digits(rest) > 1 && start.starts_with('0');
    if let Some(fraction) = rest.strip_prefix('.') {
        *rest = fraction;
        digits(rest);
    }
    let mut lacks_exponent = false;
    if let Some(exponent) = rest.strip_prefix(['e', 'E']) {
        *rest = exponent.trim_prefix(['+', '-']);
        lacks_exponent = digits(rest) == 0;
    }
    let text = &start[..start.len() - rest.len()];
    if has_leading_zero || lacks_exponent || rest.starts_with(is_word) {
        return Err(syntax_error(text));
    }
    Numeric::parse(text)
}

/// A quoted string or a word, both of which can have escapes.
fn string(rest: &mut &str) -> Result<String> {
    let is_quoted = rest.starts_with('"');
    *rest = &rest[usize::from(is_quoted)..];
    let mut units: Vec<u16> = Vec::new();
    while is_quoted || rest.starts_with(is_word) {
        match next_character(rest)? {
            '"' => break,
            '\\' => escape(rest, &mut units)?,
            next => units.extend_from_slice(next.encode_utf16(&mut [0; 2])),
        }
    }
    ensure!(
        !units.contains(&0),
        UNTRANSLATABLE_CHARACTER,
        "unsupported Unicode escape sequence: \\u0000 cannot be converted to text"
    );
    String::from_utf16(&units).map_err(|_| {
        error!(
            INVALID_TEXT_REPRESENTATION,
            "invalid input syntax for type jsonpath: a Unicode surrogate is not paired"
        )
    })
}

fn next_character(rest: &mut &str) -> Result<char> {
    let next = rest.chars().next().ok_or_else(|| syntax_error(""))?;
    *rest = &rest[next.len_utf8()..];
    Ok(next)
}

fn escape(rest: &mut &str, units: &mut Vec<u16>) -> Result<()> {
    let character = match next_character(rest)? {
        'b' => '\x08',
        'f' => '\x0c',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'v' => '\x0b',
        kind @ ('x' | 'u') => {
            let parts = match rest.strip_prefix('{') {
                Some(braced) if kind == 'u' => braced.split_once('}'),
                _ => rest.split_at_checked(if kind == 'x' { 2 } else { 4 }),
            };
            let (digits, tail) = parts.unwrap_or_default();
            let code = u32::from_str_radix(digits, 16).ok();
            let code = code.filter(|_| !digits.starts_with('+'));
            *rest = tail;
            // A surrogate is half of a character.
            if let Some(unit) = code.and_then(|code| u16::try_from(code).ok()) {
                units.push(unit);
                return Ok(());
            }
            code.and_then(char::from_u32)
                .ok_or_else(|| syntax_error(&format!("\\{kind}{digits}")))?
        }
        other => other,
    };
    units.extend_from_slice(character.encode_utf16(&mut [0; 2]));
    Ok(())
}
