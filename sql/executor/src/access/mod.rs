//! Index selection.
//!
//! An access path is chosen once per plan, without parameter values. It uses equalities on a prefix of an index and bounds on the next key
//! part. Each execution evaluates those operands to keys or key ranges.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use sql_planner::schema::Table;
use sql_planner::{Comparison, Expr, ExprKind, SortKey};
use sql_storage::KeyRange;
use sql_types::{Datum, Result, Type};

use crate::partitions::{position_in, translate};
use crate::rules::{BoundIndex, Rules};
use crate::{Context, layout};

/// The most key combinations that several `IN` lists expand to. Beyond it, later lists are applied as filters.
const COMBINATIONS_MAX: usize = 10_000;
/// The cost of reading a row through a secondary index, relative to scanning it.
const INDEX_FETCH_COST: f64 = 3.0;
const DEFAULT_SELECTIVITY: f64 = 0.25;
const DEFAULT_DISTINCT_VALUES: u64 = 200;
/// Greater than the first byte of every encoded value.
const AFTER_ALL_VALUES: u8 = 0xFF;

/// How to find the rows of one table that pass a filter.
pub(crate) struct AccessPath {
    pub(crate) rules: Arc<Rules>,
    pub(crate) filter: Option<Expr>,
    /// The part of the filter that the keys do not imply.
    pub(crate) residual: Option<Expr>,
    /// By position, the columns to decode.
    pub(crate) wanted: Vec<bool>,
    choice: Choice,
}

#[derive(Default)]
struct Choice {
    index: Option<usize>,
    equalities: Vec<Condition>,
    bounds: Vec<Condition>,
    /// Set if the index yields the requested order; true if it must be read backward.
    backward: Option<bool>,
}

/// A conjunct that compares a key part with a value that is the same for all rows.
struct Condition {
    conjunct: usize,
    comparison: Comparison,
    operand: Expr,
    form: Form,
}

#[derive(Clone, Copy, PartialEq)]
enum Form {
    Value,
    /// An array of alternatives.
    List,
    /// A `LIKE` pattern. Its literal prefix bounds the key, and the conjunct stays in the filter.
    Pattern,
}

/// The keys that one execution reads, in scan order.
pub(crate) enum Keys {
    Points(Vec<Bytes>),
    /// `exact` is false if the ranges do not imply all the index conditions.
    Ranges {
        ranges: Vec<KeyRange>,
        exact: bool,
    },
}

impl AccessPath {
    pub(crate) fn new(rules: Arc<Rules>, filter: Option<Expr>, columns: impl IntoIterator<Item = usize>) -> Self {
        Self::ordered(rules, filter, columns.into_iter().collect(), &[], false)
    }

    /// Prefers an index that yields `order`, strongly so if only the first rows are needed.
    pub(crate) fn ordered(rules: Arc<Rules>, filter: Option<Expr>, mut columns: BTreeSet<usize>, order: &[SortKey], limited: bool) -> Self {
        let conjuncts = filter.as_ref().map(Expr::conjuncts).unwrap_or_default();
        let (mut choice, mut lowest_cost) = (Choice::default(), 1.0);
        for (position, index) in rules.indexes.iter().enumerate() {
            if rules.partitions.is_none() && index.covers(&conjuncts) {
                let candidate = Choice::new(&rules, position, &conjuncts, order);
                let cost = candidate.cost(&rules.table, index, limited);
                if cost < lowest_cost {
                    (choice, lowest_cost) = (candidate, cost);
                }
            }
        }
        let is_used = |position| {
            choice
                .equalities
                .iter()
                .chain(&choice.bounds)
                .any(|condition| condition.conjunct == position && condition.form != Form::Pattern)
        };
        let rest: Vec<_> =
            (0..conjuncts.len()).filter(|&position| !is_used(position)).map(|position| conjuncts[position].clone()).collect();
        columns.extend(filter.iter().flat_map(Expr::columns));
        let wanted = (0..=rules.table.key_position()).map(|position| columns.contains(&position)).collect();
        Self { residual: (!rest.is_empty()).then(|| Expr::and(rest)), rules, filter, wanted, choice }
    }

