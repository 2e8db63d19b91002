//! The tokens of query strings and expressions. A parameter is always a value, never syntax.

use crate::args::{at_most, quoted, ticked};
use crate::limits::QUERY_BYTES_MAX;
use std::collections::BTreeMap;
use store::{Error, Result};

/// The bytes that end an unquoted word.
pub(super) const DELIMITERS: &[u8] = b" \t\r\n\x0c()[]{}|@:;,*\"~%=<>!";

/// The `PARAMS` of a request.
#[derive(Default)]
pub(super) struct Params<'a> {
    pub(super) values: BTreeMap<&'a [u8], &'a [u8]>,
    /// The size of the request's query and expressions so far, with their parameters substituted.
    expanded_bytes: usize,
}

pub(super) struct Lexer<'a, 'p> {
    params: &'p mut Params<'a>,
    text: &'a [u8],
    at: usize,
}

impl<'a, 'p> Lexer<'a, 'p> {
    pub(super) fn new(text: &'a [u8], params: &'p mut Params<'a>) -> Result<Lexer<'a, 'p>> {
        params.expanded_bytes += text.len();
        at_most(params.expanded_bytes, QUERY_BYTES_MAX, "bytes in a query").map(|()| Lexer {
            params,
            text,
            at: 0,
        })
    }

    /// Reads a parameter, a quoted string or a literal.
    pub(super) fn value(&mut self, what: &str, delimiters: &[u8]) -> Result<Vec<u8>> {
        if self.eat("$") {
            self.parameter(DELIMITERS)
        } else if let Some(text) = self.string()? {
            Ok(text)
        } else {
            Some(self.literal(delimiters))
                .filter(|text| !text.is_empty())
                .ok_or_else(|| self.expected(what))
        }
    }

    /// Reads a quoted string, if one is next.
    pub(super) fn string(&mut self) -> Result<Option<Vec<u8>>> {
        let Some(quote) = self.one_of(&["\"", "'"]) else {
            return Ok(None);
        };
        let text = self.literal(quote.as_bytes());
        self.expect(quote).map(|()| Some(text))
    }

    /// If plain words in single quotes are next, hides all that follows them. Returns the text for
    /// [`Lexer::leave_quotes`].
    pub(super) fn enter_quotes(&mut self) -> Option<&'a [u8]> {
        if self.peek() != Some(b'\'') {
            return None;
        }
        let text = self.text;
        let start = self.at + 1;
        self.at = start;
        let is_plain = !self
            .literal(b"'$()[]{}|@:;,\"~%=<>!")
            .trim_ascii()
            .is_empty()
            && self.rest().starts_with(b"'");
        if is_plain {
            self.text = &text[..self.at];
            self.at = start;
        } else {
            self.text = text;
            self.at = start - 1;
        }
        is_plain.then_some(text)
    }

    pub(super) fn leave_quotes(&mut self, text: &'a [u8]) -> Result<()> {
        self.text = text;
        self.expect("'")
    }

    /// Reads `w'pattern'` with its backslashes, if it is next.
    pub(super) fn wildcard(&mut self) -> Result<Option<Vec<u8>>> {
        if !self.eat("w'") {
            return Ok(None);
        }
        let start = self.at;
        let pattern = if self.eat("$") {
            self.parameter(b"'")?
        } else {
            self.literal(b"'");
            self.text[start..self.at].to_vec()
        };
        self.expect("'").map(|()| Some(pattern))
    }

    /// Reads the name after a `$`, and returns its value.
    pub(super) fn parameter(&mut self, delimiters: &[u8]) -> Result<Vec<u8>> {
        let name = self.literal(delimiters);
        let value = *self
            .params
            .values
            .get(&*name)
            .ok_or_else(|| Error::syntax(format!("No such parameter {}", ticked(&name))))?;
        self.params.expanded_bytes += value.len();
        at_most(
            self.params.expanded_bytes,
            QUERY_BYTES_MAX,
            "bytes in a query and its parameters",
        )
        .map(|()| value.to_vec())
    }

    /// Reads up to a delimiter. A backslash escapes the next byte.
    pub(super) fn literal(&mut self, delimiters: &[u8]) -> Vec<u8> {
        let mut literal = Vec::new();
        while let Some(byte) = self
            .text
            .get(self.at)
            .filter(|byte| !delimiters.contains(byte))
        {
            self.at += usize::from(*byte == b'\\' && self.at + 1 < self.text.len());
            literal.push(self.text[self.at]);
            self.at += 1;
        }
        literal
    }

    /// What has not been read, including leading whitespace.
    pub(super) fn rest(&self) -> &'a [u8] {
        &self.text[self.at..]
    }

    /// Skips whitespace and returns the next byte.
    pub(super) fn peek(&mut self) -> Option<u8> {
        self.at = self.text.len() - self.rest().trim_ascii_start().len();
        self.text.get(self.at).copied()
    }

    /// Reads `token`, in any case, if it is next.
    pub(super) fn eat(&mut self, token: &str) -> bool {
        self.peek();
        let matches = self
            .rest()
            .get(..token.len())
            .is_some_and(|next| next.eq_ignore_ascii_case(token.as_bytes()));
        self.at += if matches { token.len() } else { 0 };
        matches
    }

    pub(super) fn one_of(&mut self, tokens: &[&'static str]) -> Option<&'static str> {
        tokens.iter().copied().find(|token| self.eat(token))
    }

    /// Reads all of `tokens` or none.
    pub(super) fn eat_all(&mut self, tokens: &[&str]) -> bool {
        let start = self.at;
        let matches = tokens.iter().all(|token| self.eat(token));
        self.at = if matches { self.at } else { start };
        matches
    }

    pub(super) fn expect(&mut self, token: &str) -> Result<()> {
        if self.eat(token) {
            Ok(())
        } else {
            Err(self.expected(&format!("'{token}'")))
        }
    }

    pub(super) fn offset(&self) -> usize {
        self.at
    }

    pub(super) fn expected(&self, what: &str) -> Error {
        Error::syntax(format!(
            "Syntax error at offset {} near {}: expected {what}",
            self.at,
            quoted(self.rest())
        ))
    }
}
