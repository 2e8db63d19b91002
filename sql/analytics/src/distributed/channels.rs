//! gRPC connections to workers. All queries share one to each.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use datafusion_common::{DataFusionError, Result};
use datafusion_distributed::grpc::{BoxCloneSyncChannel, create_worker_client};
use datafusion_distributed::{
    ChannelResolver, CoordinatorToWorkerMsg, ExecuteTaskRequest, GetWorkerInfoRequest,
    GetWorkerInfoResponse, SetPlanRequest, WorkerChannel, WorkerToCoordinatorMsg,
};
use datafusion_execution::TaskContext;
use datafusion_physical_plan::metrics::ExecutionPlanMetricsSet;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use hyper_util::rt::TokioIo;
use sql_storage::{Storage, Worker};
use tonic::codegen::http::HeaderMap;
use tonic::transport::{Channel, Endpoint};
use url::Url;

use super::report::Report;
use super::{VERSION, with_group_name};
use crate::lock;

/// What one stream may send ahead of its reader. The connection has no such limit, or a slow query
/// would stop the others.
pub(super) const STREAM_WINDOW_BYTES: u32 = 1 << 20;
const CONNECTION_WINDOW_BYTES: u32 = i32::MAX as u32;
/// A silent peer is pinged after this time, and given up after as long again.
pub(super) const KEEPALIVE: Duration = Duration::from_secs(5);
/// A node has a new address after each restart, so unused ones are forgotten.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// By address, with their last use.
#[derive(Clone, Default)]
pub(super) struct Channels(Arc<Mutex<HashMap<String, (Channel, Instant)>>>);

/// The sum of the reports that have arrived from a query's tasks.
pub(super) type Reports = Arc<Mutex<Report>>;

pub(super) struct Resolver {
    pub(super) channels: Channels,
    pub(super) storage: Storage,
    pub(super) reports: Reports,
}

pub(super) fn url_of(worker: &Worker) -> String {
    format!("worker:{}?{}", worker.address, worker.group)
}

/// It connects on first use, and again after a failure.
fn channel(storage: Storage, address: String) -> Channel {
    let connector = tower::service_fn(move |_| {
        let storage = storage.clone();
        let address = address.clone();
        async move {
            storage
                .connect_worker(&address, VERSION)
                .await
                .map(TokioIo::new)
        }
    });
    Endpoint::from_static("http://worker")
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE)
        .connect_with_connector_lazy(connector)
}

#[async_trait]
impl ChannelResolver for Resolver {
    async fn get_worker_client_for_url(&self, url: &Url) -> Result<Box<dyn WorkerChannel>> {
        let mut channels = lock(&self.channels.0);
        let now = Instant::now();
        channels.retain(|_, (_, used)| now - *used < IDLE_TIMEOUT);
        let (channel, used) = channels
            .entry(url.path().into())
            .or_insert_with_key(|to| (channel(self.storage.clone(), to.clone()), now));
        *used = now;
        let inner = create_worker_client(BoxCloneSyncChannel::new(channel.clone()));
        Ok(Box::new(Client {
            inner,
            group: url.query().unwrap_or_default().into(),
            reports: self.reports.clone(),
        }))
    }
}

/// Sums the reports that arrive. The library's own collection waits forever for those of a task
/// that never ran.
struct Client {
    inner: Box<dyn WorkerChannel>,
    group: Arc<str>,
    reports: Reports,
}

impl Client {
    fn with_group_name(&self) -> impl Fn(DataFusionError) -> DataFusionError + use<> {
        let group = self.group.clone();
        move |error| with_group_name(&group, error)
    }
}

#[async_trait]
impl WorkerChannel for Client {
    async fn coordinator_channel(
        &mut self,
        headers: HeaderMap,
        request: SetPlanRequest,
        messages: BoxStream<'static, CoordinatorToWorkerMsg>,
        metrics: ExecutionPlanMetricsSet,
        context: &Arc<TaskContext>,
    ) -> Result<BoxStream<'static, Result<WorkerToCoordinatorMsg>>> {
        let reports = self.reports.clone();
        let add_report = move |message: &WorkerToCoordinatorMsg| {
            if let WorkerToCoordinatorMsg::TaskMetrics(metrics) = message {
                for of_node in &metrics.pre_order_plan_metrics {
                    lock(&reports).add(of_node);
                }
            }
        };
        let replies = self
            .inner
            .coordinator_channel(headers, request, messages, metrics, context)
            .await
            .map_err(self.with_group_name())?;
        Ok(replies
            .inspect_ok(add_report)
            .map_err(self.with_group_name())
            .boxed())
    }

    async fn execute_task(
        &mut self,
        headers: HeaderMap,
        request: ExecuteTaskRequest,
        metrics: ExecutionPlanMetricsSet,
        context: &Arc<TaskContext>,
    ) -> Result<Vec<BoxStream<'static, Result<arrow::array::RecordBatch>>>> {
        let streams = self
            .inner
            .execute_task(headers, request, metrics, context)
            .await
            .map_err(self.with_group_name())?;
        Ok(streams
            .into_iter()
            .map(|rows| rows.map_err(self.with_group_name()).boxed())
            .collect())
    }

    async fn get_worker_info(
        &mut self,
        request: GetWorkerInfoRequest,
    ) -> Result<GetWorkerInfoResponse> {
        self.inner.get_worker_info(request).await
    }
}
