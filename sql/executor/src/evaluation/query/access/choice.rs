//! Compares the ways to find rows: a scan, one index, or a union of index searches for the
//! alternatives of an `OR`.

use std::collections::BTreeMap;

use sql_planner::{Expr, ExprKind, SortKey};
use sql_storage::View;
use sql_types::Result;

use super::Keys;
use super::btree::BtreeSearch;
use super::nearest::nearest_search;
use super::selectivity::DEFAULT_SELECTIVITY;
use super::terms::TermSearch;
use crate::catalog::rules::Rules;
use crate::evaluation::Context;
use crate::evaluation::query::nearest::NearestSearch;
use crate::foundation::layout;

/// The cost of reading a row through a secondary index, relative to scanning it.
const INDEX_FETCH_COST: f64 = 3.0;
/// The same for an index of terms, whose rows are checked again.
const TERM_FETCH_COST: f64 = 3.5;
/// The cost of a search for the nearest vectors. A more selective index gives an exact answer.
const NEAREST_COST: f64 = 0.1;
/// How many levels of `OR` within `AND` are searched.
const UNION_DEPTH_MAX: usize = 3;
/// The most plain conjuncts that are tried with each alternative of an `OR`.
const SHARED_CONJUNCTS_MAX: usize = 32;

pub(super) struct Choice {
    /// A row matches if any of them finds it. Without any, the table is scanned.
    pub(super) searches: Vec<IndexSearch>,
    /// The conjuncts that narrow the keys, each with whether the keys imply it.
    pub(super) used: BTreeMap<usize, bool>,
    /// Set if the index yields the requested order; true if it must be read backward.
    pub(super) backward: Option<bool>,
    /// A full scan costs 1.
    pub(super) cost: f64,
}

pub(super) struct IndexSearch {
    /// The position of the index.
    pub(super) index: usize,
    pub(super) method: Method,
}

pub(super) enum Method {
    Btree(BtreeSearch),
    Terms(TermSearch),
    Nearest(NearestSearch),
}

/// What the rows of one table are wanted for.
#[derive(Clone, Copy)]
pub(super) struct Demand<'a> {
    pub(super) rules: &'a Rules,
    pub(super) order: &'a [SortKey],
    /// Whether only the first rows are needed.
    pub(super) limited: bool,
}

