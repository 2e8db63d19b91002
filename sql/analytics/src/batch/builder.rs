//! Converts between values and Arrow arrays. A type without a native array is carried in the row
//! encoding.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BinaryViewBuilder, BooleanBuilder, Float64Builder, Int64Builder,
    StringViewBuilder,
};
use arrow::datatypes::{DataType, Float64Type, Int64Type};
use sql_types::codec::{Borrowed, decode_value, encode_value, take_borrowed};
use sql_types::{Datum, Numeric, Type};

use super::decimal::{self, Scaled};
use crate::error::Result;

pub(crate) fn data_type(ty: Type) -> DataType {
    let ty = ty.base();
    match ty {
        Type::Bool => DataType::Boolean,
        Type::Int2
        | Type::Int4
        | Type::Int8
        | Type::Date
        | Type::Time
        | Type::Timestamp
        | Type::TimestampTz => DataType::Int64,
        _ if ty.is_oid() => DataType::Int64,
        Type::Float4 | Type::Float8 => DataType::Float64,
        Type::Text | Type::Varchar | Type::Bpchar | Type::Name | Type::Char | Type::Json => {
            DataType::Utf8View
        }
        _ => DataType::BinaryView,
    }
}

enum Values {
    Bool(BooleanBuilder),
    Int(Int64Builder),
    Float(Float64Builder),
    Text(StringViewBuilder),
    Binary(BinaryViewBuilder),
}

/// An array under construction.
pub(crate) struct Builder {
    ty: Type,
    values: Values,
    bytes: Vec<u8>,
    text: String,
}

fn push_scaled(values: &mut BinaryViewBuilder, scaled: Scaled) {
    values.append_value(&decimal::pack(scaled).to_le_bytes()[4..]);
}

impl Builder {
    pub(crate) fn new(ty: Type, rows: usize) -> Self {
        let values = match data_type(ty) {
            DataType::Boolean => Values::Bool(BooleanBuilder::with_capacity(rows)),
            DataType::Int64 => Values::Int(Int64Builder::with_capacity(rows)),
            DataType::Float64 => Values::Float(Float64Builder::with_capacity(rows)),
            DataType::Utf8View => Values::Text(StringViewBuilder::with_capacity(rows)),
            _ => Values::Binary(BinaryViewBuilder::with_capacity(rows)),
        };
        Self {
            ty: ty.base(),
            values,
            bytes: Vec::new(),
            text: String::new(),
        }
    }

    pub(crate) fn push(&mut self, value: &Datum) {
        match (&mut self.values, value) {
            (Values::Bool(values), _) => values.append_option(value.as_bool()),
            (
                Values::Int(values),
                Datum::Int(number) | Datum::Time(number) | Datum::Timestamp(number),
            ) => values.append_value(*number),
            (Values::Int(values), Datum::Date(days)) => values.append_value(i64::from(*days)),
            (Values::Int(values), _) => values.append_null(),
            (Values::Float(values), Datum::Float(number)) => values.append_value(*number),
            (Values::Float(values), _) => values.append_null(),
            (Values::Text(values), _) => values.append_option(value.as_str()),
            (Values::Binary(values), Datum::Null) => values.append_null(),
            (Values::Binary(values), Datum::Bytea(bytes)) if self.ty == Type::Bytea => {
                values.append_value(bytes)
            }
            (Values::Binary(values), Datum::Numeric(number))
                if let (Type::Numeric, Some(scaled)) = (self.ty, number.as_scaled()) =>
            {
                push_scaled(values, scaled);
            }
            (Values::Binary(values), _) => {
                self.bytes.clear();
                encode_value(value, &mut self.bytes);
                values.append_value(&self.bytes);
            }
        }
    }

