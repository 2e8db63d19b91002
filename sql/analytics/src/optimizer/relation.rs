//! Reads the statistics of a filtered table, and estimates the executor's access path for it.

use std::sync::Arc;

use futures::future::try_join_all;
use sql_executor::{COUNTED_PARTITIONS, Context, Estimate, Scan, TableStatistics, selectivity};
use sql_planner::metadata::Table;
use sql_planner::{Comparison, Expr, ExprKind, Node, Plan, TableScan};
use sql_types::Error;

use super::cost;
use super::feedback::scan_signature;
use crate::error::Result;
use crate::run::Execution;
use crate::{catalog, is_system};

/// The assumed number of different values of a column without statistics.
pub(super) const UNKNOWN_DISTINCT_VALUES: f64 = 200.0;
/// The most rows that a search of the catalog is assumed to find.
const SEARCHED_SYSTEM_ROWS_MAX: f64 = 10.0;
/// With more matching partitions, a table is planned as a whole.
const PARTITIONS_MAX: usize = 256;

/// What is known about a filtered table.
pub(super) struct Relation {
    pub(super) table: Arc<Table>,
    /// Reads the table's row.
    pub(super) filter: Option<Expr>,
    pub(super) statistics: TableStatistics,
    /// The executor's access path for the filter. A system table has none.
    pub(super) path: Option<Scan>,
    /// The partitions that may have matching rows, unless there are too many to plan one by one.
    pub(super) partitions: Vec<Self>,
    /// The result of the access path.
    pub(super) estimate: Estimate,
    pub(super) signature: Option<u64>,
}

impl Relation {
    pub(super) async fn load(
        scan: &TableScan,
        filter: Option<&Expr>,
        execution: &Execution,
    ) -> Result<Self> {
        let context = &*execution.context;
        let table = scan.table.clone();
        let filter = match filter.map(|filter| over_table_row(scan, filter)) {
            Some(None) => return Err(Error::internal("a filter reads another table").into()),
            filter => filter.flatten(),
        };
        if is_system(&table) {
            return Ok(Self::of_system_table(table, filter, context));
        }

        let path = Scan::new(context, table, filter, Vec::new())?;
        let mut partition_paths = path.partitions(context).await?.unwrap_or_default();
        if partition_paths.len() > PARTITIONS_MAX {
            partition_paths.clear();
        }
        let tables: Vec<_> = partition_paths.iter().map(|own| own.source().0).collect();
        let statistics = context.partition_statistics(&tables).await?;
        let counts_keys = tables.len() <= COUNTED_PARTITIONS;
        let partitions = partition_paths.into_iter().zip(statistics);
        let partitions = partitions
            .map(|(path, own)| Self::of_path(path, own, Vec::new(), counts_keys, execution));
        let partitions = try_join_all(partitions).await?;
        let statistics = if partitions.is_empty() {
            path.statistics(context).await?
        } else {
            let parts: Vec<_> = partitions.iter().map(|part| &part.statistics).collect();
            context.combined_statistics(path.source().0, &parts)
        };
        Self::of_path(path, statistics, partitions, true, execution).await
    }

    fn of_system_table(table: Arc<Table>, filter: Option<Expr>, context: &Context) -> Self {
        let statistics = TableStatistics::of_size(catalog::estimated_rows(&table, context));
        let conditions = filter.as_ref().map(Expr::conjuncts).unwrap_or_default();
        let is_searched = conditions.iter().any(|condition| {
            searched_column(&table, condition).is_some()
                || catalog::narrows(&table, condition, context)
        });
        let mut rows = (statistics.rows * selectivity(&conditions, &|_| None)).max(1.0);
        let mut computed_rows = statistics.rows;
        if is_searched {
            rows = rows.min(SEARCHED_SYSTEM_ROWS_MAX);
            computed_rows = rows;
        }
        // All rows are computed before the first is returned.
        let total = cost::SYSTEM_ROW * computed_rows;
        Self {
            table,
            filter,
            statistics,
            path: None,
            partitions: Vec::new(),
            estimate: Estimate {
                rows,
                startup: total,
                total,
            },
            signature: None,
        }
    }

