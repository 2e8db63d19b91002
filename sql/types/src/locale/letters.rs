//! Letters and their case. As in the C library, a character changes case by itself and stays one
//! character, so `ß` has no upper case.

use icu_casemap::CaseMapper;
use icu_properties::props::{Alphabetic, GeneralCategory, GeneralCategoryGroup};
use icu_properties::{CodePointMapData, CodePointSetData};

use crate::{Datum, Env, Field};

/// Which characters are letters and have a case.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Letters {
    /// Those of the `C` locale.
    #[default]
    Ascii,
    /// Those of every script.
    Unicode,
}

/// An environment without a session, for constants.
impl Env for Letters {
    fn letters(&self) -> Letters {
        *self
    }
}

impl Letters {
    pub(crate) fn to_lower(self, character: char) -> char {
        if self == Self::Ascii || character.is_ascii() {
            character.to_ascii_lowercase()
        } else {
            CaseMapper::new().simple_lowercase(character)
        }
    }

    pub(crate) fn to_upper(self, character: char) -> char {
        if self == Self::Ascii || character.is_ascii() {
            character.to_ascii_uppercase()
        } else {
            CaseMapper::new().simple_uppercase(character)
        }
    }

    pub(crate) fn lower(self, text: &str) -> String {
        if text.is_ascii() {
            return text.to_ascii_lowercase();
        }
        text.chars().map(|next| self.to_lower(next)).collect()
    }

    pub(crate) fn upper(self, text: &str) -> String {
        if text.is_ascii() {
            return text.to_ascii_uppercase();
        }
        text.chars().map(|next| self.to_upper(next)).collect()
    }

    pub(crate) fn is_alphanumeric(self, character: char) -> bool {
        if self == Self::Ascii || character.is_ascii() {
            return character.is_ascii_alphanumeric();
        }
        CodePointSetData::new::<Alphabetic>().contains(character)
            || category(character) == GeneralCategory::DecimalNumber
    }

    /// A `citext` value that ignores the case of these letters.
    pub(crate) fn citext(self, text: &str) -> Datum {
        // Both variants have the same key unless another letter is in upper case.
        if text
            .chars()
            .any(|next| !next.is_ascii() && self.to_lower(next) != next)
        {
            Datum::UnicodeCitext(text.into())
        } else {
            Datum::Citext(text.into())
        }
    }

    /// Makes the `citext` values in one that was read from the binary format ignore the case of
    /// these letters.
    pub fn apply_to(self, value: &Datum) -> Datum {
        match value {
            Datum::Citext(text) => self.citext(text),
            Datum::Record(fields) => {
                let fields = fields.iter().map(|field| Field {
                    value: self.apply_to(&field.value),
                    ..field.clone()
                });
                Datum::Record(fields.collect())
            }
            Datum::Array(_) | Datum::ShapedArray(_) => value
                .map_items(|item| Ok(self.apply_to(item)))
                .unwrap_or_else(|_| value.clone()),
            _ => value.clone(),
        }
    }
}

pub(crate) fn category(character: char) -> GeneralCategory {
    CodePointMapData::<GeneralCategory>::new().get(character)
}

/// Whether it is an accent or another mark that belongs to the character before it.
pub(crate) fn is_mark(character: char) -> bool {
    GeneralCategoryGroup::Mark.contains(category(character))
}
