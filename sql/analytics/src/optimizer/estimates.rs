//! Estimates the sizes of results, from table statistics, counts of index ranges and observed row
//! counts.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::Arc;

use futures::future::try_join_all;
use sql_executor::{ColumnSummary, Estimate, Scan, TableStatistics, selectivity};
use sql_planner::schema::Table;
use sql_planner::{AggregateCall, ColumnId, Expr, ExprKind, Node, Plan, Subquery, TableScan};
use sql_types::Datum;

use super::cost;
use crate::error::Result;
use crate::operator::operands;
use crate::rewrite::planned_inputs;
use crate::run::Execution;
use crate::{catalog, is_system};

/// The assumed size of a function result, or of a materialized `WITH` query that was not estimated.
const UNKNOWN_ROWS: f64 = 100.0;
/// The assumed size of one iteration of a recursion.
pub(super) const FEW_ROWS: f64 = 10.0;
const UNKNOWN_DISTINCT_VALUES: f64 = 200.0;
const PARTITIONS_MAX: usize = 256;
/// How deeply materialized queries that read others are estimated. Each level plans them once more.
const SHARED_DEPTH_MAX: usize = 2;

pub(super) struct Estimates<'a> {
    execution: &'a Execution,
    /// By the address of the scan, or of its filter if it has one.
    pub(super) scans: HashMap<usize, Relation>,
    /// The same addresses, by the scan's first column.
    firsts: BTreeMap<ColumnId, usize>,
    /// The columns that are copies of others.
    copies: HashMap<ColumnId, ColumnId>,
    /// The results of aggregates, with their functions and operands.
    results: HashMap<ColumnId, Expr>,
    /// The columns that are copies of others apart from a few constant rows, as in grouping sets.
    padded: HashMap<ColumnId, ColumnId>,
    /// The columns of `VALUES` lists, with their list's first column and length.
    constants: HashMap<ColumnId, (ColumnId, usize)>,
    /// The rows of materialized queries, by their address.
    shared: HashMap<usize, f64>,
}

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
    let own = scan.first..=scan.first + scan.table.key_position();
    let mut expr = expr
        .typed_columns()
        .all(|(id, _)| own.contains(&id))
        .then(|| expr.clone())?;
    expr.substitute(&|id, ty| Some(Expr::column(id - scan.first, ty)));
    Some(expr)
}

pub(super) fn result_rows(call: &Expr) -> f64 {
    match call.args.iter().map(Expr::as_literal).collect::<Vec<_>>()[..] {
        [Some(Datum::Int(first)), Some(Datum::Int(last))] => *last as f64 - *first as f64 + 1.0,
        [Some(Datum::Array(elements))] => elements.len() as f64,
        _ => UNKNOWN_ROWS,
    }
}

pub(super) fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(value)
}

/// Identifies an expression across statements, unless its value can differ for the same rows.
fn fingerprint(expr: &Expr, column: &dyn Fn(ColumnId) -> Option<u64>) -> Option<u64> {
    let own = match &expr.kind {
        ExprKind::Column(id) => column(*id)?,
        ExprKind::Literal(value) => hash(value),
        ExprKind::Call(function)
            if function.routine().is_none()
                && function.volatility != sql_types::Volatility::Volatile =>
        {
            hash(function)
        }
        ExprKind::Compare(comparison) | ExprKind::CompareAny(comparison) => {
            hash(comparison.symbol())
        }
        ExprKind::Call(_)
        | ExprKind::Subquery(_)
        | ExprKind::Parameter(_)
        | ExprKind::Let(_)
        | ExprKind::Any(_) => return None,
        _ => 0,
    };
    expr.args.iter().try_fold(
        hash((std::mem::discriminant(&expr.kind), own)),
        |all, arg| Some(hash((all, fingerprint(arg, column)?))),
    )
}

/// Whether a unique index has no key but these columns.
pub(super) fn is_unique(table: &Table, columns: &[usize]) -> bool {
    let is_covered = |keys: Vec<usize>| keys.iter().all(|key| columns.contains(key));
    table.indexes.iter().any(|index| {
        index.unique && index.predicate.is_none() && index.columns().is_some_and(is_covered)
    })
}

