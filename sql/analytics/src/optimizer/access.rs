//! The ways to read a table: through an access path of the executor, or as columns.

use std::sync::Arc;

use sql_executor::{Estimate, Extent, REQUEST_COST, Scan, selectivity};
use sql_planner::schema::Table;
use sql_planner::{Comparison, Expr, ExprKind, Plan, TableScan};
use sql_types::Datum;

use super::estimates::{Relation, as_scan, is_unique, over_table_row};
use super::sets::combine;
use super::{Goal, Optimizer, cost};
use crate::catalog;
use crate::operator::{Kind, Operator, TableRead, Tree};
use crate::rewrite::new_columns;
use crate::run::is_listed;

/// The assumed part of a table within bounds that come from another input's row.
const RANGE_SELECTIVITY: f64 = 0.005;
/// How much of a table that has not been scanned is priced as cached, because scanning it also
/// benefits later queries.
const ASSUMED_COVERAGE: f64 = 0.75;

/// Stands for a value that is known only when the scan runs. Real parameters have been replaced by
/// then.
const PLACEHOLDER: ExprKind = ExprKind::Parameter(0);

/// The column of a system table in which a condition lets the catalog search.
pub(super) fn searched_column(table: &Table, test: &Expr) -> Option<usize> {
    let is_equality = matches!(
        test.kind,
        ExprKind::Compare(Comparison::Eq) | ExprKind::CompareAny(Comparison::Eq)
    );
    let column = test
        .args
        .iter()
        .find_map(|arg| arg.uncast().as_column())
        .filter(|_| is_equality && test.columns().len() == 1)?;
    catalog::can_search(table, column).then_some(column)
}

fn restricted(relation: &Relation, conditions: &[Expr]) -> Option<Expr> {
    Some(Expr::and(
        relation.filter.iter().chain(conditions).cloned().collect(),
    ))
}

impl TableRead {
    /// The filter with a condition for each lookup, whose keys are left open.
    pub(crate) fn with_lookups(&self) -> (Option<Expr>, Vec<Expr>) {
        let conditions: Vec<_> = self
            .lookup
            .iter()
            .map(|(_, value)| is_listed(value, PLACEHOLDER))
            .collect();
        let all: Vec<_> = self.filter.iter().chain(&conditions).cloned().collect();
        ((!all.is_empty()).then(|| Expr::and(all)), conditions)
    }
}

