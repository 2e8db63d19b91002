//! Searches a B-tree by equalities on a prefix of its key and bounds on the next part.

use std::collections::BTreeSet;

use bytes::Bytes;
use sql_planner::metadata::Table;
use sql_planner::{Comparison, Expr, ExprKind, SortKey};
use sql_storage::KeyRange;
use sql_types::{Datum, Result};

use super::Keys;
use super::condition::{Condition, Form, RowComparison, literal_prefix, same_value, sorted_value};
use super::partitions::Route;
use super::selectivity::{DEFAULT_SELECTIVITY, selectivity};
use crate::catalog::rules::BoundIndex;
use crate::evaluation::Context;
use crate::foundation::layout;

/// The most key combinations that several `IN` lists expand to. Beyond it, later lists are applied
/// as filters.
const COMBINATIONS_MAX: usize = 10_000;
/// Greater than the first byte of every encoded value.
const AFTER_ALL_VALUES: u8 = 0xFF;
/// The first bytes of the encoded values other than NULL.
const NOT_NULL: std::ops::Range<u8> = 0x01..0xFE;

pub(super) struct BtreeSearch {
    equalities: Vec<Condition>,
    bounds: Vec<Condition>,
    row_bounds: Vec<RowBound>,
    /// In a partition, what the listed values of a key part must pass to be searched for.
    routes: Vec<(usize, Route)>,
}

/// A row comparison whose first fields are the key parts after the equalities. The conjunct stays
/// in the filter.
struct RowBound {
    conjunct: usize,
    comparison: Comparison,
    operands: Vec<Expr>,
    is_inclusive: bool,
}

impl BtreeSearch {
    pub(super) fn new(index: &BoundIndex, conjuncts: &[&Expr]) -> Self {
        let mut equalities = Vec::new();
        let mut bounds = Vec::new();
        for (part, (key, sort_key)) in index.keys.iter().zip(&index.sort_keys).enumerate() {
            let mut conditions = Vec::from_iter(Condition::all(key, conjuncts));
            // Such entries do not serve equality by bytes either.
            if let Some(sort_key) = index.nondeterministic_key(part) {
                conditions.retain(|condition| condition.form == Form::Null);
                conditions.extend(Condition::all(sort_key, conjuncts));
            }
            let (equal, other): (Vec<_>, _) = conditions
                .into_iter()
                .partition(|condition| condition.comparison == Comparison::Eq);
            let Some(equality) = equal.into_iter().min_by_key(|condition| condition.form) else {
                bounds = other;
                // Sort keys serve neither prefixes nor comparisons by bytes.
                if let Some(sort_key) = sort_key {
                    bounds.retain(|bound: &Condition| bound.form == Form::Null);
                    let by_sort_key = Condition::all(sort_key, conjuncts);
                    bounds.extend(by_sort_key.filter(|bound| bound.comparison != Comparison::Eq));
                }
                break;
            };
            equalities.push(equality);
        }
        let candidates = conjuncts.iter().enumerate().filter(|_| !bounds.is_empty());
        let row_bounds = candidates
            .filter_map(|(position, conjunct)| {
                RowBound::new(index, equalities.len(), position, conjunct)
            })
            .collect();
        Self {
            equalities,
            bounds,
            row_bounds,
            routes: Vec::new(),
        }
    }

    /// Leaves the values of other partitions out of its lists.
    pub(super) fn follow_routes(&mut self, table: &Table, index: &BoundIndex, routes: &[Route]) {
        for (part, key) in index.keys.iter().enumerate() {
            // The list of such a part has sort keys, which cannot be routed.
            let column = key
                .as_column()
                .filter(|_| index.nondeterministic_key(part).is_none());
            let is_routed = |route: &&Route| column.is_some() && route.column_in(table) == column;
            let own = routes.iter().filter(is_routed);
            self.routes.extend(own.map(|route| (part, route.clone())));
        }
    }

    fn may_be_stored(&self, part: usize, value: &Datum) -> bool {
        let mut routes = self.routes.iter();
        !value.is_null() && routes.all(|(own, route)| *own != part || route.accepts(value))
    }

    /// The conjuncts that it uses, each with whether the keys imply it.
    pub(super) fn conjuncts(&self) -> impl Iterator<Item = (usize, bool)> {
        let plain = self
            .equalities
            .iter()
            .chain(&self.bounds)
            .map(|condition| (condition.conjunct, condition.is_exact()));
        plain.chain(self.row_bounds.iter().map(|bound| (bound.conjunct, false)))
    }

