//! Splits TAG and TEXT values into terms. Documents and queries use the same rules.

use std::borrow::Cow;
use unicode_segmentation::UnicodeSegmentation;

/// How a field's value becomes terms.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Tokenizer {
    /// Split at the separator, and trimmed.
    Tags { separator: u8, is_case_sensitive: bool },
    /// Runs of letters, digits and underscores, with their combining marks and joiners.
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
                value.utf8_chunks().flat_map(|chunk| words(chunk.valid())).map(str::as_bytes).filter_map(term).for_each(visit);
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

/// Splits at the grapheme clusters that do not start with a word character. Some of the pieces are empty.
fn words(text: &str) -> impl Iterator<Item = &str> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let (ascii, other) = if text.is_ascii() { (text, "") } else { ("", text) };
    let separators = other.grapheme_indices(true).filter(move |(_, cluster)| !cluster.starts_with(is_word));
    let pieces = separators
        .chain([(other.len(), "")])
        .scan(0, move |start, (end, separator)| Some(&other[std::mem::replace(start, end + separator.len())..end]));
    ascii.split(move |c| !is_word(c)).chain(pieces)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn combining_marks_stay_in_their_word() {
        for (text, words) in [
            ("ข่าว ข้าว", " ข่าว ข้าว "),
            ("பல, பல்.", " பல பல் "),
            ("हिन्दी।भाषा", " हिन्दी भाषा "),
            ("Cafe\u{301}s—cafe", " cafe\u{301}s cafe "),
            ("می\u{200c}خواهم", " می\u{200c}خواهم "),
            ("é-1_2 ❤\u{fe0f}x \u{301}y", " é 1_2 x y "),
        ] {
            assert_eq!(Tokenizer::Words.joined(text.as_bytes()), words);
        }
    }
}
