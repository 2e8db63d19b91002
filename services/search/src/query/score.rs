//! Relevance scores. They depend only on the document and on the statistics of the whole index, never on the shard.

use super::filter::Filter;
use super::word::{Word, cell};
use crate::Index;
use crate::args::refuse;
use crate::index::{DocId, View};
use crate::schema::Kind;
use crate::text;
use roaring::RoaringBitmap;
use std::sync::Arc;
use store::{Args, Result};

const K1: f64 = 1.2;
const B: f64 = 0.75;
/// Redis's default `BM25STD_TANH_FACTOR`.
const TANH_FACTOR: f64 = 4.0;
/// Weights are clamped, so that every score is finite.
const WEIGHT_MAX: f64 = 1e12;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Scorer {
    Bm25,
    Bm25Tanh,
    /// Divides by the count of the document's most frequent term.
    TfIdf,
    /// Divides by the document's length.
    TfIdfDocNorm,
    DocScore,
}

impl Scorer {
    pub(super) fn parse(name: &[u8]) -> Result<Scorer> {
        let name = [name];
        let args = &mut Args::new(&name);
        match args.one_of(&["BM25STD", "BM25", "BM25STD.TANH", "TFIDF", "TFIDF.DOCNORM", "DOCSCORE"]) {
            Some("BM25STD" | "BM25") => Ok(Scorer::Bm25),
            Some("BM25STD.TANH") => Ok(Scorer::Bm25Tanh),
            Some("TFIDF") => Ok(Scorer::TfIdf),
            Some("TFIDF.DOCNORM") => Ok(Scorer::TfIdfDocNorm),
            Some(_) => Ok(Scorer::DocScore),
            None => refuse(args, "scorer"),
        }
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
        Corpus { documents: counts.next().unwrap_or(0), length: counts.next().unwrap_or(0), frequencies: counts.collect() }
    }

    pub(super) fn counts(&self) -> impl Iterator<Item = u64> {
        [self.documents, self.length].into_iter().chain(self.frequencies.iter().copied())
    }
}

#[derive(Clone, Debug)]
pub(super) struct Scoring {
    pub(super) scorer: Scorer,
    /// `None` until the shards have been asked for it. All words then count the same.
    pub(super) corpus: Option<Corpus>,
}

/// The scores of a batch, ordered by ID.
#[derive(Default)]
pub(super) struct Scores(Vec<(DocId, f64)>);

impl Scores {
    pub(super) fn get(&self, id: DocId) -> f64 {
        self.0[self.position(id)].1
    }

    fn position(&self, id: DocId) -> usize {
        self.0.binary_search_by_key(&id, |(id, _)| *id).expect("the document is in the batch")
    }
}

impl Scoring {
    /// Scores documents that match `filter`.
    pub(super) fn score(&self, index: &View<'_>, filter: &Filter, matches: &RoaringBitmap) -> Scores {
        let mut scores = Scores(matches.iter().map(|id| (id, 0.0)).collect());
        if self.scorer != Scorer::DocScore {
            self.add_clause(index, filter, matches, 1.0, &mut scores);
        }
        for (id, score) in &mut scores.0 {
            let factor = clamp(index.schema().score);
            *score = match self.scorer {
                Scorer::Bm25 => factor * *score,
                Scorer::Bm25Tanh => (factor * *score / TANH_FACTOR).tanh(),
                Scorer::TfIdf => factor * *score / highest_frequency(index, *id).max(1) as f64,
                Scorer::TfIdfDocNorm => factor * *score / f64::from(index.documents[*id].length.max(1)),
                Scorer::DocScore => factor,
            };
        }
        scores
    }

    /// Adds the words of a clause that all of `ids` match.
    fn add_clause(&self, index: &View<'_>, filter: &Filter, ids: &RoaringBitmap, weight: f64, scores: &mut Scores) {
        let mut add_if_matched = |part: &Filter| self.add_clause(index, part, &part.select(index, ids), weight, scores);
        match filter {
            _ if ids.is_empty() => {}
            Filter::Or(parts) => parts.iter().filter(|part| !matches!(part, Filter::Tag(..))).for_each(add_if_matched),
            Filter::Optional(part) => add_if_matched(part),
            Filter::And(parts) => parts.iter().for_each(|part| self.add_clause(index, part, ids, weight, scores)),
            Filter::Weighted(factor, part) => self.add_clause(index, part, ids, clamp(weight * clamp(*factor)), scores),
            Filter::Word(word) => self.add_word(index, word, ids, weight, scores),
            _ => {}
        }
    }

    fn add_word(&self, index: &Index, word: &Word, ids: &RoaringBitmap, weight: f64, scores: &mut Scores) {
        let Some(slot) = word.slot else { return };
        let corpus = self.corpus.as_ref();
        let [documents, length] = corpus.map_or([0, 0], |corpus| [corpus.documents, corpus.length]).map(|count| count.max(1) as f64);
        // Documents may have changed since they were counted.
        let with_word = (corpus.and_then(|corpus| corpus.frequencies.get(slot)).map_or(0.0, |count| *count as f64)).clamp(1.0, documents);
        let is_bm25 = matches!(self.scorer, Scorer::Bm25 | Scorer::Bm25Tanh);
        let idf = if is_bm25 { ((documents - with_word + 0.5) / (with_word + 0.5)).ln_1p() } else { (1.0 + documents / with_word).log2() };
        let matchers: Vec<_> = word.fields.iter().map(|field| (*field, word.matcher(index, *field))).collect();
        let counters: Vec<_> = matchers.iter().map(|(field, matcher)| (*field, matcher.counter())).collect();
        for id in ids {
            let weighted =
                counters.iter().map(|(field, count)| clamp(index.schema().fields[*field].weight) * count(cell(index, id, *field)) as f64);
            let frequency: f64 = weighted.sum();
            let relative_length = f64::from(index.documents[id].length) * documents / length;
            let term = if is_bm25 { frequency * (K1 + 1.0) / (frequency + K1 * (1.0 - B + B * relative_length)) } else { frequency };
            let position = scores.position(id);
            scores.0[position].1 += weight * idf * term;
        }
    }

    /// The work units of scoring a small document.
    pub(super) fn cost(&self, words: &[Arc<Word>]) -> usize {
        let normalization = if self.scorer == Scorer::TfIdf { 8 } else { 1 };
        normalization + words.len() / 8 + 2 * words.iter().map(|word| word.cost()).sum::<usize>()
    }
}

fn clamp(weight: f64) -> f64 {
    weight.clamp(0.0, WEIGHT_MAX)
}

fn highest_frequency(index: &Index, id: DocId) -> usize {
    let fields = index.schema().fields.iter().enumerate().filter(|(_, field)| field.kind == Kind::Text && !field.has("NOINDEX"));
    let mut terms: Vec<&[u8]> = fields.flat_map(|(field, _)| text::terms(cell(index, id, field))).collect();
    terms.sort_unstable();
    terms.chunk_by(|a, b| a == b).map(<[_]>::len).max().unwrap_or(0)
}
