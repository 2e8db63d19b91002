//! The words of a query: which terms they stand for, how often those occur in a document, and how
//! close together.

use crate::Index;
use crate::index::DocId;
use crate::index::extract::each_term;
use crate::limits::SCANNING_CLAUSES_MAX;
use crate::text::pattern::Pattern;
use crate::text::{self, VALUE_BREAK};
use memchr::memmem::Finder;
use roaring::RoaringBitmap;
use std::sync::Arc;

/// More occurrences in a field add nothing to a score.
const OCCURRENCES_MAX: usize = 255;
/// Up to this many terms are counted with one substring search each.
const SEARCHES_MAX: usize = 8;
/// The distance between the values of a multi-valued field, as in Redis.
const VALUE_GAP: usize = 100;

/// A word in any of some TEXT fields, or a pattern in a TAG field.
#[derive(Clone, Debug)]
pub(crate) struct Word {
    pub(crate) fields: Vec<usize>,
    pub(crate) spelling: Spelling,
    pub(crate) is_tag: bool,
    /// Its position in the corpus statistics. `None` if it adds nothing to a score.
    pub(crate) slot: Option<usize>,
}

#[derive(Clone, Debug)]
pub(crate) enum Spelling {
    /// A term, its synonyms, and all terms with one of these stems.
    Exact {
        term: Vec<u8>,
        /// The stem, the phonetic code and the stems of synonyms.
        stems: Vec<Vec<u8>>,
        synonyms: Vec<Vec<u8>>,
    },
    Pattern(Pattern),
}

impl Word {
    /// The terms that this word stands for in one field, as the index is now.
    pub(crate) fn matcher<'a>(&'a self, index: &'a Index, field: usize) -> Matcher<'a> {
        let mut matcher = Matcher::default();
        matcher.extend([self], index, field);
        matcher
    }

    /// The documents among `ids` that contain the word.
    pub(crate) fn select(&self, index: &Index, ids: &RoaringBitmap) -> RoaringBitmap {
        let mut found = RoaringBitmap::new();
        for &field in &self.fields {
            if let Spelling::Pattern(pattern) = &self.spelling {
                let kind = index.schema().fields[field].kind;
                let rest = ids - &found;
                found.extend(rest.iter().filter(|id| {
                    let mut is_found = false;
                    each_term(kind, cell(index, *id, field), |term| {
                        is_found = is_found || pattern.matches(term)
                    });
                    is_found
                }));
            } else {
                self.matcher(index, field)
                    .terms
                    .iter()
                    .for_each(|term| found |= index.terms(field).select(term, ids));
            }
        }
        found
    }

    /// The work units of testing a small document.
    pub(crate) fn cost(&self) -> usize {
        match &self.spelling {
            Spelling::Exact { .. } => 0,
            Spelling::Pattern(pattern) => 3 * pattern.cost(),
        }
    }
}

pub(super) fn cell(index: &Index, id: DocId, field: usize) -> &[u8] {
    index.documents[id].value(field).unwrap_or_default()
}

/// A set of terms.
#[derive(Default)]
pub(crate) struct Matcher<'a> {
    /// Sorted, and all in the field's dictionary.
    pub(super) terms: Vec<&'a [u8]>,
    patterns: Vec<&'a Pattern>,
}

impl<'a> Matcher<'a> {
    /// Adds the terms of those `words` that apply to `field`.
    pub(super) fn extend(
        &mut self,
        words: impl IntoIterator<Item = &'a Word>,
        index: &'a Index,
        field: usize,
    ) {
        let dictionary = index.terms(field);
        for word in words
            .into_iter()
            .filter(|word| word.fields.contains(&field))
        {
            match &word.spelling {
                Spelling::Exact {
                    term,
                    stems,
                    synonyms,
                } => {
                    let forms = stems
                        .iter()
                        .flat_map(|stem| dictionary.with_stem(stem))
                        .chain(synonyms.iter().chain([term]).map(Vec::as_slice));
                    self.terms
                        .extend(forms.filter(|form| dictionary.get(form).is_some()));
                }
                Spelling::Pattern(pattern) => self.patterns.push(pattern),
            }
        }
        self.terms.sort_unstable();
        self.terms.dedup();
    }

    pub(super) fn matches(&self, term: &[u8]) -> bool {
        self.terms.binary_search(&term).is_ok()
            || self.patterns.iter().any(|pattern| pattern.matches(term))
    }

    /// A function that counts the matching terms in an analyzed form.
    pub(super) fn counter(&self) -> impl Fn(&[u8]) -> usize {
        let is_few = self.patterns.is_empty() && self.terms.len() <= SEARCHES_MAX;
        let finder = |term: &&[u8]| Finder::new(&[b" ", *term, b" "].concat()).into_owned();
        let finders: Option<Vec<Finder<'_>>> =
            is_few.then(|| self.terms.iter().map(finder).collect());
        move |analyzed| match &finders {
            Some(finders) => finders
                .iter()
                .flat_map(|finder| occurrences(finder, analyzed))
                .take(OCCURRENCES_MAX)
                .count(),
            None => text::terms(analyzed)
                .filter(|term| self.matches(term))
                .take(OCCURRENCES_MAX)
                .count(),
        }
    }
}

