//! Patterns that select terms: prefixes, suffixes, infixes, wildcards and edit distances. Matching
//! is linear in the term's length.

use crate::args::at_most;
use crate::limits::PATTERN_BYTES_MAX;
use store::Result;

#[derive(Clone, Debug)]
pub(crate) enum Pattern {
    Prefix(Vec<u8>),
    Suffix(Vec<u8>),
    Infix(Vec<u8>),
    Wildcard(Box<Wildcard>),
    /// Terms within a Levenshtein distance.
    Fuzzy(Vec<char>, usize),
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
        Ok(Pattern::Fuzzy(
            String::from_utf8_lossy(word).chars().collect(),
            distance,
        ))
    }

    /// `*` matches any characters, `?` matches one, and a backslash escapes the next.
    pub(crate) fn wildcard(text: &[u8]) -> Result<Pattern> {
        at_most(text.len(), PATTERN_BYTES_MAX, "bytes in a wildcard pattern")?;
        let mut automaton = Box::new(Wildcard {
            text: text.into(),
            advances: [0; 256],
            stays: [0; 256],
            accepting: 1,
        });
        let mut bytes = text.iter().copied();
        while let Some(byte) = bytes.next() {
            let state = automaton.accepting;
            match byte {
                b'*' => automaton
                    .stays
                    .iter_mut()
                    .for_each(|states| *states |= state),
                b'?' => {
                    (0..0x80)
                        .chain(0xc0..0x100)
                        .for_each(|leading| automaton.advances[leading] |= state);
                    (0x80..0xc0)
                        .for_each(|continuation| automaton.stays[continuation] |= state << 1);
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
        if let Pattern::Prefix(prefix) = self {
            prefix
        } else {
            &[]
        }
    }

    pub(crate) fn matches(&self, term: &[u8]) -> bool {
        match self {
            Pattern::Prefix(prefix) => term.starts_with(prefix),
            Pattern::Suffix(suffix) => term.ends_with(suffix),
            Pattern::Infix(infix) => memchr::memmem::find(term, infix).is_some(),
            Pattern::Wildcard(automaton) => automaton.matches(term),
            Pattern::Fuzzy(word, distance) => is_within_edits(word, term, *distance),
        }
    }

    /// The work units of testing a short term.
    pub(crate) fn cost(&self) -> usize {
        if let Pattern::Fuzzy(word, _) = self {
            2 + word.len().min(24) / 4
        } else {
            1
        }
    }
}

/// Whether the Levenshtein distance is at most `max`. Only the cells within `max` of the diagonal
/// can be that low.
fn is_within_edits(word: &[char], term: &[u8], max: usize) -> bool {
    let Some(term) = Some(term)
        .filter(|term| term.len() <= 4 * (word.len() + max))
        .and_then(|term| str::from_utf8(term).ok())
    else {
        return false;
    };
    if term.chars().count().abs_diff(word.len()) > max {
        return false;
    }
    let mut row: [u8; PATTERN_BYTES_MAX + 1] = std::array::from_fn(|column| column as u8);
    for (done, next) in term.chars().enumerate() {
        let first = done.saturating_sub(max);
        let last = word.len().min(done + 1 + max);
        // The cell before the band is too high, except at the left edge.
        let mut diagonal = std::mem::replace(&mut row[first], (done + 1).min(max + 1) as u8);
        for column in first + 1..=last {
            let substituted = diagonal + u8::from(word[column - 1] != next);
            diagonal = row[column];
            row[column] = substituted.min(diagonal + 1).min(row[column - 1] + 1);
        }
        if row[first..=last]
            .iter()
            .all(|edits| usize::from(*edits) > max)
        {
            return false;
        }
    }
    usize::from(row[word.len()]) <= max
}

/// A bit-parallel automaton. Bit `n` is the state in which `n` positions of the pattern have
/// matched.
#[derive(Clone, Debug)]
pub(crate) struct Wildcard {
    pub(crate) text: Vec<u8>,
    /// By input byte, the states that move on to the next.
    advances: [u128; 256],
    /// By input byte, the states that remain.
    stays: [u128; 256],
    accepting: u128,
}

const _: () = assert!(PATTERN_BYTES_MAX < u128::BITS as usize);

impl Wildcard {
    fn matches(&self, term: &[u8]) -> bool {
        let step = |states: u128, byte: usize| {
            ((states & self.advances[byte]) << 1) | (states & self.stays[byte])
        };
        term.iter().map(|byte| usize::from(*byte)).fold(1, step) & self.accepting != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::Rng;

    fn matches_slowly(pattern: &[char], term: &[char]) -> bool {
        match (pattern, term) {
            (['*', rest @ ..], _) => {
                (0..=term.len()).any(|skipped| matches_slowly(rest, &term[skipped..]))
            }
            ([expected, pattern @ ..], [actual, term @ ..]) => {
                [*actual, '?'].contains(expected) && matches_slowly(pattern, term)
            }
            _ => pattern.is_empty() && term.is_empty(),
        }
    }

    fn edits(a: &[char], b: &[char]) -> usize {
        let ([x, xs @ ..], [y, ys @ ..]) = (a, b) else {
            return a.len() + b.len();
        };
        if x == y {
            edits(xs, ys)
        } else {
            1 + edits(xs, ys).min(edits(a, ys)).min(edits(xs, b))
        }
    }

    #[test]
    fn the_band_agrees_with_recursion() {
        let mut rng = Rng(10);
        for _ in 0..5000 {
            let [word, term] = [(); 2].map(|()| {
                Vec::from_iter((0..rng.below(9)).map(|_| ['a', 'é', '東'][rng.below(3)]))
            });
            let max = rng.below(5);
            assert_eq!(
                is_within_edits(&word, String::from_iter(&term).as_bytes(), max),
                edits(&word, &term) <= max,
                "{word:?} {term:?} {max}"
            );
        }
    }

    #[test]
    fn wildcards_agree_with_backtracking() {
        let mut rng = Rng(6);
        for _ in 0..3000 {
            let [pattern, term] = [5, 3].map(|kinds| {
                Vec::from_iter(
                    (0..rng.below(6)).map(|_| ['a', 'é', '東', '*', '?'][rng.below(kinds)]),
                )
            });
            let compiled = Pattern::wildcard(String::from_iter(&pattern).as_bytes()).unwrap();
            assert_eq!(
                compiled.matches(String::from_iter(&term).as_bytes()),
                matches_slowly(&pattern, &term),
                "{pattern:?} {term:?}"
            );
        }
    }
}
