//! Starts the stages below a collection, and reads their result.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use datafusion_common::internal_datafusion_err;
use datafusion_distributed::{
    DistributedExec, DistributedExt, RouteTasksEvent, RouteTasksEventResponse,
};
use datafusion_execution::TaskContext;
use datafusion_execution::config::SessionConfig;
use datafusion_physical_plan::ExecutionPlan;
use datafusion_physical_plan::coalesce_partitions::CoalescePartitionsExec;
use futures::{StreamExt, TryStreamExt, stream};
use sql_types::sqlstate;
use url::Url;

use super::buffers::Buffers;
use super::channels::{Reports, Resolver, STREAM_WINDOW_BYTES};
use super::decode_error;
use super::fragment::{Codec, Fragment, Node};
use super::stages::Stages;
use crate::batch::{Batch, Batches, Column, produce};
use crate::error::{Failure, Result};
use crate::lock;
use crate::operator::{Exchange, Kind, Tree};
use crate::run::Execution;

/// This much of a result is held back, because the query can start again in this process until it
/// has returned a row.
const HELD_BYTES: usize = 1 << 20;

/// The rows of an [`Exchange::Collect`], or `None` if this process must compute them.
pub(crate) async fn collect(
    execution: &Arc<Execution>,
    plan: &Tree,
    outputs: &[Column],
) -> Result<Option<Batches>> {
    let Kind::Exchange(Exchange::Collect(workers), _) = &plan.kind else {
        return Ok(None);
    };
    let fall_back = |cause: &str| {
        execution.resources.network.fallbacks.fetch_add(1, Relaxed);
        execution.annotate(plan, "Ran Locally", cause.into());
        Ok(None)
    };
    let tables = plan.descendants().filter_map(|own| {
        if let Kind::Scan(read) = &own.kind {
            Some(read.scan.table.clone())
        } else {
            None
        }
    });
    let tables = Vec::from_iter(tables);
    let Some(statement) = execution.context.delegate(&tables).await? else {
        return fall_back("the snapshot predates all partitions");
    };
    let mut stages = Stages::new(statement, workers, execution.is_measured());
    let boundary = stages.boundary(plan, outputs)?;
    if stages.sends_records {
        return fall_back("row values cannot be sent between nodes");
    }
    let mut rows = run(execution.clone(), plan.clone(), boundary, outputs.len());
    let mut held = Vec::new();
    let mut bytes = 0;
    while bytes < HELD_BYTES {
        match rows.try_next().await {
            Ok(Some(batch)) => {
                bytes += batch.size() + batch.rows;
                held.push(Ok(batch));
            }
            Ok(None) => break,
            Err(Failure(error))
                if error.code == sqlstate::SERIALIZATION_FAILURE
                    && !execution.tuning.always_distributes =>
            {
                return fall_back(&error.message);
            }
            Err(failure) => return Err(failure),
        }
    }
    Ok(Some(stream::iter(held).chain(rows).boxed()))
}

/// Dropping the result cancels every task.
fn run(execution: Arc<Execution>, plan: Tree, boundary: Node, width: usize) -> Batches {
    produce(move |sink| async move {
        let context = &execution.context;
        let buffers = Arc::<Buffers>::default();
        let reports = Reports::default();
        let channels = execution.resources.network.channels.clone();
        let _charge = buffers.charge_to(context.memory());
        let config = SessionConfig::new()
            .with_distributed_channel_resolver(Resolver {
                channels,
                storage: context.storage().clone(),
                reports: reports.clone(),
            })
            .with_distributed_user_codec(Codec)
            .with_distributed_route_tasks_handler(route)
            .with_distributed_compression(None)?
            .with_distributed_worker_connection_buffer_budget_bytes(STREAM_WINDOW_BYTES as usize)?;
        let task = Arc::new(
            TaskContext::default()
                .with_session_config(config)
                .with_runtime(buffers.runtime()?),
        );
        let mut rows = DistributedExec::new(Arc::new(CoalescePartitionsExec::new(boundary)))
            .execute(0, task)?;
        while let Some(batch) = rows.try_next().await.map_err(decode_error)? {
            sink.send(Batch::from(batch).project(0..width)).await;
        }
        let report = lock(&reports);
        context.add_keys_read(report.keys_read);
        execution.add_measurements(&report.measurements);
        execution.annotate(&plan, "Bytes Sent", report.sent_bytes.into());
        Ok(())
    })
}

fn route(event: RouteTasksEvent) -> Option<datafusion_common::Result<RouteTasksEventResponse>> {
    let fragment = [event.plan]
        .into_iter()
        .chain(event.plan.children())
        .find_map(|node| node.downcast_ref::<Fragment>())?;
    let urls = fragment
        .header
        .workers
        .iter()
        .map(|(_, url)| Url::parse(url));
    Some(
        urls.collect::<Result<_, _>>()
            .map(RouteTasksEventResponse::new)
            .map_err(|error| internal_datafusion_err!("{error}")),
    )
}
