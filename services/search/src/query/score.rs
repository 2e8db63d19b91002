//! Relevance scores. They depend only on the document and on the statistics of the whole index,
//! never on the shard.

use super::filter::Filter;
use super::word::{Word, cell};
use crate::Index;
use crate::args::{quoted, unsupported};
use crate::index::documents::numbers;
use crate::index::extract::{PAYLOAD_CELL, SCORE_CELL};
use crate::index::{DocId, View};
use crate::schema::Kind;
use crate::text;
use roaring::RoaringBitmap;
use std::sync::Arc;
use store::{Args, Error, Result};

const K1: f64 = 1.2;
/// Redis has this one in single precision, and clients compare its scores exactly.
const LEGACY_K1: f64 = K1 as f32 as f64;
const B: f64 = 0.75;
/// Redis's default `BM25STD_TANH_FACTOR`.
const TANH_FACTOR: f64 = 4.0;
/// Weights are clamped, so that every score is finite.
const WEIGHT_MAX: f64 = 1e12;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Scorer {
    Bm25,
    /// With its divisor.
    Bm25Tanh(f64),
    /// Redis's first formula, which ignores the length of a document.
    LegacyBm25,
    /// Divides by the count of the document's most frequent term.
    TfIdf,
    /// Divides by the document's length.
    TfIdfDocNorm,
    /// Sums frequencies, but takes the highest of a union.
    DisMax,
    DocScore,
    /// Compares the document's payload with that of the query.
    Hamming,
}

impl Scorer {
    pub(super) fn parse(name: &[u8], tanh_factor: Option<f64>) -> Result<Scorer> {
        let name = [name];
        let args = &mut Args::new(&name);
        match args.one_of(&[
            "BM25STD",
            "BM25",
            "BM25STD.TANH",
            "TFIDF",
            "TFIDF.DOCNORM",
            "DISMAX",
            "HAMMING",
            "DOCSCORE",
        ]) {
            Some("BM25STD") => Ok(Scorer::Bm25),
            Some("BM25") => Ok(Scorer::LegacyBm25),
            Some("DISMAX") => Ok(Scorer::DisMax),
            Some("HAMMING") => Ok(Scorer::Hamming),
            Some("BM25STD.TANH") => Ok(Scorer::Bm25Tanh(tanh_factor.unwrap_or(TANH_FACTOR))),
            Some("TFIDF") => Ok(Scorer::TfIdf),
            Some("TFIDF.DOCNORM") => Ok(Scorer::TfIdfDocNorm),
            Some(_) => Ok(Scorer::DocScore),
            None if args.keyword("BM25STD.NORM") => Err(unsupported("scorer 'BM25STD.NORM'")),
            None => Err(Error::syntax(format!("No such scorer {}", quoted(name[0])))),
        }
    }

    pub(super) fn needs_corpus(self) -> bool {
        !matches!(self, Scorer::DisMax | Scorer::DocScore | Scorer::Hamming)
    }
}

/// The statistics of the documents that the caller may read.
#[derive(Clone, Debug, Default)]
pub(super) struct Corpus {
    pub(super) documents: u64,
    /// The number of terms in all of them.
    pub(super) length: u64,
    /// By [`Word::slot`], the number of documents with the word.
    pub(super) frequencies: Vec<u64>,
}

impl Corpus {
    pub(super) fn from_counts(mut counts: impl Iterator<Item = u64>) -> Corpus {
        Corpus {
            documents: counts.next().unwrap_or(0),
            length: counts.next().unwrap_or(0),
            frequencies: counts.collect(),
        }
    }

    pub(super) fn counts(&self) -> impl Iterator<Item = u64> {
        [self.documents, self.length]
            .into_iter()
            .chain(self.frequencies.iter().copied())
    }
}

#[derive(Clone, Debug)]
pub(super) struct Scoring {
    pub(super) scorer: Scorer,
    /// `None` until the shards have been asked for it. All words then count the same.
    pub(super) corpus: Option<Corpus>,
    pub(super) payload: Vec<u8>,
}