    /// Whether each combination of operands is a whole key, which at most one row has.
    fn reads_points(&self, index: &BoundIndex) -> bool {
        index.definition.unique
            && self.equalities.len() == index.keys.len()
            && self
                .equalities
                .iter()
                .all(|condition| condition.form != Form::Null)
    }

    pub(super) fn reads_one_point(&self, index: &BoundIndex) -> bool {
        self.reads_points(index)
            && self
                .equalities
                .iter()
                .all(|condition| condition.form == Form::Value)
    }

    /// The estimated fraction of the entries that it reads.
    pub(super) fn selectivity(&self, table: &Table, index: &BoundIndex) -> f64 {
        if self.reads_points(index) {
            return f64::EPSILON;
        }
        let equal = self
            .equalities
            .iter()
            .zip(&index.keys)
            .map(|(condition, key)| selectivity(table, key, condition));
        let bounded: f64 = self
            .bounds
            .iter()
            .map(|bound| selectivity(table, &index.keys[self.equalities.len()], bound))
            .product();
        // Of two indexes that start alike, this prefers the one that also has the other fields of a
        // row comparison.
        let bounded = bounded.max(DEFAULT_SELECTIVITY * DEFAULT_SELECTIVITY)
            * if self.row_bounds.is_empty() {
                1.0
            } else {
                0.99
            };
        equal.product::<f64>() * bounded
    }

    /// Set if the index yields `order`; true if it must be read backward.
    pub(super) fn direction(
        &self,
        table: &Table,
        index: &BoundIndex,
        order: &[SortKey],
    ) -> Option<bool> {
        let fixed = self
            .equalities
            .iter()
            .take_while(|condition| condition.form != Form::List)
            .count();
        let mut backward = None;
        let last = order.last()?;
        let is_fixed = |sort: &&SortKey| {
            (0..fixed).any(|part| match index.nondeterministic_key(part) {
                Some(sort_key) => same_value(sort_key, &sort.expr),
                None => same_value(&index.keys[part], sorted_value(&sort.expr)),
            })
        };
        for (part, sort) in (fixed..).zip(order.iter().filter(|sort| !is_fixed(sort))) {
            index
                .ordered_key(part)
                .filter(|key| same_value(key, &sort.expr))?;
            let (descending, nulls_first) = index.stored_order(part);
            let backward = *backward.get_or_insert(sort.descending != descending);
            let is_not_null = match self.equalities.get(part) {
                Some(_) => true,
                None if part == self.equalities.len() && !self.bounds.is_empty() => true,
                None => {
                    matches!(
                        sorted_value(&sort.expr).uncast().kind,
                        ExprKind::Column(position)
                            if table.columns.get(position).is_some_and(|c| c.not_null)
                    )
                }
            };
            if (sort.descending != descending) != backward
                || !(is_not_null || (sort.nulls_first != nulls_first) == backward)
            {
                return None;
            }
        }
        Some(backward.unwrap_or(last.descending))
    }

    /// The keys in ascending order.
    pub(super) async fn keys(&self, context: &Context, index: &BoundIndex) -> Result<Keys> {
        let mut prefixes = vec![layout::key(index.definition.storage, [])];
        let mut exact = true;
        // Each prefix becomes two keys of a range.
        let check_memory = |prefixes: &[Vec<u8>], copies: usize, added_bytes: usize| {
            let bytes: usize = prefixes
                .iter()
                .map(|prefix| copies * prefix.len() + added_bytes)
                .sum();
            context.memory().check(3 * bytes)
        };
        for (part, condition) in self.equalities.iter().enumerate() {
            match context.value(&condition.operand, &[]).await? {
                Datum::Null if condition.form != Form::Null => return Ok(Keys::NONE),
                list if condition.form == Form::List => {
                    let values = list
                        .as_array()
                        .into_iter()
                        .flatten()
                        .filter(|value| self.may_be_stored(part, value));
                    let values: BTreeSet<_> =
                        values.map(|value| index.encode(part, [value])).collect();
                    exact =
                        prefixes.len() == 1 || prefixes.len() * values.len() <= COMBINATIONS_MAX;
                    if !exact {
                        break;
                    }
                    check_memory(
                        &prefixes,
                        values.len(),
                        values.iter().map(|value| value.len()).sum(),
                    )?;
                    prefixes = prefixes
                        .iter()
                        .flat_map(|prefix| values.iter().map(|value| [&prefix[..], value].concat()))
                        .collect();
                }
                value => {
                    if prefixes.len() > 1 {
                        check_memory(&prefixes, 1, value.memory_size())?;
                    }
                    prefixes
                        .iter_mut()
                        .for_each(|prefix| index.push_key(prefix, part, &value));
                }
            }
        }
        if exact && self.reads_points(index) {
            return Ok(Keys::Points(
                prefixes.into_iter().map(Bytes::from).collect(),
            ));
        }
        let mut suffixes = Suffixes {
            index,
            part: self.equalities.len(),
            start: Vec::new(),
            end: vec![AFTER_ALL_VALUES],
        };
        if exact && !self.bounds.is_empty() {
            Box::pin(self.apply_bounds(context, &mut suffixes)).await?;
        }
        let Suffixes { start, end, .. } = suffixes;
        check_memory(&prefixes, 1, start.len().max(end.len()))?;
        let range = |prefix: &Vec<u8>| KeyRange {
            start: [&prefix[..], &start].concat().into(),
            end: [&prefix[..], &end].concat().into(),
        };
        Ok(if start < end {
            Keys::Ranges {
                ranges: prefixes.iter().map(range).collect(),
                exact,
            }
        } else {
            Keys::NONE
        })
    }

