//! `macaddr` and `macaddr8`, which are stored as their six or eight bytes.

use crate::error::error;
use crate::format::Format;
use crate::text::invalid_input;
use crate::{Datum, Env, Result, Type};

/// What EUI-64 puts in the middle of a six-byte address.
const FILLER: [u8; 2] = [0xff, 0xfe];

pub(crate) const SHORT_FORMAT: Format = Format {
    parse: |text, _| parse(text, Type::MacAddr),
    print,
    receive: |reader| Ok(reader.take::<6>()?[..].into()),
    send,
};

pub(crate) const LONG_FORMAT: Format = Format {
    parse: |text, _| parse(text, Type::MacAddr8),
    print,
    receive: |reader| match reader.0.len() {
        6 => resize(&reader.take::<6>()?, Type::MacAddr8),
        _ => Ok(reader.take::<8>()?[..].into()),
    },
    send,
};

/// The digits can be grouped by one kind of separator.
fn parse(text: &str, ty: Type) -> Result<Datum> {
    let trimmed = text.trim_ascii();
    let separator = trimmed.chars().find(|next| ":-.".contains(*next));
    let groups: Vec<_> = trimmed.split(separator.unwrap_or(':')).collect();
    let lengths: Vec<_> = groups.iter().map(|group| group.len()).collect();
    let digits = match (ty, &lengths[..], separator) {
        (Type::MacAddr, [_, _, _, _, _, _], Some(':' | '-'))
            if lengths.iter().all(|length| (1..=2).contains(length)) =>
        {
            Some(groups.iter().map(|group| format!("{group:0>2}")).collect())
        }
        (Type::MacAddr, [12], _)
        | (_, [6, 6], Some(':' | '-'))
        | (_, [4, 4, 4], Some('.' | '-')) => Some(groups.concat()),
        (Type::MacAddr, ..) => None,
        _ => lengths
            .iter()
            .all(|length| *length > 0 && length.is_multiple_of(2))
            .then(|| groups.concat()),
    };
    match digits.and_then(|digits: String| hex::decode(digits).ok()) {
        Some(bytes) if matches!(bytes.len(), 6 | 8) => resize(&bytes, ty),
        _ => Err(invalid_input(ty, text)),
    }
}

pub(crate) fn resize(bytes: &[u8], to: Type) -> Result<Datum> {
    match (bytes.len(), to) {
        (6, Type::MacAddr8) => Ok([&bytes[..3], &FILLER, &bytes[3..]].concat()[..].into()),
        (8, Type::MacAddr) if bytes[3..5] == FILLER => {
            Ok([&bytes[..3], &bytes[5..]].concat()[..].into())
        }
        (8, Type::MacAddr) => Err(error!(
            NUMERIC_VALUE_OUT_OF_RANGE,
            "macaddr8 data out of range to convert to macaddr"
        )),
        _ => Ok(bytes.into()),
    }
}

fn print(value: &Datum, _: &dyn Env) -> Result<String> {
    let pairs = value.as_bytes().iter().map(|byte| format!("{byte:02x}"));
    Ok(Vec::from_iter(pairs).join(":"))
}

fn send(value: &Datum, out: &mut Vec<u8>) -> Result<()> {
    out.extend_from_slice(value.as_bytes());
    Ok(())
}
