//! Formats replies as text: strings are quoted, maps are aligned in columns, JSON is pretty-printed
//! and binary data is truncated.
//!
//! Control characters from the server never reach the terminal.

use crate::format;
use crate::reply::harmless;
use wire::Value;

/// Maximum width of the key column of a map.
const KEY_WIDTH_MAX: usize = 32;
/// Maximum bytes of binary data shown.
const BINARY_BYTES_SHOWN: usize = 256;

/// Formats a reply, with a trailing newline.
pub(super) fn show(value: &Value) -> String {
    let mut text = match value {
        Value::Bulk(bytes) => document(bytes).unwrap_or_else(|| string(bytes)),
        Value::Verbatim(bytes) => String::from_utf8_lossy(bytes.get(4..).unwrap_or_default())
            .lines()
            .map(|line| harmless(line) + "\n")
            .collect(),
        other => nested(other, 0),
    };
    if !text.ends_with('\n') {
        text.push('\n');
    }
    text
}

/// Formats a JSON object or array, or multi-line text, without quotes, which would hide its line
/// structure.
fn document(bytes: &[u8]) -> Option<String> {
    if let Some(json) = json(bytes) {
        return serde_json::to_string_pretty(&json).ok();
    }
    let text = std::str::from_utf8(bytes).ok()?;
    let is_plain = text
        .chars()
        .all(|c| !c.is_control() || matches!(c, '\n' | '\t' | '\r'));
    (is_plain && text.trim_end().contains('\n')).then(|| text.replace('\r', ""))
}

/// Parses a JSON object or array. JSON scalars are treated as ordinary strings.
fn json(bytes: &[u8]) -> Option<serde_json::Value> {
    let begins = bytes
        .trim_ascii_start()
        .first()
        .is_some_and(|first| matches!(first, b'{' | b'['));
    serde_json::from_slice(bytes).ok().filter(|_| begins)
}

/// Formats a value that starts at column `indent`. Continuation lines are indented to match, and
/// there is no trailing newline.
fn nested(value: &Value, indent: usize) -> String {
    match value {
        Value::Status(text) | Value::Double(text) | Value::BigNumber(text) => harmless(text),
        Value::Error(text) => format!("(error) {}", harmless(text)),
        Value::Integer(number) => number.to_string(),
        Value::Boolean(yes) => yes.to_string(),
        Value::Bulk(bytes) => match json(bytes) {
            Some(_) => harmless(&String::from_utf8_lossy(bytes)),
            None => string(bytes),
        },
        Value::Verbatim(bytes) => string(bytes.get(4..).unwrap_or_default()),
        Value::NullBulk | Value::NullArray | Value::Null => "(nil)".to_owned(),
        Value::Array(parts) | Value::Push(parts) if parts.is_empty() => "(empty list)".to_owned(),
        Value::Set(parts) if parts.is_empty() => "(empty set)".to_owned(),
        Value::Map(parts) if parts.is_empty() => "(empty map)".to_owned(),
        Value::Array(parts) | Value::Push(parts) => {
            let width = parts.len().to_string().len();
            lines(
                indent,
                parts
                    .iter()
                    .enumerate()
                    .map(|(index, part)| (format!("{:>width$}) ", index + 1), part)),
            )
        }
        Value::Set(parts) => lines(indent, parts.iter().map(|part| ("- ".to_owned(), part))),
        Value::Map(parts) => {
            let keys: Vec<String> = parts.iter().step_by(2).map(key).collect();
            let width = keys
                .iter()
                .map(|key| key.chars().count())
                .filter(|width| *width <= KEY_WIDTH_MAX)
                .max()
                .unwrap_or(0);
            lines(
                indent,
                keys.iter()
                    .zip(parts.iter().skip(1).step_by(2))
                    .map(|(key, value)| (format!("{key:<width$}  "), value)),
            )
        }
    }
}

fn lines<'a>(indent: usize, parts: impl Iterator<Item = (String, &'a Value)>) -> String {
    let shown: Vec<String> = parts
        .map(|(mark, part)| mark.clone() + &nested(part, indent + mark.chars().count()))
        .collect();
    shown.join(&format!("\n{}", " ".repeat(indent)))
}

/// Formats a map key. Simple keys need no quotes.
fn key(value: &Value) -> String {
    match value {
        Value::Bulk(bytes)
            if !bytes.is_empty()
                && bytes
                    .iter()
                    .all(|byte| byte.is_ascii_graphic() && *byte != b'"') =>
        {
            String::from_utf8_lossy(bytes).into_owned()
        }
        other => nested(other, 0),
    }
}

/// Quotes a string, to distinguish `"7"` from 7.
fn string(bytes: &[u8]) -> String {
    let Ok(text) = std::str::from_utf8(bytes) else {
        let shown = &bytes[..bytes.len().min(BINARY_BYTES_SHOWN)];
        let rest = if shown.len() < bytes.len() { "..." } else { "" };
        return format!(
            "\"{}\"{rest} (binary, {})",
            shown.escape_ascii(),
            format::bytes(bytes.len() as u64)
        );
    };
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for char in text.chars() {
        match char {
            '"' | '\\' => quoted.extend(['\\', char]),
            _ if char.is_control() => quoted.extend(char.escape_default()),
            _ => quoted.push(char),
        }
    }
    quoted.push('"');
    quoted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(reply: &[u8], expected: &str) {
        assert_eq!(show(&Value::take(reply).unwrap().unwrap().0), expected);
    }

    #[test]
    fn distinguishes_strings_from_numbers() {
        check(b"+OK\r\n", "OK\n");
        check(b":7\r\n", "7\n");
        check(b"$1\r\n7\r\n", "\"7\"\n");
        check(b"$-1\r\n", "(nil)\n");
        check(b"$6\r\na\"\xc3\xa4\x1b\\\r\n", "\"a\\\"ä\\u{1b}\\\\\"\n");
    }

    #[test]
    fn documents_are_not_quoted() {
        check(
            b"$13\r\n{\"a\":[1,2.5]}\r\n",
            "{\n  \"a\": [\n    1,\n    2.5\n  ]\n}\n",
        );
        check(b"$8\r\na\r\nb\nc d\r\n", "a\nb\nc d\n");
        check(b"=8\r\ntxt:a\x1bb\n\r\n", "a\u{fffd}b\n");
    }

    #[test]
    fn binary_data_is_labeled_and_truncated() {
        check(b"$2\r\n\xff\x00\r\n", "\"\\xff\\x00\" (binary, 2 B)\n");
        let long = [b"$2048\r\n".to_vec(), vec![0xff; 2048], b"\r\n".to_vec()].concat();
        let shown = show(&Value::take(&long).unwrap().unwrap().0);
        assert!(
            shown.ends_with("\"... (binary, 2.0 KiB)\n") && shown.len() < 5 * BINARY_BYTES_SHOWN,
            "{shown}"
        );
    }

    #[test]
    fn nested_replies_are_indented() {
        check(
            b"%2\r\n$4\r\nname\r\n$3\r\nAda\r\n$2\r\nid\r\n:7\r\n",
            "name  \"Ada\"\nid    7\n",
        );
        check(
            b"*2\r\n*2\r\n$1\r\na\r\n:1\r\n*0\r\n",
            "1) 1) \"a\"\n   2) 1\n2) (empty list)\n",
        );
        check(
            b"%1\r\n$1\r\nk\r\n~2\r\n:1\r\n$2\r\n{}\r\n",
            "k  - 1\n   - {}\n",
        );
    }
}
