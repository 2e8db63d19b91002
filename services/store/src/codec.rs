//! LEB128 integers and length-prefixed byte strings.

use crate::varint;
use integer_encoding::VarInt;

pub(crate) fn put_numbers<const N: usize>(out: &mut Vec<u8>, numbers: [u64; N]) {
    for number in numbers {
        varint::put(number, out);
    }
}

pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_numbers(out, [bytes.len() as u64]);
    out.extend_from_slice(bytes);
}

/// Unlike [`varint::take`], this accepts a number that is not in its shortest form.
pub(crate) fn take_number(input: &mut &[u8]) -> Option<u64> {
    let (number, len) = u64::decode_var(input)?;
    *input = &input[len..];
    Some(number)
}

pub(crate) fn take_bytes<'a>(input: &mut &'a [u8], len_max: usize) -> Option<&'a [u8]> {
    let len = usize::try_from(take_number(input)?)
        .ok()
        .filter(|len| *len <= len_max)?;
    input.split_off(..len)
}
