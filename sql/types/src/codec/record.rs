//! The values that the row format stores as a list of fields.
//!
//! Two other kinds of value are stored under the tag of a row value:
//!
//! | Value | Fields |
//! | --- | --- |
//! | [`Datum::Citext`] | One `text`, named by the value, which holds it in lower case |
//! | [`Datum::ShapedArray`] | The items as `anyarray`; an `integer[]` of lengths and lower bounds |
//!
//! A real row can have the same fields, such as the row of `SELECT 'a' AS a`. It is then marked
//! with [`IS_ROW`].

use std::sync::Arc;

use super::{
    encode_value, put_bytes, put_nested, put_varint, tag, take_all, take_bytes, take_value,
    take_varint,
};
use crate::array::{Dimension, ShapedArray};
use crate::{Datum, Field, Type};

/// Marks a row whose fields would otherwise be read as another value.
///
/// A list begins with the length of the first name, as a varint. For such a row, that varint gets
/// one byte more than it needs: a final zero, which adds nothing to its value.
const IS_ROW: u8 = 0;
/// Set in each byte of a varint except the last.
const CONTINUES: u8 = 0x80;

pub(super) fn put_row(fields: &[Field], out: &mut Vec<u8>) {
    put_nested(tag::RECORD, out, |out| {
        let start = out.len();
        fields.iter().for_each(|field| put_field(field, out));
        if other_value(fields).is_some() {
            let last = start + out[start..].iter().take_while(continues).count();
            out[last] |= CONTINUES;
            out.insert(last + 1, IS_ROW);
        }
    });
}

pub(super) fn put_citext(text: &Arc<str>, out: &mut Vec<u8>) {
    put_nested(tag::RECORD, out, |out| put_field(&citext_field(text), out));
}

pub(super) fn put_shaped_array(array: &ShapedArray, out: &mut Vec<u8>) {
    put_nested(tag::RECORD, out, |out| {
        for field in shaped_array_fields(array) {
            put_field(&field, out);
        }
    });
}

fn put_field(field: &Field, out: &mut Vec<u8>) {
    put_bytes(field.name.as_bytes(), out);
    // Nothing that is stored has a field of a user-defined type; see `Type::to_stored` and
    // `Datum::without_user_types`.
    put_varint(field.ty.transient_id(), out);
    encode_value(&field.value, out);
}

pub(super) fn take(payload: &[u8], depth: usize) -> Option<Datum> {
    let fields = take_all(payload, |input| {
        Some(Field {
            name: str::from_utf8(take_bytes(input)?).ok()?.into(),
            ty: Type::from_transient_id(take_varint(input)?)?,
            value: take_value(input, depth + 1)?,
        })
    })?;
    let last = payload.iter().take_while(continues).count();
    let is_row = last > 0 && payload.get(last) == Some(&IS_ROW);
    if !is_row && let Some(value) = other_value(&fields) {
        return Some(value);
    }
    Some(Datum::Record(fields.into()))
}

fn continues(byte: &&u8) -> bool {
    **byte & CONTINUES != 0
}

/// The `citext` or array that has these fields.
fn other_value(fields: &[Field]) -> Option<Datum> {
    if let [field] = fields
        && let (Type::Text, Datum::Text(lower)) = (field.ty, &field.value)
        && lower
            .chars()
            .eq(field.name.chars().map(|next| next.to_ascii_lowercase()))
    {
        return Some(Datum::Citext(field.name.clone()));
    }
    shaped_array(fields)
}

pub(crate) fn citext_field(text: &Arc<str>) -> Field {
    Field {
        name: text.clone(),
        ty: Type::Text,
        value: text.to_ascii_lowercase().into(),
    }
}

fn shaped_array_fields(array: &ShapedArray) -> [Field; 2] {
    let items = Field {
        name: Arc::default(),
        ty: Type::AnyArray,
        value: Datum::Array(array.items.clone()),
    };
    let shape = Field {
        name: Arc::default(),
        ty: Type::Array(&Type::Int4),
        value: shape(array),
    };
    [items, shape]
}

/// The length of each dimension, followed by the lower bound of each.
pub(super) fn shape(array: &ShapedArray) -> Datum {
    let lengths = array.dimensions.iter().map(|each| each.length as i64);
    let lowers = array.dimensions.iter().map(|each| each.lower);
    Datum::Array(lengths.chain(lowers).map(Datum::Int).collect())
}

/// The inverse of [`shaped_array_fields`].
fn shaped_array(fields: &[Field]) -> Option<Datum> {
    let [items, shape] = fields else {
        return None;
    };
    let (Type::AnyArray, Datum::Array(items)) = (items.ty, &items.value) else {
        return None;
    };
    let numbers = shape.value.as_array()?;
    let (lengths, lowers) = numbers.split_at(numbers.len() / 2);
    let dimensions = lengths.iter().zip(lowers).map(|(length, lower)| {
        Some(Dimension {
            lower: i32::try_from(lower.as_int()?).ok()?.into(),
            length: u32::try_from(length.as_int()?).ok()? as usize,
        })
    });
    let dimensions: Vec<Dimension> = dimensions.collect::<Option<_>>()?;
    Datum::with_dimensions(items.clone(), &dimensions).ok()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::super::decode_value;
    use super::*;
    use crate::DefaultEnv;

    /// Returns the decoded value and the bytes, as hexadecimal digits.
    fn round_trip(value: &Datum) -> (Datum, String) {
        let mut bytes = Vec::new();
        encode_value(value, &mut bytes);
        (decode_value(&mut &bytes[..]).unwrap(), hex::encode(bytes))
    }

    #[test]
    fn citext_and_shaped_arrays_keep_their_stored_form() {
        let (value, bytes) = round_trip(&Datum::Citext("Né".into()));
        assert_matches!(value, Datum::Citext(text) if &*text == "Né");
        assert_eq!(bytes, "2814064ec3a93220066ec3a9");

        let ty = Type::Array(&Type::Int4);
        let text = "[0:1][2:2]={{1},{NULL}}";
        let (value, _) = round_trip(&Datum::from_text(text, ty, &DefaultEnv).unwrap());
        assert_matches!(value, Datum::ShapedArray(_));
        assert_eq!(value.to_text(ty, &DefaultEnv), text);
    }

    #[test]
    fn a_row_with_the_fields_of_a_citext_stays_a_row() {
        // The lengths of these names take one and two bytes.
        for name in ["", "a", &"b".repeat(100)] {
            let row = Datum::Record([citext_field(&name.into())].into());
            let (value, _) = round_trip(&row);
            assert_matches!(value.fields(), [field] if &*field.name == name);
        }
        let (_, bytes) = round_trip(&Datum::Record([citext_field(&"a".into())].into()));
        assert_eq!(bytes, "280e82006132200261");
    }
}
