//! Formats replies as JSON. Non-UTF-8 bytes become `{"base64": "..."}`, and a nested error becomes
//! `{"error": "..."}`.

use crate::info::Info;
use crate::reply;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::ser::{Serialize, SerializeMap, Serializer};
use wire::Value;

/// Formats a reply as one line. An `INFO` reply becomes an object.
pub(crate) fn show(value: &Value) -> String {
    let info = reply::text(value).filter(|text| is_info(text));
    let json = match info {
        Some(text) => serde_json::to_string(&Info::parse(&text)),
        None => serde_json::to_string(&Json(value)),
    };
    json.expect("keys are strings") + "\n"
}

/// Detects an `INFO` reply by its leading section header.
fn is_info(text: &str) -> bool {
    text.starts_with("# ")
        && text
            .split('\n')
            .next()
            .is_some_and(|line| line.ends_with('\r'))
}

struct Json<'a>(&'a Value);

impl Serialize for Json<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let single_entry = |serializer: S, name: &str, value: &str| {
            let mut map = serializer.serialize_map(Some(1))?;
            map.serialize_entry(name, value)?;
            map.end()
        };
        match self.0 {
            Value::Status(text) | Value::BigNumber(text) => serializer.serialize_str(text),
            Value::Error(text) => single_entry(serializer, "error", text),
            Value::Integer(number) => serializer.serialize_i64(*number),
            // JSON cannot represent infinity.
            Value::Double(text) => {
                match text.parse::<f64>().ok().filter(|number| number.is_finite()) {
                    Some(number) => serializer.serialize_f64(number),
                    None => serializer.serialize_str(text),
                }
            }
            Value::Boolean(yes) => serializer.serialize_bool(*yes),
            Value::NullBulk | Value::NullArray | Value::Null => serializer.serialize_unit(),
            Value::Bulk(bytes) => match std::str::from_utf8(bytes) {
                Ok(text) => serializer.serialize_str(text),
                Err(_) => single_entry(serializer, "base64", &STANDARD.encode(bytes)),
            },
            Value::Verbatim(bytes) => serializer
                .serialize_str(&String::from_utf8_lossy(bytes.get(4..).unwrap_or_default())),
            Value::Array(parts) | Value::Set(parts) | Value::Push(parts) => {
                serializer.collect_seq(parts.iter().map(Json))
            }
            Value::Map(parts) => serializer.collect_map(
                parts
                    .as_chunks::<2>()
                    .0
                    .iter()
                    .map(|[key, value]| (name(key), Json(value))),
            ),
        }
    }
}

fn name(value: &Value) -> String {
    match value {
        Value::Bulk(bytes) if std::str::from_utf8(bytes).is_err() => STANDARD.encode(bytes),
        other => reply::text(other).unwrap_or_else(|| other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(reply: &[u8], expected: &str) {
        assert_eq!(
            show(&Value::take(reply).unwrap().unwrap().0),
            format!("{expected}\n")
        );
    }

    #[test]
    fn serializes_every_reply_type() {
        check(
            b"*6\r\n+OK\r\n:-1\r\n$-1\r\n,1.5\r\n,inf\r\n#t\r\n",
            r#"["OK",-1,null,1.5,"inf",true]"#,
        );
        check(
            b"%2\r\n$1\r\nb\r\n~1\r\n:1\r\n:7\r\n$2\r\n\"\n\r\n",
            r#"{"b":[1],"7":"\"\n"}"#,
        );
        check(
            b"*2\r\n$1\r\n\xff\r\n-ERR no\r\n",
            r#"[{"base64":"/w=="},{"error":"ERR no"}]"#,
        );
    }

    #[test]
    fn info_becomes_an_object() {
        check(
            b"=25\r\ntxt:# Server\r\nport:6379\r\n\r\n",
            r#"{"server":{"port":6379}}"#,
        );
        check(b"$8\r\n# title\n\r\n", r##""# title\n""##);
    }
}
