//! The released values.
//!
//! As in 0.2.0, a `citext` or an array with dimensions is a record with the fields under which it
//! is [stored](crate::codec::record). The field of a `citext` has that type instead of `text`,
//! which tells it from a row.

use std::cmp::Ordering;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use super::{EnvAdapter, Released, all_from_internal};
use crate::codec::record::{citext_field, shaped_array, shaped_array_fields};
use crate::locale::Letters;
use crate::{Env, Interval, Json, Numeric, Result, Type, internal};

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
    /// A one-dimensional array or vector.
    Array(Arc<[Datum]>),
    /// A row value.
    Record(Arc<[Field]>),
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

impl Released for Datum {
    type Internal = internal::Datum;

    fn to_internal(&self) -> internal::Datum {
        match self {
            Self::Null => internal::Datum::Null,
            Self::Bool(flag) => internal::Datum::Bool(*flag),
            Self::Int(number) => internal::Datum::Int(*number),
            Self::Float(number) => internal::Datum::Float(*number),
            Self::Numeric(number) => internal::Datum::Numeric(number.clone()),
            Self::Text(text) => internal::Datum::Text(text.clone()),
            Self::Bpchar(text) => internal::Datum::Bpchar(text.clone()),
            Self::Bytea(bytes) => internal::Datum::Bytea(bytes.clone()),
            Self::Date(days) => internal::Datum::Date(*days),
            Self::Time(micros) => internal::Datum::Time(*micros),
            Self::Timestamp(micros) => internal::Datum::Timestamp(*micros),
            Self::Interval(interval) => internal::Datum::Interval(*interval),
            Self::Uuid(bytes) => internal::Datum::Uuid(*bytes),
            Self::Jsonb(json) => internal::Datum::Jsonb(json.clone()),
            Self::Array(items) => {
                internal::Datum::Array(items.iter().map(Self::to_internal).collect())
            }
            Self::Record(fields) => record_to_internal(fields),
        }
    }

    fn from_internal(value: &internal::Datum) -> Self {
        let record = |fields: &[internal::Field]| Self::Record(all_from_internal(fields).into());
        match value {
            internal::Datum::Null => Self::Null,
            internal::Datum::Bool(flag) => Self::Bool(*flag),
            internal::Datum::Int(number) => Self::Int(*number),
            internal::Datum::Float(number) => Self::Float(*number),
            internal::Datum::Numeric(number) => Self::Numeric(number.clone()),
            internal::Datum::Text(text) => Self::Text(text.clone()),
            internal::Datum::Bpchar(text) => Self::Bpchar(text.clone()),
            internal::Datum::Bytea(bytes) => Self::Bytea(bytes.clone()),
            internal::Datum::Date(days) => Self::Date(*days),
            internal::Datum::Time(micros) => Self::Time(*micros),
            internal::Datum::Timestamp(micros) => Self::Timestamp(*micros),
            internal::Datum::Interval(interval) => Self::Interval(*interval),
            internal::Datum::Uuid(bytes) => Self::Uuid(*bytes),
            internal::Datum::Jsonb(json) => Self::Jsonb(json.clone()),
            internal::Datum::Array(items) => Self::Array(all_from_internal(items).into()),
            internal::Datum::Record(fields) => record(fields),
            internal::Datum::Citext(text) => record(&[internal::Field {
                ty: Type::Citext,
                ..citext_field(text)
            }]),
            internal::Datum::UnicodeCitext(text) => record(&[internal::Field {
                name: text.clone(),
                ty: Type::Citext,
                value: Letters::Unicode.lower(text).into(),
            }]),
            internal::Datum::ShapedArray(array) => record(&shaped_array_fields(array)),
        }
    }
}

fn record_to_internal(fields: &[Field]) -> internal::Datum {
    // In a row, a field of the type `citext` would hold a record or NULL.
    if let [field] = fields
        && let (Type::Citext, Datum::Text(lower)) = (field.ty, &field.value)
    {
        let is_ascii = **lower == Letters::Ascii.lower(&field.name);
        let letters = if is_ascii {
            Letters::Ascii
        } else {
            Letters::Unicode
        };
        return letters.citext(&field.name);
    }
    let fields: Arc<[internal::Field]> = fields.iter().map(Field::to_internal).collect();
    shaped_array(&fields).unwrap_or(internal::Datum::Record(fields))
}

