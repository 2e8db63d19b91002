//! The query engine's view of a table.

use std::sync::Arc;

use futures::StreamExt;
use futures::future::try_join_all;
use sql_planner::metadata::{Table, TableKind};
use sql_planner::{Expr, SortKey};
use sql_storage::View;
use sql_types::{Result, Type, quote_ident};

use super::access::{AccessPath, Keys};
use super::scan::{Cursor, project};
use crate::evaluation::Context;
use crate::evaluation::explain::{Estimate, PlanNode, Stage, expr_text};
use crate::evaluation::statistics::{TableStatistics, selectivity};
use crate::foundation::{Row, RowStream};

/// How many key ranges an estimate counts.
const SAMPLED_RANGES: usize = 4;
/// The cost of a round trip to the engine.
pub const REQUEST_COST: f64 = 30.0;
/// The costs of opening one more range, of reading and decoding a row in it, and of fetching a row
/// by its key.
const RANGE_COST: f64 = 12.0;
const ROW_COST: f64 = 0.6;
const FETCH_COST: f64 = 1.2;
/// In a larger table, a fetch misses the CPU's caches, and each doubling of the table adds about
/// [`FETCH_COST`].
const CPU_CACHED_ROWS: f64 = 200_000.0;
/// The assumed size of a value of variable length.
const VARIABLE_WIDTH: usize = 32;

/// A filtered, projected read of a table, for the query engine.
pub struct Scan {
    pub(crate) path: Arc<AccessPath>,
    pub(crate) columns: Vec<usize>,
}

/// What a scan reads before its residual filter.
#[derive(Clone, Copy)]
pub struct Extent {
    /// The number of rows or index entries.
    pub keys: f64,
    /// The number of ranges in which they lie, or zero if each is fetched by its key.
    pub ranges: f64,
}

/// The estimated size of a row with values of these types.
pub fn row_width(types: impl Iterator<Item = Type>) -> usize {
    types
        .map(|ty| usize::try_from(ty.size()).unwrap_or(VARIABLE_WIDTH))
        .sum()
}

impl Scan {
    /// Chooses an index for `filter`, which is applied exactly. The rows consist of `columns`.
    pub fn new(
        context: &Context,
        table: Arc<Table>,
        filter: Option<Expr>,
        columns: Vec<usize>,
    ) -> Result<Self> {
        Self::ordered(context, &table, filter, columns, &[])
    }

    /// Like [`Self::new`], but prefers an index that yields `order`.
    pub fn ordered(
        context: &Context,
        table: &Table,
        filter: Option<Expr>,
        columns: Vec<usize>,
        order: &[SortKey],
    ) -> Result<Self> {
        let path = AccessPath::ordered(
            context.planning_catalog().rules(table.oid)?,
            filter,
            columns.iter().copied().collect(),
            order,
            true,
        );
        Ok(Self {
            path: Arc::new(path),
            columns,
        })
    }

    /// Reads at most `limit` rows in the statement's snapshot.
    pub fn stream(self: &Arc<Self>, context: &Arc<Context>, limit: Option<usize>) -> RowStream {
        self.read(context, limit, limit.unwrap_or(usize::MAX))
    }

    /// Reads all rows, in pages that start at the given size.
    pub fn stream_from_page(
        self: &Arc<Self>,
        context: &Arc<Context>,
        first_page: Option<usize>,
    ) -> RowStream {
        self.read(context, first_page, usize::MAX)
    }

    fn read(
        self: &Arc<Self>,
        context: &Arc<Context>,
        first_page: Option<usize>,
        limit: usize,
    ) -> RowStream {
        let state = (
            self.clone(),
            context.clone(),
            Cursor::new(self.path.clone(), View::Statement, first_page),
            limit,
        );
        let batches = futures::stream::try_unfold(
            state,
            |(scan, context, mut cursor, remaining)| async move {
                let Some(rows) = (if remaining > 0 {
                    cursor.next(&context).await?
                } else {
                    None
                }) else {
                    return Ok(None);
                };
                let rows: Vec<Row> = rows
                    .iter()
                    .take(remaining)
                    .map(|row| project(row, &scan.columns))
                    .collect();
                let remaining = remaining - rows.len();
                Ok(Some((rows, (scan, context, cursor, remaining))))
            },
        );
        batches.boxed()
    }

    /// The scan's line in `EXPLAIN`.
    pub fn describe(&self) -> String {
        self.path.describe()
    }
}

/// For the optimizer.
impl Scan {
    /// Whether the rows come in the requested order.
    pub fn is_ordered(&self) -> bool {
        self.path.is_ordered()
    }

    /// Whether that order starts like the table's partition key, so that the first rows may need
    /// only one partition.
    pub fn follows_partition_key(&self) -> bool {
        self.path.follows_partition_key()
    }

