//! The first phase of a query: collects a superset of its matches from the search structures.
//!
//! Of an intersection only the most selective clause is read, so the cost does not depend on how
//! broad the others are.

use super::filter::{Filter, VectorQuery};
use super::parser::Query;
use super::word::{Spelling, Word};
use crate::Index;
use crate::index::hnsw::Beam;
use crate::index::terms::Posting;
use crate::index::{DocId, View};
use crate::limits::{SLICE_UNITS, UNIT_BYTES};
use roaring::RoaringBitmap;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// Successive limits on counting a range or prefix. A small one first keeps selective queries from
/// counting broad clauses.
const COUNT_LIMITS: [usize; 3] = [32, 512, 8192];
/// A graph search measures about this many vectors per result that it keeps.
const VISITS_PER_RESULT: usize = 16;
/// A graph search that visits more nodes gives way to a scan, which needs no memory per node.
const VISITS_MAX: usize = 200_000;

/// A resumable read of one search structure.
enum Scan {
    All,
    Term(usize, Arc<[u8]>),
    Key(Vec<u8>),
    /// The dictionary entries from `next` on that match a word's pattern.
    Pattern {
        field: usize,
        word: Arc<Word>,
        next: Vec<u8>,
    },
    Range {
        field: usize,
        next: (u64, DocId),
        last: u64,
    },
    Graph(Box<GraphScan>),
}

struct GraphScan {
    query: Arc<VectorQuery>,
    ef: usize,
    /// `None` for a KNN query, which applies the filter during the search.
    radius: Option<f32>,
    beam: Option<Beam>,
    /// The exact alternative, for when the graph costs more or yields too little.
    fallback: Access,
}

/// Scans whose union contains every match, and its estimated size.
struct Access {
    scans: Vec<Scan>,
    len: usize,
}

impl Access {
    fn of(scan: Scan, len: usize) -> Access {
        Access {
            scans: vec![scan],
            len,
        }
    }
}

/// The union.
impl FromIterator<Access> for Access {
    fn from_iter<I: IntoIterator<Item = Access>>(parts: I) -> Access {
        let mut union = Access {
            scans: Vec::new(),
            len: 0,
        };
        for part in parts {
            union.scans.extend(part.scans);
            union.len += part.len;
        }
        union
    }
}

/// Chooses the [`Access`] of a filter.
struct Planner<'a> {
    index: &'a Index,
    count_limit: usize,
    /// The entries that all clauses together may still count.
    budget: usize,
}

impl Planner<'_> {
    fn access(&mut self, filter: &Filter) -> Access {
        let index = self.index;
        let all = || Access::of(Scan::All, index.documents.len());
        match filter {
            Filter::Keys(keys) => keys
                .iter()
                .map(|key| Access::of(Scan::Key(key.clone()), 1))
                .collect(),
            Filter::Tag(field, tag) => self.term(*field, tag.clone()),
            Filter::Word(word) => self.word(word),
            Filter::Range(field, range) => self.range(*field, range),
            Filter::Circle(field, circle) => circle
                .key_ranges()
                .iter()
                .map(|range| self.range(*field, range))
                .collect(),
            Filter::Within(query, radius) => self.graph_or(
                all(),
                query,
                query.ef,
                Some(radius + (radius.abs() * query.epsilon).max(0.0)),
            ),
            Filter::Weighted(_, inner) => self.access(inner),
            Filter::And(parts) => parts
                .iter()
                .map(|part| self.access(part))
                .min_by_key(|access| access.len)
                .unwrap_or_else(all),
            Filter::Or(parts) => {
                let union: Access = parts.iter().map(|part| self.access(part)).collect();
                if union.len < index.documents.len() {
                    union
                } else {
                    all()
                }
            }
            Filter::All
            | Filter::Phrase(..)
            | Filter::Near(_)
            | Filter::Shape(..)
            | Filter::Missing(_)
            | Filter::Not(_)
            | Filter::Optional(_) => all(),
        }
    }

    fn term(&self, field: usize, term: Arc<[u8]>) -> Access {
        let len = self.index.terms(field).get(&term).map_or(0, Posting::len);
        Access::of(Scan::Term(field, term), len)
    }

    /// Yields exactly the documents with the word.
    fn word(&mut self, word: &Arc<Word>) -> Access {
        let in_field = |&field: &usize| match &word.spelling {
            Spelling::Exact { .. } => word
                .matcher(self.index, field)
                .terms
                .into_iter()
                .map(|term| self.term(field, term.into()))
                .collect(),
            Spelling::Pattern(pattern) => {
                // Other patterns than a prefix read the whole dictionary, and are charged for all
                // of it.
                let prefix = pattern.prefix();
                let len = self.count(
                    self.index
                        .terms(field)
                        .with_prefix(prefix, prefix)
                        .map(|(_, posting)| posting.len()),
                );
                Access::of(
                    Scan::Pattern {
                        field,
                        word: word.clone(),
                        next: prefix.into(),
                    },
                    len,
                )
            }
        };
        word.fields.iter().map(in_field).collect()
    }

    fn range(&mut self, field: usize, range: &RangeInclusive<u64>) -> Access {
        let len = self.count(
            self.index
                .numbers(field)
                .range((*range.start(), 0)..=(*range.end(), DocId::MAX))
                .map(|_| 1),
        );
        Access::of(
            Scan::Range {
                field,
                next: (*range.start(), 0),
                last: *range.end(),
            },
            len,
        )
    }

    /// Adds up `lengths`. If there are too many, guesses a quarter of all documents.
    fn count(&mut self, mut lengths: impl Iterator<Item = usize>) -> usize {
        let counted = lengths
            .by_ref()
            .take(self.count_limit.min(self.budget))
            .inspect(|_| self.budget -= 1)
            .sum();
        if lengths.next().is_none() {
            counted
        } else {
            counted
                .max(self.count_limit + 1)
                .max(self.index.documents.len() / 4)
        }
    }

    /// A graph search, unless measuring everything in `exact` is cheaper. A selective filter
    /// lengthens the search.
    fn graph_or(
        &self,
        exact: Access,
        query: &Arc<VectorQuery>,
        ef: usize,
        radius: Option<f32>,
    ) -> Access {
        let visits = ef * VISITS_PER_RESULT.max(4 * self.index.documents.len() / exact.len.max(1));
        if query.is_exact || exact.len <= visits {
            return exact;
        }
        Access {
            scans: vec![Scan::Graph(Box::new(GraphScan {
                query: query.clone(),
                ef,
                radius,
                beam: None,
                fallback: exact,
            }))],
            len: visits,
        }
    }
}