    /// `counts_keys` allows requests that count the ranges of an index.
    async fn of_path(
        path: Scan,
        statistics: TableStatistics,
        partitions: Vec<Self>,
        counts_keys: bool,
        execution: &Execution,
    ) -> Result<Self> {
        let context = &*execution.context;
        let (table, filter) = path.source();
        let extent = if counts_keys {
            path.extent(context, &statistics).await?
        } else {
            path.guess_extent(context, &statistics)
        };
        let mut estimate = path.estimate(extent, &statistics);
        if !partitions.is_empty() {
            estimate.rows = partitions.iter().map(|part| part.estimate.rows).sum();
            estimate.total = partitions.iter().map(|part| part.estimate.total).sum();
        }

        let mut signature = None;
        if execution.tuning.feedback {
            let database = context.catalog().database().oid;
            signature = scan_signature(database, table, statistics.rows, filter);
        }
        // Without a filter, the rows have just been counted.
        if let Some(signature) = signature
            && filter.is_some()
            && let Some(observed) = execution.resources.feedback.rows(signature)
        {
            estimate.rows = observed;
        }
        Ok(Self {
            table: table.clone(),
            filter: filter.cloned(),
            statistics,
            path: Some(path),
            partitions,
            estimate,
            signature,
        })
    }

    pub(super) fn is_system_table(&self) -> bool {
        self.path.is_none()
    }

    /// The number of different combinations of some columns' values, before the filter.
    pub(super) fn distinct(&self, columns: &[usize]) -> f64 {
        // The catalog searches by OIDs and names, which are nearly unique.
        let is_searchable = |position: &usize| catalog::can_search(&self.table, *position);
        let is_catalog_key = self.is_system_table() && columns.iter().any(is_searchable);
        if is_catalog_key || is_unique(&self.table, columns) {
            return self.statistics.rows;
        }
        let mut combinations = 1.0;
        for position in columns {
            combinations *= match self.statistics.column(*position) {
                Some(summary) => summary.distinct,
                None => UNKNOWN_DISTINCT_VALUES,
            };
        }
        combinations.min(self.statistics.rows)
    }
}

/// The scan and its filter, if the plan is nothing else.
pub(super) fn as_scan(plan: &Plan) -> Option<(&TableScan, Option<&Expr>)> {
    match (&plan.node, plan.inputs.first().map(|input| &input.node)) {
        (Node::Scan(scan), _) => Some((scan, None)),
        (Node::Filter(filter), Some(Node::Scan(scan))) => Some((scan, Some(filter))),
        _ => None,
    }
}

/// Rewrites an expression to read the row of the scanned table, unless it reads anything else.
pub(super) fn over_table_row(scan: &TableScan, expr: &Expr) -> Option<Expr> {
    let table_columns = scan.first..=scan.first + scan.table.key_position();
    if !expr
        .typed_columns()
        .all(|(id, _)| table_columns.contains(&id))
    {
        return None;
    }
    let mut expr = expr.clone();
    expr.substitute(&|id, ty| Some(Expr::column(id - scan.first, ty)));
    Some(expr)
}

/// Whether a unique index of all rows has no key but these columns.
pub(super) fn is_unique(table: &Table, columns: &[usize]) -> bool {
    let is_covered = |keys: Vec<usize>| keys.iter().all(|key| columns.contains(key));
    table.indexes.iter().any(|index| {
        index.unique && index.predicate.is_none() && index.columns().is_some_and(is_covered)
    })
}

/// The column of a system table in which a condition lets the catalog search.
pub(super) fn searched_column(table: &Table, condition: &Expr) -> Option<usize> {
    let is_equality = matches!(
        condition.kind,
        ExprKind::Compare(Comparison::Eq) | ExprKind::CompareAny(Comparison::Eq)
    );
    if !is_equality || condition.columns().len() != 1 {
        return None;
    }
    let mut operands = condition.args.iter();
    let column = operands.find_map(|operand| operand.uncast().as_column())?;
    catalog::can_search(table, column).then_some(column)
}