    /// Whether it gets that order from a vector index, which may miss rows.
    pub fn is_approximate(&self) -> bool {
        self.path.nearest().is_some()
    }

    /// Whether the table stores its rows itself, so that they can be read as columns.
    pub fn is_stored(&self) -> bool {
        let is_populated =
            |kind: &TableKind| matches!(kind, TableKind::MaterializedView(view) if view.populated);
        self.path.rules.partitions.is_none()
            && (matches!(self.path.table().kind, TableKind::Table)
                || is_populated(&self.path.table().kind))
    }

    /// Whether it reads an index, or some ranges of the primary key.
    pub fn uses_index(&self) -> bool {
        self.path.uses_index()
    }

    /// The parts of the filter that the index serves. Those of a partitioned table are the ones for
    /// its first matching partition.
    pub fn index_conditions(&self, context: &Context) -> Vec<Expr> {
        self.first_leaf(context)
            .unwrap_or_else(|| self.path.clone())
            .index_conditions()
    }

    /// The same search in a partition that has the columns in the same places.
    fn first_leaf(&self, context: &Context) -> Option<Arc<AccessPath>> {
        let catalog = context.planning_catalog();
        let mut rules = self.path.rules.clone();
        rules.partitions.as_ref()?;
        while rules.partitions.is_some() {
            let first = catalog.objects().partitions(rules.table.oid).next()?;
            rules = catalog.rules(first).ok()?;
        }
        let is_alike = rules
            .table
            .columns
            .iter()
            .map(|column| &column.name)
            .eq(self.path.table().columns.iter().map(|column| &column.name));
        is_alike.then(|| Arc::new(AccessPath::new(rules, self.path.filter.clone(), [])))
    }

    /// Scans of the partitions that store rows and may have matching ones, unless the table is not
    /// partitioned.
    pub async fn partitions(&self, context: &Context) -> Result<Option<Vec<Self>>> {
        if self.path.rules.partitions.is_none() {
            return Ok(None);
        }
        let mut pending = vec![self.path.clone()];
        let mut leaves = Vec::new();
        while let Some(path) = pending.pop() {
            if path.rules.partitions.is_none() {
                leaves.push(Self {
                    path,
                    columns: Vec::new(),
                });
                continue;
            }
            let chosen = path.planned_partitions(context).await?;
            pending.extend(chosen.paths.into_iter().rev());
        }
        Ok(Some(leaves))
    }

    /// The table, and the filter over its row.
    pub fn source(&self) -> (&Arc<Table>, Option<&Expr>) {
        (&self.path.rules.table, self.path.filter.as_ref())
    }

    /// The statistics of the table. For a partitioned one, they cover the partitions that may have
    /// matching rows.
    pub async fn statistics(&self, context: &Context) -> Result<TableStatistics> {
        let Some(partitions) = self.partitions(context).await? else {
            return context.table_statistics(&self.path.rules.table).await;
        };
        let tables: Vec<_> = partitions.iter().map(|own| own.source().0).collect();
        let sizes = context.partition_sizes(&tables).await?;
        Ok(TableStatistics::of_size(sizes.iter().sum::<u64>() as f64))
    }

    /// Counts the committed keys that the scan reads, or guesses them if that would take more than
    /// a request.
    pub async fn extent(&self, context: &Context, statistics: &TableStatistics) -> Result<Extent> {
        let conditions = self.path.index_conditions();
        if conditions.is_empty() && !self.uses_index() || conditions.iter().any(Expr::needs_io) {
            return Ok(self.guess_extent(context, statistics));
        }
        Ok(match self.path.keys(context).await {
            Ok(Keys::Points(keys)) => Extent {
                keys: keys.len() as f64,
                ranges: 0.0,
            },
            Ok(Keys::Ranges { ranges, .. }) => {
                let counts = try_join_all(
                    ranges
                        .iter()
                        .take(SAMPLED_RANGES)
                        .map(|range| context.session().database.store.count(range)),
                )
                .await?;
                let average = counts.iter().sum::<u64>() as f64 / counts.len().max(1) as f64;
                Extent {
                    keys: average * ranges.len() as f64,
                    ranges: ranges.len() as f64,
                }
            }
            // The scan reports the error, if it ever runs.
            Err(_) => self.guess_extent(context, statistics),
        })
    }

    /// Like [`Self::extent`], from statistics alone.
    pub fn guess_extent(&self, context: &Context, statistics: &TableStatistics) -> Extent {
        let conditions = self.index_conditions(context);
        Extent {
            keys: statistics.rows
                * selectivity(&Vec::from_iter(&conditions), &|position| {
                    statistics.column(position)
                }),
            ranges: 1.0,
        }
    }

