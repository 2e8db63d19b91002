//! The syntax tree of a query string, and its evaluation on a batch of documents.

use crate::Index;
use crate::index::documents::number_of;
use crate::index::{DocId, ordinal};
use roaring::RoaringBitmap;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// A predicate on documents. A leading `usize` is a field's position in the schema.
#[derive(Debug)]
pub(crate) enum Filter {
    All,
    Term(usize, Arc<[u8]>),
    Prefix(usize, Arc<[u8]>),
    /// Consecutive words, in the form of [`crate::text::Tokenizer::joined`].
    Phrase(usize, Arc<str>),
    /// A non-empty range of [`ordinal`]s.
    Range(usize, RangeInclusive<u64>),
    Missing(usize),
    /// Vectors within a radius.
    Within(Arc<VectorQuery>, f32),
    Not(Box<Filter>),
    And(Vec<Filter>),
    Or(Vec<Filter>),
}

#[derive(Debug)]
pub(crate) struct VectorQuery {
    pub(crate) field: usize,
    pub(crate) vector: Box<[f32]>,
    pub(crate) ef: usize,
    pub(crate) epsilon: f32,
    pub(crate) is_exact: bool,
    /// The name under which the distance is returned.
    pub(crate) alias: Option<String>,
}

impl VectorQuery {
    pub(crate) fn distance(&self, index: &Index, id: DocId) -> Option<f32> {
        index.vectors(self.field).distance(id, &self.vector)
    }
}

impl Filter {
    /// The matching documents among `ids`, which must all exist.
    pub(crate) fn select(&self, index: &Index, ids: &RoaringBitmap) -> RoaringBitmap {
        let by_id = |matches: &dyn Fn(DocId) -> bool| ids.iter().filter(|id| matches(*id)).collect();
        let by_value = |field: &usize, matches: &dyn Fn(&[u8]) -> bool| by_id(&|id| index.documents[id].value(*field).is_some_and(matches));
        match self {
            Filter::All => ids.clone(),
            Filter::Term(field, term) => index.terms(*field).get(term).map_or_else(RoaringBitmap::new, |posting| {
                let members = posting.ids();
                // An intersection reads both sides, which is wasteful for a few IDs.
                if ids.len() < 64 { by_id(&|id| members.contains(id)) } else { ids & &*members }
            }),
            Filter::Prefix(field, prefix) => by_value(field, &|value| {
                let mut is_found = false;
                index.terms(*field).tokenizer.each(value, |term| is_found |= term.starts_with(prefix));
                is_found
            }),
            Filter::Phrase(field, phrase) => by_value(field, &|value| index.terms(*field).tokenizer.joined(value).contains(&**phrase)),
            Filter::Range(field, range) => by_value(field, &|value| range.contains(&ordinal(number_of(value)))),
            Filter::Missing(field) => by_id(&|id| index.documents[id].value(*field).is_none()),
            Filter::Within(query, radius) => by_id(&|id| query.distance(index, id).is_some_and(|distance| distance <= *radius)),
            Filter::Not(inner) => ids - inner.select(index, ids),
            Filter::And(parts) => parts.iter().fold(ids.clone(), |left, part| part.select(index, &left)),
            Filter::Or(parts) => parts.iter().fold(RoaringBitmap::new(), |found, part| found | part.select(index, ids)),
        }
    }

    /// The work units of testing a small document.
    pub(crate) fn cost(&self, index: &Index) -> usize {
        match self {
            Filter::All | Filter::Term(..) => 0,
            Filter::Range(..) | Filter::Missing(_) => 1,
            Filter::Prefix(..) | Filter::Phrase(..) => 3,
            Filter::Within(query, _) => index.vectors(query.field).options.cost(),
            Filter::Not(inner) => inner.cost(index),
            Filter::And(parts) | Filter::Or(parts) => parts.len() / 16 + parts.iter().map(|part| part.cost(index)).sum::<usize>(),
        }
    }
}