    pub(crate) fn table(&self) -> &Table {
        &self.rules.table
    }

    fn index(&self) -> Option<&BoundIndex> {
        self.choice.index.map(|position| &self.rules.indexes[position])
    }

    pub(crate) fn is_secondary(&self) -> bool {
        self.index().is_some_and(|index| !index.definition.primary)
    }

    pub(crate) fn is_ordered(&self) -> bool {
        self.choice.backward.is_some()
    }

    pub(crate) fn is_backward(&self) -> bool {
        self.choice.backward == Some(true)
    }

    /// Whether the filter says nothing but which primary key the row has.
    pub(crate) fn is_primary_key_lookup(&self) -> bool {
        let is_point = self.index().is_some_and(|index| index.definition.primary && self.choice.is_point(index));
        is_point && self.residual.is_none() && self.choice.equalities.iter().all(|condition| condition.form == Form::Value)
    }

    /// Whether the index is searched by equality on one of these columns.
    pub(crate) fn searches_any(&self, columns: &[usize]) -> bool {
        let keys = self.index().map_or(&[][..], |index| &index.definition.keys[..self.choice.equalities.len()]);
        keys.iter().any(|key| key.column().is_some_and(|column| columns.contains(&column)))
    }

    /// The estimated fraction of rows that pass the residual filter.
    pub(crate) fn residual_selectivity(&self) -> f64 {
        let selectivity = |conjunct: &Expr| match conjunct.kind {
            ExprKind::Compare(Comparison::Eq) => equality_selectivity(self.table(), conjunct),
            _ => DEFAULT_SELECTIVITY,
        };
        self.residual.iter().flat_map(Expr::conjuncts).map(selectivity).product()
    }

    pub(crate) fn describe(&self) -> String {
        let direction = if self.is_backward() { " Backward" } else { "" };
        match self.index() {
            Some(index) => format!("Index Scan{direction} using {} on {}", index.definition.name, self.table().name),
            None if self.rules.partitions.is_some() => format!("Append on {}", self.table().name),
            None => format!("Seq Scan on {}", self.table().name),
        }
    }

    /// The paths through the partitions that may have matching rows.
    pub(crate) async fn partitions(&self, context: &Context) -> Result<Vec<Arc<Self>>> {
        let Some(partitions) = &self.rules.partitions else { return Ok(Vec::new()) };
        let conjuncts = self.filter.as_ref().map(Expr::conjuncts).unwrap_or_default();
        let found: Vec<_> = conjuncts
            .iter()
            .filter_map(|conjunct| Condition::new(&partitions.key[0], 0, conjunct))
            .filter(|found| found.form != Form::Pattern)
            .collect();
        let mut conditions = Vec::new();
        for Condition { comparison, operand, form, .. } in found {
            let value = context.value(&operand, &[]).await?;
            conditions.push((comparison, if form == Form::List { value.as_array().unwrap_or_default().to_vec() } else { vec![value] }));
        }
        let paths = partitions.candidates(&conditions).into_iter().map(|oid| {
            let rules = context.catalog().rules(oid)?;
            let filter = self.filter.clone().map(|filter| translate(filter, self.table(), &rules.table));
            let columns: Vec<_> = (0..self.wanted.len())
                .filter(|position| self.wanted[*position])
                .map(|position| position_in(&rules.table, self.table(), position))
                .collect();
            Ok(Arc::new(Self::new(rules, filter, columns)))
        });
        paths.collect()
    }

