//! Parses paths.

use super::filter::{Filter, Operand, Pattern, Query};
use super::{Path, Segment, Selector};
use crate::value::json::encoding::Tag;
use crate::value::json::parse::{Problem, unescape};
use crate::value::json::tree::INLINE_BYTES_MAX;
use crate::value::json::{Document, Error, Value};
use std::cmp::Ordering;

pub(super) const PATH_BYTES_MAX: usize = 16 << 10;
/// Of filters, parentheses and negations.
const NESTING_MAX: usize = 32;

impl Path {
    /// Compiles a JSONPath or a legacy path.
    ///
    /// # Errors
    /// If it is invalid or exceeds a limit. The message has the position, in bytes from 1.
    pub fn parse(text: &[u8]) -> Result<Path, Error> {
        let mut parser = Parser {
            text,
            at: 0,
            nesting: 0,
        };
        parser.path().map_err(|problem| {
            format!(
                "ERR invalid JSON path: {problem} at position {}",
                parser.at + 1
            )
            .into()
        })
    }
}

/// A legacy path can start with a name such as `$ref`.
#[inline]
fn is_legacy(text: &[u8]) -> bool {
    !matches!(text, [b'$'] | [b'$', b'.' | b'[', ..])
}

/// Follows a path such as `$.a[1].b` or `.a` without compiling it. Returns the value and whether
/// the path is a legacy one. `None` if the path has another form, or no match.
#[inline]
pub(crate) fn find_simple<'a>(text: &[u8], root: Value<'a>) -> Option<(Value<'a>, bool)> {
    static IS_SIMPLE: [bool; 256] = {
        let mut table = [false; 256];
        let mut byte = 0u8;
        while byte < 128 {
            table[byte as usize] =
                byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-' | b':');
            byte += 1;
        }
        table
    };
    let is_legacy = is_legacy(text);
    if !(1..=PATH_BYTES_MAX).contains(&text.len()) {
        return None;
    }
    let mut rest = &text[usize::from(!is_legacy)..];
    let mut value = root;
    while let [opener, tail @ ..] = rest {
        let len = tail
            .iter()
            .position(|byte| !IS_SIMPLE[usize::from(*byte)])
            .unwrap_or(tail.len());
        (value, rest) = match (opener, tail.split_at(len)) {
            (b'.', (name @ [_, ..], rest)) => (value.get(name)?, rest),
            (b'[', (index, [b']', rest @ ..])) => {
                (value.at(crate::number::parse_i64(index)?)?, rest)
            }
            _ => return None,
        };
    }
    Some((value, is_legacy))
}

struct Parser<'t> {
    text: &'t [u8],
    at: usize,
    nesting: usize,
}

