//! JSON kept as text. Contexts and payloads are validated once and then copied, so their numbers
//! keep every digit.

use crate::limits::{CONTEXT_BYTES_MAX, JSON_DEPTH_MAX, PAGE_BYTES};
use crate::request::bad_request;
use serde::Serialize;
use serde_json::Value as Json;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use store::{Result, Value};

/// Validates a client's JSON and removes the whitespace between tokens.
pub(crate) fn normalize(text: &str, what: &str, bytes_max: usize) -> Result<String> {
    if text.len() > bytes_max {
        return Err(bad_request(format!("the {what} exceeds {bytes_max} bytes")));
    }
    let value = serde_json::from_str(text)
        .map_err(|error| bad_request(format!("the {what} is not valid JSON: {error}")))?;
    if depth(&value) > JSON_DEPTH_MAX {
        return Err(bad_request(format!(
            "the {what} is nested more than {JSON_DEPTH_MAX} levels deep"
        )));
    }
    let mut compact = text.to_owned();
    let mut in_string = false;
    let mut is_escaped = false;
    compact.retain(|c| {
        in_string ^= c == '"' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        in_string || !c.is_ascii_whitespace()
    });
    Ok(compact)
}

pub(crate) fn depth(value: &Json) -> usize {
    match value {
        Json::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Json::Object(members) => 1 + members.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

/// Parses text that [`normalize`] has accepted.
pub(crate) fn parse(text: &str) -> Json {
    serde_json::from_str(text).unwrap_or_default()
}

/// Copies the payload's top-level members into the context, if both are objects.
pub(crate) fn merge(context: &str, payload: &str) -> Result<String> {
    if !(context.starts_with('{') && payload.starts_with("{\"")) {
        return Ok(context.to_owned());
    }
    let members =
        |text| serde_json::from_str::<BTreeMap<String, &RawValue>>(text).map_err(bad_request);
    let mut merged = members(context)?;
    merged.extend(members(payload)?);
    let merged = serde_json::to_string(&merged).map_err(bad_request)?;
    if merged.len() > CONTEXT_BYTES_MAX {
        Err(bad_request(format!(
            "the context would exceed {CONTEXT_BYTES_MAX} bytes"
        )))
    } else {
        Ok(merged)
    }
}

/// A reply under construction. The text is a complete object after every step.
pub(crate) struct Object(pub(crate) Vec<u8>);

impl Object {
    pub(crate) fn new() -> Object {
        let mut text = Vec::with_capacity(192);
        text.extend_from_slice(b"{}");
        Object(text)
    }

    pub(crate) fn with(self, name: &'static str, value: impl Serialize) -> Object {
        self.member(name, |out| {
            serde_json::to_writer(out, &value).expect("reply fields serialize to JSON")
        })
    }

    /// Adds a member unless it is `None`.
    pub(crate) fn optional(self, name: &'static str, value: Option<impl Serialize>) -> Object {
        if value.is_some() {
            self.with(name, value)
        } else {
            self
        }
    }

    /// Adds a string unless it is empty.
    pub(crate) fn non_empty(self, name: &'static str, text: &str) -> Object {
        if text.is_empty() {
            self
        } else {
            self.with(name, text)
        }
    }

    /// Adds a member that is already JSON.
    pub(crate) fn raw(self, name: &'static str, json: &[u8]) -> Object {
        self.member(name, |out| out.extend_from_slice(json))
    }

    fn member(mut self, name: &str, write: impl FnOnce(&mut Vec<u8>)) -> Object {
        self.0.pop();
        for part in [if self.0.len() > 1 { ",\"" } else { "\"" }, name, "\":"] {
            self.0.extend_from_slice(part.as_bytes());
        }
        write(&mut self.0);
        self.0.push(b'}');
        self
    }
}

impl From<Object> for Value {
    fn from(object: Object) -> Value {
        Value::Bytes(object.0)
    }
}

/// An array of objects that is limited by count and by size.
pub(crate) struct Page {
    text: Vec<u8>,
    remaining: usize,
}

impl Page {
    pub(crate) fn new(limit: usize) -> Page {
        Page {
            text: Vec::new(),
            remaining: limit,
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.text.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.text.is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.remaining == 0 || self.bytes() >= PAGE_BYTES
    }

    pub(crate) fn push(&mut self, item: Object) {
        if !self.is_empty() {
            self.text.push(b',');
        }
        self.text.extend(item.0);
        self.remaining -= 1;
    }

    /// Starts a reply whose first member is this array.
    pub(crate) fn named(self, name: &'static str) -> Object {
        Object::new().member(name, |out| {
            [b"[", &self.text[..], b"]"]
                .iter()
                .for_each(|part| out.extend_from_slice(part))
        })
    }
}
