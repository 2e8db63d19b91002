//! Index selection.
//!
//! An access path is chosen once per plan, without parameter values. Each execution evaluates its
//! operands to keys or key ranges.

mod btree;
mod choice;
mod condition;
mod nearest;
mod partitions;
mod pruning;
mod selectivity;
mod terms;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use bytes::Bytes;
use sql_planner::metadata::Table;
use sql_planner::{Comparison, Expr, ExprKind, SortKey};
use sql_storage::{KeyRange, View};
use sql_types::{Datum, Result, Type};

use self::choice::{Choice, Demand, IndexSearch, Method};
use self::condition::RowComparison;
use self::partitions::PartitionPaths;
use crate::catalog::rules::{BoundIndex, Rules};
use crate::evaluation::Context;
use crate::evaluation::query::nearest::NearestSearch;
use crate::foundation::layout;

/// The most keys and ranges of a union. Beyond it, the table is scanned.
const UNION_KEYS_MAX: usize = 1 << 20;

/// How to find the rows of one table that pass a filter.
pub(crate) struct AccessPath {
    pub(crate) rules: Arc<Rules>,
    pub(crate) filter: Option<Expr>,
    /// The part of the filter that the keys do not imply.
    pub(crate) residual: Option<Expr>,
    /// By position, the columns to decode.
    pub(crate) wanted: Vec<bool>,
    /// Enough unless the keys are not exact.
    pub(crate) needs: Needs,
    choice: Choice,
    partitions: PartitionPaths,
    /// How many rows the last execution has read, before the filter.
    pub(crate) last_rows_read: AtomicUsize,
}

/// What is needed of each row that a secondary index finds.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Needs {
    Key,
    /// Only the columns that the entries cover.
    Entry,
    Row,
}

/// The keys that one execution reads, in scan order. Each belongs to the table or to one of its
/// indexes.
pub(crate) enum Keys {
    Points(Vec<Bytes>),
    /// `exact` is false if the ranges do not imply all the index conditions.
    Ranges {
        ranges: Vec<KeyRange>,
        exact: bool,
    },
}

impl Keys {
    const NONE: Self = Self::Points(Vec::new());
}

impl AccessPath {
    pub(crate) fn new(
        rules: Arc<Rules>,
        filter: Option<Expr>,
        columns: impl IntoIterator<Item = usize>,
    ) -> Self {
        Self::ordered(rules, filter, columns.into_iter().collect(), &[], false)
    }

    /// Prefers an index that yields `order`, strongly so if only the first rows are needed.
    pub(crate) fn ordered(
        rules: Arc<Rules>,
        filter: Option<Expr>,
        columns: BTreeSet<usize>,
        order: &[SortKey],
        limited: bool,
    ) -> Self {
        let conjuncts = filter.as_ref().map(Expr::conjuncts).unwrap_or_default();
        let choice = Demand {
            rules: &rules,
            order,
            limited,
        }
        .choose(&conjuncts);
        Self::with_choice(rules, filter, columns, choice).with_order(order)
    }

    /// Finds the keys of the rows with one index, or else with a scan.
    pub(crate) fn through(rules: Arc<Rules>, index: usize, filter: Expr) -> Self {
        let choice = Demand {
            rules: &rules,
            order: &[],
            limited: false,
        }
        .choose_index(index, &filter.conjuncts());
        Self::with_choice(
            rules.clone(),
            Some(filter),
            [rules.table.key_position()].into(),
            choice,
        )
    }

    fn with_choice(
        rules: Arc<Rules>,
        filter: Option<Expr>,
        columns: BTreeSet<usize>,
        choice: Choice,
    ) -> Self {
        let conjuncts = filter.as_ref().map(Expr::conjuncts).unwrap_or_default();
        let rest = (0..conjuncts.len()).filter(|position| choice.used.get(position) != Some(&true));
        let rest: Vec<_> = rest.map(|position| conjuncts[position].clone()).collect();
        let mut path = Self {
            residual: (!rest.is_empty()).then(|| Expr::and(rest)),
            rules,
            filter,
            wanted: Vec::new(),
            needs: Needs::Row,
            choice,
            partitions: PartitionPaths::default(),
            last_rows_read: AtomicUsize::new(usize::MAX),
        };
        path.set_columns(columns);
        path
    }