/// The scores of a batch, ordered by ID.
#[derive(Default)]
pub(super) struct Scores(Vec<(DocId, f64)>);

impl Scores {
    pub(super) fn get(&self, id: DocId) -> f64 {
        self.0[self.position(id)].1
    }

    fn position(&self, id: DocId) -> usize {
        self.0
            .binary_search_by_key(&id, |(id, _)| *id)
            .expect("the document is in the batch")
    }
}

/// What the words of a clause add to scores. A document may occur several times.
type Terms = Vec<(DocId, f64)>;

impl Scoring {
    /// Scores documents that match `filter`.
    pub(super) fn score(
        &self,
        index: &View<'_>,
        filter: &Filter,
        matches: &RoaringBitmap,
    ) -> Scores {
        let mut scores = Scores(matches.iter().map(|id| (id, 0.0)).collect());
        if !matches!(self.scorer, Scorer::DocScore | Scorer::Hamming) {
            for (id, term) in self.clause(index, filter, (matches, true), 1.0).1 {
                let position = scores.position(id);
                scores.0[position].1 += term;
            }
        }
        let schema = index.schema();
        for (id, score) in &mut scores.0 {
            let document = &index.documents[*id];
            let own = schema
                .score_field
                .as_ref()
                .and_then(|_| numbers(document.value(schema.fields.len() + SCORE_CELL)?).next());
            let factor = clamp(own.unwrap_or(schema.score));
            *score = match self.scorer {
                Scorer::Bm25 | Scorer::LegacyBm25 => factor * *score,
                Scorer::Bm25Tanh(divisor) => (factor * *score / divisor).tanh(),
                Scorer::TfIdf => factor * *score / highest_frequency(index, *id).max(1) as f64,
                Scorer::TfIdfDocNorm => factor * *score / f64::from(document.length.max(1)),
                Scorer::DisMax => *score,
                Scorer::DocScore => factor,
                Scorer::Hamming => match document.value(schema.fields.len() + PAYLOAD_CELL) {
                    Some(own) if own.len() == self.payload.len() && !own.is_empty() => {
                        1.0 / (1.0
                            + f64::from(
                                own.iter()
                                    .zip(&self.payload)
                                    .map(|(a, b)| (a ^ b).count_ones())
                                    .sum::<u32>(),
                            ))
                    }
                    _ => 0.0,
                },
            };
        }
        scores
    }

    /// The matches of a clause among `ids`, and their terms. Every clause is tested at most once,
    /// and not at all if `all_match`.
    fn clause(
        &self,
        index: &View<'_>,
        filter: &Filter,
        (ids, all_match): (&RoaringBitmap, bool),
        weight: f64,
    ) -> (RoaringBitmap, Terms) {
        let mut matches = RoaringBitmap::new();
        let mut terms = Terms::new();
        match filter {
            _ if ids.is_empty() => {}
            Filter::Weighted(factor, part) => {
                return self.clause(
                    index,
                    part,
                    (ids, all_match),
                    clamp(weight * clamp(*factor)),
                );
            }
            Filter::Optional(part) => {
                return (
                    ids.clone(),
                    self.clause(index, part, (ids, false), weight).1,
                );
            }
            Filter::And(parts) => {
                matches = ids.clone();
                for part in parts {
                    let (left, more) = self.clause(index, part, (&matches, all_match), weight);
                    matches = left;
                    terms.extend(more);
                }
                terms.retain(|(id, _)| all_match || matches.contains(*id));
            }
            Filter::Or(parts) => {
                for part in parts
                    .iter()
                    .filter(|part| !all_match || !matches!(part, Filter::Tag(..)))
                {
                    let (found, more) = self.clause(index, part, (ids, false), weight);
                    matches |= found;
                    terms.extend(if self.scorer == Scorer::DisMax {
                        combine(more, |a, b| a + b)
                    } else {
                        more
                    });
                }
                if self.scorer == Scorer::DisMax {
                    terms = combine(terms, f64::max);
                }
                matches = if all_match { ids.clone() } else { matches };
            }
            _ => {
                matches = if all_match {
                    ids.clone()
                } else {
                    filter.select(index, ids)
                };
                if let Filter::Word(word) = filter {
                    self.add_word(index, word, &matches, weight, &mut terms);
                }
            }
        }
        (matches, terms)
    }

