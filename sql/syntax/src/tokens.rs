//! Splits text into tokens without allocating. This measures a statement before it is parsed, and
//! finds the SQL inside PL/pgSQL.

use std::ops::Range;

/// An upper bound on the words, constants and operators in `sql`. Commas and closing brackets add
/// no node, and are not counted.
pub fn count_tokens(sql: &str) -> usize {
    tokens(sql)
        .filter(|token| !matches!(&sql[token.clone()], "," | ")" | "]"))
        .count()
}

/// The bytes of each word, constant and punctuation character. A doubled quote ends one token and
/// starts the next.
pub fn tokens(sql: &str) -> impl Iterator<Item = Range<usize>> {
    let mut end = 0;
    let all = std::iter::from_fn(move || {
        let rest = Some(&sql.as_bytes()[end..]).filter(|rest| !rest.is_empty())?;
        let (length, is_token) = match rest {
            [b' ' | b'\t'..=b'\r', ..] => (1, false),
            [b'-', b'-', ..] => (line_length(rest), false),
            [b'/', b'*', ..] => (comment_length(rest), false),
            [b'e' | b'E', b'\'', ..] => (1 + escape_string_length(&rest[1..]), true),
            [quote @ (b'\'' | b'"'), body @ ..] => (
                body.iter()
                    .position(|byte| byte == quote)
                    .map_or(rest.len(), |end| end + 2),
                true,
            ),
            [b'$', digits @ ..] if span(digits, u8::is_ascii_digit) > 0 => {
                (1 + span(digits, u8::is_ascii_digit), true)
            }
            [b'$', ..] => (dollar_string_length(rest).unwrap_or(1), true),
            // In `1$a$`, unlike in `x$a$`, the dollar sign starts a string.
            [b'0'..=b'9', ..] => (span(rest, is_word), true),
            [first, ..] if is_word(first) => {
                (span(rest, |byte| is_word(byte) || *byte == b'$'), true)
            }
            _ => (1, true),
        };
        let start = end;
        end += length.min(rest.len());
        Some(is_token.then_some(start..end))
    });
    all.flatten()
}

fn is_word(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | 0x80..)
}

fn span(text: &[u8], test: impl Fn(&u8) -> bool) -> usize {
    text.iter().take_while(|byte| test(byte)).count()
}

fn line_length(text: &[u8]) -> usize {
    span(text, |byte| !matches!(byte, b'\n' | b'\r'))
}

fn comment_length(text: &[u8]) -> usize {
    let mut end = 2;
    let mut depth = 1;
    while depth > 0 && end < text.len() {
        (end, depth) = match text[end..] {
            [b'/', b'*', ..] => (end + 2, depth + 1),
            [b'*', b'/', ..] => (end + 2, depth - 1),
            _ => (end + 1, depth),
        };
    }
    end
}

/// A string that follows on a later line continues the first, and has backslash escapes too.
fn escape_string_length(text: &[u8]) -> usize {
    let mut end = 1;
    while end < text.len() {
        end += match text[end..] {
            [b'\\', ..] | [b'\'', b'\'', ..] => 2,
            [b'\'', ..] => match continuation_length(&text[end + 1..]) {
                Some(length) => length + 1,
                None => return end + 1,
            },
            _ => 1,
        };
    }
    end
}

fn continuation_length(text: &[u8]) -> Option<usize> {
    let mut end = 0;
    loop {
        end += match text[end..] {
            [b' ' | b'\t'..=b'\r', ..] => 1,
            [b'-', b'-', ..] => line_length(&text[end..]),
            [b'\'', ..] if line_length(text) < end => return Some(end + 1),
            _ => return None,
        };
    }
}

fn dollar_string_length(text: &[u8]) -> Option<usize> {
    let tag = text
        .get(..span(&text[1..], is_word) + 2)
        .filter(|tag| tag.ends_with(b"$"))?;
    let body = &text[tag.len()..];
    let end = (0..body.len()).find(|start| {
        body[*start] == b'$' && body[start + 1..].iter().zip(&tag[1..]).all(|(a, b)| a == b)
    });
    Some(end.map_or(text.len(), |end| end + 2 * tag.len()))
}
