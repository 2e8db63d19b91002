//! What of settings and requests may leave in a bundle: no passwords, and none of the users' data.

use crate::reply::{field, harmless, parts, text};
use shards::wire::Value;

const HIDDEN: &str = "(hidden)";
/// Parts of names whose values are secrets.
const SECRET: [&str; 6] = ["pass", "auth", "secret", "token", "credential", "masteruser"];

/// A setting's value as it may be shown.
pub(super) fn shown(name: &str, value: &str) -> String {
    let name = name.to_ascii_lowercase();
    let is_secret = SECRET.iter().any(|part| name.contains(part)) || (value.contains("://") && value.contains('@'));
    if is_secret && name != "tls-auth-clients" && !value.is_empty() { HIDDEN.to_owned() } else { harmless(value) }
}

/// The slow log with names and sizes: arguments are keys and values.
pub(super) fn slow_log(told: &Value) -> String {
    let lines = parts(told).iter().filter_map(|entry| {
        let [_, at, us, words, ..] = parts(entry) else { return None };
        let bytes: usize = parts(words).iter().skip(1).filter_map(text).map(|word| word.len()).sum();
        let name = parts(words).first().and_then(text)?.to_uppercase();
        let count = parts(words).len() - 1;
        Some(format!("{} {:>9} us  {name}, {count} arguments, {bytes} bytes\n", text(at)?, text(us)?))
    });
    lines.collect()
}

/// Hot and large keys without their names, in the order in which `HOTKEYS` and `BIGKEYS` tell them to whoever may ask.
pub(super) fn keys(hot: &Value, big: &Value) -> String {
    let line = |told: &Value, kind: &str, fields: [&str; 2]| {
        let (db, name_bytes) = (field(told, "db").and_then(text)?, field(told, "key").and_then(text)?.len());
        let figures = fields.map(|name| format!("{name} {}", field(told, name).and_then(text).unwrap_or_default())).join(", ");
        Some(format!("{kind}: {figures}, namespace {db}, key length {name_bytes}\n"))
    };
    let hot = parts(hot).iter().filter_map(|told| line(told, "hot", ["reads-per-second", "writes-per-second"]));
    hot.chain(parts(big).iter().filter_map(|told| line(told, "big", ["type", "bytes"]))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_hidden_and_the_rest_is_not() {
        for (name, value, expected) in [
            ("requirepass", "hunter2", HIDDEN),
            ("requirepass", "", ""),
            ("masterauth", "hunter2", HIDDEN),
            ("tls-key-file-pass", "hunter2", HIDDEN),
            ("Archive-Secret-Key", "hunter2", HIDDEN),
            ("archive-to", "https://me:hunter2@store", HIDDEN),
            ("maxmemory", "100", "100"),
        ] {
            assert_eq!(shown(name, value), expected, "{name}");
        }
    }

    #[test]
    fn names_of_keys_stay() {
        let told = b"*1\r\n%4\r\n$3\r\nkey\r\n$5\r\nalice\r\n$2\r\ndb\r\n:0\r\n$4\r\ntype\r\n$4\r\nhash\r\n$5\r\nbytes\r\n:70\r\n";
        let told = Value::take(told).unwrap().unwrap().0;
        assert_eq!(keys(&Value::Null, &told), "big: type hash, bytes 70, namespace 0, key length 5\n");
    }

    #[test]
    fn of_slow_requests_only_the_name_leaves() {
        let told =
            Value::take(b"*1\r\n*4\r\n:9\r\n:1700000000\r\n:12000\r\n*3\r\n$3\r\nset\r\n$2\r\nme\r\n$7\r\nhunter2\r\n").unwrap().unwrap().0;
        assert_eq!(slow_log(&told), "1700000000     12000 us  SET, 2 arguments, 9 bytes\n");
    }
}