impl Parser<'_> {
    fn path(&mut self) -> Result<Path, Problem> {
        if self.text.len() > PATH_BYTES_MAX {
            self.at = PATH_BYTES_MAX;
            return Err("longer than 16 KiB");
        }
        if let Err(error) = str::from_utf8(self.text) {
            self.at = error.valid_up_to();
            return Err("invalid UTF-8");
        }
        let is_legacy = is_legacy(self.text);
        let mut segments = Vec::new();
        if !is_legacy || self.text == b"." {
            self.at = 1;
        } else if !matches!(self.peek(), Some(b'.' | b'[')) {
            segments.push(Segment {
                is_recursive: false,
                selectors: self.selectors_after_dot()?,
            });
        }
        self.segments(&mut segments)?;
        self.peek().map_or(
            Ok(Path {
                segments,
                is_legacy,
            }),
            |_| Err("expected `.` or `[`"),
        )
    }

    fn peek(&self) -> Option<u8> {
        self.text.get(self.at).copied()
    }

    fn take(&mut self, token: &str) -> bool {
        let is_next = self.text[self.at..].starts_with(token.as_bytes());
        self.at += if is_next { token.len() } else { 0 };
        is_next
    }

    fn skip_spaces(&mut self) {
        self.at = self.text.len() - self.text[self.at..].trim_ascii_start().len();
    }

    fn take_spaced(&mut self, token: &str) -> bool {
        self.skip_spaces();
        self.take(token)
    }

    fn segments(&mut self, segments: &mut Vec<Segment>) -> Result<(), Problem> {
        loop {
            let is_recursive = self.take("..");
            if !is_recursive && !self.take(".") && self.peek() != Some(b'[') {
                return Ok(());
            }
            segments.push(Segment {
                is_recursive,
                selectors: self.selectors_after_dot()?,
            });
        }
    }

    fn selectors_after_dot(&mut self) -> Result<Vec<Selector>, Problem> {
        if self.take("*") {
            return Ok(vec![Selector::Wildcard]);
        }
        if !self.take("[") {
            let operators: &[u8] = if self.nesting > 0 { b"=!<>&|" } else { b"" };
            let is_in_name = |byte: &&u8| {
                **byte > b' ' && !b".[]()*,'\"".contains(byte) && !operators.contains(byte)
            };
            let name: Vec<u8> = self.text[self.at..]
                .iter()
                .take_while(is_in_name)
                .copied()
                .collect();
            self.at += name.len();
            return if name.is_empty() {
                Err("expected a name")
            } else {
                Ok(vec![Selector::Name(name)])
            };
        }
        let mut selectors = vec![self.selector()?];
        while self.take_spaced(",") {
            selectors.push(self.selector()?);
        }
        if self.take("]") {
            Ok(selectors)
        } else {
            Err("expected `,` or `]`")
        }
    }

    fn selector(&mut self) -> Result<Selector, Problem> {
        if self.take_spaced("*") {
            return Ok(Selector::Wildcard);
        }
        if self.take("?") {
            return self.nested(Parser::any).map(Selector::Filter);
        }
        if let Some(name) = self.quoted()? {
            return Ok(Selector::Name(name));
        }
        let start = self.integer()?;
        if !self.take_spaced(":") {
            return start
                .map(Selector::Index)
                .ok_or("expected an index, a slice, a quoted name, `*` or `?`");
        }
        let end = self.integer()?;
        let step = if self.take_spaced(":") {
            self.integer()?
        } else {
            None
        };
        let step = usize::try_from(step.unwrap_or(1))
            .ok()
            .filter(|step| *step > 0)
            .ok_or("expected a positive step")?;
        Ok(Selector::Slice {
            start: start.unwrap_or(0),
            end: end.unwrap_or(i64::MAX),
            step,
        })
    }

    fn integer(&mut self) -> Result<Option<i64>, Problem> {
        self.skip_spaces();
        let rest = &self.text[self.at..];
        let sign = usize::from(rest.starts_with(b"-"));
        let len = sign
            + rest[sign..]
                .iter()
                .take_while(|byte| byte.is_ascii_digit())
                .count();
        if len == 0 {
            return Ok(None);
        }
        let integer = str::from_utf8(&rest[..len])
            .ok()
            .and_then(|text| text.parse().ok())
            .ok_or("expected a 64-bit integer")?;
        self.at += len;
        Ok(Some(integer))
    }

    /// A string in single or double quotes, if one follows. A backslash that starts no JSON escape
    /// stands for itself, as in `'\d+'`.
    fn quoted(&mut self) -> Result<Option<Vec<u8>>, Problem> {
        let Some(quote @ (b'\'' | b'"')) = self.peek() else {
            return Ok(None);
        };
        let mut text = Vec::new();
        self.at += 1;
        loop {
            let byte = self.peek().ok_or("unterminated string")?;
            if self.take("\\'") {
                text.push(b'\'');
            } else if byte == b'\\'
                && let Ok(character) = unescape(self.text, &mut self.at)
            {
                text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            } else {
                self.at += 1;
                if byte == quote {
                    return Ok(Some(text));
                }
                text.push(byte);
            }
        }
    }

    fn nested(
        &mut self,
        parse: fn(&mut Self) -> Result<Filter, Problem>,
    ) -> Result<Filter, Problem> {
        if self.nesting == NESTING_MAX {
            return Err("more than 32 levels of nesting");
        }
        self.nesting += 1;
        let filter = parse(self);
        self.nesting -= 1;
        filter
    }

    fn any(&mut self) -> Result<Filter, Problem> {
        self.joined("||", Filter::Any, |parser| {
            parser.joined("&&", Filter::All, Parser::condition)
        })
    }

    fn joined(
        &mut self,
        operator: &str,
        join: fn(Vec<Filter>) -> Filter,
        part: fn(&mut Self) -> Result<Filter, Problem>,
    ) -> Result<Filter, Problem> {
        let mut parts = vec![part(self)?];
        while self.take_spaced(operator) {
            parts.push(part(self)?);
        }
        Ok(if parts.len() == 1 {
            parts.remove(0)
        } else {
            join(parts)
        })
    }

    fn condition(&mut self) -> Result<Filter, Problem> {
        if self.take_spaced("!") {
            return Ok(Filter::Not(self.nested(Parser::condition)?.into()));
        }
        if self.take("(") {
            let filter = self.nested(Parser::any)?;
            return if self.take_spaced(")") {
                Ok(filter)
            } else {
                Err("expected `)`")
            };
        }
        let left = self.operand()?;
        let operator = ["==", "!=", "=~", "<=", ">=", "<", ">"]
            .into_iter()
            .find(|operator| self.take_spaced(operator));
        let Some(operator) = operator else {
            return if let Operand::Query(query) = left {
                Ok(Filter::Exists(query))
            } else {
                Err("expected a comparison")
            };
        };
        self.skip_spaces();
        let right_at = self.at;
        Ok(match (operator, self.operand()?) {
            ("==", right) => Filter::Equals(left, right),
            ("!=", right) => Filter::Not(Filter::Equals(left, right).into()),
            ("<=", right) => Filter::Ordered(left, right, Ordering::is_le),
            (">=", right) => Filter::Ordered(left, right, Ordering::is_ge),
            ("<", right) => Filter::Ordered(left, right, Ordering::is_lt),
            (">", right) => Filter::Ordered(left, right, Ordering::is_gt),
            (_, Operand::Literal(pattern)) => {
                let Some(pattern) = pattern.root().as_string().and_then(Pattern::compile) else {
                    self.at = right_at;
                    return Err(
                        "expected a valid regular expression that compiles to at most 32 KiB",
                    );
                };
                Filter::Matches(left, pattern)
            }
            (_, query) => Filter::MatchesQuery(left, query),
        })
    }

    fn operand(&mut self) -> Result<Operand, Problem> {
        let is_relative = self.take("@");
        if is_relative || self.take("$") {
            let mut segments = Vec::new();
            self.segments(&mut segments)?;
            return Ok(Operand::Query(Query {
                is_relative,
                segments,
            }));
        }
        match self.quoted()? {
            Some(text) => Ok(Operand::Literal(Document::of(Tag::of_string(&text), &text))),
            None => match Document::parse_at(self.text, &mut self.at)? {
                literal if literal.packed.len() > INLINE_BYTES_MAX => {
                    Err("an array or object of more than 1 KiB ends")
                }
                literal => Ok(Operand::Literal(literal)),
            },
        }
    }
}
