//! Estimates the sizes of results, from table statistics and observed row counts.
//!
//! A column has statistics if it can be traced to a table. Different columns are assumed to be
//! independent, unless they form a unique key.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use futures::future::try_join_all;
use sql_executor::{Scan, selectivity};
use sql_planner::metadata::Table;
use sql_planner::{ColumnId, Expr, ExprKind, Node, Plan, Subquery, TableScan};
use sql_storage::Isolation;
use sql_types::Datum;

use super::NodeId;
use super::feedback::{fingerprint, hash};
use super::relation::{Relation, UNKNOWN_DISTINCT_VALUES, as_scan, is_unique};
use crate::error::Result;
use crate::operator::operands;
use crate::rewrite::planned_inputs;
use crate::run::Execution;

/// The assumed size of a function result, or of a materialized `WITH` query that was not estimated.
const UNKNOWN_ROWS: f64 = 100.0;
/// The assumed size of one iteration of a recursion.
pub(super) const WORK_TABLE_ROWS: f64 = 10.0;
/// How many rows are assumed to share a value of a key without statistics.
const UNKNOWN_ROWS_PER_VALUE: f64 = 10.0;
/// How deeply materialized queries that read others are estimated. Each level plans them once more.
const SHARED_DEPTH_MAX: usize = 2;

pub(super) struct Estimates<'a> {
    execution: &'a Execution,
    /// By the scan, or by its filter if it has one.
    relations: HashMap<NodeId, Relation>,
    /// The keys of `relations`, by the scan's first column.
    scans: BTreeMap<ColumnId, NodeId>,
    lineage: Lineage,
    /// The rows of materialized `WITH` queries, by their address.
    shared_rows: HashMap<usize, f64>,
}

/// Where the columns that no scan defines come from.
#[derive(Default)]
struct Lineage {
    /// The columns that are copies of others.
    copies: HashMap<ColumnId, ColumnId>,
    /// The columns that are copies of others apart from a few constant rows, as in grouping sets.
    padded_copies: HashMap<ColumnId, ColumnId>,
    /// The results of aggregates, as calls of their functions.
    aggregates: HashMap<ColumnId, Expr>,
    /// The columns of `VALUES` lists.
    constants: HashMap<ColumnId, ValuesList>,
}

#[derive(Clone, Copy)]
struct ValuesList {
    first_column: ColumnId,
    rows: usize,
}

/// The column of a table from which a value comes.
#[derive(Clone, Copy)]
struct Source<'a> {
    /// The scan's first column, which tells several uses of one table apart.
    scan: ColumnId,
    relation: &'a Relation,
    position: usize,
}

/// The keys that come from one scan, or without a relation, those that come from none.
#[derive(Default)]
struct TableKeys<'a> {
    relation: Option<&'a Relation>,
    positions: Vec<usize>,
}

impl<'a> Estimates<'a> {
    /// `depth` counts the enclosing queries that are being estimated.
    pub(super) async fn collect(
        plan: &Plan,
        execution: &'a Execution,
        depth: usize,
    ) -> Result<Self> {
        let mut loads = Vec::new();
        let mut scans = BTreeMap::new();
        let mut lineage = Lineage::default();
        let mut shared_queries = HashMap::new();
        let mut unvisited = vec![plan];
        while let Some(plan) = unvisited.pop() {
            if let Some((scan, filter)) = as_scan(plan) {
                let node = NodeId::of(plan);
                scans.insert(scan.first, node);
                loads.push(async move {
                    let relation = Relation::load(scan, filter, execution).await;
                    relation.map(|relation| (node, relation))
                });
                continue;
            }
            lineage.add(plan);
            if let Node::Shared(_, result) = &plan.node
                && depth < SHARED_DEPTH_MAX
                && let Some(subquery) = estimable_query(result)
            {
                shared_queries.insert(Arc::as_ptr(subquery).addr(), subquery);
            }
            unvisited.extend(&plan.inputs[..planned_inputs(plan)]);
        }

        let mut shared_rows = HashMap::new();
        for (address, subquery) in shared_queries {
            // The query may never run, so its errors do not count yet.
            if let Ok(best) = super::optimize_at(&subquery.query.plan, execution, depth + 1).await {
                shared_rows.insert(address, best.estimate.rows);
            }
        }
        Ok(Self {
            execution,
            relations: try_join_all(loads).await?.into_iter().collect(),
            scans,
            lineage,
            shared_rows,
        })
    }