/// Consecutive occurrences share the space between them.
fn occurrences(finder: &Finder<'_>, mut analyzed: &[u8]) -> impl Iterator<Item = ()> {
    std::iter::from_fn(move || {
        finder
            .find(analyzed)
            .map(|start| analyzed = &analyzed[start + finder.needle().len() - 1..])
    })
}

/// Words that must be near each other. As in Redis, the TEXT fields of a document count as one
/// text.
#[derive(Debug)]
pub(crate) struct Proximity {
    /// Each has the words that may fill it.
    pub(crate) positions: Vec<Vec<Arc<Word>>>,
    /// How many other terms may stand between them, in all.
    pub(crate) slop: usize,
    pub(crate) is_in_order: bool,
}

impl Proximity {
    pub(crate) fn select(&self, index: &Index, ids: &RoaringBitmap) -> RoaringBitmap {
        let mut fields: Vec<usize> = self
            .positions
            .iter()
            .flatten()
            .flat_map(|word| word.fields.iter().copied())
            .collect();
        fields.sort_unstable();
        fields.dedup();
        let matchers_of = |field: usize| {
            let mut matchers = Vec::from_iter(self.positions.iter().map(|_| Matcher::default()));
            matchers
                .iter_mut()
                .zip(&self.positions)
                .for_each(|(matcher, words)| {
                    matcher.extend(words.iter().map(|word| &**word), index, field)
                });
            (field, matchers)
        };
        let fields: Vec<_> = fields.into_iter().map(matchers_of).collect();
        ids.iter()
            .filter(|id| self.matches(index, *id, &fields))
            .collect()
    }

    fn matches(&self, index: &Index, id: DocId, fields: &[(usize, Vec<Matcher<'_>>)]) -> bool {
        // In order: the latest start of a sequence up to each position. Otherwise: the latest
        // offset that filled it.
        let mut latest: Vec<Option<usize>> = vec![None; self.positions.len()];
        let mut offset = 0;
        let mut choices = [0; SCANNING_CLAUSES_MAX];
        let mut tokens = fields.iter().flat_map(|(field, matchers)| {
            text::tokens(cell(index, id, *field)).map(move |token| (token, matchers))
        });
        tokens.any(|(token, matchers)| {
            offset += if token == VALUE_BREAK { VALUE_GAP } else { 1 };
            let filled = (0..matchers.len())
                .rev()
                .filter(|at| token != VALUE_BREAK && matchers[*at].matches(token));
            let start = if self.is_in_order {
                filled.for_each(|at| {
                    latest[at] = if at == 0 {
                        Some(offset)
                    } else {
                        latest[at - 1]
                    }
                });
                latest[latest.len() - 1]
            } else {
                assign(
                    &mut latest,
                    &mut choices,
                    offset,
                    filled.fold(0, |mask, at| mask | 1 << at),
                );
                latest.iter().copied().min().flatten()
            };
            start.is_some_and(|start| offset + 1 - start - latest.len() <= self.slop)
        })
    }

    pub(crate) fn cost(&self) -> usize {
        self.positions
            .iter()
            .flatten()
            .map(|word| 2 + word.cost())
            .sum()
    }
}

/// Gives a new token one of the positions in `mask`, so that the oldest token possible loses its
/// own. Others move if they fit elsewhere. `latest` has the offset of each position's token, and
/// `choices` the mask of the positions that this token could fill.
fn assign(latest: &mut [Option<usize>], choices: &mut [u32], offset: usize, mask: u32) {
    if mask == 0 {
        return;
    }
    // Breadth-first: each reachable position, with the index of the entry whose token would move
    // into it.
    let mut reached = Vec::<(usize, Option<usize>)>::new();
    let mut seen = 0;
    let mut next = None::<usize>;
    while next.is_none_or(|next| next < reached.len()) {
        let fresh = next.map_or(mask, |next| choices[reached[next].0]) & !seen;
        seen |= fresh;
        reached.extend(
            (0..latest.len())
                .filter(|at| fresh >> at & 1 == 1)
                .map(|at| (at, next)),
        );
        next = Some(next.map_or(0, |next| next + 1));
    }
    let mut entry = reached.iter().min_by_key(|(at, _)| latest[*at]).copied();
    while let Some((at, from)) = entry {
        entry = from.map(|from| reached[from]);
        (latest[at], choices[at]) = entry.map_or((Some(offset), mask), |(from, _)| {
            (latest[from], choices[from])
        });
    }
}
