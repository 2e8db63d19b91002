//! Finds the query worker beside each table of a query.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use futures::future::try_join_all;
use sql_executor::{Context, Scheme};
use sql_planner::TableScan;
use sql_planner::metadata::{Oid, Table};
use sql_storage::{Place, Worker};

use super::partitioning::Partitioning;
use crate::error::Result;
use crate::optimizer::estimates::Estimates;
use crate::run::Execution;

/// Each node is treated as this many workers with `debug_distribute_plans`.
const TEST_WORKERS: u32 = 3;

/// How a partitioned table assigns its rows to stores.
struct PartitionKey {
    column_names: Vec<String>,
    scheme: Arc<Scheme>,
}

/// Where the tables of a query are. Plans name a worker by its position in `workers`.
pub(in crate::optimizer) struct Locations {
    workers: Arc<[Worker]>,
    worker_by_store: BTreeMap<Place, usize>,
    /// By the partitioned table.
    partition_keys: HashMap<Oid, Option<PartitionKey>>,
}

impl Locations {
    /// `None` if the query should run in this process.
    pub(in crate::optimizer) async fn find(
        estimates: &Estimates<'_>,
        execution: &Execution,
    ) -> Result<Option<Self>> {
        let context = &*execution.context;
        let tuning = &execution.tuning;
        // An idle cursor would keep its tasks from other queries.
        let may_pause = context.is_suspendable() || context.writes_on_demand();
        if !context.stores().is_distributed() || !tuning.distribution || may_pause {
            return Ok(None);
        }
        let mut rows = 0.0;
        let mut stores = BTreeSet::new();
        for relation in estimates.stored_relations() {
            rows += relation.statistics.rows;
            stores.insert(Place::of_storage(relation.table.storage));
        }
        if rows < tuning.min_distributed_rows {
            return Ok(None);
        }

        let requests = Vec::from_iter(stores.iter().map(|store| context.stores().worker(*store)));
        let found = try_join_all(requests).await?;
        let mut workers = Vec::new();
        let mut worker_by_store = BTreeMap::new();
        for (store, mut worker) in stores.into_iter().zip(found) {
            if tuning.always_distributes {
                worker.group = format!("{}.{}", worker.group, store.storage(0) % TEST_WORKERS);
                worker.is_local = false;
            }
            let known = workers.iter().position(|known| *known == worker);
            worker_by_store.insert(store, known.unwrap_or(workers.len()));
            if known.is_none() {
                workers.push(worker);
            }
        }
        if workers.iter().all(|worker| worker.is_local) {
            return Ok(None);
        }

        let mut partition_keys = HashMap::new();
        for relation in estimates.stored_relations() {
            if let Some(parent) = parent_of(&relation.table, context) {
                let entry = partition_keys.entry(parent);
                entry.or_insert_with(|| PartitionKey::of(parent, context));
            }
        }
        Ok(Some(Self {
            workers: workers.into(),
            worker_by_store,
            partition_keys,
        }))
    }

    pub(super) fn workers(&self) -> &Arc<[Worker]> {
        &self.workers
    }

    pub(super) fn worker_of(&self, table: &Table) -> Option<usize> {
        let store = Place::of_storage(table.storage);
        self.worker_by_store.get(&store).copied()
    }

    /// `None` unless the table is a partition whose key decides its store.
    pub(super) fn partitioning(&self, scan: &TableScan, context: &Context) -> Option<Partitioning> {
        let parent = parent_of(&scan.table, context)?;
        let key = self.partition_keys.get(&parent)?.as_ref()?;
        let positions = key.column_names.iter().map(|name| scan.table.column(name));
        let columns = positions.map(|position| Some(scan.first + position?));
        Some(Partitioning::new(key.scheme.clone(), columns))
    }
}

impl PartitionKey {
    fn of(table: Oid, context: &Context) -> Option<Self> {
        let (column_names, scheme) = context.scheme(table)?;
        Some(Self {
            column_names,
            scheme: Arc::new(scheme),
        })
    }
}

fn parent_of(table: &Table, context: &Context) -> Option<Oid> {
    let options = context.catalog().objects().options(table.oid);
    options.partition_of.as_ref().map(|(parent, _)| *parent)
}
