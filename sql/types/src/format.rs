//! The text and binary formats of the types whose values borrow another type's [`Datum`] variant.

use crate::binary::Reader;
use crate::{Datum, Env, Result, Type};

/// `print` and `send` fail only for a value of another type.
pub(crate) struct Format {
    pub(crate) parse: fn(&str, &dyn Env) -> Result<Datum>,
    pub(crate) print: fn(&Datum, &dyn Env) -> Result<String>,
    pub(crate) receive: fn(&mut Reader) -> Result<Datum>,
    pub(crate) send: fn(&Datum, &mut Vec<u8>) -> Result<()>,
}

impl Format {
    #[inline]
    pub(crate) fn of(ty: Type) -> Option<&'static Format> {
        Some(match ty {
            Type::TimeTz => &crate::datetime::ZONED_TIME_FORMAT,
            Type::JsonPath => &crate::jsonpath::FORMAT,
            Type::Money => &crate::money::FORMAT,
            Type::MacAddr => &crate::mac::SHORT_FORMAT,
            Type::MacAddr8 => &crate::mac::LONG_FORMAT,
            Type::Ltree => &crate::ltree::PATH_FORMAT,
            Type::Lquery => &crate::ltree::PATTERN_FORMAT,
            Type::LtxtQuery => &crate::ltree::SEARCH_FORMAT,
            Type::Vector => &crate::vector::FORMAT,
            Type::HalfVector => &crate::vector::HALF_FORMAT,
            _ => return None,
        })
    }
}

/// The binary format of some types is this number, followed by their text.
const TEXT_VERSION: u8 = 1;

pub(crate) fn receive_versioned_text(reader: &mut Reader, ty: Type) -> Result<Datum> {
    crate::error::ensure!(
        reader.take()? == [TEXT_VERSION],
        INVALID_BINARY_REPRESENTATION,
        "unsupported {ty} version number"
    );
    reader.text(ty)
}

pub(crate) fn send_versioned_text(text: &str, out: &mut Vec<u8>) -> Result<()> {
    out.push(TEXT_VERSION);
    out.extend_from_slice(text.as_bytes());
    Ok(())
}

/// The text of a value that is stored as its canonical text.
pub(crate) fn stored_text(value: &Datum) -> &str {
    value.as_str().unwrap_or_default()
}