    pub(crate) async fn keys(&self, context: &Context) -> Result<Keys> {
        let mut prefixes = vec![layout::key(self.index().map_or(self.table().storage, |index| index.definition.storage), [])];
        let mut exact = true;
        for condition in &self.choice.equalities {
            match context.value(&condition.operand, &[]).await? {
                Datum::Null => return Ok(Keys::Points(Vec::new())),
                list if condition.form == Form::List => {
                    let values: BTreeSet<_> = list.as_array().into_iter().flatten().filter(|value| !value.is_null()).map(encoded).collect();
                    exact = prefixes.len() == 1 || prefixes.len() * values.len() <= COMBINATIONS_MAX;
                    if !exact {
                        break;
                    }
                    prefixes = prefixes.iter().flat_map(|prefix| values.iter().map(|value| [&prefix[..], value].concat())).collect();
                }
                value => prefixes.iter_mut().for_each(|prefix| layout::push_key(prefix, &value)),
            }
        }
        if self.is_backward() {
            prefixes.reverse();
        }
        if exact && self.index().is_some_and(|index| self.choice.is_point(index)) {
            return Ok(Keys::Points(prefixes.into_iter().map(Bytes::from).collect()));
        }
        let bounds = if exact { &self.choice.bounds[..] } else { &[] };
        let Some((start, end)) = key_bounds(context, bounds).await? else { return Ok(Keys::Points(Vec::new())) };
        let range = |prefix: &Vec<u8>| KeyRange { start: [&prefix[..], &start].concat().into(), end: [&prefix[..], &end].concat().into() };
        Ok(Keys::Ranges { ranges: prefixes.iter().map(range).collect(), exact })
    }
}

impl Choice {
    fn new(rules: &Rules, position: usize, conjuncts: &[&Expr], order: &[SortKey]) -> Self {
        let index = &rules.indexes[position];
        let mut choice = Self { index: Some(position), ..Self::default() };
        for key in &index.keys {
            let conditions = conjuncts.iter().enumerate().filter_map(|(number, conjunct)| Condition::new(key, number, conjunct));
            let (equalities, bounds): (Vec<_>, _) = conditions.partition(|condition| condition.comparison == Comparison::Eq);
            let Some(equality) = equalities.into_iter().min_by_key(|condition| condition.form == Form::List) else {
                choice.bounds = bounds;
                break;
            };
            choice.equalities.push(equality);
        }
        choice.backward = choice.direction(&rules.table, index, order);
        choice
    }

    fn direction(&self, table: &Table, index: &BoundIndex, order: &[SortKey]) -> Option<bool> {
        let fixed = &index.keys[..self.equalities.iter().take_while(|condition| condition.form == Form::Value).count()];
        let backward = order.last()?.descending;
        let mut keys = index.keys[fixed.len()..].iter();
        let matches = order.iter().filter(|sort| !fixed.iter().any(|key| same_value(key, &sort.expr))).all(|sort| {
            let is_not_null =
                matches!(sort.expr.kind, ExprKind::Column(position) if table.columns.get(position).is_some_and(|c| c.not_null));
            let is_next = keys.next().is_some_and(|key| same_value(key, &sort.expr));
            is_next && sort.descending == backward && (sort.nulls_first == backward || is_not_null)
        });
        matches.then_some(backward)
    }

    fn is_point(&self, index: &BoundIndex) -> bool {
        index.definition.unique && self.equalities.len() == index.keys.len()
    }

    /// The estimated cost, where a full scan costs 1.
    fn cost(&self, table: &Table, index: &BoundIndex, limited: bool) -> f64 {
        let matched: f64 = index.keys[..self.equalities.len()].iter().map(|key| equality_selectivity(table, key)).product();
        let matched = if self.is_point(index) { f64::EPSILON } else { matched };
        let restrictions = self.bounds.len().min(2) + usize::from(index.predicate.is_some());
        let fetch = if index.definition.primary { 1.0 } else { INDEX_FETCH_COST };
        let order = match (self.backward, limited) {
            (None, _) => 1.0,
            (Some(_), false) => 0.9,
            (Some(_), true) => 0.1,
        };
        matched * DEFAULT_SELECTIVITY.powi(restrictions as i32) * fetch * order
    }
}

