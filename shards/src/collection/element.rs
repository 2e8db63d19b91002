//! An element of a collection, which may be stored as an integer instead of its digits.

use crate::number::{Digits, parse_i64};
use std::ops::Deref;

/// A shorter number takes no more space as text.
const INTEGER_TEXT_BYTES_MIN: usize = 3;

/// An element as it is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Element<'a> {
    Text(&'a [u8]),
    Integer(i64),
}

impl<'a> Element<'a> {
    /// The smallest form of these bytes. Equal bytes give equal elements.
    #[inline]
    pub(crate) fn of(bytes: &'a [u8]) -> Element<'a> {
        // Letters sort after the digits and the minus sign.
        let may_be_integer = bytes.len() >= INTEGER_TEXT_BYTES_MIN && bytes[0] <= b'9';
        match may_be_integer.then(|| parse_i64(bytes)) {
            Some(Some(value)) => Element::Integer(value),
            _ => Element::Text(bytes),
        }
    }

    /// [`Element::of`] its bytes.
    #[inline]
    pub(crate) fn smallest(self) -> Element<'a> {
        match self {
            Element::Text(bytes) => Element::of(bytes),
            integer => integer,
        }
    }

    /// Whether this is an integer that [`Element::of`] would have left as text.
    #[inline]
    pub(crate) fn is_shorter_as_text(self) -> bool {
        matches!(self, Element::Integer(-9..=99))
    }

    /// The bytes that a client has sent.
    #[inline]
    pub(crate) fn text(self) -> Text<'a> {
        match self {
            Element::Text(bytes) => Text::Borrowed(bytes),
            Element::Integer(value) => Text::Digits(Digits::of_i64(value)),
        }
    }

    /// Passes [`Element::text`] to `read`, which saves text a second branch.
    #[inline(always)]
    pub(crate) fn read<R>(self, read: impl FnOnce(&[u8]) -> R) -> R {
        let digits;
        read(match self {
            Element::Text(bytes) => bytes,
            Element::Integer(value) => {
                digits = Digits::of_i64(value);
                digits.as_bytes()
            }
        })
    }

    /// Its value, if Redis would store it as an integer.
    #[inline]
    pub(crate) fn integer(self) -> Option<i64> {
        match self {
            Element::Text(bytes) => parse_i64(bytes),
            Element::Integer(value) => Some(value),
        }
    }
}

/// The bytes of an element.
#[derive(Clone, Copy)]
pub(crate) enum Text<'a> {
    Borrowed(&'a [u8]),
    Digits(Digits),
}

impl Deref for Text<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Text::Borrowed(bytes) => bytes,
            Text::Digits(digits) => digits.as_bytes(),
        }
    }
}

/// Bytes to compare elements with, whichever form those have.
#[derive(Clone, Copy)]
pub(crate) struct Needle<'a> {
    pub(crate) text: &'a [u8],
    /// The value of its integer form, if it has one.
    pub(crate) integer: Option<i64>,
}

impl<'a> Needle<'a> {
    #[inline]
    pub(crate) fn of(text: &'a [u8]) -> Needle<'a> {
        let integer = match Element::of(text) {
            Element::Integer(value) => Some(value),
            Element::Text(_) => None,
        };
        Needle { text, integer }
    }

    /// [`Element::of`] its bytes.
    #[inline]
    pub(crate) fn element(&self) -> Element<'a> {
        self.integer
            .map_or(Element::Text(self.text), Element::Integer)
    }

    #[inline(always)]
    pub(crate) fn matches(&self, element: Element<'_>) -> bool {
        match element {
            // Neighbors often have the same length and prefix. The last byte saves most calls.
            Element::Text(bytes) => {
                bytes.len() == self.text.len()
                    && bytes.last() == self.text.last()
                    && bytes == self.text
            }
            Element::Integer(value) => self.integer == Some(value),
        }
    }
}
