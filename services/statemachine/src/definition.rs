//! The syntax of a machine definition.
//!
//! Serialization gives the canonical form, which is stored and checksummed. Its field order makes
//! the checksum equal to rstmdb's.

use crate::limits::{DEFINITION_BYTES_MAX, YAML_DEPTH_MAX};
use crate::problem::Problem;
use serde::de::{DeserializeOwned, Error, IgnoredAny};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value as Json;
use std::collections::BTreeMap;

pub(crate) type UnknownFields = BTreeMap<String, IgnoredAny>;

/// A machine definition. [`crate::validate()`] produces one.
#[derive(Deserialize, Serialize)]
#[serde(expecting = "a definition with states, initial and transitions")]
pub struct Definition {
    pub(crate) states: Vec<String>,
    pub(crate) initial: String,
    pub(crate) transitions: Vec<Transition>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) timeouts: Vec<Timeout>,
    #[serde(
        default,
        rename = "final",
        deserialize_with = "one_or_more",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub(crate) finals: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) retention: Option<Millis>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) meta: Option<Json>,
    #[serde(flatten, skip_serializing)]
    pub(crate) unknown: UnknownFields,
}

#[derive(Deserialize, Serialize)]
#[serde(expecting = "a transition with from, event and to")]
pub(crate) struct Transition {
    #[serde(deserialize_with = "one_or_more")]
    pub(crate) from: Vec<String>,
    pub(crate) event: String,
    pub(crate) to: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) guard: Option<String>,
    #[serde(flatten, skip_serializing)]
    pub(crate) unknown: UnknownFields,
}

#[derive(Deserialize, Serialize)]
#[serde(
    deny_unknown_fields,
    expecting = "a timeout with state, after and event"
)]
pub(crate) struct Timeout {
    pub(crate) state: String,
    pub(crate) after: Millis,
    pub(crate) event: String,
}

#[derive(Clone, Copy, Deserialize, Serialize)]
#[serde(try_from = "Json")]
pub(crate) struct Millis(pub(crate) u64);

impl TryFrom<Json> for Millis {
    type Error = String;

    fn try_from(value: Json) -> Result<Millis, String> {
        let with_unit = || {
            humantime::parse_duration(value.as_str()?)
                .ok()?
                .as_millis()
                .try_into()
                .ok()
        };
        value
            .as_u64()
            .or_else(with_unit)
            .map(Millis)
            .ok_or_else(|| format!("expected milliseconds or a duration like \"15m\", not {value}"))
    }
}

fn one_or_more<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<String>, D::Error> {
    let name = |value| match value {
        Json::String(name) => Ok(name),
        other => Err(D::Error::custom(format!(
            "expected a state name in quotes, not {other}"
        ))),
    };
    match Json::deserialize(input)? {
        Json::Array(names) => names.into_iter().map(name).collect(),
        single => Ok(vec![name(single)?]),
    }
}

/// Text that starts with `{` is JSON. Any other is YAML.
pub(crate) fn parse<T: DeserializeOwned>(text: &str) -> Result<T, Problem> {
    if text.trim_start().starts_with('{') {
        serde_json::from_str(text).map_err(|error| {
            Problem::syntax(&error, Some((error.line() as u64, error.column() as u64)))
        })
    } else {
        reject_tags(text)?;
        parse_yaml(text)
    }
}

/// The optional fields that are null. [`Definition`] treats them like absent ones.
#[derive(Deserialize)]
pub(crate) struct Nulls {
    transitions: Vec<NullGuard>,
    #[serde(default, deserialize_with = "is_null")]
    retention: bool,
}

#[derive(Deserialize)]
struct NullGuard {
    #[serde(default, deserialize_with = "is_null")]
    guard: bool,
}

fn is_null<'de, D: Deserializer<'de>>(input: D) -> Result<bool, D::Error> {
    Option::<IgnoredAny>::deserialize(input).map(|value| value.is_none())
}

impl Nulls {
    pub(crate) fn paths(&self) -> impl Iterator<Item = String> {
        let transitions = self.transitions.iter().enumerate();
        let guards = transitions.filter(|(_, transition)| transition.guard);
        guards
            .map(|(index, _)| format!("transitions[{index}].guard"))
            .chain(self.retention.then(|| "retention".to_owned()))
    }
}

impl Definition {
    pub(crate) fn canonical(&self) -> String {
        serde_json::to_string(self).expect("a definition serializes to JSON")
    }

    /// Each transition once per source state, in order.
    pub(crate) fn edges(&self) -> impl Iterator<Item = (&str, &Transition)> {
        self.transitions.iter().flat_map(|transition| {
            transition
                .from
                .iter()
                .map(move |from| (from.as_str(), transition))
        })
    }
}

/// YAML reads the `!` of an unquoted guard as a tag, which would silently remove or invert the
/// guard.
fn reject_tags(text: &str) -> Result<(), Problem> {
    let mut events = serde_saphyr::granit_parser::Parser::new_from_str(text).map_while(Result::ok);
    let Some((_, span)) = events.find(|(event, _)| event.tag().is_some()) else {
        return Ok(());
    };
    let at = span.tag_start().unwrap_or(span.start);
    Err(Problem::syntax(
        &"'!' starts a YAML tag; put the value in quotes",
        Some((at.line() as u64, at.col() as u64 + 1)),
    ))
}

pub(crate) fn parse_yaml<T: DeserializeOwned>(text: &str) -> Result<T, Problem> {
    let options = serde_saphyr::options! {
        // States may be called `on` and `off`.
        strict_booleans: true,
        with_snippet: false,
        budget: serde_saphyr::budget! {
            max_depth: YAML_DEPTH_MAX,
            max_nodes: DEFINITION_BYTES_MAX / 4,
            max_total_scalar_bytes: DEFINITION_BYTES_MAX,
        },
    };
    serde_saphyr::from_str_with_options(text, options).map_err(|error| {
        let message = error.render_with_formatter(&serde_saphyr::UserMessageFormatter);
        Problem::syntax(
            &message,
            error.location().map(|at| (at.line(), at.column())),
        )
    })
}
