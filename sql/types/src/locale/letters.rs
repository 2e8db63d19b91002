//! Letters and their case. In the C library, a character changes case by itself and stays one
//! character, so `ß` has no upper case. ICU maps whole texts.

use icu_casemap::options::TitlecaseOptions;
use icu_casemap::{CaseMapper, TitlecaseMapper};
use icu_locale_core::LanguageIdentifier;
use icu_properties::props::{Alphabetic, GeneralCategory, GeneralCategoryGroup, WordBreak};
use icu_properties::{CodePointMapData, CodePointSetData};

use crate::{Datum, Env, Error, Field, Result};

/// Which characters are letters and have a case.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Letters {
    /// Those of the `C` locale.
    #[default]
    Ascii,
    /// Those of every script.
    Unicode,
    /// The same, except that the case pairs of `i` and `I` are `İ` and `ı`.
    Turkish,
    /// Those of every script, by ICU's rules for this language.
    Icu(&'static str),
}

/// An environment without a session, for constants.
impl Env for Letters {
    fn letters(&self) -> Letters {
        *self
    }
}

impl Letters {
    /// Those of a valid locale of the C library.
    pub(super) fn of_library_locale(name: &str) -> Self {
        if super::is_c_locale(name) {
            Self::Ascii
        } else if name.starts_with("tr_") {
            Self::Turkish
        } else {
            Self::Unicode
        }
    }

    pub(crate) fn to_lower(self, character: char) -> char {
        if self == Self::Turkish && character == 'I' {
            'ı'
        } else if self == Self::Ascii || character.is_ascii() {
            character.to_ascii_lowercase()
        } else {
            CaseMapper::new().simple_lowercase(character)
        }
    }

    pub(crate) fn to_upper(self, character: char) -> char {
        if self == Self::Turkish && character == 'i' {
            'İ'
        } else if self == Self::Ascii || character.is_ascii() {
            character.to_ascii_uppercase()
        } else {
            CaseMapper::new().simple_uppercase(character)
        }
    }

    fn maps_like_ascii(self, text: &str) -> bool {
        text.is_ascii() && !matches!(self, Self::Turkish | Self::Icu("tr"))
    }

    fn icu_language(self) -> Option<LanguageIdentifier> {
        match self {
            Self::Icu(language) => LanguageIdentifier::try_from_str(language).ok(),
            _ => None,
        }
    }

    pub(crate) fn lower(self, text: &str) -> String {
        if self.maps_like_ascii(text) {
            text.to_ascii_lowercase()
        } else if let Some(language) = self.icu_language() {
            let mapped = CaseMapper::new().lowercase_to_string(text, &language);
            mapped.into_owned()
        } else {
            text.chars().map(|next| self.to_lower(next)).collect()
        }
    }

    pub(crate) fn upper(self, text: &str) -> String {
        if self.maps_like_ascii(text) {
            text.to_ascii_uppercase()
        } else if let Some(language) = self.icu_language() {
            let mapped = CaseMapper::new().uppercase_to_string(text, &language);
            mapped.into_owned()
        } else {
            text.chars().map(|next| self.to_upper(next)).collect()
        }
    }

    pub(crate) fn initcap(self, text: &str) -> String {
        if let Some(language) = self.icu_language() {
            let titled = word_segments(text).into_iter().map(|word| {
                let options = TitlecaseOptions::default();
                TitlecaseMapper::new().titlecase_segment_to_string(word, &language, options)
            });
            return titled.collect();
        }
        let pairs = " ".chars().chain(text.chars()).zip(text.chars());
        let cased = pairs.map(|(before, next)| {
            if self.is_alphanumeric(before) {
                self.to_lower(next)
            } else {
                self.to_upper(next)
            }
        });
        cased.collect()
    }

    pub(crate) fn is_alphanumeric(self, character: char) -> bool {
        if self == Self::Ascii || character.is_ascii() {
            return character.is_ascii_alphanumeric();
        }
        CodePointSetData::new::<Alphabetic>().contains(character)
            || category(character) == GeneralCategory::DecimalNumber
    }