impl Relation {
    async fn new(scan: &TableScan, filter: Option<&Expr>, execution: &Execution) -> Result<Self> {
        let (context, table) = (&*execution.context, scan.table.clone());
        let filter = filter
            .map(|filter| {
                over_table_row(scan, filter)
                    .ok_or_else(|| sql_types::Error::internal("a filter reads another table"))
            })
            .transpose()?;
        if is_system(&table) {
            let statistics = TableStatistics::of_size(catalog::estimated_rows(&table, context));
            let tests = filter.as_ref().map(Expr::conjuncts).unwrap_or_default();
            let is_searched = tests.iter().any(|test| {
                super::access::searched_column(&table, test).is_some()
                    || catalog::narrows(&table, test, context)
            });
            let rows = (statistics.rows * selectivity(&tests, &|_| None))
                .clamp(1.0, if is_searched { FEW_ROWS } else { f64::MAX });
            let total = cost::SYSTEM_ROW * if is_searched { rows } else { statistics.rows };
            return Ok(Self {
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
            });
        }
        let path = Scan::new(context, table, filter, Vec::new())?;
        let partitions = path
            .partitions(context)
            .await?
            .filter(|partitions| (1..=PARTITIONS_MAX).contains(&partitions.len()));
        let partitions = try_join_all(
            partitions
                .into_iter()
                .flatten()
                .map(|partition| Self::stored(partition, Vec::new(), execution)),
        )
        .await?;
        Self::stored(path, partitions, execution).await
    }

    async fn stored(path: Scan, partitions: Vec<Self>, execution: &Execution) -> Result<Self> {
        let (context, (table, filter)) = (&*execution.context, path.source());
        let (table, filter) = (table.clone(), filter.cloned());
        let statistics = match &partitions[..] {
            [] => path.statistics(context).await?,
            all => context.combined_statistics(
                &table,
                &Vec::from_iter(all.iter().map(|partition| &partition.statistics)),
            ),
        };
        let mut estimate = path.estimate(path.extent(context, &statistics).await?, &statistics);
        if !partitions.is_empty() {
            let sum = |part: fn(&Estimate) -> f64| {
                partitions
                    .iter()
                    .map(|partition| part(&partition.estimate))
                    .sum()
            };
            estimate = Estimate {
                rows: sum(|own| own.rows),
                total: sum(|own| own.total),
                ..estimate
            };
        }
        // An observation holds until the table has grown or shrunk by about a third.
        let whole = hash((
            context.catalog().database().oid,
            table.storage,
            (2.0 * statistics.rows.log2()) as u32,
        ));
        let tests = filter
            .iter()
            .map(|filter| fingerprint(filter, &|position| Some(position as u64)))
            .collect::<Option<Vec<_>>>();
        let signature = tests
            .filter(|_| execution.tuning.feedback)
            .map(|tests| hash((whole, tests)));
        let observed = signature
            .filter(|_| filter.is_some())
            .and_then(|signature| execution.resources.feedback.rows(signature));
        estimate.rows = observed.unwrap_or(estimate.rows);
        Ok(Self {
            table,
            filter,
            statistics,
            path: Some(path),
            partitions,
            estimate,
            signature,
        })
    }

    /// The number of different combinations of some columns' values.
    pub(super) fn distinct(&self, columns: &[usize]) -> f64 {
        let own = |position: &usize| {
            self.statistics
                .column(*position)
                .map_or(UNKNOWN_DISTINCT_VALUES, |summary| summary.distinct)
        };
        let is_unique = is_unique(&self.table, columns)
            || (self.path.is_none()
                && columns
                    .iter()
                    .any(|position| catalog::can_search(&self.table, *position)));
        if is_unique {
            self.statistics.rows
        } else {
            columns
                .iter()
                .map(own)
                .product::<f64>()
                .min(self.statistics.rows)
        }
    }
}

/// The query of a materialized result and its address, if its plan tells the size. DML in `WITH`
/// has a plan that reads nothing.
fn plannable(result: &Expr) -> Option<(usize, &Subquery)> {
    let ExprKind::Subquery(subquery) = &result.kind else {
        return None;
    };
    let reads = subquery
        .query
        .plan
        .nodes()
        .any(|node| matches!(node, Node::Scan(_) | Node::Shared(..) | Node::Expand(..)));
    (reads && subquery.outer.is_empty()).then_some((Arc::as_ptr(subquery).addr(), subquery))
}

