//! Runs a query: from a cached plan if it has one table or joins few rows through indexes, and
//! otherwise in the query engine.

pub(crate) mod access;
pub(crate) mod engine;
pub(crate) mod lookup;
pub(crate) mod materialized;
pub(crate) mod nearest;
pub(crate) mod on_demand;
pub(crate) mod scan;
pub(crate) mod select;
pub(crate) mod stored_rows;
pub(crate) mod table_scan;

use std::sync::Arc;

use sql_planner::Query;
use sql_types::Result;

use self::lookup::Lookup;
use self::select::{Attempt, Select};
use super::continuous::read_views;
use super::explain::PlanNode;
use super::{Context, Rows};
use crate::catalog::Catalog;
use crate::foundation::Row;
use crate::foundation::backoff::Backoff;

/// A query and the engine that runs it.
pub(crate) enum QueryPlan {
    Simple(Arc<Select>),
    Lookup(Box<Lookup>),
    Generic(Box<GenericPlan>),
    General(Box<Query>),
}

/// A query that the engine plans for its first execution, and whenever the lookup gives up.
pub(crate) struct GenericPlan {
    pub(crate) lookup: Lookup,
    query: Query,
    attempts: Backoff,
}

impl GenericPlan {
    async fn try_lookup(&self, context: &Context) -> Result<Option<Vec<Row>>> {
        let settings = &context.settings;
        let is_tried = settings
            .forces_generic_plans
            .unwrap_or_else(|| settings.uses_nested_loops && self.attempts.attempt());
        if !is_tried {
            return Ok(None);
        }
        let rows = self.lookup.run(context).await?;
        if rows.is_some() {
            self.attempts.succeed();
        }
        Ok(rows)
    }
}

impl QueryPlan {
    pub(crate) fn new(catalog: &Catalog, query: &Query) -> Result<Self> {
        if let Some(simple) = query.as_simple() {
            return Ok(Self::Simple(Arc::new(Select::new(catalog, simple, query)?)));
        }
        Ok(match Lookup::new(catalog, query) {
            Some(lookup) if lookup.is_generic() => Self::Generic(Box::new(GenericPlan {
                lookup,
                query: query.clone(),
                attempts: Backoff::from_second_execution(),
            })),
            Some(lookup) => Self::Lookup(Box::new(lookup)),
            None => Self::General(Box::new(query.clone())),
        })
    }

    pub(crate) async fn run(&self, context: &Context) -> Result<Rows> {
        let at_most_one =
            |rows: Option<Vec<Row>>| Rows::Ready(rows.expect("only a generic plan gives up"));
        let query = match self {
            Self::Lookup(lookup) => return lookup.run(context).await.map(at_most_one),
            Self::Simple(select) if let Some(lookup) = &select.lookup => {
                return lookup.run(context).await.map(at_most_one);
            }
            Self::Generic(generic) => match Box::pin(generic.try_lookup(context)).await? {
                Some(rows) => return Ok(Rows::Ready(rows)),
                None => &generic.query,
            },
            Self::Simple(select) => match Box::pin(select.run(context)).await? {
                Attempt::Done(rows) => return Ok(rows),
                Attempt::TooLarge(query) => query,
            },
            Self::General(query) => query,
        };
        Box::pin(self.run_in_engine(query, context)).await
    }

    async fn run_in_engine(&self, query: &Query, context: &Context) -> Result<Rows> {
        // The stream may be read after the session's last chance to replan, so the catalog is
        // verified first.
        context.transaction().finish_statement().await?;
        let matched = read_views(context, query).await?;
        let engine = &context.session().instance.engine;
        let query = matched.as_ref().unwrap_or(query);
        let Some(meter) = context.meter.get() else {
            return engine
                .query(query, &context.shared())
                .await
                .map(Rows::Stream);
        };
        let (rows, report) = engine.measure(query, &context.shared()).await?;
        meter.add_report(self, report);
        Ok(Rows::Stream(rows))
    }

    pub(crate) async fn describe(&self, context: &Context) -> Result<PlanNode> {
        let query = match self {
            _ if let Some(report) = context
                .meter
                .get()
                .and_then(|meter| meter.take_report(self)) =>
            {
                return report();
            }
            Self::Simple(select)
                if let Some(lookup) = context.meter.get().and(select.lookup.as_ref()) =>
            {
                // It is the same plan, whose measurements are in the lookup.
                return Ok(lookup.describe(context));
            }
            Self::Lookup(lookup) => return Ok(lookup.describe(context)),
            Self::Generic(generic) if context.settings.forces_generic_plans == Some(true) => {
                return Ok(generic.lookup.describe(context));
            }
            Self::Generic(generic) => &generic.query,
            Self::Simple(select) => match select.describe(context).await? {
                Attempt::Done(plan) => return Ok(plan),
                Attempt::TooLarge(query) => query,
            },
            Self::General(query) => query,
        };
        let matched = Box::pin(read_views(context, query)).await?;
        context
            .session()
            .instance
            .engine
            .describe(matched.as_ref().unwrap_or(query), &context.shared())
            .await
    }
}
