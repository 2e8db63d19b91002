//! Splits text into tokens. In the C locale, every non-ASCII character is a letter without case.

use std::borrow::Cow;
use std::ops::Range;

use super::TokenType;
use crate::locale::{Letters, is_mark};

pub(super) const WORD_BYTES_MAX: usize = 2046;

/// The type and the bytes of each token. A compound word or URL comes before its parts. Apart from
/// those, the tokens cover the text.
pub(super) fn tokens(
    text: &str,
    letters: Letters,
) -> impl Iterator<Item = (TokenType, Range<usize>)> {
    let text = without_symbols(text, letters);
    let mut end = 0;
    let groups = std::iter::from_fn(move || {
        let start = end;
        let mut rest = Some(&text[start..]).filter(|rest| !rest.is_empty())?;
        let group = next_tokens(&mut rest);
        end = text.len() - rest.len();
        if group.is_empty() {
            let ty = match text.as_bytes()[start..end] {
                [b'<', _, ..] => TokenType::Tag,
                [b'&', _, ..] => TokenType::Entity,
                [.., b':', b'/', b'/'] => TokenType::Protocol,
                _ => {
                    end += span(rest, |next| !is_word(next) && !"<&+-/".contains(next));
                    TokenType::Blank
                }
            };
            return Some(vec![(ty, start..end)]);
        }
        let mut typed = Vec::with_capacity(group.len());
        for (position, token) in group.iter().enumerate() {
            let at = token.as_ptr().addr() - text.as_ptr().addr();
            if position > 1 && !token.starts_with('/') {
                typed.push((TokenType::Blank, at - 1..at));
            }
            typed.push((type_of(&group, position), at..at + token.len()));
        }
        Some(typed)
    });
    groups.flatten()
}

/// Replaces each byte of the non-ASCII characters that are not letters with a separator.
fn without_symbols(text: &str, letters: Letters) -> Cow<'_, str> {
    if letters == Letters::Ascii || text.is_ascii() {
        return text.into();
    }
    let mut out = String::with_capacity(text.len());
    for next in text.chars() {
        if next.is_ascii() || letters.is_alphanumeric(next) || is_mark(next) {
            out.push(next);
        } else {
            out.extend(std::iter::repeat_n(' ', next.len_utf8()));
        }
    }
    out.into()
}

/// The type of one of the tokens that [`next_tokens`] has returned together.
fn type_of(group: &[&str], position: usize) -> TokenType {
    use TokenType::*;
    let token = group[position];
    if group.len() > 1 && group[0].contains('/') {
        return [Url, Host, UrlPath][position];
    }
    let unsigned = token.trim_start_matches(['-', '+']);
    if unsigned.chars().all(|c| c.is_ascii_digit() || c == '.') {
        return match unsigned.matches('.').count() {
            0 if unsigned == token => Unsigned,
            0 => Signed,
            1 => Decimal,
            _ => Version,
        };
    }
    if token.contains('@') {
        return Email;
    } else if host_length(token) == Some(token.len()) {
        return Host;
    } else if !token.chars().all(|c| is_word(c) || c == '-') {
        return File;
    }
    let [of_ascii, of_letters, with_digits] = match (group.len(), position) {
        (1, _) => [AsciiWord, Word, NumberedWord],
        (_, 0) => [AsciiCompound, Compound, NumberedCompound],
        _ => [AsciiPart, Part, NumberedPart],
    };
    if token.contains(|c: char| c.is_ascii_digit()) {
        with_digits
    } else if token.is_ascii() {
        of_ascii
    } else {
        of_letters
    }
}

fn is_letter(c: char) -> bool {
    c.is_ascii_alphabetic() || !c.is_ascii()
}

fn is_word(c: char) -> bool {
    is_letter(c) || c.is_ascii_digit()
}

fn span(text: &str, test: impl Fn(char) -> bool) -> usize {
    text.find(|c| !test(c)).unwrap_or(text.len())
}

