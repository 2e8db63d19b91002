//! Reads Thrift's compact protocol without allocating. Fields have the numbers that
//! `parquet.thrift` gives them.

use integer_encoding::VarInt;
use sql_types::Result;

use super::damaged;

const DEPTH_MAX: usize = 16;
/// Fields with this number or a higher one are skipped.
const FIELDS_MAX: usize = 20;
const STRUCT: u8 = 12;

#[derive(Clone, Copy, Default)]
enum Value<'a> {
    #[default]
    Absent,
    /// Also a Boolean or an enum.
    Integer(i64),
    Bytes(&'a [u8]),
    /// These two are still encoded.
    Struct(&'a [u8]),
    Structs(&'a [u8]),
}

#[derive(Clone, Copy, Default)]
pub(super) struct Struct<'a>([Value<'a>; FIELDS_MAX]);

fn malformed() -> sql_types::Error {
    damaged("its metadata is malformed")
}

pub(super) fn take<'a>(input: &mut &'a [u8], len: usize) -> Result<&'a [u8]> {
    input
        .split_off(..len)
        .ok_or_else(|| damaged("a length exceeds the data"))
}

/// Signed types are read in the zigzag encoding.
fn take_varint<T: VarInt>(input: &mut &[u8]) -> Result<T> {
    let (value, len) = T::decode_var(input).ok_or_else(malformed)?;
    *input = &input[len..];
    Ok(value)
}

pub(super) fn varint(input: &mut &[u8]) -> Result<usize> {
    take_varint(input)
}

fn zigzag(input: &mut &[u8]) -> Result<i64> {
    take_varint(input)
}

/// Reads a value of the given wire type. It takes at least one byte, which bounds the length of a
/// collection.
fn value<'a>(input: &mut &'a [u8], kind: u8, depth: usize) -> Result<Value<'a>> {
    let since = |start: &'a [u8], rest: &[u8]| &start[..start.len() - rest.len()];
    let skip = |input: &mut &'a [u8], count: usize, kinds: &[u8]| {
        (0..count).try_for_each(|_| {
            kinds
                .iter()
                .try_for_each(|kind| value(input, *kind, depth + 1).map(drop))
        })
    };
    Ok(match kind {
        _ if depth > DEPTH_MAX => return Err(malformed()),
        1..=3 => Value::Integer((take(input, 1)?[0] as i8).into()),
        4..=6 => Value::Integer(zigzag(input)?),
        7 => Value::Bytes(take(input, 8)?),
        8 => Value::Bytes(varint(input).and_then(|len| take(input, len))?),
        9 | 10 => {
            let header = take(input, 1)?[0];
            let count = if header >> 4 == 15 {
                varint(input)?
            } else {
                usize::from(header >> 4)
            };
            let start = *input;
            skip(input, count, &[header & 15])?;
            if header & 15 == STRUCT {
                Value::Structs(since(start, input))
            } else {
                Value::Absent
            }
        }
        11 => {
            let count = varint(input)?;
            let kinds = if count == 0 { 0 } else { take(input, 1)?[0] };
            skip(input, count, &[kinds >> 4, kinds & 15]).map(|()| Value::Absent)?
        }
        STRUCT => {
            let start = *input;
            Struct::read_nested(input, depth + 1)?;
            Value::Struct(since(start, input))
        }
        _ => return Err(malformed()),
    })
}

impl<'a> Struct<'a> {
    pub(super) fn read(input: &mut &'a [u8]) -> Result<Self> {
        Self::read_nested(input, 0)
    }

    fn read_nested(input: &mut &'a [u8], depth: usize) -> Result<Self> {
        let mut fields = Self::default();
        let mut number = 0i64;
        while let header @ 1.. = take(input, 1)?[0] {
            number = if header >> 4 == 0 {
                zigzag(input)?
            } else {
                number.saturating_add((header >> 4).into())
            };
            // A Boolean field has its value in the wire type.
            let value = if let kind @ (1 | 2) = header & 15 {
                Value::Integer((kind == 1).into())
            } else {
                value(input, header & 15, depth)?
            };
            if let Some(field) = usize::try_from(number)
                .ok()
                .and_then(|number| fields.0.get_mut(number))
            {
                *field = value;
            }
        }
        Ok(fields)
    }

    pub(super) fn integer(&self, field: usize) -> Option<i64> {
        if let Value::Integer(value) = self.0[field] {
            Some(value)
        } else {
            None
        }
    }

    /// A required integer that fits in `T`.
    pub(super) fn number<T: TryFrom<i64>>(&self, field: usize) -> Result<T> {
        self.integer(field)
            .and_then(|value| value.try_into().ok())
            .ok_or_else(malformed)
    }

    pub(super) fn bytes(&self, field: usize) -> Option<&'a [u8]> {
        if let Value::Bytes(bytes) = self.0[field] {
            Some(bytes)
        } else {
            None
        }
    }

    /// An absent struct has no fields.
    pub(super) fn child(&self, field: usize) -> Result<Self> {
        if let Value::Struct(mut bytes) = self.0[field] {
            Self::read(&mut bytes)
        } else {
            Ok(Self::default())
        }
    }

    /// The structs of a list, one after the other.
    pub(super) fn list(&self, field: usize) -> &'a [u8] {
        if let Value::Structs(bytes) = self.0[field] {
            bytes
        } else {
            &[]
        }
    }

    /// The number and content of the field that a union has.
    pub(super) fn variant(&self) -> Result<Option<(usize, Self)>> {
        let field = self
            .0
            .iter()
            .position(|value| matches!(value, Value::Struct(_)));
        field
            .map(|field| Ok((field, self.child(field)?)))
            .transpose()
    }
}
