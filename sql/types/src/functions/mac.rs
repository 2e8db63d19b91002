//! Functions and operators on MAC addresses.

use super::Call;
use super::registry::Registry;
use crate::{Datum, Result};

/// The bytes that name the manufacturer.
const PREFIX_BYTES: usize = 3;
/// Marks a modified EUI-64 address, in its first byte.
const SEVENTH_BIT: u8 = 0x02;

pub(super) fn register(r: &mut Registry) {
    r.scalar("trunc(T) T for macaddr macaddr8", |c| {
        edited(c, |bytes| bytes[PREFIX_BYTES..].fill(0))
    });
    r.scalar("macaddr8_set7bit(macaddr8) macaddr8", |c| {
        edited(c, |bytes| bytes[0] |= SEVENTH_BIT)
    });
    r.scalar("~(T) T for macaddr macaddr8", |c| {
        edited(c, |bytes| bytes.iter_mut().for_each(|byte| *byte = !*byte))
    });
    r.scalar("& |(T, T) T for macaddr macaddr8", |c| {
        let pairs = c.bytes(0)?.iter().zip(c.bytes(1)?);
        let combined = pairs.map(|(a, b)| if c.function.name == "&" { a & b } else { a | b });
        Ok(Datum::Bytea(combined.collect()))
    });
}

fn edited(c: &Call, edit: fn(&mut [u8])) -> Result<Datum> {
    let mut bytes = c.bytes(0)?.to_vec();
    edit(&mut bytes);
    Ok(Datum::Bytea(bytes.into()))
}