/// The length of the words that single characters of `separators` join, up to the longest token
/// that is kept.
fn joined(text: &str, separators: &str, is_part: impl Fn(&str) -> bool) -> usize {
    let mut end = span(text, is_word);
    while end <= WORD_BYTES_MAX
        && let Some(rest) = text[end..].strip_prefix(|c| separators.contains(c))
        && let part = &rest[..span(rest, is_word)]
        && !part.is_empty()
        && is_part(part)
    {
        end += 1 + part.len();
    }
    end
}

/// The length of a host name, which ends in at least two letters.
fn host_length(text: &str) -> Option<usize> {
    let host = &text[..joined(text, ".-_", |part| part.is_ascii())];
    host.rsplit_once('.')
        .filter(|(_, last)| last.len() > 1 && last.bytes().all(|byte| byte.is_ascii_alphabetic()))
        .map(|_| host.len())
}

/// Consumes at least one character. A compound word or URL yields itself and then its parts.
fn next_tokens<'a>(input: &mut &'a str) -> Vec<&'a str> {
    let text = *input;
    let window = &text[..text.floor_char_boundary(WORD_BYTES_MAX)];
    let is_number = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
    let (first, rest) = text.split_at(span(text, is_word));
    let whole = |length: usize| (length, vec![&text[..length]]);
    let (length, tokens) = match text.as_bytes() {
        [b'<', b'/' | b'!' | b'a'..=b'z' | b'A'..=b'Z', ..] if let Some(end) = window.find('>') => {
            (end + 1, Vec::new())
        }
        [b'&', ..]
            if let Some(end) = Some(1 + span(&window[1..], |c| is_word(c) || c == '#'))
                .filter(|end| window[*end..].starts_with(';')) =>
        {
            (end + 1, Vec::new())
        }
        [b'-' | b'+', b'0'..=b'9', ..] => {
            whole(1 + span(&text[1..], |c| c.is_ascii_digit()).max(number_length(&text[1..])))
        }
        [b'/', next, ..] if next.is_ascii_alphanumeric() => {
            whole(1 + joined(&text[1..], "/._-", |_| true))
        }
        _ if first.is_empty() => (1, Vec::new()),
        _ if rest.starts_with("://") => (first.len() + 3, Vec::new()),
        _ if let user = joined(text, "._-", |_| true)
            && let Some(host) = text[user..].strip_prefix('@').and_then(host_length) =>
        {
            whole(user + 1 + host)
        }
        _ if let Some(host) = host_length(text).filter(|_| first.is_ascii()) => {
            match span(&text[host..], |c| {
                c.is_ascii_graphic() && !"\"<>\\^`{|}".contains(c)
            }) {
                path @ 2.. if text[host..].starts_with('/') => (
                    host + path,
                    vec![
                        &text[..host + path],
                        &text[..host],
                        &text[host..host + path],
                    ],
                ),
                _ => whole(host),
            }
        }
        _ if is_number(first) && !rest.starts_with('/') => whole(number_length(text)),
        _ if first.is_ascii() && joined(text, "/.", |part| part.is_ascii()) > first.len() => {
            whole(joined(text, "/._-", |part| part.is_ascii()))
        }
        _ => match &text[..joined(text, "-", |part| !is_number(part))] {
            compound if compound.len() > first.len() => (
                compound.len(),
                std::iter::once(compound)
                    .chain(compound.split('-'))
                    .collect(),
            ),
            _ => whole(first.len()),
        },
    };
    *input = &text[length..];
    tokens
}

/// Of an integer, a decimal fraction or a version number.
fn number_length(text: &str) -> usize {
    let mut end = span(text, |c| c.is_ascii_digit());
    while let [b'.', b'0'..=b'9', ..] = text.as_bytes()[end..] {
        end += 1 + span(&text[end + 1..], |c| c.is_ascii_digit());
    }
    end
}
