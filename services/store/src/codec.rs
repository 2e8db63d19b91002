//! LEB128 integers and length-prefixed byte strings.

pub(crate) fn put_numbers<const N: usize>(out: &mut Vec<u8>, numbers: [u64; N]) {
    for mut number in numbers {
        while number >= 0x80 {
            out.push(number as u8 | 0x80);
            number >>= 7;
        }
        out.push(number as u8);
    }
}

pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_numbers(out, [bytes.len() as u64]);
    out.extend_from_slice(bytes);
}

pub(crate) fn take_number(input: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *input.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

pub(crate) fn take_bytes<'a>(input: &mut &'a [u8], len_max: usize) -> Option<&'a [u8]> {
    let len = usize::try_from(take_number(input)?)
        .ok()
        .filter(|len| *len <= len_max)?;
    input.split_off(..len)
}