    /// Adds the first value of a stored row and advances past it. The column must not have a
    /// user-defined type.
    #[inline]
    pub(crate) fn push_stored(&mut self, row: &mut &[u8]) -> Result<()> {
        let start = *row;
        match (&mut self.values, take_borrowed(row)) {
            (Values::Bool(values), Some(Borrowed::Bool(flag))) => values.append_value(flag),
            (Values::Int(values), Some(Borrowed::Int(number))) => values.append_value(number),
            (Values::Float(values), Some(Borrowed::Float(number))) => values.append_value(number),
            (Values::Text(values), Some(Borrowed::Bytes(bytes, 0)))
                if let Ok(text) = str::from_utf8(bytes) =>
            {
                values.append_value(text)
            }
            (Values::Text(values), Some(Borrowed::Bytes(bytes, padding)))
                if let Ok(text) = str::from_utf8(bytes) =>
            {
                text.clone_into(&mut self.text);
                self.text.extend(std::iter::repeat_n(' ', padding.into()));
                values.append_value(&self.text);
            }
            (Values::Binary(values), Some(Borrowed::Scaled(digits, scale)))
                if self.ty == Type::Numeric =>
            {
                push_scaled(values, (digits, scale))
            }
            (Values::Binary(values), Some(Borrowed::Bytes(bytes, _))) if self.ty == Type::Bytea => {
                values.append_value(bytes)
            }
            (Values::Binary(values), Some(Borrowed::Other)) => {
                values.append_value(&start[..start.len() - row.len()])
            }
            _ => {
                *row = start;
                self.push(&decode_value(row)?);
            }
        }
        Ok(())
    }

    /// Takes the values so far.
    pub(crate) fn finish(&mut self) -> ArrayRef {
        match &mut self.values {
            Values::Bool(values) => Arc::new(values.finish()),
            Values::Int(values) => Arc::new(values.finish()),
            Values::Float(values) => Arc::new(values.finish()),
            Values::Text(values) => Arc::new(values.finish()),
            Values::Binary(values) => Arc::new(values.finish()),
        }
    }
}

pub(crate) fn to_array(values: &mut dyn Iterator<Item = &Datum>, ty: Type) -> ArrayRef {
    let mut builder = Builder::new(ty, values.size_hint().0);
    values.for_each(|value| builder.push(value));
    builder.finish()
}

pub(crate) fn value(array: &ArrayRef, ty: Type, row: usize) -> Result<Datum> {
    let integer = || array.as_primitive::<Int64Type>().value(row);
    Ok(match (array.data_type(), ty.base()) {
        _ if array.is_null(row) => Datum::Null,
        (_, Type::Bool) => Datum::Bool(array.as_boolean().value(row)),
        (_, Type::Date) => Datum::Date(integer() as i32),
        (_, Type::Time) => Datum::Time(integer()),
        (_, Type::Timestamp | Type::TimestampTz) => Datum::Timestamp(integer()),
        (_, Type::Bytea) => array.as_binary_view().value(row).into(),
        (_, Type::Bpchar) => Datum::Bpchar(array.as_string_view().value(row).into()),
        (_, Type::Numeric)
            if let Some((digits, scale)) = decimal::unpack(array.as_binary_view().views()[row]) =>
        {
            Numeric::from_scaled(digits.into(), scale).into()
        }
        (DataType::Int64, _) => Datum::Int(integer()),
        (DataType::Float64, _) => Datum::Float(array.as_primitive::<Float64Type>().value(row)),
        (DataType::Utf8View, _) => array.as_string_view().value(row).into(),
        _ => decode_value(&mut array.as_binary_view().value(row))?,
    })
}

#[cfg(test)]
mod tests {
    use sql_types::DefaultEnv;

    use super::*;

    #[test]
    fn values_survive_an_array_whether_they_come_from_memory_or_from_storage() {
        let samples = "bytea=\\x00;inet=::1;regconfig=simple;date=2020-01-01;numeric=-1.50;\
            numeric=1e30;numeric=NaN;citext=A;_int4={{1}};bit=01;bpchar=a  \
            ;float8=-0;bool=t;text=a rather long value";
        for (name, text) in samples
            .split(';')
            .map(|sample| sample.split_once('=').unwrap())
        {
            let ty = Type::from_name(name).unwrap();
            for original in [
                Datum::from_text(text, ty, &DefaultEnv).unwrap(),
                Datum::Null,
            ] {
                let mut builder = Builder::new(ty, 2);
                let mut stored = Vec::new();
                encode_value(&original, &mut stored);
                builder.push(&original);
                builder.push_stored(&mut &stored[..]).unwrap();
                let array = builder.finish();
                for row in 0..2 {
                    let mut read = Vec::new();
                    encode_value(&value(&array, ty, row).unwrap(), &mut read);
                    assert_eq!(read, stored, "{name}");
                }
            }
        }
    }
}
