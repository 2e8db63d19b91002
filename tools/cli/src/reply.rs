//! Lenient reply accessors: a missing or mistyped element yields `None` or an empty result.

use crate::ToolError;
use wire::Value;

/// The elements of an array, set or map. Map keys and values alternate, so a map reads the same in
/// RESP2 and RESP3.
pub(crate) fn parts(value: &Value) -> &[Value] {
    match value {
        Value::Array(parts) | Value::Set(parts) | Value::Map(parts) | Value::Push(parts) => parts,
        _ => &[],
    }
}

/// The text of any string or number reply.
pub(crate) fn text(value: &Value) -> Option<String> {
    match value {
        Value::Bulk(bytes) => Some(String::from_utf8_lossy(bytes).into_owned()),
        // Skip the three-letter format and the colon.
        Value::Verbatim(bytes) => Some(String::from_utf8_lossy(bytes.get(4..)?).into_owned()),
        Value::Status(text) | Value::Double(text) | Value::BigNumber(text) => Some(text.clone()),
        Value::Integer(number) => Some(number.to_string()),
        _ => None,
    }
}

/// An integer, which may be encoded as a string.
pub(crate) fn number(value: &Value) -> Option<i64> {
    match value {
        Value::Integer(number) => Some(*number),
        other => text(other)?.parse().ok(),
    }
}

/// Keys and values of a map.
pub(crate) fn pairs(value: &Value) -> impl Iterator<Item = (String, &Value)> {
    parts(value)
        .as_chunks::<2>()
        .0
        .iter()
        .filter_map(|[key, value]| Some((text(key)?, value)))
}

/// Looks up a key in a map.
pub(crate) fn field<'a>(value: &'a Value, name: &str) -> Option<&'a Value> {
    pairs(value)
        .find(|(key, _)| key == name)
        .map(|(_, value)| value)
}

/// Turns an error reply into [`ToolError::Refused`].
pub(crate) fn checked(reply: Value) -> Result<Value, ToolError> {
    if let Value::Error(text) = reply {
        Err(ToolError::Refused(text))
    } else {
        Ok(reply)
    }
}

/// Replaces control characters in untrusted text, so that it cannot move the cursor or change the
/// window title.
pub(crate) fn harmless(text: &str) -> String {
    text.chars()
        .map(|char| {
            if char.is_control() && !matches!(char, '\n' | '\t') {
                char::REPLACEMENT_CHARACTER
            } else {
                char
            }
        })
        .collect()
}
