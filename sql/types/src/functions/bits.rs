//! Functions and operators on bit strings.

use super::Call;
use super::registry::Registry;
use crate::error::ensure;
use crate::{Datum, Result, bits};

pub(super) fn register(r: &mut Registry) {
    r.scalar("length bit_length(bit) int4", |c| {
        Ok((c.text(0)?.len() as i64).into())
    });
    r.scalar("bit_count(bit) int8", |c| {
        Ok((c.text(0)?.matches('1').count() as i64).into())
    });
    r.scalar("||(varbit, varbit) varbit", |c| {
        Ok([c.text(0)?, c.text(1)?].concat().into())
    });
    r.scalar("~(bit) bit", |c| {
        Ok(c.text(0)?
            .bytes()
            .map(|digit| char::from(digit ^ 1))
            .collect::<String>()
            .into())
    });
    r.scalar("& | #(bit, bit) bit", combine);
    r.scalar("<< >>(bit, int4) bit", |c| {
        let digits = c.text(0)?.as_bytes();
        let shift = if c.function.name == "<<" {
            c.int(1)?
        } else {
            -c.int(1)?
        };
        let digit = |position: i64| {
            usize::try_from(position + shift)
                .ok()
                .and_then(|from| digits.get(from))
                .map_or('0', |own| char::from(*own))
        };
        Ok((0..digits.len() as i64)
            .map(digit)
            .collect::<String>()
            .into())
    });
    // The binder calls this for a cast, whose result depends on the declared length.
    r.scalar("bits_of_integer(int8, int4) bit", |c| {
        Ok(bits::of_integer(
            c.int(0)?,
            c.int(1)?.clamp(1, 10 << 20) as usize,
        ))
    });
}

pub(super) fn combine(c: &Call) -> Result<Datum> {
    let left = c.text(0)?;
    let right = c.text(1)?;
    ensure!(
        left.len() == right.len(),
        STRING_DATA_LENGTH_MISMATCH,
        "cannot combine bit strings of different sizes"
    );
    let combine = |(a, b): (u8, u8)| match c.function.name {
        "&" | "bit_and" => a & b,
        "|" | "bit_or" => a | b,
        _ => b'0' | (a ^ b),
    };
    Ok(left
        .bytes()
        .zip(right.bytes())
        .map(combine)
        .map(char::from)
        .collect::<String>()
        .into())
}
