//! The ways to read a table: through an access path of the executor, or as columns.
//!
//! The conditions and keys of a [`TableRead`] name columns by their position in the table's row.

use std::sync::Arc;

use sql_executor::{Estimate, Extent, REQUEST_COST, Scan, selectivity};
use sql_planner::{ColumnId, Comparison, Expr, ExprKind, Plan, TableScan};
use sql_types::Datum;

use super::build::{union_all, with_signature};
use super::cost;
use super::goal::Goal;
use super::relation::{Relation, as_scan, is_unique, over_table_row, searched_column};
use super::search::Optimizer;
use crate::cache::CHUNK_ROWS;
use crate::operator::{Kind, Operator, TableRead, Tree};
use crate::rewrite::new_columns;
use crate::run::is_listed;

/// The assumed part of a table within bounds that come from another input's row.
const RANGE_SELECTIVITY: f64 = 0.005;
/// How many keys a search reads if it stops at its first match.
const FIRST_MATCH_KEYS: f64 = 2.0;
/// How much of a table that has not been scanned is priced as cached, because scanning it also
/// benefits later queries.
const ASSUMED_COVERAGE: f64 = 0.75;
/// An access path filters row by row, which costs this many times as much as on columns.
const ROW_FILTER_FACTOR: f64 = 10.0;

/// Stands for a value that is known only when the scan runs. Real parameters have been replaced by
/// then.
const PLACEHOLDER: ExprKind = ExprKind::Parameter(0);

impl TableRead {
    /// The filter with a condition for each lookup, whose keys are left open, and those conditions.
    pub(crate) fn with_lookups(&self) -> (Option<Expr>, Vec<Expr>) {
        let values = self.lookup.iter().map(|(_, value)| value);
        let conditions: Vec<_> = values.map(|value| is_listed(value, PLACEHOLDER)).collect();
        let all: Vec<_> = self.filter.iter().chain(&conditions).cloned().collect();
        let filter = (!all.is_empty()).then(|| Expr::and(all));
        (filter, conditions)
    }
}

fn scan_operator(read: TableRead, estimate: Estimate, signature: Option<u64>) -> Tree {
    Arc::new(Operator {
        kind: Kind::Scan(read),
        inputs: Vec::new(),
        estimate,
        signature,
    })
}

/// Defines each column of a partitioned table, and its storage key, by that of a partition. They
/// are matched by name, because a partition may have them in another order.
fn columns_from_partition(parent: &TableScan, partition: &TableScan) -> Vec<(ColumnId, Expr)> {
    let mut positions = Vec::new();
    for column in &parent.table.columns {
        positions.push(
            partition
                .table
                .column(&column.name)
                .filter(|_| !column.dropped),
        );
    }
    positions.push(Some(partition.table.key_position()));

    let mut definitions = Vec::new();
    for ((id, ty), position) in parent.columns().into_iter().zip(positions) {
        let value = match position {
            Some(position) => Expr::column(partition.first + position, ty),
            None => Expr::literal(Datum::Null, ty),
        };
        definitions.push((id, value));
    }
    definitions
}