impl Condition {
    fn new(key: &Expr, conjunct: usize, expr: &Expr) -> Option<Self> {
        let (comparison, operand, form) = match (&expr.kind, &expr.args[..]) {
            (ExprKind::Compare(comparison), [left, right]) if same_value(key, left) => (*comparison, right, Form::Value),
            (ExprKind::Compare(comparison), [left, right]) if same_value(key, right) => (comparison.flip(), left, Form::Value),
            (ExprKind::CompareAny(Comparison::Eq), [left, right]) if same_value(key, left) => (Comparison::Eq, right, Form::List),
            (ExprKind::Call(function), [left, pattern])
                if function.name == "~~" && matches!(key.ty, Type::Text | Type::Varchar) && same_value(key, left) =>
            {
                if pattern.as_literal().is_some_and(|pattern| literal_prefix(pattern).is_empty()) {
                    return None;
                }
                (Comparison::GtEq, pattern, Form::Pattern)
            }
            (ExprKind::Or, alternatives) => return Self::any_of(key, conjunct, alternatives),
            _ => return None,
        };
        let is_usable = comparison != Comparison::NotEq && operand.columns().is_empty() && !operand.is_volatile();
        is_usable.then(|| Self { conjunct, comparison, operand: operand.clone(), form })
    }

    /// Treats `key = a OR key = b` as a list.
    fn any_of(key: &Expr, conjunct: usize, alternatives: &[Expr]) -> Option<Self> {
        let is_equality = |condition: &Self| condition.comparison == Comparison::Eq && condition.form == Form::Value;
        let values = alternatives.iter().map(|alternative| Some(Self::new(key, conjunct, alternative).filter(is_equality)?.operand));
        let operand = Expr::new(ExprKind::Array, values.collect::<Option<_>>()?, key.ty.array().ok()?);
        Some(Self { conjunct, comparison: Comparison::Eq, operand, form: Form::List })
    }
}

/// Whether `expr` is `key`, apart from casts that keep the value.
fn same_value(key: &Expr, expr: &Expr) -> bool {
    key.uncast() == expr.uncast()
}

fn literal_prefix(pattern: &Datum) -> &str {
    pattern.as_str().and_then(|pattern| pattern.split(['%', '_', '\\']).next()).unwrap_or_default()
}

fn equality_selectivity(table: &Table, expr: &Expr) -> f64 {
    let statistics = expr.columns().first().and_then(|position| table.statistics.as_ref()?.columns.get(*position));
    // The cap keeps indexes in use for a table that was analyzed while nearly empty.
    (1.0 / statistics.map_or(DEFAULT_DISTINCT_VALUES, |column| column.distinct) as f64).min(DEFAULT_SELECTIVITY)
}

/// The half-open range of key suffixes within the bounds, unless it is empty.
async fn key_bounds(context: &Context, bounds: &[Condition]) -> Result<Option<(Vec<u8>, Vec<u8>)>> {
    let (mut start, mut end) = (Vec::new(), if bounds.is_empty() { vec![AFTER_ALL_VALUES] } else { encoded(&Datum::Null) });
    for bound in bounds {
        let value = context.value(&bound.operand, &[]).await?;
        if value.is_null() {
            return Ok(None);
        }
        if bound.form == Form::Pattern {
            let mut prefix = literal_prefix(&value).to_owned();
            start = start.max(encoded(&prefix.as_str().into()));
            if let Some(successor) = prefix.pop().and_then(|last| (last..=char::MAX).nth(1)) {
                end = end.min(encoded(&format!("{prefix}{successor}").into()));
            }
            continue;
        }
        let mut key = encoded(&value);
        if matches!(bound.comparison, Comparison::Gt | Comparison::LtEq) {
            key.push(AFTER_ALL_VALUES);
        }
        match bound.comparison {
            Comparison::Gt | Comparison::GtEq => start = start.max(key),
            _ => end = end.min(key),
        }
    }
    Ok((start < end).then_some((start, end)))
}

fn encoded(value: &Datum) -> Vec<u8> {
    let mut key = Vec::new();
    layout::push_key(&mut key, value);
    key
}

/// The condition `column = ANY (values)`.
pub(crate) fn column_in(table: &Table, position: usize, values: Vec<Datum>) -> Expr {
    let ty = table.columns[position].ty.base();
    let list = Expr::new(ExprKind::Literal(values.into()), Vec::new(), ty.array().unwrap_or(ty));
    Expr::new(ExprKind::CompareAny(Comparison::Eq), vec![Expr::column(position, ty), list], Type::Bool)
}