    async fn apply_bounds(&self, context: &Context, suffixes: &mut Suffixes<'_>) -> Result<()> {
        suffixes.start = vec![NOT_NULL.start];
        suffixes.end = vec![NOT_NULL.end];
        for bound in self.bounds.iter().filter(|bound| bound.form != Form::Null) {
            let value = bound.value(context).await?;
            if value.is_null() {
                suffixes.end.clear();
            } else if bound.form == Form::Pattern {
                let mut prefix = literal_prefix(&value).to_owned();
                suffixes.restrict(Comparison::GtEq, &[prefix.as_str().into()], true);
                if let Some(successor) = prefix.pop().and_then(|last| (last..=char::MAX).nth(1)) {
                    suffixes.restrict(
                        Comparison::Lt,
                        &[format!("{prefix}{successor}").into()],
                        false,
                    );
                }
            } else {
                suffixes.restrict(
                    bound.comparison,
                    &[value],
                    matches!(bound.comparison, Comparison::GtEq | Comparison::LtEq),
                );
            }
        }
        for bound in &self.row_bounds {
            let values = context.values(&bound.operands, &[]).await?;
            let known = values.iter().take_while(|value| !value.is_null()).count();
            suffixes.restrict(
                bound.comparison,
                &values[..known],
                bound.is_inclusive || known < values.len(),
            );
        }
        Ok(())
    }
}

impl RowBound {
    fn new(index: &BoundIndex, first: usize, conjunct: usize, expr: &Expr) -> Option<Self> {
        let row = RowComparison::new(expr)?;
        let comparison =
            Condition::new(index.ordered_key(first)?, conjunct, row.pairs[0])?.comparison;
        let operands = (first..index.keys.len())
            .zip(&row.pairs)
            .map_while(|(part, pair)| {
                let condition = Condition::new(index.ordered_key(part)?, conjunct, pair)?;
                (condition.comparison == comparison
                    && index.stored_order(part).0 == index.stored_order(first).0)
                    .then_some(condition.operand)
            });
        let operands: Vec<_> = operands.collect();
        let is_inclusive = row.is_inclusive || operands.len() < row.pairs.len();
        (operands.len() > 1).then_some(Self {
            conjunct,
            comparison,
            operands,
            is_inclusive,
        })
    }
}

/// A half-open range of the encoded key parts from `part` on.
struct Suffixes<'a> {
    index: &'a BoundIndex,
    part: usize,
    start: Vec<u8>,
    end: Vec<u8>,
}

impl Suffixes<'_> {
    /// Keeps the keys on the side of `values` that `comparison` names.
    fn restrict(&mut self, comparison: Comparison, values: &[Datum], is_inclusive: bool) {
        let is_start = matches!(comparison, Comparison::Gt | Comparison::GtEq)
            != self.index.stored_order(self.part).0;
        let mut key = self.index.encode(self.part, values);
        key.extend((is_start != is_inclusive).then_some(AFTER_ALL_VALUES));
        if is_start && key > self.start {
            self.start = key;
        } else if !is_start && key < self.end {
            self.end = key;
        }
    }
}
