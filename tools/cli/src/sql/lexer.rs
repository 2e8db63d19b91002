//! Just enough of PostgreSQL's lexical rules to tell code from quotes and comments.
//!
//! Text may arrive in pieces that end at line breaks. A quote or comment that spans several pieces
//! yields one token for each.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Token {
    /// Whitespace or a comment.
    Blank,
    /// A keyword, an unquoted identifier or a number.
    Word,
    /// A string or a quoted identifier.
    Quoted,
    Symbol(char),
}

/// A quote or comment that has not been closed.
#[derive(Clone, Debug)]
enum Open {
    Quote {
        mark: u8,
        has_escapes: bool,
    },
    /// With its delimiter, such as `$body$`.
    Dollar(String),
    Comment {
        depth: usize,
    },
}

#[derive(Clone, Default)]
pub(super) struct Lexer {
    open: Option<Open>,
    /// Whether a backslash escapes in every string, not only in `E'...'`.
    pub(super) has_backslash_escapes: bool,
}

impl Lexer {
    /// Removes the next token from `rest`.
    pub(super) fn next<'a>(&mut self, rest: &mut &'a str) -> Option<(Token, &'a str)> {
        let first = rest.chars().next()?;
        let (token, length) = match self.open.take() {
            Some(open) => self.close(open, rest, 0),
            None => self.begin(first, rest),
        };
        let (text, remainder) = rest.split_at(length);
        *rest = remainder;
        Some((token, text))
    }

    /// The character that opened the current quote, or `*` in a comment.
    pub(super) fn open_mark(&self) -> Option<char> {
        self.open.as_ref().map(|open| match open {
            Open::Quote { mark, .. } => char::from(*mark),
            Open::Dollar(_) => '$',
            Open::Comment { .. } => '*',
        })
    }

    fn begin(&mut self, first: char, text: &str) -> (Token, usize) {
        let until = |is_end: fn(char) -> bool| text.find(is_end).unwrap_or(text.len());
        let quote = |mark, has_escapes| Open::Quote { mark, has_escapes };
        match text.as_bytes() {
            [b'-', b'-', ..] => (Token::Blank, until(|char| matches!(char, '\n' | '\r'))),
            [b'/', b'*', ..] => self.close(Open::Comment { depth: 1 }, text, 2),
            [b'e' | b'E', b'\'', ..] => self.close(quote(b'\'', true), text, 2),
            [b'\'', ..] => self.close(quote(b'\'', self.has_backslash_escapes), text, 1),
            [b'"', ..] => self.close(quote(b'"', false), text, 1),
            [b'$', ..] => match dollar_delimiter(text) {
                Some(mark) => self.close(Open::Dollar(mark.to_owned()), text, mark.len()),
                None => (Token::Symbol('$'), 1),
            },
            _ if first.is_ascii_whitespace() => {
                (Token::Blank, until(|char| !char.is_ascii_whitespace()))
            }
            _ if first.is_ascii_digit() => (Token::Word, until(|char| !char.is_ascii_digit())),
            // Within an identifier, `$` starts no quote.
            _ if is_word_char(first) => (
                Token::Word,
                until(|char| !is_word_char(char) && char != '$'),
            ),
            _ => (Token::Symbol(first), 1),
        }
    }

    /// Scans from the offset `at` to the end of a quote or comment, or else of `text`.
    fn close(&mut self, mut open: Open, text: &str, mut at: usize) -> (Token, usize) {
        let token = match open {
            Open::Comment { .. } => Token::Blank,
            _ => Token::Quoted,
        };
        let bytes = text.as_bytes();
        while at < bytes.len() {
            at += match (&mut open, &bytes[at..]) {
                (
                    Open::Quote {
                        has_escapes: true, ..
                    },
                    [b'\\', ..],
                ) => 2,
                (Open::Quote { mark, .. }, [one, two, ..]) if one == mark && two == mark => 2,
                (Open::Quote { mark, .. }, [one, ..]) if one == mark => return (token, at + 1),
                (Open::Dollar(mark), rest) if rest.starts_with(mark.as_bytes()) => {
                    return (token, at + mark.len());
                }
                (Open::Comment { depth: 1 }, [b'*', b'/', ..]) => return (token, at + 2),
                (Open::Comment { depth }, [b'*', b'/', ..]) => {
                    *depth -= 1;
                    2
                }
                (Open::Comment { depth }, [b'/', b'*', ..]) => {
                    *depth += 1;
                    2
                }
                _ => 1,
            };
        }
        self.open = Some(open);
        (token, text.len())
    }
}

pub(super) fn is_word_char(char: char) -> bool {
    char.is_ascii_alphanumeric() || char == '_' || !char.is_ascii()
}

/// The `$tag$` at the start of `text`. `$1` is a parameter instead.
fn dollar_delimiter(text: &str) -> Option<&str> {
    let tag = &text[1..];
    let length = tag.find(|char| !is_word_char(char))?;
    let is_parameter = tag.starts_with(|char: char| char.is_ascii_digit());
    (tag[length..].starts_with('$') && !is_parameter).then(|| &text[..length + 2])
}

/// Reads a possibly qualified name as the server does: unquoted text is folded to lower case.
pub(super) fn name_parts(text: &str) -> Vec<String> {
    let mut parts = vec![String::new()];
    let mut rest = text;
    let mut lexer = Lexer::default();
    while let Some((token, text)) = lexer.next(&mut rest) {
        let part = parts.last_mut().expect("starts with one part");
        match token {
            Token::Symbol('.') => parts.push(String::new()),
            Token::Quoted => *part += &unquote(text),
            _ => *part += &text.to_ascii_lowercase(),
        }
    }
    parts
}

/// Removes single or double quotes, within which a doubled quote stands for itself.
pub(super) fn unquote(text: &str) -> String {
    for mark in ["'", "\""] {
        if let Some(inside) = text.strip_prefix(mark) {
            let inside = inside.trim_suffix(mark);
            return inside.replace(&mark.repeat(2), mark);
        }
    }
    text.to_owned()
}