impl Optimizer<'_> {
    /// `plan` is the scan, or its filter if it has one.
    pub(super) fn scan(&self, plan: &Plan, scan: &TableScan, goal: &Goal) -> Option<Tree> {
        let relation = self.estimates.relation(plan)?;
        // In a lookup, the executor finds the partitions of each key by itself.
        if relation.partitions.is_empty() || goal.is_lookup() {
            return self.read_table(relation, scan, goal);
        }
        // The executor reads no more partitions than the first rows need.
        let is_read_in_turn =
            goal.fraction < 1.0 && self.follows_partition_key(relation, scan, goal);
        let whole = is_read_in_turn.then(|| self.read_table(relation, scan, goal));
        goal.cheapest([self.read_partitions(relation, scan, goal), whole.flatten()])
    }

    fn follows_partition_key(&self, relation: &Relation, scan: &TableScan, goal: &Goal) -> bool {
        let Some(goal) = goal.translate(|value| over_table_row(scan, value)) else {
            return false;
        };
        let filter = relation.filter.clone();
        let ordered = Scan::ordered(self.context, &scan.table, filter, Vec::new(), &goal.order);
        relation.partitions.len() > 1 && ordered.is_ok_and(|path| path.follows_partition_key())
    }

    fn read_partitions(&self, relation: &Relation, scan: &TableScan, goal: &Goal) -> Option<Tree> {
        let mut inputs = Vec::new();
        let mut sides = Vec::new();
        for partition in &relation.partitions {
            let partition_scan = TableScan {
                table: partition.table.clone(),
                first: new_columns(partition.table.key_position() + 1),
            };
            let definitions = columns_from_partition(scan, &partition_scan);
            let partition_goal = goal.through(&definitions)?;
            inputs.push(self.read_table(partition, &partition_scan, &partition_goal)?);
            sides.push(definitions.into_iter().map(|(_, value)| value).collect());
        }
        let all = union_all(scan.columns(), sides, inputs, &goal.order);
        Some(with_signature(all, relation.signature))
    }

    fn read_table(&self, relation: &Relation, scan: &TableScan, goal: &Goal) -> Option<Tree> {
        let goal = goal.translate(|value| over_table_row(scan, value))?;
        let read = TableRead {
            scan: scan.clone(),
            filter: relation.filter.clone(),
            is_columnar: false,
            order: goal.order.clone(),
            first_page: None,
            lookup: goal.lookup.clone(),
        };
        if goal.is_lookup() {
            return self.look_up(relation, read, goal.keys_per_lookup);
        }
        let Some(path) = &relation.path else {
            // A system table is computed, in no particular order.
            if goal.is_ordered() {
                return None;
            }
            return Some(scan_operator(read, relation.estimate, None));
        };
        let columnar = self.read_columns(relation, path, &read);
        goal.cheapest([self.read_rows(relation, path, read, &goal), columnar])
    }

    /// Reads through `path`, or through another index if only that has the order of `read`.
    fn read_rows(
        &self,
        relation: &Relation,
        path: &Scan,
        mut read: TableRead,
        goal: &Goal,
    ) -> Option<Tree> {
        let fraction = goal.fraction;
        let mut is_approximate = false;
        let context = self.context;
        let statistics = &relation.statistics;
        let mut estimate = relation.estimate;
        let mut keys = path.guess_extent(context, statistics).keys;
        if !read.order.is_empty() {
            let filter = read.filter.clone();
            let ordered =
                Scan::ordered(context, &read.scan.table, filter, Vec::new(), &read.order).ok()?;
            is_approximate = ordered.is_approximate();
            // To read all the rows of many partitions, sorting is cheaper than merging.
            let merges_all = !ordered.is_stored() && fraction >= 1.0;
            if !ordered.is_ordered() || (is_approximate && !goal.is_limited) || merges_all {
                return None;
            }
            // The relation's estimate comes from counted keys, so it is better where it applies.
            let reads_same_keys = path.uses_index()
                && ordered.index_conditions(context) == path.index_conditions(context);
            if !reads_same_keys {
                let extent = ordered.guess_extent(context, statistics);
                keys = extent.keys;
                estimate = Estimate {
                    rows: estimate.rows,
                    ..ordered.estimate(extent, statistics)
                };
            }
        }
        estimate.total += ROW_FILTER_FACTOR * cost::of_all(&read.filter) * keys;
        if fraction < 1.0 {
            // The first page of a vector search counts the rows that pass the filter.
            let all_keys = if is_approximate {
                estimate.rows
            } else {
                keys.max(estimate.rows)
            };
            let expected_keys = all_keys * fraction;
            read.first_page = Some(expected_keys.ceil().max(1.0) as usize);
        }
        Some(scan_operator(read, estimate, relation.signature))
    }

    /// Reads the whole table as columns, from the cache as far as that has it.
    fn read_columns(&self, relation: &Relation, path: &Scan, read: &TableRead) -> Option<Tree> {
        let table_rows = relation.statistics.rows;
        let is_large = table_rows >= self.tuning.min_columnar_rows;
        if !read.order.is_empty() || !path.is_stored() || !is_large {
            return None;
        }
        let coverage = self.estimates.coverage(&read.scan.table);
        let coverage = coverage.unwrap_or(ASSUMED_COVERAGE);
        let read_cost = coverage * cost::CACHED_ROW + (1.0 - coverage) * cost::UNCACHED_ROW;
        let cost_per_row = read_cost + cost::of_all(&read.filter);
        // Without an index, the other way to read the table is a sequential scan too.
        let penalty = cost::penalty(!self.tuning.sequential_scan && path.uses_index());
        let first_chunk_rows = table_rows.min(CHUNK_ROWS as f64);
        let estimate = Estimate {
            rows: relation.estimate.rows,
            startup: penalty + REQUEST_COST + cost_per_row * first_chunk_rows,
            total: penalty + REQUEST_COST + cost_per_row * table_rows,
        };
        let read = TableRead {
            is_columnar: true,
            ..read.clone()
        };
        Some(scan_operator(read, estimate, relation.signature))
    }

    /// A search for `key_count` keys, by those lookups of `read` that an index serves. Its size
    /// depends on the keys, so it has no signature.
    fn look_up(&self, relation: &Relation, mut read: TableRead, key_count: f64) -> Option<Tree> {
        let table = &relation.table;
        let (filter, lookup_conditions) = read.with_lookups();
        let mut path = None;
        let mut served = Vec::new();
        if relation.is_system_table() {
            // The catalog searches by one column.
            let mut conditions = lookup_conditions.iter();
            let searched = conditions.find(|test| searched_column(table, test).is_some());
            served.extend(searched.cloned());
        } else {
            let scan = Scan::new(self.context, table.clone(), filter, Vec::new()).ok()?;
            served = scan.index_conditions(self.context);
            path = Some(scan);
        }

        let wanted = std::mem::take(&mut read.lookup);
        for (lookup, condition) in wanted.into_iter().zip(&lookup_conditions) {
            if served.contains(condition) {
                read.lookup.push(lookup);
            }
        }
        if read.lookup.is_empty() {
            return None;
        }
        served.retain(|test| !lookup_conditions.contains(test));
        let estimate = estimate_lookup(relation, path.as_ref(), &read, &served, key_count);
        Some(scan_operator(read, estimate, None))
    }

    /// The cost of finding a table's rows that meet conditions on one row of another input, if an
    /// index serves any of those.
    pub(super) fn correlated_search_cost(
        &self,
        plan: &Plan,
        conditions: &[&Expr],
        needs_one_row: bool,
    ) -> Option<f64> {
        let (scan, _) = as_scan(plan)?;
        let relation = self.estimates.relation(plan)?;
        if relation.is_system_table() {
            return None;
        }
        let table_columns = scan.first..=scan.first + scan.table.key_position();
        let mut conditions: Vec<Expr> = conditions.iter().copied().cloned().collect();
        for condition in &mut conditions {
            condition.substitute(&|id, ty| {
                if table_columns.contains(&id) {
                    Some(Expr::column(id - scan.first, ty))
                } else {
                    Some(Expr::new(PLACEHOLDER, Vec::new(), ty))
                }
            });
        }
        let filter = Expr::and(relation.filter.iter().chain(&conditions).cloned().collect());
        let path = Scan::new(self.context, scan.table.clone(), Some(filter), Vec::new()).ok()?;
        let mut served = path.index_conditions(self.context);
        served.retain(|test| conditions.contains(test));
        if served.is_empty() {
            return None;
        }

        let statistics = &relation.statistics;
        let mut extent = path.guess_extent(self.context, statistics);
        // Two bounds from one row are usually close together.
        if served.len() > 1 {
            extent.keys = extent.keys.min(statistics.rows * RANGE_SELECTIVITY);
        }
        if needs_one_row {
            extent.keys = extent.keys.min(FIRST_MATCH_KEYS);
        }
        Some(cost::SUBQUERY + path.estimate(extent, statistics).total)
    }
}