impl Optimizer<'_> {
    fn relation(&self, plan: &Plan) -> Option<&Relation> {
        self.estimates.scans.get(&std::ptr::from_ref(plan).addr())
    }

    pub(super) fn scan(&self, plan: &Plan, scan: &TableScan, goal: &Goal) -> Option<Tree> {
        let relation = self.relation(plan)?;
        // The executor finds the partitions of each key by itself.
        let by_partition = !relation.partitions.is_empty() && goal.lookup.is_empty();
        if by_partition {
            self.partitions(relation, scan, goal)
        } else {
            self.table(relation, scan, goal)
        }
    }

    fn partitions(&self, relation: &Relation, scan: &TableScan, goal: &Goal) -> Option<Tree> {
        let (columns, mut sides, mut inputs) = (scan.columns(), Vec::new(), Vec::new());
        for partition in &relation.partitions {
            let (table, first) = (
                partition.table.clone(),
                new_columns(partition.table.key_position() + 1),
            );
            let positions = scan
                .table
                .columns
                .iter()
                .map(|column| table.column(&column.name).filter(|_| !column.dropped));
            let values = positions
                .chain([Some(table.key_position())])
                .zip(&columns)
                .map(|(position, (id, ty))| {
                    (
                        *id,
                        position.map_or_else(
                            || Expr::literal(Datum::Null, *ty),
                            |position| Expr::column(first + position, *ty),
                        ),
                    )
                });
            let values: Vec<_> = values.collect();
            inputs.push(self.table(
                partition,
                &TableScan { table, first },
                &goal.through(&values)?,
            )?);
            sides.push(values.into_iter().map(|(_, value)| value).collect());
        }
        let mut all = combine(columns, sides, inputs, &goal.order);
        Arc::make_mut(&mut all).signature = relation.signature;
        Some(all)
    }

    fn table(&self, relation: &Relation, scan: &TableScan, goal: &Goal) -> Option<Tree> {
        let goal = goal.translate(|value| over_table_row(scan, value))?;
        let mut read = TableRead {
            scan: scan.clone(),
            filter: relation.filter.clone(),
            is_columnar: false,
            order: goal.order.clone(),
            first_page: None,
            lookup: goal.lookup.clone(),
        };
        let leaf = |read, estimate, signature| {
            Some(Arc::new(Operator {
                kind: Kind::Scan(read),
                inputs: Vec::new(),
                estimate,
                signature,
            }))
        };
        if !goal.lookup.is_empty() {
            let estimate = self.look_up(relation, &mut read, goal.keys)?;
            return leaf(read, estimate, None);
        }
        let Some(path) = &relation.path else {
            return leaf(read, relation.estimate, None).filter(|_| goal.order.is_empty());
        };
        let (statistics, mut estimate) = (&relation.statistics, relation.estimate);
        let mut keys = path.guess_extent(self.context, statistics).keys;
        if !goal.order.is_empty() {
            let ordered = Scan::ordered(
                self.context,
                &scan.table,
                read.filter.clone(),
                Vec::new(),
                &goal.order,
            )
            .ok()
            .filter(Scan::is_ordered)?;
            if ordered.index_conditions(self.context) != path.index_conditions(self.context)
                || !path.uses_index()
            {
                let extent = ordered.guess_extent(self.context, statistics);
                (keys, estimate) = (
                    extent.keys,
                    Estimate {
                        rows: estimate.rows,
                        ..ordered.estimate(extent, statistics)
                    },
                );
            }
        }
        let filter = cost::of_all(&read.filter);
        estimate.total += 10.0 * filter * keys;
        let columnar = (goal.order.is_empty()
            && path.is_stored()
            && statistics.rows >= self.tuning.min_columnar_rows)
            .then(|| {
                let coverage = self
                    .estimates
                    .coverage(&scan.table)
                    .unwrap_or(ASSUMED_COVERAGE);
                let per_row = coverage * cost::CACHED_ROW + (1.0 - coverage) * cost::UNCACHED_ROW;
                let penalty = cost::penalty(!self.tuning.sequential_scan && path.uses_index());
                // Rows come in whole chunks.
                let startup =
                    penalty + REQUEST_COST + (per_row + filter) * statistics.rows.min(4096.0);
                let total = penalty + REQUEST_COST + (per_row + filter) * statistics.rows;
                leaf(
                    TableRead {
                        is_columnar: true,
                        ..read.clone()
                    },
                    Estimate {
                        rows: estimate.rows,
                        startup,
                        total,
                    },
                    relation.signature,
                )
            });
        read.first_page = (goal.fraction < 1.0)
            .then(|| (keys.max(estimate.rows) * goal.fraction).ceil().max(1.0) as usize);
        goal.cheapest([leaf(read, estimate, relation.signature), columnar.flatten()])
    }

    /// Keeps the lookups that an index serves, and estimates a search for `count` keys.
    fn look_up(&self, relation: &Relation, read: &mut TableRead, count: f64) -> Option<Estimate> {
        let (table, statistics) = (&relation.table, &relation.statistics);
        let (filter, conditions) = read.with_lookups();
        let path = relation
            .path
            .as_ref()
            .map(|_| Scan::new(self.context, table.clone(), filter, Vec::new()))
            .transpose()
            .ok()?;
        let mut served = match &path {
            Some(path) => path.index_conditions(self.context),
            None => conditions
                .iter()
                .find(|test| searched_column(table, test).is_some())
                .into_iter()
                .cloned()
                .collect(),
        };
        let mut is_served = conditions.iter().map(|test| served.contains(test));
        read.lookup.retain(|_| is_served.next() == Some(true));
        served.retain(|test| !conditions.contains(test));
        read.lookup.first()?;
        let mut columns: Vec<_> = read
            .lookup
            .iter()
            .filter_map(|(_, value)| value.uncast().as_column())
            .collect();
        // The values of an indexed expression are assumed to be nearly unique.
        let distinct = if columns.len() == read.lookup.len() {
            relation.distinct(&columns)
        } else {
            statistics.rows
        };
        let (count, fraction) = (count.min(distinct), (count / distinct).min(1.0));
        let rows = (relation.estimate.rows * fraction).max(1.0);
        let Some(path) = path else {
            return Some(Estimate {
                rows,
                startup: 0.0,
                total: cost::SYSTEM_ROW * (count + statistics.rows * fraction),
            });
        };
        let equalities = served
            .iter()
            .filter(|test| test.kind == ExprKind::Compare(Comparison::Eq));
        columns.extend(equalities.flat_map(Expr::columns));
        let keys = statistics.rows
            * fraction
            * selectivity(&Vec::from_iter(&served), &|position| {
                statistics.column(position)
            });
        let extent = if is_unique(table, &columns) {
            Extent {
                keys: count,
                ranges: 0.0,
            }
        } else {
            Extent {
                keys,
                ranges: count,
            }
        };
        let estimate = path.estimate(extent, statistics);
        let searches = if read.lookup.len() > 1 {
            count * cost::SUBQUERY
        } else {
            0.0
        };
        Some(Estimate {
            rows,
            total: estimate.total + searches,
            ..estimate
        })
    }

    /// The cost of finding a table's rows that meet conditions on one row of another input, if an
    /// index serves any of those.
    pub(super) fn correlated_search(
        &self,
        plan: &Plan,
        conditions: &[&Expr],
        needs_one_row: bool,
    ) -> Option<f64> {
        let ((scan, _), relation) = (
            as_scan(plan)?,
            self.relation(plan)
                .filter(|relation| relation.path.is_some())?,
        );
        let own = scan.first..=scan.first + scan.table.key_position();
        let mut conditions: Vec<_> = conditions.iter().map(|test| (*test).clone()).collect();
        for test in &mut conditions {
            test.substitute(&|id, ty| {
                Some(if own.contains(&id) {
                    Expr::column(id - scan.first, ty)
                } else {
                    Expr::new(PLACEHOLDER, Vec::new(), ty)
                })
            });
        }
        let path = Scan::new(
            self.context,
            scan.table.clone(),
            restricted(relation, &conditions),
            Vec::new(),
        )
        .ok()?;
        let served = path
            .index_conditions(self.context)
            .iter()
            .filter(|test| conditions.contains(test))
            .count();
        let mut extent =
            (served > 0).then(|| path.guess_extent(self.context, &relation.statistics))?;
        if served > 1 {
            extent.keys = extent
                .keys
                .min(relation.statistics.rows * RANGE_SELECTIVITY);
        }
        extent.keys = if needs_one_row {
            extent.keys.min(2.0)
        } else {
            extent.keys
        };
        Some(cost::SUBQUERY + path.estimate(extent, &relation.statistics).total)
    }
}
