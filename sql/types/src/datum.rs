//! Values and their order.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use crate::array::ShapedArray;
use crate::codec::encode_key;
use crate::limits::check_size;
use crate::{Interval, Json, Numeric, Result, Type};

/// A SQL value. Its [`Type`] is kept separately.
///
/// `Eq`, `Ord` and `Hash` follow the index order of the type: `1.0` equals `1.00`, NaN is greater
/// than any number, and NULL equals NULL and sorts last.
#[derive(Clone, Debug, Default)]
pub enum Datum {
    /// NULL of any type.
    #[default]
    Null,
    /// `boolean`
    Bool(bool),
    /// Integers and object identifiers.
    Int(i64),
    /// `double precision`, or an exactly widened `real`.
    Float(f64),
    /// `numeric`
    Numeric(Numeric),
    /// `text`, `varchar`, `name`, `"char"`, `json` and untyped literals.
    Text(Arc<str>),
    /// `character`, whose trailing spaces do not count in comparisons.
    Bpchar(Arc<str>),
    /// `bytea`
    Bytea(Arc<[u8]>),
    /// Days since 2000-01-01. The extreme values are the infinities.
    Date(i32),
    /// Microseconds since midnight.
    Time(i64),
    /// Microseconds since 2000-01-01, in UTC for `timestamptz`. The extreme values are the
    /// infinities.
    Timestamp(i64),
    /// `interval`
    Interval(Interval),
    /// `uuid`
    Uuid([u8; 16]),
    /// `jsonb`
    Jsonb(Arc<Json>),
    /// A vector, or a one-dimensional array that starts at 1.
    Array(Arc<[Datum]>),
    /// A row value.
    Record(Arc<[Field]>),
    /// `citext`, in which the case of ASCII letters does not count in comparisons.
    Citext(Arc<str>),
    /// `citext` with other capitals, in a database where those have a case too.
    UnicodeCitext(Arc<str>),
    /// An array with several dimensions, or with another lower bound than 1.
    ShapedArray(Arc<ShapedArray>),
}

/// One field of a row value.
#[derive(Clone, Debug)]
pub struct Field {
    /// The column name.
    pub name: Arc<str>,
    /// The column type.
    pub ty: Type,
    /// The value.
    pub value: Datum,
}

impl Datum {
    /// Whether this is NULL.
    pub fn is_null(&self) -> bool {
        matches!(self, Datum::Null)
    }

    /// The value of a boolean.
    pub fn as_bool(&self) -> Option<bool> {
        if let Datum::Bool(value) = self {
            Some(*value)
        } else {
            None
        }
    }

    /// The value of an integer or object identifier.
    pub fn as_int(&self) -> Option<i64> {
        if let Datum::Int(value) = self {
            Some(*value)
        } else {
            None
        }
    }

    /// The contents of a string, padding included.
    pub fn as_str(&self) -> Option<&str> {
        if let Datum::Text(text) | Datum::Bpchar(text) = self {
            Some(text)
        } else {
            None
        }
    }

    /// The contents of a `bytea`, or of a value that is stored as one. Others have none.
    pub(crate) fn as_bytes(&self) -> &[u8] {
        if let Datum::Bytea(bytes) = self {
            bytes
        } else {
            &[]
        }
    }

    /// The elements of an array, in row-major order.
    pub fn as_array(&self) -> Option<&[Datum]> {
        match self {
            Datum::Array(items) => Some(items),
            Datum::ShapedArray(array) => Some(&array.items),
            _ => None,
        }
    }

    /// Approximate bytes of memory, counting shared data in full.
    pub fn memory_size(&self) -> usize {
        let heap = match self {
            Datum::Numeric(number) => number.memory_size(),
            Datum::Text(text)
            | Datum::Bpchar(text)
            | Datum::Citext(text)
            | Datum::UnicodeCitext(text) => text.len(),
            Datum::Bytea(bytes) => bytes.len(),
            Datum::Jsonb(json) => json.memory_size(),
            Datum::Array(items) => items.iter().map(Datum::memory_size).sum(),
            Datum::ShapedArray(array) => array.memory_size(),
            Datum::Record(fields) => fields
                .iter()
                .map(|field| size_of::<Field>() + field.name.len() + field.value.memory_size())
                .sum(),
            _ => 0,
        };
        size_of::<Datum>() + heap
    }

