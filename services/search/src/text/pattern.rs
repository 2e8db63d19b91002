//! Patterns that select terms: prefixes, suffixes, infixes, wildcards and edit distances. Matching is linear in the term's length.

use crate::args::at_most;
use crate::limits::PATTERN_BYTES_MAX;
use store::Result;

#[derive(Debug)]
pub(crate) enum Pattern {
    Prefix(Vec<u8>),
    Suffix(Vec<u8>),
    Infix(Vec<u8>),
    Wildcard(Box<Wildcard>),
    /// Terms within a Levenshtein distance.
    Fuzzy(String, usize),
}

impl Pattern {
    /// The pattern of `text` with a `*` at one or both ends.
    pub(crate) fn affix(text: Vec<u8>, is_open_before: bool, is_open_after: bool) -> Pattern {
        match (is_open_before, is_open_after) {
            (true, true) => Pattern::Infix(text),
            (true, false) => Pattern::Suffix(text),
            (false, _) => Pattern::Prefix(text),
        }
    }

    pub(crate) fn fuzzy(word: &[u8], distance: usize) -> Result<Pattern> {
        at_most(word.len(), PATTERN_BYTES_MAX, "bytes in a fuzzy word")?;
        Ok(Pattern::Fuzzy(String::from_utf8_lossy(word).into_owned(), distance))
    }

    /// `*` matches any characters, `?` matches one, and a backslash escapes the next.
    pub(crate) fn wildcard(text: &[u8]) -> Result<Pattern> {
        at_most(text.len(), PATTERN_BYTES_MAX, "bytes in a wildcard pattern")?;
        let mut automaton = Box::new(Wildcard { advances: [0; 256], stays: [0; 256], accepting: 1 });
        let mut bytes = text.iter().copied();
        while let Some(byte) = bytes.next() {
            let state = automaton.accepting;
            match byte {
                b'*' => automaton.stays.iter_mut().for_each(|states| *states |= state),
                b'?' => {
                    (0..0x80).chain(0xc0..0x100).for_each(|leading| automaton.advances[leading] |= state);
                    (0x80..0xc0).for_each(|continuation| automaton.stays[continuation] |= state << 1);
                }
                b'\\' => automaton.advances[usize::from(bytes.next().unwrap_or(byte))] |= state,
                _ => automaton.advances[usize::from(byte)] |= state,
            }
            automaton.accepting <<= u32::from(byte != b'*');
        }
        Ok(Pattern::Wildcard(automaton))
    }

    /// What every matching term starts with.
    pub(crate) fn prefix(&self) -> &[u8] {
        if let Pattern::Prefix(prefix) = self { prefix } else { &[] }
    }

    pub(crate) fn matches(&self, term: &[u8]) -> bool {
        match self {
            Pattern::Prefix(prefix) => term.starts_with(prefix),
            Pattern::Suffix(suffix) => term.ends_with(suffix),
            Pattern::Infix(infix) => memchr::memmem::find(term, infix).is_some(),
            Pattern::Wildcard(automaton) => automaton.matches(term),
            Pattern::Fuzzy(word, distance) => str::from_utf8(term).is_ok_and(|term| {
                term.chars().count().abs_diff(word.chars().count()) <= *distance && strsim::levenshtein(word, term) <= *distance
            }),
        }
    }

    /// The work units of testing a short term.
    pub(crate) fn cost(&self) -> usize {
        if let Pattern::Fuzzy(word, _) = self { 2 + word.len() / 4 } else { 1 }
    }
}

/// A bit-parallel automaton. Bit `n` is the state in which `n` positions of the pattern have matched.
#[derive(Debug)]
pub(crate) struct Wildcard {
    /// By input byte, the states that move on to the next.
    advances: [u128; 256],
    /// By input byte, the states that remain.
    stays: [u128; 256],
    accepting: u128,
}

const _: () = assert!(PATTERN_BYTES_MAX < u128::BITS as usize);

impl Wildcard {
    fn matches(&self, term: &[u8]) -> bool {
        let step = |states: u128, byte: usize| ((states & self.advances[byte]) << 1) | (states & self.stays[byte]);
        term.iter().map(|byte| usize::from(*byte)).fold(1, step) & self.accepting != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::Rng;

    fn matches_slowly(pattern: &[char], term: &[char]) -> bool {
        match (pattern, term) {
            (['*', rest @ ..], _) => (0..=term.len()).any(|skipped| matches_slowly(rest, &term[skipped..])),
            ([expected, pattern @ ..], [actual, term @ ..]) => [*actual, '?'].contains(expected) && matches_slowly(pattern, term),
            _ => pattern.is_empty() && term.is_empty(),
        }
    }

    #[test]
    fn wildcards_agree_with_backtracking() {
        let mut rng = Rng(6);
        for _ in 0..3000 {
            let [pattern, term] =
                [5, 3].map(|kinds| Vec::from_iter((0..rng.below(6)).map(|_| ['a', 'é', '東', '*', '?'][rng.below(kinds)])));
            let compiled = Pattern::wildcard(String::from_iter(&pattern).as_bytes()).unwrap();
            assert_eq!(compiled.matches(String::from_iter(&term).as_bytes()), matches_slowly(&pattern, &term), "{pattern:?} {term:?}");
        }
    }
}
