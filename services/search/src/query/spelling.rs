//! `FT.SPELLCHECK`, as an aggregation: it finds the documents with terms similar to the query's
//! words, and counts them by term.

use super::filter::Filter;
use super::group::{Grouping, Reducer};
use super::options::{CORPUS, COUNT_TERMS, Options};
use super::plan::{Collector, Form, Input};
use super::word::{Spelling, Word};
use crate::args::{at_most, integer, quoted, worded};
use crate::limits::{FIELDS_MAX, PATTERN_BYTES_MAX, SCANNING_CLAUSES_MAX};
use crate::text::pattern::Pattern;
use crate::{Lexicon, Partial, Plan, Schema, Verb};
use std::collections::BTreeMap;
use std::sync::Arc;
use store::{Args, Error, Result};

#[derive(Debug)]
pub(super) struct Spellcheck {
    /// Each word of the query, and a fuzzy pattern of it.
    pub(super) words: Vec<(Vec<u8>, Arc<Word>)>,
    dictionaries: Arc<Lexicon>,
    included: Vec<Vec<u8>>,
}

/// A word that no document has.
pub struct Correction {
    pub word: Vec<u8>,
    /// Similar words, each with the fraction of the documents that have it. The most common comes
    /// first.
    pub suggestions: Vec<(Vec<u8>, f64)>,
}

impl Plan {
    /// Parses the arguments of `FT.SPELLCHECK` after the index name.
    pub fn parse_spellcheck(
        schema: Arc<Schema>,
        dictionaries: Arc<Lexicon>,
        arguments: &[&[u8]],
    ) -> Result<Plan> {
        let args = &mut Args::new(arguments);
        let text = args.bytes("the query")?;
        let mut distance = 1;
        let mut included = Vec::new();
        let mut excluded = Vec::new();
        let mut others = Vec::new();
        while !args.is_empty() {
            if args.keyword("DISTANCE") {
                distance = worded(
                    integer(args, "DISTANCE", 1..=4),
                    "bad distance given, distance must be a natural number between 1 to 4",
                )?;
            } else if args.keyword("TERMS") {
                let operation = args.one_of(&["INCLUDE", "EXCLUDE"]).ok_or(Error::syntax(
                    "bad format, exclude/include operation was not given",
                ))?;
                let name = args.bytes("the dictionary")?;
                dictionaries.words(name).next().ok_or_else(|| {
                    Error::syntax(format!("Dict does not exist: {}", quoted(name)))
                })?;
                let names = if operation == "INCLUDE" {
                    &mut included
                } else {
                    &mut excluded
                };
                names.extend((!names.iter().any(|known| known == name)).then(|| name.to_vec()));
                at_most(names.len(), FIELDS_MAX, "dictionaries")?;
            } else {
                others.push(args.bytes("an option")?);
            }
        }
        let allowed: &[&str] = &["DIALECT", "TIMEOUT", COUNT_TERMS, CORPUS];
        let args = &mut Args::new(&others);
        let mut options = Options::parse_allowed(&schema, Verb::Aggregate, &[allowed], args)?;
        let mut plan = Plan::without_columns(schema, Verb::Aggregate, text, &mut options)?;
        let mut words: Vec<(Vec<u8>, Arc<Word>)> = Vec::new();
        for word in std::mem::take(&mut plan.query.words) {
            if let Spelling::Exact { term, .. } = &word.spelling
                && term.len() <= PATTERN_BYTES_MAX
                && !words.iter().any(|(known, _)| known == term)
                && !excluded
                    .iter()
                    .any(|name| dictionaries.contains(name, term))
            {
                let spelling = Spelling::Pattern(Pattern::fuzzy(term, distance)?);
                words.push((
                    term.clone(),
                    Arc::new(Word {
                        fields: word.fields.clone(),
                        spelling,
                        is_tag: false,
                        slot: None,
                    }),
                ));
                at_most(words.len(), SCANNING_CLAUSES_MAX, "words to check")?;
            }
        }
        plan.query.filter = Filter::Or(
            words
                .iter()
                .map(|(_, word)| Filter::Word(word.clone()))
                .collect(),
        );
        plan.form = Form::Corrections;
        plan.query.knn = None;
        // The first pass of a ranked query counts the documents.
        plan.scoring = Some(options.scoring()?);
        plan.spelling = Some(Arc::new(Spellcheck {
            words,
            dictionaries,
            included,
        }));
        let mut grouping = Grouping::new(vec![plan.add_column(Input::SimilarTerms, None)?]);
        grouping.add_reducer(Reducer::Count, Vec::new());
        if !options.counts_terms {
            plan.collector = Collector::Groups(grouping);
        }
        Ok(plan)
    }
}

impl Partial {
    /// The result of `FT.SPELLCHECK`, in the order of the query's words.
    pub fn into_corrections(self, plan: &Plan) -> Vec<Correction> {
        let Some(check) = &plan.spelling else {
            return Vec::new();
        };
        let documents = plan
            .scoring
            .as_ref()
            .and_then(|scoring| scoring.corpus.as_ref())
            .map_or(1, |corpus| corpus.documents.max(1));
        let counts = self
            .rows
            .values()
            .filter_map(|row| Some((row.cells[0].text()?.into_owned(), row.accumulators[0].count)));
        let counts: BTreeMap<Vec<u8>, u64> = counts.collect();
        let listed = || {
            check
                .included
                .iter()
                .flat_map(|name| check.dictionaries.words(name))
        };
        let correct = |(word, similar): &(Vec<u8>, Arc<Word>)| {
            let is_similar = |term: &&[u8]| {
                matches!(
                    &similar.spelling,
                    Spelling::Pattern(pattern) if pattern.matches(term)
                )
            };
            let mut terms = Vec::from_iter(
                counts
                    .keys()
                    .map(Vec::as_slice)
                    .chain(listed())
                    .filter(is_similar),
            );
            let count = |term: &[u8]| counts.get(term).copied().unwrap_or(0);
            terms.sort_by_cached_key(|term| (std::cmp::Reverse(count(term)), *term));
            terms.dedup();
            let suggestions = terms
                .into_iter()
                .map(|term| {
                    (
                        term.to_vec(),
                        (count(term) as f64 / documents as f64).min(1.0),
                    )
                })
                .collect();
            Correction {
                word: word.clone(),
                suggestions,
            }
        };
        check
            .words
            .iter()
            .filter(|(word, _)| !counts.contains_key(word))
            .map(correct)
            .collect()
    }
}