    /// Chooses the columns that the caller reads.
    pub(crate) fn set_columns(&mut self, mut columns: BTreeSet<usize>) {
        let key_position = self.rules.table.key_position();
        if let Some((_, search)) = self.nearest() {
            columns.extend(search.distance.columns());
            columns.insert(key_position);
        }
        let mut read = columns.clone();
        read.extend(self.residual.iter().flat_map(Expr::columns));
        read.remove(&key_position);
        self.needs = match &self.choice.searches[..] {
            _ if read.is_empty() => Needs::Key,
            [search] if read.is_subset(&self.rules.indexes[search.index].covered) => Needs::Entry,
            _ => Needs::Row,
        };
        columns.extend(self.filter.iter().flat_map(Expr::columns));
        self.wanted = (0..=key_position)
            .map(|position| columns.contains(&position))
            .collect();
    }

    /// Relative to a scan of the whole table.
    pub(crate) fn cost(&self) -> f64 {
        self.choice.cost
    }

    pub(crate) fn table(&self) -> &Table {
        &self.rules.table
    }

    fn conjuncts(&self) -> Vec<&Expr> {
        self.filter
            .as_ref()
            .map(Expr::conjuncts)
            .unwrap_or_default()
    }

    fn indexes(&self) -> impl Iterator<Item = &BoundIndex> {
        self.choice
            .searches
            .iter()
            .map(|search| &self.rules.indexes[search.index])
    }

    /// Whether it reads any index, which may be the primary key.
    pub(crate) fn uses_index(&self) -> bool {
        !self.choice.searches.is_empty()
    }

    /// The conjuncts that narrow the keys. Those that the keys do not imply are in the residual
    /// filter too.
    pub(crate) fn index_conditions(&self) -> Vec<Expr> {
        let conjuncts = self.conjuncts();
        let used = self.choice.used.keys().map(|position| conjuncts[*position]);
        used.map(|conjunct| {
            RowComparison::new(conjunct).map_or_else(|| conjunct.clone(), |row| row.to_expr())
        })
        .collect()
    }

    pub(crate) fn is_secondary(&self) -> bool {
        self.indexes().any(|index| !index.definition.primary)
    }

    /// Whether several of its keys can lead to one row.
    pub(crate) fn may_repeat(&self) -> bool {
        let has_terms = self.indexes().any(BoundIndex::has_terms) && self.nearest().is_none();
        self.choice.searches.len() > 1 || has_terms
    }

    /// Set if it yields the rows by their distance from a vector, and may miss some.
    pub(crate) fn nearest(&self) -> Option<(&BoundIndex, &NearestSearch)> {
        match &self.choice.searches[..] {
            [
                IndexSearch {
                    index,
                    method: Method::Nearest(search),
                },
            ] => Some((&self.rules.indexes[*index], search)),
            _ => None,
        }
    }

    pub(crate) fn is_ordered(&self) -> bool {
        self.choice.backward.is_some()
    }

    pub(crate) fn is_backward(&self) -> bool {
        self.choice.backward == Some(true)
    }

    /// Whether the filter only names the row's primary key.
    pub(crate) fn is_primary_key_lookup(&self) -> bool {
        self.finds_one_row() && !self.is_secondary() && self.residual.is_none()
    }

    /// Whether it reads one key of a unique index.
    pub(crate) fn finds_one_row(&self) -> bool {
        let [search] = &self.choice.searches[..] else {
            return false;
        };
        let index = &self.rules.indexes[search.index];
        matches!(&search.method, Method::Btree(own) if own.reads_one_point(index))
    }

