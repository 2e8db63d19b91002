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

/// Stands for an escaped space or control character, which would split a term in analyzed form.
const ESCAPED_SPACE: u8 = 0x1f;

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
    /// Whether a backslash makes the next character part of the word.
    pub(crate) reads_escapes: bool,
    pub(crate) stop_words: StopWords,
}

impl Analyzer {
    /// Visits the position and the case-folded form of every word, including stop words.
    pub(crate) fn each_word<'a>(
        &self,
        value: &'a [u8],
        mut visit: impl FnMut(Range<usize>, Cow<'a, [u8]>),
    ) {
        if !self.has_escapes(value) {
            return self.each_span(value, |span| visit(span.clone(), fold_case(&value[span])));
        }
        self.each_span(&mask_escapes(value), |span| {
            let word = fold_case(&unescape(&value[span.clone()])).into_owned();
            if !word.is_empty() {
                visit(span, word.into());
            }
        });
    }

    fn has_escapes(&self, value: &[u8]) -> bool {
        self.reads_escapes && value.contains(&b'\\')
    }

    fn each_span(&self, value: &[u8], mut visit: impl FnMut(Range<usize>)) {
        let mut emit = |word: &str| {
            let start = word.as_ptr().addr() - value.as_ptr().addr();
            visit(start..start + word.len());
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
        if !value.is_ascii() || self.has_escapes(value) {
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

/// Replaces each backslash, and an ASCII character that it escapes, with one that joins words.
fn mask_escapes(value: &[u8]) -> Vec<u8> {
    let mut masked = value.to_vec();
    let mut is_escaped = false;
    for byte in &mut masked {
        let is_escape = *byte == b'\\' && !is_escaped;
        if is_escape || (is_escaped && byte.is_ascii()) {
            *byte = b'_';
        }
        is_escaped = is_escape;
    }
    masked
}

fn unescape(word: &[u8]) -> Vec<u8> {
    let mut bytes = word.iter().copied();
    let mut plain = Vec::new();
    while let Some(byte) = bytes.next() {
        let literal = if byte == b'\\' {
            bytes.next()
        } else {
            Some(byte)
        };
        plain.extend(literal.map(|byte| match byte <= b' ' {
            true => ESCAPED_SPACE,
            false => byte,
        }));
    }
    plain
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
            reads_escapes: uses_word_boundaries,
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
    fn an_escaped_character_stays_in_its_word() {
        let text = r"C\# c\+\+, é\-mail\ x a\\-b \";
        assert_eq!(analyze(text, true), " c# c++ é-mail\x1fx a\\ b ");
        assert_eq!(analyze(text, false), " c c é mail x a b ");
    }

    #[test]
    fn word_boundaries_split_scripts_without_spaces() {
        assert_eq!(analyze("ข่าว 東京タワーへ", false), " ข่าว 東京タワーへ ");
        assert_eq!(analyze("ข่าว 東京タワーへ", true), " ข่ า ว 東 京 タワー へ ");
    }
}
