//! The syntax tree of a query string, and its evaluation on a batch of documents.

use super::word::{Proximity, Word};
use crate::Index;
use crate::args::{integer, name, number, refuse};
use crate::geo::{Circle, Point};
use crate::index::documents::numbers;
use crate::index::{DocId, View, ordinal};
use crate::shape::{Relation, Shape};
use crate::vector::{EF_RUNTIME_MAX, VectorOptions};
use memchr::memmem::Finder;
use roaring::RoaringBitmap;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use store::{Args, Result};

/// A predicate on documents. A leading `usize` is a field's position in the schema. One of a
/// field's values has to match.
#[derive(Clone, Debug)]
pub(crate) enum Filter {
    All,
    Keys(Arc<BTreeSet<Vec<u8>>>),
    Tag(usize, Arc<[u8]>),
    Word(Arc<Word>),
    /// A substring of the analyzed form of one of these fields.
    Phrase(Arc<[usize]>, Arc<[u8]>),
    Near(Arc<Proximity>),
    /// A non-empty range of [`ordinal`]s.
    Range(usize, RangeInclusive<u64>),
    Circle(usize, Circle),
    Shape(usize, Relation, Arc<Shape>),
    Missing(usize),
    /// Vectors within a radius.
    Within(Arc<VectorQuery>, f32),
    Not(Box<Filter>),
    /// Matches everything, and adds to the score of what the clause matches.
    Optional(Box<Filter>),
    /// Multiplies the score of a clause.
    Weighted(f64, Box<Filter>),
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
    /// A query with the field's default options.
    pub(crate) fn new(
        field: usize,
        options: VectorOptions,
        vector: &[u8],
        alias: Option<String>,
    ) -> Result<VectorQuery> {
        let vector = options.decode_query(vector)?;
        let ef = options.ef_runtime;
        let epsilon = options.epsilon as f32;
        Ok(VectorQuery {
            field,
            vector,
            ef,
            epsilon,
            is_exact: !options.is_hnsw,
            alias,
        })
    }

    /// Applies the option that is next.
    pub(crate) fn parse_option(&mut self, args: &mut Args<'_>) -> Result<()> {
        const OPTIONS: [&str; 7] = [
            "AS",
            "YIELD_DISTANCE_AS",
            "EF_RUNTIME",
            "SEARCH_WINDOW_SIZE",
            "EPSILON",
            "HYBRID_POLICY",
            "POLICY",
        ];
        const HINTS: [&str; 4] = [
            "BATCH_SIZE",
            "SHARD_K_RATIO",
            "SEARCH_BUFFER_CAPACITY",
            "USE_SEARCH_HISTORY",
        ];
        match args.one_of(&OPTIONS).or_else(|| args.one_of(&HINTS)) {
            Some("AS" | "YIELD_DISTANCE_AS") => self.alias = Some(name(args, "an alias")?),
            Some(name @ ("EF_RUNTIME" | "SEARCH_WINDOW_SIZE")) => {
                self.ef = integer(args, name, 1..=EF_RUNTIME_MAX)?
            }
            Some("EPSILON") => self.epsilon = number(args, "EPSILON")? as f32,
            Some("HYBRID_POLICY" | "POLICY") if args.keyword("BATCHES") => {}
            Some("HYBRID_POLICY" | "POLICY") => {
                self.is_exact =
                    args.one_of(&["ADHOC_BF", "ADHOC"]).is_some() || refuse(args, "HYBRID_POLICY")?
            }
            Some(hint @ "USE_SEARCH_HISTORY") => _ = args.bytes(hint)?,
            Some(hint) => _ = number(args, hint)?,
            None => return refuse(args, "vector option"),
        }
        Ok(())
    }

    pub(crate) fn distance(&self, index: &View<'_>, id: DocId) -> Option<f32> {
        index
            .vectors(self.field)
            .distance(index.lookup, id, &self.vector)
    }
}

impl Filter {
    pub(crate) const NONE: Filter = Filter::Or(Vec::new());

