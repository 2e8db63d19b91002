//! Redacts passwords and user data from the settings and requests in a support bundle.

use crate::reply::{field, harmless, parts, text};
use wire::Value;

const HIDDEN: &str = "(hidden)";
/// Substrings of the names of secret settings.
const SECRET: [&str; 6] = [
    "pass",
    "auth",
    "secret",
    "token",
    "credential",
    "masteruser",
];

/// Returns a setting's value, redacted if it is secret.
pub(super) fn redact(name: &str, value: &str) -> String {
    let name = name.to_ascii_lowercase();
    let is_secret = SECRET.iter().any(|part| name.contains(part))
        || (value.contains("://") && value.contains('@'));
    if is_secret && name != "tls-auth-clients" && !value.is_empty() {
        HIDDEN.to_owned()
    } else {
        harmless(value)
    }
}

/// Formats the slow log with command names and sizes only, because arguments contain keys and
/// values.
pub(super) fn slow_log(value: &Value) -> String {
    let lines = parts(value).iter().filter_map(|entry| {
        let [_, at, us, args, ..] = parts(entry) else {
            return None;
        };
        let bytes: usize = parts(args)
            .iter()
            .skip(1)
            .filter_map(text)
            .map(|arg| arg.len())
            .sum();
        let name = parts(args).first().and_then(text)?.to_uppercase();
        let count = parts(args).len() - 1;
        Some(format!(
            "{} {:>9} us  {name}, {count} arguments, {bytes} bytes\n",
            text(at)?,
            text(us)?
        ))
    });
    lines.collect()
}

/// Formats hot and big keys without their names. The order matches `HOTKEYS` and `BIGKEYS`, where
/// an authorized user can look them up.
pub(super) fn keys(hot: &Value, big: &Value) -> String {
    let line = |value: &Value, kind: &str, fields: [&str; 2]| {
        let db = field(value, "db").and_then(text)?;
        let name_bytes = field(value, "key").and_then(text)?.len();
        let figures = fields
            .map(|name| {
                format!(
                    "{name} {}",
                    field(value, name).and_then(text).unwrap_or_default()
                )
            })
            .join(", ");
        Some(format!(
            "{kind}: {figures}, namespace {db}, key length {name_bytes}\n"
        ))
    };
    let hot = parts(hot)
        .iter()
        .filter_map(|value| line(value, "hot", ["reads-per-second", "writes-per-second"]));
    hot.chain(
        parts(big)
            .iter()
            .filter_map(|value| line(value, "big", ["type", "bytes"])),
    )
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redacts_only_secrets() {
        for (name, value, expected) in [
            ("requirepass", "hunter2", HIDDEN),
            ("requirepass", "", ""),
            ("masterauth", "hunter2", HIDDEN),
            ("tls-key-file-pass", "hunter2", HIDDEN),
            ("Archive-Secret-Key", "hunter2", HIDDEN),
            ("archive-to", "https://me:hunter2@store", HIDDEN),
            ("maxmemory", "100", "100"),
        ] {
            assert_eq!(redact(name, value), expected, "{name}");
        }
    }

    #[test]
    fn key_names_are_omitted() {
        let value = b"*1\r\n%4\r\n$3\r\nkey\r\n$5\r\nalice\r\n$2\r\ndb\r\n:0\r\n$4\r\ntype\r\n\
            $4\r\nhash\r\n$5\r\nbytes\r\n:70\r\n";
        let value = Value::take(value).unwrap().unwrap().0;
        assert_eq!(
            keys(&Value::Null, &value),
            "big: type hash, bytes 70, namespace 0, key length 5\n"
        );
    }

    #[test]
    fn slow_log_omits_arguments() {
        let value = Value::take(
            b"*1\r\n*4\r\n:9\r\n:1700000000\r\n:12000\r\n*3\r\n$3\r\nset\r\n$2\r\nme\r\n$7\r\n\
              hunter2\r\n",
        )
        .unwrap()
        .unwrap()
        .0;
        assert_eq!(
            slow_log(&value),
            "1700000000     12000 us  SET, 2 arguments, 9 bytes\n"
        );
    }
}
