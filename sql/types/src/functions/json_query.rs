//! Functions and operators that read JSON.

use std::borrow::Cow;
use std::collections::HashSet;

use super::registry::Registry;
use super::{Call, single_column};
use crate::env::Progress;
use crate::error::error;
use crate::json::Shallow;
use crate::limits::check_depth;
use crate::{Datum, Json, Result, Type};

pub(super) fn register(r: &mut Registry) {
    r.scalar(
        "->(T, text) T for json jsonb; ->(T, int4) T for json jsonb; ->>(T, text) text for json \
         jsonb; ->>(T, int4) text for json jsonb",
        |c| {
            root(c)?
                .child(c.optional_text(1), c.optional_int(1))?
                .map_or(Ok(Datum::Null), |node| node.to_datum(c.ret()))
        },
    );
    r.scalar(
        "#>(T, _text) T for json jsonb; #>>(T, _text) text for json jsonb",
        |c| follow(c, c.array(1)?),
    );
    r.scalar(
        "json_extract_path(json, text...) json; json_extract_path_text(json, text...) text; \
         jsonb_extract_path(jsonb, text...) jsonb; jsonb_extract_path_text(jsonb, text...) text",
        |c| follow(c, &c.args[1..]),
    );
    r.scalar("array_subscript(jsonb, T) jsonb for text int4", |c| {
        follow(c, &[c.output(1).into()])
    });
    r.scalar("@>(jsonb, jsonb) bool", |c| document_contains(c, 0, 1));
    r.scalar("<@(jsonb, jsonb) bool", |c| document_contains(c, 1, 0));
    r.scalar("? jsonb_exists(jsonb, text) bool", |c| {
        Ok(has_keys(c.jsonb(0)?, &c.args[1..])
            .any(|found| found)
            .into())
    });
    r.scalar("?|(jsonb, _text) bool", |c| {
        Ok(has_keys(c.jsonb(0)?, c.array(1)?).any(|found| found).into())
    });
    r.scalar("?&(jsonb, _text) bool", |c| {
        Ok(has_keys(c.jsonb(0)?, c.array(1)?).all(|found| found).into())
    });
    r.scalar("jsonb_exists_any(jsonb, _text) bool", |c| {
        Ok(has_keys(c.jsonb(0)?, c.array(1)?).any(|found| found).into())
    });
    r.scalar("jsonb_exists_all(jsonb, _text) bool", |c| {
        Ok(has_keys(c.jsonb(0)?, c.array(1)?).all(|found| found).into())
    });
    r.scalar("jsonb_contains(jsonb, jsonb) bool", |c| {
        document_contains(c, 0, 1)
    });
    r.scalar("jsonb_contained(jsonb, jsonb) bool", |c| {
        document_contains(c, 1, 0)
    });
    r.scalar("json_typeof(json) text; jsonb_typeof(jsonb) text", |c| {
        Ok(root(c)?.kind().into())
    });
    r.scalar(
        "json_array_length(json) int4; jsonb_array_length(jsonb) int4",
        |c| Ok((entries(c, "array")?.len() as i64).into()),
    );
    r.set(
        "json_array_elements(json) value:json; json_array_elements_text(json) value:text; \
         jsonb_array_elements(jsonb) value:jsonb; jsonb_array_elements_text(jsonb) value:text",
        |c| {
            Ok(single_column(
                entries(c, "array")?
                    .into_iter()
                    .map(|(_, node)| node.to_datum(c.ret()))
                    .collect::<Vec<_>>(),
            ))
        },
    );
    r.set(
        "json_object_keys(json) text; jsonb_object_keys(jsonb) text",
        |c| {
            Ok(single_column(
                entries(c, "object")?
                    .into_iter()
                    .map(|(key, _)| Ok(key.as_ref().into()))
                    .collect::<Vec<_>>(),
            ))
        },
    );
    r.set(
        "json_each(json) key:text,value:json; json_each_text(json) key:text,value:text; \
         jsonb_each(jsonb) key:text,value:jsonb; jsonb_each_text(jsonb) key:text,value:text",
        |c| {
            let ty = c.function.overload.columns[1].1;
            let rows: Vec<_> = entries(c, "object")?
                .into_iter()
                .map(|(key, node)| Ok(vec![key.as_ref().into(), node.to_datum(ty)?]))
                .collect();
            Ok(Box::new(rows.into_iter()))
        },
    );
}

