//! The `value` column. Strings and JSON documents are stored unchanged, and everything else as
//! JSON.

use crate::corewheel::dump::Value;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value as Json, json};

/// The type of a string that has memcached flags, a CAS token or a freshness time. Only a
/// read-through sink stores them.
pub(super) const ITEM: &str = "item";
const KEY_EXPIRES_AT: &str = "key_expires_at";

/// `None` for binary data. That includes NUL, which `jsonb` rejects and at which SQLite's text
/// functions stop.
pub(super) fn as_text(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes)
        .ok()
        .filter(|text| !text.contains('\0'))
}

/// `key_expires_at` is set for a hash that expires with its last field. It is the key's own expiry
/// time, or 0.
pub(crate) fn encode(value: Value, key_expires_at: Option<i64>) -> Vec<u8> {
    let score = |score: f64| {
        if score.is_finite() {
            json!(score)
        } else {
            json!(score.to_string())
        }
    };
    let json: Json = match value {
        Value::String(bytes) | Value::Json(bytes) => return bytes,
        Value::List(elements) | Value::Set(elements) => {
            elements.iter().map(|bytes| element(bytes)).collect()
        }
        Value::Hash(pairs) => {
            let object: Option<Json> = pairs
                .iter()
                .map(|(field, value)| as_text(field).zip(as_text(value)))
                .collect();
            object.unwrap_or_else(|| {
                pairs
                    .iter()
                    .map(|(field, value)| vec![element(field), element(value)])
                    .collect()
            })
        }
        Value::SortedSet(pairs) => pairs
            .iter()
            .map(|(member, number)| vec![element(member), score(*number)])
            .collect(),
        // No hash looks like this, because the object of a hash has only strings.
        Value::Dump(payload) => [("dump", binary(&payload))]
            .into_iter()
            .chain(key_expires_at.map(|at| (KEY_EXPIRES_AT, at.into())))
            .collect(),
    };
    json.to_string().into_bytes()
}

/// `prefix` is opaque to the connector.
pub(super) fn encode_item(value: &[u8], prefix: &[u8]) -> Vec<u8> {
    let json = json!({ "value": element(value), "prefix": binary(prefix) });
    json.to_string().into_bytes()
}

fn element(bytes: &[u8]) -> Json {
    as_text(bytes).map_or_else(|| binary(bytes), Json::from)
}

fn binary(bytes: &[u8]) -> Json {
    json!({ "base64": BASE64_STANDARD.encode(bytes) })
}

/// Returns the string and its prefix.
pub(super) fn decode_item(bytes: &[u8]) -> Result<(Value, Vec<u8>), String> {
    let json: Json = serde_json::from_slice(bytes).unwrap_or_default();
    let value = decode_element(&json["value"]).map(Value::String);
    value
        .zip(decode_binary(&json["prefix"]))
        .ok_or_else(|| "an item must be a JSON object with a value and a prefix".into())
}

pub(crate) fn decode(kind: &str, bytes: &[u8]) -> Result<(Value, Option<i64>), String> {
    match kind {
        "string" => return Ok((Value::String(bytes.into()), None)),
        "ReJSON-RL" => return Ok((Value::Json(bytes.into()), None)),
        _ => {}
    }
    let json: Json = serde_json::from_slice(bytes)
        .map_err(|error| format!("the value of type {kind:?} is not JSON: {error}"))?;
    if let Some(payload) = json.get("dump").and_then(decode_binary) {
        let parse_time = |time: &Json| {
            time.as_i64()
                .ok_or_else(|| format!("{KEY_EXPIRES_AT} must be 0 or Unix time in milliseconds"))
        };
        return Ok((
            Value::Dump(payload),
            json.get(KEY_EXPIRES_AT).map(parse_time).transpose()?,
        ));
    }
    let (value, expected) = match kind {
        "list" => (
            array(&json, decode_element).map(Value::List),
            "array of strings",
        ),
        "set" => (
            array(&json, decode_element).map(Value::Set),
            "array of strings",
        ),
        "hash" => (
            decode_fields(&json).map(Value::Hash),
            "object of strings, or array of [field, value]",
        ),
        "zset" => (
            array(&json, |item| pair(item, decode_score)).map(Value::SortedSet),
            "array of [member, score]",
        ),
        _ => {
            return Err(format!(
                "the type {kind:?} is unknown or needs a DUMP payload"
            ));
        }
    };
    value
        .map(|value| (value, None))
        .ok_or_else(|| format!("a {kind} must be a non-empty JSON {expected}"))
}

fn decode_fields(json: &Json) -> Option<Vec<(Vec<u8>, Vec<u8>)>> {
    match json.as_object().filter(|object| !object.is_empty()) {
        Some(object) => object
            .iter()
            .map(|(field, value)| Some((field.as_str().into(), value.as_str()?.into())))
            .collect(),
        None => array(json, |item| pair(item, decode_element)),
    }
}

fn decode_element(json: &Json) -> Option<Vec<u8>> {
    json.as_str().map(Vec::from).or_else(|| decode_binary(json))
}

fn decode_binary(json: &Json) -> Option<Vec<u8>> {
    BASE64_STANDARD
        .decode(
            json.as_object()
                .filter(|object| object.len() == 1)?
                .get("base64")?
                .as_str()?,
        )
        .ok()
}

fn decode_score(json: &Json) -> Option<f64> {
    json.as_f64()
        .or_else(|| json.as_str()?.parse().ok())
        .filter(|score| !score.is_nan())
}

fn array<T>(json: &Json, item: impl Fn(&Json) -> Option<T>) -> Option<Vec<T>> {
    json.as_array()
        .filter(|items| !items.is_empty())?
        .iter()
        .map(item)
        .collect()
}

fn pair<T>(json: &Json, decode_second: fn(&Json) -> Option<T>) -> Option<(Vec<u8>, T)> {
    let [first, second] = &json.as_array()?[..] else {
        return None;
    };
    decode_element(first).zip(decode_second(second))
}
