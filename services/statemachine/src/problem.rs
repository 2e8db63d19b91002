//! Errors and warnings about a definition, and their positions in its text.

use crate::definition::parse_yaml;
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_saphyr::Spanned;
use std::collections::BTreeMap;
use std::fmt;

/// How serious a problem is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The definition is rejected.
    Error,
    /// The definition is accepted, but is probably wrong.
    Warning,
}

/// One finding about a definition.
#[derive(Debug, Serialize)]
pub struct Problem {
    /// Whether it invalidates the definition.
    pub severity: Severity,
    /// The cause.
    pub message: String,
    /// The value concerned, such as `transitions[2].to`. Empty for syntax errors.
    pub path: String,
    /// Counted from 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub line: Option<u64>,
    /// Counted from 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub column: Option<u64>,
}

impl Problem {
    /// Wraps a parser's error, without the position that its message repeats.
    pub(crate) fn syntax(error: &dyn fmt::Display, position: Option<(u64, u64)>) -> Problem {
        let mut message = error.to_string();
        let (line, column) = position.unzip();
        message.truncate(message.rfind(" at line ").unwrap_or(message.len()));
        Problem {
            severity: Severity::Error,
            message,
            path: String::new(),
            line,
            column,
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}{}{}",
            self.path,
            if self.path.is_empty() { "" } else { ": " },
            self.message
        )
    }
}

/// Sets each problem's position from its path. The YAML parser also reads JSON.
pub(crate) fn locate(problems: &mut [Problem], text: &str) {
    let Ok(root) = parse_yaml::<Spanned<Outline>>(text) else {
        return;
    };
    for problem in problems {
        let node = problem
            .path
            .split(['.', '[', ']'])
            .fold(&root, |node, step| node.value.0.get(step).unwrap_or(node));
        problem.line = Some(node.referenced.line());
        problem.column = Some(node.referenced.column());
    }
}

/// A value's children, by member name or index.
#[derive(Default)]
struct Outline(BTreeMap<String, Spanned<Outline>>);

impl<'de> Deserialize<'de> for Outline {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Outline, D::Error> {
        input.deserialize_any(Outline::default())
    }
}

macro_rules! ignore_scalars {
    ($($method:ident($($scalar:ty)?)),*) => {$(
        fn $method<E: Error>(self $(, _: $scalar)?) -> Result<Outline, E> {
            Ok(self)
        }
    )*};
}

impl<'de> Visitor<'de> for Outline {
    type Value = Outline;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    ignore_scalars!(
        visit_unit(),
        visit_none(),
        visit_bool(bool),
        visit_i64(i64),
        visit_u64(u64),
        visit_f64(f64),
        visit_str(&str)
    );

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<Outline, A::Error> {
        while let Some(item) = items.next_element()? {
            self.0.insert(self.0.len().to_string(), item);
        }
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut members: A) -> Result<Outline, A::Error> {
        while let Some((name, value)) = members.next_entry()? {
            self.0.insert(name, value);
        }
        Ok(self)
    }
}
