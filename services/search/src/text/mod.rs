//! Turns TAG and TEXT values into terms. Documents and queries use the same rules.
//!
//! A document keeps each TEXT field in *analyzed form*: its terms in order, with a space on both
//! sides of each. A phrase match is then a substring search, and so is counting a term.

pub(crate) mod language;
pub(crate) mod pattern;
mod stop_words;

use std::borrow::Cow;
use std::ops::Range;
use stop_words::StopWords;
use unicode_segmentation::UnicodeSegmentation;

/// Stands between the values of a multi-valued field in analyzed form, so that no phrase spans two
/// of them.
pub(crate) const VALUE_BREAK: &[u8] = b"\n";
/// The term of an empty TEXT value in a field with `INDEXEMPTY`.
pub(crate) const EMPTY_TEXT: &[u8] = b"\0";

/// How a TAG value is split into tags.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct TagOptions {
    pub(crate) separator: Option<u8>,
    pub(crate) is_case_sensitive: bool,
    pub(crate) indexes_empty: bool,
}

impl TagOptions {
    pub(crate) fn split(self, value: &[u8]) -> impl Iterator<Item = Cow<'_, [u8]>> {
        let tags = value
            .split(move |byte| Some(*byte) == self.separator)
            .map(<[u8]>::trim_ascii);
        tags.filter(move |tag| self.indexes_empty || !tag.is_empty())
            .map(move |tag| self.normalize(tag))
    }

    pub(crate) fn normalize(self, tag: &[u8]) -> Cow<'_, [u8]> {
        if self.is_case_sensitive {
            Cow::Borrowed(tag)
        } else {
            fold_case(tag)
        }
    }
}

/// How a TEXT value is split into terms.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Analyzer {
    /// Whether a run of letters is split further at Unicode word boundaries, as between Han
    /// characters.
    pub(crate) uses_word_boundaries: bool,
    pub(crate) stop_words: StopWords,
}

impl Analyzer {
    /// Visits the position and the case-folded form of every word, including stop words.
    pub(crate) fn each_word<'a>(
        &self,
        value: &'a [u8],
        mut visit: impl FnMut(Range<usize>, Cow<'a, [u8]>),
    ) {
        let mut emit = |word: &'a str| {
            let start = word.as_ptr().addr() - value.as_ptr().addr();
            visit(start..start + word.len(), fold_case(word.as_bytes()));
        };
        for run in value
            .utf8_chunks()
            .flat_map(|chunk| letter_runs(chunk.valid()))
            .filter(|run| !run.is_empty())
        {
            if self.uses_word_boundaries && !run.is_ascii() {
                run.split_word_bounds().for_each(&mut emit)
            } else {
                emit(run)
            }
        }
    }

    pub(crate) fn is_stop_word(&self, word: &[u8]) -> bool {
        self.stop_words.contains(word)
    }

    /// Appends the terms of `value` to an analyzed form, which must end with a space.
    pub(crate) fn analyze(&self, value: &[u8], keeps_stop_words: bool, analyzed: &mut Vec<u8>) {
        let mut append = |word: &[u8]| {
            if keeps_stop_words || !self.is_stop_word(word) {
                analyzed.extend_from_slice(word);
                analyzed.push(b' ');
            }
        };
        if !value.is_ascii() {
            return self.each_word(value, |_, word| append(&word));
        }
        // A write waits for this, so ASCII is folded in one pass and never decoded.
        let mut folded = value.to_vec();
        for byte in &mut folded {
            let is_word = byte.is_ascii_alphanumeric() | (*byte == b'_');
            *byte = if is_word {
                byte.to_ascii_lowercase()
            } else {
                b' '
            };
        }
        tokens(&folded).for_each(append);
    }
}

/// The terms and value breaks of an analyzed form.
pub(crate) fn tokens(analyzed: &[u8]) -> impl Iterator<Item = &[u8]> {
    analyzed
        .split(|byte| *byte == b' ')
        .filter(|token| !token.is_empty())
}

/// The terms of an analyzed form.
pub(crate) fn terms(analyzed: &[u8]) -> impl Iterator<Item = &[u8]> {
    tokens(analyzed).filter(|token| *token != VALUE_BREAK)
}

/// Folds case one character at a time, so that a prefix folds like the whole term.
pub(crate) fn fold_case(term: &[u8]) -> Cow<'_, [u8]> {
    if term
        .iter()
        .all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase())
    {
        return Cow::Borrowed(term);
    }
    Cow::Owned(match str::from_utf8(term) {
        Ok(text) if !text.is_ascii() => text
            .chars()
            .flat_map(char::to_lowercase)
            .map(|c| if c == 'ς' { 'σ' } else { c })
            .collect::<String>()
            .into_bytes(),
        _ => term.to_ascii_lowercase(),
    })
}

/// Runs of letters, digits and underscores, with their combining marks and joiners. Some of them
/// are empty.
fn letter_runs(text: &str) -> impl Iterator<Item = &str> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let (ascii, other) = if text.is_ascii() {
        (text, "")
    } else {
        ("", text)
    };
    let separators = other
        .grapheme_indices(true)
        .filter(move |(_, cluster)| !cluster.starts_with(is_word));
    let pieces = separators
        .chain([(other.len(), "")])
        .scan(0, move |start, (end, separator)| {
            Some(&other[std::mem::replace(start, end + separator.len())..end])
        });
    ascii.split(move |c| !is_word(c)).chain(pieces)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn analyze(text: &str, uses_word_boundaries: bool) -> String {
        let mut analyzed = vec![b' '];
        Analyzer {
            uses_word_boundaries,
            stop_words: StopWords::default(),
        }
        .analyze(text.as_bytes(), false, &mut analyzed);
        String::from_utf8(analyzed).unwrap()
    }

    #[test]
    fn combining_marks_stay_in_their_word() {
        for (text, words) in [
            ("பல, பல்.", " பல பல் "),
            ("हिन्दी।भाषा", " हिन्दी भाषा "),
            ("Cafe\u{301}s—cafe", " cafe\u{301}s cafe "),
            ("می\u{200c}خواهم", " می\u{200c}خواهم "),
            ("é-1_2 ❤\u{fe0f}x \u{301}y", " é 1_2 x y "),
        ] {
            assert_eq!([analyze(text, false), analyze(text, true)], [words; 2]);
        }
    }

    #[test]
    fn ascii_has_the_same_words_beside_other_text() {
        let ascii: String = (0..128).flat_map(|code| ['A', char::from(code)]).collect();
        let with_other = analyze(&format!("é {ascii}"), true);
        assert_eq!(with_other, format!(" é{}", analyze(&ascii, true)));
    }

    #[test]
    fn word_boundaries_split_scripts_without_spaces() {
        assert_eq!(analyze("ข่าว 東京タワーへ", false), " ข่าว 東京タワーへ ");
        assert_eq!(analyze("ข่าว 東京タワーへ", true), " ข่ า ว 東 京 タワー へ ");
    }
}