    /// The words of a clause that is a word in TEXT fields, or a union of such.
    pub(crate) fn alternative_words(&self) -> Option<Vec<Arc<Word>>> {
        match self {
            Filter::Word(word) if !word.is_tag => Some(vec![word.clone()]),
            Filter::Weighted(_, inner) => inner.alternative_words(),
            Filter::Or(parts) => parts
                .iter()
                .map(Filter::alternative_words)
                .collect::<Option<Vec<_>>>()
                .map(|words| words.concat()),
            _ => None,
        }
    }

    /// The matching documents among `ids`, which must all exist.
    pub(crate) fn select(&self, index: &View<'_>, ids: &RoaringBitmap) -> RoaringBitmap {
        let by_id =
            |matches: &dyn Fn(DocId) -> bool| ids.iter().filter(|id| matches(*id)).collect();
        let by_value = |field: &usize, matches: &dyn Fn(&[u8]) -> bool| {
            by_id(&|id| index.documents[id].value(*field).is_some_and(matches))
        };
        match self {
            _ if ids.is_empty() => RoaringBitmap::new(),
            Filter::All | Filter::Optional(_) => ids.clone(),
            Filter::Keys(keys) => by_id(&|id| keys.contains(index.documents[id].key())),
            Filter::Tag(field, tag) => index.terms(*field).select(tag, ids),
            Filter::Word(word) => word.select(index, ids),
            Filter::Phrase(fields, phrase) => {
                let finder = Finder::new(phrase);
                by_id(&|id| {
                    fields
                        .iter()
                        .filter_map(|field| index.documents[id].value(*field))
                        .any(|text| finder.find(text).is_some())
                })
            }
            Filter::Near(proximity) => proximity.select(index, ids),
            Filter::Range(field, range) => by_value(field, &|cell| {
                numbers(cell).any(|number| range.contains(&ordinal(number)))
            }),
            Filter::Circle(field, circle) => by_value(field, &|cell| {
                Point::decode_all(cell).any(|point| circle.contains(point))
            }),
            Filter::Shape(field, relation, shape) => {
                by_value(field, &|cell| shape.matches(*relation, cell))
            }
            Filter::Weighted(_, inner) => inner.select(index, ids),
            Filter::Missing(field) => by_id(&|id| index.documents[id].value(*field).is_none()),
            Filter::Within(query, radius) => by_id(&|id| {
                query
                    .distance(index, id)
                    .is_some_and(|distance| distance <= *radius)
            }),
            Filter::Not(inner) => ids - inner.select(index, ids),
            Filter::And(parts) => parts
                .iter()
                .fold(ids.clone(), |left, part| part.select(index, &left)),
            Filter::Or(parts) => parts.iter().fold(RoaringBitmap::new(), |found, part| {
                found | part.select(index, ids)
            }),
        }
    }

    /// The part of [`Filter::cost`] that recurs for every unit of a large document.
    pub(crate) fn scan_cost(&self, index: &Index) -> usize {
        match self {
            Filter::Not(inner) | Filter::Optional(inner) | Filter::Weighted(_, inner) => {
                inner.scan_cost(index)
            }
            Filter::And(parts) | Filter::Or(parts) => {
                parts.iter().map(|part| part.scan_cost(index)).sum()
            }
            Filter::Range(..) => usize::from(index.schema().is_json),
            Filter::Keys(_) | Filter::Missing(_) | Filter::Within(..) => 0,
            _ => self.cost(index),
        }
    }

    /// The work units of testing a small document.
    pub(crate) fn cost(&self, index: &Index) -> usize {
        match self {
            Filter::All | Filter::Tag(..) => 0,
            Filter::Keys(_) | Filter::Range(..) | Filter::Missing(_) | Filter::Phrase(..) => 1,
            Filter::Circle(..) => 2,
            Filter::Word(word) => word.cost(),
            Filter::Near(proximity) => proximity.cost(),
            Filter::Shape(_, _, shape) => 8 + shape.vertices().count() / 2,
            Filter::Within(query, _) => index.vectors(query.field).cost(),
            Filter::Not(inner) | Filter::Optional(inner) | Filter::Weighted(_, inner) => {
                inner.cost(index)
            }
            Filter::And(parts) | Filter::Or(parts) => {
                parts.len() / 16 + parts.iter().map(|part| part.cost(index)).sum::<usize>()
            }
        }
    }
}
