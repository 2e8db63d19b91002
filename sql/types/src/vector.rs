//! The types `vector` and `halfvec` of the pgvector extension. Each element is stored as four bytes
//! that sort as it does, so the two differ only in precision and in their binary formats.

use half::f16;

use crate::binary::Reader;
use crate::error::{ensure, error};
use crate::format::Format;
use crate::text::{format_float, invalid_input};
use crate::{Datum, Env, Result, Type, cast};

const DIMENSIONS_MAX: usize = 16_000;
const SIGN_BIT: u32 = 1 << 31;

pub(crate) const FORMAT: Format = Format {
    parse: |text, _| parse(text, Type::Vector),
    print: |value, _| Ok(print(value)),
    receive: |reader| receive(reader, |reader| reader.take().map(f32::from_be_bytes)),
    send: |value, out| {
        send_header(value, out);
        out.extend(elements(value).flat_map(f32::to_be_bytes));
        Ok(())
    },
};

pub(crate) const HALF_FORMAT: Format = Format {
    parse: |text, _| round_to(Type::HalfVector, parse(text, Type::HalfVector)?),
    print: |value, _| Ok(print(value)),
    receive: |reader| {
        receive(reader, |reader| {
            Ok(f16::from_be_bytes(reader.take()?).to_f32())
        })
    },
    send: |value, out| {
        send_header(value, out);
        out.extend(elements(value).flat_map(|element| f16::from_f32(element).to_be_bytes()));
        Ok(())
    },
};

fn print(value: &Datum) -> String {
    let texts = elements(value).map(|element| format_float(element.into(), Type::Float4));
    format!("[{}]", Vec::from_iter(texts).join(","))
}

fn receive(reader: &mut Reader, element: fn(&mut Reader) -> Result<f32>) -> Result<Datum> {
    let dimensions = reader.word()?;
    let unused = reader.word()?;
    ensure!(
        unused == 0,
        DATA_EXCEPTION,
        "expected unused to be 0, not {unused}"
    );
    let elements = (0..dimensions).map(|_| element(reader));
    build(elements.collect::<Result<Vec<_>>>()?)
}

fn send_header(value: &Datum, out: &mut Vec<u8>) {
    out.extend((elements(value).len() as u16).to_be_bytes());
    out.extend([0, 0]);
}

/// Gives a vector the precision of `ty`.
pub(crate) fn round_to(ty: Type, value: Datum) -> Result<Datum> {
    if ty != Type::HalfVector {
        return Ok(value);
    }
    let rounded = elements(&value).map(|element| {
        let half = f16::from_f32(element);
        ensure!(
            half.is_finite(),
            NUMERIC_VALUE_OUT_OF_RANGE,
            "\"{element}\" is out of range for type halfvec"
        );
        Ok(half.to_f32())
    });
    build(rounded.collect::<Result<Vec<_>>>()?)
}

/// The components of a vector.
pub fn elements(value: &Datum) -> impl ExactSizeIterator<Item = f32> {
    value.as_bytes().as_chunks().0.iter().map(|stored| {
        let bits = u32::from_be_bytes(*stored);
        f32::from_bits(if bits & SIGN_BIT == 0 {
            !bits
        } else {
            bits ^ SIGN_BIT
        })
    })
}

pub(crate) fn build(elements: impl IntoIterator<Item = f32>) -> Result<Datum> {
    let mut bytes = Vec::new();
    for element in elements {
        ensure!(
            !element.is_nan(),
            DATA_EXCEPTION,
            "NaN not allowed in vector"
        );
        ensure!(
            element.is_finite(),
            DATA_EXCEPTION,
            "infinite value not allowed in vector"
        );
        ensure!(
            bytes.len() < DIMENSIONS_MAX * size_of::<f32>(),
            PROGRAM_LIMIT_EXCEEDED,
            "vector cannot have more than {DIMENSIONS_MAX} dimensions"
        );
        // Adding zero turns -0 into 0, so that equal vectors have equal bytes.
        let bits = (element + 0.0).to_bits();
        bytes.extend(
            if bits & SIGN_BIT == 0 {
                bits ^ SIGN_BIT
            } else {
                !bits
            }
            .to_be_bytes(),
        );
    }
    ensure!(
        !bytes.is_empty(),
        DATA_EXCEPTION,
        "vector must have at least 1 dimension"
    );
    Ok(Datum::Bytea(bytes.into()))
}

fn parse(text: &str, ty: Type) -> Result<Datum> {
    let invalid = || invalid_input(ty, text);
    let inner = text.trim_ascii().strip_circumfix('[', ']');
    let inner = inner.ok_or_else(invalid)?.trim_ascii();
    let items = inner
        .split(',')
        .filter(|_| !inner.is_empty())
        .take(DIMENSIONS_MAX + 1);
    let elements = items.map(|item| {
        let element: f32 = item.trim_ascii().parse().map_err(|_| invalid())?;
        ensure!(
            element.is_finite() || !item.contains(|next: char| next.is_ascii_digit()),
            NUMERIC_VALUE_OUT_OF_RANGE,
            "\"{item}\" is out of range for type {ty}"
        );
        Ok(element)
    });
    build(elements.collect::<Result<Vec<_>>>()?)
}

pub(crate) fn encode_typmod(modifiers: &[i32]) -> Result<i32> {
    match *modifiers {
        [dimensions] if (1..=DIMENSIONS_MAX as i32).contains(&dimensions) => Ok(dimensions),
        _ => Err(error!(
            INVALID_PARAMETER_VALUE,
            "dimensions of a vector must be between 1 and {DIMENSIONS_MAX}"
        )),
    }
}

pub(crate) fn fit(value: Datum, dimensions: usize) -> Result<Datum> {
    let actual = elements(&value).len();
    ensure!(
        actual == dimensions,
        DATA_EXCEPTION,
        "expected {dimensions} dimensions, not {actual}"
    );
    Ok(value)
}

pub(crate) fn of_array(array: &Datum, ty: Type, env: &dyn Env) -> Result<Datum> {
    ensure!(
        crate::array::dimensions(array, ty).len() <= 1,
        DATA_EXCEPTION,
        "array must be 1-D"
    );
    let floats = cast(array.clone(), ty, Type::Array(&Type::Float8), env)?;
    let elements = floats
        .as_array()
        .into_iter()
        .flatten()
        .map(|item| match item {
            Datum::Float(number) => Ok(*number as f32),
            _ => Err(error!(
                NULL_VALUE_NOT_ALLOWED,
                "array must not contain nulls"
            )),
        });
    build(elements.collect::<Result<Vec<_>>>()?)
}

pub(crate) fn to_array(value: &Datum) -> Datum {
    Datum::Array(
        elements(value)
            .map(|element| f64::from(element).into())
            .collect(),
    )
}