    /// `plan` is the scan, or its filter if it has one.
    pub(super) fn relation(&self, plan: &Plan) -> Option<&Relation> {
        self.relations.get(&NodeId::of(plan))
    }

    fn relation_of_scan(&self, scan: &TableScan) -> Option<&Relation> {
        Some(&self.relations[self.scans.get(&scan.first)?])
    }

    /// The tables and partitions that the plan reads, if they store rows themselves.
    pub(super) fn stored_relations(&self) -> impl Iterator<Item = &Relation> {
        self.relations
            .values()
            .flat_map(|relation| relation.partitions.iter().chain([relation]))
            .filter(|relation| relation.path.as_ref().is_some_and(Scan::is_stored))
    }

    /// The size of a table or partition, before any filter.
    pub(super) fn table_rows(&self, scan: &TableScan) -> f64 {
        // The scan of a partition is not part of the logical plan.
        let partition = || {
            self.stored_relations()
                .find(|relation| relation.table.oid == scan.table.oid)
        };
        match self.relation_of_scan(scan).or_else(partition) {
            Some(relation) => relation.statistics.rows,
            None => 0.0,
        }
    }

    /// The size of one stored row from each table that a plan reads.
    pub(super) fn row_bytes(&self, plan: &Plan) -> f64 {
        let mut bytes = 0.0;
        for node in plan.nodes() {
            if let Node::Scan(scan) = node
                && let Some(relation) = self.relation_of_scan(scan)
            {
                bytes += relation.statistics.row_bytes();
            }
        }
        bytes
    }

    /// The size of a materialized `WITH` query.
    pub(super) fn shared_rows(&self, result: &Expr) -> f64 {
        if let Some(subquery) = estimable_query(result)
            && let Some(rows) = self.shared_rows.get(&Arc::as_ptr(subquery).addr())
        {
            *rows
        } else if let ExprKind::Subquery(subquery) = &result.kind
            && let Some(count) = self.execution.context.shared_row_count(subquery)
        {
            UNKNOWN_ROWS.max(count as f64)
        } else {
            UNKNOWN_ROWS
        }
    }

    /// The fraction of a table that the columnar cache holds, if that is known.
    pub(super) fn coverage(&self, table: &Table) -> Option<f64> {
        let context = &self.execution.context;
        let stored = context.stored_rows(table);
        // A serializable transaction conflicts with more writers if it reads more, so cheap scans
        // must not displace its lookups.
        let is_serializable = stored.transaction.isolation() == Isolation::Serializable;
        if !self.execution.tuning.columnar_cache || !stored.is_committed || is_serializable {
            return Some(0.0);
        }
        self.execution.resources.cache.coverage(context, table)
    }

    /// The threads that the process has for queries, in addition to their own.
    pub(super) fn workers(&self) -> usize {
        self.execution.resources.worker_count
    }

