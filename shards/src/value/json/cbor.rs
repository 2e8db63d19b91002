//! Converts CBOR (RFC 8949) to JSON text. From version 8.8 on, Redis stores documents in this form,
//! with arrays of numbers as the little-endian typed arrays of RFC 8746. It writes no indefinite
//! lengths.

use super::encoding::Tag;
use super::{DEPTH_MAX, Document, SIZE_MAX};
use std::io::Write;

/// The text of a document within the size limit is at most this long: an escape takes six bytes.
const TEXT_BYTES_MAX: usize = 6 * SIZE_MAX;
/// Redis's own tag for an array of bfloat16.
const TAG_BFLOAT16: u64 = 0x1_0000;

/// `None` unless `data` is exactly one item that JSON can express.
pub(super) fn to_text(mut data: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    item(&mut data, 0, &mut text)?;
    data.is_empty().then_some(text)
}

/// Takes an item's major type, its additional information and its argument.
fn head(data: &mut &[u8]) -> Option<(u8, u8, u64)> {
    let first = *data.split_off_first()?;
    let argument = match first & 31 {
        small @ ..24 => small.into(),
        size @ 24..28 => data
            .split_off(..1 << (size - 24))?
            .iter()
            .fold(0, |high, low| high << 8 | u64::from(*low)),
        _ => return None,
    };
    Some((first >> 5, first & 31, argument))
}

fn item(data: &mut &[u8], depth: usize, out: &mut Vec<u8>) -> Option<()> {
    if depth > DEPTH_MAX || out.len() > TEXT_BYTES_MAX {
        return None;
    }
    match head(data)? {
        (0, _, number) => write!(out, "{number}").ok()?,
        (1, _, number) => write!(out, "{}", -1 - i128::from(number)).ok()?,
        (3, _, len) => {
            let text = data.split_off(..usize::try_from(len).ok()?)?;
            Document::of(Tag::of_string(text), text).root().write(out);
        }
        (major @ (4 | 5), _, len) => {
            out.push(if major == 4 { b'[' } else { b'{' });
            for index in 0..len {
                out.extend((index > 0).then_some(b','));
                if major == 5 {
                    // The parser refuses a name that is not a string.
                    item(data, depth + 1, out)?;
                    out.push(b':');
                }
                item(data, depth + 1, out)?;
            }
            out.push(if major == 4 { b']' } else { b'}' });
        }
        (6, _, tag) => {
            let (2, _, len) = head(data)? else {
                return None;
            };
            typed_array(tag, data.split_off(..usize::try_from(len).ok()?)?, out)?;
        }
        (7, 20, _) => out.extend(b"false"),
        (7, 21, _) => out.extend(b"true"),
        (7, 22, _) => out.extend(b"null"),
        (7, size @ 25..28, bits) => float(1 << (size - 24), bits, out)?,
        _ => return None,
    }
    Some(())
}

fn typed_array(tag: u64, bytes: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let width: usize = match tag {
        64 | 72 => 1,
        69 | 77 | 84 | TAG_BFLOAT16 => 2,
        70 | 78 | 85 => 4,
        71 | 79 | 86 => 8,
        _ => return None,
    };
    out.push(b'[');
    for (index, element) in bytes.chunks(width).enumerate() {
        if element.len() < width || out.len() > TEXT_BYTES_MAX {
            return None;
        }
        out.extend((index > 0).then_some(b','));
        let bits = element
            .iter()
            .rfold(0, |high, low| high << 8 | u64::from(*low));
        let unused = 64 - 8 * width;
        match tag {
            ..72 => write!(out, "{bits}").ok()?,
            72..80 => write!(out, "{}", (bits << unused) as i64 >> unused).ok()?,
            TAG_BFLOAT16 => single(bits << 16, out)?,
            _ if width == 4 => single(bits, out)?,
            _ => float(width, bits, out)?,
        }
    }
    out.push(b']');
    Some(())
}

/// Writes an element of a 32-bit array as Redis prints it, with the fewest digits that identify it.
fn single(bits: u64, out: &mut Vec<u8>) -> Option<()> {
    let number = f32::from_bits(bits as u32);
    write!(out, "{number:?}")
        .ok()
        .filter(|()| number.is_finite())
}

/// Writes the exact value of an IEEE 754 number of `width` bytes, with a fraction or an exponent.
fn float(width: usize, bits: u64, out: &mut Vec<u8>) -> Option<()> {
    let number = match width {
        2 if bits & 0x7c00 == 0x7c00 => f64::NAN,
        2 => {
            f64::from(f32::from_bits(
                ((bits & 0x8000) << 16 | (bits & 0x7fff) << 13) as u32,
            )) * 2_f64.powi(112)
        }
        4 => f32::from_bits(bits as u32).into(),
        _ => f64::from_bits(bits),
    };
    write!(out, "{number:?}")
        .ok()
        .filter(|()| number.is_finite())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_every_item_and_survives_damage() {
        let data = [
            &b"\xa2\x62a\"\x89\xf4\xf5\xf6\x18\x64\x3b\xff\xff\xff\xff\xff\xff\xff\xff\xf9\xbe\x00\
                \xfa\x47\xc3\x50\x00"[..],
            b"\xfb\x3f\xf1\x99\x99\x99\x99\x99\x9a\xa0\x61t\x84\xd8\x45\x44\x01\x01\xff\xff\xd8\x48\
              \x42\xfe\x03",
            b"\xd8\x55\x44\x9a\x99\x99\x3e\xda\x00\x01\x00\x00\x42\x40\x40",
        ]
        .concat();
        let expected = r#"{"a\"":[false,true,null,100,-18446744073709551616,-1.5,100000.0,1.1,{}],"t":[[257,65535],[-2,3],[0.3],[3.0]]}"#;
        assert_eq!(to_text(&data).as_deref(), Some(expected.as_bytes()));
        assert!((0..data.len()).all(|len| to_text(&data[..len]).is_none()));
        assert_eq!(
            [
                to_text(&[0x81; 1000]),
                to_text(b"\xf9\x7c\x00"),
                to_text(b"\x00\x00")
            ],
            [None, None, None]
        );
        for (at, byte) in (0..data.len()).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
            let mut damaged = data.clone();
            damaged[at] = byte;
            assert!(to_text(&damaged).is_none_or(|text| !text.is_empty()));
        }
    }
}