    /// A `character` value with trailing spaces.
    pub(crate) fn padded(text: &str, spaces: usize) -> Datum {
        const SPACES: &str = "                                ";
        let mut padded = String::with_capacity(text.len() + spaces + SPACES.len());
        padded.push_str(text);
        padded.extend(std::iter::repeat_n(SPACES, spaces.div_ceil(SPACES.len())));
        Datum::Bpchar(padded[..text.len() + spaces].into())
    }

    pub(crate) fn as_citext(&self) -> Option<&str> {
        if let Datum::Citext(text) | Datum::UnicodeCitext(text) = self {
            Some(text)
        } else {
            None
        }
    }

    /// The fields of a row value. NULL has none.
    pub fn fields(&self) -> &[Field] {
        if let Datum::Record(fields) = self {
            fields
        } else {
            &[]
        }
    }

    /// Collects an array, and stops at the size limit.
    pub(crate) fn collect(items: impl IntoIterator<Item = Result<Datum>>) -> Result<Datum> {
        let mut size = 0;
        let checked = items.into_iter().map(|item| {
            size += item.as_ref().map_or(0, Datum::memory_size);
            check_size(size).and(item)
        });
        checked.collect::<Result<_>>().map(Datum::Array)
    }

    fn sort_key(&self) -> Vec<u8> {
        let mut key = Vec::new();
        encode_key(self, false, false, &mut key);
        key
    }
}

impl Ord for Datum {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Datum::Null, _) | (_, Datum::Null) => self.is_null().cmp(&other.is_null()),
            (Datum::Bool(a), Datum::Bool(b)) => a.cmp(b),
            (Datum::Int(a), Datum::Int(b))
            | (Datum::Time(a), Datum::Time(b))
            | (Datum::Timestamp(a), Datum::Timestamp(b)) => a.cmp(b),
            (Datum::Float(a), Datum::Float(b)) => a
                .partial_cmp(b)
                .unwrap_or_else(|| a.is_nan().cmp(&b.is_nan())),
            (Datum::Numeric(a), Datum::Numeric(b)) => a.cmp(b),
            (Datum::Text(a), Datum::Text(b)) => a.cmp(b),
            (Datum::Bpchar(a), Datum::Bpchar(b)) => {
                a.trim_end_matches(' ').cmp(b.trim_end_matches(' '))
            }
            (Datum::Bytea(a), Datum::Bytea(b)) => a.cmp(b),
            (Datum::Date(a), Datum::Date(b)) => a.cmp(b),
            (Datum::Interval(a), Datum::Interval(b)) => a.span().cmp(&b.span()),
            (Datum::Uuid(a), Datum::Uuid(b)) => a.cmp(b),
            (Datum::Array(a), Datum::Array(b)) => a.cmp(b),
            _ => self.sort_key().cmp(&other.sort_key()),
        }
    }
}

impl PartialOrd for Datum {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Datum {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Datum {}

impl Hash for Datum {
    fn hash<H: Hasher>(&self, state: &mut H) {
        match self {
            Datum::Int(value) => value.hash(state),
            Datum::Text(text) => text.hash(state),
            _ => self.sort_key().hash(state),
        }
    }
}

macro_rules! conversions {
    ($($source:ty => $variant:ident),*) => {$(
        impl From<$source> for Datum {
            fn from(value: $source) -> Self {
                Datum::$variant(value.into())
            }
        }
    )*};
}

conversions!(
    bool => Bool,
    i16 => Int,
    i32 => Int,
    i64 => Int,
    u32 => Int,
    f64 => Float,
    Numeric => Numeric,
    Interval => Interval
);
conversions!(&str => Text, String => Text, Cow<'_, str> => Text);
conversions!(&[u8] => Bytea, Json => Jsonb, Vec<Datum> => Array);

impl<T: Into<Datum>> From<Option<T>> for Datum {
    fn from(value: Option<T>) -> Self {
        value.map_or(Datum::Null, Into::into)
    }
}
