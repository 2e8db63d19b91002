//! The path of a partitioned table, which stands for a path through each partition that it reads.
//!
//! It has an order if an index of the table would give that order to an unpartitioned one. The
//! partitions are then read one after another if their bounds allow it, and merged otherwise.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, OnceLock};

use sql_planner::metadata::{Oid, Table};
use sql_planner::{Expr, SortKey};
use sql_types::{Datum, Result};

use super::AccessPath;
use super::choice::{Demand, Method};
use super::condition::same_value;
use super::pruning::Pruning;
use crate::catalog::Catalog;
use crate::catalog::partitions::{position_in, translate};
use crate::catalog::rules::Rules;
use crate::evaluation::Context;
use crate::foundation::lock;
use crate::foundation::offload::leave_io_thread;

const CACHED_PATHS_MAX: usize = 256;

#[derive(Default)]
pub(super) struct PartitionPaths {
    /// Empty unless the path has an order.
    pub(super) order: Vec<SortKey>,
    /// How the statement's table leads to this one.
    routes: Vec<Route>,
    pruning: OnceLock<Pruning>,
    /// The paths that executions have chosen.
    cached: Mutex<BTreeMap<Oid, Arc<AccessPath>>>,
}

/// The step from a table that is partitioned by one column to one of its partitions.
#[derive(Clone)]
pub(super) struct Route {
    parent: Arc<Rules>,
    column: usize,
    partition: Oid,
}

impl Route {
    fn new(parent: &Arc<Rules>, partition: Oid) -> Option<Self> {
        let [key] = &parent.partitions.as_ref()?.key[..] else {
            return None;
        };
        Some(Self {
            column: key.as_column()?,
            parent: parent.clone(),
            partition,
        })
    }

    pub(super) fn column_in(&self, table: &Table) -> Option<usize> {
        table.column(&self.parent.table.columns[self.column].name)
    }

    /// Whether a row with this value in the column takes this step.
    pub(super) fn accepts(&self, value: &Datum) -> bool {
        let partitions = self.parent.partitions.as_ref();
        partitions.and_then(|all| all.find(std::slice::from_ref(value))) == Some(self.partition)
    }
}

/// The partitions of one execution.
#[derive(Default)]
pub(crate) struct ChosenPartitions {
    pub(crate) paths: Vec<Arc<AccessPath>>,
    /// Whether their rows must be merged to get the order.
    pub(crate) must_merge: bool,
}

impl AccessPath {
    /// The paths through the partitions that may have matching rows.
    pub(crate) async fn partitions(&self, context: &Context) -> Result<ChosenPartitions> {
        self.choose_partitions(context, true).await
    }

    /// The same, as far as that is known without running a subquery.
    pub(crate) async fn planned_partitions(&self, context: &Context) -> Result<ChosenPartitions> {
        self.choose_partitions(context, false).await
    }

    async fn choose_partitions(
        &self,
        context: &Context,
        runs_subqueries: bool,
    ) -> Result<ChosenPartitions> {
        let Some(partitions) = &self.rules.partitions else {
            return Ok(ChosenPartitions::default());
        };
        let new_pruning = || Pruning::new(partitions, self.filter.as_ref());
        let pruning = self.partitions.pruning.get_or_init(new_pruning);
        let chosen = pruning.choose(partitions, context, runs_subqueries).await?;
        let mut oids = partitions.in_order(&chosen);
        if let [only] = oids[..]
            && let Some(path) = lock(&self.partitions.cached).get(&only)
        {
            return Ok(ChosenPartitions {
                paths: vec![path.clone()],
                must_merge: false,
            });
        }
        leave_io_thread().await;
        let order = self.partition_order();
        let is_consecutive = self.follows_partition_key() && partitions.are_consecutive(&chosen);
        if is_consecutive && order[0].descending {
            oids.reverse();
        }
        let catalog = context.planning_catalog();
        let paths = oids.iter().map(|oid| self.path_in(&catalog, *oid));
        Ok(ChosenPartitions {
            paths: paths.collect::<Result<_>>()?,
            must_merge: !order.is_empty() && !is_consecutive && oids.len() > 1,
        })
    }

    /// The order in which a partitioned table is read, if any.
    pub(crate) fn partition_order(&self) -> &[SortKey] {
        &self.partitions.order
    }

    /// Whether that order and the partition key start alike, until one of them ends.
    pub(crate) fn follows_partition_key(&self) -> bool {
        let (Some(partitions), order @ [first, ..]) =
            (&self.rules.partitions, self.partition_order())
        else {
            return false;
        };
        let keys = partitions.key.iter().zip(&partitions.sort_keys);
        keys.zip(order).all(|((key, sort_key), sort)| {
            sort.descending == first.descending
                && same_value(sort_key.as_ref().unwrap_or(key), &sort.expr)
        })
    }

    fn path_in(&self, catalog: &Catalog, partition: Oid) -> Result<Arc<Self>> {
        if let Some(path) = lock(&self.partitions.cached).get(&partition) {
            return Ok(path.clone());
        }
        let rules = catalog.rules(partition)?;
        let translated = |expr: &Expr| translate(expr.clone(), self.table(), &rules.table);
        let filter = self.filter.as_ref().map(translated);
        let order = self.partition_order().iter().map(|key| SortKey {
            expr: translated(&key.expr),
            ..*key
        });
        let order: Vec<_> = order.collect();
        let mut columns: BTreeSet<_> = (0..self.wanted.len())
            .filter(|position| self.wanted[*position])
            .map(|position| position_in(&rules.table, self.table(), position))
            .collect();
        columns.extend(order.iter().flat_map(|key| key.expr.columns()));
        let demand = Demand {
            rules: &rules,
            order: &order,
            limited: !order.is_empty(),
        };
        let conjuncts = filter.as_ref().map(Expr::conjuncts).unwrap_or_default();
        let mut choice = demand.choose_in_order(&conjuncts);
        let mut routes = self.partitions.routes.clone();
        routes.extend(Route::new(&self.rules, partition));
        for search in &mut choice.searches {
            if let Method::Btree(btree) = &mut search.method {
                btree.follow_routes(&rules.table, &rules.indexes[search.index], &routes);
            }
        }
        let mut path = Self::with_choice(rules, filter, columns, choice).with_order(&order);
        path.partitions.routes = routes;
        let path = Arc::new(path);
        let mut cached = lock(&self.partitions.cached);
        if cached.len() < CACHED_PATHS_MAX {
            cached.insert(partition, path.clone());
        }
        Ok(path)
    }

    /// Remembers the order for which the path was chosen, if its partitions need it.
    pub(super) fn with_order(mut self, order: &[SortKey]) -> Self {
        if self.rules.partitions.is_some() && self.is_ordered() {
            self.partitions.order = order.to_vec();
        }
        self
    }
}
