//! Searching and editing `bytea` and bit strings. A bit string has one digit in each byte, so the
//! two share most of their functions.

use super::Call;
use super::registry::Registry;
use super::string::range;
use crate::cast::fit_integer;
use crate::error::ensure;
use crate::{Datum, Result, Type, utf8};

pub(super) fn register(r: &mut Registry) {
    r.scalar("position(T, T) int4 for bytea bit", |c| {
        let (whole, part) = (units(c, 0), units(c, 1));
        // PostgreSQL finds nothing in an empty bit string, not even another.
        if whole.is_empty() && c.ty(0) == Type::Bit {
            return Ok(0.into());
        }
        Ok(memchr::memmem::find(whole, part)
            .map_or(0, |at| at as i64 + 1)
            .into())
    });
    r.scalar("substring(bit, int4, int4?) bit", |c| {
        result(c, slice(units(c, 0), c.int(1)?, c.optional_int(2))?)
    });
    r.scalar("overlay(T, T, int4, int4?) T for bytea bit", |c| {
        let (whole, insert) = (units(c, 0), units(c, 1));
        let start = c.int(2)?;
        let head = slice(whole, 1, Some(start - 1))?;
        let end = start + c.optional_int(3).unwrap_or(insert.len() as i64);
        fit_integer(Some(end), Type::Int4)?;
        result(c, &[head, insert, slice(whole, end, None)?].concat())
    });
    r.scalar("btrim ltrim rtrim(bytea, bytea) bytea", |c| {
        let mut is_trimmed = [false; 256];
        c.bytes(1)?
            .iter()
            .for_each(|byte| is_trimmed[usize::from(*byte)] = true);
        let is_kept = |byte: &u8| !is_trimmed[usize::from(*byte)];
        let mut bytes = c.bytes(0)?;
        if c.function.name != "rtrim" {
            bytes = &bytes[bytes.iter().position(is_kept).unwrap_or(bytes.len())..];
        }
        if c.function.name != "ltrim" {
            bytes = &bytes[..bytes.iter().rposition(is_kept).map_or(0, |last| last + 1)];
        }
        Ok(bytes.into())
    });
    r.scalar("octet_length(bit) int4", |c| {
        Ok((c.text(0)?.len().div_ceil(8) as i64).into())
    });
    r.scalar("bit_count(bytea) int8", |c| {
        let counts = c.bytes(0)?.iter().map(|byte| i64::from(byte.count_ones()));
        Ok(counts.sum::<i64>().into())
    });
    r.scalar("get_bit(bytea, int8) int4; get_bit(bit, int4) int4", |c| {
        let (position, mask) = bit(c)?;
        Ok(i64::from(units(c, 0)[position] & mask != 0).into())
    });
    r.scalar(
        "set_bit(bytea, int8, int4) bytea; set_bit(bit, int4, int4) bit",
        |c| {
            let (position, mask) = bit(c)?;
            let value = c.int(2)?;
            ensure!(
                matches!(value, 0 | 1),
                INVALID_PARAMETER_VALUE,
                "new bit must be 0 or 1"
            );
            let mut units = units(c, 0).to_vec();
            units[position] = units[position] & !mask | (mask * value as u8);
            result(c, &units)
        },
    );
    r.scalar("set_byte(bytea, int4, int4) bytea", |c| {
        let mut bytes = c.bytes(0)?.to_vec();
        let position = index(c, bytes.len())?;
        bytes[position] = c.int(2)? as u8;
        result(c, &bytes)
    });
}

fn units<'a>(c: &Call<'a>, index: usize) -> &'a [u8] {
    c.args[index]
        .as_str()
        .map_or(c.args[index].as_bytes(), str::as_bytes)
}

fn result(c: &Call, units: &[u8]) -> Result<Datum> {
    if c.ret() == Type::Bit {
        utf8(units).map(Datum::from)
    } else {
        Ok(units.into())
    }
}

pub(super) fn slice(units: &[u8], start: i64, length: Option<i64>) -> Result<&[u8]> {
    let range = range(start, length)?;
    let clamp = |index: i64| index.clamp(0, units.len() as i64) as usize;
    Ok(&units[clamp(range.start)..clamp(range.end)])
}

/// The second argument, which must be less than `count`.
fn index(c: &Call, count: usize) -> Result<usize> {
    let index = c.int(1)?;
    ensure!(
        (0..count as i64).contains(&index),
        ARRAY_SUBSCRIPT_ERROR,
        "index {index} out of valid range, 0..{}",
        count as i64 - 1
    );
    Ok(index as usize)
}

/// The byte and the mask of the bit that the second argument numbers. The digits `0` and `1`
/// differ in their lowest bit.
fn bit(c: &Call) -> Result<(usize, u8)> {
    let bits_per_unit = if c.ty(0) == Type::Bit { 1 } else { 8 };
    let index = index(c, units(c, 0).len() * bits_per_unit)?;
    Ok((index / bits_per_unit, 1 << (index % bits_per_unit)))
}
