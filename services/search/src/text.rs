//! Splits TAG and TEXT values into terms. Documents and queries use the same rules.

use std::borrow::Cow;

/// How a field's value becomes terms.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Tokenizer {
    /// Split at the separator, and trimmed.
    Tags { separator: u8, is_case_sensitive: bool },
    /// Runs of letters, digits and underscores.
    Words,
}

impl Tokenizer {
    /// Visits the terms of `value` in order.
    pub(crate) fn each<'a>(self, value: &'a [u8], visit: impl FnMut(Cow<'a, [u8]>)) {
        let term = |text: &'a [u8]| (!text.is_empty()).then(|| self.normalize(text));
        match self {
            Tokenizer::Tags { separator, .. } => {
                value.split(|byte| *byte == separator).map(<[u8]>::trim_ascii).filter_map(term).for_each(visit);
            }
            Tokenizer::Words => {
                let words = value.utf8_chunks().flat_map(|chunk| chunk.valid().split(|c: char| !c.is_alphanumeric() && c != '_'));
                words.map(str::as_bytes).filter_map(term).for_each(visit);
            }
        }
    }

    /// Folds case one character at a time, so that a prefix folds like the whole term.
    pub(crate) fn normalize(self, term: &[u8]) -> Cow<'_, [u8]> {
        let is_folded = |byte: &u8| byte.is_ascii() && !byte.is_ascii_uppercase();
        if matches!(self, Tokenizer::Tags { is_case_sensitive: true, .. }) || term.iter().all(is_folded) {
            return Cow::Borrowed(term);
        }
        Cow::Owned(match str::from_utf8(term) {
            Ok(text) => text.chars().flat_map(char::to_lowercase).map(|c| if c == 'ς' { 'σ' } else { c }).collect::<String>().into_bytes(),
            Err(_) => term.to_ascii_lowercase(),
        })
    }

    /// The terms with a space on both sides of each, so that a phrase match is a substring search.
    pub(crate) fn joined(self, value: &[u8]) -> String {
        let mut joined = String::from(" ");
        self.each(value, |term| joined.extend([&*String::from_utf8_lossy(&term), " "]));
        joined
    }
}