    fn source(&self, mut id: ColumnId) -> Option<Source<'_>> {
        while let Some(original) = self.lineage.copies.get(&id) {
            id = *original;
        }
        // The columns of a scan have consecutive identifiers.
        let (scan, node) = self.scans.range(..=id).next_back()?;
        let source = Source {
            scan: *scan,
            relation: &self.relations[node],
            position: id - scan,
        };
        (source.position < source.relation.table.columns.len()).then_some(source)
    }

    /// The fraction of rows that meet all conditions.
    pub(super) fn selectivity(&self, conditions: &[&Expr]) -> f64 {
        selectivity(conditions, &|id| {
            let source = self.source(id)?;
            source.relation.statistics.column(source.position)
        })
    }

    /// Adds conditions or keys to a signature. Their order does not matter.
    pub(super) fn signature<'e>(
        &self,
        input: u64,
        exprs: impl IntoIterator<Item = &'e Expr>,
    ) -> Option<u64> {
        let of_table_column = |id| {
            let source = self.source(id)?;
            Some(hash((source.relation.signature?, source.position)))
        };
        let of_aggregate = |id| fingerprint(self.lineage.aggregates.get(&id)?, &of_table_column);
        let of_column = |id| of_table_column(id).or_else(|| of_aggregate(id));
        let mut signature = input;
        for expr in exprs {
            signature = signature.wrapping_add(fingerprint(expr, &of_column)?);
        }
        Some(signature)
    }

    /// The observed size of a result if there is one, and otherwise its estimate.
    pub(super) fn corrected(&self, signature: Option<u64>, estimated_rows: f64) -> f64 {
        let feedback = &self.execution.resources.feedback;
        let observed = signature.and_then(|signature| feedback.rows(signature));
        observed.unwrap_or(estimated_rows).max(1.0)
    }

    /// The number of groups that keys form among `rows` rows. It is at least 1.
    pub(super) fn groups<'e>(&self, keys: impl IntoIterator<Item = &'e Expr>, rows: f64) -> f64 {
        // The keys of one table or list cannot have more combinations than it has rows.
        let mut tables = BTreeMap::<ColumnId, (&Relation, Vec<usize>)>::new();
        let mut lists = BTreeMap::<ColumnId, usize>::new();
        let mut unknown_groups = 1.0;
        for key in keys {
            if key.as_literal().is_some() {
                continue;
            }
            let column = self.grouped_column(key);
            if let Some(source) = column.and_then(|id| self.source(id)) {
                let table = tables.entry(source.scan);
                let (_, positions) = table.or_insert((source.relation, Vec::new()));
                positions.push(source.position);
            } else if let Some(list) = column.and_then(|id| self.lineage.constants.get(&id)) {
                lists.insert(list.first_column, list.rows);
            } else if key.as_column().is_some() {
                // The result of a subquery or function may be an identifier, with many values.
                unknown_groups *= UNKNOWN_DISTINCT_VALUES.max(rows / UNKNOWN_ROWS_PER_VALUE);
            } else {
                unknown_groups *= UNKNOWN_DISTINCT_VALUES;
            }
        }

        let mut known_groups = 1.0;
        for (relation, positions) in tables.values() {
            known_groups *= relation.distinct(positions).min(relation.estimate.rows);
        }
        for list_rows in lists.values() {
            known_groups *= *list_rows as f64;
        }
        (unknown_groups * known_groups).clamp(1.0, rows.max(1.0))
    }

    /// The column that has about the same values as a grouping key.
    fn grouped_column(&self, key: &Expr) -> Option<ColumnId> {
        // A key that some grouping sets omit is its value or NULL.
        let value = match (&key.kind, &key.args[..]) {
            (ExprKind::Case, [_, value, otherwise]) if otherwise.as_literal().is_some() => value,
            _ => key,
        };
        let id = value.uncast().as_column()?;
        Some(self.lineage.padded_copies.get(&id).copied().unwrap_or(id))
    }

    /// The fraction of the pairs of two inputs whose left and right `keys` are equal.
    pub(super) fn key_selectivity(
        &self,
        keys: &[Vec<Expr>],
        left_rows: f64,
        right_rows: f64,
    ) -> f64 {
        // The equalities between the same two tables are estimated together, as one composite key.
        let mut table_pairs = BTreeMap::<_, (TableKeys, TableKeys)>::new();
        let source_of = |key: &Expr| self.source(key.uncast().as_column()?);
        for (left, right) in keys[0].iter().zip(&keys[1]) {
            let left = source_of(left);
            let right = source_of(right);
            let scans = [left, right].map(|source| source.map(|source| source.scan));
            let (left_keys, right_keys) = table_pairs.entry(scans).or_default();
            left_keys.add(left);
            right_keys.add(right);
        }

        let mut key_values: f64 = 1.0;
        for (left, right) in table_pairs.values() {
            key_values *= match (left.distinct(), right.distinct()) {
                // Assume a foreign key. A sample shows less about the other side, whose equal
                // values may be stored together.
                (Some(values), _) if left.is_unique() && !right.is_unique() => values,
                (_, Some(values)) if right.is_unique() && !left.is_unique() => values,
                // The side with fewer values is assumed to have only those of the other.
                (Some(left), Some(right)) => left.max(right),
                (Some(left), None) => left.max(right_rows / UNKNOWN_ROWS_PER_VALUE),
                (None, Some(right)) => right.max(left_rows / UNKNOWN_ROWS_PER_VALUE),
                (None, None) => {
                    let of_larger = left_rows.max(right_rows) / UNKNOWN_ROWS_PER_VALUE;
                    left_rows.min(right_rows).max(of_larger)
                }
            };
        }
        1.0 / key_values.max(1.0)
    }
}

