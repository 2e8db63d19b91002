//! Splits text into words and reduces them to lexemes. In the C locale, every non-ASCII
//! character is a letter without case.

use std::borrow::Cow;

use rust_stemmers::{Algorithm, Stemmer};

use crate::Result;
use crate::error::error;
use crate::locale::{Letters, is_mark};

const WORD_BYTES_MAX: usize = 2046;
/// The English stop words of the Snowball project, without contractions.
const STOP_WORDS: &str = "a about above after again against all am an and any are as at be because \
    been before being below between both but by can did do does doing don down during each few for \
    from further had has have having he her here hers herself him himself his how i if in into is \
    it its itself just me more most my myself no nor not now of off on once only or other our ours \
    ourselves out over own s same she should so some such t than that the their theirs them \
    themselves then there these they this those through to too under until up very was we were \
    what when where which while who whom why will with you your yours yourself yourselves";

#[derive(Clone, Copy, PartialEq)]
enum Language {
    Simple,
    English,
}

#[derive(Clone, Copy)]
pub(crate) struct Configuration {
    language: Language,
    letters: Letters,
}

impl Configuration {
    const ALL: [(Language, u32, &str); 2] = [
        (Language::Simple, 3748, "simple"),
        (Language::English, 13_200, "english"),
    ];

    pub(crate) fn oid_of(name: &str) -> Result<u32> {
        let bare = name.to_ascii_lowercase().replace('"', "");
        let found = Self::ALL
            .iter()
            .find(|known| known.2 == bare.trim_start_matches("pg_catalog."));
        found.map(|known| known.1).ok_or_else(|| {
            crate::Error::unsupported(format_args!("text search configuration \"{name}\""))
                .with_hint("Use simple or english.")
        })
    }

    pub(crate) fn from_oid(oid: i64, letters: Letters) -> Result<(Self, &'static str)> {
        let found = Self::ALL.iter().find(|known| i64::from(known.1) == oid);
        found
            .map(|&(language, _, name)| (Self { language, letters }, name))
            .ok_or_else(|| {
                error!(
                    UNDEFINED_OBJECT,
                    "text search configuration with OID {oid} does not exist"
                )
            })
    }

    /// One item for each position. A stop word is `None`.
    pub(super) fn lexemes(self, text: &str) -> impl Iterator<Item = Option<String>> {
        let text = self.without_symbols(text);
        let mut start = 0;
        let tokens = std::iter::from_fn(move || {
            let mut rest = Some(&text[start..]).filter(|rest| !rest.is_empty())?;
            let tokens = next_tokens(&mut rest);
            start = text.len() - rest.len();
            Some(Vec::from_iter(
                tokens.into_iter().map(|token| self.letters.lower(token)),
            ))
        });
        tokens
            .flatten()
            .filter(|token| token.len() <= WORD_BYTES_MAX)
            .map(move |word| {
                if self.language == Language::Simple
                    || word.starts_with('-')
                    || !word.chars().all(|c| is_letter(c) || c == '-')
                {
                    return Some(word);
                }
                (!STOP_WORDS.split(' ').any(|stop| stop == word))
                    .then(|| Stemmer::create(Algorithm::English).stem(&word).into_owned())
            })
    }

    /// Replaces each byte of the non-ASCII characters that are not letters with a separator.
    pub(super) fn without_symbols(self, text: &str) -> Cow<'_, str> {
        if self.letters == Letters::Ascii || text.is_ascii() {
            return text.into();
        }
        let mut out = String::with_capacity(text.len());
        for next in text.chars() {
            if next.is_ascii() || self.letters.is_alphanumeric(next) || is_mark(next) {
                out.push(next);
            } else {
                out.extend(std::iter::repeat_n(' ', next.len_utf8()));
            }
        }
        out.into()
    }
}

/// The byte range of each word, without the compounds that several form.
pub(super) fn word_ranges(text: &str) -> impl Iterator<Item = std::ops::Range<usize>> {
    let mut rest = text;
    let tokens = std::iter::from_fn(move || (!rest.is_empty()).then(|| next_tokens(&mut rest)));
    let words = tokens.flat_map(|tokens| {
        let compounds = usize::from(tokens.len() > 1);
        tokens.into_iter().skip(compounds)
    });
    words
        .map(|word| (word.as_ptr().addr() - text.as_ptr().addr(), word.len()))
        .map(|(start, length)| start..start + length)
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
            (end, Vec::new())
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
