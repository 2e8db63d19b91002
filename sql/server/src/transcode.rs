//! Converts messages for a client whose encoding is not UTF-8. No other connection runs this code.

use bytes::{Buf, BufMut};
use sql_types::{Charset, Error, Result, Type, utf8};

use crate::wire::{Body, violation};

/// The most bytes of a character that can be missing at the end of a message of `COPY`.
const PARTIAL_BYTES_MAX: usize = 3;

/// The bytes after each name in a row description.
const FIELD_BYTES: usize = 18;

type Conversion<'a> = &'a dyn Fn(&[u8]) -> Result<Vec<u8>>;

/// `None` if the text needs no conversion.
pub(crate) fn charset(name: &str) -> Option<Charset> {
    Charset::named(name).filter(|charset| charset.needs_conversion())
}

/// Converts the strings with which a request starts. Those include all but its parameters.
pub(crate) fn request(charset: Charset, kind: u8, mut body: &[u8]) -> Result<Vec<u8>> {
    let strings = match kind {
        b'P' | b'B' => 2,
        b'Q' | b'D' | b'C' | b'E' => 1,
        _ => 0,
    };
    let mut converted = Vec::with_capacity(body.len());
    for _ in 0..strings {
        converted.extend_from_slice(charset.decode(take_string(&mut body)?)?.as_bytes());
    }
    converted.extend_from_slice(body);
    Ok(converted)
}

/// With its terminator.
fn take_string<'a>(body: &mut &'a [u8]) -> Result<&'a [u8]> {
    let end = body.iter().position(|byte| *byte == 0);
    end.and_then(|end| body.split_off(..=end))
        .ok_or_else(|| violation("invalid string in message"))
}

/// Converts the body of a reply other than a row. `None` if it has no text.
pub(crate) fn reply(charset: Charset, kind: u8, mut body: &[u8]) -> Result<Option<Vec<u8>>> {
    let prefix = match kind {
        b'E' | b'N' | b'S' => 0,
        b'T' => 2,
        b'A' => 4,
        _ => return Ok(None),
    };
    let mut converted = body.copy_to_bytes(prefix).to_vec();
    while !body.is_empty() {
        converted.extend(charset.encode_lossy(&String::from_utf8_lossy(take_string(&mut body)?)));
        if kind == b'T' {
            converted.extend(body.copy_to_bytes(FIELD_BYTES));
        }
    }
    Ok(Some(converted))
}

/// Converts the body of a `DataRow`. `columns` gives each type, and whether it is binary.
pub(crate) fn row(
    charset: Charset,
    body: &[u8],
    columns: impl Iterator<Item = (Type, bool)>,
) -> Result<Vec<u8>> {
    let mut body = Body(body);
    let mut converted = body.bytes(2)?.to_vec();
    for (ty, is_binary) in columns {
        copy_value(
            &mut body,
            ty,
            is_binary,
            &|text| charset.encode(utf8(text)?),
            &mut converted,
        )?;
    }
    Ok(converted)
}

pub(crate) fn parameter(
    charset: Charset,
    value: &[u8],
    ty: Type,
    is_binary: bool,
) -> Result<Vec<u8>> {
    convert_value(value, ty, is_binary, &|text| {
        charset.decode(text).map(String::into_bytes)
    })
}

/// Converts the next value, which starts with its length.
fn copy_value(
    body: &mut Body,
    ty: Type,
    is_binary: bool,
    convert: Conversion,
    out: &mut Vec<u8>,
) -> Result<()> {
    let Some(value) = body.value()? else {
        out.put_i32(-1);
        return Ok(());
    };
    let converted = convert_value(value, ty, is_binary, convert)?;
    out.put_u32(converted.len() as u32);
    out.extend(converted);
    Ok(())
}

fn convert_value(value: &[u8], ty: Type, is_binary: bool, convert: Conversion) -> Result<Vec<u8>> {
    let ty = ty.base();
    if !is_binary
        || ty.is_string()
        || ty.is_enum()
        || matches!(ty, Type::Json | Type::Jsonb | Type::Citext | Type::Unknown)
    {
        return convert(value);
    }
    let mut body = Body(value);
    if let Type::Array(element) = ty {
        // The number of dimensions is followed by flags, the type, and two numbers for each.
        let dimensions =
            usize::try_from(Body(value).i32()?).map_err(|_| violation("invalid array"))?;
        let mut converted = body.bytes(12 + 8 * dimensions)?.to_vec();
        while !body.0.is_empty() {
            copy_value(&mut body, *element, true, convert, &mut converted)?;
        }
        return Ok(converted);
    }
    if ty.is_row() || matches!(ty, Type::Hstore | Type::TsVector | Type::TsQuery) {
        return Err(Error::unsupported(format_args!(
            "the binary format of {ty} in an encoding other than UTF8"
        )));
    }
    Ok(value.to_vec())
}

/// Decodes the whole characters at the start of `pending`, and leaves the rest in it.
pub(crate) fn copy_data(charset: Charset, pending: &mut Vec<u8>) -> Result<String> {
    let error = match charset.decode(pending) {
        Ok(text) => {
            pending.clear();
            return Ok(text);
        }
        Err(error) => error,
    };
    for end in (pending.len().saturating_sub(PARTIAL_BYTES_MAX)..pending.len()).rev() {
        if let Ok(text) = charset.decode(&pending[..end]) {
            pending.drain(..end);
            return Ok(text);
        }
    }
    Err(error)
}
