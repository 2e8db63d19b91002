//! The commands that `-c` sends to several primaries, and how their replies are combined.

use wire::Value;

/// Whether a command concerns all keys, although a primary applies it only to its own.
pub(super) fn needs_all_primaries(name: &[u8]) -> bool {
    is_one_of(name, &["DBSIZE", "FLUSHALL", "FLUSHDB", "KEYS", "SWAPDB"])
}

/// Whether a command has the same effect if it is sent once for each key.
pub(super) fn is_per_key(name: &[u8]) -> bool {
    is_one_of(name, &["DEL", "EXISTS", "TOUCH", "UNLINK"])
}

pub(super) fn is_one_of(name: &[u8], names: &[&str]) -> bool {
    names
        .iter()
        .any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
}

/// Adds up counts and joins lists. The first error wins.
pub(super) fn combine(replies: Vec<Value>) -> Value {
    let combined = replies.into_iter().reduce(|all, next| match (all, next) {
        (error @ Value::Error(_), _) | (_, error @ Value::Error(_)) => error,
        (Value::Integer(all), Value::Integer(next)) => Value::Integer(all.saturating_add(next)),
        (Value::Array(mut all), Value::Array(next)) => {
            all.extend(next);
            Value::Array(all)
        }
        (all, _) => all,
    });
    combined.expect("there is a primary or a key")
}