    /// Whether it reads one B-tree whose keys are rows, or whose values are just the keys of rows.
    pub(crate) fn has_plain_entries(&self) -> bool {
        matches!(
            &self.choice.searches[..],
            [IndexSearch { index, method: Method::Btree(_) }]
                if self.rules.indexes[*index].covered.is_empty()
        )
    }

    pub(crate) fn describe(&self) -> String {
        let names = Vec::from_iter(BTreeSet::from_iter(
            self.indexes().map(|index| index.definition.name.as_str()),
        ))
        .join(", ");
        let table = &self.table().name;
        let only = if self.needs == Needs::Entry {
            " Only"
        } else {
            ""
        };
        let direction = if self.is_backward() { " Backward" } else { "" };
        match () {
            () if self.may_repeat() => format!("Bitmap Index Scan using {names} on {table}"),
            () if self.uses_index() => {
                format!("Index{only} Scan{direction} using {names} on {table}")
            }
            () if self.rules.partitions.is_some() => format!("Append on {table}"),
            () => format!("Seq Scan on {table}"),
        }
    }

    /// This path, or that through the only partition that it reads, if it is a lookup by primary
    /// key.
    pub(crate) async fn point_lookup(
        self: &Arc<Self>,
        context: &Context,
    ) -> Result<Option<Arc<Self>>> {
        let mut path = self.clone();
        while path.rules.partitions.is_some() {
            let chosen = Box::pin(path.partitions(context)).await?;
            let Ok([only]) = <[_; 1]>::try_from(chosen.paths) else {
                return Ok(None);
            };
            path = only;
        }
        Ok(path.is_primary_key_lookup().then_some(path))
    }

    /// Evaluates the operands. One may be a volatile subquery, which then runs, once for the whole
    /// statement.
    pub(crate) async fn keys(&self, context: &Context) -> Result<Keys> {
        self.keys_in(context, View::Statement).await
    }

    /// The keys may leave out ranges that are empty in `view`.
    pub(crate) async fn keys_in(&self, context: &Context, view: View) -> Result<Keys> {
        let mut keys = match &self.choice.searches[..] {
            [] => Keys::Ranges {
                ranges: vec![layout::range(self.table().storage)],
                exact: true,
            },
            [search] => search.keys(context, &self.rules, view).await?,
            _ => Box::pin(self.union_keys(context, view)).await?,
        };
        match &mut keys {
            _ if !self.is_backward() => {}
            Keys::Points(points) => points.reverse(),
            Keys::Ranges { ranges, .. } => ranges.reverse(),
        }
        Ok(keys)
    }

    async fn union_keys(&self, context: &Context, view: View) -> Result<Keys> {
        let mut points = BTreeSet::new();
        let mut ranges = BTreeSet::new();
        let mut is_exact = true;
        for search in &self.choice.searches {
            context.check_interrupt()?;
            match search.keys(context, &self.rules, view).await? {
                Keys::Points(own) => points.extend(own),
                Keys::Ranges { ranges: own, exact } => {
                    ranges.extend(own);
                    is_exact &= exact;
                }
            }
            if points.len() + ranges.len() > UNION_KEYS_MAX {
                return Ok(Keys::Ranges {
                    ranges: vec![layout::range(self.table().storage)],
                    exact: false,
                });
            }
        }
        if ranges.is_empty() {
            return Ok(Keys::Points(points.into_iter().collect()));
        }
        ranges.extend(points.iter().map(|point| KeyRange::prefix(point)));
        Ok(Keys::Ranges {
            ranges: ranges.into_iter().collect(),
            exact: is_exact,
        })
    }
}

/// The condition `column = ANY (values)`.
pub(crate) fn column_in(table: &Table, position: usize, values: Vec<Datum>) -> Expr {
    let ty = table.columns[position].ty.base();
    let list = Expr::new(
        ExprKind::Literal(values.into()),
        Vec::new(),
        ty.array().unwrap_or(ty),
    );
    Expr::new(
        ExprKind::CompareAny(Comparison::Eq),
        vec![Expr::column(position, ty), list],
        Type::Bool,
    )
}
