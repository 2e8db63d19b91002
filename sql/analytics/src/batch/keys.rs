//! Arrays that Arrow and DataFusion compare, hash and sort as SQL does the values.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BinaryViewBuilder, ByteView, StringViewArray, make_view,
};
use arrow::datatypes::{DataType, Float64Type, Int64Type};
use sql_types::Type;
use sql_types::codec::{encode_key, encode_scaled_key};

use super::{data_type, decimal, value};
use crate::error::Result;

pub(crate) fn key_type(ty: Type) -> DataType {
    match data_type(ty) {
        DataType::Float64 => DataType::Int64,
        other => other,
    }
}

pub(crate) fn is_copied_into_keys(ty: Type) -> bool {
    data_type(ty) == DataType::BinaryView && !matches!(ty.base(), Type::Bytea | Type::Uuid)
}

/// Most types are their own keys. The others lose what comparisons ignore: padding, the sign of
/// zero, the scale of a numeric.
pub(crate) fn key_array(array: &ArrayRef, ty: Type) -> Result<ArrayRef> {
    let ty = ty.base();
    Ok(match (array.data_type(), ty) {
        (_, Type::Bpchar) => trimmed(array),
        (DataType::Float64, _) => Arc::new(
            array
                .as_primitive::<Float64Type>()
                .unary::<_, Int64Type>(rank),
        ),
        _ if is_copied_into_keys(ty) => {
            let mut keys = BinaryViewBuilder::with_capacity(array.len());
            let mut key = Vec::new();
            for (row, view) in array.as_binary_view().views().iter().enumerate() {
                key.clear();
                match decimal::unpack(*view).filter(|_| ty == Type::Numeric) {
                    Some((digits, scale)) => encode_scaled_key(digits, scale, &mut key),
                    None => encode_key(&value(array, ty, row)?, false, false, &mut key),
                }
                keys.append_option(array.is_valid(row).then_some(&key));
            }
            Arc::new(keys.finish())
        }
        _ => array.clone(),
    })
}

fn rank(number: f64) -> i64 {
    let magnitude = number.abs().to_bits() as i64;
    match number {
        _ if number.is_nan() => i64::MAX,
        ..0.0 => -magnitude,
        _ => magnitude,
    }
}

/// Strings without their trailing spaces.
pub(crate) fn trimmed(array: &ArrayRef) -> ArrayRef {
    let strings = array.as_string_view();
    if !strings.bytes_iter().any(|bytes| bytes.ends_with(b" ")) {
        return array.clone();
    }
    let views = strings
        .bytes_iter()
        .zip(strings.views().iter())
        .map(|(bytes, view)| {
            let ByteView {
                buffer_index,
                offset,
                ..
            } = ByteView::from(*view);
            make_view(
                &bytes[..bytes
                    .iter()
                    .rposition(|byte| *byte != b' ')
                    .map_or(0, |last| last + 1)],
                buffer_index,
                offset,
            )
        });
    Arc::new(StringViewArray::new(
        views.collect(),
        strings.data_buffers().to_vec(),
        strings.nulls().cloned(),
    ))
}