    /// Whether a text in lower case can have this character, or its small letter, in places where
    /// that of [`Self::Unicode`] has another.
    pub(crate) fn has_special_case(self, character: char) -> bool {
        match self {
            Self::Ascii | Self::Unicode => false,
            Self::Turkish => "iIıİ".contains(character),
            Self::Icu("tr" | "lt") if "iIıìÌíÍĩĨ".contains(character) => true,
            Self::Icu(_) => "İΣσς".contains(character) || is_mark(character),
        }
    }

    /// A `citext` value that ignores the case of these letters. Its key follows no language, so
    /// this fails for a text that has another lower case in theirs.
    pub(crate) fn citext(self, text: &str) -> Result<Datum> {
        if matches!(self, Self::Turkish | Self::Icu(_))
            && self.lower(text) != Self::Unicode.lower(text)
        {
            let feature = "a citext value with a capital that this locale lowers in its own way";
            return Err(Error::unsupported(feature)
                .with_hint("Store lower(value), or use text with a nondeterministic collation."));
        }
        // Both variants have the same key unless another letter is in upper case.
        let is_capital = |next: char| !next.is_ascii() && self.to_lower(next) != next;
        Ok(if text.chars().any(is_capital) {
            Datum::UnicodeCitext(text.into())
        } else {
            Datum::Citext(text.into())
        })
    }

    /// Makes the `citext` values in one that was read from the binary format ignore the case of
    /// these letters.
    pub fn apply_to(self, value: &Datum) -> Result<Datum> {
        match value {
            Datum::Citext(text) => self.citext(text),
            Datum::Record(fields) => {
                let fields = fields.iter().map(|field| {
                    let value = self.apply_to(&field.value)?;
                    Ok(Field {
                        value,
                        ..field.clone()
                    })
                });
                fields.collect::<Result<_>>().map(Datum::Record)
            }
            _ => value.map_items(|item| self.apply_to(item)),
        }
    }
}

/// Splits a text at the word boundaries of Unicode's annex 29, as far as they affect case. As in
/// ICU 72, a colon ends a word and `@` does not.
fn word_segments(text: &str) -> Vec<&str> {
    use WordBreak as W;
    let classes = text.char_indices().map(|(offset, next)| match next {
        ':' => (offset, W::Other),
        '@' => (offset, W::ALetter),
        _ => (offset, CodePointMapData::<W>::new().get(next)),
    });
    let (offsets, classes): (Vec<usize>, Vec<W>) = classes
        .filter(|(_, class)| !matches!(*class, W::Extend | W::Format | W::ZWJ))
        .unzip();
    let is_word = |at: usize| matches!(classes[at], W::ALetter | W::Numeric | W::ExtendNumLet);
    let joins_neighbors = |at: usize| {
        matches!(
            classes[at.saturating_sub(1)..classes.len().min(at + 2)],
            [
                W::ALetter,
                W::MidLetter | W::MidNumLet | W::SingleQuote,
                W::ALetter
            ] | [
                W::Numeric,
                W::MidNum | W::MidNumLet | W::SingleQuote,
                W::Numeric
            ]
        )
    };
    let mut segments = Vec::new();
    let mut start = 0;
    for (at, &offset) in offsets.iter().enumerate().skip(1) {
        if !((is_word(at - 1) && is_word(at)) || joins_neighbors(at - 1) || joins_neighbors(at)) {
            segments.push(&text[start..offset]);
            start = offset;
        }
    }
    segments.push(&text[start..]);
    segments
}

pub(crate) fn category(character: char) -> GeneralCategory {
    CodePointMapData::<GeneralCategory>::new().get(character)
}

/// Whether it is an accent or another mark that belongs to the character before it.
pub(crate) fn is_mark(character: char) -> bool {
    GeneralCategoryGroup::Mark.contains(category(character))
}
