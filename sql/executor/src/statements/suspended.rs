//! Queries whose rows are read after later statements of the transaction: cursors, and portals with
//! a row limit.
//!
//! Such a query reads through a transaction of its own, which keeps its snapshot and cannot write.
//! Its side effects belong to the statement that fetches the row, the *fetcher*, and so to the
//! session's real transaction.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use sql_types::Result;

use super::outcome::Outcome;
use super::plan::{Demand, Plan};
use crate::evaluation::{Context, Rows, Scope};
use crate::foundation::{Row, RowStream};

/// Reserved for the pages that a suspended query has read and not yet used.
const READ_AHEAD_BYTES: usize = 1 << 20;

/// Starts a cursor's query. None of its side effects happens before the first fetch.
pub(crate) async fn open_cursor(plan: &Arc<Plan>, context: &Context) -> Result<Outcome> {
    if plan.can_defer_effects() {
        // A cursor takes its first batch when it is declared.
        Ok(plan.outcome(Rows::preceded_by(Vec::new(), defer(plan, context).await?)))
    } else {
        suspend(plan, context).await
    }
}

/// Starts a portal's query. Its first row is computed now, while the statement can still be
/// restarted.
pub(crate) async fn open_portal(plan: &Arc<Plan>, context: &Context) -> Result<Outcome> {
    if !plan.can_defer_effects() || plan.returns_single_row() {
        return suspend(plan, context).await;
    }
    let mut rest = defer(plan, context).await?;
    let _fetching = context.scope.begin_fetch();
    let first: Vec<Row> = rest.try_next().await?.unwrap_or_default();
    Ok(plan.outcome(if first.is_empty() {
        Rows::Ready(first)
    } else {
        Rows::preceded_by(first, rest)
    }))
}

pub(crate) async fn run_to_end(plan: &Plan, context: &Context) -> Result<Outcome> {
    Ok(match plan.run(context).await? {
        Outcome::Rows {
            columns,
            rows,
            command,
        } => Outcome::Rows {
            columns,
            rows: rows.complete(context).await?,
            command,
        },
        other => other,
    })
}

/// Starts a query without side effects. If its rows cannot be computed later, they are computed
/// now.
async fn suspend(plan: &Plan, context: &Context) -> Result<Outcome> {
    // A reader copies the transaction's writes, and costs a point query a second request.
    if !plan.can_suspend() || plan.is_self_contained || context.transaction().is_large() {
        return run_to_end(plan, context).await;
    }
    let reading = reading_context(context).await?;
    let _fetching = context.scope.begin_fetch();
    let outcome = plan.run(&reading).await;
    context.transaction().adopt_reads(reading.transaction());
    Ok(match outcome? {
        Outcome::Rows {
            columns,
            rows: Rows::Stream(batches),
            command,
        } => Outcome::Rows {
            columns,
            rows: Rows::Stream(account_for(batches, context, &reading)?),
            command,
        },
        complete => complete,
    })
}

/// The rows of a query with side effects, which does not start before the first is read.
async fn defer(plan: &Arc<Plan>, context: &Context) -> Result<RowStream> {
    let reading = reading_context(context).await?;
    let start = {
        let plan = plan.clone();
        let reading = reading.clone();
        async move { plan.rows(&reading, Demand::Gradual).await }
    };
    let batches = stream::once(start)
        .map_ok(Rows::into_stream)
        .try_flatten()
        .boxed();
    account_for(reading.scope.interrupt.stream(batches), context, &reading)
}

async fn reading_context(context: &Context) -> Result<Arc<Context>> {
    let mut scope = Scope {
        transaction: context.transaction().reader().await?,
        ..context.scope.clone()
    };
    scope.interrupt.is_resumed = true;
    Ok(Context::new(scope, context.parameters().to_vec()))
}

/// Charges the memory of a suspended query to its statement, and makes its reads count as the
/// transaction's.
fn account_for(mut batches: RowStream, context: &Context, reading: &Context) -> Result<RowStream> {
    let own = context.transaction().clone();
    let reader = reading.transaction().clone();
    let mut budget = context.budget();
    budget
        .charge_bytes(READ_AHEAD_BYTES.min(context.memory().limit() / 16) + own.reader_bytes())?;
    let batches = stream::poll_fn(move |task| {
        let _reserved = &budget;
        let batch = batches.poll_next_unpin(task);
        own.adopt_reads(&reader);
        batch
    });
    Ok(batches.boxed())
}
