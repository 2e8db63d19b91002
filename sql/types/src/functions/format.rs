//! The string functions that have a syntax of their own: `format`, `parse_ident` and `unistr`.

use super::Call;
use super::string::{length, quote_nullable, repeat};
use crate::datetime::take_while;
use crate::error::{ensure, error};
use crate::limits::check_size;
use crate::{Datum, Error, Result, Type, quote_ident};

/// Expands specifiers of the form `%[position$][-][width]type`. The width can be `*` or
/// `*position$`, which take it from an argument.
pub(super) fn format(c: &Call) -> Result<Datum> {
    let Some(mut rest) = c.optional_text(0) else {
        return Ok(Datum::Null);
    };
    let mut out = String::new();
    let mut last_index = 0;
    let mut argument = |position: Option<i64>| {
        last_index = position.map_or(last_index + 1, |position| position as usize);
        ensure!(
            (1..c.args.len()).contains(&last_index),
            INVALID_PARAMETER_VALUE,
            "too few arguments for format()"
        );
        Ok(last_index)
    };
    while let Some((literal, tail)) = rest.split_once('%') {
        out.push_str(literal);
        rest = tail;
        if let Some(tail) = rest.strip_prefix('%') {
            out.push('%');
            rest = tail;
            continue;
        }
        let position = take_position(&mut rest)?;
        let is_left = !take_while(&mut rest, |next| next == '-').is_empty();
        let width = if let Some(tail) = rest.strip_prefix('*') {
            rest = tail;
            let text = c.output(argument(take_position(&mut rest)?)?);
            let width = text.map(|text| Datum::from_text(&text, Type::Int4, c.env));
            width.transpose()?.and_then(|width| width.as_int())
        } else {
            take_number(&mut rest)?
        };
        let width = width.unwrap_or(0);
        let (kind, tail) = rest.split_at_checked(1).ok_or_else(invalid_specifier)?;
        rest = tail;
        let text = match (kind, c.output(argument(position)?)) {
            ("s", value) => value.unwrap_or_default(),
            ("L", value) => quote_nullable(value.as_deref()),
            ("I", Some(name)) => quote_ident(&name),
            ("I", None) => {
                return Err(error!(
                    NULL_VALUE_NOT_ALLOWED,
                    "null values cannot be formatted as an SQL identifier"
                ));
            }
            _ => return Err(invalid_specifier()),
        };
        let spaces = repeat(" ", width.abs() - length(&text))?;
        out.extend(if is_left || width < 0 {
            [text, spaces]
        } else {
            [spaces, text]
        });
        check_size(out.len())?;
    }
    Ok((out + rest).into())
}

fn invalid_specifier() -> Error {
    error!(INVALID_PARAMETER_VALUE, "invalid format() type specifier")
}

fn take_number(rest: &mut &str) -> Result<Option<i64>> {
    match take_while(rest, |next| next.is_ascii_digit()) {
        "" => Ok(None),
        digits => digits
            .parse::<i32>()
            .map(|number| Some(number.into()))
            .map_err(|_| error!(NUMERIC_VALUE_OUT_OF_RANGE, "number is out of range")),
    }
}

/// Takes a number only if `$` follows it.
fn take_position(rest: &mut &str) -> Result<Option<i64>> {
    let mut ahead = *rest;
    let number = take_number(&mut ahead)?;
    Ok(number.zip(ahead.strip_prefix('$')).map(|(number, tail)| {
        *rest = tail;
        number
    }))
}

/// Unless the call is strict, anything may follow the last name, such as a list of arguments.
pub(super) fn parse_ident(c: &Call) -> Result<Datum> {
    let text = c.text(0)?;
    let invalid = || {
        error!(
            INVALID_PARAMETER_VALUE,
            "string is not a valid identifier: \"{text}\""
        )
    };
    let mut rest = text.trim_ascii();
    let mut names = Vec::new();
    loop {
        names.push(Datum::from(take_name(&mut rest).ok_or_else(invalid)?));
        check_size(size_of_val(&names[..]))?;
        rest = rest.trim_ascii_start();
        match rest.strip_prefix('.') {
            Some(tail) => rest = tail.trim_ascii_start(),
            None if rest.is_empty() || c.optional_bool(1) == Some(false) => return Ok(names.into()),
            None => return Err(invalid()),
        }
    }
}

fn take_name(rest: &mut &str) -> Option<String> {
    let is_letter = |next: char| next.is_ascii_alphabetic() || next == '_' || !next.is_ascii();
    if rest.starts_with(is_letter) {
        let name = take_while(rest, |next| {
            is_letter(next) || next.is_ascii_digit() || next == '$'
        });
        return Some(name.to_ascii_lowercase());
    }
    // A doubled quote ends one part and starts the next.
    let mut parts = Vec::new();
    while let Some(quoted) = rest.strip_prefix('"') {
        let (part, tail) = quoted.split_once('"')?;
        parts.push(part);
        *rest = tail;
    }
    Some(parts.join("\"")).filter(|name| !name.is_empty())
}

pub(super) fn unistr(c: &Call) -> Result<Datum> {
    let mut rest = c.text(0)?;
    // Two escapes can be the halves of one character.
    let mut units: Vec<u16> = Vec::new();
    while let Some((literal, tail)) = rest.split_once('\\') {
        units.extend(literal.encode_utf16());
        let (marker, count) = match tail.as_bytes().first() {
            Some(b'\\') => {
                units.push(b'\\'.into());
                rest = &tail[1..];
                continue;
            }
            Some(b'u') => (1, 4),
            Some(b'+') => (1, 6),
            Some(b'U') => (1, 8),
            _ => (0, 4),
        };
        let code = tail
            .get(marker..marker + count)
            .filter(|digits| !digits.starts_with('+'))
            .and_then(|digits| u32::from_str_radix(digits, 16).ok())
            .ok_or_else(|| Error::syntax("invalid Unicode escape"))?;
        match (u16::try_from(code), char::from_u32(code)) {
            (Ok(unit @ 1..), _) => units.push(unit),
            (Err(_), Some(wide)) => units.extend_from_slice(wide.encode_utf16(&mut [0; 2])),
            _ => {
                return Err(error!(
                    INVALID_PARAMETER_VALUE,
                    "invalid Unicode code point: {code:04X}"
                ));
            }
        }
        rest = &tail[marker + count..];
    }
    let start =
        String::from_utf16(&units).map_err(|_| Error::syntax("invalid Unicode surrogate pair"))?;
    Ok((start + rest).into())
}