impl<'a> TableKeys<'a> {
    fn add(&mut self, source: Option<Source<'a>>) {
        if let Some(source) = source {
            self.relation = Some(source.relation);
            self.positions.push(source.position);
        }
    }

    fn distinct(&self) -> Option<f64> {
        Some(self.relation?.distinct(&self.positions))
    }

    fn is_unique(&self) -> bool {
        self.relation
            .is_some_and(|relation| is_unique(&relation.table, &self.positions))
    }
}

impl Lineage {
    /// Notes the columns that the top node of `plan` defines.
    fn add(&mut self, plan: &Plan) {
        match &plan.node {
            Node::Map(columns) => self.add_copies(columns),
            Node::Aggregate(keys, calls) => {
                self.add_copies(keys);
                for (id, call) in calls {
                    let function = ExprKind::Call(call.function.clone());
                    let args = operands(call).cloned().collect();
                    let result = Expr::new(function, args, call.function.ret);
                    self.aggregates.insert(*id, result);
                }
            }
            Node::SetOperation(union) if matches!(plan.inputs[1].node, Node::Values(..)) => {
                for (id, value) in union.columns.iter().zip(&union.sides[0]) {
                    if let Some(original) = value.as_column() {
                        self.padded_copies.insert(*id, original);
                    }
                }
            }
            Node::Values(ids, rows) => {
                for id in ids {
                    let list = ValuesList {
                        first_column: ids[0],
                        rows: rows.len(),
                    };
                    self.constants.insert(*id, list);
                }
            }
            _ => {}
        }
    }

    fn add_copies(&mut self, columns: &[(ColumnId, Expr)]) {
        for (id, value) in columns {
            // A grouping key may keep its identifier, which must not become a cycle.
            if let Some(original) = value.uncast().as_column()
                && original != *id
            {
                self.copies.insert(*id, original);
            }
        }
    }
}

/// The rows of a set-returning function. They are known for a constant series or array.
pub(super) fn function_rows(call: &Expr) -> f64 {
    let args: Vec<_> = call.args.iter().map(Expr::as_literal).collect();
    match args[..] {
        [Some(Datum::Int(first)), Some(Datum::Int(last))] => *last as f64 - *first as f64 + 1.0,
        [Some(Datum::Array(elements))] => elements.len() as f64,
        _ => UNKNOWN_ROWS,
    }
}

/// The query of a materialized result, if its plan tells the size. DML in `WITH` has a plan that
/// reads nothing.
fn estimable_query(result: &Expr) -> Option<&Arc<Subquery>> {
    let ExprKind::Subquery(subquery) = &result.kind else {
        return None;
    };
    let mut nodes = subquery.query.plan.nodes();
    let reads =
        nodes.any(|node| matches!(node, Node::Scan(_) | Node::Shared(..) | Node::Expand(..)));
    (reads && subquery.outer.is_empty()).then_some(subquery)
}