impl Released for Field {
    type Internal = internal::Field;

    fn to_internal(&self) -> internal::Field {
        internal::Field {
            name: self.name.clone(),
            ty: self.ty,
            value: self.value.to_internal(),
        }
    }

    fn from_internal(field: &internal::Field) -> Self {
        Self {
            name: field.name.clone(),
            ty: Type::from_internal(&field.ty),
            value: Datum::from_internal(&field.value),
        }
    }
}

/// Converts a value. The caller has checked [`can_cast`](crate::can_cast).
pub fn cast(value: Datum, from: Type, to: Type, env: &dyn Env) -> Result<Datum> {
    let value = internal::cast(value.to_internal(), from, to, &EnvAdapter(env))?;
    Ok(Datum::from_internal(&value))
}

/// The type and value of a number in a statement.
pub fn number_literal(text: &str) -> Result<(Type, Datum)> {
    let (ty, value) = internal::number_literal(text)?;
    Ok((ty, Datum::from_internal(&value)))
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

    /// The elements of an array, in row-major order.
    pub fn as_array(&self) -> Option<&[Datum]> {
        match self {
            Datum::Array(items) => Some(items),
            Datum::Record(fields)
                if let [items, _] = &fields[..]
                    && items.ty == Type::AnyArray =>
            {
                items.value.as_array()
            }
            _ => None,
        }
    }

    /// Approximate bytes of memory, counting shared data in full.
    pub fn memory_size(&self) -> usize {
        self.to_internal().memory_size()
    }

    /// Builds a row value. Nesting is limited, because each level doubles the quotes in the text
    /// format.
    pub fn record(fields: impl IntoIterator<Item = Field>) -> Result<Datum> {
        let fields = fields.into_iter().map(|field| field.to_internal());
        Ok(Self::from_internal(&internal::Datum::record(fields)?))
    }

    /// Fits a value to the length or precision of a type modifier. Only an `explicit` cast
    /// truncates strings.
    pub fn apply_typmod(self, ty: Type, typmod: i32, explicit: bool) -> Result<Datum> {
        let value = self.to_internal().apply_typmod(ty, typmod, explicit)?;
        Ok(Self::from_internal(&value))
    }

    /// Parses the text format of a type.
    pub fn from_text(text: &str, ty: Type, env: &dyn Env) -> Result<Datum> {
        let value = internal::Datum::from_text(text, ty, &EnvAdapter(env))?;
        Ok(Self::from_internal(&value))
    }

    /// The text format of a value of type `ty`.
    pub fn to_text(&self, ty: Type, env: &dyn Env) -> String {
        self.to_internal().to_text(ty, &EnvAdapter(env))
    }

    /// Appends the text format of a value of type `ty`.
    pub fn write_text(&self, ty: Type, env: &dyn Env, out: &mut String) {
        self.to_internal().write_text(ty, &EnvAdapter(env), out);
    }

    /// Parses the binary format of a type.
    pub fn from_binary(bytes: &[u8], ty: Type) -> Result<Datum> {
        let value = internal::Datum::from_binary(bytes, ty)?;
        Ok(Self::from_internal(&value))
    }

    /// Appends the binary format of a value of type `ty`, without a length.
    pub fn write_binary(&self, ty: Type, out: &mut Vec<u8>) {
        self.to_internal().write_binary(ty, out);
    }
}

impl Ord for Datum {
    fn cmp(&self, other: &Self) -> Ordering {
        self.to_internal().cmp(&other.to_internal())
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
        self.to_internal().hash(state);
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
conversions!(&str => Text, String => Text, &[u8] => Bytea, Json => Jsonb, Vec<Datum> => Array);

impl<T: Into<Datum>> From<Option<T>> for Datum {
    fn from(value: Option<T>) -> Self {
        value.map_or(Datum::Null, Into::into)
    }
}