/// A part of a `json` or `jsonb` document.
#[derive(Clone, Copy)]
enum Node<'a> {
    Text(&'a str),
    Tree(&'a Json),
}

/// The children of a node. Those of an array have empty keys.
type Entries<'a> = Vec<(Cow<'a, str>, Node<'a>)>;

impl<'a> Node<'a> {
    fn kind(self) -> &'static str {
        let first_byte = if let Node::Text(text) = self {
            text.bytes().next()
        } else {
            None
        };
        match (self, first_byte) {
            (Node::Tree(Json::Object(_)), _) | (_, Some(b'{')) => "object",
            (Node::Tree(Json::Array(_)), _) | (_, Some(b'[')) => "array",
            (Node::Tree(Json::String(_)), _) | (_, Some(b'"')) => "string",
            (Node::Tree(Json::Bool(_)), _) | (_, Some(b't' | b'f')) => "boolean",
            (Node::Tree(Json::Null), _) | (_, Some(b'n')) => "null",
            _ => "number",
        }
    }

    fn entries(self) -> Result<Entries<'a>> {
        Ok(match self {
            Node::Tree(Json::Array(items)) => items
                .iter()
                .map(|item| ("".into(), Node::Tree(item)))
                .collect(),
            Node::Tree(Json::Object(members)) => members
                .iter()
                .map(|(key, value)| (key.into(), Node::Tree(value)))
                .collect(),
            Node::Tree(_) => Vec::new(),
            Node::Text(text) => match Shallow::parse(text)? {
                Shallow::Array(items) => items
                    .into_iter()
                    .map(|item| ("".into(), Node::Text(item.get())))
                    .collect(),
                Shallow::Object(members) => members
                    .into_iter()
                    .map(|(key, value)| (key.into(), Node::Text(value.get())))
                    .collect(),
                Shallow::String(_) | Shallow::Token(_) => Vec::new(),
            },
        })
    }

    /// Looks up `key` in an object, or `index` in an array.
    fn child(self, key: Option<&str>, index: Option<i64>) -> Result<Option<Node<'a>>> {
        let entries = self.entries()?;
        let entry = match (self, index) {
            // PostgreSQL stores a `jsonb` scalar as an array of one element, which `->` exposes.
            (Node::Tree(json), Some(0 | -1)) if json.is_scalar() && key.is_none() => {
                return Ok(Some(self));
            }
            _ if self.kind() == "object" => {
                entries.iter().rfind(|(name, _)| Some(name.as_ref()) == key)
            }
            _ => index
                .and_then(|index| position(index, entries.len()))
                .map(|index| &entries[index]),
        };
        Ok(entry.map(|(_, node)| *node))
    }

    fn to_datum(self, ty: Type) -> Result<Datum> {
        Ok(match (self, ty) {
            (_, Type::Text) if self.kind() == "null" => Datum::Null,
            (Node::Tree(Json::String(string)), Type::Text) => string.as_str().into(),
            (Node::Tree(json), Type::Text) => json.to_string().into(),
            (Node::Tree(json), _) => json.clone().into(),
            (Node::Text(text), Type::Text) if self.kind() == "string" => {
                Node::Tree(&Json::parse(text)?).to_datum(ty)?
            }
            (Node::Text(text), _) => text.into(),
        })
    }
}

/// Resolves an array index, which counts from the end if it is negative.
pub(super) fn position(index: i64, length: usize) -> Option<usize> {
    usize::try_from(if index < 0 {
        index + length as i64
    } else {
        index
    })
    .ok()
    .filter(|&index| index < length)
}

fn root<'a>(c: &Call<'a>) -> Result<Node<'a>> {
    c.optional_text(0).map_or_else(
        || c.jsonb(0).map(Node::Tree),
        |text| Ok(Node::Text(text.trim_ascii())),
    )
}

fn entries<'a>(c: &Call<'a>, kind: &str) -> Result<Entries<'a>> {
    let root = root(c)?;
    if root.kind() == kind {
        root.entries()
    } else {
        Err(error!(
            INVALID_PARAMETER_VALUE,
            "cannot call {} on a non-{kind}", c.function.name
        ))
    }
}

fn follow(c: &Call, path: &[Datum]) -> Result<Datum> {
    check_depth(path.len())?;
    let mut node = root(c)?;
    for key in path.iter().map(Datum::as_str) {
        let Some(child) =
            node.child(key, key.and_then(|key| key.trim_ascii_start().parse().ok()))?
        else {
            return Ok(Datum::Null);
        };
        node = child;
    }
    node.to_datum(c.ret())
}

/// At the top level an array also contains each of its scalars.
fn document_contains(c: &Call, outer: usize, inner: usize) -> Result<Datum> {
    match (c.jsonb(outer)?, c.jsonb(inner)?) {
        (Json::Array(items), inner) if inner.is_scalar() => Ok(items.contains(inner).into()),
        (outer, inner) => contains(outer, inner, &mut Progress::new(c.env)).map(Datum::Bool),
    }
}

fn contains(outer: &Json, inner: &Json, progress: &mut Progress) -> Result<bool> {
    progress.step()?;
    let mut in_any = |items: &[Json], value| {
        short_circuit(
            true,
            items.iter().map(|item| contains(item, value, progress)),
        )
    };
    match (outer, inner) {
        (Json::Object(_), Json::Object(wanted)) => short_circuit(
            false,
            wanted.iter().map(|(key, value)| {
                in_any(outer.member(key).map_or(&[], std::slice::from_ref), value)
            }),
        ),
        (Json::Array(items), Json::Array(wanted)) => {
            short_circuit(false, wanted.iter().map(|value| in_any(items, value)))
        }
        _ => Ok(outer == inner),
    }
}

/// A fallible `any` if `decisive` is true, and a fallible `all` otherwise.
fn short_circuit(decisive: bool, mut results: impl Iterator<Item = Result<bool>>) -> Result<bool> {
    results
        .find(|result| *result != Ok(!decisive))
        .unwrap_or(Ok(!decisive))
}

/// Strings count as keys, at the top level or in an array.
fn has_keys(json: &Json, keys: &[Datum]) -> impl Iterator<Item = bool> {
    let items = if let Json::Array(items) = json {
        items
    } else {
        std::slice::from_ref(json)
    };
    let strings: HashSet<_> = items
        .iter()
        .filter_map(|item| {
            if let Json::String(text) = item {
                Some(&**text)
            } else {
                None
            }
        })
        .collect();
    keys.iter()
        .filter_map(Datum::as_str)
        .map(move |key| json.member(key).is_some() || strings.contains(key))
}
