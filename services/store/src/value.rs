//! Command replies, independent of the wire protocol.

use std::fmt;

/// A reply.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Value {
    /// No result.
    Null,
    /// The status `OK`.
    Ok,
    /// A number, or a flag as 0 or 1.
    Integer(i64),
    /// A binary string.
    Bytes(Vec<u8>),
    /// A list.
    Array(Vec<Value>),
    /// Named fields. RESP2 sends them as a flat array.
    Map(Vec<(&'static str, Value)>),
}

/// Builds a [`Value::Array`] from anything that converts to [`Value`].
#[macro_export]
macro_rules! array {
    ($($item:expr),* $(,)?) => { $crate::Value::Array(vec![$($crate::Value::from($item)),*]) };
}

macro_rules! conversions {
    ($variant:ident($convert:expr): $($source:ty),*) => {$(
        impl From<$source> for Value {
            fn from(source: $source) -> Value {
                Value::$variant($convert(source))
            }
        }
    )*};
}

conversions!(Integer(saturate): bool, i32, u32, i64, u64, usize);
conversions!(Bytes(Vec::from): &[u8], Vec<u8>, &str, String);
conversions!(Array(Vec::from): Vec<Value>);

fn saturate(number: impl TryInto<i64>) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

impl<T: Into<Value>> From<Option<T>> for Value {
    fn from(value: Option<T>) -> Value {
        value.map_or(Value::Null, Into::into)
    }
}

impl<T: Into<Value>> FromIterator<T> for Value {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Value {
        Value::Array(items.into_iter().map(Into::into).collect())
    }
}

/// A compact form for tests, such as `[2 [key "" nil] {name=1}]`.
impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Null => f.write_str("nil"),
            Value::Ok => f.write_str("OK"),
            Value::Integer(number) => write!(f, "{number}"),
            Value::Bytes(bytes) if bytes.is_empty() => f.write_str("\"\""),
            Value::Bytes(bytes) => f.write_str(&String::from_utf8_lossy(bytes)),
            Value::Array(items) => write!(
                f,
                "[{}]",
                items
                    .iter()
                    .map(Value::to_string)
                    .collect::<Vec<_>>()
                    .join(" ")
            ),
            Value::Map(fields) => {
                write!(
                    f,
                    "{{{}}}",
                    fields
                        .iter()
                        .map(|(name, value)| format!("{name}={value}"))
                        .collect::<Vec<_>>()
                        .join(" ")
                )
            }
        }
    }
}
