//! Guard expressions: a recursive descent parser and an evaluator.
//!
//! ```text
//! or      = and ("||" and)*
//! and     = unary ("&&" unary)*
//! unary   = "!" unary | "(" or ")" | operand [("==" | "!=" | "<=" | ">=" | "<" | ">") operand]
//! operand = ("ctx" | "payload") ("." name)+ | string | number | "true" | "false" | "null"
//! ```

use crate::limits::{GUARD_BYTES_MAX, GUARD_DEPTH_MAX};
use serde_json::{Number, Value as Json};
use std::cmp::Ordering;

pub(crate) enum Guard {
    Any(Vec<Guard>),
    All(Vec<Guard>),
    Not(Box<Guard>),
    Truthy(Operand),
    Compare(Operand, Comparison, Operand),
}

pub(crate) enum Operand {
    /// A dotted path.
    Context(String),
    Payload(String),
    Literal(Json),
}

type Comparison = fn(&Json, &Json) -> bool;

/// Longer operators precede their prefixes.
const COMPARISONS: [(&str, Comparison); 6] = [
    ("==", equals),
    ("!=", |a, b| !equals(a, b)),
    ("<=", |a, b| order(a, b).is_some_and(Ordering::is_le)),
    (">=", |a, b| order(a, b).is_some_and(Ordering::is_ge)),
    ("<", |a, b| order(a, b).is_some_and(Ordering::is_lt)),
    (">", |a, b| order(a, b).is_some_and(Ordering::is_gt)),
];

#[derive(Debug, thiserror::Error)]
#[error("{message} at character {position} of the guard")]
pub(crate) struct SyntaxError {
    message: String,
    position: usize,
}

impl Guard {
    pub(crate) fn parse(text: &str) -> Result<Guard, SyntaxError> {
        let mut parser = Parser { text, rest: text };
        if text.len() > GUARD_BYTES_MAX {
            return Err(parser.error(format!("expression longer than {GUARD_BYTES_MAX} bytes")));
        }
        let guard = parser.or(0)?;
        if parser.rest.is_empty() {
            Ok(guard)
        } else {
            Err(parser.error("expected an operator or the end"))
        }
    }

    pub(crate) fn holds(&self, context: &Json, payload: &Json) -> bool {
        match self {
            Guard::Any(guards) => guards.iter().any(|guard| guard.holds(context, payload)),
            Guard::All(guards) => guards.iter().all(|guard| guard.holds(context, payload)),
            Guard::Not(guard) => !guard.holds(context, payload),
            Guard::Truthy(operand) => is_truthy(operand.value(context, payload)),
            Guard::Compare(left, compare, right) => {
                compare(left.value(context, payload), right.value(context, payload))
            }
        }
    }
}

impl Operand {
    /// A missing field is null.
    fn value<'a>(&'a self, context: &'a Json, payload: &'a Json) -> &'a Json {
        let (root, path) = match self {
            Operand::Context(path) => (context, path),
            Operand::Payload(path) => (payload, path),
            Operand::Literal(value) => return value,
        };
        path.split('.').fold(root, |value, name| &value[name])
    }
}

fn is_truthy(value: &Json) -> bool {
    match value {
        Json::Null => false,
        Json::Bool(value) => *value,
        Json::Number(number) => number.as_f64() != Some(0.0),
        Json::String(text) => !text.is_empty(),
        Json::Array(items) => !items.is_empty(),
        Json::Object(members) => !members.is_empty(),
    }
}

fn integers(a: &Json, b: &Json) -> Option<(i128, i128)> {
    a.as_number()?.as_i128().zip(b.as_number()?.as_i128())
}

/// Only numbers are ordered.
fn order(a: &Json, b: &Json) -> Option<Ordering> {
    integers(a, b)
        .map(|(a, b)| a.cmp(&b))
        .or_else(|| a.as_f64()?.partial_cmp(&b.as_f64()?))
}

/// Integers compare exactly. Other numbers compare within the machine epsilon, as in rstmdb.
fn equals(a: &Json, b: &Json) -> bool {
    match (a.as_f64(), b.as_f64(), integers(a, b)) {
        (Some(a), Some(b), None) => (a - b).abs() < f64::EPSILON,
        _ => a == b,
    }
}