    /// The rows that pass the filter and the cost of reading them.
    pub fn estimate(&self, extent: Extent, statistics: &TableStatistics) -> Estimate {
        let served = self.path.index_conditions();
        let mut rest: Vec<_> = self.path.filter.iter().flat_map(Expr::conjuncts).collect();
        rest.retain(|test| !served.contains(test));
        let read = if self.path.rules.partitions.is_some() {
            statistics.rows
        } else {
            extent.keys
        };
        let rows = read * selectivity(&rest, &|position| statistics.column(position));
        let fetch = FETCH_COST * (1.0 + (statistics.rows / CPU_CACHED_ROWS).max(1.0).log2());
        let (requests, indirection) = if self.path.is_secondary() {
            (2.0, fetch)
        } else {
            (1.0, 0.0)
        };
        let per_key = indirection
            + if extent.ranges == 0.0 {
                fetch
            } else {
                ROW_COST
            };
        let startup = requests * REQUEST_COST;
        Estimate {
            rows: rows.max(1.0),
            startup,
            total: startup + RANGE_COST * (extent.ranges - 1.0).max(0.0) + per_key * extent.keys,
        }
    }

    /// The scan in `EXPLAIN`. `print` gives the text of an index condition, unless it has the usual
    /// one.
    pub fn explain(
        &self,
        estimate: Estimate,
        print: &dyn Fn(&Expr) -> Option<String>,
        context: &Context,
    ) -> PlanNode {
        let table = self.path.table();
        let title = self.path.describe();
        let method = title.trim_suffix(&format!(" on {}", table.name));
        let (node_type, index) = method
            .split_once(" using ")
            .map_or((method, None), |(node_type, index)| {
                (node_type, Some(index))
            });
        let mut node = PlanNode::new(
            node_type.trim_end_matches(" Backward"),
            estimate,
            Vec::new(),
        )
        .on(&table.name);
        if let Some(index) = index {
            let direction = if node_type.ends_with(" Backward") {
                "Backward"
            } else {
                "Forward"
            };
            node.identity.extend([
                ("Index Name", index.into()),
                ("Scan Direction", direction.into()),
            ]);
        }
        let name = |position: usize| {
            table
                .columns
                .get(position)
                .map_or("ctid".to_owned(), |column| quote_ident(&column.name))
        };
        let text = |test: &Expr| print(test).unwrap_or_else(|| expr_text(test, &name, context));
        let served = self.index_conditions(context);
        let rest: Vec<_> = self
            .path
            .filter
            .iter()
            .flat_map(Expr::conjuncts)
            .filter(|test| !served.contains(test))
            .cloned()
            .collect();
        for (label, tests) in [("Index Cond", served), ("Filter", rest)] {
            match &tests.iter().map(text).collect::<Vec<_>>()[..] {
                [] => {}
                [only] => node.details.push((label, only.as_str().into())),
                all => node
                    .details
                    .push((label, format!("({})", all.join(" AND ")).into())),
            }
        }
        if let Some((_, search)) = self.path.nearest() {
            node.details
                .insert(0, ("Order By", text(&search.distance).as_str().into()));
        }
        let width = row_width(
            self.columns
                .iter()
                .filter_map(|position| Some(table.columns.get(*position)?.ty)),
        );
        PlanNode {
            title,
            width,
            ..node
        }
    }
}

impl AccessPath {
    /// The path in `EXPLAIN`.
    pub(crate) async fn explain(self: &Arc<Self>, context: &Context) -> Result<PlanNode> {
        let scan = Scan {
            path: self.clone(),
            columns: (0..self.wanted.len())
                .filter(|position| self.wanted[*position])
                .collect(),
        };
        let statistics = scan.statistics(context).await?;
        let estimate = scan.estimate(scan.extent(context, &statistics).await?, &statistics);
        let Some(partitions) = scan.partitions(context).await? else {
            let mut node = scan.explain(estimate, &|_| None, context);
            let graphs = &context.session().instance.graphs;
            if let Some((index, _)) = self.nearest()
                && let Some([vectors, pending]) = graphs.sizes(context, index).await
            {
                node.details.extend([
                    ("Graph Vectors", vectors.into()),
                    ("Unlinked Vectors", pending.into()),
                ]);
            }
            return Ok(context.measured(&**self, Stage::Scan, node));
        };
        let mut inputs = Vec::new();
        for partition in partitions {
            let statistics = partition.statistics(context).await?;
            let estimate =
                partition.estimate(partition.extent(context, &statistics).await?, &statistics);
            let stage = Stage::Partition(partition.path.table().oid);
            inputs.push(context.measured(
                &**self,
                stage,
                partition.explain(estimate, &|_| None, context),
            ));
        }
        let is_merged = self.planned_partitions(context).await?.must_merge;
        let node_type = if is_merged { "Merge Append" } else { "Append" };
        let node = PlanNode {
            title: format!("{node_type} on {}", self.table().name),
            ..PlanNode::new(node_type, estimate, inputs).on(&self.table().name)
        };
        Ok(context.measured(&**self, Stage::Scan, node))
    }
}