    fn add_word(
        &self,
        index: &Index,
        word: &Word,
        ids: &RoaringBitmap,
        weight: f64,
        terms: &mut Terms,
    ) {
        let Some(slot) = word.slot.filter(|_| !ids.is_empty()) else {
            return;
        };
        let corpus = self.corpus.as_ref();
        let [documents, length] = corpus
            .map_or([0, 0], |corpus| [corpus.documents, corpus.length])
            .map(|count| count.max(1) as f64);
        // Documents may have changed since they were counted.
        let with_word = (corpus
            .and_then(|corpus| corpus.frequencies.get(slot))
            .map_or(0.0, |count| *count as f64))
        .clamp(1.0, documents);
        let idf = match self.scorer {
            Scorer::Bm25 | Scorer::Bm25Tanh(_) => {
                ((documents - with_word + 0.5) / (with_word + 0.5)).ln_1p()
            }
            Scorer::DisMax => 1.0,
            _ => (1.0 + documents / with_word).log2(),
        };
        let matchers: Vec<_> = word
            .fields
            .iter()
            .map(|field| (*field, word.matcher(index, *field)))
            .collect();
        let counters: Vec<_> = matchers
            .iter()
            .map(|(field, matcher)| (*field, matcher.counter()))
            .collect();
        for id in ids {
            let weighted = counters.iter().map(|(field, count)| {
                clamp(index.schema().fields[*field].weight) * count(cell(index, id, *field)) as f64
            });
            let frequency: f64 = weighted.sum();
            let relative_length = f64::from(index.documents[id].length) * documents / length;
            let term = match self.scorer {
                Scorer::Bm25 | Scorer::Bm25Tanh(_) => {
                    frequency * (K1 + 1.0) / (frequency + K1 * (1.0 - B + B * relative_length))
                }
                Scorer::LegacyBm25 => {
                    frequency / (frequency + LEGACY_K1 / 2.0 * (1.0 + length / documents))
                }
                _ => frequency,
            };
            terms.push((id, weight * idf * term));
        }
    }

    /// The work units of scoring a small document.
    pub(super) fn cost(&self, words: &[Arc<Word>]) -> usize {
        let normalization = if self.scorer == Scorer::TfIdf { 8 } else { 1 };
        normalization + words.len() / 8 + 2 * words.iter().map(|word| word.cost()).sum::<usize>()
    }
}

/// Leaves one term per document.
fn combine(mut terms: Terms, operator: fn(f64, f64) -> f64) -> Terms {
    terms.sort_by_key(|(id, _)| *id);
    terms
        .chunk_by(|a, b| a.0 == b.0)
        .map(|same| {
            (
                same[0].0,
                same.iter().map(|(_, term)| *term).fold(0.0, operator),
            )
        })
        .collect()
}

fn clamp(weight: f64) -> f64 {
    weight.clamp(0.0, WEIGHT_MAX)
}

fn highest_frequency(index: &Index, id: DocId) -> usize {
    let fields = index
        .schema()
        .fields
        .iter()
        .enumerate()
        .filter(|(_, field)| field.kind == Kind::Text && !field.has("NOINDEX"));
    let mut terms: Vec<&[u8]> = fields
        .flat_map(|(field, _)| text::terms(cell(index, id, field)))
        .collect();
    terms.sort_unstable();
    terms
        .chunk_by(|a, b| a == b)
        .map(<[_]>::len)
        .max()
        .unwrap_or(0)
}