struct Parser<'a> {
    text: &'a str,
    rest: &'a str,
}

impl Parser<'_> {
    fn error(&self, message: impl Into<String>) -> SyntaxError {
        SyntaxError {
            message: message.into(),
            position: self.text[..self.text.len() - self.rest.len()]
                .chars()
                .count()
                + 1,
        }
    }

    /// Skips whitespace, then consumes `token` if it is next.
    fn eat(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_start();
        self.rest
            .strip_prefix(token)
            .inspect(|rest| self.rest = rest)
            .is_some()
    }

    fn or(&mut self, depth: usize) -> Result<Guard, SyntaxError> {
        self.list("||", Guard::Any, |parser| {
            parser.list("&&", Guard::All, |parser| parser.unary(depth))
        })
    }

    fn list(
        &mut self,
        separator: &str,
        combine: fn(Vec<Guard>) -> Guard,
        item: impl Fn(&mut Self) -> Result<Guard, SyntaxError>,
    ) -> Result<Guard, SyntaxError> {
        let mut items = vec![item(self)?];
        while self.eat(separator) {
            items.push(item(self)?);
        }
        Ok(if items.len() == 1 {
            items.remove(0)
        } else {
            combine(items)
        })
    }

    fn unary(&mut self, depth: usize) -> Result<Guard, SyntaxError> {
        if depth > GUARD_DEPTH_MAX {
            return Err(self.error(format!("more than {GUARD_DEPTH_MAX} levels of nesting")));
        }
        if self.eat("!") {
            return Ok(Guard::Not(Box::new(self.unary(depth + 1)?)));
        }
        if self.eat("(") {
            let inner = self.or(depth + 1)?;
            return if self.eat(")") {
                Ok(inner)
            } else {
                Err(self.error("expected ')'"))
            };
        }
        let left = self.operand()?;
        let Some((operator, compare)) = COMPARISONS
            .into_iter()
            .find(|(operator, _)| self.eat(operator))
        else {
            return if matches!(left, Operand::Literal(_)) {
                Err(self.error("expected a comparison"))
            } else {
                Ok(Guard::Truthy(left))
            };
        };
        let at_operator = Parser { ..*self };
        let right = self.operand()?;
        if operator.starts_with(['<', '>'])
            && [&left, &right]
                .iter()
                .any(|side| matches!(side, Operand::Literal(value) if !value.is_number()))
        {
            return Err(at_operator.error(format!("'{operator}' needs numbers")));
        }
        Ok(Guard::Compare(left, compare, right))
    }

    fn operand(&mut self) -> Result<Operand, SyntaxError> {
        self.rest = self.rest.trim_start();
        if self.rest.starts_with('"') {
            let mut strings = serde_json::Deserializer::from_str(self.rest).into_iter::<String>();
            let text = strings
                .next()
                .and_then(Result::ok)
                .ok_or_else(|| self.error("unterminated string or invalid escape"))?;
            self.rest = &self.rest[strings.byte_offset()..];
            return Ok(Operand::Literal(text.into()));
        }
        let unsigned = self.rest.strip_prefix('-').unwrap_or(self.rest);
        let rest =
            unsigned.trim_start_matches(|c: char| c.is_alphanumeric() || c == '_' || c == '.');
        let word = &self.rest[..self.rest.len() - rest.len()];
        let operand =
            match word.split_once('.') {
                Some(("ctx" | "payload", path)) if path.split('.').any(str::is_empty) => {
                    return Err(self.error("empty field name"));
                }
                Some(("ctx", path)) => Operand::Context(path.to_owned()),
                Some(("payload", path)) => Operand::Payload(path.to_owned()),
                _ => Operand::Literal(literal(word).ok_or_else(|| {
                    self.error("expected ctx.FIELD, payload.FIELD or a JSON value")
                })?),
            };
        self.rest = rest;
        Ok(operand)
    }
}

/// Unlike JSON, guards allow leading zeros.
fn literal(word: &str) -> Option<Json> {
    word.parse()
        .ok()
        .or_else(|| Number::from_f64(word.parse().ok()?).map(Json::Number))
}
