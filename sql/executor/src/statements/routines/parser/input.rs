//! The tokens of a routine's body. A pattern is lower-case words and single punctuation characters,
//! separated by spaces.

use std::ops::Range;

use sql_syntax::ast::{Node, Value};
use sql_types::{Error, Result, parse_qualified_name};

pub(super) struct Input<'a> {
    text: &'a str,
    tokens: Vec<Range<usize>>,
    next: usize,
    /// A byte offset, and the line on which it is.
    counted: (usize, usize),
}

impl<'a> Input<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        let mut tokens: Vec<_> = sql_syntax::tokens(text).collect();
        // A doubled quote continues a string or a name.
        tokens.dedup_by(|next, previous| {
            let continues = previous.end == next.start
                && matches!(
                    text.as_bytes()[previous.end - 1..=next.start],
                    [b'\'', b'\''] | [b'"', b'"']
                );
            previous.end = if continues { next.end } else { previous.end };
            continues
        });
        Self {
            text,
            tokens,
            next: 0,
            counted: (0, 1),
        }
    }

    pub(super) fn token(&self, ahead: usize) -> &'a str {
        self.tokens
            .get(self.next + ahead)
            .map_or("", |token| &self.text[token.clone()])
    }

    fn offset(&self) -> usize {
        self.tokens
            .get(self.next)
            .map_or(self.text.len(), |token| token.start)
    }

    pub(super) fn line(&mut self) -> usize {
        let (from, line) = self.counted;
        self.counted = (
            self.offset(),
            line + self.text[from..self.offset()].matches('\n').count(),
        );
        self.counted.1
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.next >= self.tokens.len()
    }

    pub(super) fn is_at(&self, pattern: &str) -> bool {
        pattern
            .split(' ')
            .enumerate()
            .all(|(ahead, word)| self.token(ahead).eq_ignore_ascii_case(word))
    }

    pub(super) fn eat(&mut self, pattern: &str) -> bool {
        self.is_at(pattern)
            .then(|| self.next += pattern.split(' ').count())
            .is_some()
    }

    pub(super) fn expect(&mut self, pattern: &str) -> Result<()> {
        if self.eat(pattern) {
            Ok(())
        } else {
            Err(self.unexpected())
        }
    }

    pub(super) fn unexpected(&self) -> Error {
        match self.token(0) {
            "" => Error::syntax("syntax error at end of input"),
            token => Error::syntax(format!("syntax error at or near \"{token}\"")),
        }
    }

    pub(super) fn name(&mut self) -> Result<String> {
        let is_parameter = self
            .token(0)
            .strip_prefix('$')
            .is_some_and(|number| number.parse::<u16>().is_ok());
        let is_word = self
            .token(0)
            .starts_with(|first: char| first.is_alphabetic() || matches!(first, '_' | '"'))
            && !self.token(0).ends_with('\'');
        let name = parse_qualified_name(self.token(0))
            .ok()
            .and_then(|mut names| names.pop())
            .filter(|_| is_word || is_parameter);
        name.ok_or_else(|| self.unexpected())
            .inspect(|_| self.next += 1)
    }

    /// Names joined by dots.
    pub(super) fn path(&mut self) -> Result<Vec<String>> {
        let mut names = vec![self.name()?];
        while self.eat(".") {
            names.push(self.name()?);
        }
        Ok(names)
    }

    pub(super) fn is_at_string(&self) -> bool {
        self.token(0).len() > 1 && self.token(0).ends_with(['\'', '$'])
    }

    /// Strings on consecutive lines are one.
    pub(super) fn string(&mut self) -> Result<String> {
        if !self.is_at_string() {
            return Err(self.unexpected());
        }
        let start = self.offset();
        while self.is_at_string() {
            self.next += 1;
        }
        match sql_syntax::parse_expr(&self.text[start..self.offset()])? {
            Node::Const(value, _) if let Value::String(text) = *value.clone() => Ok(text),
            _ => Err(self.unexpected()),
        }
    }

    /// The text before the first of the patterns that is outside brackets and `CASE`. It is not
    /// empty, and has no semicolon.
    pub(super) fn until(&mut self, stops: &[&str]) -> Result<&'a str> {
        let text = self.skip_to(stops)?;
        if text.is_empty() {
            Err(self.unexpected())
        } else {
            Ok(text)
        }
    }

    pub(super) fn skip_to(&mut self, stops: &[&str]) -> Result<&'a str> {
        let first = self.next;
        let start = self.offset();
        let mut depth = 0;
        loop {
            let follows_dot = self.next > first
                && &self.text[self.tokens[self.next - 1].clone()] == "."
                && self.token(0).starts_with(char::is_alphabetic);
            if depth == 0 && !follows_dot && stops.iter().any(|stop| self.is_at(stop)) {
                return Ok(&self.text[start..if self.next == first {
                    start
                } else {
                    self.tokens[self.next - 1].end
                }]);
            } else if self.is_at_end() || self.is_at(";") {
                return Err(self.unexpected());
            } else if !follows_dot {
                depth += i32::from(["(", "[", "case"].iter().any(|open| self.is_at(open)));
                depth -=
                    i32::from(depth > 0 && [")", "]", "end"].iter().any(|close| self.is_at(close)));
            }
            self.next += 1;
        }
    }

    /// Runs `look`, and then returns to this token.
    pub(super) fn peek<T>(&mut self, look: impl FnOnce(&mut Self) -> T) -> T {
        let start = self.next;
        let found = look(self);
        self.next = start;
        found
    }
}
