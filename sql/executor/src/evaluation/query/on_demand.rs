//! Computes subqueries with side effects only as far as they are read.
//!
//! An operator that evaluates a side effect takes and returns one row at a time, so a consumer that
//! stops also stops the effects. A subquery would hide its consumer by being computed in full.
//! While a statement runs on demand, such a subquery is a stream instead.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use futures::{StreamExt, TryStreamExt, stream};
use sql_planner::{Query, Subquery, SubqueryKind};
use sql_types::{Datum, Result};

use super::QueryPlan;
use crate::evaluation::row_store::RowStore;
use crate::evaluation::{Context, Rows};
use crate::foundation::{Row, RowStream, lock};

/// A statement runs on demand for as long as this exists. The context cannot own it, because its
/// streams refer to the context.
#[derive(Default)]
pub(crate) struct OnDemand {
    /// By the address of the subquery.
    spools: Mutex<HashMap<usize, Arc<Spool>>>,
    /// Whether some of them change rows when they are read.
    has_writers: AtomicBool,
}

/// The rows of an uncorrelated subquery, which are computed once for all its readers.
struct Spool {
    /// Keeps its address from being reused.
    _subquery: Arc<Subquery>,
    context: Arc<Context>,
    progress: tokio::sync::Mutex<Progress>,
}

struct Progress {
    rows: RowStore,
    rest: Option<RowStream>,
}

impl OnDemand {
    /// Makes `rows` the result of a data-modifying `WITH` query. Returns another reader of them.
    pub(crate) fn provide(
        &self,
        subquery: &Arc<Subquery>,
        rows: RowStream,
        context: &Context,
    ) -> RowStream {
        self.has_writers.store(true, Ordering::Relaxed);
        let spool = Spool::new(subquery, rows, context);
        lock(&self.spools).insert(Arc::as_ptr(subquery).addr(), spool.clone());
        spool.read()
    }

    /// Keeps the statement running on demand for as long as its result is read.
    pub(crate) fn attach_to(self: Arc<Self>, mut batches: RowStream) -> RowStream {
        let batches = stream::poll_fn(move |task| {
            let _alive = &self;
            batches.poll_next_unpin(task)
        });
        batches.boxed()
    }
}

impl Context {
    pub(crate) fn begin_on_demand(&self) -> Arc<OnDemand> {
        let on_demand = Arc::default();
        *lock(&self.on_demand) = Arc::downgrade(&on_demand);
        on_demand
    }

    pub(crate) fn is_on_demand(&self) -> bool {
        lock(&self.on_demand).strong_count() > 0
    }

    /// Whether reading a `WITH` query may change rows, which only the statement's own thread can
    /// do.
    pub fn writes_on_demand(&self) -> bool {
        self.compound.get().is_some() && self.is_on_demand()
    }

    /// The rows of a subquery for these outer values, if they must not be computed before they are
    /// read.
    pub fn rows_on_demand(&self, subquery: &Arc<Subquery>, outer: &[Datum]) -> Option<RowStream> {
        let on_demand = lock(&self.on_demand).upgrade()?;
        let address = Arc::as_ptr(subquery).addr();
        // A `WITH` query without side effects of its own may read one that changes rows.
        let may_write = on_demand.has_writers.load(Ordering::Relaxed)
            && subquery.kind == SubqueryKind::Rows
            && outer.is_empty();
        if !may_write && !subquery.side_effects().any() {
            return None;
        }
        if !outer.is_empty() {
            return Some(self.run_when_read(subquery.query.instantiate(&subquery.outer, outer)));
        }
        let mut spools = lock(&on_demand.spools);
        let spool = spools.entry(address).or_insert_with(|| {
            Spool::new(subquery, self.run_when_read(subquery.query.clone()), self)
        });
        Some(spool.clone().read())
    }

    fn run_when_read(&self, query: Query) -> RowStream {
        let context = self.shared();
        let start = async move {
            context.check_interrupt()?;
            QueryPlan::new(context.catalog(), &query)?
                .run(&context)
                .await
        };
        stream::once(start)
            .map_ok(Rows::into_stream)
            .try_flatten()
            .boxed()
    }
}

impl Spool {
    fn new(subquery: &Arc<Subquery>, rows: RowStream, context: &Context) -> Arc<Self> {
        let progress = Progress {
            rows: RowStore::new(context),
            rest: Some(rows),
        };
        Arc::new(Self {
            _subquery: subquery.clone(),
            context: context.shared(),
            progress: progress.into(),
        })
    }

    fn read(self: Arc<Self>) -> RowStream {
        let batches = stream::try_unfold((self, 0), |(spool, position)| async move {
            let rows = spool.rows_from(position).await?;
            let next = position + rows.len();
            Ok((next > position).then_some((rows, (spool, next))))
        });
        batches.boxed()
    }

    /// Returns no rows at the end.
    async fn rows_from(&self, position: usize) -> Result<Vec<Row>> {
        let progress = &mut *self.progress.lock().await;
        while progress.rows.len() == position
            && let Some(rest) = &mut progress.rest
        {
            match rest.try_next().await? {
                Some(batch) => {
                    for row in batch {
                        progress.rows.push(row, &self.context)?;
                    }
                }
                None => progress.rest = None,
            }
        }
        progress.rows.rows_from(position)
    }
}