impl<'a> Estimates<'a> {
    /// `depth` counts the enclosing queries that are being estimated.
    pub(super) async fn collect(
        plan: &Plan,
        execution: &'a Execution,
        depth: usize,
    ) -> Result<Self> {
        let (mut pending, mut scans, mut firsts, mut copies) =
            (vec![plan], Vec::new(), BTreeMap::new(), HashMap::new());
        let (mut results, mut padded, mut constants, mut queries) = (
            HashMap::new(),
            HashMap::new(),
            HashMap::new(),
            HashMap::new(),
        );
        while let Some(plan) = pending.pop() {
            if let Some((scan, filter)) = as_scan(plan) {
                let address = std::ptr::from_ref(plan).addr();
                firsts.insert(scan.first, address);
                scans.push(async move {
                    Relation::new(scan, filter, execution)
                        .await
                        .map(|relation| (address, relation))
                });
                continue;
            } else if let Node::Map(columns) | Node::Aggregate(columns, _) = &plan.node {
                copies.extend(columns.iter().filter_map(|(id, expr)| {
                    Some((
                        *id,
                        expr.uncast().as_column().filter(|source| source != id)?,
                    ))
                }));
            }
            match &plan.node {
                Node::Aggregate(_, calls) => {
                    let as_expr = |call: &AggregateCall| {
                        Expr::new(
                            ExprKind::Call(call.function.clone()),
                            operands(call).cloned().collect(),
                            call.function.ret,
                        )
                    };
                    results.extend(calls.iter().map(|(id, call)| (*id, as_expr(call))));
                }
                Node::SetOperation(union) if matches!(plan.inputs[1].node, Node::Values(..)) => {
                    padded.extend(
                        union
                            .columns
                            .iter()
                            .zip(&union.sides[0])
                            .filter_map(|(id, value)| Some((*id, value.as_column()?))),
                    );
                }
                Node::Values(ids, rows) => {
                    constants.extend(ids.iter().map(|id| (*id, (ids[0], rows.len()))))
                }
                Node::Shared(_, result) if depth < SHARED_DEPTH_MAX => {
                    queries.extend(plannable(result))
                }
                _ => {}
            }
            pending.extend(&plan.inputs[..planned_inputs(plan)]);
        }
        let mut shared = HashMap::new();
        for (address, subquery) in queries {
            // The query may never run, so its errors do not count yet.
            if let Ok(best) = super::optimize_at(&subquery.query.plan, execution, depth + 1).await {
                shared.insert(address, best.estimate.rows);
            }
        }
        Ok(Self {
            execution,
            scans: try_join_all(scans).await?.into_iter().collect(),
            firsts,
            copies,
            results,
            padded,
            constants,
            shared,
        })
    }

    pub(super) fn shared_rows(&self, result: &Expr) -> f64 {
        plannable(result)
            .and_then(|(address, _)| self.shared.get(&address).copied())
            .unwrap_or(UNKNOWN_ROWS)
    }

    /// The scan from which a column comes, by its first column, and the column's position in its
    /// table.
    fn source(&self, mut id: ColumnId) -> Option<(ColumnId, &Relation, usize)> {
        while let Some(source) = self.copies.get(&id) {
            id = *source;
        }
        let (first, address) = self.firsts.range(..=id).next_back()?;
        let relation = &self.scans[address];
        (id - first < relation.table.columns.len()).then_some((*first, relation, id - first))
    }

    fn summary(&self, id: ColumnId) -> Option<&ColumnSummary> {
        self.source(id)
            .and_then(|(_, relation, position)| relation.statistics.column(position))
    }

    pub(super) fn table_rows(&self, scan: &TableScan) -> f64 {
        let own = self
            .firsts
            .get(&scan.first)
            .map(|address| &self.scans[address]);
        own.or_else(|| {
            self.stored()
                .find(|partition| partition.table.oid == scan.table.oid)
        })
        .map_or(0.0, |found| found.statistics.rows)
    }

    /// The tables and partitions that the plan reads, without system tables.
    pub(super) fn stored(&self) -> impl Iterator<Item = &Relation> {
        self.scans
            .values()
            .flat_map(|own| own.partitions.iter().chain([own]))
            .filter(|own| own.path.as_ref().is_some_and(Scan::is_stored))
    }

    /// The size of one stored row from each table that a plan reads.
    pub(super) fn row_bytes(&self, plan: &Plan) -> f64 {
        let addresses = plan.nodes().filter_map(|node| {
            if let Node::Scan(scan) = node {
                self.firsts.get(&scan.first)
            } else {
                None
            }
        });
        addresses
            .map(|address| self.scans[address].statistics.row_bytes())
            .sum()
    }

    /// The fraction of a table that the columnar cache holds, if that is known.
    pub(super) fn coverage(&self, table: &Table) -> Option<f64> {
        let Execution {
            context,
            tuning,
            resources,
            ..
        } = self.execution;
        let stored = context.stored_rows(table);
        // A serializable transaction conflicts with more writers if it reads more, so cheap scans
        // must not displace its lookups.
        if tuning.columnar_cache
            && stored.is_committed
            && stored.transaction.isolation() != sql_storage::Isolation::Serializable
        {
            resources.cache.coverage(context, table)
        } else {
            Some(0.0)
        }
    }