/// `served_filter` has the parts of the table's own filter that `path` serves beside the lookups.
/// A system table has no path.
fn estimate_lookup(
    relation: &Relation,
    path: Option<&Scan>,
    read: &TableRead,
    served_filter: &[Expr],
    key_count: f64,
) -> Estimate {
    let statistics = &relation.statistics;
    let values = read.lookup.iter().map(|(_, value)| value);
    let mut columns: Vec<usize> = values
        .filter_map(|value| value.uncast().as_column())
        .collect();
    // The values of an indexed expression are assumed to be nearly unique.
    let distinct_keys = if columns.len() == read.lookup.len() {
        relation.distinct(&columns)
    } else {
        statistics.rows
    };
    let fraction = (key_count / distinct_keys).min(1.0);
    let key_count = key_count.min(distinct_keys);
    let rows = (relation.estimate.rows * fraction).max(1.0);
    let Some(path) = path else {
        return Estimate {
            rows,
            startup: 0.0,
            total: cost::SYSTEM_ROW * (key_count + statistics.rows * fraction),
        };
    };

    // An equality of the filter may complete a unique key.
    for condition in served_filter {
        if condition.kind == ExprKind::Compare(Comparison::Eq) {
            columns.extend(condition.columns());
        }
    }
    let summary = |position| statistics.column(position);
    let filter_selectivity = selectivity(&Vec::from_iter(served_filter), &summary);
    let extent = if is_unique(&relation.table, &columns) {
        Extent {
            keys: key_count,
            ranges: 0.0,
        }
    } else {
        Extent {
            keys: statistics.rows * fraction * filter_selectivity,
            ranges: key_count,
        }
    };
    let mut estimate = path.estimate(extent, statistics);
    estimate.rows = rows;
    // A search can list the values of only one column, so keys of several may need one each.
    if read.lookup.len() > 1 {
        estimate.total += key_count * cost::SUBQUERY;
    }
    estimate
}