/// The IDs collected so far, and the scans that remain.
pub(super) struct Candidates {
    pub(super) ids: RoaringBitmap,
    scans: Vec<Scan>,
}

impl Candidates {
    pub(super) fn new(index: &Index, query: &Query) -> Candidates {
        let mut planner = Planner {
            index,
            count_limit: COUNT_LIMITS[0],
            budget: 32_768,
        };
        let mut access = planner.access(&query.filter);
        for limit in &COUNT_LIMITS[1..] {
            if access.len > planner.count_limit {
                planner.count_limit = access.len.min(*limit);
                access = planner.access(&query.filter);
            }
        }
        if let Some((count, center)) = &query.knn {
            access = planner.graph_or(access, center, center.ef.max(*count), None);
        }
        Candidates {
            ids: RoaringBitmap::new(),
            scans: access.scans,
        }
    }

    /// Collects exactly the documents with a word, unless they change meanwhile.
    pub(super) fn with_word(index: &Index, word: &Arc<Word>) -> Candidates {
        Candidates {
            ids: RoaringBitmap::new(),
            scans: Planner {
                index,
                count_limit: 0,
                budget: 0,
            }
            .word(word)
            .scans,
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.scans.is_empty()
    }

    /// Collects until `units` reaches a slice. `accept` tests a document for a KNN query, and adds
    /// its own cost.
    pub(super) fn collect(
        &mut self,
        index: &View<'_>,
        units: &mut usize,
        accept: &dyn Fn(DocId, &mut usize) -> bool,
    ) {
        while *units < SLICE_UNITS
            && let Some(scan) = self.scans.pop()
        {
            match scan {
                Scan::All => {
                    self.ids = index.documents.ids().clone();
                    self.scans.clear();
                }
                Scan::Term(field, term) => {
                    *units += index
                        .terms(field)
                        .get(&term)
                        .map_or(1, |posting| self.add(posting))
                }
                Scan::Key(key) => {
                    self.ids.extend(index.documents.find(&key));
                    *units += 2;
                }
                Scan::Pattern { field, word, next } => {
                    let Spelling::Pattern(pattern) = &word.spelling else {
                        unreachable!("the planner checked the spelling")
                    };
                    for (term, posting) in index.terms(field).with_prefix(pattern.prefix(), &next) {
                        if *units >= SLICE_UNITS {
                            return self.scans.push(Scan::Pattern {
                                field,
                                word: word.clone(),
                                next: term.into(),
                            });
                        }
                        *units += pattern.cost()
                            + term.len() / UNIT_BYTES
                            + if pattern.matches(term) {
                                self.add(posting)
                            } else {
                                0
                            };
                    }
                }
                Scan::Range { field, next, last } => {
                    let mut entries = index.numbers(field).range(next..=(last, DocId::MAX));
                    self.ids.extend(
                        entries
                            .by_ref()
                            .take(SLICE_UNITS)
                            .inspect(|_| *units += 1)
                            .map(|(_, id)| *id),
                    );
                    self.scans.extend(entries.next().map(|&next| Scan::Range {
                        field,
                        next,
                        last,
                    }));
                }
                Scan::Graph(scan) => self.search_graph(index, scan, units, accept),
            }
        }
    }

    /// Returns the work units.
    fn add(&mut self, posting: &Posting) -> usize {
        match posting {
            Posting::One(id) => _ = self.ids.insert(*id),
            Posting::Many { len: ..256, ids } => self.ids.extend(ids.iter()),
            Posting::Many { ids, .. } => self.ids |= &**ids,
        }
        1 + posting.len().min(512)
    }

    fn search_graph(
        &mut self,
        index: &View<'_>,
        mut scan: Box<GraphScan>,
        units: &mut usize,
        accept: &dyn Fn(DocId, &mut usize) -> bool,
    ) {
        let GraphScan {
            query,
            ef,
            radius,
            beam,
            fallback,
        } = &mut *scan;
        let graph = index.vectors(query.field);
        let beam = beam.get_or_insert_with(|| {
            self.ids |= graph.outside_graph();
            graph.search(
                index.lookup,
                &query.vector,
                *ef,
                radius.unwrap_or(f32::NEG_INFINITY),
            )
        });
        let visited = beam.visited();
        let has_more = beam.step(graph, index.lookup, &query.vector, |id| {
            radius.is_some() || accept(id, units)
        });
        *units += 1 + (beam.visited() - visited) * graph.options.cost();
        if has_more && beam.visited() < fallback.len.min(VISITS_MAX) {
            self.scans.push(Scan::Graph(scan));
        } else if !has_more && beam.is_full() {
            self.ids.extend(beam.found());
        } else {
            self.scans.append(&mut fallback.scans);
        }
    }
}
