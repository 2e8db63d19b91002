//! JSON documents. `json` keeps its text, and `jsonb` is a normalized tree.
//!
//! `serde_json` splits the text one level at a time. Its own tree would round numbers and drop
//! repeated keys.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::error::{ensure, error};
use crate::limits::{check_depth, check_document_size};
use crate::{Numeric, Result};

/// A `jsonb` value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Json {
    /// `null`
    Null,
    /// `true` or `false`
    Bool(bool),
    /// A finite number.
    Number(Numeric),
    /// A string.
    String(String),
    /// An array.
    Array(Vec<Json>),
    /// Members with distinct keys, sorted by key length and then by key.
    Object(Vec<(String, Json)>),
}

/// The top level of a document, with its children as text.
pub(crate) enum Shallow<'a> {
    Array(Vec<&'a RawValue>),
    Object(Vec<(String, &'a RawValue)>),
    String(String),
    /// A number, a boolean or `null`.
    Token(&'a str),
}

struct Members<'a>(Vec<(String, &'a RawValue)>);

impl<'de> Deserialize<'de> for Members<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Members(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Members<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}

fn deserialize<'a, T: Deserialize<'a>>(text: &'a str) -> Result<T> {
    serde_json::from_str(text).map_err(|cause| {
        error!(
            INVALID_TEXT_REPRESENTATION,
            "invalid input syntax for type json"
        )
        .with_detail(cause.to_string())
    })
}

/// Checks the syntax, and returns the document without surrounding white space.
pub(crate) fn validate(text: &str) -> Result<&str> {
    deserialize(text).map(RawValue::get)
}

pub(crate) fn quote(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

fn check_string(text: &str) -> Result<()> {
    ensure!(
        !text.contains('\0'),
        UNTRANSLATABLE_CHARACTER,
        "unsupported Unicode escape sequence: \\u0000 cannot be converted to text"
    );
    Ok(())
}

impl<'a> Shallow<'a> {
    pub(crate) fn parse(text: &'a str) -> Result<Self> {
        match text.trim_ascii_start().bytes().next() {
            Some(b'[') => deserialize(text).map(Self::Array),
            Some(b'{') => {
                let Members(members) = deserialize(text)?;
                members.iter().try_for_each(|(key, _)| check_string(key))?;
                Ok(Self::Object(members))
            }
            Some(b'"') => {
                let string: String = deserialize(text)?;
                check_string(&string).map(|()| Self::String(string))
            }
            _ => validate(text).map(Self::Token),
        }
    }
}

impl Json {
    pub(crate) fn parse(text: &str) -> Result<Json> {
        Self::parse_nested(text, 0, &mut 0)
    }

    fn parse_nested(text: &str, depth: usize, size: &mut usize) -> Result<Json> {
        check_depth(depth)?;
        let mut child = |raw: &RawValue| Self::parse_nested(raw.get(), depth + 1, size);
        let json = match Shallow::parse(text)? {
            Shallow::Array(items) => {
                Json::Array(items.into_iter().map(child).collect::<Result<_>>()?)
            }
            Shallow::Object(members) => Json::object(
                members
                    .into_iter()
                    .map(|(key, raw)| Ok((key, child(raw)?)))
                    .collect::<Result<_>>()?,
            ),
            Shallow::String(string) => Json::String(string),
            Shallow::Token("null") => Json::Null,
            Shallow::Token(token @ ("true" | "false")) => Json::Bool(token == "true"),
            Shallow::Token(number) => Json::Number(Numeric::parse(number)?),
        };
        *size += json.node_size();
        check_document_size(*size).map(|()| json)
    }

    /// Builds an object. The last of several members with one key wins.
    pub(crate) fn object(mut members: Vec<(String, Json)>) -> Json {
        members.reverse();
        members.sort_by(|(a, _), (b, _)| (a.len(), a).cmp(&(b.len(), b)));
        members.dedup_by(|(a, _), (b, _)| a == b);
        Json::Object(members)
    }

    pub(crate) fn member(&self, key: &str) -> Option<&Json> {
        let Json::Object(members) = self else {
            return None;
        };
        let index = members
            .binary_search_by_key(&(key.len(), key), |(key, _)| (key.len(), key))
            .ok()?;
        Some(&members[index].1)
    }

    pub(crate) fn is_scalar(&self) -> bool {
        !matches!(self, Json::Array(_) | Json::Object(_))
    }

    fn children(&self) -> impl Iterator<Item = &Json> {
        let items = if let Json::Array(items) = self {
            &items[..]
        } else {
            &[]
        };
        let members = if let Json::Object(members) = self {
            &members[..]
        } else {
            &[]
        };
        items.iter().chain(members.iter().map(|(_, value)| value))
    }

    pub(crate) fn depth(&self) -> usize {
        self.children()
            .map(|child| child.depth() + 1)
            .max()
            .unwrap_or(0)
    }

    fn node_size(&self) -> usize {
        let heap = match self {
            Json::Number(number) => number.memory_size(),
            Json::String(text) => text.len(),
            Json::Object(members) => members
                .iter()
                .map(|(key, _)| size_of::<String>() + key.len())
                .sum(),
            _ => 0,
        };
        size_of::<Json>() + heap
    }

    pub(crate) fn memory_size(&self) -> usize {
        self.node_size() + self.children().map(Json::memory_size).sum::<usize>()
    }
}

impl fmt::Display for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separators = std::iter::once("").chain(std::iter::repeat(", "));
        match self {
            Json::Null => f.write_str("null"),
            Json::Bool(flag) => flag.fmt(f),
            Json::Number(number) => number.fmt(f),
            Json::String(text) => f.write_str(&quote(text)),
            Json::Array(items) => {
                f.write_str("[")?;
                separators
                    .zip(items)
                    .try_for_each(|(separator, item)| write!(f, "{separator}{item}"))?;
                f.write_str("]")
            }
            Json::Object(members) => {
                f.write_str("{")?;
                separators
                    .zip(members)
                    .try_for_each(|(separator, (key, value))| {
                        write!(f, "{separator}{}: {value}", quote(key))
                    })?;
                f.write_str("}")
            }
        }
    }
}