impl Demand<'_> {
    pub(super) fn choose(self, conjuncts: &[&Expr]) -> Choice {
        let scan = Choice::scan(if self.rules.scan_methods.sequential {
            1.0
        } else {
            f64::INFINITY
        });
        if self.rules.partitions.is_none() {
            return self.improve(scan, conjuncts, 0);
        }
        // Each partition has the table's indexes. To read them all, sorting is cheaper than merging
        // small pages.
        let may_merge = self.limited && !conjuncts.iter().any(|conjunct| conjunct.is_volatile());
        let is_ordered = may_merge
            && self
                .improve(Choice::scan(scan.cost), conjuncts, 0)
                .is_sorted();
        Choice {
            backward: is_ordered.then_some(false),
            ..scan
        }
    }

    /// For a partition, whose table has promised the order, if there is one.
    pub(super) fn choose_in_order(self, conjuncts: &[&Expr]) -> Choice {
        let best = self.choose(conjuncts);
        if self.order.is_empty() || best.is_sorted() {
            return best;
        } else if self.rules.partitions.is_some() {
            return Choice {
                backward: Some(false),
                ..best
            };
        }
        let searches = (0..self.rules.indexes.len()).filter_map(|own| self.search(own, conjuncts));
        let sorted = searches.filter(Choice::is_sorted);
        sorted
            .min_by(|a, b| a.cost.total_cmp(&b.cost))
            .unwrap_or_else(|| Self { order: &[], ..self }.choose(conjuncts))
    }

    /// Uses one index if it helps at all.
    pub(super) fn choose_index(self, position: usize, conjuncts: &[&Expr]) -> Choice {
        self.search(position, conjuncts)
            .unwrap_or(Choice::scan(1.0))
    }

    fn improve(self, mut best: Choice, conjuncts: &[&Expr], depth: usize) -> Choice {
        for candidate in
            (0..self.rules.indexes.len()).filter_map(|position| self.search(position, conjuncts))
        {
            if candidate.cost < best.cost {
                best = candidate;
            }
        }
        let may_unite = self.rules.scan_methods.bitmap && depth < UNION_DEPTH_MAX;
        for position in (0..conjuncts.len())
            .filter(|position| may_unite && conjuncts[*position].kind == ExprKind::Or)
        {
            best = self
                .union(conjuncts, position, best.cost, depth)
                .unwrap_or(best);
        }
        best
    }

    fn search(self, position: usize, conjuncts: &[&Expr]) -> Option<Choice> {
        let table = &*self.rules.table;
        let index = &self.rules.indexes[position];
        let methods = self.rules.scan_methods;
        let is_usable = index.covers(conjuncts) && !index.options.has_other_collations();
        if !is_usable || !(methods.index || methods.bitmap) {
            return None;
        }
        let partial = if index.predicate.is_some() {
            DEFAULT_SELECTIVITY
        } else {
            1.0
        };
        // Without a limit, a query must not lose the rows that a graph misses.
        if self.limited
            && methods.index
            && let Some(search) = nearest_search(index, self.order, conjuncts)
        {
            return Some(Choice {
                searches: vec![IndexSearch {
                    index: position,
                    method: Method::Nearest(search),
                }],
                used: BTreeMap::new(),
                backward: Some(false),
                cost: NEAREST_COST * partial,
            });
        }
        if index.has_terms() {
            let method = TermSearch::new(table, index, conjuncts);
            let used = BTreeMap::from_iter(method.conjuncts());
            let cost = method.selectivity() * partial * TERM_FETCH_COST;
            let searches = vec![IndexSearch {
                index: position,
                method: Method::Terms(method),
            }];
            return (methods.bitmap && !used.is_empty()).then_some(Choice {
                searches,
                used,
                backward: None,
                cost,
            });
        }
        let method = BtreeSearch::new(index, conjuncts);
        let used = BTreeMap::from_iter(method.conjuncts());
        let backward = method
            .direction(table, index, self.order)
            .filter(|_| methods.index);
        let fetch = if index.definition.primary {
            1.0
        } else {
            INDEX_FETCH_COST
        };
        let order = match (backward, self.limited) {
            (None, _) if used.is_empty() && index.predicate.is_none() => return None,
            (None, _) => 1.0,
            (Some(_), false) => 0.9,
            (Some(_), true) => 0.1,
        };
        let cost = method.selectivity(table, index) * partial * fetch * order;
        Some(Choice {
            searches: vec![IndexSearch {
                index: position,
                method: Method::Btree(method),
            }],
            used,
            backward,
            cost,
        })
    }

    /// Searches for each alternative of one conjunct together with the plain conjuncts, if that
    /// costs less than `cost_max`.
    fn union(
        self,
        conjuncts: &[&Expr],
        position: usize,
        cost_max: f64,
        depth: usize,
    ) -> Option<Choice> {
        let plain: Vec<_> = conjuncts
            .iter()
            .copied()
            .filter(|conjunct| conjunct.kind != ExprKind::Or)
            .take(SHARED_CONJUNCTS_MAX)
            .collect();
        let mut union = Choice::scan(0.0);
        let mut is_implied = true;
        for alternative in alternatives(conjuncts[position]) {
            let all = [plain.clone(), alternative.conjuncts()].concat();
            let branch = Self { order: &[], ..self }.improve(
                Choice::scan(cost_max - union.cost),
                &all,
                depth + 1,
            );
            if branch.searches.is_empty() {
                return None;
            }
            is_implied &= (plain.len()..all.len()).all(|own| branch.used.get(&own) == Some(&true));
            union.searches.extend(branch.searches);
            union.cost += branch.cost;
        }
        union.used.insert(position, is_implied);
        Some(union).filter(|union| !union.searches.is_empty())
    }
}

fn alternatives(expr: &Expr) -> Vec<&Expr> {
    if expr.kind == ExprKind::Or {
        expr.args.iter().flat_map(alternatives).collect()
    } else {
        vec![expr]
    }
}

impl Choice {
    /// Whether a B-tree yields the requested order.
    fn is_sorted(&self) -> bool {
        let is_btree = |search: &IndexSearch| matches!(search.method, Method::Btree(_));
        self.backward.is_some() && self.searches.iter().all(is_btree)
    }

    fn scan(cost: f64) -> Self {
        Self {
            searches: Vec::new(),
            used: BTreeMap::new(),
            backward: None,
            cost,
        }
    }
}

impl IndexSearch {
    pub(super) async fn keys(&self, context: &Context, rules: &Rules, view: View) -> Result<Keys> {
        match &self.method {
            Method::Btree(search) => search.keys(context, &rules.indexes[self.index]).await,
            Method::Terms(search) => {
                Box::pin(search.keys(context, &rules.table, &rules.indexes[self.index], view)).await
            }
            // Only estimates read these.
            Method::Nearest(_) => Ok(Keys::Ranges {
                ranges: vec![layout::range(rules.table.storage)],
                exact: false,
            }),
        }
    }
}
