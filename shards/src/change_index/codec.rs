//! The encoding of the index's rows and pages: varints and length-prefixed strings.

use crate::wal::varint;

pub(super) fn put_numbers<const N: usize>(out: &mut Vec<u8>, numbers: [u64; N]) {
    // Most take one byte each, and are then appended at once.
    if numbers.iter().all(|number| *number < 0x80) {
        return out.extend_from_slice(&numbers.map(|number| number as u8));
    }
    for number in numbers {
        varint::put(number, out);
    }
}

pub(super) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    varint::put(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

pub(super) fn put_list<T>(out: &mut Vec<u8>, items: &[T], put: impl Fn(&mut Vec<u8>, &T)) {
    varint::put(items.len() as u64, out);
    items.iter().for_each(|item| put(out, item));
}

pub(super) fn take_numbers<const N: usize>(input: &mut &[u8]) -> Option<[u64; N]> {
    let mut numbers = [0; N];
    for number in &mut numbers {
        *number = varint::take(input)?;
    }
    Some(numbers)
}

pub(super) fn take_bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(varint::take(input)?).ok()?;
    input.split_off(..length)
}

pub(super) fn take_text(input: &mut &[u8]) -> Option<String> {
    String::from_utf8(take_bytes(input)?.to_vec()).ok()
}

pub(super) fn take_list<T>(
    input: &mut &[u8],
    take: impl Fn(&mut &[u8]) -> Option<T>,
) -> Option<Vec<T>> {
    (0..varint::take(input)?).map(|_| take(input)).collect()
}