    pub(super) fn workers(&self) -> usize {
        self.execution.resources.worker_count
    }

    pub(super) fn selectivity(&self, conditions: &[&Expr]) -> f64 {
        selectivity(conditions, &|id| self.summary(id))
    }

    /// Adds conditions to a signature. Their order does not matter.
    pub(super) fn signature<'e>(
        &self,
        input: u64,
        conditions: impl IntoIterator<Item = &'e Expr>,
    ) -> Option<u64> {
        let stored = |id| {
            self.source(id)
                .and_then(|(_, relation, position)| Some(hash((relation.signature?, position))))
        };
        let column = |id| stored(id).or_else(|| fingerprint(self.results.get(&id)?, &stored));
        conditions.into_iter().try_fold(input, |all, condition| {
            Some(all.wrapping_add(fingerprint(condition, &column)?))
        })
    }

    pub(super) fn corrected(&self, signature: Option<u64>, rows: f64) -> f64 {
        signature
            .and_then(|signature| self.execution.resources.feedback.rows(signature))
            .unwrap_or(rows)
            .max(1.0)
    }

    /// The number of groups that keys form among `rows` rows.
    pub(super) fn groups<'e>(&self, keys: impl IntoIterator<Item = &'e Expr>, rows: f64) -> f64 {
        let (mut tables, mut lists, mut others) = (
            BTreeMap::<_, (&Relation, Vec<_>)>::new(),
            BTreeMap::new(),
            1.0,
        );
        for key in keys.into_iter().filter(|key| key.as_literal().is_none()) {
            // A key that some grouping sets omit is its value or NULL.
            let value = match (&key.kind, &key.args[..]) {
                (ExprKind::Case, [_, value, otherwise]) if otherwise.as_literal().is_some() => {
                    value
                }
                _ => key,
            };
            let column = value
                .uncast()
                .as_column()
                .map(|id| self.padded.get(&id).copied().unwrap_or(id));
            match column.and_then(|id| self.source(id)) {
                Some((first, relation, position)) => tables
                    .entry(first)
                    .or_insert((relation, Vec::new()))
                    .1
                    .push(position),
                None if let Some((list, len)) = column.and_then(|id| self.constants.get(&id)) => {
                    _ = lists.insert(*list, *len as f64)
                }
                None if key.as_column().is_some() => {
                    others *= UNKNOWN_DISTINCT_VALUES.max(rows / FEW_ROWS)
                }
                None => others *= UNKNOWN_DISTINCT_VALUES,
            }
        }
        let known = tables
            .values()
            .map(|(relation, columns)| relation.distinct(columns).min(relation.estimate.rows));
        (others * known.chain(lists.into_values()).product::<f64>()).clamp(1.0, rows.max(1.0))
    }

    /// The fraction of the pairs of two inputs, with `rows` rows, whose keys are equal.
    pub(super) fn key_selectivity(&self, keys: &[Vec<Expr>], rows: [f64; 2]) -> f64 {
        let mut pairs = BTreeMap::<_, [(Option<&Relation>, Vec<usize>); 2]>::new();
        for (left, right) in keys[0].iter().zip(&keys[1]) {
            let sources =
                [left, right].map(|key| key.uncast().as_column().and_then(|id| self.source(id)));
            let sides = pairs
                .entry(sources.map(|source| source.map(|(first, ..)| first)))
                .or_default();
            for ((relation, columns), source) in sides.iter_mut().zip(sources) {
                *relation = source.map(|(_, relation, _)| relation);
                columns.extend(source.map(|(.., position)| position));
            }
        }
        let divisor = |sides: &[(Option<&Relation>, Vec<usize>); 2]| {
            let distinct = sides
                .each_ref()
                .map(|(relation, columns)| relation.map(|relation| relation.distinct(columns)));
            let is_key = sides.each_ref().map(|(relation, columns)| {
                relation.is_some_and(|relation| is_unique(&relation.table, columns))
            });
            match (distinct, is_key) {
                // Assume a foreign key. A sample shows less about the other side, whose equal
                // values may be stored together.
                ([Some(keys), _], [true, false]) | ([_, Some(keys)], [false, true]) => keys,
                ([Some(left), Some(right)], _) => left.max(right),
                ([Some(known), None], _) => known.max(rows[1] / FEW_ROWS),
                ([None, Some(known)], _) => known.max(rows[0] / FEW_ROWS),
                ([None, None], _) => rows[0].min(rows[1]).max(rows[0].max(rows[1]) / FEW_ROWS),
            }
        };
        1.0 / pairs.values().map(divisor).product::<f64>().max(1.0)
    }
}
